//! Updates of VMs that may be running.

use std::sync::Arc;

use blixard_node::secrets::Secrets;
use blixard_node::spec::{Health, Phase, VmSpec};
use blixard_node::state::{RolloutStep, State, Vm};

/// The steps in which the other VMs of the group wait.
pub(in crate::checkers) const TURN: [RolloutStep; 3] =
    [RolloutStep::Restarting, RolloutStep::Verifying, RolloutStep::Failed];

/// Empty if the VM has no group.
pub(super) fn group(spec: &VmSpec) -> &str {
    spec.scheduling.labels.get("group").map_or("", String::as_str)
}

pub(in crate::checkers) fn is_healthy(vm: &Vm) -> bool {
    let is_checked = vm.spec.health.is_some() || !group(&vm.spec).is_empty();
    vm.phase == Phase::Running && (vm.health == Some(Health::Healthy) || !is_checked)
}

pub(in crate::checkers) fn has_failed(vm: &Vm) -> bool {
    [Phase::Failed, Phase::Exited].contains(&vm.phase)
        || vm.health == Some(Health::Unhealthy)
        || vm.assigned.is_some() && vm.restarts > 0
}

pub(in crate::checkers) fn step(vm: &Vm) -> Option<RolloutStep> {
    Some(vm.rollout.as_ref()?.step)
}

/// Whether a restore has broken the chain of keys that leads to the secrets of a spec.
pub(in crate::checkers) fn has_lost_secrets(state: &State, spec: &VmSpec) -> bool {
    let Secrets::Sealed { key, .. } = spec.secrets else { return false };
    state.keyring.earlier.iter().skip(key.saturating_sub(1) as usize).any(|link| link.0.is_empty())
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
/// stays pinned, and a VM of a group gets no other health check. The ports of microvm.nix are part of its build.
pub(in crate::checkers) fn needs_restart(vm: &Vm, new: &Arc<VmSpec>) -> bool {
    let VmSpec { scheduling, restart, failover, on_isolation, ports, health, balloon_mib, .. } =
        VmSpec::clone(new);
    let balloon_mib = vm.spec.balloon_mib.map(|old| balloon_mib.unwrap_or(old));
    let health = if group(new).is_empty() { health } else { health.and(vm.spec.health.clone()) };
    let ports = if vm.spec.hypervisor == "microvm-nix" { vm.spec.ports.clone() } else { ports };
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

/// Whether the VM leaves a lost host for its update. That must not bind it to this host.
pub(in crate::checkers) fn skips_failover(state: &State, vm: &Vm) -> bool {
    super::needs_host(state, vm) && next_spec(vm).is_some_and(|next| !next.local_volume)
}
