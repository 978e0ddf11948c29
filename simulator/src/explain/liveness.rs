//! A step that never came: since when it is due, and what the hosts concerned did instead.

use std::collections::BTreeSet;
use std::ops::Range;

use super::panics::{role_words, start_words};
use super::placements::is_about_host;
use super::steps::Steps;
use super::trace_index::{TraceIndex, num};
use super::{faults, volumes};
use crate::trace::file::RecordedViolation;
use crate::trace::{Entry, Kind};

pub(super) fn explain(trace: &TraceIndex<'_>, violation: &RecordedViolation, steps: &mut Steps) {
    let end = trace.end_of(violation.at);
    let healed = |entry: &Entry| entry.kind == Kind::Phase && entry.is("what", "liveness");
    if let Some(healed) = trace.first(0..end, healed) {
        steps.core(healed, "all faults ended; hosts outside the core stay down or unreachable");
    }
    if let Some((step, since)) = due_step(&violation.message) {
        let due = trace.end_of(since);
        steps.core(due.saturating_sub(1), format!("due from here on, and never done: {step}"));
        add_attempts(trace, steps, &mentioned(&violation.message).0, due..end);
    }
    if trace.leaders_at(end).is_empty()
        && let Some(leads) = trace.last(0..end, |entry| entry.kind == Kind::Leads)
    {
        let (node, term) = (trace.node_at(leads), trace.num(leads, "term"));
        steps.core(leads, format!("host {node} became leader of term {term}, the last one"));
    }
    let (nodes, vms) = mentioned(&violation.message);
    // A leader sends no heartbeats over the network.
    let leader = trace.last(0..end, |entry| entry.kind == Kind::Leads).map(|leads| trace.node_at(leads));
    nodes.iter().filter(|node| Some(**node) != leader).for_each(|node| add_member(trace, steps, *node, end));
    for vm in vms.into_iter().filter_map(|name| trace.vm_named(&name)) {
        volumes::add_life(trace, steps, vm, end);
    }
    let hosts: BTreeSet<u16> = trace.entries[..end].iter().map(|entry| entry.host).collect();
    let is_concerned = |host: u16| nodes.is_empty() || nodes.contains(&trace.node_on(host, end));
    for host in hosts.into_iter().filter(|host| *host > 0 && is_concerned(*host)) {
        add_state(trace, steps, host, end);
    }
}

/// The step that a message names, and the true time since which it is due.
fn due_step(message: &str) -> Option<(&str, u64)> {
    let (step, since) = message.rsplit_once("; ")?.1.split_once(", which is due since ")?;
    let millis: u64 = since.strip_suffix(" s")?.replace('.', "").parse().ok()?;
    Some((step, millis * 1_000_000))
}

/// Adds the attempts of some nodes that came to nothing: lost messages to each other, and leadership transfers.
fn add_attempts(trace: &TraceIndex<'_>, steps: &mut Steps, nodes: &BTreeSet<u64>, during: Range<usize>) {
    for node in nodes.iter().copied() {
        let Some((host, during)) = trace.stay_of(node, during.clone()) else { continue };
        let is_lost = |entry: &Entry| {
            entry.host == host && entry.kind == Kind::Lost && nodes.contains(&num(entry, "to"))
        };
        if let Some(last) = trace.last(during.clone(), is_lost) {
            let (count, entry) = (trace.all(during.clone(), is_lost).count(), &trace.entries[last]);
            let (to, why) = (num(entry, "to"), entry.text("why").unwrap_or_default());
            steps.core(
                last,
                format!("{count} messages were lost on host {node}, the last one for host {to} ({why})"),
            );
        }
        let transfers =
            |entry: &Entry| entry.host == host && entry.kind == Kind::Sent && entry.is("what", "timeout-now");
        if let Some(last) = trace.last(during, transfers) {
            steps.core(
                last,
                format!("host {node} last tried to transfer leadership, to host {}", trace.num(last, "to")),
            );
        }
    }
}

/// The hosts and VMs that a message names: `host 6`, `VM vm-15`.
fn mentioned(message: &str) -> (BTreeSet<u64>, BTreeSet<String>) {
    let words = || message.split(|letter: char| !(letter.is_ascii_alphanumeric() || letter == '-'));
    let after = |noun: &'static str| {
        words().zip(words().skip(1)).filter(move |(word, _)| *word == noun).map(|(_, next)| next)
    };
    (after("host").filter_map(|id| id.parse().ok()).collect(), after("VM").map(str::to_owned).collect())
}

/// Adds what the cluster decided about a member, and its last messages.
fn add_member(trace: &TraceIndex<'_>, steps: &mut Steps, node: u64, end: usize) {
    let Some((host, stay)) = trace.stay_of(node, 0..end) else { return };
    let decided = trace.last(0..end, |entry| is_about_host(entry, node));
    if let Some(place) = decided {
        steps.core(place, format!("{}, the last decision about it", trace.decision(place)));
    }
    if stay.end < end {
        let next = trace.node_at(stay.end);
        steps.core(stay.end, format!("host {node} is gone for good: its machine became host {next}"));
    }
    let here = move |entry: &Entry| entry.host == host;
    let opened = trace.last(stay.clone(), |entry| here(entry) && entry.kind == Kind::Found);
    if let Some(opened) = opened {
        steps.link(opened, start_words(trace, opened));
    }
    let reported = trace.last(stay.clone(), |entry| here(entry) && entry.kind == Kind::Told);
    if let Some(place) = reported {
        steps.link(place, report_words(trace, place));
    }
    let since = opened.unwrap_or(stay.start);
    let sent = trace.last(since..stay.end, |entry| {
        here(entry) && entry.kind == Kind::Sent && (entry.is("what", "heartbeat") || entry.is("what", "join"))
    });
    match sent {
        Some(place) => {
            let entry = &trace.entries[place];
            let (what, to) = (entry.text("what").unwrap_or_default(), num(entry, "to"));
            steps.core(place, format!("host {node} sent its last {what} to host {to}"));
        }
        None => {
            steps.core(since, format!("host {node} sent no heartbeat and did not ask to join after that"));
        }
    }
    let answer = trace.last(since..stay.end, |entry| {
        here(entry)
            && entry.kind == Kind::Delivered
            && ["heartbeat-ack", "not-leader", "joined", "refused"].iter().any(|word| entry.is("what", word))
    });
    if let Some(place) = answer {
        let entry = &trace.entries[place];
        let (what, from) = (entry.text("what").unwrap_or_default(), num(entry, "from"));
        steps.core(place, format!("host {node} got its last answer from host {from}: {what}"));
    }
}

/// An event that a node reported, in words.
fn report_words(trace: &TraceIndex<'_>, place: usize) -> String {
    let (entry, node) = (&trace.entries[place], trace.node_at(place));
    match entry.text("what").as_deref() {
        Some("host-lost") => format!("host {node} reported that host {} is lost", num(entry, "detail")),
        Some("joined") => format!("host {node} joined"),
        Some("lease-expired") => format!("the lease of host {node} ended"),
        what => format!("host {node} reported {}", what.unwrap_or_default()),
    }
}

/// Adds the last role of a host and the last entry it applied, or its end.
fn add_state(trace: &TraceIndex<'_>, steps: &mut Steps, host: u16, end: usize) {
    let here = move |entry: &Entry| entry.host == host;
    let life = trace.last(0..end, |entry| here(entry) && matches!(entry.kind, Kind::Started | Kind::Ended));
    let Some(life) = life else { return };
    if trace.entries[life].kind == Kind::Ended {
        return steps.link(life, format!("{}, and did not restart", faults::end_words(trace, life)));
    }
    let Some(role) = trace.last(life..end, |entry| here(entry) && entry.kind == Kind::Role) else { return };
    let known = |kind| {
        let newest = trace.last(life..end, |entry| here(entry) && entry.kind == kind);
        newest.map_or(0, |place| trace.num(place, "index"))
    };
    let (commit, applied) = (known(Kind::Committed), known(Kind::Applied).max(known(Kind::Restored)));
    let progress = match (commit, applied) {
        (0, _) => String::new(),
        (commit, applied) if applied < commit => {
            format!("; it had applied entry {applied}, but {commit} was committed")
        }
        (commit, _) => format!("; it had applied all committed entries, up to {commit}"),
    };
    steps.link(role, format!("{} until the end{progress}", role_words(trace, role)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::words::{MESSAGES, place};

    #[test]
    fn message_names_hosts_and_vms() {
        let (nodes, vms) = mentioned("VM vm-15 is still being deleted on host 1: stopping");
        assert_eq!((nodes, vms), (BTreeSet::from([1]), BTreeSet::from(["vm-15".to_owned()])));
        assert_eq!(mentioned("host 6 is up, but still marked lost").0, BTreeSet::from([6]));
        assert_eq!(mentioned("the core has no leader"), (BTreeSet::new(), BTreeSet::new()));
    }

    #[test]
    fn later_node_on_the_same_machine_is_another_host() {
        let heartbeat = |at, to| Entry::new(at, Kind::Sent, 1, &[at, to, place(MESSAGES, "heartbeat")]);
        let home = |at, node| Entry::new(at, Kind::Home, 1, &[node]);
        let entries = [home(0, 5), heartbeat(1, 2), home(2, 79), heartbeat(3, 8)];
        let told = |node| {
            let mut steps = Steps::default();
            add_member(&TraceIndex::of(&entries), &mut steps, node, entries.len());
            steps.finish(&entries).into_iter().map(|step| step.text).collect::<Vec<_>>()
        };
        assert_eq!(
            told(5),
            [
                "host 5 sent its last heartbeat to host 2",
                "host 5 is gone for good: its machine became host 79"
            ]
        );
        assert_eq!(told(79), ["host 79 sent its last heartbeat to host 8"]);
    }
}
