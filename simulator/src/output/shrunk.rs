//! The results of `shrink` and `replay` as text.

use super::text::{grouped, seconds, table};
use crate::engine::report::Report;
use crate::runner::shrink::Shrunk;
use crate::scenario::{Expect, Outcome};

/// The smallest case, and the command that runs it.
#[must_use]
pub fn shrunk_summary(shrunk: &Shrunk, wall_ms: u64, replay: &str) -> String {
    let (before, after) = (shrunk.before, shrunk.size);
    let violation = shrunk.report.violation.as_ref().map(|violation| ("violation", violation.to_string()));
    let stopped = ("stopped", "at the time limit; a longer --time may find a smaller case".to_owned());
    let lines = [
        ("faults", format!("{} of {}", after.faults, before.faults)),
        ("operations", format!("{} of {}", after.operations, grouped(before.operations as u64))),
        ("hosts", format!("{} of {}", after.hosts, before.hosts)),
        ("duration", format!("{} of {}", seconds(after.span_ms), seconds(before.span_ms))),
        ("settings", format!("{} of {} differ from their defaults", after.keys, before.keys)),
        ("search", format!("{} runs in {}", grouped(shrunk.runs), seconds(wall_ms))),
    ];
    let without = shrunk.without_last_fault.as_ref();
    let without =
        without.map(|(kind, report)| ("without", format!("the last fault ({kind}): {}", report.verdict())));
    let end = [("trace", format!("{:016x}", shrunk.report.trace_hash)), ("replay", replay.to_owned())];
    table(
        violation
            .into_iter()
            .chain(lines)
            .chain(without)
            .chain(shrunk.cut_short.then_some(stopped))
            .chain(end),
    )
}

/// Whether a run no longer has the violation that its scenario expects.
///
/// A scenario that was shrunk to a safety violation leaves the cluster no time to recover. Without
/// the violation, such a run ends as "not recovered", which says nothing.
#[must_use]
pub fn is_fixed(expect: &Expect, report: &Report) -> bool {
    match expect.outcome {
        Outcome::Safety => matches!(report.outcome, Outcome::Held | Outcome::Liveness),
        Outcome::Liveness => report.outcome == Outcome::Held,
        Outcome::Held | Outcome::Inconclusive => false,
    }
}

/// The comparison of a run with the result that its scenario expects.
#[must_use]
pub fn compared(expect: &Expect, report: &Report) -> String {
    let property = report.violation.as_ref().map_or("", |violation| violation.property);
    let trace = format!("{:016x}", report.trace_hash);
    if (report.outcome, property) != (expect.outcome, expect.property.as_str()) {
        let recorded = [expect.outcome.word(), expect.property.as_str()].join(" ");
        return format!("another result than recorded, which was: {}", recorded.trim());
    }
    match expect.trace.as_str() {
        "" => "same result as recorded; no trace hash was recorded".into(),
        recorded if recorded == trace => "same events as recorded".into(),
        recorded => {
            format!("same violation, but other events than recorded (trace {recorded}): the code has changed")
        }
    }
}
