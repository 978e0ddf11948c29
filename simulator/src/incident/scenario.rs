//! Turns an incident into a scenario: the same hosts and faults, and similar VMs and requests.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::Node;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::notes::Note;
use blixard_node::spec::Wanted;
use blixard_node::state::ChangeKind;
use blixard_node::time::{Duration, Time};

use super::Replay;
use crate::engine::SystemUnderTest;
use crate::engine::report::Report;
use crate::scenario::{Call, Fault, FaultKind, HOSTS_MAX, Operation, Scenario, Spread};
use crate::trace::symptoms;

/// The time in which the VMs of the scenario start, before its first fault.
const LEAD: Duration = Duration::from_secs(5);
/// The time after the last fault.
const TAIL: Duration = Duration::from_secs(15);
/// The time in which a simulated guest fills a disk.
const FILLING: Duration = Duration::from_secs(10);
const VMS_MAX: usize = 40;
const OPERATIONS_MAX: usize = 1_000;
/// The number of seeds that are tried.
const SEEDS: u64 = 200;

/// The shape of a cluster, as its leader knew it.
#[derive(Clone, Debug, Default)]
pub(super) struct Outline {
    revision: Revision,
    /// The leader, the other voters, then the workers.
    hosts: Vec<NodeId>,
    voters: usize,
    /// The first VMs that should run.
    vms: Vec<String>,
    lease: (Duration, Duration),
}

impl Outline {
    /// After the beginning of the incident, only more voters count: the cluster may have been new.
    pub(super) fn update(&mut self, leader: &Node, has_begun: bool) {
        if has_begun && leader.membership().voters.len() <= self.voters {
            return;
        }
        let Some(state) = leader.state().filter(|state| state.revision != self.revision) else { return };
        let voters = &leader.membership().voters;
        self.hosts = state.hosts.keys().copied().collect();
        self.hosts.sort_by_key(|host| (*host != leader.id(), !voters.contains(host)));
        let running =
            state.hosts.values().flat_map(|host| host.vms.values()).filter_map(|name| state.vm(name));
        let running = running.filter(|vm| vm.wanted == Wanted::Running).take(VMS_MAX);
        self.vms = running.map(|vm| vm.name.to_string()).collect();
        (self.revision, self.voters) = (state.revision, voters.len());
        self.lease = (state.settings.lease_ttl, state.settings.kill_grace);
    }
}

/// A scenario for an incident.
#[derive(Clone, Debug)]
pub struct Reproduction {
    /// With the seed of `report`.
    pub scenario: Scenario,
    /// The run that violates or shows the same, or else the first that violates another property.
    pub report: Option<Report>,
    /// The node ID of each host of the scenario.
    pub hosts: Vec<NodeId>,
}

/// Builds the scenario, and looks for a seed with the incident's violation, or else with its symptoms.
#[must_use]
pub fn reproduce(replay: &Replay, system: &dyn SystemUnderTest) -> Reproduction {
    let faults = replay.faults_after(replay.since);
    let hosts = hosts(replay, &faults);
    let mut scenario = scenario(replay, faults, &hosts);
    let property =
        replay.report.violation.as_ref().map_or(symptoms::PROPERTY, |violation| violation.property);
    if property == symptoms::PROPERTY {
        scenario.expect.shows.clone_from(&replay.symptoms);
    }
    let is_same = |report: &Report| report.violation.as_ref().is_some_and(|found| found.property == property);
    let seeds = if replay.report.violation.is_some() || !replay.symptoms.is_empty() { SEEDS } else { 0 };
    let mut report = None;
    for run in (0..seeds).map(|seed| system.run(&scenario, seed, None)) {
        if is_same(&run) {
            report = Some(run);
            break;
        }
        // The simulator checks more than a replay can, so it may see the cause of the incident.
        report = report.or(run.violation.is_some().then_some(run));
    }
    scenario.seed = Some(report.as_ref().map_or(0, |report| report.seed));
    if let Some((report, found)) =
        report.as_ref().and_then(|report| Some((report, report.violation.as_ref()?)))
    {
        (scenario.expect.outcome, scenario.expect.property) = (report.outcome, found.property.into());
        scenario.expect.trace = format!("{:016x}", report.trace_hash);
    }
    Reproduction { scenario, report, hosts }
}

impl Replay {
    /// The faults from a time on. Their times count from there.
    #[must_use]
    pub fn faults_after(&self, at: Time) -> Vec<Fault> {
        let rest = |fault: &Fault| {
            let began = Time(fault.at?.0);
            let is_over = fault.takes("lasts") && began + fault.lasts.max <= at;
            let lasts = Spread::fixed((began + fault.lasts.max).since(began.max(at)));
            (!is_over).then(|| Fault { at: Some(began.since(at)), lasts, ..fault.clone() }.normalized())
        };
        self.faults.iter().filter_map(rest).collect()
    }
}

/// The hosts of the scenario. The first one leads at the start, as in every simulated run.
fn hosts(replay: &Replay, faults: &[Fault]) -> Vec<NodeId> {
    let named = faults.iter().flat_map(|fault| fault.node.iter().chain(&fault.hosts)).map(|id| NodeId(*id));
    let (voters, workers) =
        replay.outline.hosts.split_at(replay.outline.voters.min(replay.outline.hosts.len()));
    let mut seen = BTreeSet::new();
    let all = voters.iter().copied().chain(named).chain(replay.hosts.iter().chain(workers).copied());
    all.filter(|host| seen.insert(*host)).take(HOSTS_MAX as usize - 7).collect()
}

fn scenario(replay: &Replay, mut faults: Vec<Fault>, hosts: &[NodeId]) -> Scenario {
    // Nothing of interest happens before the first fault.
    let skipped = faults.first().and_then(|fault| fault.at).unwrap_or_default();
    let number = |id: &u64| hosts.iter().position(|host| host.0 == *id).map(|place| place as u64 + 1);
    faults.retain(|fault| fault.node.is_none_or(|id| number(&id).is_some()));
    for fault in &mut faults {
        fault.at = fault.at.map(|at| Duration(at.0 - skipped.0) + LEAD);
        if fault.kind == FaultKind::GreedyGuests {
            fault.lasts = Spread::fixed(fault.lasts.max + FILLING);
        }
        fault.node = fault.node.as_ref().and_then(number);
        fault.hosts = fault.hosts.iter().filter_map(number).collect();
    }
    let (operations, vms) = operations(replay, replay.since + skipped);
    let ends = faults.iter().map(|fault| fault.at.unwrap_or_default() + fault.lasts.max);
    let last = ends.chain(operations.iter().map(|operation| operation.at)).max().unwrap_or_default();
    let description = format!(
        "An incident of a real cluster. The hosts from 1 on were the nodes {:?}.",
        hosts.iter().map(|host| host.0).collect::<Vec<_>>()
    );
    let mut scenario =
        Scenario { name: "incident".into(), description, faults, operations, ..Scenario::default() };
    let cluster = &mut scenario.cluster;
    // The largest odd number that is not higher.
    cluster.voters = (replay.outline.voters.clamp(1, 7) as u64 - 1) | 1;
    cluster.workers = (hosts.len() as u64).saturating_sub(cluster.voters);
    if replay.outline.lease.0 > Duration::ZERO {
        (cluster.lease_ttl, cluster.kill_grace) = replay.outline.lease;
    }
    (scenario.run.warmup, scenario.run.duration, scenario.run.keep_quorum) = (LEAD, last + TAIL, false);
    let workload = &mut scenario.workload;
    (workload.clients, workload.vms, workload.operations_per_second) = (1, vms.max(1), 0);
    (workload.vm_vcpus_max, workload.vm_memory_mib_max) = (1, 256);
    scenario
}

/// Starts the VMs that ran, and repeats the requests from `since` on. Also returns the number of VMs.
fn operations(replay: &Replay, since: Time) -> (Vec<Operation>, u64) {
    let mut requests = BTreeMap::new();
    for noted in &replay.notes {
        let Note::Requested(change) = &noted.note else { continue };
        let call = match change.kind {
            ChangeKind::VmStarted => Call::Start,
            ChangeKind::VmStopped => Call::Stop,
            ChangeKind::VmDeleted => Call::Delete,
            ChangeKind::VmUpdated => Call::Update,
            ChangeKind::VmMoved => Call::Move,
            _ => continue,
        };
        if noted.at >= replay.wall(replay.since) {
            let after = Duration::from_millis(noted.at.0.saturating_sub(replay.wall(since).0));
            requests.insert(
                noted.revision,
                (if after > Duration::ZERO { after + LEAD } else { after }, call, &change.target),
            );
        }
    }
    let first = replay.outline.vms.iter().map(|name| (Duration::ZERO, Call::Start, name));
    let (mut numbers, mut operations) = (BTreeMap::new(), Vec::new());
    for (at, call, name) in first.chain(requests.into_values()).take(OPERATIONS_MAX) {
        let (next, is_new) = (numbers.len() as u64, !numbers.contains_key(name));
        let vm = *numbers.entry(name).or_insert(next);
        for call in is_new.then_some(Call::Create).into_iter().chain([call]) {
            operations.push(Operation {
                at,
                call,
                vm,
                draws: operations.len() as u64,
                ..Operation::default()
            });
        }
    }
    (operations, numbers.len() as u64)
}
