//! The scheduler's plans: hosts for all waiting VMs, and the VMs that stop for a more important one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use blixard_node::command::VmPlacement;
use blixard_node::ids::NodeId;
use blixard_node::state::{State, Vm};

use super::room::Room;
use super::{is_lost, needs_host, should_run};

/// The leader compares at most so many hosts that could make room.
pub(in crate::checkers) const CHOICE_MAX: usize = 16;

pub(in crate::checkers) fn priority(vm: &Vm) -> i64 {
    vm.spec.scheduling.priority
}

pub(in crate::checkers) fn placement(vm: &Vm, to: NodeId) -> VmPlacement {
    VmPlacement { name: vm.name.clone(), vm: vm.id, epoch: vm.epoch, to }
}

/// The host that the VM moves to, or else the best one.
pub(in crate::checkers) fn best(room: &Room<'_>, vm: &Vm) -> Option<NodeId> {
    vm.moves_to.filter(|to| room.fits(vm, *to)).or_else(|| room.best(vm, room.hosts_for(vm)))
}

/// The VMs that need a host, by priority and name.
pub(in crate::checkers) fn waiting(state: &State) -> Vec<&Vm> {
    let mut all: Vec<&Vm> =
        state.vms.values().map(AsRef::as_ref).filter(|vm| needs_host(state, vm)).collect();
    all.sort_by_key(|vm| Reverse(priority(vm)));
    all
}

pub(in crate::checkers) fn placements(state: &State) -> Vec<VmPlacement> {
    let mut room = Room::of(state);
    let place = |vm| {
        let node = best(&room, vm)?;
        room.add(vm, node);
        Some(placement(vm, node))
    };
    waiting(state).into_iter().filter_map(place).collect()
}

/// The least important VMs whose stop lets `vm` start, and the fewest. Only a single host makes room at a time,
/// apart from those that are `overdue`.
pub(in crate::checkers) fn in_the_way(
    state: &State,
    vm: &Vm,
    overdue: &BTreeSet<NodeId>,
) -> Vec<VmPlacement> {
    let room = Room::of(state);
    if state
        .hosts
        .keys()
        .any(|node| room.is_made_on(*node) && !is_lost(state, *node) && !overdue.contains(node))
    {
        return Vec::new();
    }
    let choices = state.hosts.keys().filter_map(|node| Some((*node, in_the_way_on(&room, vm, *node)?)));
    let cost = |(_, vms): &(NodeId, Vec<&Vm>)| (vms.iter().map(|vm| priority(vm)).max(), vms.len());
    let Some((node, vms)) = choices.take(CHOICE_MAX).min_by_key(cost) else { return Vec::new() };
    vms.into_iter().map(|vm| placement(vm, node)).collect()
}

fn in_the_way_on<'a>(room: &Room<'a>, vm: &Vm, node: NodeId) -> Option<Vec<&'a Vm>> {
    // No VM stops because of an anti-affinity.
    if !room.is_apart(vm, node) || !room.has_volumes(vm, node) || room.is_made_on(node) {
        return None;
    }
    let is_enough =
        |vms: &[&Vm]| room.without(node, |other| vms.iter().any(|vm| vm.id == other.id)).has_room(vm, node);
    let yields =
        |other: &&Vm| should_run(other) && other.moves_to.is_none() && priority(other) < priority(vm);
    let mut stopped: Vec<&Vm> = room.on(node).iter().copied().filter(yields).collect();
    stopped.sort_by_key(|other| (Reverse(priority(other)), other.spec.resources.memory_mib, other.id));
    if !is_enough(&stopped) {
        return None;
    }
    for kept in stopped.clone() {
        let fewer: Vec<&Vm> = stopped.iter().copied().filter(|other| other.id != kept.id).collect();
        if is_enough(&fewer) {
            stopped = fewer;
        }
    }
    Some(stopped)
}
