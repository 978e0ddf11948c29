//! Outcomes: a leader that steps down says that the outcome of each uncommitted write is unknown.

use std::collections::BTreeSet;

use blixard_node::codec::decode_command;
use blixard_node::command::Action;
use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::error::RequestError;
use blixard_node::message::Body;
use blixard_node::request::Reply;
use blixard_node::stored::{EntryKind, LogEntry};

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The indexes of the writes that the leader has proposed and not applied.
    open: BTreeSet<u64>,
}

impl Rule for Outcomes {
    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let left = if turn.leads_on { 0 } else { std::mem::take(&mut self.open).len() };
        let log = turn.node.consensus();
        if log.is_leader {
            let appended = turn.written.iter().flat_map(|batch| &batch.append);
            let own = appended.filter(|entry| entry.term == log.term && entry.index > log.applied);
            self.open.extend(own.filter(|entry| is_write(entry)).map(|entry| entry.index));
            self.open.retain(|index| *index > log.applied);
        }
        // A leader that applies its own removal has applied other entries before.
        let may_be_removed = turn.events.iter().any(|event| matches!(event, Event::MembershipChanged { .. }));
        if left == 0 || may_be_removed || !turn.is_honest(turn.node.id()) || unknown(turn) >= left {
            return Ok(());
        }
        turn.wrong(
            "requests",
            format!("stepped down with {left} open writes, and called fewer outcomes unknown"),
        )
    }
}

fn is_write(entry: &LogEntry) -> bool {
    entry.kind == EntryKind::Command
        && !entry.data.is_empty()
        && decode_command(&entry.data).is_ok_and(|command| matches!(command.action, Action::Client { .. }))
}

fn unknown(turn: &Turn<'_>) -> usize {
    let forwarded = turn.sent.iter().filter_map(|sent| match &sent.message.body {
        Body::Forwarded { reply, .. } => Some(&**reply),
        _ => None,
    });
    let is_unknown = |reply: &&Reply| matches!(reply, Err(RequestError::Unknown { .. }));
    turn.replies.iter().map(|(_, reply)| reply).chain(forwarded).filter(is_unknown).count()
}
