//! The numbers of raft's messages, entries and membership changes in `eraftpb.proto`.

use blixard_node::message::{Body, Message};

pub(crate) const APPEND: u64 = 3;
pub(crate) const APPEND_RESPONSE: u64 = 4;
pub(crate) const REQUEST_VOTE: u64 = 5;
pub(crate) const VOTE: u64 = 6;
pub(crate) const HEARTBEAT: u64 = 8;
pub(crate) const HEARTBEAT_RESPONSE: u64 = 9;
pub(crate) const TIMEOUT_NOW: u64 = 14;
pub(crate) const REQUEST_PRE_VOTE: u64 = 17;
pub(crate) const PRE_VOTE: u64 = 18;
/// An entry that changes the members.
pub(crate) const MEMBERSHIP_ENTRY: u64 = 2;
pub(crate) const ADD: u64 = 0;
pub(crate) const REMOVE: u64 = 1;

/// The type of a message, if it is one of raft's.
pub(crate) fn type_of(message: &Message) -> Option<u64> {
    if let Body::Raft(raft) = &message.body { Some(raft.get_msg_type() as u64) } else { None }
}
