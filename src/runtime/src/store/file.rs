//! A store in real files. The only module of this crate that uses the file system.
#![expect(clippy::disallowed_methods, reason = "other modules use files through `Home`")]

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use redb::StorageBackend;
use rustix::fs::{FallocateFlags, fallocate};

use super::error::from_io;
use super::home::{Home, StoreFile};
use crate::backend::DiskError;

/// Readable for the owner only: the log contains what clients have sent.
const FILE_MODE: u32 = 0o600;

/// An open and locked file.
#[derive(Debug)]
pub struct FileBackend(File);

impl StorageBackend for FileBackend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn close(&self) -> io::Result<()> {
        self.0.unlock()
    }
}

impl StoreFile for FileBackend {
    fn allocate(&self, len: u64) -> io::Result<()> {
        Ok(fallocate(&self.0, FallocateFlags::KEEP_SIZE, 0, len)?)
    }
}

/// The folder of a store in the file system.
#[derive(Clone, Debug)]
pub struct FileHome {
    path: PathBuf,
    /// The user and the group of the store, if this process has opened it.
    owner: Option<(u32, u32)>,
}

impl FileHome {
    /// The folder of the store in the file `path`. The folder must exist.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self { path: path.into(), owner: None }
    }

    fn temporary(&self) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(".new");
        name.into()
    }

    /// Opens `path` and locks it. The lock ends with the process.
    fn open_locked(&self, path: &Path, create: bool) -> Result<Option<FileBackend>, DiskError> {
        let opened = OpenOptions::new()
            .read(true)
            .write(true)
            .create(create)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path);
        let file = match opened {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !create => return Ok(None),
            Err(error) => return Err(from_io(&self.path(), &error)),
        };
        // Another process may have renamed or replaced the file between the opening and the locking.
        let inode = |file: io::Result<fs::Metadata>| file.ok().map(|file| file.ino());
        match file.try_lock() {
            Ok(()) if inode(fs::metadata(path)) == inode(file.metadata()) => Ok(Some(FileBackend(file))),
            Ok(()) | Err(TryLockError::WouldBlock) => Err(DiskError::InUse { path: self.path() }),
            Err(TryLockError::Error(error)) => Err(from_io(&self.path(), &error)),
        }
    }
}

impl Home for FileHome {
    type File = FileBackend;

    fn path(&self) -> String {
        self.path.display().to_string()
    }

    fn open(&mut self) -> Result<Option<FileBackend>, DiskError> {
        let file = self.open_locked(&self.path, false)?;
        self.owner =
            file.as_ref().and_then(|file| file.0.metadata().ok()).map(|file| (file.uid(), file.gid()));
        Ok(file)
    }

    fn create_temporary(&mut self) -> Result<FileBackend, DiskError> {
        let temporary = self.temporary();
        let in_use = || DiskError::InUse { path: self.path() };
        let file = self.open_locked(&temporary, true)?.ok_or_else(in_use)?;
        let failed = |error: io::Error| from_io(&self.path(), &error);
        match self.owner {
            // Root may work on the data of the daemon's user.
            Some((user, group)) if file.0.metadata().map_err(failed)?.uid() == 0 => {
                fchown(&file.0, Some(user), Some(group)).map_err(failed)?;
            }
            None if fs::exists(&self.path).map_err(failed)? => return Err(in_use()),
            _ => {}
        }
        file.0.set_len(0).map_err(failed)?;
        Ok(file)
    }

    fn publish(&mut self) -> Result<(), DiskError> {
        fs::rename(self.temporary(), &self.path).map_err(|error| from_io(&self.path(), &error))?;
        self.sync_folder()
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        let folder = match self.path.parent() {
            Some(folder) if !folder.as_os_str().is_empty() => folder,
            _ => Path::new("."),
        };
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(|error| from_io(&self.path(), &error))
    }
}
