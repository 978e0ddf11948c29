//! Copies of real messages with boundary values in some fields.

use blixard_node::codec::{decode_message, encode_message};
use blixard_node::config::Settings;
use blixard_node::message::{Body, Message, SnapshotChunk};
use blixard_node::rng::Rng;
use blixard_node::stored::{NUMBER_MAX, Stored};

use crate::backends::damage::{damaged, without_lies};
use crate::backends::raft_types::{APPEND_RESPONSE, HEARTBEAT, type_of};

/// A copy with one to three changed fields, if it can still be decoded. The transport verifies the sender.
pub(super) fn changed(original: &Message, receiver: &Stored, rng: &mut Rng) -> Option<Message> {
    let mut message = original.clone();
    if let Body::Raft(raft) | Body::SnapshotChunk(SnapshotChunk { message: raft, .. }) = &mut message.body {
        raft.term += u64::from(rng.ratio(1, 4));
    }
    for _ in 0..rng.between(1, 2) {
        let mut numbers = numbers(&mut message.body);
        rng.shuffle(&mut numbers);
        match numbers.pop().filter(|_| rng.ratio(2, 3)) {
            Some(number) => *number = boundary(*number, receiver, rng),
            None => message = decode_message(&damaged(&encode_message(&message), rng)).ok()?,
        }
    }
    Some(Message { from: original.from, incarnation: original.incarnation, ..message })
}

/// The numbers that a receiver calculates with.
fn numbers(body: &mut Body) -> Vec<&mut u64> {
    let (raft, mut numbers) = match body {
        Body::Raft(raft) => (&mut **raft, Vec::new()),
        Body::SnapshotChunk(chunk) => (&mut *chunk.message, vec![&mut chunk.offset, &mut chunk.len]),
        Body::SnapshotAck { index, term, offset } => return vec![index, term, offset],
        Body::HeartbeatAck(ack) => return vec![&mut ack.revision.0, &mut ack.sent.0],
        _ => return Vec::new(),
    };
    numbers.extend([&mut raft.term, &mut raft.log_term, &mut raft.index, &mut raft.commit]);
    numbers.extend([&mut raft.commit_term, &mut raft.reject_hint]);
    numbers.extend(raft.entries.iter_mut().take(2).flat_map(|entry| [&mut entry.index, &mut entry.term]));
    let metadata = raft.snapshot.as_mut().and_then(|snapshot| snapshot.metadata.as_mut());
    numbers.extend(metadata.into_iter().flat_map(|metadata| [&mut metadata.index, &mut metadata.term]));
    numbers
}

fn boundary(old: u64, receiver: &Stored, rng: &mut Rng) -> u64 {
    let (last, state) = (last_index(receiver), receiver.hard_state);
    let edges = [0, old, old, last, last + 2, state.commit, state.term, 1 << 41, NUMBER_MAX, u64::MAX];
    edges[rng.below(edges.len() as u64) as usize].saturating_add(rng.below(3)).saturating_sub(rng.below(2))
}

fn last_index(stored: &Stored) -> u64 {
    let covered = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    stored.entries.last().map_or(covered, |entry| entry.index)
}

/// The changed message without credible lies, if anything is left of it.
pub(super) fn incredible(
    message: Message,
    original: &Message,
    receiver: &Stored,
    rng: &mut Rng,
) -> Option<Message> {
    let (term, last) = (receiver.hard_state.term, last_index(receiver));
    let can_be_noticed = match (&message.body, &original.body) {
        (Body::Raft(raft), _) => {
            (term > 0 && raft.term > 1 << 40)
                || (type_of(&message) == Some(HEARTBEAT) && raft.commit > last)
                || (type_of(&message) == Some(APPEND_RESPONSE) && raft.index > last)
                || raft.entries.iter().any(|entry| entry.term == 0 || entry.term > raft.term)
        }
        // The checksum covers the rest.
        (Body::SnapshotChunk(chunk), Body::SnapshotChunk(real)) => chunk.message == real.message,
        (Body::HeartbeatAck(ack), _) => {
            ack.revision.0 > NUMBER_MAX
                || ack.ttl > *Settings::LEASE_TTL.end()
                || ack.kill_grace > Settings::KILL_GRACE_MAX
        }
        _ => false,
    };
    if can_be_noticed { Some(message) } else { without_lies(message, rng) }
}
