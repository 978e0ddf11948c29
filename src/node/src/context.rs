//! The context of a step, which all parts of the node can use.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::access::Caller;
use crate::codec::wire::{Field, Source, append_blanked, read_message};
use crate::config::NodeConfig;
use crate::effects::{Effects, Event};
use crate::ids::{NodeId, Revision, Ticket};
use crate::invalid_messages::InvalidMessages;
use crate::level::Level;
use crate::member::Peer;
use crate::message::{Body, Message};
use crate::notes::{Note, Noted};
use crate::probes::{Probe, Probes};
use crate::request::Reply;
use crate::secrets::PrivateKey;
use crate::stored::Identity;
use crate::time::Now;

/// Data of the node that its parts share.
#[derive(Debug)]
pub(crate) struct Me {
    pub(crate) config: NodeConfig,
    pub(crate) identity: Identity,
    /// A random number that identifies this run of the process.
    pub(crate) process: u64,
    pub(crate) probes: Probes,
    /// The cluster's feature level, if it is above this node's. From then on the node must have no
    /// effect.
    pub(crate) required_level: Option<Level>,
    /// The cluster's feature level in the leader's last answer to a heartbeat. None before the first one,
    /// and from a leader that knows no levels.
    pub(crate) cluster_level: Option<Level>,
    /// The size of the VM lists that were made in this turn.
    pub(crate) listed_bytes: u64,
    /// Messages to itself, processed before the turn ends.
    pub(crate) loopback: Vec<Message>,
    pub(crate) invalid_messages: InvalidMessages,
    /// The recorded results for [`Context::confidentially`]. None if the node has its private key.
    pub(crate) replayed: Option<VecDeque<Bytes>>,
}

impl Me {
    pub(crate) fn new(config: NodeConfig, identity: Identity, process: u64, probes: Probes) -> Self {
        let (loopback, invalid_messages) = (Vec::new(), InvalidMessages::default());
        Self {
            config,
            identity,
            process,
            probes,
            required_level: None,
            cluster_level: None,
            listed_bytes: 0,
            loopback,
            invalid_messages,
            replayed: None,
        }
    }
}

/// The time of a step, the node's shared data, and the effects of the step.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) me: &'a mut Me,
    pub(crate) out: &'a mut Effects,
}

/// The sender of a request, and where the answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester {
    /// Absent if the request comes from a member with an older version.
    pub(crate) caller: Option<Caller>,
    pub(crate) reply_to: ReplyTo,
}

impl Requester {
    /// Whether the caller has its rights from another host than `me`, or that host has named the caller.
    pub(crate) fn relies_on_other_host(self, me: NodeId) -> bool {
        matches!(self.reply_to, ReplyTo::Member { .. })
            || matches!(self.caller, Some(Caller::User { node, .. }) if node != me)
    }
}

/// Where the answer to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    /// To a client of this node.
    Local(Ticket),
    /// To a member that forwarded a client's request.
    Member { node: NodeId, ticket: u64 },
}

checkpointed! {
    message!(Me {
        1 config, 2 identity, 3 process, 4 required_level, 5 cluster_level, 6 listed_bytes, 7 loopback,
        8 invalid_messages
    } => {
        let (probes, replayed) = (Probes::default(), Some(VecDeque::new()));
        Self {
            config, identity, process, probes, required_level, cluster_level, listed_bytes, loopback,
            invalid_messages, replayed,
        }
    });
    message!(Requester { 1 caller, 2 reply_to });
    one_of!(ReplyTo { 1 Local(ticket), 2 Member { 1 node, 2 ticket } });
}

impl Context<'_> {
    pub(crate) fn id(&self) -> NodeId {
        self.me.identity.node
    }

    /// The newest feature level that this node knows.
    pub(crate) fn level(&self) -> Level {
        self.me.config.feature_level
    }

    /// Stops the node if the cluster's feature level is above its own. Returns whether that is so.
    pub(crate) fn stop_if_below(&mut self, level: Level) -> bool {
        let above = level > self.level();
        if above {
            self.hit_if(self.me.required_level.is_none(), Probe::BelowLevel);
            self.me.required_level = self.me.required_level.max(Some(level));
        }
        above
    }

    pub(crate) fn message(&self, body: Body) -> Message {
        let identity = self.me.identity;
        let tells = self.level() >= Level::MEMBER_INCARNATIONS;
        let body = if tells { body } else { body.without_incarnations() };
        Message { cluster: identity.cluster, from: identity.node, incarnation: identity.incarnation, body }
    }

    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        let message = self.message(body);
        if to == self.id() {
            self.me.loopback.push(message);
        } else {
            self.out.sends.push((to, message));
        }
    }

    /// Answers exactly this incarnation. A member may have the same node ID.
    pub(crate) fn answer_peer(&mut self, peer: Peer, body: Body) {
        let message = self.message(body);
        let identity = self.me.identity;
        if peer == (Peer { node: identity.node, incarnation: identity.incarnation }) {
            self.me.loopback.push(message);
        } else {
            self.out.answers.push((peer, message));
        }
    }

    pub(crate) fn answer(&mut self, requester: Requester, reply: Reply) {
        self.reply(requester.reply_to, reply);
    }

    pub(crate) fn reply(&mut self, to: ReplyTo, reply: Reply) {
        match to {
            ReplyTo::Local(ticket) => self.out.replies.push((ticket, reply)),
            ReplyTo::Member { node, ticket } => {
                self.send(node, Body::Forwarded { ticket, reply: Box::new(reply) });
            }
        }
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.out.events.push(event);
    }

    pub(crate) fn note(&mut self, note: Note) {
        self.out.notes.push(Noted { at: self.now.wall, by: self.id(), revision: Revision(0), note });
    }

    /// Does work that needs the private key, or looks at the values of secrets. A record has neither, so a
    /// replay takes the recorded result instead.
    pub(crate) fn confidentially<T: Field + Default>(&mut self, work: impl FnOnce(&PrivateKey) -> T) -> T {
        let source = Source::recorded(None);
        let read =
            |bytes: Bytes| read_message("a result", &bytes, &source, |input| T::read(input.at(1, ""))).ok();
        let result = match &mut self.me.replayed {
            None => work(&self.me.config.private_key),
            Some(results) => results.pop_front().and_then(read).unwrap_or_default(),
        };
        let mut blanked = Vec::new();
        append_blanked(&mut blanked, |out| result.write(1, out));
        self.out.confidential.push(blanked.into());
        result
    }

    /// Reports a message that no correct member sends. It was dropped, because an answer would not
    /// help.
    pub(crate) fn report_invalid(&mut self, from: NodeId, reason: impl Into<String>) {
        self.hit(Probe::InvalidMessage);
        if let Some(count) = self.me.invalid_messages.count(from, self.now.boot) {
            self.event(Event::InvalidMessage { from, reason: reason.into(), count });
        }
    }

    pub(crate) fn hit(&mut self, probe: Probe) {
        self.me.probes.hit(probe);
    }

    pub(crate) fn hit_if(&mut self, reached: bool, probe: Probe) {
        if reached {
            self.hit(probe);
        }
    }
}
