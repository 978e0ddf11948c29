//! `cargo xtask`: tools for contributors.

mod bench;
mod bugs;
mod check;
mod fuzz;
mod instrumented;
mod mutants;
mod parallel;
mod prose;

use std::io::Write as _;
use std::process::ExitCode;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Tools for contributors to Blixard.
#[derive(Debug, clap::Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Cli {
    /// Checks format and prose, and lints and tests the node.
    Check,
    /// Finds long lines in documents, and words that have a better one in the glossary.
    ///
    /// Exit codes: 0 nothing found; 1 something found; 2 usage.
    Prose(prose::Args),
    /// Checks that the simulator finds known bugs, which are injected into a copy of the source.
    ///
    /// Exit codes: 0 all bugs found; 1 a bug not found, or not explained as expected; 2 usage, or
    /// the copy does not build.
    Bugs(bugs::Args),
    /// Checks that tests or the simulator notice small mistakes in the node.
    ///
    /// Exit codes: 0 all noticed, or explained in docs/results/mutation-testing.md; 1 a mistake not
    /// noticed; 2 usage.
    Mutants(mutants::Args),
    /// Looks for bytes that Blixard handles wrongly.
    ///
    /// Exit codes: 0 nothing found; 1 an input failed; 2 usage, or the fuzzer does not build.
    Fuzz(fuzz::Args),
    /// Measures Blixard and Debian's etcd in turn, and prints the ratios.
    BenchEtcd(bench::Args),
    /// Measures clusters of 100 and of 1,000 hosts.
    BenchHosts(bench::Args),
}

fn main() -> ExitCode {
    let result = match <Cli as clap::Parser>::parse() {
        Cli::Check => check::run(),
        Cli::Prose(args) => prose::run(&args),
        Cli::Bugs(args) => bugs::run(&args),
        Cli::Mutants(args) => mutants::run(&args),
        Cli::Fuzz(args) => fuzz::run(&args),
        Cli::BenchEtcd(args) => bench::against_etcd(&args),
        Cli::BenchHosts(args) => bench::many_hosts(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(message) => {
            tell(&format!("error: {message}"));
            ExitCode::from(2)
        }
    }
}

/// Prints a result. A closed pipe is not an error.
fn print(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// Prints a line of progress.
fn tell(line: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}

fn bar(len: u64) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(len), ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} {eta} {wide_msg}") {
        bar.set_style(style);
    }
    bar
}
