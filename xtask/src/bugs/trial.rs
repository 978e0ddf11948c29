//! The trial of one bug: the search, the check of its explanation, and the shrinking.

use std::path::PathBuf;

use super::catalogue::{Bug, Explanation};
use super::search::{Find, Runs, Searched, search};
use super::simulator::{Shrunk, Simulator};

/// Distance between the first seeds of two ranges.
const APART: u64 = 100_000;

/// Number of seeds that are searched for a run to explain.
const EXPLAINED_SEEDS: u64 = 60;

/// Options of the search.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// First seed of the first range.
    pub(super) from: u64,
    /// Largest number of seeds in a range.
    pub(super) seeds: u64,
    /// Time that each range may take, in milliseconds.
    pub(super) time_ms: u64,
    /// None leaves the choice to the catalogue.
    pub(super) is_guided: Option<bool>,
    /// Whether properties count that the catalogue does not list for a bug.
    pub(super) any_property: bool,
    pub(super) shrink: Option<Shrink>,
}

/// Options for shrinking.
#[derive(Clone, Debug)]
pub(super) struct Shrink {
    /// Time limit for each failure, such as `2m`.
    pub(super) time: String,
    /// Folder for the shrunk scenarios.
    pub(super) folder: PathBuf,
}

/// A bug and the results of its trial.
#[derive(Debug)]
pub(super) struct Trial<'a> {
    pub(super) bug: &'a Bug,
    /// The result of each range of seeds.
    pub(super) searched: Vec<Searched>,
    /// Result for the explanation that the catalogue expects.
    pub(super) explained: Option<Explained>,
    pub(super) small: Option<Small>,
}

/// The run whose explanation was checked.
#[derive(Clone, Debug)]
pub(super) struct Explained {
    pub(super) find: Option<Find>,
    /// Why the explanation is not as expected.
    pub(super) problem: Option<String>,
}

/// The first failure, shrunk.
#[derive(Clone, Debug)]
pub(super) struct Small {
    /// Seed of the failure.
    pub(super) seed: u64,
    pub(super) size: Shrunk,
    /// Whether the written file gives the recorded run.
    pub(super) replays: bool,
}

impl Plan {
    /// Searches for a group of bugs in one range of seeds. A guided search uses `jobs` threads.
    pub(super) fn search(
        &self,
        simulator: &Simulator,
        bugs: &[&Bug],
        range: u64,
        jobs: usize,
    ) -> Result<Vec<Searched>, String> {
        let first = self.from + range * APART;
        let is_guided = self.is_guided.unwrap_or(bugs.iter().any(|bug| bug.guided));
        let runs = if is_guided { Runs::Guided(jobs) } else { Runs::Of("swarm") };
        let sought: Vec<_> =
            bugs.iter().map(|bug| (*bug, if self.any_property { &[] } else { &bug.breaks[..] })).collect();
        search(simulator, &sought, runs, &(first..first + self.seeds), self.time_ms)
    }

    /// Checks the explanation of a bug and shrinks its failure, if wanted.
    pub(super) fn conclude<'a>(
        &self,
        simulator: &Simulator,
        bug: &'a Bug,
        searched: Vec<Searched>,
    ) -> Result<Trial<'a>, String> {
        let explained = bug.explanation.as_ref().map(|expected| self.explain(simulator, bug, expected));
        let find = searched.iter().find_map(|range| range.found.as_ref());
        let small = match (&self.shrink, find) {
            (Some(shrink), Some(find)) => Some(shrink.run(simulator, bug, find)?),
            _ => None,
        };
        Ok(Trial { bug, searched, explained: explained.transpose()?, small })
    }

    fn explain(&self, simulator: &Simulator, bug: &Bug, expected: &Explanation) -> Result<Explained, String> {
        let Explanation { scenario, from, breaks, words } = expected;
        let seeds = *from..from + EXPLAINED_SEEDS;
        let searched =
            search(simulator, &[(bug, breaks)], Runs::Of(scenario), &seeds, self.time_ms)?.remove(0);
        let Some(find) = searched.found else {
            let (seeds, breaks) = (searched.seeds, breaks.join(" or "));
            let problem = Some(format!("none of {seeds} seeds of {scenario} violates {breaks}"));
            return Ok(Explained { find: None, problem });
        };
        let text = simulator.explanation(bug, scenario, find.seed)?;
        let problem = missing(&text, words).map(|words| {
            format!(
                "the explanation of seed {} of {scenario} lacks {words:?} or has it too early:\n{text}",
                find.seed
            )
        });
        Ok(Explained { find: Some(find), problem })
    }
}

impl Shrink {
    fn run(&self, simulator: &Simulator, bug: &Bug, find: &Find) -> Result<Small, String> {
        let seed = find.seed;
        let size = simulator.shrink(bug, (&find.scenario, seed), &self.time, &self.folder.join(&bug.name))?;
        let replays = simulator.replays(bug, &size)?;
        Ok(Small { seed, size, replays })
    }
}

/// The first of `words` that does not follow those before it in the text.
fn missing<'a>(text: &str, words: &'a [String]) -> Option<&'a str> {
    let mut rest = text;
    for each in words {
        let Some((_, after)) = rest.split_once(each.as_str()) else { return Some(each) };
        rest = after;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::missing;

    #[test]
    fn expected_words_must_come_in_their_order() {
        let words = |words: [&str; 2]| words.map(str::to_owned);
        assert_eq!(missing("n1 votes; n2 leads", &words(["votes", "leads"])), None);
        assert_eq!(missing("n1 votes; n2 leads", &words(["leads", "votes"])), Some("votes"));
    }
}
