//! The member directory of a node: that of its replica, or the one that a leader has given to its agent.

use super::Node;
use crate::ids::NodeId;
use crate::member::Member;

impl Node {
    /// The member directory as the node knows it, voters first.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        match self.controller.state().filter(|_| !self.is_served_as_worker()) {
            Some(state) if self.is_former_voter() => {
                let mut members = self.agent.members().to_vec();
                let is_missing = |old: &Member| self.agent.members().iter().all(|new| new.node != old.node);
                members.extend(state.directory(&[]).into_iter().filter(is_missing));
                members
            }
            Some(state) => state.directory(self.controller.voters()),
            None => self.agent.members().to_vec(),
        }
    }

    /// The directory for the network after a redirect to `leader`, if the replica may hide that leader's address.
    /// A voter that was demoted while it was away does not know that its replica is outdated.
    ///
    /// The daemon admits all hosts of this directory, so it has none that either source knows to be removed.
    pub(super) fn members_to_reach(&self, leader: NodeId) -> Option<Vec<Member>> {
        let state = self.state()?;
        let is_unknown = !state.hosts.contains_key(&leader) && !state.removed.contains(&leader);
        let members = self.agent.members().iter().filter(|member| !state.removed.contains(&member.node));
        (is_unknown || state.revision < self.assignments_revision()).then(|| members.cloned().collect())
    }

    /// Whether the node has a replica that no leader updates. Its addresses may be outdated.
    pub(super) fn is_former_voter(&self) -> bool {
        self.state().is_some() && !self.membership().contains(self.id())
    }
}
