//! The encoding of everything that is stored or sent between members.
//!
//! The formats are protobuf messages, so that versions that know different fields can read each
//! other. The files here give the fields of the node's own types their numbers. They do the same
//! for the types of raft-rs: bytes from a peer or a disk never reach the protobuf library below
//! raft-rs.
//!
//! | module | content |
//! |---|---|
//! | `macros` | how to declare the encoding of a type |
//! | `command`, `message`, `request`, `reply`, `spec`, `state`, `raft` | the declarations |
//! | `state_decoder` | a state whose bytes arrive in parts |
//! | `stored`, `head` | the records of a disk, with version and checksum |
//! | `backup` | the file of a backup |
//! | `record` | inputs, effects and notes, for the flight recorder |
//! | `collections` | maps, sets and other lists |
//! | `values` | the encoding of names, keys and numbers |
//! | `wire` | the encoding of numbers, texts, lists and messages |
//!
//! Any bytes decode to a valid value or to a [`CodecError`]. Field numbers are never reused. An
//! unknown kind of command is an error, because replicas that apply half of a command would differ.

#[macro_use]
mod macros;

mod backup;
mod collections;
mod command;
mod head;
mod message;
mod raft;
mod record;
mod reply;
mod request;
mod spec;
mod state;
mod state_decoder;
mod stored;
mod values;
pub(crate) mod wire;

pub(crate) use backup::{decode_backup, encode_backup_head};
pub use command::{COMMAND_LEN_MAX, decode_command, encode_command};
pub use head::{StoreHead, decode_head, encode_head};
pub use message::{MESSAGE_LEN_MAX, decode_message, encode_message, message_len};
pub use raft::{CONF_CHANGE_LEN_MAX, decode_conf_change, encode_conf_change};
pub(crate) use reply::vm_view_len;
pub(crate) use spec::{decode_secrets, encode_secrets};
pub(crate) use state::StateEncoder;
pub use state::{STATE_LEN_MAX, decode_state, encode_state, level_of};
pub(crate) use state_decoder::StateDecoder;
pub use stored::{
    STORED_VERSION, SnapshotPiece, decode_agent, decode_batch, decode_entry, decode_hard_state,
    decode_identity, decode_snapshot, decode_snapshot_piece, encode_agent, encode_batch, encode_entry,
    encode_hard_state, encode_identity, encode_snapshot, encode_snapshot_piece,
};

/// Why bytes were not understood. Nothing is ever half decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Too short to be what it should be.
    #[error("{what}: {len} bytes are too few")]
    Truncated {
        /// The expected value.
        what: &'static str,
        /// How many bytes there were.
        len: usize,
    },
    /// The bytes are not those that were written.
    #[error("{what}: the checksum over its bytes is {computed:08x}, but {written:08x} was written with it")]
    Checksum {
        /// The expected value.
        what: &'static str,
        /// The checksum that came with the bytes.
        written: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// Written by a newer Blixard.
    #[error("{what}: its version is {found}, versions up to {known} are known here")]
    NewerVersion {
        /// The expected value.
        what: &'static str,
        /// Its version.
        found: u32,
        /// The newest version known here.
        known: u32,
    },
    /// More bytes than a valid encoding ever has.
    #[error("{what}: {len} bytes are too many, at most {max} are read")]
    TooLong {
        /// The expected value.
        what: &'static str,
        /// How many bytes there were.
        len: usize,
        /// The bound.
        max: usize,
    },
    /// A required part is missing.
    #[error("{what} is missing")]
    Missing {
        /// The part.
        what: &'static str,
    },
    /// A number of an enum that this version does not know; a newer version may have written it.
    #[error("{what} {number} is not known to this version")]
    UnknownKind {
        /// The enum.
        what: &'static str,
        /// The number.
        number: u64,
    },
    /// A part has a value that it cannot have.
    #[error("{what}: {reason}")]
    Malformed {
        /// The expected value.
        what: &'static str,
        /// The reason why the value is invalid.
        reason: String,
    },
}

impl CodecError {
    /// A part that has a value that it cannot have.
    #[must_use]
    pub fn malformed(what: &'static str, reason: impl Into<String>) -> Self {
        Self::Malformed { what, reason: reason.into() }
    }

    /// A number of an enum that is not known, or 0 for a field that was left out.
    pub(crate) fn unknown(what: &'static str, number: u32) -> Self {
        if number == 0 { Self::Missing { what } } else { Self::UnknownKind { what, number: number.into() } }
    }

    /// The bytes are cut off, or are not those of a field of its type.
    fn damaged(what: &'static str) -> Box<Self> {
        Self::malformed(what, "its bytes are damaged").into()
    }
}
