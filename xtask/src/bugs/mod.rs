//! `cargo xtask bugs`: does the simulator find injected bugs?

mod catalogue;
mod cpu_limit;
mod daemon;
mod records;
mod search;
mod simulator;
mod table;
mod trial;

use std::path::{Path, PathBuf};

use catalogue::Bug;
use search::Find;
use simulator::Simulator;
use trial::{Plan, Shrink, Trial};

use crate::{bar, parallel, print, tell};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Search only for this bug. Can be repeated.
    #[arg(long, value_name = "NAME")]
    bug: Vec<String>,
    /// Search for the bugs of the daemon, which its tests must find, not the simulator.
    #[arg(long, conflicts_with = "bug")]
    daemon: bool,
    /// Search in the records of real clusters, for the bugs that are marked `recorded`. Needs root.
    #[arg(long, conflicts_with = "daemon")]
    records: bool,
    /// Leave out the bugs that take longest to find.
    #[arg(long, conflicts_with = "bug")]
    quick: bool,
    /// Search only for the bugs in this file of xtask/bugs, such as "unseen".
    #[arg(long, value_name = "NAME", conflicts_with = "bug")]
    area: Option<String>,
    /// Use the guided search for all bugs, or with `--guided false` for none [default: as in the catalogue].
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    guided: Option<bool>,
    /// Turn all bugs on at once, so that they share one search. Each find is repeated with each bug alone.
    #[arg(long)]
    together: bool,
    /// Count the violation of any property as a find, not only of those that the catalogue lists for the bug.
    #[arg(long)]
    any_property: bool,
    /// Largest number of seeds in each range.
    #[arg(long, default_value_t = 800)]
    seeds: u64,
    /// Number of seed ranges for each bug. The table shows medians.
    #[arg(long, default_value_t = 1)]
    ranges: u64,
    /// First seed of the first range.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Bugs that are searched for at the same time [default: one for each core].
    #[arg(long)]
    jobs: Option<usize>,
    /// CPU time for each bug, in each range.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    time_per_bug: u64,
    /// Shrink the first failure of each bug, and show how many faults, operations and hosts are
    /// left.
    #[arg(long)]
    shrink: bool,
    /// Time limit for shrinking each failure.
    #[arg(long, value_name = "SPAN", default_value = "2m", requires = "shrink")]
    shrink_time: String,
    /// Print the table as Markdown.
    #[arg(long)]
    markdown: bool,
    /// List the bugs without searching for them.
    #[arg(long)]
    list: bool,
    /// Folder for the copied sources, their build and shrunk scenarios.
    #[arg(long, value_name = "FOLDER", default_value = "target/injected")]
    work: PathBuf,
    /// Further options for the guided search, such as `--without mutations`. Paths must be absolute.
    #[arg(last = true, value_name = "OPTION", requires = "guided")]
    explore: Vec<String>,
}

/// Searches for the bugs and prints a table. Returns whether all were found and explained.
pub(crate) fn run(args: &Args) -> Result<bool, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("xtask has no parent folder")?;
    let catalogue = catalogue::read(root)?;
    let mut bugs = chosen(&catalogue, &args.bug)?;
    bugs.retain(|bug| !(args.quick && bug.slow));
    bugs.retain(|bug| bug.recorded || !args.records || !args.bug.is_empty());
    bugs.retain(|bug| args.area.as_ref().is_none_or(|area| *area == bug.area));
    if bugs.is_empty() {
        return Err("no bug is in this area. Run \"cargo xtask bugs --list\" to see all bugs.".into());
    }
    if args.list {
        bugs.iter().for_each(|bug| print(&format!("{:30} {:12} {}\n", bug.name, bug.area, bug.wrong)));
        return Ok(true);
    }
    let work = std::path::absolute(root.join(&args.work)).map_err(|why| why.to_string())?;
    let (mut of_daemon, mut bugs): (Vec<_>, Vec<_>) = bugs.into_iter().partition(|bug| bug.test.is_some());
    if args.bug.is_empty() {
        if args.daemon { bugs.clear() } else { of_daemon.clear() }
    }
    let all_noticed = daemon::search(root, &work.join("daemon"), &of_daemon)?;
    if bugs.is_empty() {
        return Ok(all_noticed);
    }
    // Includes all bugs, so the build can be used again for other bugs.
    let simulated: Vec<Bug> = catalogue.iter().filter(|bug| bug.test.is_none()).cloned().collect();
    let copy = simulator::with_bugs(root, &work, &simulated)?;
    if args.records {
        return records::search(root, &copy, &bugs);
    }
    let simulator = Simulator::build(&copy)?.exploring_with(&args.explore);
    let shrink = Shrink { time: args.shrink_time.clone(), folder: work.join("shrunk") };
    let plan = Plan {
        from: args.from,
        is_guided: args.guided,
        any_property: args.any_property,
        seeds: args.seeds,
        time_ms: args.time_per_bug.saturating_mul(1_000),
        shrink: args.shrink.then_some(shrink),
    };
    let trials = try_all(args, &plan, &simulator, &bugs)?;
    print(&if args.markdown { table::markdown(&trials) } else { table::text(&trials) });
    tell(&table::summary(&trials));
    trials.iter().flat_map(Trial::remarks).for_each(|remark| tell(&remark));
    Ok(all_noticed && trials.iter().all(|trial| trial.is_good() || trial.bug.missed))
}

/// Searches for each bug in each range of seeds, and prints the finds as they come.
fn try_all<'a>(
    args: &Args,
    plan: &Plan,
    simulator: &Simulator,
    bugs: &[&'a Bug],
) -> Result<Vec<Trial<'a>>, String> {
    let jobs = args.jobs.unwrap_or(std::thread::available_parallelism().map_or(1, std::num::NonZero::get));
    // The simulator takes only one faulty backend.
    let (shared, alone): (Vec<&Bug>, Vec<&Bug>) =
        bugs.iter().partition(|bug| args.together && !bug.edit.is_empty());
    let groups = alone.chunks(1).chain([&shared[..]]).filter(|group| !group.is_empty());
    let searches: Vec<_> =
        groups.flat_map(|group| (0..args.ranges).map(move |range| (group, range))).collect();
    let bar = bar(searches.len() as u64);
    let results = parallel::map(jobs, &searches, |(group, range)| {
        let searched = plan.search(simulator, group, *range, (jobs / searches.len()).max(1))?;
        let results: Vec<_> = group.iter().copied().zip(searched).collect();
        bar.suspend(|| {
            results.iter().for_each(|(bug, result)| tell_find(simulator, bug, result.found.as_ref()));
        });
        bar.inc(1);
        Ok(results)
    })?;
    bar.finish_and_clear();
    parallel::map(jobs, bugs, |bug| {
        let own = results.iter().flatten().filter(|(other, _)| other.name == bug.name);
        let trial = plan.conclude(simulator, bug, own.map(|(_, result)| result.clone()).collect())?;
        tell_find(simulator, bug, trial.explained.as_ref().and_then(|explained| explained.find.as_ref()));
        Ok(trial)
    })
}

fn chosen<'a>(catalogue: &'a [Bug], names: &[String]) -> Result<Vec<&'a Bug>, String> {
    if names.is_empty() {
        return Ok(catalogue.iter().collect());
    }
    let unknown =
        |name: &String| format!("bug {name:?} not found. Run \"cargo xtask bugs --list\" to see all bugs.");
    let find = |name: &String| catalogue.iter().find(|bug| bug.name == *name).ok_or_else(|| unknown(name));
    names.iter().map(find).collect()
}

/// Prints a failure that shows a bug, with the command that repeats it.
fn tell_find(simulator: &Simulator, bug: &Bug, find: Option<&Find>) {
    let Some(Find { scenario, seed, origin, property, message }) = find else { return };
    let origin = origin.as_ref().map(|origin| format!(" ({origin})")).unwrap_or_default();
    let again = simulator.reproduce(bug, scenario, *seed);
    tell(&format!(
        "{}: found by seed {seed} of {scenario}{origin}: {property}: {message}\n    {again}",
        bug.name
    ));
}
