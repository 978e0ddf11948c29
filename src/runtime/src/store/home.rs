//! The folder of a store, and how a new store is created in it.

use std::io;

use redb::StorageBackend;

use crate::backend::DiskError;

/// A file of a store.
pub trait StoreFile: StorageBackend {
    /// Allocates the space for the first `len` bytes, without changing the length of the file. Then
    /// writes to this part cannot fail because the disk is full. A smaller `len` has no effect.
    ///
    /// # Errors
    /// When the disk is full, or the file system cannot allocate in advance. Some of the space may
    /// be allocated then.
    fn allocate(&self, len: u64) -> io::Result<()>;
}

/// The folder of one store.
///
/// [`RedbDisk`](super::RedbDisk) decides in which order these functions are called. So the simulator
/// tests the same order of file operations that is used on real files.
pub trait Home {
    /// An open file.
    type File: StoreFile;

    /// The store's path, for error messages.
    fn path(&self) -> String;

    /// The length of a new store's journal, a multiple of 4,096. With 0, stores have the format of versions
    /// without a journal.
    fn journal_len(&self) -> u64 {
        super::JOURNAL_LEN
    }

    /// Opens the store's file and locks it. Returns `None` if there is no such file.
    ///
    /// # Errors
    /// When another process has locked the file, or it cannot be opened.
    fn open(&mut self) -> Result<Option<Self::File>, DiskError>;

    /// Creates an empty file with a temporary name and locks it. Truncates the file if a crash has
    /// left it behind.
    ///
    /// # Errors
    /// When another process has locked the file, or it cannot be created.
    fn create_temporary(&mut self) -> Result<Self::File, DiskError>;

    /// Renames the temporary file to the store's name, and makes the new name durable. The file's
    /// content is synced, and the file stays open. It replaces the file that [`Home::open`] has returned.
    ///
    /// # Errors
    /// When the file cannot be renamed, or the folder cannot be synced.
    fn publish(&mut self) -> Result<(), DiskError>;

    /// Makes the store's name durable.
    ///
    /// # Errors
    /// When the folder cannot be synced.
    fn sync_folder(&mut self) -> Result<(), DiskError>;
}
