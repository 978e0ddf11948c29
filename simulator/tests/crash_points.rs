//! Crashes and faults at every file operation of the store. No acknowledged data is lost, and the
//! current batch is either complete or missing.
//!
//! `BLIXARD_CRASH_SEEDS` sets the number of workloads for each test.
#![expect(clippy::disallowed_methods, reason = "the length of the run is the caller's choice")]

use std::task::Poll;

use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::spec::Resources;
use blixard_node::stored::{EntryKind, HardState, LogEntry, Snapshot, Stored, WriteBatch};
use blixard_runtime::conformance::RandomBatches;
use blixard_runtime::{Disk, DiskError};
use blixard_sim::backends::disk::{Engine, Fault, FaultKind, Loss, SimDisk};

/// The number of batches in a workload.
const BATCHES: usize = 16;

fn seeds(default: u64) -> u64 {
    std::env::var("BLIXARD_CRASH_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(default)
}

/// The result of a process on a disk.
#[derive(Default)]
struct Run {
    /// The data read at the start, with all acknowledged batches.
    acknowledged: Stored,
    /// The same with the last batch.
    attempted: Stored,
    /// The error that ended it early.
    error: Option<DiskError>,
}

/// Opens `disk` and writes random batches.
fn run(disk: &SimDisk, seed: u64, batches: usize) -> Run {
    let mut rng = Rng::new(seed, 1);
    let mut node = disk.clone();
    let acknowledged = match node.load() {
        Ok(stored) => stored,
        Err(error) => return Run { error: Some(error), ..Run::default() },
    };
    let mut run = Run { attempted: acknowledged.clone(), acknowledged, error: None };
    let mut random = RandomBatches::default();
    for _ in 0..batches {
        let batch = random.next(&mut rng, &run.acknowledged);
        run.attempted.apply(&batch);
        node.begin(batch);
        disk.complete();
        match node.poll() {
            Poll::Ready(Ok(())) => run.acknowledged = run.attempted.clone(),
            Poll::Ready(Err(error)) => {
                run.error = Some(error);
                break;
            }
            Poll::Pending => panic!("it was completed"),
        }
    }
    run
}

/// Opens the disk after a crash and checks its content.
fn check(disk: &SimDisk, run: &Run) -> Result<Stored, String> {
    let found = disk.clone().load().map_err(|error| format!("it does not open: {error}"))?;
    if found == run.acknowledged || found == run.attempted {
        return Ok(found);
    }
    Err(format!("found {}, acknowledged {}", brief(&found), brief(&run.acknowledged)))
}

fn brief(stored: &Stored) -> String {
    let log = (stored.entries.first().map(|first| first.index), stored.entries.last().map(|last| last.index));
    let snapshot = stored.snapshot.as_ref().map(|snapshot| snapshot.index);
    format!("{:?} snapshot {snapshot:?} log {log:?}", stored.hard_state)
}

fn fresh() -> SimDisk {
    SimDisk::new(Engine::Redb, "n1")
}

#[test]
fn crash_at_any_operation_loses_no_acknowledged_data() {
    let seeds = seeds(100);
    let mut points = 0;
    let mut completed = 0;
    for seed in 0..seeds {
        for operation in 0.. {
            let disk = fresh();
            disk.die_after(operation);
            let life = run(&disk, seed, BATCHES);
            if life.error.is_none() {
                break;
            }
            points += 1;
            let mut rng = Rng::new(seed, 2 + u64::from(operation));
            disk.crash(Loss::Power, &mut rng);
            let found = check(&disk, &life)
                .unwrap_or_else(|wrong| panic!("seed {seed}, operation {operation}: {wrong}"));
            completed += u32::from(found == life.attempted && life.attempted != life.acknowledged);
            // The disk works like any other afterwards.
            let next = run(&disk, seed + 1, 1);
            assert_eq!(next.error, None);
            disk.crash(Loss::Power, &mut rng);
            check(&disk, &next).unwrap_or_else(|wrong| panic!("seed {seed}, after {operation}: {wrong}"));
        }
    }
    println!("{points} crash points; {completed} times the batch under way had made it");
    assert!(points >= seeds * 100, "{points} crash points only");
    assert!(completed > 0, "no crash came late enough to keep the batch under way");
}

#[test]
fn crash_while_reopening_loses_no_acknowledged_data() {
    let seeds = seeds(60);
    let mut points = 0;
    for seed in 0..seeds {
        let mut rng = Rng::new(seed, 0);
        let disk = fresh();
        let begun = run(&disk, seed, 3);
        assert_eq!(begun.error, None);
        disk.die_after(rng.below(20) as u32);
        let mut life = run(&disk, seed, BATCHES);
        if life.acknowledged == Stored::default() {
            life = begun;
        }
        disk.crash(Loss::Power, &mut rng);
        for operation in 0.. {
            let reopened = disk.copy();
            reopened.die_after(operation);
            if reopened.clone().load().is_ok() {
                break;
            }
            points += 1;
            reopened.crash(if rng.ratio(1, 2) { Loss::Power } else { Loss::Process }, &mut rng);
            // Crashes once more, at a random operation.
            reopened.die_after(rng.below(u64::from(operation) + 1) as u32);
            if reopened.clone().load().is_err() {
                points += 1;
                reopened.crash(Loss::Power, &mut rng);
            }
            check(&reopened, &life)
                .unwrap_or_else(|wrong| panic!("seed {seed}, operation {operation} of reopening: {wrong}"));
        }
    }
    println!("{points} crash points");
    assert!(points >= seeds * 8, "{points} crash points only");
}

#[test]
fn crash_during_creation_leaves_an_empty_disk() {
    let seeds = seeds(30);
    let mut points = 0;
    for seed in 0..seeds {
        for operation in 0.. {
            let disk = fresh();
            disk.die_after(operation);
            if disk.clone().load().is_ok() {
                break;
            }
            points += 1;
            let mut rng = Rng::new(seed, u64::from(operation));
            disk.crash(if seed % 2 == 0 { Loss::Power } else { Loss::Process }, &mut rng);
            let found = disk.clone().load();
            assert_eq!(found, Ok(Stored::default()), "seed {seed}, operation {operation}");
        }
    }
    println!("{points} crash points");
    assert!(points >= seeds * 10, "{points} crash points only");
}

#[test]
fn crash_during_a_slow_batch_loses_no_acknowledged_data() {
    for engine in [Engine::Redb, Engine::Modelled] {
        let (mut kept, mut dropped) = (0, 0);
        for seed in 0..seeds(150) {
            let disk = SimDisk::new(engine, "n1");
            let mut life = run(&disk, seed, 2);
            let mut rng = Rng::new(seed, 3);
            let batch = RandomBatches::default().next(&mut rng, &life.acknowledged);
            life.attempted.apply(&batch);
            disk.clone().begin(batch);
            disk.crash(if seed % 3 == 0 { Loss::Process } else { Loss::Power }, &mut rng);
            let found =
                check(&disk, &life).unwrap_or_else(|wrong| panic!("{engine:?}, seed {seed}: {wrong}"));
            if life.attempted.entries != life.acknowledged.entries {
                match found.entries == life.attempted.entries {
                    true => kept += 1,
                    false => dropped += 1,
                }
            }
        }
        assert!(kept > 0 && dropped > 0, "{engine:?}: {kept} batches under way kept, {dropped} dropped");
    }
}

#[test]
fn full_or_failing_disk_reports_an_error_and_loses_nothing() {
    let mut points = 0;
    for seed in 0..seeds(6) {
        for (kind, code) in [(FaultKind::Full, "BLX-DISK-005"), (FaultKind::Io, "BLX-DISK-006")] {
            for after_ops in 0.. {
                let disk = fresh();
                disk.arm(Fault { kind, after_ops });
                let life = run(&disk, seed, BATCHES);
                let Some(error) = &life.error else { break };
                points += 1;
                assert_eq!(error.code(), code, "seed {seed}, operation {after_ops}: {error}");
                assert!(error.to_string().contains("n1"), "{error} names the disk");
                let mut node = disk.clone();
                node.begin(WriteBatch::default());
                disk.complete();
                assert!(matches!(node.poll(), Poll::Ready(Err(_))), "a disk must not work after an error");
                assert!(node.load().is_err(), "a disk must not work after an error");
                disk.crash(Loss::Process, &mut Rng::new(seed, u64::from(after_ops)));
                check(&disk, &life)
                    .unwrap_or_else(|wrong| panic!("seed {seed}, {kind:?} {after_ops}: {wrong}"));
            }
        }
    }
    println!("{points} faults");
    assert!(points >= 500, "{points} faults only");
}

#[test]
fn disk_with_faulty_syncs_is_noticed() {
    for engine in [Engine::Redb, Engine::Modelled] {
        let mut found_out = 0;
        for seed in 0..60 {
            let disk = SimDisk::new(engine, "n1");
            run(&disk, seed, 1);
            disk.set_lying_sync(true);
            let life = run(&disk, seed + 1, BATCHES);
            assert_eq!(life.error, None, "the sync reports success");
            disk.crash(Loss::Power, &mut Rng::new(seed, 2));
            found_out += u32::from(check(&disk, &life).is_err());
        }
        assert!(found_out >= 30, "{engine:?}: {found_out} of 60 crashes with faulty syncs were noticed");
    }
}

#[test]
fn same_seed_gives_the_same_disk() {
    let survivor = |seed| {
        let mut disk = fresh();
        disk.die_after(60);
        run(&disk, seed, BATCHES);
        disk.crash(Loss::Power, &mut Rng::new(seed, 2));
        disk.load().unwrap()
    };
    for seed in 0..20 {
        assert_eq!(survivor(seed), survivor(seed));
    }
}

#[test]
fn store_whose_creator_failed_survives_a_power_loss() {
    let hard_state = HardState { term: 7, vote: 1, commit: 0 };
    for (after_ops, seed) in (0..60).flat_map(|ops| (0..48).map(move |seed| (ops, seed))) {
        let (mut disk, mut rng) = (SimDisk::new(Engine::Redb, "store"), Rng::new(seed, 0));
        disk.arm(Fault { kind: FaultKind::Io, after_ops });
        if disk.load().is_ok() {
            return;
        }
        disk.crash(Loss::Process, &mut rng);
        disk.load().unwrap();
        disk.begin(WriteBatch { hard_state: Some(hard_state), ..WriteBatch::default() });
        disk.complete();
        disk.crash(Loss::Power, &mut rng);
        assert_eq!(disk.load().unwrap().hard_state, hard_state, "after {after_ops} operations, seed {seed}");
    }
    panic!("the creation has more operations than this test tries");
}

/// A store without a journal, of a cluster at `level`. The next process has the newest version.
#[cfg(test)]
fn store_of_an_older_version(level: Level) -> (SimDisk, Stored) {
    let host = HostSpec {
        address: "a:1".into(),
        capacity: Resources { vcpus: 1, memory_mib: 1 },
        ..HostSpec::default()
    };
    let config = NodeConfig { feature_level: level, ..NodeConfig::new(NodeId(1), host, Vec::new()) };
    let mut stored = blixard_node::bootstrap(&config, &Settings::default(), ClusterId(1), 1).unwrap();
    let entry = |index| LogEntry { index, term: 1, kind: EntryKind::Command, data: vec![7; 900].into() };
    stored.entries = (2..20).map(entry).collect();
    let mut disk = fresh();
    disk.set_level(Level::FIRST);
    disk.load().unwrap();
    disk.begin(stored.clone().into());
    disk.complete();
    disk.close();
    disk.set_level(Level::NEWEST);
    (disk, stored)
}

/// Whether a batch takes one write, one sync and a mark.
fn has_journal(disk: &mut SimDisk, stored: &mut Stored) -> bool {
    stored.hard_state.term += 1;
    disk.begin(WriteBatch { hard_state: Some(stored.hard_state), ..WriteBatch::default() });
    let cost = disk.cost();
    disk.complete();
    assert_eq!(disk.poll(), Poll::Ready(Ok(())));
    (cost.writes, cost.syncs) == (2, 1)
}

#[test]
fn crash_during_conversion_loses_nothing() {
    let (old, stored) = store_of_an_older_version(Level::JOURNAL);
    let (seeds, mut points) = (seeds(16), 0);
    for seed in 0..seeds {
        for operation in 0.. {
            let (mut disk, mut stored, mut rng) =
                (old.copy(), stored.clone(), Rng::new(seed, u64::from(operation)));
            disk.die_after(operation);
            if disk.load().is_ok() && !disk.is_dead() {
                break;
            }
            points += 1;
            for loss in [if seed % 2 == 0 { Loss::Power } else { Loss::Process }, Loss::Power] {
                disk.crash(loss, &mut rng);
                assert_eq!(disk.load().as_ref(), Ok(&stored), "seed {seed}, operation {operation}");
                assert!(has_journal(&mut disk, &mut stored));
            }
        }
    }
    println!("{points} crash points");
    assert!(points >= seeds * 30, "{points} crash points only");
}

#[test]
fn store_is_not_converted_on_a_full_disk_or_while_an_older_version_may_return() {
    for (level, is_full) in [(Level::JOURNAL, true), (Level(Level::JOURNAL.0 - 1), false)] {
        let (mut disk, mut stored) = store_of_an_older_version(level);
        disk.set_full(is_full);
        assert_eq!(disk.load().as_ref(), Ok(&stored));
        assert!(!has_journal(&mut disk, &mut stored), "level {level}");
    }
}

#[test]
fn replaced_entries_do_not_return_after_a_snapshot() {
    let (mut disk, mut stored) = store_of_an_older_version(Level::JOURNAL);
    disk.load().unwrap();
    // The long log is in redb, and the entry that replaces it is only in the journal.
    let append = vec![LogEntry { term: 2, ..stored.entries[0].clone() }];
    let snapshot = stored.snapshot.clone().map(|snapshot| Snapshot { index: 2, term: 2, ..snapshot });
    for batch in
        [WriteBatch { append, ..WriteBatch::default() }, WriteBatch { snapshot, ..WriteBatch::default() }]
    {
        stored.apply(&batch);
        disk.begin(batch);
        disk.complete();
    }
    disk.close();
    assert_eq!((disk.load().unwrap().entries, stored.entries), (Vec::new(), Vec::new()));
}
