//! Groups of VMs: those with the same labels. The scheduler can spread them, or keep them apart.

use std::collections::{BTreeMap, BTreeSet};

use super::scheduler::Reservations;
use super::{Host, State, Vm};
use crate::ids::NodeId;
use crate::level::Level;
use crate::spec::{Labels, Scheduling, VmSpec};

/// The number of VMs of each group on each host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Groups(BTreeMap<Labels, BTreeMap<NodeId, u64>>);

impl Groups {
    pub(super) fn add(&mut self, spec: &VmSpec, node: NodeId) {
        let labels = &spec.scheduling.labels;
        if !labels.is_empty() {
            *self.0.entry(labels.clone()).or_default().entry(node).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, spec: &VmSpec, node: NodeId) {
        let Some(hosts) = self.0.get_mut(&spec.scheduling.labels) else { return };
        if let Some(count) = hosts.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                hosts.remove(&node);
            }
        }
        if hosts.is_empty() {
            self.0.remove(&spec.scheduling.labels);
        }
    }
}

/// Where the other VMs of a group are, as far as the wishes of one of them need it.
#[derive(Debug, Default)]
pub(super) struct Neighbours<'a> {
    /// The number of VMs for each value of the label `spread`.
    spread: BTreeMap<Value<'a>, u64>,
    /// The taken values of the label `anti_affinity`.
    taken: BTreeSet<Value<'a>>,
}

impl Neighbours<'_> {
    /// The number of VMs of the group that share the host's value of the label `spread`. Hosts without the
    /// label come last.
    pub(super) fn near(&self, vm: &Vm, node: NodeId, host: &Host) -> u64 {
        let value = value_of(&vm.spec.scheduling.spread, node, host);
        value.map_or(u64::MAX, |value| self.spread.get(&value).copied().unwrap_or(0))
    }

    /// Whether the host's value of the label `anti_affinity` is taken.
    pub(super) fn is_taken(&self, value: &Value<'_>) -> bool {
        self.taken.contains(value)
    }
}

impl State {
    pub(super) fn neighbours(&self, vm: &Vm, reserved: &Reservations) -> Neighbours<'_> {
        let Scheduling { labels, spread, anti_affinity, .. } = &vm.spec.scheduling;
        let mut neighbours = Neighbours::default();
        if spread.is_empty() && anti_affinity.is_empty() {
            return neighbours;
        }
        let own = vm.assigned.map(|(node, _)| node);
        let others = self.groups.0.get(labels).into_iter().flatten();
        let others = others.map(|(node, count)| (*node, count - u64::from(own == Some(*node))));
        let moving = self
            .moving
            .iter()
            .filter(|_| self.level >= Level::MOVING_NEIGHBOURS)
            .filter_map(|name| self.vm(name));
        let moving = moving.filter(|other| other.id != vm.id && other.spec.scheduling.labels == *labels);
        let others = others.chain(moving.filter_map(|other| Some((other.receiver?.0, 1))));
        for (node, count) in others.chain(reserved.of_group(labels)).filter(|(_, count)| *count > 0) {
            let Some(host) = self.hosts.get(&node) else { continue };
            if let Some(value) = value_of(spread, node, host) {
                *neighbours.spread.entry(value).or_default() += count;
            }
            neighbours.taken.extend(value_of(anti_affinity, node, host));
        }
        neighbours
    }
}

/// A host's value of a label, or its ID for [`Scheduling::HOST`].
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value<'a> {
    Host(NodeId),
    Label(&'a str),
}

pub(super) fn value_of<'a>(label: &str, node: NodeId, host: &'a Host) -> Option<Value<'a>> {
    match label {
        "" => None,
        Scheduling::HOST => Some(Value::Host(node)),
        label => host.spec.labels.get(label).map(|value| Value::Label(value)),
    }
}
