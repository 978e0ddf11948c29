//! Flow control for the specs in a leader's answers to heartbeats.
//!
//! After an outage, all hosts need their specs at once. Without a limit, these fill the leader's link, each lease
//! arrives too late, and the hosts ask again. So the leader sends specs in parts, and waits for their confirmation.
//!
//! The window is the number of bytes that may be unconfirmed. It grows while hosts confirm quickly, as in TCP's slow
//! start.

use std::collections::{BTreeMap, BTreeSet};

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

/// An answer with specs that its host has not confirmed.
#[derive(Debug)]
struct Sent {
    sequence: u64,
    bytes: u64,
    at: Time,
    /// The host needs more specs than this answer had.
    is_part: bool,
}

#[derive(Debug)]
pub(super) struct SpecWindow {
    bytes: u64,
    /// The time at which a lost answer last reset the window. Older ones do not reset it again.
    reset_at: Time,
    unconfirmed: BTreeMap<NodeId, Vec<Sent>>,
    /// The hosts that found the window full.
    waiting: BTreeSet<NodeId>,
}

checkpointed! {
    message!(Sent { 1 sequence, 2 bytes, 3 at, 4 is_part });
    message!(SpecWindow { 1 bytes, 2 reset_at, 3 unconfirmed, 4 waiting });
}

impl SpecWindow {
    pub(super) fn new() -> Self {
        Self { bytes: WINDOW_MIN, reset_at: Time(0), unconfirmed: BTreeMap::new(), waiting: BTreeSet::new() }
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
            return Admission::Send;
        }
        let now = ctx.now.boot;
        let is_lost = |sent: &Sent| now.since(sent.at).0 >= ttl.0 / TRIES_PER_LEASE;
        if self.unconfirmed.values().flatten().any(|sent| is_lost(sent) && sent.at >= self.reset_at) {
            (self.bytes, self.reset_at) = (WINDOW_MIN, now);
        }
        let in_flight =
            |sent: &Vec<Sent>| sent.iter().filter(|sent| !is_lost(sent)).map(|sent| sent.bytes).sum();
        let (all, own): (u64, Option<u64>) =
            (self.unconfirmed.values().map(in_flight).sum(), self.unconfirmed.get(&node).map(in_flight));
        let share = self.bytes / SHARES;
        let (bytes, is_part) = keep_first_specs(assignments, share);
        // Long transfers leave half of the window to small changes.
        let fits = all < if is_part { self.bytes / 2 } else { self.bytes };
        // A repetition never waits for other hosts, because its host gets no lease meanwhile.
        let is_repetition = own == Some(0);
        if is_repetition || fits && own.is_none_or(|own| own < share) {
            ctx.hit_if(is_part, Probe::SpecsSentInParts);
            self.unconfirmed.entry(node).or_default().push(Sent { sequence, bytes, at: now, is_part });
            Admission::Send
        } else if own.is_some() {
            ctx.hit(Probe::SpecsNotRepeated);
            Admission::Skip
        } else {
            ctx.hit(Probe::SpecsWaitForWindow);
            self.waiting.insert(node);
            Admission::Wait
        }
    }

    /// A host has received the answer to heartbeat `acknowledged`. Earlier answers have arrived, or are lost.
    pub(super) fn confirm(&mut self, node: NodeId, acknowledged: u64, ttl: Duration, ctx: &mut Context<'_>) {
        self.waiting.remove(&node);
        let Some(unconfirmed) = self.unconfirmed.get_mut(&node) else { return };
        for sent in unconfirmed.extract_if(.., |sent| sent.sequence <= acknowledged) {
            let is_quick = ctx.now.boot.since(sent.at).0 < ttl.0 / QUICK_PER_LEASE;
            // A window that nobody fills says nothing about the link.
            if is_quick && (sent.is_part || !self.waiting.is_empty()) {
                self.bytes = (self.bytes + sent.bytes).min(WINDOW_MAX);
            }
            // The first host takes the free room, and the second takes the growth.
            for next in std::iter::from_fn(|| self.waiting.pop_first()).take(2) {
                ctx.send(next, Body::WakeUp);
            }
        }
        if unconfirmed.is_empty() {
            self.unconfirmed.remove(&node);
        }
    }

    /// A host will confirm none of its answers: it is lost or removed, or its daemon has restarted.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.unconfirmed.remove(&node);
        self.waiting.remove(&node);
    }
}

/// Removes the specs after the first `share` bytes. Returns the size of the answer, and whether specs were removed.
///
/// Each part repeats the list of assignments, so it gets at least as many bytes of specs.
fn keep_first_specs(assignments: &mut [Assignment], share: u64) -> (u64, bool) {
    let list = assignments.len() as u64 * FIELDS_BYTES;
    let (mut specs, mut is_part) = (0, false);
    for assignment in assignments {
        match &assignment.spec {
            Some(spec) if specs < share.max(list) => specs += FIELDS_BYTES + spec.size(),
            Some(_) => (assignment.spec, is_part) = (None, true),
            None => {}
        }
    }
    (list + specs, is_part)
}
