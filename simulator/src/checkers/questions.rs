//! Questions: after a few rare entries, a copy of the state must give the answers and decisions of the model.

use blixard_node::access::Caller;
use blixard_node::command::{Action, Command, VmPlacement};
use blixard_node::effects::Effects;
use blixard_node::ids::{Revision, Ticket, VmId};
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::request::{Consistency, Destination, Read, Request};
use blixard_node::rng::Rng;
use blixard_node::space::{KeptVolumes, VolumeList};
use blixard_node::spec::{Resources, Scheduling, VmName, VmSpec};
use blixard_node::state::{State, Vm};

use super::model::room::Room;
use super::model::{host_of, is_lost, plans};
use super::rehearsals::{self, Stage};
use super::rollouts::first;
use super::trials::specs::{self, one_of};
use super::{Finding, reads};

/// The most waiting VMs that get questions of their own.
const WAITING_MAX: usize = 3;
/// The most hosts whose reasons an error has.
const REASONS_MAX: usize = 16;

pub(super) fn ask(mut state: State, vm: &Vm, rng: &mut Rng) -> Result<(), Finding> {
    if state.level < Level::VOLUMES {
        return Ok(());
    }
    for action in rare_entries(&state, vm, rng) {
        state.apply(Revision(state.revision.0 + 1), &Command { at: vm.since, by: None, action });
    }
    let Some(vm) = state.vms.get(&vm.name) else { return Ok(()) };
    about_plans(&state, vm, rng).map_err(|found| found.vm(vm.id))?;
    if is_shown(&state, &vm.name) {
        Ok(())
    } else {
        Err(Finding::new("decisions", "is shown wrongly".into()).vm(vm.id))
    }
}

/// Asks the scheduler about all waiting VMs, and about a new VM that resembles `like`.
pub(super) fn about_plans(state: &State, like: &Vm, rng: &mut Rng) -> Result<(), Finding> {
    let count = one_of(rng, &[1, 2, 64, 64]);
    let (waiting, new) = (plans::waiting(state), new_vm(state, like, rng));
    let vms = || waiting.iter().copied().take(WAITING_MAX).chain([&new]);
    let overdue = state.hosts.keys().copied().filter(|node| node.0 % 2 == state.revision.0 % 2).collect();
    let is_listed = state.unplaced().map(|vm| vm.id).eq(waiting.iter().map(|vm| vm.id));
    let problem = first(&[
        (!is_listed || state.has_unplaced() == waiting.is_empty(), "has a wrong list of waiting VMs"),
        (
            !plans::placements(state).iter().take(count).eq(&state.place_unplaced(count, &mut 0)),
            "would assign waiting VMs wrongly",
        ),
        (!vms().all(|vm| places(state, vm)), "would choose a wrong host, or give a wrong reason"),
        (
            vms().any(|vm| state.in_the_way_of(vm, &overdue) != plans::in_the_way(state, vm, &overdue)),
            "would stop the wrong VMs to make room",
        ),
    ]);
    problem
        .map_or(Ok(()), |problem| Err(Finding::new("decisions", format!("meets a scheduler that {problem}"))))
}

fn places(state: &State, vm: &Vm) -> bool {
    let room = Room::of(state);
    match (state.place(vm, &Default::default()), plans::best(&room, vm)) {
        (Err(reasons), None) => {
            reasons.iter().map(|(node, _)| node).eq(state.hosts.keys().take(REASONS_MAX))
                && reasons.iter().all(|(node, reason)| reason.contains(&room.lack(vm, *node)))
        }
        (chosen, expected) => chosen.ok() == expected,
    }
}

/// Other hosts find volumes of the VM, it makes room, and its host is lost.
fn rare_entries(state: &State, vm: &Vm, rng: &mut Rng) -> Vec<Action> {
    let kept = KeptVolumes { vm: vm.name.clone(), bytes: 1, written: vm.since };
    let volumes = VolumeList::new(vec![kept]).expect("a short list");
    let others = state.hosts.keys().filter(|node| Some(**node) != host_of(vm) && rng.ratio(1, 2));
    let mut actions: Vec<_> =
        others.map(|&node| Action::RecordVolumes { node, volumes: volumes.clone() }).collect();
    if let Some((node, epoch)) = vm.assigned.filter(|(node, _)| !is_lost(state, *node)) {
        let vms = vec![VmPlacement { name: vm.name.clone(), vm: vm.id, epoch, to: node }];
        actions.extend(rng.ratio(1, 2).then(|| Action::MakeRoom { name: vm.name.clone(), vms }));
        actions.extend(rng.ratio(1, 2).then_some(Action::MarkHostLost { node }));
    }
    actions
}

/// A VM that is often more important than all others, and often needs most of a host.
fn new_vm(state: &State, like: &Vm, rng: &mut Rng) -> Vm {
    let mut spec = VmSpec::clone(&like.spec);
    (0..rng.below(4)).for_each(|_| specs::change(&mut spec, Level::NEWEST, rng));
    let sizes: Vec<Resources> = state.hosts.values().map(|host| host.spec.capacity).collect();
    let size = rng.pick(&sizes).copied().unwrap_or(spec.resources);
    let Scheduling { labels, priority, spread, anti_affinity } = &mut spec.scheduling;
    *priority = one_of(rng, &[*priority, *priority + 1, 1_000]);
    match rng.below(6) {
        0 => spec.resources.vcpus = size.vcpus.saturating_sub(rng.below(3) as u32).max(1),
        1 => spec.resources.memory_mib = size.memory_mib.saturating_sub(rng.below(3)).max(1),
        2 => *spread = one_of(rng, &["host", "zone"]).into(),
        3 => *anti_affinity = one_of(rng, &["host", "zone"]).into(),
        _ => {}
    }
    if labels.is_empty() {
        (*spread, *anti_affinity) = Default::default();
    }
    Vm::new(VmId(u64::MAX), VmName::new("question").expect("a name"), spec.into(), like.since)
}

pub(super) fn is_shown(state: &State, name: &VmName) -> bool {
    let Some(&id) = state.hosts.keys().next() else { return true };
    let Stage { mut node, now } = Stage::voter(rehearsals::config(id), state);
    let (caller, route) = (Caller::root(id), Read::Route(Destination::Name(name.clone())));
    let all = [
        Read::Volumes { vm: None },
        Read::Volumes { vm: Some(name.clone()) },
        Read::GetVm { name: name.clone() },
        route,
    ];
    all.into_iter().all(|read| {
        let request = Box::new(Request::Read { read: read.clone(), consistency: Consistency::Stale });
        let mut out = Effects::default();
        node.step(now, Input::Request { ticket: Ticket(1), caller, request }, &mut out);
        matches!(&out.replies[..], [(_, Ok(response))] if reads::shows(state, caller, &read, response))
    })
}
