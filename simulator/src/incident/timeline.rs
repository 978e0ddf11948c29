//! Merges the records of the members by causality.
//!
//! Each host has recorded its own clocks. Their offsets follow from the fastest messages in both directions, as
//! in NTP. If a message would still arrive before it was sent, the receiver's clock is set forward.
//!
//! The sender and the receiver of a message compute the same checksum, so no message needs an ID. Some messages
//! repeat, and the record may lack their first sending. They count only if the times nearly fit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::{Body, Message};
use blixard_node::record::{Digester, EffectKind, Origin};
use blixard_node::time::{Time, WallMs};
use blixard_runtime::record::{Incident, Segment};

use super::steps::{Step, steps};

/// A message that repeats may arrive so much before its first known sending, in nanoseconds.
const SLACK: i128 = 20_000_000;
/// A step waits for other ones at most so often. Wrong guesses could form a circle.
const WAITS_MAX: u32 = 8;
const NANOS_PER_MS: i128 = 1_000_000;

/// A process: its host, from 0, and its number.
type Process = (usize, u64);

/// The first sending of a message.
#[derive(Clone, Copy, Debug)]
struct Sending {
    process: Process,
    /// The position among the steps of the host.
    position: u64,
    local: Time,
}

/// A step in the merged order.
#[derive(Debug)]
pub(super) struct Merged<'i> {
    pub(super) at: Time,
    pub(super) host: usize,
    pub(super) segment: &'i Segment,
    /// The time on the host's clock.
    pub(super) local: Time,
    pub(super) step: Step,
}

type Steps<'i> = Box<dyn Iterator<Item = (&'i Segment, Time, Step)> + 'i>;

/// The steps of a host that are not merged yet.
struct Cursor<'i> {
    steps: std::iter::Peekable<Steps<'i>>,
    position: u64,
    waits: u32,
}

pub(super) struct Timeline<'i> {
    pub(super) hosts: Vec<NodeId>,
    /// The merged clock at time 0, in nanoseconds since 1970.
    origin: i128,
    /// The difference between the merged clock and the boot-time clock of each process.
    offsets: BTreeMap<Process, i128>,
    /// By sender and checksum.
    sendings: BTreeMap<(NodeId, u32), Sending>,
    cursors: Vec<Cursor<'i>>,
    next: BinaryHeap<Reverse<(i128, usize)>>,
    now: i128,
    digester: Digester,
}

impl<'i> Timeline<'i> {
    pub(super) fn new(incident: &'i Incident) -> Self {
        let mut by_host: BTreeMap<NodeId, Vec<&Segment>> = BTreeMap::new();
        for segment in &incident.segments {
            by_host.entry(segment.checkpoint.origin.identity.node).or_default().push(segment);
        }
        let all = |segments: &Vec<&'i Segment>| -> Steps<'i> {
            let with = |segment: &'i Segment| steps(segment).map(move |(local, step)| (segment, local, step));
            Box::new(segments.clone().into_iter().flat_map(with))
        };
        let cursor = |segments| Cursor { steps: all(segments).peekable(), position: 0, waits: 0 };
        let mut timeline = Self {
            hosts: by_host.keys().copied().collect(),
            origin: 0,
            offsets: BTreeMap::new(),
            sendings: BTreeMap::new(),
            cursors: by_host.values().map(cursor).collect(),
            next: BinaryHeap::new(),
            now: 0,
            digester: Digester::default(),
        };
        let mut arrivals = Vec::new();
        by_host
            .values()
            .enumerate()
            .for_each(|(host, segments)| timeline.survey(host, all(segments), &mut arrivals));
        timeline.align_clocks(&arrivals);
        (0..timeline.hosts.len()).for_each(|host| timeline.queue(host));
        timeline.origin = timeline.next.peek().map_or(0, |Reverse((first, _))| *first);
        timeline.now = timeline.origin;
        timeline
    }

    /// The wall clock at time 0.
    pub(super) fn began(&self) -> WallMs {
        WallMs(u64::try_from(self.origin / NANOS_PER_MS).unwrap_or(0))
    }

    /// Notes what a host has sent, and when the messages arrived that never repeat.
    fn survey(&mut self, host: usize, steps: Steps<'i>, arrivals: &mut Vec<((NodeId, u32), Process, Time)>) {
        let (node, mut held) = (self.hosts[host], Vec::new());
        for (position, (segment, local, step)) in (0..).zip(steps) {
            let Origin { process, at, .. } = segment.checkpoint.origin;
            let process = (host, process);
            self.offsets
                .entry(process)
                .or_insert(i128::from(at.wall.0) * NANOS_PER_MS - i128::from(at.boot.0));
            let mut sent = std::mem::take(&mut held);
            match step {
                Step::Turn { inputs, ended, .. } => {
                    for message in messages(&inputs).filter(|message| is_unique(message)) {
                        arrivals.push((
                            (message.from, self.digester.of_message(node, message)),
                            process,
                            local,
                        ));
                    }
                    sent = ended.unwrap_or_default().effects;
                    if sent.first().is_some_and(|first| first.kind == EffectKind::Write) {
                        held = sent.extract_if(.., |effect| effect.kind != EffectKind::EarlySend).collect();
                    }
                }
                Step::Written => {}
                _ => sent.clear(),
            }
            sent.retain(|effect| {
                matches!(effect.kind, EffectKind::EarlySend | EffectKind::Send | EffectKind::Answer)
            });
            for effect in sent {
                self.sendings.entry((node, effect.checksum)).or_insert(Sending { process, position, local });
            }
        }
    }

    /// Corrects the offsets, so that the fastest messages between two processes take the same time both ways.
    fn align_clocks(&mut self, arrivals: &[((NodeId, u32), Process, Time)]) {
        let mut fastest: BTreeMap<(Process, Process), i128> = BTreeMap::new();
        for (message, to, arrived) in arrivals {
            let Some(sending) = self.sendings.get(message) else { continue };
            let took = i128::from(arrived.0) - i128::from(sending.local.0);
            fastest
                .entry((sending.process, *to))
                .and_modify(|least| *least = took.min(*least))
                .or_insert(took);
        }
        let mut left = self.offsets.clone();
        while let Some(first) = left.pop_first() {
            let mut known = VecDeque::from([first]);
            while let Some((process, offset)) = known.pop_front() {
                self.offsets.insert(process, offset);
                for ((_, other), there) in
                    fastest.range((process, (0, 0))..=(process, (usize::MAX, u64::MAX)))
                {
                    if let Some(back) =
                        fastest.get(&(*other, process)).filter(|_| left.remove(other).is_some())
                    {
                        known.push_back((*other, offset + (back - there) / 2));
                    }
                }
            }
        }
    }

    fn queue(&mut self, host: usize) {
        if let Some((segment, local, _)) = self.cursors[host].steps.peek() {
            let offset = self.offsets[&(host, segment.checkpoint.origin.process)];
            self.next.push(Reverse((offset + i128::from(local.0), host)));
        }
    }

    /// The time of the last sending that the host's next step has to wait for.
    fn awaited(&mut self, host: usize, at: i128) -> Option<i128> {
        let positions: Vec<_> = match self.cursors[host].steps.peek() {
            Some((_, _, Step::Turn { inputs, .. })) => {
                let sending = |message: &Message| {
                    let checksum = self.digester.of_message(self.hosts[host], message);
                    Some((*self.sendings.get(&(message.from, checksum))?, is_unique(message)))
                };
                messages(inputs).filter_map(sending).collect()
            }
            _ => return None,
        };
        let pending = |(Sending { process, position, local }, is_unique): (Sending, bool)| {
            let sent = self.offsets[&process] + i128::from(local.0);
            let is_pending = process.0 != host && self.cursors[process.0].position <= position;
            (is_pending && (is_unique || sent <= at + SLACK)).then_some(sent)
        };
        positions.into_iter().filter_map(pending).max()
    }
}

impl<'i> Iterator for Timeline<'i> {
    type Item = Merged<'i>;

    fn next(&mut self) -> Option<Merged<'i>> {
        loop {
            let Reverse((at, host)) = self.next.pop()?;
            let awaited = self.awaited(host, at);
            let cursor = &mut self.cursors[host];
            if let Some(sent) = awaited.filter(|_| cursor.waits < WAITS_MAX) {
                cursor.waits += 1;
                let process = cursor.steps.peek()?.0.checkpoint.origin.process;
                *self.offsets.get_mut(&(host, process))? += (sent - at).max(0) + 1;
                self.queue(host);
                continue;
            }
            let (segment, local, step) = cursor.steps.next()?;
            (cursor.position, cursor.waits) = (cursor.position + 1, 0);
            self.queue(host);
            self.now = self.now.max(at);
            let at = Time(u64::try_from(self.now - self.origin).unwrap_or(u64::MAX));
            return Some(Merged { at, host, segment, local, step });
        }
    }
}

fn messages(inputs: &[Input]) -> impl Iterator<Item = &Message> {
    inputs
        .iter()
        .filter_map(|input| if let Input::Deliver(message, _) = input { Some(&**message) } else { None })
}

/// Whether a node never sends this message again.
fn is_unique(message: &Message) -> bool {
    matches!(
        message.body,
        Body::Heartbeat(_) | Body::HeartbeatAck(_) | Body::Forward { .. } | Body::Forwarded { .. }
    )
}
