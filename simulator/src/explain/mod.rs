//! Explanations of violations: the events of a run that led to the violation, one sentence each.
//!
//! An explanation is made from the trace alone, and each step names its entry there. Each module selects the
//! events that matter for certain properties, such as votes or leases. All other properties get the general
//! explanation, which follows causes in the trace back from the violation.

mod artifacts;
mod confirmations;
mod elections;
mod entries;
mod faults;
mod general;
mod graph;
pub mod history;
mod levels;
mod liveness;
mod once;
mod panics;
mod placements;
mod policies;
mod reads;
mod runs;
mod stalls;
mod steps;
mod trace_index;
mod volumes;

use crate::engine::SystemUnderTest;
use crate::engine::report::Report;
use crate::scenario::Scenario;
use crate::trace::file::{RecordedViolation, Recording};
use crate::trace::violation::IN_A_REHEARSAL;
use crate::trace::{Entry, Sink};

use steps::Steps;
use trace_index::TraceIndex;

/// The events that led to a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The property's stable name.
    pub property: String,
    /// The checker's message.
    pub message: String,
    /// True time, in nanoseconds since the start of the run.
    pub at: u64,
    /// The steps in the order of time.
    pub steps: Vec<Step>,
}

/// A step of an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The index of its entry in the trace. The line number in a trace file is higher by 2.
    pub entry: usize,
    /// True time, in nanoseconds since the start of the run.
    pub at: u64,
    /// The event as a sentence.
    pub text: String,
}

/// The most steps of an explanation.
pub const STEPS_MAX: usize = 15;

/// Explains the violation of a recorded run, if there is one.
#[must_use]
pub fn explain(recording: &Recording) -> Option<Explanation> {
    let violation = recording.end.violation.as_ref()?;
    Some(chain(&recording.entries, violation))
}

/// Explains the violation in a report, if there is one. `entries` is the trace of the same run.
#[must_use]
pub fn of(report: &Report, entries: &[Entry]) -> Option<Explanation> {
    let violation = RecordedViolation::from(report.violation.as_ref()?);
    Some(chain(entries, &violation))
}

/// The length of the longest trace that can be explained. It is in memory as a whole.
pub const LINES_MAX: u64 = 20_000_000;

/// Why a violation is not explained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the trace has {lines} events, and at most {LINES_MAX} can be explained; shrink the run, or shorten it with --duration"
)]
pub struct TooLong {
    /// The length of the trace.
    pub lines: u64,
}

/// A trace of limited length, and its full length. A longer trace is dropped.
struct Bounded(Vec<Entry>, u64);

impl Sink for Bounded {
    fn entry(&mut self, entry: &Entry) {
        self.1 += 1;
        match self.1 {
            0..=LINES_MAX => self.0.push(*entry),
            _ => self.0 = Vec::new(),
        }
    }
}

/// Runs a seed and explains its violation, if there is one. The same seed gives the same run, so this works
/// after any run.
///
/// # Errors
/// The trace is too long.
pub fn run(
    subject: &dyn SystemUnderTest,
    scenario: &Scenario,
    seed: u64,
) -> (Report, Result<Option<Explanation>, TooLong>) {
    rerun(|sink| subject.run(scenario, seed, sink))
}

/// The same for anything that can be run again.
///
/// # Errors
/// The trace is too long.
pub fn rerun(
    run: impl FnOnce(Option<&mut dyn Sink>) -> Report,
) -> (Report, Result<Option<Explanation>, TooLong>) {
    let mut bounded = Bounded(Vec::new(), 0);
    let report = run(Some(&mut bounded));
    let Bounded(entries, lines) = bounded;
    if lines > LINES_MAX {
        return (report, Err(TooLong { lines }));
    }
    let explanation = of(&report, &entries);
    (report, Ok(explanation))
}

/// The events of the run have nothing to do with a violation in a rehearsal.
const REHEARSAL: &str =
    "the rehearsals began; \"explain --rehearsal\" with this seed and scenario prints the one that fails";

/// Selects the steps. If there are fewer than two, the general explanation adds more.
fn chain(entries: &[Entry], violation: &RecordedViolation) -> Explanation {
    let trace = TraceIndex::of(entries);
    let mut steps = Steps::default();
    let explain = match &*violation.property {
        "election-safety" => elections::explain,
        "leader-completeness" | "durability" | "log-matching" | "state-machine-safety" | "state-hash" => {
            entries::explain
        }
        "single-run" | "leases" | "capacity" | "fences" => runs::explain,
        "linearizability" | "real-time-order" | "reads-match-revisions" => reads::explain,
        "exactly-once" => once::explain,
        "uninterrupted" => stalls::explain,
        "volumes" => volumes::explain,
        "policies" => policies::explain,
        "artifacts" => artifacts::explain,
        "confirmation" => confirmations::explain,
        "panic" | "reopens" | "refusals" | "valid-messages" => panics::explain,
        "placement" => placements::explain,
        "feature-level" => levels::explain,
        "liveness" | "duties" => liveness::explain,
        _ => |_: &TraceIndex<'_>, _: &RecordedViolation, _: &mut Steps| {},
    };
    if violation.message.starts_with(IN_A_REHEARSAL) {
        steps.core(entries.len().saturating_sub(1), REHEARSAL);
    } else {
        explain(&trace, violation, &mut steps);
        if steps.is_thin() {
            general::explain(&trace, violation, &mut steps);
        }
    }
    Explanation {
        property: violation.property.clone(),
        message: violation.message.clone(),
        at: violation.at,
        steps: steps.finish(entries),
    }
}
