//! Reads files that are compressed with gzip, xz or zstd. The first bytes tell which.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use super::blocks::{self, Each};
use super::{ImageError, Part, Result};

const GZIP: &[u8] = b"\x1f\x8b\x08";
const XZ: &[u8] = b"\xfd7zXZ\0";
const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";

/// The memory of the xz decoder. The zstd decoder has the same limit by default.
const MEMORY_MAX_KIB: u32 = 128 << 10;

/// The longest content of a compressed disk. Zeros take no space, so the store's limit does not stop them.
const UNPACKED_MAX: u64 = 128 << 30;

/// The content of a stream that may be compressed.
pub fn unpacked<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
    Ok(match input.fill_buf()? {
        start if start.starts_with(GZIP) => Box::new(MultiGzDecoder::new(input)),
        start if start.starts_with(XZ) => Box::new(XzReader::new_mem_limit(input, true, MEMORY_MAX_KIB)),
        start if start.starts_with(ZSTD) => Box::new(Zstd { input, frame: FrameDecoder::new() }),
        _ => Box::new(input),
    })
}

/// Whether a file must be unpacked. A kernel unpacks itself and its initrd.
pub fn is_packed(part: Part, path: &Path) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(path)?);
    let start = file.fill_buf()?;
    Ok(part == Part::Disk && [GZIP, XZ, ZSTD].iter().any(|magic| start.starts_with(magic)))
}

/// Reads the blocks of a file's content. Returns the length of the content.
pub fn read(part: Part, path: &Path, each: Each<'_>) -> Result<u64> {
    if !is_packed(part, path)? {
        return blocks::of_file(path, 0, each);
    }
    blocks::of_stream(unpacked(BufReader::new(File::open(path)?))?, &mut |offset, block| {
        if offset >= UNPACKED_MAX {
            let max = UNPACKED_MAX >> 30;
            return Err(ImageError::Invalid(format!(
                "the disk unpacks to more than {max} GiB: convert it to qcow2"
            )));
        }
        each(offset, block)
    })
}

/// All frames of a zstd stream. The crate's own reader ends after the first one.
struct Zstd<R> {
    input: R,
    frame: FrameDecoder,
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                self.frame.decode_blocks(&mut self.input, one).map_err(io::Error::other)?;
                continue;
            }
            let checksum = self.frame.get_checksum_from_data();
            if checksum.is_some() && checksum != self.frame.get_calculated_checksum() {
                return Err(io::Error::other("a zstd frame has a wrong checksum"));
            }
            if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.frame.reset(&mut self.input) {
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    io::copy(&mut (&mut self.input).take(length.into()), &mut io::sink())?;
                }
                began => began.map_err(io::Error::other)?,
            }
        }
        self.frame.read(buffer)
    }
}
