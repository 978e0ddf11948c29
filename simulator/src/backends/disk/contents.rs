//! A summary of a batch or of a disk's content, for the trace.

use blixard_node::stored::{HardState, Stored, WriteBatch};

/// The summary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Term, vote and commit index.
    pub hard_state: Option<HardState>,
    /// First index, last index, and term of the last entry.
    pub entries: Option<[u64; 3]>,
    /// The snapshot's index and term.
    pub snapshot: Option<[u64; 2]>,
    /// The revision of the agent's newest assignments.
    pub set: Option<u64>,
}

impl Contents {
    pub(crate) fn in_batch(batch: &WriteBatch) -> Self {
        let entries = batch.append.first().zip(batch.append.last());
        Self {
            hard_state: batch.hard_state,
            entries: entries.map(|(first, last)| [first.index, last.index, last.term]),
            snapshot: batch.snapshot.as_ref().map(|snapshot| [snapshot.index, snapshot.term]),
            set: batch.agent.as_ref().map(|agent| agent.assignments_revision.0),
        }
    }

    /// The summary of a disk's whole content.
    pub(crate) fn on_disk(stored: &Stored) -> Self {
        let entries = stored.entries.first().zip(stored.entries.last());
        Self {
            hard_state: Some(stored.hard_state),
            entries: entries.map(|(first, last)| [first.index, last.index, last.term]),
            snapshot: stored.snapshot.as_ref().map(|snapshot| [snapshot.index, snapshot.term]),
            set: Some(stored.agent.assignments_revision.0),
        }
    }
}
