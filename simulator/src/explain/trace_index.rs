//! The trace with lookups: the host of each node, the content of each write, and the leaders at each time.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::trace::{Entry, Kind};

/// A trace with lookups. A "place" is the index of an entry.
#[derive(Debug)]
pub(super) struct TraceIndex<'r> {
    pub(super) entries: &'r [Entry],
    /// The place, host and node of each `home` entry.
    homes: Vec<(usize, u16, u64)>,
    /// The names of VMs, by ID.
    names: BTreeMap<u64, String>,
    writes: BTreeMap<u64, Write>,
}

/// A write to a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Write {
    /// Where it began.
    pub(super) began: usize,
    pub(super) host: u16,
    /// Term and vote.
    pub(super) vote: Option<(u64, u64)>,
    /// The first and the last log entry.
    pub(super) entries: Option<(u64, u64)>,
    pub(super) snapshot: Option<u64>,
    /// Where the disk confirmed it.
    pub(super) durable: Option<usize>,
}

/// A process that ended and started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Restart {
    /// Where it ended.
    pub(super) ended: usize,
    /// The `found` entry of the new process.
    pub(super) found: usize,
}

pub(super) fn num(entry: &Entry, label: &str) -> u64 {
    entry.get(label).unwrap_or(0)
}

impl<'r> TraceIndex<'r> {
    pub(super) fn of(entries: &'r [Entry]) -> Self {
        let mut trace = Self { entries, homes: Vec::new(), names: BTreeMap::new(), writes: BTreeMap::new() };
        for (place, entry) in entries.iter().enumerate() {
            trace.index(place, entry);
        }
        trace
    }

    fn index(&mut self, place: usize, entry: &Entry) {
        let write = num(entry, "write");
        match entry.kind {
            Kind::Home => self.homes.push((place, entry.host, num(entry, "node"))),
            Kind::Decided if !entry.is("what", "report") => {
                if let (vm @ 1.., Some(name)) = (num(entry, "vm"), entry.text("name")) {
                    self.names.insert(vm, name);
                }
            }
            Kind::WriteBegan => {
                let began = Write { began: place, host: entry.host, ..Write::default() };
                self.writes.insert(write, began);
            }
            Kind::WriteState | Kind::WriteEntries | Kind::WriteSnapshot | Kind::WriteDurable => {
                let Some(write) = self.writes.get_mut(&write) else { return };
                match entry.kind {
                    Kind::WriteState => write.vote = Some((num(entry, "term"), num(entry, "vote"))),
                    Kind::WriteEntries => write.entries = Some((num(entry, "first"), num(entry, "last"))),
                    Kind::WriteSnapshot => write.snapshot = Some(num(entry, "index")),
                    _ => write.durable = Some(place),
                }
            }
            _ => {}
        }
    }

    pub(super) fn at(&self, place: usize) -> u64 {
        self.entries[place].at
    }

    /// The number in a field of an entry. 0 if its kind has no such field.
    pub(super) fn num(&self, place: usize, label: &str) -> u64 {
        num(&self.entries[place], label)
    }

    /// The end of the entries up to the time `at`.
    pub(super) fn end_of(&self, at: u64) -> usize {
        self.entries.partition_point(|entry| entry.at <= at)
    }

    /// The places in `range` whose entries match.
    pub(super) fn all<'s>(
        &'s self,
        range: Range<usize>,
        fits: impl Fn(&Entry) -> bool + 's,
    ) -> impl DoubleEndedIterator<Item = usize> + 's {
        let range = range.start.min(self.entries.len())..range.end.min(self.entries.len());
        range.filter(move |place| fits(&self.entries[*place]))
    }

    pub(super) fn first(&self, range: Range<usize>, fits: impl Fn(&Entry) -> bool) -> Option<usize> {
        self.all(range, fits).next()
    }

    pub(super) fn last(&self, range: Range<usize>, fits: impl Fn(&Entry) -> bool) -> Option<usize> {
        self.all(range, fits).next_back()
    }

    // Nodes, hosts and VMs.

    /// The host of a node, also a former one.
    pub(super) fn host_of(&self, node: u64) -> Option<u16> {
        self.homes.iter().find(|(_, _, id)| *id == node).map(|(_, host, _)| *host)
    }

    /// The host of a node, and the places in `range` at which it had that node and no other.
    pub(super) fn stay_of(&self, node: u64, range: Range<usize>) -> Option<(u16, Range<usize>)> {
        let mut homes = self.homes.iter();
        let (from, host, _) = *homes.find(|(_, _, id)| *id == node)?;
        let next = homes.find(|(_, at, id)| *at == host && *id != node);
        let until = next.map_or(range.end, |(place, _, _)| range.end.min(*place));
        Some((host, range.start.max(from)..until))
    }

    /// The node of a host at some place. 0 when there is none.
    pub(super) fn node_on(&self, host: u16, place: usize) -> u64 {
        let there = |(from, at, _): &&(usize, u16, u64)| *at == host && *from <= place;
        self.homes.iter().rev().find(there).map_or(0, |(_, _, node)| *node)
    }

    /// The node of an entry's host.
    pub(super) fn node_at(&self, place: usize) -> u64 {
        self.node_on(self.entries[place].host, place)
    }

    /// A VM in a sentence.
    pub(super) fn vm(&self, vm: u64) -> String {
        match self.names.get(&vm) {
            Some(name) => format!("VM {name}"),
            None => format!("VM with ID {vm}"),
        }
    }

    /// The content of the log entry in a `decided` entry, such as `start VM vm-3 on host 1 (epoch 2)`.
    pub(super) fn content(&self, place: usize) -> String {
        let entry = &self.entries[place];
        let what = entry.text("what").unwrap_or_default();
        match (num(entry, "vm"), num(entry, "node"), num(entry, "epoch")) {
            (0, 0, _) => what,
            (0, host, _) => match &*what {
                "mark-host-lost" => format!("mark host {host} lost"),
                "mark-host-available" => format!("mark host {host} available again"),
                "remove-host" => format!("request to remove host {host}"),
                "add-host" => format!("add host {host}"),
                "drop-host" => format!("remove host {host}"),
                _ => format!("{what} host {host}"),
            },
            (vm, 0, _) => format!("{what} {}", self.vm(vm)),
            (vm, host, 0) => format!("{what} {} on host {host}", self.vm(vm)),
            (vm, host, epoch) => format!("{what} {} on host {host} (epoch {epoch})", self.vm(vm)),
        }
    }

    /// A `decided` entry in words: `entry 76: start VM vm-3 on host 1 (epoch 2)`.
    pub(super) fn decision(&self, place: usize) -> String {
        format!("entry {}: {}", self.num(place, "index"), self.content(place))
    }

    /// The newest VM with a name.
    pub(super) fn vm_named(&self, name: &str) -> Option<u64> {
        self.names.iter().rev().find(|(_, other)| *other == name).map(|(vm, _)| *vm)
    }

    // Disks and processes.

    pub(super) fn write(&self, number: u64) -> Option<&Write> {
        self.writes.get(&number)
    }

    /// The writes of a host that began in `range`.
    pub(super) fn writes_on(
        &self,
        host: u16,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &Write> {
        self.writes.values().filter(move |write| write.host == host && range.contains(&write.began))
    }

    /// The first write with a log entry.
    pub(super) fn written(&self, index: u64, end: usize) -> Option<&Write> {
        let holds =
            |write: &&Write| write.entries.is_some_and(|(first, last)| (first..=last).contains(&index));
        self.writes.values().filter(holds).find(|write| write.began < end)
    }

    /// The restarts of a host's process. The old process ended in `range`, and the new one may start later.
    pub(super) fn restarts(&self, host: u16, range: Range<usize>) -> Vec<Restart> {
        let here = move |entry: &Entry, kind| entry.host == host && entry.kind == kind;
        let mut restarts: Vec<Restart> = Vec::new();
        for ended in self.all(range, move |entry| here(entry, Kind::Ended)) {
            let Some(found) = self.first(ended..self.entries.len(), |entry| here(entry, Kind::Found)) else {
                break;
            };
            if restarts.last().is_none_or(|last| last.found != found) {
                restarts.push(Restart { ended, found });
            }
        }
        restarts
    }

    /// Where the message of a `delivered` or `granted` entry was sent.
    pub(super) fn sent(&self, place: usize) -> Option<usize> {
        let message = self.num(place, "message");
        self.last(0..place, |entry| entry.kind == Kind::Sent && num(entry, "message") == message)
    }

    /// The write that a message should have waited for, if it did not. Only a leader may send append messages
    /// before the write of the same turn is durable.
    pub(super) fn left_before(&self, sent: usize) -> Option<&Write> {
        let entry = &self.entries[sent];
        let here = move |other: &Entry, kind| other.host == entry.host && other.kind == kind;
        let turned = self.first(sent..self.entries.len(), |other| here(other, Kind::Turned))?;
        if entry.is("what", "append") || self.num(turned, "writes") == 0 {
            return None;
        }
        let began = self.first(turned..self.entries.len(), |other| here(other, Kind::WriteBegan))?;
        self.write(self.num(began, "write"))
    }

    // Requests.

    /// The error in the answer to a client's request, if any.
    pub(super) fn refusal(&self, request: u64) -> Option<String> {
        let all = 0..self.entries.len();
        let began = |entry: &Entry| entry.kind == Kind::OperationBegan && num(entry, "request") == request;
        let began = self.first(all.clone(), began).filter(|_| request > 0)?;
        let operation = self.num(began, "operation");
        let ended = self.first(began..all.end, |entry| {
            entry.kind == Kind::OperationEnded && num(entry, "operation") == operation
        })?;
        let entry = &self.entries[ended];
        entry.text("answer").filter(|_| entry.is("outcome", "error"))
    }

    /// Where an answer was made: by the leader, if the request was forwarded.
    pub(super) fn source_of(&self, answered: usize) -> usize {
        let entry = &self.entries[answered];
        let delivered = self.last(0..answered, |other| {
            let is_answer = other.kind == Kind::Delivered && other.is("what", "forwarded");
            other.host == entry.host && is_answer && num(other, "count") == num(entry, "revision")
        });
        delivered.and_then(|delivered| self.sent(delivered)).unwrap_or(answered)
    }

    // Leaders and leases.

    /// The nodes that considered themselves leaders, with their terms, and where each was elected.
    pub(super) fn leaders_at(&self, place: usize) -> Vec<(u64, u64, usize)> {
        let mut leaders: BTreeMap<u16, (u64, usize)> = BTreeMap::new();
        for (at, entry) in self.entries[..place].iter().enumerate() {
            match entry.kind {
                Kind::Leads => {
                    leaders.insert(entry.host, (num(entry, "term"), at));
                }
                Kind::LeadsNoMore | Kind::Ended => {
                    leaders.remove(&entry.host);
                }
                _ => {}
            }
        }
        let named = |(host, (term, since)): (u16, (u64, usize))| (self.node_on(host, place), term, since);
        leaders.into_iter().map(named).collect()
    }

    /// The leader with the highest term, with this term, and where it was elected.
    pub(super) fn newest_leader(&self, place: usize) -> Option<(u64, u64, usize)> {
        self.leaders_at(place).into_iter().max_by_key(|(_, term, _)| *term)
    }

    /// The end of a host's lease, and the `lease` entry that has it.
    pub(super) fn lease_of(&self, host: u16, place: usize) -> Option<(u64, usize)> {
        let told = self.last(0..place, |entry| {
            entry.host == host && matches!(entry.kind, Kind::Lease | Kind::Ended | Kind::Rebooted)
        })?;
        let until = self.num(told, "until_ns");
        (self.entries[told].kind == Kind::Lease && until > 0).then_some((until, told))
    }

    /// The message that granted the lease at `lease`. A leader grants its own lease without a message.
    pub(super) fn grant_of(&self, host: u16, lease: usize) -> Option<usize> {
        let until = self.num(lease, "until_local_ns");
        self.last(0..lease, |entry| {
            entry.host == host && entry.kind == Kind::Granted && num(entry, "until_local_ns") >= until
        })
    }
}
