//! Flow control for the specs in a leader's answers to heartbeats.
//!
//! After an outage, all hosts need their specs at once. Without a limit, these fill the leader's link, each lease
//! arrives too late, and the hosts ask again. So the leader sends specs in parts, and waits for their confirmation.
//!
//! The window is the number of bytes that may be unconfirmed. It grows while hosts confirm quickly, as in TCP's slow
//! start. Hosts wait for room in a queue, so a slow one cannot keep the window to itself.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::ids::NodeId;
use crate::message::{Assignment, Body};
use crate::probes::Probe;
use crate::time::{Duration, Time};

const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 16 << 20;
/// A host gets this fraction of the window.
const SHARES: u64 = 4;
/// The estimated encoding of an assignment without its spec, and of a spec without its texts, in bytes.
const FIELDS_BYTES: u64 = 64;
/// A confirmation within this fraction of a lease lets the window grow.
const QUICK_PER_LEASE: u64 = 12;
/// An answer counts as lost after this fraction of a lease. So two repetitions still arrive in time.
const TRIES_PER_LEASE: u64 = 3;

/// The leader's answer to a host that lacks specs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The assignments, with the specs that fit.
    Send,
    /// A lease without assignments, because other hosts fill the window.
    Wait,
    /// No answer, because the last one is unconfirmed. A small one would hide a link that loses large messages.
    Skip,
}

/// The size of an answer with specs.
#[derive(Clone, Copy, Debug)]
struct Size {
    bytes: u64,
    /// The host needs more specs than this answer has.
    is_part: bool,
}

/// An answer with specs that its host has not confirmed.
#[derive(Debug)]
struct Sent {
    sequence: u64,
    size: Size,
    at: Time,
}

/// A host that needs an answer with specs, and has confirmed all earlier ones.
#[derive(Debug)]
struct Waiting {
    node: NodeId,
    size: Size,
    /// The host's share of the window when it asked. A reserved part does not grow with the window.
    share: u64,
    /// The time at which the host last asked, or was woken up.
    at: Time,
    /// The window has room reserved for the answer to its next heartbeat.
    has_room: bool,
}

/// The bytes of the window that are unconfirmed or reserved.
#[derive(Debug)]
struct Room {
    window: u64,
    parts: u64,
    others: u64,
}

impl Room {
    /// Long transfers leave half of the window to small changes, even if a single spec is larger than the window.
    fn fits(&self, size: Size) -> bool {
        let half = self.window / 2;
        self.others + self.parts.min(half) < self.window && (!size.is_part || self.parts < half)
    }

    fn take(&mut self, size: Size) {
        *(if size.is_part { &mut self.parts } else { &mut self.others }) += size.bytes;
    }
}

#[derive(Debug)]
pub(super) struct SpecWindow {
    bytes: u64,
    /// The time at which a lost answer last reset the window. Older ones do not reset it again.
    reset_at: Time,
    unconfirmed: BTreeMap<NodeId, Vec<Sent>>,
    /// In the order in which the hosts asked. Each host has at most one place.
    queue: Vec<Waiting>,
}

checkpointed! {
    message!(Size { 1 bytes, 2 is_part });
    message!(Sent { 1 sequence, 2 size, 3 at });
    message!(Waiting { 1 node, 2 size, 3 share, 4 at, 5 has_room });
    message!(SpecWindow { 1 bytes, 2 reset_at, 3 unconfirmed, 4 queue });
}

impl SpecWindow {
    pub(super) fn new() -> Self {
        Self { bytes: WINDOW_MIN, reset_at: Time(0), unconfirmed: BTreeMap::new(), queue: Vec::new() }
    }

    /// Decides on the answer to heartbeat `sequence`, and removes the specs that do not fit into it.
    pub(super) fn admit(
        &mut self,
        (node, sequence): (NodeId, u64),
        assignments: &mut [Assignment],
        ttl: Duration,
        ctx: &mut Context<'_>,
    ) -> Admission {
        if assignments.iter().all(|assignment| assignment.spec.is_none()) {
            self.queue.retain(|next| next.node != node);
            return Admission::Send;
        }
        let now = ctx.now.boot;
        let mut answers = self.unconfirmed.values().flatten();
        if answers.any(|sent| is_overdue(sent.at, now, ttl) && sent.at >= self.reset_at) {
            (self.bytes, self.reset_at) = (WINDOW_MIN, now);
        }
        let reserved = self.queue.iter().find(|next| next.node == node && next.has_room);
        let share = (self.bytes / SHARES).min(reserved.map_or(u64::MAX, |next| next.share));
        let size = keep_first_specs(assignments, share);
        let own: Option<u64> = self.unconfirmed.get(&node).map(|all| {
            all.iter().filter(|sent| !is_overdue(sent.at, now, ttl)).map(|sent| sent.size.bytes).sum()
        });
        if own.is_none() {
            self.enqueue(Waiting { node, size, share, at: now, has_room: false });
        }
        self.reserve_room(node, ttl, ctx);
        let is_admitted = match own {
            None => self.queue.extract_if(.., |next| next.node == node && next.has_room).next().is_some(),
            // A repetition never waits for other hosts, because its host gets no lease meanwhile.
            Some(0) => true,
            Some(own) => own < share && self.in_flight(now, ttl).fits(size),
        };
        if is_admitted {
            ctx.hit_if(size.is_part, Probe::SpecsSentInParts);
            self.unconfirmed.entry(node).or_default().push(Sent { sequence, size, at: now });
            Admission::Send
        } else if own.is_some() {
            ctx.hit(Probe::SpecsNotRepeated);
            Admission::Skip
        } else {
            ctx.hit(Probe::SpecsWaitForWindow);
            Admission::Wait
        }
    }

    /// Puts a host at the end of the queue, unless it has a place already.
    fn enqueue(&mut self, new: Waiting) {
        match self.queue.iter_mut().find(|next| next.node == new.node) {
            Some(place) => {
                // The host may need more specs by now. A little more must not make it wait again.
                let has_room = place.has_room && new.size.bytes <= 2 * place.size.bytes;
                *place = Waiting { has_room, ..new };
            }
            None => self.queue.push(new),
        }
    }

    fn in_flight(&self, now: Time, ttl: Duration) -> Room {
        let mut room = Room { window: self.bytes, parts: 0, others: 0 };
        let answers = self.unconfirmed.values().flatten().filter(|sent| !is_overdue(sent.at, now, ttl));
        answers.for_each(|sent| room.take(sent.size));
        room
    }

    /// Gives the free room to the hosts in the queue, and wakes them up, except the `asking` one.
    fn reserve_room(&mut self, asking: NodeId, ttl: Duration, ctx: &mut Context<'_>) {
        if self.queue.is_empty() {
            return;
        }
        let now = ctx.now.boot;
        self.queue.retain(|next| !is_overdue(next.at, now, ttl));
        let mut room = self.in_flight(now, ttl);
        self.queue.iter().filter(|next| next.has_room).for_each(|next| room.take(next.size));
        for next in &mut self.queue {
            if !next.has_room && room.fits(next.size) {
                room.take(next.size);
                (next.has_room, next.at) = (true, now);
                if next.node != asking {
                    ctx.send(next.node, Body::WakeUp);
                }
            }
        }
    }

    /// A host has received the answer to heartbeat `acknowledged`. Earlier answers have arrived, or are lost.
    pub(super) fn confirm(&mut self, node: NodeId, acknowledged: u64, ttl: Duration, ctx: &mut Context<'_>) {
        let Some(unconfirmed) = self.unconfirmed.get_mut(&node) else { return };
        for sent in unconfirmed.extract_if(.., |sent| sent.sequence <= acknowledged) {
            let is_quick = ctx.now.boot.since(sent.at).0 < ttl.0 / QUICK_PER_LEASE;
            // A window that nobody fills says nothing about the link.
            if is_quick && (sent.size.is_part || !self.queue.is_empty()) {
                self.bytes = (self.bytes + sent.size.bytes).min(WINDOW_MAX);
            }
        }
        if unconfirmed.is_empty() {
            self.unconfirmed.remove(&node);
        }
        self.reserve_room(node, ttl, ctx);
    }

    /// A host will confirm none of its answers: it is lost or removed, or its daemon has restarted.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.unconfirmed.remove(&node);
        self.queue.retain(|next| next.node != node);
    }
}

/// Whether a host's next heartbeat should have come by now. Its answer or its place in the queue is lost then.
fn is_overdue(since: Time, now: Time, ttl: Duration) -> bool {
    now.since(since).0 >= ttl.0 / TRIES_PER_LEASE
}

/// Removes the specs after the first `share` bytes.
///
/// Each part repeats the list of assignments, so it gets at least as many bytes of specs.
fn keep_first_specs(assignments: &mut [Assignment], share: u64) -> Size {
    let list = assignments.len() as u64 * FIELDS_BYTES;
    let (mut specs, mut is_part) = (0, false);
    for assignment in assignments {
        match &assignment.spec {
            Some(spec) if specs < share.max(list) => specs += FIELDS_BYTES + spec.size(),
            Some(_) => (assignment.spec, is_part) = (None, true),
            None => {}
        }
    }
    Size { bytes: list + specs, is_part }
}
