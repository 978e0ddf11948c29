//! `blixard-sim replay` for the records of a real cluster.

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use blixard_runtime::record::{Incident, MAGIC};
use blixard_sim::cluster::Blixard;
use blixard_sim::incident::protocol::{self, Answer, Request};
use blixard_sim::incident::{self, Replay, Reproduction};
use blixard_sim::output::{self, exit};
use blixard_sim::report::ExplanationLine;
use blixard_sim::scenario::Scenario;
use blixard_sim::trace::file::Header;
use blixard_sim::trace::{Entry, Sink};
use blixard_sim::{explain, report};
use clap::Args;

use super::trace_output::ListenArgs;
use super::{files, print};

#[derive(Debug, Args)]
#[command(next_help_heading = "Options for incidents")]
pub(crate) struct IncidentArgs {
    /// Also replay the incident with this program, another version of blixard or blixard-sim.
    #[arg(long, value_name = "PROGRAM")]
    with: Option<PathBuf>,
    /// Write a scenario to this file that has the same faults, and violates or shows the same.
    #[arg(long, value_name = "FILE")]
    write_scenario: Option<PathBuf>,
}

impl IncidentArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.with.is_some() || self.write_scenario.is_some()
    }
}

/// Whether a path is a record, or a folder that may have some.
#[expect(clippy::disallowed_methods, reason = "the user asked for this file; no run reads it")]
pub(crate) fn is_record(path: &Path) -> bool {
    let mut first = [0; MAGIC.len()];
    let has_magic =
        std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok() && first == *MAGIC;
    has_magic || path.is_dir() || path.extension().is_some_and(|extension| extension == "blx")
}

/// Replays the records and prints the result. Returns the exit code.
pub(crate) fn replay(paths: &[PathBuf], args: &IncidentArgs, listen: &ListenArgs) -> Result<u8, String> {
    let incident = incident::read(paths)?;
    let names: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
    let replay = incident::replay(&incident, None);
    if replay.report.counts.turns == 0 {
        return Err(format!(
            "the records have no turn that this version can replay: {}",
            replay.missing.join("; ")
        ));
    }
    let scenario = Scenario { name: "incident".into(), ..Scenario::default() };
    let reproduce = format!("blixard-sim replay {}", names.join(" "));
    let header = Header { hosts: replay.hosts.len() as u64, ..Header::new(&scenario, 0, reproduce) };
    let again = |sink: Option<&mut dyn Sink>| incident::replay(&incident, sink).report;
    if listen.is_wanted() {
        listen.run_with(&header, again, |entries, report| above(&replay, &header, entries, report))?;
    }
    print::text(output::incident_summary(&replay));
    if replay.report.violation.is_some() {
        print::text(output::explained(&explain::rerun(again).1));
    }
    if let Some(path) = &args.write_scenario {
        write_scenario(&replay, path)?;
    }
    let differs = match &args.with {
        Some(other) => compare(other, paths, &incident, &replay)?,
        None => false,
    };
    Ok(match replay.report.violation {
        None if differs || replay.difference.is_some() => exit::NONDETERMINISM,
        _ => output::exit_code(replay.report.outcome),
    })
}

/// The head of the report: the explanation of a violation, or else the history.
fn above(
    replay: &Replay,
    header: &Header,
    entries: &[Entry],
    report: &blixard_sim::engine::report::Report,
) -> report::Header {
    let line = |line: explain::history::Happening| {
        let event =
            entries.partition_point(|entry| replay.wall(blixard_node::time::Time(entry.at)) < line.at);
        ExplanationLine { text: line.text, event: (event < entries.len()).then_some(event) }
    };
    let history = || output::incident_history(replay).into_iter().map(line).collect();
    let explanation = explain::of(report, entries).map_or_else(history, super::trace_output::lines);
    report::Header {
        description: "The flight records of a real cluster.".into(),
        reproduce: header.reproduce.clone(),
        explanation,
    }
}

fn write_scenario(replay: &Replay, path: &Path) -> Result<(), String> {
    print::tell("looking for a seed that does the same");
    let Reproduction { scenario, report, .. } = incident::reproduce(replay, &Blixard::default());
    files::write(path, &scenario.to_toml())?;
    let path = path.display();
    match report {
        Some(report) => {
            print::line(format_args!("scenario     {path}, with seed {}: {}", report.seed, report.verdict()));
            print::line(format_args!(
                "shrink       blixard-sim shrink --seed {} --scenario {path}",
                report.seed
            ));
        }
        None => print::line(format_args!(
            "scenario     {path} has the faults, but no seed that was tried does the same"
        )),
    }
    Ok(())
}

/// Lets another version replay the incident. Returns whether it decides differently.
fn compare(other: &Path, paths: &[PathBuf], incident: &Incident, replay: &Replay) -> Result<bool, String> {
    let (name, request) = (other.display().to_string(), Request::new(paths.to_vec(), replay));
    let answer = ask(other, &request).map_err(|why| format!("{name} cannot replay the incident: {why}"))?;
    let Some(theirs) = answer.fork else {
        let (version, turns) = (answer.version, output::grouped(answer.turns));
        print::line(format_args!(
            "with         {name} ({version}) has the recorded effects in all {turns} turns"
        ));
        return Ok(false);
    };
    let ours = request.fork(incident, Some(theirs.turn))?.1.filter(|ours| ours.turn == theirs.turn);
    let ours = ours.ok_or(
        "this version differs from the records first; replay with the version that has written them",
    )?;
    print::text(format_args!(
        "with         {}",
        output::fork_summary([("this version", &ours), (&name, &theirs)])
    ));
    Ok(true)
}

fn ask(other: &Path, request: &Request) -> Result<Answer, String> {
    let mut command = Command::new(other);
    command.arg(protocol::COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    if let Some(mut input) = child.stdin.take() {
        // A program that does not know the command has ended already.
        let _ = input.write_all(&serde_json::to_vec(request).map_err(|error| error.to_string())?);
    }
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    let answer: Answer = serde_json::from_slice(&output.stdout).map_err(|_| {
        "it does not speak the replay protocol; it may be older than the flight recorder".to_owned()
    })?;
    match answer.error.clone() {
        Some(error) => Err(error),
        None if answer.protocol != protocol::VERSION => {
            Err(format!("it answers in version {} of the replay protocol", answer.protocol))
        }
        None => Ok(answer),
    }
}

/// Answers the request of another version.
pub(crate) fn serve() -> Result<u8, String> {
    let request = std::io::read_to_string(std::io::stdin())
        .map_err(|error| format!("cannot read the request: {error}"))?;
    print::line(protocol::answer(&request));
    Ok(exit::HELD)
}
