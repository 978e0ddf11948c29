//! Themes about the whole interface: a cluster that mostly works, so that its VMs get far.

use blixard_node::rng::Rng;
use blixard_node::spec::VmSpec;
use blixard_node::time::Duration;

use super::{fast_vms, repeat};
use crate::scenario::{Among, Chance, FaultKind, Scenario, Spread, Trigger};

/// Most features of specs at once on a few VMs, with a few kinds of faults.
pub(super) fn many_features(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.reset(|path| path == "cluster.storage");
    scenario.run.duration = Duration::from_secs(rng.between(10, 50));
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers) = (cluster.voters.min(3), cluster.workers.min(3));
    (cluster.old_hosts, cluster.first_lease_ttl) = (0, Duration::ZERO);
    cluster.lease_ttl = cluster.lease_ttl.min(Duration::from_secs(3));
    let work = &mut scenario.workload;
    (work.vms, work.operations_per_second) = (rng.between(2, 12), rng.between(2, 20));
    (work.start, work.stop, work.update) = (6, rng.between(0, 4), rng.between(0, 4));
    (work.delete, work.get, work.list) = (rng.between(0, 2), 1, 1);
    if rng.ratio(1, 3) {
        // The cluster is full, with about four VMs on each host.
        cluster.workers = cluster.workers.min(1);
        (work.vms, work.operations_per_second) = (8 * (cluster.voters + cluster.workers), 15);
        (work.vm_vcpus_max, work.vm_memory_mib_max) = (cluster.host_vcpus.div_ceil(2), 64);
    }
    let hypervisor = &mut scenario.hypervisor;
    hypervisor.lifetime = Spread::millis(100, 10_000);
    let features = [
        &mut work.restart_seldom,
        &mut work.failover_waits,
        &mut work.isolation,
        &mut work.priorities,
        &mut work.groups,
        &mut work.requires,
        &mut hypervisor.guest_crashes,
        &mut hypervisor.guest_powers_off,
        &mut hypervisor.builds,
        &mut hypervisor.volumes,
    ];
    for chance in features {
        *chance = if rng.ratio(1, 3) { Chance::NEVER } else { Chance::one_in(rng.between(1, 3)) };
    }
    rng.shuffle(&mut scenario.faults);
    scenario.faults.truncate(rng.between(0, 2) as usize);
    use FaultKind as K;
    let (every, lasts) = (Spread::millis(2_000, 12_000), Spread::millis(10, 10_000));
    for _ in 0..2 {
        let kinds = [
            K::Isolate,
            K::Isolate,
            K::HostReboot,
            K::Crash,
            K::Reconfigure,
            K::Drain,
            K::PowerOff,
            K::MemberRemove,
        ];
        let fault = repeat(scenario, kinds[rng.below(kinds.len() as u64) as usize], every, lasts, Among::Any);
        if rng.ratio(1, 4) {
            (fault.aim, fault.within) = (Some(Trigger::VmStops), Spread::millis(0, 20));
        }
    }
    if rng.ratio(1, 8) {
        repeat(scenario, K::NewCluster, Spread::millis(5_000, 20_000), Spread::millis(10, 5_000), Among::Any);
    }
    if rng.ratio(1, 6) {
        // The new version finds all that the old one has left behind.
        (scenario.cluster.old_hosts, scenario.cluster.spares) = (1, 0);
        repeat(scenario, K::Upgrade, Spread::millis(4_000, 20_000), Spread::millis(10, 500), Among::Any);
    }
    repeat(scenario, K::OddRequests, Spread::millis(500, 4_000), lasts, Among::Any);
}

/// Roll-outs and other changes of running VMs, with all features and faults of [`many_features`].
pub(super) fn deployments(scenario: &mut Scenario, rng: &mut Rng) {
    many_features(scenario, rng);
    scenario.run.duration = Duration::from_secs(60);
    (scenario.workload.vms, scenario.workload.operations_per_second) = (2, 1);
    if rng.ratio(2, 3) {
        fast_vms(scenario);
    }
    let every = Spread::millis(100, 500 << rng.below(4));
    repeat(scenario, FaultKind::Deploy, every, every, Among::Any);
}

/// Up to two thousand VMs, or a few with the largest specs. The node has its default limits.
pub(super) fn large_state(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.reset(|_| true);
    scenario.faults.clear();
    scenario.run.duration = Duration::from_secs(8);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers, cluster.host_vcpus) = (3, rng.between(1, 4), 1_024);
    (cluster.snapshot_every, cluster.chunk_bytes) = (if rng.ratio(1, 2) { 10_000 } else { 500 }, 256 << 10);
    let work = &mut scenario.workload;
    (work.create, work.start, work.stop, work.delete, work.get, work.list) = (8, 8, 1, 0, 0, 0);
    (work.vm_vcpus_max, work.vm_memory_mib_max, work.clients) = (1, 16, 32);
    if rng.ratio(1, 2) {
        (work.vms, work.list, work.payload_bytes_max) = (64, 4, VmSpec::PAYLOAD_LEN_MAX as u64);
    } else {
        work.vms = 250 << rng.below(4);
    }
    work.operations_per_second = work.vms / 2;
    fast_vms(scenario);
    let (late, long) = (Spread::millis(3_000, 7_000), Spread::millis(1_000, 8_000));
    repeat(scenario, FaultKind::HostReboot, late, long, Among::Any);
    repeat(scenario, FaultKind::OddRequests, Spread::millis(500, 2_000), long, Among::Any);
}
