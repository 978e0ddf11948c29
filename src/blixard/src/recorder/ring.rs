//! A ring: a series of files, of which the newest one grows and the oldest one is removed.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use blixard_node::time::WallMs;
use blixard_runtime::record::MAGIC;
use rustix::fs::{FallocateFlags, fallocate};

use super::files::{self, RecordFile};
use super::wall;

/// Readable for the owner only: records contain the specs of VMs.
const FILE_MODE: u32 = 0o600;
/// The space that the smallest file takes.
const FILE_LEN_MIN: u64 = 4_096;
/// The space that is reserved behind the open file, so that the record shows what a full disk does.
const RESERVED: u64 = 512 << 10;
/// A ring may grow by so much after the disk has no more room for it.
const GRACE: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct Ring {
    folder: PathBuf,
    kind: &'static str,
    /// The oldest first.
    pub(super) files: VecDeque<RecordFile>,
    /// The newest file, if this process has begun it and no write has failed.
    open: Option<File>,
    /// Whether the open file, and its name, may not be on the disk yet.
    is_dirty: bool,
    is_new: bool,
    /// The size that the disk allows.
    pub(super) ceiling: u64,
}

impl Ring {
    pub(super) fn open(folder: &Path, kind: &'static str) -> io::Result<Self> {
        let files: VecDeque<_> = files::list(folder, kind)?.into();
        files.back().into_iter().for_each(release);
        let ring = Self {
            folder: folder.into(),
            kind,
            files,
            open: None,
            is_dirty: false,
            is_new: false,
            ceiling: 0,
        };
        Ok(Self { ceiling: ring.len() + GRACE, ..ring })
    }

    /// The disk has this room. Without any, the ceiling stays, or else the ring would shrink with each removal.
    pub(super) fn set_room(&mut self, room: u64) {
        if room > 0 {
            self.ceiling = self.len() + room + GRACE;
        }
    }

    /// The space that all files take, in bytes.
    pub(super) fn len(&self) -> u64 {
        self.files.iter().map(|file| file.len.max(FILE_LEN_MIN)).sum()
    }

    /// The file that takes further blocks.
    pub(super) fn current(&self) -> Option<&RecordFile> {
        self.open.as_ref().and(self.files.back())
    }

    /// Begins a new file with its first block.
    pub(super) fn begin(&mut self, began: WallMs, snapshot: u64, first: &[u8]) -> io::Result<()> {
        self.close();
        let number = self.files.back().map_or(1, |last| last.number + 1);
        let mut file = RecordFile::new(&self.folder, self.kind, number, began, snapshot);
        let mut open = OpenOptions::new().append(true).create_new(true).mode(FILE_MODE).open(&file.path)?;
        if let Err(error) = open.write_all(MAGIC).and_then(|()| open.write_all(first)) {
            let _ = fs::remove_file(&file.path);
            return Err(error);
        }
        file.len = (MAGIC.len() + first.len()) as u64;
        self.files.push_back(file);
        (self.open, self.is_dirty, self.is_new) = (Some(open), true, true);
        self.reserve();
        Ok(())
    }

    /// Adds a block to the open file. After an error, no file is open.
    pub(super) fn append(&mut self, block: &[u8]) -> io::Result<()> {
        let (Some(mut open), Some(file)) = (self.open.take(), self.files.back_mut()) else { return Ok(()) };
        if let Err(error) = open.write_all(block) {
            // Half a block would look like damage.
            let _ = open.set_len(file.len);
            return Err(error);
        }
        (file.len, file.ended) = (file.len + block.len() as u64, wall(SystemTime::now()));
        (self.open, self.is_dirty) = (Some(open), true);
        Ok(())
    }

    /// Makes the open file durable. A failure only shortens what survives a power loss.
    pub(super) fn sync(&mut self) {
        if let Some(open) = self.open.as_ref().filter(|_| std::mem::take(&mut self.is_dirty)) {
            let _ = open.sync_data();
        }
        if std::mem::take(&mut self.is_new) {
            let _ = File::open(&self.folder).and_then(|folder| folder.sync_all());
        }
    }

    /// Reserves space for the next blocks, if the file system can do that.
    pub(super) fn reserve(&self) {
        if let Some((open, file)) = self.open.as_ref().zip(self.files.back()) {
            let _ = fallocate(open, FallocateFlags::KEEP_SIZE, file.len, RESERVED);
        }
    }

    pub(super) fn close(&mut self) {
        self.sync();
        self.current().into_iter().for_each(release);
        self.open = None;
    }

    /// Removes the oldest file, unless it is the open one.
    pub(super) fn remove_oldest(&mut self) -> Option<RecordFile> {
        let is_closed = self.files.len() > usize::from(self.open.is_some());
        self.files.pop_front_if(|_| is_closed).inspect(|file| drop(fs::remove_file(&file.path)))
    }

    /// Removes all files that `is_needed` does not want.
    pub(super) fn keep_only(&mut self, is_needed: impl Fn(&RecordFile) -> bool) {
        self.files.retain(|file| {
            is_needed(file)
                || fs::remove_file(&file.path).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
        });
    }
}

/// Frees the space that is reserved behind a file. It keeps the time of its last write.
fn release(file: &RecordFile) {
    let _ = OpenOptions::new().write(true).open(&file.path).and_then(|open| {
        let before = open.metadata()?;
        open.set_len(before.len())?;
        open.set_modified(before.modified()?)
    });
}
