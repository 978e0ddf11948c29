//! Assignments: a host is told about exactly its VMs, and each field says what the state says.

use blixard_node::ids::NodeId;
use blixard_node::message::Assignment;
use blixard_node::spec::Wanted;
use blixard_node::state::{State, Vm};

use super::Finding;
use super::model::{epoch_on, host_of, hosts_of, is_lost, is_pinned, limits};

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

/// Deleted VMs that have left the host come in parts, the oldest first. Each part has at least one, and as many more as
/// the limit allows.
fn is_complete(state: &State, node: NodeId, all: &[Assignment]) -> bool {
    let vms = state.vms.values().map(AsRef::as_ref).filter(|vm| hosts_of(vm).any(|host| host == node));
    let (mut expected, mut left): (Vec<&Vm>, Vec<&Vm>) = vms.partition(|vm| epoch_on(vm, node).is_some());
    left.sort_by_key(|vm| vm.id);
    for (place, vm) in left.into_iter().enumerate() {
        let bytes: u64 = expected.iter().chain([&vm]).map(|vm| limits::bytes_on_host(vm)).sum();
        if place > 0 && bytes > state.settings.host_bytes_max {
            break;
        }
        expected.push(vm);
    }
    all.len() == expected.len() && expected.iter().all(|vm| all.iter().any(|told| told.run.vm == vm.id))
}
