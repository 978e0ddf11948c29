//! A file for the redb store, in memory. It survives its daemon. Power failures are tested by the
//! simulator in `simulator/`.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use blixard_runtime::DiskError;
use blixard_runtime::store::{Home, StoreFile};
use redb::StorageBackend;

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryFile(Arc<Mutex<Vec<u8>>>);

fn part(content: &mut [u8], offset: u64, len: usize) -> io::Result<&mut [u8]> {
    let begin = usize::try_from(offset).map_err(io::Error::other)?;
    let end = begin.checked_add(len);
    end.and_then(|end| content.get_mut(begin..end)).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.0).len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        out.copy_from_slice(part(&mut lock(&self.0), offset, out.len())?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        lock(&self.0).resize(usize::try_from(len).map_err(io::Error::other)?, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        part(&mut lock(&self.0), offset, data.len())?.copy_from_slice(data);
        Ok(())
    }
}

impl StoreFile for MemoryFile {
    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}

/// The folder of one store.
#[derive(Clone, Debug)]
pub(crate) struct MemoryHome {
    name: String,
    files: Arc<Mutex<Files>>,
}

#[derive(Debug, Default)]
struct Files {
    store: Option<MemoryFile>,
    temporary: Option<MemoryFile>,
}

impl MemoryHome {
    /// An empty folder. Errors contain its name.
    pub(crate) fn new(name: String) -> Self {
        Self { name, files: Arc::default() }
    }
}

impl Home for MemoryHome {
    type File = MemoryFile;

    fn path(&self) -> String {
        self.name.clone()
    }

    fn journal_len(&self) -> u64 {
        64 << 10
    }

    fn open(&mut self) -> Result<Option<MemoryFile>, DiskError> {
        Ok(lock(&self.files).store.clone())
    }

    fn create_temporary(&mut self) -> Result<MemoryFile, DiskError> {
        Ok(lock(&self.files).temporary.insert(MemoryFile::default()).clone())
    }

    fn sync_folder(&mut self) -> Result<(), DiskError> {
        Ok(())
    }

    fn publish(&mut self) -> Result<(), DiskError> {
        let files = &mut *lock(&self.files);
        files.store = files.temporary.take();
        Ok(())
    }
}
