//! Elections: a node does not disturb a leader that works. It gives the leader up only after a timeout or the end of
//! its connection, and asks for pre-votes before it raises its term.

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};
use crate::backends::raft_types::{HEARTBEAT_RESPONSE, PRE_VOTE, REQUEST_VOTE, TIMEOUT_NOW, type_of};

#[derive(Debug, Default)]
pub(super) struct Elections {
    /// The last leader whose heartbeat the node has answered, with the term and the time.
    followed: Option<(NodeId, u64, Time)>,
    /// This turn has a pre-vote, or a leader's request to take over.
    is_encouraged: bool,
}

impl Rule for Elections {
    fn input(&mut self, _: Time, input: &Input) {
        match input {
            Input::Deliver(message, _) => {
                self.is_encouraged |= matches!(type_of(message), Some(PRE_VOTE | TIMEOUT_NOW));
            }
            Input::Disconnected { node } => {
                self.followed = self.followed.filter(|(leader, ..)| leader != node);
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, NodeConfig { raft, id, .. }: &NodeConfig) -> Result<(), Finding> {
        let sent =
            |kind| turn.sent.iter().find(|sent| type_of(&sent.message) == Some(kind)).map(|sent| sent.to);
        if !std::mem::take(&mut self.is_encouraged) && sent(REQUEST_VOTE).is_some() {
            return turn.wrong("timing", "began an election without pre-votes");
        }
        let log = turn.node.consensus();
        if let Some(leader) = sent(HEARTBEAT_RESPONSE).filter(|to| log.leader == Some(*to)) {
            self.followed = Some((leader, log.term, turn.now));
        }
        let Some((leader, term, since)) = self.followed.take_if(|_| log.leader.is_none()) else {
            return Ok(());
        };
        let silence = turn.now.since(since);
        let is_early = silence < Duration(raft.tick.0 * (raft.election_ticks - 1));
        if is_early && term == log.term && turn.node.membership().voters.contains(id) {
            return turn
                .wrong("timing", format!("gave up its leader, host {}, after only {silence}", leader.0));
        }
        Ok(())
    }
}
