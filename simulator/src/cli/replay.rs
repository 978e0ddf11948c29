//! `blixard-sim replay`: repeats a shrunk run, or an incident of a real cluster.

use std::path::PathBuf;

use blixard_sim::explain;
use blixard_sim::output;
use blixard_sim::runner::{Stopwatch, reproduce};
use blixard_sim::trace::file::Header;
use clap::Args;

use super::files;
use super::incident::{self, IncidentArgs};
use super::print;
use super::system::SystemArgs;
use super::trace_output::ListenArgs;

#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// A scenario file that `shrink` has written; or files of `blixard record export`, and folders
    /// `record` from data directories.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also print counters: events, messages, client operations, probes and more.
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    system: SystemArgs,
    #[command(flatten)]
    listen: ListenArgs,
    #[command(flatten)]
    incident: IncidentArgs,
}

/// Runs the scenario with its own seed and compares the result with the expected one. Returns the
/// exit code of the run, or 0 if the expected violation is gone.
pub(crate) fn replay(args: &ReplayArgs) -> Result<u8, String> {
    let file = match &args.files[..] {
        [file] if !incident::is_record(file) && !args.incident.is_given() => file,
        files => return incident::replay(files, &args.incident, &args.listen),
    };
    let name = file.display().to_string();
    let scenario = files::scenario(file, "give a file that shrink has written")?;
    let Some(seed) = scenario.seed else {
        return Err(format!(
            "{name} has no `seed`: replay runs what shrink has written; give any other scenario to --scenario, with a --seed"
        ));
    };
    print::line(format_args!("seed         {seed}"));
    print::line(format_args!("scenario     {}: {}", scenario.name, scenario.description));
    let watch = Stopwatch::start();
    let again = [vec![format!("cargo sim replay {name}")], args.system.arguments()].concat().join(" ");
    let header = Header::new(&scenario, seed, again);
    let report = args.listen.run(&args.system.system(), &scenario, seed, &header)?;
    if args.verbose {
        print::text(output::counters(&report, watch.elapsed_us()));
    }
    if output::is_fixed(&scenario.expect, &report) {
        print::line(format_args!(
            "replay       the recorded violation is gone: {}. Now run the original seed{}",
            scenario.expect.property,
            original(&scenario.name, &args.system.arguments())
        ));
        return Ok(output::exit::HELD);
    }
    print::text(output::summary(&report, &name, &args.system.arguments()));
    print::line(format_args!("replay       {}", output::compared(&scenario.expect, &report)));
    if report.violation.is_some() {
        print::text(output::explained(&explain::run(&args.system.system(), &scenario, seed).1));
    }
    Ok(output::exit_code(report.outcome))
}

/// The command that repeats the run from which `shrink` has made the scenario `name`. The shrunk run
/// may have another seed.
fn original(name: &str, arguments: &[String]) -> String {
    let origin = name.strip_prefix("repro-").and_then(|origin| origin.rsplit_once('-'));
    let command =
        origin.and_then(|(scenario, seed)| Some(reproduce(scenario, seed.parse().ok()?, arguments)));
    command.map_or(".".into(), |command| format!(": {command}"))
}
