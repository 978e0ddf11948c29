//! Themes about hosts: agents and hypervisors, and delayed messages about them.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::{busy_vms, clear_others, fast_vms, reliable_network, repeat, set_election, stable_vms};
use crate::scenario::{Among, Chance, Fault, FaultKind, Scenario, Spread, Storage, Trigger, When};

/// VMs with new volumes on hosts that are lost soon after.
pub(super) fn new_volumes(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (3, rng.between(2, 4));
    (cluster.lease_ttl, cluster.kill_grace) = (Duration::from_secs(1), Duration::from_millis(100));
    set_election(scenario, 50, 10);
    fast_vms(scenario);
    scenario.hypervisor.kill = Spread::millis(50, 100);
    scenario.hypervisor.volumes = Chance { numerator: 3, denominator: 4 };
    reliable_network(scenario, Spread::micros(200, 5_000));
    busy_vms(scenario, rng.between(10, 20));
    let work = &mut scenario.workload;
    (work.create, work.start, work.stop, work.delete) = (5, 5, 1, 2);
    let (often, long) = (Spread::millis(300, 1_500), Spread::millis(1_500, 4_000));
    repeat(scenario, FaultKind::Isolate, often, long, Among::Workers);
}

/// Hosts that reboot while answers to them are in transit.
pub(super) fn reboots(scenario: &mut Scenario, rng: &mut Rng) {
    late(scenario, rng);
    let (every, short) = (Spread::millis(500, 2_500), Spread::millis(1, 200));
    repeat(scenario, FaultKind::HostReboot, every, short, Among::Workers);
    repeat(scenario, FaultKind::Crash, Spread::millis(1_000, 5_000), short, Among::Workers);
}

/// Answers that reach a host after newer ones, about VMs that have moved since.
pub(super) fn old_answers(scenario: &mut Scenario, rng: &mut Rng) {
    late(scenario, rng);
    scenario.network.reordering = Chance::one_in(5);
    scenario.network.reordering_delay = Spread::millis(300, 4_000);
}

/// Heartbeats that overtake each other while leaders change. The answer to a later one may have older assignments.
pub(super) fn old_assignments(scenario: &mut Scenario, rng: &mut Rng) {
    late(scenario, rng);
    (scenario.cluster.workers, scenario.workload.vms) = (4, 20);
    set_election(scenario, 100, 10);
    scenario.network.reordering = Chance::one_in(5);
    scenario.network.reordering_delay = Spread::millis(100, 1_000);
    let short = Spread::millis(200, 1_000);
    repeat(scenario, FaultKind::TransferLeader, Spread::millis(100, 400), short, Among::Any);
    repeat(scenario, FaultKind::Hold, short, short, Among::Any).messages = vec!["heartbeat-ack".into()];
}

/// Late reports about VMs that are started again before their stop is confirmed.
pub(super) fn old_reports(scenario: &mut Scenario, rng: &mut Rng) {
    late(scenario, rng);
    scenario.cluster.workers = rng.between(1, 2);
    scenario.workload.vms = rng.between(6, 12);
}

/// VMs that are started and stopped all the time, on workers with slow messages in one direction.
fn late(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (3, rng.between(2, 4));
    cluster.lease_ttl = Duration::from_millis(rng.between(5_000, 10_000));
    set_election(scenario, 100, 20);
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 5_000));
    scenario.disk.latency = Spread::micros(200, 3_000);
    busy_vms(scenario, rng.between(3, 8));
    (scenario.workload.clients, scenario.workload.operations_per_second) = (32, 120);
    let (every, long) = (Spread::millis(500, 3_000), Spread::millis(500, 4_000));
    let lag = repeat(scenario, FaultKind::Lag, every, long, Among::Workers);
    lag.by = Spread::millis(200, 2_000);
}

/// Guests that end by themselves, and late reports of hypervisors about that.
pub(super) fn late_exits(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (1, rng.between(0, 2));
    cluster.lease_ttl = Duration::from_millis(rng.between(5_000, 10_000));
    fast_vms(scenario);
    busy_vms(scenario, rng.between(3, 8));
    scenario.workload.restart_seldom = Chance::one_in(2);
    let (hypervisor, often) = (&mut scenario.hypervisor, Chance { numerator: 3, denominator: 4 });
    hypervisor.stop = Spread::millis(5, 1_000);
    (hypervisor.exit_late, hypervisor.exit_late_by) = (often, Spread::millis(200, 6_000));
    (hypervisor.list_late, hypervisor.list_late_by) = (often, Spread::millis(200, 6_000));
    (hypervisor.start_uncertain, hypervisor.exit_silent) = (Chance::one_in(6), Chance::NEVER);
    (hypervisor.guest_crashes, hypervisor.guest_powers_off) = (often, often);
    hypervisor.lifetime = Spread::millis(20, 2_000);
    let (every, down) = (Spread::millis(4_000, 12_000), Spread::millis(5, 500));
    repeat(scenario, FaultKind::Crash, every, down, Among::Any);
}

/// A few VMs that are started and stopped all the time on hosts with crashing daemons, slow
/// hypervisor answers and short client sessions.
pub(super) fn agents(scenario: &mut Scenario, rng: &mut Rng) {
    let cluster = &mut scenario.cluster;
    cluster.workers = cluster.workers.max(2);
    (cluster.sessions_max, cluster.answers_max) = (rng.between(4, 16), rng.between(1, 2));
    let work = &mut scenario.workload;
    (work.vms, work.operations_per_second) = (rng.between(3, 10), rng.between(20, 60));
    (work.create, work.start, work.stop, work.delete) = (3, 5, 5, rng.between(0, 2));
    work.timeout = Duration::from_millis(rng.between(300, 1_000));
    work.keep_volumes = Chance::NEVER;
    scenario.network.reordering = Chance::one_in(20);
    scenario.network.reordering_delay = Spread::millis(50, 4_000);
    let hypervisor = &mut scenario.hypervisor;
    (hypervisor.start, hypervisor.stop) = (Spread::millis(5, 500), Spread::millis(50, 4_000));
    hypervisor.start_uncertain = Chance::one_in(5);
    hypervisor.stop_unsupported = Chance::one_in(5);
    (hypervisor.answer_late, hypervisor.answer_late_by) = (Chance::one_in(5), Spread::millis(50, 5_000));
    (hypervisor.list_late, hypervisor.list_late_by) = (Chance::one_in(2), Spread::millis(200, 900));
    hypervisor.stop_hangs = Chance::one_in(4);
    (hypervisor.guest_crashes, hypervisor.lifetime) = (Chance::one_in(4), Spread::millis(100, 8_000));
    scenario.faults.retain(|fault| fault.kind != FaultKind::HostReboot);
    repeat(scenario, FaultKind::Crash, Spread::millis(500, 3_000), Spread::millis(5, 500), Among::Any);
}

/// VMs that move between hosts, and are deleted with the data they left on each.
pub(super) fn moving_vms(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    scenario.cluster.workers = rng.between(2, 4);
    fast_vms(scenario);
    busy_vms(scenario, rng.between(4, 10));
    let work = &mut scenario.workload;
    (work.create, work.delete, work.keep_volumes) = (5, 2, Chance::NEVER);
    scenario.hypervisor.purge_fails = Chance::one_in(5);
    let (every, long) = (Spread::millis(3_000, 8_000), Spread::millis(100, 3_000));
    repeat(scenario, FaultKind::Cordon, every, long, Among::Any);
    repeat(scenario, FaultKind::Crash, every, Spread::millis(5, 500), Among::Any);
}

/// VMs that move while they run. Many moves break off, or are not confirmed.
pub(super) fn live_moves(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    (scenario.cluster.voters, scenario.cluster.workers) = (3, rng.between(1, 3));
    set_election(scenario, 50, 10);
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 20_000));
    busy_vms(scenario, rng.between(3, 8));
    let work = &mut scenario.workload;
    (work.create, work.start, work.stop, work.moves) = (2, 4, 1, 8);
    let hypervisor = &mut scenario.hypervisor;
    (hypervisor.start_uncertain, hypervisor.start_fails) = (Chance::one_in(4), Chance::one_in(10));
    (hypervisor.volumes, hypervisor.supervisor_dies) = (Chance::one_in(2), Chance::one_in(3));
    hypervisor.lifetime = Spread::millis(50, 3_000);
    let (every, short) = (Spread::millis(1_000, 5_000), Spread::millis(5, 500));
    repeat(scenario, FaultKind::Crash, every, short, Among::Any);
    repeat(scenario, FaultKind::Isolate, every, Spread::millis(100, 4_000), Among::Workers);
    let kinds = [FaultKind::HostReboot, FaultKind::Pause, FaultKind::Retire, FaultKind::GreedyGuests];
    let fault = repeat(scenario, kinds[rng.below(4) as usize], every, Spread::millis(5, 2_000), Among::Any);
    (fault.aim, fault.within) = (Some(Trigger::VmMoves), Spread::millis(0, 200));
    // With few requests, nothing else ends a move that is stuck.
    scenario.workload.operations_per_second = 2 << rng.below(5);
}

/// VMs that several operators stop, start and move with their volumes at the same time.
pub(super) fn volume_moves(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    (scenario.cluster.voters, scenario.cluster.workers) = (3, rng.between(0, 2));
    set_election(scenario, 50, 10);
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 20_000));
    scenario.hypervisor.volumes = Chance { numerator: 1, denominator: 1 };
    let (often, short) = (Spread::millis(200, 1_500), Spread::millis(1, 1_000));
    repeat(scenario, FaultKind::MoveVolumes, often, short, Among::Any);
    let (every, long) = (Spread::millis(500, 3_000), Spread::millis(200, 2_000));
    repeat(scenario, FaultKind::Lag, every, long, Among::Any).by = Spread::millis(50, 1_000);
    repeat(scenario, FaultKind::Crash, Spread::millis(2_000, 8_000), short, Among::Any);
}

/// More VMs than fit on the hosts, requested by many clients at once, with colliding ports and
/// builds that must match.
pub(super) fn full_hosts(scenario: &mut Scenario, rng: &mut Rng) {
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second) = (rng.between(12, 24), rng.between(40, 120));
    (work.vms, work.create, work.start, work.stop) = (rng.between(10, 40), 3, 6, 4);
    (work.vm_vcpus_max, work.vm_memory_mib_max) =
        if rng.ratio(3, 4) { (1, 64) } else { (scenario.cluster.host_vcpus, work.vm_memory_mib_max) };
    work.ports = Chance { numerator: 3, denominator: 4 };
    scenario.disk.latency = Spread::millis(2, 20);
    scenario.hypervisor.builds = Chance::one_in(2);
    scenario.hypervisor.builds_differ = Chance::one_in(3);
    (scenario.hypervisor.prepare, scenario.hypervisor.start) =
        (Spread::millis(1, 200), Spread::millis(5, 200));
}

/// More VMs than fit, some of which are more important than others, and hosts that are lost.
pub(super) fn scarce_room(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers, cluster.old_hosts) = (3, rng.between(0, 2), 0);
    (cluster.host_vcpus, cluster.host_memory_mib) = (rng.between(2, 12), 4_096);
    cluster.lease_ttl = Duration::from_millis(rng.between(1_000, 3_000));
    let vcpus = cluster.host_vcpus;
    set_election(scenario, 50, 20);
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 5_000));
    busy_vms(scenario, rng.between(10, 30));
    let work = &mut scenario.workload;
    (work.vm_vcpus_max, work.stop) = (rng.between(vcpus / 2, vcpus), rng.between(0, 2));
    (work.operations_per_second, work.moves) = (15, rng.below(2));
    (work.priorities, work.groups) = (Chance { numerator: 3, denominator: 4 }, Chance::one_in(4));
    let (every, down) = (Spread::millis(5_000, 15_000), Spread::millis(3_000, 10_000));
    repeat(scenario, FaultKind::HostReboot, every, down, Among::Any);
    repeat(scenario, FaultKind::Isolate, every, down, Among::Any);
}

/// Important VMs that wait for room, and hypervisors that fail to end the others, often for a minute.
pub(super) fn hanging_stops(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    scenario.run.duration = Duration::from_secs(180);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (if rng.ratio(1, 2) { 1 } else { 3 }, rng.between(1, 3));
    (cluster.host_vcpus, cluster.old_hosts) = (1, 0);
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 5_000));
    busy_vms(scenario, rng.between(8, 14));
    let work = &mut scenario.workload;
    (work.operations_per_second, work.stop) = (1, 0);
    work.priorities = Chance { numerator: 3, denominator: 4 };
    scenario.buggify.hypervisor_request_fails = Chance { numerator: 19, denominator: 20 };
}

/// Stops whose answers are lost, and late lists that still have their VMs. The agent must repeat those stops.
pub(super) fn unanswered_stops(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    scenario.run.duration = Duration::from_secs(180);
    (scenario.cluster.voters, scenario.cluster.workers) = (1, rng.between(2, 3));
    fast_vms(scenario);
    reliable_network(scenario, Spread::micros(200, 5_000));
    busy_vms(scenario, rng.between(12, 20));
    scenario.workload.operations_per_second = 5;
    let (hypervisor, often) = (&mut scenario.hypervisor, Chance { numerator: 3, denominator: 4 });
    (hypervisor.stop_hangs, hypervisor.answer_lost) = (often, Chance::one_in(3));
    (hypervisor.list_late, hypervisor.list_late_by) = (often, Spread::millis(5_000, 9_000));
}

/// Guests that fill the disks of their hosts, and hosts that are lost with them.
pub(super) fn filled_disks(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (if rng.ratio(1, 2) { 1 } else { 3 }, rng.between(1, 2));
    // The stores grow.
    (cluster.storage, cluster.snapshot_every) = (Storage::Redb, 1_000);
    cluster.lease_ttl = Duration::from_millis(rng.between(1_000, 3_000));
    cluster.kill_grace = Duration::from_millis(100);
    fast_vms(scenario);
    scenario.hypervisor.kill = Spread::millis(50, 100);
    reliable_network(scenario, Spread::micros(200, 5_000));
    stable_vms(scenario, rng.between(4, 12));
    let (soon, long) = (Spread::millis(3_000, 10_000), Spread::millis(10_000, 30_000));
    repeat(scenario, FaultKind::GreedyGuests, soon, long, Among::Any).times = rng.between(2, 4);
    scenario.workload.operations_per_second = 10;
    scenario.hypervisor.volumes = Chance::one_in(3);
    (scenario.buggify.disk_store_low, scenario.buggify.disk_partly_freed) =
        (Chance::one_in(20), Chance::one_in(4));
    // New daemons find volumes of all sizes.
    repeat(scenario, FaultKind::Crash, soon, Spread::millis(5, 500), Among::Any);
    let down = Spread::millis(3_000, 10_000);
    repeat(scenario, FaultKind::HostReboot, Spread::millis(5_000, 15_000), down, Among::Any);
}

/// Host 2 is away while new hosts join, host 3 is removed, and host 1 gets another address.
pub(super) fn moved_members(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.faults.clear();
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers, cluster.spares) = (3, 0, rng.between(2, 4));
    // With old hosts, no address changes.
    cluster.old_hosts = 0;
    (scenario.run.warmup, scenario.run.duration) = (Duration::from_secs(10), Duration::from_secs(60));
    scenario.workload.operations_per_second = 1;
    let (often, seldom) = (Spread::millis(1_000, 3_000), Spread::millis(4_000, 8_000));
    repeat(scenario, FaultKind::MemberAdd, often, often, Among::Any);
    repeat(scenario, FaultKind::Reconfigure, seldom, Spread::millis(1_000, 6_000), Among::Any).node = Some(1);
    let away = if rng.ratio(1, 2) { FaultKind::Isolate } else { FaultKind::HostReboot };
    for (kind, node, at) in [(away, 2, 0), (FaultKind::MemberRemove, 3, rng.between(5, 30))] {
        let fault = Fault::new(kind, When::At(Duration::from_secs(at)));
        let lasts = Spread::millis(55_000, 60_000);
        scenario.faults.push(Fault { node: Some(node), lasts, ..fault }.normalized());
    }
}
