//! Steps, and their names for people.

use blixard_node::message::{Body, Message};

/// An event on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    pub(super) node: u8,
    pub(super) action: Action,
    /// The node crashes before the step's first write is durable, and restarts.
    pub(super) is_interrupted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// The arrival of the message with this number.
    Deliver(u32),
    /// The arrival of the client's request with this ticket.
    Request(u8),
    /// A heartbeat interval on the clock of a leader, or an election timeout on that of another node.
    Timeout,
    /// A crash between two turns, and a restart.
    Crash,
}

/// A step as people read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepText {
    /// The name for [`replay`](super::replay), such as `3:vote-request-from-1`.
    pub name: String,
    pub sentence: String,
}

pub(super) const VOTE_REQUEST: &str = "vote-request";
pub(super) const VOTE: &str = "vote";

/// The name of a message's kind. The numbers are the message types of raft-rs.
pub(super) fn kind(message: &Message) -> &'static str {
    match &message.body {
        Body::Raft(raft) => match (raft.msg_type as u8, raft.reject) {
            (3, _) => "append",
            (4, false) => "append-ok",
            (5, _) => VOTE_REQUEST,
            (6, false) => VOTE,
            (8, _) => "raft-heartbeat",
            (9, _) => "raft-heartbeat-ok",
            (17, _) => "pre-vote-request",
            (18, false) => "pre-vote",
            (_, true) => "raft-refusal",
            (_, false) => "raft",
        },
        Body::SnapshotChunk(_) => "snapshot",
        Body::SnapshotAck { .. } => "snapshot-ok",
        Body::Forward { .. } => "forwarded-request",
        Body::Forwarded { .. } => "forwarded-answer",
        Body::Heartbeat(_) => "heartbeat",
        Body::HeartbeatAck(_) => "heartbeat-ok",
        Body::NotLeader { .. } => "not-leader",
        Body::WakeUp => "wake-up",
        Body::Join(_) => "join",
        Body::Joined { .. } => "joined",
        Body::Refused { .. } => "refused",
    }
}
