//! Invites: a request to join carries the invite, with which its receiver could join instead. So an invited host asks
//! only nodes that its configuration or a member has named. Anybody can get into the results of discovery.

use std::collections::BTreeSet;

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Invites {
    named: BTreeSet<NodeId>,
}

impl Rule for Invites {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, _) = input
            && let Body::NotLeader { leader, members } = &message.body
        {
            self.named.extend(members.iter().map(|member| member.node).chain(*leader));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, NodeConfig { host, peers, .. }: &NodeConfig) -> Result<(), Finding> {
        let is_named = |node| self.named.contains(&node) || peers.iter().any(|peer| peer.node == node);
        let mut requests = turn.sent.iter().filter(|sent| sent.message.cluster.0 == 0);
        let leaks = requests.any(|sent| matches!(sent.message.body, Body::Join(_)) && !is_named(sent.to))
            && host.key().is_some()
            && peers.iter().any(|peer| peer.key.is_some());
        turn.first_wrong("access", &[(leaks, "shows its invite to a host that no member has named")])
    }
}
