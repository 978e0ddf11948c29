//! The thread that runs this host's VMs: one loop over operations and supervisors. It never blocks
//! on any of them.

mod adoption;
mod start;
mod supervisors;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::{fs, io};

use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView, VmEvent,
};
use blixard_node::ids::{Epoch, NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::VmName;
use blixard_node::time::{Duration, Time};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::backend::Backend;
use super::live_moves::{LiveMoves, Outgoing, Then, arrival};
use super::prepare_pool::{Kind, PreparePool, Task};
use super::run_dir::{Plan, RunDir, StateDir};
use super::running_vm::{MS, RunningVm};
use super::secrets::SecretFiles;
use super::supervisor_protocol::{EndKind, Ended, Request};
use super::systemd::SystemdUnits;
use super::volume_lock::VolumeLock;
use super::{Options, Sink, copies};
use crate::supervise::{boot_time, cgroup};
use crate::watchdog::Vitals;

/// How long the first `List` waits until all adopted supervisors have answered.
const ADOPTION_LIMIT: u64 = 2_000 * MS;

const RETRY: u64 = 20 * MS;

const NOT_ALIVE: &str = "this run is not alive on this host";

pub(super) struct HostThread {
    state: StateDir,
    secrets: SecretFiles,
    program: PathBuf,
    boot_id: String,
    backends: Arc<[Box<dyn Backend>]>,
    sink: Sink,
    /// The lock of a VM ensures that it has at most one living run.
    running: BTreeMap<VmId, RunningVm>,
    /// The last run of each VM that does not run.
    ended: BTreeMap<VmId, (Run, RunDir)>,
    /// Programs that earlier daemons ran on this host as VMs.
    earlier: Vec<(VmId, Plan)>,
    /// Supervisors that have ended, but whose exit status is not collected yet.
    zombies: BTreeSet<i32>,
    lists: Vec<OpId>,
    adopted_by: u64,
    prepare_pool: PreparePool,
    vitals: Arc<Vitals>,
    /// Set if supervisors are systemd units.
    units: Option<SystemdUnits>,
    live_moves: LiveMoves,
}

impl HostThread {
    pub(super) fn open(
        (state, secrets): (StateDir, SecretFiles),
        program: PathBuf,
        backends: Vec<Box<dyn Backend>>,
        sink: Sink,
        options: Options,
    ) -> io::Result<Self> {
        copies::remove_drafts(state.root());
        let backends: Arc<[Box<dyn Backend>]> = backends.into();
        let prepare_pool = PreparePool::start(&backends, state.clone(), &sink)?;
        let live_moves = LiveMoves::new(options.daemon, Arc::clone(&sink));
        let mut host = Self {
            live_moves,
            state,
            secrets,
            program,
            boot_id: fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned(),
            prepare_pool,
            backends,
            sink,
            running: BTreeMap::new(),
            ended: BTreeMap::new(),
            earlier: Vec::new(),
            zombies: BTreeSet::new(),
            lists: Vec::new(),
            adopted_by: boot_time() + ADOPTION_LIMIT,
            vitals: options.vitals,
            units: options.units.map(SystemdUnits::open).transpose()?,
        };
        host.adopt_runs()?;
        host.secrets.keep_only(host.running.values().map(|vm| vm.run));
        let running: Vec<&str> = host.running.values().map(|vm| vm.name.as_str()).collect();
        arrival::discard_all_but(host.state.root(), &running);
        cgroup::remove_empty();
        Ok(host)
    }

    /// Runs until the queue is closed.
    pub(super) fn run(mut self, requests: &Receiver<(OpId, HypervisorRequest)>, wakeup: &OwnedFd) {
        loop {
            loop {
                match requests.try_recv() {
                    Ok((op, request)) => self.handle_request(op, request),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            self.poll_supervisors();
            self.follow_ended_moves();
            self.answer_lists();
            let now = boot_time();
            self.vitals.host_thread_ran(now, self.running.values().any(|vm| vm.is_overdue(now)));
            self.wait(wakeup);
        }
    }

    /// Blocks until a supervisor sends an event, an operation arrives, or something is due.
    fn wait(&self, wakeup: &OwnedFd) {
        let now = boot_time();
        let mut due = self.running.values().map(RunningVm::kill_at).min().unwrap_or(u64::MAX);
        let is_awaited = !self.zombies.is_empty() || self.live_moves.is_awaited();
        if is_awaited || self.running.values().any(RunningVm::needs_retry) {
            due = due.min(now + RETRY);
        }
        if !self.lists.is_empty() {
            due = due.min(self.adopted_by.max(now + RETRY));
        }
        // At most a second, because the clock of `poll` stops while the host is suspended.
        let timeout = due.saturating_sub(now).clamp(MS, 1_000 * MS);
        let timeout =
            Timespec { tv_sec: (timeout / 1_000_000_000) as _, tv_nsec: (timeout % 1_000_000_000) as _ };
        let mut fds = vec![PollFd::from_borrowed_fd(wakeup.as_fd(), PollFlags::IN)];
        let connections = self.running.values().filter_map(RunningVm::connection);
        fds.extend(connections.map(|fd| PollFd::from_borrowed_fd(fd.as_fd(), PollFlags::IN)));
        let _ = poll(&mut fds, Some(&timeout));
        let _ = rustix::io::read(wakeup, &mut [0_u8; 8]);
    }

    fn handle_request(&mut self, op: OpId, request: HypervisorRequest) {
        match request {
            HypervisorRequest::Prepare { run, name, spec, artifact } => {
                self.prepare_pool.submit(Task { op, kind: Kind::Prepare, id: run.vm, name, spec, artifact });
            }
            HypervisorRequest::Start { run, name, spec, artifact, deadline } => {
                self.start_vm(op, run, (&name, &spec, artifact.as_deref()), deadline, Backend::plan);
            }
            HypervisorRequest::Receive { run, name, spec, artifact, deadline } => {
                if let Err(error) = self.release_disks(run, &name) {
                    return self.complete(op, Err(error));
                }
                self.start_vm(op, run, (&name, &spec, artifact.as_deref()), deadline, Backend::plan_receiver);
            }
            HypervisorRequest::Send { run, to, epoch } => self.send_vm(op, run, to, epoch),
            HypervisorRequest::Stop { run, grace: Duration(grace) } => {
                self.stop(op, run, Request::Stop { grace });
            }
            HypervisorRequest::Kill { run } => self.stop(op, run, Request::Kill),
            HypervisorRequest::Extend { runs, deadline: Time(deadline), kill_grace } => {
                for run in runs {
                    if let Some(vm) = self.running_vm(run) {
                        vm.set_kill_grace(kill_grace);
                        vm.send(Request::Extend { deadline }, boot_time());
                    }
                }
            }
            HypervisorRequest::Pause { run } => self.pause(op, run, Request::Pause),
            HypervisorRequest::Resume { run } if self.live_moves.ends_before(op, run) => {}
            HypervisorRequest::Resume { run } => self.pause(op, run, Request::Resume),
            HypervisorRequest::Purge { run, name, spec } => match self.running.get(&run.vm) {
                Some(vm) => {
                    let epoch = vm.run.epoch;
                    self.complete(op, Err(HypervisorError::AlreadyRunning { epoch }));
                }
                None => {
                    let task = Task { op, kind: Kind::Purge, id: run.vm, name, spec, artifact: None };
                    self.prepare_pool.submit(task);
                }
            },
            HypervisorRequest::List => self.lists.push(op),
        }
    }

    fn running_vm(&mut self, run: Run) -> Option<&mut RunningVm> {
        self.running.get_mut(&run.vm).filter(|vm| vm.run == run)
    }

    fn send_vm(&mut self, op: OpId, run: Run, to: NodeId, epoch: Epoch) {
        let Some(vm) = self.running.get(&run.vm).filter(|vm| vm.run == run) else {
            return self.complete(op, Err(uncertain(NOT_ALIVE)));
        };
        let volumes = self.state.root().join("volumes").join(&vm.name);
        self.live_moves.send(op, Outgoing { run, dir: vm.dir.clone(), volumes, to, epoch });
    }

    /// Does what had to wait until a VM was no longer sent.
    fn follow_ended_moves(&mut self) {
        for Then { resume, send } in self.live_moves.take_ended() {
            if let Some((op, run)) = resume {
                self.pause(op, run, Request::Resume);
            }
            if let Some((op, vm)) = send {
                self.live_moves.send(op, vm);
            }
        }
    }

    fn stop(&mut self, op: OpId, run: Run, request: Request) {
        match self.running_vm(run) {
            Some(vm) => {
                vm.stops.push(op);
                vm.send(request, boot_time());
            }
            None => {
                self.forget_exit(run);
                self.complete(op, Ok(Done::Stopped));
            }
        }
    }

    fn pause(&mut self, op: OpId, run: Run, request: Request) {
        match self.running_vm(run) {
            Some(vm) => vm.send_pause(op, request, boot_time()),
            None => self.complete(op, Err(uncertain(NOT_ALIVE))),
        }
    }

    /// Ensures that the exit of this run is not reported again, because the agent has acted on it.
    fn forget_exit(&self, run: Run) {
        if let Some((_, dir)) = self.ended.get(&run.vm).filter(|(ended, _)| *ended == run)
            && let Some(end) = dir.end().filter(|end| end.unrequested_exit().is_some())
        {
            // Many VMs can end at once, and the deadlines of all others wait for this thread.
            let _ = dir.replace_end(&Ended::new(EndKind::Stopped, end.detail));
        }
    }

    fn answer_lists(&mut self) {
        if self.running.values().all(|vm| vm.identified) || boot_time() >= self.adopted_by {
            for op in std::mem::take(&mut self.lists) {
                self.complete(op, Ok(Done::Listed(self.running.values().map(|vm| self.view(vm)).collect())));
            }
        }
    }

    /// A VM that is paused only while its volumes are copied counts as running. Otherwise, the agent
    /// would resume it.
    fn view(&self, vm: &RunningVm) -> RunView {
        let view = vm.view();
        let is_copied = || {
            let name = VmName::new(vm.name.clone()).ok();
            name.is_some_and(|name| matches!(VolumeLock::take(self.state.root(), &name), Ok(None)))
        };
        if view.state == RunState::Paused && is_copied() {
            return RunView { state: RunState::Running, ..view };
        }
        view
    }

    fn complete(&self, op: OpId, result: Result<Done, HypervisorError>) {
        (self.sink)(Input::HypervisorDone { op, result });
    }

    fn report_exit(&self, run: Run, exit: Exit, reason: String) {
        (self.sink)(Input::HypervisorEvent { run, event: VmEvent::Exited { exit, reason } });
    }
}

fn uncertain(reason: impl Into<String>) -> HypervisorError {
    HypervisorError::Uncertain { reason: reason.into() }
}
