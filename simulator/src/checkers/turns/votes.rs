//! Votes: each says for how long its voter has not followed a leader, and never too long. The new leader marks no host
//! lost before the leases of that time have ended.
//!
//! Otherwise a VM could run twice, but only after a rare partition. These rules see the mistake in any election.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn, lost_after};
use crate::backends::raft_types::{HEARTBEAT_RESPONSE, REQUEST_VOTE, VOTE, type_of};

#[derive(Debug)]
pub(super) struct Votes {
    /// The node has followed a leader, led or started no earlier than this.
    followed: Time,
    /// The term of its request for votes, and the number of other voters that it needs.
    asked: Option<(u64, usize)>,
    /// For each term and voter: the time at which the voter last followed a leader.
    votes: BTreeMap<(u64, NodeId), Time>,
}

fn age(context: &[u8]) -> u64 {
    context.try_into().map_or(0, u64::from_le_bytes)
}

impl Rule for Votes {
    fn input(&mut self, now: Time, input: &Input) {
        if let Input::Deliver(message, _) = input
            && let Body::Raft(raft) = &message.body
            && type_of(message) == Some(VOTE)
            && !raft.reject
        {
            let at = Time(now.0.saturating_sub(age(&raft.context)));
            self.votes.entry((raft.term, message.from)).and_modify(|old| *old = at.min(*old)).or_insert(at);
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        if turn.sent_raft(VOTE).any(|(_, context)| age(context) > turn.now.since(self.followed).0) {
            return turn.wrong("leases", "has followed a leader more recently than its vote says");
        }
        if turn.leads_on || turn.sent_raft(HEARTBEAT_RESPONSE).next().is_some() {
            self.followed = turn.now;
        }
        let (log, members) = (turn.node.consensus(), turn.node.membership());
        if let Some((term, _)) = turn.sent_raft(REQUEST_VOTE).last() {
            self.asked = members.voters_outgoing.is_empty().then_some((term, members.voters.len() / 2));
        }
        if turn
            .events
            .iter()
            .any(|event| matches!(event, Event::MembershipChanged { .. } | Event::Restored { .. }))
        {
            self.asked = None;
        }
        self.votes.retain(|(term, _), _| *term >= log.term);
        let won = self.asked.take_if(|(term, _)| log.is_leader && *term == log.term);
        won.map_or(Ok(()), |(term, needed)| self.waits_for_earlier_leases(turn, term, needed))
    }
}

impl Votes {
    pub(super) fn new(now: Time) -> Self {
        Self { followed: now, asked: None, votes: BTreeMap::new() }
    }

    /// The leader may have dropped votes, so only the `needed` earliest times are certain.
    fn waits_for_earlier_leases(&self, turn: &Turn<'_>, term: u64, needed: usize) -> Result<(), Finding> {
        let mut times: Vec<Time> =
            self.votes.iter().filter(|((of, _), _)| *of == term).map(|(_, at)| *at).collect();
        times.sort_unstable();
        let since = times.into_iter().take(needed).fold(self.followed, Time::max);
        let Some((figures, state)) = turn.node.figures(turn.now).cluster_state.zip(turn.node.state()) else {
            return Ok(());
        };
        let end = since + lost_after(&state.settings);
        match figures
            .view
            .members
            .iter()
            .find(|member| member.lost_in.is_some_and(|left| turn.now + left < end))
        {
            Some(member) => turn.wrong(
                "leases",
                format!("would mark host {} lost while an earlier lease may last", member.node.0),
            ),
            None => Ok(()),
        }
    }
}
