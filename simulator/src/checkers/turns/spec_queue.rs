//! Hosts that wait for specs take turns. A host with a long transfer must not pass the others again and again.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::{NodeId, Revision};
use blixard_node::message::{HeartbeatAck, Nonce};
use blixard_node::time::{Duration, Time};

use super::{Finding, Turn};

/// Another host may have asked earlier, and a host may need more specs than were reserved for it.
const PASSES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct SpecQueue {
    /// The unanswered heartbeats of each host, with the revisions of its assignments.
    asked: BTreeMap<NodeId, Vec<(Nonce, Revision)>>,
    waiting: BTreeMap<NodeId, Waiting>,
}

#[derive(Debug)]
struct Waiting {
    process: u64,
    refused_at: Time,
    /// The hosts that have got a new part since then.
    served: BTreeSet<NodeId>,
    /// For each host, the number of refusals that followed one of its parts.
    passes: BTreeMap<NodeId, u32>,
}

impl SpecQueue {
    pub(super) fn heartbeat(&mut self, from: NodeId, nonce: Nonce, revision: Revision) {
        self.asked.entry(from).or_default().push((nonce, revision));
    }

    /// A host that had confirmed all its specs gets a further part.
    pub(super) fn new_part(&mut self, to: NodeId) {
        for waiting in self.waiting.values_mut() {
            waiting.served.insert(to);
        }
    }

    pub(super) fn answer(&mut self, turn: &Turn<'_>, to: NodeId, ack: &HeartbeatAck) -> Result<(), Finding> {
        let earlier = self.waiting.remove(&to);
        if !self.is_refusal(turn, to, ack) {
            return Ok(());
        }
        // A silent host loses its place.
        let has_place = |earlier: &Waiting| {
            earlier.process == ack.nonce.process
                && turn.now.since(earlier.refused_at) < Duration(ack.ttl.0 / 4)
        };
        let (served, mut passes) =
            earlier.filter(has_place).map(|earlier| (earlier.served, earlier.passes)).unwrap_or_default();
        for other in served {
            let count = passes.entry(other).or_default();
            *count += 1;
            if *count > PASSES_MAX {
                let what = format!("sent host {} {count} parts of specs while host {} waited", other.0, to.0);
                return turn.wrong("leases", what);
            }
        }
        let (process, refused_at) = (ack.nonce.process, turn.now);
        self.waiting.insert(to, Waiting { process, refused_at, served: BTreeSet::new(), passes });
        Ok(())
    }

    /// Whether an answer certainly withholds assignments that its host lacks.
    fn is_refusal(&mut self, turn: &Turn<'_>, to: NodeId, ack: &HeartbeatAck) -> bool {
        let asked = self.asked.entry(to).or_default();
        let has = asked.iter().find(|(nonce, _)| *nonce == ack.nonce).map(|(_, revision)| *revision);
        asked.retain(|(nonce, _)| nonce.process == ack.nonce.process && nonce.sequence > ack.nonce.sequence);
        let host = turn.node.state().and_then(|state| state.hosts.get(&to));
        let assigned =
            host.map(|host| host.assignments_revision).filter(|assigned| *assigned <= ack.revision);
        ack.assignments.is_none() && has.zip(assigned).is_some_and(|(has, assigned)| has < assigned)
    }
}
