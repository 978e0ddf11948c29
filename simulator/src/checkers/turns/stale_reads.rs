//! Stale reads: a host does not answer from a replica that it knows to be left behind.
//!
//! Without a leader, an answer may have any age. But a host that gets leases can ask the leader instead.

use std::collections::BTreeSet;

use blixard_node::config::NodeConfig;
use blixard_node::ids::{Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::request::{Consistency, Request};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// How long a host certainly remembers the leader that has renewed its lease.
const RECENT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct StaleReads {
    /// The stale reads of this turn.
    asked: BTreeSet<Ticket>,
    /// A message of this turn may have come from a leader that updates the replica.
    has_raft_message: bool,
    lease_end: Option<Time>,
    renewed: Time,
    /// The revision of the assignments, if the replica was older after the last turn, and had no leader.
    behind: Option<Revision>,
}

impl Rule for StaleReads {
    fn input(&mut self, _: Time, input: &Input) {
        match input {
            Input::Request { ticket, request, .. } => {
                let is_stale = matches!(**request, Request::Read { consistency: Consistency::Stale, .. });
                self.asked.extend(is_stale.then_some(*ticket));
            }
            Input::Deliver(message, _) => {
                self.has_raft_message |= matches!(message.body, Body::Raft(_) | Body::SnapshotChunk(_));
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn @ Turn { now, node, .. }: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let asked = std::mem::take(&mut self.asked);
        let is_served = self.lease_end.is_some() && now.since(self.renewed) <= RECENT;
        let is_alone = !std::mem::take(&mut self.has_raft_message);
        let known = node.assignments_revision();
        let is_behind =
            node.consensus().leader.is_none() && node.state().is_some_and(|state| state.revision < known);
        let behind = std::mem::replace(&mut self.behind, is_behind.then_some(known));
        if std::mem::replace(&mut self.lease_end, node.lease_end()) < node.lease_end() {
            self.renewed = *now;
        }
        let has_answered = turn.replies.iter().any(|(ticket, reply)| asked.contains(ticket) && reply.is_ok());
        match behind.filter(|_| is_behind && is_served && is_alone && has_answered) {
            Some(Revision(known)) => turn.wrong(
                "requests",
                format!("answered from an older replica, although a leader serves it with revision {known}"),
            ),
            None => Ok(()),
        }
    }
}
