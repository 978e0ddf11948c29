//! The features of a run: what happened in it, and in which order.

use std::collections::BTreeMap;
use std::hash::Hash;

use blixard_node::state::hash::hash_of;
use serde::{Deserialize, Serialize};

use crate::engine::report::Report;
use crate::trace::{Entry, Kind, Shape, Sink};

/// The hash of something that happened. Two things may share one, as in other guided fuzzers.
pub(super) type Feature = u16;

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
    /// The last step of each VM on each host.
    vms: BTreeMap<(u16, u64), u64>,
    /// The cost of applied entries and disk writes.
    work: u64,
}

impl Sink for Collector {
    fn entry(&mut self, entry: &Entry) {
        use Kind as K;
        let number = |label| entry.get(label).unwrap_or(0);
        match entry.kind {
            K::Applied => self.work += 2,
            K::WriteBegan => self.work += number("operations") + number("bytes") / 512,
            K::Ended | K::Role | K::Restored | K::Members | K::Told | K::Subject => {
                let last = self.hosts.insert(entry.host, step(entry));
                self.add(&(last, step(entry)), 1);
            }
            K::Ordered | K::Hypervisor | K::RunStarted | K::RunFrozen | K::RunThawed if number("vm") > 0 => {
                let last = self.vms.insert((entry.host, number("vm")), step(entry));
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
