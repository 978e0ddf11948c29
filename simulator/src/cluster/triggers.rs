//! The triggers of the cluster that messages cause.

use blixard_node::codec::decode_conf_change;
use blixard_node::message::{Body, Message};

use super::Cluster;
use crate::backends::raft_types as raft;
use crate::engine::Simulation;
use crate::scenario::Trigger;

/// Whether the message is a vote, or asks for one.
pub(super) fn is_vote(message: &Message) -> bool {
    of_message(message) == Some(Trigger::Election)
}

/// The trigger that the arrival of a message is on the receiver's host.
fn of_message(message: &Message) -> Option<Trigger> {
    match &message.body {
        Body::Raft(raft) => match raft.get_msg_type() as u64 {
            raft::REQUEST_VOTE | raft::VOTE | raft::REQUEST_PRE_VOTE | raft::PRE_VOTE => {
                Some(Trigger::Election)
            }
            raft::TIMEOUT_NOW => Some(Trigger::HandOver),
            _ => None,
        },
        Body::SnapshotChunk(_) => Some(Trigger::Snapshot),
        Body::HeartbeatAck(ack) if ack.ttl.0 > 0 => Some(Trigger::Lease),
        _ => None,
    }
}

/// Whether the message brings a change that adds voters and removes others.
fn exchanges_voters(message: &Message) -> bool {
    let Body::Raft(append) = &message.body else { return false };
    let mut changes =
        append.entries.iter().filter(|entry| entry.get_entry_type() as u64 == raft::MEMBERSHIP_ENTRY);
    append.get_msg_type() as u64 == raft::APPEND
        && changes.any(|entry| {
            decode_conf_change(&entry.data).is_ok_and(|change| {
                let has = |kind| change.changes.iter().any(|one| one.get_change_type() as u64 == kind);
                has(raft::ADD) && has(raft::REMOVE)
            })
        })
}

impl Simulation<'_, Cluster> {
    pub(super) fn trigger_by_message(&mut self, message: &Message, host: usize) {
        if let Some(trigger) = of_message(message) {
            self.trigger(trigger, host);
        }
        if self.awaits(Trigger::Exchange) && exchanges_voters(message) {
            self.trigger(Trigger::Exchange, host);
        }
    }
}
