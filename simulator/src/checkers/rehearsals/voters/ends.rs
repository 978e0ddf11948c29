//! The cluster at the start of a rehearsal, and the order that it must reach at the end.

use blixard_node::access::{Person, UserRole};
use blixard_node::codec::encode_state;
use blixard_node::command::{Action, Command, Placement};
use blixard_node::config::{RaftConfig, Settings};
use blixard_node::ids::{ClientId, ClusterId, NodeId, RequestId, Revision};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::rng::Rng;
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::State;
use blixard_node::stored::{HardState, Identity, Membership, Snapshot};
use blixard_node::time::{Duration, Time, WallMs};

use super::super::{CLUSTER, Verdict, rules};
use super::cluster::Cluster;
use super::host::{HOSTS_MAX, Host, place};
use super::ledger::Ledger;
use super::{PERSON, VMS, choose, ms, person, vm};

/// The time in which a cluster without faults finishes all its work.
const RECOVERY: Duration = ms(20_000);

fn raft(rng: &mut Rng) -> RaftConfig {
    RaftConfig {
        snapshot_every: choose(rng, &[4, 10_000, 10_000]),
        snapshot_part_bytes: choose(rng, &[64, 1 << 20]),
        keep_entries: choose(rng, &[0, 1_000]),
        chunk_bytes: choose(rng, &[512, 1 << 20]),
        append_bytes_max: choose(rng, &[1, 256 << 10]),
        ..RaftConfig::default()
    }
}

fn first_state(members: &[Host], level: Level, voters_max: u64, rng: &mut Rng) -> State {
    let lease_ttl = ms(choose(rng, &[3_000, 3_000, 3_000, 5_000]));
    let mut state =
        State::new(CLUSTER, Settings { voters_max, lease_ttl, ..Settings::default() }, Revision(1));
    state.level = level;
    let admin = Person { role: UserRole::Admin, key: PERSON, login_until: None };
    state.people = [(person(), admin)].into_iter().collect();
    let joins = members.iter().map(|it| {
        let host = it.config.host.clone().announcing(it.config.feature_level);
        Action::AddHost { node: it.config.id, incarnation: it.incarnation(), host }
    });
    let creations = (0..VMS).map(vm).map(|(name, spec)| Write::CreateVm { name, spec: spec.into() });
    let starts = (0..choose(rng, &[0, 1, 1, 1, 2]))
        .map(|number| Write::StartVm { name: vm(number).0, generation: None });
    let writes = creations.chain(starts).zip(1..).map(|(write, sequence)| {
        let id = RequestId { client: ClientId(u64::MAX), sequence, born: Revision(0) };
        Action::Client { id, write, placement: Placement::NoHost(Vec::new()) }
    });
    for (action, index) in joins.chain(writes).zip(2..) {
        state.apply(Revision(index), &Command { at: WallMs(0), by: None, action });
    }
    state
}

impl Cluster {
    /// Some hosts are voters, some are workers, and the last one may not have joined.
    pub(super) fn new(is_upgraded: bool, is_large: bool, rng: &mut Rng) -> Self {
        let count = choose(rng, if is_large { &[5, 5, 6] } else { &[1, 2, 3, 3, 3, 3, 3, 4, 4, 5] });
        let (voters_max, raft) = (if is_large { 5 } else { choose(rng, &[1, 3, 3, 3, 5, 5]) }, raft(rng));
        let level = if is_upgraded { Level::NEWEST } else { Level(rng.between(3, 6) as u32) };
        let (oldest, roomy) = (rng.between(1, count), rng.between(1, count));
        let host = |id| {
            let level = if id == oldest { level } else { Level::NEWEST };
            Host::new(NodeId(id), count, raft.clone(), level, u32::from(id == roomy || rng.ratio(1, 4)))
        };
        let mut hosts: Vec<_> = (1..=count).map(host).collect();
        let members = (count - u64::from(rng.ratio(1, 4))).max(1);
        let state = first_state(&hosts[..members as usize], level, voters_max, rng);
        let most = if rng.ratio(1, 4) { 3 } else { 5 };
        let voters: Vec<_> =
            (1..=(members.min(state.settings.voters_max).min(most) - 1) | 1).map(NodeId).collect();
        let membership = Membership { voters: voters.clone(), ..Membership::default() };
        let snapshot = Snapshot { index: state.revision.0, term: 1, membership, data: encode_state(&state) };
        for host in &mut hosts {
            let (node, is_member) = (host.config.id, host.config.id.0 <= members);
            let cluster = if is_member { CLUSTER } else { ClusterId(0) };
            host.disk.identity = Some(Identity { cluster, node, incarnation: host.incarnation() });
            if is_member {
                host.disk.agent.members = state.directory(&voters);
                host.disk.snapshot = voters.contains(&node).then(|| snapshot.clone());
            }
            if voters.contains(&node) {
                host.disk.hard_state = HardState { term: 1, vote: 0, commit: snapshot.index };
            }
            if is_member {
                host.start(rng.u64(), Time(0));
            }
        }
        Self {
            now: Time(0),
            hosts,
            network: Default::default(),
            longest_ttl: state.settings.lease_ttl,
            ledger: Ledger::new(state),
            clients: Default::default(),
            terms: Default::default(),
            leased_until: [Time(0); HOSTS_MAX],
            served: [Time(0); HOSTS_MAX],
            led_until: Time(0),
            disturbed: Time(0),
            elections: 0,
        }
    }

    /// Ends all faults, and starts all members that do not run with the newest version.
    pub(super) fn recover(&mut self, rng: &mut Rng) -> Verdict {
        self.network.heal(self.now);
        self.disturbed = self.now;
        let end = self.now + RECOVERY;
        loop {
            for id in (1..=self.hosts.len() as u64).map(NodeId) {
                if self.hosts[place(id)].node.is_none() && self.ledger.state.hosts.contains_key(&id) {
                    self.hosts[place(id)].config.feature_level = Level::NEWEST;
                    self.start(id, rng.u64());
                }
            }
            self.run(ms(400), |_| 0)?;
            match self.judge_order() {
                Err(_) if self.now < end => {}
                verdict => return verdict.and_then(|()| self.clients.judge_effects()),
            }
        }
    }

    fn judge_order(&self) -> Verdict {
        let leader =
            self.leader().and_then(|id| self.hosts[place(id)].node.as_ref()).ok_or("never finds a leader")?;
        let (state, group) = (&self.ledger.state, leader.membership());
        for (id, known) in &state.hosts {
            let host = &self.hosts[place(*id)];
            let node = host.node.as_ref().ok_or("ends again and again")?;
            rules(&[
                (known.leaving, "never removes a host that leaves"),
                (
                    known.lost || node.lease_end().is_none_or(|end| end < self.now),
                    "leaves a living host without a lease",
                ),
                (!node.is_joined(), "never welcomes a member"),
                (known.spec.level() != node.level(), "never records the level of a host"),
                (
                    known.spec.is_low_on_space() != host.is_low_on_space,
                    "never records the disk space of a host",
                ),
                (node.members() != leader.members(), "never tells a host the members"),
                (
                    node.assignments_revision() < known.assignments_revision && !known.vms.is_empty(),
                    "never tells a host its VMs",
                ),
            ])?;
        }
        for vm in state.vms.values() {
            let is_lower = |name| {
                state.vm(name).is_some_and(|it| {
                    it.spec.scheduling.priority < vm.spec.scheduling.priority && !it.has_ended()
                })
            };
            let has_room =
                state.hosts.values().any(|host| host.free().vcpus > 0 || host.vms.values().any(is_lower));
            let runs = vm.wanted == Wanted::Running;
            rules(&[
                ((vm.moves_to.is_some() || !runs) && vm.assigned.is_some(), "never takes a VM off its host"),
                (
                    runs && vm.assigned.is_none() && !vm.has_ended() && has_room,
                    "never assigns a waiting VM, although a host could take it",
                ),
                (
                    runs && vm.assigned.is_some() && !vm.has_ended() && vm.phase != Phase::Running,
                    "never records that a VM runs",
                ),
            ])?;
        }
        let voters = (state.hosts.len().min(state.settings.voters_max as usize) - 1) | 1;
        let has_key = |voter: &NodeId| state.keyring.newest == 0 || state.keyring.is_readable_by(*voter);
        let has_long_leases = state.settings.lease() != Settings::default().lease();
        rules(&[
            (leader.consensus().last_index != state.revision.0, "never commits an entry"),
            (!self.clients.open.is_empty(), "never answers a request"),
            (!group.learners.is_empty(), "never promotes or removes a learner"),
            (
                group.voters.len() != voters || !group.voters_outgoing.is_empty(),
                "never reaches the right voters",
            ),
            (!group.voters.iter().all(has_key), "leaves a voter without the key for secrets"),
            (state.hosts.values().all(|host| host.spec.level() > state.level), "never raises the level"),
            (has_long_leases && state.level >= Level::SHORT_LEASES, "never shortens the leases"),
        ])
    }
}
