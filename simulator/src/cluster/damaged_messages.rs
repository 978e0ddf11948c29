//! Messages that no correct member sends: copies of real ones with random damage.

use std::collections::BTreeMap;

use blixard_node::codec::{COMMAND_LEN_MAX, decode_message, encode_message};
use blixard_node::command::HostSpec;
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::level::Level;
use blixard_node::message::{Body, Heartbeat, HeartbeatAck, Message, Nonce, SnapshotChunk};
use blixard_node::request::{Read, Request, Response};
use blixard_node::rng::Rng;
use blixard_node::space::VolumeList;
use blixard_node::stored::Identity;
use blixard_node::time::{Duration, Time};

use super::trace_values;
use crate::backends::damage::{RAFT_TYPES, damaged};

/// The type of a Raft message with log entries.
const APPEND: u8 = 3;
/// The type of a Raft message with a snapshot.
const SNAPSHOT: u8 = 7;

/// A source of damaged messages.
#[derive(Debug)]
pub struct DamagedMessages {
    rng: Rng,
    /// The newest message of each kind, by its number in the trace.
    originals: BTreeMap<u64, Message>,
}

impl DamagedMessages {
    /// A source that has seen no messages yet. It damages a simple one of each kind.
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        let mut messages = Self { rng, originals: BTreeMap::new() };
        for body in one_of_each() {
            messages.remember(&Message {
                cluster: ClusterId(0),
                from: NodeId(0),
                incarnation: Incarnation(0),
                body,
            });
        }
        messages
    }

    /// Uses a real message from now on, instead of earlier ones of its kind.
    pub fn remember(&mut self, message: &Message) {
        self.originals.insert(trace_values::message(message)[0], message.clone());
    }

    /// A message from `sender` to `to`. Up to two of its fields are damaged, but never its sender,
    /// because the transport verifies that.
    pub fn draw(&mut self, sender: Identity, to: NodeId) -> Message {
        let Identity { cluster, node: from, incarnation } = sender;
        loop {
            let place = self.rng.below(self.originals.len() as u64) as usize;
            let Some(original) = self.originals.values().nth(place) else { continue };
            let mut message = Message { cluster, from, incarnation, ..original.clone() };
            if let Body::Raft(raft) | Body::SnapshotChunk(SnapshotChunk { message: raft, .. }) =
                &mut message.body
            {
                (raft.from, raft.to) = (from.0, to.0);
            }
            if let Body::Join(host) = &mut message.body
                && self.rng.ratio(1, 200)
            {
                // Could not be read from the log again.
                host.address = "x".repeat(COMMAND_LEN_MAX + 1);
            }
            let mut bytes = encode_message(&message);
            for _ in 0..self.rng.below(3) {
                bytes = damaged(&bytes, &mut self.rng);
            }
            if let Ok(message) = decode_message(&bytes) {
                return Message { from, incarnation, ..message };
            }
        }
    }
}

fn one_of_each() -> Vec<Body> {
    let heartbeat = Heartbeat {
        nonce: Nonce::default(),
        sent: Time(1),
        assignments_revision: Revision(1),
        acknowledged: 0,
        reports: Vec::new(),
        urgent: true,
        level: Level::NEWEST,
        is_low_on_space: true,
        volumes: Some(VolumeList::default()),
        collected: Some(Vec::new()),
    };
    let ack = HeartbeatAck {
        nonce: Nonce::default(),
        sent: Time(1),
        ttl: Duration::from_secs(8),
        revision: Revision(1),
        assignments: None,
        members: Vec::new(),
        level: None,
        kill_grace: Duration::from_secs(2),
        volumes: Some(1),
        wake: Some(NodeId(1)),
    };
    let status = Request::Read { read: Read::ClusterStatus, consistency: Default::default() };
    let transferring = Response::Transferring { to: NodeId(1) };
    let host = HostSpec { address: "host-1:7001".into(), ..HostSpec::default() };
    let mut bodies = vec![
        Body::SnapshotAck { index: 1, term: 1, offset: 1 },
        Body::Forward { ticket: 1, caller: None, request: Box::new(status) },
        Body::Forwarded { ticket: 1, reply: Box::new(Ok(transferring)) },
        Body::Heartbeat(heartbeat),
        Body::HeartbeatAck(Box::new(ack)),
        Body::NotLeader { leader: Some(NodeId(1)), members: Vec::new() },
        Body::WakeUp,
        Body::Join(Box::new(host.announcing(Level::NEWEST))),
        Body::Joined { members: Vec::new() },
        Body::Refused { reason: "removed".into(), below: None },
    ];
    bodies.extend(RAFT_TYPES.iter().filter_map(|number| raft_message(*number)));
    if let Some(Body::Raft(message)) = raft_message(SNAPSHOT) {
        bodies.push(Body::SnapshotChunk(SnapshotChunk {
            message,
            offset: 0,
            len: 1,
            crc: 0,
            data: vec![0].into(),
        }));
    }
    bodies
}

/// A Raft message of term 2.
fn raft_message(msg_type: u8) -> Option<Body> {
    // Field 4 of a message is the Raft message. Its fields 1 and 4 are the type and the term.
    let bytes = [4 << 3 | 2, 4, 1 << 3, msg_type, 4 << 3, 2];
    decode_message(&bytes).ok().map(|message| message.body)
}

/// An append of an empty entry after `(last, last_term)`, which is committed at once.
pub fn append_after((last, last_term): (u64, u64), (from, to): (NodeId, NodeId), term: u64) -> Option<Body> {
    let Some(Body::Raft(mut append)) = raft_message(APPEND) else { return None };
    (append.from, append.to, append.term) = (from.0, to.0, term);
    (append.index, append.log_term, append.commit) = (last, last_term, last + 1);
    let entry = append.entries.push_default();
    (entry.index, entry.term) = (last + 1, term);
    Some(Body::Raft(append))
}
