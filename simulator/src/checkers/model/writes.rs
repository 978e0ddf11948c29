//! The answer to each write of a client, and its effect.

use std::sync::Arc;

use blixard_node::error::RequestError as Error;
use blixard_node::ids::{Generation, NodeId};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::spec::{Port, VmName, VmSpec, Wanted};
use blixard_node::state::{State, Vm};

use super::room::Room;
use super::updates::{group, needs_restart, next_spec, others_at, step};
use super::{home, host_of, is_lost, is_pinned, limits, should_run};

/// The answer to a write in this state, apart from its placement, its session and the caller's role.
pub(in crate::checkers) fn answer(state: &State, write: &Write) -> Result<(), Error> {
    let host = |node: &NodeId| state.hosts.get(node).ok_or(Error::HostNotFound { node: *node });
    refuse_if(!limits::allow(write), invalid)?;
    match write {
        Write::CreateVm { name, spec } => create(state, name, spec),
        Write::StartVm { name, generation }
        | Write::StopVm { name, generation }
        | Write::PauseVm { name, generation, .. } => not_deleted(state, name, *generation).map(drop),
        Write::ApplyVm { name, generation, spec } => {
            apply(state, not_deleted(state, name, *generation)?, spec)
        }
        Write::DeleteVm { name, generation, .. } => find(state, name, *generation).map(drop),
        Write::UpdateVm { name, generation, spec } => {
            update(state, not_deleted(state, name, *generation)?, spec)
        }
        Write::MoveVm { name, generation, to, restart, .. } => {
            not_deleted(state, name, *generation)?;
            to.iter().filter(|_| !restart).try_for_each(|to| host(to).map(drop))
        }
        Write::ChooseVolumes { name, node, generation } => {
            let vm = not_deleted(state, name, *generation)?;
            refuse_if(host(node)?.leaving && state.level >= Level::EMPTY_LEAVERS, || Error::HostNotFound {
                node: *node,
            })?;
            refuse_if(vm.volumes_on != Some(*node) && may_execute(state, vm), || not_stopped(vm))
        }
        Write::CordonHost { node, .. } => host(node).map(drop),
        Write::RemoveHost { node } => host(node).and_then(|_| remove(state, *node)),
        Write::MarkHostLost { node } => {
            let is_there = host(node).map(|host| !host.lost && !host.awaited)?;
            refuse_if(is_there && state.level >= Level::PINNED, || Error::HostNotLost { node: *node })
        }
        Write::Grant { .. } | Write::Revoke { .. } | Write::LogIn { .. } | Write::SetRecoveryKey { .. } => {
            Ok(())
        }
    }
}

/// The first feature level that knows all parts of a write.
pub(in crate::checkers) fn level(write: &Write) -> Level {
    Level(match write {
        Write::ApplyVm { .. } | Write::PauseVm { .. } => 7,
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. }
            if spec.health.is_some() || spec.balloon_mib.is_some() || spec.private_network =>
        {
            7
        }
        Write::MoveVm { live: true, .. } | Write::ChooseVolumes { generation: Some(_), .. } => 5,
        Write::MoveVm { .. } | Write::ChooseVolumes { .. } => 4,
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. }
            if spec.on_isolation.is_some() || spec.scheduling != Default::default() =>
        {
            4
        }
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } if !spec.secrets.is_empty() => 3,
        Write::Grant { .. }
        | Write::Revoke { .. }
        | Write::LogIn { .. }
        | Write::MarkHostLost { .. }
        | Write::SetRecoveryKey { .. } => 3,
        Write::CordonHost { reason, .. } if !reason.is_empty() => 2,
        _ => 1,
    })
}

/// Whether [`answer`] knows when this error is right.
pub(in crate::checkers) fn decides(error: &Error) -> bool {
    let is_about_objects = ["BLX-VM-", "BLX-HOST-"].iter().any(|area| error.code().starts_with(area));
    is_about_objects && !matches!(error, Error::NoHostFits { .. })
}

/// Whether the state shows the effect of a write that has succeeded.
pub(in crate::checkers) fn has_effect(state: &State, write: &Write) -> bool {
    let vm = |name, is: &dyn Fn(&Vm) -> bool| state.vms.get(name).is_some_and(|vm| is(vm));
    match write {
        Write::CreateVm { name, spec } | Write::UpdateVm { name, spec, .. } => {
            vm(name, &|vm| vm.spec == *spec)
        }
        Write::ApplyVm { name, spec, .. } => vm(name, &|vm| next_spec(vm).unwrap_or(&vm.spec) == spec),
        Write::PauseVm { name, paused, .. } => vm(name, &|vm| {
            vm.paused == *paused
                || !vm.paused && (!should_run(vm) || vm.assigned.is_none() || vm.moves_to.is_some())
        }),
        Write::StartVm { name, .. } => vm(name, &should_run),
        Write::StopVm { name, .. } => vm(name, &|vm| vm.wanted == Wanted::Stopped && vm.moves_to.is_none()),
        Write::DeleteVm { name, keep_volumes, .. } => {
            !vm(name, &|vm| !vm.deleting || (*keep_volumes && !vm.purging.is_empty()))
        }
        Write::MoveVm { name, to, restart, live, .. } => vm(name, &|vm| {
            let Some(host) = host_of(vm).filter(|host| should_run(vm) && !is_lost(state, *host)) else {
                return true;
            };
            let is_meant = |next: NodeId| next != host && to.is_none_or(|to| to == next);
            match (restart, live) {
                (true, _) => vm.moves_to == Some(host),
                _ if *to == Some(host) => true,
                (false, true) => vm.receiver.is_none_or(|(next, _)| is_meant(next)),
                (false, false) => vm.moves_to.is_some_and(is_meant),
            }
        }),
        Write::ChooseVolumes { name, node, .. } => vm(name, &|vm| vm.volumes_on == Some(*node)),
        Write::CordonHost { node, cordoned, reason } => state.hosts.get(node).is_some_and(|host| {
            host.cordoned == *cordoned && host.cordon_reason == if *cordoned { reason } else { "" }
        }),
        Write::RemoveHost { node } => state.hosts.get(node).is_some_and(|host| host.leaving),
        Write::MarkHostLost { node } => state
            .hosts
            .get(node)
            .is_some_and(|host| !host.awaited && (host.off || state.level < Level::PINNED)),
        Write::SetRecoveryKey { key } => state.keyring.recovery == Some(*key),
        // The checker of access has its own list of people.
        Write::Grant { .. } | Write::Revoke { .. } | Write::LogIn { .. } => true,
    }
}

fn create(state: &State, name: &VmName, spec: &VmSpec) -> Result<(), Error> {
    if state.vms.contains_key(name) {
        return not_deleted(state, name, None).and(Err(Error::VmExists { name: name.clone() }));
    }
    let max = state.settings.vms_max;
    refuse_if(state.vms.len() as u64 >= max, || Error::TooManyVms { max })?;
    grow(state, name, limits::VM_BYTES + limits::size(spec))
}

fn update(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Error> {
    refuse_if(vm.wanted == Wanted::Running || vm.assigned.is_some(), || not_stopped(vm))?;
    refuse_if(vm.spec.local_volume && vm.last_host.is_some() && !spec.local_volume, invalid)?;
    grow(state, &vm.name, limits::size(spec).saturating_sub(limits::size(&vm.spec)))
}

fn apply(state: &State, vm: &Vm, spec: &Arc<VmSpec>) -> Result<(), Error> {
    use blixard_node::state::RolloutStep::{Cancelled, Failed, Restarting, Waiting};
    refuse_if(vm.spec.local_volume && vm.last_host.is_some() && !spec.local_volume, invalid)?;
    if next_spec(vm).unwrap_or(&vm.spec) == spec && !matches!(step(vm), Some(Failed | Cancelled)) {
        return Ok(());
    }
    let restarts =
        vm.assigned.is_some() && needs_restart(vm, spec) || matches!(step(vm), Some(Restarting | Failed));
    refuse_if(restarts && vm.ended == Some(vm.generation), || not_stopped(vm))?;
    let bytes = limits::VM_BYTES + limits::size(spec) + if restarts { limits::size(&vm.spec) } else { 0 };
    grow(state, &vm.name, bytes.saturating_sub(limits::bytes_of(vm)))?;
    let is_blocked = match step(vm) {
        _ if !restarts => {
            host_of(vm).is_some_and(|host| vm.receiver.is_some() || !fits_in_place(state, vm, spec, host))
        }
        _ if !could_start(state, vm, spec) => true,
        None | Some(Waiting | Cancelled) => others_at(state, vm, group(spec), &[Failed]).next().is_some(),
        Some(_) => false,
    };
    refuse_if(is_blocked, || Error::CannotUpdate { name: vm.name.clone(), reason: String::new() })
}

/// A VM is not stopped for a spec that no host has room for.
fn could_start(state: &State, vm: &Vm, spec: &Arc<VmSpec>) -> bool {
    let Some(host) = host_of(vm).filter(|host| !is_lost(state, *host)) else { return true };
    let (mut room, mut next) = (Room::of(state), vm.clone());
    (next.spec, room.keeps_apart) = (spec.clone(), false);
    let mut after = room.without(host, |other| other.id == vm.id);
    after.reserves = false;
    after.fits(&next, host)
        || room.hosts_for(&next).next().is_some()
        || state.hosts.values().any(|host| host.awaited)
}

fn fits_in_place(state: &State, vm: &Vm, spec: &VmSpec, host: NodeId) -> bool {
    let is_there =
        |other: &&Arc<Vm>| [other.assigned, other.receiver].iter().flatten().any(|(at, _)| *at == host);
    let others =
        || state.vms.values().filter(is_there).filter(|other| other.id != vm.id).map(|other| &*other.spec);
    let is_wanted =
        |port: &Port| spec.ports.iter().any(|own| (own.host, own.protocol) == (port.host, port.protocol));
    let bytes: u64 = others().chain([spec]).map(|spec| limits::VM_BYTES_ON_HOST + limits::size(spec)).sum();
    !others().flat_map(|other| &other.ports).any(is_wanted)
        && (bytes <= state.settings.host_bytes_max || limits::size(spec) <= limits::size(&vm.spec))
}

/// A cluster can be above the limit, because earlier versions had none.
fn grow(state: &State, name: &VmName, bytes: u64) -> Result<(), Error> {
    let used: u64 = state.vms.values().map(|vm| limits::bytes_of(vm)).sum();
    let max = state.settings.specs_bytes_max;
    let is_full = state.level >= Level::STATE_LIMITS && bytes > 0 && used + bytes > max;
    refuse_if(is_full, || Error::StateFull { name: name.clone(), max })
}

fn remove(state: &State, node: NodeId) -> Result<(), Error> {
    let is_last = state.hosts.iter().all(|(other, host)| *other == node || host.leaving);
    refuse_if(is_last, || Error::LastHost { node })?;
    let has_disks = state.level >= Level(7) && !is_lost(state, node);
    let is_unbound = |vm: &Vm| host_of(vm).or(home(vm)).is_none() && !vm.deleting;
    let needs = |vm: &Vm| {
        host_of(vm).or(home(vm).filter(|_| !vm.deleting)) == Some(node)
            || (has_disks && is_unbound(vm) && super::keepers(state, vm).contains(&node))
            || vm.purging.contains(&node)
            || (vm.receiver.is_some_and(|(to, _)| to == node) && state.level >= Level::EMPTY_LEAVERS)
    };
    let vms = state.vms.values().filter(|vm| needs(vm)).count() as u64;
    refuse_if(vms > 0, || Error::HostBusy { node, vms })
}

fn find<'a>(state: &'a State, name: &VmName, expected: Option<Generation>) -> Result<&'a Vm, Error> {
    let vm = state.vms.get(name).ok_or_else(|| Error::VmNotFound { name: name.clone() })?;
    match expected.filter(|expected| *expected != vm.generation) {
        Some(expected) => {
            Err(Error::GenerationConflict { name: name.clone(), expected, actual: vm.generation })
        }
        None => Ok(vm),
    }
}

fn not_deleted<'a>(state: &'a State, name: &VmName, expected: Option<Generation>) -> Result<&'a Vm, Error> {
    let vm = find(state, name, expected)?;
    refuse_if(vm.deleting, || Error::VmDeleting { name: name.clone() }).map(|()| vm)
}

fn may_execute(state: &State, vm: &Vm) -> bool {
    let host = host_of(vm).and_then(|node| state.hosts.get(&node));
    host.is_some_and(|host| !host.lost || (is_pinned(state, vm) && !host.off))
}

fn refuse_if(is_refused: bool, error: impl FnOnce() -> Error) -> Result<(), Error> {
    if is_refused { Err(error()) } else { Ok(()) }
}

fn not_stopped(vm: &Vm) -> Error {
    Error::VmNotStopped { name: vm.name.clone() }
}

fn invalid() -> Error {
    Error::InvalidSpec { reason: "a value is not allowed".into() }
}
