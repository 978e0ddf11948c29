//! The hypervisor's lists of runs. They show the runs of earlier processes, and make up for lost answers.

use std::collections::BTreeMap;

use super::reconcile::{RETRY_AFTER, STOP_REPEAT};
use super::vm::{LocalVm, Op, VmState};
use super::{Agent, Assignments, LIST_EVERY};
use crate::context::Context;
use crate::hypervisor::{Exit, RunState, RunView};
use crate::ids::{OpId, VmId};
use crate::notes::VmNews;
use crate::probes::Probe;
use crate::time::Time;

/// Whether the listed run has exited since the request for the list. If it counted as alive again, the agent would
/// forget how it has ended.
fn has_exited_since(local: &LocalVm, request: OpId, views: &[RunView]) -> bool {
    local.last_exit.is_some_and(|(run, newest)| request <= newest && views.iter().all(|view| view.run == run))
}

impl Agent {
    /// Applies the hypervisor's list of runs, except to VMs with an operation newer than the
    /// request.
    pub(super) fn take_list(&mut self, request: OpId, views: Vec<RunView>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        // The answers to earlier requests are outdated.
        self.ops.retain(|id, op| *op != Op::List || *id > request);
        self.list_at = now + LIST_EVERY;
        let mut by_vm: BTreeMap<VmId, Vec<RunView>> = BTreeMap::new();
        for view in views {
            by_vm.entry(view.run.vm).or_default().push(view);
        }
        // Ends and freezes come first. After an order to resume, this list would no longer count for the VM.
        for vm in self.covered_by(request) {
            match by_vm.get(&vm) {
                Some(views) => self.note_freeze(vm, views),
                None => self.is_not_listed(vm, ctx),
            }
        }
        if self.listed {
            self.resume_if_there_is_room(ctx);
        }
        self.listed = true;
        for vm in self.covered_by(request) {
            let Some(views) = by_vm.remove(&vm) else { continue };
            if let Some(local) =
                self.vms.get_mut(&vm).filter(|local| has_exited_since(local, request, &views))
            {
                // Only a newer list can confirm that exit, or show that it belongs to an earlier start.
                local.is_exit_unconfirmed = true;
                self.list_at = now + RETRY_AFTER;
            } else {
                self.is_listed(vm, &views, ctx);
                self.note_pause(vm, &views);
                self.note_stop(vm, &views);
            }
        }
        by_vm.retain(|vm, _| !self.vms.contains_key(vm));
        for (vm, views) in by_vm {
            ctx.hit(Probe::Adopted);
            let run = views[0].run;
            let mut local = LocalVm::unassigned(VmState::Running(run), now);
            local.unconfirmed = Some(run);
            self.vms.insert(vm, local);
            self.await_if_starting(&views[0], now);
            self.note_freeze(vm, &views);
            self.note_pause(vm, &views);
            self.note_stop(vm, &views);
        }
        if self.vms.values().any(|local| self.depends_on_lists(local)) {
            self.list_at = now + RETRY_AFTER;
        }
        // Decisions wait for the end of the turn. An exit among its later inputs would seem to end a new start.
        if self.has_lease(now) {
            self.extend(ctx);
        }
    }

    /// The VMs without an operation since a request for a list.
    fn covered_by(&self, request: OpId) -> Vec<VmId> {
        let is_covered = |local: &LocalVm| local.newest_op < request;
        self.vms.iter().filter(|(_, local)| is_covered(local)).map(|(vm, _)| *vm).collect()
    }

    fn note_freeze(&mut self, vm: VmId, views: &[RunView]) {
        let is_frozen = views.iter().any(|view| view.state == RunState::Frozen);
        if let Some(local) = self.vms.get_mut(&vm).filter(|_| is_frozen) {
            local.was_frozen = true;
        }
    }

    fn note_stop(&mut self, vm: VmId, views: &[RunView]) {
        let Some(local) = self.vms.get_mut(&vm) else { return };
        let view = views.iter().find(|view| local.state == VmState::Running(view.run));
        // A frozen run may be stopping as well.
        if let Some(view) = view.filter(|view| view.state != RunState::Frozen) {
            let is_ending = view.state == RunState::Stopping;
            self.urgent |= std::mem::replace(&mut local.is_ending, is_ending) != is_ending;
        }
    }

    /// Updates a VM that the hypervisor has listed, unless the agent's state agrees with the list
    /// or an operation is likely to complete soon.
    fn is_listed(&mut self, vm: VmId, views: &[RunView], ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.vms.get(&vm) else { return };
        let expected = local.run().or(local.assignment().map(|assigned| assigned.run));
        let view = views.iter().find(|view| Some(view.run) == expected).unwrap_or(&views[0]);
        let is_outdated = match local.state {
            VmState::Idle | VmState::Unknown(_) | VmState::Preparing(_) | VmState::Purging(_) => true,
            VmState::Running(run) => run != view.run,
            VmState::Starting(..) => {
                matches!(view.state, RunState::Running | RunState::Paused | RunState::Frozen)
            }
            VmState::Stopping(..) => now.since(local.state_since) >= STOP_REPEAT,
        };
        if !is_outdated {
            return;
        }
        match local.state {
            VmState::Idle | VmState::Preparing(_) | VmState::Purging(_) => ctx.hit(Probe::Adopted),
            VmState::Starting(..) => ctx.hit(Probe::CompletionLost),
            VmState::Stopping(..) => {
                ctx.hit(Probe::CompletionLost);
                ctx.hit(Probe::StopRepeated);
            }
            VmState::Running(_) | VmState::Unknown(_) => {}
        }
        self.cancel_op(vm);
        if let Some(local) = self.vms.get_mut(&vm) {
            local.unconfirmed = Some(view.run);
            if view.state != RunState::Starting {
                local.adopt(view.run, now);
            }
        }
        self.await_if_starting(view, now);
        self.urgent = true;
    }

    /// Waits for a listed run whose guest is not ready yet, as for one that this process has started.
    /// No completion comes, so only lists tell more.
    fn await_if_starting(&mut self, view: &RunView, now: Time) {
        let Some(local) = self.vms.get_mut(&view.run.vm).filter(|_| view.state == RunState::Starting) else {
            return;
        };
        self.next_op += 1;
        self.ops.insert(OpId(self.next_op), Op::Start(view.run));
        local.set_state(VmState::Starting(view.run, OpId(self.next_op)), now);
    }

    /// Whether only lists can show that an adopted guest is ready, is frozen before the first lease, or has ended.
    fn depends_on_lists(&self, local: &LocalVm) -> bool {
        match local.state {
            VmState::Starting(..) => local.adopted_start().is_some(),
            VmState::Idle => local.end_needs_list(),
            _ => local.is_ending || local.run().is_some() && self.assignments == Assignments::Unknown,
        }
    }

    /// Updates a VM that is missing in the hypervisor's list: none of its runs is alive.
    fn is_not_listed(&mut self, vm: VmId, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        let Some(local) = self.vms.get_mut(&vm) else { return };
        self.urgent |= local.end_needs_list();
        local.is_exit_unconfirmed = false;
        let state = local.state;
        match state {
            VmState::Idle | VmState::Preparing(_) | VmState::Purging(_) => return,
            VmState::Running(_) | VmState::Unknown(_) => ctx.hit(Probe::ExitFoundByList),
            VmState::Starting(..) | VmState::Stopping(..) => ctx.hit(Probe::CompletionLost),
        }
        self.cancel_op(vm);
        self.urgent = true;
        let Some(local) = self.vms.get_mut(&vm) else { return };
        if let Some(run) = local.stopping() {
            match state {
                // A kill follows, to be sure.
                VmState::Unknown(_) => local.set_state(VmState::Idle, now),
                _ => local.stop_completed(run, now),
            }
            return self.count_stop(run, ctx);
        }
        if local.is_ending {
            return local.set_state(VmState::Idle, now);
        }
        local.tell(VmNews::Ended("its hypervisor no longer lists it".into()), ctx);
        // A pinned run has no deadline that could have ended it. The restart policy comes with the next assignments.
        if let Some(run) = local.run().filter(|_| local.runs_on) {
            local.early_exit.get_or_insert((run, Exit::Crashed, String::new()));
        }
        local.exited(Exit::Crashed, "", now);
    }
}
