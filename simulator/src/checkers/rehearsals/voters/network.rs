//! A network that loses, holds or delays some kinds of messages, and delivers all others at once.

use std::collections::BTreeMap;

use blixard_node::ids::NodeId;
use blixard_node::message::{Body, Message};
use blixard_node::rng::Rng;
use blixard_node::time::{Duration, Time};

use super::{choose, ms};
use crate::backends::raft_types::{
    APPEND, APPEND_RESPONSE, HEARTBEAT_RESPONSE, PRE_VOTE, TIMEOUT_NOW, VOTE, type_of,
};

pub(super) const LATENCY: Duration = ms(1);

pub(super) type Kind = fn(&Message) -> bool;

/// The kinds of messages that a fault can hit.
pub(super) const KINDS: [(&str, Kind); 11] = [
    ("appends are disturbed", |sent| type_of(sent) == Some(APPEND)),
    ("answers to appends are disturbed", |sent| type_of(sent) == Some(APPEND_RESPONSE)),
    ("confirmations are disturbed", |sent| type_of(sent) == Some(HEARTBEAT_RESPONSE)),
    ("votes are disturbed", |sent| matches!(type_of(sent), Some(VOTE | PRE_VOTE))),
    ("transfers of leadership are disturbed", |sent| type_of(sent) == Some(TIMEOUT_NOW)),
    ("consensus is disturbed", |sent| type_of(sent).is_some()),
    ("snapshots are disturbed", |sent| {
        matches!(sent.body, Body::SnapshotChunk(_) | Body::SnapshotAck { .. })
    }),
    ("heartbeats are disturbed", |sent| matches!(sent.body, Body::Heartbeat(_))),
    ("answers to heartbeats are disturbed", |sent| matches!(sent.body, Body::HeartbeatAck(_))),
    (
        "large answers are disturbed",
        |sent| matches!(&sent.body, Body::HeartbeatAck(ack) if ack.assignments.is_some()),
    ),
    ("all messages are disturbed", |_| true),
];

struct Fault {
    kind: Kind,
    /// The sender or the receiver. Without it, all links have the fault.
    host: Option<NodeId>,
    until: Time,
    /// Without it, the messages are lost. None of them arrives after `until`.
    delay: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Network {
    faults: Vec<Fault>,
    /// By arrival, receiver and number.
    flying: BTreeMap<(Time, NodeId, u64), Message>,
    sent: u64,
    /// The latest arrival of a delayed message.
    pub(super) delayed_until: Time,
}

impl Network {
    pub(super) fn disturb(&mut self, kind: Kind, host: NodeId, now: Time, rng: &mut Rng) {
        let longest = choose(rng, &[1_500, 5_000, 30_000]);
        let until = now + ms(rng.between(longest / 2, longest));
        let slow = Some(ms(rng.between(50, 900)));
        let delay = choose(rng, &[None, Some(ms(longest)), slow, slow]);
        self.faults.push(Fault { kind, host: rng.ratio(1, 2).then_some(host), until, delay });
    }

    pub(super) fn slow_down(&mut self, kind: Kind, delay: Duration) {
        self.faults.push(Fault { kind, host: None, until: Time(u64::MAX), delay: Some(delay) });
    }

    pub(super) fn heal(&mut self, now: Time) {
        self.faults.clear();
        let flying = std::mem::take(&mut self.flying).into_iter();
        self.flying =
            flying.map(|((at, to, number), sent)| ((at.min(now + LATENCY), to, number), sent)).collect();
        self.delayed_until = self.delayed_until.min(now + LATENCY);
    }

    /// The latest time at which a fault has ended by itself.
    pub(super) fn changed(&self, now: Time) -> Time {
        self.faults.iter().map(|fault| fault.until).filter(|until| *until <= now).max().unwrap_or_default()
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message, now: Time) {
        let hits = |fault: &&Fault| {
            now < fault.until
                && fault.host.is_none_or(|host| host == to || host == message.from)
                && (fault.kind)(&message)
        };
        let mut at = now + LATENCY;
        if let Some(fault) = self.faults.iter().rfind(hits) {
            // A late request to join may undo a newer one.
            let Some(delay) = fault.delay.filter(|_| !matches!(message.body, Body::Join(_))) else { return };
            at = at.max(fault.until.min(now + delay));
            self.delayed_until = self.delayed_until.max(at);
        }
        self.sent += 1;
        self.flying.insert((at, to, self.sent), message);
    }

    pub(super) fn next(&self) -> Option<(Time, NodeId)> {
        self.flying.keys().next().map(|(at, to, _)| (*at, *to))
    }

    pub(super) fn receive(&mut self, host: NodeId, now: Time) -> Option<Message> {
        self.next().filter(|next| *next == (now, host))?;
        self.flying.pop_first().map(|(_, message)| message)
    }
}
