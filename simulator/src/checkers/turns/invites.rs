//! Invites: a request to join carries the invite, with which its receiver could join instead. So an invited host asks
//! only nodes that its configuration or a member has named. Anybody can get into the results of discovery.

use std::collections::BTreeSet;

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::stored::Stored;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

#[derive(Debug)]
pub(super) struct Invites {
    named: BTreeSet<NodeId>,
}

impl Invites {
    /// The stored members were named to an earlier process. This rule has checked that when they were written.
    pub(super) fn new(stored: &Stored) -> Self {
        Self { named: stored.agent.members.iter().map(|member| member.node).collect() }
    }
}

impl Rule for Invites {
    fn input(&mut self, _: Time, input: &Input) {
        let Input::Deliver(message, _) = input else { return };
        let (members, leader) = match &message.body {
            Body::NotLeader { leader, members } => (members, *leader),
            Body::Joined { members } => (members, None),
            _ => return,
        };
        self.named.extend(members.iter().map(|member| member.node).chain(leader));
    }

    fn turn(&mut self, turn: &Turn<'_>, NodeConfig { host, peers, .. }: &NodeConfig) -> Result<(), Finding> {
        let is_named = |node| self.named.contains(&node) || peers.iter().any(|peer| peer.node == node);
        let mut requests = turn.sent.iter().filter(|sent| sent.message.cluster.0 == 0);
        let leaks = requests.any(|sent| matches!(sent.message.body, Body::Join(_)) && !is_named(sent.to))
            && host.key().is_some()
            && peers.iter().any(|peer| peer.key.is_some());
        let record = turn.written.and_then(|written| written.agent.as_ref());
        let stores_stranger = turn.node.identity().cluster.0 == 0
            && record.is_some_and(|record| record.members.iter().any(|member| !is_named(member.node)));
        turn.first_wrong(
            "access",
            &[
                (leaks, "shows its invite to a host that no member has named"),
                (stores_stranger, "has not joined, and stores a host that no member has named"),
            ],
        )
    }
}
