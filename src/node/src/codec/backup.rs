//! The file of a backup.
//!
//! ```text
//! "blixard backup\r\n" │ length of the head (4 bytes, little endian) │ head │ encoded state
//! ```
//!
//! The head is a record with its own checksum, and has the length and the checksum of the state.

use bytes::Bytes;

use super::state::level_of;
use super::stored::{FIRST_VERSION, STORED_VERSION, open, seal};
use super::wire::*;
use crate::stored::{Membership, Snapshot};

const MAGIC: &[u8; 16] = b"blixard backup\r\n";
const WHAT: &str = "a backup";
const HEAD: &str = "head of a backup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BackupHead {
    index: u64,
    term: u64,
    len: u64,
    checksum: u32,
}

message!(BackupHead { 1 index, 2 term, 3 len, 4 checksum });

/// Encodes everything that comes before the state.
pub(crate) fn encode_backup_head(snapshot: &Snapshot) -> Bytes {
    let Snapshot { index, term, ref data, .. } = *snapshot;
    // As for snapshots in a store: older versions refuse what they would misread.
    let version = level_of(data).0.clamp(FIRST_VERSION.into(), STORED_VERSION.into()) as u8;
    let checksum = crc32fast::hash(data);
    let head = seal(version, HEAD, &BackupHead { index, term, len: data.len() as u64, checksum });
    [MAGIC, &(head.len() as u32).to_le_bytes()[..], &head].concat().into()
}

/// Decodes the file of a backup. The snapshot has no members.
///
/// # Errors
/// When the file is no backup, is incomplete or damaged, or has a newer version.
pub(crate) fn decode_backup(file: &Bytes) -> Result<Snapshot, CodecError> {
    let incomplete = || CodecError::Truncated { what: WHAT, len: file.len() };
    let Some(rest) = file.strip_prefix(MAGIC) else {
        return Err(CodecError::malformed(WHAT, "the file has another format"));
    };
    let (len, rest) = rest.split_first_chunk().ok_or_else(incomplete)?;
    let (head, data) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(incomplete)?;
    let BackupHead { index, term, len, checksum: written, .. } = open(HEAD, &file.slice_ref(head))?;
    if data.len() as u64 != len {
        return Err(incomplete());
    }
    let computed = crc32fast::hash(data);
    if written != computed {
        return Err(CodecError::Checksum { what: WHAT, written, computed });
    }
    Ok(Snapshot { index, term, membership: Membership::default(), data: file.slice_ref(data) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_incomplete_backup_is_refused() {
        let snapshot =
            Snapshot { index: 7, term: 3, membership: Membership::default(), data: vec![5; 40].into() };
        let file: Bytes = [encode_backup_head(&snapshot), snapshot.data.clone()].concat().into();
        assert_eq!(decode_backup(&file), Ok(snapshot));
        for bit in 0..file.len() * 8 {
            let mut flipped = file.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_backup(&flipped.into()).is_err(), "bit {bit}");
        }
        for len in 0..file.len() {
            assert!(decode_backup(&file.slice(..len)).is_err(), "cut to {len} bytes");
        }
    }
}
