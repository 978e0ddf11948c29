//! Blocks: compressed bytes with a checksum.
//!
//! ```text
//! block = length of the packed bytes │ CRC-32 of all that follows │ kind (1 byte) │ length of the content │ packed bytes
//! ```
//!
//! Numbers have 4 bytes, little endian. The content is packed with LZ4.

use bytes::Bytes;

/// The first bytes of each file.
pub const MAGIC: &[u8; 16] = b"blixard record\r\n";

/// LZ4 cannot pack better than this. A block that claims more would only waste the reader's memory.
const RATIO_MAX: usize = 256;

/// The content of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockKind {
    /// The beginning of an incident: an [`Export`](super::Export).
    Export = 1,
    /// An encoded state.
    Snapshot,
    /// A checkpoint, with a [`SnapshotId`](super::SnapshotId) instead of the state.
    Checkpoint,
    /// The frames that follow the last checkpoint.
    Turns,
    /// Notes.
    Notes,
    /// A sentence that says which records an export lacks.
    Missing,
    /// The end of an incident.
    End,
}

/// A block whose checksum is right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub kind: BlockKind,
    /// All bytes of the block.
    pub encoded: Bytes,
}

/// Why bytes are no block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("it ends within a block")]
    Truncated,
    #[error("a block has a wrong checksum")]
    Checksum,
    #[error("a block is of the unknown kind {0}; a newer version may read it")]
    UnknownKind(u8),
    #[error("a block cannot be unpacked")]
    Packing,
}

/// The blocks of a file, if it is a record.
#[must_use]
pub fn after_magic(file: &Bytes) -> Option<Bytes> {
    file.starts_with(MAGIC).then(|| file.slice(MAGIC.len()..))
}

impl Block {
    /// The number of bytes before the packed ones.
    pub const HEAD_LEN: usize = 13;

    /// Packs content of less than 4 GiB.
    #[must_use]
    pub fn new(kind: BlockKind, content: &[u8]) -> Self {
        let mut encoded = vec![0; Self::room_for(content)];
        let len = Self::encode(kind, content, &mut encoded).len();
        encoded.truncate(len);
        Self { kind, encoded: encoded.into() }
    }

    /// The bytes of a block, in a buffer that can be used again.
    ///
    /// # Panics
    /// Never: the buffer grows to the largest possible size.
    pub fn encode<'b>(kind: BlockKind, content: &[u8], buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.resize(buffer.len().max(Self::room_for(content)), 0);
        let packed = lz4_flex::block::compress_into(content, &mut buffer[Self::HEAD_LEN..]);
        let len = packed.expect("invariant: the buffer has the largest possible size");
        let encoded = &mut buffer[..Self::HEAD_LEN + len];
        encoded[..4].copy_from_slice(&(len as u32).to_le_bytes());
        encoded[8] = kind as u8;
        encoded[9..13].copy_from_slice(&(content.len() as u32).to_le_bytes());
        let checksum = crc32fast::hash(&encoded[8..]);
        encoded[4..8].copy_from_slice(&checksum.to_le_bytes());
        encoded
    }

    fn room_for(content: &[u8]) -> usize {
        Self::HEAD_LEN + lz4_flex::block::get_maximum_output_size(content.len())
    }

    /// The length of the block that begins with `head`.
    #[must_use]
    pub fn len_of(head: &[u8; Self::HEAD_LEN]) -> usize {
        Self::HEAD_LEN + number_at(head, 0) as usize
    }

    /// Removes the first block from `rest`.
    ///
    /// # Errors
    /// When the block is incomplete or damaged. `rest` stays as it is then.
    pub fn take(rest: &mut Bytes) -> Result<Self, Damage> {
        use BlockKind as K;
        let len =
            rest.first_chunk().map(Self::len_of).filter(|len| *len <= rest.len()).ok_or(Damage::Truncated)?;
        if number_at(rest, 4) != crc32fast::hash(&rest[8..len]) {
            return Err(Damage::Checksum);
        }
        let kinds = [K::Export, K::Snapshot, K::Checkpoint, K::Turns, K::Notes, K::Missing, K::End];
        let kind =
            kinds.into_iter().find(|kind| *kind as u8 == rest[8]).ok_or(Damage::UnknownKind(rest[8]))?;
        Ok(Self { kind, encoded: rest.split_to(len) })
    }

    /// Unpacks the content.
    ///
    /// # Errors
    /// When somebody has forged the block.
    pub fn content(&self) -> Result<Bytes, Damage> {
        let (len, packed) = (number_at(&self.encoded, 9) as usize, &self.encoded[Self::HEAD_LEN..]);
        let content =
            (len <= packed.len() * RATIO_MAX).then(|| lz4_flex::block::decompress(packed, len).ok());
        content.flatten().filter(|content| content.len() == len).map(Bytes::from).ok_or(Damage::Packing)
    }
}

fn number_at(bytes: &[u8], place: usize) -> u32 {
    bytes[place..].first_chunk().map_or(0, |number| u32::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_comes_back() {
        for content in [Vec::new(), b"turn".to_vec(), vec![0; 1 << 20]] {
            let mut rest = Block::new(BlockKind::Turns, &content).encoded;
            let block = Block::take(&mut rest).unwrap();
            assert_eq!((block.kind, block.content(), rest.len()), (BlockKind::Turns, Ok(content.into()), 0));
        }
    }

    #[test]
    fn block_with_a_flipped_bit_or_cut_off_is_refused() {
        let encoded = Block::new(BlockKind::Notes, &[7; 100]).encoded;
        for bit in 0..encoded.len() * 8 {
            let mut flipped = encoded.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Block::take(&mut flipped.into()).is_err(), "bit {bit}");
        }
        for len in 0..encoded.len() {
            assert_eq!(Block::take(&mut encoded.slice(..len)), Err(Damage::Truncated));
        }
    }

    #[test]
    fn block_that_claims_gigabytes_is_not_unpacked() {
        let mut forged = Block::new(BlockKind::Turns, b"turn").encoded.to_vec();
        forged[9..13].fill(0xff);
        assert_eq!(Block { kind: BlockKind::Turns, encoded: forged.into() }.content(), Err(Damage::Packing));
    }
}
