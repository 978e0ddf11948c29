//! Stalled replicas: a leader warns about a voter or learner that stores no entries, and does not wait for it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::effects::Event;
use blixard_node::ids::NodeId;
use blixard_node::state::State;
use blixard_node::stored::Membership;
use blixard_node::time::{Duration, Time};

use super::{Finding, Turn};

/// The time in which a leader notices that a replica stores no entries, and in which it acts.
const NOTICE_MAX: Duration = Duration::from_secs(4);
const WAIT_MAX: Duration = Duration::from_secs(64);
/// A learner that lacks at most so many entries has certainly caught up.
const LAG_MAX: u64 = 16;
/// After a longer time without a turn, the leader may have noticed nothing yet.
const GAP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Stalled {
    last_turn: Time,
    /// For each available replica that lacks committed entries: its last entry, and since when.
    behind: BTreeMap<NodeId, (u64, Time)>,
    warned: BTreeSet<NodeId>,
    /// The members, the number of stalled learners, and since when a learner could replace one of the voters.
    /// The leader may wait for each further stalled learner.
    replaceable: Option<(Membership, usize, Time)>,
}

impl Stalled {
    /// Whether the leader must know that this replica stores no entries.
    pub(super) fn is_known(&self, node: NodeId, now: Time) -> bool {
        self.behind.get(&node).is_some_and(|(_, since)| now.since(*since) > NOTICE_MAX)
    }

    /// `stored` is the last entry that a replica has acknowledged to this leader.
    pub(super) fn turn(
        &mut self,
        turn: &Turn<'_>,
        state: &State,
        stored: impl Fn(NodeId) -> u64,
    ) -> Result<(), Finding> {
        if turn.now.since(std::mem::replace(&mut self.last_turn, turn.now)) > GAP_MAX {
            (self.behind, self.replaceable) = (BTreeMap::new(), None);
        }
        for event in turn.events {
            if let Event::ReplicaStuck { node, .. } = event {
                self.warned.insert(*node);
                self.replaceable = None;
            }
        }
        let (group, commit) = (turn.node.membership(), turn.node.consensus().commit);
        let is_available = |node: &NodeId| state.hosts.get(node).is_some_and(|host| !host.lost);
        self.behind
            .retain(|node, (last, _)| *last == stored(*node) && group.contains(*node) && is_available(node));
        if !turn.is_idle() {
            return Ok(());
        }
        for node in group.voters.iter().chain(&group.learners).filter(|node| **node != turn.node.id()) {
            if stored(*node) < commit && is_available(node) {
                let (_, since) = self.behind.entry(*node).or_insert((stored(*node), turn.now));
                if turn.now.since(*since) > WAIT_MAX && !self.warned.contains(node) {
                    return turn.wrong("status", format!("does not warn about the stuck host {}", node.0));
                }
            }
        }
        self.replacement(turn, state, |node| stored(node) + LAG_MAX >= commit)
    }

    /// Checks that a working learner replaces a voter that does not work, whatever the other learners do.
    fn replacement(
        &mut self,
        turn: &Turn<'_>,
        state: &State,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Result<(), Finding> {
        let (group, keyring) = (turn.node.membership(), &state.keyring);
        let works = |node: &&NodeId| {
            let has_key = keyring.newest == 0 || keyring.copies.iter().any(|copy| copy.reader.node == **node);
            let stays = state.hosts.get(node).is_some_and(|host| !host.lost && !host.leaving);
            has_key && stays && turn.is_honest(**node) && !self.is_known(**node, turn.now)
        };
        let is_lost = |node: &NodeId| state.hosts.get(node).is_some_and(|host| host.lost);
        let is_useless = |node: &NodeId| is_lost(node) || self.is_known(*node, turn.now);
        let learner = group.learners.iter().find(|node| works(node) && is_near(**node)).filter(|_| {
            group.voters.iter().any(is_useless) && group.voters.iter().all(|it| works(&it) || is_useless(it))
        });
        let stalled = group.learners.iter().filter(|node| self.is_known(**node, turn.now)).count();
        self.replaceable
            .take_if(|(known, count, _)| learner.is_none() || known != group || *count != stalled);
        let Some(learner) = learner else { return Ok(()) };
        let (.., since) = self.replaceable.get_or_insert_with(|| (group.clone(), stalled, turn.now));
        if turn.now.since(*since) > WAIT_MAX {
            return turn.wrong("timing", format!("does not let the learner {} replace a voter", learner.0));
        }
        Ok(())
    }
}
