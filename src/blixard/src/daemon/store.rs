//! The disk of a daemon.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use blixard_node::stored::{Stored, WriteBatch};
use blixard_runtime::store::RedbDisk;
use blixard_runtime::{Disk, DiskError, MemoryDisk};

const STORE: &str = "store.redb";

/// A storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Storage {
    /// A redb file in the data directory
    #[default]
    Redb,
    /// Memory, for experiments: everything is lost when the process ends
    Memory,
}

/// The disk of a storage engine.
pub struct AnyDisk {
    disk: Box<dyn Disk + Send>,
    reserve: Reserve,
}

/// Reads the size of a disk's reserve.
pub type Reserve = Arc<dyn Fn() -> u64 + Send + Sync>;

impl AnyDisk {
    /// Opens the store in `data_dir`. Creates it if it does not exist.
    pub fn open(storage: Storage, data_dir: &Path) -> Result<Self, DiskError> {
        Ok(match storage {
            Storage::Redb => {
                let disk = RedbDisk::open_path(data_dir.join(STORE))?;
                let reserve = Arc::new(disk.reserve());
                Self { disk: Box::new(disk), reserve }
            }
            Storage::Memory => Self { disk: Box::new(MemoryDisk::default()), reserve: Arc::new(|| 0) },
        })
    }

    /// Reads the size of the disk's [reserve](blixard_runtime::store::RESERVE).
    #[must_use]
    pub fn reserve(&self) -> Reserve {
        Arc::clone(&self.reserve)
    }
}

/// Replaces the whole store in `data_dir`, or creates it. After a crash, it is the old or the new one.
pub fn replace(data_dir: &Path, stored: Stored) -> Result<(), DiskError> {
    let (path, draft) = (data_dir.join(STORE), data_dir.join("store.draft"));
    let failed =
        |error: std::io::Error| DiskError::Io { path: path.display().to_string(), reason: error.to_string() };
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let mut disk = RedbDisk::open_path(&draft)?;
    disk.begin(stored.into());
    if let Poll::Ready(written) = disk.poll() {
        written?;
    }
    drop(disk);
    // Root may work on the data of the daemon's user.
    let owner = fs::metadata(data_dir).map_err(failed)?;
    chown(&draft, Some(owner.uid()), Some(owner.gid())).map_err(failed)?;
    fs::rename(&draft, &path).and_then(|()| File::open(data_dir)?.sync_all()).map_err(failed)
}

/// Whether `data_dir` has a store.
#[must_use]
pub fn exists(data_dir: &Path) -> bool {
    data_dir.join(STORE).exists()
}

impl std::fmt::Debug for AnyDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AnyDisk").finish_non_exhaustive()
    }
}

impl Disk for AnyDisk {
    fn load(&mut self) -> Result<Stored, DiskError> {
        self.disk.load()
    }

    fn begin(&mut self, batch: WriteBatch) {
        self.disk.begin(batch);
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        self.disk.poll()
    }
}
