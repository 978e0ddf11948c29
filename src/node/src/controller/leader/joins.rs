//! Nodes that ask to become members, and members that announce after a start what they offer now.

use super::Leader;
use super::leader_state::Task;
use crate::command::{Action, HostSpec};
use crate::context::Context;
use crate::hypervisor::truncate_reason;
use crate::ids::NodeId;
use crate::key::{Credentials, Key, NO_INVITE};
use crate::level::Level;
use crate::member::Peer;
use crate::message::Body;
use crate::probes::Probe;

impl Leader<'_> {
    pub(crate) fn join(
        &mut self,
        peer: Peer,
        spec: HostSpec,
        credentials: Credentials,
        ctx: &mut Context<'_>,
    ) {
        let Peer { node, incarnation } = peer;
        // In a restored cluster, the first node joins first: the others must learn its address.
        if node != ctx.id() && self.state.member(ctx.id()).is_none() {
            return;
        }
        if let Err(reason) = spec.validate() {
            let reason = truncate_reason(&reason);
            return ctx.answer_peer(peer, Body::Refused { reason, below: None });
        }
        let (own, cluster) = (spec.level(), self.state.level);
        if self.state.is_below_level(own) {
            ctx.hit(Probe::JoinBelowLevel);
            let reason = format!(
                "the cluster is at feature level {cluster}, and {node} speaks {own}: start it with a newer version"
            );
            return ctx.answer_peer(peer, Body::Refused { reason, below: Some(cluster) });
        }
        if let Err(reason) = self.check_credentials(node, spec.key(), credentials, ctx) {
            // A new leader may not have applied yet that the host, or the one that invited it, has joined.
            if self.is_up_to_date() {
                ctx.answer_peer(peer, Body::Refused { reason, below: None });
            }
            return;
        }
        // Only heartbeats say whether a host is low on disk space.
        let is_low = self.state.hosts.get(&node).is_some_and(|host| host.spec.is_low_on_space());
        let spec = spec.low_on_space(is_low);
        let is_unchanged = self.state.member(node).is_some_and(|host| {
            // A host keeps its recorded capacity while its VMs need more than it offers now.
            let capacity = if spec.capacity.holds(host.used) { spec.capacity } else { host.spec.capacity };
            host.spec == HostSpec { capacity, ..spec.clone() }
        });
        if is_unchanged {
            return self.welcome(node, ctx);
        }
        if node != ctx.id() && !self.is_up_to_date() {
            // The log may have keys that the check above did not see, or the removal of the inviter.
            return;
        }
        if self.state.level < Level::KEYS && self.leader_state.pending_tasks.contains(&Task::RaiseLevel) {
            // The entry may be applied at a level that needs a key and an invite.
            return;
        }
        if self.is_joining(node) {
            return ctx.hit(Probe::JoinRepeated);
        }
        self.propose_task(Task::AddHost(node), Action::AddHost { node, incarnation, host: spec }, ctx);
    }

    /// Refuses a member with another key than the recorded one, and a new host without an invite.
    fn check_credentials(
        &self,
        node: NodeId,
        announced: Option<Key>,
        credentials: Credentials,
        ctx: &mut Context<'_>,
    ) -> Result<(), String> {
        let recorded = self.state.key_of(node);
        if announced != credentials.key || recorded.is_some_and(|key| credentials.key != Some(key)) {
            ctx.hit(Probe::WrongKey);
            return Err(format!(
                "{node} is recorded with another key. Restore the file node.key in its data directory, or remove the \
                 host and let it join again with an empty data directory and a new ID."
            ));
        }
        // An earlier version may have raised the level before the leader's own key was recorded.
        let own = ctx.me.config.host.key().filter(|_| self.state.level >= Level::KEYS);
        // A restored state may list a host that the old cluster has removed since.
        let members = self.state.hosts.keys().filter(|host| self.state.member(**host).is_some());
        let mut keys = members.filter_map(|host| self.state.key_of(*host)).chain(own).peekable();
        let has_invite = |key| credentials.invited_by.is_some_and(|by| by == key);
        // In a cluster whose hosts have no keys, every node may join.
        if self.state.member(node).is_none() && keys.peek().is_some() && !keys.any(has_invite) {
            return Err(NO_INVITE.into());
        }
        Ok(())
    }

    /// Whether the log contains something that this host announced and that is not applied yet.
    pub(super) fn is_joining(&self, node: NodeId) -> bool {
        self.leader_state.pending_tasks.contains(&Task::AddHost(node))
            || self.leader_state.pending_tasks.contains(&Task::UpdateHost(node))
    }

    pub(super) fn welcome(&self, node: NodeId, ctx: &mut Context<'_>) {
        if self.state.member(node).is_some() {
            let members = self.state.directory(&self.consensus.log().membership().voters);
            ctx.send(node, Body::Joined { members });
        }
    }
}
