//! The faults that explain the records: processes that were down or stood still, links without messages, and
//! full disks.
//!
//! These are guesses. A record shows that a message did not arrive, but not why.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::NodeId;
use blixard_node::time::{Duration, Time};

use crate::scenario::{CrashPoint, Fault, FaultKind, Spread, When};

/// A shorter silence is no outage. A node that runs has several turns and messages in this time.
const SILENCE_MIN: Duration = Duration::from_millis(1_200);
/// After this time without another message, a sender has stopped trying.
const RETRY_MAX: Duration = Duration::from_secs(4);

/// A fault of one host, or of the link between two.
#[derive(Clone, Copy, Debug)]
struct Outage {
    kind: FaultKind,
    host: NodeId,
    other: NodeId,
    from: Time,
    /// None while it lasts.
    until: Option<Time>,
}

/// Messages in a row that have neither arrived nor been answered.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    first: Time,
    last: Time,
}

#[derive(Debug, Default)]
pub(super) struct Outages {
    of_hosts: Vec<Outage>,
    of_links: Vec<Outage>,
    /// By the pair of hosts, the lower ID first.
    unanswered: BTreeMap<(NodeId, NodeId), Unanswered>,
}

impl Outages {
    pub(super) fn begin(&mut self, kind: FaultKind, host: NodeId, at: Time) {
        self.of_hosts.push(Outage { kind, host, other: host, from: at, until: None });
    }

    /// Ends the newest outage of a host that is of one of these kinds. `correct` is its kind, if it was another.
    pub(super) fn end(&mut self, kinds: &[FaultKind], host: NodeId, at: Time, correct: Option<FaultKind>) {
        let is_meant = |outage: &&mut Outage| {
            outage.host == host && outage.until.is_none() && kinds.contains(&outage.kind)
        };
        if let Some(outage) = self.of_hosts.iter_mut().rev().find(is_meant) {
            (outage.until, outage.kind) = (Some(at), correct.unwrap_or(outage.kind));
        }
    }

    /// A host was not down after all: its record only has a gap.
    pub(super) fn cancel(&mut self, host: NodeId) {
        self.of_hosts
            .retain(|outage| (outage.kind, outage.host, outage.until) != (FaultKind::Crash, host, None));
    }

    /// A process has done nothing between two times.
    pub(super) fn stood_still(&mut self, kind: FaultKind, host: NodeId, from: Time, until: Time) {
        if until.since(from) >= SILENCE_MIN {
            self.of_hosts.push(Outage { kind, host, other: host, from, until: Some(until) });
        }
    }

    pub(super) fn sent(&mut self, from: NodeId, to: NodeId, at: Time) {
        let pair = (from.min(to), from.max(to));
        if self.unanswered.get(&pair).is_some_and(|row| at.since(row.last) > RETRY_MAX) {
            self.arrived(from, to, at);
        }
        self.unanswered.entry(pair).or_insert(Unanswered { first: at, last: at }).last = at;
    }

    pub(super) fn arrived(&mut self, from: NodeId, to: NodeId, at: Time) {
        let (host, other) = (from.min(to), from.max(to));
        if let Some(row) =
            self.unanswered.remove(&(host, other)).filter(|row| row.last.since(row.first) >= SILENCE_MIN)
        {
            let until = Some(if at.since(row.last) > RETRY_MAX { row.last } else { at });
            self.of_links.push(Outage { kind: FaultKind::Partition, host, other, from: row.first, until });
        }
    }

    /// The faults in the order of time. The records end at `end`, and only `recorded` hosts have one.
    /// An export ends all records at the same time. Folders were copied one after the other.
    pub(super) fn finish(mut self, end: Time, is_export: bool, recorded: &[NodeId]) -> Vec<Fault> {
        while let Some((host, other)) = self.unanswered.keys().next().copied() {
            self.arrived(host, other, end);
        }
        let slack = if is_export { SILENCE_MIN } else { RETRY_MAX };
        self.of_hosts.retain(|outage| {
            outage.until.is_some()
                || end.since(outage.from) >= slack
                || outage.kind == FaultKind::GreedyGuests
        });
        let mut links = self.unexplained_links(end);
        links.sort_by_key(|link| link.from);
        let mut faults: Vec<_> =
            self.of_hosts.iter().map(|outage| fault(outage, &[outage.host], end)).collect();
        let mut rest = &links[..];
        while let Some(first) = rest.first() {
            let (mut count, mut until) = (0, first.until);
            while let Some(link) = rest.get(count).filter(|link| Some(link.from) <= until) {
                (count, until) = (count + 1, until.max(link.until));
            }
            let side = smaller_side(&rest[..count]);
            let is_gone = until == Some(end) && matches!(side[..], [host] if !recorded.contains(&host));
            let kind = if is_gone { FaultKind::HostDead } else { FaultKind::Partition };
            faults.push(fault(&Outage { kind, until, ..*first }, &side, end));
            rest = &rest[count..];
        }
        faults.sort_by_key(|fault| fault.at);
        faults
    }

    /// The silent links whose hosts both ran for most of the time.
    fn unexplained_links(&self, end: Time) -> Vec<Outage> {
        let is_explained = |link: &Outage| {
            let until = link.until.unwrap_or(end);
            let down = self.of_hosts.iter().filter(|outage| [link.host, link.other].contains(&outage.host));
            let down = down.filter(|outage| outage.kind != FaultKind::GreedyGuests);
            let overlap =
                |outage: &Outage| outage.until.unwrap_or(end).min(until).since(outage.from.max(link.from)).0;
            // A connection takes a moment after a restart.
            down.map(overlap)
                .max()
                .is_some_and(|down| down > 0 && down + 2 * SILENCE_MIN.0 >= until.since(link.from).0)
        };
        self.of_links.iter().copied().filter(|link| !is_explained(link)).collect()
    }
}

/// Splits the hosts of silent links into two sides, and returns the one with fewer hosts.
fn smaller_side(links: &[Outage]) -> Vec<NodeId> {
    let mut sides: [BTreeSet<NodeId>; 2] = Default::default();
    let degree = |host: NodeId| links.iter().filter(|link| link.host == host || link.other == host).count();
    let ends = || links.iter().flat_map(|link| [(link.host, link.other), (link.other, link.host)]);
    let mut next: Vec<_> =
        ends().map(|(host, _)| (host, 0)).max_by_key(|(host, _)| degree(*host)).into_iter().collect();
    while let Some((host, side)) = next.pop() {
        if !sides[1 - side].contains(&host) && sides[side].insert(host) {
            next.extend(ends().filter(|(one, _)| *one == host).map(|(_, other)| (other, 1 - side)));
        }
    }
    sides.into_iter().min_by_key(BTreeSet::len).unwrap_or_default().into_iter().collect()
}

fn fault(outage: &Outage, hosts: &[NodeId], end: Time) -> Fault {
    let in_millis = |span: Duration| Duration::from_millis(span.as_millis());
    let lasts = in_millis(outage.until.unwrap_or(end).since(outage.from));
    let fault = Fault {
        lasts: Spread::fixed(lasts),
        node: hosts.first().map(|host| host.0),
        hosts: hosts.iter().map(|host| host.0).collect(),
        point: CrashPoint::Now,
        ..Fault::new(outage.kind, When::At(in_millis(Duration(outage.from.0))))
    };
    fault.normalized()
}
