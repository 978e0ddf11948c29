//! Messages from other nodes, and from this node to itself.

use super::Node;
use super::senders::refuse_wrong_incarnation;
use crate::command::HostSpec;
use crate::context::{Context, ReplyTo, Requester};
use crate::effects::{Effects, Event};
use crate::ids::{ClusterId, Revision};
use crate::key::{Credentials, NO_INVITE};
use crate::level::Level;
use crate::member::Peer;
use crate::message::{Body, Message};
use crate::probes::Probe;

/// The answer to a member of another cluster. It learns from the sender's cluster why it gets no help.
///
/// This is no refusal, because the host may join this cluster before the answer arrives.
const NO_MEMBER_OF_YOURS: Body = Body::NotLeader { leader: None, members: Vec::new() };

impl Node {
    /// Checks a message and its sender, and passes it on.
    pub(super) fn deliver(&mut self, message: Message, credentials: Credentials, out: &mut Effects) {
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        let Message { cluster, from, incarnation, body } = message;
        if body.level() > ctx.level() {
            // With `--feature-level`, the node behaves like the older version, which could not
            // decode the message.
            return;
        }
        let peer = Peer { node: from, incarnation };
        if !self.has_right_key(from, credentials) && self.needs_key(cluster, peer, &body) {
            return self.me.probes.hit(Probe::WrongKey);
        }
        if let Body::Join(spec) = body {
            return self.asked_to_join(cluster, peer, *spec, credentials, out);
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        let is_member = self.join.is_member(ctx.me);
        if is_member && cluster != ctx.me.identity.cluster {
            return self.met_another_cluster(cluster, peer, &body, out);
        }
        if is_member && refuse_wrong_incarnation(&self.controller, &self.agent, peer, ctx) {
            return;
        }
        let is_stranger = match is_member {
            true => self.is_stranger(from, &body),
            // A late answer of another cluster must not decide where the node joins.
            false => {
                let wanted = self.me.config.cluster;
                !self.join.may_answer(from, &self.me) || wanted.is_some_and(|wanted| wanted != cluster)
            }
        };
        if is_stranger {
            return self.me.probes.hit(Probe::MessageOfStranger);
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if let Err(reason) = body.validate() {
            return ctx.report_invalid(from, reason);
        }
        if !is_member {
            if let Body::Joined { members } = &body
                && cluster != ClusterId(0)
                && self.join.is_asking()
            {
                self.agent.replace_members(members.clone(), Revision(0), ctx);
            }
            return self.join.answered(cluster, from, body, ctx);
        }
        let mut body = self.refusal_in_redirect(from, &body).unwrap_or(body);
        if let Body::NotLeader { members, .. } | Body::Joined { members } = &mut body
            && self.hosts_have_keys()
        {
            // Anybody could use the ID of a node that is named without a key.
            members.retain(|member| member.key.is_some());
        }
        // A faulty member could name more members, and refuse this one in their names.
        if matches!(body, Body::Refused { .. }) && self.is_unconfirmed(from) {
            return;
        }
        self.dispatch(cluster, peer, body, out);
    }

    /// Whether a message under the ID of a member gets no answer without that member's key.
    ///
    /// Anybody can learn a member's incarnation. The answer to such a message would go to the member, which would
    /// believe it. A version without keys only learns who leads, and that the cluster needs a newer one. If no leader
    /// has named the member yet, the answer could go to a stranger, so there is none.
    fn needs_key(&self, cluster: ClusterId, peer: Peer, body: &Body) -> bool {
        let is_ours = cluster == self.me.identity.cluster;
        let is_old = |level| level < Level::KEYS && !self.is_unconfirmed(peer.node);
        match body {
            Body::Heartbeat(heartbeat) => {
                !(is_ours && is_old(heartbeat.level) && self.is_recorded(peer) && self.lists(peer.node))
            }
            Body::Join(spec) => {
                let is_outdated = is_old(spec.level()) && spec.validate().is_ok();
                self.is_recorded(peer) && !(is_outdated && (is_ours || cluster == ClusterId(0)))
            }
            _ => true,
        }
    }

    /// Gives a checked message to the part of the node that handles it.
    fn dispatch(&mut self, cluster: ClusterId, peer: Peer, body: Body, out: &mut Effects) {
        let from = peer.node;
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match body {
            Body::Raft(message) => self.controller.raft_message(from, *message, ctx),
            Body::SnapshotChunk(chunk) => self.controller.snapshot_chunk(from, chunk, ctx),
            Body::SnapshotAck { index, term, offset } => {
                self.controller.snapshot_acknowledged(from, (index, term, offset), ctx);
            }
            Body::Forward { ticket, caller, request } => {
                let requester = Requester { caller, reply_to: ReplyTo::Member { node: from, ticket } };
                self.forwarded_request(requester, *request, out);
            }
            Body::Forwarded { ticket, reply } => self.forwards.answered(from, ticket, *reply, ctx),
            Body::Heartbeat(heartbeat) => match self.controller.as_leader() {
                Some(mut leader) => leader.heartbeat(from, &heartbeat, ctx),
                None => self.point_to_leader(cluster, peer, out),
            },
            Body::HeartbeatAck(ack) => self.agent.acknowledged(from, *ack, ctx),
            Body::NotLeader { leader, members } => {
                self.agent.merge_members(peer, members, ctx);
                self.agent.not_leader(from, leader, ctx.now.boot);
                self.join.answered(cluster, from, Body::NotLeader { leader, members: Vec::new() }, ctx);
                self.redirected(leader, out);
            }
            Body::WakeUp => self.agent.woken_up(),
            // A cluster removes neither its leader nor its only voter.
            Body::Refused { .. } if self.controller.is_leader() || self.controller.voters() == [ctx.id()] => {
            }
            body @ (Body::Joined { .. } | Body::Refused { .. }) => {
                if let Body::Joined { members } = &body {
                    self.agent.merge_members(peer, members.clone(), ctx);
                }
                self.join.answered(cluster, from, body, ctx);
                if self.join.refusal.is_some() && self.join.is_member(ctx.me) {
                    self.agent.end_runs(ctx);
                }
            }
            Body::Join(_) => unreachable!("`deliver` handles it"),
        }
    }

    /// Processes a message of a member of another cluster. After a restore, two clusters may know the
    /// same hosts.
    fn met_another_cluster(&mut self, cluster: ClusterId, peer: Peer, body: &Body, out: &mut Effects) {
        let is_known = self.lists(peer.node);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match body {
            Body::Heartbeat(_) => ctx.answer_peer(peer, NO_MEMBER_OF_YOURS),
            Body::NotLeader { .. }
                if is_known && ctx.me.invalid_messages.count(peer.node, ctx.now.boot).is_some() =>
            {
                ctx.event(Event::OtherCluster { from: peer.node, cluster });
            }
            _ => {}
        }
    }

    fn asked_to_join(
        &mut self,
        cluster: ClusterId,
        peer: Peer,
        spec: HostSpec,
        credentials: Credentials,
        out: &mut Effects,
    ) {
        let has_right_key = self.has_right_key(peer.node, credentials);
        let is_of_member = cluster != ClusterId(0) && self.lists(peer.node) && has_right_key;
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if !self.join.is_member(ctx.me) {
            return;
        }
        if cluster != ClusterId(0) && cluster != ctx.me.identity.cluster {
            return ctx.answer_peer(peer, NO_MEMBER_OF_YOURS);
        }
        if refuse_wrong_incarnation(&self.controller, &self.agent, peer, ctx) {
            return;
        }
        if let Some(mut leader) = self.controller.as_leader() {
            if is_of_member && let Err(reason) = spec.validate() {
                // The member would take a refusal for its removal, and end its VMs.
                return ctx.report_invalid(peer.node, reason);
            }
            return leader.join(peer, spec, credentials, ctx);
        }
        // An ID proves nothing. The sender must have the host's key or, in a version without keys, its incarnation.
        let is_that_host = has_right_key || self.is_recorded(peer);
        let needs_invite = self.hosts_have_keys() && !(self.lists(peer.node) && is_that_host);
        if needs_invite && credentials.invited_by.is_none() {
            if cluster != ClusterId(0) && !self.is_served_as_worker() {
                // This node may have missed that the sender joined. A current replica has refused removed members above.
                return;
            }
            // The answer below would show a stranger the addresses of all members.
            let ctx = &mut Context { now: self.now, me: &mut self.me, out };
            return ctx.answer_peer(peer, Body::Refused { reason: NO_INVITE.into(), below: None });
        }
        // Anybody can sign an invite. Only the leader refuses it, because this node may not know all members.
        if !needs_invite || self.members().iter().any(|member| member.key == credentials.invited_by) {
            self.point_to_leader(cluster, peer, out);
        }
    }

    fn point_to_leader(&mut self, cluster: ClusterId, peer: Peer, out: &mut Effects) {
        let (leader, members) = (self.other_leader(), self.members());
        // See `refusal_in_redirect`. Only a current directory may confirm a removal.
        let would_confirm = cluster != ClusterId(0)
            && !self.hosts_have_keys()
            && members.iter().all(|member| member.node != peer.node);
        let leader = leader.filter(|_| !would_confirm || self.is_served_as_worker());
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        ctx.answer_peer(peer, Body::NotLeader { leader, members });
    }
}
