//! `blixard-sim`: one seed of a scenario, or a sweep over many.

mod cli;

use std::process::ExitCode;

use blixard_sim::output::exit;
use clap::{Parser, Subcommand};

use cli::diff::DiffArgs;
use cli::exhaust::ExhaustArgs;
use cli::explain::ExplainArgs;
use cli::explore::ExploreArgs;
use cli::history::HistoryArgs;
use cli::replay::ReplayArgs;
use cli::run::Run;
use cli::shrink::ShrinkArgs;
use cli::sweep::{SwarmArgs, SweepArgs};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the production node through a seeded schedule of faults. The same seed gives the same run
/// on every machine.
///
/// Exit codes: 0 no violation; 1 a safety property was violated or the node's code panicked; 2
/// wrong usage or a bad scenario file; 3 the healed core did not recover; 4 two runs of one seed
/// differed; 5 inconclusive.
#[derive(Debug, Parser)]
#[command(name = "blixard-sim", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: Run,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs many seeds and lists those that fail.
    Sweep(SweepArgs),
    /// Like sweep, but draws the whole scenario from the seed: cluster, workload, conditions and
    /// faults.
    Swarm(SwarmArgs),
    /// Searches for violations with guidance: keeps the runs that reach something rare, and varies them.
    Explore(ExploreArgs),
    /// Reduces a failing run to fewer faults, operations and hosts that still cause the same
    /// violation.
    Shrink(ShrinkArgs),
    /// Repeats a shrunk run, or an incident of a real cluster, and checks that the result is the
    /// recorded one. Exit code 4: the node has other effects than the records.
    Replay(ReplayArgs),
    #[command(hide = true)]
    ReplayProtocol,
    /// Shows the first line in which two trace files differ. Exit code 0: no difference; 4: a
    /// difference.
    Diff(DiffArgs),
    /// Explains what led to a violation, from a trace file or from a seed that it runs.
    Explain(ExplainArgs),
    /// Checks all orders of a few messages, timeouts and crashes on two or three nodes.
    Exhaust(ExhaustArgs),
    /// Lists the sweeps on this machine, by build.
    History(HistoryArgs),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match (cli.command, cli.run) {
        (Some(Command::Sweep(args)), _) => cli::sweep::fixed(&args),
        (Some(Command::Swarm(args)), _) => cli::sweep::drawn(&args),
        (Some(Command::Explore(args)), _) => cli::explore::explore(&args),
        (Some(Command::Shrink(args)), _) => cli::shrink::shrink(&args),
        (Some(Command::Replay(args)), _) => cli::replay::replay(&args),
        (Some(Command::ReplayProtocol), _) => cli::incident::serve(),
        (Some(Command::Diff(args)), _) => cli::diff::diff(&args),
        (Some(Command::Explain(args)), _) => cli::explain::explain(&args),
        (Some(Command::Exhaust(args)), _) => cli::exhaust::exhaust(&args),
        (Some(Command::History(args)), _) => cli::history::run(&args),
        (None, args) => cli::run::run(&args),
    };
    match result {
        Ok(code) => ExitCode::from(code),
        Err(message) => {
            cli::print::tell(format_args!("error: {message}"));
            ExitCode::from(exit::USAGE)
        }
    }
}
