//! `blixard-sim explore`: the guided search.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use blixard_node::time::Duration;
use blixard_sim::output::{self, exit};
use blixard_sim::runner::Stopwatch;
use blixard_sim::runner::explore::{Found, Part, Search};
use blixard_sim::runner::sweep::Sweep;
use blixard_sim::runner::sweep_history::Build;
use blixard_sim::scenario::{self, Scenario};
use clap::{ArgGroup, Args};
use serde_json::json;

use super::signals::StopSignal;
use super::system::SystemArgs;
use super::{files, print};

/// The interval at which the search reports its progress and saves its state, in milliseconds.
const SAVE_EVERY_MS: u64 = 10_000;

/// The first line of a state file. Runs of different builds must not add up.
static PROGRAM: LazyLock<String> = LazyLock::new(|| format!("{}\n", json!(Build::of_this_process().binary)));

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("limit").required(true).multiple(true).args(["time", "runs"])))]
pub(crate) struct ExploreArgs {
    /// Stop after this time, such as 10m.
    #[arg(long, value_name = "SPAN", value_parser = scenario::duration)]
    time: Option<Duration>,
    /// Stop after this many runs, those before a break included.
    #[arg(long, value_name = "N")]
    runs: Option<u64>,
    /// The seed of the search. The same seed and corpus give the same runs.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The folder with the scenarios that the search begins with.
    #[arg(long, value_name = "FOLDER", default_value = "tests/corpus")]
    corpus: String,
    /// Begin with random scenarios only.
    #[arg(long, conflicts_with = "corpus")]
    no_corpus: bool,
    /// Turn off a part of the search, to measure whether it pays. Can be repeated.
    #[arg(long, value_name = "PART")]
    without: Vec<Part>,
    /// Write the corpus to this folder at the end, as 00.toml, 01.toml and so on.
    #[arg(long, value_name = "FOLDER")]
    save_corpus: Option<PathBuf>,
    /// Keep the state of the search in this file. If the file exists, continue that search.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Write the scenario of each failure to this folder.
    #[arg(long, value_name = "FOLDER", default_value = "target/explored")]
    artifacts: PathBuf,
    /// Stop after this many failures.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    max_failures: u64,
    /// The number of threads. Default: all cores.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4096))]
    jobs: Option<u16>,
    /// Print one line of JSON for each failure and one for the totals.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    system: SystemArgs,
}

/// Searches until a limit is reached. Returns the exit code of the first failure.
pub(crate) fn explore(args: &ExploreArgs) -> Result<u8, String> {
    let mut search = args.search()?;
    // Problems with the files should show before the search, not after it.
    args.save_state(&search)?;
    args.save_corpus.iter().chain([&args.artifacts]).try_for_each(|folder| create(folder))?;
    let (watch, stop, mut saved_ms) = (Stopwatch::start(), StopSignal::listen(), 0);
    let mut goes_on = |search: &Search| {
        let ms = watch.elapsed_ms();
        if ms >= saved_ms + SAVE_EVERY_MS {
            saved_ms = ms;
            print::tell(format_args!(
                "{} s: {} runs, {} features",
                ms / 1_000,
                search.runs(),
                search.features()
            ));
            args.save_state(search).unwrap_or_else(|error| print::tell(format_args!("warning: {error}")));
        }
        args.time.is_none_or(|time| ms < time.as_millis())
            && args.runs.is_none_or(|runs| search.runs() < runs)
            && !stop.is_received()
    };
    let jobs = args.jobs.map_or(Sweep::default().jobs, usize::from);
    let mut codes = Vec::new();
    while (codes.len() as u64) < args.max_failures
        && let Some(found) = search.run(&args.system.system(), jobs, &mut goes_on, &|slow| args.warn(slow))
    {
        args.report(&found)?;
        codes.push(output::exit_code(found.report.outcome));
    }
    args.finish(&search)?;
    Ok(codes.first().copied().or(stop.exit_code()).unwrap_or(exit::HELD))
}

impl ExploreArgs {
    fn search(&self) -> Result<Search, String> {
        if let Some(file) = &self.state {
            let damaged =
                |why| format!("cannot continue from {}: {why}. Remove it to begin anew.", file.display());
            match std::fs::read_to_string(file) {
                Ok(text) => {
                    let state = text
                        .strip_prefix(&*PROGRAM)
                        .ok_or("it is not from this build of the simulator".to_owned());
                    return state.and_then(Search::from_json).map_err(damaged);
                }
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(format!(
                        "cannot read {}: {error}. Name another file with --state.",
                        file.display()
                    ));
                }
                Err(_) => {}
            }
        }
        const INSTEAD: &str = "name a folder of scenarios with --corpus, or use --no-corpus";
        let paths = if self.no_corpus { Ok(Vec::new()) } else { scenario::find_all(&self.corpus) };
        let paths = paths.map_err(|_| format!("{} has no scenarios: {INSTEAD}", self.corpus))?;
        let corpus: Result<_, _> = paths.iter().map(|path| files::scenario(path, INSTEAD)).collect();
        Ok(Search::new(self.seed, corpus?).without(&self.without))
    }

    fn save_state(&self, search: &Search) -> Result<(), String> {
        self.state.iter().try_for_each(|file| files::replace(file, &format!("{}{}", *PROGRAM, json!(search))))
    }

    /// Writes a scenario to the folder for artifacts. Returns the path of its file.
    fn keep(&self, scenario: &Scenario) -> Result<String, String> {
        let file = self.artifacts.join(format!("{}.toml", scenario.name));
        files::replace(&file, &scenario.to_toml()).map(|()| file.display().to_string())
    }

    fn warn(&self, slow: &Scenario) {
        let file = self.keep(slow).unwrap_or_else(|error| error);
        print::tell(format_args!("warning: the search waits for a slow run: {file}"));
    }

    fn report(&self, Found { scenario, report, origin }: &Found) -> Result<(), String> {
        let (file, arguments) = (self.keep(scenario)?, self.system.arguments());
        if self.json {
            let mut object = output::json_of(report, &file, &arguments, 0, false);
            (object["type"], object["file"]) = ("failure".into(), file.into());
            object["origin"] = origin.as_str().into();
            print::line(object);
        } else {
            print::line(output::summary(report, &file, &arguments));
        }
        Ok(())
    }

    fn finish(&self, search: &Search) -> Result<(), String> {
        self.save_state(search)?;
        if let Some(folder) = &self.save_corpus {
            for (number, scenario) in search.corpus().enumerate() {
                files::replace(&folder.join(format!("{number:02}.toml")), scenario)?;
            }
        }
        let (runs, features, failures) = (search.runs(), search.features(), search.failures());
        let (inconclusive, trace) = (search.inconclusive(), format!("{:016x}", search.trace_hash()));
        if self.json {
            print::line(json!({
                "type": "summary", "runs": runs, "features": features, "inconclusive": inconclusive,
                "failures": failures, "trace": trace, "origins": search.origins(),
            }));
        } else {
            print::line(format_args!(
                "runs         {runs}\nfeatures     {features}\ninconclusive {inconclusive}\nfailed       {failures}\n\
                 trace        {trace}"
            ));
        }
        Ok(())
    }
}

fn create(folder: &Path) -> Result<(), String> {
    std::fs::create_dir_all(folder).map_err(files::cannot_write(folder))
}
