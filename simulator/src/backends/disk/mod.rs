//! The disks of the simulated hosts: the production store on simulated media, or a model of it in
//! memory.
//!
//! A batch of writes stays in progress until the simulation calls [`SimDisk::complete`]. So the
//! simulation decides how long a write takes and what happens meanwhile. The caller provides the
//! random numbers.

mod contents;
mod image;
mod media;
mod modelled_disk;
mod redb_backend;
mod redb_disk;

use std::cell::{RefCell, RefMut};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;

use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_runtime::{Disk, DiskError};

pub use contents::Contents;
use modelled_disk::Modelled;
use redb_disk::StoredInRedb;

/// The maximum number of acknowledged batches that a disk with faulty syncs loses.
pub const LOST_BATCHES_MAX: usize = 64;

/// The length of the journal of the production store. It is short, so that it is often full.
pub const JOURNAL_LEN: u64 = 8 << 10;

/// The implementation of a [`SimDisk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// A value in memory. Fast.
    Modelled,
    /// The production store, with redb on a simulated medium.
    Redb,
}

/// The extent of a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process dies. The operating system keeps its writes.
    Process,
    /// The host loses power. Any unsynced 512-byte sectors are lost.
    Power,
}

/// The kind of an injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// A read, write or sync fails.
    Io,
    /// The disk is full.
    Full,
}

/// A fault of a single operation after the call of [`SimDisk::arm`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Its kind.
    pub kind: FaultKind,
    /// The number of operations that still succeed. The modelled disk has one operation per batch,
    /// so its next batch fails.
    pub after_ops: u32,
}

impl Fault {
    fn error(self, path: &str) -> DiskError {
        match self.kind {
            FaultKind::Io => DiskError::Io { path: path.into(), reason: "injected I/O error".into() },
            FaultKind::Full => DiskError::Full { path: path.into() },
        }
    }
}

/// The cost of the current batch. The simulation draws its duration from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Cost {
    /// Writes, and changes of a file's length.
    pub writes: u32,
    /// Syncs. 0 if the batch need not be durable.
    pub syncs: u32,
    /// Bytes written.
    pub bytes: u64,
}

impl Cost {
    /// The number of operations.
    #[must_use]
    pub fn ops(&self) -> u32 {
        self.writes + self.syncs
    }
}

/// A handle of one host's disk. Clones share the disk: the simulation has one, and the node's
/// runtime another.
#[derive(Clone, Debug)]
pub struct SimDisk(Rc<RefCell<Inner>>);

#[derive(Debug)]
struct Inner {
    path: String,
    engine: Engine,
    medium: Box<dyn Medium>,
    in_progress: bool,
    /// The outcome of the last batch that was completed, until the next one begins.
    outcome: Result<(), DiskError>,
    /// The last batch, or the content found by the last process that opened the disk.
    contents: Contents,
    /// Copies of what was last read and written, for the checkers.
    loaded: Stored,
    batch: Option<WriteBatch>,
}

/// The implementation behind a [`SimDisk`], which documents the methods. The modelled disk ignores
/// those with an empty body.
trait Medium: fmt::Debug {
    fn load(&mut self, path: &str) -> Result<Stored, DiskError>;
    fn begin(&mut self, path: &str, batch: WriteBatch);
    fn complete(&mut self, path: &str) -> Result<(), DiskError>;
    fn cost(&self) -> Cost;
    fn crash(&mut self, loss: Loss, rng: &mut Rng);
    fn lose(&mut self);
    fn copy(&self) -> Box<dyn Medium>;
    fn rot(&mut self, bits: u32, rng: &mut Rng);
    fn arm(&mut self, fault: Fault);
    fn is_dead(&self) -> bool;
    fn set_lying_sync(&mut self, lying: bool);
    fn set_full(&mut self, _is_full: bool) {}
    fn limit_allocation(&mut self, _len: Option<u64>) {}
    fn set_level(&mut self, _level: Level) {}
    fn close(&mut self) {}
    fn tear_backwards(&mut self) {}
    fn die_after(&mut self, _ops: u32) {}
    fn flip(&mut self, _byte: u64, _bit: u8) {}
    fn ignore_checksums(&mut self) {}
    fn file_len(&self) -> u64 {
        0
    }
    fn newest_synced(&self) -> Range<u64> {
        0..0
    }
    fn format(&self) -> Option<u8> {
        None
    }
}

impl SimDisk {
    /// An empty disk. `path` names it in errors.
    #[must_use]
    pub fn new(engine: Engine, path: impl Into<String>) -> Self {
        let medium: Box<dyn Medium> = match engine {
            Engine::Modelled => Box::<Modelled>::default(),
            Engine::Redb => Box::<StoredInRedb>::default(),
        };
        Self::with(engine, path.into(), medium, Contents::default())
    }

    fn with(engine: Engine, path: String, medium: Box<dyn Medium>, contents: Contents) -> Self {
        Self(Rc::new(RefCell::new(Inner {
            path,
            engine,
            medium,
            in_progress: false,
            outcome: Ok(()),
            contents,
            loaded: Stored::default(),
            batch: None,
        })))
    }

    fn medium(&self) -> RefMut<'_, dyn Medium> {
        RefMut::map(self.0.borrow_mut(), |inner| &mut *inner.medium)
    }

    /// The medium after the end of the process that uses the disk. A batch in progress is
    /// forgotten.
    fn medium_after_end(&self) -> RefMut<'_, dyn Medium> {
        let mut inner = self.0.borrow_mut();
        (inner.in_progress, inner.outcome) = (false, Ok(()));
        RefMut::map(inner, |inner| &mut *inner.medium)
    }

    /// A disk with the content `stored`, as [`blixard_node::bootstrap`] returns it.
    ///
    /// # Errors
    ///
    /// The disk failed, which only a bug can cause.
    pub fn holding(engine: Engine, path: impl Into<String>, stored: Stored) -> Result<Self, DiskError> {
        let mut disk = Self::new(engine, path);
        disk.load()?;
        disk.begin(stored.into());
        disk.complete();
        disk.close();
        disk.0.borrow().outcome.clone()?;
        Ok(disk)
    }

    /// A copy of the disk, as a process that opened it now would find it. No batch may be in
    /// progress.
    #[must_use]
    pub fn copy(&self) -> Self {
        let inner = self.0.borrow();
        assert!(!inner.in_progress, "the outcome of a batch in progress is unknown");
        Self::with(inner.engine, inner.path.clone(), inner.medium.copy(), inner.contents)
    }

    /// The content of the last batch. Before the first batch, the content found at the start.
    #[must_use]
    pub fn contents(&self) -> Contents {
        self.0.borrow().contents
    }

    /// Takes the content that the last process has found.
    pub(crate) fn take_loaded(&self) -> Stored {
        std::mem::take(&mut self.0.borrow_mut().loaded)
    }

    /// Shows the last batch, unless it was taken.
    pub(crate) fn inspect_batch(&self, inspect: impl FnMut(&WriteBatch)) {
        self.0.borrow().batch.iter().for_each(inspect);
    }

    /// Takes the last batch, whether it was completed or not.
    pub(crate) fn take_batch(&self) -> Option<WriteBatch> {
        self.0.borrow_mut().batch.take()
    }

    /// Whether the last batch failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.borrow().outcome.is_err()
    }

    /// The implementation.
    #[must_use]
    pub fn engine(&self) -> Engine {
        self.0.borrow().engine
    }

    /// Whether a batch is in progress.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.0.borrow().in_progress
    }

    /// The cost of the current batch. Zero if there is none.
    #[must_use]
    pub fn cost(&self) -> Cost {
        self.0.borrow().medium.cost()
    }

    /// Completes the current batch, if there is one. The node's next poll is ready.
    pub fn complete(&self) {
        let inner = &mut *self.0.borrow_mut();
        if !inner.in_progress {
            return;
        }
        inner.in_progress = false;
        inner.outcome = inner.medium.complete(&inner.path);
    }

    /// The process that uses the disk dies, at any point of the current batch. The next process
    /// finds what survived. The runtime with the other handle can be dropped before or after this
    /// call.
    pub fn crash(&self, loss: Loss, rng: &mut Rng) {
        self.medium_after_end().crash(loss, rng);
    }

    /// The process that uses the disk shuts down. No batch may be in progress.
    pub fn close(&self) {
        let inner = &mut *self.0.borrow_mut();
        assert!(!inner.in_progress, "a process waits for its write before it shuts down");
        inner.medium.close();
    }

    /// Replaces the disk by an empty one.
    pub fn lose(&self) {
        self.medium_after_end().lose();
    }

    /// Flips bits of the stored data, synced or not. On the modelled disk, the record's checksum
    /// fails until the record is overwritten. A flipped bit may hit unused space. A process that
    /// has the disk open notices at its next read at the earliest.
    pub fn rot(&self, bits: u32, rng: &mut Rng) {
        self.medium().rot(bits, rng);
    }

    /// The next power loss keeps the last unsynced write and loses those before it. The modelled
    /// disk ignores this, because its batches have no inner order.
    pub fn tear_backwards(&self) {
        self.medium().tear_backwards();
    }

    /// The next process has a version of this level, which decides about the format of the store.
    pub fn set_level(&self, level: Level) {
        self.medium().set_level(level);
    }

    /// Injects a fault.
    pub fn arm(&self, fault: Fault) {
        self.medium().arm(fault);
    }

    /// After `ops` more operations, nothing that the process writes reaches the disk. This allows a
    /// crash at a chosen operation, also while the disk is opened. Call [`SimDisk::crash`]
    /// afterwards. The modelled disk ignores this.
    pub fn die_after(&self, ops: u32) {
        self.medium().die_after(ops);
    }

    /// Whether the operation of [`SimDisk::die_after`] or an injected fault has been reached.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.0.borrow().medium.is_dead()
    }

    /// The length of the store's file in bytes. 0 for the modelled disk.
    #[must_use]
    pub fn file_len(&self) -> u64 {
        self.0.borrow().medium.file_len()
    }

    /// The bytes of the last write before this process's newest sync. Empty for the modelled disk.
    pub fn newest_synced(&self) -> Range<u64> {
        self.0.borrow().medium.newest_synced()
    }

    /// The format version of the store's file, if there is one.
    pub(crate) fn format(&self) -> Option<u8> {
        self.0.borrow().medium.format()
    }

    /// Flips a chosen bit of the store's file. The modelled disk ignores this.
    pub fn flip(&self, byte: u64, bit: u8) {
        self.medium().flip(byte, bit);
    }

    /// From now on, damaged data is returned as it is. This is for tests with the modelled disk:
    /// redb always verifies its checksums.
    pub fn ignore_checksums(&self) {
        self.medium().ignore_checksums();
    }

    /// Whether the guests of the host have filled the disk. The store must continue in its reserve. The
    /// modelled disk ignores this.
    pub fn set_full(&self, is_full: bool) {
        self.medium().set_full(is_full);
    }

    /// The disk is nearly full: the store can allocate only so many bytes in advance.
    pub fn limit_allocation(&self, len: Option<u64>) {
        self.medium().limit_allocation(len);
    }

    /// From now on, syncs report success but have no effect, until [`LOST_BATCHES_MAX`] later ones
    /// have followed. No node can survive this. It exists to test the checkers.
    pub fn set_lying_sync(&self, lying: bool) {
        self.medium().set_lying_sync(lying);
    }
}

impl Disk for SimDisk {
    fn load(&mut self) -> Result<Stored, DiskError> {
        let inner = &mut *self.0.borrow_mut();
        let stored = inner.medium.load(&inner.path)?;
        inner.contents = Contents::on_disk(&stored);
        inner.loaded = stored.clone();
        Ok(stored)
    }

    fn begin(&mut self, batch: WriteBatch) {
        let inner = &mut *self.0.borrow_mut();
        assert!(!inner.in_progress, "one batch at a time");
        inner.in_progress = true;
        inner.contents = Contents::in_batch(&batch);
        inner.batch = Some(batch.clone());
        inner.medium.begin(&inner.path, batch);
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        let inner = self.0.borrow();
        if inner.in_progress { Poll::Pending } else { Poll::Ready(inner.outcome.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::stored::HardState;

    use super::*;

    fn vote(term: u64) -> WriteBatch {
        WriteBatch { hard_state: Some(HardState { term, vote: 1, commit: 0 }), ..WriteBatch::default() }
    }

    const ENGINES: [Engine; 2] = [Engine::Modelled, Engine::Redb];

    fn opened(engine: Engine) -> (SimDisk, SimDisk) {
        let disk = SimDisk::new(engine, "n1");
        let mut node = disk.clone();
        assert_eq!(node.load(), Ok(Stored::default()));
        (disk, node)
    }

    #[test]
    fn batch_is_in_progress_until_it_is_completed() {
        for engine in ENGINES {
            let (disk, mut node) = opened(engine);
            node.begin(vote(1));
            assert_eq!(node.poll(), Poll::Pending);
            assert!(disk.cost().syncs > 0);
            disk.complete();
            assert_eq!(node.poll(), Poll::Ready(Ok(())));
            assert_eq!(disk.cost(), Cost::default());
        }
    }

    #[test]
    fn written_commit_index_survives_a_crash() {
        for engine in ENGINES {
            let (disk, mut node) = opened(engine);
            node.begin(vote(1));
            disk.complete();
            let moved = HardState { term: 1, vote: 1, commit: 5 };
            node.begin(WriteBatch { hard_state: Some(moved), ..WriteBatch::default() });
            assert!(disk.cost().syncs > 0, "{engine:?}");
            disk.complete();
            disk.crash(Loss::Power, &mut Rng::new(1, 0));
            assert_eq!(node.load().unwrap().hard_state, moved, "{engine:?}");
        }
    }

    #[test]
    fn disk_with_faulty_syncs_loses_acknowledged_batches() {
        for engine in ENGINES {
            let mut lost = 0;
            for seed in 0..20 {
                let (disk, mut node) = opened(engine);
                disk.set_lying_sync(true);
                node.begin(vote(1));
                disk.complete();
                assert_eq!(node.poll(), Poll::Ready(Ok(())));
                disk.crash(Loss::Power, &mut Rng::new(seed, 0));
                lost += u32::from(node.load().is_ok_and(|stored| stored.hard_state.term == 0));
            }
            assert!(lost > 0, "{engine:?}: no batch was lost in 20 crashes");
        }
    }

    #[test]
    fn injected_fault_ends_with_the_process() {
        for engine in ENGINES {
            let (disk, mut node) = opened(engine);
            disk.arm(Fault { kind: FaultKind::Full, after_ops: 0 });
            node.begin(vote(1));
            disk.complete();
            let full = DiskError::Full { path: "n1".into() };
            assert_eq!(node.poll(), Poll::Ready(Err(full)), "{engine:?}");
            disk.crash(Loss::Process, &mut Rng::new(1, 0));
            assert!(node.load().is_ok());
            node.begin(vote(2));
            disk.complete();
            assert_eq!(node.poll(), Poll::Ready(Ok(())));
        }
    }

    #[test]
    fn lost_disk_is_replaced_by_an_empty_one() {
        for engine in ENGINES {
            let mut stored = Stored::default();
            stored.hard_state.term = 3;
            let disk = SimDisk::holding(engine, "n1", stored.clone()).unwrap();
            assert_eq!(disk.clone().load(), Ok(stored));
            disk.lose();
            assert_eq!(disk.clone().load(), Ok(Stored::default()));
        }
    }
}
