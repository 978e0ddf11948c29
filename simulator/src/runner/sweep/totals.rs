//! The totals of a sweep, and its first failures.

use std::collections::BTreeMap;

use crate::engine::probes::Probe;
use crate::engine::report::Item;
use serde::{Deserialize, Serialize};

use super::FinishedRun;
use crate::runner::reproduce;
use crate::scenario::Outcome;

/// The maximum number of failures stored. These are the first in the sweep's order. Others are only
/// counted.
pub const FAILURES_KEPT: usize = 100;

/// How a run failed, the most serious way first. It determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    /// Two runs of the seed differed.
    Nondeterminism,
    /// A safety property was violated, or something panicked.
    Safety,
    /// The healed core did not recover.
    Liveness,
    /// The run was cancelled after [`super::Sweep::hang_ms`].
    Hung,
    /// More was lost than the design can survive.
    Inconclusive,
    /// There was no violation, although the scenario expects one.
    Held,
}

impl Ending {
    /// How this run failed.
    #[must_use]
    pub fn of(run: &FinishedRun) -> Self {
        match run.report.outcome {
            _ if run.diverged => Self::Nondeterminism,
            _ if run.hung => Self::Hung,
            Outcome::Safety => Self::Safety,
            Outcome::Liveness => Self::Liveness,
            Outcome::Inconclusive => Self::Inconclusive,
            Outcome::Held => Self::Held,
        }
    }

    /// The name in output and JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Nondeterminism => "nondeterminism",
            Self::Safety => "safety",
            Self::Liveness => "liveness",
            Self::Hung => "hung",
            Self::Inconclusive => "inconclusive",
            Self::Held => "held",
        }
    }
}

/// A failed run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The run's number in the sweep.
    pub number: u64,
    /// The index in [`super::Sweep::scenarios`].
    pub place: usize,
    /// The scenario's name on the command line.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// How the run failed.
    pub ending: Ending,
    /// The violated property, or what the core did not reach.
    pub property: Option<String>,
    /// A one-line description.
    pub message: String,
    /// The command that repeats the run.
    pub reproduce: String,
}

impl Failure {
    fn of(run: &FinishedRun, scenario: &str) -> Self {
        let ending = Ending::of(run);
        let message = match ending {
            Ending::Nondeterminism => "two runs of one seed".to_owned(),
            Ending::Hung => format!("HUNG: {}", run.report.proof.as_deref().unwrap_or_default()),
            _ => run.report.verdict(),
        };
        Self {
            number: run.number,
            place: run.scenario,
            scenario: scenario.to_owned(),
            seed: run.report.seed,
            ending,
            property: run.report.violation.as_ref().map(|violation| violation.property.to_string()),
            message,
            reproduce: reproduce(scenario, run.report.seed, &[]),
        }
    }
}

/// The totals of one scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScenarioTotals {
    /// The number of finished runs.
    pub runs: u64,
    /// The number of failed runs.
    pub failures: u64,
    /// Simulated time, in milliseconds.
    pub virtual_ms: u64,
    /// The simulator's time for them, in microseconds, summed over threads.
    pub busy_us: u64,
}

/// The totals of a sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The number of finished runs.
    pub runs: u64,
    /// The number of runs that did not meet the expectation.
    pub failures: u64,
    /// The first [`FAILURES_KEPT`] failures, in the sweep's order.
    #[serde(skip)]
    pub failed: Vec<Failure>,
    /// The number of failures of each kind.
    pub endings: BTreeMap<Ending, u64>,
    /// The number of inconclusive runs.
    pub inconclusive: u64,
    /// Simulated time, in milliseconds.
    pub virtual_ms: u64,
    /// Wall-clock time of the sweep, in microseconds. Not summed over threads.
    pub wall_us: u64,
    /// The number of events.
    pub events: u64,
    /// The number of elections.
    pub elections: u64,
    /// The number of faults of each kind.
    pub faults: BTreeMap<String, u64>,
    /// The number of faults that waited for a trigger, by trigger.
    #[serde(default)]
    pub triggered: BTreeMap<String, u64>,
    /// The number of rare events, by kind.
    #[serde(default)]
    pub buggify: BTreeMap<String, u64>,
    /// The number of runs that hit each probe.
    #[serde(with = "by_name")]
    pub probes: BTreeMap<Probe, u64>,
    /// The number of runs in which each part of the interface occurred.
    #[serde(default)]
    pub reached: BTreeMap<String, u64>,
    /// The totals of each scenario, by index.
    pub shares: Vec<ScenarioTotals>,
}

impl Totals {
    /// Adds a run to the totals. Returns its failure, if it failed.
    pub(super) fn take(&mut self, run: &FinishedRun, scenario: &str) -> Option<Failure> {
        let counts = &run.report.counts;
        self.runs += 1;
        self.inconclusive += u64::from(run.report.outcome == Outcome::Inconclusive && !run.hung);
        self.virtual_ms += run.report.virtual_ms;
        self.events += counts.events;
        self.elections += counts.elections;
        add(&mut self.faults, &counts.faults);
        add(&mut self.triggered, &counts.triggered);
        add(&mut self.buggify, &counts.buggify);
        for probe in counts.probes.iter() {
            *self.probes.entry(probe).or_default() += 1;
        }
        for (group, name) in &counts.reached {
            *self.reached.entry(format!("{group} {name}")).or_default() += 1;
        }
        if self.shares.len() <= run.scenario {
            self.shares.resize(run.scenario + 1, ScenarioTotals::default());
        }
        let share = &mut self.shares[run.scenario];
        share.runs += 1;
        share.failures += u64::from(run.failed);
        share.virtual_ms += run.report.virtual_ms;
        share.busy_us += run.wall_us;
        run.failed.then(|| self.keep(Failure::of(run, scenario)))
    }

    fn keep(&mut self, failure: Failure) -> Failure {
        self.failures += 1;
        *self.endings.entry(failure.ending).or_default() += 1;
        let place = self.failed.partition_point(|kept| kept.number < failure.number);
        if place < FAILURES_KEPT {
            self.failed.insert(place, failure.clone());
            self.failed.truncate(FAILURES_KEPT);
        }
        failure
    }

    /// The number of runs in which an item occurred.
    #[must_use]
    pub fn runs_with(&self, (group, name): Item) -> u64 {
        self.reached.get(&format!("{group} {name}")).copied().unwrap_or(0)
    }

    /// The probes that no run has hit.
    #[must_use]
    pub fn never_hit(&self) -> Vec<Probe> {
        Probe::ALL.iter().copied().filter(|probe| !self.probes.contains_key(probe)).collect()
    }
}

fn add(sums: &mut BTreeMap<String, u64>, counts: &BTreeMap<&'static str, u64>) {
    for (name, count) in counts {
        match sums.get_mut(*name) {
            Some(sum) => *sum += count,
            None => drop(sums.insert((*name).to_owned(), *count)),
        }
    }
}

/// Serializes probes by their stable names. Unknown names are skipped.
mod by_name {
    use std::collections::BTreeMap;

    use crate::engine::probes::Probe;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        probes: &BTreeMap<Probe, u64>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_map(probes.iter().map(|(probe, count)| (probe.name(), count)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<Probe, u64>, D::Error> {
        let named = BTreeMap::<String, u64>::deserialize(deserializer)?;
        let known = Probe::ALL.iter().filter_map(|probe| Some((*probe, *named.get(probe.name())?)));
        Ok(known.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_failures_are_stored_in_any_order_of_runs() {
        let failure = |number| Failure {
            number,
            place: 0,
            scenario: String::new(),
            seed: number,
            ending: Ending::Safety,
            property: None,
            message: String::new(),
            reproduce: String::new(),
        };
        let mut totals = Totals::default();
        let many = 3 * FAILURES_KEPT as u64;
        for number in (0..many).rev() {
            assert_eq!(totals.keep(failure(number)), failure(number));
            assert!(totals.failed.len() <= FAILURES_KEPT, "{} are kept", totals.failed.len());
        }
        assert_eq!(totals.failures, many);
        assert!(totals.failed.iter().map(|failure| failure.number).eq(0..FAILURES_KEPT as u64));
    }
}
