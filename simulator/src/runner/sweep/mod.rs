//! A sweep: many seeds of many scenarios, on several threads. Each run stays on one thread.
//!
//! A sweep prints and writes nothing. It reports each finished run and, about once a second, its
//! progress to an [`Observer`]. Its memory is bounded, however many runs there are.

mod active_runs;
mod plan;
mod seeds;
#[cfg(test)]
mod tests;
mod totals;

use std::borrow::Cow;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

pub use active_runs::{ActiveRun, Slow};
pub use plan::{Done, Shard};
pub use seeds::Seeds;
pub use totals::{Ending, FAILURES_KEPT, Failure, ScenarioTotals, Totals};

use crate::engine::SystemUnderTest;
use crate::engine::panics;
use crate::engine::report::Report;
use crate::engine::run_timeout::{self, Cancel};
use crate::runner::Stopwatch;
use crate::runner::determinism;
use crate::scenario::random;
use crate::scenario::{Outcome, Scenario};

/// The interval of [`Observer::beat`], in milliseconds.
const BEAT_MS: u64 = 1_000;

/// The source of a sweep's scenarios.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The same scenario for each seed.
    Fixed(Box<Scenario>),
    /// A scenario drawn from each seed. An inconclusive run is not a failure, because such a
    /// scenario may destroy more than a cluster can survive.
    Drawn,
}

impl Source {
    /// The scenario for a seed.
    #[must_use]
    pub fn scenario(&self, seed: u64) -> Cow<'_, Scenario> {
        match self {
            Self::Fixed(scenario) => Cow::Borrowed(scenario),
            Self::Drawn => Cow::Owned(random::draw(seed)),
        }
    }

    fn expects(&self, outcome: Outcome) -> bool {
        match self {
            Self::Fixed(scenario) => {
                let beyond = scenario.is_random() && outcome == Outcome::Inconclusive;
                outcome == scenario.expect.outcome || beyond
            }
            Self::Drawn => matches!(outcome, Outcome::Held | Outcome::Inconclusive),
        }
    }
}

/// A sweep: the runs, and their limits.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The scenarios, each with the name that reproduces it.
    pub scenarios: Vec<(String, Source)>,
    /// The seeds for each scenario.
    pub seeds: Seeds,
    /// The share of the runs that this machine does.
    pub shard: Shard,
    /// The number of threads.
    pub jobs: usize,
    /// No further run starts after this time, in milliseconds.
    pub time_max_ms: Option<u64>,
    /// No further run starts after this many failures.
    pub failures_max: Option<u64>,
    /// Runs that take this long are cancelled, in milliseconds.
    pub hang_ms: Option<u64>,
    /// Whether each seed runs twice, to compare the traces.
    pub twice: bool,
}

impl Default for Sweep {
    /// No scenarios, all cores, no limits.
    fn default() -> Self {
        Self {
            scenarios: Vec::new(),
            seeds: Seeds::default(),
            shard: Shard::WHOLE,
            jobs: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            time_max_ms: None,
            failures_max: None,
            hang_ms: None,
            twice: false,
        }
    }
}

/// A finished run of a sweep.
#[derive(Clone, Debug)]
pub struct FinishedRun {
    /// The run's number in the sweep.
    pub number: u64,
    /// The index in [`Sweep::scenarios`].
    pub scenario: usize,
    /// The report.
    pub report: Report,
    /// Whether two runs of the seed differed.
    pub diverged: bool,
    /// Whether the run was cancelled because it took too long.
    pub hung: bool,
    /// Whether the result differs from the expectation of the scenario.
    pub failed: bool,
    /// The simulator's wall-clock time for it, in microseconds.
    pub wall_us: u64,
}

/// The progress of a sweep. A later call can continue from it.
#[derive(Clone, Debug, Default)]
pub struct Checkpoint {
    /// The finished runs.
    pub done: Done,
    /// Their totals.
    pub totals: Totals,
}

/// A receiver of a sweep's progress.
pub trait Observer: Sync {
    /// A run has finished and is counted in the totals. Calls never overlap.
    fn finished(&self, run: &FinishedRun, failure: Option<&Failure>, totals: &Totals);

    /// Called about once a second with the progress and the runs in progress.
    fn beat(&self, _at: &Checkpoint, _under_way: &[ActiveRun]) {}

    /// Whether to start no further run.
    fn stop(&self) -> bool {
        false
    }
}

/// An observer for finished runs only.
struct Each<'p>(&'p (dyn Fn(&FinishedRun) + Sync));

impl Observer for Each<'_> {
    fn finished(&self, run: &FinishedRun, _failure: Option<&Failure>, _swept: &Totals) {
        (self.0)(run);
    }
}

/// The state that the threads share: the remaining runs, and the results. Runs never see it.
struct Shared<I> {
    next: I,
    at: Checkpoint,
    slots: Vec<active_runs::Slot>,
    /// The number of threads that still work.
    threads: usize,
}

/// The limits after which no further run starts.
struct Bounds<'w> {
    /// The time since this call began.
    watch: &'w Stopwatch,
    /// The number of failures, including those before this call.
    failures_max: Option<u64>,
}

/// Counts a thread as ended, even if its observer panicked.
struct Leaves<'s, I> {
    shared: &'s Mutex<Shared<I>>,
    ended: &'s Condvar,
}

impl<I> Drop for Leaves<'_, I> {
    fn drop(&mut self) {
        lock(self.shared).threads -= 1;
        self.ended.notify_one();
    }
}

impl Sweep {
    /// The number of runs.
    #[must_use]
    pub fn len(&self) -> u64 {
        plan::len(&self.seeds, self.scenarios.len(), self.shard)
    }

    /// Whether there is nothing to run.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Runs the whole sweep on `system`, and calls `progress` after each run.
    pub fn run(&self, system: &dyn SystemUnderTest, progress: &(dyn Fn(&FinishedRun) + Sync)) -> Totals {
        self.run_from(Checkpoint::default(), system, &Each(progress)).totals
    }

    /// Runs the rest of a sweep that has come as far as `from`.
    pub fn run_from(
        &self,
        from: Checkpoint,
        system: &dyn SystemUnderTest,
        observer: &dyn Observer,
    ) -> Checkpoint {
        let watch = Stopwatch::start();
        let wall_us_before = from.totals.wall_us;
        // The limits apply to this call alone. Continuing a sweep that reached a limit means that
        // more runs are wanted.
        let failures_max = self.failures_max.map(|max| from.totals.failures.saturating_add(max));
        let bounds = Bounds { watch: &watch, failures_max };
        let jobs = self.jobs.max(1);
        let done = from.done.clone();
        let next = plan::runs(&self.seeds, self.scenarios.len(), self.shard)
            .filter(move |run| !done.has(run.number));
        let shared = Mutex::new(Shared { next, at: from, slots: vec![None; jobs], threads: jobs });
        let ended = Condvar::new();
        let elapsed_us = || wall_us_before + watch.elapsed_us();
        std::thread::scope(|scope| {
            for thread in 0..jobs {
                let (shared, ended, bounds) = (&shared, &ended, &bounds);
                scope.spawn(move || {
                    let _leaves = Leaves { shared, ended };
                    self.work(thread, shared, bounds, system, observer);
                });
            }
            let mut guard = lock(&shared);
            let mut last_beat = Stopwatch::start();
            let wait =
                std::time::Duration::from_millis(self.hang_ms.map_or(BEAT_MS, |max| max.clamp(1, BEAT_MS)));
            while guard.threads > 0 {
                guard = ended.wait_timeout(guard, wait).unwrap_or_else(PoisonError::into_inner).0;
                if let Some(max) = self.hang_ms {
                    active_runs::cancel(&guard.slots, max);
                }
                if guard.threads > 0 && last_beat.elapsed_ms() < BEAT_MS {
                    continue;
                }
                last_beat = Stopwatch::start();
                guard.at.totals.wall_us = elapsed_us();
                let (at, active) = (guard.at.clone(), active_runs::list(&guard.slots));
                drop(guard);
                observer.beat(&at, &active);
                guard = lock(&shared);
            }
        });
        let mut at = shared.into_inner().unwrap_or_else(PoisonError::into_inner).at;
        at.totals.wall_us = elapsed_us();
        at
    }

    /// A thread of the sweep: runs seeds until none are left or a limit is reached.
    fn work<I: Iterator<Item = plan::Planned>>(
        &self,
        thread: usize,
        shared: &Mutex<Shared<I>>,
        bounds: &Bounds<'_>,
        system: &dyn SystemUnderTest,
        observer: &dyn Observer,
    ) {
        loop {
            let cancel = Cancel::default();
            let planned = {
                let mut shared = lock(shared);
                let late = self.time_max_ms.is_some_and(|max| bounds.watch.elapsed_ms() >= max);
                let failed = bounds.failures_max.is_some_and(|max| shared.at.totals.failures >= max);
                if late || failed || observer.stop() {
                    return;
                }
                let Some(planned) = shared.next.next() else { return };
                shared.slots[thread] = Some((planned, Stopwatch::start(), cancel.clone()));
                planned
            };
            let finished = self.run_one(system, planned, &cancel);
            let mut shared = lock(shared);
            shared.slots[thread] = None;
            shared.at.done.add(planned.number);
            let failure = shared.at.totals.take(&finished, &self.scenarios[planned.place].0);
            observer.finished(&finished, failure.as_ref(), &shared.at.totals);
        }
    }

    /// Runs one seed. A panic or a cancellation becomes the result of this run, and the other runs
    /// continue.
    fn run_one(&self, system: &dyn SystemUnderTest, planned: plan::Planned, cancel: &Cancel) -> FinishedRun {
        let plan::Planned { number, place, seed } = planned;
        let source = &self.scenarios[place].1;
        let watch = Stopwatch::start();
        let run = || {
            let scenario = source.scenario(seed);
            if self.twice {
                let (report, divergence) = determinism::check(system, &scenario, seed);
                (report, divergence.is_some())
            } else {
                (system.run(&scenario, seed, None), false)
            }
        };
        let ran = run_timeout::cancellable(cancel, || panics::caught(run));
        let wall_us = watch.elapsed_us();
        let name = &self.scenarios[place].0;
        let hung = ran.is_err();
        let panicked = matches!(ran, Ok(Err(_)));
        let (report, diverged) = match ran {
            Ok(Ok(ran)) => ran,
            Ok(Err(panic)) => (Report::of_panic(name, seed, &panic), false),
            Err(cancelled) => (Report::of_cancelled(name, seed, wall_us / 1_000, cancelled), false),
        };
        // Panics outside the node and cancelled runs are failures, even if the scenario expects a
        // violation.
        let failed = panicked || hung || diverged || !source.expects(report.outcome);
        FinishedRun { number, scenario: place, report, diverged, hung, failed, wall_us }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
