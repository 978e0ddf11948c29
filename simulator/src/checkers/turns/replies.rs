//! Replies: a request waits only while there is a reason, and no more of them wait than the limits allow.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::request::Request;
use blixard_node::stored::Stored;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

/// The most backups that wait at one member.
const BACKUPS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Replies {
    open: BTreeMap<Ticket, Open>,
    /// The leader after the last turn, with its term.
    leader: Option<(NodeId, u64)>,
    /// The host was in the Raft group before this turn.
    had_replica: bool,
}

#[derive(Debug)]
struct Open {
    since: Time,
    is_backup: bool,
    /// It has arrived in this turn.
    is_new: bool,
    /// The leader that has got it, if that is certain.
    leader: Option<NodeId>,
}

impl Rule for Replies {
    fn input(&mut self, now: Time, input: &Input) {
        if let Input::Request { ticket, request, .. } = input {
            let is_backup = matches!(**request, Request::Backup { .. });
            self.open.insert(*ticket, Open { since: now, is_backup, is_new: true, leader: None });
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        self.answered(turn, config)?;
        let log = turn.node.consensus();
        let known = log.leader.map(|leader| (leader, log.term));
        let leader = log.leader.filter(|_| self.leader == known);
        self.leader = known;
        for open in self.open.values_mut() {
            if std::mem::take(&mut open.is_new) {
                open.leader = leader;
            }
            if let Some(problem) =
                open.is_late(turn, leader, config).filter(|_| open.is_backup || !log.is_leader)
            {
                return turn.wrong("timing", problem);
            }
        }
        let backups = self.open.values().filter(|open| open.is_backup).count();
        let max = config.limits.forwards_max + if log.is_leader { 2 * config.limits.requests_max } else { 0 };
        if backups > BACKUPS_MAX || self.open.len() - backups > max {
            return turn.wrong("bounded-queues", format!("lets {} requests wait", self.open.len()));
        }
        Ok(())
    }
}

impl Replies {
    /// A process begins with the members of its snapshot. It applies its log at the end of its first turn.
    pub(super) fn new(stored: &Stored, config: &NodeConfig) -> Self {
        let had_replica =
            stored.snapshot.as_ref().is_some_and(|snapshot| snapshot.membership.contains(config.id));
        Self { open: BTreeMap::new(), leader: None, had_replica }
    }

    /// Checks the answers that the process has given by itself, at once.
    fn answered(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        let has_replica = turn.node.membership().contains(config.id);
        let is_worker = !std::mem::replace(&mut self.had_replica, has_replica) && !has_replica;
        let has_room = self.open.len() <= config.limits.forwards_max;
        for (ticket, reply) in turn.replies {
            if !self.open.remove(ticket).is_some_and(|open| open.is_new && is_worker) {
                continue;
            }
            match reply {
                Ok(_) => return turn.wrong("requests", "answered from a replica that no leader updates"),
                Err(RequestError::Overloaded { .. }) if has_room => {
                    return turn.wrong("requests", "refused a request, although its queue had room");
                }
                Err(_) => {}
            }
        }
        Ok(())
    }
}

impl Open {
    fn is_late(&self, turn: &Turn<'_>, leader: Option<NodeId>, config: &NodeConfig) -> Option<&'static str> {
        if self.is_backup {
            return turn.written.is_none().then_some("lets a backup wait, but writes no snapshot");
        }
        if turn.now.since(self.since) > config.limits.forward_timeout {
            return Some("lets a forwarded request wait beyond its timeout");
        }
        if turn.sleeps_past(self.since + config.limits.forward_timeout) {
            return Some("sleeps beyond the timeout of a forwarded request");
        }
        let is_replaced = self.leader.zip(leader).is_some_and(|(old, new)| old != new);
        is_replaced.then_some("lets a request wait for a leader that was replaced")
    }
}
