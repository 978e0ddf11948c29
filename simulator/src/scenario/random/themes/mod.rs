//! Themes: most random scenarios concentrate on one part of the system, with short times
//! and frequent faults.
//!
//! Without a theme, a scenario has a little of everything. A theme makes rare combinations of two
//! events frequent.

mod consensus;
mod features;
mod hosts;
mod leases;
mod levels;
mod people;
mod times;

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use crate::scenario::{Among, Chance, Fault, FaultKind, Network, Scenario, Spread, When};

type Theme = fn(&mut Scenario, &mut Rng);

/// All themes. Some are listed several times, to be drawn more often.
const THEMES: [Theme; 51] = [
    consensus::elections,
    consensus::votes,
    consensus::unreplicated_entries,
    consensus::members,
    consensus::exchanges,
    consensus::exchanges,
    consensus::late_reads,
    consensus::slow_hosts,
    consensus::slow_links,
    consensus::storage,
    consensus::storage,
    consensus::snapshots,
    consensus::snapshots,
    times::single_faults,
    times::single_faults,
    times::long_runs,
    times::long_runs,
    times::long_runs,
    hosts::scarce_room,
    leases::leases,
    leases::minority,
    leases::clocks,
    leases::earlier_leaders,
    leases::earlier_leaders,
    leases::shorter_leases,
    leases::lost_hosts,
    leases::lost_hosts,
    leases::pinned_vms,
    leases::pinned_vms,
    hosts::reboots,
    hosts::old_answers,
    hosts::old_reports,
    hosts::late_exits,
    hosts::agents,
    hosts::moving_vms,
    hosts::new_volumes,
    hosts::new_volumes,
    hosts::full_hosts,
    hosts::scarce_room,
    hosts::scarce_room,
    hosts::agents,
    hosts::live_moves,
    hosts::live_moves,
    hosts::volume_moves,
    hosts::filled_disks,
    hosts::filled_disks,
    levels::upgrades,
    levels::upgrades,
    people::new_roles,
    people::new_roles,
    people::new_roles,
];

/// Applies a random theme to `scenario`, or none.
pub(super) fn apply(scenario: &mut Scenario, rng: &mut Rng) {
    match rng.below(100) {
        0..60 => rng.pick(&THEMES).into_iter().for_each(|theme| theme(scenario, rng)),
        60..83 => features::many_features(scenario, rng),
        83 => hosts::old_assignments(scenario, rng),
        84 => hosts::unanswered_stops(scenario, rng),
        85 => features::large_state(scenario, rng),
        86..93 => features::deployments(scenario, rng),
        93 => hosts::hanging_stops(scenario, rng),
        94..96 => consensus::failed_transfers(scenario, rng),
        96 => consensus::stuck_learners(scenario, rng),
        97 => consensus::stalled_replicas(scenario, rng),
        98 => hosts::moved_members(scenario, rng),
        _ => {}
    }
    if scenario.run.downtime_max == Duration::ZERO && rng.ratio(1, 4) {
        slow_commits(scenario);
    }
}

/// Lets entries wait in the log most of the time, so that the leader decides on a state that is about to change.
fn slow_commits(scenario: &mut Scenario) {
    let hold =
        repeat(scenario, FaultKind::Hold, Spread::millis(300, 2_000), Spread::millis(100, 1_500), Among::Any);
    hold.messages = vec!["append".into()];
}

/// Replaces the random faults of `kind` by repeated ones.
fn repeat(
    scenario: &mut Scenario,
    kind: FaultKind,
    every: Spread,
    lasts: Spread,
    among: Among,
) -> &mut Fault {
    scenario.faults.retain(|fault| fault.kind != kind);
    let fault = Fault { lasts, among, ..Fault::new(kind, When::Every(every)) };
    scenario.faults.push(fault.normalized());
    let last = scenario.faults.len() - 1;
    &mut scenario.faults[last]
}

/// Usually removes the other faults, and makes the run long enough for rare events.
fn clear_others(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.run.duration = scenario.run.duration.max(Duration::from_secs(60));
    if rng.ratio(1, 8) {
        return;
    }
    const KEPT: [&str; 9] = [
        "cluster.changes_max",
        "workload.clean_up",
        "cluster.voters",
        "cluster.workers",
        "cluster.spares",
        "cluster.snapshot_every",
        "cluster.keep_entries",
        "cluster.chunk_bytes",
        "disk.latency",
    ];
    let is_kept = |path: &str| {
        KEPT.contains(&path) || ["run.", "network.", "clock."].iter().any(|part| path.starts_with(part))
    };
    scenario.reset(|path| !is_kept(path));
    scenario.faults.clear();
}

/// Sets the election timeout to between `ticks` and twice as many ticks of `tick_ms`.
fn set_election(scenario: &mut Scenario, tick_ms: u64, ticks: u64) {
    let cluster = &mut scenario.cluster;
    cluster.tick = Duration::from_millis(tick_ms);
    (cluster.heartbeat_ticks, cluster.election_ticks) = (ticks.div_ceil(5), ticks);
}

/// Makes VMs prepare, start and stop at once.
fn fast_vms(scenario: &mut Scenario) {
    let hypervisor = &mut scenario.hypervisor;
    (hypervisor.prepare, hypervisor.start) = (Spread::millis(1, 20), Spread::millis(5, 50));
    (hypervisor.stop, hypervisor.answer) = (Spread::millis(5, 100), Spread::millis(1, 5));
}

/// Makes the network reliable.
fn reliable_network(scenario: &mut Scenario, latency: Spread) {
    let encode = scenario.network.encode;
    scenario.network = Network { latency, encode, ..Network::default() };
}

/// A few VMs that are started and stopped all the time.
fn busy_vms(scenario: &mut Scenario, vms: u64) {
    let work = &mut scenario.workload;
    (work.vms, work.clients, work.operations_per_second) = (vms, 10, 40);
    (work.create, work.start, work.stop) = (2, 5, 5);
    (work.delete, work.update, work.get, work.list) = (0, 0, 1, 0);
    (work.vm_vcpus_max, work.vm_memory_mib_max) = (1, 64);
}

/// Many VMs that are started once. Some never become ready.
fn stable_vms(scenario: &mut Scenario, vms: u64) {
    busy_vms(scenario, vms);
    scenario.workload.stop = 0;
    scenario.hypervisor.never_ready = Chance::one_in(10);
    scenario.cluster.host_vcpus = scenario.cluster.host_vcpus.max(vms);
}
