//! Effects: an entry changes all that its command has to change, and writes no field above the cluster's feature level.
//!
//! The checker of transitions says only what an entry may change. All other checkers would take a field that was
//! forgotten for the truth.

use std::sync::Arc;

use blixard_node::command::{Action, Command};
use blixard_node::error::RequestError;
use blixard_node::hypervisor::VmReport;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::sessions::Answer;
use blixard_node::state::{State, Vm};

use super::model::{home, host_of, hosts_of, is_lost, is_pinned, keepers, last_start, should_run, writes};
use super::rollouts::first;
use super::{Finding, transitions};
use crate::workload::write_of;

/// An entry, as far as it concerns one VM.
struct Entry<'a> {
    /// The state after it.
    state: &'a State,
    action: &'a Action,
    /// The write for this VM, if it has succeeded.
    write: Option<&'a Write>,
    /// The host that it marks lost.
    lost: Option<NodeId>,
}

/// Checks the VMs that a command may change. `before` has them as they were.
pub(super) fn check(
    before: &[Arc<Vm>],
    state: &State,
    command: &Command,
    answer: Option<&Answer>,
) -> Result<(), Finding> {
    let (action, revision) = (&command.action, state.revision.0);
    let write =
        if let (Action::Client { write, .. }, Some(Ok(_))) = (action, answer) { Some(write) } else { None };
    let lost = match (action, write) {
        (Action::MarkHostLost { node }, _) | (_, Some(Write::MarkHostLost { node })) => Some(*node),
        _ => None,
    };
    let wrong = |property, problem| {
        Finding::new(property, format!("{problem} in entry {revision} ({})", transitions::words(command)))
            .index(revision)
    };
    for old in before {
        let new = state.vms.get(&old.name).filter(|new| new.id == old.id).map(AsRef::as_ref);
        let entry =
            Entry { state, action, lost, write: write.filter(|write| write_of(write).1 == Some(&old.name)) };
        let problem =
            entry.purges(old, new).or_else(|| entry.step(old, new?)).or_else(|| at_rest(state, new?));
        if let Some(problem) = problem {
            return Err(wrong("transitions", problem).vm(old.id));
        }
        if new.is_some_and(|new| level_of(new) > state.level) {
            return Err(wrong("feature-level", "gets a field of a higher feature level").vm(old.id));
        }
    }
    levels(state, command, answer).map_or(Ok(()), |problem| Err(wrong("feature-level", problem)))
}

impl Entry<'_> {
    /// A deletion waits for the hosts that may have data. A lost one counts only if it has the volumes.
    fn purges(&self, old: &Vm, new: Option<&Vm>) -> Option<&'static str> {
        let counts = |node: &NodeId| {
            self.state.hosts.get(node).is_some_and(|host| !host.lost || home(old) == Some(*node))
        };
        let mut purging = new.into_iter().flat_map(|new| &new.purging);
        let is_wrong = match (self.write, self.lost) {
            (Some(Write::DeleteVm { keep_volumes: false, .. }), _) if !old.deleting => {
                !purging.eq(old.hosts.iter().filter(|node| counts(node)))
            }
            (_, Some(node)) => !counts(&node) && purging.any(|other| *other == node),
            _ => false,
        };
        is_wrong.then_some("waits for the wrong hosts to remove its data")
    }

    fn step(&self, old: &Vm, new: &Vm) -> Option<&'static str> {
        let Self { state, action, write, lost } = *self;
        let is_placed =
            new.assigned.is_some() && new.assigned != old.assigned && new.assigned != old.receiver;
        let keeps_pause = old.paused && should_run(new) && !is_placed;
        let was_paused_there =
            lost.is_some() && should_run(old) && old.phase == Phase::Paused && host_of(old) == lost;
        let can_move = should_run(old) && old.phase == Phase::Running && old.moves_to.is_none();
        let must_move = matches!(write, Some(Write::MoveVm { live: true, restart: false, to, .. })
            if can_move && host_of(old).is_some_and(|host| !is_lost(state, host) && *to != Some(host)));
        let gives_up = old.receiver.is_some() && new.receiver.is_none() && new.assigned != old.receiver;
        let must_leave = matches!(write, Some(Write::ChooseVolumes { node, .. })
            if old.volumes_on != Some(*node) && host_of(new).is_some_and(|host| host != *node));
        let adjusts = (matches!(write, Some(Write::ApplyVm { .. } | Write::PauseVm { .. }))
            || must_move && state.level >= Level(7))
            && new.generation != old.generation;
        let has_exited =
            old.phase == Phase::Exited && old.observed_generation == old.generation && old.moves_to.is_none();
        let is_bound = old.volumes_on.is_none() && !matches!(write, Some(Write::ChooseVolumes { .. }));
        let lacks_volumes = |node| is_bound && !keepers(state, new).contains(&node);
        let must_end = has_exited && matches!(action, Action::RaiseLevel { .. }) && state.level >= Level(3);
        first(&[
            (
                !matches!(write, Some(Write::PauseVm { .. })) && new.paused != keeps_pause,
                "gets a wrong pause",
            ),
            (was_paused_there && new.phase != Phase::Paused, "no longer counts as paused"),
            (must_move && new.receiver.is_none(), "does not begin to move"),
            (gives_up && !self.breaks_move(old, new), "gives up its move without a reason"),
            (
                state.level >= Level(7)
                    && new.volumes_on != old.volumes_on
                    && new.volumes_on.is_some_and(|node| !new.hosts.contains(&node)),
                "gets volumes that its deletion would not remove",
            ),
            (must_leave, "stays on its old host"),
            (new.volumes_on.is_some_and(lacks_volumes), "is bound to a host that has no volumes of it"),
            (
                new.adjusted != if adjusts { Some((last_start(old), new.generation)) } else { old.adjusted },
                "gets a wrong last start",
            ),
            (must_end && should_run(new), "has exited, but does not end"),
        ])
    }

    fn breaks_move(&self, old: &Vm, new: &Vm) -> bool {
        let fails = |report: &VmReport| match old.receiver {
            _ if report.run.vm != old.id => false,
            Some((_, epoch)) if report.run.epoch == epoch => {
                matches!(report.phase, Phase::Failed | Phase::Exited)
            }
            _ => {
                report.phase != Phase::Running
                    || report.generation == old.generation && report.reason.starts_with("it did not move")
            }
        };
        matches!(self.action, Action::Report { reports, .. } if reports.iter().any(fails))
            || !should_run(new)
            || new.moves_to.is_some()
            || hosts_of(old).any(|host| is_lost(self.state, host))
    }
}

fn at_rest(state: &State, vm: &Vm) -> Option<&'static str> {
    let lost = host_of(vm).and_then(|node| state.hosts.get(&node)).filter(|host| host.lost);
    let is_stopped = vm.wanted == Wanted::Stopped;
    let has_ended = !is_stopped && !should_run(vm) && state.level >= Level(7);
    let shown: &[Phase] = if has_ended { &[Phase::Exited] } else { &[Phase::Lost, Phase::Paused] };
    let may_execute = lost.is_some_and(|host| (is_stopped || has_ended) && is_pinned(state, vm) && !host.off);
    let has_left = is_stopped && !vm.deleting && vm.assigned.is_none();
    first(&[
        (lost.is_some() && !should_run(vm) && !may_execute, "stays on a lost host"),
        (lost.is_some() && !shown.contains(&vm.phase), "is not shown as lost"),
        (
            has_left && (vm.phase, vm.observed_generation) != (Phase::Stopped, vm.generation),
            "is not shown as stopped",
        ),
    ])
}

/// The first feature level whose replicas can have this VM.
fn level_of(vm: &Vm) -> Level {
    let waits = should_run(vm) && vm.assigned.is_none();
    Level(match vm {
        _ if vm.health.is_some() || vm.adjusted.is_some() => 7,
        _ if vm.volumes_on.is_some() || vm.moves_to.is_some() || waits => 4,
        _ if vm.ended.is_some() => 3,
        _ => 1,
    })
}

/// Older versions are simulated with the newest code. So a missing condition on the level would not make replicas differ.
fn levels(state: &State, command: &Command, answer: Option<&Answer>) -> Option<&'static str> {
    let needs = Level(match &command.action {
        Action::Client { write, .. } => writes::level(write).0,
        Action::RaiseLevel { to } => to.0.max(2),
        Action::ChangeKeyring(_) => 3,
        Action::SetLease { .. }
        | Action::EndEarlierLeases
        | Action::RecordVolumes { .. }
        | Action::MakeRoom { .. } => 4,
        _ => 1,
    });
    let starts = matches!(command.action, Action::Client { write: Write::StartVm { .. }, .. });
    let (level, error) = (state.level.0, answer.and_then(|answer| answer.as_ref().err()));
    first(&[
        (command.level() != needs, "a command names a wrong feature level"),
        (level < 3 && state.changes.iter().next().is_some(), "a change is recorded below feature level 3"),
        (
            level < 4 && state.hosts.values().any(|host| host.off || host.volumes.is_some()),
            "a host gets a field of feature level 4",
        ),
        (
            matches!(error, Some(RequestError::BelowLevel { .. })) && needs <= state.level,
            "a write is refused for its feature level",
        ),
        (
            matches!(error, Some(RequestError::NoHostFits { .. })) && starts && level >= 4,
            "a start does not wait for room",
        ),
    ])
}
