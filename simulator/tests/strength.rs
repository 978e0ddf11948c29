//! Tests of the simulator's own strength: triggers, flipped bits and rare events occur. The node
//! survives them, or the run proves why it could not.

use blixard_node::probes::Probe as NodeProbe;
use blixard_node::time::Duration;
use blixard_sim::cluster::Blixard;
use blixard_sim::engine::SystemUnderTest as _;
use blixard_sim::engine::probes::{ClusterProbe, Probe};
use blixard_sim::engine::report::Report;
use blixard_sim::faulty_backend::FaultyBackend;
use blixard_sim::scenario::{
    Among, Chance, Fault, FaultKind, Outcome, RareEvent, Scenario, Spread, Storage, Trigger, When,
};
use blixard_sim::trace::{Entry, Kind};

fn every(kind: FaultKind, least_ms: u64, most_ms: u64) -> Fault {
    Fault::new(kind, When::Every(Spread::millis(least_ms, most_ms)))
}

fn scenario(faults: Vec<Fault>) -> Scenario {
    let mut scenario = Scenario { name: "test".into(), faults, ..Scenario::default() };
    scenario.cluster.snapshot_every = 40;
    scenario.cluster.keep_entries = 5;
    scenario.cluster.chunk_bytes = 512;
    scenario.run.duration = Duration::from_secs(40);
    scenario
}

fn run(scenario: &Scenario, seed: u64) -> Report {
    Blixard::default().run(scenario, seed, None)
}

fn held(scenario: &Scenario, seed: u64) -> Report {
    let report = run(scenario, seed);
    assert_eq!(report.outcome, Outcome::Held, "seed {seed}: {:?} {:?}", report.violation, report.proof);
    report
}

/// A node started with the ID of a living member is refused, and that member keeps its lease and
/// its VMs.
#[test]
fn living_member_does_not_notice_a_node_that_claims_its_id() {
    let claims =
        |after| Fault { lasts: Spread::millis(5_000, 9_000), ..every(FaultKind::Impostor, after, after) };
    let mut scenario = scenario(vec![claims(4_000)]);
    scenario.cluster.spares = 1;
    for seed in 0..20 {
        let mut entries: Vec<Entry> = Vec::new();
        let report = Blixard::default().run(&scenario, seed, Some(&mut entries));
        assert_eq!(report.outcome, Outcome::Held, "seed {seed}: {:?}", report.violation);
        // Later, hosts outside the core are cut off.
        let affected = entries.iter().take_while(|entry| !entry.is("what", "liveness"));
        let events: Vec<String> = affected
            .filter(|entry| entry.kind == Kind::Told)
            .filter_map(|entry| entry.text("what"))
            .collect();
        assert!(events.iter().any(|what| what == "refused"), "seed {seed}: no node was refused");
        let noticed = events.iter().find(|what| matches!(what.as_str(), "lease-expired" | "host-lost"));
        assert_eq!(noticed, None, "seed {seed}");
    }
}

#[test]
fn every_trigger_causes_a_fault() {
    // These faults cause the triggers: leaders and members change, and a steady leader marks a host
    // lost.
    let lost_host = [Fault {
        lasts: Spread::millis(20_000, 20_000),
        among: Among::Workers,
        ..Fault::new(FaultKind::Isolate, When::At(Duration::from_secs(2)))
    }];
    let causes = [
        every(FaultKind::TransferLeader, 2_000, 4_000),
        Fault {
            lasts: Spread::millis(500, 500),
            ..Fault::new(FaultKind::DiskLost, When::At(Duration::from_secs(20)))
        },
        every(FaultKind::CrashLeader, 4_000, 9_000),
    ];
    for aim in Trigger::ALL {
        let aimed = Fault { aim: Some(*aim), ..every(FaultKind::Pause, 500, 1_000) };
        let aimed = Fault { lasts: Spread::millis(50, 200), within: Spread::millis(0, 20), ..aimed };
        let mut faults = if *aim == Trigger::HostLost { lost_host.to_vec() } else { causes.to_vec() };
        faults.push(aimed);
        let mut scenario = scenario(faults);
        scenario.workload.moves = 2;
        let affected = (0..8).any(|seed| held(&scenario, seed).counts.triggered.contains_key(aim.word()));
        assert!(affected, "no fault was aimed at {aim}");
    }
}

#[test]
fn leader_with_a_minority_continues_for_a_while() {
    let split = Fault { lasts: Spread::millis(5_000, 5_000), ..every(FaultKind::Split, 8_000, 8_000) };
    let report = held(&scenario(vec![split]), 1);
    let affected = report.counts.faults["split"];
    let elections = report.counts.elections;
    assert!(
        affected >= 3 && elections >= affected,
        "the others elect another leader: {elections} elections, {affected} faults"
    );
    assert!(report.counts.probes.has(Probe::Cluster(ClusterProbe::TwoLeaders)));
}

#[test]
fn messages_from_before_the_end_of_a_lag_arrive_after_later_ones() {
    let lag = Fault {
        lasts: Spread::millis(500, 2_000),
        by: Spread::millis(1_000, 4_000),
        among: Among::Workers,
        ..every(FaultKind::Lag, 1_000, 3_000)
    };
    let report = held(&scenario(vec![lag]), 1);
    assert!(report.counts.faults["lag"] > 10, "{:?}", report.counts.faults);
    for probe in [NodeProbe::HeartbeatOutOfOrder, NodeProbe::AckOutOfOrder] {
        assert!(report.counts.probes.has(Probe::Node(probe)), "{probe:?} was not reached");
    }
}

#[test]
fn node_survives_clocks_at_the_drift_bound() {
    let mut scenario = scenario(vec![every(FaultKind::Drift, 5_000, 9_000)]);
    scenario.cluster.drift_bound_ppm = 300_000;
    (scenario.clock.drift_ppm, scenario.clock.at_bound) = (300_000, true);
    let isolate = Fault { among: Among::Workers, ..every(FaultKind::Isolate, 5_000, 9_000) };
    scenario.faults.push(Fault { lasts: Spread::millis(12_000, 20_000), ..isolate });
    let grace = scenario.cluster.kill_grace;
    scenario.hypervisor.kill = Spread::fixed(grace);
    let reports: Vec<Report> = (0..4).map(|seed| held(&scenario, seed)).collect();
    let lost = Probe::Node(NodeProbe::HostLost);
    assert!(reports.iter().any(|report| report.counts.probes.has(lost)), "no host was marked lost");
}

#[test]
fn fault_affects_the_host_of_its_trigger() {
    // Half a second is shorter than an election. Only a new leader is cut off, each time.
    let aimed = Fault {
        aim: Some(Trigger::Elected),
        lasts: Spread::millis(8_000, 8_000),
        within: Spread::millis(0, 1),
        ..every(FaultKind::Isolate, 1_000, 1_000)
    };
    let report = held(&scenario(vec![every(FaultKind::CrashLeader, 9_000, 9_000), aimed]), 1);
    let affected = report.counts.triggered["elected"];
    assert!(affected >= 2 && report.counts.elections > affected, "each one ended a leadership: {report:?}");
}

fn rotting(storage: Storage) -> Scenario {
    let rot = Fault { lasts: Spread::millis(10, 1_000), times: 8, ..every(FaultKind::DiskRot, 1_000, 4_000) };
    let mut scenario = scenario(vec![rot, every(FaultKind::Crash, 3_000, 9_000)]);
    scenario.cluster.storage = storage;
    scenario
}

#[test]
fn disk_with_flipped_bits_is_refused_and_replaced() {
    for storage in [Storage::Modelled, Storage::Redb] {
        let scenario = rotting(storage);
        let reports: Vec<Report> = (0..6).map(|seed| held(&scenario, seed)).collect();
        let refused: u64 = reports.iter().map(|report| report.counts.rot_refused).sum();
        assert!(refused > 6, "{storage}: {refused} disks refused");
    }
}

#[test]
fn returned_damaged_data_is_a_violation() {
    let faulty = Blixard(Some(FaultyBackend::ChecksumIgnored));
    let scenario = rotting(Storage::Modelled);
    let found = (0..40).filter_map(|seed| faulty.run(&scenario, seed, None).violation).next();
    let violation = found.expect("a disk without checksums must cause a violation");
    assert_ne!(violation.property, "liveness", "{violation}");
}

/// Few runs show this, so the search for injected bugs often misses it.
#[test]
fn volumes_that_a_repeated_arrival_discards_are_a_violation() {
    let text = include_str!("../../scenarios/live-moves.toml");
    let scenario = Scenario::parse("live-moves", text).unwrap_or_else(|problem| panic!("{problem}"));
    let faulty = Blixard(Some(FaultyBackend::ArrivalForgotten));
    let found = (63..400).find_map(|seed| Some((seed, faulty.run(&scenario, seed, None).violation?)));
    let (seed, violation) = found.expect("discarded volumes must cause a violation");
    assert_eq!(violation.property, "volumes", "{violation}");
    held(&scenario, seed);
}

#[test]
fn too_many_faults_are_inconclusive_but_never_unsafe() {
    let rot = Fault { lasts: Spread::millis(10, 500), times: 8, ..every(FaultKind::DiskRot, 500, 1_500) };
    let dead = every(FaultKind::HostDead, 15_000, 30_000);
    let mut beyond = scenario(vec![rot, dead]);
    beyond.cluster.voters = 3;
    beyond.run.keep_quorum = false;
    let mut proofs = Vec::new();
    for seed in 0..12 {
        let report = run(&beyond, seed);
        match report.outcome {
            Outcome::Held => {}
            Outcome::Inconclusive => proofs.push(report.proof.unwrap_or_default()),
            other => panic!("seed {seed}: {other:?} {:?}", report.violation),
        }
    }
    let rotten = |proof: &&String| proof.contains("no quorum is left") && proof.contains("BLX-DISK-003");
    assert!(proofs.iter().filter(rotten).count() > 3, "{proofs:#?}");
    beyond.run.keep_quorum = true;
    for seed in 0..12 {
        held(&beyond, seed);
    }
}

#[test]
fn every_rare_event_occurs_and_the_node_survives() {
    let mut scenario = scenario(vec![
        every(FaultKind::Crash, 2_000, 5_000),
        every(FaultKind::HostReboot, 5_000, 9_000),
        every(FaultKind::DiskLost, 9_000, 15_000),
        Fault { lasts: Spread::millis(20_000, 20_000), ..every(FaultKind::GreedyGuests, 5_000, 10_000) },
        Fault { lasts: Spread::millis(12_000, 12_000), ..every(FaultKind::Isolate, 5_000, 10_000) },
    ]);
    scenario.cluster.storage = Storage::Redb;
    (scenario.cluster.chunk_bytes, scenario.cluster.snapshot_part_bytes) = (128, 256);
    scenario.hypervisor.guest_crashes = Chance::one_in(2);
    scenario.hypervisor.lifetime = Spread::millis(100, 5_000);
    for event in RareEvent::ALL {
        let rarely_passed = event.name().starts_with("hypervisor")
            || [RareEvent::DiskPartlyFreed, RareEvent::ClientAsksForBackup].contains(event);
        *scenario.buggify.chance_mut(*event) = Chance::one_in(if rarely_passed { 2 } else { 40 });
    }
    let mut fired = std::collections::BTreeMap::new();
    for seed in 0..8 {
        let report = held(&scenario, seed);
        for (event, count) in report.counts.buggify {
            *fired.entry(event).or_insert(0) += count;
        }
    }
    for event in RareEvent::ALL {
        assert!(fired.contains_key(event.name()), "{} never fired: {fired:?}", event.name());
    }
}
