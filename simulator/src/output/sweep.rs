//! The results of a sweep as text and as JSON.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::text::{counted, grouped, speed, table};
use super::{exit, json_of};
use crate::engine::probes::Probe;
use crate::engine::report::Item;
use crate::runner::sweep::{Ending, FinishedRun, Sweep, Totals};

/// A year of 365.25 days, in milliseconds.
const YEAR_MS: u64 = 31_557_600_000;

/// Simulated time in years, with three decimals.
#[must_use]
pub fn virtual_years(ms: u64) -> String {
    let thousandths = ms / (YEAR_MS / 1_000);
    format!("{}.{:03}", grouped(thousandths / 1_000), thousandths % 1_000)
}

/// Runs per second, with one decimal.
#[must_use]
pub(super) fn per_second(runs: u64, wall_us: u64) -> String {
    let tenths = u128::from(runs) * 10_000_000 / u128::from(wall_us.max(1));
    format!("{}.{}", grouped(u64::try_from(tenths / 10).unwrap_or(u64::MAX)), tenths % 10)
}

/// The progress of a sweep in one line. `since` has the runs of earlier processes and their time in
/// microseconds.
#[must_use]
pub fn progress(totals: &Totals, since: (u64, u64)) -> String {
    let pace = per_second(totals.runs.saturating_sub(since.0), totals.wall_us.saturating_sub(since.1));
    let years = virtual_years(totals.virtual_ms);
    format!("{pace} seeds/s, {years} virtual years, {} failed", grouped(totals.failures))
}

/// The result of a sweep, with the command that repeats each failed run.
#[must_use]
pub fn sweep_summary(sweep: &Sweep, totals: &Totals) -> String {
    let (virtual_s, real_s) = (grouped(totals.virtual_ms / 1_000), grouped(totals.wall_us / 1_000_000));
    let mut text = table([
        ("runs", format!("{} of {}", grouped(totals.runs), grouped(sweep.len()))),
        ("faults", counted(&totals.faults)),
        ("duration", format!("{virtual_s} s of virtual time, in {real_s} s")),
        ("inconclusive", grouped(totals.inconclusive)),
        ("failed", grouped(totals.failures)),
    ]);
    for failure in &totals.failed {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {}\n      {}", failure.reproduce, failure.message);
    }
    let more = totals.failures - totals.failed.len() as u64;
    if more > 0 {
        let _ = writeln!(text, "  and {} more", grouped(more));
    }
    text
}

/// The counters of a sweep, for `--verbose`.
#[must_use]
pub fn sweep_counters(totals: &Totals) -> String {
    let speed = grouped(speed(totals.virtual_ms, totals.wall_us));
    let probes = totals.probes.iter().map(|(probe, count)| (probe.name(), *count)).collect();
    table([
        ("speed", format!("{speed} virtual seconds per second")),
        ("events", grouped(totals.events)),
        ("elections", grouped(totals.elections)),
        ("triggers", counted(&totals.triggered)),
        ("rare events", counted(&totals.buggify)),
        ("probes", counted(&probes)),
        ("never hit", names(&totals.never_hit()).join(", ")),
    ])
}

/// The number of runs with each of `items`, as a table in Markdown.
#[must_use]
pub fn coverage_table(totals: &Totals, items: &[Item]) -> String {
    let row = |item: &Item| format!("| {} | `{}` | {} |\n", item.0, item.1, grouped(totals.runs_with(*item)));
    let rows: String = items.iter().map(row).collect();
    format!("| kind | item | runs, of {} |\n|---|---|--:|\n{rows}", grouped(totals.runs))
}

fn names(probes: &[Probe]) -> Vec<&'static str> {
    probes.iter().map(|probe| probe.name()).collect()
}

/// A finished run as JSON: the object of a single run, and its place in the sweep.
#[must_use]
pub fn run_json(run: &FinishedRun, scenario: &str) -> Value {
    let mut object = json_of(&run.report, scenario, &[], run.wall_us / 1_000, run.diverged);
    if let Some(object) = object.as_object_mut() {
        if run.hung {
            object.insert("outcome".into(), Ending::Hung.word().into());
        }
        object.insert("type".into(), "run".into());
        object.insert("number".into(), run.number.into());
        object.insert("failed".into(), run.failed.into());
    }
    object
}

/// The totals as JSON. `before` is the number of runs by earlier processes.
#[must_use]
pub fn sweep_json(sweep: &Sweep, totals: &Totals, before: u64) -> Value {
    let counts = |(name, count): (&str, u64)| (name.to_owned(), Value::from(count));
    let probes = totals.probes.iter().map(|(probe, count)| counts((probe.name(), *count)));
    let endings = totals.endings.iter().map(|(ending, count)| counts((ending.word(), *count)));
    let scenarios: Vec<Value> = sweep
        .scenarios
        .iter()
        .enumerate()
        .map(|(place, (name, _))| {
            let share = totals.shares.get(place).copied().unwrap_or_default();
            json!({
                "scenario": name,
                "runs": share.runs,
                "failures": share.failures,
                "virtual_ms": share.virtual_ms,
                "busy_ms": share.busy_us / 1_000,
            })
        })
        .collect();
    json!({
        "type": "summary",
        "seeds": sweep.seeds.to_string(),
        "shard": sweep.shard.to_string(),
        "planned": sweep.len(),
        "runs": totals.runs,
        "runs_before": before,
        "complete": totals.runs == sweep.len(),
        "failures": totals.failures,
        "failed_as": endings.collect::<serde_json::Map<_, _>>(),
        "failed": totals.failed,
        "inconclusive": totals.inconclusive,
        "virtual_ms": totals.virtual_ms,
        "wall_ms": totals.wall_us / 1_000,
        "events": totals.events,
        "elections": totals.elections,
        "faults": totals.faults,
        "aimed": totals.triggered,
        "buggify": totals.buggify,
        "probes": probes.collect::<serde_json::Map<_, _>>(),
        "never_hit": names(&totals.never_hit()),
        "scenarios": scenarios,
    })
}

/// The exit code of a sweep, by its most serious failure.
#[must_use]
pub fn sweep_exit_code(totals: &Totals) -> u8 {
    match totals.endings.keys().next() {
        None => exit::HELD,
        Some(Ending::Nondeterminism) => exit::NONDETERMINISM,
        // A missing violation is a failed safety check, too.
        Some(Ending::Safety | Ending::Held) => exit::SAFETY,
        Some(Ending::Liveness | Ending::Hung) => exit::LIVENESS,
        Some(Ending::Inconclusive) => exit::INCONCLUSIVE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn years_and_rates_are_exact() {
        assert_eq!(virtual_years(0), "0.000");
        assert_eq!(virtual_years(YEAR_MS - 1), "0.999");
        assert_eq!(virtual_years(1_234 * YEAR_MS + YEAR_MS / 2), "1,234.500");
        assert_eq!(per_second(12_345, 10_000_000), "1,234.5");
        assert_eq!(per_second(3, 0), "3,000,000.0");
    }

    #[test]
    fn most_serious_failure_sets_the_exit_code() {
        let mut totals = Totals::default();
        assert_eq!(sweep_exit_code(&totals), exit::HELD);
        for (ending, code) in [
            (Ending::Held, exit::SAFETY),
            (Ending::Inconclusive, exit::INCONCLUSIVE),
            (Ending::Hung, exit::LIVENESS),
            (Ending::Liveness, exit::LIVENESS),
            (Ending::Safety, exit::SAFETY),
            (Ending::Nondeterminism, exit::NONDETERMINISM),
        ] {
            totals.endings.insert(ending, 1);
            assert_eq!(sweep_exit_code(&totals), code);
        }
    }
}
