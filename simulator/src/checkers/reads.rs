//! Reads: every field of an answer is that of the state which the answer names.

use std::sync::Arc;

use blixard_node::access::{Caller, UserRole};
use blixard_node::ids::NodeId;
use blixard_node::request::{
    ClusterView, Destination, MemberView, Read, Response, VmPage, VmView, VolumeUsage, VolumeView,
};
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Labels, VmName, VmSpec};
use blixard_node::state::{Host, State, Vm};

use super::model::room::Room;
use super::model::updates::{next_spec, step};
use super::model::{home, host_of, keepers};

/// The most hosts whose reasons an answer has.
const REASONS_MAX: usize = 16;

/// Whether an answer shows `state`.
pub(super) fn shows(state: &State, caller: Caller, read: &Read, response: &Response) -> bool {
    let is_viewer = match caller {
        Caller::User { role, .. } => role == UserRole::Viewer,
        Caller::Key(key) => state.people.iter().any(|(_, it)| (it.key, it.role) == (key, UserRole::Viewer)),
    };
    match (read, response) {
        (Read::GetVm { name }, Response::Vm { vm: view, .. }) => state
            .vms
            .get(name)
            .is_some_and(|vm| shows_vm(vm, view, is_viewer) && names_unfit_hosts(state, vm, view)),
        (Read::ListVms(page), Response::Vms { vms, next, .. }) => {
            shows_page(state, page, (vms, next.as_ref()), is_viewer)
        }
        (Read::VmEvents { name }, Response::Events { events, .. }) => {
            state.vms.get(name).is_some_and(|vm| vm.transitions.iter().eq(events))
        }
        (Read::Volumes { vm }, Response::Volumes { volumes, .. }) => {
            shows_volumes(state, vm.as_ref(), volumes)
        }
        (Read::ClusterStatus, Response::Cluster(view)) => shows_cluster(state, view),
        (Read::People, Response::People { people, .. }) => {
            let shown = people.iter().map(|view| (&view.name, view.role, view.login_until));
            shown.eq(state.people.iter().map(|(name, person)| (name, person.role, person.login_until)))
        }
        (Read::Changes { max }, Response::Changes { changes, .. }) => {
            state.changes.iter().rev().take(*max as usize).eq(changes.iter().rev())
        }
        (Read::Route(to), Response::Route { route, .. }) => {
            let vm = state.vms.values().find(|vm| match to {
                Destination::Name(name) => vm.name == *name,
                Destination::Address(address) => vm.address == Some(*address),
            });
            let expected = vm.and_then(|vm| Some((vm.id, &vm.name, vm.address?, vm.assigned)));
            route.as_ref().map(|route| (route.vm, &route.name, route.address, route.assigned)) == expected
        }
        // The workload has one value for each secret. A leader without the key cannot compare it.
        (Read::ChangedSecrets { name, secrets }, Response::ChangedSecrets { names, .. }) => {
            let has =
                state.vms.get(name).is_some_and(|vm| !next_spec(vm).unwrap_or(&vm.spec).secrets.is_empty());
            let may_differ = !has || state.keyring.newest > 1;
            has && names.is_empty() || may_differ && secrets.names().eq(names)
        }
        _ => false,
    }
}

fn shows_spec(spec: &Arc<VmSpec>, shown: &Arc<VmSpec>, hides_payload: bool) -> bool {
    if !hides_payload && spec.secrets.is_empty() {
        return shown == spec;
    }
    let mut spec = VmSpec::clone(spec);
    if let Secrets::Sealed { key, sealed, .. } = &mut spec.secrets {
        (*key, *sealed) = Default::default();
    }
    if hides_payload {
        spec.payload.clear();
    }
    **shown == spec
}

fn shows_vm(vm: &Vm, view: &VmView, hides_payload: bool) -> bool {
    let (rollout, shown_next) =
        (view.rollout.as_ref(), view.rollout.as_ref().and_then(|it| it.spec.as_ref()));
    shows_spec(&vm.spec, &view.spec, hides_payload)
        && next_spec(vm)
            .is_none_or(|next| shown_next.is_some_and(|shown| shows_spec(next, shown, hides_payload)))
        && (view.health, view.address, view.paused, rollout.map(|it| it.step))
            == (vm.health, vm.address, vm.paused, step(vm))
        && (view.id, view.generation, view.wanted, view.phase) == (vm.id, vm.generation, vm.wanted, vm.phase)
        && (&view.name, view.deleting, view.assigned, view.since)
            == (&vm.name, vm.deleting, vm.assigned, vm.since)
        && (view.restarts, view.observed_generation) == (vm.restarts, vm.observed_generation)
        && rollout.map(|it| (&it.group, it.spec.is_some()))
            == vm.rollout.as_ref().map(|it| (&it.group, it.spec.is_some()))
        && (&view.artifact, view.last_host, view.volumes_on) == (&vm.artifact, vm.last_host, vm.volumes_on)
}

fn names_unfit_hosts(state: &State, vm: &Vm, view: &VmView) -> bool {
    let room = Room::of(state);
    let unfit = state.hosts.keys().filter(|node| Some(**node) != host_of(vm) && !room.fits(vm, **node));
    state.hosts.len() > REASONS_MAX || unfit.eq(view.lacks.iter().map(|(node, _)| node))
}

fn shows_page(
    state: &State,
    page: &VmPage,
    (views, next): (&[VmView], Option<&VmName>),
    is_viewer: bool,
) -> bool {
    let mut rest = state.vms.values().filter(|vm| Some(&vm.name) > page.after.as_ref());
    let hides = is_viewer || page.without_payloads;
    let bytes: usize = views.iter().map(|view| 512 + view.spec.payload.len()).sum();
    views.iter().all(|view| rest.next().is_some_and(|vm| shows_vm(vm, view, hides)))
        && (views.len() == 1 || bytes as u64 <= page.bytes_max.unwrap_or(u64::MAX).min(4 << 20))
        && match rest.next() {
            Some(_) => page.bytes_max.is_some() && views.last().is_some_and(|last| Some(&last.name) == next),
            None => next.is_none(),
        }
}

fn shows_volumes(state: &State, of: Option<&VmName>, views: &[VolumeView]) -> bool {
    let reported = state.hosts.iter().filter_map(|(node, host)| Some((*node, host.volumes.as_ref()?)));
    let kept = reported
        .flat_map(|(node, all)| all.iter().map(move |kept| (&kept.vm, node, kept.bytes, kept.written)));
    let mut kept: Vec<_> = kept.filter(|(vm, ..)| of.is_none_or(|of| of == *vm)).collect();
    kept.sort_unstable();
    let room = Room::of(state);
    let has_usage = |view: &VolumeView| match state.vms.get(&view.vm).map(|vm| (home(vm), vm)) {
        None => view.usage == VolumeUsage::Deleted,
        Some((Some(home), _)) => {
            view.usage == if home == view.node { VolumeUsage::Used } else { VolumeUsage::Old }
        }
        Some((None, vm)) => {
            let is_known = keepers(state, vm) == [view.node] && room.silent_host(vm).is_none();
            view.usage == if is_known { VolumeUsage::Used } else { VolumeUsage::Unclear }
        }
    };
    views.iter().map(|view| (&view.vm, view.node, view.bytes, view.written)).eq(kept)
        && views.iter().all(has_usage)
}

pub(super) fn shows_cluster(state: &State, view: &ClusterView) -> bool {
    let room = Room::of(state);
    let shows_host = |((node, host), view): ((&NodeId, &Host), &MemberView)| {
        (view.node, &view.address, view.capacity) == (*node, &host.spec.address, host.spec.capacity)
            && [!view.healthy, view.awaited, view.cordoned, view.leaving]
                == [host.lost, host.awaited, host.cordoned, host.leaving]
            && view.incarnation == host.incarnation
            && own_labels(&view.labels).eq(own_labels(&host.spec.labels))
            && view.cordon_reason == host.cordon_reason
            && (view.used, view.vms) == (room.used(*node), room.on(*node).len() as u64)
    };
    (view.cluster, view.level, view.members.len()) == (state.cluster, state.level, state.hosts.len())
        && view.next_id.is_none_or(|next| state.hosts.keys().chain(&state.removed).all(|used| *used < next))
        && state.hosts.iter().zip(&view.members).all(shows_host)
}

/// The labels that an operator has given to a host.
pub(super) fn own_labels(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(key, _)| !key.starts_with("blixard."))
}
