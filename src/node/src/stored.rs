//! The content of a node's disk.

use bytes::Bytes;

use crate::ids::{ClusterId, Incarnation, NodeId, Revision};
use crate::member::Member;

/// The largest term, log index or revision that a node accepts. A cluster with a million elections
/// or commands per second reaches it after 146,000 years.
///
/// Larger numbers come from faulty members or damaged disks, and calculations with them could
/// overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

/// The owner of a data directory. Written at its first use, and again when the node joins a
/// cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// 0 until the node has joined a cluster.
    pub cluster: ClusterId,
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// Raft's hard state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct HardState {
    pub term: u64,
    /// The candidate that got this node's vote in this term, or 0 if none did.
    pub vote: u64,
    /// A commit index that the node knew. The real one may be higher.
    pub commit: u64,
}

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// An encoded [`Command`](crate::command::Command). Empty in the first entry of a new leader.
    Command,
    /// An encoded `ConfChangeV2` of raft-rs.
    Membership,
}

/// An entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    pub data: Bytes,
}

/// The Raft members at a log index.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Membership {
    /// The voters. During a joint change, the new ones.
    pub voters: Vec<NodeId>,
    /// During a joint change, the previous voters. Otherwise empty.
    pub voters_outgoing: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// Voters that become learners at the end of the joint change.
    pub learners_next: Vec<NodeId>,
}

impl Membership {
    /// Whether a node is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        let parts = [&self.voters, &self.voters_outgoing, &self.learners, &self.learners_next];
        parts.iter().any(|part| part.contains(&node))
    }

    /// Checks that a Raft group can have these members.
    ///
    /// # Errors
    /// A sentence if it cannot.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let Self { voters, voters_outgoing, learners, learners_next } = self;
        let votes = |node: &NodeId| voters.contains(node) || voters_outgoing.contains(node);
        let demoted = |node: &NodeId| voters_outgoing.contains(node) && !voters.contains(node);
        let is_possible = !voters.is_empty()
            && !self.contains(NodeId(0))
            && !learners.iter().any(votes)
            && learners_next.iter().all(demoted);
        if is_possible { Ok(()) } else { Err("the Raft group cannot have these members") }
    }
}

/// The cluster state at a log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The index of the last entry that the snapshot contains.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    pub membership: Membership,
    /// The encoded [`State`](crate::state::State).
    pub data: Bytes,
}

/// The agent's part of the disk.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct AgentRecord {
    /// The revision of the newest assignments that the agent accepted. It refuses older ones.
    pub assignments_revision: Revision,
    /// The member directory, for finding the leader after a restart.
    pub members: Vec<Member>,
    /// The revision at which a leader last changed `members`, or 0. A replica before it has older members.
    pub members_revision: Revision,
    /// The host has left another cluster, and must end all VMs before it joins this one.
    pub must_end_runs: bool,
    /// The last cluster that the host has left, or 0. An old invite must not bring the host back.
    pub left: ClusterId,
}

/// The content of a disk, as a node reads it when it opens.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Stored {
    /// None on a new disk.
    pub identity: Option<Identity>,
    /// Zero if the node never had a replica.
    pub hard_state: HardState,
    pub snapshot: Option<Snapshot>,
    /// The log, without gaps. Entries that the snapshot contains are ignored.
    pub entries: Vec<LogEntry>,
    pub agent: AgentRecord,
}

/// A part of the node's next snapshot, which is too large for one turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The position of `data` in [`Snapshot::data`]. Part 0 begins another snapshot.
    pub offset: u64,
    pub data: Bytes,
}

/// The changes of one turn. The disk applies all of them or none, in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct WriteBatch {
    pub identity: Option<Identity>,
    /// A new snapshot. All log entries up to its index are dropped.
    pub snapshot: Option<Snapshot>,
    /// The number of bytes of `snapshot` that earlier batches contained as parts.
    pub snapshot_written: u64,
    /// Written ahead, so that the batch with `snapshot` is small. It changes nothing before that
    /// batch, and a disk may ignore it.
    pub snapshot_part: Option<SnapshotPart>,
    /// Drops the whole log before `snapshot` is written. Set if the snapshot came from a leader and
    /// the log does not match it.
    pub snapshot_resets_log: bool,
    /// New log entries without gaps. They replace all stored entries from the first new index on.
    pub append: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    pub agent: Option<AgentRecord>,
}

impl WriteBatch {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds log entries. They replace entries of this batch from the first new index on.
    pub fn append_entries(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        for entry in entries {
            while self.append.last().is_some_and(|last| last.index >= entry.index) {
                self.append.pop();
            }
            self.append.push(entry);
        }
    }
}

/// The batch that writes all of it to an empty disk.
impl From<Stored> for WriteBatch {
    fn from(Stored { identity, hard_state, snapshot, entries, agent }: Stored) -> Self {
        Self {
            identity,
            snapshot,
            append: entries,
            hard_state: Some(hard_state),
            agent: Some(agent),
            ..Self::default()
        }
    }
}

impl Stored {
    /// Applies `batch`. Defines the behaviour of a disk: the conformance suite of `blixard-runtime`
    /// compares each implementation with this one.
    pub fn apply(&mut self, batch: &WriteBatch) {
        if let Some(identity) = batch.identity {
            self.identity = Some(identity);
        }
        if let Some(snapshot) = &batch.snapshot {
            if batch.snapshot_resets_log {
                self.entries.clear();
            }
            self.entries.retain(|entry| entry.index > snapshot.index);
            self.snapshot = Some(snapshot.clone());
        }
        if let Some(first) = batch.append.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(batch.append.iter().cloned());
        }
        if let Some(hard_state) = batch.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(agent) = &batch.agent {
            self.agent = agent.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> LogEntry {
        LogEntry { index, term, kind: EntryKind::Command, data: Bytes::new() }
    }

    fn snapshot(index: u64) -> Snapshot {
        Snapshot { index, term: 1, membership: Membership::default(), data: Bytes::new() }
    }

    fn indices(entries: &[LogEntry]) -> Vec<(u64, u64)> {
        entries.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    #[test]
    fn appended_entries_replace_earlier_ones_of_the_same_batch() {
        let mut batch = WriteBatch::default();
        batch.append_entries([entry(5, 1), entry(6, 1), entry(7, 1)]);
        assert_eq!(indices(&batch.append), [(5, 1), (6, 1), (7, 1)]);
        batch.append_entries([entry(6, 2)]);
        assert_eq!(indices(&batch.append), [(5, 1), (6, 2)]);
        batch.append_entries([entry(3, 3), entry(4, 3)]);
        assert_eq!(indices(&batch.append), [(3, 3), (4, 3)]);
    }

    fn five_entries() -> Stored {
        Stored { entries: (1..=5).map(|index| entry(index, 1)).collect(), ..Stored::default() }
    }

    #[test]
    fn appended_entries_replace_stored_ones_from_the_first_index_on() {
        let mut disk = five_entries();
        disk.apply(&WriteBatch { append: vec![entry(4, 2)], ..WriteBatch::default() });
        assert_eq!(indices(&disk.entries), [(1, 1), (2, 1), (3, 1), (4, 2)]);
    }

    #[test]
    fn snapshot_drops_the_entries_it_contains_or_the_whole_log() {
        for (snapshot_resets_log, left) in [(false, vec![(4, 1), (5, 1)]), (true, vec![])] {
            let mut disk = five_entries();
            let snapshot = Some(snapshot(3));
            let batch = WriteBatch { snapshot, snapshot_resets_log, ..WriteBatch::default() };
            disk.apply(&batch);
            assert_eq!((indices(&disk.entries), &disk.snapshot), (left, &batch.snapshot));
        }
    }
}
