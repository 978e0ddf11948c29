//! The recovery phase. A core of at least a quorum is healed, and faults outside it become
//! permanent. The core must elect a leader, commit, converge to one state, and have every wanted VM
//! running.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::Node;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::request::{Request, Write};
use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::disk_corruption::CORRUPTED;
use super::host::Presence;
use super::process::End;
use super::{Cluster, Members, rehearsals, setup};
use crate::backends::disk::Loss;
use crate::checkers::{Missing, Overdue, Up, warnings};
use crate::engine::partitions::links_of;
use crate::engine::{Ending, Simulation, streams};
use crate::scenario::Outcome;
use crate::trace::violation::{Finding, Violation};
use crate::trace::wording::hosts;
use crate::workload::{kind_of, write_of};

/// How often the state of the core is checked.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The most VMs that clients start and delete at the end.
const CLEANED_MAX: usize = 16;

/// A core that has to recover.
struct Watch {
    core: Vec<usize>,
    /// The time limit, in true time.
    end: u64,
    /// The end of the log, as far as it was written before a leader could know which hosts were lost.
    log_end: u64,
    log_open_until: u64,
}

impl Simulation<'_, Cluster> {
    /// Heals a core and waits until it has recovered, at most until true time `end`.
    pub(super) fn recover(&mut self, end: u64) -> Ending {
        let mut rng = Rng::new(self.seed, streams::RECOVERY);
        self.open_corrupted_disks();
        if self.has_failed() {
            return (Outcome::Safety, None);
        }
        if let Some(proof) = self.lost_quorum(&self.system.members) {
            return self.without_a_quorum(proof);
        }
        let core = self.choose_core(&mut rng);
        self.remove_outside_core(&core, &mut rng);
        self.move_all_hosts();
        self.heal_core(&core);
        let mut watch = Watch {
            log_end: self.system.checkers.log_end(),
            log_open_until: self.now.get() + self.leader_check_interval().0,
            core,
            end,
        };
        self.recover_core(&mut watch).err().unwrap_or_else(|| self.conclude(&watch.core))
    }

    fn recover_core(&mut self, watch: &mut Watch) -> Result<(), Ending> {
        self.converge(watch, Duration::ZERO)?;
        // The core has a leader and is quiet. It must also serve requests.
        self.probe();
        // The running VMs must also survive the end of the leases they had.
        self.converge(watch, self.scenario.cluster.longest_lease() + self.scenario.cluster.kill_grace)?;
        if !self.scenario.workload.clean_up {
            return Ok(());
        }
        // A host outside the core may have joined since, and have been lost again.
        self.account_for_lost_hosts();
        let start = |name| Write::StartVm { name, generation: None };
        let delete = |name| Write::DeleteVm { name, generation: None, keep_volumes: false };
        for write in [start, delete] {
            for name in self.vms_of_clients(|_| true).into_iter().take(CLEANED_MAX) {
                self.write_once(write(name));
            }
            watch.end = self.now.get() + self.scenario.run.liveness.0;
            self.converge(watch, Duration::ZERO)?;
        }
        Ok(())
    }

    /// Runs until the core has converged, and has then been quiet for `quiet_for`.
    fn converge(&mut self, watch: &mut Watch, quiet_for: Duration) -> Result<(), Ending> {
        let mut overdue = Overdue::default();
        // The time until which the core must stay quiet, and its work before.
        let mut quiet: Option<(u64, [u64; 3])> = None;
        loop {
            let end = quiet.map_or(watch.end, |(until, _)| until.max(watch.end));
            let now = (self.now.get() + LOOK_EVERY.0).min(end).max(self.now.get());
            let (knew_pins, joined) = (self.knows_pins(), self.joined_hosts());
            self.run_until(now);
            if !knew_pins && self.knows_pins() {
                // Until now, marking a host lost had no effect. Its VMs may have become pinned.
                self.account_for_lost_hosts();
            }
            // A host outside the core can still join. That undoes what the operator has said about it.
            self.joined_hosts().difference(&joined).for_each(|node| self.account_for(*node));
            if now <= watch.log_open_until {
                watch.log_end = self.system.checkers.log_end();
            }
            if self.has_failed() {
                return Err((Outcome::Safety, None));
            }
            let work = [
                self.system.checkers.checked().runs,
                self.system.checkers.newest_revision().0,
                self.system.chores,
            ];
            let mut missing = self.missing(&watch.core);
            if let Some((_, before)) = quiet.filter(|(_, before)| *before != work) {
                let [runs, entries, chores] = [0, 1, 2].map(|kind| work[kind] - before[kind]);
                let problem = format!(
                    "without a fault, there were {runs} starts, {entries} entries and {chores} other steps"
                );
                missing.push(Missing::new(problem, None, "become quiet"));
            }
            if missing.is_empty() && quiet.is_some_and(|(until, _)| now >= until) {
                missing.extend(self.nodes(&watch.core).into_iter().filter_map(warnings::missing));
            }
            overdue.look(self.true_time(), &missing);
            match overdue.finding(&missing) {
                Some(finding) if now >= watch.end => return Err(self.give_up(finding, watch.log_end)),
                Some(_) => quiet = None,
                None if now >= quiet.get_or_insert((now + quiet_for.0, work)).0 => return Ok(()),
                None => {}
            }
        }
    }

    /// The hosts that have joined. A restored cluster also lists those that have not joined again.
    fn joined_hosts(&self) -> BTreeSet<NodeId> {
        let hosts = self.system.checkers.state().into_iter().flat_map(|state| state.hosts.iter());
        hosts.filter(|(_, host)| host.has_joined()).map(|(node, _)| *node).collect()
    }

    fn knows_pins(&self) -> bool {
        self.system.checkers.state().is_some_and(|state| state.level >= Level::PINNED)
    }

    /// Ends a run without a quorum. The faults always leave a quorum, so the cluster must have
    /// replaced voters although too few of them were safe. That violates liveness. Flipped bits are
    /// the exception, because the cluster cannot know that a disk is corrupted before it is read.
    fn without_a_quorum(&mut self, proof: String) -> Ending {
        let Members { voters, outgoing, .. } = &self.system.members;
        let rotted = |voter: &NodeId| self.system.lost.get(voter).is_some_and(|(why, _)| *why == CORRUPTED);
        if !self.scenario.run.keep_quorum || voters.iter().chain(outgoing).any(rotted) {
            return (Outcome::Inconclusive, Some(proof));
        }
        self.close_histories();
        self.fail("liveness", format!("{proof}, although every fault had left a quorum"));
        (Outcome::Liveness, None)
    }

    /// The end of a run without a violation so far.
    fn conclude(&mut self, core: &[usize]) -> Ending {
        self.close_histories();
        self.fail_at_end(rehearsals::run(self.seed, &self.scenario.run));
        let now = self.true_time();
        let hosts = core.iter().filter_map(|host| self.hosts[*host].process.as_ref());
        let nodes = replicas(hosts.map(|process| process.node()).collect());
        nodes.iter().for_each(|node| node.check());
        let undecided = self.system.checkers.finish(now, &nodes).err();
        if !self.has_failed()
            && let Some(violation) = self.system.checkers.take_lesser_violation()
        {
            self.fail_with(violation);
        }
        if self.has_failed() {
            return (Outcome::Safety, None);
        }
        match undecided {
            None => (Outcome::Held, None),
            Some(why) => (Outcome::Inconclusive, Some(why)),
        }
    }

    /// How long a leader may count on a voter after its last message. raft-rs checks once in an
    /// election timeout which voters it has received messages from since the last check.
    pub(super) fn leader_check_interval(&self) -> Duration {
        let cluster = &self.scenario.cluster;
        let drift = self.scenario.clock.drift_ppm * cluster.election_ticks * cluster.tick.0 / 1_000_000;
        Duration(2 * (cluster.election_ticks * cluster.tick.0 + drift))
    }

    /// The core did not recover. A violation of safety in the histories takes precedence.
    ///
    /// A membership change may have made other nodes the voters. If it was in a log up to `log_end`
    /// when the core was chosen, or began before its leader could know which hosts were lost, too
    /// many voters may have been lost: the run is inconclusive. A change that the core began later
    /// is no excuse.
    fn give_up(&mut self, finding: Finding, log_end: u64) -> Ending {
        self.close_histories();
        let now = self.true_time();
        // It no longer matters whether the check of a history was undecided.
        let _ = self.system.checkers.finish_histories(now);
        if self.has_failed() {
            return (Outcome::Safety, None);
        }
        if self.system.members.at <= log_end
            && let Some(proof) = self.lost_quorum(&self.system.members).or_else(|| self.lost_old_quorum())
        {
            let at = self.system.members.at;
            return (
                Outcome::Inconclusive,
                Some(format!("{proof}; they became voters in entry {at}, before the faults ended")),
            );
        }
        let Finding { property, message, subjects } = finding;
        self.fail_with(Violation { property, message, at: now, subjects: *subjects });
        (Outcome::Liveness, None)
    }

    fn close_histories(&mut self) {
        let mut output = std::mem::take(&mut self.system.scratch.output);
        self.system.clients.finish(self.true_time(), &mut output);
        self.take_output(output);
    }

    fn probe(&mut self) {
        let mut output = std::mem::take(&mut self.system.scratch.output);
        self.system.clients.probe(self.true_time(), &self.askable_members(), &mut output);
        self.take_output(output);
    }

    /// The proof that no voter can be elected: those who knew that a change was complete have lost their disks,
    /// and the others still need the outgoing voters.
    fn lost_old_quorum(&self) -> Option<String> {
        let intact = self.system.members.voters.iter().filter(|voter| self.is_intact(**voter));
        let views = intact.filter_map(|voter| {
            // A voter that has missed its promotion is no candidate.
            Some(&self.system.views[self.home_of(*voter)?]).filter(|view| view.voters.contains(voter))
        });
        let proofs = views.map(|view| self.lost_quorum(view).filter(|_| !view.outgoing.is_empty()));
        proofs.collect::<Option<Vec<_>>>()?.pop()
    }

    /// The proof that recovery is impossible with these members: they have no intact quorum.
    fn lost_quorum(&self, members: &Members) -> Option<String> {
        for half in [&members.voters, &members.outgoing] {
            let intact: Vec<&NodeId> = half.iter().filter(|voter| self.is_intact(**voter)).collect();
            if !half.is_empty() && 2 * intact.len() <= half.len() {
                let lost: Vec<String> = half
                    .iter()
                    .filter(|voter| !intact.contains(voter))
                    .map(|voter| self.why_lost(*voter))
                    .collect();
                return Some(format!(
                    "no quorum is left: the voters are {}, and {} of them kept the data ({})",
                    hosts(half.iter().map(|voter| voter.0)),
                    intact.len(),
                    lost.join("; ")
                ));
            }
        }
        None
    }

    /// The core: all hosts, or in half of the seeds the smallest set that has a quorum in every
    /// node's view of the members.
    fn choose_core(&self, rng: &mut Rng) -> Vec<usize> {
        let mut core = self.present();
        if rng.ratio(1, 2) {
            return core;
        }
        let mut candidates = core.clone();
        rng.shuffle(&mut candidates);
        let leavers = rng.below(candidates.len() as u64 / 2 + 1) as usize;
        for leaver in candidates.into_iter().take(leavers) {
            let rest: Vec<usize> = core.iter().copied().filter(|host| *host != leaver).collect();
            let mut views = self.system.views.iter().chain([&self.system.members]);
            let keeps = |is_quorum: fn(&Self, &[usize], &Members) -> bool, view| {
                !is_quorum(self, &core, view) || is_quorum(self, &rest, view)
            };
            if views.all(|view| keeps(Self::is_quorum, view) && keeps(Self::remains_quorum, view)) {
                core = rest;
            }
        }
        core
    }

    fn is_quorum(&self, hosts: &[usize], view: &Members) -> bool {
        let is_majority = |half: &Vec<NodeId>| 2 * self.count_in(half, hosts) > half.len();
        [&view.voters, &view.outgoing].iter().all(|half| half.is_empty() || is_majority(half))
    }

    /// Whether the hosts remain a quorum when every learner takes the place of a voter. A leader
    /// may propose that before it can know which hosts are lost.
    fn remains_quorum(&self, hosts: &[usize], view: &Members) -> bool {
        let absent = view.learners.len() - self.count_in(&view.learners, hosts);
        let present = self.count_in(&view.voters, hosts);
        2 * present.saturating_sub(absent) > view.voters.len()
    }

    fn count_in(&self, nodes: &[NodeId], hosts: &[usize]) -> usize {
        nodes.iter().filter(|node| hosts.iter().any(|host| self.hosts[*host].node == **node)).count()
    }

    /// Powers off or isolates the hosts outside the core, permanently. Some can still send, but not receive.
    fn remove_outside_core(&mut self, core: &[usize], rng: &mut Rng) {
        for outside in self.present() {
            if core.contains(&outside) {
                continue;
            }
            let dead = rng.ratio(1, 2);
            if dead || self.system.left_behind.remove(&outside) {
                self.lose_power(outside);
            } else {
                let mut pairs = links_of(outside, 0..self.hosts.len());
                if rng.ratio(1, 2) {
                    pairs.retain(|(_, to)| *to == outside);
                }
                pairs.iter().for_each(|(from, to)| self.links.cut(*from, *to));
                self.trace_cut(0, &pairs);
            }
            self.hosts[outside].own.presence = Presence::Gone;
        }
    }

    fn heal_core(&mut self, core: &[usize]) {
        self.heal();
        self.system.operator.forget_member_changes();
        self.refresh_askable();
        self.account_for_lost_hosts();
        self.system.clients.stop();
        self.system.people.end();
        self.end_volume_moves(true);
        self.plan_clients();
        let healed = setup::healed_hypervisors(&self.scenario.hypervisor);
        for number in core {
            let hypervisor = &self.hosts[*number].own.hypervisor;
            hypervisor.get().set_faults(healed.clone());
            hypervisor.get().faulty = None;
            hypervisor.get().cancel_ends();
            let lacks_keys = self.lacks_keys(*number, core);
            if lacks_keys {
                // Its operator installs a newer version.
                self.hosts[*number].own.level = Level::KEYS;
            }
            if lacks_keys || self.knows_no_voter(*number) {
                // In the second case, its operator starts it again with an invite.
                self.end_process(*number, End::Killed, Some(Loss::Process));
            }
            self.heal_host(*number);
        }
    }

    /// Whether a member knows no voter, not even through other members. That happens if hosts were away
    /// while all others were replaced. They accept nothing from newer members, whose keys they do not know.
    fn knows_no_voter(&self, number: usize) -> bool {
        let (mut askers, mut known) = (vec![number], BTreeSet::new());
        while let Some(asker) = askers.pop() {
            let Some(process) = &self.hosts[asker].process else { return false };
            let members = process.node().members();
            let is_listed = |other: usize| members.iter().any(|member| member.node == self.hosts[other].node);
            let others = self.present().into_iter().filter(|other| *other != asker && is_listed(*other));
            askers.extend(others.filter(|other| known.insert(*other)));
        }
        let Members { voters, outgoing, .. } = &self.system.members;
        let votes =
            |host: &usize| voters.iter().chain(outgoing).any(|voter| *voter == self.hosts[*host].node);
        self.key(number).is_some() && !known.iter().any(votes)
    }

    /// Whether a host went back to a version without keys, which a part of the core asks for already. The
    /// core warns of such hosts, but cannot tell them.
    fn lacks_keys(&self, number: usize, core: &[usize]) -> bool {
        let asks = |node: &Node| node.state().is_some_and(|state| state.level >= Level::KEYS);
        self.hosts[number].own.level < Level::KEYS && self.nodes(core).into_iter().any(asks)
    }

    /// The steps until the core has recovered.
    fn missing(&mut self, core: &[usize]) -> Vec<Missing> {
        let mut up = BTreeMap::new();
        for number in core {
            let host = &mut self.hosts[*number];
            let Some(process) = &mut host.process else {
                return vec![Missing::new(
                    format!("host {} is down", host.node.0),
                    host.node,
                    "start its daemon",
                )];
            };
            let assignments = process.node().assignments_revision();
            let knows: Vec<_> = process.node().members().iter().map(|member| member.node).collect();
            let is_trusted = |node: &NodeId| {
                host.own.persistence.members().any(|stored| stored == *node)
                    || process.node().state().is_some_and(|state| state.hosts.contains_key(node))
            };
            let mut trusted = process.node().members();
            trusted.retain(|member| is_trusted(&member.node));
            let mut trusts = BTreeSet::new();
            for Member { node, address, .. } in trusted {
                trusts.insert((node, address));
                trusts.extend(process.network().place_of(node).map(|place| (node, place.to_string())));
            }
            let guests = process.node().guests().map(|guest| (guest.run.vm, guest.clone())).collect();
            let halted = host
                .own
                .hypervisor
                .get()
                .guests()
                .filter(|(.., executes)| !executes)
                .map(|(vm, ..)| vm)
                .collect();
            up.insert(
                host.node,
                Up {
                    level: host.own.level,
                    offers: host.own.offers.clone(),
                    assignments,
                    knows,
                    trusts,
                    guests,
                    halted,
                    volumes: self
                        .system
                        .greedy_guests
                        .measuring
                        .then(|| host.own.hypervisor.get().kept_volumes()),
                    paused_by_move: host.own.hypervisor.get().paused_by_move().collect(),
                },
            );
        }
        let mut missing = self.system.checkers.missing(&replicas(self.nodes(core)), &up);
        missing.extend(replicas(self.nodes(core)).into_iter().filter_map(|node| self.missing_snapshot(node)));
        missing.extend(self.system.clients.waiting().map(|(request, node)| {
            let vm = if let Request::Write { write, .. } = request { write_of(write).1 } else { None };
            let about = vm.map(|name| format!(" for VM {name}")).unwrap_or_default();
            let step = format!("give a final answer to the request \"{}\"{about}", kind_of(request));
            Missing::new("a client is still waiting", node, step)
        }));
        missing
    }

    /// Voters take their snapshots at different times, so each may wait longer than the setting says.
    fn missing_snapshot(&self, node: &Node) -> Option<Missing> {
        let (log, cluster) = (node.consensus(), &self.scenario.cluster);
        let entries = log.applied.saturating_sub(log.first_index);
        let bytes: usize =
            (log.first_index..=log.applied).filter_map(|index| node.log_data(index)).map(<[u8]>::len).sum();
        // The log may become as large as the snapshot.
        let snapshot = self.hosts[self.home_of(node.id())?].own.persistence.snapshot_bytes();
        let is_large =
            (bytes as u64).saturating_sub(cluster.keep_bytes) > snapshot.max(cluster.snapshot_every_bytes);
        (is_large || entries > cluster.keep_entries.saturating_add(2 * cluster.snapshot_every)).then(|| {
            let problem = format!("host {} keeps {entries} applied entries", node.id().0);
            Missing::new(problem, node.id(), format!("compact its log after entry {}", log.first_index))
        })
    }

    fn nodes(&self, core: &[usize]) -> Vec<&Node> {
        core.iter().filter_map(|host| Some(self.hosts[*host].process.as_ref()?.node())).collect()
    }
}

/// The nodes of `nodes` that the leader counts as members. Others may hold an old replica and not
/// know yet that they were removed.
fn replicas(nodes: Vec<&Node>) -> Vec<&Node> {
    let leaders = nodes.iter().map(|node| (node.consensus(), *node)).filter(|(view, _)| view.is_leader);
    let Some((_, leader)) = leaders.max_by_key(|(view, _)| view.term) else { return nodes };
    let members = leader.membership();
    let halves = [&members.voters, &members.voters_outgoing, &members.learners];
    nodes.into_iter().filter(|node| halves.iter().any(|half| half.contains(&node.id()))).collect()
}
