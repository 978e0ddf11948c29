//! Assignments and moves of VMs.

use blixard_node::command::{Placement, VmPlacement};
use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::spec::{Phase, VmName};
use blixard_node::state::Vm;

use super::super::room::Room;
use super::super::{host_of, is_lost, keepers, last_start, needs_host, should_run};
use super::clients::refusal;
use super::{Next, seats};

impl Next {
    /// The VM of a placement, unless that is outdated.
    fn placed(&self, seat: &VmPlacement) -> Option<Vm> {
        self.vm(&seat.name).filter(|vm| (vm.id, vm.epoch) == (seat.vm, seat.epoch))
    }

    pub(super) fn assign(&mut self, seat: &VmPlacement) {
        let fits = |vm: &Vm| needs_host(&self.state, vm) && Room::of(&self.state).fits(vm, seat.to);
        let Some(mut vm) = self.placed(seat).filter(fits) else { return };
        self.tell(host_of(&vm).into_iter().chain([seat.to]));
        self.seat(&mut vm, seat.to);
        self.put(vm);
    }

    pub(super) fn seat(&self, vm: &mut Vm, node: NodeId) {
        vm.epoch.0 += 1;
        (vm.assigned, vm.last_host) = (Some((node, vm.epoch)), Some(node));
        (vm.restarts, vm.moves_to, vm.paused) = (0, None, false);
        vm.hosts.insert(node);
        if keepers(&self.state, vm).contains(&node) {
            vm.volumes_on = Some(node);
        }
        self.show(vm, Phase::Pending, format!("assigned to {node}"));
    }

    pub(super) fn make_room(&mut self, name: &VmName, seat: &VmPlacement) {
        let yields = |vm: &Vm| host_of(vm) == Some(seat.to) && should_run(vm) && vm.moves_to.is_none();
        let Some(mut vm) = self.placed(seat).filter(yields) else { return };
        self.stop_for(&mut vm, seat.to, format!("makes room for VM {name}, which has a higher priority"));
        self.put(vm);
    }

    /// Stops a VM, so that it starts on `next`.
    pub(super) fn stop_for(&mut self, vm: &mut Vm, next: NodeId, reason: String) {
        vm.moves_to = Some(next);
        self.show(vm, Phase::Stopping, reason);
        self.tell(host_of(vm));
    }

    /// The host that a VM can leave for `to`.
    fn origin(&self, vm: &Vm, to: Option<NodeId>) -> Option<NodeId> {
        host_of(vm).filter(|host| should_run(vm) && !is_lost(&self.state, *host) && to != Some(*host))
    }

    pub(super) fn move_stopped(
        &mut self,
        vm: &mut Vm,
        to: Option<NodeId>,
        restart: bool,
        placement: &Placement,
    ) -> Option<Result<(), RequestError>> {
        let Some(host) = self.origin(vm, to.filter(|_| !restart)) else { return Some(Ok(())) };
        match placement {
            _ if restart => self.stop_for(vm, host, "restarting".into()),
            Placement::On(node) if *node != host && Room::of(&self.state).fits(vm, *node) => {
                self.stop_for(vm, *node, format!("moving to {node}"));
            }
            _ => return refusal(vm, placement),
        }
        vm.generation.0 += 1;
        Some(Ok(()))
    }

    pub(super) fn move_live(
        &mut self,
        vm: &mut Vm,
        to: Option<NodeId>,
        placement: &Placement,
    ) -> Option<Result<(), RequestError>> {
        let is_under_way = vm.receiver.is_some_and(|(node, _)| to.unwrap_or(node) == node);
        let can_begin = vm.phase == Phase::Running && vm.moves_to.is_none() && !is_under_way;
        let Some(host) = self.origin(vm, to).filter(|_| can_begin) else { return Some(Ok(())) };
        let node = match placement {
            Placement::On(to) if *to != host && Room::of(&self.state).fits_with_volumes(vm, *to) => *to,
            _ => return refusal(vm, placement),
        };
        self.tell(seats(vm).chain([node]));
        let since = last_start(vm);
        vm.generation.0 += 1;
        if self.level >= Level(7) {
            vm.adjusted = Some((since, vm.generation));
        }
        vm.epoch.0 += 1;
        vm.receiver = Some((node, vm.epoch));
        vm.hosts.insert(node);
        self.show(vm, Phase::Running, format!("moving to {node} while it runs"));
        Some(Ok(()))
    }

    pub(super) fn end_live_move(&mut self, vm: &mut Vm) {
        if vm.receiver.is_some() {
            self.tell(seats(vm));
            vm.receiver = None;
        }
    }

    pub(super) fn end_broken_moves(&mut self) {
        for mut vm in self.vms(|vm| vm.receiver.is_some()) {
            let runs = should_run(&vm) && vm.moves_to.is_none() && vm.phase == Phase::Running;
            if runs && vm.assigned.is_some() && !seats(&vm).any(|node| is_lost(&self.state, node)) {
                continue;
            }
            if let Some((node, _)) = vm.receiver.filter(|(node, _)| is_lost(&self.state, *node))
                && vm.phase == Phase::Running
            {
                self.show(&mut vm, Phase::Running, format!("it did not move: {node} is lost"));
            }
            self.end_live_move(&mut vm);
            self.put(vm);
        }
    }
}
