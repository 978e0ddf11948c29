//! The history of a VM name, for the check of linearizability.

use blixard_node::time::Time;

use super::linearizability::vm::VmOp;
use super::linearizability::{Illegal, Timed};
use crate::workload::history::Operation;

/// The operations on a VM name.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) ops: Vec<Timed<VmOp>>,
    /// By operation: its client, and the times of the request and the answer.
    asked: Vec<(usize, Time, Time)>,
}

impl History {
    /// The most open operations that a message names.
    pub(super) const OPEN_SHOWN: usize = 8;

    pub(super) fn push(&mut self, operation: &Operation, timed: Timed<VmOp>) {
        self.ops.push(timed);
        self.asked.push((operation.client, operation.invoked.at, operation.ended.at));
    }

    /// Describes the answer that does not fit.
    pub(super) fn explain(&self, illegal: &Illegal) -> String {
        let mut message = format!(
            "{}, which is impossible after its {} earlier operations: the VM could only be [{}]",
            self.show(illegal.operation),
            illegal.passed,
            illegal.states.join("] or ["),
        );
        if !illegal.open.is_empty() {
            let shown = illegal.open.iter().take(Self::OPEN_SHOWN).map(|number| self.show(*number));
            message.push_str(&format!("; at the same time, it {}", shown.collect::<Vec<_>>().join("; it ")));
        }
        if let Some(more @ 1..) = illegal.open.len().checked_sub(Self::OPEN_SHOWN) {
            message.push_str(&format!("; and {more} more"));
        }
        message
    }

    /// An operation, as the rest of a sentence that begins with the VM.
    fn show(&self, number: usize) -> String {
        let op = self.ops[number].op;
        let (client, asked, answered) = self.asked[number];
        match op.seen {
            Some(seen) => {
                format!(
                    "got the request \"{op}\" of client {client} at {asked:?}, answered \"{seen}\" at {answered:?}"
                )
            }
            None => format!("got the request \"{op}\" of client {client} at {asked:?}, without an answer"),
        }
    }
}
