//! Health: a VM is reported as healthy only after a check has passed. It is killed when its checks have failed for
//! the time in its spec, not earlier, and only if its restart policy starts it again.
//!
//! The rule follows a run only while all is plain. After a surprise, it begins again with the next start.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::hypervisor::{Done, HypervisorRequest as Order, Run, RunState, RunView, VmReport};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::spec::{self, RestartPolicy};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Health {
    runs: BTreeMap<Run, Followed>,
    /// The end of the lease after the last turn.
    lease_end: Option<Time>,
}

#[derive(Debug, Default)]
struct Followed {
    /// The start, until it is complete.
    start: Option<OpId>,
    has_passed: bool,
    failing_since: Option<Time>,
    failing_for: Duration,
}

impl Rule for Health {
    fn input(&mut self, now: Time, input: &Input) {
        match input {
            // The lease has ended, even if a later input of this turn renews it.
            Input::HealthChecked { .. } if self.lease_end.is_some_and(|end| end <= now) => self.runs.clear(),
            Input::HealthChecked { run, result } => {
                if let Some(followed) = self.runs.get_mut(run).filter(|followed| followed.start.is_none()) {
                    followed.has_passed |= result.is_ok();
                    followed.failing_since = followed.failing_since.or(Some(now)).filter(|_| result.is_err());
                    followed.failing_for = now.since(followed.failing_since.unwrap_or(now));
                }
            }
            Input::HypervisorDone { result: Ok(Done::Listed(views)), .. } => {
                self.runs.retain(|run, followed| {
                    followed.start.is_none()
                        && views.contains(&RunView { run: *run, state: RunState::Running })
                });
            }
            Input::HypervisorDone { op, result } => {
                self.runs.retain(|_, followed| {
                    followed.start.take_if(|start| start == op).is_none() || result.is_ok()
                });
            }
            Input::HypervisorEvent { run, .. } => drop(self.runs.remove(run)),
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        self.lease_end = turn.node.lease_end();
        if turn.events.contains(&Event::LeaseExpired) || self.lease_end.is_none() {
            self.runs.clear();
        }
        for (run, followed) in self.runs.iter().filter(|(_, followed)| followed.start.is_none()) {
            followed
                .problem(turn, *run)
                .map_or(Ok(()), |problem| turn.wrong_vm("health", run.vm, problem))?;
        }
        for (op, order) in turn.orders {
            match order {
                Order::Start { run, spec, .. } if spec.health.is_some() => {
                    self.runs.insert(*run, Followed { start: Some(*op), ..Followed::default() });
                }
                Order::Stop { run, .. } | Order::Kill { run } | Order::Pause { run } => {
                    self.runs.remove(run);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Followed {
    fn problem(&self, turn: &Turn<'_>, run: Run) -> Option<String> {
        let has_order = |meant: Order| turn.orders.iter().any(|(_, order)| *order == meant);
        let spec = &turn.unchanged(run).filter(|_| !has_order(Order::Pause { run }))?.spec;
        let check = spec.health.as_ref()?;
        let limit = if self.has_passed { check.unhealthy_after } else { check.boot_timeout };
        let is_killed = has_order(Order::Kill { run });
        if is_killed != (self.failing_for >= limit && spec.restart != RestartPolicy::Never) {
            let verb = if is_killed { "was" } else { "was not" };
            return Some(format!(
                "{verb} killed after its check had failed for {} of {limit}",
                self.failing_for
            ));
        }
        let is_healthy =
            |report: &VmReport| report.run == run && report.health == Some(spec::Health::Healthy);
        let mut bodies = turn.sent.iter().map(|sent| &sent.message.body);
        let says_so =
            bodies.any(|body| matches!(body, Body::Heartbeat(sent) if sent.reports.iter().any(is_healthy)));
        (says_so && (!self.has_passed || self.failing_for >= limit))
            .then(|| "is reported as healthy, but is not".into())
    }
}
