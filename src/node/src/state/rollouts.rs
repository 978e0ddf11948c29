//! Roll-outs: updates that need a restart. VMs with the same label `group` take turns.
//!
//! Each step follows from the replicated state, so a roll-out needs no client and survives a new leader.
//! A VM gets its new spec while no host has it. The scheduler then places it like any other VM.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Vm;
use super::apply::Apply;
use crate::spec::{Health, Phase, VmName, VmSpec, Wanted};

/// An update of a VM that is not complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    /// The group in which the VM takes its turn. Empty if it waits for no other VM.
    pub group: String,
    pub step: RolloutStep,
    /// The new spec, until the VM has it.
    pub spec: Option<Arc<VmSpec>>,
}

/// The progress of a [`Rollout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RolloutStep {
    /// The VM keeps its old spec until its turn.
    Waiting,
    /// The VM stops, to start with the new spec.
    Restarting,
    /// The VM has the new spec, and is not healthy yet.
    Verifying,
    /// The VM has failed with the new spec. The group accepts no updates of other VMs.
    Failed,
    /// The VM keeps its old spec, because the roll-out has stopped before its turn.
    Cancelled,
}

impl RolloutStep {
    const HOLD_GROUP: [Self; 3] = [Self::Restarting, Self::Verifying, Self::Failed];

    /// Whether the other VMs of the group have to wait for this one.
    #[must_use]
    pub fn holds_group(self) -> bool {
        Self::HOLD_GROUP.contains(&self)
    }
}

/// The VMs of all groups with a roll-out, by group and step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rollouts(BTreeMap<(String, RolloutStep), BTreeSet<VmName>>);

impl Rollouts {
    fn key(vm: &Vm) -> Option<(String, RolloutStep)> {
        let rollout = vm.rollout.as_ref().filter(|rollout| !rollout.group.is_empty())?;
        Some((rollout.group.clone(), rollout.step))
    }

    pub(super) fn add(&mut self, vm: &Vm) {
        if let Some(key) = Self::key(vm) {
            self.0.entry(key).or_default().insert(vm.name.clone());
        }
    }

    pub(super) fn remove(&mut self, vm: &Vm) {
        if let Some(key) = Self::key(vm)
            && self.0.get_mut(&key).is_some_and(|names| names.remove(&vm.name) && names.is_empty())
        {
            self.0.remove(&key);
        }
    }

    pub(super) fn at<'a>(
        &'a self,
        group: &str,
        step: RolloutStep,
    ) -> impl Iterator<Item = &'a VmName> + use<'a> {
        self.0.get(&(group.to_owned(), step)).into_iter().flatten()
    }

    /// The number of VMs that the others of a group wait for.
    pub(super) fn holders(&self, group: &str) -> usize {
        RolloutStep::HOLD_GROUP.into_iter().flat_map(|step| self.at(group, step)).count()
    }
}

impl Apply<'_> {
    /// Takes all steps that the changes of this command have made possible.
    pub(super) fn advance_rollouts(&mut self) {
        while let Some(name) = self.state.changed_rollouts.pop_first() {
            self.advance_rollout(&name);
        }
    }

    fn advance_rollout(&mut self, name: &VmName) {
        use RolloutStep::{Cancelled, Failed, Restarting, Verifying, Waiting};
        let Some(vm) = self.state.vm(name) else { return };
        let Some(Rollout { group, step, .. }) = vm.rollout.clone() else { return };
        let (is_stopped, is_free) = (vm.wanted == Wanted::Stopped, vm.assigned.is_none());
        match step {
            Waiting if is_free && (is_stopped || vm.has_ended()) => self.take_new_spec(name, None),
            Waiting if vm.has_ended() => self.set_step(name, Some(Cancelled)),
            Waiting if !is_stopped && self.state.rollouts.holders(&group) == 0 => {
                self.set_step(name, Some(Restarting));
            }
            Restarting if vm.has_ended() => self.stop_rollout(name, Some(Cancelled)),
            Restarting if is_free => self.take_new_spec(name, (!group.is_empty()).then_some(Verifying)),
            // A local volume would bind the VM to the lost host.
            Restarting if self.state.is_unplaced(vm) && !vm.newest_spec().local_volume => {
                self.leave_lost_host(name);
            }
            Restarting => self.stop_for_update(name),
            Verifying if has_failed(vm) => self.stop_rollout(name, Some(Failed)),
            Verifying if has_passed(vm) => {
                self.set_step(name, None);
                let runs = |next: &&VmName| {
                    self.state.vm(next).is_some_and(|vm| vm.wanted == Wanted::Running && !vm.has_ended())
                };
                let next = self.state.rollouts.at(&group, Waiting).find(runs).cloned();
                self.state.changed_rollouts.extend(next);
            }
            Waiting | Verifying | Failed | Cancelled => {}
        }
    }

    /// Ends the turn of a VM that a client stops or deletes. Nothing has shown that its new spec works, so the
    /// others of the group keep their old ones. The VM itself gets the new spec when it has stopped.
    pub(super) fn leave_rollout(&mut self, name: &VmName, is_deleted: bool) {
        let Some(rollout) = self.state.vm(name).and_then(|vm| vm.rollout.as_ref()) else { return };
        let step = (rollout.spec.is_some() && !is_deleted).then_some(RolloutStep::Waiting);
        if rollout.step.holds_group() { self.stop_rollout(name, step) } else { self.set_step(name, step) }
    }

    /// Cancels the updates that wait for a VM, and gives that VM its next step.
    fn stop_rollout(&mut self, name: &VmName, step: Option<RolloutStep>) {
        let Some(rollout) = self.state.vm(name).and_then(|vm| vm.rollout.as_ref()) else { return };
        let waiting: Vec<VmName> =
            self.state.rollouts.at(&rollout.group, RolloutStep::Waiting).cloned().collect();
        waiting.iter().for_each(|other| self.set_step(other, Some(RolloutStep::Cancelled)));
        self.set_step(name, step);
    }

    /// The VM does not wait for a failover, because its old spec may fit on no other host.
    fn leave_lost_host(&mut self, name: &VmName) {
        let Some((node, _)) = self.state.vm(name).and_then(|vm| vm.assigned) else { return };
        self.state.with_vm(name, |vm| vm.assigned = None);
        self.mark_changed(node);
    }

    fn stop_for_update(&mut self, name: &VmName) {
        let vm = self.state.vm(name).filter(|vm| vm.moves_to.is_none() && vm.receiver.is_none());
        let Some((node, _)) = vm.and_then(|vm| vm.assigned) else { return };
        if self.state.hosts.get(&node).is_some_and(|host| !host.lost) {
            self.state.with_vm(name, |vm| {
                vm.moves_to = Some(node);
                vm.set_phase(Phase::Stopping, "restarting for an update", self.now);
            });
            self.mark_changed(node);
        }
    }

    fn take_new_spec(&mut self, name: &VmName, step: Option<RolloutStep>) {
        self.state.with_vm(name, |vm| vm.set_spec(vm.newest_spec().clone()));
        self.set_step(name, step);
    }

    fn set_step(&mut self, name: &VmName, step: Option<RolloutStep>) {
        let keeps_spec = matches!(step, Some(RolloutStep::Waiting | RolloutStep::Restarting));
        self.state.with_vm(name, |vm| {
            let next =
                |(old, step): (Rollout, _)| Rollout { step, spec: old.spec.filter(|_| keeps_spec), ..old };
            vm.rollout = vm.rollout.take().zip(step).map(next);
        });
    }
}

/// The leader can miss a short phase, but not the restart after it.
fn has_failed(vm: &Vm) -> bool {
    let was_restarted = vm.assigned.is_some() && vm.restarts > 0;
    was_restarted || matches!(vm.phase, Phase::Failed | Phase::Exited) || vm.health == Some(Health::Unhealthy)
}

fn has_passed(vm: &Vm) -> bool {
    vm.health == Some(Health::Healthy) || vm.phase == Phase::Running && !vm.spec.has_health()
}
