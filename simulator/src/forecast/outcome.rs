//! The end of a run, and its result for each VM.

use std::collections::BTreeMap;

use blixard_node::ids::{NodeId, VmId};
use blixard_node::level::Level;
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::scheduler::Reservations;
use blixard_node::state::{State, Vm};
use blixard_node::time::Duration;

use super::world::World;
use crate::engine::Simulation;
use crate::trace::wording::hosts;

/// The cluster has settled when no VM has started or stopped for this time.
const QUIET: Duration = Duration::from_secs(2);
/// The time for two elections.
const ELECTIONS: Duration = Duration::from_secs(3);
/// The most VMs for which a run finds out what each host lacks. That takes as long as there are hosts.
const EXPLAINED_MAX: usize = 500;
/// The most reasons in a sentence about hosts that cannot take a VM.
const LACKS_MAX: usize = 3;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The feature level in the end. None if the cluster has no leader then.
    pub level: Option<Level>,
    /// The VMs to which something has happened, by name.
    pub vms: BTreeMap<String, VmOutcome>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmOutcome {
    /// Its host at the beginning, if it ran.
    pub from: Option<NodeId>,
    /// Its host in the end and the time for which it has not executed, or else why it does not get there.
    pub end: Result<(NodeId, Duration), String>,
}

/// The executions of a VM since the first fault.
#[derive(Clone, Copy, Default)]
struct Sum {
    executed: u64,
    first: Option<NodeId>,
    last: Option<NodeId>,
}

impl Simulation<'_, World<'_>> {
    /// Runs until nothing happens any more, at most until `limit`, and notes the outcome.
    pub(super) fn settle(&mut self, limit: u64) {
        let lost_after = self.system.model.state.settings.lost_after();
        self.system.busy_until =
            self.system.busy_until.max(self.now.get() + (lost_after + ELECTIONS).0 - QUIET.0);
        while !self.has_failed() && self.now.get() < limit.min(self.system.busy_until + QUIET.0) {
            self.run_until(limit.min(self.system.busy_until + QUIET.0));
        }
        if !self.has_failed() {
            *self.system.outcome = Some(self.outcome());
        }
    }

    fn outcome(&mut self) -> Outcome {
        let (begin, end) = (self.scenario.run.warmup.0, self.now.get());
        let sums = self.sums(begin, end);
        let leader = self.leader().and_then(|leader| self.hosts[leader].process.as_ref()?.node().state());
        let (mut vms, mut explained) = (BTreeMap::new(), 0);
        for vm in self.system.model.state.vms.values().filter(|vm| counts(vm)) {
            let Sum { executed, first, last } = sums.get(&vm.id).copied().unwrap_or_default();
            let down = Duration((end - begin).saturating_sub(executed));
            let end = match (last, self.system.drains.stay.get(&vm.id)) {
                (Some(_), Some(reason)) => Err(reason.clone()),
                (Some(host), None) if down > Duration::ZERO || first != last => Ok((host, down)),
                (None, _) if first.is_some() => {
                    explained += 1;
                    Err(why_down(leader, vm, explained <= EXPLAINED_MAX))
                }
                _ => continue,
            };
            vms.insert(vm.name.to_string(), VmOutcome { from: first, end });
        }
        Outcome { level: leader.map(|state| state.level), vms }
    }

    fn sums(&mut self, begin: u64, end: u64) -> BTreeMap<VmId, Sum> {
        let mut sums: BTreeMap<VmId, Sum> = BTreeMap::new();
        for host in &mut self.hosts {
            host.own.vms.end_all(end);
            for execution in host.own.vms.executions.iter().filter(|execution| execution.until >= begin) {
                let sum = sums.entry(execution.vm).or_default();
                sum.executed += execution.until - execution.from.max(begin);
                sum.first = sum.first.or((execution.from <= begin).then_some(host.node));
                sum.last = sum.last.or((execution.until == end).then_some(host.node));
            }
        }
        sums
    }
}

/// Whether a VM should run, and nothing of its own keeps it from that.
fn counts(vm: &Vm) -> bool {
    vm.wanted == Wanted::Running
        && !vm.deleting
        && !vm.has_ended()
        && !matches!(vm.phase, Phase::Failed | Phase::Paused)
}

fn why_down(leader: Option<&State>, before: &Vm, in_detail: bool) -> String {
    let Some((state, vm)) = leader.and_then(|state| Some((state, state.vm(&before.name)?))) else {
        return "down until most voters reach each other again: there is no leader".into();
    };
    match (vm.assigned.map(|(node, _)| node), vm.home()) {
        (_, Some(home)) if state.hosts.get(&home).is_some_and(|host| host.lost) => {
            format!("down until host {} is back: its volume is there", home.0)
        }
        (Some(host), _) if !vm.may_move() => {
            format!("down until host {} is back: it does not fail over", host.0)
        }
        _ if !in_detail => "does not come back: no host can take it".into(),
        _ => match state.place(vm, &Reservations::new()) {
            Ok(_) => "is still on its way when the simulation ends".into(),
            Err(mut lacks) => {
                lacks.retain(|(node, _)| state.hosts.get(node).is_some_and(|host| !host.lost));
                format!("does not come back: {}", lacks_in_words(&lacks))
            }
        },
    }
}

/// The reasons of hosts that cannot take a VM, such as `hosts 1 and 2 have 3072 MiB free of 8192 wanted`.
pub(super) fn lacks_in_words(lacks: &[(NodeId, String)]) -> String {
    let mut by_reason: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    lacks.iter().for_each(|(node, reason)| by_reason.entry(reason).or_default().push(node.0));
    let mut groups: Vec<_> = by_reason.into_iter().collect();
    groups.sort_by_key(|(_, nodes)| nodes[0]);
    let sentence = |(reason, nodes): &(&str, Vec<u64>)| {
        let (first, rest) = reason.split_once(' ').unwrap_or((reason, ""));
        let reason = match (first, nodes.len()) {
            (word, 1) if rest.is_empty() => format!("is {word}"),
            (word, _) if rest.is_empty() => format!("are {word}"),
            ("has", 2..) => format!("have {rest}"),
            ("does", 2..) => format!("do {rest}"),
            ("shares" | "makes", 2..) => format!("{} {rest}", first.trim_end_matches('s')),
            _ => (*reason).to_owned(),
        };
        format!("{} {reason}", hosts(nodes.iter().copied()))
    };
    let more = if groups.len() > LACKS_MAX { "; …" } else { "" };
    let sentences: Vec<_> = groups.iter().take(LACKS_MAX).map(sentence).collect();
    if sentences.is_empty() { "there is no other host".into() } else { sentences.join("; ") + more }
}
