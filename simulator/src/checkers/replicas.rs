//! Replicas: nodes that have applied the same entries know the same voters and learners.

use std::collections::BTreeMap;

use blixard_node::ids::{NodeId, Revision};
use blixard_node::state::hash::hash_of;
use blixard_node::stored::Membership;

use super::{Finding, LogView};

#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// The hash of the members after each entry, and the first node that had it.
    members: BTreeMap<u64, (u64, NodeId)>,
    /// The newest entry that any process of each node has applied.
    newest: BTreeMap<NodeId, Revision>,
}

impl Replicas {
    pub(super) fn newest(&self, node: NodeId) -> Revision {
        self.newest.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.newest.remove(&node);
    }

    /// `node` has applied entries, or restored a snapshot.
    pub(super) fn advanced(
        &mut self,
        node: NodeId,
        log: &LogView,
        members: &Membership,
    ) -> Result<(), Finding> {
        self.newest.insert(node, self.newest(node).max(Revision(log.applied)));
        let in_any_order = |nodes: &Vec<NodeId>| nodes.iter().map(hash_of).fold(0, u64::wrapping_add);
        let hash = hash_of(&[&members.voters, &members.voters_outgoing, &members.learners].map(in_any_order));
        let (expected, first) = *self.members.entry(log.applied).or_insert((hash, node));
        if hash == expected {
            return Ok(());
        }
        let message =
            format!("hosts {} and {} know different members after entry {}", first.0, node.0, log.applied);
        Err(Finding::new("replicas", message).nodes([first, node]).index(log.applied))
    }
}
