//! Chunks: a member that receives a snapshot acknowledges the chunk that it has asked for, also the last one.

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Message};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// A member keeps an incomplete snapshot for at least this time.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// A sender, and the index, the term and the offset in a snapshot.
type Place = (NodeId, u64, u64, u64);

#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// The place that the newest acknowledgement asks for, and its time.
    asked: Option<(Place, Time)>,
    arrived: Vec<(Message, Credentials)>,
}

impl Rule for Chunks {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, credentials) = input
            && matches!(message.body, Body::SnapshotChunk(_))
        {
            self.arrived.push((Message::clone(message), *credentials));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let arrived = std::mem::take(&mut self.arrived);
        if arrived.is_empty() {
            return Ok(());
        }
        let acknowledged = turn.sent.iter().rev().find_map(|sent| match sent.message.body {
            Body::SnapshotAck { index, term, offset } => Some((sent.to, index, term, offset)),
            _ => None,
        });
        let asked = std::mem::replace(&mut self.asked, acknowledged.map(|place| (place, turn.now)));
        let asked = asked.filter(|(_, at)| turn.now < *at + KEPT_FOR).map(|(place, _)| place);
        let [(message @ Message { from, body: Body::SnapshotChunk(chunk), .. }, by)] = &arrived[..] else {
            self.asked = None;
            return Ok(());
        };
        let (index, term) = (chunk.message.get_snapshot().get_metadata().index, chunk.message.term);
        let is_due = asked == Some((*from, index, term, chunk.offset))
            && turn.faulty.is_empty()
            && turn.node.consensus().term == term
            && is_member(turn, message, by);
        let end = (*from, index, term, chunk.offset.saturating_add(chunk.data.len() as u64));
        turn.first_wrong(
            "timing",
            &[(is_due && acknowledged < Some(end), "does not acknowledge the chunk that it has asked for")],
        )
    }
}

fn is_member(turn: &Turn<'_>, message: &Message, by: &Credentials) -> bool {
    let sender = (message.from, Some(message.incarnation), by.key);
    message.cluster == turn.node.identity().cluster
        && turn.node.members().iter().any(|member| (member.node, member.incarnation, member.key) == sender)
}
