//! Decisions: a leader proposes the host that the model chooses, finds one whenever there is one, and stops no more
//! VMs than a more important one needs.

use blixard_node::codec::decode_command;
use blixard_node::command::{Action, Placement, VmPlacement};
use blixard_node::ids::NodeId;
use blixard_node::request::Write;
use blixard_node::spec::VmName;
use blixard_node::state::{State, Vm};

use super::model::plans::{CHOICE_MAX, best, priority, waiting};
use super::model::room::Room;
use super::model::{host_of, needs_host, should_run};
use super::written_entries::WrittenEntries;
use super::{Finding, LogView, NodeView};

/// The proposals of a leader's turn. Each must be right for one of the states that the leader had in that turn.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Those that were right for no state so far.
    open: Vec<Action>,
    /// The revision of the next state to compare them with.
    next: u64,
}

impl Proposals {
    pub(super) fn of(node: &impl NodeView, before: Option<LogView>, written: &WrittenEntries) -> Self {
        let Some(before) = before.filter(|before| before.is_leader) else { return Self::default() };
        let last =
            node.log().filter(|log| log.is_leader && log.term == before.term).map_or(0, |log| log.last_index);
        let commands = (before.last_index + 1..=last)
            .filter_map(|index| decode_command(written.content(node, index, before.term)?).ok());
        Self { open: commands.map(|command| command.action).collect(), next: before.applied }
    }

    pub(super) fn compare(&mut self, state: Option<&State>) {
        if let Some(state) = state.filter(|state| state.revision.0 == self.next) {
            self.open.retain(|action| check(state, action).is_err());
            self.next += 1;
        }
    }

    /// There is no verdict if a state of the turn was not seen.
    pub(super) fn finish(self, node: &impl NodeView) -> Result<(), Finding> {
        let Some(state) = node.state().filter(|state| state.revision.0 <= self.next) else { return Ok(()) };
        self.open.iter().try_for_each(|action| check(state, action)).map_err(|found| found.nodes([node.id()]))
    }
}

/// Checks a proposal against the state that the leader had when it decided.
fn check(state: &State, action: &Action) -> Result<(), Finding> {
    match action {
        Action::Client { write, placement, .. } => for_client(state, write, placement),
        Action::Assign { placements } => assignments(state, placements),
        Action::MakeRoom { name, vms } => made_room(state, name, vms),
        _ => Ok(()),
    }
}

fn wrong(vm: &Vm, message: String) -> Result<(), Finding> {
    Err(Finding::new("decisions", message).vm(vm.id))
}

fn compare(vm: &Vm, chosen: Option<NodeId>, expected: Option<NodeId>) -> Result<(), Finding> {
    if chosen == expected {
        return Ok(());
    }
    let words = |host: Option<NodeId>| host.map_or("no host".into(), |node| format!("host {}", node.0));
    wrong(vm, format!("should get {}, but the leader chose {}", words(expected), words(chosen)))
}

fn for_client(state: &State, write: &Write, placement: &Placement) -> Result<(), Finding> {
    let (Write::StartVm { name, .. } | Write::MoveVm { name, .. }) = write else { return Ok(()) };
    let Some(vm) = state.vms.get(name) else { return Ok(()) };
    let chosen = if let Placement::On(node) = placement { Some(*node) } else { None };
    match (write, host_of(vm)) {
        (Write::StartVm { .. }, None) if !should_run(vm) => {
            let waits =
                state.vms.values().any(|other| priority(other) > priority(vm) && needs_host(state, other));
            compare(vm, chosen, best(&Room::of(state), vm).filter(|_| !waits))
        }
        (Write::MoveVm { to, restart: false, live, .. }, Some(own)) => {
            let room = Room::of(state);
            let fits =
                |node: &NodeId| if *live { room.fits_with_volumes(vm, *node) } else { room.fits(vm, *node) };
            let meant =
                state.hosts.keys().copied().filter(|node| *node != own && to.is_none_or(|to| to == *node));
            compare(vm, chosen, room.best(vm, meant.filter(fits)))
        }
        _ => Ok(()),
    }
}

/// Waiting VMs get their hosts in the order of their priorities. Later commands may have the last ones.
fn assignments(state: &State, mut placements: &[VmPlacement]) -> Result<(), Finding> {
    let mut room = Room::of(state);
    for vm in waiting(state) {
        let Some((next, rest)) = placements.split_first() else { break };
        let chosen = (next.vm == vm.id).then_some(next.to);
        compare(vm, chosen, best(&room, vm))?;
        if let Some(node) = chosen {
            room.add(vm, node);
            placements = rest;
        }
    }
    match placements.first().and_then(|placement| state.vms.get(&placement.name)) {
        Some(vm) => wrong(vm, "got a host from the leader, although it needs none".into()),
        None => Ok(()),
    }
}

fn made_room(state: &State, name: &VmName, stopped: &[VmPlacement]) -> Result<(), Finding> {
    let (Some(vm), Some(node)) = (state.vms.get(name), stopped.first().map(|first| first.to)) else {
        return Ok(());
    };
    let room = Room::of(state);
    let stops = |other: &Vm| stopped.iter().any(|stopped| stopped.vm == other.id);
    if room.hosts_for(vm).next().is_some() || !room.without(node, stops).fits(vm, node) {
        return wrong(vm, format!("gains nothing from the VMs that stop for it on host {}", node.0));
    }
    let could_stay =
        |kept: &Vm| room.without(node, |other| stops(other) && other.id != kept.id).fits(vm, node);
    let is_wrong = |other: &&&Vm| stops(other) && (priority(other) >= priority(vm) || could_stay(other));
    if let Some(other) = room.on(node).iter().find(is_wrong) {
        return wrong(other, format!("stops for VM {name}, although it is as important or not in the way"));
    }
    least_important_stop(state, vm, node, &stops)
}

/// Checks that less important VMs could not have made the room, here or on another host.
fn least_important_stop(
    state: &State,
    vm: &Vm,
    node: NodeId,
    stops: &dyn Fn(&Vm) -> bool,
) -> Result<(), Finding> {
    let room = Room::of(state);
    let yields = |other: &Vm, to: i64| should_run(other) && other.moves_to.is_none() && priority(other) < to;
    let stopped = || room.on(node).iter().copied().filter(|other| stops(other));
    let could_stay = |kept: &&Vm| {
        room.without(node, |other| other.id != kept.id && stops(other) || yields(other, priority(kept)))
            .fits(vm, node)
    };
    if let Some(other) = stopped().find(could_stay) {
        return wrong(other, format!("stops for VM {}, although less important VMs could", vm.name));
    }
    let highest = stopped().map(priority).max().unwrap_or(i64::MIN);
    let is_cheaper = |host: &&NodeId| room.without(**host, |other| yields(other, highest)).fits(vm, **host);
    // No VM stops only because of an anti-affinity.
    let has_choice = state.hosts.len() <= CHOICE_MAX && vm.spec.scheduling.anti_affinity.is_empty();
    match state.hosts.keys().filter(|host| has_choice && !room.is_made_on(**host)).find(is_cheaper) {
        Some(host) => wrong(vm, format!("could get room on host {} from less important VMs", host.0)),
        None => Ok(()),
    }
}
