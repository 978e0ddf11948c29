//! Voters and learners that do not catch up. A host can answer heartbeats although it cannot receive or store the log.

use std::collections::BTreeMap;

use super::voters::Candidate;
use crate::context::Context;
use crate::controller::consensus::Consensus;
use crate::effects::Event;
use crate::ids::NodeId;
use crate::time::{Duration, Time};

/// A replica that lacks committed entries is stalled if it has stored none for this time.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// After this time, the leader prefers other hosts to the replica.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Replicas {
    all: BTreeMap<NodeId, Replica>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Replica {
    /// The last entry that it has stored, and when the leader noticed that.
    matched: u64,
    advanced_at: Option<Time>,
    /// Since when it has been available, but of no use as a voter.
    unready_since: Option<Time>,
    /// How long it was in that state before it was last lost. A loss only pauses the wait.
    unready_before: Duration,
    is_stuck: bool,
}

checkpointed! {
    message!(Replicas { 2 all });
    message!(Replica { 1 matched, 2 advanced_at, 3 unready_since, 4 is_stuck, 5 unready_before });
}

impl Replica {
    fn unready_for(&self, now: Time) -> Duration {
        self.unready_before + self.unready_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

impl Replicas {
    /// Marks the candidates that are stalled or stuck, and warns once about each stuck one.
    pub(super) fn mark(
        &mut self,
        candidates: &mut [Candidate],
        consensus: &Consensus,
        ctx: &mut Context<'_>,
    ) {
        let (before, now) = (std::mem::take(&mut self.all), ctx.now.boot);
        for member in candidates.iter_mut().filter(|member| member.node != consensus.id()) {
            let Some(progress) = consensus.progress(member.node) else { continue };
            let old = before.get(&member.node).copied().unwrap_or_default();
            let advanced_at = if progress.matched > old.matched { Some(now) } else { old.advanced_at };
            member.stalled = progress.matched < consensus.commit()
                && advanced_at.is_none_or(|at| now.since(at) >= STALLED_AFTER);
            member.caught_up &= !member.stalled;

            let is_learner = consensus.log().membership().learners.contains(&member.node);
            let is_ready = member.can_commit() && (member.caught_up || !is_learner);
            let unready_since = (member.available && !is_ready).then(|| old.unready_since.unwrap_or(now));
            let waited = if is_ready { Duration::ZERO } else { old.unready_for(now) };
            let unready_before = if unready_since.is_some() { old.unready_before } else { waited };
            member.stuck = waited >= CATCH_UP_MAX;
            if member.stuck && !old.is_stuck {
                ctx.event(Event::ReplicaStuck { node: member.node, waited: CATCH_UP_MAX });
            }
            let (matched, is_stuck) = (progress.matched, member.stuck);
            let new = Replica { matched, advanced_at, unready_since, unready_before, is_stuck };
            self.all.insert(member.node, new);
        }
    }
}
