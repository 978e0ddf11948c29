//! Transitions: an entry changes only what its command is about, in the way that the command allows, and a
//! refused command changes nothing. The rules are a table of their own, which uses none of the node's functions.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::command::{Action, Command, HostSpec};
use blixard_node::error::RequestError;
use blixard_node::ids::{Epoch, Incarnation, NodeId, Revision};
use blixard_node::message::Assignment;
use blixard_node::request::Write;
use blixard_node::spec::{Phase, RestartPolicy, VmName, Wanted};
use blixard_node::state::sessions::Answer;
use blixard_node::state::{Host, State, Vm};

use super::Finding;
use crate::workload::write_of;

/// The part of a command that is about one VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Create,
    Start,
    Stop,
    Delete,
    Update,
    Move,
    MoveLive,
    Choose,
    /// The scheduler.
    Assign,
    MakeRoom,
    /// A host has reported it.
    Report,
    /// A host was lost, or came back.
    Host,
    Volumes,
    Level,
    Other,
}

/// What a command may change, as it was before.
#[derive(Debug)]
pub(super) struct Before {
    vms: BTreeMap<VmName, Arc<Vm>>,
    hosts: BTreeMap<NodeId, HostFacts>,
    /// The assignments of the hosts that the command may concern.
    assignments: Vec<(NodeId, Vec<Assignment>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct HostFacts {
    spec: HostSpec,
    incarnation: Incarnation,
    cordoned: bool,
    leaving: bool,
    lost: bool,
    volumes_hash: u64,
    assignments_revision: Revision,
}

impl HostFacts {
    fn of(host: &Host) -> Self {
        Self {
            spec: host.spec.clone(),
            incarnation: host.incarnation,
            cordoned: host.cordoned,
            leaving: host.leaving,
            lost: host.lost,
            volumes_hash: host.volumes_hash,
            assignments_revision: host.assignments_revision,
        }
    }
}

/// `names` are the VMs that the command may change.
pub(super) fn before(state: &State, names: &[VmName]) -> Before {
    let seats = names.iter().filter_map(|name| state.vm(name)).flat_map(hosts_of);
    let mut hosts: Vec<NodeId> = seats.collect();
    hosts.sort_unstable();
    hosts.dedup();
    Before {
        vms: state.vms.clone(),
        hosts: state.hosts.iter().map(|(node, host)| (*node, HostFacts::of(host))).collect(),
        assignments: hosts.into_iter().map(|node| (node, state.assignments(node))).collect(),
    }
}

/// The hosts that have something to do for a VM.
fn hosts_of(vm: &Vm) -> impl Iterator<Item = NodeId> {
    let seats = [vm.assigned, vm.receiver].into_iter().flatten().map(|(node, _)| node);
    seats.chain(vm.purging.iter().copied())
}

/// Checks the step from `before` to `state`.
pub(super) fn check(
    before: &Before,
    state: &State,
    command: &Command,
    answer: Option<&Answer>,
) -> Result<(), Finding> {
    let revision = state.revision;
    let wrong = |what: String| {
        Finding::new("transitions", format!("entry {} ({}) {what}", revision.0, words(command)))
            .index(revision.0)
    };
    if let Some(Err(error)) = answer
        && let Some(why) = unjustified(error, before, state)
    {
        return Err(wrong(format!("was refused with {}, {why}", error.code())));
    }
    let is_refused = matches!(answer, Some(Err(_)));
    for (name, old) in &before.vms {
        let new = state.vms.get(name).filter(|new| new.id == old.id);
        let Some(new) = new else {
            let leaves = matches!(cause(command, old), Cause::Delete | Cause::Report | Cause::Host);
            if is_refused || !(leaves && (old.deleting || cause(command, old) == Cause::Delete)) {
                return Err(wrong("removed a VM".into()).vm(old.id));
            }
            continue;
        };
        if !Arc::ptr_eq(old, new)
            && **old != **new
            && let Some(why) =
                if is_refused { Some("although it was refused".into()) } else { vm(command, old, new) }
        {
            return Err(wrong(format!("changed VM {name}: {why}")).vm(old.id));
        }
    }
    for (name, new) in
        state.vms.iter().filter(|(name, new)| before.vms.get(*name).is_none_or(|old| old.id != new.id))
    {
        let is_right = matches!(&command.action, Action::Client { write: Write::CreateVm { name: meant, spec }, .. }
            if meant == name && *spec == new.spec && new.id.0 == revision.0 && new.wanted == Wanted::Stopped
                && new.assigned.is_none() && new.generation.0 == 1 && !new.deleting);
        if is_refused || !is_right {
            return Err(wrong(format!("created VM {name} in another way than it was asked to")).vm(new.id));
        }
    }
    hosts(before, state, command, is_refused).map_err(|(node, why)| wrong(why).nodes([node]))?;
    unheard(before, state).map_or(Ok(()), |node| {
        Err(wrong(format!("changed the assignments of host {}, which cannot notice it", node.0))
            .nodes([node]))
    })
}

/// The reason why `command` may change this VM.
fn cause(command: &Command, vm: &Vm) -> Cause {
    let is_on = |node: &NodeId| hosts_of(vm).any(|host| host == *node);
    let on_host = |node: &NodeId, cause| if is_on(node) { cause } else { Cause::Other };
    match &command.action {
        Action::Client { write, .. } => match write {
            Write::CreateVm { name, .. } if *name == vm.name => Cause::Create,
            Write::StartVm { name, .. } if *name == vm.name => Cause::Start,
            Write::StopVm { name, .. } if *name == vm.name => Cause::Stop,
            Write::DeleteVm { name, .. } if *name == vm.name => Cause::Delete,
            Write::UpdateVm { name, .. } if *name == vm.name => Cause::Update,
            Write::MoveVm { name, restart: false, live: true, .. } if *name == vm.name => Cause::MoveLive,
            Write::MoveVm { name, .. } if *name == vm.name => Cause::Move,
            Write::ChooseVolumes { name, .. } if *name == vm.name => Cause::Choose,
            Write::MarkHostLost { node } => on_host(node, Cause::Host),
            _ => Cause::Other,
        },
        Action::Assign { placements } if placements.iter().any(|placement| placement.vm == vm.id) => {
            Cause::Assign
        }
        Action::MakeRoom { vms, .. } if vms.iter().any(|placement| placement.vm == vm.id) => Cause::MakeRoom,
        Action::Report { node, reports } if reports.iter().any(|report| report.run.vm == vm.id) => {
            on_host(node, Cause::Report)
        }
        Action::MarkHostLost { node } | Action::MarkHostAvailable { node } | Action::AddHost { node, .. } => {
            on_host(node, Cause::Host)
        }
        Action::RecordVolumes { node, .. } => on_host(node, Cause::Volumes),
        Action::RaiseLevel { .. } => Cause::Level,
        _ => Cause::Other,
    }
}

/// The first change of a VM that the command does not allow.
fn vm(command: &Command, old: &Vm, new: &Vm) -> Option<String> {
    use Cause as C;
    let cause = cause(command, old);
    if cause == C::Other {
        return Some("it is not about this VM".into());
    }
    let by_client = [C::Start, C::Stop, C::Delete, C::Update, C::Move, C::MoveLive];
    let (was_on, is_on) = (old.assigned.map(|(node, _)| node), new.assigned.map(|(node, _)| node));
    let starts = new.assigned.is_some() && new.assigned != old.assigned;
    let rules: [(&str, bool, &[Cause]); 18] = [
        ("its spec", old.spec != new.spec, &[C::Update]),
        ("its generation", old.generation != new.generation, &by_client),
        ("it is to run", old.wanted != new.wanted && new.wanted == Wanted::Running, &[C::Start]),
        ("it is to stop", old.wanted != new.wanted && new.wanted == Wanted::Stopped, &[C::Stop, C::Delete]),
        ("it is deleted", !old.deleting && new.deleting, &[C::Delete]),
        ("it is not deleted any more", old.deleting && !new.deleting, &[]),
        ("it gets a host", was_on.is_none() && is_on.is_some(), &[C::Start, C::Assign]),
        ("it gets another host", starts && was_on.is_some(), &[C::Assign, C::Report]),
        (
            "it loses its host",
            was_on.is_some() && is_on.is_none(),
            &[C::Stop, C::Delete, C::Report, C::Host, C::Choose],
        ),
        ("it is on its host under another epoch", starts && was_on == is_on, &[C::Assign]),
        ("its epoch", old.epoch != new.epoch, &[C::Start, C::Assign, C::MoveLive]),
        ("it gets an artifact", old.artifact.is_none() && new.artifact.is_some(), &[C::Report]),
        ("it loses its artifact", old.artifact.is_some() && new.artifact.is_none(), &[C::Update]),
        ("it ends for good", old.ended != new.ended, &[C::Report, C::Level]),
        (
            "it uses other volumes",
            old.volumes_on != new.volumes_on,
            &[C::Start, C::Assign, C::Report, C::Choose, C::Volumes],
        ),
        ("it moves", new.moves_to.is_some() && old.moves_to != new.moves_to, &[C::Move, C::MakeRoom]),
        ("it moves while it runs", new.receiver.is_some() && old.receiver != new.receiver, &[C::MoveLive]),
        (
            "it runs or has exited",
            old.phase != new.phase && matches!(new.phase, Phase::Running | Phase::Exited),
            &[C::Report],
        ),
    ];
    let not_allowed = rules.iter().find(|(_, changed, by)| *changed && !by.contains(&cause));
    let is_next = |old: u64, new: u64| new == old || new == old + 1;
    let wrong = [
        (
            old.artifact.is_some() && new.artifact.is_some() && old.artifact != new.artifact,
            "another artifact",
        ),
        (!is_next(old.generation.0, new.generation.0), "its generation does not rise by one"),
        (!is_next(old.epoch.0, new.epoch.0), "its epoch does not rise by one"),
        (new.observed_generation < old.observed_generation, "it was seen at an older generation"),
        (new.observed_generation > new.generation, "it was seen at a generation that it does not have"),
        (
            new.ended != old.ended && new.spec.restart == RestartPolicy::Always,
            "its restart policy never ends it",
        ),
        (!new.hosts.is_superset(&old.hosts), "a host that may have its data is forgotten"),
        (starts && !is_on.is_some_and(|node| new.hosts.contains(&node)), "its new host is not remembered"),
        (starts && new.last_host != is_on, "another host counts as its last one"),
        (!starts && new.last_host != old.last_host, "its last host changes, although it does not move"),
        (old.phase != new.phase && new.since != command.at, "its phase has another time"),
        (starts && was_on != is_on && new.restarts != 0, "its restarts on the old host count"),
        (is_on.is_none() && matches!(new.phase, Phase::Running | Phase::Starting), "it runs without a host"),
    ];
    match (not_allowed, wrong.iter().find(|(is, _)| *is)) {
        (Some((what, ..)), _) => Some((*what).into()),
        (None, Some((_, what))) => Some((*what).into()),
        (None, None) => None,
    }
}

/// The first change of a host that the command does not allow.
fn hosts(
    before: &Before,
    state: &State,
    command: &Command,
    is_refused: bool,
) -> Result<(), (NodeId, String)> {
    let (cordons, leaves, reported) = match &command.action {
        Action::Client { write: Write::CordonHost { node, cordoned, .. }, .. } => {
            (Some((*node, *cordoned)), None, None)
        }
        Action::Client { write: Write::RemoveHost { node }, .. } => (None, Some(*node), None),
        Action::AddHost { node, .. } => (None, None, Some(*node)),
        _ => (None, None, None),
    };
    for (node, old) in &before.hosts {
        let Some(new) = state.hosts.get(node).map(HostFacts::of) else {
            let may =
                matches!(&command.action, Action::DropHost { node: meant } if meant == node) && old.leaving;
            if may && state.removed.contains(node) {
                continue;
            }
            return Err((*node, format!("removed host {}", node.0)));
        };
        let is_lost = matches!(&command.action, Action::MarkHostLost { node: meant } if meant == node);
        let is_back = matches!(&command.action, Action::MarkHostAvailable { node: meant } if meant == node);
        let joins = reported == Some(*node);
        let wrong = [
            (old.cordoned != new.cordoned && cordons != Some((*node, new.cordoned)), "its cordon"),
            (old.leaving != new.leaving && !(new.leaving && leaves == Some(*node)), "whether it leaves"),
            (!old.lost && new.lost && !is_lost, "it is lost"),
            (old.lost && !new.lost && !is_back && !joins, "it is not lost any more"),
            (old.spec != new.spec && !joins, "its address, capacity or labels"),
            (old.incarnation != new.incarnation && !joins, "its incarnation"),
            (old.volumes_hash != new.volumes_hash && !is_volumes(command, *node), "its volumes"),
            (new.assignments_revision < old.assignments_revision, "its assignments get older"),
            (is_refused && *old != new, "although it was refused"),
        ];
        if let Some((_, what)) = wrong.iter().find(|(is, _)| *is) {
            return Err((*node, format!("changed host {}: {what}", node.0)));
        }
    }
    match state.hosts.keys().find(|node| !before.hosts.contains_key(node)) {
        Some(node) if reported != Some(*node) => Err((*node, format!("added host {}", node.0))),
        _ => Ok(()),
    }
}

fn is_volumes(command: &Command, node: NodeId) -> bool {
    matches!(&command.action, Action::RecordVolumes { node: meant, .. } if *meant == node)
}

/// A host whose assignments have changed, but not their revision: it would never learn of that.
fn unheard(before: &Before, state: &State) -> Option<NodeId> {
    let is_old =
        |node: &NodeId| state.hosts.get(node).is_some_and(|host| host.assignments_revision != state.revision);
    let changed = before.assignments.iter().filter(|(node, _)| is_old(node));
    let mut changed =
        changed.filter(|(node, old)| !state.hosts[node].lost && state.assignments(*node) != *old);
    if let Some((node, _)) = changed.next() {
        return Some(*node);
    }
    let seat = |vm: &Arc<Vm>| -> [Option<(NodeId, Epoch)>; 2] { [vm.assigned, vm.receiver] };
    let is_new = |new: &&Arc<Vm>| before.vms.get(&new.name).is_none_or(|old| !Arc::ptr_eq(old, new));
    let entered = state.vms.values().filter(is_new).flat_map(|new| {
        let old = before.vms.get(&new.name).map(seat).unwrap_or_default();
        seat(new).into_iter().flatten().filter(move |seat| !old.contains(&Some(*seat)))
    });
    entered.map(|(node, _)| node).find(is_old)
}

/// Why the state does not justify an error.
fn unjustified(error: &RequestError, before: &Before, state: &State) -> Option<&'static str> {
    let vm = |name: &VmName| before.vms.get(name);
    let (is_justified, why) = match error {
        RequestError::VmNotFound { name } => (vm(name).is_none(), "although there is such a VM"),
        RequestError::VmExists { name } => {
            (vm(name).is_some_and(|vm| !vm.deleting), "although there is no such VM")
        }
        RequestError::VmDeleting { name } => {
            (vm(name).is_some_and(|vm| vm.deleting), "although the VM is not being deleted")
        }
        RequestError::GenerationConflict { name, expected, actual } => {
            let is_so = vm(name).is_some_and(|vm| vm.generation == *actual && expected != actual);
            (is_so, "although the VM has that generation")
        }
        RequestError::VmNotStopped { name } => {
            let runs = |vm: &Arc<Vm>| vm.wanted == Wanted::Running || vm.assigned.is_some();
            (vm(name).is_some_and(runs), "although the VM is stopped")
        }
        RequestError::HostNotFound { node } => {
            (!before.hosts.contains_key(node), "although there is such a host")
        }
        RequestError::HostBusy { node, .. } => {
            let needs = |vm: &Arc<Vm>| {
                hosts_of(vm).any(|host| host == *node)
                    || vm.volumes_on == Some(*node)
                    || vm.last_host == Some(*node)
            };
            (before.vms.values().any(needs), "although the host has nothing to do")
        }
        RequestError::LastHost { node } => {
            let is_other = |(other, host): (&NodeId, &HostFacts)| other != node && !host.leaving;
            (!before.hosts.iter().any(is_other), "although there are others")
        }
        RequestError::TooManyVms { max } => (before.vms.len() as u64 >= *max, "although there is room"),
        RequestError::BelowLevel { level, needs, .. } => {
            (*level == state.level && needs > level, "although the cluster has that level")
        }
        _ => return None,
    };
    (!is_justified).then_some(why)
}

/// The command, for messages.
fn words(command: &Command) -> String {
    match &command.action {
        Action::Client { write, .. } => {
            let (kind, vm) = write_of(write);
            vm.map_or_else(|| kind.into(), |vm| format!("{kind} {vm}"))
        }
        Action::AddHost { node, .. } => format!("host {} joins", node.0),
        Action::DropHost { node } => format!("host {} leaves", node.0),
        Action::MarkHostLost { node } => format!("host {} is lost", node.0),
        Action::MarkHostAvailable { node } => format!("host {} is back", node.0),
        Action::Assign { .. } => "placements".into(),
        Action::Report { node, .. } => format!("a report of host {}", node.0),
        Action::RaiseLevel { to } => format!("feature level {}", to.0),
        Action::ChangeKeyring(_) => "keys".into(),
        Action::SetLease { .. } | Action::EndEarlierLeases => "leases".into(),
        Action::RecordVolumes { node, .. } => format!("the volumes of host {}", node.0),
        Action::MakeRoom { name, .. } => format!("room for {name}"),
    }
}

#[cfg(test)]
mod tests;
