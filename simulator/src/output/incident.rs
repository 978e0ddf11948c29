//! The replay of an incident as text.

use blixard_node::time::{Time, WallMs};

use super::text::{grouped, seconds, table};
use crate::explain::history::{Happening, Subject, history};
use crate::incident::Replay;
use crate::incident::protocol::Fork;
use crate::scenario::{Fault, FaultKind};
use crate::trace::wording::{hosts, list, span};

/// The most lines of an incident's history.
const HISTORY_MAX: usize = 60;

/// The time of day in UTC, with milliseconds.
#[must_use]
fn time_of_day(WallMs(ms): WallMs) -> String {
    format!("{:02}:{:02}:{:02}.{:03}", ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1_000 % 60, ms % 1_000)
}

/// The history of the cluster, from the time that the export has asked for.
#[must_use]
pub fn incident_history(replay: &Replay) -> Vec<Happening> {
    let mut lines = history(Subject::Cluster, replay.notes.clone());
    lines.retain(|line| line.at >= replay.wall(replay.since));
    lines
}

/// The result of a replay, without the explanation of a violation.
#[must_use]
pub fn incident_summary(replay: &Replay) -> String {
    let (report, began) = (&replay.report, time_of_day(replay.began));
    let recorded = hosts(replay.hosts.iter().map(|host| host.0));
    let (turns, effects) = (grouped(report.counts.turns), grouped(replay.effects));
    let compared = match &replay.difference {
        None => format!("all {effects} effects of {turns} turns are the recorded ones"),
        Some(found) => {
            let (at, turn) = (time_of_day(replay.wall(found.at)), found.turn);
            format!(
                "DIFFERENT at {at}, in turn {} of host {}: {}",
                grouped(turn.number),
                turn.node,
                found.text
            )
        }
    };
    let mut lines =
        vec![("records", format!("{recorded}, {} from {began} UTC on", seconds(report.virtual_ms)))];
    lines.extend(replay.missing.iter().map(|sentence| ("incomplete", sentence.clone())));
    lines.extend([("replay", compared), ("outcome", report.verdict())]);
    let since = |fault: &&Fault| Time(0) + fault.at.unwrap_or_default() + fault.lasts.max >= replay.since;
    lines.extend(replay.faults.iter().filter(since).map(|fault| ("fault", fault_in_words(replay, fault))));
    lines.push(("trace", format!("{:016x}", report.trace_hash)));
    let happenings = incident_history(replay);
    let skipped = happenings.len().saturating_sub(HISTORY_MAX);
    let told: String = happenings[skipped..]
        .iter()
        .map(|line| format!("  {}  {}\n", time_of_day(line.at), line.text))
        .collect();
    harmless(&match skipped {
        _ if told.is_empty() => table(lines),
        0 => format!("{}history\n{told}", table(lines)),
        _ => format!("{}history, without the first {skipped} lines; --report has all\n{told}", table(lines)),
    })
}

/// The texts in a record come from other machines, and must not control the terminal.
fn harmless(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', "?")
}

fn fault_in_words(replay: &Replay, fault: &Fault) -> String {
    let at = time_of_day(replay.wall(Time(0) + fault.at.unwrap_or_default()));
    let lasts =
        if fault.takes("lasts") { format!(" for {}", span(fault.lasts.max.0)) } else { String::new() };
    let kind = if fault.kind == FaultKind::GreedyGuests { "full disk" } else { fault.kind.word() };
    format!("{at}  looks like a {kind} of {}{lasts}", hosts(fault.node.iter().chain(&fault.hosts).copied()))
}

/// The turn at which two versions part, and what each would do from there on.
#[must_use]
pub fn fork_summary(forks: [(&str, &Fork); 2]) -> String {
    let (turn, at) = (forks[0].1.turn, time_of_day(WallMs(forks[0].1.at_ms)));
    let mut text =
        format!("the versions part at {at}, in turn {} of host {}\n", grouped(turn.number), turn.node);
    for ((name, own), (_, other)) in [(forks[0], forks[1]), (forks[1], forks[0])] {
        let is_own =
            |(checksum, _): &&(u32, String)| other.effects.iter().all(|(other, _)| other != checksum);
        let mut effects: Vec<_> = own.effects.iter().filter(is_own).map(|(_, text)| text.clone()).collect();
        effects.truncate(3);
        text += &format!("  only {name}: {}\n", list(effects));
    }
    for (name, fork) in forks {
        text += &format!("PREDICTION for {name}, from one simulated run with the same faults:\n");
        let lines = fork.prediction.lines();
        text.extend(lines.iter().map(|(vms, fate)| format!("  {vms}: {fate}\n")));
        text += if lines.is_empty() { "  all VMs run on\n" } else { "" };
    }
    text
}
