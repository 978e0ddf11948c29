//! Tests of the replica, with a fake node whose log the tests write. Other checkers use the fake node, too.

use std::sync::LazyLock;

use blixard_node::codec::encode_command;
use blixard_node::command::{HostSpec, Placement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, ClusterId, Incarnation};
use blixard_node::level::Level;
use blixard_node::spec::{Labels, VmSpec};
use blixard_node::stored::{EntryKind, LogEntry, Membership};

use super::super::view::LogView;
use super::*;

/// A cluster of one node with one host of 4 CPUs.
pub(in crate::checkers) struct Cluster {
    pub(in crate::checkers) state: State,
    log: Vec<Vec<u8>>,
    hashes: Vec<u64>,
    pub(in crate::checkers) id: NodeId,
    pub(in crate::checkers) replicas: Vec<NodeId>,
    /// The number of entries at the end of the log that are not applied.
    pub(in crate::checkers) not_applied: u64,
    /// The log has lost the entries up to this index.
    compacted: u64,
    pub(in crate::checkers) level: Level,
    pub(in crate::checkers) lease: bool,
}

impl NodeView for Cluster {
    fn id(&self) -> NodeId {
        self.id
    }
    fn log(&self) -> Option<LogView> {
        let last_index = self.log.len() as u64;
        let (commit, applied) = (last_index, last_index - self.not_applied);
        Some(LogView {
            term: 1,
            is_leader: self.id == NodeId(1),
            commit,
            applied,
            first_index: self.compacted + 1,
            last_index,
        })
    }
    fn log_term(&self, index: u64) -> Option<u64> {
        self.log_data(index).map(|_| 1)
    }
    fn log_data(&self, index: u64) -> Option<&[u8]> {
        (index > self.compacted).then(|| self.log.get(index as usize - 1))?.map(Vec::as_slice)
    }
    fn state(&self) -> Option<&State> {
        Some(&self.state)
    }
    fn replicates_to(&self, node: NodeId) -> bool {
        self.replicas.contains(&node)
    }
    fn membership(&self) -> &Membership {
        static ALONE: LazyLock<Membership> =
            LazyLock::new(|| Membership { voters: vec![NodeId(1)], ..Membership::default() });
        &ALONE
    }
    fn level(&self) -> Level {
        self.level
    }
    fn has_lease(&self) -> bool {
        self.lease
    }
}

impl Cluster {
    pub(in crate::checkers) fn new() -> Self {
        let state = State::new(ClusterId(1), Settings::default(), Revision(0));
        let (id, replicas) = (NodeId(1), vec![NodeId(1)]);
        let (log, hashes, not_applied) = (Vec::new(), Vec::new(), 0);
        let mut cluster = Self {
            state,
            log,
            hashes,
            id,
            replicas,
            not_applied,
            compacted: 0,
            level: Level::NEWEST,
            lease: false,
        };
        let host = HostSpec {
            address: "here".into(),
            capacity: Resources { vcpus: 4, memory_mib: 1_000 },
            labels: Labels::from([("hypervisor.sim".into(), "true".into())]),
        };
        cluster.run(Action::AddHost { node: NodeId(1), incarnation: Incarnation(1), host });
        cluster.note_nothing();
        cluster
    }

    /// Appends an action to the log, and applies it.
    pub(in crate::checkers) fn run(&mut self, action: Action) {
        let command = Command { at: WallMs(1), by: None, action };
        self.log.push(encode_command(&command).to_vec());
        self.state.apply(Revision(self.log.len() as u64), &command);
        self.hashes.push(self.state.hash());
    }

    /// Removes all entries from the log, and returns the last one.
    pub(in crate::checkers) fn compact(&mut self) -> LogEntry {
        self.compacted = self.log.len() as u64;
        let data = self.log.last().expect("an entry").clone().into();
        LogEntry { index: self.compacted, term: 1, kind: EntryKind::Command, data }
    }

    /// A new leader's first entry.
    fn note_nothing(&mut self) {
        self.log.push(Vec::new());
        self.state.revision = Revision(self.log.len() as u64);
        self.hashes.push(self.state.hash());
    }

    pub(in crate::checkers) fn write(&mut self, sequence: u64, write: Write, placement: Placement) {
        let id = RequestId { client: ClientId(1), sequence, born: Revision(0) };
        self.run(Action::Client { id, write, placement });
    }

    pub(in crate::checkers) fn create(&mut self, name: &str, sequence: u64) {
        let spec = VmSpec::new("sim", Resources { vcpus: 3, memory_mib: 64 });
        self.write(
            sequence,
            Write::CreateVm { name: named(name), spec: Arc::new(spec) },
            Placement::Unneeded,
        );
    }

    pub(in crate::checkers) fn start(&mut self, name: &str, sequence: u64) {
        let write = Write::StartVm { name: named(name), generation: None };
        self.write(sequence, write, Placement::On(NodeId(1)));
    }

    /// Passes all new entries to a replica.
    pub(in crate::checkers) fn feed(&self, replay: &mut Replay) -> Result<Effect, Finding> {
        let mut effect = Effect::default();
        let from = replay.revision().map_or(1, |revision| revision.0 + 1);
        for index in from..=self.log.len() as u64 {
            effect = replay.applied(
                self,
                Revision(index),
                self.log_data(index),
                self.hashes[index as usize - 1],
            )?;
        }
        Ok(effect)
    }
}

pub(in crate::checkers) fn named(name: &str) -> VmName {
    VmName::new(name).expect("a name")
}

#[test]
fn every_state_can_be_looked_up() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.create("a", 1);
    cluster.start("a", 2);
    cluster.write(
        3,
        Write::DeleteVm { name: named("a"), generation: None, keep_volumes: false },
        Placement::Unneeded,
    );
    cluster.feed(&mut replay).expect("holds");
    let at = |revision| replay.vm_at(&named("a"), Revision(revision));
    assert_eq!(at(2), None);
    assert_eq!(at(3).map(|facts| facts.wanted), Some(Wanted::Stopped));
    assert_eq!(at(4).map(|facts| facts.wanted), Some(Wanted::Running));
    assert_eq!(at(4).and_then(|facts| facts.assigned), Some((NodeId(1), Epoch(1))));
    assert_eq!(at(5).map(|facts| facts.deleting), Some(true));
    assert_eq!(replay.vms_at(Revision(4)).count(), 1);
    let id = |sequence| RequestId { client: ClientId(1), sequence, born: Revision(0) };
    assert_eq!(replay.executed_at(id(2)), Some(Revision(4)));
    assert_eq!(replay.executed_at(id(9)), None);
}

#[test]
fn lost_host_is_in_the_effect() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.run(Action::MarkHostLost { node: NodeId(1) });
    let host = Some(NodeId(1));
    assert_eq!(cluster.feed(&mut replay), Ok(Effect { lost: host, unreported: host, ..Effect::default() }));
}

#[test]
fn retry_that_takes_effect_again_is_reported() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.create("a", 1);
    cluster.create("a", 1);
    cluster.feed(&mut replay).expect("the session contains the retry");
    // Without its session, the retry takes effect.
    let mut fresh = State::new(ClusterId(1), Settings::default(), cluster.state.revision);
    std::mem::swap(&mut fresh.sessions, &mut cluster.state.sessions);
    if let Some(state) = &mut replay.state {
        state.sessions = cluster.state.sessions.clone();
    }
    cluster.write(
        1,
        Write::CordonHost { node: NodeId(1), cordoned: true, reason: String::new() },
        Placement::Unneeded,
    );
    assert_eq!(cluster.feed(&mut replay).unwrap_err().property, "exactly-once");
}

#[test]
fn state_that_does_not_follow_from_the_log_is_reported() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.create("a", 1);
    *cluster.hashes.last_mut().expect("one") ^= 1;
    assert_eq!(cluster.feed(&mut replay).unwrap_err().property, "state-hash");
}

#[test]
fn unseen_states_are_unknown() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.create("a", 1);
    cluster.create("b", 2);
    let (newest, hash) = (cluster.state.revision, cluster.state.hash());
    replay.applied(&cluster, newest, None, hash).expect("holds");
    assert!(!replay.knows(Revision(newest.0 - 1)));
    assert!(replay.knows(newest));
    assert_eq!(replay.unseen(), 1);
    assert_eq!(replay.vms_at(newest).count(), 2);
}

#[test]
fn refused_host_may_have_been_removed_in_an_unseen_state() {
    let cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    assert_eq!(replay.refused(NodeId(1), "removed").unwrap_err().property, "refusals");
    // A node has applied an entry, and its process ended before it showed its state.
    replay.opened = Some(Revision(cluster.state.revision.0 + 1));
    replay.refused(NodeId(1), "removed").expect("the entry may have removed it");
}

#[test]
fn assignment_over_capacity_is_reported() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.create("a", 1);
    cluster.create("b", 2);
    cluster.feed(&mut replay).expect("holds");
    cluster.start("a", 3);
    cluster.feed(&mut replay).expect("3 of 4");
    // The node does not exceed a capacity, so the test changes the count of the checker.
    replay.taken.insert(NodeId(1), Resources { vcpus: 4, memory_mib: 64 });
    let mut larger = cluster.state.hosts.get(&NodeId(1)).expect("there").spec.clone();
    larger.capacity.vcpus = 6;
    cluster.run(Action::AddHost { node: NodeId(1), incarnation: Incarnation(1), host: larger });
    cluster.feed(&mut replay).expect("holds");
    cluster.start("b", 4);
    assert_eq!(cluster.feed(&mut replay).unwrap_err().property, "capacity");
}

#[test]
fn messages_name_the_revisions_and_the_values() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    cluster.create("a", 1);
    let (hash, wrong) = (cluster.state.hash(), cluster.state.hash() ^ 1);
    *cluster.hashes.last_mut().expect("one") = wrong;
    assert_eq!(
        cluster.feed(&mut replay).unwrap_err().message,
        format!(
            "entry 3 leads to the state hash {hash:016x} when applied again, but a node had {wrong:016x}"
        )
    );
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.create("a", 1);
    cluster.feed(&mut replay).expect("holds");
    let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
    replay.executed.insert(id, Revision(3));
    replay.state.as_mut().expect("one").sessions = Default::default();
    cluster.state.sessions = Default::default();
    cluster.write(
        1,
        Write::CordonHost { node: NodeId(1), cordoned: true, reason: String::new() },
        Placement::Unneeded,
    );
    assert_eq!(
        cluster.feed(&mut replay).unwrap_err().message,
        "one request took effect in entry 3, and again in entry 4"
    );
}

#[test]
fn assignment_to_a_removed_host_is_reported() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.create("a", 1);
    cluster.feed(&mut replay).expect("holds");
    cluster.start("a", 2);
    cluster.feed(&mut replay).expect("3 of 4");
    replay.state.as_mut().expect("one").hosts.clear();
    let finding = replay.within_capacity(Revision(4), NodeId(1)).unwrap_err();
    assert_eq!(finding.message, "entry 4 assigns a VM to host 1, which is not a member");
    let cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("holds");
    replay.taken.insert(NodeId(1), Resources { vcpus: 4, memory_mib: 1_000 });
    assert_eq!(replay.within_capacity(Revision(4), NodeId(1)), Ok(()), "the host is exactly full");
    replay.taken.insert(NodeId(1), Resources { vcpus: 4, memory_mib: 1_001 });
    assert_eq!(
        replay.within_capacity(Revision(4), NodeId(1)).unwrap_err().message,
        "VMs assigned to host 1 need 4 vCPUs and 1001 MiB after entry 4, but it has 4 vCPUs and 1000 MiB"
    );
}

#[test]
fn entry_is_applied_only_once() {
    let mut cluster = Cluster::new();
    let mut replay = Replay::default();
    cluster.create("a", 1);
    cluster.feed(&mut replay).expect("holds");
    let (newest, hash) = (cluster.state.revision, cluster.state.hash());
    cluster.id = NodeId(2);
    assert_eq!(replay.applied(&cluster, newest, None, hash), Ok(Effect::default()));
    assert_eq!(
        replay.applied(&cluster, Revision(2), None, hash ^ 1),
        Ok(Effect::default()),
        "another checker compares the hashes"
    );
    assert_eq!((replay.unseen(), replay.has_gaps()), (0, false));
}

/// If a host reports less capacity than its VMs use, the cluster keeps the higher value.
#[test]
fn host_does_not_shrink_below_the_resources_of_its_vms() {
    let mut cluster = Cluster::new();
    cluster.create("a", 1);
    cluster.start("a", 2);
    let host = cluster.state.hosts.get(&NodeId(1)).expect("there").spec.clone();
    let sized = |vcpus| HostSpec {
        address: "elsewhere".into(),
        capacity: Resources { vcpus, memory_mib: 1_000 },
        ..host.clone()
    };
    for (vcpus, kept) in [(2, 4), (3, 3)] {
        let node = NodeId(1);
        cluster.run(Action::AddHost { node, incarnation: Incarnation(1), host: sized(vcpus) });
        let spec = &cluster.state.hosts[&node].spec;
        assert_eq!((spec.capacity.vcpus, spec.address.as_str()), (kept, "elsewhere"));
    }
    let mut replay = Replay::default();
    cluster.feed(&mut replay).expect("the capacity is not exceeded");
}
