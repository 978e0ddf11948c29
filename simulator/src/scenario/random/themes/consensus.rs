//! Themes about the log: elections, votes, commits and reads.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::{clear_others, reliable_network, repeat, set_election};
use crate::scenario::{
    Among, Chance, CrashPoint, Fault, FaultKind, Scenario, Spread, Storage, Trigger, When,
};

/// Frequent elections among voters that crash and restart at once. In half of the cases, there are
/// no other faults.
pub(super) fn elections(scenario: &mut Scenario, rng: &mut Rng) {
    if rng.ratio(1, 2) {
        return votes(scenario, rng);
    }
    scenario.cluster.voters = scenario.cluster.voters.max(3);
    scenario.cluster.workers = 0;
    set_election(scenario, 20, 5);
    scenario.cluster.heartbeat_ticks = 2;
    scenario.process.restart = Spread::millis(1, 10);
    scenario.network.latency = Spread::millis(1, 40);
    scenario.network.loss = Chance::one_in(50);
    scenario.disk.latency = Spread::micros(200, 20_000);
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms, work.get) = (8, 40, 4, 12);
    let (soon, short) = (Spread::millis(500, 2_000), Spread::millis(100, 1_500));
    repeat(scenario, FaultKind::IsolateLeader, soon, short, Among::Any);
    let every = Spread::millis(50, 300);
    let crash = repeat(scenario, FaultKind::Crash, every, Spread::millis(1, 10), Among::Voters);
    crash.point = CrashPoint::AfterRelease;
    repeat(scenario, FaultKind::CrashLeader, Spread::millis(2_000, 6_000), short, Among::Any);
}

/// Two candidates in one term, among voters that crash right after their vote and restart at once.
pub(super) fn votes(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    (scenario.cluster.voters, scenario.cluster.workers) = (3, 0);
    set_election(scenario, 20, rng.between(3, 6));
    reliable_network(scenario, Spread::millis(1, 60));
    scenario.disk.latency = Spread::micros(200, 5_000);
    scenario.process.restart = Spread::millis(1, 5);
    (scenario.workload.clients, scenario.workload.operations_per_second) = (4, 10);
    let (often, short) = (Spread::millis(20, 80), Spread::millis(1, 5));
    let crash = repeat(scenario, FaultKind::Crash, often, short, Among::Voters);
    (crash.aim, crash.within) = (Some(Trigger::Election), Spread::millis(0, 1));
    crash.point = CrashPoint::AfterRelease;
    let (every, down) = (Spread::millis(300, 1_500), Spread::millis(50, 400));
    repeat(scenario, FaultKind::IsolateLeader, every, down, Among::Any);
}

/// Leaders that are cut off with entries that no other node has, and are elected again. Each
/// message has one entry (Ongaro, figure 3.7).
pub(super) fn unreplicated_entries(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (3, 0);
    (cluster.append_bytes_max, cluster.inflight_max, cluster.snapshot_every) = (0, 1, 1_000);
    set_election(scenario, 20, 6);
    reliable_network(scenario, Spread::millis(1, 30));
    scenario.disk.latency = Spread::micros(200, 5_000);
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms, work.get) = (16, 60, 4, 1);
    work.timeout = Duration::from_millis(500);
    let (soon, long) = (Spread::millis(100, 400), Spread::millis(100, 600));
    repeat(scenario, FaultKind::IsolateLeader, soon, long, Among::Any);
}

/// Leaders that want to transfer leadership just after a follower has failed.
pub(super) fn failed_transfers(scenario: &mut Scenario, rng: &mut Rng) {
    use FaultKind as K;
    clear_others(scenario, rng);
    (scenario.cluster.voters, scenario.cluster.workers) = (5, 0);
    set_election(scenario, 50, 10);
    // With few writes, the failed follower has as long a log as the others.
    scenario.workload.operations_per_second = rng.between(1, 4);
    let failure = [K::HostReboot, K::Pause, K::DiskStall, K::Isolate][rng.below(4) as usize];
    repeat(scenario, failure, Spread::millis(500, 2_000), Spread::millis(600, 2_000), Among::Followers);
    let planned = [K::Retire, K::Retire, K::Drain, K::TransferLeader][rng.below(4) as usize];
    repeat(scenario, planned, Spread::millis(1_000, 2_000), Spread::millis(10, 200), Among::Leader);
}

/// Voters that have to be replaced, while the first worker gets only small messages for minutes.
pub(super) fn stuck_learners(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    (scenario.cluster.voters, scenario.cluster.workers) = (3, rng.between(2, 3));
    (scenario.run.duration, scenario.workload.operations_per_second) = (Duration::from_secs(200), 1);
    let long = Spread::millis(70_000, 100_000);
    repeat(scenario, FaultKind::HostReboot, Spread::millis(50_000, 100_000), long, Among::Followers);
    let (node, messages) = (Some(4), vec!["append".into(), "snapshot-chunk".into()]);
    let hold = Fault::new(FaultKind::Hold, When::At(Duration::ZERO));
    scenario.faults.push(Fault { node, messages, lasts: Spread::millis(150_000, 200_000), ..hold });
}

/// Voters that are lost or leave, while one or two other hosts get only small messages for minutes.
pub(super) fn stalled_replicas(scenario: &mut Scenario, rng: &mut Rng) {
    let workers = rng.between(0, 2);
    (scenario.cluster.voters, scenario.cluster.workers) = (5, workers);
    (scenario.run.duration, scenario.workload.operations_per_second) = (Duration::from_secs(200), 1);
    let (stalled, gone) = match workers {
        0 => (vec![2, rng.between(2, 4)], vec![(FaultKind::MemberRemove, 5)]),
        1 => (vec![2, rng.between(2, 4)], vec![(FaultKind::HostReboot, 5)]),
        _ => (vec![7], vec![(FaultKind::HostReboot, 4), (FaultKind::HostReboot, 5)]),
    };
    let fault = |kind, node, at| {
        let fault = Fault::new(kind, When::At(Duration::from_secs(at)));
        Fault { node: Some(node), lasts: Spread::millis(180_000, 200_000), ..fault }.normalized()
    };
    let (messages, at) = (vec!["append".to_owned(), "snapshot-chunk".to_owned()], rng.between(0, 10));
    let hold = |node| Fault { messages: messages.clone(), ..fault(FaultKind::Hold, node, at) };
    scenario.faults = stalled.into_iter().map(hold).collect();
    scenario.faults.extend(gone.into_iter().map(|(kind, node)| fault(kind, node, rng.between(15, 25))));
}

/// Membership changes and partitions.
pub(super) fn members(scenario: &mut Scenario, rng: &mut Rng) {
    if rng.ratio(1, 2) {
        return joining_nodes(scenario, rng);
    }
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.spares) = (cluster.voters.max(3), cluster.spares.max(3));
    cluster.snapshot_every = rng.between(5, 50);
    let short = Spread::millis(200, 3_000);
    repeat(scenario, FaultKind::MemberAdd, Spread::millis(2_000, 8_000), short, Among::Any);
    repeat(scenario, FaultKind::MemberRemove, Spread::millis(3_000, 10_000), short, Among::Voters);
    repeat(scenario, FaultKind::Partition, Spread::millis(1_000, 5_000), short, Among::Any);
    repeat(scenario, FaultKind::Crash, Spread::millis(1_000, 4_000), short, Among::Voters);
    repeat(scenario, FaultKind::TransferLeader, Spread::millis(2_000, 8_000), short, Among::Any);
}

/// Membership changes by leaders that are cut off at that time. Joining nodes meet leaders that do
/// not know about them.
fn joining_nodes(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (if rng.ratio(2, 3) { 3 } else { 5 }, rng.between(0, 2));
    cluster.spares = rng.between(3, 5);
    cluster.lease_ttl = Duration::from_millis(rng.between(1_000, 3_000));
    cluster.kill_grace = Duration::from_millis(100);
    set_election(scenario, 50, 20);
    reliable_network(scenario, Spread::millis(1, 5));
    scenario.network.loss = Chance::one_in(10);
    // VMs would prevent the removal of hosts.
    let work = &mut scenario.workload;
    (work.create, work.start, work.stop, work.delete, work.get) = (4, 0, 0, 0, 2);
    let soon = Spread::millis(500, 2_000);
    repeat(scenario, FaultKind::MemberAdd, soon, soon, Among::Any);
    repeat(scenario, FaultKind::MemberRemove, Spread::millis(1_000, 3_000), soon, Among::Any);
    let kinds = [FaultKind::IsolateLeader, FaultKind::Split, FaultKind::Ring];
    let parts = rng.pick(&kinds).copied().unwrap_or(FaultKind::Split);
    repeat(scenario, parts, Spread::millis(1_000, 4_000), Spread::millis(2_000, 6_000), Among::Any);
}

/// Replaced voters, while the leader is cut off from most of the old ones.
pub(super) fn exchanges(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    cluster.voters = if rng.ratio(2, 3) { 3 } else { 5 };
    (cluster.workers, cluster.spares) = (rng.between(1, 2), 3);
    cluster.snapshot_every = rng.between(3, 50);
    cluster.keep_entries = rng.between(0, 5);
    cluster.lease_ttl = Duration::from_millis(1_000);
    cluster.kill_grace = Duration::from_millis(100);
    set_election(scenario, 20, 10);
    reliable_network(scenario, Spread::millis(5, 40));
    scenario.disk.latency = Spread::micros(200, 10_000);
    // VMs would prevent the removal of hosts.
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms) = (8, 30, 6);
    (work.create, work.start, work.stop, work.update, work.get) = (4, 0, 0, 4, 2);
    // Voters that are marked lost and come back after others have replaced them.
    let (often, silence) = (Spread::millis(1_000, 3_000), Spread::millis(1_200, 3_000));
    repeat(scenario, FaultKind::Isolate, often, silence, Among::Followers);
    repeat(scenario, FaultKind::MemberAdd, often, silence, Among::Any);
    repeat(scenario, FaultKind::MemberRemove, Spread::millis(3_000, 9_000), silence, Among::Voters);
    let split = repeat(
        scenario,
        FaultKind::Split,
        Spread::millis(200, 2_000),
        Spread::millis(1_000, 4_000),
        Among::Any,
    );
    (split.aim, split.within) = (Some(Trigger::Exchange), Spread::millis(5, 70));
}

/// Leaders that are paused with many pending reads, while the others elect another leader.
pub(super) fn late_reads(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    scenario.cluster.voters = if rng.ratio(1, 2) { 3 } else { 5 };
    scenario.cluster.workers = 0;
    set_election(scenario, 50, 20);
    reliable_network(scenario, Spread::millis(1, 20));
    scenario.disk.latency = Spread::micros(200, 2_000);
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms) = (32, 120, 6);
    (work.create, work.start, work.stop, work.delete, work.update) = (3, 1, 1, 2, 3);
    (work.get, work.list, work.timeout) = (12, 2, Duration::from_millis(400));
    work.give_up = Duration::from_secs(5);
    let (every, long) = (Spread::millis(2_000, 6_000), Spread::millis(1_200, 1_900));
    repeat(scenario, FaultKind::Pause, every, long, Among::Leader);
    let split = repeat(scenario, FaultKind::Split, every, long, Among::Any);
    (split.aim, split.within) = (Some(Trigger::Election), Spread::millis(0, 5));
}

/// The production store, with frequent snapshots that a crash or a power loss interrupts.
pub(super) fn storage(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    let cluster = &mut scenario.cluster;
    cluster.storage = Storage::Redb;
    cluster.voters = if rng.ratio(1, 2) { 1 } else { 3 };
    (cluster.workers, cluster.spares) = (0, 1);
    (cluster.snapshot_every, cluster.keep_entries) = (rng.between(2, 6), rng.between(0, 3));
    if rng.ratio(1, 2) {
        // Snapshots are written in many turns.
        (cluster.snapshot_part_bytes, cluster.chunk_bytes) = (rng.between(64, 512), rng.between(64, 512));
    } else {
        // Records of the journal have several sectors, so a power loss can tear them.
        scenario.workload.payload_bytes_max = 4_000;
    }
    set_election(scenario, 20, 5);
    scenario.run.duration = Duration::from_secs(30);
    scenario.disk.latency = Spread::millis(1, 10);
    scenario.workload.operations_per_second = 30;
    let (every, down) = (Spread::millis(200, 1_500), Spread::millis(1, 200));
    let crash = repeat(scenario, FaultKind::Crash, every, down, Among::Any);
    crash.point = CrashPoint::MidWrite;
    let reboot = repeat(scenario, FaultKind::HostReboot, every, down, Among::Any);
    (reboot.aim, reboot.within) = (Some(Trigger::Write), Spread::millis(0, 8));
    repeat(scenario, FaultKind::DiskLost, Spread::millis(4_000, 12_000), down, Among::Any);
}

/// Large VMs on slow hosts, and no faults. No work may delay the heartbeats so long that a host loses
/// its lease.
pub(super) fn slow_hosts(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.reset(|_| true);
    scenario.faults.clear();
    scenario.run.duration = Duration::from_secs(60);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (3, rng.between(0, 2));
    cluster.lease_ttl = Duration::from_millis(3_000);
    (cluster.snapshot_every, cluster.keep_entries) = (rng.between(20, 60), rng.between(0, 20));
    (cluster.snapshot_part_bytes, cluster.chunk_bytes) = (16 << 10, 16 << 10);
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms) = (4, rng.between(2, 4), 40);
    (work.create, work.start, work.stop, work.delete, work.update) = (4, 4, 0, 0, 1);
    (work.vm_vcpus_max, work.vm_memory_mib_max) = (1, 64);
    // A list would take more time than such a host has.
    (work.list, work.payload_bytes_max) = (0, 64 << 10);
    scenario.network.bytes_per_second = rng.between(4_000_000, 16_000_000);
    scenario.disk.bytes_per_second = rng.between(1_000_000, 2_000_000);
    scenario.process.bytes_per_second = rng.between(1_000_000, 2_000_000);
}

/// Outages of hosts whose specs take longer than a lease to pass the leader's link.
pub(super) fn slow_links(scenario: &mut Scenario, rng: &mut Rng) {
    slow_hosts(scenario, rng);
    (scenario.disk.bytes_per_second, scenario.process.bytes_per_second) = (0, 0);
    (scenario.cluster.workers, scenario.run.duration) = (rng.between(1, 5), Duration::from_secs(120));
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms) = (2, 2, 60);
    (work.get, work.secrets) = (0, Chance::one_in(4));
    scenario.network.bytes_per_second = 250_000 << rng.below(3);
    let (late, lasts) = (Spread::millis(40_000, 110_000), Spread::millis(500, 8_000));
    for kind in [FaultKind::CrashAll, FaultKind::Crash, FaultKind::Isolate] {
        repeat(scenario, kind, late, lasts, Among::Any);
    }
}

/// Voters that fall behind all the time, some with entries that were never committed. Snapshots are written and
/// sent in many parts, so several of them overlap.
pub(super) fn snapshots(scenario: &mut Scenario, rng: &mut Rng) {
    clear_others(scenario, rng);
    scenario.run.duration = Duration::from_secs(20);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers, cluster.changes_max) = (3, 0, rng.between(1, 20));
    (cluster.snapshot_every, cluster.keep_entries) = (rng.between(2, 12), rng.between(0, 2));
    (cluster.snapshot_part_bytes, cluster.chunk_bytes) = (64 << rng.below(5), 256 << rng.below(8));
    (cluster.sessions_max, cluster.answers_max) = (32, 2);
    cluster.storage = if rng.ratio(1, 6) { Storage::Redb } else { Storage::Modelled };
    set_election(scenario, 20, 10);
    reliable_network(scenario, Spread::micros(200, 5_000));
    scenario.disk.latency = Spread::micros(200, 1_000 << rng.below(5));
    (scenario.disk.stall, scenario.disk.stall_for) = (Chance::one_in(200), Spread::millis(20, 300));
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.vms, work.get) = (16, rng.between(10, 60), 4, 1);
    let (often, short) = (Spread::millis(300, 2_000), Spread::millis(100, 800));
    for kind in [FaultKind::IsolateLeader, FaultKind::Isolate, FaultKind::Pause, FaultKind::OddRequests] {
        repeat(scenario, kind, often, short, Among::Any);
    }
    let crash = repeat(scenario, FaultKind::Crash, Spread::millis(1_000, 6_000), short, Among::Any);
    (crash.aim, crash.within) = (Some(Trigger::Snapshot), Spread::millis(0, 50));
}
