//! Reconciling VMs with the assignments, and processing the hypervisor's answers.
//!
//! The agent reports a VM as stopped only after a completed stop, or after a list that it requested
//! later than the stop. An exit event is no proof, because it may belong to an earlier start under
//! the same epoch. It can only cause a restart, which the hypervisor refuses while the VM is alive.

use super::live_moves::LiveMove;
use super::vm::{LocalVm, Op, VmState};
use super::{Agent, Assignments};
use crate::context::Context;
use crate::hypervisor::{Done, Exit, HypervisorError, HypervisorRequest, Run, VmEvent, truncate_reason};
use crate::ids::{OpId, VmId};
use crate::notes::VmNews;
use crate::probes::Probe;
use crate::spec::Wanted;
use crate::time::{Duration, Time};

/// The time that a guest has to power off.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// A stop without a completion is repeated after this time.
pub(super) const STOP_REPEAT: Duration = Duration::from_secs(15);
/// A preparation or purge without a completion is repeated after this time.
const PREPARE_REPEAT: Duration = Duration::from_secs(15);
/// A guest that is not ready after this time is killed and started again.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The wait after a failed list, and before some failed operations are repeated.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The largest number of VMs for which the agent remembers exits that precede the first
/// assignments.
const EARLY_EXITS_MAX: usize = 4_096;

/// The next operation for a VM.
#[derive(Clone, Copy, Debug)]
pub(super) enum Decision {
    Prepare,
    Start,
    Stop(Run),
    /// Kill a run whose guest did not become ready in time.
    KillUnready(Run),
    KillUnhealthy(Run),
    Kill(Run),
    /// Pause the VM on request, or end that pause.
    Pause(bool),
    Purge,
    /// Send the VM to another host while it runs.
    Send(Run),
    /// Let the VM continue after a move, or after an attempt.
    Continue(Run),
    /// Remove the VM from the agent's list.
    Forget,
}

impl Decision {
    /// The reason for people, if the decision ends a run that is alive.
    fn reason_to_kill(self, local: &LocalVm) -> Option<String> {
        local.run()?;
        Some(match self {
            Self::Kill(run) if local.is_assigned(run) => {
                "it was frozen, and its isolation policy is stop".into()
            }
            Self::Kill(_) => "it is no longer assigned to this host".into(),
            Self::KillUnready(_) => format!("the guest was not ready within {START_TIMEOUT}"),
            Self::KillUnhealthy(_) => local.checks.failure.clone().unwrap_or_default(),
            _ => return None,
        })
    }
}

/// Whether a run that is no longer assigned here still takes memory, which may belong to another VM now.
/// If a kill takes too long, the others do not wait any more.
fn takes_place(local: &LocalVm, now: Time) -> bool {
    match local.state {
        VmState::Running(run) | VmState::Starting(run, _) => !local.is_assigned(run),
        VmState::Stopping(run, _) | VmState::Unknown(run) => {
            !local.is_assigned(run) && local.first_stop.is_none_or(|since| now.since(since) < STOP_REPEAT)
        }
        _ => false,
    }
}

impl Agent {
    pub(super) fn reconcile(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        for local in self.vms.values_mut() {
            local.note_arrival(now);
            local.give_up_move(now);
            // A VM may have to wait for something else as well. A timer in the past would keep the node busy.
            local.retry_at.take_if(|at| *at <= now);
        }
        let is_free = self.is_free_of_old_runs(now);
        ctx.hit_if(!is_free, Probe::StartsWaitForOldRuns);
        let waits = |local: &LocalVm| local.is_prepared && self.has_unrecorded_volumes(local);
        ctx.hit_if(self.vms.values().any(waits), Probe::StartWaitsForVolumes);
        let decide = |(vm, local): (&VmId, &LocalVm)| {
            let decision = self.decide(local, now)?;
            (is_free || !matches!(decision, Decision::Start)).then_some((*vm, decision))
        };
        let decisions: Vec<_> = self.vms.iter().filter_map(decide).collect();
        for (vm, decision) in decisions {
            self.execute(vm, decision, ctx);
        }
        // Starts do not wait for an overdue kill that was just repeated. The next turn may be a second away.
        if !is_free && self.is_free_of_old_runs(now) {
            self.reconcile(ctx);
        }
    }

    fn is_free_of_old_runs(&self, now: Time) -> bool {
        !self.vms.values().any(|local| takes_place(local, now))
    }

    fn decide(&self, local: &LocalVm, now: Time) -> Option<Decision> {
        // Without assignments, the agent does not know which runs may stay. Until then, they are frozen
        // at their deadlines.
        let knows_assignments = self.assignments == Assignments::Current || self.record.must_end_runs;
        let is_due = |wait: Duration| now.since(local.state_since) >= wait;
        match local.state {
            VmState::Idle if knows_assignments => self.decide_idle(local, now),
            VmState::Idle => None,
            // The next assignments decide whether the VM starts again.
            VmState::Preparing(_) | VmState::Purging(_)
                if !knows_assignments && (local.ended_under.is_some() || local.unconfirmed.is_some()) =>
            {
                None
            }
            VmState::Preparing(_) if local.must_run() => is_due(PREPARE_REPEAT).then_some(Decision::Prepare),
            VmState::Purging(_) if local.must_purge() => is_due(PREPARE_REPEAT).then_some(Decision::Purge),
            // The result is no longer needed, and the completion may be lost.
            VmState::Preparing(_) | VmState::Purging(_) => self.decide_idle(local, now),
            VmState::Running(run) | VmState::Starting(run, _) if !local.is_assigned(run) => {
                knows_assignments.then_some(Decision::Kill(run))
            }
            VmState::Running(run) | VmState::Starting(run, _) if !local.must_run() => {
                Some(Decision::Stop(run))
            }
            VmState::Running(run) | VmState::Starting(run, _) if local.must_restart() => {
                Some(Decision::Kill(run))
            }
            // Its memory and disks may take hours to arrive.
            VmState::Starting(..) if local.receives() => None,
            VmState::Starting(run, _) => is_due(START_TIMEOUT).then_some(Decision::KillUnready(run)),
            VmState::Running(_) if self.is_past_deadline(local, now) => None,
            VmState::Running(run) if local.must_be_replaced() => Some(Decision::KillUnhealthy(run)),
            VmState::Running(_) if local.pause_differs() => Some(Decision::Pause(local.stays_paused)),
            VmState::Running(run) => local.decide_move(run, now),
            VmState::Stopping(..) | VmState::Unknown(_) => None,
        }
    }

    fn decide_idle(&self, local: &LocalVm, now: Time) -> Option<Decision> {
        let is_due = self.listed && local.retry_at.is_none_or(|at| at <= now);
        if local.must_run() {
            if !is_due || self.assignments != Assignments::Current || !self.has_lease(now) || local.is_sent()
            {
                return None;
            }
            return match local.assignment().map(|assigned| &assigned.artifact) {
                // The cluster has not recorded the volumes yet, and could start the VM elsewhere.
                _ if local.is_prepared && self.has_unrecorded_volumes(local) => None,
                Some(pinned) if local.is_prepared && *pinned == local.artifact => Some(Decision::Start),
                // The cluster has not recorded this host's artifact yet.
                Some(None) if local.is_prepared => None,
                _ => Some(Decision::Prepare),
            };
        }
        // A VM can end just before it has to make room, under the same generation.
        // If the cluster has recorded the end, the kill makes the hypervisor forget the exit. Otherwise the next
        // process would get it again, and could take it for the end of a later start.
        let must_stop =
            local.assignment().is_some_and(|assigned| assigned.wanted == Wanted::Stopped || assigned.ended);
        match local.unconfirmed {
            Some(run) if must_stop || !local.has_ended() => Some(Decision::Kill(run)),
            _ if local.must_purge() && is_due => Some(Decision::Purge),
            _ => local.assignment().is_none().then_some(Decision::Forget),
        }
    }

    fn has_unrecorded_volumes(&self, local: &LocalVm) -> bool {
        let is_recorded =
            local.assignment().is_some_and(|assigned| assigned.has_volumes || assigned.receives);
        local.keeps_volumes && !is_recorded && self.volumes.are_recorded()
    }

    fn execute(&mut self, vm: VmId, decision: Decision, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.vms.get_mut(&vm) else { return };
        if let Some(reason) = decision.reason_to_kill(local) {
            local.tell(VmNews::Killed(reason), ctx);
        }
        let (op, request) = match decision {
            Decision::Forget => {
                self.cancel_op(vm);
                self.vms.remove(&vm);
                return;
            }
            Decision::Send(run) => return self.send_vm(run, ctx),
            Decision::Continue(run) => return self.let_continue(run, ctx),
            Decision::Pause(paused) => return self.pause_on_request(vm, paused, ctx),
            Decision::KillUnhealthy(run) => {
                local.replace(now);
                (Op::Stop(run), HypervisorRequest::Kill { run })
            }
            Decision::Purge => {
                let Some((assigned, spec)) = local.assigned() else { return };
                ctx.hit_if(matches!(local.state, VmState::Purging(_)), Probe::PurgeRepeated);
                let (run, name, spec) = (assigned.run, assigned.name.clone(), spec.clone());
                (Op::Purge(run), HypervisorRequest::Purge { run, name, spec })
            }
            Decision::Kill(run) => {
                ctx.hit(if local.assignment().is_some_and(|assigned| assigned.run.epoch > run.epoch) {
                    Probe::OrphanKilled
                } else if local.run().is_some() {
                    Probe::UnassignedKilled
                } else {
                    Probe::UnconfirmedKilled
                });
                (Op::Stop(run), HypervisorRequest::Kill { run })
            }
            Decision::Stop(run) => {
                ctx.hit_if(matches!(local.state, VmState::Starting(..)), Probe::StopDuringStart);
                let request = if local.no_graceful_stop == Some(run) {
                    HypervisorRequest::Kill { run }
                } else {
                    HypervisorRequest::Stop { run, grace: STOP_GRACE }
                };
                (Op::Stop(run), request)
            }
            Decision::KillUnready(run) => {
                ctx.hit(Probe::StartTimedOut);
                local.start_timed_out = true;
                (Op::Stop(run), HypervisorRequest::Kill { run })
            }
            Decision::Prepare | Decision::Start => {
                let (Some((assigned, spec)), Some(lease_end)) = (local.assigned(), self.lease_end) else {
                    return;
                };
                let deadline = local.deadline(lease_end);
                let (run, name, spec) = (assigned.run, assigned.name.clone(), spec.clone());
                let artifact = assigned.artifact.clone();
                ctx.hit_if(matches!(local.state, VmState::Preparing(_)), Probe::PrepareRepeated);
                if matches!(decision, Decision::Prepare) {
                    local.is_purged = false;
                    (Op::Prepare(run), HypervisorRequest::Prepare { run, name, spec, artifact })
                } else {
                    local.was_frozen = false;
                    let request = if local.receives() {
                        HypervisorRequest::Receive { run, name, spec, artifact, deadline }
                    } else {
                        HypervisorRequest::Start { run, name, spec, artifact, deadline }
                    };
                    (Op::Start(run), request)
                }
            }
        };
        self.cancel_op(vm);
        let id = self.submit(op, request, ctx);
        let Some(local) = self.vms.get_mut(&vm) else { return };
        local.newest_op = id;
        local.retry_at = None;
        let state = match op {
            Op::Prepare(_) => VmState::Preparing(id),
            Op::Start(run) => {
                (local.first_stop, local.start_timed_out) = (None, false);
                local.killed_for = None;
                local.unconfirmed = Some(run);
                VmState::Starting(run, id)
            }
            Op::Stop(run) => {
                local.first_stop.get_or_insert(now);
                VmState::Stopping(run, id)
            }
            Op::Purge(_) => VmState::Purging(id),
            Op::Send(_) | Op::List | Op::Extend | Op::Pause => unreachable!("no decision leads to {op:?}"),
        };
        local.set_state(state, now);
        self.urgent |= local.assignment().is_some();
    }

    /// Forgets the current operation of a VM, so that its completion has no effect.
    pub(super) fn cancel_op(&mut self, vm: VmId) {
        use VmState::{Preparing, Purging, Starting, Stopping};
        let state = self.vms.get(&vm).map(|local| local.state);
        if let Some(Preparing(op) | Starting(_, op) | Stopping(_, op) | Purging(op)) = state {
            self.ops.remove(&op);
        }
        self.cancel_send(vm);
    }

    /// Processes the completion of a hypervisor operation.
    pub(crate) fn completed(
        &mut self,
        id: OpId,
        result: Result<Done, HypervisorError>,
        ctx: &mut Context<'_>,
    ) {
        let Some(op) = self.ops.remove(&id) else { return ctx.hit(Probe::LateCompletion) };
        self.urgent |= op != Op::List;
        match op {
            Op::List => match result {
                Ok(Done::Listed(views)) => self.take_list(id, views, ctx),
                _ => self.list_at = self.list_at.min(ctx.now.boot + RETRY_AFTER),
            },
            Op::Prepare(run) => self.prepared(id, run, result, ctx),
            Op::Start(run) => self.started(id, run, result, ctx),
            Op::Stop(run) => self.stopped(id, run, result, ctx),
            Op::Purge(run) => self.purged(id, run, result, ctx),
            Op::Send(run) => self.sent(id, run, result, ctx),
            Op::Extend | Op::Pause => {}
        }
    }

    /// The VM, if it still waits in `state` for a completion.
    fn waiting(&mut self, vm: VmId, state: VmState) -> Option<&mut LocalVm> {
        self.vms.get_mut(&vm).filter(|local| local.state == state)
    }

    fn prepared(&mut self, id: OpId, run: Run, result: Result<Done, HypervisorError>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.waiting(run.vm, VmState::Preparing(id)) else { return };
        let pinned = local.assignment().and_then(|assigned| assigned.artifact.clone());
        match result {
            Ok(Done::Prepared { artifact, keeps_volumes }) if pinned.is_none() || artifact == pinned => {
                local.is_prepared = true;
                local.keeps_volumes = keeps_volumes;
                local.artifact = artifact;
                local.set_state(VmState::Idle, now);
                let name = local.assignment().filter(|_| keeps_volumes).map(|assigned| assigned.name.clone());
                name.iter().for_each(|name| self.volumes.created(name, ctx.now.wall));
            }
            Ok(other) => {
                ctx.hit(Probe::DifferentArtifact);
                let (built, pinned) = (format!("{other:?}"), pinned.unwrap_or_default());
                local.failed(&format!("the VM runs {pinned} on every host, and this one has {built}"), now);
                local.tell_reason(VmNews::Failed, ctx);
            }
            Err(error) => {
                ctx.hit(Probe::StartFailed);
                local.failed(&error.to_string(), now);
                local.tell_reason(VmNews::Failed, ctx);
            }
        }
    }

    fn started(&mut self, id: OpId, run: Run, result: Result<Done, HypervisorError>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.waiting(run.vm, VmState::Starting(run, id)) else { return };
        if let Ok(done) = &result {
            local.tell(if *done == Done::Received { VmNews::Arrived } else { VmNews::Started }, ctx);
        }
        match result {
            Ok(Done::Received) => {
                ctx.hit(Probe::VmReceived);
                local.was_started |= local.counted == Some(run);
                local.set_state(VmState::Running(run), now);
                local.live_move = Some(LiveMove::arrived(run, now));
            }
            Ok(_) => local.start_completed(run, now),
            Err(HypervisorError::AlreadyRunning { epoch }) if epoch == run.epoch => {
                ctx.hit(Probe::StartedTwice);
                // The guest is alive, but only a list can tell whether it is ready.
                local.set_state(VmState::Unknown(run), now);
                self.list_at = now;
            }
            Err(HypervisorError::AlreadyRunning { epoch }) => {
                ctx.hit(Probe::StartedTwice);
                local.set_state(VmState::Running(Run { vm: run.vm, epoch }), now);
            }
            Err(HypervisorError::DeadlinePassed) => {
                ctx.hit(Probe::StartPastDeadline);
                local.set_state(VmState::Idle, now);
                local.retry_at = Some(now + RETRY_AFTER);
            }
            Err(HypervisorError::Uncertain { .. }) => {
                ctx.hit(Probe::StartUncertain);
                local.set_state(VmState::Unknown(run), now);
                self.list_at = now;
            }
            Err(error) => {
                ctx.hit(Probe::StartFailed);
                // The preparation belongs to an earlier spec: the spec changed while it was in
                // progress.
                if matches!(error, HypervisorError::Prepare { .. }) {
                    local.is_prepared = false;
                }
                local.failed(&error.to_string(), now);
                local.tell_reason(VmNews::Failed, ctx);
            }
        }
    }

    fn stopped(&mut self, id: OpId, run: Run, result: Result<Done, HypervisorError>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.waiting(run.vm, VmState::Stopping(run, id)) else { return };
        match result {
            Ok(_) => {
                local.stop_completed(run, now);
                self.count_stop(run, ctx);
            }
            Err(HypervisorError::Unsupported { .. }) => {
                ctx.hit(Probe::StopUnsupported);
                local.no_graceful_stop = Some(run);
                // A new assignment can cancel the kill, and only a list can tell whether the guest is ready.
                local.set_state(VmState::Unknown(run), now);
                self.list_at = now;
            }
            Err(_) => {
                local.set_state(VmState::Unknown(run), now);
                self.list_at = self.list_at.min(now + RETRY_AFTER);
            }
        }
    }

    /// Counts the end of a run as a failure, if it was killed because it did not work.
    pub(super) fn count_stop(&mut self, run: Run, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.vms.get_mut(&run.vm) else { return };
        if std::mem::take(&mut local.start_timed_out) && local.must_run() {
            local.failed(&format!("the guest was not ready within {START_TIMEOUT}"), now);
        } else if let Some(reason) = local.killed_for.take().filter(|_| local.must_run()) {
            local.failed(&reason, now);
        } else if local.must_run() {
            ctx.hit(Probe::StartDuringStop);
        }
    }

    fn purged(&mut self, id: OpId, run: Run, result: Result<Done, HypervisorError>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.waiting(run.vm, VmState::Purging(id)) else { return };
        match result {
            Ok(_) => {
                ctx.hit(Probe::Purged);
                let name = local.assignment().map(|assigned| assigned.name.clone());
                local.is_purged = true;
                local.is_prepared = false;
                local.artifact = None;
                local.set_state(VmState::Idle, now);
                name.iter().for_each(|name| self.volumes.removed(name));
            }
            Err(HypervisorError::AlreadyRunning { epoch }) => {
                let run = Run { vm: run.vm, epoch };
                local.unconfirmed = Some(run);
                local.set_state(VmState::Running(run), now);
            }
            Err(error) => {
                ctx.hit(Probe::PurgeFailed);
                local.failed(&error.to_string(), now);
            }
        }
    }

    /// Processes an event that no operation asked for.
    pub(crate) fn happened(&mut self, run: Run, event: &VmEvent, ctx: &mut Context<'_>) {
        let VmEvent::Exited { exit, reason } = event;
        let now = ctx.now.boot;
        if !self.vms.contains_key(&run.vm) && self.assignments != Assignments::Current {
            ctx.hit(Probe::EarlyExit);
            return self.remember_early_exit(run, *exit, reason, now);
        }
        // Before the first list, the agent does not know the runs of earlier processes.
        if !self.listed
            && let Some(local) = self.vms.get_mut(&run.vm).filter(|local| local.state == VmState::Idle)
            && match self.assignments {
                Assignments::Current => local.is_assigned(run),
                // The next assignments may name the newest run.
                _ => local.last_exit.is_none_or(|(last, _)| last.epoch < run.epoch),
            }
        {
            local.unconfirmed = Some(run);
            local.set_state(VmState::Running(run), now);
        }
        let is_current = |local: &&mut LocalVm| local.run() == Some(run);
        let Some(local) = self.vms.get_mut(&run.vm).filter(is_current) else {
            return ctx.hit(Probe::ExitOfAnotherRun);
        };
        // The completion of a stop follows, or a list, and confirms the end.
        if local.stopping().is_none() {
            ctx.hit(Probe::VmExited);
            if let Some(op) = local.adopted_start() {
                self.ops.remove(&op);
            }
            if self.assignments != Assignments::Current {
                // The restart policy comes with the next assignments.
                local.early_exit = Some((run, *exit, truncate_reason(reason)));
            }
            local.exited(*exit, reason, now);
            local.tell(VmNews::Ended(truncate_reason(exit.or_reason(reason))), ctx);
            local.is_exit_unconfirmed = true;
            local.last_exit = Some((run, OpId(self.next_op)));
            if local.end_needs_list() {
                self.list_at = now;
            }
            self.urgent = true;
        }
    }

    /// Remembers an exit until the first assignments show whether the VM starts again.
    fn remember_early_exit(&mut self, run: Run, exit: Exit, reason: &str, now: Time) {
        if self.vms.len() < EARLY_EXITS_MAX {
            let mut local = LocalVm::unassigned(VmState::Idle, now);
            local.unconfirmed = Some(run);
            local.early_exit = Some((run, exit, truncate_reason(reason)));
            local.last_exit = Some((run, OpId(self.next_op)));
            self.vms.insert(run.vm, local);
        }
    }
}
