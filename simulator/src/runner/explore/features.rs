//! The features of a run: what happened in it, in which order, and at which size.

use std::collections::BTreeMap;
use std::hash::Hash;

use blixard_node::state::hash::hash_of;
use blixard_node::time::Duration;
use serde::{Deserialize, Serialize};

use crate::engine::report::Report;
use crate::trace::{Entry, Kind, Shape, Sink};

/// The hash of something that happened. Two things may share one, as in other guided fuzzers.
pub(super) type Feature = u16;

/// Two steps of a VM are another feature if this much time lies between them. Timeouts have passed then.
const WAITS: [Duration; 2] = [Duration::from_secs(14), Duration::from_secs(58)];

/// The cost of a run without any event, in events.
const START_COST: u64 = 4_000;

/// The features of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Features {
    /// How often each feature occurred.
    pub(super) counts: Vec<(Feature, u16)>,
    /// An estimate of the run's CPU time, in events. It is the same on every machine.
    pub(super) cost: u64,
}

/// Collects features from a trace.
#[derive(Debug, Default)]
pub(super) struct Collector {
    counts: BTreeMap<Feature, u16>,
    /// The last step of each host.
    hosts: BTreeMap<u16, u64>,
    /// The last step of each VM on each host, with its time.
    vms: BTreeMap<(u16, u64), (u64, u64)>,
    /// The cost of applied entries and disk writes.
    work: u64,
}

impl Sink for Collector {
    fn entry(&mut self, entry: &Entry) {
        use Kind as K;
        let number = |label| entry.get(label).unwrap_or(0);
        match entry.kind {
            K::Applied => self.work += 2,
            K::WriteBegan => {
                self.work += number("operations") + number("bytes") / 512;
                self.add_size("bytes", number("bytes") >> 14);
            }
            K::Turned => self.add_size("inputs", number("inputs") >> 4),
            K::Ended | K::Role | K::Restored | K::Members | K::Told | K::Subject => {
                let last = self.hosts.insert(entry.host, step(entry));
                self.add(&(last, step(entry)), 1);
            }
            K::Decided | K::Ordered | K::Hypervisor | K::RunStarted | K::RunFrozen | K::RunThawed
                if number("vm") > 0 =>
            {
                let host = if entry.kind == K::Decided { 0 } else { entry.host };
                let last = self.vms.insert((host, number("vm")), (step(entry), entry.at));
                let last =
                    last.map(|(step, at)| (step, WAITS.partition_point(|wait| wait.0 <= entry.at - at)));
                self.add(&(last, step(entry)), 1);
            }
            K::Decided | K::OperationEnded | K::Operator | K::Executes | K::UsesVolumes => {
                self.add(&step(entry), 1);
            }
            _ => {}
        }
    }
}

impl Collector {
    fn add(&mut self, what: &impl Hash, times: u16) {
        let count = self.counts.entry(hash_of(what) as Feature).or_default();
        *count = count.saturating_add(times);
    }

    /// Adds the order of magnitude of a size, unless it is 0.
    fn add_size(&mut self, what: &str, size: u64) {
        if let Some(magnitude) = size.checked_ilog2() {
            self.add(&(what, magnitude / 2), 1);
        }
    }

    pub(super) fn finish(mut self, report: &Report) -> Features {
        let counts = &report.counts;
        counts.probes.iter().for_each(|probe| self.add(&probe.name(), counts.probes.count(probe)));
        counts.reached.iter().for_each(|item| self.add(item, 1));
        counts.triggered.iter().for_each(|(trigger, times)| self.add(&("trigger", trigger), *times as u16));
        Features { counts: self.counts.into_iter().collect(), cost: START_COST + counts.events + self.work }
    }
}

/// The kind of an event with its words, and without its numbers.
fn step(entry: &Entry) -> u64 {
    let words = entry.kind.fields().iter().filter(|field| matches!(field.shape, Shape::Word(_)));
    words.fold(entry.kind as u64, |step, field| step << 8 | entry.get(field.label).unwrap_or(0))
}
