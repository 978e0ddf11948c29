//! Follows the supervisors of the living runs, and finishes each run that has ended.

use blixard_node::hypervisor::{Done, HypervisorError, Run, RunState};
use blixard_node::ids::VmId;
use blixard_node::input::Input;
use blixard_node::spec::VmName;
use rustix::process::{Pid, WaitOptions, waitpid};
use tracing::{info, warn};

use super::start::spawn_supervisor;
use super::{HostThread, RETRY, uncertain};
use crate::hypervisor::live_moves::{arrival, end_abandoned};
use crate::hypervisor::run_dir::RunDir;
use crate::hypervisor::supervisor_protocol::{EndKind, Ended, Event, Phase, Received, Request};
use crate::hypervisor::{cleanup, volumes};
use crate::supervise::{CLEAN, boot_time};

/// Limit of ended runs whose folders are kept for their output. The oldest are removed first.
const ENDED_MAX: usize = 256;

impl HostThread {
    /// Handles the events of all supervisors, and everything that is due.
    pub(super) fn poll_supervisors(&mut self) {
        self.zombies.retain(|pid| {
            let pid = Pid::from_raw(*pid);
            pid.is_some_and(|pid| matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None)))
        });
        let now = boot_time();
        let vms: Vec<VmId> = self.running.keys().copied().collect();
        for &id in &vms {
            if let Some(ended) = self.poll_supervisor(id, now) {
                self.finish_run(id, &ended);
            }
        }
        self.kill_unsupervised(now);
        for id in vms {
            if let Some(ended) = self.clean_up_after_supervisor(id) {
                self.finish_run(id, &ended);
            }
        }
    }

    /// Returns the end of the run, if it has ended.
    fn poll_supervisor(&mut self, id: VmId, now: u64) -> Option<Ended> {
        let vm = self.running.get_mut(&id)?;
        let complete = |op, result| (self.sink)(Input::HypervisorDone { op, result });
        if vm.connection().is_none() && !vm.supervisor_lost {
            vm.connect(now);
        }
        loop {
            match vm.receive() {
                Received::Message(Event::Status(status)) => {
                    if !vm.update(&status) {
                        let dir = vm.dir.path().display();
                        warn!(vm = %id, %dir, "disconnected from a process that is not the run's supervisor");
                        break;
                    }
                    if vm.phase == Phase::Running
                        && vm.arrival.is_none()
                        && let Some(op) = vm.start.take()
                    {
                        complete(op, Ok(Done::Started));
                    }
                }
                Received::Message(Event::Answer { request, refused }) => {
                    // The agent repeats its request after the next list.
                    if request == Request::Resume
                        && refused.is_some()
                        && vm.view().state == RunState::Paused
                        && let Ok(name) = VmName::new(&vm.name)
                    {
                        end_abandoned(self.state.root().into(), name);
                    }
                    for op in vm.take_answered(request, refused.is_none()) {
                        let done = if request == Request::Pause { Done::Paused } else { Done::Resumed };
                        complete(op, refused.as_ref().map_or(Ok(done), |reason| Err(uncertain(reason))));
                    }
                }
                Received::Message(Event::CleaningUp { until }) => vm.set_cleaning_up(until),
                Received::Message(Event::Ended(ended)) => return Some(ended),
                Received::Unknown => {}
                Received::Nothing | Received::Closed => break,
            }
        }
        vm.flush();
        if vm.phase == Phase::Running
            && let Some(arrival) = &mut vm.arrival
            && let Some(result) = arrival.advance(&self.state.root().join("volumes").join(&vm.name), vm.run)
            && let Some(op) = vm.start.take()
        {
            if let Ok(name) = VmName::new(&vm.name)
                && let Err(error) =
                    self.state.used_volumes.update(&name, &volumes::folder(self.state.root(), &name))
            {
                warn!(vm = %name, %error, "cannot record that the VM has volumes");
            }
            complete(op, result.map(|()| Done::Received));
        }
        for (op, request) in vm.take_expired(now) {
            let what = if request == Request::Pause { "pause a VM" } else { "resume a VM" };
            let what = format!("{what}: its supervisor did not answer, and may be too old");
            complete(op, Err(HypervisorError::Unsupported { what }));
        }
        if vm.supervisor_lost { vm.dir.end() } else { None }
    }

    /// Kills the processes of all VMs whose supervisors are dead or have missed the deadline.
    fn kill_unsupervised(&mut self, now: u64) {
        let mut runs = Vec::new();
        for (id, vm) in self.running.iter_mut().filter(|(_, vm)| vm.supervisor_lost || now >= vm.kill_at()) {
            if !vm.supervisor_lost {
                warn!(vm = %id, epoch = %vm.run.epoch, "killing the VM: its supervisor missed the deadline");
                vm.retry_kill_at(now + 10 * RETRY);
            }
            runs.push((vm.run, &vm.dir, Some(vm.token.as_str())));
        }
        cleanup::kill_processes(&self.state, &runs);
    }

    /// Returns the end of a run whose supervisor is dead, once none of its processes is left.
    fn clean_up_after_supervisor(&mut self, id: VmId) -> Option<Ended> {
        let vm = self.running.get_mut(&id).filter(|vm| vm.supervisor_lost)?;
        if cleanup::has_processes_in_cgroup(&vm.dir) {
            return None;
        }
        let lock = self.state.try_lock(vm.run).ok()??;
        if vm.needs_cleanup() && vm.dir.end().is_none() {
            cleanup::remove_sockets_and_cgroup(&vm.dir);
            let supervisor = spawn_supervisor(&self.program, &vm.dir, &vm.token, lock, Some(CLEAN));
            if let Err(error) = &supervisor {
                warn!(vm = %id, %error, "could not run the cleanup commands of a VM");
            }
            self.zombies.extend(vm.child.take().map(|pid| pid.as_raw_nonzero().get()));
            vm.set_cleanup_supervisor(supervisor.ok(), boot_time());
            return None;
        }
        Some(cleanup::finish(&self.state, vm.run, &vm.dir, &lock, "its supervisor was killed"))
    }

    /// Completes the operations that wait for the end of a run, and reports an end that was not
    /// requested.
    fn finish_run(&mut self, id: VmId, ended: &Ended) {
        let Some(mut vm) = self.running.remove(&id) else {
            return;
        };
        let (run, kind, detail) = (vm.run, ended.kind, &ended.detail);
        info!(vm = %id, epoch = %run.epoch, name = %vm.name, ?kind, detail, "run ended");
        for (op, _) in vm.take_expired(u64::MAX) {
            self.complete(op, Err(uncertain("the run has ended")));
        }
        self.zombies.extend(vm.child.map(|pid| pid.as_raw_nonzero().get()));
        self.secrets.remove(run);
        self.keep_ended(run, vm.dir);
        if vm.arrival.is_some_and(|arrival| !arrival.is_complete) {
            arrival::discard(self.state.root(), &vm.name);
        }
        if vm.start.is_some() || !vm.stops.is_empty() {
            self.forget_exit(run);
        } else if let Some(exit) = ended.unrequested_exit() {
            self.report_exit(run, exit, detail.clone());
        }
        if let Some(op) = vm.start {
            self.complete(op, Err(failed_start(ended)));
        }
        for op in vm.stops {
            self.complete(op, Ok(Done::Stopped));
        }
    }

    /// Keeps the folder of an ended run, and removes the oldest ones beyond [`ENDED_MAX`].
    pub(super) fn keep_ended(&mut self, run: Run, dir: RunDir) {
        if let Some((_, older)) = self.ended.insert(run.vm, (run, dir)) {
            let _ = older.remove();
        }
        if self.ended.len() > ENDED_MAX
            && let Some((&oldest, _)) = self.ended.iter().min_by_key(|(_, (_, dir))| dir.ended_at())
            && let Some((_, dir)) = self.ended.remove(&oldest)
        {
            let _ = dir.remove();
        }
    }
}

fn failed_start(ended: &Ended) -> HypervisorError {
    match ended.kind {
        EndKind::DeadlinePassed => HypervisorError::DeadlinePassed,
        EndKind::Stopped => HypervisorError::Start { reason: "it was stopped before it ran".into() },
        _ => HypervisorError::Start { reason: ended.detail.clone() },
    }
}
