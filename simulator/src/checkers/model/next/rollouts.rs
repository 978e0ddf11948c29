//! New specs of VMs that may be running, and their roll-outs.

use std::sync::Arc;

use blixard_node::spec::{VmSpec, Wanted};
use blixard_node::state::RolloutStep::{self, Cancelled, Failed, Restarting, Verifying, Waiting};
use blixard_node::state::{Rollout, Vm};

use super::super::updates::{
    TURN, group, has_failed, is_healthy, needs_restart, next_spec, others_at, skips_failover, step,
};
use super::super::{host_of, is_lost, last_start};
use super::{Next, has_ended, seats};

impl Next {
    pub(super) fn apply_spec(&mut self, vm: &mut Vm, spec: &Arc<VmSpec>) {
        if next_spec(vm).unwrap_or(&vm.spec) == spec && !matches!(step(vm), Some(Failed | Cancelled)) {
            return;
        }
        self.adjust(vm);
        if vm.assigned.is_some() && needs_restart(vm, spec) || matches!(step(vm), Some(Restarting | Failed)) {
            let turn = vm.rollout.take().filter(|rollout| TURN.contains(&rollout.step));
            let (group, step) = turn.map_or((group(spec).into(), Waiting), |turn| (turn.group, Restarting));
            vm.rollout = Some(Rollout { group, step, spec: Some(spec.clone()) });
        } else {
            vm.spec = spec.clone();
            vm.artifact.take_if(|_| vm.assigned.is_none());
            vm.rollout.take_if(|rollout| rollout.step != Verifying);
        }
    }

    /// Gives a VM a new generation that is no order to start.
    pub(super) fn adjust(&mut self, vm: &mut Vm) {
        let (old, since) = (vm.generation, last_start(vm));
        vm.generation.0 += 1;
        vm.adjusted = Some((since, vm.generation));
        vm.ended = (vm.ended == Some(old)).then_some(vm.generation);
        if vm.assigned.is_none() || has_ended(vm) {
            vm.observed_generation = vm.generation;
        }
        self.tell(seats(vm));
    }

    /// Takes steps until none is possible. VMs take their turns in the order of their names.
    pub(super) fn advance_rollouts(&mut self) {
        while let Some(vm) = self.vms(|vm| vm.rollout.is_some()).into_iter().find_map(|vm| self.advance(vm)) {
            self.put(vm);
        }
    }

    /// The VM after its next step, if one is possible.
    fn advance(&mut self, mut vm: Vm) -> Option<Vm> {
        let Rollout { group, step, spec } = vm.rollout.clone()?;
        let (is_stopped, is_free) = (vm.wanted == Wanted::Stopped, vm.assigned.is_none());
        let has_turn = others_at(&self.state, &vm, &group, &TURN).next().is_none();
        match step {
            Waiting if is_free && (is_stopped || has_ended(&vm)) => {
                (vm.spec, vm.artifact, vm.rollout) = (spec?, None, None);
            }
            Waiting if has_ended(&vm) => set_step(&mut vm, Cancelled),
            Waiting if !is_stopped && has_turn => set_step(&mut vm, Restarting),
            Restarting if has_ended(&vm) => self.end_turn(&mut vm, Cancelled),
            Restarting if is_free => {
                (vm.spec, vm.artifact) = (spec?, None);
                set_step(&mut vm, Verifying);
                vm.rollout.take_if(|_| group.is_empty());
            }
            Restarting if skips_failover(&self.state, &vm) => {
                self.tell(vm.assigned.take().map(|(host, _)| host));
            }
            Restarting if vm.moves_to.is_none() && vm.receiver.is_none() => {
                let host = host_of(&vm).filter(|host| !is_lost(&self.state, *host))?;
                self.stop_for(&mut vm, host, "restarting for an update".into());
            }
            Verifying if has_failed(&vm) => self.end_turn(&mut vm, Failed),
            Verifying if is_healthy(&vm) => vm.rollout = None,
            _ => return None,
        }
        Some(vm)
    }

    /// A VM that is stopped gets its new spec later. A deleted one never does.
    pub(super) fn leave_rollout(&mut self, vm: &mut Vm) {
        if step(vm).is_some_and(|step| TURN.contains(&step)) {
            self.end_turn(vm, Waiting);
        }
        vm.rollout.take_if(|rollout| vm.deleting || rollout.spec.is_none());
    }

    /// Ends a turn without success. That cancels the updates which wait for it.
    fn end_turn(&mut self, vm: &mut Vm, step: RolloutStep) {
        let group = vm.rollout.as_ref().map_or("", |rollout| &rollout.group);
        let waiting: Vec<Vm> = others_at(&self.state, vm, group, &[Waiting]).cloned().collect();
        for mut other in waiting {
            set_step(&mut other, Cancelled);
            self.put(other);
        }
        set_step(vm, step);
    }
}

fn set_step(vm: &mut Vm, step: RolloutStep) {
    if let Some(rollout) = &mut vm.rollout {
        rollout.step = step;
        rollout.spec.take_if(|_| ![Waiting, Restarting].contains(&step));
    }
}
