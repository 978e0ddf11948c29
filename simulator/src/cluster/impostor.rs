//! Nodes started by mistake with a member's ID and an empty data directory. The cluster must refuse
//! them, and the member must not notice. It must also refuse strangers: new nodes without an invite.

use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::message::{Body, Message};
use blixard_node::time::Duration;

use super::Cluster;
use super::faults::Undo;
use super::host::Presence;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{self, Effect, Simulation};
use crate::scenario::Fault;

impl Simulation<'_, Cluster> {
    /// Starts such a node on a spare host.
    pub(super) fn start_impostor(&mut self, fault: &mut Fault, rng: &mut FaultRng) -> Effect<Cluster> {
        let host = self.hosts.iter().position(|host| host.own.presence == Presence::Spare)?;
        // Of two nodes that join with the same new ID, the first one becomes the member.
        let has_joined = |host: usize| {
            let process = self.hosts[host].process.as_ref();
            process.is_some_and(|process| process.node().identity().cluster == self.system.cluster_id)
        };
        let member = self.target_that(has_joined, fault, &mut rng.target)?;
        let node = self.hosts[member].node;
        let asks_for_invites = self.system.checkers.state().is_some_and(|state| state.level >= Level::KEYS);
        if !asks_for_invites || self.system.is_restored || rng.effect.ratio(1, 2) {
            self.hosts[host].set_node(node);
        }
        self.hosts[host].own.presence = Presence::Impostor;
        self.start_after(host, Duration::from_millis(1));
        Some((1 << host | 1 << member, Some(engine::Undo::System(Undo::EndImpostor(host)))))
    }

    pub(super) fn is_stranger(&self, host: usize) -> bool {
        self.hosts[host].own.presence == Presence::Impostor
            && self.home_of(self.hosts[host].node) == Some(host)
    }

    /// Half of the strangers have signed an invite themselves.
    pub(super) fn own_invite(&self, host: usize) -> Option<Key> {
        if self.is_stranger(host) && self.hosts[host].node.0.is_multiple_of(2) {
            self.key(host)
        } else {
            None
        }
    }

    /// A stranger is not welcomed, and gets no directory with keys.
    pub(super) fn check_answer_to_stranger(&mut self, host: usize, message: &Message) {
        if let Body::Joined { members } | Body::NotLeader { members, .. } = &message.body
            && self.is_stranger(host)
            && (matches!(message.body, Body::Joined { .. })
                || members.iter().any(|member| member.node == message.from && member.key.is_some()))
        {
            self.fail(
                "access",
                format!("host {} named the members to a node without an invite", message.from.0),
            );
        }
    }

    /// Turns off the nodes that use a member's ID, until their faults end.
    ///
    /// They also have the member's key, so only the incarnation tells them apart. A restored cluster knows
    /// no incarnations, and rightly accepts the first node that has the key.
    pub(super) fn turn_off_impostors(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].own.presence == Presence::Impostor && !self.is_stranger(host) {
                self.lose_power(host);
            }
        }
    }

    /// The operator notices the mistake: the host is a spare again.
    pub(super) fn end_impostor(&mut self, host: usize) {
        self.replace_disk(host);
        self.set_presence(host, Presence::Spare);
    }
}
