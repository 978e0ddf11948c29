//! Changes of a VM that may be running: a new spec, or a pause.

use std::sync::Arc;

use super::apply::Apply;
use super::rollouts::{Rollout, RolloutStep};
use super::scheduler::Reservations;
use super::{State, Vm};
use crate::error::RequestError;
use crate::ids::Generation;
use crate::spec::{VmName, VmSpec, Wanted};

impl Apply<'_> {
    /// Gives a VM a new spec: at once if that needs no restart, otherwise through a roll-out.
    pub(super) fn apply_spec(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        spec: &Arc<VmSpec>,
    ) -> Result<Generation, RequestError> {
        use RolloutStep::{Cancelled, Failed, Restarting, Verifying};
        spec.validate().map_err(|reason| RequestError::InvalidSpec { reason })?;
        let vm = self.find_not_deleting(name, expected)?;
        vm.check_local_volume(spec)?;
        let step = vm.rollout.as_ref().map(|rollout| rollout.step);
        if vm.newest_spec() == spec && !matches!(step, Some(Failed | Cancelled)) {
            return Ok(vm.generation);
        }
        let restarts =
            vm.assigned.is_some() && !vm.spec.restart_reasons(spec, vm.volumes_on.is_some()).is_empty();
        if restarts || matches!(step, Some(Restarting | Failed)) {
            let rollout = self.state.rollout_for(vm, spec)?;
            return Ok(self.adjust(name, |vm| vm.rollout = Some(rollout)));
        }
        self.state.check_space(name, spec)?;
        self.state.check_in_place(vm, spec)?;
        Ok(self.adjust(name, |vm| {
            let artifact = vm.artifact.take().filter(|_| vm.assigned.is_some());
            vm.set_spec(spec.clone());
            vm.artifact = artifact;
            vm.rollout.take_if(|rollout| rollout.step != Verifying);
        }))
    }

    /// Pauses or resumes a VM. Has no effect on a VM that has no host, or shall not run there.
    pub(super) fn pause(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        paused: bool,
    ) -> Result<Generation, RequestError> {
        let vm = self.find_not_deleting(name, expected)?;
        let runs = vm.assigned.is_some() && vm.wanted_there() == Wanted::Running && !vm.has_ended();
        if vm.paused == paused || paused && !runs {
            return Ok(vm.generation);
        }
        Ok(self.adjust(name, |vm| vm.paused = paused))
    }

    /// Changes a VM under a new generation that is no order to start. A VM that has exited stays so.
    fn adjust(&mut self, name: &VmName, change: impl FnOnce(&mut Vm)) -> Generation {
        let (mut generation, mut seats) = (Generation(0), [None; 2]);
        self.state.with_vm(name, |vm| {
            (generation, seats) = (Generation(vm.generation.0 + 1), [vm.assigned, vm.receiver]);
            vm.note_adjustment(generation);
            vm.ended = vm.has_ended().then_some(generation);
            if vm.assigned.is_none() || vm.ended.is_some() {
                vm.observed_generation = generation;
            }
            vm.generation = generation;
            change(vm);
        });
        seats.into_iter().flatten().for_each(|(node, _)| self.mark_changed(node));
        generation
    }
}

impl State {
    /// The roll-out that restarts a VM with `spec`. A VM whose turn has come keeps it.
    fn rollout_for(&self, vm: &Vm, spec: &Arc<VmSpec>) -> Result<Rollout, RequestError> {
        if vm.has_ended() {
            return Err(RequestError::VmNotStopped { name: vm.name.clone() });
        }
        self.check_bytes(&vm.name, vm.spec.size() + spec.size())?;
        if !self.could_start_with(vm, spec) {
            let reason =
                "no host could start it with the new spec: check its labels, make room, uncordon its host, or stop it first"
                    .into();
            return Err(RequestError::CannotUpdate { name: vm.name.clone(), reason });
        }
        let (group, spec) = (spec.group().unwrap_or_default().to_owned(), Some(spec.clone()));
        if let Some(rollout) = vm.rollout.as_ref().filter(|rollout| rollout.step.holds_group()) {
            return Ok(Rollout { group: rollout.group.clone(), step: RolloutStep::Restarting, spec });
        }
        if let Some(failed) = self.rollouts.at(&group, RolloutStep::Failed).next() {
            let reason = format!(
                "the update of VM {failed} in group {group:?} has failed: update or stop that VM first"
            );
            return Err(RequestError::CannotUpdate { name: vm.name.clone(), reason });
        }
        Ok(Rollout { group, step: RolloutStep::Waiting, spec })
    }

    /// Whether a VM that stops now would find a host with `spec`. Nothing is reserved for it.
    fn could_start_with(&self, vm: &Vm, spec: &Arc<VmSpec>) -> bool {
        let seat = vm.assigned.and_then(|(node, _)| self.hosts.get_key_value(&node));
        let Some((node, host)) = seat.filter(|(_, host)| !host.lost && !self.awaits_hosts()) else {
            return true;
        };
        let (mut next, mut host) = (vm.clone(), host.clone());
        // Other VMs of the same update may be about to change their labels, or to restart.
        host.making_room.clear();
        host.release(vm);
        next.spec = spec.clone();
        let search = self.search_alone(&next);
        self.fits_on(&search, *node, &host)
            || self.best_host_where(&search, &Reservations::new(), |_| true).is_some()
    }

    /// Checks whether the VM's host can run it with `spec`.
    fn check_in_place(&self, vm: &Vm, spec: &VmSpec) -> Result<(), RequestError> {
        let Some((node, host)) = vm.assigned.and_then(|(node, _)| self.hosts.get_key_value(&node)) else {
            return Ok(());
        };
        let taken = |port| Some((port, host.ports.get(&port).filter(|other| **other != vm.name)?));
        let (more, max) = (spec.size().saturating_sub(vm.spec.size()), self.settings.host_bytes_max);
        let reason = if vm.receiver.is_some() {
            "it is moving to another host: try again afterwards".to_owned()
        } else if let Some(((protocol, port), other)) = spec.host_ports().find_map(taken) {
            format!(
                "VM {other} has port {port}/{protocol} of {node}: choose another port, or stop the VM first"
            )
        } else if more > 0 && host.bytes + more > max {
            format!("the specs on {node} would have more than {max} bytes: stop the VM first")
        } else {
            return Ok(());
        };
        Err(RequestError::CannotUpdate { name: vm.name.clone(), reason })
    }
}
