//! Learners that do not catch up. A host can send heartbeats although it cannot receive or store the log.

use std::collections::BTreeMap;

use super::voters::Candidate;
use crate::ids::NodeId;
use crate::time::{Duration, Time};

/// After this time, the leader tries another host beside the learner.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Learners {
    /// Since when each learner has not been ready to vote.
    unready: BTreeMap<NodeId, Time>,
}

checkpointed! {
    message!(Learners { 1 unready });
}

impl Learners {
    /// Marks the candidates that have been learners for too long.
    pub(super) fn mark_stuck(&mut self, candidates: &mut [Candidate], learners: &[NodeId], now: Time) {
        let before = std::mem::take(&mut self.unready);
        let is_ready = |member: &Candidate| member.caught_up && member.reachable;
        for member in candidates.iter_mut().filter(|it| learners.contains(&it.node) && !is_ready(it)) {
            let since = before.get(&member.node).copied().unwrap_or(now);
            member.stuck = now.since(since) >= CATCH_UP_MAX;
            self.unready.insert(member.node, since);
        }
    }
}
