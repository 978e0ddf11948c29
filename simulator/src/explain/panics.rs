//! A process that panicked: its start, its role, and its last inputs.

use super::faults;
use super::steps::{Steps, Weight};
use super::trace_index::{TraceIndex, num};
use crate::trace::file::RecordedViolation;
use crate::trace::wording::span;
use crate::trace::{Entry, Kind};

/// The number of last inputs that are shown.
const INPUTS: usize = 4;

pub(super) fn explain(trace: &TraceIndex<'_>, violation: &RecordedViolation, steps: &mut Steps) {
    let Some(host) = violation.subjects.nodes.first().and_then(|node| trace.host_of(*node)) else {
        return;
    };
    let end = trace.end_of(violation.at);
    let here = move |entry: &Entry| entry.host == host;
    let found = trace.last(0..end, |entry| here(entry) && entry.kind == Kind::Found);
    let since = found.unwrap_or(0);
    if let Some(found) = found {
        steps.core(found, start_words(trace, found));
    }
    let ended = trace.last(0..since, |entry| here(entry) && entry.kind == Kind::Ended);
    if let Some(ended) = ended {
        steps.link(ended, faults::end_words(trace, ended));
    }
    if let Some(role) = trace.last(since..end, |entry| here(entry) && entry.kind == Kind::Role) {
        steps.link(role, role_words(trace, role));
    }
    if let Some(commit) = trace.last(since..end, |entry| here(entry) && entry.kind == Kind::Committed) {
        let (node, index) = (trace.node_at(commit), trace.num(commit, "index"));
        steps.link(commit, format!("host {node} learned that entries up to {index} are committed"));
    }
    let delivered = trace.all(since..end, |entry| here(entry) && entry.kind == Kind::Delivered);
    for place in delivered.rev().take(INPUTS) {
        steps.link(place, delivery_words(trace, place));
    }
    faults::add_affecting(trace, steps, Weight::Link, (host, &[]), since..end);
}

/// The start of a process, with what it found on its disk.
pub(super) fn start_words(trace: &TraceIndex<'_>, found: usize) -> String {
    let entry = &trace.entries[found];
    let (term, last) = (num(entry, "term"), num(entry, "last").max(num(entry, "snapshot")));
    match (trace.node_at(found), term, last) {
        (node, 0, 0) => format!("host {node} started without a Raft log"),
        (node, term, last) => format!("host {node} started in term {term}, with a log up to entry {last}"),
    }
}

fn delivery_words(trace: &TraceIndex<'_>, place: usize) -> String {
    let entry = &trace.entries[place];
    let delay = trace.sent(place).map(|sent| trace.at(place) - trace.at(sent)).unwrap_or_default();
    let (what, from, node) =
        (entry.text("what").unwrap_or_default(), num(entry, "from"), trace.node_at(place));
    let raft = match num(entry, "term") {
        0 => String::new(),
        term => {
            let (index, count) = (num(entry, "index"), num(entry, "count"));
            format!(" (term {term}, index {index}, {count} entries)")
        }
    };
    format!("host {node} got {what} from host {from} after {}{raft}", span(delay))
}

/// A change of a node's role.
pub(super) fn role_words(trace: &TraceIndex<'_>, place: usize) -> String {
    let entry = &trace.entries[place];
    let (node, term) = (trace.node_at(place), num(entry, "term"));
    match entry.text("role").as_deref() {
        Some("leader") => format!("host {node} became leader of term {term}"),
        Some("follower") => format!("host {node} followed host {} in term {term}", num(entry, "leader")),
        _ => format!("host {node} knew no leader in term {term}"),
    }
}
