//! The journal: a preallocated part of the store's file, to which each batch is appended with one write and one
//! sync. It contains the batches since redb's last commit, and begins anew after each commit.
//!
//! ```text
//! sector = number of the batch (8 bytes) │ length of its record (4) │ CRC-32 of its record (4) │ 496 bytes of it
//! ```
//!
//! A record begins with a new sector, so a torn write cannot damage an acknowledged one. Every sector has the
//! header. So bytes of a client are never read as a header, and sectors of two writes never form a record.

use std::io;

use blixard_node::codec;
use blixard_node::stored::WriteBatch;
use bytes::{Buf as _, BufMut as _};
use redb::StorageBackend;

use super::error::StoreError;
use super::frame::{FRAME_LEN, SECTOR};

/// The length of a new store's journal. Usually, a snapshot is due before it is full.
pub const JOURNAL_LEN: u64 = 8 << 20;

const HEADER_LEN: usize = 16;
const PAYLOAD_LEN: usize = SECTOR as usize - HEADER_LEN;

#[derive(Debug)]
pub(super) struct Journal {
    /// 0 in stores of the first format, where each batch is a commit of redb.
    pub(super) len: u64,
    /// The position of the next record.
    end: u64,
    /// The number of the store's newest batch.
    pub(super) sequence: u64,
    /// All its batches as a single one.
    pub(super) content: WriteBatch,
}

impl Journal {
    /// An empty journal that continues after the batch `sequence`.
    pub(super) fn after(sequence: u64, len: u64) -> Self {
        Self { len, end: 0, sequence, content: WriteBatch::default() }
    }

    /// Fills a new journal with zeros. Later syncs then need not change the file system's own records.
    pub(super) fn create(file: &impl StorageBackend, len: u64) -> io::Result<Self> {
        // After larger writes, Linux caches larger pages, which are slower to sync.
        let page = [0; FRAME_LEN as usize];
        (0..len).step_by(page.len()).try_for_each(|at| file.write(FRAME_LEN + at, &page))?;
        Ok(Self::after(0, len))
    }

    /// Reads the batches up to the first one that is incomplete. The marks tell whether that one was acknowledged.
    pub(super) fn replay(&mut self, file: &impl StorageBackend) -> Result<(), StoreError> {
        while let Some(record) = self.read_next(file)? {
            self.advance(stored_len(record.len()), &codec::decode_batch(record.into())?);
        }
        Ok(())
    }

    fn read_next(&self, file: &impl StorageBackend) -> io::Result<Option<Vec<u8>>> {
        if self.end == self.len {
            return Ok(None);
        }
        let mut header = [0; HEADER_LEN];
        file.read(FRAME_LEN + self.end, &mut header)?;
        let mut fields = &header[..];
        let (sequence, len, checksum) =
            (fields.get_u64_le(), fields.get_u32_le() as usize, fields.get_u32_le());
        if sequence != self.sequence + 1 || len == 0 || !self.has_room(len) {
            return Ok(None);
        }
        let mut sectors = vec![0; stored_len(len) as usize];
        file.read(FRAME_LEN + self.end, &mut sectors)?;
        let payloads = sectors.chunks(SECTOR as usize).map_while(|sector| sector.strip_prefix(&header));
        let mut record = payloads.collect::<Vec<_>>().concat();
        record.truncate(len);
        let is_complete = record.len() == len && checksum_of(sequence, &record) == checksum;
        Ok(is_complete.then_some(record))
    }

    /// Makes a batch durable. Returns false if it belongs into redb: it has a snapshot, or the journal is full.
    pub(super) fn append(&mut self, file: &impl StorageBackend, batch: &WriteBatch) -> io::Result<bool> {
        if batch.snapshot.is_some() || batch.snapshot_part.is_some() {
            return Ok(false);
        }
        let record = codec::encode_batch(batch);
        if !self.has_room(record.len()) {
            return Ok(false);
        }
        let sectors = sectors_of(self.sequence + 1, &record);
        file.write(FRAME_LEN + self.end, &sectors)?;
        file.sync_data()?;
        self.advance(sectors.len() as u64, batch);
        Ok(true)
    }

    fn has_room(&self, record_len: usize) -> bool {
        self.end + stored_len(record_len) <= self.len
    }

    fn advance(&mut self, len: u64, batch: &WriteBatch) {
        (self.end, self.sequence) = (self.end + len, self.sequence + 1);
        let content = &mut self.content;
        content.append_entries(batch.append.iter().cloned());
        content.identity = batch.identity.or(content.identity);
        content.hard_state = batch.hard_state.or(content.hard_state);
        content.agent = batch.agent.clone().or(content.agent.take());
    }

    /// Takes the content, to be written to redb before `next`. Most entries never get there, because `next` has a
    /// snapshot that contains them.
    pub(super) fn take_before(&mut self, next: &WriteBatch) -> WriteBatch {
        let mut content = std::mem::take(&mut self.content);
        if let Some(snapshot) = &next.snapshot {
            let covered = content.append.partition_point(|entry| entry.index <= snapshot.index);
            // The last of them stays, because it may have replaced a longer log in redb.
            content.append.drain(..covered.saturating_sub(1));
        }
        content
    }
}

fn stored_len(record_len: usize) -> u64 {
    record_len.div_ceil(PAYLOAD_LEN) as u64 * SECTOR
}

/// Includes the number of the batch. A flipped bit could otherwise turn an old record into the next one.
fn checksum_of(sequence: u64, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&sequence.to_le_bytes());
    hasher.update(record);
    hasher.finalize()
}

fn sectors_of(sequence: u64, record: &[u8]) -> Vec<u8> {
    let checksum = checksum_of(sequence, record);
    let mut sectors = vec![0; stored_len(record.len()) as usize];
    for (mut sector, payload) in sectors.chunks_mut(SECTOR as usize).zip(record.chunks(PAYLOAD_LEN)) {
        sector.put_u64_le(sequence);
        sector.put_u32_le(record.len() as u32);
        sector.put_u32_le(checksum);
        sector.put_slice(payload);
    }
    sectors
}

#[cfg(test)]
mod tests {
    use blixard_node::stored::{EntryKind, LogEntry};
    use redb::backends::InMemoryBackend;

    use super::*;

    const LEN: u64 = 8 * SECTOR;

    fn batch(term: u64, data: Vec<u8>) -> WriteBatch {
        let entry = LogEntry { index: 1, term, kind: EntryKind::Command, data: data.into() };
        WriteBatch { append: vec![entry], ..WriteBatch::default() }
    }

    fn file_with(sectors: &[u8]) -> InMemoryBackend {
        let file = InMemoryBackend::new();
        file.set_len(FRAME_LEN + LEN).unwrap();
        file.write(FRAME_LEN, sectors).unwrap();
        file
    }

    fn replayed(file: &InMemoryBackend, after: u64) -> u64 {
        let mut journal = Journal::after(after, LEN);
        journal.replay(file).unwrap();
        journal.sequence - after
    }

    #[test]
    fn full_journal_refuses_a_batch_and_is_read_to_its_end() {
        let (file, mut journal) = (file_with(&[]), Journal::after(0, LEN));
        let appended = (1..).take_while(|term| journal.append(&file, &batch(*term, vec![])).unwrap());
        assert_eq!((appended.count(), replayed(&file, 0), replayed(&file, 9)), (8, 8, 0));
    }

    #[test]
    fn sectors_of_two_torn_writes_form_no_record() {
        let [first, second] =
            [1, 2].map(|term| sectors_of(1, &codec::encode_batch(&batch(term, vec![7; 600]))));
        assert_eq!(replayed(&file_with(&first), 0), 1);
        assert_eq!(replayed(&file_with(&[&first[..512], &second[512..]].concat()), 0), 0);
    }

    #[test]
    fn record_inside_the_data_of_a_client_is_not_read() {
        let forged = sectors_of(4, &codec::encode_batch(&batch(9, vec![])));
        for shift in 0..SECTOR as usize {
            let file = file_with(&[]);
            Journal::after(0, LEN).append(&file, &batch(1, [&vec![0; shift], &forged[..]].concat())).unwrap();
            Journal::after(2, LEN).append(&file, &batch(1, vec![])).unwrap();
            assert_eq!(replayed(&file, 2), 1, "shifted by {shift}");
        }
    }
}
