//! Random reports of hosts.

use blixard_node::hypervisor::{Run, VmReport};
use blixard_node::ids::{Epoch, Generation, NodeId};
use blixard_node::rng::Rng;
use blixard_node::spec::{Health, Phase, Wanted};
use blixard_node::state::Vm;

use super::specs::one_of;
use crate::checkers::model::epoch_on;

/// The report of a host that has done what it was told.
pub(super) fn obedient(vm: &Vm, node: NodeId) -> VmReport {
    let runs = vm.wanted == Wanted::Running && vm.moves_to.is_none();
    VmReport {
        run: Run { vm: vm.id, epoch: epoch_on(vm, node).unwrap_or(vm.epoch) },
        generation: vm.generation,
        phase: if runs { Phase::Running } else { Phase::Stopped },
        reason: String::new(),
        restarts: vm.restarts,
        artifact: None,
        health: runs.then_some(Health::Healthy),
    }
}

/// A report that differs from the obedient one in a few fields.
pub(super) fn any(vm: &Vm, node: NodeId, rng: &mut Rng) -> VmReport {
    let mut report = obedient(vm, node);
    for _ in 0..rng.between(1, 3) {
        match rng.below(12) {
            0 => report.run.epoch = Epoch(near(vm.epoch.0, rng)),
            1 | 2 => report.generation = Generation(near(vm.generation.0, rng)),
            3 => report.phase = one_of(rng, &Phase::ALL),
            4 | 5 => report.phase = one_of(rng, &[Phase::Exited, Phase::Failed, Phase::Paused, vm.phase]),
            6 | 7 => report.reason = reason(vm, rng),
            8 => report.restarts = rng.below(3) as u32,
            9 => report.artifact = Some("a".repeat(one_of(rng, &[1, 2, 1_024, 1_025]))),
            _ => report.health = one_of(rng, &[None, Some(Health::Unhealthy)]),
        }
    }
    if vm.receiver.is_some() && rng.ratio(1, 3) {
        report.reason = "it did not move: no route".into();
    }
    report
}

pub(super) fn near(number: u64, rng: &mut Rng) -> u64 {
    (number + 1).saturating_sub(one_of(rng, &[0, 1, 2, 2, 3]))
}

fn reason(vm: &Vm, rng: &mut Rng) -> String {
    let left = 2_048_usize.saturating_sub(vm.transitions.iter().map(|event| event.reason.len()).sum());
    let text = one_of(rng, &["it did not move", "was frozen for 1 s", "no disk", &vm.reason]);
    let len = one_of(rng, &[0, 0, 0, 0, 0, 700, left, left + 1]);
    format!("{text:len$}")
}
