//! Reads a hostile tar archive. No path in it is ever used on this host.

use std::cell::Cell;
use std::io::{self, BufRead, Read};

use crate::hypervisor::image_store::{Result, compression};

/// The most bytes between the contents of two entries. The crate reads long names into memory.
const HEADERS_MAX: u64 = 1 << 20;

pub(super) type Entry<'a, 'b> = tar::Entry<'a, Limited<'b>>;

pub(super) struct Limited<'a> {
    input: Box<dyn Read + 'a>,
    left: &'a Cell<u64>,
}

impl Read for Limited<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(buffer)?;
        let left = self.left.get().checked_sub(len as u64);
        self.left.set(left.ok_or_else(|| io::Error::other("a tar header is too long"))?);
        Ok(len)
    }
}

/// Visits the entries of an archive that may be compressed. `visit` must read the content of large entries.
pub(super) fn each_entry(
    input: impl BufRead,
    mut visit: impl FnMut(&mut Entry<'_, '_>) -> Result<()>,
) -> Result<()> {
    let left = Cell::new(HEADERS_MAX);
    let mut archive = tar::Archive::new(Limited { input: compression::unpacked(input)?, left: &left });
    for entry in archive.entries()? {
        let mut entry = entry?;
        left.set(u64::MAX);
        visit(&mut entry)?;
        left.set(HEADERS_MAX);
    }
    Ok(())
}
