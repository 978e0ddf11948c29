//! Moving a VM to another host while it runs.
//!
//! 1. A command names the receiver, and an epoch for it. The VM stays assigned to its host.
//! 2. The receiver prepares the VM, and waits for its memory and disks. The host sends them. It halts the VM
//!    before the last part, and from then on lets it continue only under new assignments.
//! 3. The receiver reports that it has everything. That entry in the log assigns the VM to it.
//! 4. Under a lease for the new assignment, the receiver lets the VM continue.
//!
//! If anything fails before step 3, an entry ends the move, and the VM continues on its host. The log has the
//! two entries in one order, so only one of them has an effect.

use super::apply::Apply;
use super::{State, Vm};
use crate::command::Placement;
use crate::error::RequestError;
use crate::hypervisor::VmReport;
use crate::ids::{Epoch, Generation, NodeId};
use crate::level::Level;
use crate::spec::{Phase, VmName, Wanted};

/// How the reason in the status of a VM begins while it moves.
pub const MOVING: &str = "moving to";
/// The same after a move that has failed. The VM runs where it was.
pub const NOT_MOVED: &str = "it did not move";
/// The same after a move that has succeeded.
pub const MOVED: &str = "moved from";

/// Whether this reason says how a move has ended.
pub(super) fn is_result(reason: &str) -> bool {
    reason.starts_with(MOVED) || reason.starts_with(NOT_MOVED)
}

impl State {
    /// Whether a VM can still move while it runs.
    pub(super) fn may_go_on(&self, vm: &Vm) -> bool {
        let is_there = |seat: Option<(NodeId, Epoch)>| {
            seat.and_then(|(node, _)| self.hosts.get(&node)).is_some_and(|host| !host.lost)
        };
        let runs = vm.wanted_there() == Wanted::Running && vm.phase == Phase::Running && !vm.has_ended();
        runs && !vm.deleting && is_there(vm.assigned) && is_there(vm.receiver)
    }
}

impl Apply<'_> {
    /// Has no effect on a VM that does not run, or is on that host already.
    pub(super) fn move_live(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        to: Option<NodeId>,
        placement: &Placement,
    ) -> Option<Result<Generation, RequestError>> {
        let (vm, host) = match self.find_to_move(name, expected, to) {
            Ok((vm, Some(host))) if vm.phase == Phase::Running && vm.moves_to.is_none() => (vm, host),
            Ok((vm, _)) => return Some(Ok(vm.generation)),
            Err(error) => return Some(Err(error)),
        };
        if vm.receiver.is_some_and(|(node, _)| to.is_none_or(|to| to == node)) {
            return Some(Ok(vm.generation));
        }
        let node = match placement {
            Placement::On(node) if *node != host && self.state.fits_live(vm, *node) => *node,
            Placement::NoHost(hosts) => {
                return Some(Err(RequestError::NoHostFits { name: name.clone(), hosts: hosts.clone() }));
            }
            _ => return None,
        };
        let generation = Generation(vm.generation.0 + 1);
        self.end_live_move(name);
        self.state.with_vm(name, |vm| {
            if self.now.level >= Level::GUESTS {
                // The report of an exit may be under way.
                vm.note_adjustment(generation);
            }
            (vm.generation, vm.epoch) = (generation, Epoch(vm.epoch.0 + 1));
            vm.receiver = Some((node, vm.epoch));
            vm.hosts.insert(node);
            vm.set_phase(Phase::Running, format!("{MOVING} {node} while it runs"), self.now);
        });
        self.mark_changed(host);
        self.mark_changed(node);
        Some(Ok(generation))
    }

    /// Applies a report of the host that gets a VM.
    pub(super) fn apply_receiver_report(&mut self, node: NodeId, name: &VmName, report: &VmReport) {
        let old = self.state.vm(name).and_then(|vm| vm.assigned).map(|(old, _)| old);
        match (report.phase, old) {
            (Phase::Running, Some(old)) => {
                self.state.with_vm(name, |vm| {
                    (vm.assigned, vm.last_host) = (vm.receiver.take(), Some(node));
                    vm.volumes_on = vm.volumes_on.map(|_| node);
                    (vm.restarts, vm.observed_generation) = (0, report.generation);
                    vm.set_phase(Phase::Running, format!("{MOVED} {old} while it ran"), self.now);
                });
                self.mark_changed(old);
                self.mark_changed(node);
            }
            (Phase::Failed | Phase::Exited, _) => {
                self.end_live_move(name);
                let reason = format!("{NOT_MOVED}: {node}: {}", report.reason);
                self.state.with_vm(name, |vm| vm.set_phase(Phase::Running, reason, self.now));
            }
            _ => {}
        }
    }

    /// Lets a VM that moves while it runs stay on its host.
    pub(super) fn end_live_move(&mut self, name: &VmName) {
        let Some(vm) = self.state.vm(name) else { return };
        let Some((node, _)) = vm.receiver else { return };
        let host = vm.assigned.map(|(host, _)| host);
        self.state.with_vm(name, |vm| vm.receiver = None);
        host.into_iter().chain([node]).for_each(|node| self.mark_changed(node));
    }

    /// Ends the moves of running VMs that can no longer succeed: the VM shall stop, or one of its hosts is
    /// lost.
    pub(super) fn end_broken_moves(&mut self) {
        let is_broken = |name: &&VmName| self.state.vm(name).is_none_or(|vm| !self.state.may_go_on(vm));
        let broken: Vec<VmName> = self.state.moving.iter().filter(is_broken).cloned().collect();
        for name in &broken {
            let receiver = self.state.vm(name).and_then(|vm| vm.receiver);
            self.end_live_move(name);
            if let Some((node, _)) = receiver
                && self.state.hosts.get(&node).is_none_or(|host| host.lost)
                && self.state.vm(name).is_some_and(|vm| vm.phase == Phase::Running)
            {
                let reason = format!("{NOT_MOVED}: {node} is lost");
                self.state.with_vm(name, |vm| vm.set_phase(Phase::Running, reason, self.now));
            }
        }
    }
}
