//! The reports of scripted workers, and which of them the leader must record.

use blixard_node::hypervisor::VmReport;
use blixard_node::ids::NodeId;
use blixard_node::message::Assignment;
use blixard_node::rng::Rng;
use blixard_node::spec::{Health, Phase, RestartPolicy, Wanted};
use blixard_node::state::{State, Vm};

use super::one_of;

/// The longest reason and the longest artifact, in bytes.
const TEXT_MAX: usize = 1_024;

pub(super) fn draw(told: &Assignment, rng: &mut Rng) -> Option<VmReport> {
    use Phase::{Exited, Failed, Paused, Preparing, Running, Starting, Stopped, Stopping};
    let may_exit = told.spec.as_ref().is_some_and(|spec| spec.restart == RestartPolicy::Never);
    let ended = if may_exit { Exited } else { Failed };
    let phase = match told.wanted {
        _ if rng.ratio(1, 12) => return None,
        Wanted::Stopped => one_of(rng, &[Stopped, Stopped, Stopped, Stopping]),
        Wanted::Running if rng.ratio(1, 4) => one_of(rng, &[Preparing, Starting, Failed, ended, Paused]),
        Wanted::Running if told.paused => Paused,
        Wanted::Running => Running,
    };
    let health = one_of(rng, &[None, Some(Health::Healthy), Some(Health::Healthy), Some(Health::Unhealthy)]);
    Some(VmReport {
        run: told.run,
        generation: told.generation,
        phase,
        reason: text(rng).unwrap_or_default(),
        restarts: u32::from(rng.ratio(1, 8)),
        // A VM that moves was built long before.
        artifact: text(rng).filter(|_| told.sends_to.is_none()),
        health: health.filter(|_| phase == Running),
    })
}

fn text(rng: &mut Rng) -> Option<String> {
    rng.ratio(1, 6).then(|| "x".repeat(one_of(rng, &[1, 2, TEXT_MAX, TEXT_MAX + 1])))
}

/// The report as the log may contain it.
pub(super) fn limited(report: &VmReport) -> VmReport {
    let mut report = report.clone();
    report.reason.truncate(TEXT_MAX);
    report.artifact.take_if(|artifact| artifact.len() > TEXT_MAX);
    report
}

/// The VM of a report that is neither about another epoch nor older than the recorded one.
pub(super) fn subject<'a>(state: &'a State, node: NodeId, report: &VmReport) -> Option<&'a Vm> {
    let vm = state.vms.values().find(|vm| vm.id == report.run.vm)?;
    let seat = [vm.assigned, vm.receiver].into_iter().flatten().find(|(host, _)| *host == node);
    let epoch = seat.map(|(_, epoch)| epoch).or_else(|| vm.purging.contains(&node).then_some(vm.epoch))?;
    (epoch == report.run.epoch && report.generation >= vm.observed_generation).then_some(vm)
}

pub(super) fn is_news(state: &State, node: NodeId, report: &VmReport) -> bool {
    let Some(vm) = subject(state, node, report) else { return false };
    let (seat, is_newest) = (Some((node, report.run.epoch)), report.generation == vm.generation);
    if vm.receiver == seat {
        return is_newest && matches!(report.phase, Phase::Running | Phase::Failed | Phase::Exited);
    }
    if vm.assigned != seat {
        return is_newest && report.phase == Phase::Stopped;
    }
    let has_status = report.phase != vm.phase || !report.reason.is_empty() && report.reason != vm.reason;
    let differs = has_status && (vm.receiver.is_none() || report.phase != Phase::Running)
        || (report.generation, report.restarts) != (vm.observed_generation, vm.restarts)
        || vm.phase == Phase::Running && report.health != vm.health
        || vm.artifact.is_none() && report.artifact.is_some();
    differs && vm.ended != Some(vm.generation) && (vm.moves_to.is_none() || report.phase == Phase::Stopped)
}
