//! The status of a VM, and the events that it keeps.

use std::collections::VecDeque;

use blixard_node::level::Level;
use blixard_node::request::Transition;
use blixard_node::spec::Phase;
use blixard_node::state::Vm;

use super::super::{host_of, is_lost};
use super::Next;

const EVENTS_MAX: usize = 16;
const REASONS_BYTES_MAX: usize = 2_048;
pub(super) const PURGING: &str = "its volumes are being removed";

impl Next {
    pub(super) fn show(&self, vm: &mut Vm, phase: Phase, reason: impl Into<String>) {
        let (reason, host) = (reason.into(), host_of(vm));
        (vm.phase, vm.reason, vm.since) = (phase, reason.clone(), self.at);
        vm.health = vm.health.filter(|_| phase == Phase::Running);
        let events = &mut vm.transitions;
        if events.back().is_some_and(|last| (last.phase, &last.reason, last.host) == (phase, &reason, host)) {
            return;
        }
        if events.len() >= EVENTS_MAX {
            events.remove(self.surplus_event(events));
        }
        events.push_back(Transition { revision: self.state.revision, at: self.at, phase, reason, host });
        self.limit_reasons(events);
    }

    /// The oldest routine event if those are the majority, or else the oldest of all.
    fn surplus_event(&self, events: &VecDeque<Transition>) -> usize {
        let is_routine = |event: &Transition| match self.level.0 {
            ..4 => false,
            4..7 => [Phase::Preparing, Phase::Starting, Phase::Running, Phase::Failed].contains(&event.phase),
            _ => !is_cause(event),
        };
        let are_many = events.iter().filter(|event| is_routine(event)).count() > EVENTS_MAX / 2;
        events.iter().position(is_routine).filter(|_| are_many).unwrap_or(0)
    }

    fn limit_reasons(&self, events: &mut VecDeque<Transition>) {
        while self.level >= Level(3)
            && events.len() > 1
            && events.iter().map(|event| event.reason.len()).sum::<usize>() > REASONS_BYTES_MAX
        {
            let routine = events.iter().take(events.len() - 1).position(|event| !is_cause(event));
            events.remove(routine.filter(|_| self.level >= Level(7)).unwrap_or(0));
        }
    }

    pub(super) fn leave_host(&self, vm: &mut Vm) {
        (vm.assigned, vm.observed_generation) = (None, vm.generation);
        self.show(vm, Phase::Stopped, "");
    }

    /// A deleted VM without a host shows the hosts that it waits for.
    pub(super) fn show_purge(&self, vm: &mut Vm) {
        if !vm.deleting || vm.assigned.is_some() {
            return;
        }
        match vm.purging.iter().copied().find(|node| is_lost(&self.state, *node)) {
            Some(node) => self.show(vm, Phase::Lost, format!("waiting for {node} to remove its volumes")),
            None => self.show(vm, Phase::Stopping, PURGING),
        }
    }
}

fn is_cause(event: &Transition) -> bool {
    let causes = ["assigned to", "moving to", "moved from", "was frozen for"];
    event.phase == Phase::Lost || causes.iter().any(|cause| event.reason.starts_with(cause))
}
