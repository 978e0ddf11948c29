//! The report of a run.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::time::Time;

use super::panics::Caught;
use super::probes::Probes;
use super::run_timeout::Cancelled;
use crate::scenario::Outcome;
use crate::scenario::schedule::Schedule;
use crate::trace::file::{End, RecordedViolation};
use crate::trace::symptoms;
use crate::trace::violation::{Subjects, Violation};

/// A part of a system's interface with its group, such as `("error", "BLX-VM-001")`.
pub type Item = (&'static str, &'static str);

/// The counters of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events in the queue.
    pub events: u64,
    /// Turns completed.
    pub turns: u64,
    /// Writes started.
    pub writes: u64,
    /// Messages sent.
    pub sent: u64,
    /// Messages that arrived.
    pub delivered: u64,
    /// Messages lost.
    pub lost: u64,
    /// Messages that arrived twice.
    pub doubled: u64,
    /// Messages that were encoded and decoded.
    pub encoded: u64,
    /// Elections won.
    pub elections: u64,
    /// Processes started.
    pub starts: u64,
    /// Processes ended.
    pub ends: u64,
    /// Processes that ended themselves after an injected disk fault.
    pub disk_errors: u64,
    /// Disks that were refused because of flipped bits, and replaced.
    pub rot_refused: u64,
    /// Disks with flipped bits that turned out to be harmless.
    pub rot_harmless: u64,
    /// Snapshots restored from a leader.
    pub restored: u64,
    /// The highest index applied.
    pub applied_max: u64,
    /// Faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Faults that waited for a trigger, by trigger.
    pub triggered: BTreeMap<&'static str, u64>,
    /// Rare events, by kind.
    pub buggify: BTreeMap<&'static str, u64>,
    /// The probes that were hit.
    pub probes: Probes,
    /// The parts of the system's interface that occurred.
    pub reached: BTreeSet<Item>,
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The scenario's name.
    pub scenario: String,
    /// The outcome.
    pub outcome: Outcome,
    /// The first violated property, or what the core did not reach.
    pub violation: Option<Violation>,
    /// Why the run is inconclusive.
    pub proof: Option<String>,
    /// The hash of the whole trace.
    pub trace_hash: u64,
    /// The number of lines in the trace.
    pub trace_len: u64,
    /// The simulated time, in milliseconds.
    pub virtual_ms: u64,
    /// The counters.
    pub counts: Counts,
    /// Client operations, by kind and outcome.
    pub operations: BTreeMap<(&'static str, &'static str), u64>,
    /// Faults of hypervisors, by name.
    pub hypervisor: BTreeMap<&'static str, u64>,
    /// The schedule of the run. It can be repeated and shrunk.
    pub schedule: Schedule,
}

impl Report {
    /// The result in one line.
    #[must_use]
    pub fn verdict(&self) -> String {
        let what = self.violation.as_ref().map_or_else(String::new, |violation| format!(": {violation}"));
        match self.outcome {
            Outcome::Held => "held".into(),
            Outcome::Safety
                if self.violation.as_ref().is_some_and(|found| found.property == symptoms::PROPERTY) =>
            {
                format!("LIKE THE INCIDENT{what}")
            }
            Outcome::Safety => format!("SAFETY VIOLATED{what}"),
            Outcome::Liveness => format!("NOT RECOVERED{what}"),
            Outcome::Inconclusive => {
                format!("inconclusive: {}", self.proof.as_deref().unwrap_or("no reason given"))
            }
        }
    }

    /// The report of a run that was cancelled after `for_ms` of wall-clock time.
    pub(crate) fn of_cancelled(scenario: &str, seed: u64, for_ms: u64, cancelled: Cancelled) -> Self {
        let Cancelled { at, events } = cancelled;
        Self {
            seed,
            scenario: scenario.to_owned(),
            outcome: Outcome::Inconclusive,
            proof: Some(format!(
                "cancelled after {for_ms} ms, at {at:?} of virtual time and {events} events"
            )),
            virtual_ms: at.0 / 1_000_000,
            counts: Counts { events, ..Counts::default() },
            ..Self::default()
        }
    }

    /// The report of a run that panicked outside its nodes. Nothing else is known about it.
    pub(crate) fn of_panic(scenario: &str, seed: u64, panic: &Caught) -> Self {
        let message = format!("the simulator panicked at {}: {}", panic.place, panic.message);
        let (at, subjects) = (Time(0), Subjects::default());
        Self {
            seed,
            scenario: scenario.to_owned(),
            outcome: Outcome::Safety,
            violation: Some(Violation { property: "panic", message, at, subjects }),
            ..Self::default()
        }
    }
}

impl From<&Report> for End {
    fn from(report: &Report) -> Self {
        Self {
            outcome: report.outcome.word().into(),
            violation: report.violation.as_ref().map(RecordedViolation::from),
            proof: report.proof.clone(),
            hash: report.trace_hash,
            lines: report.trace_len,
        }
    }
}
