//! The trace lines about a node and its host. Simulated runs and replays of real ones write the same.

use blixard_node::Node;
use blixard_node::effects::Event;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::time::Time;

use super::trace_values;
use crate::backends::disk::Contents;
use crate::backends::hypervisor::Fact;
use crate::checkers::Checkers;
use crate::trace::words::word;
use crate::trace::{Kind, Trace};

/// The state of a process, as the trace last showed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shown {
    term: u64,
    role: u64,
    leader: u64,
    commit: u64,
    lease_end: Option<Time>,
    set: u64,
}

/// Writes lines for one host and one time.
pub(crate) struct Lines<'t, 's> {
    trace: &'t mut Trace<'s>,
    at: u64,
    /// From 0.
    host: usize,
}

impl<'t, 's> Lines<'t, 's> {
    pub(crate) fn new(trace: &'t mut Trace<'s>, at: u64, host: usize) -> Self {
        Self { trace, at, host }
    }

    pub(crate) fn log<const N: usize>(&mut self, kind: Kind, numbers: [u64; N]) {
        self.trace.write(self.at, kind, self.host + 1, numbers);
    }

    /// The content of the disk when a process starts.
    pub(crate) fn found(&mut self, held: Contents) {
        let state = held.hard_state.unwrap_or_default();
        let [first, last, last_term] = held.entries.unwrap_or_default();
        let [snapshot, _] = held.snapshot.unwrap_or_default();
        let set = held.set.unwrap_or_default();
        self.log(Kind::Found, [state.term, state.vote, state.commit, first, last, last_term, snapshot, set]);
    }

    /// The content of a write.
    pub(crate) fn written(&mut self, write: u64, held: Contents) {
        if let Some(state) = held.hard_state {
            self.log(Kind::WriteState, [write, state.term, state.vote, state.commit]);
        }
        if let Some([first, last, last_term]) = held.entries {
            self.log(Kind::WriteEntries, [write, first, last, last_term]);
        }
        if let Some([index, term]) = held.snapshot {
            self.log(Kind::WriteSnapshot, [write, index, term]);
        }
        if let Some(set) = held.set {
            self.log(Kind::WriteSet, [write, set]);
        }
    }

    /// The changes in the node's view after a turn. `true_at` converts times of the host's clock.
    pub(crate) fn view(&mut self, shown: &mut Shown, node: &Node, true_at: impl Fn(Time) -> Time) {
        let view = node.consensus();
        let role = match view.leader {
            _ if view.is_leader => word!(ROLES, "leader"),
            Some(_) => word!(ROLES, "follower"),
            None => word!(ROLES, "leaderless"),
        };
        let now = Shown {
            term: view.term,
            role,
            leader: view.leader.map_or(0, |leader| leader.0),
            commit: view.commit,
            lease_end: node.lease_end(),
            set: node.assignments_revision().0,
        };
        let before = std::mem::replace(shown, now);
        if (before.term, before.role, before.leader) != (now.term, now.role, now.leader) {
            self.log(Kind::Role, [now.term, now.role, now.leader]);
        }
        if before.commit != now.commit {
            self.log(Kind::Committed, [now.commit]);
        }
        if before.lease_end != now.lease_end {
            self.log(Kind::Lease, now.lease_end.map_or([0, 0], |end| [true_at(end).0, end.0]));
        }
        if before.set != now.set {
            self.log(Kind::Set, [now.set]);
        }
    }

    /// An event of the node. `decided` is the newest entry whose content is in the trace.
    pub(crate) fn event(&mut self, event: &Event, node: &Node, checkers: &Checkers, decided: &mut u64) {
        let mut told = |what, detail, other| self.log(Kind::Told, [what, detail, other]);
        match *event {
            Event::BecameLeader { term } => self.log(Kind::Leads, [term]),
            Event::LostLeadership { term } => self.log(Kind::LeadsNoMore, [term]),
            Event::Applied { revision, term, state_hash } => {
                self.log(Kind::Applied, [revision.0, term, state_hash]);
                if revision.0 > *decided {
                    *decided = revision.0;
                    self.decision(node, revision.0, checkers.entry(node, revision.0, term));
                }
            }
            Event::Restored { revision, state_hash } => self.log(Kind::Restored, [revision.0, state_hash]),
            Event::Compacted { revision } => self.log(Kind::Compacted, [revision.0]),
            Event::MembershipChanged { ref voters, ref outgoing, ref learners } => {
                self.log(Kind::Members, [mask(voters), mask(outgoing), mask(learners)]);
            }
            Event::ReplicaStuck { node, .. } => told(word!(TOLD, "replica-stuck"), node.0, 0),
            Event::HostLost { node } => told(word!(TOLD, "host-lost"), node.0, 0),
            Event::LeaseExpired => told(word!(TOLD, "lease-expired"), 0, 0),
            Event::StaleAssignmentsRefused { at, got } => {
                told(word!(TOLD, "stale-assignments-refused"), got.0, at.0);
            }
            Event::InvalidMessage { from, count, .. } => told(word!(TOLD, "invalid-message"), from.0, count),
            Event::DiskSpace { is_low, .. } => told(word!(TOLD, "disk-space"), is_low.into(), 0),
            Event::OtherCluster { from, .. } => told(word!(TOLD, "other-cluster"), from.0, 0),
            Event::Refused { .. } => told(word!(TOLD, "refused"), 0, 0),
            Event::MayBeBelowLevel { from, cluster } => {
                told(word!(TOLD, "may-be-below-level"), from.0, cluster.0.into());
            }
            Event::Joined => told(word!(TOLD, "joined"), 0, 0),
            Event::ReadyToShutDown => told(word!(TOLD, "ready-to-shut-down"), 0, 0),
            Event::LevelRaised { level } => told(word!(TOLD, "level-raised"), level.0.into(), 0),
            Event::BelowLevel { cluster, own } => {
                told(word!(TOLD, "below-level"), cluster.0.into(), own.0.into());
            }
        }
    }

    fn decision(&mut self, node: &Node, index: u64, data: Option<&[u8]>) {
        if let (Some(data), Some(state)) = (data, node.state()) {
            trace_values::decided(data, state, |[what, vm, node, epoch, first, second, request]| {
                self.log(Kind::Decided, [index, what, vm, node, epoch, first, second, request]);
            });
        }
    }

    /// A report of the hypervisor.
    pub(crate) fn hypervisor(&mut self, input: &Input) {
        match input {
            Input::HypervisorDone { op, result } => {
                self.log(Kind::Hypervisor, [u64::from(result.is_err()), op.0, 0, 0]);
            }
            Input::HypervisorEvent { run, .. } => {
                self.log(Kind::Hypervisor, [word!(NEWS, "exited"), 0, run.vm.0, run.epoch.0]);
            }
            _ => {}
        }
    }

    /// Something that has happened to the VMs of the host. `true_at` converts times of the host's clock.
    pub(crate) fn fact(&mut self, fact: &Fact, true_at: impl Fn(Time) -> Time) {
        let at = |local| true_at(local).0;
        match *fact {
            Fact::RunStarted { run, resources, local, deadline } => {
                let (vcpus, memory) = (u64::from(resources.vcpus), resources.memory_mib);
                let numbers = [run.vm.0, run.epoch.0, local.0, deadline.0, at(deadline), vcpus, memory];
                self.log(Kind::RunStarted, numbers);
            }
            Fact::RunEnded { run, local, deadline } => {
                self.log(Kind::RunEnded, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::RunFrozen { run, local, deadline } => {
                self.log(Kind::RunFrozen, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::RunThawed { run, local, deadline } => {
                self.log(Kind::RunThawed, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::DeadlineRaised { deadline } => {
                let numbers = [at(deadline), deadline.0];
                self.log(Kind::DeadlineRaised, numbers);
            }
            Fact::Ordered { order, op, run } => {
                let (vm, epoch) = run.map_or((0, 0), |run| (run.vm.0, run.epoch.0));
                self.log(Kind::Ordered, [order as u64, op.0, vm, epoch]);
            }
            // The violation names the run.
            Fact::WrongSecrets { .. } | Fact::Boots { .. } => {}
            Fact::Frozen => self.log(Kind::Frozen, []),
            Fact::Thawed => self.log(Kind::Thawed, []),
            Fact::Rebooted => self.log(Kind::Rebooted, []),
            Fact::UsesVolumes { run, .. } => self.log(Kind::UsesVolumes, [run.vm.0, run.epoch.0]),
            Fact::Purged { run } => self.log(Kind::Purged, [run.vm.0, run.epoch.0]),
            Fact::Executes { run, artifact } => {
                self.log(Kind::Executes, [run.vm.0, run.epoch.0, artifact]);
            }
        }
    }
}

fn mask(nodes: &[NodeId]) -> u64 {
    nodes.iter().fold(0, |mask, node| mask | 1_u64.checked_shl(node.0 as u32).unwrap_or(0))
}
