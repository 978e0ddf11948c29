//! The disk of the daemon: one file with a journal and a redb database. `docs/understand/storage.md`
//! explains the file format, and which failures it survives.

mod checked;
mod error;
mod file;
mod frame;
mod home;
mod journal;
mod reserve;
mod tables;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use blixard_node::codec::{StoreHead, level_of};
use blixard_node::level::Level;
use blixard_node::stored::{Stored, WriteBatch};
use redb::{Builder, Database, StorageBackend};

use crate::backend::{Disk, DiskError};
use checked::Checked;
use error::StoreError;
use frame::Framed;
use journal::Journal;
use reserve::Reserved;
use tables::Ahead;

pub use file::{FileBackend, FileHome};
pub use frame::FORMAT;
pub use home::{Home, StoreFile};
pub use journal::JOURNAL_LEN;
pub use reserve::RESERVE;

/// Size of redb's cache, in bytes.
const CACHE_BYTES: usize = 8 << 20;

/// A disk in one file: a journal with the newest batches, and a redb database with everything before them.
#[derive(Debug)]
pub struct RedbDisk<B: StoreFile> {
    path: String,
    /// The file. redb uses it too; the marks and the journal are written past redb.
    backend: Arc<Reserved<B>>,
    db: Database,
    head: StoreHead,
    ahead: Ahead,
    journal: Journal,
    /// The content that was checked when the store opened, until the first batch.
    opened: Option<Stored>,
    /// Result of the newest batch.
    outcome: Result<(), DiskError>,
}

impl RedbDisk<FileBackend> {
    /// Opens the store in the file `path`, or creates it.
    ///
    /// # Errors
    /// When the file is in use, is not a store, has a newer format, is corrupt, or cannot be read
    /// or written.
    pub fn open_path(path: impl AsRef<Path>) -> Result<Self, DiskError> {
        Self::open(&mut FileHome::new(path.as_ref()))
    }
}

impl<B: StoreFile> RedbDisk<B> {
    /// Opens the store in `home`, or creates it.
    ///
    /// A new store gets its final name when it is complete and synced. redb cannot open a file
    /// whose creation was interrupted by a crash.
    ///
    /// # Errors
    /// As [`RedbDisk::open_path`].
    pub fn open(home: &mut impl Home<File = B>) -> Result<Self, DiskError> {
        let path = home.path();
        if let Some(file) = home.open()? {
            // Its creator may have died between the rename and the sync. A power loss would then remove the store.
            home.sync_folder()?;
            let disk = guarded(&path, || Self::open_file(&path, file))?;
            return if home.journal_len() > 0 && disk.may_get_journal() {
                disk.convert(home)
            } else {
                Ok(disk)
            };
        }
        let disk = Self::draft(home, &WriteBatch::default())?;
        home.publish()?;
        Ok(disk)
    }

    /// A new store with a first batch, under the temporary name.
    fn draft(home: &mut impl Home<File = B>, first: &WriteBatch) -> Result<Self, DiskError> {
        let (path, file) = (home.path(), home.create_temporary()?);
        let mut disk = guarded(&path, || Self::create_file(&path, file, home.journal_len()))?;
        disk.write(first).map_err(|error| error.at(&path))?;
        Ok(disk)
    }

    /// Until the cluster's feature level has risen, an operator may go back to a version that knows no journal.
    fn may_get_journal(&self) -> bool {
        let snapshot = self.opened.as_ref().and_then(|stored| stored.snapshot.as_ref());
        self.journal.len == 0 && snapshot.is_some_and(|snapshot| level_of(&snapshot.data) >= Level::JOURNAL)
    }

    /// Replaces the store by a copy with a journal. Without room for the copy, the store stays as it is.
    fn convert(mut self, home: &mut impl Home<File = B>) -> Result<Self, DiskError> {
        match Self::draft(home, &self.load()?.into()) {
            Ok(copy) => home.publish().map(|()| copy),
            Err(DiskError::Full { .. }) => {
                // Frees the space of the incomplete copy, if there is one.
                let _ = home.create_temporary();
                Ok(self)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a function that reads the size of the disk's [reserve](RESERVE), while the disk is in use.
    pub fn reserve(&self) -> impl Fn() -> u64 + Send + Sync + use<B>
    where
        B: Send + Sync + 'static,
    {
        let backend = Arc::clone(&self.backend);
        move || backend.reserve_len()
    }

    fn create_file(path: &str, file: B, journal_len: u64) -> Result<Self, StoreError> {
        let backend = Arc::new(Reserved::new(file)?);
        frame::create(&*backend, journal_len)?;
        let journal = Journal::create(&*backend, journal_len)?;
        let db = builder().create_with_backend(Checked::new(Framed::new(&backend, journal_len)))?;
        tables::create(&db)?;
        Ok(Self::new(path, backend, db, StoreHead::default(), journal))
    }

    fn open_file(path: &str, file: B) -> Result<Self, StoreError> {
        let (mark, journal_len) = frame::open(&file)?;
        let backend = Arc::new(Reserved::new(file)?);
        let framed = Framed::new(&backend, journal_len);
        if framed.len()? == 0 {
            // redb would create a new database in it.
            return Err(StoreError::corrupt("it ends before its database"));
        }
        let db = builder().create_with_backend(Checked::new(framed))?;
        let head = tables::read_head(&db)?;
        let mut journal = Journal::after(head.sequence, journal_len);
        journal.replay(&*backend)?;
        mark.check(journal.sequence)?;
        let mut disk = Self::new(path, backend, db, head, journal);
        disk.opened = Some(disk.read()?);
        // The node may act on what it reads from now on, so it must not be lost later.
        disk.backend.sync_data()?;
        frame::mark(&*disk.backend, disk.journal.sequence)?;
        Ok(disk)
    }

    fn new(path: &str, backend: Arc<Reserved<B>>, db: Database, head: StoreHead, journal: Journal) -> Self {
        Self {
            path: path.into(),
            backend,
            db,
            head,
            ahead: Ahead::default(),
            journal,
            opened: None,
            outcome: Ok(()),
        }
    }

    fn read(&self) -> Result<Stored, StoreError> {
        let mut stored = tables::read(&self.db, &self.head)?;
        stored.apply(&self.journal.content);
        Ok(stored)
    }

    fn write(&mut self, batch: &WriteBatch) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.opened = None;
        self.assert_no_gap(batch);
        if !self.journal.append(&*self.backend, batch)? {
            self.commit(batch)?;
        }
        Ok(frame::mark(&*self.backend, self.journal.sequence)?)
    }

    /// Writes the content of the journal and `batch` to redb. The journal is overwritten only after that.
    fn commit(&mut self, batch: &WriteBatch) -> Result<(), StoreError> {
        let txn = self.db.begin_write()?;
        self.head.sequence = self.journal.sequence + 1;
        for batch in [&self.journal.take_before(batch), batch].into_iter().filter(|batch| !batch.is_empty()) {
            self.head = tables::write(&txn, self.head, &mut self.ahead, batch)?;
        }
        txn.commit()?;
        self.journal = Journal::after(self.head.sequence, self.journal.len);
        Ok(())
    }

    /// Panics if the log would have a gap. A store with a gap does not open again.
    fn assert_no_gap(&self, batch: &WriteBatch) {
        for pair in batch.append.windows(2) {
            assert_eq!(pair[0].index + 1, pair[1].index, "entries to append follow each other");
        }
        let newest = self.journal.content.append.last().map(|entry| entry.index);
        let last = newest.or(self.head.log.map(|(_, last)| last));
        let kept = match &batch.snapshot {
            Some(snapshot) => last.filter(|last| !batch.snapshot_resets_log && *last > snapshot.index),
            None => last,
        };
        if let (Some(last), Some(first)) = (kept, batch.append.first()) {
            assert!(first.index <= last + 1, "entry {} would leave a gap after {last}", first.index);
        }
    }
}

impl<B: StoreFile> Disk for RedbDisk<B> {
    fn load(&mut self) -> Result<Stored, DiskError> {
        self.outcome.clone()?;
        let read = self.opened.clone().map_or_else(|| guarded(&self.path, || self.read()), Ok);
        read.inspect_err(|error| self.outcome = Err(error.clone()))
    }

    fn begin(&mut self, batch: WriteBatch) {
        if self.outcome.is_ok() {
            self.outcome = self.write(&batch).map_err(|error| error.at(&self.path));
        }
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        Poll::Ready(self.outcome.clone())
    }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    // By default, redb trusts the file. The whole file is read anyway when a store opens, so the
    // check costs little.
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    builder
}

/// Runs a function that reads a file, and reports a panic as a damaged file. redb panics if the
/// file breaks an assumption, and only damage can break one.
fn guarded<T>(path: &str, run: impl FnOnce() -> Result<T, StoreError>) -> Result<T, DiskError> {
    let result = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("redb panicked while reading it");
        Err(StoreError::corrupt(message))
    });
    result.map_err(|error| error.at(path))
}
