//! The records of a node's disk.
//!
//! ```text
//! record = CRC-32 of the kind and of all that follows (4 bytes, little endian)
//!        │ version (1 byte)
//!        │ protobuf message
//! ```
//!
//! The kind itself is not stored. A record that is read from the wrong place therefore fails its
//! checksum. Each record has a checksum because the store below does not verify what it reads.

use bytes::Bytes;

use super::state::level_of;
use super::wire::*;
use crate::level::Level;
use crate::stored::{
    AgentRecord, EntryKind, HardState, Identity, LogEntry, Membership, Snapshot, WriteBatch,
};

/// The newest version of records that is read here. A snapshot's version is the feature level of
/// its state, so that older versions refuse what they would misread. Every other record is written
/// as the first version.
pub const STORED_VERSION: u8 = Level::NEWEST.0 as u8;

pub(super) const FIRST_VERSION: u8 = 1;

/// A piece of a snapshot that was written ahead of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The position among the pieces, from 0.
    pub number: u64,
    pub data: Bytes,
}

/// Bytes before the message: checksum and version.
const PREFIX_LEN: usize = 5;

message!(Identity { 1 cluster as fixed, 2 node, 3 incarnation as fixed });
message!(HardState { 1 term, 2 vote, 3 commit });
message!(LogEntry { 1 index, 2 term, 3 kind, 4 data });
numbered!(EntryKind { Command = 1, Membership = 2 });
message!(Snapshot { 1 index, 2 term, 3 membership, 4 data });
message!(Membership { 1 voters, 2 voters_outgoing, 3 learners, 4 learners_next });
message!(AgentRecord { 1 assignments_revision, 2 members, 3 must_end_runs, 4 left as fixed, 5 members_revision });
message!(SnapshotPiece { 1 number, 2 data });
// Snapshots and their parts have records of their own.
message!(WriteBatch { 1 identity, 2 append, 3 hard_state, 4 agent } ..Self::default());

/// Declares the functions for a kind of record, with the version that a record is written as.
macro_rules! record {
    ($encode:ident, $decode:ident, $type:ident, $what:literal, $version:expr) => {
        #[doc = concat!("Encodes a record of the kind \"", $what, "\".")]
        #[must_use]
        pub fn $encode(record: &$type) -> Bytes {
            let version: fn(&$type) -> u8 = $version;
            $crate::codec::stored::seal(version(record), $what, record)
        }

        #[doc = concat!("Decodes a record of the kind \"", $what, "\".")]
        ///
        /// Bytes in the result share the record's memory.
        ///
        /// # Errors
        /// When the record is damaged, of another kind, or of a newer version.
        pub fn $decode(record: Bytes) -> Result<$type, CodecError> {
            $crate::codec::stored::open($what, &record)
        }
    };
}
pub(super) use record;

record!(encode_identity, decode_identity, Identity, "identity", |_| FIRST_VERSION);
record!(encode_hard_state, decode_hard_state, HardState, "hard state", |_| FIRST_VERSION);
record!(encode_entry, decode_entry, LogEntry, "log entry", |_| FIRST_VERSION);
record!(encode_agent, decode_agent, AgentRecord, "agent record", |_| FIRST_VERSION);
record!(encode_batch, decode_batch, WriteBatch, "batch without a snapshot", |_| FIRST_VERSION);
record!(encode_snapshot_piece, decode_snapshot_piece, SnapshotPiece, "snapshot piece", |_| FIRST_VERSION);
record!(encode_snapshot, decode_snapshot, Snapshot, "snapshot", |snapshot| {
    // Data that is not a state, as in tests, is written as the first version.
    level_of(&snapshot.data).0.clamp(FIRST_VERSION.into(), STORED_VERSION.into()) as u8
});

pub(super) fn seal(version: u8, what: &'static str, message: &impl MessageFields) -> Bytes {
    let mut record = encode_after(&[0, 0, 0, 0, version], message);
    let checksum = checksum(what, &record[PREFIX_LEN - 1..]);
    record[..PREFIX_LEN - 1].copy_from_slice(&checksum.to_le_bytes());
    record.into()
}

pub(super) fn open<T: MessageFields>(what: &'static str, record: &Bytes) -> Result<T, CodecError> {
    let Some((&[a, b, c, d, version], message)) = record.split_first_chunk::<PREFIX_LEN>() else {
        return Err(CodecError::Truncated { what, len: record.len() });
    };
    let (written, computed) = (u32::from_le_bytes([a, b, c, d]), checksum(what, &record[PREFIX_LEN - 1..]));
    if written != computed {
        return Err(CodecError::Checksum { what, written, computed });
    }
    if version > STORED_VERSION {
        return Err(CodecError::NewerVersion { what, found: version.into(), known: STORED_VERSION.into() });
    }
    read_message(what, message, &Source::trusted(Some(record)), T::read_fields).map_err(|error| *error)
}

fn checksum(what: &str, sealed: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(what.as_bytes());
    hasher.update(sealed);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        #[test]
        fn record_with_a_flipped_bit_or_cut_off_is_refused(
            (index, term) in any::<(u64, u64)>(),
            data in vec(any::<u8>(), 0..200),
        ) {
            let entry = LogEntry { index, term, kind: EntryKind::Command, data: data.into() };
            let record = encode_entry(&entry);
            prop_assert_eq!(decode_entry(record.clone()), Ok(entry));
            for bit in 0..record.len() * 8 {
                let mut flipped = record.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let refused = decode_entry(flipped.into());
                let refused = matches!(refused, Err(CodecError::Checksum { .. }));
                prop_assert!(refused, "bit {}", bit);
            }
            for len in 0..record.len() {
                prop_assert!(decode_entry(record.slice(..len)).is_err(), "cut to {} bytes", len);
            }
        }

        #[test]
        fn arbitrary_bytes_are_not_a_record(record in vec(any::<u8>(), 0..200)) {
            prop_assert!(decode_entry(record.clone().into()).is_err());
            prop_assert!(decode_snapshot(record.into()).is_err());
        }
    }

    #[test]
    fn record_of_another_kind_is_refused() {
        let record = encode_hard_state(&HardState { term: 3, vote: 1, commit: 9 });
        let refused = decode_identity(record).unwrap_err();
        assert!(matches!(refused, CodecError::Checksum { what: "identity", .. }), "{refused}");
    }

    #[test]
    fn record_of_a_newer_version_is_refused() {
        let refused =
            open::<HardState>("hard state", &seal(8, "hard state", &HardState::default())).unwrap_err();
        assert_eq!(refused.to_string(), "hard state: its version is 8, versions up to 7 are known here");
    }

    #[test]
    fn log_entry_of_an_unknown_kind_is_refused() {
        // The kind is the third field.
        let record = seal(FIRST_VERSION, "log entry", &HardState { term: 7, vote: 2, commit: 3 });
        let refused = decode_entry(record).unwrap_err();
        assert_eq!(refused.to_string(), "LogEntry.kind 3 is not known to this version");
    }
}
