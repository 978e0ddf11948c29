use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::engine::probes::{ClusterProbe, Probe, Probes};

use super::*;
use crate::engine::report::Counts;
use crate::trace::Sink;

/// A system whose result depends only on the seed.
#[derive(Debug, Default)]
struct SeededSystem {
    /// All seeds that ran, with repetitions.
    seen: Mutex<Vec<u64>>,
    panics_on: Option<u64>,
    fails_from: Option<u64>,
    /// The run of this seed waits until the test releases it.
    hangs_on: Option<u64>,
    let_go: AtomicBool,
    /// The run of this seed never ends.
    endless_on: Option<u64>,
}

impl SeededSystem {
    fn seen(&self) -> Vec<u64> {
        let mut seen = lock(&self.seen).clone();
        seen.sort_unstable();
        seen
    }
}

impl SystemUnderTest for SeededSystem {
    fn run(&self, scenario: &Scenario, seed: u64, _sink: Option<&mut dyn Sink>) -> Report {
        lock(&self.seen).push(seed);
        assert!(self.panics_on != Some(seed), "seed {seed} went over the edge");
        while self.hangs_on == Some(seed) && !self.let_go.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
        if self.endless_on == Some(seed) {
            (1..=u64::MAX).for_each(|events| {
                crate::engine::run_timeout::check(blixard_node::time::Time(events), events);
            });
        }
        let panic = crate::engine::panics::Caught { message: "as told".into(), place: "a.rs:1".into() };
        let mut report = Report::of_panic(&scenario.name, seed, &panic);
        if self.fails_from.is_none_or(|from| seed < from) {
            (report.outcome, report.violation) = (Outcome::Held, None);
        }
        let mut probes = Probes::default();
        probes.hit(Probe::Cluster(ClusterProbe::TwoLeaders));
        let faults = [("crash", seed)].into();
        report.counts = Counts { events: 10, elections: 1, faults, probes, ..Counts::default() };
        report.virtual_ms = 1_000;
        report
    }
}

fn sweep(seeds: std::ops::Range<u64>, jobs: usize) -> Sweep {
    let scenario = Source::Fixed(Box::default());
    Sweep { scenarios: vec![("told".into(), scenario)], seeds: seeds.into(), jobs, ..Sweep::default() }
}

/// Called at each [`Observer::beat`].
type AtBeat = Box<dyn Fn(&[ActiveRun]) + Send + Sync>;

/// Records the runs in progress at each beat, and decides when to stop.
#[derive(Default)]
struct Watch {
    stop_after: Option<u64>,
    ended: AtomicU64,
    beats: Mutex<Vec<Vec<ActiveRun>>>,
    at_beat: Option<AtBeat>,
}

impl Observer for Watch {
    fn finished(&self, _run: &FinishedRun, _failure: Option<&Failure>, totals: &Totals) {
        self.ended.store(totals.runs, Ordering::Relaxed);
    }

    fn beat(&self, _at: &Checkpoint, active: &[ActiveRun]) {
        lock(&self.beats).push(active.to_vec());
        if let Some(at_beat) = &self.at_beat {
            at_beat(active);
        }
    }

    fn stop(&self) -> bool {
        self.stop_after.is_some_and(|after| self.ended.load(Ordering::Relaxed) >= after)
    }
}

#[test]
fn totals_include_every_run() {
    let system = SeededSystem::default();
    let totals = sweep(5..25, 3).run(&system, &|_| {});
    assert_eq!(system.seen(), (5..25).collect::<Vec<_>>());
    assert_eq!((totals.runs, totals.failures, totals.virtual_ms), (20, 0, 20_000));
    assert_eq!((totals.events, totals.elections), (200, 20));
    assert_eq!(totals.faults["crash"], (5..25).sum::<u64>());
    assert_eq!(totals.probes[&Probe::Cluster(ClusterProbe::TwoLeaders)], 20);
    assert!(
        !totals.never_hit().contains(&Probe::Cluster(ClusterProbe::TwoLeaders))
            && totals.never_hit().contains(&Probe::Cluster(ClusterProbe::AllDown))
    );
    assert_eq!(totals.shares[0].runs, 20);
}

#[test]
fn panic_outside_the_node_fails_one_run_and_the_others_continue() {
    for jobs in [1, 4] {
        let system = SeededSystem { panics_on: Some(7), ..SeededSystem::default() };
        let totals = sweep(0..20, jobs).run(&system, &|_| {});
        assert_eq!((totals.runs, totals.failures), (20, 1), "{jobs} jobs");
        let failure = &totals.failed[0];
        assert_eq!((failure.seed, failure.ending), (7, Ending::Safety));
        assert_eq!(failure.property.as_deref(), Some("panic"));
        assert!(failure.message.contains("seed 7 went over the edge"), "{}", failure.message);
        assert!(failure.message.contains("sweep/tests.rs:"), "{}", failure.message);
        assert_eq!(failure.reproduce, "cargo sim --seed 7 --scenario told");
    }
}

#[test]
fn panic_is_a_failure_even_if_a_violation_is_expected() {
    let mut scenario = Scenario::default();
    scenario.expect.outcome = Outcome::Safety;
    let mut sweep = sweep(0..4, 1);
    sweep.scenarios[0].1 = Source::Fixed(Box::new(scenario));
    let system = SeededSystem { fails_from: Some(0), panics_on: Some(2), ..SeededSystem::default() };
    let totals = sweep.run(&system, &|_| {});
    assert_eq!(totals.failed.iter().map(|failure| failure.seed).collect::<Vec<_>>(), [2]);
}

#[test]
fn no_run_starts_after_the_limit_of_failures() {
    let system = SeededSystem { fails_from: Some(10), ..SeededSystem::default() };
    let totals = Sweep { failures_max: Some(3), ..sweep(0..1_000, 1) }.run(&system, &|_| {});
    assert_eq!((totals.runs, totals.failures), (13, 3));
    // A continued sweep may have as many failures again.
    let from = Checkpoint { done: Done::of_ranges(&[(0, 13)]), totals };
    let sweep_again = Sweep { failures_max: Some(3), ..sweep(0..1_000, 1) };
    let totals = sweep_again.run_from(from, &system, &Watch::default()).totals;
    assert_eq!((totals.runs, totals.failures), (16, 6));
    // Runs in progress on other threads still finish.
    let system = SeededSystem { fails_from: Some(10), ..SeededSystem::default() };
    let totals = Sweep { failures_max: Some(3), ..sweep(0..1_000, 4) }.run(&system, &|_| {});
    assert!((3..=6).contains(&totals.failures), "{}", totals.failures);
    assert!(totals.runs < 20, "{}", totals.runs);
}

#[test]
fn failures_beyond_the_limit_are_only_counted() {
    let system = SeededSystem { fails_from: Some(50), ..SeededSystem::default() };
    let totals = sweep(0..1_000, 4).run(&system, &|_| {});
    assert_eq!(totals.failures, 950);
    assert_eq!(totals.endings, [(Ending::Safety, 950)].into());
    let kept: Vec<u64> = totals.failed.iter().map(|failure| failure.seed).collect();
    assert_eq!(kept, (50..50 + FAILURES_KEPT as u64).collect::<Vec<_>>(), "the first ones, in order");
}

#[test]
fn stopped_sweep_continues_with_the_remaining_runs() {
    let whole =
        sweep(0..300, 3).run(&SeededSystem { fails_from: Some(280), ..SeededSystem::default() }, &|_| {});
    let sweep = sweep(0..300, 3);
    let system = SeededSystem { fails_from: Some(280), ..SeededSystem::default() };
    let mut at = Checkpoint::default();
    for stop_after in [1, 50, 51, 200, 290] {
        let watch = Watch { stop_after: Some(stop_after), ..Watch::default() };
        at = sweep.run_from(at, &system, &watch);
        assert!(at.totals.runs >= stop_after && at.totals.runs <= stop_after + 3, "{}", at.totals.runs);
        assert_eq!(at.done.len(), at.totals.runs);
        // The ranges of finished runs are enough to continue.
        let done = Done::of_ranges(&at.done.ranges());
        let counts = serde_json::from_value(serde_json::to_value(&at.totals).unwrap()).unwrap();
        at = Checkpoint { done, totals: Totals { failed: at.totals.failed, ..counts } };
    }
    at = sweep.run_from(at, &system, &Watch::default());
    assert_eq!(system.seen(), (0..300).collect::<Vec<_>>(), "each seed once");
    assert_eq!(at.done.ranges(), [(0, 300)]);
    let timeless = |totals: Totals| {
        let untimed = totals.shares.iter().map(|share| ScenarioTotals { busy_us: 0, ..*share }).collect();
        Totals { wall_us: 0, shares: untimed, ..totals }
    };
    assert_eq!(timeless(at.totals), timeless(whole));
}

#[test]
fn shares_run_each_seed_once() {
    let mut seen = BTreeSet::new();
    for number in 1..=3 {
        let mut sweep = sweep(0..50, 2);
        sweep.scenarios.push(("again".into(), sweep.scenarios[0].1.clone()));
        sweep.shard = format!("{number}/3").parse().unwrap();
        let runs = Mutex::new(Vec::new());
        let totals =
            sweep.run(&SeededSystem::default(), &|run| lock(&runs).push((run.scenario, run.report.seed)));
        assert_eq!(totals.runs, sweep.len());
        for run in runs.into_inner().unwrap() {
            assert!(seen.insert(run), "{run:?} twice");
        }
    }
    assert_eq!(seen.len(), 100);
}

#[test]
fn hanging_run_is_listed_while_the_others_continue() {
    let system = std::sync::Arc::new(SeededSystem { hangs_on: Some(3), ..SeededSystem::default() });
    let hanging = std::sync::Arc::clone(&system);
    let watch = Watch {
        at_beat: Some(Box::new(move |active| {
            if active.iter().any(|run| run.seed == 3 && run.for_ms > 900) {
                hanging.let_go.store(true, Ordering::Relaxed);
            }
        })),
        ..Watch::default()
    };
    let at = sweep(0..40, 2).run_from(Checkpoint::default(), &*system, &watch);
    assert_eq!(at.totals.runs, 40);
    let beats = lock(&watch.beats);
    assert!(beats.iter().any(|active| active.iter().map(|run| run.seed).eq([3])), "{beats:?}");
}

#[test]
fn endless_run_is_cancelled_and_the_others_continue() {
    let system = SeededSystem { endless_on: Some(3), fails_from: Some(8), ..SeededSystem::default() };
    let sweep = Sweep { hang_ms: Some(1), ..sweep(0..10, 2) };
    let totals = sweep.run(&system, &|run| assert_eq!(run.hung, run.report.seed == 3));
    assert_eq!((totals.runs, totals.failures, totals.inconclusive), (10, 3, 0));
    assert_eq!(totals.endings, [(Ending::Safety, 2), (Ending::Hung, 1)].into());
    let hung = &totals.failed[0];
    assert_eq!((hung.seed, hung.ending, hung.property.as_deref()), (3, Ending::Hung, None));
    assert!(hung.message.starts_with("HUNG: cancelled after "), "{}", hung.message);
    // This includes both runs of a seed that runs twice, whatever the scenario expects.
    let mut scenario = Scenario::default();
    scenario.expect.outcome = Outcome::Inconclusive;
    let scenarios = vec![("told".into(), Source::Fixed(Box::new(scenario)))];
    let twice = Sweep { twice: true, scenarios, seeds: (3..4).into(), ..sweep };
    assert_eq!(twice.run(&system, &|_| {}).endings, [(Ending::Hung, 1)].into());
}

#[test]
fn no_run_starts_after_the_time_limit() {
    let system = SeededSystem { hangs_on: Some(2), ..SeededSystem::default() };
    let totals = std::thread::scope(|scope| {
        let running = scope
            .spawn(|| Sweep { time_max_ms: Some(50), ..sweep(0..1_000_000_000, 1) }.run(&system, &|_| {}));
        std::thread::park_timeout(Duration::from_millis(200));
        system.let_go.store(true, Ordering::Relaxed);
        running.join().unwrap()
    });
    assert_eq!(totals.runs, 3, "what was under way has ended, and nothing else was begun");
}

#[test]
fn panicking_observer_does_not_block_the_sweep() {
    let result = std::panic::catch_unwind(|| {
        sweep(0..4, 2).run(&SeededSystem::default(), &|run| assert!(run.report.seed < 2, "not so"));
    });
    assert!(result.is_err());
}
