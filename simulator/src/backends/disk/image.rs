//! The content of a file. Versions of it share their unchanged pages.

use std::sync::Arc;

/// The size of a page. redb writes whole pages, except for its header and the frame before it.
pub(super) const PAGE_LEN: usize = 4096;
/// The unit that a disk writes completely or not at all.
pub(super) const SECTOR_LEN: usize = 512;

pub(super) type Page = Arc<[u8; PAGE_LEN]>;

/// The bytes of a file. Pages that were never written are zeros and take no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    len: u64,
    pages: Vec<Option<Page>>,
}

/// A page after a write, and the sectors that the write changed.
#[derive(Clone, Debug)]
pub(super) struct PageWrite {
    pub(super) number: usize,
    pub(super) page: Page,
    /// Bit `n` is for sector `n`.
    pub(super) sectors: u8,
}

impl Image {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.len = len;
        self.pages.resize((len as usize).div_ceil(PAGE_LEN), None);
        let rest = len as usize % PAGE_LEN;
        // If the file grows again, these bytes are zeros.
        if rest > 0
            && let Some(Some(page)) = self.pages.last_mut()
        {
            Arc::make_mut(page)[rest..].fill(0);
        }
    }

    /// Fills `out` from `offset`. Returns `false` if that goes past the end.
    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> bool {
        if offset + out.len() as u64 > self.len {
            return false;
        }
        for (number, within, range) in spans(offset, out.len()) {
            let out = &mut out[range];
            match &self.pages[number] {
                Some(page) => out.copy_from_slice(&page[within..within + out.len()]),
                None => out.fill(0),
            }
        }
        true
    }

    /// Writes `data` at `offset`, and calls `each` for each changed page. Returns `false` if that
    /// goes past the end.
    pub(super) fn write(&mut self, offset: u64, data: &[u8], mut each: impl FnMut(PageWrite)) -> bool {
        if offset + data.len() as u64 > self.len {
            return false;
        }
        for (number, within, range) in spans(offset, data.len()) {
            let data = &data[range];
            let mut bytes = match &self.pages[number] {
                Some(page) if data.len() < PAGE_LEN => **page,
                _ => [0; PAGE_LEN],
            };
            bytes[within..within + data.len()].copy_from_slice(data);
            let page = Page::new(bytes);
            self.pages[number] = Some(page.clone());
            let (first, last) = (within / SECTOR_LEN, (within + data.len() - 1) / SECTOR_LEN);
            let sectors = (first..=last).fold(0, |sectors, sector| sectors | 1 << sector);
            each(PageWrite { number, page, sectors });
        }
        true
    }

    /// Replaces a page. Does nothing beyond the end of the file.
    pub(super) fn put(&mut self, number: usize, page: &Page) {
        if let Some(slot) = self.pages.get_mut(number) {
            *slot = Some(page.clone());
        }
    }

    /// Replaces one sector by that of `page`.
    pub(super) fn put_sector(&mut self, number: usize, sector: usize, page: &Page) {
        if let Some(slot) = self.pages.get_mut(number) {
            let own = slot.get_or_insert_with(|| Page::new([0; PAGE_LEN]));
            let range = sector * SECTOR_LEN..(sector + 1) * SECTOR_LEN;
            Arc::make_mut(own)[range.clone()].copy_from_slice(&page[range]);
        }
    }

    /// Replaces the sectors that `write` has changed.
    pub(super) fn put_sectors(&mut self, write: &PageWrite) {
        for sector in (0..8).filter(|sector| write.sectors & 1 << sector != 0) {
            self.put_sector(write.number, sector, &write.page);
        }
    }

    /// Flips one bit.
    pub(super) fn flip(&mut self, byte: u64, bit: u8) {
        let (number, within) = (byte as usize / PAGE_LEN, byte as usize % PAGE_LEN);
        if let Some(slot) = self.pages.get_mut(number) {
            let own = slot.get_or_insert_with(|| Page::new([0; PAGE_LEN]));
            Arc::make_mut(own)[within] ^= 1 << bit;
        }
    }

    /// Whether the page with this byte was ever written.
    pub(super) fn is_written_at(&self, byte: u64) -> bool {
        self.pages.get(byte as usize / PAGE_LEN).is_some_and(Option::is_some)
    }

    /// The numbers of all pages that were ever written.
    pub(super) fn written_pages(&self) -> impl Iterator<Item = usize> {
        self.pages.iter().enumerate().filter(|(_, page)| page.is_some()).map(|(number, _)| number)
    }
}

/// Splits `len` bytes from `offset` at page borders: the page, the offset in it, and the range of
/// the bytes.
fn spans(offset: u64, len: usize) -> impl Iterator<Item = (usize, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let at = offset as usize + done;
        let take = (PAGE_LEN - at % PAGE_LEN).min(len - done);
        let span = (at / PAGE_LEN, at % PAGE_LEN, done..done + take);
        done += take;
        Some(span)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_across_pages_is_read_back() {
        let mut image = Image::default();
        image.set_len(3 * PAGE_LEN as u64);
        let data: Vec<u8> = (0..5_000).map(|at| at as u8).collect();
        let mut touched = Vec::new();
        assert!(image.write(4_000, &data, |write| touched.push((write.number, write.sectors))));
        assert_eq!(touched, [(0, 0b1000_0000), (1, 0b1111_1111), (2, 0b0000_0011)]);
        let mut out = vec![1; 5_100];
        assert!(image.read(3_950, &mut out));
        assert_eq!(out[..50], [0; 50]);
        assert_eq!(out[50..5_050], data);
        assert!(!image.read(8_000, &mut [0; 5_000]), "past the end");
    }

    #[test]
    fn truncated_bytes_are_zeros_when_the_file_grows_again() {
        let mut image = Image::default();
        image.set_len(5_000);
        assert!(image.write(0, &[7; 5_000], |_| ()));
        image.set_len(100);
        image.set_len(5_000);
        let mut out = vec![1; 5_000];
        assert!(image.read(0, &mut out));
        assert_eq!(out[..100], [7; 100]);
        assert_eq!(out[100..], [0; 4_900]);
    }
}
