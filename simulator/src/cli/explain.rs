//! `blixard-sim explain`: the causes of a violation.

use std::path::{Path, PathBuf};

use blixard_sim::cluster::rehearsals::failed_rehearsal;
use blixard_sim::explain;
use blixard_sim::output::{self, exit};
use blixard_sim::report;
use blixard_sim::scenario::Outcome;
use blixard_sim::trace::file::{Recording, read};
use clap::Args;

use super::files;
use super::overrides::{Overrides, seed};
use super::print;
use super::system::SystemArgs;
use super::trace_output::lines;

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// A trace file, written by --trace. Without it, give --seed and --scenario.
    #[arg(conflicts_with_all = ["seed", "scenario"])]
    trace: Option<PathBuf>,
    /// Write a report of the run in the trace file to this HTML file; see
    /// docs/extend/explanations.md.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "scenario"])]
    report: Option<PathBuf>,
    /// The seed to run.
    #[arg(long, requires = "scenario", value_parser = seed, allow_negative_numbers = true)]
    seed: Option<u64>,
    /// A scenario file, the name of one in scenarios/, or "swarm" for a random scenario.
    #[arg(long, requires = "seed")]
    scenario: Option<String>,
    /// Print the rehearsal that fails: its steps, and the inputs and effects of each turn.
    #[arg(long, requires = "seed", conflicts_with = "trace")]
    rehearsal: bool,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    system: SystemArgs,
}

/// Prints the explanation. Returns the exit code: that of the outcome for a seed, 0 for a file.
pub(crate) fn explain(args: &ExplainArgs) -> Result<u8, String> {
    if let Some(file) = &args.trace {
        let recording = read(file).map_err(|error| error.to_string())?;
        let explanation = explain::explain(&recording);
        if let Some(picture) = &args.report {
            draw(picture, &recording, explanation.as_ref())?;
        }
        match explanation {
            Some(explanation) => print::text(output::explanation(&explanation)),
            None => {
                print::line(format_args!("nothing to explain: the run ended with {}", recording.end.outcome));
            }
        }
        return Ok(exit::HELD);
    }
    let (Some(seed), Some(name)) = (args.seed, &args.scenario) else {
        return Err("missing input: give a trace file, or --seed and --scenario (see --help)".into());
    };
    let (_, scenario, _) = args.overrides.named(name, seed)?;
    if args.rehearsal {
        let transcript = failed_rehearsal(seed, &scenario.run);
        print::text(transcript.as_deref().unwrap_or("nothing to explain: no rehearsal fails\n"));
        return Ok(if transcript.is_some() { output::exit_code(Outcome::Safety) } else { exit::HELD });
    }
    let (report, explained) = explain::run(&args.system.system(), &scenario, seed);
    match explained {
        Ok(None) => {
            print::line(format_args!("nothing to explain: the run ended with {}", report.outcome.word()));
        }
        explained => print::text(output::explained(&explained)),
    }
    Ok(output::exit_code(report.outcome))
}

fn draw(
    path: &Path,
    recording: &Recording,
    explanation: Option<&explain::Explanation>,
) -> Result<(), String> {
    let above = report::Header {
        // A trace file does not contain the scenario's description.
        description: String::new(),
        reproduce: recording.header.reproduce.clone(),
        explanation: explanation.cloned().map(lines).unwrap_or_default(),
    };
    files::write(path, &report::html_of_recording(&above, recording))
}
