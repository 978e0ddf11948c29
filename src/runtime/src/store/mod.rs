//! The disk of the daemon: one redb file. `docs/understand/storage.md` explains the file format,
//! and which failures it survives.

mod error;
mod file;
mod frame;
mod home;
mod reserve;
mod tables;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use blixard_node::codec::StoreHead;
use blixard_node::stored::{Stored, WriteBatch};
use redb::{Builder, Database, StorageBackend};

use crate::backend::{Disk, DiskError};
use error::StoreError;
use frame::Framed;
use reserve::Reserved;
use tables::Ahead;

pub use file::{FileBackend, FileHome};
pub use frame::FORMAT;
pub use home::{Home, StoreFile};
pub use reserve::RESERVE;

/// Size of redb's cache, in bytes.
const CACHE_BYTES: usize = 8 << 20;

/// A disk in one redb file.
#[derive(Debug)]
pub struct RedbDisk<B: StoreFile> {
    path: String,
    /// The file. redb uses it too; marks are written past redb.
    backend: Arc<Reserved<B>>,
    db: Database,
    head: StoreHead,
    ahead: Ahead,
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
            return guarded(&path, || Self::open_file(&path, file));
        }
        let file = home.create_temporary()?;
        let disk = guarded(&path, || Self::create_file(&path, file))?;
        home.publish()?;
        Ok(disk)
    }

    /// Returns a function that reads the size of the disk's [reserve](RESERVE), while the disk is in use.
    pub fn reserve(&self) -> impl Fn() -> u64 + Send + Sync + use<B>
    where
        B: Send + Sync + 'static,
    {
        let backend = Arc::clone(&self.backend);
        move || backend.reserve_len()
    }

    fn create_file(path: &str, file: B) -> Result<Self, StoreError> {
        let backend = Arc::new(Reserved::new(file)?);
        frame::create(&*backend)?;
        let db = builder().create_with_backend(Framed(backend.clone()))?;
        tables::create(&db)?;
        Ok(Self {
            path: path.into(),
            backend,
            db,
            head: StoreHead::default(),
            ahead: Ahead::default(),
            outcome: Ok(()),
        })
    }

    fn open_file(path: &str, file: B) -> Result<Self, StoreError> {
        let mark = frame::open(&file)?;
        let backend = Arc::new(Reserved::new(file)?);
        if Framed(backend.clone()).len()? == 0 {
            // redb would create a new database in it.
            return Err(StoreError::corrupt("it ends after its first page"));
        }
        let db = builder().create_with_backend(Framed(backend.clone()))?;
        let head = tables::read_head(&db)?;
        mark.check(head.sequence)?;
        tables::read(&db, &head)?;
        // The node may act on what it reads from now on, so it must not be lost later.
        frame::mark(&*backend, head.sequence)?;
        Ok(Self { path: path.into(), backend, db, head, ahead: Ahead::default(), outcome: Ok(()) })
    }

    fn write(&mut self, batch: &WriteBatch) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.assert_no_gap(batch);
        let txn = self.db.begin_write()?;
        let head = tables::write(&txn, &self.head, &mut self.ahead, batch)?;
        txn.commit()?;
        frame::mark(&*self.backend, head.sequence)?;
        self.head = head;
        Ok(())
    }

    /// Panics if the log would have a gap. A store with a gap does not open again.
    fn assert_no_gap(&self, batch: &WriteBatch) {
        for pair in batch.append.windows(2) {
            assert_eq!(pair[0].index + 1, pair[1].index, "entries to append follow each other");
        }
        let kept = match (&batch.snapshot, self.head.log) {
            (Some(_), _) if batch.snapshot_resets_log => None,
            (Some(snapshot), Some((_, last))) => (last > snapshot.index).then_some(last),
            (_, log) => log.map(|(_, last)| last),
        };
        if let (Some(last), Some(first)) = (kept, batch.append.first()) {
            assert!(first.index <= last + 1, "entry {} would leave a gap after {last}", first.index);
        }
    }
}

impl<B: StoreFile> Disk for RedbDisk<B> {
    fn load(&mut self) -> Result<Stored, DiskError> {
        self.outcome.clone()?;
        let read = guarded(&self.path, || tables::read(&self.db, &self.head));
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
