//! Files as sequences of blocks. Blocks of zeros are neither hashed, sent nor stored.

use std::fmt;
use std::fs::File;
use std::io::{Read, Seek as _, SeekFrom};
use std::path::Path;

use ring::digest::{Context, SHA256};
use rustix::io::Errno;

use super::{Content, Result};

/// The length of each block but the last. Digests depend on it.
pub const BLOCK_LEN: u64 = 256 << 10;

/// Gets the offset and the bytes of each block.
pub type Each<'a> = &'a mut dyn FnMut(u64, Vec<u8>) -> Result<()>;

#[must_use]
pub fn is_zero(block: &[u8]) -> bool {
    static ZEROS: [u8; 4_096] = [0; 4_096];
    block.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

fn read_block(input: impl Read) -> Result<Vec<u8>> {
    let mut block = Vec::with_capacity(BLOCK_LEN as usize);
    input.take(BLOCK_LEN).read_to_end(&mut block)?;
    Ok(block)
}

/// Reads all blocks of a stream. Returns its length.
pub fn of_stream(mut input: impl Read, each: Each<'_>) -> Result<u64> {
    let mut offset = 0;
    loop {
        let block = read_block(&mut input)?;
        let len = block.len() as u64;
        if len == 0 {
            return Ok(offset);
        }
        each(offset, block)?;
        offset += len;
    }
}

/// Reads the blocks of a file from `offset` on, except those in holes. Returns its length.
pub fn of_file(path: &Path, mut offset: u64, each: Each<'_>) -> Result<u64> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    while offset < len {
        offset = match rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            data => data.unwrap_or(offset) / BLOCK_LEN * BLOCK_LEN,
        };
        file.seek(SeekFrom::Start(offset))?;
        each(offset, read_block(&file)?)?;
        offset += BLOCK_LEN;
    }
    Ok(len)
}

/// The [`Content`] of the blocks so far.
pub struct Hasher {
    context: Context,
    data: u64,
}

impl Default for Hasher {
    fn default() -> Self {
        Self { context: Context::new(&SHA256), data: 0 }
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hasher").finish_non_exhaustive()
    }
}

impl Hasher {
    /// Adds the next block. False if it is zero.
    pub fn add(&mut self, offset: u64, block: &[u8]) -> bool {
        if is_zero(block) {
            return false;
        }
        self.context.update(&offset.to_be_bytes());
        self.context.update(block);
        self.data += block.len() as u64;
        true
    }

    #[must_use]
    pub fn data(&self) -> u64 {
        self.data
    }

    #[must_use]
    pub fn finish(self, len: u64) -> Content {
        Content { len, data: self.data, hash: self.context.finish().into() }
    }
}
