//! Convergence: after the cluster is healed, it has a leader, all replicas have one state, every VM runs
//! where it should, and nothing runs without an assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_node::command::HostSpec;
use blixard_node::hypervisor::{Guest, Run};
use blixard_node::ids::{NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::space::KeptVolumes;
use blixard_node::spec::{Health, Phase, RestartPolicy, Wanted};
use blixard_node::state::hash::hash_of;
use blixard_node::state::{Host, State, Vm};

use super::missing::Missing;
use super::model::room::Room;
use super::model::{hosts_of, is_lost, needs_host, should_run};
use super::replay::Replay;
use super::single_run::{Alive, SingleRun};
use super::view::NodeView;
use super::{duties, membership, no_leader, reads, secrets};

/// A host whose daemon runs and reaches the others.
#[derive(Clone, Debug)]
pub(crate) struct Up {
    pub(crate) level: Level,
    /// The address, the capacity and the labels that it was started with.
    pub(crate) offers: HostSpec,
    /// The revision of its agent's assignments.
    pub(crate) assignments: Revision,
    /// The nodes in its member directory.
    pub(crate) knows: Vec<NodeId>,
    /// Those of them that it has from a leader, and not only from a redirect.
    ///
    /// A member has two entries if the directory and the address book have different addresses for it.
    pub(crate) trusts: BTreeSet<(NodeId, String)>,
    /// The VMs as its daemon knows them.
    pub(crate) guests: BTreeMap<VmId, Arc<Guest>>,
    /// The VMs that are paused in its hypervisor.
    pub(crate) halted: BTreeSet<VmId>,
    /// The runs that a live move has paused, on either host, and that have not executed since.
    pub(crate) paused_by_move: BTreeSet<Run>,
    /// The volumes on its disk, if its daemon measures them all the time.
    pub(crate) volumes: Option<Vec<KeptVolumes>>,
}

/// A healed cluster with a leader.
struct Healed<'a> {
    leader: NodeId,
    state: &'a State,
    up: &'a BTreeMap<NodeId, Up>,
    runs: &'a SingleRun,
}

/// The steps until the healed hosts have converged. Causes come before their consequences.
pub(super) fn missing<N: NodeView>(
    core: &[&N],
    up: &BTreeMap<NodeId, Up>,
    runs: &SingleRun,
    replay: &Replay,
) -> Vec<Missing> {
    let Some((leader, state)) = leader_of(core).and_then(|leader| Some((leader, leader.state()?))) else {
        return vec![no_leader::missing(core)];
    };
    let healed = Healed { leader: leader.id(), state, up, runs };
    let mut missing: Vec<_> = one_state(core, leader).into_iter().collect();
    missing.extend(up.iter().filter_map(|(node, up)| healed.host(*node, up)));
    missing.extend(healed.awaited());
    if state.settings.earlier_lease.0 > 0 {
        missing.push(Missing::new(
            "failover still waits for longer leases",
            leader.id(),
            "end the longer leases",
        ));
    }
    missing.extend(duties::losses(leader.id(), state, &up.keys().copied().collect()));
    missing.extend(duties::steps(leader.id(), state, leader.membership()));
    missing.extend(membership::missing(leader.id(), state, leader.membership()));
    missing.extend(state.vms.values().filter_map(|vm| healed.vm(vm)));
    missing.extend(healed.room());
    missing.extend(secrets::missing(leader.id(), state, leader.membership()));
    missing.extend(healed.unassigned_run(replay));
    missing
}

/// The first step until all replicas have the leader's state.
fn one_state<N: NodeView>(core: &[&N], leader: &N) -> Option<Missing> {
    let (id, (log, state)) = (leader.id(), leader.log().zip(leader.state())?);
    if log.applied != log.last_index {
        let count = log.last_index - log.applied;
        let problem = format!("host {}, the leader, has not applied the last {count} entries", id.0);
        return Some(Missing::new(problem, id, format!("commit entry {}", log.applied + 1)));
    }
    core.iter().filter(|node| leader.replicates_to(node.id())).find_map(|node| {
        let other = node.id().0;
        let Some((applied, hash)) = node.log().map(|log| log.applied).zip(node.state().map(State::hash))
        else {
            let problem = format!("host {other} has no replica of the state yet");
            return Some(Missing::new(problem, id, format!("send a snapshot to host {other}")));
        };
        ((applied, hash) != (log.applied, state.hash())).then(|| {
            let problem = format!(
                "host {other} has applied entry {applied}, but the leader, host {}, entry {}",
                id.0, log.applied
            );
            Missing::new(problem, id, format!("replicate entry {} to host {other}", applied + 1))
        })
    })
}

/// The leader with the highest term.
pub(super) fn leader_of<'a, N: NodeView>(core: &[&'a N]) -> Option<&'a N> {
    let leads = |node: &&&'a N| node.log().is_some_and(|log| log.is_leader);
    core.iter().filter(leads).max_by_key(|node| node.log().map(|log| log.term)).copied()
}

impl Healed<'_> {
    fn host(&self, node: NodeId, up: &Up) -> Option<Missing> {
        let id = node.0;
        let (problem, step) = match self.state.hosts.get(&node) {
            None if self.state.removed.contains(&node) => return None,
            None => ("is up, but has not joined", format!("add host {id}")),
            Some(host) if host.lost => {
                ("is up, but still marked lost", format!("mark host {id} available again"))
            }
            Some(host) if !is_recorded(&up.offers, &host.spec) => {
                ("offers something else than the state says", format!("record the offer of host {id}"))
            }
            Some(host) if host.spec.is_low_on_space() && self.state.level >= Level::PAUSES => {
                ("still counts as low on disk space", format!("record the free space of host {id}"))
            }
            Some(host) if self.state.level >= Level::VOLUMES && !self.has_volumes(node, host, up) => {
                ("keeps other volumes than the state says", format!("record the volumes of host {id}"))
            }
            Some(host) if up.assignments < host.assignments_revision => {
                let step =
                    format!("send the assignments of entry {} to host {id}", host.assignments_revision.0);
                ("has old assignments", step)
            }
            Some(_)
                if !self
                    .state
                    .hosts
                    .iter()
                    .all(|(other, host)| host.incarnation.0 == 0 || up.knows.contains(other))
                    || !up.knows.iter().all(|other| self.state.hosts.contains_key(other)) =>
            {
                ("has an old member directory", format!("send the directory to host {id}"))
            }
            Some(_) => return None,
        };
        Some(Missing::new(format!("host {id} {problem}"), self.leader, step))
    }

    /// Whether the state has the volumes that no VM of a host uses now.
    fn has_volumes(&self, node: NodeId, host: &Host, up: &Up) -> bool {
        let rests = |kept: &&KeptVolumes| {
            self.state.vms.get(&kept.vm).is_none_or(|vm| hosts_of(vm).all(|at| at != node))
        };
        let recorded = host.volumes.iter().flat_map(|volumes| volumes.iter()).filter(rests);
        up.volumes.as_ref().is_none_or(|volumes| recorded.eq(volumes.iter().filter(rests)))
    }

    fn awaited(&self) -> Option<Missing> {
        let (node, _) = self.state.hosts.iter().find(|(_, host)| host.awaited)?;
        let problem = format!("the restored cluster still waits for host {}", node.0);
        Some(Missing::new(problem, *node, "join again, or be marked lost"))
    }

    /// The next step of a VM on its hosts.
    fn vm(&self, vm: &Vm) -> Option<Missing> {
        let missing = |problem: String, owner: NodeId, verb: &str| {
            Some(Missing::new(format!("VM {} {problem}", vm.name), owner, format!("{verb} VM {}", vm.name)))
        };
        let Some((node, epoch)) = vm.assigned else {
            // Hosts that never come back keep their volumes.
            let purges = vm.purging.iter().find(|node| self.up.contains_key(node))?;
            return missing(format!("is still being deleted: {}", phase(vm)), *purges, "remove the data of");
        };
        let (id, is_current) = (node.0, vm.observed_generation == vm.generation);
        let run = Run { vm: vm.id, epoch };
        let is_paused_since_move =
            vm.paused && self.up.get(&node).is_some_and(|up| up.paused_by_move.contains(&run));
        let is_alive = self.runs.runs(node, run) || is_paused_since_move;
        let stop = if is_alive { "stop" } else { "report the stop of" };
        match vm.phase {
            _ if vm.deleting => {
                missing(format!("is still being deleted on host {id}: {}", phase(vm)), node, stop)
            }
            _ if vm.wanted == Wanted::Stopped => {
                missing(format!("has not been confirmed to be stopped on host {id}"), node, stop)
            }
            Phase::Lost | Phase::Paused if is_lost(self.state, node) => None,
            _ if vm.moves_to.is_some() => {
                missing(format!("has not left host {id}: {}", phase(vm)), node, stop)
            }
            _ if vm.receiver.is_some() => {
                missing(format!("has not left host {id}: {}", phase(vm)), node, "send")
            }
            Phase::Exited if is_current && (vm.spec.restart != RestartPolicy::Always || !should_run(vm)) => {
                None
            }
            phase
                if is_alive
                    && is_current
                    && phase == if vm.paused { Phase::Paused } else { Phase::Running } =>
            {
                let (problem, verb) = self.guest(vm, node)?;
                missing(format!("{problem} on host {id}"), node, verb)
            }
            Phase::Running if !is_alive => {
                missing(format!("is listed as running on host {id}, but is not"), node, "start")
            }
            _ => {
                let verb = if is_alive { "report the start of" } else { "start" };
                missing(format!("does not run on host {id} yet: {}", phase(vm)), node, verb)
            }
        }
    }

    /// The problem of a VM that is alive, and the verb for the missing step.
    fn guest(&self, vm: &Vm, node: NodeId) -> Option<(&'static str, &'static str)> {
        let up = self.up.get(&node)?;
        let is_current = |guest: &Arc<Guest>| {
            guest.address == vm.address
                && (vm.adjusted.is_none() || hash_of(&guest.spec) == hash_of(&vm.spec))
        };
        let is_checked = vm.spec.health.is_some() || vm.spec.scheduling.labels.contains_key("group");
        let is_halted = up.halted.contains(&vm.id) || up.paused_by_move.iter().any(|run| run.vm == vm.id);
        if !up.guests.get(&vm.id).is_some_and(is_current) {
            Some(("has an old spec or address", "update"))
        } else if is_halted != vm.paused {
            Some(if vm.paused { ("executes", "pause") } else { ("is halted", "resume") })
        } else {
            let is_due = is_checked && !vm.paused && self.state.level >= Level::GUESTS;
            (vm.health != is_due.then_some(Health::Healthy))
                .then_some(("has a wrong health", "report the health of"))
        }
    }

    /// The first VM that waits for room which VMs with a lower priority take.
    fn room(&self) -> Option<Missing> {
        let room = Room::of(self.state);
        // VMs do not stop because they are too near to another one.
        let waits = |vm: &Vm| needs_host(self.state, vm) && vm.spec.scheduling.anti_affinity.is_empty();
        self.state.vms.values().filter(|vm| waits(vm)).find_map(|vm| {
            let yields = |other: &Vm| {
                should_run(other) && other.spec.scheduling.priority < vm.spec.scheduling.priority
            };
            let helps = |node: &&NodeId| {
                room.on(**node).iter().any(|other| yields(other))
                    && room.without(**node, yields).fits(vm, **node)
            };
            let node = self.state.hosts.keys().find(helps)?;
            let problem = format!("VM {} waits, but host {} has VMs with a lower priority", vm.name, node.0);
            Some(Missing::new(problem, self.leader, format!("make room for VM {}", vm.name)))
        })
    }

    /// Whether a host can learn what is assigned to it. A removed one believes that only if two members say so.
    ///
    /// A removed host gets no directory, so it may never learn the new address of a member.
    fn learns_assignments(&self, node: NodeId) -> bool {
        let answers = |(other, address): &&(NodeId, String)| {
            let listens = self.up.get(other).is_some_and(|up| up.offers.address == *address);
            listens && self.state.hosts.contains_key(other)
        };
        let host = self.up.get(&node);
        host.is_some_and(|host| {
            !self.state.removed.contains(&node) || host.trusts.iter().filter(answers).count() > 1
        })
    }

    /// The first run without an assignment. VMs on suspended hosts do not execute, and are left out.
    fn unassigned_run(&self, replay: &Replay) -> Option<Missing> {
        let wanted = self.state.vms.values().filter(|vm| vm.wanted == Wanted::Running);
        let assigned: BTreeSet<_> = wanted.filter_map(|vm| Some((vm.id, vm.assigned?))).collect();
        // A frozen VM waits until its host reaches the cluster.
        let counts = |alive: &&Alive| {
            !self.runs.is_frozen(alive.host) && (!alive.frozen || self.learns_assignments(alive.host))
        };
        let is_unassigned =
            |alive: &&Alive| !assigned.contains(&(alive.run.vm, (alive.host, alive.run.epoch)));
        let alive = self.runs.alive().filter(counts).find(is_unassigned)?;
        let vm = replay.name_of(alive.run.vm);
        let problem = format!("{vm} runs on host {}, but is not assigned there", alive.host.0);
        Some(Missing::new(problem, alive.host, format!("kill {vm}")))
    }
}

/// Whether the state has what a host offers. It ignores a capacity that was too small for the host's VMs.
fn is_recorded(offers: &HostSpec, recorded: &HostSpec) -> bool {
    let labels = reads::own_labels(&recorded.labels);
    let (new, old) = (offers.capacity, recorded.capacity);
    let is_smaller = new.vcpus < old.vcpus || new.memory_mib < old.memory_mib;
    offers.address == recorded.address && labels.eq(&offers.labels) && (new == old || is_smaller)
}

/// The phase with its reason, if it has one.
fn phase(vm: &Vm) -> String {
    match vm.reason.as_str() {
        "" => vm.phase.to_string(),
        reason => format!("{} ({reason})", vm.phase),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_node::command::{Action, Placement};
    use blixard_node::hypervisor::VmReport;
    use blixard_node::ids::{Epoch, Generation};
    use blixard_node::request::Write;
    use blixard_node::spec::Resources;
    use blixard_node::time::Time;

    use super::super::replay::tests::{Cluster, named};
    use super::*;
    use crate::backends::hypervisor::{Fact, Truth};

    const NODE: NodeId = NodeId(1);

    fn up_to_date(core: &[&Cluster]) -> Up {
        let offers = Cluster::new().state.hosts[&NODE].spec.clone();
        let hosts = || core.iter().flat_map(|node| node.state.hosts.iter());
        let knows = hosts().map(|(node, _)| *node).collect();
        let vms = core.iter().filter_map(|node| node.state()).flat_map(|state| state.vms.values());
        let guest = |vm: &Vm| Guest {
            run: Run { vm: vm.id, epoch: vm.epoch },
            name: vm.name.clone(),
            spec: vm.spec.clone(),
            address: None,
        };
        let (guests, halted) = (vms.map(|vm| (vm.id, guest(vm).into())).collect(), BTreeSet::new());
        Up {
            volumes: None,
            level: Level::NEWEST,
            trusts: hosts().map(|(node, host)| (*node, host.spec.address.clone())).collect(),
            offers,
            assignments: Revision(u64::MAX),
            knows,
            guests,
            halted,
            paused_by_move: BTreeSet::new(),
        }
    }

    fn converged(core: &[&Cluster], up: &BTreeSet<NodeId>, runs: &SingleRun) -> Result<(), String> {
        let up = up.iter().map(|node| (*node, up_to_date(core))).collect();
        let first = super::missing(core, &up, runs, &Replay::default()).into_iter().next();
        first.map_or(Ok(()), |missing| Err(missing.problem))
    }

    fn converges(cluster: &Cluster, runs: &SingleRun) -> Result<(), String> {
        converged(&[cluster], &BTreeSet::from([NODE]), runs)
    }

    fn run_of(cluster: &Cluster) -> Run {
        let vm = &cluster.state.vms[&named("a")];
        Run { vm: vm.id, epoch: Epoch(1) }
    }

    fn report(cluster: &mut Cluster, phase: Phase) {
        let run = run_of(cluster);
        let generation = cluster.state.vms[&named("a")].generation;
        let report = VmReport {
            run,
            generation,
            phase,
            reason: String::new(),
            restarts: 0,
            artifact: None,
            health: None,
        };
        cluster.run(Action::Report { node: NODE, reports: vec![report] });
    }

    fn running(run: Run) -> SingleRun {
        let mut runs = SingleRun::default();
        let fact =
            Fact::RunStarted { run, resources: Resources::default(), local: Time(1), deadline: Time(2) };
        runs.take(&Truth { at: Time(1), host: NODE, fact }).expect("one run");
        runs
    }

    fn started() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        cluster.start("a", 2);
        cluster
    }

    #[test]
    fn wanted_vm_must_run_and_be_reported_as_running() {
        let mut cluster = started();
        let run = run_of(&cluster);
        assert_eq!(
            converges(&cluster, &running(run)),
            Err("VM a does not run on host 1 yet: pending (assigned to n1)".into())
        );
        report(&mut cluster, Phase::Running);
        assert_eq!(converges(&cluster, &running(run)), Ok(()));
        let nothing = SingleRun::default();
        assert_eq!(
            converges(&cluster, &nothing),
            Err("VM a is listed as running on host 1, but is not".into())
        );
        let gone = converged(&[&cluster], &BTreeSet::new(), &running(run));
        assert_eq!(gone, Err("host 1 does not answer".into()));
    }

    #[test]
    fn stopped_vm_must_be_confirmed_and_gone() {
        let mut cluster = started();
        let run = run_of(&cluster);
        cluster.write(3, Write::StopVm { name: named("a"), generation: None }, Placement::Unneeded);
        let nothing = SingleRun::default();
        assert!(converges(&cluster, &nothing).is_err(), "not confirmed");
        assert_eq!(cluster.state.vms[&named("a")].generation, Generation(3));
        report(&mut cluster, Phase::Stopped);
        assert_eq!(converges(&cluster, &nothing), Ok(()));
        let unassigned = converges(&cluster, &running(run)).unwrap_err();
        assert!(unassigned.ends_with("runs on host 1, but is not assigned there"), "{unassigned}");
    }

    #[test]
    fn vm_may_be_without_a_host_only_if_none_has_room() {
        let mut cluster = started();
        report(&mut cluster, Phase::Running);
        let run = run_of(&cluster);
        cluster.run(Action::MarkHostLost { node: NODE });
        let gone = converged(&[&cluster], &BTreeSet::new(), &SingleRun::default());
        assert_eq!(gone, Ok(()), "its only host is lost");
        let back = converges(&cluster, &SingleRun::default());
        assert_eq!(back, Err("host 1 is up, but still marked lost".into()));
        cluster.run(Action::MarkHostAvailable { node: NODE });
        assert!(converges(&cluster, &SingleRun::default()).is_err());
        assert!(converges(&cluster, &running(run)).is_err(), "its agent has not reported yet");
    }

    #[test]
    fn running_host_must_be_a_member() {
        let cluster = Cluster::new();
        let joining = NodeId(9);
        let up = BTreeSet::from([NODE, joining]);
        let waits = converged(&[&cluster], &up, &SingleRun::default());
        assert_eq!(waits, Err("host 9 is up, but has not joined".into()));
        let mut cluster = cluster;
        cluster.state.removed.insert(joining);
        assert_eq!(converged(&[&cluster], &up, &SingleRun::default()), Ok(()), "a removed host never joins");
    }

    #[test]
    fn every_replica_must_have_the_leaders_state() {
        let mut leader = Cluster::new();
        leader.create("a", 1);
        let mut behind = Cluster::new();
        behind.id = NodeId(2);
        for cluster in [&mut leader, &mut behind] {
            let host = cluster.state.hosts[&NODE].clone();
            cluster.state.hosts.insert(NodeId(2), host);
        }
        let up = BTreeSet::from([NODE, NodeId(2)]);
        let converges =
            |leader: &Cluster, behind: &Cluster| converged(&[leader, behind], &up, &SingleRun::default());
        assert_eq!(
            converges(&leader, &behind),
            Ok(()),
            "host 2 was demoted, so its old replica does not matter"
        );
        leader.replicas.push(NodeId(2));
        assert_eq!(
            converges(&leader, &behind),
            Err("host 2 has applied entry 2, but the leader, host 1, entry 3".into())
        );
        behind.create("a", 1);
        assert_eq!(converges(&leader, &behind), Ok(()));
    }

    #[test]
    fn cluster_without_a_leader_has_not_converged() {
        let none: [&Cluster; 0] = [];
        assert!(converged(&none, &BTreeSet::new(), &SingleRun::default()).is_err());
    }

    fn missing(cluster: &Cluster, runs: &SingleRun) -> String {
        converges(cluster, runs).expect_err("something is missing")
    }

    #[test]
    fn deleted_vm_must_disappear() {
        let mut cluster = started();
        let run = run_of(&cluster);
        report(&mut cluster, Phase::Running);
        let delete = |keep_volumes| Write::DeleteVm { name: named("a"), generation: None, keep_volumes };
        cluster.write(3, delete(false), Placement::Unneeded);
        let still = missing(&cluster, &running(run));
        assert!(still.starts_with("VM a is still being deleted on host 1: running"), "{still}");
        let gone = converged(&[&cluster], &BTreeSet::new(), &SingleRun::default());
        assert!(gone.is_err(), "it is still assigned, although its host is down");
        report(&mut cluster, Phase::Stopped);
        assert_eq!(converges(&cluster, &SingleRun::default()), Ok(()));
    }

    #[test]
    fn vm_with_room_somewhere_must_have_a_host() {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        let nothing = SingleRun::default();
        assert_eq!(converges(&cluster, &nothing), Ok(()), "it is not wanted");
        Arc::make_mut(cluster.state.vms.get_mut(&named("a")).expect("there")).wanted = Wanted::Running;
        assert_eq!(missing(&cluster, &nothing), "VM a waits, although host 1 has room");
        cluster.write(
            3,
            Write::CordonHost { node: NODE, cordoned: true, reason: String::new() },
            Placement::Unneeded,
        );
        assert_eq!(converges(&cluster, &nothing), Ok(()), "the only host is cordoned");
    }

    #[test]
    fn message_names_phase_and_reason() {
        let mut cluster = started();
        let run = run_of(&cluster);
        report(&mut cluster, Phase::Starting);
        assert_eq!(missing(&cluster, &running(run)), "VM a does not run on host 1 yet: starting");
        report(&mut cluster, Phase::Exited);
        assert_eq!(
            missing(&cluster, &running(run)),
            "VM a does not run on host 1 yet: exited",
            "its policy restarts it"
        );
        cluster.write(3, Write::StopVm { name: named("a"), generation: None }, Placement::Unneeded);
        assert_eq!(missing(&cluster, &running(run)), "VM a has not been confirmed to be stopped on host 1");
    }

    #[test]
    fn run_on_a_suspended_host_needs_no_assignment() {
        let cluster = Cluster::new();
        let mut runs = running(Run { vm: blixard_node::ids::VmId(9), epoch: Epoch(1) });
        assert_eq!(missing(&cluster, &runs), "VM with ID 9 runs on host 1, but is not assigned there");
        runs.take(&Truth { at: Time(2), host: NODE, fact: Fact::Frozen }).expect("one run");
        assert_eq!(converges(&cluster, &runs), Ok(()));
    }

    #[test]
    fn removed_host_learns_of_its_removal_only_with_the_addresses_of_two_members() {
        let (mut cluster, other, removed) = (Cluster::new(), NodeId(2), NodeId(3));
        cluster.state.hosts.insert(other, cluster.state.hosts[&NODE].clone());
        cluster.state.removed.insert(removed);
        let learns = |up: &BTreeMap<NodeId, Up>| {
            let healed = Healed { leader: NODE, state: &cluster.state, up, runs: &SingleRun::default() };
            healed.learns_assignments(removed)
        };
        let mut up = BTreeMap::from([NODE, other, removed].map(|node| (node, up_to_date(&[&cluster]))));
        assert!(learns(&up));
        up.get_mut(&other).expect("it is up").offers.address = "elsewhere:7001".into();
        assert!(!learns(&up));
        up.get_mut(&removed).expect("it is up").trusts.insert((other, "elsewhere:7001".into()));
        assert!(learns(&up));
        up.remove(&NODE);
        assert!(!learns(&up), "two addresses of one member count once");
    }

    #[test]
    fn leader_must_have_applied_its_log() {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        cluster.not_applied = 2;
        assert_eq!(
            missing(&cluster, &SingleRun::default()),
            "host 1, the leader, has not applied the last 2 entries"
        );
    }
}
