//! A model of a disk: batches are applied to a value in memory.

use std::collections::VecDeque;
use std::fmt;

use blixard_node::rng::Rng;
use blixard_node::stored::{LogEntry, Stored, WriteBatch};
use blixard_runtime::DiskError;

use super::{Cost, Fault, LOST_BATCHES_MAX, Loss, Medium};

/// The records that have their own checksums in the real store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Identity,
    HardState,
    Agent,
    Snapshot,
    Entry(u64),
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity => f.write_str("the identity"),
            Self::HardState => f.write_str("term and vote"),
            Self::Agent => f.write_str("the agent's record"),
            Self::Snapshot => f.write_str("the snapshot"),
            Self::Entry(index) => write!(f, "entry {index}"),
        }
    }
}

/// The modelled disk. It keeps the promises of [`blixard_runtime::Disk`] and nothing more: after a
/// crash, the current batch is either complete or missing.
#[derive(Clone, Debug, Default)]
pub(super) struct Modelled {
    /// The stored data, except for the log entries.
    rest: Stored,
    entries: VecDeque<LogEntry>,
    in_progress: Option<WriteBatch>,
    fault: Option<Fault>,
    /// The error after which all further requests fail.
    failed: Option<DiskError>,
    /// The records whose checksums fail.
    rotten: Vec<Record>,
    /// Whether damaged data is returned as it is.
    unchecked: bool,
    lying: bool,
    /// Acknowledged batches that a disk with faulty syncs has not stored yet.
    unstored: VecDeque<WriteBatch>,
}

impl Record {
    /// Whether `batch` overwrites the record completely.
    fn is_overwritten(self, batch: &WriteBatch) -> bool {
        let covered = |index| {
            batch.snapshot.as_ref().is_some_and(|new| batch.snapshot_resets_log || index <= new.index)
        };
        match self {
            Self::Identity => batch.identity.is_some(),
            Self::HardState => batch.hard_state.is_some(),
            Self::Agent => batch.agent.is_some(),
            Self::Snapshot => batch.snapshot.is_some(),
            Self::Entry(index) => {
                covered(index) || batch.append.first().is_some_and(|first| index >= first.index)
            }
        }
    }

    /// Changes the record as a store without checksums would return it.
    fn damage(self, stored: &mut Stored) {
        let flipped = |data: &[u8]| {
            let mut bytes = data.to_vec();
            let middle = bytes.len() / 2;
            if let Some(byte) = bytes.get_mut(middle) {
                *byte ^= 1;
            }
            bytes
        };
        match self {
            Self::Identity => {
                if let Some(identity) = &mut stored.identity {
                    identity.incarnation.0 ^= 1;
                }
            }
            Self::HardState => stored.hard_state.vote ^= 1,
            Self::Agent => stored.agent.assignments_revision.0 ^= 1,
            Self::Snapshot => {
                if let Some(snapshot) = &mut stored.snapshot {
                    snapshot.data = flipped(&snapshot.data).into();
                }
            }
            Self::Entry(index) => {
                if let Some(entry) = stored.entries.iter_mut().find(|entry| entry.index == index) {
                    entry.data = flipped(&entry.data).into();
                }
            }
        }
    }
}

impl Medium for Modelled {
    fn load(&mut self, path: &str) -> Result<Stored, DiskError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if let Some(record) = self.rotten.first()
            && !self.unchecked
        {
            let what = format!("{record}: its checksum does not match");
            return Err(DiskError::Corrupt { path: path.into(), what });
        }
        if let Some(fault) = self.fault.take() {
            let error = fault.error(path);
            self.failed = Some(error.clone());
            return Err(error);
        }
        let mut stored = self.rest.clone();
        stored.entries = self.entries.iter().cloned().collect();
        for batch in &self.unstored {
            stored.apply(batch);
        }
        self.rotten.iter().for_each(|record| record.damage(&mut stored));
        Ok(stored)
    }

    fn begin(&mut self, _path: &str, batch: WriteBatch) {
        self.in_progress = Some(batch);
    }

    fn cost(&self) -> Cost {
        match &self.in_progress {
            Some(batch) if !batch.is_empty() => {
                let bytes: u64 = batch.append.iter().map(|entry| entry.data.len() as u64).sum();
                let snapshot = batch.snapshot.as_ref().map_or(0, |snapshot| snapshot.data.len() as u64);
                let part = batch.snapshot_part.as_ref().map_or(0, |part| part.data.len() as u64);
                let bytes = bytes + part + snapshot - batch.snapshot_written;
                Cost { writes: 4 + (bytes / 4_096) as u32, syncs: 1, bytes }
            }
            _ => Cost::default(),
        }
    }

    fn complete(&mut self, path: &str) -> Result<(), DiskError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let Some(batch) = self.in_progress.take() else { return Ok(()) };
        if batch.is_empty() {
            return Ok(());
        }
        if let Some(fault) = self.fault.take() {
            let error = fault.error(path);
            self.failed = Some(error.clone());
            // The next process finds out whether the failed write took effect.
            self.in_progress = Some(batch);
            return Err(error);
        }
        if self.lying {
            self.unstored.push_back(batch);
            if self.unstored.len() > LOST_BATCHES_MAX {
                let kept = self.unstored.pop_front().unwrap_or_default();
                self.apply(kept);
            }
        } else {
            self.apply(batch);
        }
        Ok(())
    }

    fn crash(&mut self, loss: Loss, rng: &mut Rng) {
        let unstored = std::mem::take(&mut self.unstored);
        let kept =
            if loss == Loss::Power { rng.below(unstored.len() as u64 + 1) as usize } else { unstored.len() };
        let whole = kept == unstored.len();
        for batch in unstored.into_iter().take(kept) {
            self.apply(batch);
        }
        if let Some(batch) = self.in_progress.take()
            && whole
            && !batch.is_empty()
            && rng.ratio(1, 2)
        {
            self.apply(batch);
        }
        self.fault = None;
        self.failed = None;
    }

    fn lose(&mut self) {
        *self = Self { unchecked: self.unchecked, lying: self.lying, ..Self::default() };
    }

    fn copy(&self) -> Box<dyn Medium> {
        Box::new(self.clone())
    }

    fn is_dead(&self) -> bool {
        self.failed.is_some()
    }

    fn arm(&mut self, fault: Fault) {
        self.fault = Some(fault);
    }

    /// Flips `bits` bits, each in a record or in unused space.
    fn rot(&mut self, bits: u32, rng: &mut Rng) {
        let mut records = vec![Record::HardState, Record::Agent];
        records.extend(self.rest.identity.is_some().then_some(Record::Identity));
        records.extend(self.rest.snapshot.is_some().then_some(Record::Snapshot));
        records.extend(self.entries.iter().map(|entry| Record::Entry(entry.index)));
        for _ in 0..bits {
            if rng.ratio(3, 4)
                && let Some(record) = rng.pick(&records)
                && !self.rotten.contains(record)
            {
                self.rotten.push(*record);
            }
        }
    }

    fn ignore_checksums(&mut self) {
        self.unchecked = true;
    }

    fn set_lying_sync(&mut self, lying: bool) {
        self.lying = lying;
    }
}

impl Modelled {
    /// The same as [`Stored::apply`], but its time does not depend on the length of the log.
    fn apply(&mut self, batch: WriteBatch) {
        if !self.rotten.is_empty() {
            self.rotten.retain(|record| !record.is_overwritten(&batch));
        }
        if let Some(identity) = batch.identity {
            self.rest.identity = Some(identity);
        }
        if let Some(snapshot) = batch.snapshot {
            if batch.snapshot_resets_log {
                self.entries.clear();
            }
            while self.entries.front().is_some_and(|entry| entry.index <= snapshot.index) {
                self.entries.pop_front();
            }
            self.rest.snapshot = Some(snapshot);
        }
        if let Some(first) = batch.append.first() {
            while self.entries.back().is_some_and(|entry| entry.index >= first.index) {
                self.entries.pop_back();
            }
            self.entries.extend(batch.append);
        }
        if let Some(hard_state) = batch.hard_state {
            self.rest.hard_state = hard_state;
        }
        if let Some(agent) = batch.agent {
            self.rest.agent = agent;
        }
    }
}
