//! The first page of a store's file. It identifies the file, and records which batches were
//! acknowledged.
//!
//! ```text
//! sector 0   magic, format version, checksum,     written once
//!            length of the journal, checksum
//! sector 1   mark: number of an acknowledged      written in turn with sector 2, after the sync
//! sector 2   batch, checksum                      of each batch
//! 4096..     the journal, then redb
//! ```
//!
//! The marks detect lost batches. redb syncs once per commit. If the newest commit fails its
//! checksums when a database opens, redb assumes that the commit was never finished, and returns to
//! the one before. But the commit may have been finished, acknowledged, and damaged later. Then the
//! mark has a higher number than what redb can still read. The same holds for the journal.

use std::io;
use std::sync::Arc;

use redb::StorageBackend;

use super::error::StoreError;

/// The length of the first page.
pub(super) const FRAME_LEN: u64 = 4096;
/// Format version of new stores, and the newest that can be read.
pub const FORMAT: u32 = 2;
const FORMAT_WITHOUT_JOURNAL: u32 = 1;

const MAGIC: [u8; 16] = *b"blixard store\r\n\x1a";
const MAGIC_OF_REDB: &[u8] = b"redb";
pub(super) const SECTOR: u64 = 512;
/// The most batches without a readable mark. A crash can lose the marks of the two newest batches,
/// and a bad sector one more.
const MARK_LAG_MAX: u64 = 3;

/// The part of a file that redb uses: everything after the journal.
#[derive(Debug)]
pub(super) struct Framed<B> {
    file: Arc<B>,
    start: u64,
}

impl<B> Framed<B> {
    pub(super) fn new(file: &Arc<B>, journal_len: u64) -> Self {
        Self { file: Arc::clone(file), start: FRAME_LEN + journal_len }
    }
}

impl<B: StorageBackend> StorageBackend for Framed<B> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()?.saturating_sub(self.start))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset + self.start, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len + self.start)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write(offset + self.start, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

/// Writes the first page of a new file. The sync of redb's first commit makes it durable.
pub(super) fn create(backend: &impl StorageBackend, journal_len: u64) -> io::Result<()> {
    backend.set_len(FRAME_LEN + journal_len)?;
    let format = if journal_len == 0 { FORMAT_WITHOUT_JOURNAL } else { FORMAT };
    let mut sector = [0; SECTOR as usize];
    sector[..16].copy_from_slice(&MAGIC);
    sector[16..20].copy_from_slice(&format.to_le_bytes());
    let checksum = crc32fast::hash(&sector[..20]);
    sector[20..24].copy_from_slice(&checksum.to_le_bytes());
    let journal_len = (journal_len as u32).to_le_bytes();
    sector[24..28].copy_from_slice(&journal_len);
    sector[28..32].copy_from_slice(&crc32fast::hash(&journal_len).to_le_bytes());
    backend.write(0, &sector)?;
    mark(backend, 0)
}

/// Records that the batch `sequence` and all earlier ones are acknowledged. Does not sync.
pub(super) fn mark(backend: &impl StorageBackend, sequence: u64) -> io::Result<()> {
    let mut sector = [0; SECTOR as usize];
    sector[..8].copy_from_slice(&sequence.to_le_bytes());
    sector[8..12].copy_from_slice(&mark_checksum(sequence).to_le_bytes());
    backend.write(SECTOR * (1 + sequence % 2), &sector)
}

fn mark_checksum(sequence: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(b"mark");
    hasher.update(&sequence.to_le_bytes());
    hasher.finalize()
}

/// Checks the first page. Returns the newest mark and the length of the journal.
pub(super) fn open(backend: &impl StorageBackend) -> Result<(Mark, u64), StoreError> {
    let len = backend.len()?;
    let mut start = vec![0; len.min(FRAME_LEN) as usize];
    backend.read(0, &mut start)?;
    if start.starts_with(MAGIC_OF_REDB) {
        return Err(StoreError::Foreign("it is the redb database of another program".into()));
    }
    if !start.starts_with(&MAGIC) {
        let reason = if len == 0 { "it is empty" } else { "its first bytes are different" };
        return Err(StoreError::Foreign(reason.into()));
    }
    if len < FRAME_LEN {
        return Err(StoreError::Corrupt(format!("it ends after {len} bytes")));
    }
    let word = |at: usize| start[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
    let (format, written, computed) = (word(16), word(20), crc32fast::hash(&start[..20]));
    if written != computed {
        return Err(StoreError::Corrupt(format!(
            "its first bytes have the checksum {computed:08x}, expected {written:08x}"
        )));
    }
    if format > FORMAT {
        return Err(StoreError::NewerFormat { found: format, known: FORMAT });
    }
    let journal_len = match format {
        FORMAT_WITHOUT_JOURNAL => 0,
        _ if word(28) == crc32fast::hash(&start[24..28]) => word(24).into(),
        _ => return Err(StoreError::corrupt("the length of its journal fails its checksum")),
    };
    let marks = [SECTOR, 2 * SECTOR].map(|at| {
        let at = at as usize;
        let sequence = start[at..at + 8].try_into().map_or(0, u64::from_le_bytes);
        (word(at + 8) == mark_checksum(sequence)).then_some(sequence)
    });
    let newest = marks.into_iter().flatten().max();
    newest
        .map(|newest| (Mark(newest), journal_len))
        .ok_or_else(|| StoreError::corrupt("both of its marks fail their checksums"))
}

/// Number of the newest batch that is known to be acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark(u64);

impl Mark {
    /// Checks the mark against the newest batch that can be read.
    pub(super) fn check(self, sequence: u64) -> Result<(), StoreError> {
        if sequence < self.0 {
            return Err(StoreError::corrupt(format!(
                "batch {} was acknowledged, but only batches up to {sequence} can be read",
                self.0
            )));
        }
        if sequence - self.0 > MARK_LAG_MAX {
            let marked = self.0;
            return Err(StoreError::corrupt(format!(
                "batch {sequence} was written, but the newest mark is for batch {marked}"
            )));
        }
        Ok(())
    }
}
