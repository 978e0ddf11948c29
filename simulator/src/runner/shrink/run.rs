//! Runs the cases that a search proposes, on several threads and within a time limit.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::{Case, Goal, Search, Size};
use crate::engine::SystemUnderTest;
use crate::engine::report::Report;
use crate::runner::Stopwatch;
use crate::scenario::{Expect, FaultKind, Scenario};

/// Options of the shrinker.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of threads.
    pub jobs: usize,
    /// The time limit in milliseconds. The search then returns its best case so far.
    pub time_max_ms: Option<u64>,
}

/// The progress of a search.
#[derive(Debug)]
pub struct Progress<'a> {
    /// The number of runs so far.
    pub runs: u64,
    /// The size of the original case.
    pub before: Size,
    /// The size of the smallest case so far.
    pub now: Size,
    /// The smallest case so far, if this run has just found it.
    pub better: Option<&'a Shrunk>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest case, with its expected result.
    pub case: Case,
    /// The report of its run.
    pub report: Report,
    /// The size of the original case.
    pub before: Size,
    /// The size of the smallest case.
    pub size: Size,
    /// The number of runs.
    pub runs: u64,
    /// Whether the search hit the time limit. A longer search might find a smaller case.
    pub cut_short: bool,
    /// The kind of the last fault that is left, and the run without that fault.
    pub without_last_fault: Option<(FaultKind, Report)>,
}

/// The reason why a run cannot be shrunk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The run has no violation.
    #[error("seed {seed} has no violation (outcome: {outcome}): use a seed that fails")]
    Holds {
        /// The seed.
        seed: u64,
        /// Its outcome.
        outcome: crate::scenario::Outcome,
    },
    /// The run changes when its schedule is made explicit. The system under test draws a value that
    /// the schedule does not have.
    #[error(
        "seed {seed} no longer violates {property} when its schedule is made explicit: this is a bug in the simulator"
    )]
    Differs {
        /// The seed.
        seed: u64,
        /// The violated property.
        property: &'static str,
    },
}

/// Shrinks the failing run of `scenario` with `seed`. Reports its progress and each better case to
/// `observe`.
///
/// # Errors
///
/// The run has no violation, or loses it when its schedule is made explicit.
pub fn shrink(
    system: &dyn SystemUnderTest,
    scenario: &Scenario,
    seed: u64,
    options: Options,
    observe: &mut dyn FnMut(&Progress<'_>),
) -> Result<Shrunk, Refused> {
    let watch = Stopwatch::start();
    let drawn = system.run(scenario, seed, None);
    let Some(goal) = Goal::of(&drawn) else {
        return Err(Refused::Holds { seed, outcome: drawn.outcome });
    };
    let first = Case { scenario: scenario.explicit(seed, &drawn.schedule), seed };
    let report = system.run(&first.scenario, seed, None);
    let Some(fails_at) = goal.met(&report) else {
        return Err(Refused::Differs { seed, property: goal.property });
    };
    let before = Size::of(&first.scenario);
    let origin = (scenario.name.clone(), seed);
    let mut best = Shrunk {
        report,
        before,
        size: before,
        runs: 2,
        cut_short: false,
        without_last_fault: None,
        case: first.clone(),
    };
    best.finish(&origin);
    let mut search = Search::new(first, goal, fails_at);
    let mut tried = BTreeSet::new();
    let mut runs = 2;
    loop {
        if options.time_max_ms.is_some_and(|max| watch.elapsed_ms() >= max) {
            best.cut_short = true;
            break;
        }
        let batch = ahead(&search, options.jobs.max(1), &tried);
        if batch.is_empty() {
            break;
        }
        runs += batch.iter().filter(|each| each.fresh).count() as u64;
        let reports = run_all(system, &batch);
        let found = reports
            .iter()
            .position(|report| report.as_ref().is_some_and(|report| goal.met(report).is_some()));
        let reported = found.map_or(batch.len(), |found| found + 1);
        tried.extend(batch[..reported].iter().map(|each| each.digest));
        for (place, each) in batch[..reported].iter().enumerate() {
            // The search takes the steps that were looked up ahead. Skipped cases had been
            // proposed, too.
            let proposed = search.propose();
            debug_assert_eq!(proposed.as_ref(), Some(&each.case));
            if found != Some(place) {
                search.reject();
            }
        }
        if let Some(found) = found
            && let Some(report) = reports.into_iter().nth(found).flatten()
            && let Some(fails_at) = goal.met(&report)
        {
            let case = batch[found].case.clone();
            search.accept(case.clone(), fails_at);
            best = Shrunk { size: Size::of(&case.scenario), case, report, runs, ..best };
            best.finish(&origin);
            observe(&Progress { runs, before, now: best.size, better: Some(&best) });
        } else {
            observe(&Progress { runs, before, now: best.size, better: None });
        }
    }
    best.runs = runs;
    let mut without = best.case.scenario.clone();
    // The search may have cut the time that a cluster needs to recover.
    without.run.liveness = without.run.liveness.max(scenario.run.liveness);
    best.without_last_fault =
        without.faults.pop().map(|fault| (fault.kind, system.run(&without, best.case.seed, None)));
    Ok(best)
}

impl Shrunk {
    /// Names the case and records its expected result.
    fn finish(&mut self, (name, seed): &(String, u64)) {
        let scenario = &mut self.case.scenario;
        scenario.name = format!("repro-{name}-{seed}");
        if let Some(violation) = &self.report.violation {
            scenario.description = format!("Shrunk from {name} with seed {seed}: {violation}");
            scenario.expect = Expect {
                outcome: self.report.outcome,
                property: violation.property.into(),
                trace: format!("{:016x}", self.report.trace_hash),
                shows: std::mem::take(&mut scenario.expect.shows),
            };
        }
    }
}

#[derive(Debug)]
struct Candidate {
    case: Case,
    digest: u64,
    /// Whether this case has not run before.
    fresh: bool,
}

/// The next proposals, assuming that none of them fails. Enough for `jobs` threads.
fn ahead(search: &Search, jobs: usize, tried: &BTreeSet<u64>) -> Vec<Candidate> {
    const SKIPPED_MAX: usize = 256;
    let mut ahead = search.clone();
    let mut batch: Vec<Candidate> = Vec::new();
    let mut fresh = 0;
    while fresh < jobs
        && batch.len() < SKIPPED_MAX
        && let Some(case) = ahead.propose()
    {
        let digest = digest(&case);
        let new = !tried.contains(&digest);
        fresh += usize::from(new);
        batch.push(Candidate { case, digest, fresh: new });
        ahead.reject();
    }
    batch
}

/// Identifies a case within this search.
fn digest(case: &Case) -> u64 {
    let mut hasher = DefaultHasher::new();
    case.scenario.to_toml().hash(&mut hasher);
    case.seed.hash(&mut hasher);
    hasher.finish()
}

fn run_all(system: &dyn SystemUnderTest, batch: &[Candidate]) -> Vec<Option<Report>> {
    std::thread::scope(|scope| {
        let run = |each: &Candidate| system.run(&each.case.scenario, each.case.seed, None);
        let threads: Vec<_> =
            batch.iter().map(|each| each.fresh.then(|| scope.spawn(move || run(each)))).collect();
        threads.into_iter().map(|thread| thread.and_then(|thread| thread.join().ok())).collect()
    })
}
