//! The reports of hosts about their VMs.

use blixard_node::hypervisor::VmReport;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::Vm;

use super::super::{epoch_on, host_of, hosts_of, is_lost, last_start};
use super::events::PURGING;
use super::{Next, WAITING, has_ended, seats};

const ARTIFACT_LEN_MAX: usize = 1_024;
const NOT_MOVED: &str = "it did not move";

impl Next {
    pub(super) fn report(&mut self, node: NodeId, report: &VmReport) {
        let is_meant = |vm: &Vm| is_current(vm, node, report) && !is_lost(&self.state, node);
        let Some(mut vm) = self.vms(is_meant).pop() else { return };
        match host_of(&vm) {
            Some(host) if host == node && has_ended(&vm) => {}
            Some(host) if host == node => self.report_of_host(&mut vm, node, report),
            Some(host) if receives(&vm, node) => self.report_of_receiver(&mut vm, (host, node), report),
            _ if has_stopped(&vm, report) => self.release(&mut vm, node),
            _ => {
                if let Some(error) = purge_error(&vm, node, report) {
                    self.show(&mut vm, Phase::Stopping, error);
                }
            }
        }
        self.put(vm);
    }

    fn report_of_host(&mut self, vm: &mut Vm, node: NodeId, report: &VmReport) {
        let (is_newest, leaves) = (report.generation == vm.generation, vm.moves_to.is_some());
        let has_exited = report.generation >= last_start(vm)
            && report.phase == Phase::Exited
            && vm.wanted == Wanted::Running;
        if has_exited && self.level >= Level(3) && !(leaves && self.level >= Level(7)) {
            (vm.ended, vm.paused) = (Some(vm.generation), false);
            self.tell([node]);
        }
        if !goes_on_moving(vm, report) {
            self.end_live_move(vm);
        }
        if !leaves && has_new_status(vm, report) {
            self.show(vm, report.phase, report.reason.clone());
        }
        vm.health = report.health.filter(|_| self.level >= Level(7) && vm.phase == Phase::Running);
        let observed = if has_ended(vm) { vm.generation } else { report.generation };
        (vm.restarts, vm.observed_generation) = (report.restarts, observed);
        let artifact = report.artifact.as_ref().filter(|artifact| artifact.len() <= ARTIFACT_LEN_MAX);
        if is_newest && vm.artifact.is_none() && artifact.is_some() {
            vm.artifact = artifact.cloned();
            self.tell([node]);
        }
        if has_stopped(vm, report) && (leaves || vm.wanted == Wanted::Stopped) {
            vm.assigned = None;
            if vm.wanted == Wanted::Running {
                self.show(vm, Phase::Pending, WAITING);
            }
            self.release(vm, node);
        }
    }

    /// A host has nothing left to do for a VM.
    fn release(&mut self, vm: &mut Vm, node: NodeId) {
        vm.purging.remove(&node);
        self.tell([node]);
        self.show_purge(vm);
    }

    fn report_of_receiver(&mut self, vm: &mut Vm, (from, to): (NodeId, NodeId), report: &VmReport) {
        match report.phase {
            Phase::Running => {
                self.tell(seats(vm));
                (vm.assigned, vm.last_host) = (vm.receiver.take(), Some(to));
                vm.volumes_on = vm.volumes_on.and(Some(to));
                (vm.restarts, vm.observed_generation) = (0, report.generation);
                self.show(vm, Phase::Running, format!("moved from {from} while it ran"));
            }
            Phase::Failed | Phase::Exited => {
                self.end_live_move(vm);
                self.show(vm, Phase::Running, format!("{NOT_MOVED}: {to}: {}", report.reason));
            }
            _ => {}
        }
    }
}

/// Whether a report is worth an entry in the log. `node` must have something to do for the VM.
pub(in crate::checkers) fn is_news(vm: &Vm, node: NodeId, report: &VmReport) -> bool {
    if !is_current(vm, node, report) {
        return false;
    }
    if receives(vm, node) {
        return [Phase::Running, Phase::Failed, Phase::Exited].contains(&report.phase);
    }
    if host_of(vm) != Some(node) {
        return has_stopped(vm, report) || purge_error(vm, node, report).is_some();
    }
    let differs = has_new_status(vm, report)
        || (vm.observed_generation, vm.restarts) != (report.generation, report.restarts)
        || vm.phase == Phase::Running && vm.health != report.health
        || vm.artifact.is_none() && report.artifact.is_some();
    differs && !has_ended(vm) && (vm.moves_to.is_none() || report.phase == Phase::Stopped)
}

fn is_current(vm: &Vm, node: NodeId, report: &VmReport) -> bool {
    (report.run.vm, report.run.epoch) == (vm.id, epoch_on(vm, node).unwrap_or(vm.epoch))
        && report.generation <= vm.generation
        && hosts_of(vm).any(|host| host == node)
}

fn receives(vm: &Vm, node: NodeId) -> bool {
    vm.receiver.is_some_and(|(to, _)| to == node)
}

fn has_stopped(vm: &Vm, report: &VmReport) -> bool {
    (report.phase, report.generation) == (Phase::Stopped, vm.generation)
}

fn goes_on_moving(vm: &Vm, report: &VmReport) -> bool {
    let has_failed = report.generation == vm.generation && report.reason.starts_with(NOT_MOVED);
    vm.receiver.is_some() && report.phase == Phase::Running && !has_failed
}

/// The result of a move stays until the host has something else to say.
fn has_new_status(vm: &Vm, report: &VmReport) -> bool {
    let shows_result = vm.reason.starts_with("moved from") || vm.reason.starts_with(NOT_MOVED);
    let keeps_reason = vm.reason == report.reason || shows_result && report.reason.is_empty();
    !(goes_on_moving(vm, report) || vm.phase == report.phase && keeps_reason)
}

/// A deleted VM shows the errors of a single host.
fn purge_error(vm: &Vm, node: NodeId, report: &VmReport) -> Option<String> {
    let error = format!("{node}: {}", report.reason);
    let may_show = vm.reason == PURGING || vm.reason.starts_with(&format!("{node}: "));
    (may_show && vm.assigned.is_none() && !report.reason.is_empty() && vm.reason != error).then_some(error)
}
