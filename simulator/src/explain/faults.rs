//! Faults in words, and the hosts that each of them affected.

use std::collections::BTreeMap;
use std::ops::Range;

use super::steps::{Steps, Weight};
use super::trace_index::{TraceIndex, Write, num};
use crate::trace::wording::{hosts, span};
use crate::trace::{Entry, Kind};

/// A fault, and where it was over if the trace shows that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppliedFault {
    pub(super) place: usize,
    pub(super) over: Option<usize>,
}

/// Whether a fault affects the host itself.
pub(super) fn affects(entry: &Entry, host: u16) -> bool {
    num(entry, "hosts") >> host.saturating_sub(1) & 1 == 1
}

/// The faults that were active in `range`, oldest first.
pub(super) fn active(trace: &TraceIndex<'_>, range: Range<usize>) -> Vec<AppliedFault> {
    let faults = trace.all(0..range.end, |entry| entry.kind == Kind::Fault).map(|place| {
        let number = trace.num(place, "strike");
        let over = trace.first(place..trace.entries.len(), |entry| {
            entry.kind == Kind::FaultOver && num(entry, "strike") == number
        });
        AppliedFault { place, over }
    });
    let since = range.start.min(trace.entries.len().saturating_sub(1));
    let is_active = |fault: &AppliedFault| match fault.over {
        Some(over) => over >= range.start,
        // The run ended first, or the fault has no end. Its effect, such as a crash at a certain point of a
        // turn, comes within a second.
        None => {
            let lasts = trace.num(fault.place, "lasts_ns").max(1_500_000_000);
            trace.at(fault.place).saturating_add(lasts) >= trace.at(since)
        }
    };
    faults.filter(is_active).collect()
}

/// Whether the fault cut the links between two hosts, in either direction.
pub(super) fn cuts_between(trace: &TraceIndex<'_>, fault: &AppliedFault, one: u16, other: u16) -> bool {
    let bit = |host: u16| 1_u64 << host.saturating_sub(1);
    cut_links(trace, fault)
        .any(|(from, to)| (from == one && to & bit(other) != 0) || (from == other && to & bit(one) != 0))
}

fn cut_links<'s>(trace: &'s TraceIndex<'_>, fault: &AppliedFault) -> impl Iterator<Item = (u16, u64)> + 's {
    let number = trace.num(fault.place, "strike");
    let first = fault.place + 1;
    trace.entries[first..]
        .iter()
        .take_while(move |entry| entry.kind == Kind::Cut && num(entry, "strike") == number)
        .map(|entry| (entry.host, num(entry, "to")))
}

/// The fault in words.
pub(super) fn words(trace: &TraceIndex<'_>, fault: &AppliedFault) -> String {
    let entry = &trace.entries[fault.place];
    let kind = entry.text("what").unwrap_or_default();
    let affected = (1..=64).filter(|host| affects(entry, *host));
    let hosts = hosts(affected.map(|host| trace.node_on(host, fault.place)));
    let lasts = span(num(entry, "lasts_ns"));
    match &*kind {
        "partition" => format!("partition: {hosts} and the others could not reach each other for {lasts}"),
        "one-way" => format!("one-way partition: messages from {hosts} to the others were lost for {lasts}"),
        "isolate-leader" => format!("{hosts}, the leader, could not reach the others for {lasts}"),
        "bridge" => format!("partition: only {hosts} could reach both sides for {lasts}"),
        "ring" => format!("each host could reach only its two neighbours for {lasts}"),
        "split" => {
            format!("partition: {hosts}, the leader, could reach fewer than half of the voters for {lasts}")
        }
        "lag" => format!("messages from {hosts} arrived late, in order, for {lasts}"),
        "hold" => format!("some kinds of messages were held back for {lasts}"),
        "clog" => format!("the links of {hosts} were slow for {lasts}"),
        "pause" => format!("the process of {hosts} was paused for {lasts}; its VMs kept running"),
        "suspend" => format!("{hosts} was suspended for {lasts}, with its VMs"),
        "clock-jump" => format!("the wall clock of {hosts} jumped"),
        "drift" => "the speed of every clock changed".into(),
        "host-reboot" => format!("{hosts} lost power, and started again after {lasts}"),
        "host-dead" => format!("{hosts} was lost for good"),
        "disk-lost" => format!("a host lost its disk and joined again as {hosts}"),
        "disk-error" => format!("the next operation of the disk of {hosts} was made to fail"),
        "disk-full" => format!("the disk of {hosts} was full for {lasts}"),
        "move-volumes" => "an operator moved or restarted a VM".into(),
        "deploy" => "an operator changed running VMs".into(),
        "odd-requests" => "a client sent unusual requests".into(),
        "reconfigure" => format!("{hosts} restarted with other settings after {lasts}"),
        "drain" => format!("an operator drained {hosts} for {lasts}"),
        "power-off" => format!("{hosts} lost power, and an operator declared it off"),
        "greedy-guests" => format!("VMs filled the disk of {hosts} for {lasts}"),
        "disk-stall" => format!("the disk of {hosts} did not respond for {lasts}"),
        "upgrade" => format!("{hosts} restarted with another version after {lasts}"),
        _ => format!("fault {kind} on {hosts} for {lasts}"),
    }
}

/// Whether the fault ends processes. How they end shows its effect.
fn ends_processes(trace: &TraceIndex<'_>, fault: &AppliedFault) -> bool {
    let kind = trace.entries[fault.place].text("what").unwrap_or_default();
    kind.starts_with("crash") || ["retire", "upgrade", "host-reboot"].contains(&&*kind)
}

/// Adds the newest faults that affected a host in `range`, and how its process ended. A partition counts only
/// if it separated the host from one of `peers`.
pub(super) fn add_affecting(
    trace: &TraceIndex<'_>,
    steps: &mut Steps,
    weight: Weight,
    (host, peers): (u16, &[u16]),
    range: Range<usize>,
) {
    let ended = |entry: &Entry| entry.host == host && entry.kind == Kind::Ended;
    let ends: Vec<usize> = trace.all(range.clone(), ended).collect();
    add_ends(trace, steps, weight, &ends[ends.len().saturating_sub(2)..]);
    let affecting = active(trace, range).into_iter().filter(|fault| {
        let separates = |peer: &u16| *peer != host && cuts_between(trace, fault, host, *peer);
        let is_partition = cut_links(trace, fault).next().is_some();
        !ends_processes(trace, fault)
            && if is_partition {
                peers.iter().any(separates)
            } else {
                affects(&trace.entries[fault.place], host)
            }
    });
    for fault in affecting.collect::<Vec<_>>().into_iter().rev().take(2) {
        steps.add(weight, fault.place, words(trace, &fault));
    }
}

/// Adds the newest partitions between two hosts in `range`.
pub(super) fn add_partitions(
    trace: &TraceIndex<'_>,
    steps: &mut Steps,
    (one, other): (u16, u16),
    range: Range<usize>,
) {
    let partitions = active(trace, range).into_iter().rev();
    for fault in partitions.filter(|fault| cuts_between(trace, fault, one, other)).take(2) {
        steps.link(fault.place, words(trace, &fault));
    }
}

/// How a process ended, with the write that was in progress.
pub(super) fn end_words(trace: &TraceIndex<'_>, place: usize) -> String {
    let entry = &trace.entries[place];
    let (how, node) = (manner(trace, place), num(entry, "node"));
    let write = trace.write(num(entry, "write"));
    let write = write.map(|write| format!(", while it was writing {}", content(write)));
    format!("host {node} {how}{}", write.unwrap_or_default())
}

/// Adds how processes ended. Those that ended at one time and in the same way share a step.
pub(super) fn add_ends(trace: &TraceIndex<'_>, steps: &mut Steps, weight: Weight, places: &[usize]) {
    let mut together: BTreeMap<(u64, String), Vec<usize>> = BTreeMap::new();
    for place in places {
        together.entry((trace.at(*place), manner(trace, *place))).or_default().push(*place);
    }
    for ((_, how), places) in together {
        match *places {
            [place] => steps.add(weight, place, end_words(trace, place)),
            [first, ..] => {
                let hosts = hosts(places.iter().map(|place| trace.num(*place, "node")));
                steps.add(weight, first, format!("{hosts} {how}"));
            }
            [] => {}
        }
    }
}

/// How a process ended, with the fault that caused it. The words fit one host and several.
fn manner(trace: &TraceIndex<'_>, place: usize) -> String {
    let entry = &trace.entries[place];
    let how = match (entry.text("why").as_deref(), entry.text("loss").as_deref()) {
        (Some("by-itself"), Some("nothing")) => "stopped without an error",
        (Some("by-itself"), _) => "stopped after a disk error",
        (Some("power-lost"), _) => "lost power",
        (_, Some("power")) => "crashed and lost all unsynced data",
        _ => "crashed",
    };
    // The trace has a fault after its immediate effects, which came up to a second earlier.
    let later = trace.entries[place..].iter().take_while(|other| other.at == entry.at).count();
    let range = trace.end_of(entry.at.saturating_sub(1_100_000_000))..place + later;
    let caused = |fault: &usize| {
        let other = &trace.entries[*fault];
        let kind = other.text("what").unwrap_or_default();
        affects(other, entry.host)
            && (kind.starts_with("crash") || kind == "retire" || kind.starts_with("disk"))
    };
    let fault = trace.all(range, |other| other.kind == Kind::Fault).rfind(caused);
    match fault.and_then(|fault| trace.entries[fault].text("what")) {
        Some(kind) => format!("{how} (fault {kind})"),
        None => how.into(),
    }
}

/// The content of a write, in words.
pub(super) fn content(write: &Write) -> String {
    let mut parts = Vec::new();
    if let Some((term, vote)) = write.vote {
        parts.push(match vote {
            0 => format!("term {term}"),
            vote => format!("term {term} and a vote for host {vote}"),
        });
    }
    match write.entries {
        Some((first, last)) if first == last => parts.push(format!("entry {first}")),
        Some((first, last)) => parts.push(format!("entries {first} to {last}")),
        None => {}
    }
    if let Some(index) = write.snapshot {
        parts.push(format!("a snapshot of entry {index}"));
    }
    if parts.is_empty() { "its agent's record".into() } else { parts.join(", ") }
}
