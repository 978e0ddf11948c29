//! Followers: one that is behind and answers a heartbeat gets entries or a snapshot at once.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Message};
use blixard_node::time::Time;

use super::transfers::Pace;
use super::{Finding, Rule, Turn};
use crate::backends::raft_types::{APPEND, APPEND_RESPONSE, HEARTBEAT_RESPONSE, type_of};

#[derive(Debug, Default)]
pub(super) struct Followers {
    term: u64,
    matched: BTreeMap<NodeId, u64>,
    /// The time of the last chunk for each host.
    chunks: BTreeMap<NodeId, Time>,
    paces: BTreeMap<NodeId, Pace>,
    answers: Vec<(Message, Credentials)>,
}

impl Rule for Followers {
    fn input(&mut self, _: Time, input: &Input) {
        let Input::Deliver(message, credentials) = input else { return };
        if let Body::SnapshotAck { index, offset, .. } = message.body {
            self.paces.entry(message.from).or_default().acknowledged(index, offset);
        }
        let Body::Raft(raft) = &message.body else { return };
        match type_of(message).filter(|_| raft.term == self.term) {
            Some(APPEND_RESPONSE) if !raft.reject => {
                let matched = self.matched.entry(message.from).or_default();
                *matched = raft.index.max(*matched);
            }
            Some(HEARTBEAT_RESPONSE) => self.answers.push((Message::clone(message), *credentials)),
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        if !turn.leads_on {
            *self = Self { term: turn.node.consensus().term, ..Self::default() };
        }
        let chunks = turn.sent.iter().filter(|sent| matches!(sent.message.body, Body::SnapshotChunk(_)));
        self.chunks.extend(chunks.map(|sent| (sent.to, turn.now)));
        let answers = std::mem::take(&mut self.answers);
        // The appends of a turn with a write have left already.
        if turn.written.is_some() || turn.has_applied() {
            return Ok(());
        }
        match answers.iter().find(|(message, by)| {
            turn.accepts(message, by)
                && turn.node.membership().contains(message.from)
                && self.waits(turn, message.from)
        }) {
            Some((message, _)) => {
                turn.wrong("timing", format!("sends nothing to host {}, which is behind", message.from.0))
            }
            None => Ok(()),
        }
    }
}

impl Followers {
    fn waits(&self, turn: &Turn<'_>, node: NodeId) -> bool {
        let repeat_max = self.paces.get(&node).copied().unwrap_or_default().repeat_max();
        self.matched.get(&node).is_none_or(|index| *index < turn.node.consensus().last_index)
            && self.chunks.get(&node).is_none_or(|sent| *sent + repeat_max < turn.now)
            && !turn.sent.iter().any(|sent| sent.to == node && type_of(&sent.message) == Some(APPEND))
    }
}
