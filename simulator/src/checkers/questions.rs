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
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::state::{State, Vm};

use super::model::room::Room;
use super::model::{host_of, is_lost, should_run};
use super::rehearsals::{self, Stage};
use super::rollouts::first;
use super::{Finding, decisions, reads};

pub(super) fn ask(mut state: State, vm: &Vm, rng: &mut Rng) -> Result<(), Finding> {
    if state.level < Level::VOLUMES {
        return Ok(());
    }
    for action in rare_entries(&state, vm, rng) {
        state.apply(Revision(state.revision.0 + 1), &Command { at: vm.since, by: None, action });
    }
    let Some(vm) = state.vms.get(&vm.name) else { return Ok(()) };
    let chosen = || state.place(vm, &Default::default()).ok();
    let problem = first(&[
        (
            vm.assigned.is_none() && chosen() != decisions::best(&Room::of(&state), vm),
            "would get a wrong host",
        ),
        (!places_twin(&state, vm, rng), "has a neighbour in its group that would get a wrong host"),
        (!makes_room(&state, vm, rng), "is in a cluster that makes room without need, or none"),
        (!is_shown(&state, &vm.name), "is shown wrongly"),
    ]);
    problem.map_or(Ok(()), |problem| Err(Finding::new("decisions", problem.into()).vm(vm.id)))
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

/// Whether another VM of the group, which keeps away from the others, would get the right host.
fn places_twin(state: &State, like: &Vm, rng: &mut Rng) -> bool {
    let mut spec = small_spec(like, 1);
    spec.scheduling.labels.clone_from(&like.spec.scheduling.labels);
    let wish = if rng.ratio(1, 2) { &mut spec.scheduling.anti_affinity } else { &mut spec.scheduling.spread };
    *wish = "host".into();
    let twin = new_vm(spec, like);
    twin.spec.scheduling.labels.is_empty()
        || state.place(&twin, &Default::default()).ok() == decisions::best(&Room::of(state), &twin)
}

fn small_spec(like: &Vm, vcpus: u32) -> VmSpec {
    VmSpec::new(like.spec.hypervisor.clone(), Resources { vcpus, memory_mib: 1 })
}

fn new_vm(spec: VmSpec, like: &Vm) -> Vm {
    Vm::new(VmId(u64::MAX), VmName::new("question").expect("a name"), spec.into(), like.since)
}

/// Whether the most important VM would get a whole host, unless another host makes room already.
fn makes_room(state: &State, like: &Vm, rng: &mut Rng) -> bool {
    let sizes: Vec<u32> = state.hosts.values().map(|host| host.spec.capacity.vcpus.max(1)).collect();
    let Some(&vcpus) = rng.pick(&sizes) else { return true };
    let mut spec = small_spec(like, vcpus);
    spec.scheduling.priority = i64::MAX;
    let vm = new_vm(spec, like);
    let room = Room::of(state);
    let stops =
        |other: &Vm| host_of(other).is_some_and(|node| other.moves_to == Some(node) && !is_lost(state, node));
    let yields = |other: &Vm| {
        should_run(other) && other.moves_to.is_none() && other.spec.scheduling.priority < i64::MAX
    };
    let is_possible = !state.vms.values().any(|other| stops(other))
        && state.hosts.keys().any(|node| room.without(*node, yields).fits(&vm, *node));
    room.hosts_for(&vm).next().is_some() || is_possible != state.in_the_way_of(&vm).is_empty()
}

fn is_shown(state: &State, name: &VmName) -> bool {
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
