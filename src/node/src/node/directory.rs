//! The member directory of a node: that of its replica, or the one that a leader has given to its agent.
//!
//! The daemon admits all hosts of the directory. So it has none that the node knows to be removed.

use std::collections::BTreeMap;

use super::Node;
use crate::effects::Effects;
use crate::ids::{NodeId, Revision};
use crate::member::Member;
use crate::state::State;

impl Node {
    /// The member directory as the node knows it, voters first.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let mut members = self.agent.members().to_vec();
        match self.state().filter(|_| !self.is_served_as_worker() && !self.is_replica_outdated()) {
            Some(state) if self.is_former_voter() => {
                let is_missing = |old: &Member| self.agent.members().iter().all(|new| new.node != old.node);
                members.extend(state.directory(&[]).into_iter().filter(is_missing));
            }
            Some(state) => return state.directory(self.controller.voters()),
            None => {}
        }
        members.retain(|member| !self.is_removed(member.node));
        members
    }

    /// Chooses the directory for the network after a redirect.
    pub(super) fn redirected(&self, leader: Option<NodeId>, out: &mut Effects) {
        if let Some(members) = leader.and_then(|leader| self.members_to_reach(leader)) {
            out.directory = Some(members);
        }
        // The agent's directory may have older addresses. Those of unconfirmed members are from redirects.
        if let (Some(named), Some(state)) = (&mut out.directory, self.newer_replica()) {
            let mut newer: BTreeMap<_, _> =
                state.directory(&[]).into_iter().map(|member| (member.node, member)).collect();
            for member in named.iter_mut().filter(|member| !self.agent.is_unconfirmed(member.node)) {
                if let Some(newer) = newer.remove(&member.node) {
                    *member = newer;
                }
            }
        }
    }

    /// The replica, if it is known to be newer than the agent's directory.
    fn newer_replica(&self) -> Option<&State> {
        // Older versions store no revision.
        let told = Some(self.agent.members_revision()).filter(|told| *told > Revision(0))?;
        self.state().filter(|state| state.revision > told.max(self.assignments_revision()))
    }

    /// The directory for the network after a redirect to `leader`, if the replica may hide that leader's address.
    /// A voter that was demoted while it was away does not know that its replica is outdated.
    fn members_to_reach(&self, leader: NodeId) -> Option<Vec<Member>> {
        let state = self.state()?;
        let is_unknown = !state.hosts.contains_key(&leader) && !state.removed.contains(&leader);
        (is_unknown || state.revision < self.assignments_revision()).then(|| self.agent.members().to_vec())
    }

    /// Corrects the directory that a turn gives to the network. The replica and the agent each give their own.
    pub(super) fn correct_directory(&self, is_first_turn: bool, out: &mut Effects) {
        if (is_first_turn && self.is_former_voter())
            || (out.directory.is_some() && self.is_replica_outdated())
        {
            out.directory = Some(self.members());
        }
        if let Some(members) = &mut out.directory {
            members.retain(|member| !self.is_removed(member.node));
        }
    }

    /// Whether the members have changed since the end of the replica, and no leader updates it.
    pub(super) fn is_replica_outdated(&self) -> bool {
        self.state().is_some_and(|state| state.revision < self.agent.members_revision())
            && self.controller.leader().is_none()
    }

    /// Whether a leader serves the agent from a newer state, and does not update the replica.
    pub(super) fn is_replica_left_behind(&self) -> bool {
        self.is_served_as_worker()
            && self.state().is_some_and(|state| state.revision < self.assignments_revision())
    }

    /// Whether the replica says that a host was removed. That stays true, however old the replica is.
    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        self.state().is_some_and(|state| state.removed.contains(&node))
    }

    /// Whether the node has a replica that no leader updates. Its addresses may be outdated.
    fn is_former_voter(&self) -> bool {
        self.state().is_some() && !self.membership().contains(self.id())
    }
}
