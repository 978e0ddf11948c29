//! Shows the inputs and the effects of each turn to the rules for single processes.

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::request::Reply;
use blixard_runtime::{Disk as _, DiskError, TURN_INPUTS_MAX};

use super::Cluster;
use crate::checkers::turns::{TRANSFER_MAX, Turn, TurnRules, accepts_transfer};
use crate::engine::Simulation;
use crate::scenario::Storage;
use crate::trace::violation::Finding;

/// The most copies of its store that are read for each process. Each takes as long as a start.
const READ_BACKS_MAX: u8 = 4;

impl Simulation<'_, Cluster> {
    /// A process has opened its disk.
    pub(super) fn check_opening(&mut self, number: usize, config: NodeConfig) {
        let now = self.hosts[number].clock.local_at(self.true_time());
        let host = &mut self.hosts[number].own;
        let (node, found) = (config.id, host.disk.take_loaded());
        (host.rules, host.read_backs) = (Some(TurnRules::new(config, &found, now)), 0);
        // A replica has its own directory.
        let members = if found.snapshot.is_none() { found.agent.members.clone() } else { Vec::new() };
        let result = host.persistence.opened(node, found, host.disk.take_batch().as_ref());
        self.fail_at_end(result);
        if self.hosts[number].process.as_mut().is_some_and(|process| !process.network().knows(&members)) {
            let message = format!("host {} has not given its stored directory to its network", node.0);
            self.fail_at_end(Err(Finding::new("persistence", message).nodes([node])));
        }
    }

    /// A turn is about to begin.
    pub(super) fn check_inputs(&mut self, number: usize) {
        let (now, is_followed) = (self.true_time(), self.is_followed(number));
        let host = &mut self.hosts[number];
        let Some(process) = &host.process else { return };
        let inputs = || process.inbox().take(TURN_INPUTS_MAX);
        if let Some(rules) = &mut host.own.rules {
            rules.begin(host.clock.local_at(now), inputs());
        }
        if is_followed {
            inputs().for_each(|input| self.system.checkers.on_input(now, host.node, input));
        }
        if inputs().any(|input| matches!(input, Input::ShutDown)) {
            self.note_transfer(number);
        }
    }

    /// A leader begins to transfer leadership.
    fn note_transfer(&mut self, number: usize) {
        let (host, once) = (&self.hosts[number], self.leader_check_interval());
        self.system
            .checkers
            .on_transfer(host.node, if host.own.retiring { once.max(TRANSFER_MAX) } else { once });
    }

    /// A write has begun, and the early messages of its turn have not left yet.
    pub(super) fn check_early_sends(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &mut host.process else { return };
        let sent = process.network().take();
        // The followers may get an entry whose write never ends.
        host.own.disk.inspect_batch(|batch| self.system.removals.note(&batch.append));
        let result = host.own.persistence.sent_early(host.node, &sent);
        process.network().give_back(sent);
        self.fail_at_end(result);
    }

    /// A turn is complete, and its messages have not left yet.
    pub(super) fn check_effects(&mut self, number: usize, events: &[Event], replies: &[(Ticket, Reply)]) {
        let host = &mut self.hosts[number];
        let Some((process, rules)) = host.process.as_mut().zip(host.own.rules.as_mut()) else { return };
        let (sent, orders) = (process.network().take(), process.hypervisor().take_orders());
        let (written, running) = (host.own.disk.take_batch(), rules.running());
        let turn = Turn {
            now: rules.began,
            node: process.node(),
            leads_on: rules.follow_term(process.node()),
            wakes_at: process.node().deadline(),
            running: &running,
            notes: process.notes(),
            faulty: self.system.faulty_members.senders(),
            written: written.as_ref(),
            events,
            sent: &sent,
            replies,
            orders: &orders,
            cluster: &self.system.checkers,
        };
        let (result, persisted) = (rules.end(&turn), host.own.persistence.turn(&turn));
        let fine = rules.end_fine(&turn);
        let transfers = accepts_transfer(replies, sent.iter().map(|sent| &sent.message));
        process.network().give_back(sent);
        if transfers {
            self.note_transfer(number);
        }
        self.system.checkers.note(self.true_time(), result);
        self.fail_at_end(persisted.and(fine));
        self.check_admitted(number);
        written.iter().for_each(|batch| self.system.removals.note(&batch.append));
        if written.as_ref().is_some_and(|batch| batch.snapshot_part.is_some()) {
            self.maybe_ask_for_backup(number);
        }
        if written.is_some_and(|batch| batch.snapshot.is_some() || batch.snapshot_part.is_some()) {
            self.read_back(number);
        }
    }

    /// A host must not admit one that it knows to be removed.
    fn check_admitted(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &mut host.process else { return };
        let removed: Vec<_> =
            process.node().state().iter().flat_map(|state| &state.removed).copied().collect();
        if let Some(admitted) = removed.into_iter().find(|node| process.network().lists(*node)) {
            let node = host.node;
            let message = format!("host {} admits host {}, which it knows to be removed", node.0, admitted.0);
            self.fail_at_end(Err(Finding::new("access", message).nodes([node, admitted])));
        }
    }

    /// Reads a copy of a store. The next snapshot would repair most damage before a process reads it.
    fn read_back(&mut self, number: usize) {
        let (node, host) = (self.hosts[number].node, &mut self.hosts[number].own);
        let is_sound = !host.suspect
            && !host.disk_fault_armed
            && !host.disk.is_dead()
            && self.system.faulty_backend.is_none();
        if self.scenario.cluster.storage == Storage::Redb && is_sound && host.read_backs < READ_BACKS_MAX {
            host.read_backs += 1;
            let result = match host.disk.copy().load() {
                Err(DiskError::Full { .. }) => Ok(()),
                found => host.persistence.read_back(node, found.ok().as_ref()),
            };
            self.fail_at_end(result);
        }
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
        self.system.checkers.note_for_end(self.true_time(), result);
    }
}
