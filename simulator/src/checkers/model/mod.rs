//! The documented rules of the cluster, written a second time.
//!
//! The model reads only the stored fields of a state. It uses no function, constant or derived field
//! of the node, because a mistake there would then be on both sides.

mod lacks;
pub(super) mod limits;
pub(super) mod next;
pub(super) mod plans;
pub(super) mod room;
pub(super) mod updates;
pub(super) mod writes;

use blixard_node::command::HostSpec;
use blixard_node::ids::{Epoch, Generation, NodeId};
use blixard_node::level::Level;
use blixard_node::spec::{FailoverPolicy, Isolation, Phase, Wanted};
use blixard_node::state::{State, Vm};

pub(super) fn host_of(vm: &Vm) -> Option<NodeId> {
    vm.assigned.map(|(node, _)| node)
}

/// The hosts that have something to do for a VM.
pub(super) fn hosts_of(vm: &Vm) -> impl Iterator<Item = NodeId> {
    let seats = [vm.assigned, vm.receiver].into_iter().flatten().map(|(node, _)| node);
    seats.chain(vm.purging.iter().copied())
}

/// The epoch under which a host runs or receives a VM.
pub(super) fn epoch_on(vm: &Vm, node: NodeId) -> Option<Epoch> {
    [vm.assigned, vm.receiver].into_iter().flatten().find(|(host, _)| *host == node).map(|(_, epoch)| epoch)
}

/// The newest generation that may have been an order to start.
pub(super) fn last_start(vm: &Vm) -> Generation {
    vm.adjusted.filter(|(_, last)| *last == vm.generation).map_or(vm.generation, |(first, _)| first)
}

/// The feature level that a host announces.
pub(super) fn level_of(host: &HostSpec) -> Level {
    Level(host.labels.get("blixard.level").and_then(|level| level.parse().ok()).unwrap_or(1).max(1))
}

pub(super) fn is_lost(state: &State, node: NodeId) -> bool {
    state.hosts.get(&node).is_none_or(|host| host.lost)
}

/// Whether a client has started the VM, and it has not exited for good since.
pub(super) fn should_run(vm: &Vm) -> bool {
    vm.wanted == Wanted::Running && vm.ended != Some(vm.generation)
}

/// The host with the VM's volumes.
pub(super) fn home(vm: &Vm) -> Option<NodeId> {
    vm.volumes_on.or(vm.last_host.filter(|_| vm.spec.local_volume))
}

/// The hosts that have reported volumes with the VM's name.
pub(super) fn keepers(state: &State, vm: &Vm) -> Vec<NodeId> {
    let reported = state.hosts.iter().filter_map(|(node, host)| Some((*node, host.volumes.as_ref()?)));
    reported.filter(|(_, all)| all.iter().any(|kept| kept.vm == vm.name)).map(|(node, _)| node).collect()
}

/// Whether the VM waits for its host when that is lost.
pub(super) fn stays(vm: &Vm) -> bool {
    vm.spec.failover == FailoverPolicy::Wait || vm.spec.local_volume || vm.volumes_on.is_some()
}

/// Whether the VM runs on while its host has no lease.
pub(super) fn is_pinned(state: &State, vm: &Vm) -> bool {
    state.level >= Level::PINNED && runs_on(vm)
}

fn runs_on(vm: &Vm) -> bool {
    stays(vm) && matches!(vm.spec.on_isolation, None | Some(Isolation::Run))
}

/// Whether the VM should run, and has no host or may leave a lost one.
pub(super) fn needs_host(state: &State, vm: &Vm) -> bool {
    let fails_over = |node| !stays(vm) && vm.phase != Phase::Paused && is_lost(state, node);
    should_run(vm) && host_of(vm).is_none_or(fails_over)
}
