//! `blixard-sim sweep` and `blixard-sim swarm`: run many seeds.

use std::path::PathBuf;

use blixard_node::time::Duration;
use blixard_sim::cluster::coverage;
use blixard_sim::output::{self, exit};
use blixard_sim::runner::sweep::{Checkpoint, Seeds, Shard, Source, Sweep};
use blixard_sim::scenario;
use blixard_sim::scenario::random;
use clap::Args;

use super::files;
use super::overrides::Overrides;
use super::print;
use super::progress::SweepObserver;
use super::shrink_failures::FailingArgs;
use super::signals::StopSignal;
use super::sweep_record::HistoryFlags;
use super::system::SystemArgs;

#[derive(Debug, Args)]
pub(crate) struct SweepArgs {
    /// A scenario file, the name of one in scenarios/, a folder, or "swarm". Can be repeated.
    #[arg(long, required = true)]
    scenario: Vec<String>,
    #[command(flatten)]
    many: Many,
}

#[derive(Debug, Args)]
pub(crate) struct SwarmArgs {
    #[command(flatten)]
    many: Many,
}

#[derive(Debug, Args)]
struct Many {
    /// The seeds, from A up to but not including B. Several ranges can be separated by commas, or
    /// the option repeated.
    #[arg(long, value_name = "A..B", required = true, value_parser = seeds)]
    seeds: Vec<Seeds>,
    /// Run only this share, such as 3/16 on the third of sixteen machines.
    #[arg(long, value_name = "N/OF", default_value = "1/1")]
    shard: Shard,
    /// The number of threads. Default: all cores.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4096))]
    jobs: Option<u16>,
    /// Start no further seed after this time, such as 60s.
    #[arg(long, value_name = "SPAN", value_parser = scenario::duration)]
    time: Option<Duration>,
    /// Start no further seed after this many failures.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max_failures: Option<u64>,
    /// Cancel a seed that takes this long, such as 10m. It fails as "hung", and the others
    /// continue. Without this option, slow seeds are only reported.
    #[arg(long, value_name = "SPAN", value_parser = scenario::duration)]
    hang: Option<Duration>,
    /// Run each seed twice and compare the traces.
    #[arg(long)]
    check_determinism: bool,
    /// Return exit code 5 if a probe or a line of the coverage table was never reached, even if
    /// nothing failed.
    #[arg(long)]
    require_probes: bool,
    /// Write to this file in how many runs each request, error, spec field, setting and message occurred.
    #[arg(long, value_name = "FILE")]
    coverage: Option<PathBuf>,
    /// Print one line of JSON for each run and one for the totals, instead of the summary.
    #[arg(long, conflicts_with = "verbose")]
    json: bool,
    /// Also print counters: events, elections, probes and more.
    #[arg(long, short)]
    verbose: bool,
    /// Write a JUnit report to this file.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    #[command(flatten)]
    history: HistoryFlags,
    #[command(flatten)]
    failing: FailingArgs,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    system: SystemArgs,
}

fn seeds(text: &str) -> Result<Seeds, String> {
    text.parse()
}

/// Sweeps scenario files.
pub(crate) fn fixed(args: &SweepArgs) -> Result<u8, String> {
    sweep(args.many.sources(&args.scenario)?, &args.many)
}

/// Sweeps random scenarios.
pub(crate) fn drawn(args: &SwarmArgs) -> Result<u8, String> {
    sweep(args.many.sources(&[random::NAME.to_owned()])?, &args.many)
}

impl Many {
    /// The scenarios for these names, each with the name that reproduces it.
    fn sources(&self, names: &[String]) -> Result<Vec<(String, Source)>, String> {
        let mut scenarios = Vec::new();
        for name in names {
            if name == random::NAME {
                scenarios.push((self.again(name), self.swarm()?));
                continue;
            }
            for path in scenario::find_all(name)? {
                let scenario = self.overrides.load(&path)?;
                scenarios.push((self.again(&path.display().to_string()), Source::Fixed(Box::new(scenario))));
            }
        }
        let mut names: Vec<&str> = scenarios.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("--scenario: {} is given twice", pair[0])),
            None => Ok(scenarios),
        }
    }

    /// A random scenario for each seed, apart from the overrides.
    fn swarm(&self) -> Result<Source, String> {
        if self.overrides.arguments().is_empty() {
            return Ok(Source::Drawn);
        }
        let mut whole = random::whole();
        self.overrides.apply(&mut whole);
        Ok(Source::Fixed(Box::new(whole)))
    }

    /// A scenario's name with the arguments that override parts of it.
    fn again(&self, name: &str) -> String {
        let arguments = [self.overrides.arguments(), self.system.arguments()].concat();
        [vec![name.to_owned()], arguments].concat().join(" ")
    }

    fn sweep(&self, scenarios: Vec<(String, Source)>) -> Result<Sweep, String> {
        let all = Sweep::default();
        let sweep = Sweep {
            scenarios,
            seeds: Seeds::of(self.seeds.iter().flat_map(Seeds::ranges)),
            shard: self.shard,
            jobs: self.jobs.map_or(all.jobs, usize::from),
            time_max_ms: self.time.map(|time| time.as_millis()),
            failures_max: self.max_failures,
            hang_ms: self.hang.map(|hang| hang.as_millis()),
            twice: self.check_determinism,
        };
        if sweep.is_empty() {
            return Err(format!("--shard {}: this share of seeds {} is empty", self.shard, sweep.seeds));
        }
        Ok(sweep)
    }
}

fn sweep(scenarios: Vec<(String, Source)>, args: &Many) -> Result<u8, String> {
    let sweep = args.sweep(scenarios)?;
    for file in args.junit.iter().chain(&args.coverage) {
        // Problems with the file should show before the sweep, not after it.
        files::create(file)?;
    }
    let failing = args.failing.ready(sweep.jobs)?;
    let (system, arguments) = (args.system.system(), args.system.arguments());
    let begun = args.history.begin(&sweep, &arguments.join(" "))?;
    let stop_signal = StopSignal::listen();
    let go_on = begun.record.is_some().then(go_on);
    let observer =
        SweepObserver::new(&sweep, &begun.from, begun.record, stop_signal.clone(), go_on, args.json);
    begun.notes.iter().for_each(|note| observer.tell(note));
    let before = begun.from.totals.runs;
    let at = sweep.run_from(begun.from, &system, &observer);
    observer.end(&at);
    if args.verbose {
        print::text(output::sweep_counters(&at.totals));
    }
    if !args.json {
        print::text(output::sweep_summary(&sweep, &at.totals));
    }
    if let Some(failing) = failing {
        failing.all(
            &sweep,
            &at.totals.failed,
            &system,
            &arguments,
            &|| stop_signal.is_received(),
            &mut |kept| {
                print::text(if args.json { format!("{}\n", kept.json()) } else { kept.text() });
            },
        );
    }
    if args.json {
        print::line(output::sweep_json(&sweep, &at.totals, before));
    }
    if let Some(file) = &args.junit {
        let report = output::junit(&sweep, &at.totals)?;
        files::write(file, &report)?;
    }
    if let Some(file) = &args.coverage {
        files::write(file, &output::coverage_table(&at.totals, &coverage::all()))?;
    }
    Ok(exit_code(&at, &stop_signal, args))
}

fn exit_code(at: &Checkpoint, stop_signal: &StopSignal, args: &Many) -> u8 {
    let code = output::sweep_exit_code(&at.totals);
    if code != exit::HELD {
        return code;
    }
    if let Some(code) = stop_signal.exit_code() {
        return code;
    }
    let items = coverage::all().into_iter().filter(|item| at.totals.runs_with(*item) == 0);
    let probes = at.totals.never_hit().into_iter().map(|probe| probe.name().to_owned());
    let names: Vec<String> = probes.chain(items.map(|(group, name)| format!("{group} {name}"))).collect();
    if args.require_probes && !names.is_empty() {
        print::tell(format_args!("--require-probes: no run hit {}", names.join(", ")));
        return exit::INCONCLUSIVE;
    }
    exit::HELD
}

/// The command that continues this sweep.
fn go_on() -> String {
    let mut line = "cargo sim".to_owned();
    let arguments = std::env::args_os().skip(1).map(|each| each.to_string_lossy().into_owned());
    for each in arguments.filter(|each| each != "--resume").chain(["--resume".to_owned()]) {
        line.push(' ');
        line.push_str(&quoted(&each));
    }
    line
}

/// An argument with the quotes that a shell needs.
fn quoted(argument: &str) -> String {
    let plain = |sign: char| sign.is_ascii_alphanumeric() || "-_./,:=+@%".contains(sign);
    if !argument.is_empty() && argument.chars().all(plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        assert_eq!(quoted("0..10,20..30"), "0..10,20..30");
        assert_eq!(quoted("my scenarios/it's.toml"), r"'my scenarios/it'\''s.toml'");
        assert_eq!(quoted(""), "''");
    }
}
