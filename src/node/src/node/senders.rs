//! Checks whether the sender of a message is the node that it claims to be, and a member.

use super::Node;
use crate::access::Caller;
use crate::agent::Agent;
use crate::context::Context;
use crate::controller::Controller;
use crate::error::RequestError;
use crate::ids::NodeId;
use crate::key::{Credentials, Key};
use crate::level::Level;
use crate::member::Peer;
use crate::message::Body;
use crate::probes::Probe;

impl Node {
    /// Whether the sender of a message has the key that is recorded for the node `from`.
    pub(super) fn has_right_key(&self, from: NodeId, credentials: Credentials) -> bool {
        let recorded = if from == self.id() { self.me.config.host.key() } else { self.recorded_key(from) };
        // An operator may have named a member with its key. If the directory lists it without one, the
        // cluster's level is too low for keys, and the member may have gone back to an older version.
        let named = || self.join.key_of(from, &self.me.config.peers).filter(|_| !self.lists(from));
        recorded.or_else(named).is_none_or(|key| credentials.key == Some(key))
    }

    /// The key of a host, according to the replicated state or to the member directory.
    ///
    /// With `--feature-level`, the node may have a directory from a newer version, whose keys it does not
    /// know.
    fn recorded_key(&self, node: NodeId) -> Option<Key> {
        if self.level() < Level::KEYS {
            return None;
        }
        let replicated = self.controller.state().and_then(|state| state.key_of(node));
        replicated.or_else(|| self.agent.key_of(node))
    }

    /// Whether the replicated state or the member directory has a node with this incarnation.
    pub(super) fn is_recorded(&self, peer: Peer) -> bool {
        let replicated = self.controller.state().and_then(|state| state.member(peer.node));
        replicated.is_some_and(|host| host.incarnation == peer.incarnation)
            || self.agent.incarnation_of(peer.node) == Some(peer.incarnation)
    }

    /// Whether the cluster records the keys of its hosts, as far as this node knows.
    pub(super) fn hosts_have_keys(&self) -> bool {
        self.recorded_key(self.id()).is_some()
    }

    /// Whether the sender is not a member.
    ///
    /// If hosts have keys, only those that this node knows can prove to be members. A node that was
    /// away asks them for the newer ones. If all of them were removed meanwhile, an operator has to
    /// name a member with its key. That one may only answer, because the configuration still names it
    /// after its removal.
    ///
    /// Without keys, a node without a leader cannot know. All members that it knows may have been
    /// replaced while it was away, and the new ones have to reach it. Heartbeats are accepted from
    /// anybody, because the answer of a node that is not the leader has no effect, and a leader knows
    /// all members.
    pub(super) fn is_stranger(&self, from: NodeId, body: &Body) -> bool {
        if self.hosts_have_keys() {
            let is_named =
                self.join.waits_for(from) && self.join.key_of(from, &self.me.config.peers).is_some();
            return !self.lists(from) && !is_named;
        }
        let has_leader = self.controller.leader().is_some() || self.agent.is_served(self.now.boot);
        has_leader && !matches!(body, Body::Heartbeat(_)) && !self.lists(from)
    }

    /// Whether the caller is a user of another host that was removed. A member that has missed the removal still
    /// takes that host for an admin, and passes its requests on.
    pub(super) fn is_user_of_removed_host(&self, caller: Option<Caller>) -> bool {
        matches!(caller, Some(Caller::User { node, .. }) if node != self.id() && self.is_removed(node))
    }

    /// Without keys, a worker refuses nobody. Its redirect confirms a refusal instead, if it follows the member
    /// that has refused, and does not list this node.
    pub(super) fn refusal_in_redirect(&self, from: NodeId, body: &Body) -> Option<Body> {
        let Body::NotLeader { leader: Some(leader), members } = body else { return None };
        let is_asked = self.join.waits_for(from) && self.join.refused_by(self.now.boot) == Some(*leader);
        let lists = |node| members.iter().any(|member| member.node == node);
        let confirms = is_asked && !self.hosts_have_keys() && lists(from) && !lists(self.id());
        let reason = || RequestError::IdTaken { node: self.id() }.to_string();
        confirms.then(|| Body::Refused { reason: reason(), below: None })
    }

    /// Whether the replicated state or the member directory has a node. A leader knows all members, so it
    /// ignores nodes that only other members have named.
    pub(super) fn lists(&self, node: NodeId) -> bool {
        let is_ignored = || self.controller.is_leader() && self.agent.is_unconfirmed(node);
        node == self.id()
            || self.replica_lists(node)
            || (self.agent.members().iter().any(|member| member.node == node) && !is_ignored())
    }

    /// Whether the replica has a node, and no newer directory is known.
    fn replica_lists(&self, node: NodeId) -> bool {
        let is_replicated = self.controller.state().is_some_and(|state| state.member(node).is_some())
            || self.controller.membership().contains(node);
        // Anybody could use the ID of a host that was removed before the cluster had keys.
        let lacks_key = self.controller.state().is_some_and(|state| state.level < Level::KEYS)
            && self.hosts_have_keys()
            && self.recorded_key(node).is_none();
        is_replicated && !lacks_key && !self.is_served_as_worker() && !self.is_replica_outdated()
    }

    /// Whether only other members have named a node, and no leader.
    pub(super) fn is_unconfirmed(&self, node: NodeId) -> bool {
        self.agent.is_unconfirmed(node) && !self.replica_lists(node)
    }

    /// Whether a leader serves the agent, and none updates the replica. A former voter keeps its replica for ever, with
    /// hosts that were removed since.
    pub(super) fn is_served_as_worker(&self) -> bool {
        self.controller.leader().is_none() && self.agent.is_served(self.now.boot)
    }
}

/// Refuses a node that uses the ID of another member or of a removed one. The cluster never reuses
/// node IDs, so the records of this member are sufficient, even if they are old.
pub(super) fn refuse_wrong_incarnation(
    controller: &Controller,
    agent: &Agent,
    peer: Peer,
    ctx: &mut Context<'_>,
) -> bool {
    let own = ctx.me.identity;
    let removed = controller.state().is_some_and(|state| state.removed.contains(&peer.node));
    let recorded = match controller.state().and_then(|state| state.member(peer.node)) {
        _ if peer.node == own.node => Some(own.incarnation),
        Some(host) => Some(host.incarnation),
        // A faulty member may have spoken under this ID.
        None if agent.is_unconfirmed(peer.node) => None,
        None => agent.incarnation_of(peer.node),
    };
    let refused = removed || recorded.is_some_and(|recorded| recorded != peer.incarnation);
    if refused {
        ctx.hit(Probe::IdentityRefused);
        let reason = RequestError::IdTaken { node: peer.node }.to_string();
        ctx.answer_peer(peer, Body::Refused { reason, below: None });
    }
    refused
}
