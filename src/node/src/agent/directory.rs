//! The agent's copy of the member directory.

use super::Agent;
use crate::context::Context;
use crate::ids::{Incarnation, NodeId, Revision};
use crate::key::Key;
use crate::member::{self, Member, Peer};
use crate::message::Body;

impl Agent {
    /// The member directory.
    pub(crate) fn members(&self) -> &[Member] {
        &self.record.members
    }

    /// The revision at which a leader last changed the directory.
    pub(crate) fn members_revision(&self) -> Revision {
        self.record.members_revision
    }

    /// Whether the node may not be a member, because only other members have named it.
    pub(crate) fn is_unconfirmed(&self, node: NodeId) -> bool {
        self.unconfirmed.contains(&node)
    }

    /// The incarnation of a member, if the directory has it.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.record.members.iter().find(|member| member.node == node)?.incarnation
    }

    /// The key of a member, if the directory has it.
    pub(crate) fn key_of(&self, node: NodeId) -> Option<Key> {
        self.record.members.iter().find(|member| member.node == node)?.key
    }

    /// Adds members from a directory that may be old or wrong. Only a leader's directory removes
    /// members.
    pub(crate) fn merge_members(&mut self, from: Peer, named: Vec<Member>, ctx: &mut Context<'_>) {
        let mut members = self.record.members.clone();
        member::merge_named_by(from, &mut members, &self.unconfirmed, named);
        self.unconfirmed.extend(members[self.record.members.len()..].iter().map(|member| member.node));
        if members != self.record.members {
            self.record.members = members;
            self.write_record(ctx);
            ctx.out.directory = Some(self.record.members.clone());
        }
    }

    /// Wakes up the host that the leader has named, so that it learns the address of this one.
    pub(super) fn wake_lost_host(&self, lost: Option<NodeId>, ctx: &mut Context<'_>) {
        let is_listed = |lost: &NodeId| self.record.members.iter().any(|member| member.node == *lost);
        if let Some(lost) = lost.filter(|lost| *lost != ctx.id() && is_listed(lost)) {
            ctx.send(lost, Body::WakeUp);
        }
    }

    /// Uses the directory that a leader had at `revision`.
    pub(crate) fn replace_members(
        &mut self,
        members: Vec<Member>,
        revision: Revision,
        ctx: &mut Context<'_>,
    ) {
        if members.is_empty() {
            return;
        }
        // The network may have got another directory since, from an old replica or from a redirect.
        ctx.out.directory = Some(members.clone());
        // Older versions store no revision.
        let is_new = members != self.record.members || self.record.members_revision == Revision(0);
        if !std::mem::take(&mut self.unconfirmed).is_empty() || is_new {
            (self.record.members, self.record.members_revision) = (members, revision);
            self.write_record(ctx);
        }
    }
}
