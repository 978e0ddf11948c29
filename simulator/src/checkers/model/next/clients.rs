//! The writes of clients.

use std::sync::Arc;

use blixard_node::command::Placement;
use blixard_node::error::RequestError;
use blixard_node::ids::{Epoch, Generation, NodeId, VmId};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::spec::{Phase, VmName, VmSpec, Wanted};
use blixard_node::state::{ChangeKind, Vm};

use super::super::room::Room;
use super::super::{home, host_of, is_lost, level_of, should_run, writes};
use super::{Next, Outcome, WAITING};
use crate::workload::write_of;

impl Next {
    pub(super) fn write(&mut self, write: &Write, placement: &Placement) -> Outcome {
        if let Err(error) = self.check_level(write).and_then(|()| writes::answer(&self.state, write)) {
            return Some(Err(error));
        }
        let outcome = match write_of(write).1.and_then(|name| self.vm(name)) {
            Some(vm) => self.change_vm(vm, write, placement),
            None => Some(Ok(self.change_cluster(write))),
        };
        self.change = change_of(write).filter(|_| matches!(outcome, Some(Ok(_))));
        outcome
    }

    fn check_level(&self, write: &Write) -> Result<(), RequestError> {
        let (needs, level) = (writes::level(write), self.level);
        let older = self.state.hosts.iter().filter(|(_, host)| level_of(&host.spec) < needs);
        let held_back_by = older.map(|(node, _)| *node).take(16).collect();
        if needs <= level {
            return Ok(());
        }
        Err(RequestError::BelowLevel { what: String::new(), needs, level, held_back_by })
    }

    fn change_cluster(&mut self, write: &Write) -> Generation {
        match write {
            Write::CreateVm { name, spec } => return self.create(name, spec),
            Write::CordonHost { node, cordoned, reason } => {
                let host = self.host(*node);
                host.cordoned = *cordoned;
                host.cordon_reason = if *cordoned { reason.clone() } else { String::new() };
            }
            Write::RemoveHost { node } => self.host(*node).leaving = true,
            Write::MarkHostLost { node } => self.declare_off(*node),
            _ => {}
        }
        Generation(0)
    }

    fn change_vm(&mut self, mut vm: Vm, write: &Write, placement: &Placement) -> Outcome {
        let done = match write {
            Write::StartVm { .. } if !should_run(&vm) => self.start(&mut vm, placement)?,
            Write::MoveVm { to, restart: false, live: true, .. } => {
                self.move_live(&mut vm, *to, placement)?
            }
            Write::MoveVm { to, restart, .. } => self.move_stopped(&mut vm, *to, *restart, placement)?,
            _ => {
                self.change_in_place(&mut vm, write);
                Ok(())
            }
        };
        Some(done.map(|()| self.put(vm)))
    }

    fn change_in_place(&mut self, vm: &mut Vm, write: &Write) {
        let runs = should_run(vm) && vm.assigned.is_some() && vm.moves_to.is_none();
        match write {
            Write::StopVm { .. } if vm.wanted == Wanted::Running => self.stop(vm),
            Write::DeleteVm { keep_volumes, .. } => self.delete(vm, *keep_volumes),
            Write::UpdateVm { spec, .. } if vm.spec != *spec => {
                vm.generation.0 += 1;
                (vm.spec, vm.artifact, vm.observed_generation) = (spec.clone(), None, vm.generation);
            }
            Write::ApplyVm { spec, .. } => self.apply_spec(vm, spec),
            Write::PauseVm { paused, .. } if vm.paused != *paused && (runs || !paused) => {
                self.adjust(vm);
                vm.paused = *paused;
            }
            Write::ChooseVolumes { node, .. } if vm.volumes_on != Some(*node) => self.choose(vm, *node),
            _ => {}
        }
    }

    fn create(&mut self, name: &VmName, spec: &Arc<VmSpec>) -> Generation {
        let mut vm = Vm::new(VmId(self.state.revision.0), name.clone(), spec.clone(), self.at);
        (vm.generation, vm.observed_generation, vm.epoch) = (Generation(1), Generation(1), Epoch(0));
        (vm.wanted, vm.phase, vm.since, vm.restarts) = (Wanted::Stopped, Phase::Stopped, self.at, 0);
        self.put(vm)
    }

    fn start(&mut self, vm: &mut Vm, placement: &Placement) -> Option<Result<(), RequestError>> {
        vm.generation.0 += 1;
        vm.wanted = Wanted::Running;
        match (host_of(vm), placement) {
            (Some(node), _) if is_lost(&self.state, node) => self.show_loss(vm, Phase::Lost, node),
            (Some(_), _) => {}
            (None, Placement::On(node)) if Room::of(&self.state).fits(vm, *node) => self.seat(vm, *node),
            (None, Placement::NoHost(_)) if self.level >= Level(4) => {
                vm.observed_generation = vm.generation;
                self.show(vm, Phase::Pending, WAITING);
            }
            (None, _) => return refusal(vm, placement),
        }
        self.tell(host_of(vm));
        Some(Ok(()))
    }

    fn stop(&mut self, vm: &mut Vm) {
        self.leave_rollout(vm);
        vm.generation.0 += 1;
        (vm.wanted, vm.moves_to, vm.paused) = (Wanted::Stopped, None, false);
        self.tell(host_of(vm));
        if host_of(vm).is_none_or(|node| is_lost(&self.state, node)) {
            self.stop_without_host(vm);
        }
    }

    fn delete(&mut self, vm: &mut Vm, keep_volumes: bool) {
        if vm.deleting {
            if keep_volumes {
                self.tell(std::mem::take(&mut vm.purging));
            }
            return;
        }
        let has_data = |node: &NodeId| {
            self.state.hosts.get(node).is_some_and(|host| !host.lost || home(vm) == Some(*node))
        };
        vm.purging = vm.hosts.iter().copied().filter(|node| !keep_volumes && has_data(node)).collect();
        vm.deleting = true;
        self.tell(vm.purging.iter().copied());
        self.stop(vm);
        self.show_purge(vm);
    }

    fn choose(&mut self, vm: &mut Vm, node: NodeId) {
        vm.volumes_on = Some(node);
        vm.hosts.extend((self.state.level.0 >= 7).then_some(node));
        self.tell(host_of(vm));
        if vm.assigned.take_if(|(host, _)| *host != node).is_some() {
            let phase = if vm.wanted == Wanted::Running { Phase::Lost } else { Phase::Stopped };
            self.show(vm, phase, format!("its volumes on {node} count now"));
        }
    }
}

/// The result of a write whose placement names no host that fits.
pub(super) fn refusal(vm: &Vm, placement: &Placement) -> Option<Result<(), RequestError>> {
    let Placement::NoHost(hosts) = placement else { return None };
    Some(Err(RequestError::NoHostFits { name: vm.name.clone(), hosts: hosts.clone() }))
}

/// The checker of access looks at the changes of people and keys.
fn change_of(write: &Write) -> Option<(ChangeKind, String)> {
    use ChangeKind as K;
    let of_host = |kind, node: &NodeId| Some((kind, node.0.to_string()));
    let (kind, name) = match write {
        Write::CreateVm { name, .. } => (K::VmCreated, name),
        Write::StartVm { name, .. } => (K::VmStarted, name),
        Write::StopVm { name, .. } => (K::VmStopped, name),
        Write::DeleteVm { name, .. } => (K::VmDeleted, name),
        Write::UpdateVm { name, .. } | Write::ApplyVm { name, .. } => (K::VmUpdated, name),
        Write::PauseVm { name, paused, .. } => (if *paused { K::VmPaused } else { K::VmResumed }, name),
        Write::MoveVm { name, .. } => (K::VmMoved, name),
        Write::ChooseVolumes { name, .. } => (K::VolumesChosen, name),
        Write::CordonHost { node, cordoned: true, .. } => return of_host(K::HostCordoned, node),
        Write::CordonHost { node, .. } => return of_host(K::HostUncordoned, node),
        Write::RemoveHost { node } => return of_host(K::HostRemoved, node),
        Write::MarkHostLost { node } => return of_host(K::HostMarkedLost, node),
        _ => return None,
    };
    Some((kind, name.to_string()))
}
