//! Strangers who repeat a member's message under its ID, but without its key.
//!
//! Each forgery contains a mark that no member sends. The mark must never show in the cluster.

use blixard_node::Node;
use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::level::Level;
use blixard_node::member::{Member, Peer};
use blixard_node::message::{Body, Message};

use super::Cluster;
use crate::engine::Simulation;
use crate::scenario::RareEvent;

const KEY: Key = Key([0xf0; 32]);

/// A number that is possible as a term, a ticket, a process and a revision.
const MARK: u64 = 0x000f_0f0f_0f0f_0f0f;

impl Simulation<'_, Cluster> {
    /// Sometimes lets a forged copy arrive before a message, if the receiver knows the sender's key.
    pub(super) fn maybe_forge(&mut self, number: usize, message: &Message) {
        if !self.rare_events.fires(RareEvent::NetForged, number) {
            return;
        }
        let credentials = Credentials { key: Some(KEY), invited_by: self.key(number) };
        if let Some(process) = &mut self.hosts[number].process
            && knows_key(process.node(), message)
            && let Some(body) = marked(message.body.clone())
        {
            process.network().forged(Peer { node: message.from, incarnation: message.incarnation }, KEY);
            // With the member's incarnation, the answer would go to the member.
            let is_member = |member: &Member| member.incarnation == Some(message.incarnation);
            let keeps_incarnation = !matches!(&body, Body::Join(spec) if spec.level() < Level::KEYS)
                && process.node().members().iter().any(is_member)
                && self.now.get().is_multiple_of(2);
            let is_marked = matches!(body, Body::Join(_)) && !keeps_incarnation;
            let incarnation = if is_marked { Incarnation(MARK) } else { message.incarnation };
            process.push(Input::Deliver(Box::new(Message { body, incarnation, ..*message }), credentials));
        }
    }

    pub(super) fn check_for_forgery(&mut self, to: NodeId, message: &Message) {
        // A faulty member may have announced another key itself.
        let is_refused = matches!(&message.body, Body::Refused { reason, .. } if reason.contains("with another key"))
            && !self.system.faulty_members.include(to);
        if is_refused || is_result_of_forgery(&message.body) {
            self.fail("access", format!("host {} has acted on a message with a wrong key", message.from.0));
        }
    }
}

fn knows_key(node: &Node, message: &Message) -> bool {
    let is_listed =
        || node.members().iter().any(|member| member.node == message.from && member.key.is_some());
    node.level() >= Level::KEYS
        && node.state().map_or_else(is_listed, |state| {
            state.level >= Level::KEYS
                && state.hosts.get(&message.from).is_some_and(|host| host.spec.key().is_some())
        })
}

fn marked(mut body: Body) -> Option<Body> {
    match &mut body {
        Body::Raft(raft) => raft.term = MARK,
        Body::Forward { ticket, .. } => *ticket = MARK,
        Body::Heartbeat(heartbeat) if heartbeat.level >= Level::KEYS => heartbeat.nonce.process = MARK,
        Body::HeartbeatAck(ack) => (ack.revision.0, ack.assignments) = (MARK, Some(Vec::new())),
        Body::Join(spec) => **spec = spec.clone().with_key(Some(KEY)),
        _ => return None,
    }
    Some(body)
}

fn is_result_of_forgery(body: &Body) -> bool {
    match body {
        Body::Raft(raft) => raft.term == MARK,
        Body::Forwarded { ticket, .. } => *ticket == MARK,
        Body::Heartbeat(heartbeat) => heartbeat.assignments_revision.0 == MARK,
        Body::HeartbeatAck(ack) => ack.nonce.process == MARK,
        Body::Joined { members } => members.iter().any(|member| member.key == Some(KEY)),
        _ => false,
    }
}
