//! The newest phase changes of a VM. Restarts do not push out why it has moved or stood still.

use super::object::Stamp;
use super::{Vm, live_moves};
use crate::hypervisor::FROZEN;
use crate::level::Level;
use crate::request::Transition;
use crate::spec::Phase;

impl Transition {
    /// Whether it says why the VM has changed its host, or why it has stood still.
    #[must_use]
    pub fn is_cause(&self) -> bool {
        let beginnings = ["assigned to", live_moves::MOVING, live_moves::MOVED, FROZEN];
        self.phase == Phase::Lost || beginnings.iter().any(|beginning| self.reason.starts_with(beginning))
    }
}

impl Vm {
    /// Sets the phase and records the change, unless it repeats the last one.
    pub(super) fn set_phase(&mut self, phase: Phase, reason: impl Into<String>, now: Stamp) {
        self.phase = phase;
        self.health.take_if(|_| phase != Phase::Running);
        self.reason = reason.into();
        self.since = now.at;
        let host = self.assigned.map(|(node, _)| node);
        let is_same =
            |last: &Transition| (last.phase, &last.reason, last.host) == (phase, &self.reason, host);
        if self.transitions.back().is_some_and(is_same) {
            return;
        }
        if self.transitions.len() >= Self::TRANSITIONS_MAX {
            self.forget_transition(now.level);
        }
        let Stamp { revision, at, level } = now;
        // Most VMs have few transitions, and there may be 100,000 VMs.
        self.transitions.reserve_exact(1);
        self.transitions.push_back(Transition { revision, at, phase, reason: self.reason.clone(), host });
        let mut bytes: usize = self.transitions.iter().map(|transition| transition.reason.len()).sum();
        while level >= Level::STATE_LIMITS
            && bytes > Self::TRANSITIONS_BYTES_MAX
            && self.transitions.len() > 1
            && let Some(oldest) = self.transitions.remove(self.least_important_transition(level))
        {
            bytes -= oldest.reason.len();
        }
    }

    /// The position of the oldest phase change that is neither a cause nor the newest, or else 0.
    fn least_important_transition(&self, level: Level) -> usize {
        let mut older = self.transitions.range(..self.transitions.len() - 1);
        older.position(|change| level < Level::KEPT_CAUSES || !change.is_cause()).unwrap_or(0)
    }

    /// Removes the oldest phase change. Those of a VM that is restarted again and again do not push out why it
    /// left its earlier host.
    fn forget_transition(&mut self, level: Level) {
        let is_routine = |change: &Transition| match change.phase {
            _ if level >= Level::KEPT_CAUSES => !change.is_cause(),
            phase => matches!(phase, Phase::Preparing | Phase::Starting | Phase::Running | Phase::Failed),
        };
        let routine = self.transitions.iter().filter(|change| is_routine(change)).count();
        let has_many = level >= Level::SCHEDULING && routine > Self::TRANSITIONS_MAX / 2;
        let oldest = self.transitions.iter().position(|change| !has_many || is_routine(change));
        oldest.and_then(|place| self.transitions.remove(place));
    }
}
