//! The files in the folder of a record. Their names say what they contain:
//!
//! | name | content |
//! |---|---|
//! | `turns-NUMBER-BEGAN-SNAPSHOT` | a checkpoint, and the turns after it |
//! | `snapshot-NUMBER-BEGAN-SNAPSHOT` | the state that checkpoints refer to |
//! | `decisions-NUMBER-BEGAN-0` | notes |
//!
//! BEGAN is in milliseconds since 1970. SNAPSHOT is the hexadecimal ID of a snapshot, or 0.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use blixard_node::time::WallMs;

use super::wall;

pub(super) const TURNS: &str = "turns";
pub(super) const SNAPSHOT: &str = "snapshot";
pub(super) const DECISIONS: &str = "decisions";

/// A file of a record.
#[derive(Clone, Debug)]
pub(super) struct RecordFile {
    pub(super) path: PathBuf,
    /// The position among the files of its kind.
    pub(super) number: u64,
    pub(super) began: WallMs,
    pub(super) snapshot: u64,
    /// The time of the last write.
    pub(super) ended: WallMs,
    pub(super) len: u64,
}

impl RecordFile {
    pub(super) fn new(folder: &Path, kind: &str, number: u64, began: WallMs, snapshot: u64) -> Self {
        let path = folder.join(format!("{kind}-{number:010}-{}-{snapshot:x}", began.0));
        Self { path, number, began, snapshot, ended: began, len: 0 }
    }

    fn of(entry: &fs::DirEntry, kind: &str) -> Option<Self> {
        let name = entry.file_name().into_string().ok()?;
        let mut parts = name.strip_prefix(kind)?.strip_prefix('-')?.split('-');
        let (number, began) = (parts.next()?.parse().ok()?, WallMs(parts.next()?.parse().ok()?));
        let snapshot = u64::from_str_radix(parts.next()?, 16).ok()?;
        // The ring may remove the file at any time.
        let metadata = entry.metadata().ok()?;
        let (ended, len) = (wall(metadata.modified().ok()?), metadata.len());
        Some(Self { path: entry.path(), number, began, snapshot, ended, len })
    }
}

/// The files of one kind, the oldest first.
pub(super) fn list(folder: &Path, kind: &str) -> io::Result<Vec<RecordFile>> {
    let mut files: Vec<_> =
        fs::read_dir(folder)?.filter_map(|entry| RecordFile::of(&entry.ok()?, kind)).collect();
    files.sort_by_key(|file| file.number);
    Ok(files)
}
