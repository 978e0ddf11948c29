//! The effect of what hosts report about their VMs.

use super::apply::{Apply, WAITING};
use crate::hypervisor::{ARTIFACT_LEN_MAX, VmReport};
use crate::ids::NodeId;
use crate::level::Level;
use crate::spec::{Phase, VmName, Wanted};

impl Apply<'_> {
    pub(super) fn apply_reports(&mut self, node: NodeId, reports: &[VmReport]) {
        for report in reports {
            let host = self.state.hosts.get(&node).filter(|host| !host.lost);
            if let Some(name) = host.and_then(|host| host.vm_name(report.run.vm)).cloned() {
                self.apply_report(node, &name, report);
            }
        }
    }

    /// Applies a report of a VM's host.
    ///
    /// A stopped VM leaves its host only if the agent has acted on the newest generation. After an
    /// older one, the client may have started the VM again.
    fn apply_report(&mut self, node: NodeId, name: &VmName, report: &VmReport) {
        let Some(vm) = self.state.vms.get(name) else { return };
        if report.generation > vm.generation || report.run.epoch != vm.epoch_on(node) {
            return;
        }
        if vm.receiver.is_some_and(|(host, _)| host == node) {
            return self.apply_receiver_report(node, name, report);
        }
        if vm.assigned.is_none_or(|(host, _)| host != node) {
            return self.apply_purge_report(node, name, report);
        }
        if vm.has_ended() {
            return;
        }
        let is_newest = report.generation == vm.generation;
        let stopped = vm.wanted_there() == Wanted::Stopped && report.phase == Phase::Stopped && is_newest;
        // The first host that has built an artifact decides which one runs, until the spec changes.
        let pins = vm.artifact.is_none()
            && report.artifact.as_ref().is_some_and(|artifact| artifact.len() <= ARTIFACT_LEN_MAX)
            && is_newest;
        let ends = report.phase == Phase::Exited
            && vm.wanted == Wanted::Running
            && report.generation >= vm.continues().unwrap_or(vm.generation)
            && self.state.level >= Level::VM_ENDS;
        let knows_health = self.state.level >= Level::GUESTS;
        // A roll-out may have begun since the leader proposed the report. An ended VM would never leave its host.
        let ends = ends && (vm.moves_to.is_none() || !knows_health);
        if !vm.is_sent_with(report) {
            self.end_live_move(name);
        }
        self.state.with_vm(name, |vm| {
            if ends {
                vm.ended = Some(vm.generation);
                vm.paused = false;
            }
            // Until it has left, the reason says why a VM leaves its host.
            if vm.moves_to.is_none() && vm.has_new_status(report) {
                vm.set_phase(report.phase, report.reason.clone(), self.now);
            }
            vm.health = report.health.filter(|_| knows_health && vm.phase == Phase::Running);
            vm.restarts = report.restarts;
            vm.observed_generation = if ends { vm.generation } else { report.generation };
            if pins {
                vm.artifact.clone_from(&report.artifact);
            }
            if stopped {
                vm.assigned = None;
                vm.purging.remove(&node);
                if vm.wanted == Wanted::Running {
                    vm.set_phase(Phase::Pending, WAITING, self.now);
                }
            }
        });
        if stopped || pins || ends {
            self.mark_changed(node);
        }
        if stopped {
            self.update_purge_phase(name);
        }
    }

    /// Applies a report about the removal of a deleted VM's data from a host that does not run it.
    fn apply_purge_report(&mut self, node: NodeId, name: &VmName, report: &VmReport) {
        let Some(vm) = self.state.vms.get(name).filter(|vm| vm.purging.contains(&node)) else { return };
        let done = report.phase == Phase::Stopped && report.generation == vm.generation;
        if done {
            self.state.with_vm(name, |vm| {
                vm.purging.remove(&node);
            });
            self.mark_changed(node);
            self.update_purge_phase(name);
        } else if let Some(error) = vm.purge_error(node, report) {
            self.state.with_vm(name, |vm| vm.set_phase(Phase::Stopping, error, self.now));
        }
    }
}
