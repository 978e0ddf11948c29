//! The view that checkers have of a node.

use blixard_node::Node;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::state::State;
use blixard_node::stored::Membership;

/// The consensus state of a node. All numbers but the term are log indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogView {
    /// Its term.
    pub term: u64,
    /// Whether it leads that term.
    pub is_leader: bool,
    /// The commit index.
    pub commit: u64,
    /// The last applied entry.
    pub applied: u64,
    /// The first entry in the log.
    pub first_index: u64,
    /// The last entry in the log.
    pub last_index: u64,
}

/// A node, or a fake one in tests.
pub trait NodeView {
    /// Its ID.
    fn id(&self) -> NodeId;
    /// Its consensus state. None for a worker.
    fn log(&self) -> Option<LogView>;
    /// The term of an entry in its log.
    fn log_term(&self, index: u64) -> Option<u64>;
    /// The content of an entry in its log.
    fn log_data(&self, index: u64) -> Option<&[u8]>;
    /// Its replica of the cluster state. None for a worker that never had one.
    fn state(&self) -> Option<&State>;
    /// Whether `node` should have a replica, as far as this node knows. A demoted node keeps its old one.
    fn replicates_to(&self, node: NodeId) -> bool;
    /// The voters and learners, as far as this node knows.
    fn membership(&self) -> &Membership;
    /// Its feature level.
    fn level(&self) -> Level;
    /// Whether its agent has had a lease since the process opened its disk.
    fn has_lease(&self) -> bool;
}

impl NodeView for Node {
    fn id(&self) -> NodeId {
        Self::id(self)
    }

    fn log(&self) -> Option<LogView> {
        self.state()?;
        let view = self.consensus();
        Some(LogView {
            term: view.term,
            is_leader: view.is_leader,
            commit: view.commit,
            applied: view.applied,
            first_index: view.first_index,
            last_index: view.last_index,
        })
    }

    fn log_term(&self, index: u64) -> Option<u64> {
        self.log_term(index)
    }

    fn log_data(&self, index: u64) -> Option<&[u8]> {
        self.log_data(index)
    }

    fn state(&self) -> Option<&State> {
        self.state()
    }

    fn replicates_to(&self, node: NodeId) -> bool {
        let members = self.membership();
        [&members.voters, &members.voters_outgoing, &members.learners, &members.learners_next]
            .iter()
            .any(|half| half.contains(&node))
    }

    fn membership(&self) -> &Membership {
        self.membership()
    }

    fn level(&self) -> Level {
        Self::level(self)
    }

    fn has_lease(&self) -> bool {
        self.lease_end().is_some()
    }
}
