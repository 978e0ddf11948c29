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
    pub(super) unsound: Vec<u64>,
}

/// A seed and the property that it violates.
#[derive(Clone, Debug)]
pub(super) struct Find {
    /// The scenario's name on the command line.
    pub(super) scenario: String,
    pub(super) seed: u64,
    pub(super) property: String,
    pub(super) message: String,
}

/// Searches for a seed of `scenario` that violates one of the properties `breaks`, and has no
/// violation without the bug. Without a scenario, the search is guided. Without properties, all count.
pub(super) fn search(
    simulator: &Simulator,
    bug: &Bug,
    scenario: Option<&str>,
    breaks: &[String],
    mut seeds: Range<u64>,
    time_ms: u64,
) -> Result<Searched, String> {
    let mut searched = Searched::default();
    while !seeds.is_empty() && searched.time_ms < time_ms {
        let time_ms = time_ms - searched.time_ms;
        let Attempt { runs, failure, cpu_ms } = match scenario {
            Some(scenario) => simulator.sweep(bug, scenario, &seeds, time_ms)?,
            None => simulator.explore(bug, &seeds, time_ms)?,
        };
        searched.time_ms += cpu_ms;
        searched.seeds += runs;
        let Some(Run { seed, violation, file, .. }) = failure else { break };
        seeds.start += runs;
        let Some(Violation { property, message }) = violation else { continue };
        let find = Find {
            scenario: file.or(scenario.map(str::to_owned)).unwrap_or_default(),
            seed,
            property,
            message,
        };
        if !breaks.is_empty() && !breaks.contains(&find.property) {
            searched.others.push(find);
        } else if !simulator.holds(&find.scenario, seed)? {
            searched.unsound.push(seed);
        } else {
            searched.found = Some(find);
            break;
        }
    }
    Ok(searched)
}
