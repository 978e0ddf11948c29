//! The results of runs as text and JSON, and the exit codes. The binary prints them.

mod explanation;
mod github;
mod history;
mod incident;
mod json;
mod junit;
mod random_scenario;
mod shrunk;
mod sweep;
mod text;
mod trace_diff;

pub use explanation::{explained, explanation, explanation_json};
pub use github::{is_github, workflow_error};
pub use history::{history_json, history_table};
pub use incident::{fork_summary, incident_history, incident_summary};
pub use json::json_of;
pub use junit::junit;
pub use random_scenario::drawn;
pub use shrunk::{compared, is_fixed, shrunk_summary};
pub use sweep::{
    coverage_table, progress, run_json, sweep_counters, sweep_exit_code, sweep_json, sweep_summary,
    virtual_years,
};
pub use text::{counters, divergence, grouped, summary};
pub use trace_diff::{Difference, difference};

use crate::scenario::Outcome;

/// Exit codes of the binary.
pub mod exit {
    /// No violation.
    pub const HELD: u8 = 0;
    /// A safety property was violated, or the node's code panicked.
    pub const SAFETY: u8 = 1;
    /// The command line or a scenario file is invalid.
    pub const USAGE: u8 = 2;
    /// The healed core did not recover.
    pub const LIVENESS: u8 = 3;
    /// Two runs of one seed differed.
    pub const NONDETERMINISM: u8 = 4;
    /// More was lost than the design can survive.
    pub const INCONCLUSIVE: u8 = 5;
}

/// The exit code of an outcome.
#[must_use]
pub fn exit_code(outcome: Outcome) -> u8 {
    match outcome {
        Outcome::Held => exit::HELD,
        Outcome::Safety => exit::SAFETY,
        Outcome::Liveness => exit::LIVENESS,
        Outcome::Inconclusive => exit::INCONCLUSIVE,
    }
}
