//! Blixard as the system under test: the production node, turn loop and store on simulated
//! backends.

pub mod coverage;
pub mod damaged_messages;
mod deployments;
mod discovery;
mod disk_corruption;
mod faults;
mod faulty_member;
mod forgeries;
mod greedy_guests;
mod host;
mod impostor;
mod maintenance;
mod new_cluster;
mod odd_requests;
mod operator;
mod people;
mod probes;
mod process;
mod recorder;
mod recovery;
pub mod rehearsals;
mod report;
mod setup;
mod trace_events;
pub(crate) mod trace_lines;
pub(crate) mod trace_values;
mod traffic;
mod triggers;
mod turn_checks;
mod upgrades;
mod volume_moves;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use blixard_node::codec::{decode_conf_change, message_len};
use blixard_node::effects::Event as NodeEvent;
use blixard_node::hypervisor::Run;
use blixard_node::ids::{ClusterId, NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::message::{Body, Message};
use blixard_node::request::{Reply, Request};
use blixard_node::stored::{EntryKind, LogEntry};
use blixard_node::time::Duration;
use blixard_runtime::record::Segment;

use crate::backends::hypervisor::Truth;
use crate::backends::raft_types::REMOVE;
use crate::checkers::Checkers;
use crate::checkers::downtime::Downtime;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::report::Report;
use crate::engine::{self, Effect, Ending, Simulation, System, SystemUnderTest};
use crate::scenario::{Fault, FaultKind, Outcome, RareEvent, Scenario, Trigger, random};
use crate::trace::Sink;
use crate::trace::symptoms::Symptoms;
use crate::trace::violation::Violation;
use crate::workload::{self, Clients};

use faults::Undo;
use faulty_member::FaultyMembers;
use greedy_guests::GreedyGuests;
use host::{ClusterHost, Presence, Process};
use recorder::Recorder;
use volume_moves::VolumeMoves;

pub use crate::faulty_backend::FaultyBackend;

/// Blixard as it ships, or with a faulty backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blixard(pub Option<FaultyBackend>);

impl SystemUnderTest for Blixard {
    fn run(&self, scenario: &Scenario, seed: u64, sink: Option<&mut dyn Sink>) -> Report {
        if scenario.expect.shows.is_empty() {
            return self.run_with(scenario, seed, Recorder::of_seed(seed), sink);
        }
        let mut symptoms = Symptoms::before(sink);
        let mut report = self.run_with(scenario, seed, Recorder::of_seed(seed), Some(&mut symptoms));
        if let Some(shown) =
            symptoms.as_violation(&scenario.expect.shows).filter(|_| report.violation.is_none())
        {
            (report.outcome, report.violation) = (Outcome::Safety, Some(shown));
        }
        report
    }
}

impl Blixard {
    /// Runs a seed with a flight recorder on every host, and returns the records.
    #[must_use]
    pub fn recorded(self, scenario: &Scenario, seed: u64) -> (Report, Vec<Segment>) {
        let segments = Rc::default();
        let report = self.run_with(scenario, seed, Recorder::keeping(seed, Rc::clone(&segments)), None);
        (report, segments.take())
    }

    fn run_with(
        self,
        scenario: &Scenario,
        seed: u64,
        recorder: Recorder,
        sink: Option<&mut dyn Sink>,
    ) -> Report {
        let mut scenario = random::resolve(scenario, seed).into_owned();
        if self.0 == Some(FaultyBackend::ClockPastBound) {
            scenario.clock.drift_ppm = PAST_ANY_BOUND_PPM;
        }
        let cluster = Cluster::new(&scenario, seed, self.0, recorder);
        engine::run(scenario, seed, cluster, sink)
    }
}

/// The drift of clocks that break their bound.
const PAST_ANY_BOUND_PPM: u64 = 500_000;

/// The members of the cluster, as a node reported them.
#[derive(Clone, Debug, Default)]
struct Members {
    voters: Vec<NodeId>,
    /// The old voters during a joint change.
    outgoing: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// The log index of the membership change. 0 until the node has applied it.
    at: u64,
}

/// The members that each proposed change removes, with the index of its entry.
#[derive(Debug, Default)]
struct Removals(BTreeSet<(u64, Vec<NodeId>)>);

impl Removals {
    /// Notes the changes of members among entries that a node has written.
    fn note(&mut self, entries: &[LogEntry]) {
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Membership) {
            let Ok(change) = decode_conf_change(&entry.data) else { continue };
            let removals = change.changes.iter().filter(|single| single.change_type as u64 == REMOVE);
            self.0.insert((entry.index, removals.map(|single| NodeId(single.node_id)).collect()));
        }
    }

    /// The voters that remain after each change that may still follow `members`.
    fn remaining_voters(&self, members: &Members) -> Vec<Vec<NodeId>> {
        let later = self.0.iter().filter(|(index, _)| *index > members.at);
        later
            .map(|(_, going)| members.voters.iter().copied().filter(|voter| !going.contains(voter)).collect())
            .collect()
    }
}

/// The cluster-wide state of the simulation.
#[derive(Debug)]
struct Cluster {
    faulty_backend: Option<FaultyBackend>,
    cluster_id: ClusterId,
    /// The operator has replaced the first cluster by a new one.
    is_restored: bool,
    /// The number of the last message before that. Connections end with the old stores, so no earlier
    /// message arrives any more.
    last_old_message: u64,
    /// The hosts that still belong to the first cluster.
    left_behind: BTreeSet<usize>,
    /// The host of each node, by the node's ID.
    homes: Vec<Option<usize>>,
    checkers: Checkers,
    clients: Clients,
    /// True time of the next scheduled event of the clients.
    clients_at: u64,
    /// The nodes that clients ask.
    askable: Vec<NodeId>,
    operator: operator::Operator,
    people: people::People,
    /// The members after the newest change that any node has applied.
    members: Members,
    /// The members as each host's node last reported them.
    views: Vec<Members>,
    removals: Removals,
    /// The members whose disks are gone, with the reason and the time.
    lost: BTreeMap<NodeId, (&'static str, u64)>,
    faulty_members: FaultyMembers,
    greedy_guests: GreedyGuests,
    volume_moves: VolumeMoves,
    /// The number of unusual requests so far.
    odd_requests: u64,
    coverage: coverage::Coverage,
    downtime: Downtime,
    /// The number of messages and orders that a quiet cluster does not need.
    chores: u64,
    /// The newest log entry whose content is in the trace.
    decided: u64,
    last_runs: probes::LastRuns,
    /// The frozen VMs.
    frozen_runs: BTreeSet<(NodeId, Run)>,
    recorder: Recorder,
    scratch: Scratch,
}

/// Vectors that are reused.
#[derive(Debug, Default)]
struct Scratch {
    events: Vec<NodeEvent>,
    inputs: Vec<Input>,
    replies: Vec<(Ticket, Reply)>,
    truths: Vec<Truth>,
    output: workload::Output,
}

/// The events that only the cluster has. `life` is the process it is meant for: a later process on
/// the host ignores it.
#[derive(Debug)]
enum ClusterEvent {
    /// The process may run its next turn.
    Turn { host: u16, life: u32 },
    /// The write in progress is durable.
    Written { host: u16, life: u32 },
    /// The node's deadline has come.
    Wake { host: u16, life: u32 },
    /// The host notices that the process on another one has ended.
    Disconnected { host: u16, life: u32, from: u16 },
    /// A host that has not joined looks for members.
    Discover { host: u16, life: u32 },
    /// The host's hypervisor has work.
    Hypervisor { host: u16 },
    /// The next look at the VMs that are down.
    Downtime,
    /// The daemons check the health of their guests.
    Health,
    /// The clients have work.
    Clients,
    /// The operator has work.
    Operator,
    /// A person or an admin sends the next request.
    People,
    /// The host's daemon measures its disks.
    MeasureDisks { host: u16 },
    /// The next step of somebody who moves a VM with its volumes.
    VolumeMove { number: u32, tries: u32 },
    /// The operator moves a host to the restored cluster.
    Move { host: u16 },
    /// A faulty member sends its next damaged message. Members count from 1.
    DamagedMessage { member: u32 },
}

impl System for Cluster {
    type Process = Process;
    type Host = ClusterHost;
    type Message = Message;
    type Request = Request;
    type Reply = Reply;
    type Event = ClusterEvent;
    type Undo = Undo;

    fn begin(sim: &mut Simulation<'_, Self>) {
        sim.add_hosts();
        sim.start_cluster();
        sim.plan_people();
        sim.check_downtime();
        sim.check_health();
    }

    fn recover(sim: &mut Simulation<'_, Self>, end: u64) -> Ending {
        sim.probe_healing();
        sim.recover(end)
    }

    fn complete_report(sim: &mut Simulation<'_, Self>, report: &mut Report) {
        sim.complete_report(report);
    }

    fn violation(&self) -> Option<&Violation> {
        self.checkers.violation()
    }

    fn handle(sim: &mut Simulation<'_, Self>, event: ClusterEvent) {
        match event {
            ClusterEvent::Turn { host, life } => sim.on_turn_due(host as usize, life),
            ClusterEvent::Written { host, life } => sim.on_written(host as usize, life),
            ClusterEvent::Wake { host, life } => sim.on_wake(host as usize, life),
            ClusterEvent::Disconnected { host, life, from } => {
                sim.on_disconnected(host as usize, life, from as usize);
            }
            ClusterEvent::Discover { host, life } => sim.on_discover(host as usize, life),
            ClusterEvent::Hypervisor { host } => sim.on_hypervisor(host as usize),
            ClusterEvent::Downtime => sim.check_downtime(),
            ClusterEvent::Health => sim.check_health(),
            ClusterEvent::Clients => sim.on_clients(),
            ClusterEvent::Operator => sim.on_operator(),
            ClusterEvent::People => sim.on_people(),
            ClusterEvent::VolumeMove { number, tries } => sim.on_volume_move(number, tries),
            ClusterEvent::MeasureDisks { host } => sim.on_measure_disks(host as usize),
            ClusterEvent::Move { host } => sim.move_host(host as usize),
            ClusterEvent::DamagedMessage { member } => sim.on_damaged_message(member),
        }
    }

    fn trace_message(_: &mut Simulation<'_, Self>, _: usize, _: u64, message: &Message) -> [u64; 5] {
        trace_values::message(message)
    }

    /// A real connection delivers a forwarded write at most once. Here, a copy may follow its refusal.
    fn duplicated(sim: &mut Simulation<'_, Self>, message: &Message) {
        if let Body::Forward { request, .. } = &message.body
            && let Request::Write { id, .. } = **request
        {
            sim.system.clients.may_take_effect(id);
        }
    }

    fn rare_loss(message: &Message) -> Option<RareEvent> {
        match &message.body {
            Body::SnapshotChunk(_) | Body::SnapshotAck { .. } => Some(RareEvent::NetPieceLost),
            Body::HeartbeatAck(_) => Some(RareEvent::NetLeaseLost),
            _ => triggers::is_vote(message).then_some(RareEvent::NetVoteLost),
        }
    }

    fn message_len(message: &Message) -> u64 {
        message_len(message) as u64
    }

    fn through_codec(message: Message) -> Result<Message, String> {
        traffic::through_codec(message)
    }

    fn deliver(
        sim: &mut Simulation<'_, Self>,
        hosts: (usize, usize),
        to: NodeId,
        id: u64,
        message: Box<Message>,
    ) {
        sim.on_message(hosts, to, id, message);
    }

    fn request(
        sim: &mut Simulation<'_, Self>,
        host: usize,
        to: NodeId,
        ticket: Ticket,
        request: Box<Request>,
    ) {
        sim.on_request(host, to, ticket, request);
    }

    fn reply(sim: &mut Simulation<'_, Self>, ticket: Ticket, reply: Option<Box<Reply>>) {
        sim.on_reply(ticket, reply);
    }

    fn start(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.start_process(host);
    }

    fn kill(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.kill_process(host);
    }

    fn resume(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.resume_host(host);
    }

    fn clock_changed(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.hosts[host].own.hypervisor.get().clock_changed();
        sim.hosts[host].own.wake_at = engine::NEVER;
        sim.plan_hypervisor(host);
        sim.plan_wake(host);
    }

    fn takes_part(sim: &Simulation<'_, Self>, host: usize) -> bool {
        sim.hosts[host].own.presence == Presence::Member
    }

    fn leads(sim: &Simulation<'_, Self>, host: usize) -> Option<u64> {
        sim.hosts[host].own.leads
    }

    fn is_voter(sim: &Simulation<'_, Self>, host: usize) -> bool {
        let (node, members) = (sim.hosts[host].node, &sim.system.members);
        members.voters.contains(&node) || members.outgoing.contains(&node)
    }

    fn is_learner(sim: &Simulation<'_, Self>, host: usize) -> bool {
        sim.system.members.learners.contains(&sim.hosts[host].node)
    }

    fn has_trigger(_: Trigger) -> bool {
        true
    }

    fn apply_fault(
        sim: &mut Simulation<'_, Self>,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<Self> {
        sim.apply_cluster_fault(fault, lasts, rng)
    }

    fn fault_applied(sim: &mut Simulation<'_, Self>, kind: FaultKind, hosts: u64) {
        sim.probe_fault(kind, hosts);
    }

    fn undo_fault(sim: &mut Simulation<'_, Self>, undo: Undo) {
        sim.undo_cluster_fault(undo);
    }
}
