//! The life of each run: its agent reports and notes each step as it was, counts its restarts, extends its deadline
//! with the lease, and kills it only after its health checks have failed.
//!
//! The rule follows a run only while all is plain. After a surprise, it begins again with the next start.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::hypervisor::{
    Done, Exit, Guest, HypervisorError, HypervisorRequest as Order, Run, RunState, VmEvent, VmReport,
};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use blixard_node::notes::{Note, Noted, VmNews};
use blixard_node::spec::{Isolation, Phase, RestartPolicy};
use blixard_node::state::Vm;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn, model};

/// The longest time between two lists of the hypervisor's runs.
const LIST_EVERY: Duration = Duration::from_secs(10);
/// A VM without a health check counts as healthy after it has run for this time.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Lives {
    runs: BTreeMap<Run, Life>,
    /// The runs that were asked to stop. If their hypervisor cannot do that, they are killed.
    asked_to_stop: BTreeSet<Run>,
    /// The runs that this process has started, received or seen.
    known: BTreeSet<Run>,
    /// A list has arrived in this turn, so orders may be older than some inputs.
    has_list: bool,
    listed_at: Time,
}

#[derive(Debug)]
struct Life {
    step: Step,
    since: Time,
    /// The hypervisor has caused the step in this turn.
    is_new: bool,
    /// The number of its completed starts, if that is known.
    starts: Option<u32>,
    deadline: Time,
    /// It has had a spec that lets it start again after a freeze.
    may_restart: bool,
    failing_since: Option<Time>,
    /// The longest time for which its checks have failed, and the shortest that any of its specs allowed.
    failed_for: Duration,
    may_fail_for: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Starting(OpId),
    Running,
    Paused,
    Sent,
    Stopping(OpId),
    Failed,
}

impl Rule for Lives {
    fn input(&mut self, now: Time, input: &Input) {
        if let Input::HypervisorDone { result: result @ (Ok(Done::Listed(_)) | Err(_)), .. } = input {
            self.has_list |= result.is_ok();
            self.listed_at = now;
            if let Ok(Done::Listed(views)) = result {
                self.known.extend(views.iter().map(|view| view.run));
            }
        }
        if matches!(
            input,
            Input::HypervisorDone { .. } | Input::HypervisorEvent { .. } | Input::HealthChecked { .. }
        ) {
            self.runs.retain(|run, life| life.told(now, *run, input).is_some());
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let has_expired = turn.events.contains(&Event::LeaseExpired);
        if has_expired != turn.notes.iter().any(|noted| matches!(noted.note, Note::LeaseEnded { .. })) {
            return turn.wrong("status", "has no note about the end of its lease, or a wrong one");
        }
        self.follow_specs(turn);
        if has_expired || turn.node.lease_end().is_none() {
            self.runs.retain(|_, life| life.step == Step::Running && !life.may_restart);
        }
        for (op, order) in turn.orders {
            self.check_kill(turn, order)?;
            self.ordered(turn.now, *op, order);
        }
        self.has_list = false;
        self.check_deadlines(turn)?;
        self.runs.iter_mut().try_for_each(|(run, life)| life.check_note(turn, *run))?;
        // A leader's agent gets its answers within the turn, so a heartbeat may be older than an order.
        turn.heartbeats()
            .filter(|_| !turn.node.consensus().is_leader && turn.node.lease_end().is_some())
            .try_for_each(|(_, heartbeat)| self.check_reports(turn, &heartbeat.reports))
    }
}

impl Lives {
    pub(super) fn running(&self) -> impl Iterator<Item = Run> {
        self.runs.iter().filter(|(_, life)| life.step == Step::Running && !life.is_new).map(|(run, _)| *run)
    }

    fn follow_specs(&mut self, turn: &Turn<'_>) {
        let may_restart = |guest: &Guest| guest.spec.on_isolation == Some(Isolation::Stop);
        for guest in turn.node.guests().filter(|guest| guest.spec.health.is_some() || may_restart(guest)) {
            let Some(life) = self.runs.get_mut(&guest.run) else { continue };
            let limits =
                guest.spec.health.iter().flat_map(|check| [check.unhealthy_after, check.boot_timeout]);
            life.may_fail_for = limits.fold(life.may_fail_for, Duration::min);
            life.may_restart |= may_restart(guest);
        }
    }

    fn ordered(&mut self, now: Time, op: OpId, order: &Order) {
        let (run, step) = match order {
            Order::Start { run, deadline, .. } => {
                let starts =
                    self.runs.remove(run).and_then(|old| old.starts).or(self.known.insert(*run).then_some(0));
                self.runs.retain(|other, _| other.vm != run.vm);
                return self
                    .runs
                    .extend((!self.has_list).then(|| (*run, Life::new(op, now, starts, *deadline))));
            }
            Order::Extend { runs, deadline, .. } => {
                let extend = |life: &mut Life| life.deadline = life.deadline.max(*deadline);
                return runs.iter().for_each(|run| self.runs.get_mut(run).into_iter().for_each(extend));
            }
            Order::Receive { run, .. } => {
                self.known.insert(*run);
                (run, None)
            }
            Order::List => return self.listed_at = now,
            Order::Stop { run, .. } => {
                self.asked_to_stop.insert(*run);
                (run, Some(Step::Stopping(op)))
            }
            Order::Pause { run } => (run, Some(Step::Paused)),
            Order::Send { run, .. } => (run, Some(Step::Sent)),
            Order::Resume { run } => (run, Some(Step::Running)),
            Order::Kill { run } | Order::Prepare { run, .. } | Order::Purge { run, .. } => (run, None),
        };
        self.runs.retain(|other, life| {
            let is_up = matches!(life.step, Step::Running | Step::Paused | Step::Sent);
            let Some(step) = step.filter(|_| other == run && is_up) else { return other.vm != run.vm };
            if life.step == Step::Paused {
                life.failing_since = Some(now);
            }
            (life.step, life.is_new) = (step, false);
            true
        });
    }

    fn check_kill(&self, turn: &Turn<'_>, order: &Order) -> Result<(), Finding> {
        let Order::Kill { run } = order else { return Ok(()) };
        let Some(life) =
            self.runs.get(run).filter(|_| is_here(turn, *run) && !self.asked_to_stop.contains(run))
        else {
            return Ok(());
        };
        match life.step {
            Step::Paused | Step::Sent => {
                turn.wrong_vm("health", run.vm, "was killed while it could not answer")
            }
            Step::Running if life.failed_for == Duration::ZERO => {
                turn.wrong_vm("policies", run.vm, "was killed without a reason")
            }
            Step::Running if life.failed_for < life.may_fail_for => turn.wrong_vm(
                "health",
                run.vm,
                format!("was killed after its checks had failed for only {}", life.failed_for),
            ),
            _ => Ok(()),
        }
    }

    fn check_deadlines(&self, turn: &Turn<'_>) -> Result<(), Finding> {
        let Some(end) = turn.node.lease_end() else { return Ok(()) };
        let is_short = |(run, life): &(&Run, &Life)| {
            life.step != Step::Failed && life.deadline < end && is_here(turn, **run)
        };
        if let Some((run, _)) = self.runs.iter().find(is_short) {
            return turn.wrong_vm("leases", run.vm, "will be frozen before the lease of its host ends");
        }
        let rules = [
            (turn.sleeps_past(end), "sleeps beyond the end of its lease"),
            (turn.sleeps_past(self.listed_at + LIST_EVERY), "does not ask its hypervisor which VMs run"),
        ];
        turn.first_wrong("timing", &rules)
    }

    fn check_reports(&mut self, turn: &Turn<'_>, reports: &[VmReport]) -> Result<(), Finding> {
        let reports: BTreeMap<Run, &VmReport> = reports.iter().map(|report| (report.run, report)).collect();
        for (run, life) in &mut self.runs {
            let Some(vm) = turn.unchanged(*run) else { continue };
            if !reports.get(run).is_some_and(|report| life.follow_report(turn.now, vm, report)) {
                return turn.wrong_vm(
                    "status",
                    run.vm,
                    "is reported with a wrong phase, health or number of restarts",
                );
            }
        }
        Ok(())
    }
}

/// Whether the newest state has the run on this host. Then all assignments since its start had it.
fn is_here(turn: &Turn<'_>, run: Run) -> bool {
    turn.vm(run.vm).is_some_and(|vm| vm.assigned == Some((turn.node.id(), run.epoch)))
}

impl Life {
    fn new(start: OpId, since: Time, starts: Option<u32>, deadline: Time) -> Self {
        let (step, failed_for, may_fail_for) = (Step::Starting(start), Duration::ZERO, Duration(u64::MAX));
        Self {
            step,
            since,
            is_new: false,
            starts,
            deadline,
            may_restart: false,
            failing_since: None,
            failed_for,
            may_fail_for,
        }
    }

    /// Takes the hypervisor's news. None after a surprise.
    fn told(&mut self, now: Time, own: Run, input: &Input) -> Option<()> {
        self.step = match (input, self.step) {
            (Input::HypervisorDone { result: Ok(Done::Listed(views)), .. }, step) => {
                let expected = match step {
                    Step::Starting(_) => Some(RunState::Starting),
                    Step::Running => Some(RunState::Running),
                    Step::Paused | Step::Sent => Some(RunState::Paused),
                    Step::Stopping(_) => Some(RunState::Stopping),
                    Step::Failed => None,
                };
                let listed =
                    views.iter().filter(|view| view.run.vm == own.vm).map(|view| (view.run, view.state));
                return listed.eq(expected.map(|state| (own, state))).then_some(());
            }
            (Input::HypervisorDone { op, result }, Step::Starting(start)) if *op == start => match result {
                Ok(_) => {
                    self.starts = self.starts.map(|count| count + 1);
                    Step::Running
                }
                Err(HypervisorError::Start { .. }) => Step::Failed,
                Err(_) => return None,
            },
            (Input::HypervisorDone { op, .. }, Step::Stopping(stop)) if *op == stop => return None,
            (Input::HypervisorEvent { run, event: VmEvent::Exited { exit, .. } }, step) if *run == own => {
                (step == Step::Running && *exit != Exit::DeadlinePassed).then_some(Step::Failed)?
            }
            (Input::HealthChecked { run, result }, Step::Running | Step::Sent) if *run == own => {
                self.failing_since = self.failing_since.or(Some(now)).filter(|_| result.is_err());
                self.failed_for = self.failed_for.max(now.since(self.failing_since.unwrap_or(now)));
                return Some(());
            }
            _ => return Some(()),
        };
        (self.since, self.is_new) = (now, true);
        Some(())
    }

    fn check_note(&mut self, turn: &Turn<'_>, run: Run) -> Result<(), Finding> {
        let Some(vm) = std::mem::take(&mut self.is_new).then(|| turn.unchanged(run)).flatten() else {
            return Ok(());
        };
        let is_right = |news: &VmNews| match news {
            VmNews::Started => self.step == Step::Running,
            VmNews::Ended(why) | VmNews::Failed(why) => self.step == Step::Failed && !why.is_empty(),
            _ => false,
        };
        let tells = |noted: &Noted| matches!(&noted.note, Note::Vm { vm: name, news } if *name == vm.name && is_right(news));
        if turn.notes.iter().any(tells) {
            Ok(())
        } else {
            turn.wrong_vm("status", run.vm, "has started or ended without a note")
        }
    }

    /// Returns whether a report is right. An unknown count begins again at a report of the running VM.
    fn follow_report(&mut self, now: Time, vm: &Vm, report: &VmReport) -> bool {
        let has_count = self.starts.is_none_or(|starts| starts.saturating_sub(1) == report.restarts);
        has_count
            && match self.step {
                Step::Starting(_) => report.phase == Phase::Starting,
                Step::Running => {
                    self.starts = Some(report.restarts + 1);
                    let is_unknown = vm.spec.health.is_none() && now.since(self.since) < SETTLED_AFTER;
                    report.phase == Phase::Running && !(is_unknown && report.health.is_some())
                }
                // A list must confirm the end of a pinned VM.
                Step::Failed if report.phase == Phase::Stopping => {
                    vm.spec.restart != RestartPolicy::Always && model::stays(vm)
                }
                Step::Failed => {
                    matches!(report.phase, Phase::Failed | Phase::Exited) && !report.reason.is_empty()
                }
                Step::Paused | Step::Sent | Step::Stopping(_) => true,
            }
    }
}
