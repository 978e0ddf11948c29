//! The production store on a simulated medium.

use std::ops::Range;
use std::task::Poll;

use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_runtime::{Disk, DiskError, RedbDisk};

use super::media::Media;
use super::redb_backend::{Shared, SimBackend, SimHome};
use super::{Cost, Fault, JOURNAL_LEN, Loss, Medium};

/// A medium, and the store that is open on it.
#[derive(Debug, Default)]
pub(super) struct StoredInRedb {
    media: Shared,
    without_journal: bool,
    open: Option<RedbDisk<SimBackend>>,
    /// The result of the current batch. redb has completed it already, but the simulation has not.
    outcome: Option<Result<(), DiskError>>,
}

impl Medium for StoredInRedb {
    fn load(&mut self, path: &str) -> Result<Stored, DiskError> {
        if self.open.is_none() {
            let journal_len = if self.without_journal { 0 } else { JOURNAL_LEN };
            let opened = RedbDisk::open(&mut SimHome { media: self.media.clone(), path, journal_len })?;
            self.media.lock().check_reserve(opened.reserve()());
            self.open = Some(opened);
            self.media.lock().settle();
        }
        match &mut self.open {
            Some(disk) => disk.load(),
            None => Ok(Stored::default()),
        }
    }

    fn begin(&mut self, path: &str, batch: WriteBatch) {
        let failed = DiskError::Io { path: path.into(), reason: "it was never loaded".into() };
        self.outcome = Some(match &mut self.open {
            Some(disk) => {
                disk.begin(batch);
                match disk.poll() {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => Err(failed),
                }
            }
            None => Err(failed),
        });
    }

    fn cost(&self) -> Cost {
        self.media.lock().cost()
    }

    fn complete(&mut self, _path: &str) -> Result<(), DiskError> {
        let outcome = self.outcome.take().unwrap_or(Ok(()));
        if outcome.is_ok() {
            self.media.lock().settle();
        }
        outcome
    }

    fn crash(&mut self, loss: Loss, rng: &mut Rng) {
        let after = {
            let mut media = self.media.lock();
            let after = match loss {
                Loss::Process => media.after_process_death(rng),
                Loss::Power => media.after_power_loss(rng),
            };
            media.die();
            after
        };
        self.replace(after);
    }

    fn close(&mut self) {
        self.open = None;
        self.outcome = None;
        self.media.lock().settle();
    }

    fn lose(&mut self) {
        self.media.lock().die();
        self.replace(Media::default());
    }

    fn copy(&self) -> Box<dyn Medium> {
        Box::new(Self { media: Shared::new(self.media.lock().copy()), open: None, outcome: None, ..*self })
    }

    fn rot(&mut self, bits: u32, rng: &mut Rng) {
        self.media.lock().rot(bits, rng);
    }

    fn set_level(&mut self, level: Level) {
        self.without_journal = level < Level::JOURNAL;
    }

    fn tear_backwards(&mut self) {
        self.media.lock().tear_backwards();
    }

    fn flip(&mut self, byte: u64, bit: u8) {
        self.media.lock().flip(byte, bit);
    }

    fn file_len(&self) -> u64 {
        self.media.lock().store_len()
    }

    fn newest_synced(&self) -> Range<u64> {
        self.media.lock().newest_synced()
    }

    fn format(&self) -> Option<u8> {
        self.media.lock().format()
    }

    fn arm(&mut self, fault: Fault) {
        self.media.lock().arm(fault.after_ops, fault.kind);
    }

    fn die_after(&mut self, ops: u32) {
        self.media.lock().die_after(ops);
    }

    fn is_dead(&self) -> bool {
        self.media.lock().is_dead()
    }

    fn set_full(&mut self, is_full: bool) {
        self.media.lock().set_full(is_full);
    }

    fn limit_allocation(&mut self, len: Option<u64>) {
        self.media.lock().limit_allocation(len);
    }

    fn set_lying_sync(&mut self, lying: bool) {
        self.media.lock().lying = lying;
    }
}

impl StoredInRedb {
    /// The handles of the dead process keep the old medium, which ignores their operations.
    fn replace(&mut self, media: Media) {
        self.media = Shared::new(media);
        self.open = None;
        self.outcome = None;
    }
}
