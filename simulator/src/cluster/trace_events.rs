//! Trace lines beyond the engine's events: the content of disks, the view of each node, decisions,
//! and client operations.

use blixard_node::time::{Duration, Time};

use super::{Cluster, trace_values};
use crate::backends::disk::Cost;
use crate::backends::hypervisor::Fact;
use crate::engine::Simulation;
use crate::trace::Kind;
use crate::trace::words::word;
use crate::workload::client::Call;
use crate::workload::history::{Operation, Outcome, revision_of};

/// The state of a process, as the trace last showed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Shown {
    term: u64,
    role: u64,
    leader: u64,
    commit: u64,
    lease_end: Option<Time>,
    set: u64,
}

impl Simulation<'_, Cluster> {
    /// Traces what a process found on its disk when it started.
    pub(super) fn trace_found(&mut self, number: usize) {
        let held = self.hosts[number].own.disk.contents();
        let state = held.hard_state.unwrap_or_default();
        let [first, last, last_term] = held.entries.unwrap_or_default();
        let [snapshot, _] = held.snapshot.unwrap_or_default();
        let set = held.set.unwrap_or_default();
        let numbers = [state.term, state.vote, state.commit, first, last, last_term, snapshot, set];
        self.log(Kind::Found, Some(number), numbers);
    }

    /// Traces the start of a write.
    pub(super) fn trace_write(&mut self, number: usize, cost: Cost, latency: Duration) {
        let write = self.counts.writes;
        self.hosts[number].write = write;
        let held = self.hosts[number].own.disk.contents();
        let host = Some(number);
        self.log(Kind::WriteBegan, host, [write, u64::from(cost.ops()), cost.bytes, latency.0]);
        if let Some(state) = held.hard_state {
            self.log(Kind::WriteState, host, [write, state.term, state.vote, state.commit]);
        }
        if let Some([first, last, last_term]) = held.entries {
            self.log(Kind::WriteEntries, host, [write, first, last, last_term]);
        }
        if let Some([index, term]) = held.snapshot {
            self.log(Kind::WriteSnapshot, host, [write, index, term]);
        }
        if let Some(set) = held.set {
            self.log(Kind::WriteSet, host, [write, set]);
        }
    }

    /// Traces the changes in the node's view after a turn.
    pub(super) fn trace_view(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &host.process else { return };
        let node = process.node();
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
        let before = std::mem::replace(&mut host.own.shown, now);
        if before == now {
            return;
        }
        let lease = now.lease_end.map_or([0, 0], |end| [host.clock.true_at(end).0, end.0]);
        let host = Some(number);
        if (before.term, before.role, before.leader) != (now.term, now.role, now.leader) {
            self.log(Kind::Role, host, [now.term, now.role, now.leader]);
        }
        if before.commit != now.commit {
            self.log(Kind::Committed, host, [now.commit]);
        }
        if before.lease_end != now.lease_end {
            self.log(Kind::Lease, host, lease);
        }
        if before.set != now.set {
            self.log(Kind::Set, host, [now.set]);
        }
    }

    /// Traces the content of an entry that a node has just applied, unless another node applied it
    /// before.
    pub(super) fn trace_decision(&mut self, number: usize, index: u64) {
        if index <= self.system.decided {
            return;
        }
        self.system.decided = index;
        let (at, trace) = (self.now.get(), &mut self.trace);
        let Some(process) = &self.hosts[number].process else { return };
        let node = process.node();
        if let (Some(data), Some(state)) = (node.log_data(index), node.state()) {
            trace_values::decided(data, state, |[what, vm, node, epoch, first, second, request]| {
                let numbers = [index, what, vm, node, epoch, first, second, request];
                trace.write(at, Kind::Decided, number + 1, numbers);
            });
        }
    }

    /// Traces an attempt of a client. The first attempt begins the operation.
    pub(super) fn trace_call(&mut self, call: &Call) {
        if call.attempt != 1 {
            return;
        }
        let [what, first, second, generation, request] = trace_values::operation(&call.request);
        let (client, floor) = (call.client as u64, call.floor.0);
        let numbers = [call.operation, client, what, first, second, generation, request, floor];
        self.log(Kind::OperationBegan, None, numbers);
    }

    /// Traces the end of a client's operation.
    pub(super) fn trace_operation_end(&mut self, operation: &Operation) {
        let outcome = match &operation.outcome {
            Outcome::Answered(Ok(_)) => word!(OUTCOMES, "ok"),
            Outcome::Answered(Err(_)) => word!(OUTCOMES, "error"),
            Outcome::Refused => word!(OUTCOMES, "refused"),
            Outcome::Unknown => word!(OUTCOMES, "unknown"),
        };
        let (revision, [vm, generation, answer]) = match &operation.outcome {
            Outcome::Answered(reply) => {
                (revision_of(reply).map_or(0, |revision| revision.0), trace_values::answer(reply))
            }
            Outcome::Refused | Outcome::Unknown => (0, [0, 0, word!(ANSWERS, "none")]),
        };
        let (id, client) = (operation.invoked.order, operation.client as u64);
        let attempts = u64::from(operation.attempts);
        let numbers = [id, client, outcome, attempts, revision, vm, generation, answer];
        self.log(Kind::OperationEnded, None, numbers);
    }

    /// Traces what really happened to the VMs of a host.
    pub(super) fn trace_fact(&mut self, number: usize, fact: &Fact) {
        let host = Some(number);
        let at = |local| self.hosts[number].clock.true_at(local).0;
        match *fact {
            Fact::RunStarted { run, resources, local, deadline } => {
                let (vcpus, memory) = (u64::from(resources.vcpus), resources.memory_mib);
                let numbers = [run.vm.0, run.epoch.0, local.0, deadline.0, at(deadline), vcpus, memory];
                self.log(Kind::RunStarted, host, numbers);
            }
            Fact::RunEnded { run, local, deadline } => {
                self.log(Kind::RunEnded, host, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::RunFrozen { run, local, deadline } => {
                self.log(Kind::RunFrozen, host, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::RunThawed { run, local, deadline } => {
                self.log(Kind::RunThawed, host, [run.vm.0, run.epoch.0, local.0, deadline.0]);
            }
            Fact::DeadlineRaised { deadline } => {
                let numbers = [at(deadline), deadline.0];
                self.log(Kind::DeadlineRaised, host, numbers);
            }
            Fact::Ordered { order, op, run } => {
                let (vm, epoch) = run.map_or((0, 0), |run| (run.vm.0, run.epoch.0));
                self.log(Kind::Ordered, host, [order as u64, op.0, vm, epoch]);
            }
            // The violation names the run.
            Fact::WrongSecrets { .. } | Fact::Boots { .. } => {}
            Fact::Frozen => self.log(Kind::Frozen, host, []),
            Fact::Thawed => self.log(Kind::Thawed, host, []),
            Fact::Rebooted => self.log(Kind::Rebooted, host, []),
            Fact::UsesVolumes { run, .. } => self.log(Kind::UsesVolumes, host, [run.vm.0, run.epoch.0]),
            Fact::Purged { run } => self.log(Kind::Purged, host, [run.vm.0, run.epoch.0]),
            Fact::Executes { run, artifact } => {
                self.log(Kind::Executes, host, [run.vm.0, run.epoch.0, artifact]);
            }
        }
    }
}
