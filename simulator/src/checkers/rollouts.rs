//! Roll-outs: the VMs of a group restart one at a time, the next only when the last is healthy, and none after a
//! failure. No new spec is lost, and a running VM gets only the changes that it can follow.

use blixard_node::spec::{Phase, VmName, Wanted};
use blixard_node::state::RolloutStep::{Cancelled, Failed, Restarting, Verifying, Waiting};
use blixard_node::state::{State, Vm};

use super::Finding;
use super::model::updates::{
    TURN, has_failed, is_healthy, needs_restart, next_spec, others_at, skips_failover, step,
};
use super::model::{host_of, is_lost, should_run};

/// Checks the change of a VM. `applied` is the VM to which a client has given a spec in this entry.
pub(super) fn check(
    state: &State,
    old: &Vm,
    new: Option<&Vm>,
    applied: Option<&VmName>,
) -> Result<(), Finding> {
    let problem =
        new.and_then(|new| change(old, new, applied == Some(&old.name)).or_else(|| at_rest(state, new)));
    match problem.or_else(|| end_of_turn(state, old, new)) {
        Some(problem) => Err(Finding::new("rollouts", problem.into()).vm(old.id).index(state.revision.0)),
        None => Ok(()),
    }
}

/// The problem of the first rule that is broken.
pub(super) fn first(rules: &[(bool, &'static str)]) -> Option<&'static str> {
    rules.iter().find(|(is_broken, _)| *is_broken).map(|(_, problem)| *problem)
}

fn change(old: &Vm, new: &Vm, is_applied: bool) -> Option<&'static str> {
    let is_lost = next_spec(old).is_some_and(|next| next != next_spec(new).unwrap_or(&new.spec));
    let becomes = |next| step(new) == Some(next) && step(old) != Some(next);
    first(&[
        (is_lost && !is_applied && !new.deleting && !becomes(Cancelled), "has lost its new spec"),
        (
            old.spec != new.spec && new.assigned.is_some() && needs_restart(old, &new.spec),
            "got a spec that it cannot follow without a restart",
        ),
        (
            old.rollout.is_none() && next_spec(new).is_some_and(|next| !needs_restart(old, next)),
            "restarts for a change that it can follow",
        ),
        (
            old.rollout.is_none() && new.rollout.is_some() && !is_applied,
            "has a roll-out that nobody asked for",
        ),
        (
            step(old) == Some(Restarting) && becomes(Cancelled) && new.wanted == Wanted::Stopped,
            "has lost its new spec, because it was stopped in its turn",
        ),
        (becomes(Failed) && !has_failed(new), "counts as failed, but is not"),
        (new.health.is_some() && new.phase != Phase::Running, "has a health, but does not run"),
    ])
}

/// A step that is possible must have been taken.
fn at_rest(state: &State, vm: &Vm) -> Option<&'static str> {
    let rollout = vm.rollout.as_ref()?;
    let others = |steps| others_at(state, vm, &rollout.group, steps).next().is_some();
    let can_stop = vm.moves_to.is_none() && vm.receiver.is_none();
    let is_late = match rollout.step {
        Waiting if should_run(vm) => !others(&[Restarting, Verifying]),
        Waiting => vm.assigned.is_none() || vm.wanted == Wanted::Running,
        Restarting if skips_failover(state, vm) => true,
        Restarting => host_of(vm).is_none_or(|host| can_stop && !is_lost(state, host)),
        Verifying => is_healthy(vm) || has_failed(vm),
        Failed => others(&[Waiting]),
        Cancelled => false,
    };
    first(&[
        (TURN.contains(&rollout.step) && others(&TURN), "is updated together with another VM of its group"),
        (is_late, "has not taken the next step of its roll-out"),
    ])
}

/// After a VM's turn, the next VM begins if this one is healthy. Otherwise none does.
fn end_of_turn(state: &State, old: &Vm, new: Option<&Vm>) -> Option<&'static str> {
    let rollout = old.rollout.as_ref().filter(|rollout| TURN.contains(&rollout.step))?;
    if new.and_then(step).is_some_and(|step| TURN.contains(&step)) {
        return None;
    }
    let others = |steps| others_at(state, old, &rollout.group, steps).any(should_run);
    let has_passed = rollout.step == Verifying && new.is_some_and(|new| is_healthy(new) && !has_failed(new));
    first(&[
        (others(&TURN) && !has_passed, "is not healthy, but the next VM of its group is updated"),
        (others(&[Waiting]) && !others(&TURN), "has had its turn, but the others of its group still wait"),
    ])
}
