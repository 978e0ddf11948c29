//! Themes about time: promises in seconds, and timers that need minutes.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::{busy_vms, fast_vms, repeat, set_election};
use crate::scenario::{Among, Chance, FaultKind as K, Scenario, Spread};

/// The default settings, and one fault at a time. VMs may be down for a few seconds at most.
pub(super) fn single_faults(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.reset(|path| !["cluster.snapshot_every", "cluster.keep_entries"].contains(&path));
    scenario.faults.clear();
    (scenario.cluster.voters, scenario.cluster.workers) = (3, rng.between(0, 2));
    (scenario.run.warmup, scenario.run.duration) = (Duration::from_secs(8), Duration::from_secs(60));
    fast_vms(scenario);
    scenario.hypervisor.kill = Spread::millis(1, 20);
    busy_vms(scenario, 8);
    (scenario.workload.operations_per_second, scenario.workload.stop) = (3, 1);
    let (planned, failures) =
        ([K::Retire, K::TransferLeader, K::Drain], [K::HostReboot, K::Isolate, K::Pause]);
    let (kinds, every, lasts, downtime_ms) = if rng.ratio(1, 2) {
        (planned, Spread::millis(5_000, 7_000), Spread::millis(10, 100), 1_500)
    } else {
        (failures, Spread::millis(18_000, 20_000), Spread::millis(1_000, 12_000), 7_000)
    };
    repeat(scenario, kinds[rng.below(3) as usize], every, lasts, Among::Any);
    scenario.run.downtime_max = Duration::from_millis(downtime_ms);
}

/// Many minutes with few changes. VMs crash again and again, or run, start and move for a long time.
pub(super) fn long_runs(scenario: &mut Scenario, rng: &mut Rng) {
    scenario.reset(|path| !path.starts_with("cluster.snapshot"));
    scenario.faults.clear();
    scenario.run.duration = Duration::from_secs(rng.between(300, 900));
    scenario.run.liveness = Duration::from_secs(600);
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.workers, cluster.lease_ttl) = (1, rng.between(1, 2), Duration::from_secs(20));
    set_election(scenario, 1_000, 5);
    busy_vms(scenario, rng.between(2, 6));
    let work = &mut scenario.workload;
    (work.clients, work.operations_per_second, work.create, work.start) = (1, 1, 20, 20);
    (work.get, work.stop, work.moves) = (100, rng.below(2), 4 * rng.below(2));
    let hypervisor = &mut scenario.hypervisor;
    hypervisor.lifetime = Spread::millis(100, if rng.ratio(1, 2) { 5_000 } else { 120_000 });
    hypervisor.start_slow_by = Spread::millis(10_000, 120_000);
    let chances = [
        (&mut hypervisor.guest_crashes, 1),
        (&mut hypervisor.guest_powers_off, 2),
        (&mut hypervisor.start_fails, 3),
        (&mut hypervisor.start_slow, 3),
        (&mut hypervisor.never_ready, 5),
        (&mut hypervisor.answer_lost, 10),
        (&mut hypervisor.volumes, 2),
    ];
    for (chance, count) in chances {
        *chance = if rng.ratio(1, 2) { Chance::one_in(count) } else { Chance::NEVER };
    }
    for _ in 0..2 {
        let kind =
            [K::Isolate, K::Crash, K::GreedyGuests, K::Reconfigure, K::OddRequests][rng.below(5) as usize];
        repeat(scenario, kind, Spread::millis(30_000, 300_000), Spread::millis(1_000, 90_000), Among::Any);
    }
}
