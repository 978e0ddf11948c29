//! Updates of VMs that may be running.

use std::sync::Arc;

use blixard_node::spec::VmSpec;
use blixard_node::state::{RolloutStep, State, Vm};

pub(in crate::checkers) fn step(vm: &Vm) -> Option<RolloutStep> {
    Some(vm.rollout.as_ref()?.step)
}

pub(in crate::checkers) fn next_spec(vm: &Vm) -> Option<&Arc<VmSpec>> {
    vm.rollout.as_ref()?.spec.as_ref()
}

/// The other VMs of a group whose roll-outs are at one of `steps`.
pub(in crate::checkers) fn others_at<'a>(
    state: &'a State,
    vm: &Vm,
    group: &str,
    steps: &'static [RolloutStep],
) -> impl Iterator<Item = &'a Vm> {
    let is_at = move |other: &&Vm| {
        other.rollout.as_ref().is_some_and(|it| it.group == group && steps.contains(&it.step))
    };
    state
        .vms
        .values()
        .map(AsRef::as_ref)
        .filter(is_at)
        .filter(move |other| other.id != vm.id && !group.is_empty())
}

/// Only labels, policies, ports, the health check and the size of the balloon change while a VM runs. A pinned VM
/// stays pinned, and a VM of a group gets no other health check.
pub(in crate::checkers) fn needs_restart(vm: &Vm, new: &Arc<VmSpec>) -> bool {
    let VmSpec { scheduling, restart, failover, on_isolation, ports, health, balloon_mib, .. } =
        VmSpec::clone(new);
    let balloon_mib = vm.spec.balloon_mib.map(|old| balloon_mib.unwrap_or(old));
    let health = if new.group().is_some() { health.and(vm.spec.health.clone()) } else { health };
    let followed = VmSpec {
        scheduling,
        restart,
        failover,
        on_isolation,
        ports,
        health,
        balloon_mib,
        ..VmSpec::clone(&vm.spec)
    };
    let mut after = vm.clone();
    after.spec = new.clone();
    followed != **new || super::runs_on(vm) && !super::runs_on(&after)
}
