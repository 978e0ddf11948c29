//! Making room: if no host can take a VM, VMs with a lower priority stop and wait in its place.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::apply::Apply;
use super::scheduler::{Reservations, Search};
use super::{Host, State, Vm};
use crate::command::VmPlacement;
use crate::ids::NodeId;
use crate::spec::{Phase, VmName, Wanted};

/// The leader compares at most so many hosts that could make room.
const CHOICE_MAX: usize = 16;

impl State {
    /// The available hosts with a VM that stops for a restart, a roll-out or another VM.
    pub(crate) fn hosts_making_room(&self) -> impl Iterator<Item = NodeId> {
        let makes_room = |host: &Host| !host.lost && !host.making_room.is_empty();
        self.hosts.iter().filter(move |(_, host)| makes_room(host)).map(|(node, _)| *node)
    }

    /// The VMs that have to stop so that a host can take `vm`, all on one host. Empty if that does not
    /// help, or if a host makes room already and is not `overdue`.
    pub fn in_the_way_of(&self, vm: &Vm, overdue: &BTreeSet<NodeId>) -> Vec<VmPlacement> {
        let priority = vm.spec.scheduling.priority;
        let has_lower = self.priorities.first_key_value().is_some_and(|(lowest, _)| *lowest < priority);
        let must_wait = || self.hosts_making_room().any(|node| !overdue.contains(&node));
        if !has_lower || self.awaits_hosts() || must_wait() {
            return Vec::new();
        }
        let search = self.search(vm, &Reservations::new());
        let on = |(node, host): (&NodeId, &Host)| {
            let vms = self.in_the_way_on(*node, host, vm, &search)?;
            let highest = vms.iter().map(|vm| vm.spec.scheduling.priority).max();
            Some(((highest, vms.len(), *node), vms))
        };
        let open = self.hosts.iter().filter(|(_, host)| host.is_open() && host.making_room.is_empty());
        let best = open.filter_map(on).take(CHOICE_MAX).min_by_key(|(key, _)| *key);
        let Some(((.., to), vms)) = best else { return Vec::new() };
        vms.into_iter()
            .map(|vm| VmPlacement { name: vm.name.clone(), vm: vm.id, epoch: vm.epoch, to })
            .collect()
    }

    /// The fewest VMs of a host that have to go, those with the lowest priorities first.
    fn in_the_way_on(&self, node: NodeId, host: &Host, vm: &Vm, search: &Search<'_>) -> Option<Vec<&Vm>> {
        if !host.spec.capacity.holds(vm.spec.resources) || !self.could_have_room(search, node, host) {
            return None;
        }
        let may_stop = |other: &&Vm| {
            other.spec.scheduling.priority < vm.spec.scheduling.priority
                && other.wanted == Wanted::Running
                && other.moves_to.is_none()
                && !other.has_ended()
        };
        let mut others: Vec<&Vm> =
            host.vms.values().filter_map(|name| self.vm(name)).filter(may_stop).collect();
        let free = others.iter().fold(host.free(), |free, other| free.plus(other.spec.resources));
        if !free.holds(vm.spec.resources) {
            return None;
        }
        others
            .sort_by_key(|other| (Reverse(other.spec.scheduling.priority), other.spec.resources.memory_mib));
        let mut without = host.clone();
        others.iter().for_each(|other| without.release(other));
        let fits = |host: &Host| self.fits_on(search, node, host);
        if !fits(&without) {
            return None;
        }
        // Those that need not go stay, the most important ones first.
        others.retain(|other| {
            without.take(other);
            let must_go = !fits(&without);
            if must_go {
                without.release(other);
            }
            must_go
        });
        Some(others)
    }
}

impl Apply<'_> {
    /// Stops VMs that are where the leader saw them. They start again where there is room, most likely on
    /// the same host.
    pub(super) fn make_room(&mut self, name: &VmName, vms: &[VmPlacement]) {
        for VmPlacement { name: other, vm, epoch, to } in vms {
            let is_there = |found: &&Vm| {
                let runs = found.wanted == Wanted::Running && found.moves_to.is_none() && !found.has_ended();
                let host = found.assigned.map(|(node, _)| node);
                (found.id, host, found.epoch) == (*vm, Some(*to), *epoch) && runs
            };
            if self.state.vm(other).filter(is_there).is_none() {
                continue;
            }
            self.state.with_vm(other, |vm| {
                vm.moves_to = Some(*to);
                let reason = format!("makes room for VM {name}, which has a higher priority");
                vm.set_phase(Phase::Stopping, reason, self.now);
            });
            self.mark_changed(*to);
        }
    }
}
