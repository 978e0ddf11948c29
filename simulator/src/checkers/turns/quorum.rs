//! Quorum: a leader commits, answers a read and grants a lease only after a majority has answered.
//!
//! Otherwise a mistake shows only if another leader exists at that moment.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::message::{Body, Nonce};
use blixard_node::request::{Consistency, Request};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};
use crate::backends::raft_types::{APPEND_RESPONSE, HEARTBEAT, HEARTBEAT_RESPONSE, type_of};

#[derive(Debug, Default)]
pub(super) struct Quorum {
    /// The number of the current turn.
    turns: u64,
    term: u64,
    commit: u64,
    /// The highest index that each follower has acknowledged.
    matched: BTreeMap<NodeId, u64>,
    /// The newest context of a Raft heartbeat, and the turn that sent it first.
    context: (Vec<u8>, u64),
    /// For each follower: that turn, of the newest context that it has returned.
    confirmed: BTreeMap<NodeId, u64>,
    arrived: Vec<Question>,
    /// The turn in which each question arrived first.
    asked: BTreeMap<Question, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Read(Ticket),
    Forwarded(NodeId, u64),
    Lease(NodeId, Nonce),
}

impl Rule for Quorum {
    fn input(&mut self, _: Time, input: &Input) {
        self.arrived.extend(question(input));
        let Input::Deliver(message, _) = input else { return };
        let Body::Raft(raft) = &message.body else { return };
        match type_of(message).filter(|_| raft.term == self.term) {
            Some(APPEND_RESPONSE) if !raft.reject => {
                let matched = self.matched.entry(message.from).or_default();
                *matched = raft.index.max(*matched);
            }
            Some(HEARTBEAT_RESPONSE)
                if !raft.context.is_empty() && raft.context[..] == self.context.0[..] =>
            {
                self.confirmed.insert(message.from, self.context.1);
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let (log, arrived) = (turn.node.consensus(), std::mem::take(&mut self.arrived));
        if !turn.leads_on {
            *self = Self { term: log.term, commit: log.commit, ..Self::default() };
        }
        if !log.is_leader {
            return Ok(());
        }
        self.turns += 1;
        // Before the election, the node may have forwarded a read of this turn.
        for question in
            arrived.into_iter().filter(|question| turn.leads_on || !matches!(question, Question::Read(_)))
        {
            self.asked.entry(question).or_insert(self.turns);
        }
        if let Some((_, context)) =
            turn.sent_raft(HEARTBEAT).filter(|(_, context)| !context.is_empty()).last()
            && *context != self.context.0[..]
        {
            self.context = (context.to_vec(), self.turns);
        }
        let has_committed = std::mem::replace(&mut self.commit, log.commit) < log.commit;
        let has_entry = |node: &NodeId| self.matched.get(node).is_some_and(|index| *index >= log.commit);
        let is_early = |asked: &u64| {
            lacks_majority(turn, |node| self.confirmed.get(node).is_some_and(|sent| sent >= asked))
        };
        let rules = [
            (
                has_committed && turn.node.log_term(log.commit) != Some(log.term),
                "committed up to an entry of an earlier term",
            ),
            (
                has_committed && lacks_majority(turn, has_entry),
                "committed an entry that no majority has acknowledged",
            ),
            (
                answered(turn).filter_map(|question| self.asked.get(&question)).any(is_early),
                "answered a read or a heartbeat, but no majority has confirmed it as the leader since that arrived",
            ),
        ];
        turn.first_wrong("decisions", &rules)
    }
}

fn question(input: &Input) -> Option<Question> {
    let is_read =
        |request: &Request| matches!(request, Request::Read { consistency: Consistency::Linearizable, .. });
    match input {
        Input::Request { ticket, request, .. } if is_read(request) => Some(Question::Read(*ticket)),
        Input::Deliver(message, _) => match &message.body {
            Body::Forward { ticket, request, .. } if is_read(request) => {
                Some(Question::Forwarded(message.from, *ticket))
            }
            Body::Heartbeat(heartbeat) => Some(Question::Lease(message.from, heartbeat.nonce)),
            _ => None,
        },
        _ => None,
    }
}

/// The questions that got a result in this turn.
fn answered<'a>(turn: &'a Turn<'_>) -> impl Iterator<Item = Question> + 'a {
    let own =
        turn.replies.iter().filter(|(_, reply)| reply.is_ok()).map(|(ticket, _)| Question::Read(*ticket));
    let others = turn.sent.iter().filter(|sent| turn.is_honest(sent.to));
    own.chain(others.filter_map(|sent| match &sent.message.body {
        Body::Forwarded { ticket, reply } if reply.is_ok() => Some(Question::Forwarded(sent.to, *ticket)),
        Body::HeartbeatAck(ack) if ack.ttl > Duration::ZERO => Some(Question::Lease(sent.to, ack.nonce)),
        _ => None,
    }))
}

/// False in a turn that changes the members, because either set may have decided.
fn lacks_majority(turn: &Turn<'_>, agrees: impl Fn(&NodeId) -> bool) -> bool {
    let (members, me) = (turn.node.membership(), turn.node.id());
    let lacks = |half: &Vec<NodeId>| {
        !half.is_empty() && 2 * half.iter().filter(|node| **node == me || agrees(node)).count() <= half.len()
    };
    !turn.events.iter().any(|event| matches!(event, Event::MembershipChanged { .. }))
        && (lacks(&members.voters) || lacks(&members.voters_outgoing))
}
