//! Persistence: after each turn, the disk has all that the node relies on, and the next process reads exactly that.
//!
//! A forgotten write otherwise shows only after a crash at the right time, and often only after a second fault.

use blixard_node::effects::Event;
use blixard_node::ids::NodeId;
use blixard_node::message::Body;
use blixard_node::state::ChangeKind;
use blixard_node::stored::{Stored, WriteBatch};

use super::{Finding, Turn};
use crate::backends::network::Sent;
use crate::backends::raft_types::VOTE;

/// The content that a disk should have. It outlives the processes.
#[derive(Debug, Default)]
pub(crate) struct Persistence {
    /// None until a process has read the disk.
    stored: Option<Stored>,
    /// The parts of the next snapshot.
    parts: Vec<u8>,
    /// The number of removed hosts after the previous turn of the process.
    removed: Option<usize>,
}

impl Persistence {
    pub(crate) fn of(stored: Stored) -> Self {
        Self { stored: Some(stored), ..Self::default() }
    }

    pub(crate) fn stored(&self) -> Option<&Stored> {
        self.stored.as_ref()
    }

    /// A process has read `found`. The process before it may have ended during the write `unfinished`.
    pub(crate) fn opened(
        &mut self,
        node: NodeId,
        found: Stored,
        unfinished: Option<&WriteBatch>,
    ) -> Result<(), Finding> {
        let is_right = self.stored.take().is_none_or(|mut stored| {
            if let Some(batch) = unfinished.filter(|_| stored != found) {
                apply(&mut stored, batch);
            }
            stored == found
        });
        *self = Self::of(found);
        if is_right {
            return Ok(());
        }
        let message = format!("host {} read something else from its disk than it had written", node.0);
        Err(Finding::new("persistence", message).nodes([node]))
    }

    /// Compares the content of a copy of the disk, on which no write is in progress.
    pub(crate) fn read_back(&self, node: NodeId, found: Option<&Stored>) -> Result<(), Finding> {
        if self.stored.is_none() || self.stored.as_ref() == found {
            return Ok(());
        }
        Err(Finding::new("persistence", format!("host {} could not read back what it has written", node.0))
            .nodes([node]))
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.stored
            .as_ref()
            .and_then(|stored| stored.identity)
            .is_some_and(|identity| identity.cluster.0 != 0)
    }

    /// The members that a leader has named to the host's agent.
    pub(crate) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.stored.iter().flat_map(|stored| &stored.agent.members).map(|member| member.node)
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.stored
            .iter()
            .flat_map(|stored| &stored.snapshot)
            .map(|snapshot| snapshot.data.len() as u64)
            .sum()
    }

    /// These messages leave before the write of their turn is durable. They must not depend on it.
    pub(crate) fn sent_early(&self, node: NodeId, sent: &[Sent]) -> Result<(), Finding> {
        let Some((last, _)) = self.stored.as_ref().map(end_of_log) else { return Ok(()) };
        let commit =
            |sent: &Sent| if let Body::Raft(raft) = &sent.message.body { Some(raft.commit) } else { None };
        let Some(commit) = sent.iter().filter_map(commit).find(|commit| *commit > last) else {
            return Ok(());
        };
        let message = format!("host {} called entry {commit} committed before it was on its disk", node.0);
        Err(Finding::new("persistence", message).nodes([node]))
    }

    pub(crate) fn turn(&mut self, turn: &Turn<'_>) -> Result<(), Finding> {
        if let Some(problem) = turn.written.and_then(|batch| self.write(batch).err()) {
            return turn.wrong("persistence", problem);
        }
        if self.stored.as_ref().is_some_and(|stored| would_forget_role(stored, turn)) {
            return turn.wrong("persistence", "has changed a person's access, but a restart would undo that");
        }
        let removed = turn.node.state().map(|state| state.removed.len());
        let has_removed =
            std::mem::replace(&mut self.removed, removed).is_some_and(|old| Some(old) < removed);
        if has_removed && self.stored.as_ref().is_some_and(|stored| would_forget_turn(stored, turn)) {
            return turn.wrong("persistence", "has removed a host, but a restart would undo that");
        }
        match self.stored.as_ref().and_then(|stored| difference(stored, turn)) {
            Some(what) => {
                turn.wrong("persistence", format!("has another {what} on its disk than in its memory"))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn write(&mut self, batch: &WriteBatch) -> Result<(), &'static str> {
        let Some(stored) = &mut self.stored else { return Ok(()) };
        let before = progress(stored);
        apply(stored, batch);
        if progress(stored).iter().zip(before).any(|(new, old)| *new < old) {
            return Err("replaced its term, its snapshot or its assignments by older ones");
        }
        if let Some(snapshot) = &batch.snapshot {
            let written = ..batch.snapshot_written as usize;
            if std::mem::take(&mut self.parts).get(written) != snapshot.data.get(written) {
                return Err("finished a snapshot whose first parts are not on its disk");
            }
        }
        if let Some(part) = &batch.snapshot_part {
            if part.offset != 0 && part.offset != self.parts.len() as u64 {
                return Err("wrote a part of a snapshot that does not follow those on its disk");
            }
            self.parts.truncate(part.offset as usize);
            self.parts.extend_from_slice(&part.data);
        }
        Ok(())
    }
}

/// The numbers that never fall.
fn progress(stored: &Stored) -> [u64; 3] {
    let snapshot = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    [stored.hard_state.term, snapshot, stored.agent.assignments_revision.0]
}

/// The effect of a write.
pub(crate) fn apply(stored: &mut Stored, batch: &WriteBatch) {
    if let Some(snapshot) = &batch.snapshot {
        stored.entries.retain(|entry| entry.index > snapshot.index && !batch.snapshot_resets_log);
        stored.snapshot = Some(snapshot.clone());
    }
    if let Some(first) = batch.append.first() {
        stored.entries.truncate(stored.entries.partition_point(|entry| entry.index < first.index));
        stored.entries.extend_from_slice(&batch.append);
    }
    stored.identity = batch.identity.or(stored.identity);
    stored.hard_state = batch.hard_state.unwrap_or(stored.hard_state);
    batch.agent.iter().for_each(|agent| stored.agent.clone_from(agent));
}

/// The index and the term of the last entry.
pub(crate) fn end_of_log(stored: &Stored) -> (u64, u64) {
    let snapshot = stored.snapshot.as_ref().map(|snapshot| (snapshot.index, snapshot.term));
    stored.entries.last().map(|entry| (entry.index, entry.term)).max(snapshot).unwrap_or_default()
}

/// The newest entry that the disk shows as committed.
fn committed(stored: &Stored) -> u64 {
    stored.hard_state.commit.max(stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index))
}

/// The first entry or snapshot that the turn has applied.
fn first_applied(turn: &Turn<'_>) -> Option<u64> {
    turn.events.iter().find_map(|event| match event {
        Event::Applied { revision, .. } | Event::Restored { revision, .. } => Some(revision.0),
        _ => None,
    })
}

/// Whether the disk shows nothing as committed that the turn has applied.
fn would_forget_turn(stored: &Stored, turn: &Turn<'_>) -> bool {
    first_applied(turn).is_some_and(|first| committed(stored) < first)
}

/// Whether the turn has applied a change of people that the disk does not show as committed.
fn would_forget_role(stored: &Stored, turn: &Turn<'_>) -> bool {
    let Some((first, state)) = first_applied(turn).zip(turn.node.state()) else { return false };
    let durable = committed(stored);
    let mut new = state.changes.iter().rev().take_while(|change| change.revision.0 >= first.max(durable + 1));
    new.any(|change| {
        matches!(change.kind, ChangeKind::RoleGranted | ChangeKind::AccessRevoked | ChangeKind::LoggedIn)
    })
}

fn difference(stored: &Stored, Turn { node, sent, .. }: &Turn<'_>) -> Option<&'static str> {
    let (log, hard_state) = (node.consensus(), stored.hard_state);
    let last = end_of_log(stored);
    let has_other_vote = sent.iter().any(|sent| {
        matches!(&sent.message.body, Body::Raft(raft) if raft.get_msg_type() as u64 == VOTE
            && !raft.reject && raft.term == hard_state.term && raft.to != hard_state.vote)
    });
    let differences = [
        (stored.identity != Some(node.identity()), "identity"),
        (hard_state.term != log.term, "term"),
        (has_other_vote || (log.is_leader && hard_state.vote != node.id().0), "vote"),
        (hard_state.commit > log.commit, "commit index"),
        (last != (log.last_index, node.log_term(log.last_index).unwrap_or(0)), "end of the log"),
        (stored.agent.assignments_revision != node.assignments_revision(), "revision of its assignments"),
    ];
    differences.into_iter().find_map(|(differs, what)| differs.then_some(what))
}

#[cfg(test)]
mod tests {
    use blixard_node::stored::{HardState, Snapshot, SnapshotPart};

    use super::*;

    fn empty() -> Persistence {
        Persistence::of(Stored::default())
    }

    #[test]
    fn only_an_unfinished_write_may_be_missing() {
        let hard_state = HardState { term: 2, vote: 1, commit: 0 };
        let batch = WriteBatch { hard_state: Some(hard_state), ..WriteBatch::default() };
        let reads =
            |hard_state| empty().opened(NodeId(1), Stored { hard_state, ..Stored::default() }, Some(&batch));
        assert!(reads(hard_state).is_ok() && reads(HardState::default()).is_ok());
        assert!(reads(HardState { vote: 0, ..hard_state }).is_err());

        let mut disk = empty();
        disk.write(&batch).unwrap();
        assert!(disk.opened(NodeId(1), Stored::default(), None).is_err());
    }

    #[test]
    fn snapshot_must_begin_with_its_parts() {
        let after = |part: &'static str| {
            let (mut disk, part) = (empty(), SnapshotPart { offset: 0, data: part.into() });
            disk.write(&WriteBatch { snapshot_part: Some(part), ..WriteBatch::default() })?;
            let snapshot =
                Snapshot { index: 1, term: 1, membership: Default::default(), data: "abcd".into() };
            disk.write(&WriteBatch { snapshot: Some(snapshot), snapshot_written: 2, ..WriteBatch::default() })
        };
        assert_eq!(["ab", "xy", "a"].map(|part| after(part).is_ok()), [true, false, false]);
    }
}
