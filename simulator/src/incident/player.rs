//! Runs the real node on the merged records. It compares each effect with the recorded one, and shows the
//! turns to the trace and to the checkers of the simulator.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::effects::Event;
use blixard_node::ids::{ClusterId, NodeId, Revision};
use blixard_node::input::Input;
use blixard_node::message::Message;
use blixard_node::notes::{Note, Noted};
use blixard_node::record::{Digester, Origin};
use blixard_node::time::{Duration, Now, Time, WallMs};
use blixard_node::{Node, OpenError};
use blixard_runtime::record::{Incident, Segment};

use super::outages::Outages;
use super::runs::Runs;
use super::steps::{Ended, Step};
use super::timeline::{Merged, Timeline};
use super::{Difference, Replay, TurnId, UNREADABLE};
use crate::backends::disk::Contents;
use crate::backends::hypervisor::Truth;
use crate::checkers::Checkers;
use crate::checkers::checkpoints::Replayer;
use crate::cluster::trace_lines::{Lines, Shown};
use crate::cluster::trace_values;
use crate::engine::panics;
use crate::scenario::{FaultKind, Outcome};
use crate::trace::symptoms::Symptoms;
use crate::trace::violation::{Subjects, Violation};
use crate::trace::words::word;
use crate::trace::{Kind, Sink, Trace};

/// The faults after which a host has no process.
const DOWN: [FaultKind; 4] = [FaultKind::Crash, FaultKind::Retire, FaultKind::DiskFull, FaultKind::DiskError];

/// The last turn of a process that still runs is at most so long before the end of an export.
const LAST_TURN_MAX: Duration = Duration::from_secs(1);

/// The newest process of a host.
pub(super) struct Process {
    pub(super) replayer: Replayer,
    pub(super) runs: Runs,
    origin: Origin,
    /// The number of its turns so far.
    turns: u64,
    /// The time of its newest step, and the same on its own clock.
    at: Time,
    local: Time,
    /// The write in progress, or 0.
    write: u64,
    shown: Shown,
    /// The fault that explains its end, if the record shows one.
    end: Option<FaultKind>,
    is_open: bool,
}

impl Process {
    /// The host's clock at a time of the replay.
    pub(super) fn local_at(&self, at: Time) -> Time {
        Time(self.local.0.saturating_add(at.since(self.at).0))
    }

    fn clock(&self) -> impl Fn(Time) -> Time + use<> {
        let (at, local) = (self.at.0, self.local.0);
        move |other| Time(at.saturating_add(other.0).saturating_sub(local))
    }
}

/// The processes at the end of a replay, by host.
pub(super) type Processes = Vec<Option<Process>>;

pub(super) struct Player<'s> {
    replay: Replay,
    cluster: ClusterId,
    processes: Processes,
    /// The checkpoints that are still to come, by the number of the process and that of its turns.
    continuations: BTreeSet<(u64, u64)>,
    trace: Trace<'s>,
    checkers: Checkers,
    outages: Outages,
    now: Time,
    /// The end of the incident.
    end: Time,
    host: usize,
    is_warm: bool,
    /// The newest log entry whose content is in the trace.
    decided: u64,
    /// The trace's ID of the newest message with each sender and checksum.
    messages: BTreeMap<(NodeId, u32), u64>,
    digester: Digester,
    /// No VM is frozen before this time.
    next_deadline: Time,
}

impl Player<'_> {
    /// Replays an incident up to its first difference, or up to the end of the turn `until`.
    pub(super) fn play(
        incident: &Incident,
        sink: Option<&mut dyn Sink>,
        until: Option<TurnId>,
    ) -> (Replay, Processes) {
        let timeline = Timeline::new(incident);
        let mut symptoms = Symptoms::before(sink);
        let mut player = Player::new(incident, &timeline, Trace::new(Some(&mut symptoms)));
        let played = panics::caught(|| {
            let end = player.end;
            for merged in timeline.take_while(|merged| merged.at <= end) {
                let turn = player.take(merged);
                if player.replay.difference.is_some() || turn.is_some() && turn == until {
                    break;
                }
            }
        });
        let (mut replay, processes) = player.finish(played.err());
        replay.symptoms = symptoms.seen();
        (replay, processes)
    }
}

impl<'s> Player<'s> {
    fn new(incident: &Incident, timeline: &Timeline<'_>, mut trace: Trace<'s>) -> Self {
        let (hosts, began) = (timeline.hosts.clone(), timeline.began());
        trace.write(0, Kind::Phase, 0, [word!(PHASES, "warm-up")]);
        hosts.iter().enumerate().for_each(|(host, node)| trace.write(0, Kind::Home, host + 1, [node.0]));
        let time = |wall: WallMs| Time(wall.0.saturating_sub(began.0).saturating_mul(1_000_000));
        let (since, end) = (time(incident.since), incident.until.map_or(Time(u64::MAX), time));
        let origins = incident.segments.iter().map(|segment| segment.checkpoint.origin);
        Self {
            processes: hosts.iter().map(|_| None).collect(),
            continuations: origins.map(|origin| (origin.process, origin.turn)).collect(),
            replay: Replay { hosts, began, since, missing: incident.missing.clone(), ..Replay::default() },
            cluster: incident.cluster,
            trace,
            checkers: Checkers::for_records(),
            outages: Outages::default(),
            now: Time(0),
            end,
            host: 0,
            is_warm: false,
            decided: 0,
            messages: BTreeMap::new(),
            digester: Digester::default(),
            next_deadline: Time(0),
        }
    }

    /// Replays a step. Returns its turn, if it is one.
    fn take(&mut self, Merged { at, host, segment, local, step }: Merged<'_>) -> Option<TurnId> {
        self.freeze_until(at);
        (self.now, self.host) = (at, host);
        if !self.is_warm && at >= self.replay.since {
            self.is_warm = true;
            self.trace.write(at.0, Kind::Phase, 0, [word!(PHASES, "safety")]);
        }
        if matches!(step, Step::Open) {
            self.open(segment, local);
            return None;
        }
        let mut process = self.processes[host].take_if(|process| process.is_open)?;
        let still = if process.write > 0 { FaultKind::DiskStall } else { FaultKind::Pause };
        self.outages.stood_still(still, self.node(), process.at, process.at + local.since(process.local));
        (process.at, process.local) = (at, local);
        let mut turn = None;
        match step {
            Step::Turn { now, inputs, ended } => turn = Some(self.turn(&mut process, now, inputs, ended)),
            Step::Written => {
                self.lines().log(Kind::WriteDurable, [std::mem::take(&mut process.write)]);
                self.release(&mut process, 0);
            }
            Step::Failed { is_full } => {
                self.lines().log(Kind::WriteFailed, [std::mem::take(&mut process.write)]);
                process.end = Some(if is_full { FaultKind::DiskFull } else { FaultKind::DiskError });
                self.note(Note::Ended {
                    reason: if is_full { "its disk was full" } else { "its disk failed" }.into(),
                });
            }
            Step::Close { damage } => self.close(&mut process, damage),
            Step::Open => {}
        }
        self.show_runs(&mut process);
        self.processes[host] = Some(process);
        turn
    }

    fn node(&self) -> NodeId {
        self.replay.hosts[self.host]
    }

    fn lines(&mut self) -> Lines<'_, 's> {
        Lines::new(&mut self.trace, self.now.0, self.host)
    }

    fn note(&mut self, note: Note) {
        let noted = Noted { at: self.replay.wall(self.now), by: self.node(), revision: Revision(0), note };
        self.replay.notes.push(noted);
    }

    fn open(&mut self, segment: &Segment, local: Time) {
        let (origin, id) = (segment.checkpoint.origin, self.node());
        self.continuations.remove(&(origin.process, origin.turn));
        let node = match Node::resume(&segment.checkpoint) {
            Ok(node) => node,
            Err(error) => {
                self.replay.missing.push(format!("{UNREADABLE} of host {}: {}", id.0, reason(error)));
                return self.lose_track();
            }
        };
        let earlier = match self.processes[self.host].take() {
            Some(process) if process.is_open => {
                self.processes[self.host] = Some(Process { replayer: Replayer::new(node), ..process });
                return;
            }
            earlier => earlier,
        };
        let is_new = origin.turn == 0;
        if is_new {
            self.note(Note::Started {
                earlier: earlier.as_ref().map(|earlier| self.replay.wall(earlier.at)),
            });
        }
        match &earlier {
            Some(earlier) if is_new => {
                let has_rebooted = local < earlier.local;
                self.outages.end(&DOWN, id, self.now, has_rebooted.then_some(FaultKind::HostReboot));
            }
            Some(_) => {
                self.outages.cancel(id);
                self.replay.missing.push(format!("the record of host {} has a gap", id.0));
            }
            None => {}
        }
        self.replay.report.counts.starts += u64::from(is_new);
        let life = if is_new { self.replay.report.counts.starts } else { 0 };
        self.lines().log(Kind::Started, [id.0, life]);
        self.lines().found(Contents::on_disk(&node.stored()));
        self.checkers.on_open(self.now, &node);
        let (replayer, runs, shown) = (Replayer::new(node), Runs::default(), Shown::default());
        let (turns, at) = (origin.turn, self.now);
        let process =
            Process { replayer, runs, origin, turns, at, local, write: 0, shown, end: None, is_open: true };
        self.processes[self.host] = Some(process);
    }

    /// The rest of the host's segment cannot be replayed.
    fn lose_track(&mut self) {
        if let Some(mut process) = self.processes[self.host].take() {
            process.runs.forget(process.local);
            self.show_runs(&mut process);
        }
    }

    fn close(&mut self, process: &mut Process, damage: Option<String>) {
        let id = self.node();
        let continues =
            process.write == 0 && self.continuations.contains(&(process.origin.process, process.turns));
        if damage.is_none() && (continues || self.end.since(self.now) < LAST_TURN_MAX) {
            return;
        }
        self.replay
            .missing
            .extend(damage.map(|damage| format!("a record of host {} ends early: {damage}", id.0)));
        process.is_open = false;
        process.runs.forget(process.local);
        self.outages.begin(process.end.unwrap_or(FaultKind::Crash), id, self.now);
        let why = if process.end.is_some() { word!(ENDS, "by-itself") } else { word!(ENDS, "killed") };
        self.lines().log(Kind::Ended, [id.0, why, process.write, word!(LOSSES, "process")]);
    }

    fn turn(&mut self, process: &mut Process, now: Now, inputs: Vec<Input>, ended: Option<Ended>) -> TurnId {
        process.turns += 1;
        let turn = TurnId { node: self.node().0, process: process.origin.process, number: process.turns };
        inputs.iter().for_each(|input| self.arrive(process, input));
        let count = inputs.len() as u64;
        let Some(Ended { confidential, effects }) = ended else {
            // The node may have panicked here.
            process.replayer.turn(now, inputs, Vec::new());
            return turn;
        };
        self.replay.report.counts.turns += 1;
        self.replay.effects += effects.len() as u64;
        if process.replayer.turn(now, inputs, confidential) != effects {
            let text = process.replayer.difference(&effects);
            self.replay.difference = Some(Difference { turn, at: self.now, text });
        }
        let early = &process.replayer.effects.early_sends;
        early.iter().for_each(|(to, message)| self.send(*to, message));
        let batch = &process.replayer.effects.writes;
        if batch.is_empty() {
            self.release(process, count);
            return turn;
        }
        self.replay.report.counts.writes += 1;
        process.write = self.replay.report.counts.writes;
        let bytes = batch.append.iter().map(|entry| entry.data.len() as u64).sum();
        let mut lines = self.lines();
        lines.log(Kind::Turned, [count, 1, early.len() as u64]);
        lines.log(Kind::WriteBegan, [process.write, 1, bytes, 0]);
        lines.written(process.write, Contents::in_batch(batch));
        turn
    }

    fn arrive(&mut self, process: &mut Process, input: &Input) {
        let id = self.node();
        match input {
            Input::Deliver(message, _) => {
                let checksum = self.digester.of_message(id, message);
                let number = self.messages.get(&(message.from, checksum)).copied().unwrap_or(0);
                let [kind, term, index, count, commit] = trace_values::message(message);
                self.lines().log(Kind::Delivered, [number, message.from.0, kind, term, index, count, commit]);
                self.outages.arrived(message.from, id, self.now);
            }
            Input::Disconnected { node } => self.lines().log(Kind::Disconnected, [node.0]),
            _ => {
                self.lines().hypervisor(input);
                process.runs.told(input, process.local);
            }
        }
    }

    fn send(&mut self, to: NodeId, message: &Message) {
        self.replay.report.counts.sent += 1;
        let (id, number) = (self.node(), self.replay.report.counts.sent);
        self.messages.insert((id, self.digester.of_message(to, message)), number);
        let [kind, term, index, count, commit] = trace_values::message(message);
        self.lines().log(Kind::Sent, [number, to.0, kind, term, index, count, commit]);
        self.outages.sent(id, to, self.now);
    }

    /// The effects of the newest turn leave the node.
    fn release(&mut self, process: &mut Process, inputs: u64) {
        self.show_runs(process);
        let clock = process.clock();
        let Replayer { node, effects, .. } = &process.replayer;
        let is_ours = [self.cluster, ClusterId(0)].contains(&node.identity().cluster);
        if is_ours && self.checkers.violation().is_none() {
            self.checkers.on_turn(self.now, node, &effects.events);
        }
        let answers = effects.answers.iter().map(|(peer, message)| (&peer.node, message));
        let sends = effects.sends.iter().map(|(to, message)| (to, message)).chain(answers);
        let count = sends.map(|(to, message)| self.send(*to, message)).count() as u64;
        let mut lines = Lines::new(&mut self.trace, self.now.0, self.host);
        lines.log(Kind::Turned, [inputs, 0, count]);
        lines.view(&mut process.shown, node, clock);
        effects.events.iter().for_each(|event| lines.event(event, node, &self.checkers, &mut self.decided));
        effects.hypervisor.iter().for_each(|(op, request)| process.runs.ordered(*op, request, process.local));
        let at = self.replay.wall(self.now);
        let in_merged_time =
            |noted: &Noted| if noted.revision.0 > 0 { noted.clone() } else { Noted { at, ..noted.clone() } };
        self.replay.notes.extend(effects.notes.iter().map(in_merged_time));
        if node.consensus().is_leader {
            self.replay.outline.update(node, self.is_warm);
        }
        for event in &effects.events {
            match event {
                Event::DiskSpace { is_low: true, .. } => {
                    self.outages.begin(FaultKind::GreedyGuests, node.id(), self.now);
                }
                Event::DiskSpace { .. } => {
                    self.outages.end(&[FaultKind::GreedyGuests], node.id(), self.now, None);
                }
                Event::ReadyToShutDown => {
                    process.end = Some(FaultKind::Retire);
                    self.note(Note::Ended { reason: "it was asked to".into() });
                }
                _ => {}
            }
        }
    }

    /// Shows the new facts about the VMs of the current host to the trace and the checkers.
    fn show_runs(&mut self, process: &mut Process) {
        let facts = std::mem::take(&mut process.runs.facts);
        for fact in &facts {
            self.lines().fact(fact, process.clock());
            self.checkers.on_recorded_run(&Truth { at: self.now, host: self.node(), fact: *fact });
        }
        if let Some(deadline) = process.runs.next_deadline().filter(|_| !facts.is_empty()) {
            self.next_deadline = self.next_deadline.min(process.clock()(deadline));
        }
    }

    /// Freezes the VMs whose deadline passes until `at`, also on hosts whose daemon does nothing.
    fn freeze_until(&mut self, at: Time) {
        while self.next_deadline <= at {
            let due = |(host, process): (usize, &Option<Process>)| {
                let process = process.as_ref()?;
                let deadline = process.runs.next_deadline()?;
                Some((process.clock()(deadline), deadline, host))
            };
            let next = self.processes.iter().enumerate().filter_map(due).min();
            self.next_deadline = next.map_or(Time(u64::MAX), |(due, ..)| due);
            let Some((due, deadline, host)) = next.filter(|(due, ..)| *due <= at) else { return };
            let Some(mut process) = self.processes[host].take() else { return };
            (self.now, self.host) = (self.now.max(due), host);
            process.runs.advance(deadline);
            self.show_runs(&mut process);
            self.processes[host] = Some(process);
        }
    }

    fn finish(mut self, panic: Option<panics::Caught>) -> (Replay, Processes) {
        let panicked = panic.map(|panic| Violation {
            property: "panic",
            message: format!("{} panicked at {}: {}", self.node(), panic.place, panic.message),
            at: self.now,
            subjects: Subjects { nodes: vec![self.node().0], ..Subjects::default() },
        });
        let report = &mut self.replay.report;
        report.scenario = "incident".into();
        report.violation = self.checkers.violation().cloned().or(panicked);
        report.outcome = if report.violation.is_some() { Outcome::Safety } else { Outcome::Held };
        (report.trace_hash, report.trace_len) = (self.trace.hash(), self.trace.count());
        report.virtual_ms = Duration(self.now.0).as_millis();
        self.replay.faults = self.outages.finish(self.now, self.end != Time(u64::MAX), &self.replay.hosts);
        (self.replay, self.processes)
    }
}

/// The advice of the error is meant for a disk.
fn reason(error: OpenError) -> String {
    if let OpenError::Corrupt { reason } = error { reason } else { error.to_string() }
}
