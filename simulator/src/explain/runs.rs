//! Runs of VMs and their leases: a VM that runs twice, or beyond its lease.

use super::steps::{Steps, Weight};
use super::trace_index::{TraceIndex, num};
use super::volumes::run_words;
use super::{faults, placements};
use crate::trace::file::RecordedViolation;
use crate::trace::wording::{span, time};
use crate::trace::{Entry, Kind};

pub(super) fn explain(trace: &TraceIndex<'_>, violation: &RecordedViolation, steps: &mut Steps) {
    let end = trace.end_of(violation.at);
    let hosts: Vec<u16> = violation.subjects.nodes.iter().filter_map(|node| trace.host_of(*node)).collect();
    let runs = concerned(trace, &hosts, violation.subjects.vm, end);
    if let ("capacity", &[node], Some(index)) =
        (&*violation.property, &*violation.subjects.nodes, violation.subjects.index)
    {
        // The assignments exceed the capacity, whether the VMs run or not.
        return placements::add_assigned(trace, steps, node, index, end);
    }
    let (Some(first), Some(last)) = (runs.first(), runs.last()) else { return };
    runs.iter().for_each(|run| add_start(trace, steps, run));
    let twice = runs.len() > 1;
    let until = if twice { last.started } else { end };
    for host in &hosts {
        let since = runs.iter().filter(|run| run.host == *host).map(|run| run.started).min();
        add_mark_lost(trace, steps, *host, since.unwrap_or(first.started)..end);
    }
    add_lease(trace, steps, first, until);
    add_deadline(trace, steps, first, until);
    add_orders(trace, steps, first, until);
    if twice {
        // Perhaps an agent used an old assignment.
        runs.iter().for_each(|run| add_later_assignments(trace, steps, run));
    }
    add_resume(trace, steps, &hosts, first.started..end);
    add_end(trace, steps, first, end);
}

/// A run of a VM, from its start to its end, if it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) host: u16,
    pub(super) vm: u64,
    epoch: u64,
    pub(super) started: usize,
    ended: Option<usize>,
}

/// The runs that the violation concerns, in the order of their starts: those that still run at the end, or
/// else the newest.
pub(super) fn concerned(trace: &TraceIndex<'_>, hosts: &[u16], vm: Option<u64>, end: usize) -> Vec<Run> {
    let starts = trace.all(0..end, |entry| {
        entry.kind == Kind::RunStarted
            && hosts.contains(&entry.host)
            && vm.is_none_or(|vm| num(entry, "vm") == vm)
    });
    let runs: Vec<Run> = starts.map(|started| run_of(trace, started, end)).collect();
    let alive: Vec<Run> = runs
        .iter()
        .filter(|run| run.ended.is_none_or(|ended| trace.at(ended) >= trace.at(end.saturating_sub(1))))
        .copied()
        .collect();
    if alive.is_empty() { runs.last().copied().into_iter().collect() } else { alive }
}

fn run_of(trace: &TraceIndex<'_>, started: usize, end: usize) -> Run {
    let entry = &trace.entries[started];
    let (host, vm, epoch) = (entry.host, num(entry, "vm"), num(entry, "epoch"));
    let ended = trace.first(started..end, |entry| {
        entry.host == host
            && entry.kind == Kind::RunEnded
            && (num(entry, "vm"), num(entry, "epoch")) == (vm, epoch)
    });
    Run { host, vm, epoch, started, ended }
}

pub(super) fn assigns(entry: &Entry, vm: u64) -> bool {
    entry.kind == Kind::Decided
        && num(entry, "vm") == vm
        && num(entry, "node") > 0
        && (entry.is("what", "assign") || entry.is("what", "start"))
}

/// The log entry that assigned the VM for this run.
pub(super) fn assignment(trace: &TraceIndex<'_>, run: &Run) -> Option<usize> {
    trace.last(0..run.started, |entry| assigns(entry, run.vm) && num(entry, "epoch") == run.epoch)
}

/// Adds the assignment and the start of a run.
pub(super) fn add_start(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run) {
    if let Some(place) = assignment(trace, run) {
        steps.core(place, trace.decision(place));
    }
    let deadline = time(trace.num(run.started, "deadline_ns"));
    steps.core(run.started, format!("{}, with a deadline at {deadline}", run_words(trace, run.started)));
}

/// Adds the lease that a run depended on, and the leader that granted it.
pub(super) fn add_lease(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run, place: usize) {
    let node = trace.node_on(run.host, place);
    let lease = trace.last(0..place, |entry| {
        entry.host == run.host && entry.kind == Kind::Lease && num(entry, "until_ns") > 0
    });
    let Some(lease) = lease.filter(|lease| trace.at(*lease) + 60_000_000_000 > trace.at(run.started)) else {
        return;
    };
    let until = time(trace.num(lease, "until_ns"));
    match trace.grant_of(run.host, lease) {
        Some(grant) if trace.at(lease) - trace.at(grant) < 1_000_000_000 => {
            let by = trace.num(grant, "by");
            let sent = trace.sent(grant).unwrap_or(grant);
            let delay = match trace.at(grant) - trace.at(sent) {
                late @ 1_000_000_000.. => format!(", in a message that took {}", span(late)),
                _ => String::new(),
            };
            steps.core(grant, format!("host {by} granted host {node} a lease until {until}{delay}"));
            add_grantor(trace, steps, by, sent);
        }
        _ => {
            let text = format!("host {node} considered itself the leader, and took a lease until {until}");
            steps.core(lease, text);
            add_grantor(trace, steps, node, lease);
        }
    }
}

/// Adds since when the grantor of a lease was the leader, and whether there was a newer one.
fn add_grantor(trace: &TraceIndex<'_>, steps: &mut Steps, by: u64, place: usize) {
    let leaders = trace.leaders_at(place);
    let own = leaders.iter().find(|(leader, ..)| *leader == by);
    let its = own.map_or(0, |(_, term, _)| *term);
    if let Some((_, term, since)) = own {
        steps.detail(*since, format!("host {by} became leader of term {term}"));
    }
    let newer = leaders.iter().filter(|(_, term, _)| *term > its).max_by_key(|(_, term, _)| *term);
    if let Some((leader, term, since)) = newer {
        steps.core(*since, format!("host {leader} became leader of term {term}, but host {by} did not know"));
        if let (Some(one), Some(other)) = (trace.host_of(by), trace.host_of(*leader)) {
            faults::add_partitions(trace, steps, (one, other), *since..place);
        }
    }
}

/// Adds the last deadline, and whether it passed while the VM was running.
fn add_deadline(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run, place: usize) {
    let raised = trace.last(0..place, |entry| entry.host == run.host && entry.kind == Kind::DeadlineRaised);
    let Some(raised) = raised else { return };
    let until = trace.num(raised, "until_ns");
    let node = trace.node_on(run.host, place);
    steps.link(raised, format!("host {node} extended the deadline of its VMs to {}", time(until)));
    let passed = trace.end_of(until);
    let suspension = trace.last(run.started..passed.min(place), |entry| {
        entry.host == run.host && matches!(entry.kind, Kind::Frozen | Kind::Thawed)
    });
    let suspended = suspension.is_some_and(|place| trace.entries[place].kind == Kind::Frozen);
    // The VMs of a suspended host can continue only after it has resumed.
    let resumes = |entry: &Entry| entry.host == run.host && entry.kind == Kind::Thawed;
    let late = if suspended {
        trace.first(passed.min(place)..place, resumes).map(|at| at + 1)
    } else {
        Some(passed)
    };
    if let Some(late) = late.filter(|late| *late < place && run.ended.is_none_or(|ended| ended > *late)) {
        let vm = trace.vm(run.vm);
        steps.core(late, format!("the deadline passed, but {vm} kept running on host {node}"));
    }
}

/// Adds when the VM was stopped or deleted after its start.
fn add_orders(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run, place: usize) {
    let decided = trace.all(run.started..place, |entry| {
        entry.kind == Kind::Decided
            && num(entry, "vm") == run.vm
            && (entry.is("what", "stop") || entry.is("what", "delete"))
    });
    for place in decided.take(2) {
        if trace.refusal(trace.num(place, "request")).is_none() {
            steps.detail(place, trace.decision(place));
        }
    }
}

/// Adds the last host that resumed after a suspension.
fn add_resume(trace: &TraceIndex<'_>, steps: &mut Steps, hosts: &[u16], range: std::ops::Range<usize>) {
    let thawed = trace.all(range, |entry| entry.kind == Kind::Thawed && hosts.contains(&entry.host));
    if let Some(place) = thawed.last() {
        steps.link(place, format!("host {} resumed after its suspension", trace.node_at(place)));
    }
}

/// Adds when the host was marked lost, and why it had been unreachable. If it was not marked lost, adds the
/// faults that affected it.
pub(super) fn add_mark_lost(
    trace: &TraceIndex<'_>,
    steps: &mut Steps,
    host: u16,
    range: std::ops::Range<usize>,
) {
    let marked = trace.all(range.clone(), |entry| {
        entry.kind == Kind::Decided
            && entry.is("what", "mark-host-lost")
            && trace.host_of(num(entry, "node")) == Some(host)
    });
    let Some(place) = marked.last() else {
        let until = match trace.lease_of(host, range.end) {
            Some((until, _)) => trace.end_of(until).clamp(range.start, range.end),
            None => range.end,
        };
        let peers = leading(trace, range.clone());
        return faults::add_affecting(trace, steps, Weight::Link, (host, &peers), range.start..until);
    };
    let entry = &trace.entries[place];
    let (node, index) = (num(entry, "node"), num(entry, "index"));
    let lease = match trace.lease_of(host, place) {
        Some((until, _)) if until > trace.at(place) => {
            format!(", although its lease was valid until {}", time(until))
        }
        Some((until, _)) => format!("; its lease had ended at {}", time(until)),
        None => "; it had no lease".into(),
    };
    steps.core(place, format!("entry {index} marked host {node} lost{lease}"));
    if let Some((leader, term, since)) = trace.newest_leader(place) {
        steps.link(since, format!("host {leader} became leader of term {term}"));
    }
    // The leader may have proposed the entry long before it was applied.
    let written =
        trace.written(index, place).filter(|write| trace.at(write.began) + 1_000_000_000 < trace.at(place));
    if let Some(write) = written {
        let author = trace.node_on(write.host, write.began);
        steps.core(write.began, format!("host {author} proposed entry {index}, to mark host {node} lost"));
    }
    let proposed = written.map_or(place, |write| write.began);
    let granted =
        |entry: &Entry| entry.host == host && entry.kind == Kind::Lease && num(entry, "until_ns") > 0;
    let from = trace.last(0..proposed, granted).unwrap_or(range.start.min(proposed));
    let peers = leading(trace, from..proposed);
    faults::add_affecting(trace, steps, Weight::Link, (host, &peers), from..proposed);
}

/// The hosts that led at some time in `range`.
fn leading(trace: &TraceIndex<'_>, range: std::ops::Range<usize>) -> Vec<u16> {
    let led = trace.leaders_at(range.start).into_iter().filter_map(|(node, ..)| trace.host_of(node));
    let won = trace.all(range, |entry| entry.kind == Kind::Leads).map(|place| trace.entries[place].host);
    led.chain(won).collect()
}

/// If a run began with an old assignment: adds the newer assignment, and the assignments that its agent used.
fn add_later_assignments(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run) {
    let later = trace.last(0..run.started, |entry| assigns(entry, run.vm) && num(entry, "epoch") > run.epoch);
    let Some(place) = later else { return };
    steps.core(place, trace.decision(place));
    let set = trace.last(0..run.started, |entry| entry.host == run.host && entry.kind == Kind::Set);
    let Some(set) = set else { return };
    let revision = trace.num(set, "revision");
    let node = trace.node_on(run.host, set);
    let before = trace.last(0..set, |entry| entry.host == run.host && entry.kind == Kind::Set);
    let newer = before.map(|before| trace.num(before, "revision")).filter(|at| *at > revision);
    let instead = match newer {
        Some(newer) => format!(", although it already had those of entry {newer}"),
        None => format!(", which is older than entry {}", trace.num(place, "index")),
    };
    steps.core(set, format!("host {node} accepted the assignments of entry {revision}{instead}"));
    let grant = trace.last(0..set + 1, |entry| {
        entry.host == run.host && entry.kind == Kind::Granted && num(entry, "revision") == revision
    });
    let Some(grant) = grant else { return };
    if let Some(sent) = trace.sent(grant) {
        let (by, late) = (trace.num(grant, "by"), span(trace.at(grant) - trace.at(sent)));
        let text = format!("host {node} got an answer from host {by} after {late}, as of entry {revision}");
        steps.core(grant, text);
    }
}

/// Adds the end of a run, and when it was last frozen or continued.
pub(super) fn add_end(trace: &TraceIndex<'_>, steps: &mut Steps, run: &Run, end: usize) {
    let froze = |entry: &Entry| {
        matches!(entry.kind, Kind::RunFrozen | Kind::RunThawed)
            && (entry.host, num(entry, "vm"), num(entry, "epoch")) == (run.host, run.vm, run.epoch)
    };
    if let Some(place) = trace.last(run.started..end, froze) {
        steps.core(place, run_words(trace, place));
    }
    let Some(ended) = run.ended.filter(|ended| *ended < end) else { return };
    let entry = &trace.entries[ended];
    let (local, deadline) = (num(entry, "local_ns"), num(entry, "deadline_local_ns"));
    let late = match local.checked_sub(deadline) {
        Some(late @ 1..) => format!(", {} after its deadline", span(late)),
        _ => String::new(),
    };
    steps.core(ended, format!("{}{late}", run_words(trace, ended)));
}
