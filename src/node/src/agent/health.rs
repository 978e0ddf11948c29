//! The health of VMs. The daemon runs the checks, and the agent decides what their results mean.

use super::Agent;
use super::vm::{LocalVm, VmState};
use crate::context::Context;
use crate::hypervisor::{Run, truncate_reason};
use crate::probes::Probe;
use crate::spec::{Health, RestartPolicy};
use crate::time::{Duration, Time};

/// A VM of a group that has no health check counts as healthy when it has run for this time.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// The results of the health checks since a VM's start.
#[derive(Debug, Default)]
pub(super) struct Checks {
    health: Option<Health>,
    /// The first of the failures in a row. Times in which the guest could not answer end the row.
    pub(super) failing_since: Option<Time>,
    /// The reason why the VM is unhealthy.
    pub(super) failure: Option<String>,
}

checkpointed! {
    message!(Checks { 1 health, 2 failing_since, 3 failure });
}

impl LocalVm {
    /// The health of a VM that is reported as running.
    pub(super) fn health(&self, now: Time) -> Option<Health> {
        let (assigned, spec) = self.assigned()?;
        if self.state != VmState::Running(assigned.run) {
            return None;
        }
        let has_settled = spec.has_health() && now.since(self.state_since) >= SETTLED_AFTER;
        if spec.health.is_some() { self.checks.health } else { has_settled.then_some(Health::Healthy) }
    }

    /// An unhealthy VM counts as crashed. It is not killed if its restart policy would leave it dead.
    pub(super) fn must_be_replaced(&self) -> bool {
        let restarts = self.assigned().is_some_and(|(_, spec)| spec.restart != RestartPolicy::Never);
        self.checks.failure.is_some() && restarts && self.can_answer()
    }

    fn can_answer(&self) -> bool {
        self.paused.is_none() && self.live_move.is_none() && self.is_only_here
    }
}

impl Agent {
    /// Processes the result of a health check.
    pub(crate) fn health_checked(&mut self, run: Run, result: Result<(), String>, ctx: &mut Context<'_>) {
        let (now, has_lease) = (ctx.now.boot, self.has_lease(ctx.now.boot));
        let Some(local) = self.vms.get_mut(&run.vm).filter(|local| local.state == VmState::Running(run))
        else {
            return;
        };
        let counts = has_lease && local.is_assigned(run) && local.can_answer();
        let Some(check) = local.assigned().and_then(|(_, spec)| spec.health.as_ref()).filter(|_| counts)
        else {
            local.checks.failing_since = None;
            return;
        };
        let before = local.checks.health;
        let limit = if before.is_some() { check.unhealthy_after } else { check.boot_timeout };
        let checks = &mut local.checks;
        if let Err(reason) = result {
            if now.since(*checks.failing_since.get_or_insert(now)) >= limit && checks.failure.is_none() {
                ctx.hit(Probe::VmUnhealthy);
                checks.health = Some(Health::Unhealthy);
                checks.failure =
                    Some(truncate_reason(&format!("its health check failed for {limit}: {reason}")));
            }
        } else {
            *checks = Checks { health: Some(Health::Healthy), ..Checks::default() };
        }
        self.urgent |= checks.health != before;
        if checks.failure.is_some() {
            // It would be reported as news when the VM is healthy again.
            local.note.clear();
        }
    }
}
