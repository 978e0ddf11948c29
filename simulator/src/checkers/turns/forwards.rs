//! Forwarded requests: a new leader accepts none before it has applied an entry of its term.
//!
//! Until then, it cannot know whether an earlier leader has removed the sender.

use std::collections::BTreeSet;

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Forwards {
    /// The sender and the ticket of each request of this turn.
    arrived: BTreeSet<(NodeId, u64)>,
    /// The requests whose newest copy arrived before this leader was up to date.
    early: BTreeSet<(NodeId, u64)>,
}

impl Rule for Forwards {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, _) = input
            && let Body::Forward { ticket, .. } = message.body
        {
            self.arrived.insert((message.from, ticket));
            self.early.remove(&(message.from, ticket));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let arrived = std::mem::take(&mut self.arrived);
        if !turn.leads_on {
            self.early.clear();
        } else if !turn.is_up_to_date() {
            self.early.extend(arrived);
        }
        let has_accepted = turn.sent.iter().any(|sent| {
            matches!(&sent.message.body, Body::Forwarded { ticket, reply }
                if reply.is_ok() && self.early.contains(&(sent.to, *ticket)))
        });
        turn.first_wrong("access", &[(has_accepted, "accepted a forwarded request before it was up to date")])
    }
}
