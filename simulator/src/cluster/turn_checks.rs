//! Shows the inputs and the effects of each turn to the rules for single processes.

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::request::Reply;
use blixard_runtime::TURN_INPUTS_MAX;

use super::Cluster;
use crate::checkers::turns::{Turn, TurnRules};
use crate::engine::Simulation;
use crate::trace::violation::{Finding, Violation};

impl Simulation<'_, Cluster> {
    /// A process has opened its disk.
    pub(super) fn check_opening(&mut self, number: usize, config: NodeConfig) {
        let host = &mut self.hosts[number].own;
        let (node, found) = (config.id, host.disk.take_loaded());
        host.rules = Some(TurnRules::new(config, &found));
        let result = host.persistence.opened(node, found, host.disk.take_batch().as_ref());
        self.fail_at_end(result);
    }

    /// A turn is about to begin.
    pub(super) fn check_inputs(&mut self, number: usize) {
        let now = self.true_time();
        let host = &mut self.hosts[number];
        if let Some((process, rules)) = host.process.as_ref().zip(host.own.rules.as_mut()) {
            rules.begin(host.clock.local_at(now), process.inbox().take(TURN_INPUTS_MAX));
        }
    }

    /// A write has begun, and the early messages of its turn have not left yet.
    pub(super) fn check_early_sends(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &mut host.process else { return };
        let sent = process.network().take();
        let result = host.own.persistence.sent_early(host.node, &sent);
        process.network().give_back(sent);
        self.fail_at_end(result);
    }

    /// A turn is complete, and its messages have not left yet.
    pub(super) fn check_effects(&mut self, number: usize, events: &[Event], replies: &[(Ticket, Reply)]) {
        let host = &mut self.hosts[number];
        let Some((process, rules)) = host.process.as_mut().zip(host.own.rules.as_mut()) else { return };
        let (sent, orders) = (process.network().take(), process.hypervisor().take_orders());
        let written = host.own.disk.take_batch();
        let turn = Turn {
            now: rules.began,
            node: process.node(),
            written: written.as_ref(),
            events,
            sent: &sent,
            replies,
            orders: &orders,
            cluster: &self.system.checkers,
        };
        let (result, persisted) = (rules.end(&turn), host.own.persistence.turn(&turn));
        process.network().give_back(sent);
        self.system.checkers.note(self.true_time(), result);
        self.fail_at_end(persisted);
    }

    /// A leader has marked a host lost. That can be too early although no VM happens to run there.
    pub(super) fn check_loss(&mut self, node: NodeId) {
        // A former leader may apply that late, when the host is back already.
        let is_lost = self
            .system
            .checkers
            .state()
            .and_then(|state| state.hosts.get(&node))
            .is_some_and(|host| host.lost);
        if let Some(host) = self.home_of(node).filter(|_| is_lost && !self.system.is_restored) {
            let local = self.hosts[host].clock.local_at(self.true_time());
            self.fail_at_end(self.system.checkers.lease_has_ended(node, local));
        }
    }

    /// Keeps a violation until the end of the run. It may lead to a greater one, or follow from one.
    pub(super) fn fail_at_end(&mut self, result: Result<(), Finding>) {
        if let Err(Finding { property, message, subjects }) = result {
            let violation = Violation { property, message, at: self.true_time(), subjects: *subjects };
            self.system.lesser_violation.get_or_insert(violation);
        }
    }
}
