//! The leader and its surroundings. Each of its effects goes to the model that judges it.

use blixard_node::ids::{ClusterId, NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::rng::Rng;
use blixard_node::state::State;
use blixard_node::time::Duration;

use super::super::{Verdict, rules};
use super::clients::Clients;
use super::leader::Leader;
use super::leases::Leases;
use super::vault::Vault;
use super::workers::Workers;
use super::{Outcome, hosts};

/// The longest wait of a heartbeat that is not urgent.
const GATHER: Duration = Duration::from_millis(100);
const TURNS_MAX: usize = 32;

pub(super) struct Cluster {
    pub(super) leader: Leader,
    pub(super) clients: Clients,
    pub(super) workers: Workers,
    pub(super) leases: Leases,
    vault: Vault,
    /// The leader's other messages in this step.
    pub(super) sent: Vec<(NodeId, Body)>,
}

impl Cluster {
    pub(super) fn new(rng: &mut Rng) -> Outcome<Self> {
        let leader = Leader::new(rng)?;
        let workers = Workers::new(leader.state().level);
        let (clients, leases, vault, sent) = Default::default();
        Ok(Self { leader, clients, workers, leases, vault, sent })
    }

    pub(super) fn state(&self) -> &State {
        self.leader.state()
    }

    pub(super) fn restart(&mut self, rng: &mut Rng) -> Outcome {
        (self.leader, self.leases) = (self.leader.restarted(rng)?, Leases::default());
        self.pass(Duration::ZERO)
    }

    pub(super) fn restore(&mut self, rng: &mut Rng) -> Outcome {
        let (leader, has_key) = self.leader.restored(ClusterId(self.state().cluster.0 + 1), rng)?;
        (self.leader, self.leases) = (leader, Leases::default());
        if !has_key {
            self.vault.lose_key();
        }
        self.pass(Duration::ZERO)
    }

    /// Restores a second cluster from the same state, which ends after `work`.
    pub(super) fn test_restore(
        &mut self,
        rng: &mut Rng,
        work: impl FnOnce(&mut Self, &mut Rng) -> Outcome,
    ) -> Outcome {
        let (leader, has_key) = self.leader.restored(ClusterId(!self.state().cluster.0), rng)?;
        let (workers, (leases, sent)) = (Workers::new(leader.state().level), Default::default());
        let (clients, vault) = (self.clients.copy(), self.vault.clone());
        let mut second = Self { leader, clients, workers, leases, vault, sent };
        if !has_key {
            second.vault.lose_key();
        }
        second.pass(Duration::ZERO)?;
        work(&mut second, rng)?;
        self.vault.add_nonces_of(second.vault);
        Ok(())
    }

    pub(super) fn heartbeats(&mut self, rng: &mut Rng) -> Vec<Input> {
        let (id, mut inputs) = (self.leader.id(), Vec::new());
        for node in hosts::ALL.into_iter().filter(|node| *node != id) {
            let is_known = self.state().hosts.contains_key(&node);
            let Some(heartbeat) =
                self.workers.heartbeat(node, self.leases.newest(node), rng).filter(|_| is_known)
            else {
                continue;
            };
            self.leader.checkers.on_heartbeat(id, node, &heartbeat);
            self.leases.arrived(node, &heartbeat, self.leader.state(), self.leader.now().boot);
            inputs.push(hosts::message(self.state(), node, Body::Heartbeat(heartbeat)));
        }
        inputs
    }

    pub(super) fn pass(&mut self, span: Duration) -> Outcome {
        self.step(span, Vec::new())
    }

    /// Gives the leader its inputs, and waits for all answers.
    pub(super) fn settle(&mut self, inputs: Vec<Input>) -> Outcome {
        self.step(Duration::ZERO, inputs)
    }

    fn step(&mut self, after: Duration, inputs: Vec<Input>) -> Outcome {
        let earlier = self.leader.states.len() - 1;
        self.leader.states.drain(..earlier);
        self.sent.clear();
        self.run(after, inputs)?;
        self.clients.finish(&self.leader)?;
        if self.leases.may_wait(self.leader.state())? {
            self.run(GATHER, Vec::new())?;
        }
        self.leases.finish(&self.leader)?;
        Ok(self.judge_wake_ups()?)
    }

    fn run(&mut self, after: Duration, inputs: Vec<Input>) -> Outcome {
        self.turn(after, inputs)?;
        for _ in 0..TURNS_MAX {
            if self.leader.is_idle() {
                return Ok(());
            }
            self.turn(Duration::ZERO, Vec::new())?;
        }
        Err("never stops working".into())
    }

    fn turn(&mut self, after: Duration, inputs: Vec<Input>) -> Outcome {
        let (out, entries) = self.leader.turn(after, inputs)?;
        let leader = &self.leader;
        for entry in &entries {
            self.clients.applied(entry, leader, &mut self.vault)?;
            self.leases.applied(&entry.command.action, leader)?;
        }
        for (ticket, reply) in &out.replies {
            self.clients.answered((None, *ticket), reply, leader, &self.vault)?;
        }
        let answers = out.answers.into_iter().map(|(peer, message)| (peer.node, message));
        for (to, message) in out.sends.into_iter().chain(answers) {
            match message.body {
                Body::Forwarded { ticket, reply } => {
                    self.clients.answered((Some(to), Ticket(ticket)), &reply, leader, &self.vault)?;
                }
                Body::HeartbeatAck(ack) => {
                    let state = self.leases.answered(to, &ack, leader, &self.vault)?;
                    self.workers.receive(to, *ack, &hosts::directory(state, leader.id()))?;
                }
                body => self.sent.push((to, body)),
            }
        }
        Ok(())
    }

    fn judge_wake_ups(&self) -> Verdict {
        let is_forgotten = self.leader.states[0].hosts.iter().any(|(node, before)| {
            let after = self.state().hosts.get(node).filter(|host| !host.lost && *node != self.leader.id());
            after.is_some_and(|after| after.assignments_revision > before.assignments_revision)
                && !self.sent.contains(&(*node, Body::WakeUp))
        });
        rules(&[(is_forgotten, "does not wake up a host with new assignments")])
    }
}
