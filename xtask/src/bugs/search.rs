//! The search for the first seed that shows a bug.

use std::ops::Range;

use super::catalogue::Bug;
use super::simulator::{Attempt, Run, Simulator, Violation};

/// The result of a range of seeds.
#[derive(Clone, Debug, Default)]
pub(super) struct Searched {
    /// Seeds run with the bug.
    pub(super) seeds: u64,
    /// CPU time that those runs took, in milliseconds.
    pub(super) time_ms: u64,
    /// The seed that shows the bug.
    pub(super) found: Option<Find>,
    /// Seeds that violate properties that the catalogue does not list for the bug.
    pub(super) others: Vec<Find>,
    /// Seeds that also fail without the bug.
    pub(super) unsound: Vec<Find>,
}

/// A seed and the property that it violates.
#[derive(Clone, Debug)]
pub(super) struct Find {
    /// The scenario's name on the command line.
    pub(super) scenario: String,
    pub(super) seed: u64,
    /// The mutation or other source of the run, if the search was guided.
    pub(super) origin: Option<String>,
    pub(super) property: String,
    pub(super) message: String,
}

/// A bug, and the properties that show it. Without properties, all count.
pub(super) type Sought<'a> = (&'a Bug, &'a [String]);

/// The runs of a search.
#[derive(Clone, Copy, Debug)]
pub(super) enum Runs<'a> {
    /// The seeds of a scenario, in their order.
    Of(&'a str),
    /// The guided search, on this number of threads.
    Guided(usize),
}

/// Searches for a run for each bug that violates one of its properties, and has no violation without the bug.
///
/// All bugs that are not found yet are on at once, so they share the time. A failure counts for the bugs that
/// cause it alone.
pub(super) fn search(
    simulator: &Simulator,
    sought: &[Sought<'_>],
    runs: Runs<'_>,
    seeds: &Range<u64>,
    time_ms: u64,
) -> Result<Vec<Searched>, String> {
    let mut searched = vec![Searched::default(); sought.len()];
    let state = tempfile::tempdir().map_err(|why| format!("cannot create a temporary folder: {why}"))?;
    let (mut done, mut used_ms) = (0, 0);
    loop {
        let left: Vec<_> =
            sought.iter().zip(&mut searched).filter(|(_, result)| result.found.is_none()).collect();
        let on: Vec<&Bug> = left.iter().map(|((bug, _), _)| *bug).collect();
        let rest = seeds.start + done..seeds.end;
        if on.is_empty() || rest.is_empty() || used_ms >= time_ms {
            return Ok(searched);
        }
        let Attempt { end, failure, cpu_ms } = match runs {
            Runs::Of(scenario) => simulator.sweep(&on, scenario, &rest, time_ms - used_ms)?,
            Runs::Guided(jobs) => simulator.explore(&on, seeds, (state.path(), jobs), time_ms - used_ms)?,
        };
        done = end - seeds.start;
        used_ms = if failure.is_some() { used_ms + cpu_ms } else { time_ms.max(used_ms + cpu_ms) };
        let causes = failure.as_ref().map(|run| causes(simulator, &on, run)).transpose()?.unwrap_or_default();
        for ((bug, breaks), result) in left {
            (result.seeds, result.time_ms) = (done, result.time_ms + cpu_ms);
            if let Some((_, run)) = causes.iter().find(|(cause, _)| cause.name == bug.name) {
                result.judge(simulator, breaks, run)?;
            }
        }
    }
}

/// The bugs of which each alone makes a run fail, each with its failure. The run has failed with all of `on`.
fn causes<'a>(simulator: &Simulator, on: &[&'a Bug], failed: &Run) -> Result<Vec<(&'a Bug, Run)>, String> {
    if let [bug] = on {
        return Ok(vec![(bug, failed.clone())]);
    }
    let mut found = Vec::new();
    for half in on.chunks(on.len().div_ceil(2)) {
        let again = simulator.sweep(half, &failed.file, &(failed.seed..failed.seed + 1), u64::MAX)?;
        // The file of a guided run expects its violation, so a run without one also counts as failed.
        if let Some(run) = again.failure.filter(|run| run.violation.is_some()) {
            found.extend(causes(simulator, half, &Run { origin: failed.origin.clone(), ..run })?);
        }
    }
    Ok(found)
}

impl Searched {
    /// Adds a run that has failed with the bug.
    fn judge(&mut self, simulator: &Simulator, breaks: &[String], run: &Run) -> Result<(), String> {
        let Run { seed, file, origin, violation: Some(Violation { property, message }), .. } = run.clone()
        else {
            return Ok(());
        };
        let find = Find { scenario: file, seed, origin, property, message };
        if !breaks.is_empty() && !breaks.contains(&find.property) {
            self.others.push(find);
        } else if simulator.holds(&find.scenario, seed)? {
            self.found = Some(find);
        } else {
            self.unsound.push(find);
        }
        Ok(())
    }
}
