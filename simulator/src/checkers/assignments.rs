//! Assignments: a host is told about exactly its VMs, and each field says what the state says.

use blixard_node::ids::{Epoch, NodeId};
use blixard_node::message::Assignment;
use blixard_node::spec::Wanted;
use blixard_node::state::{State, Vm};

use super::Finding;
use super::model::{host_of, is_lost, is_pinned, limits};

pub(super) fn check(state: &State, node: NodeId) -> Result<(), Finding> {
    let all = state.assignments(node);
    let is_right = if is_lost(state, node) || state.hosts.values().any(|host| host.awaited) {
        all.is_empty()
    } else {
        let is_right =
            |told: &Assignment| state.vms.get(&told.name).is_some_and(|vm| shows(state, node, vm, told));
        all.iter().all(is_right) && is_complete(state, node, &all)
    };
    let message = || format!("host {} gets wrong assignments after entry {}", node.0, state.revision.0);
    if is_right { Ok(()) } else { Err(Finding::new("transitions", message()).nodes([node])) }
}

/// The epoch under which a host runs or receives a VM.
fn epoch_on(vm: &Vm, node: NodeId) -> Option<Epoch> {
    [vm.assigned, vm.receiver].into_iter().flatten().find(|(host, _)| *host == node).map(|(_, epoch)| epoch)
}

fn shows(state: &State, node: NodeId, vm: &Vm, told: &Assignment) -> bool {
    let (epoch, is_here) = (epoch_on(vm, node), host_of(vm) == Some(node));
    (epoch.is_some() || told.purge)
        && (told.run.vm, told.run.epoch, told.generation) == (vm.id, epoch.unwrap_or(vm.epoch), vm.generation)
        && (told.wanted == Wanted::Running) == (vm.wanted == Wanted::Running && vm.moves_to.is_none())
        && (told.spec.as_ref(), &told.artifact, told.address, told.paused)
            == (Some(&vm.spec), &vm.artifact, vm.address, vm.paused)
        && [told.purge, told.ended, told.has_left]
            == [vm.purging.contains(&node), vm.ended == Some(vm.generation), epoch.is_none()]
        && [told.pinned, told.has_volumes] == [is_here && is_pinned(state, vm), vm.volumes_on == Some(node)]
        && (told.receives, told.sends_to)
            == (epoch.is_some() && !is_here, vm.receiver.filter(|(to, _)| *to != node))
        && told.continues == vm.adjusted.filter(|(_, last)| *last == vm.generation).map(|(first, _)| first)
}

/// Deleted VMs that have left the host come in parts. Each part has at least one, and more only within the limit.
fn is_complete(state: &State, node: NodeId, all: &[Assignment]) -> bool {
    let left = all.iter().filter(|told| told.has_left).count();
    let specs = all.iter().filter_map(|told| told.spec.as_ref());
    let bytes: u64 = specs.map(|spec| limits::VM_BYTES_ON_HOST + limits::size(spec)).sum();
    all.len() - left == state.vms.values().filter(|vm| epoch_on(vm, node).is_some()).count()
        && (left > 0)
            == state.vms.values().any(|vm| vm.purging.contains(&node) && epoch_on(vm, node).is_none())
        && (left <= 1 || bytes <= state.settings.host_bytes_max)
}
