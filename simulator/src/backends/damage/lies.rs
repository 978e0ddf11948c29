//! Credible lies, which damaged messages must not contain.
//!
//! Raft and the leader trust their members. A voter that acknowledges entries it does not have can
//! lose them for the whole cluster, and a host that reports a running VM as stopped can make it run
//! twice. Such lies look like the messages of correct members, so no check can find them.

use blixard_node::codec::{decode_command, decode_conf_change};
use blixard_node::message::{Body, Message, SnapshotChunk};
use blixard_node::request::Request;
use blixard_node::rng::Rng;
use blixard_node::spec::Phase;
use blixard_node::stored::NUMBER_MAX;

use super::RAFT_TYPES;

/// Removes the credible lies from a damaged message. None if nothing else is left.
pub fn without_lies(mut message: Message, rng: &mut Rng) -> Option<Message> {
    let is_harmless = match &mut message.body {
        Body::Raft(_) | Body::SnapshotChunk(_) => is_impossible(&message),
        // A client's request would be applied, so only invalid writes are sent. The answer must not
        // reach a client.
        Body::Forward { ticket, request, .. } => {
            *ticket = rng.u64();
            !matches!(&**request, Request::Write { write, .. } if write.validate().is_ok())
        }
        Body::Forwarded { ticket, .. } => {
            *ticket = rng.u64();
            true
        }
        Body::Heartbeat(heartbeat) => {
            for report in &mut heartbeat.reports {
                if matches!(report.phase, Phase::Stopped | Phase::Exited) {
                    report.phase = Phase::Starting;
                }
                report.artifact = None;
            }
            true
        }
        // The leader's answer names the process that it is for.
        Body::HeartbeatAck(ack) => {
            ack.nonce.process = rng.u64();
            true
        }
        Body::Join(host) => host.validate().is_err(),
        Body::SnapshotAck { .. }
        | Body::NotLeader { .. }
        | Body::WakeUp
        | Body::Joined { .. }
        | Body::Refused { .. } => true,
    };
    is_harmless.then_some(message)
}

/// Whether no correct member sends this Raft message, whatever happened before.
fn is_impossible(message: &Message) -> bool {
    let (Body::Raft(raft) | Body::SnapshotChunk(SnapshotChunk { message: raft, .. })) = &message.body else {
        return false;
    };
    let numbers = [raft.term, raft.log_term, raft.index, raft.commit, raft.commit_term, raft.reject_hint];
    let follows = |(place, entry): (u64, u64)| entry == raft.index.wrapping_add(1 + place);
    let has_gap = !(0..).zip(raft.entries.iter().map(|entry| entry.index)).all(follows);
    let is_unreadable = raft.entries.iter().any(|entry| match entry.entry_type as u8 {
        0 => !entry.data.is_empty() && decode_command(&entry.data).is_err(),
        2 => decode_conf_change(&entry.data).is_err(),
        _ => true,
    });
    raft.term == 0
        || raft.from != message.from.0
        || numbers.iter().any(|number| *number > NUMBER_MAX)
        || !RAFT_TYPES.contains(&(raft.msg_type as u8))
        || raft.request_snapshot != 0
        || raft.priority != 0
        || has_gap
        || is_unreadable
}
