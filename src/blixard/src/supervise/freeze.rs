//! Freezes the VM at its deadline, and lets it continue when the deadline has moved.
//!
//! A frozen VM does not execute, and keeps its memory. First the hypervisor pauses the guest: it
//! completes what the guest has written, and the guest's clock stands still. Then all processes of the
//! run are stopped.

use std::ops::ControlFlow;
use std::os::fd::AsFd as _;

use rustix::event::PollFlags;
use rustix::process::Signal;

use super::control::{Action, ControlEvent};
use super::process_tree::{signal_all, stop_all};
use super::supervisor::Supervisor;
use super::vm::Vm;
use super::{SECOND, boot_time};
use crate::hypervisor::supervisor_protocol::{EndKind, Ended, Phase, Request};

/// How long both steps may take together. The daemon kills the VM half a second after its deadline.
const FREEZE_MAX: u64 = 2 * SECOND / 5;

/// How often the supervisor of a VM that has no deadline to come checks whether a daemon can ever come
/// back.
pub(super) const LOOK_EVERY: u64 = 5 * SECOND;

impl Supervisor {
    /// Freezes the VM. Returns `false` if that is not possible, and the VM must be killed.
    pub(super) fn freeze(&mut self, vm: &mut Vm) -> bool {
        let until = boot_time() + FREEZE_MAX;
        // A VM that starts or stops has no state worth keeping.
        if self.phase != Phase::Running || !self.pause_for_freeze(vm, until) {
            return false;
        }
        self.frozen = stop_all(until);
        if self.frozen {
            self.send_status();
        }
        self.frozen
    }

    /// Lets the hypervisor pause the guest, if it can. Returns `false` if it does not answer.
    fn pause_for_freeze(&mut self, vm: &mut Vm, until: u64) -> bool {
        if self.paused || vm.controller.request(Action::Pause, boot_time()).is_err() {
            return true;
        }
        loop {
            // On a busy host, the answer may have come long before this process runs again.
            let is_last_try = boot_time() >= until;
            for event in vm.controller.poll(boot_time()) {
                match event {
                    ControlEvent::Done(Action::Pause) => {
                        self.resumes = true;
                        return true;
                    }
                    ControlEvent::Refused(Action::Pause, _) => return true,
                    ControlEvent::Failed(_) | ControlEvent::HangsAtEnd => return false,
                    _ => {}
                }
            }
            let due = vm.controller.due().map_or(until, |due| due.min(until));
            if is_last_try || self.wait(&vm.controller.fds(), due).is_err() {
                return false;
            }
        }
    }

    /// Lets a frozen VM continue. A VM that was paused before stays paused.
    pub(super) fn thaw(&mut self, vm: &mut Vm) {
        signal_all(Signal::CONT);
        let action = if std::mem::take(&mut self.resumes) { Action::Resume } else { Action::Pause };
        if action == Action::Resume || self.paused {
            let _ = vm.controller.request(action, boot_time());
        }
        self.frozen = false;
        self.send_status();
    }

    /// The end of a run whose node can never come back. Without a deadline to come, nothing else would
    /// end it.
    pub(super) fn end_without_node(&self) -> Option<Ended> {
        let why = "killed, because the data directory of its node was removed";
        (!self.spawner.dir.path().exists()).then(|| Ended::new(EndKind::Stopped, why))
    }

    /// Waits until something happens to a frozen VM. Breaks at the end of the run, or of the VM's main
    /// process.
    pub(super) fn watch_frozen_vm(&mut self, vm: &Vm) -> ControlFlow<Option<Ended>> {
        if let Some(ended) = self.handle_requests_while_frozen() {
            return ControlFlow::Break(Some(ended));
        }
        if let Some(ended) = self.end_without_node() {
            return ControlFlow::Break(Some(ended));
        }
        let main = [(vm.main.pidfd.as_fd(), PollFlags::IN)];
        if !matches!(self.wait(&main, boot_time() + LOOK_EVERY).as_deref(), Ok([false])) {
            return ControlFlow::Break(None);
        }
        self.receive();
        ControlFlow::Continue(())
    }

    /// Handles requests for a frozen VM. Returns the end of the run if a daemon wants it to end.
    fn handle_requests_while_frozen(&mut self) -> Option<Ended> {
        for request in std::mem::take(&mut self.requests) {
            match request {
                Request::Kill | Request::Stop { .. } => {
                    return Some(Ended::new(EndKind::Stopped, "killed on request, while it was frozen"));
                }
                Request::Pause | Request::Resume => self.answer(request, Some("the VM is frozen".into())),
                Request::Status | Request::Extend { .. } => {}
            }
        }
        None
    }
}
