//! Work: a process sleeps when it has nothing to do, writes a snapshot only for a reason, and sends it in chunks.

use blixard_node::config::{NodeConfig, RaftConfig};
use blixard_node::effects::Event;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::request::Request;
use blixard_node::stored::{LogEntry, Stored};
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

/// The most turns in a row that write nothing, and want the next turn at once.
const SPINS_MAX: u32 = 64;

/// More than the size of an entry without its data, in bytes.
const ENTRY_BYTES: u64 = 32;

#[derive(Debug, Default)]
pub(super) struct Work {
    spins: u32,
    has_input: bool,
    /// The number and the size of all entries that the log has had.
    entries: u64,
    bytes: u64,
    /// Backups and membership changes. Each may need a snapshot.
    occasions: u64,
    snapshots: u64,
    /// The first index of the log after the last turn.
    first: Option<u64>,
}

impl Work {
    pub(super) fn new(stored: &Stored) -> Self {
        let mut work = Self::default();
        work.count(&stored.entries);
        work
    }

    fn has_dropped_too_many(&mut self, turn: &Turn<'_>, raft: &RaftConfig) -> bool {
        let first = turn.node.consensus().first_index;
        let has_dropped = self.first.replace(first).is_some_and(|before| before < first);
        let is_restored = turn.events.iter().any(|event| matches!(event, Event::Restored { .. }));
        let is_near = |event: &Event| matches!(event, Event::Compacted { revision } if revision.0 + 1 < first + raft.keep_entries);
        let newest = turn.events.iter().rfind(|event| matches!(event, Event::Compacted { .. }));
        has_dropped && !is_restored && self.bytes < raft.keep_bytes && newest.is_some_and(is_near)
    }

    fn count(&mut self, entries: &[LogEntry]) {
        self.entries += entries.len() as u64;
        self.bytes += entries.iter().map(|entry| ENTRY_BYTES + entry.data.len() as u64).sum::<u64>();
    }
}

impl Rule for Work {
    fn input(&mut self, _: Time, input: &Input) {
        self.has_input = true;
        if matches!(input, Input::Request { request, .. } if matches!(**request, Request::Backup { .. })) {
            self.occasions += 2;
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, NodeConfig { raft, .. }: &NodeConfig) -> Result<(), Finding> {
        let is_idle = !std::mem::take(&mut self.has_input) && turn.written.is_none();
        let spins = is_idle && turn.wakes_at.is_some_and(|deadline| deadline <= turn.now);
        self.spins = if spins { self.spins + 1 } else { 0 };
        if self.spins > SPINS_MAX {
            return turn.wrong("work", "runs one turn after another, and has nothing to do");
        }
        turn.written.into_iter().for_each(|batch| self.count(&batch.append));
        for event in turn.events {
            self.occasions += u64::from(matches!(event, Event::MembershipChanged { .. }));
            self.snapshots += u64::from(matches!(event, Event::Compacted { .. }));
        }
        // Members take their snapshots at different times, so each may be early.
        let due = 2 * self.entries / raft.snapshot_every + 2 * self.bytes / raft.snapshot_every_bytes;
        if self.snapshots > due + self.occasions {
            return turn
                .wrong("work", format!("wrote {} snapshots for {} entries", self.snapshots, self.entries));
        }
        if self.has_dropped_too_many(turn, raft) {
            return turn.wrong("work", "keeps too few entries for slow followers");
        }
        let is_large =
            |body: &Body| matches!(body, Body::SnapshotChunk(chunk) if chunk.data.len() > raft.chunk_bytes);
        if turn.sent.iter().any(|sent| is_large(&sent.message.body)) {
            return turn.wrong("work", format!("sent a chunk of more than {} bytes", raft.chunk_bytes));
        }
        Ok(())
    }
}
