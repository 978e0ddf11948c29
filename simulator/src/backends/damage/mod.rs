//! Damage of messages between members.

mod encoding;
mod lies;

pub(crate) use encoding::damaged;
pub use lies::without_lies;

/// The types of Raft messages that members send, by their numbers in `eraftpb.proto`.
pub(crate) const RAFT_TYPES: [u8; 10] = [3, 4, 5, 6, 7, 8, 9, 14, 17, 18];
