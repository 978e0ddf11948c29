//! Guided search: runs that reach rare features are kept, mutated and run again.
//!
//! Half of the runs consist of rehearsals. Those are random, because guiding them found no more bugs.
//!
//! The search is deterministic on any number of threads. Each run is drawn from the results of all runs up to
//! [`WINDOW`] runs before it, and results count in the order of the runs.

mod corpus;
mod features;

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc;

use blixard_node::rng::Rng;
use blixard_node::state::hash::hash_of;
use serde::{Deserialize, Serialize};

use super::shrink::Goal;
use crate::engine::report::Report;
use crate::engine::{SystemUnderTest, panics};
use crate::scenario::{Expect, Outcome, Scenario, random};
use corpus::Corpus;
use features::{Collector, Features};

/// The number of runs that are drawn in advance. More threads than that have no work.
pub const WINDOW: usize = 32;

/// The seeds of runs are below this, so that their names are short.
const SEEDS: u64 = 1 << 32;

/// The time without any result after which a search names the run that it waits for.
pub const SLOW: std::time::Duration = std::time::Duration::from_secs(30);

/// The scenario of a run that consists of rehearsals.
const REHEARSALS: &str = include_str!("../../../../scenarios/rehearsals.toml");

/// A part of the search that can be turned off, to measure whether it pays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Part {
    /// Running kept scenarios again. Random scenarios take their place.
    Feedback,
    /// Changing kept scenarios. They only get new seeds.
    Mutations,
    /// The runs that consist of rehearsals.
    Rehearsals,
}

/// The state of a search. A copy of it continues with the same runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    seed: u64,
    without: Vec<Part>,
    /// The number of finished runs.
    runs: u64,
    corpus: Corpus,
    /// The number of runs with a violation.
    failures: u64,
    /// The number of runs in which not every property could be checked.
    inconclusive: u64,
    trace_hash: u64,
    origins: BTreeMap<String, Yield>,
    next: VecDeque<Planned>,
}

/// A run that was drawn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Planned {
    /// None if the run must stay out of the corpus.
    family: Option<u64>,
    /// The name of the mutation, or of another source.
    origin: String,
    /// The scenario file.
    scenario: String,
}

/// The results of a mutation, or of another source of scenarios.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Yield {
    /// The number of runs.
    pub runs: u64,
    /// The runs that got into the corpus.
    pub kept: u64,
}

/// A run with a violation.
#[derive(Clone, Debug)]
pub struct Found {
    /// The scenario, with its seed and its result.
    pub scenario: Scenario,
    /// The report of the run.
    pub report: Report,
    /// The name of the mutation, or of another source.
    pub origin: String,
}

impl Search {
    /// A search that begins with `corpus`, each scenario with a new seed.
    #[must_use]
    pub fn new(seed: u64, mut corpus: Vec<Scenario>) -> Self {
        let mut search = Self { seed, ..Self::default() };
        let mut rng = Rng::new(seed, u64::MAX);
        rng.shuffle(&mut corpus);
        for scenario in &corpus {
            let seed = rng.below(SEEDS);
            search.plan(Some(seed), "corpus", scenario, seed);
        }
        search
    }

    /// The same search with some parts turned off.
    #[must_use]
    pub fn without(self, parts: &[Part]) -> Self {
        Self { without: parts.to_vec(), ..self }
    }

    /// Reads a state that was written as JSON.
    ///
    /// # Errors
    /// The text is damaged, or from another version.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let search: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        for scenario in search.corpus().chain(search.next.iter().map(|next| next.scenario.as_str())) {
            Scenario::parse("a scenario", scenario).map_err(|error| error.to_string())?;
        }
        Ok(search)
    }

    /// The number of finished runs.
    #[must_use]
    pub fn runs(&self) -> u64 {
        self.runs
    }

    /// The number of runs with a violation.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.failures
    }

    /// The number of runs in which not every property could be checked.
    #[must_use]
    pub fn inconclusive(&self) -> u64 {
        self.inconclusive
    }

    /// A hash of the traces of all finished runs. It shows whether another machine has made the same search.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.trace_hash
    }

    /// The results of each mutation, and of the other sources of scenarios.
    #[must_use]
    pub fn origins(&self) -> &BTreeMap<String, Yield> {
        &self.origins
    }

    /// The number of features that the runs have reached.
    #[must_use]
    pub fn features(&self) -> usize {
        self.corpus.features()
    }

    /// The scenario files of the corpus.
    pub fn corpus(&self) -> impl Iterator<Item = &str> {
        self.corpus.scenarios()
    }

    /// Continues until a run fails, or until `goes_on` returns false. That is asked before each run counts.
    ///
    /// `is_slow` gets the scenario of a run for which all threads have waited for [`SLOW`].
    pub fn run(
        &mut self,
        system: &dyn SystemUnderTest,
        jobs: usize,
        goes_on: &mut dyn FnMut(&Self) -> bool,
        is_slow: &dyn Fn(&Scenario),
    ) -> Option<Found> {
        std::thread::scope(|scope| {
            let (sender, results) = mpsc::channel();
            let (mut begun, mut active, mut finished) = (self.runs, 0, BTreeMap::new());
            while goes_on(self) {
                self.fill_window();
                let (report, features) = loop {
                    if let Some(result) = finished.remove(&self.runs) {
                        break result;
                    }
                    while let Some(next) =
                        self.next.get((begun - self.runs) as usize).filter(|_| active < jobs.max(1))
                    {
                        let (scenario, sender, number) = (parsed(&next.scenario), sender.clone(), begun);
                        // After the end of the search, nobody needs the result.
                        scope.spawn(move || drop(sender.send((number, run_one(system, &scenario)))));
                        (begun, active) = (begun + 1, active + 1);
                    }
                    match results.recv_timeout(SLOW) {
                        Ok((number, result)) => {
                            finished.insert(number, result);
                            active -= 1;
                        }
                        Err(_) => is_slow(&parsed(&self.next[0].scenario)),
                    }
                };
                let Planned { family, origin, scenario } = self.next.pop_front()?;
                self.runs += 1;
                self.trace_hash = hash_of(&(self.trace_hash, report.trace_hash));
                self.inconclusive += u64::from(report.outcome == Outcome::Inconclusive);
                if let Some(Goal { outcome, property }) = Goal::of(&report) {
                    self.failures += 1;
                    let expect = Expect {
                        outcome,
                        property: property.into(),
                        trace: format!("{:016x}", report.trace_hash),
                        ..Expect::default()
                    };
                    return Some(Found {
                        scenario: Scenario { expect, ..parsed(&scenario) },
                        report,
                        origin,
                    });
                }
                let counts = self.origins.entry(origin).or_default();
                counts.runs += 1;
                counts.kept +=
                    u64::from(family.is_some_and(|family| self.corpus.add(family, scenario, features)));
            }
            None
        })
    }

    fn fill_window(&mut self) {
        while self.next.len() < WINDOW {
            self.draw(&mut Rng::new(self.seed, self.runs + self.next.len() as u64));
        }
    }

    fn draw(&mut self, rng: &mut Rng) {
        let seed = rng.below(SEEDS);
        let has = |part| !self.without.contains(&part);
        if rng.ratio(1, 2) && has(Part::Rehearsals) {
            // The features come from the trace, in which rehearsals leave nothing.
            return self.plan(None, "rehearsals", &parsed(REHEARSALS), seed);
        }
        let fresh = random::draw(rng.u64());
        // Fresh scenarios bring what no mutation of the corpus leads to.
        let parent = if rng.ratio(1, 2) || !has(Part::Feedback) { None } else { self.corpus.draw(rng) };
        let family = parent.map_or(seed, |(family, _)| family);
        let (origin, scenario) = match parent {
            Some((_, parent)) if has(Part::Mutations) => random::mutate(parsed(parent), &fresh, rng),
            Some((_, parent)) => (random::UNCHANGED, parsed(parent)),
            None => ("random", fresh),
        };
        self.plan(Some(family), origin, &scenario, seed);
    }

    fn plan(&mut self, family: Option<u64>, origin: &str, scenario: &Scenario, seed: u64) {
        let (name, description) = (format!("explored-{seed}"), "From the guided search.".into());
        let resolved = random::resolve(scenario, seed).into_owned();
        // The expected result of the parent says nothing about this run.
        let expect = Expect::default();
        let scenario = Scenario { name, description, seed: Some(seed), expect, ..resolved }.to_toml();
        self.next.push_back(Planned { family, origin: origin.into(), scenario });
    }
}

fn parsed(text: &str) -> Scenario {
    Scenario::parse("a scenario", text).expect("invariant: a search contains only valid scenarios")
}

fn run_one(system: &dyn SystemUnderTest, scenario: &Scenario) -> (Report, Features) {
    let (seed, mut collector) = (scenario.seed.unwrap_or(0), Collector::default());
    let report = panics::caught(|| system.run(scenario, seed, Some(&mut collector)));
    let report = report.unwrap_or_else(|panic| Report::of_panic(&scenario.name, seed, &panic));
    let features = collector.finish(&report);
    (report, features)
}

#[cfg(test)]
mod tests;
