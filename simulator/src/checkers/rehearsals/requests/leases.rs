//! The answer that each heartbeat must get, the entries that it must cause, and the time at which its host is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::command::Action;
use blixard_node::hypervisor::VmReport;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::message::{Assignment, Heartbeat, HeartbeatAck, Nonce};
use blixard_node::request::Write;
use blixard_node::space::VolumeList;
use blixard_node::state::{Host, State};
use blixard_node::time::{Duration, Time};

use super::super::{Verdict, rules};
use super::leader::Leader;
use super::vault::Vault;
use super::{hosts, reports};
use crate::checkers::assignments;
use crate::checkers::model::is_lost;

/// The leader looks for the next silent host so long after a loss.
const RETRY: Duration = Duration::from_millis(100);

/// The contacts of one process of the leader.
#[derive(Default)]
pub(super) struct Leases {
    pub(super) contacts: BTreeMap<NodeId, Contact>,
    /// The heartbeats that must get an answer.
    open: BTreeMap<NodeId, Heartbeat>,
    /// The heartbeats of this step whose content counts.
    counted: BTreeMap<NodeId, Heartbeat>,
    /// The reports that must get into the log.
    news: Vec<(NodeId, VmReport)>,
    /// The lost hosts that must be marked available.
    returning: Vec<NodeId>,
    /// The lost hosts that are off, as an operator has said in this step. Earlier answers no longer count.
    off: Vec<NodeId>,
}

#[derive(Default)]
pub(super) struct Contact {
    newest: Nonce,
    pub(super) arrived: Option<Time>,
    /// The start of the newest lease.
    pub(super) granted: Option<Time>,
    /// The oldest answer that the host has not confirmed.
    unacknowledged: Option<(u64, Time)>,
    receives_answers: bool,
}

/// A lease and its grace on the slowest clock, rounded up.
pub(super) fn lost_after(state: &State) -> Duration {
    let total = state.settings.lease_ttl.0 + state.settings.kill_grace.0;
    Duration(total + (total / 1_000_000 + 1) * u64::from(state.settings.clock_drift_ppm))
}

impl Leases {
    pub(super) fn newest(&self, node: NodeId) -> Nonce {
        self.contacts.get(&node).map(|contact| contact.newest).unwrap_or_default()
    }

    pub(super) fn arrived(&mut self, node: NodeId, heartbeat: &Heartbeat, state: &State, now: Time) {
        let Some(host) = hosts::member(state, node) else { return };
        if heartbeat.level < state.level {
            self.open.insert(node, heartbeat.clone());
            return;
        }
        let contact = self.contacts.entry(node).or_default();
        if heartbeat.nonce <= contact.newest {
            return;
        }
        contact.unacknowledged.take_if(|_| heartbeat.nonce.process != contact.newest.process);
        let confirmed = contact.unacknowledged.take_if(|(sequence, _)| *sequence <= heartbeat.acknowledged);
        contact.receives_answers |= confirmed.is_some();
        (contact.newest, contact.arrived) = (heartbeat.nonce, Some(now));
        if host.lost && contact.receives_answers {
            return self.returning.push(node);
        }
        self.open.insert(node, heartbeat.clone());
        if !host.lost {
            let reports: Vec<_> = heartbeat.reports.iter().map(reports::limited).collect();
            let news = reports.iter().filter(|report| reports::is_news(state, node, report));
            self.news.extend(news.map(|report| (node, report.clone())));
            self.counted.insert(node, Heartbeat { reports, ..heartbeat.clone() });
        }
    }

    pub(super) fn applied(&mut self, action: &Action, leader: &Leader) -> Verdict {
        let (before, now) = (&leader.states[0], leader.now().boot);
        match action {
            Action::Report { node, reports } => {
                self.news.retain(|(from, report)| from != node || !reports.contains(report));
                let sent = self.counted.get(node).map_or(&[][..], |heartbeat| &heartbeat.reports);
                let counts =
                    |report| sent.contains(report) && reports::subject(before, *node, report).is_some();
                rules(&[(!reports.iter().all(counts), "records a report that does not count")])
            }
            Action::RecordVolumes { node, volumes } => {
                let sent = self.counted.get(node).and_then(|heartbeat| heartbeat.volumes.as_ref());
                rules(&[(sent != Some(volumes), "records volumes that do not count")])
            }
            Action::MarkHostLost { node } => {
                let contact = self.contacts.entry(*node).or_default();
                contact.receives_answers = false;
                let is_early = contact.granted.take().is_some_and(|at| now < at + lost_after(before));
                rules(&[(is_early, "marks a host lost whose lease may not have ended")])
            }
            Action::Client { write: Write::MarkHostLost { node }, .. } if is_lost(before, *node) => {
                self.off.push(*node);
                Ok(())
            }
            Action::MarkHostAvailable { node } => {
                self.contacts.entry(*node).or_default().granted = Some(now);
                let asked = self.returning.extract_if(.., |other| other == node).count();
                rules(&[(asked == 0, "marks a host available that has confirmed no answer")])
            }
            _ => Ok(()),
        }
    }

    /// Returns the state that the answer was made from.
    pub(super) fn answered<'a>(
        &mut self,
        node: NodeId,
        ack: &HeartbeatAck,
        leader: &'a Leader,
        vault: &Vault,
    ) -> Result<&'a State, &'static str> {
        let heartbeat = self.open.remove(&node).ok_or("answers a heartbeat that does not count")?;
        let (before, now) = (&leader.states[0], leader.now().boot);
        rules(&[((ack.nonce, ack.sent) != (heartbeat.nonce, heartbeat.sent), "answers another heartbeat")])?;
        let is_empty = ack.ttl == Duration::ZERO && ack.members.is_empty() && ack.revision == Revision(0);
        if heartbeat.level < before.level {
            let refuses = is_empty && ack.assignments.is_none() && ack.level == Some(before.level);
            return rules(&[(!refuses, "does not refuse a host below the feature level")]).map(|()| before);
        }
        let contact = self.contacts.entry(node).or_default();
        let (_, since) = *contact.unacknowledged.get_or_insert((heartbeat.nonce.sequence, now));
        if is_lost(before, node) || now.since(since) > before.settings.lease_ttl {
            let is_right = is_empty && ack.level.is_none();
            return rules(&[(!is_right, "grants a lease to a host that confirms no answers")])
                .map(|()| before);
        }
        contact.granted = contact.arrived;
        let state = leader.states.iter().find(|state| state.revision == ack.revision);
        let state = state
            .filter(|state| !is_lost(state, node))
            .ok_or("grants no lease, or one from a wrong state")?;
        judge_lease(state, node, (&heartbeat, ack), vault).map(|()| state)
    }

    /// Whether heartbeats still wait for their answers. Urgent ones must have them.
    pub(super) fn may_wait(&mut self, state: &State) -> Result<bool, &'static str> {
        self.open.retain(|node, _| state.hosts.contains_key(node));
        let is_late =
            self.open.values().any(|heartbeat| heartbeat.urgent || heartbeat.assignments_revision.0 == 0);
        rules(&[(is_late, "lets an urgent heartbeat wait")]).map(|()| !self.open.is_empty())
    }

    pub(super) fn finish(&mut self, leader: &Leader) -> Verdict {
        let (state, now) = (leader.state(), leader.now().boot);
        let is_recorded = |(node, heartbeat): (&NodeId, &Heartbeat)| {
            state.hosts.get(node).is_none_or(|host| shows_heartbeat(host, heartbeat))
        };
        let is_overdue = |(node, contact): (&NodeId, &Contact)| {
            !is_lost(state, *node) && contact.granted.is_some_and(|at| at + lost_after(state) + RETRY <= now)
        };
        let verdict = rules(&[
            (self.open.keys().any(|node| !is_lost(state, *node)), "does not answer a heartbeat"),
            (!self.news.is_empty(), "does not record a new report"),
            (!self.counted.iter().all(is_recorded), "does not record the level, space or volumes of a host"),
            (!self.returning.is_empty(), "does not mark a host available that confirms its answers"),
            (self.contacts.iter().any(is_overdue), "does not mark a host lost whose lease has ended"),
        ]);
        for node in self.off.drain(..) {
            self.contacts
                .entry(node)
                .and_modify(|it| (it.unacknowledged, it.receives_answers) = (None, false));
        }
        self.open.clear();
        self.counted.clear();
        verdict
    }
}

fn shows_heartbeat(host: &Host, heartbeat: &Heartbeat) -> bool {
    (host.spec.level(), host.spec.is_low_on_space()) == (heartbeat.level, heartbeat.is_low_on_space)
        && (heartbeat.volumes.is_none() || host.volumes == heartbeat.volumes)
}

fn judge_lease(
    state: &State,
    node: NodeId,
    (heartbeat, ack): (&Heartbeat, &HeartbeatAck),
    vault: &Vault,
) -> Verdict {
    let (host, settings) = (&state.hosts[&node], &state.settings);
    let as_sent = |mut told: Assignment| {
        let has_spec =
            heartbeat.reports.iter().any(|it| (it.run, it.generation) == (told.run, told.generation));
        told.spec.take_if(|spec| has_spec && spec.secrets.is_empty());
        if let Some(spec) = told.spec.as_mut().filter(|_| !told.purge)
            && let Some(open) = vault.open(&spec.secrets)
        {
            Arc::make_mut(spec).secrets = open.clone();
        }
        told
    };
    let is_outdated = heartbeat.assignments_revision < host.assignments_revision;
    let expected = is_outdated.then(|| state.assignments(node).into_iter().map(as_sent).collect());
    rules(&[
        (
            (ack.ttl, ack.kill_grace) != (settings.lease_ttl, settings.kill_grace),
            "grants a lease with wrong times",
        ),
        (ack.level != Some(state.level), "names a wrong feature level"),
        (ack.volumes != Some(host.volumes.as_ref().map_or(1, VolumeList::hash)), "names wrong volumes"),
        (ack.assignments != expected, "sends wrong assignments, specs or secrets"),
        (is_outdated && assignments::check(state, node).is_err(), "makes wrong assignments"),
    ])
}
