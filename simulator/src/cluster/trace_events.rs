//! Trace lines beyond the engine's events: the content of disks, the view of each node, decisions,
//! and client operations.

use blixard_node::effects::Event;
use blixard_node::time::Duration;

use super::trace_lines::Lines;
use super::{Cluster, trace_values};
use crate::backends::disk::Cost;
use crate::backends::hypervisor::Fact;
use crate::engine::Simulation;
use crate::trace::Kind;
use crate::trace::words::word;
use crate::workload::client::Call;
use crate::workload::history::{Operation, Outcome, revision_of};

impl<'s> Simulation<'s, Cluster> {
    pub(super) fn lines(&mut self, number: usize) -> Lines<'_, 's> {
        Lines::new(&mut self.trace, self.now.get(), number)
    }

    /// Traces what a process found on its disk when it started.
    pub(super) fn trace_found(&mut self, number: usize) {
        let held = self.hosts[number].own.disk.contents();
        self.lines(number).found(held);
    }

    /// Traces the start of a write.
    pub(super) fn trace_write(&mut self, number: usize, cost: Cost, latency: Duration) {
        let write = self.counts.writes;
        self.hosts[number].write = write;
        let held = self.hosts[number].own.disk.contents();
        self.log(Kind::WriteBegan, Some(number), [write, u64::from(cost.ops()), cost.bytes, latency.0]);
        self.lines(number).written(write, held);
    }

    /// Traces the changes in the node's view after a turn.
    pub(super) fn trace_view(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &host.process else { return };
        let mut lines = Lines::new(&mut self.trace, self.now.get(), number);
        lines.view(&mut host.own.shown, process.node(), |local| host.clock.true_at(local));
    }

    pub(super) fn trace_event(&mut self, number: usize, event: &Event) {
        let Some(process) = &self.hosts[number].process else { return };
        Lines::new(&mut self.trace, self.now.get(), number).event(
            event,
            process.node(),
            &self.system.checkers,
            &mut self.system.decided,
        );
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
        let clock = &self.hosts[number].clock;
        Lines::new(&mut self.trace, self.now.get(), number).fact(fact, |local| clock.true_at(local));
    }
}
