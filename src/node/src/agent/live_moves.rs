//! Live moves: this host sends a running VM to another one, or receives one.
//!
//! While both hosts may have the VM's memory, it executes on neither. It continues here only under
//! assignments that have it on this host alone. The cluster writes those after it has decided.

use super::Agent;
use super::vm::{LocalVm, Op, VmState};
use crate::agent::reconcile::Decision;
use crate::context::Context;
use crate::hypervisor::{Done, HypervisorError, HypervisorRequest, Run, truncate_reason};
use crate::ids::{Epoch, OpId, VmId};
use crate::probes::Probe;
use crate::state::live_moves::NOT_MOVED;
use crate::time::{Duration, Time};

/// A request to send a VM is repeated after this time. The hypervisor then waits for the same copy.
const SEND_REPEAT: Duration = Duration::from_secs(15);

/// The next host reports at once that it has the VM. If it has lost the VM instead, nobody would let it
/// continue. So after this time, the cluster has to decide.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// The part of this host in a live move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LiveMove {
    /// The epoch under which the VM continues on its next host.
    epoch: Epoch,
    pub(super) step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Sending(OpId, Time),
    /// The VM is paused. Its next host has all of it since then.
    Complete(Time),
    /// The VM was not sent, for this reason. It may be paused.
    Failed(String),
}

checkpointed! {
    message!(LiveMove { 1 epoch, 2 step });
    one_of!(Step { 1 Sending(1 op, 2 since), 2 Complete(1 since), 3 Failed(1 reason) });
}

impl LiveMove {
    /// The VM has arrived here as `run`.
    pub(super) fn arrived(run: Run, now: Time) -> Self {
        Self { epoch: run.epoch, step: Step::Complete(now) }
    }
}

impl LocalVm {
    /// Whether the VM comes from another host, and must not execute yet.
    pub(super) fn receives(&self) -> bool {
        self.assignment().is_some_and(|assigned| assigned.receives)
    }

    /// Whether another host gets the VM, or has it already. It must not start here again.
    pub(super) fn is_sent(&self) -> bool {
        self.assignment().is_some_and(|assigned| assigned.sends_to.is_some())
    }

    /// A VM that moves here has arrived when it is paused. A list may show that pause before the
    /// completion comes, and a restarted daemon gets no completion.
    pub(super) fn note_arrival(&mut self, now: Time) {
        if let VmState::Running(run) = self.state
            && self.receives()
            && self.paused.take().is_some()
        {
            self.live_move = Some(LiveMove::arrived(run, now));
        }
    }

    /// Whether the agent has found an incomplete copy of a VM that it receives. The streams may have ended
    /// with the earlier daemon, so the move fails.
    pub(super) fn has_missed_arrival(&self) -> bool {
        let is_found = self.adopted_start().is_some() || matches!(self.state, VmState::Running(_));
        is_found && self.receives() && self.live_move.is_none()
    }

    /// Why the VM could not be sent to its next host. Empty if there is no such reason.
    pub(super) fn move_error(&self) -> &str {
        match &self.live_move {
            Some(LiveMove { step: Step::Failed(reason), .. }) => reason,
            _ => "",
        }
    }

    /// Reports a move as failed that the next host does not confirm. If that does confirm it in time, the
    /// report has no effect.
    pub(super) fn give_up_move(&mut self, now: Time) {
        let is_sent = self.is_sent();
        if let Some(LiveMove { step, .. }) = self.live_move.as_mut().filter(|_| is_sent)
            && matches!(step, Step::Complete(since) if now.since(*since) >= CONFIRM_MAX)
        {
            *step = Step::Failed(format!("{NOT_MOVED}: its next host does not confirm that it has the VM"));
        }
    }

    /// The next operation for a VM that runs, or is paused for a move.
    pub(super) fn decide_move(&self, run: Run, now: Time) -> Option<Decision> {
        let assigned = self.assignment()?;
        let to = assigned.sends_to.map(|(_, epoch)| epoch);
        let epoch = to.or(assigned.receives.then_some(run.epoch));
        match &self.live_move {
            Some(live) if Some(live.epoch) != epoch => Some(Decision::Continue(run)),
            None if to.is_some() && self.paused.is_none() => Some(Decision::Send(run)),
            Some(LiveMove { step: Step::Sending(_, since), .. }) if now.since(*since) >= SEND_REPEAT => {
                Some(Decision::Send(run))
            }
            _ => None,
        }
    }
}

impl Agent {
    pub(super) fn send_vm(&mut self, run: Run, ctx: &mut Context<'_>) {
        let local = self.vms.get(&run.vm).and_then(LocalVm::assignment);
        let Some((to, epoch)) = local.and_then(|assigned| assigned.sends_to) else { return };
        self.cancel_send(run.vm);
        let op = self.submit(Op::Send(run), HypervisorRequest::Send { run, to, epoch }, ctx);
        if let Some(local) = self.vms.get_mut(&run.vm) {
            local.newest_op = op;
            local.live_move = Some(LiveMove { epoch, step: Step::Sending(op, ctx.now.boot) });
            local.note.clear();
        }
    }

    /// Forgets the operation that sends a VM.
    pub(super) fn cancel_send(&mut self, vm: VmId) {
        let live_move = self.vms.get(&vm).and_then(|local| local.live_move.as_ref());
        if let Some(LiveMove { step: Step::Sending(op, _), .. }) = live_move {
            self.ops.remove(op);
        }
    }

    pub(super) fn sent(
        &mut self,
        id: OpId,
        run: Run,
        result: Result<Done, HypervisorError>,
        ctx: &mut Context<'_>,
    ) {
        let local = self.vms.get_mut(&run.vm).filter(|local| local.state == VmState::Running(run));
        let Some(live) = local.and_then(|local| local.live_move.as_mut()) else { return };
        if !matches!(live.step, Step::Sending(op, _) if op == id) {
            return;
        }
        ctx.hit(if result.is_ok() { Probe::VmSent } else { Probe::VmNotSent });
        live.step = match result {
            Ok(_) => Step::Complete(ctx.now.boot),
            Err(HypervisorError::Start { reason } | HypervisorError::Uncertain { reason }) => {
                Step::Failed(truncate_reason(&format!("{NOT_MOVED}: {reason}")))
            }
            Err(error) => Step::Failed(truncate_reason(&format!("{NOT_MOVED}: {error}"))),
        };
    }

    /// Lets a VM continue after its move has ended. The next list shows whether it does.
    pub(super) fn let_continue(&mut self, run: Run, ctx: &mut Context<'_>) {
        ctx.hit(Probe::ContinuedAfterMove);
        self.cancel_send(run.vm);
        let op = self.submit(Op::Pause, HypervisorRequest::Resume { run }, ctx);
        if let Some(local) = self.vms.get_mut(&run.vm) {
            (local.newest_op, local.live_move) = (op, None);
        }
        self.list_at = self.list_at.min(ctx.now.boot + super::reconcile::RETRY_AFTER);
    }
}
