//! Checksums of redb's pages while the store is open.
//!
//! redb verifies its own checksums only at the start. It trusts a page that it reads again later. If that
//! page is damaged, redb may panic, also in a destructor, which aborts the process.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::StorageBackend;

/// The length of redb's pages.
const PAGE: usize = 4096;

/// A file that refuses to read a page that has changed since it was written or first read.
#[derive(Debug)]
pub(super) struct Checked<B> {
    file: B,
    /// The CRC-32 of each page, if it is known.
    sums: Mutex<Vec<Option<u32>>>,
}

impl<B> Checked<B> {
    pub(super) fn new(file: B) -> Self {
        Self { file, sums: Mutex::default() }
    }

    fn sums(&self) -> MutexGuard<'_, Vec<Option<u32>>> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the whole pages in `data` with their checksums, and records those that are not known.
    fn check(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let first = page_of(offset);
        if !offset.is_multiple_of(PAGE as u64) {
            return Ok(());
        }
        let mut sums = self.sums();
        let len = sums.len().max(first + data.len() / PAGE);
        sums.resize(len, None);
        for (number, page) in (first..).zip(data.as_chunks::<PAGE>().0) {
            let sum = crc32fast::hash(page);
            if *sums[number].get_or_insert(sum) != sum {
                let what = format!("page {number} has changed while the store was open");
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
        }
        Ok(())
    }
}

fn page_of(offset: u64) -> usize {
    (offset / PAGE as u64) as usize
}

impl<B: StorageBackend> StorageBackend for Checked<B> {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)?;
        self.check(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.sums().truncate(page_of(len));
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        // The content is unknown after a write that fails, or that covers only a part of a page.
        let end = (offset + data.len() as u64).div_ceil(PAGE as u64) as usize;
        self.sums().iter_mut().take(end).skip(page_of(offset)).for_each(|sum| *sum = None);
        self.file.write(offset, data)?;
        self.check(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    fn two_pages() -> Checked<InMemoryBackend> {
        let checked = Checked::new(InMemoryBackend::new());
        checked.set_len(2 * PAGE as u64).unwrap();
        checked
    }

    fn read(checked: &Checked<InMemoryBackend>, page: usize) -> Result<(), io::ErrorKind> {
        checked.read((page * PAGE) as u64, &mut [0; PAGE]).map_err(|error| error.kind())
    }

    #[test]
    fn page_that_changes_after_a_read_or_a_write_is_refused() {
        let checked = two_pages();
        assert_eq!(read(&checked, 0), Ok(()));
        checked.write(PAGE as u64, &[7; PAGE]).unwrap();
        for page in 0..2 {
            checked.file.write((page * PAGE + 37) as u64, &[8]).unwrap();
            assert_eq!(read(&checked, page), Err(io::ErrorKind::InvalidData));
        }
    }

    #[test]
    fn page_that_is_overwritten_or_cut_off_is_accepted() {
        let checked = two_pages();
        checked.write(0, &[7; 2 * PAGE]).unwrap();
        checked.write(PAGE as u64, &[8; PAGE]).unwrap();
        checked.write(0, &[9; 320]).unwrap();
        assert_eq!((read(&checked, 0), read(&checked, 1)), (Ok(()), Ok(())));
        checked.set_len(PAGE as u64).unwrap();
        checked.set_len(2 * PAGE as u64).unwrap();
        assert_eq!(read(&checked, 1), Ok(()));
    }
}
