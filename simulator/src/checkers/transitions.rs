//! Transitions: an entry changes only what its command is about, in the way that the command allows, and a
//! refused command changes nothing. The rules are a table of their own, which uses none of the node's functions.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::command::{Action, Command};
use blixard_node::hypervisor::VmReport;
use blixard_node::ids::{Incarnation, NodeId, Revision};
use blixard_node::message::Assignment;
use blixard_node::request::Write;
use blixard_node::spec::{Phase, RestartPolicy, VmName, Wanted};
use blixard_node::state::hash::hash_of;
use blixard_node::state::sessions::Answer;
use blixard_node::state::{Host, RolloutStep, State, Vm};

use super::model::updates::{next_spec, step};
use super::model::{home, hosts_of, last_start, needs_host, should_run};
use super::{Finding, addresses, rollouts};
use crate::workload::write_of;

/// The part of a command that is about one VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Create,
    Start,
    Stop,
    Delete,
    Update,
    Apply,
    Pause,
    /// The change of another VM of its group.
    Rollout,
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

/// The VMs and hosts before a command.
#[derive(Debug)]
pub(super) struct Before {
    vms: Vec<Arc<Vm>>,
    hosts: BTreeMap<NodeId, HostFacts>,
    /// The assignments of the hosts that the command may concern.
    assignments: Vec<(NodeId, Vec<Assignment>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct HostFacts {
    spec_hash: u64,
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
            spec_hash: hash_of(&host.spec),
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
    // A restored cluster holds back the assignments of all hosts while it awaits some.
    let is_waiting = state.hosts.values().any(|host| host.awaited);
    let mut hosts: Vec<NodeId> = seats.chain(state.hosts.keys().copied().filter(|_| is_waiting)).collect();
    hosts.sort_unstable();
    hosts.dedup();
    Before {
        vms: state.vms.values().cloned().collect(),
        hosts: state.hosts.iter().map(|(node, host)| (*node, HostFacts::of(host))).collect(),
        assignments: hosts.into_iter().map(|node| (node, assignments(state, node))).collect(),
    }
}

/// A host that only removes the data of a VM has no use for its artifact.
fn assignments(state: &State, node: NodeId) -> Vec<Assignment> {
    let mut all = state.assignments(node);
    all.iter_mut().filter(|assigned| assigned.has_left).for_each(|assigned| assigned.artifact = None);
    all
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
    let is_refused = matches!(answer, Some(Err(_)));
    let changed = changed_vms(&before.vms, state);
    for (old, new) in changed.iter().filter_map(|(old, new)| Some(((*old)?, *new))) {
        let name = &old.name;
        if forgets_volumes(command, old, new) {
            return Err(wrong(format!("no longer waits for the removal of the volumes of VM {name}")));
        }
        let Some(new) = new else {
            let leaves = matches!(cause(command, old), Cause::Delete | Cause::Report | Cause::Host);
            if is_refused || !(leaves && (old.deleting || cause(command, old) == Cause::Delete)) {
                return Err(wrong("removed a VM".into()));
            }
            continue;
        };
        if old != new
            && let Some(why) =
                if is_refused { Some("although it was refused".into()) } else { vm(state, command, old, new) }
        {
            return Err(wrong(format!("changed VM {name}: {why}")));
        }
    }
    for new in changed.iter().filter_map(|(old, new)| new.filter(|_| old.is_none())) {
        let name = &new.name;
        let is_right = matches!(&command.action, Action::Client { write: Write::CreateVm { name: meant, spec }, .. }
            if meant == name && *spec == new.spec && new.id.0 == revision.0 && new.wanted == Wanted::Stopped
                && new.assigned.is_none() && new.generation.0 == 1 && !new.deleting);
        if is_refused || !is_right {
            return Err(wrong(format!("created VM {name} in another way than it was asked to")));
        }
    }
    let applied = if let Action::Client { write: Write::ApplyVm { name, .. }, .. } = &command.action {
        Some(name)
    } else {
        None
    };
    for (old, new) in &changed {
        old.iter().try_for_each(|old| rollouts::check(state, old, *new, applied))?;
        new.iter().try_for_each(|new| addresses::check(state, *old, new))?;
    }
    hosts(before, state, command, is_refused).map_err(|(node, why)| wrong(why).nodes([node]))?;
    uninformed(before, state, &changed).map_or(Ok(()), |node| {
        Err(wrong(format!("changed the assignments of host {}, which cannot notice it", node.0))
            .nodes([node]))
    })
}

/// A VM before and after a command. None where it does not exist.
type ChangedVm<'a> = (Option<&'a Vm>, Option<&'a Vm>);

fn changed_vms<'a>(before: &'a [Arc<Vm>], state: &'a State) -> Vec<ChangedVm<'a>> {
    let (mut old, mut changed) = (before.iter().peekable(), Vec::new());
    for new in state.vms.values() {
        if old.next_if(|old| Arc::ptr_eq(old, new)).is_some() {
            continue;
        }
        while let Some(gone) = old.next_if(|old| old.name <= new.name && old.id != new.id) {
            changed.push((Some(&**gone), None));
        }
        changed.push((old.next_if(|old| old.id == new.id).map(AsRef::as_ref), Some(&**new)));
    }
    changed.extend(old.map(|gone| (Some(&**gone), None)));
    changed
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
            Write::ApplyVm { name, .. } if *name == vm.name => Cause::Apply,
            Write::PauseVm { name, .. } if *name == vm.name => Cause::Pause,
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
        Action::Report { node, reports } if reports.iter().any(|report| is_current(report, *node, vm)) => {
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

/// Whether a report is about the run that the VM has on this host.
fn is_current(report: &VmReport, node: NodeId, vm: &Vm) -> bool {
    let seat = [vm.assigned, vm.receiver].into_iter().flatten().find(|(host, _)| *host == node);
    report.run.vm == vm.id && report.run.epoch == seat.map_or(vm.epoch, |(_, epoch)| epoch)
}

/// Whether a deletion stops waiting for the host with the volumes, only because that is lost.
fn forgets_volumes(command: &Command, old: &Vm, new: Option<&Vm>) -> bool {
    matches!(&command.action, Action::MarkHostLost { node } if home(old) == Some(*node)
        && old.purging.contains(node) && new.is_none_or(|new| !new.purging.contains(node)))
}

/// The first change of a VM that the command does not allow.
fn vm(state: &State, command: &Command, old: &Vm, new: &Vm) -> Option<String> {
    use Cause as C;
    let cause = match cause(command, old) {
        C::Other if old.rollout.is_some() => C::Rollout,
        C::Other => return Some("it is not about this VM".into()),
        cause => cause,
    };
    let adjusts = [C::Apply, C::Pause].contains(&cause);
    // The checker of roll-outs looks at these two steps.
    let rolls_out = next_spec(old) == Some(&new.spec) && new.assigned.is_none();
    let restarts = step(new) == Some(RolloutStep::Restarting) && new.moves_to == new.last_host;
    let ends = old.ended != new.ended && !adjusts;
    let by_client = [C::Start, C::Stop, C::Delete, C::Update, C::Apply, C::Pause, C::Move, C::MoveLive];
    let (was_on, is_on) = (old.assigned.map(|(node, _)| node), new.assigned.map(|(node, _)| node));
    let starts = new.assigned.is_some() && new.assigned != old.assigned;
    let is_updated = rolls_out || cause == C::Apply;
    let loses_host = was_on.is_some() && is_on.is_none() && !(is_updated && needs_host(state, old));
    let rules: [(&str, bool, &[Cause]); 19] = [
        ("its spec", old.spec != new.spec && !rolls_out, &[C::Update, C::Apply]),
        ("it is to pause", !old.paused && new.paused, &[C::Pause]),
        ("its generation", old.generation != new.generation, &by_client),
        ("it is to run", old.wanted != new.wanted && new.wanted == Wanted::Running, &[C::Start]),
        ("it is to stop", old.wanted != new.wanted && new.wanted == Wanted::Stopped, &[C::Stop, C::Delete]),
        ("it is deleted", !old.deleting && new.deleting, &[C::Delete]),
        ("it is not deleted any more", old.deleting && !new.deleting, &[]),
        ("it gets a host", was_on.is_none() && is_on.is_some(), &[C::Start, C::Assign]),
        ("it gets another host", starts && was_on.is_some(), &[C::Assign, C::Report]),
        ("it loses its host", loses_host, &[C::Stop, C::Delete, C::Report, C::Host, C::Choose]),
        ("it is on its host under another epoch", starts && was_on == is_on, &[C::Assign]),
        ("its epoch", old.epoch != new.epoch, &[C::Start, C::Assign, C::MoveLive]),
        ("it gets an artifact", old.artifact.is_none() && new.artifact.is_some(), &[C::Report]),
        (
            "it loses its artifact",
            old.artifact.is_some() && new.artifact.is_none() && !rolls_out,
            &[C::Update, C::Apply],
        ),
        ("it ends for good", ends, &[C::Report, C::Level]),
        (
            "it uses other volumes",
            old.volumes_on != new.volumes_on,
            &[C::Start, C::Assign, C::Report, C::Choose, C::Volumes],
        ),
        (
            "it moves",
            new.moves_to.is_some() && old.moves_to != new.moves_to && !restarts,
            &[C::Move, C::MakeRoom],
        ),
        ("it moves while it runs", new.receiver.is_some() && old.receiver != new.receiver, &[C::MoveLive]),
        (
            "it runs or has exited",
            old.phase != new.phase && matches!(new.phase, Phase::Running | Phase::Exited),
            &[C::Report],
        ),
    ];
    let not_allowed = rules.iter().find(|(_, changed, by)| *changed && !by.contains(&cause));
    let is_next = |old: u64, new: u64| new == old || new == old + 1;
    let lacks_report = |phase, since| match &command.action {
        Action::Report { reports, .. } => !reports.iter().any(|report| {
            (report.run.vm, report.phase) == (old.id, phase)
                && (since..=old.generation).contains(&report.generation)
        }),
        _ => false,
    };
    let wrong = [
        (adjusts && should_run(old) != should_run(new), "it starts or ends"),
        (ends && lacks_report(Phase::Exited, last_start(old)), "it has not exited since its last start"),
        (loses_host && lacks_report(Phase::Stopped, old.generation), "its newest generation has not stopped"),
        (
            old.artifact.is_some() && new.artifact.is_some() && old.artifact != new.artifact,
            "another artifact",
        ),
        (
            old.spec != new.spec && new.artifact.is_some() && is_on.is_none(),
            "it keeps the artifact of its old spec",
        ),
        (
            (old.spec != new.spec && !rolls_out || old.wanted != new.wanted)
                && old.generation == new.generation,
            "its generation stays",
        ),
        (cause == C::Start && should_run(old), "it should run already"),
        (cause == C::Update && old.spec == new.spec, "it has this spec already"),
        (starts && !should_run(new), "it gets a host, but should not run"),
        (new.transitions.len() > 16, "it has too many events"),
        (new.transitions.back().is_some_and(|last| last.phase != new.phase), "its last event is missing"),
        (!is_next(old.generation.0, new.generation.0), "its generation does not rise by one"),
        (!is_next(old.epoch.0, new.epoch.0), "its epoch does not rise by one"),
        (new.observed_generation < old.observed_generation, "it was seen at an older generation"),
        (new.observed_generation > new.generation, "it was seen at a generation that it does not have"),
        (
            // The VM may have exited before its host knew of a new policy.
            ends && new.spec.restart == RestartPolicy::Always && new.adjusted.is_none(),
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
            (is_lost && !new.lost, "it is not lost"),
            (state.hosts[node].off && !new.lost, "it is available, but counts as off"),
            (old.lost && !new.lost && !is_back && !joins, "it is not lost any more"),
            (old.spec_hash != new.spec_hash && !joins, "its address, capacity or labels"),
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
        Some(node) if reported != Some(*node) || state.removed.contains(node) => {
            Err((*node, format!("added host {}", node.0)))
        }
        _ => Ok(()),
    }
}

fn is_volumes(command: &Command, node: NodeId) -> bool {
    matches!(&command.action, Action::RecordVolumes { node: meant, .. } if *meant == node)
}

/// A host whose assignments have changed, but not their revision: it would never learn of that.
fn uninformed(before: &Before, state: &State, vms: &[ChangedVm<'_>]) -> Option<NodeId> {
    let is_old =
        |node: &NodeId| state.hosts.get(node).is_some_and(|host| host.assignments_revision != state.revision);
    let changed = before.assignments.iter().filter(|(node, _)| is_old(node));
    let mut changed =
        changed.filter(|(node, old)| !state.hosts[node].lost && assignments(state, *node) != *old);
    if let Some((node, _)) = changed.next() {
        return Some(*node);
    }
    let seats = |vm: Option<&Vm>| vm.map_or([None; 2], |vm| [vm.assigned, vm.receiver]);
    let entered = vms.iter().flat_map(|(old, new)| {
        seats(*new).into_iter().flatten().filter(move |seat| !seats(*old).contains(&Some(*seat)))
    });
    entered.map(|(node, _)| node).find(is_old)
}

/// The command, for messages.
pub(super) fn words(command: &Command) -> String {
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
