//! Tools that run scenarios: sweeps over many seeds, guided search, shrinking, determinism checks,
//! and the sweep history.

pub mod determinism;
pub mod explore;
pub mod shrink;
mod stopwatch;
#[cfg(feature = "proptest")]
pub mod strategy;
pub mod sweep;
pub mod sweep_history;

pub use stopwatch::Stopwatch;

/// The command that repeats a run.
#[must_use]
pub fn reproduce(scenario: &str, seed: u64, overrides: &[String]) -> String {
    let mut line = format!("cargo sim --seed {seed} --scenario {scenario}");
    for each in overrides {
        line.push(' ');
        line.push_str(each);
    }
    line
}
