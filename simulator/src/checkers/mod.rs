//! The properties that must hold, one in each file.
//!
//! Checkers see all nodes, hosts and clients, in true time. They check after every event, and look only at what
//! has changed. Only the first violation is kept.

mod access;
mod addresses;
mod answers;
mod applied;
mod artifacts;
mod assignments;
mod capacity;
pub(crate) mod checkpoints;
mod convergence;
mod decisions;
pub(crate) mod downtime;
mod durability;
mod duties;
mod effects;
mod election;
mod end_of_run;
mod ends;
mod feature_level;
mod fences;
mod history;
mod leases;
pub mod linearizability;
pub(crate) mod lists;
mod log_matching;
mod membership;
mod missing;
mod model;
mod no_leader;
mod placement;
mod policies;
mod questions;
mod reads;
pub(crate) mod recorded;
pub(crate) mod rehearsals;
mod replay;
mod replicas;
mod requests;
mod revisions;
mod rollouts;
mod secrets;
mod single_run;
mod transitions;
mod trials;
pub(crate) mod turns;
mod view;
mod volumes;
pub(crate) mod warnings;
mod written_entries;

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::access::Caller;
use blixard_node::effects::Event;
use blixard_node::ids::{NodeId, RequestId, Revision, Ticket, VmId};
use blixard_node::input::Input;
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::message::Heartbeat;
use blixard_node::request::{Reply, Request, Response, Write};
use blixard_node::spec::{Phase, Resources, VmName};
use blixard_node::state::State;
use blixard_node::stored::LogEntry;
use blixard_node::time::{Duration, Time};

pub(crate) use convergence::Up;
pub(crate) use missing::{Missing, Overdue};
pub use view::{LogView, NodeView};

use crate::backends::hypervisor::Truth;
use crate::trace::violation::{Finding, Violation};
use crate::workload::TwoAnswers;
use crate::workload::history::Operation;
use history::History;
use linearizability::vm::from_operation;

/// All checkers of one run.
#[derive(Debug)]
pub struct Checkers {
    violation: Option<Violation>,
    /// The first violation that counts only if the run has no other.
    lesser_violation: Option<Violation>,
    trials: Option<trials::Trials>,
    /// The VMs for which somebody has asked for a pause.
    pub(crate) may_pause: BTreeSet<VmName>,
    election: election::ElectionSafety,
    log_matching: log_matching::LogMatching,
    applied: applied::StateHashes,
    replay: replay::Replay,
    written: written_entries::WrittenEntries,
    durability: durability::Durability,
    single_run: single_run::SingleRun,
    capacity: capacity::Capacity,
    leases: leases::Leases,
    volumes: volumes::Volumes,
    artifacts: artifacts::Artifacts,
    ends: ends::Ends,
    fences: fences::Fences,
    feature_level: feature_level::FeatureLevel,
    policies: policies::Policies,
    requests: requests::Requests,
    replicas: replicas::Replicas,
    /// The duties of each node that leads.
    duties: BTreeMap<NodeId, duties::Duties>,
    /// The nodes that begin a leadership transfer, and the time that it may take.
    transfers: BTreeMap<NodeId, Duration>,
    histories: BTreeMap<VmName, History>,
    /// The histories of VMs no longer begin with VMs that do not exist, so they are not checked.
    is_restored: bool,
    /// The checkers see the records of a real cluster, and report only what those can prove.
    is_recorded: bool,
    compared: u64,
    /// The consensus state of each node at the last check.
    logs: BTreeMap<NodeId, LogView>,
}

/// How much was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Terms with a leader.
    pub elections: u64,
    /// VMs that were started.
    pub runs: u64,
    /// Writes acknowledged to clients.
    pub acknowledged: u64,
    /// Answers that were compared with the state of their revision.
    pub compared: u64,
    /// Operations in the histories of VM names.
    pub linearized: u64,
    /// Revisions whose state was not seen. Answers with these revisions were not compared.
    pub unseen: u64,
}

impl Checkers {
    /// Checkers for a cluster with these settings.
    #[must_use]
    pub fn new(kill_grace: Duration, lease_ttl: Duration) -> Self {
        Self {
            violation: None,
            lesser_violation: None,
            trials: None,
            may_pause: BTreeSet::new(),
            election: election::ElectionSafety::default(),
            log_matching: log_matching::LogMatching::default(),
            applied: applied::StateHashes::default(),
            replay: replay::Replay::default(),
            written: written_entries::WrittenEntries::default(),
            durability: durability::Durability::default(),
            single_run: single_run::SingleRun::default(),
            capacity: capacity::Capacity::default(),
            leases: leases::Leases::new(kill_grace),
            volumes: volumes::Volumes::default(),
            artifacts: artifacts::Artifacts::default(),
            ends: ends::Ends::new(lease_ttl),
            fences: fences::Fences::default(),
            feature_level: feature_level::FeatureLevel::default(),
            policies: policies::Policies::default(),
            requests: requests::Requests::default(),
            duties: BTreeMap::new(),
            transfers: BTreeMap::new(),
            replicas: replicas::Replicas::default(),
            histories: BTreeMap::new(),
            is_restored: false,
            is_recorded: false,
            compared: 0,
            logs: BTreeMap::new(),
        }
    }

    /// The same checkers, which also try commands on copies of the state.
    pub(crate) fn with_trials(self) -> Self {
        Self { trials: Some(trials::Trials::default()), ..self }
    }

    /// The hash of the state after an entry, if any node has applied it.
    pub(crate) fn state_hash(&self, revision: Revision, term: u64) -> Option<u64> {
        self.applied.record(revision).filter(|record| record.term == term).map(|record| record.state_hash)
    }

    /// The cluster was replaced by a new one, which begins with an earlier state. Only what runs on the
    /// hosts continues.
    pub fn begin_new_cluster(&mut self) {
        self.election = election::ElectionSafety::default();
        self.log_matching = log_matching::LogMatching::default();
        self.applied = applied::StateHashes::default();
        self.replay = replay::Replay::default();
        self.written = written_entries::WrittenEntries::default();
        self.durability = durability::Durability::default();
        self.volumes = volumes::Volumes::default();
        self.artifacts = artifacts::Artifacts::default();
        self.feature_level = feature_level::FeatureLevel::default();
        self.requests = requests::Requests::default();
        self.replicas = replicas::Replicas::default();
        self.ends.forget();
        self.histories.clear();
        self.logs.clear();
        self.is_restored = true;
    }

    /// The first violation.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// How much was checked so far.
    #[must_use]
    pub fn checked(&self) -> Checked {
        Checked {
            elections: self.election.elections() as u64,
            runs: self.single_run.starts(),
            acknowledged: self.durability.acknowledged(),
            compared: self.compared,
            linearized: self.histories.values().map(|history| history.ops.len() as u64).sum(),
            unseen: self.replay.unseen(),
        }
    }

    /// The end of the longest log of any node.
    #[must_use]
    pub fn log_end(&self) -> u64 {
        self.logs.values().map(|log| log.last_index).max().unwrap_or(0)
    }

    /// Adds a host with its capacity.
    pub fn on_host(&mut self, host: NodeId, capacity: Resources) {
        self.capacity.host(host, capacity);
    }

    /// A process of `node` has opened its disk.
    pub fn on_open(&mut self, at: Time, node: &impl NodeView) {
        self.log_matching.opened(node.id());
        self.logs.remove(&node.id());
        self.look_at_log(at, node);
        self.replay.opened(node);
        self.requests.opened(node.id());
        self.policies.opened(node.id());
        let result = self.feature_level.opened(node);
        self.note(at, result);
    }

    /// A process of `node` at the feature level `own` stopped and reported that the cluster is at `level`.
    pub fn on_stopped_as_too_old(&mut self, at: Time, node: NodeId, own: Level, level: Level) {
        let result = self.feature_level.stopped_as_too_old(node, own, level);
        self.note(at, result);
    }

    /// A node has begun to write these entries.
    pub(crate) fn on_write(&mut self, entries: &[LogEntry]) {
        self.written.add(entries, self.replay.revision().unwrap_or_default());
    }

    /// The content of an entry that `node` was the first to apply, in this turn. It may be compacted already.
    pub(crate) fn entry<'a>(&'a self, node: &'a impl NodeView, index: u64, term: u64) -> Option<&'a [u8]> {
        self.written.content(node, index, term)
    }

    /// `node` has completed a turn. This must be called before anything that the turn sent arrives.
    pub fn on_turn(&mut self, at: Time, node: &impl NodeView, events: &[Event]) {
        let before = self.logs.get(&node.id()).copied();
        self.look_at_log(at, node);
        let mut proposals = decisions::Proposals::of(node, before, &self.written);
        proposals.compare(self.replay.state());
        for event in events {
            let result = match event {
                Event::BecameLeader { term } => self.became_leader(node, *term),
                Event::Applied { revision, term, state_hash } => {
                    let node_term = node.log().map_or(0, |log| log.term);
                    match self.applied.applied((node.id(), node_term), *revision, *term, *state_hash) {
                        Ok(false) => Ok(()),
                        Ok(true) => self.first_applied(at, node, *revision, *term, *state_hash),
                        Err(finding) => Err(finding),
                    }
                }
                Event::Restored { revision, state_hash } => {
                    self.applied.restored(node.id(), *revision, *state_hash)
                }
                Event::Refused { reason } => self.replay.refused(node.id(), reason),
                Event::LeaseExpired => {
                    self.policies.lost_lease(node.id());
                    Ok(())
                }
                _ => Ok(()),
            };
            self.note(at, result);
            proposals.compare(self.replay.state());
        }
        let result = proposals.finish(node).and_then(|()| self.look_at_duties(at, node));
        self.note(at, result);
        let moved =
            events.iter().any(|event| matches!(event, Event::Applied { .. } | Event::Restored { .. }));
        if let Some(log) = node.log().filter(|_| moved) {
            let result = self.replicas.advanced(node.id(), &log, node.membership());
            self.note(at, result);
        }
        let result = self.feature_level.turned(node, moved);
        self.note(at, result);
    }

    /// Checks what a leader has left undone in its turn.
    fn look_at_duties(&mut self, at: Time, node: &impl NodeView) -> Result<(), Finding> {
        if let Some(takes) = self.transfers.remove(&node.id()) {
            self.duties.insert(node.id(), duties::Duties::after_transfer(takes));
        }
        let is_idle = node.log().is_some_and(|log| log.is_leader && log.applied == log.last_index);
        match self.duties.get_mut(&node.id()).zip(node.state()).filter(|_| is_idle) {
            Some((duties, state)) => duties.idle(at, node.id(), state, node.membership()),
            None => Ok(()),
        }
    }

    /// A heartbeat of `from` has reached the process of `node`.
    pub(crate) fn on_heartbeat(&mut self, node: NodeId, from: NodeId, heartbeat: &Heartbeat) {
        if let Some(duties) = self.duties.get_mut(&node) {
            duties.heartbeat(from, heartbeat);
        }
    }

    /// `node` begins to transfer leadership. It may accept no proposals while that `takes`.
    pub(crate) fn on_transfer(&mut self, node: NodeId, takes: Duration) {
        self.transfers.insert(node, takes);
    }

    /// A turn of `node` takes an input. That can be later than its arrival.
    pub(crate) fn on_input(&mut self, at: Time, node: NodeId, input: &Input) {
        self.policies.told(at, node, input);
    }

    /// A request has reached the process of `node`.
    pub(crate) fn on_request(&mut self, node: NodeId, ticket: Ticket, caller: Caller, request: &Request) {
        self.requests.arrived((node, ticket), caller, request, self.replay.revision().unwrap_or_default());
    }

    /// The process of `node` has answered a request.
    pub(crate) fn on_reply(&mut self, at: Time, node: NodeId, ticket: Ticket, reply: &Reply) {
        let result = self.requests.answered((node, ticket), reply, (&self.replay, &self.applied));
        self.note(at, result);
    }

    /// The write that was applied `age` writes before the newest one.
    pub(crate) fn applied_write(&self, age: usize) -> Option<(RequestId, &Write)> {
        self.requests.applied_write(age)
    }

    /// The newest state of the cluster.
    pub(crate) fn state(&self) -> Option<&State> {
        self.replay.state()
    }

    fn look_at_log(&mut self, at: Time, node: &impl NodeView) {
        let Some(log) = node.log() else { return };
        let before = self.logs.insert(node.id(), log);
        if before == Some(log) {
            return;
        }
        if log.is_leader && before.is_none_or(|before| !before.is_leader || before.term != log.term) {
            let result = self.election.became_leader(node.id(), log.term);
            self.note(at, result);
        }
        let result = self.log_matching.take(node, &log);
        self.note(at, result);
    }

    fn became_leader(&mut self, node: &impl NodeView, term: u64) -> Result<(), Finding> {
        self.election.became_leader(node.id(), term)?;
        self.duties.insert(node.id(), duties::Duties::default());
        log_matching::leader_completeness(node, term, &self.applied)
    }

    fn first_applied(
        &mut self,
        at: Time,
        node: &impl NodeView,
        revision: Revision,
        term: u64,
        state_hash: u64,
    ) -> Result<(), Finding> {
        let data = self.written.content(node, revision.0, term);
        let effect = self.replay.applied(node, revision, data, state_hash)?;
        let trial = self
            .trials
            .as_mut()
            .zip(self.replay.state())
            .map(|(trials, state)| trials.look(state, &effect.seen));
        self.note_for_end(at, effect.lesser.map_or(trial.unwrap_or(Ok(())), Err));
        if let Some((vm, deletion)) = effect.deleted {
            self.volumes.deleted(vm, deletion);
        }
        for vm in effect.updated {
            self.artifacts.updated(vm);
        }
        let Some(state) = self.replay.state() else { return Ok(()) };
        if effect.has_gap {
            self.policies.resync(state);
            self.ends.forget();
        }
        effect.gone.iter().for_each(|vm| self.policies.removed(*vm));
        for vm in &effect.seen {
            let exited = vm.phase == Phase::Exited && vm.observed_generation == vm.generation;
            self.ends.changed(vm.id, vm.generation, exited && state.level >= Level::VM_ENDS, at);
            self.policies.changed(state, vm)?;
        }
        if let Some((id, write, answer)) = effect.write {
            self.requests.check_caller(id, effect.by).map_err(|found| found.index(revision.0))?;
            if let (Write::ChooseVolumes { generation: None, .. }, Ok(_)) = (&write, &answer) {
                effect.seen.iter().for_each(|vm| self.volumes.chosen(vm.id));
            }
            self.requests.applied(id, &write, answer).map_err(|found| found.index(revision.0))?;
        }
        effect.unreported.into_iter().for_each(|host| self.volumes.unreported(host));
        if let Some(host) = effect.lost {
            self.volumes.lost(host);
            leases::marked_lost(host, revision, &self.single_run, |vm| self.replay.is_pinned(vm))?;
        }
        effect.freed.iter().try_for_each(|freed| single_run::freed(*freed, revision, &self.single_run))
    }

    /// Whether a VM that needs no lease is assigned to `node`, even if it has not started yet.
    #[must_use]
    pub fn has_pinned_vms(&self, node: NodeId) -> bool {
        let mut vms = self.replay.state().into_iter().flat_map(|state| state.vms.values());
        vms.any(|vm| model::host_of(vm) == Some(node) && self.replay.is_pinned(vm.id))
    }

    /// `node` got the answer to a heartbeat: its lease lasts until `sent + ttl` on its own clock.
    pub fn on_lease_granted(&mut self, node: NodeId, sent: Time, ttl: Duration) {
        self.leases.granted(node, sent, ttl);
    }

    /// Checks that the lease of `node` and its grace are over when its own clock shows `local`.
    pub(crate) fn lease_has_ended(&self, node: NodeId, local: Time) -> Result<(), Finding> {
        self.leases.has_ended(node, local)
    }

    /// Events on the hosts, in the order of true time.
    pub fn on_truth(&mut self, truths: &[Truth]) {
        for truth in truths {
            let results = [
                self.single_run.take(truth),
                self.leases.take(truth.host, &truth.fact),
                // The first cluster may have deleted the VM later.
                self.volumes.take(
                    truth,
                    self.replay.has_gaps() || self.is_restored,
                    self.replay.has_volumes(),
                ),
                self.artifacts.take(truth, self.replay.has_gaps() || self.is_restored),
                self.ends.take(truth),
                self.fences.take(truth),
                self.capacity.take(truth),
                secrets::take(truth),
                // Hosts of the first cluster run VMs that the restored one does not know.
                self.policies.take(truth).or_else(|found| {
                    if self.replay.is_current() && !self.is_restored { Err(found) } else { Ok(()) }
                }),
            ];
            results.into_iter().for_each(|result| self.note(truth.at, result));
        }
    }

    /// A client's operation has ended. This must be called in the order of the ends.
    pub fn on_operation(&mut self, operation: &Operation) {
        let at = operation.ended.at;
        match revisions::check(operation, &self.replay) {
            Ok(compared) => self.compared += u64::from(compared),
            Err(finding) => self.note(at, Err(finding)),
        }
        self.durability.ended(operation);
        match from_operation(operation) {
            _ if self.is_restored => {}
            Ok(Some((name, timed))) => self.histories.entry(name).or_default().push(operation, timed),
            Ok(None) => {}
            Err(message) => {
                let finding = Finding::new("linearizability", message);
                self.note(at, Err(finding.operations([operation.invoked.order])));
            }
        }
    }

    /// The owner of `key` got an answer. It must fit a role that the key had at the revision `since`, or later.
    pub fn on_answer(&mut self, at: Time, key: Key, request: &Request, reply: &Reply, since: Revision) {
        let to = self.newest_revision();
        if self.replay.revision() < Some(to) {
            // The newest entries are known only from a disk. They may have changed a role.
            return;
        }
        let result = self.replay.access().answered(key, request, reply, (since, to));
        self.note(at, result);
    }

    /// The newest revision that any node has applied.
    #[must_use]
    pub fn newest_revision(&self) -> Revision {
        self.replay.newest_applied().unwrap_or_default()
    }

    /// The oldest revision from which `node` may take the roles for a stale read.
    pub(crate) fn applied_by(&self, node: NodeId) -> Revision {
        self.replicas.newest(node)
    }

    /// The disk of `node` may have lost its last write without an error.
    pub(crate) fn on_doubtful_disk(&mut self, node: NodeId) {
        self.replicas.forget(node);
    }

    /// A request got two different final answers.
    pub fn on_contradiction(&mut self, at: Time, answers: &TwoAnswers) {
        let [first, second] = [&answers.first, &answers.second].map(|reply| match reply {
            Ok(Response::Written { revision, generation }) => {
                format!("success at revision {} and generation {}", revision.0, generation.0)
            }
            Ok(_) => "another result".into(),
            Err(error) => format!("the error \"{error}\""),
        });
        let message = format!("one request got two answers: {first}, then {second}");
        self.note(at, Err(Finding::new("exactly-once", message)));
    }

    /// A queue of `node` has `len` entries. At most `max` are allowed.
    pub fn on_queue(&mut self, at: Time, node: NodeId, what: &'static str, len: usize, max: usize) {
        if len > max {
            let message =
                format!("{what} of host {} has {len} entries, but at most {max} are allowed", node.0);
            self.note(at, Err(Finding::new("bounded-queues", message).nodes([node])));
        }
    }

    /// Keeps a finding, if it is the first one.
    pub(crate) fn note(&mut self, at: Time, result: Result<(), Finding>) {
        if let Err(finding) = result
            && self.violation.is_none()
            && (!self.is_recorded || recorded::PROPERTIES.contains(&finding.property))
        {
            self.violation = Some(self.violation_of(at, finding));
        }
    }

    /// Keeps a finding until the end of the run. It may lead to a greater one, or follow from one.
    pub(crate) fn note_for_end(&mut self, at: Time, result: Result<(), Finding>) {
        if let (Err(finding), None) = (result, &self.lesser_violation) {
            self.lesser_violation = Some(self.violation_of(at, finding));
        }
    }

    pub(crate) fn take_lesser_violation(&mut self) -> Option<Violation> {
        self.lesser_violation.take()
    }

    fn violation_of(&self, at: Time, Finding { property, mut message, subjects }: Finding) -> Violation {
        let vm = subjects.name.as_ref().map(|name| format!("VM {name}"));
        if let Some(vm) = vm.or_else(|| subjects.vm.map(|vm| self.replay.name_of(VmId(vm)))) {
            message.insert_str(0, &format!("{vm} "));
        }
        Violation { property, message, at, subjects: *subjects }
    }
}

#[cfg(test)]
mod tests;
