//! A VM on this host: its assignment, its state, and the agent's report about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::health::Checks;
use super::live_moves::{LiveMove, Step};
use crate::context::Context;
use crate::hypervisor::{Exit, FROZEN, Guest, NO_DEADLINE, Run, VmReport, truncate_reason};
use crate::ids::{Generation, OpId};
use crate::message::Assignment;
use crate::notes::{Note, VmNews};
use crate::secrets::Secrets;
use crate::spec::{Isolation, Phase, RestartPolicy, VmSpec, Wanted};
use crate::time::{Duration, Time};

/// A run of this length resets the wait before the next restart.
const GOOD_RUN: Duration = Duration::from_secs(60);

/// A hypervisor operation without a completion yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Prepare(Run),
    Start(Run),
    /// `Stop` or `Kill`.
    Stop(Run),
    Purge(Run),
    /// Sends the run to another host.
    Send(Run),
    List,
    /// Has no completion, so the agent does not remember it.
    Extend,
    /// `Pause` or `Resume`. The agent ignores the completion, because the next list tells more.
    Pause,
}

/// The state of a VM in the hypervisor, as far as the agent knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VmState {
    /// No run is alive and no operation is in progress.
    Idle,
    Preparing(OpId),
    /// The run may be alive already.
    Starting(Run, OpId),
    Running(Run),
    /// The run may still be alive.
    Stopping(Run, OpId),
    /// No run is alive. The hypervisor removes the VM's data.
    Purging(OpId),
    /// The run may be alive. The next list will tell.
    Unknown(Run),
}

/// A VM that is assigned to this host, or that the hypervisor has from earlier.
#[derive(Debug)]
pub(super) struct LocalVm {
    assignment: Option<Assignment>,
    /// The spec of the newest assignment, if there was one.
    spec: Option<Arc<VmSpec>>,
    /// The run of the newest assignment, for the daemon.
    pub(super) guest: Option<Arc<Guest>>,
    pub(super) checks: Checks,
    /// The VM is being killed because it is unhealthy, for this reason.
    pub(super) killed_for: Option<String>,
    /// The newest assignment asks for a pause.
    pub(super) stays_paused: bool,
    pub(super) state: VmState,
    /// The time of the last change of `state`.
    pub(super) state_since: Time,
    /// The newest operation for this VM.
    pub(super) newest_op: OpId,
    /// The newest run whose end is not confirmed by a completed stop.
    pub(super) unconfirmed: Option<Run>,
    pub(super) is_prepared: bool,
    /// The VM has volumes here, with data that it needs again.
    pub(super) keeps_volumes: bool,
    /// The VM's data has been removed since the last preparation.
    pub(super) is_purged: bool,
    /// The artifact that this host has built.
    pub(super) artifact: Option<String>,
    /// A run whose hypervisor cannot ask the guest to power off.
    pub(super) no_graceful_stop: Option<Run>,
    /// The VM is paused for this reason. Only a running VM can be.
    pub(super) paused: Option<String>,
    /// The part of this host in a move of the running VM.
    pub(super) live_move: Option<LiveMove>,
    /// The newest assignment has the VM on this host only. Without that, a paused VM must not continue:
    /// another host may have its memory.
    pub(super) is_only_here: bool,
    /// The lease has ended, and the run is pinned.
    pub(super) runs_on: bool,
    /// The run was frozen, or is about to be.
    pub(super) was_frozen: bool,
    /// The end of the lease, if the run is frozen since then.
    pub(super) frozen_since: Option<Time>,
    /// The last event in the life of the running VM.
    pub(super) note: String,
    /// The VM is being killed because its guest did not become ready.
    pub(super) start_timed_out: bool,
    /// The time of the first attempt to end the newest run.
    pub(super) first_stop: Option<Time>,
    /// The number of failures in a row.
    failures: u32,
    /// The earliest time for the next attempt after a failure.
    pub(super) retry_at: Option<Time>,
    /// The assignment under which the VM exited for good: its restart policy does not start it
    /// again.
    ///
    /// This is kept after the lease has ended, because the next assignments may come from a state
    /// that does not contain the exit yet.
    pub(super) ended_under: Option<(Run, Generation)>,
    /// The reason of the last failure.
    reason: String,
    /// The number of starts after the first one.
    restarts: u32,
    /// The run whose starts are counted. It outlasts the lease.
    pub(super) counted: Option<Run>,
    pub(super) was_started: bool,
    /// An exit that was reported while the agent had no assignments.
    pub(super) early_exit: Option<(Run, Exit, String)>,
    /// Only an exit says that the run has ended. That may be late news of an earlier start.
    pub(super) is_exit_unconfirmed: bool,
    /// The run of the last exit, and the agent's newest operation at that time.
    pub(super) last_exit: Option<(Run, OpId)>,
    /// A list has shown that the running VM is stopping. An earlier process may have asked for that, and then no
    /// exit follows.
    pub(super) is_ending: bool,
}

checkpointed! {
    one_of!(Op {
        1 Prepare(run), 2 Start(run), 3 Stop(run), 4 Purge(run), 5 Send(run), 6 List {}, 7 Extend {}, 8 Pause {}
    });
    one_of!(VmState {
        1 Idle {}, 2 Preparing(1 op), 3 Starting(1 run, 2 op), 4 Running(1 run), 5 Stopping(1 run, 2 op),
        6 Purging(1 op), 7 Unknown(1 run)
    });
    message!(LocalVm {
        1 assignment, 2 spec, 3 guest, 4 checks, 5 killed_for, 6 stays_paused, 7 state, 8 state_since,
        9 newest_op, 10 unconfirmed, 11 is_prepared, 12 keeps_volumes, 13 is_purged, 14 artifact,
        15 no_graceful_stop, 16 paused, 17 live_move, 18 is_only_here, 19 was_frozen, 20 frozen_since,
        21 note, 22 start_timed_out, 23 first_stop, 24 failures, 25 retry_at, 26 ended_under, 27 reason,
        28 restarts, 29 counted, 30 was_started, 31 early_exit, 32 runs_on, 33 is_exit_unconfirmed, 34 last_exit,
        35 is_ending
    });
}

impl LocalVm {
    pub(super) fn new(assignment: Assignment) -> Self {
        let mut local = Self::unassigned(VmState::Idle, Time(0));
        local.assign(assignment, false, Time(0));
        local
    }

    pub(super) fn unassigned(state: VmState, state_since: Time) -> Self {
        Self {
            assignment: None,
            spec: None,
            guest: None,
            checks: Checks::default(),
            killed_for: None,
            stays_paused: false,
            state,
            state_since,
            newest_op: OpId(0),
            unconfirmed: None,
            is_prepared: false,
            keeps_volumes: false,
            is_purged: false,
            artifact: None,
            no_graceful_stop: None,
            paused: None,
            live_move: None,
            is_only_here: false,
            runs_on: false,
            was_frozen: false,
            frozen_since: None,
            note: String::new(),
            start_timed_out: false,
            first_stop: None,
            failures: 0,
            retry_at: None,
            ended_under: None,
            reason: String::new(),
            restarts: 0,
            counted: None,
            was_started: false,
            early_exit: None,
            is_exit_unconfirmed: false,
            last_exit: None,
            is_ending: false,
        }
    }

    pub(super) fn assignment(&self) -> Option<&Assignment> {
        self.assignment.as_ref()
    }

    /// The assignment with its spec.
    pub(super) fn assigned(&self) -> Option<(&Assignment, &Arc<VmSpec>)> {
        self.assignment.as_ref().zip(self.spec.as_ref())
    }

    /// Whether an assignment replaces the VM's secrets by other ones. In a replay, their values look the same.
    pub(super) fn gets_new_secrets(&self, assignment: &Assignment, ctx: &mut Context<'_>) -> bool {
        let specs = self.spec.as_ref().zip(assignment.spec.as_ref());
        specs.is_some_and(|(old, new)| {
            !old.secrets.is_empty() && ctx.confidentially(|_| old.secrets != new.secrets)
        })
    }

    /// Notes an event of the VM, if its name is known.
    pub(super) fn tell(&self, news: VmNews, ctx: &mut Context<'_>) {
        if let Some(guest) = &self.guest {
            ctx.note(Note::Vm { vm: guest.name.clone(), news });
        }
    }

    /// Notes the reason of the newest failure.
    pub(super) fn tell_reason(&self, news: fn(String) -> VmNews, ctx: &mut Context<'_>) {
        self.tell(news(self.reason.clone()), ctx);
    }

    /// Replaces the assignment. A new epoch or generation resets the failures. An assignment without a
    /// spec keeps that of the assignment before.
    pub(super) fn assign(&mut self, mut assignment: Assignment, has_new_secrets: bool, now: Time) {
        let old = self.assignment.as_ref();
        if self.counted.replace(assignment.run) != Some(assignment.run) {
            self.restarts = 0;
            self.was_started = false;
        }
        let under = (assignment.run, assignment.generation);
        let still_counts =
            |(run, ended)| run == under.0 && assignment.continues.is_some_and(|first| first <= ended);
        if self.ended_under.is_some_and(still_counts) {
            self.ended_under = Some(under);
        }
        if assignment.ended {
            self.ended_under = Some(under);
        }
        if old.is_none_or(|old| (old.run, old.generation) != under) {
            self.failures = 0;
            self.retry_at = None;
            if self.ended_under != Some(under) {
                self.reason.clear();
            }
        }
        self.is_only_here = assignment.sends_to.is_none() && !assignment.receives;
        let spec = assignment.spec.take();
        if spec.is_some() && (has_new_secrets || self.spec != spec) {
            if let Some((old, new)) = self.spec.as_ref().zip(spec.as_ref()) {
                // New policies do not apply to the past.
                self.was_frozen &= old.isolation() == Isolation::Stop;
                if old.health != new.health {
                    self.checks = Checks::default();
                }
            }
            self.spec = spec;
            self.is_prepared = false;
            self.artifact = None;
            // Its result would be the build of the old spec.
            if matches!(self.state, VmState::Preparing(_)) {
                self.set_state(VmState::Idle, now);
            }
        }
        self.stays_paused = assignment.paused;
        let Assignment { run, address, ref name, has_left, .. } = assignment;
        let guest = self.spec.clone().filter(|_| !has_left).map(|spec| Guest {
            run,
            name: name.clone(),
            spec,
            address,
        });
        if self.guest.as_deref() != guest.as_ref() {
            self.guest = guest.map(Arc::new);
        }
        self.assignment = Some(assignment);
        self.runs_on = false;
        if let Some((run, exit, reason)) = self.early_exit.take()
            && run == under.0
            && self.state == VmState::Idle
        {
            self.exited(exit, &reason, now);
        }
    }

    pub(super) fn unassign(&mut self) {
        self.checks.failing_since = None;
        self.assignment = None;
        self.runs_on = false;
        self.retry_at = None;
    }

    pub(super) fn set_state(&mut self, state: VmState, now: Time) {
        self.state = state;
        self.state_since = now;
        self.is_exit_unconfirmed &= state == VmState::Idle;
        self.is_ending = false;
        (self.paused, self.live_move, self.frozen_since) = (None, None, None);
        self.note.clear();
        self.checks = Checks::default();
    }

    /// Whether the VM should run, and its secrets are still sealed.
    pub(super) fn lacks_secrets(&self) -> bool {
        self.must_run()
            && self.spec.as_ref().is_some_and(|spec| matches!(spec.secrets, Secrets::Sealed { .. }))
    }

    /// Notes that a frozen VM continues.
    pub(super) fn note_thaw(&mut self, now: Time) {
        if let Some(since) = self.frozen_since.take() {
            let tenths = now.since(since).as_millis() / 100;
            self.note = format!("{FROZEN} {}.{} s, because its host had no lease", tenths / 10, tenths % 10);
        }
    }

    pub(super) fn start_completed(&mut self, run: Run, now: Time) {
        // The run may belong to an earlier epoch, which the agent kills next.
        if self.counted == Some(run) && std::mem::replace(&mut self.was_started, true) {
            self.restarts += 1;
        }
        self.set_state(VmState::Running(run), now);
    }

    /// A list shows that `run` is alive. It may be the only news of a start.
    pub(super) fn adopt(&mut self, run: Run, now: Time) {
        let is_awaited =
            matches!(self.state, VmState::Starting(own, _) | VmState::Unknown(own) if own == run);
        if is_awaited && self.first_stop.is_none() && !self.receives() {
            return self.start_completed(run, now);
        }
        self.was_started |= self.counted == Some(run);
        self.set_state(VmState::Running(run), now);
    }

    /// The start of a run that only a list has shown. No completion comes for it.
    pub(super) fn adopted_start(&self) -> Option<OpId> {
        let VmState::Starting(_, op) = self.state else { return None };
        (op != self.newest_op).then_some(op)
    }

    /// The run that the agent has tried to end, and whose end is not confirmed. That end is no exit.
    pub(super) fn stopping(&self) -> Option<Run> {
        match self.state {
            VmState::Stopping(run, _) => Some(run),
            VmState::Unknown(run) => self.first_stop.and(Some(run)),
            _ => None,
        }
    }

    pub(super) fn stop_completed(&mut self, run: Run, now: Time) {
        self.first_stop = None;
        if self.unconfirmed.is_some_and(|unconfirmed| unconfirmed.epoch <= run.epoch) {
            self.unconfirmed = None;
        }
        self.set_state(VmState::Idle, now);
    }

    /// Notes that the VM is killed because it is unhealthy.
    pub(super) fn replace(&mut self, now: Time) {
        let worked_until = self.checks.failing_since.unwrap_or(now);
        if worked_until.since(self.state_since) >= GOOD_RUN {
            self.failures = 0;
        }
        self.killed_for = self.checks.failure.take();
    }

    pub(super) fn failed(&mut self, reason: &str, now: Time) {
        self.failures += 1;
        self.reason = truncate_reason(reason);
        self.set_state(VmState::Idle, now);
        self.retry_at = Some(now + backoff(self.failures));
    }

    /// Handles the end of a run that the agent did not stop. The restart policy decides whether the
    /// VM starts again.
    pub(super) fn exited(&mut self, exit: Exit, reason: &str, now: Time) {
        if matches!(self.state, VmState::Running(_)) && now.since(self.state_since) >= GOOD_RUN {
            self.failures = 0;
        }
        if let Some((assigned, spec)) = self.assigned() {
            if self.run().is_some_and(|run| run != assigned.run) {
                // The run of another epoch was about to be killed.
                return self.set_state(VmState::Idle, now);
            }
            let restarts = match (spec.restart, exit) {
                (_, Exit::DeadlinePassed) => return self.set_state(VmState::Idle, now),
                (RestartPolicy::Always, _) => true,
                (RestartPolicy::OnFailure, exit) => exit == Exit::Crashed,
                (RestartPolicy::Never, _) => false,
            };
            if assigned.wanted == Wanted::Running && !restarts {
                self.ended_under = Some((assigned.run, assigned.generation));
            }
        }
        self.failed(exit.or_reason(reason), now);
    }

    /// Whether the VM has exited for good under its current assignment.
    pub(super) fn has_ended(&self) -> bool {
        let under = self.assignment.as_ref().map(|assigned| (assigned.run, assigned.generation));
        under.is_some() && self.ended_under == under
    }

    /// Whether a list must confirm the end of a pinned VM before it is reported. The cluster takes an ended VM
    /// from a lost host, and no deadline would freeze this one.
    pub(super) fn end_needs_list(&self) -> bool {
        let is_news = |assigned: &Assignment| assigned.pinned && !assigned.ended && self.has_ended();
        self.is_exit_unconfirmed && self.assignment.as_ref().map_or(self.runs_on, is_news)
    }

    /// The run that is alive, or may be.
    pub(super) fn run(&self) -> Option<Run> {
        match self.state {
            VmState::Idle | VmState::Preparing(_) | VmState::Purging(_) => None,
            VmState::Starting(run, _)
            | VmState::Running(run)
            | VmState::Stopping(run, _)
            | VmState::Unknown(run) => Some(run),
        }
    }

    /// The run whose deadline moves when the lease is renewed.
    pub(super) fn run_to_extend(&self) -> Option<Run> {
        self.run().filter(|run| self.is_assigned(*run) && !self.must_restart())
    }

    /// Whether the VM starts again after it was frozen, instead of going on.
    pub(super) fn must_restart(&self) -> bool {
        let policy = self.spec.as_ref().map(|spec| spec.isolation());
        self.was_frozen && policy == Some(Isolation::Stop)
    }

    /// The time at which the VM may no longer run.
    pub(super) fn deadline(&self, lease_end: Time) -> Time {
        let is_pinned = self.assignment.as_ref().is_some_and(|assigned| assigned.pinned);
        if is_pinned { NO_DEADLINE } else { lease_end }
    }

    /// Whether a run has its place on this host.
    pub(super) fn is_assigned(&self, run: Run) -> bool {
        self.assignment.as_ref().is_some_and(|assigned| assigned.run == run && !assigned.has_left)
    }

    /// Whether the current run has its place on this host, or had it as a pinned one when the lease ended.
    pub(super) fn may_execute(&self) -> bool {
        self.runs_on || self.run().is_some_and(|run| self.is_assigned(run))
    }

    pub(super) fn retry_at(&self) -> Option<Time> {
        let is_due = self.must_run() && !self.is_sent() || self.must_purge();
        self.retry_at.filter(|_| is_due && self.state == VmState::Idle)
    }

    /// Whether the VM is deleted and may still have data here.
    pub(super) fn must_purge(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assigned| assigned.purge) && !self.is_purged
    }

    pub(super) fn must_run(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assigned| assigned.wanted == Wanted::Running)
            && !self.has_ended()
    }

    /// The agent's report to the leader.
    ///
    /// `Stopped` promises that no run of the VM is alive or starting here. For a deleted VM, it
    /// also promises that the VM's data is removed.
    pub(super) fn report(&self, now: Time) -> Option<VmReport> {
        let assigned = self.assignment.as_ref()?;
        let confirmed = self.unconfirmed.is_none() && !self.must_purge();
        let phase = match (self.state, assigned.wanted) {
            (VmState::Idle | VmState::Preparing(_) | VmState::Purging(_), Wanted::Stopped) if confirmed => {
                Phase::Stopped
            }
            (VmState::Preparing(_), _) => Phase::Preparing,
            (_, Wanted::Stopped) => Phase::Stopping,
            (VmState::Idle, Wanted::Running) if self.end_needs_list() => Phase::Stopping,
            (VmState::Idle, Wanted::Running) if self.has_ended() => Phase::Exited,
            (VmState::Idle, Wanted::Running) if self.failures > 0 => Phase::Failed,
            (VmState::Idle | VmState::Purging(_), Wanted::Running) => Phase::Pending,
            (_, Wanted::Running) if self.has_missed_arrival() => Phase::Failed,
            (VmState::Starting(..) | VmState::Unknown(_), Wanted::Running) => Phase::Starting,
            (VmState::Running(_), Wanted::Running) if self.is_ending => Phase::Stopping,
            (VmState::Running(_), Wanted::Running) if self.paused.is_some() => Phase::Paused,
            (VmState::Running(_), Wanted::Running) => Phase::Running,
            (VmState::Stopping(..), Wanted::Running) => Phase::Stopping,
        };
        let has_reason =
            matches!(phase, Phase::Failed | Phase::Exited) || (phase == Phase::Stopping && self.must_purge());
        Some(VmReport {
            run: assigned.run,
            generation: assigned.generation,
            phase,
            reason: match &self.paused {
                Some(reason) if phase == Phase::Paused => truncate_reason(reason),
                _ if has_reason => self.reason.clone(),
                _ if phase == Phase::Running && !self.move_error().is_empty() => self.move_error().to_owned(),
                _ if phase == Phase::Running => self.checks.failure.as_ref().unwrap_or(&self.note).clone(),
                _ => String::new(),
            },
            restarts: self.restarts,
            artifact: self.artifact.clone(),
            health: self.health(now).filter(|_| phase == Phase::Running),
        })
    }

    /// Checks the invariants. `ops` are the operations in progress.
    pub(super) fn check(&self, ops: &BTreeMap<OpId, Op>) {
        let is_consistent = match self.state {
            VmState::Preparing(id) => matches!(ops.get(&id), Some(Op::Prepare(_))),
            VmState::Starting(run, id) => ops.get(&id) == Some(&Op::Start(run)),
            VmState::Stopping(run, id) => ops.get(&id) == Some(&Op::Stop(run)),
            VmState::Purging(id) => matches!(ops.get(&id), Some(Op::Purge(_))),
            VmState::Idle | VmState::Running(_) | VmState::Unknown(_) => true,
        };
        assert!(is_consistent, "invariant: the operation of a VM in state {:?} is in progress", self.state);
        let is_sent = match &self.live_move {
            Some(LiveMove { step: Step::Sending(id, _), .. }) => matches!(ops.get(id), Some(Op::Send(_))),
            _ => true,
        };
        assert!(is_sent, "invariant: a VM that is sent has an operation in progress");
        let purge = self.assignment.as_ref().filter(|assigned| assigned.purge);
        assert!(
            purge.is_none_or(|assigned| assigned.wanted == Wanted::Stopped),
            "invariant: a VM that shall run keeps its data"
        );
    }
}

/// The wait after a number of failures in a row: 1 s, 2 s, 4 s … at most 60 s.
fn backoff(failures: u32) -> Duration {
    let secs = 1u64 << failures.saturating_sub(1).min(6);
    Duration::from_secs(secs.min(60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_doubles_with_each_failure_up_to_a_minute() {
        let waits = [0, 1, 2, 3, 4, 5, 6, 7, 8, u32::MAX].map(backoff);
        assert_eq!(waits, [1, 1, 2, 4, 8, 16, 32, 60, 60, 60].map(Duration::from_secs));
    }
}
