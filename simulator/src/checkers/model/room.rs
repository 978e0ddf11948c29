//! The hosts that can take a VM, and the best of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::spec::{Port, Resources};
use blixard_node::state::{State, Vm};

use super::{home, host_of, keepers, limits};

/// The VMs of each host.
#[derive(Clone, Debug)]
pub(in crate::checkers) struct Room<'a> {
    pub(super) state: &'a State,
    assigned: BTreeMap<NodeId, Vec<&'a Vm>>,
    /// The VMs that move while they run. They take room on two hosts.
    moving: Vec<(NodeId, &'a Vm)>,
    /// The room of VMs that stop is reserved.
    pub(super) reserves: bool,
    /// Other VMs of a group count for its anti-affinity. A host needs that label in any case.
    pub(super) keeps_apart: bool,
}

impl<'a> Room<'a> {
    pub(in crate::checkers) fn of(state: &'a State) -> Self {
        let mut room =
            Self { state, assigned: BTreeMap::new(), moving: Vec::new(), reserves: true, keeps_apart: true };
        for vm in state.vms.values() {
            host_of(vm).into_iter().for_each(|node| room.add(vm, node));
            room.moving.extend(vm.receiver.map(|(node, _)| (node, &**vm)));
        }
        room
    }

    pub(in crate::checkers) fn add(&mut self, vm: &'a Vm, node: NodeId) {
        self.assigned.entry(node).or_default().push(vm);
    }

    /// The room after some VMs have left a host.
    pub(in crate::checkers) fn without(&self, node: NodeId, leaves: impl Fn(&Vm) -> bool) -> Self {
        let mut room = self.clone();
        room.assigned.entry(node).or_default().retain(|vm| !leaves(vm));
        room
    }

    pub(in crate::checkers) fn on(&self, node: NodeId) -> &[&'a Vm] {
        self.assigned.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The VMs that take room on a host.
    fn taking(&self, node: NodeId) -> impl Iterator<Item = &'a Vm> {
        let arriving = self.moving.iter().filter(move |(to, _)| *to == node).map(|(_, vm)| *vm);
        self.on(node).iter().copied().chain(arriving)
    }

    pub(in crate::checkers) fn used(&self, node: NodeId) -> Resources {
        self.taking(node).fold(Resources::default(), |sum, vm| Resources {
            vcpus: sum.vcpus.saturating_add(vm.spec.resources.vcpus),
            memory_mib: sum.memory_mib.saturating_add(vm.spec.resources.memory_mib),
        })
    }

    /// The hosts on which the VM can start.
    pub(in crate::checkers) fn hosts_for(&self, vm: &Vm) -> impl Iterator<Item = NodeId> {
        self.state.hosts.keys().copied().filter(move |node| self.fits(vm, *node))
    }

    pub(in crate::checkers) fn fits(&self, vm: &Vm, node: NodeId) -> bool {
        self.fits_with_volumes(vm, node) && self.has_volumes(vm, node)
    }

    /// Whether a host can take a VM that brings its volumes along.
    pub(in crate::checkers) fn fits_with_volumes(&self, vm: &Vm, node: NodeId) -> bool {
        self.has_room(vm, node) && self.is_apart(vm, node)
    }

    /// Whether a host can take a VM, apart from its volumes and its anti-affinity.
    pub(super) fn has_room(&self, vm: &Vm, node: NodeId) -> bool {
        let Some(host) = self.state.hosts.get(&node) else { return false };
        let (spec, offers, used) = (&vm.spec, &host.spec, self.used(node));
        let has_label = |key: &str, value: &str| offers.labels.get(key).is_some_and(|has| has == value);
        !(host.lost || host.leaving || host.cordoned)
            && spec.resources.vcpus <= offers.capacity.vcpus.saturating_sub(used.vcpus)
            && spec.resources.memory_mib <= offers.capacity.memory_mib.saturating_sub(used.memory_mib)
            && has_label(&format!("hypervisor.{}", spec.hypervisor), "true")
            && spec.requires.iter().all(|(key, value)| has_label(key, value))
            && spec.ports.iter().all(|port| self.user_of(port, node).is_none())
            && !self.is_reserved(vm, node)
            && (self.state.level < Level::STATE_LIMITS
                || self.bytes(node) + limits::bytes_on_host(vm) <= self.state.settings.host_bytes_max)
            && !self.state.hosts.values().any(|host| host.awaited)
    }

    pub(in crate::checkers) fn bytes(&self, node: NodeId) -> u64 {
        self.taking(node).map(limits::bytes_on_host).sum()
    }

    pub(super) fn user_of(&self, port: &Port, node: NodeId) -> Option<&'a Vm> {
        let is_same = |other: &Port| (other.host, other.protocol) == (port.host, port.protocol);
        self.taking(node).find(|vm| vm.spec.ports.iter().any(is_same))
    }

    /// Whether a VM stops on a host, and does not move to another one.
    pub(in crate::checkers) fn is_made_on(&self, node: NodeId) -> bool {
        self.on(node).iter().any(|vm| vm.moves_to == Some(node))
    }

    /// The room of a VM that stops is reserved for VMs with a higher priority.
    pub(super) fn is_reserved(&self, vm: &Vm, node: NodeId) -> bool {
        let reserves = |other: &&Vm| {
            (other.moves_to, host_of(other)) == (Some(node), Some(node))
                && other.spec.scheduling.priority >= vm.spec.scheduling.priority
        };
        self.reserves && self.on(node).iter().any(reserves)
    }

    pub(super) fn is_apart(&self, vm: &Vm, node: NodeId) -> bool {
        let label = &vm.spec.scheduling.anti_affinity;
        label.is_empty()
            || self.neighbours(vm, node, label).is_some_and(|count| count == 0 || !self.keeps_apart)
    }

    /// Whether the VM finds its volumes on the host, or has none for certain.
    pub(super) fn has_volumes(&self, vm: &Vm, node: NodeId) -> bool {
        match home(vm) {
            Some(home) => home == node,
            None if self.state.level < Level::VOLUMES => true,
            None if self.silent_host(vm).is_some() => false,
            None => keepers(self.state, vm).iter().all(|keeper| *keeper == node),
        }
    }

    /// An earlier host of the VM that has yet to report its volumes. A lost one counts only if the VM would
    /// otherwise start with volumes that it did not use last.
    pub(in crate::checkers) fn silent_host(&self, vm: &Vm) -> Option<NodeId> {
        let keepers = keepers(self.state, vm);
        let has_old = keepers.len() == 1 && keepers.first() != vm.last_host.as_ref();
        let lost_counts = has_old && self.state.level >= Level::UNREPORTED_VOLUMES;
        vm.hosts.iter().copied().find(|node| {
            let host = self.state.hosts.get(node);
            host.is_some_and(|host| {
                host.volumes.is_none() && (lost_counts || !host.lost && host.incarnation.0 != 0)
            })
        })
    }

    /// The number of other VMs of the group on hosts with the same value of `label`. None if the host does not
    /// have the label.
    fn neighbours(&self, vm: &Vm, node: NodeId, label: &str) -> Option<usize> {
        let value = |node: NodeId| match label {
            "host" => Some((Some(node), "")),
            _ => Some((None, self.state.hosts.get(&node)?.spec.labels.get(label)?.as_str())),
        };
        let own = value(node)?;
        let near = self.assigned.iter().filter(|(other, _)| value(**other) == Some(own));
        let belongs =
            |other: &&&Vm| other.id != vm.id && other.spec.scheduling.labels == vm.spec.scheduling.labels;
        let arrives = |to: NodeId| self.state.level >= Level::MOVING_NEIGHBOURS && value(to) == Some(own);
        let arriving = self.moving.iter().filter(|(to, _)| arrives(*to)).map(|(_, vm)| vm);
        Some(near.flat_map(|(_, vms)| vms).chain(arriving).filter(belongs).count())
    }

    /// The best of `hosts`: the fewest VMs of the group, enough disk space, the fewest VMs, the most free memory.
    pub(in crate::checkers) fn best(&self, vm: &Vm, hosts: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let spread = &vm.spec.scheduling.spread;
        hosts.min_by_key(|node| {
            let near =
                if spread.is_empty() { 0 } else { self.neighbours(vm, *node, spread).unwrap_or(usize::MAX) };
            let offers = &self.state.hosts[node].spec;
            let free = offers.capacity.memory_mib.saturating_sub(self.used(*node).memory_mib);
            (near, offers.labels.contains_key("blixard.low-on-space"), self.on(*node).len(), Reverse(free))
        })
    }
}
