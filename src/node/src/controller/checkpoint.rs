//! The controller in a checkpoint.

use super::Controller;
use super::consensus::SavedConsensus;
use crate::codec::wire::*;
use crate::config::NodeConfig;
use crate::record::Checkpoint;
use crate::recovery::SavedState;
use crate::state::State;
use crate::stored::{LogEntry, Snapshot, Stored};

impl Controller {
    /// Prepares a checkpoint. Returns false, without any change, while a large snapshot is on its way, or
    /// something is neither in the log nor in the fields that [`Controller::save`] writes.
    pub(crate) fn prepare_to_save(&mut self) -> bool {
        let (term, applied) = (self.consensus.term(), self.applied);
        let is_ready = self.consensus.is_settled()
            && self.unfinished_snapshot.is_none()
            && self.arrived.is_none()
            && !self.transfers.is_too_large_to_save(term, applied);
        if is_ready {
            self.transfers.forget_outdated(term, applied);
        }
        is_ready
    }

    /// The snapshot and the entries in memory.
    pub(crate) fn saved_log(&self) -> (Option<Snapshot>, Vec<LogEntry>) {
        let log = self.consensus.log();
        (log.newest_snapshot().cloned(), log.saved_entries())
    }

    /// The controller's part of a disk with everything that it has in memory.
    pub(crate) fn stored(&self) -> Stored {
        let (snapshot, entries) = self.saved_log();
        Stored { hard_state: self.consensus.log().hard_state(), snapshot, entries, ..Stored::default() }
    }

    /// Writes everything except the log and the state.
    pub(crate) fn save(&self, out: &mut Output) {
        let Self {
            consensus,
            state: _,
            applied,
            applied_term,
            bytes_since_snapshot,
            unfinished_snapshot: _,
            leader_state,
            transfers,
            arrived: _,
            hold_messages,
            snapshot_wanted,
            backups,
            directory_changed,
        } = self;
        let consensus = &consensus.save();
        write_fields!(
            out; 1 consensus, 2 applied, 3 applied_term, 4 bytes_since_snapshot, 5 leader_state, 6 transfers,
            7 hold_messages, 8 snapshot_wanted, 9 backups, 10 directory_changed
        );
    }

    /// Reads what [`Controller::save`] has written. The result has no state yet.
    pub(crate) fn load(input: &mut Input<'_>, config: &NodeConfig, checkpoint: &Checkpoint) -> Decoded<Self> {
        read_fields!(
            input, "Controller"; 1 consensus, 2 applied, 3 applied_term, 4 bytes_since_snapshot, 5 leader_state,
            6 transfers, 7 hold_messages, 8 snapshot_wanted, 9 backups, 10 directory_changed
        );
        let log = (checkpoint.snapshot.clone(), checkpoint.entries.clone());
        let consensus = SavedConsensus::restore(consensus, config, applied, log);
        Ok(Self {
            consensus: consensus.map_err(|reason| CodecError::malformed("a checkpoint", reason))?,
            state: None,
            applied,
            applied_term,
            bytes_since_snapshot,
            unfinished_snapshot: None,
            leader_state,
            transfers,
            arrived: None,
            hold_messages,
            snapshot_wanted,
            backups,
            directory_changed,
        })
    }

    /// Continues with the state of the controller that has written the checkpoint. To decode a large state
    /// would take seconds.
    pub(crate) fn keep_state_of(&mut self, earlier: &mut Self) {
        self.state = earlier.state.take();
    }

    /// Applies the log to the snapshot again.
    pub(crate) fn rebuild_state(&mut self) -> Result<Option<&State>, crate::OpenError> {
        let mut stored = self.stored();
        stored.entries.retain(|entry| entry.index <= self.applied);
        self.state = SavedState::on_disk(&stored)?.map(|saved| saved.state);
        Ok(self.state.as_ref())
    }
}
