//! The outcomes of many runs, joined.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Outcome;
use crate::explain::history::names;
use crate::trace::wording::list;

/// The most hosts that a line names.
const HOSTS_MAX: usize = 4;

/// The result of a question. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Prediction {
    pub runs: u64,
    /// The runs that end without a leader.
    pub leaderless_runs: u64,
    /// The lowest feature level with which a run ends.
    pub level: Option<u32>,
    /// The VMs to which something happens in any run, by name. All others run on.
    pub vms: BTreeMap<String, VmPrediction>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VmPrediction {
    /// Its present host. None if it does not run.
    pub from: Option<u64>,
    /// The number of runs in which it runs again in the end, by its host then.
    pub hosts: BTreeMap<u64, u64>,
    /// The shortest and the longest time for which it does not execute in those runs.
    pub down_ms: Option<[u64; 2]>,
    /// The number of runs in which it does not get to a host, by the reason.
    pub problems: BTreeMap<String, u64>,
}

impl Prediction {
    pub fn add(&mut self, outcome: Outcome) {
        self.runs += 1;
        self.leaderless_runs += u64::from(outcome.level.is_none());
        self.level = self.level.into_iter().chain(outcome.level.map(|level| level.0)).min();
        for (name, outcome) in outcome.vms {
            let vm = self.vms.entry(name).or_default();
            vm.from = outcome.from.map(|host| host.0);
            match outcome.end {
                Ok((host, down)) => {
                    *vm.hosts.entry(host.0).or_default() += 1;
                    vm.widen([down.as_millis(); 2]);
                }
                Err(problem) => *vm.problems.entry(problem).or_default() += 1,
            }
        }
    }

    /// The names of VMs, and what happens to them. VMs with the same fate share a line, and the worst come first.
    #[must_use]
    pub fn lines(&self) -> Vec<(String, String)> {
        let mut groups: BTreeMap<_, (Vec<String>, VmPrediction)> = BTreeMap::new();
        for (name, vm) in &self.vms {
            // Times of another order of magnitude get their own line.
            let size = vm.down_ms.map(|[_, longest]| (longest / 1_000).checked_ilog2());
            let hosts: Vec<_> = vm.hosts.keys().collect();
            let fate = (vm.problems.is_empty(), &vm.problems, vm.from.is_some(), hosts, vm.runs(), size);
            let (members, joined) = groups.entry(fate).or_insert_with(|| (Vec::new(), vm.clone()));
            members.push(name.clone());
            vm.down_ms.into_iter().for_each(|range| joined.widen(range));
        }
        groups.into_values().map(|(members, joined)| (names(&members), joined.in_words(self.runs))).collect()
    }
}

impl VmPrediction {
    fn widen(&mut self, [low, high]: [u64; 2]) {
        self.down_ms = Some(
            self.down_ms.map_or([low, high], |[shortest, longest]| [shortest.min(low), longest.max(high)]),
        );
    }

    fn runs(&self) -> u64 {
        self.hosts.values().sum()
    }

    fn in_words(&self, runs: u64) -> String {
        let share = |(text, count): (String, u64)| {
            if count < runs { format!("{text} ({count} of {runs} runs)") } else { text }
        };
        let comes_back = self.down_ms.map(|range| {
            let (time, hosts) = (seconds(range), self.hosts_in_words());
            let text = match self.from {
                None => format!("runs after {time}, on {hosts}"),
                Some(_) => format!("down {time}, then on {hosts}"),
            };
            (text, self.runs())
        });
        let problems = self.problems.iter().map(|(problem, count)| (problem.clone(), *count));
        comes_back.into_iter().chain(problems).map(share).collect::<Vec<_>>().join("; or ")
    }

    fn hosts_in_words(&self) -> String {
        match self.hosts.len() {
            count if count > HOSTS_MAX => format!("one of {count} hosts"),
            _ => format!("host {}", list(self.hosts.keys().map(u64::to_string)).replace(" and ", " or ")),
        }
    }
}

/// A range of milliseconds, rounded outwards to tenths of a second.
fn seconds([low, high]: [u64; 2]) -> String {
    let show = |tenths: u64| format!("{}.{}", tenths / 10, tenths % 10);
    match (low / 100, high.div_ceil(100).max(1)) {
        (0, high) => format!("at most {} s", show(high)),
        (low, high) if low == high => format!("{} s", show(low)),
        (low, high) => format!("{} to {} s", show(low), show(high)),
    }
}
