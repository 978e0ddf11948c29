//! The thread that runs this host's VMs: one loop over operations and supervisors. It never blocks
//! on any of them.

mod adoption;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};

use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest, Run, RunState, RunView, VmEvent,
};
use blixard_node::ids::{Epoch, NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::time::{Duration, Time};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{Pid, WaitOptions, waitpid};
use tracing::{info, warn};

use super::backend::{self, Backend, Vm, prepare_error};
use super::live_moves::{LiveMoves, Outgoing, Then, arrival};
use super::prepare_pool::{Kind, PreparePool, Task};
use super::run_dir::{FORMAT, Plan, Record, RunDir, StateDir, TOKEN_VAR};
use super::running_vm::{MS, RunningVm};
use super::secrets::SecretFiles;
use super::supervisor_protocol::{EndKind, Ended, Event, Phase, Received, Request};
use super::systemd::{SystemdUnits, Unit};
use super::volume_lock::{LOCKED, VolumeLock};
use super::{Options, Sink, cleanup, copies};
use crate::supervise::{CLEAN, SUBCOMMAND, boot_time, cgroup};
use crate::watchdog::Vitals;

/// Limit of ended runs whose folders are kept for their output. The oldest are removed first.
const ENDED_MAX: usize = 256;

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

/// [`Backend::plan`] or [`Backend::plan_receiver`].
type MakePlan = fn(&dyn Backend, Vm<'_>) -> Result<Plan, String>;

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

    // ---- operations

    fn handle_request(&mut self, op: OpId, request: HypervisorRequest) {
        match request {
            HypervisorRequest::Prepare { name, spec, artifact, .. } => {
                self.prepare_pool.submit(Task { op, kind: Kind::Prepare, name, spec, artifact });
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
                    self.prepare_pool.submit(Task { op, kind: Kind::Purge, name, spec, artifact: None });
                }
            },
            HypervisorRequest::List => self.lists.push(op),
        }
    }

    fn running_vm(&mut self, run: Run) -> Option<&mut RunningVm> {
        self.running.get_mut(&run.vm).filter(|vm| vm.run == run)
    }

    /// Allows another host to overwrite the disks of a VM, unless they may be in use.
    fn release_disks(&self, run: Run, name: &VmName) -> Result<(), HypervisorError> {
        if let Some(vm) = self.running.get(&run.vm) {
            return Err(HypervisorError::AlreadyRunning { epoch: vm.run.epoch });
        }
        if arrival::has_arrived(&super::volumes::folder(self.state.root(), name), run) {
            return Err(HypervisorError::Start { reason: "it has arrived before, and ended since".into() });
        }
        // If the move fails, old disks of the VM are removed. If this fails, the next move says what to do.
        let _ = self.state.used_volumes.remove(name);
        Ok(())
    }

    fn start_vm(
        &mut self,
        op: OpId,
        run: Run,
        (name, spec, artifact): (&VmName, &VmSpec, Option<&str>),
        deadline: Time,
        plan: MakePlan,
    ) {
        let secrets = self.secrets.folder(run);
        let vm = Vm { name, spec, artifact, secrets: &secrets, run: Some(run) };
        if let Err(error) = self.start(op, run, vm, deadline, plan) {
            self.complete(op, Err(error));
        }
    }

    fn start(
        &mut self,
        op: OpId,
        run: Run,
        vm: Vm<'_>,
        deadline: Time,
        plan: MakePlan,
    ) -> Result<(), HypervisorError> {
        if let Some(vm) = self.running.get(&run.vm) {
            return Err(HypervisorError::AlreadyRunning { epoch: vm.run.epoch });
        }
        let backend = backend::find(&self.backends, &vm.spec.hypervisor)?;
        if self.prepare_pool.is_purging(vm.name) {
            return Err(prepare_error("its data on this host is being removed".into()));
        }
        let volumes = VolumeLock::take(self.state.root(), vm.name);
        let volumes = volumes.map_err(|error| prepare_error(format!("cannot lock its volumes: {error}")))?;
        let _volumes = volumes.ok_or_else(|| prepare_error(LOCKED.into()))?;
        let plan = plan(backend, vm).map_err(prepare_error)?;
        let secrets = super::secrets::of_run(backend, vm).map_err(prepare_error)?;
        if let Err(reason) = backend.refuse_new() {
            if !self.earlier.iter().any(|(vm, earlier)| *vm == run.vm && *earlier == plan) {
                return Err(prepare_error(reason));
            }
            warn!(vm = %run.vm, name = %vm.name, reason, "kept a VM that would be refused if it were new");
        }
        let start_error =
            |what: &str, error: io::Error| HypervisorError::Start { reason: format!("{what}: {error}") };
        let lock = self.state.try_lock(run).map_err(|error| start_error("cannot lock the VM", error))?;
        let lock = lock.ok_or_else(|| HypervisorError::Uncertain {
            reason: format!("processes of an earlier run hold {}", self.state.lock_path(run).display()),
        })?;
        if boot_time() >= deadline.0 {
            let _ = fs::remove_file(self.state.lock_path(run));
            return Err(HypervisorError::DeadlinePassed);
        }
        if let Err(error) = self.secrets.write(run, &secrets) {
            self.secrets.remove(run);
            let _ = fs::remove_file(self.state.lock_path(run));
            return Err(start_error("cannot give the VM its secrets", error));
        }
        let record = Record {
            format: FORMAT,
            run: run.into(),
            name: vm.name.to_string(),
            boot: self.boot_id.clone(),
            deadline: deadline.0,
            plan,
            token: new_token().map_err(|error| start_error("cannot create a random token", error))?,
        };
        let dir = self.state.attempt(run, &record.token);
        let created = dir.create(&record);
        // With the lock held, every earlier run is dead.
        if created.is_ok()
            && let Some((_, earlier)) = self.ended.remove(&run.vm)
        {
            dir.keep_output_of(&earlier);
            let _ = earlier.remove();
        }
        match created.and_then(|()| self.start_supervisor(&dir, &record, lock)) {
            Ok((connection, pid)) => {
                info!(vm = %run.vm, epoch = %run.epoch, name = %vm.name, "started supervisor");
                self.running.insert(run.vm, RunningVm::started(dir, record, connection, pid, op));
                Ok(())
            }
            Err(error) => {
                self.secrets.remove(run);
                let _ = dir.remove();
                let _ = fs::remove_file(self.state.lock_path(run));
                Err(start_error("cannot start a supervisor", error))
            }
        }
    }

    fn start_supervisor(&self, dir: &RunDir, record: &Record, lock: File) -> io::Result<Supervisor> {
        let Some(units) = &self.units else {
            return spawn_supervisor(&self.program, dir, &record.token, lock, None);
        };
        let (connection, peer) = new_connection()?;
        let Record { run, name, token, .. } = record;
        units.start(Unit {
            program: self.program.clone(),
            dir: dir.clone(),
            token: token.clone(),
            description: format!("Blixard VM {name} (vm{}, epoch {})", run.vm, run.epoch),
            connection: peer,
            lock,
            lock_path: self.state.lock_path((*run).into()),
        })?;
        Ok((connection, None))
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
            let _ = dir.write_end(&Ended::new(EndKind::Stopped, end.detail));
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

    // ---- supervisors

    /// Handles the events of all supervisors, and everything that is due.
    fn poll_supervisors(&mut self) {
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
                    self.state.used_volumes.update(&name, &super::volumes::folder(self.state.root(), &name))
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
    fn keep_ended(&mut self, run: Run, dir: RunDir) {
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

/// The connection to a supervisor, and its process ID if it is a child of this process.
type Supervisor = (OwnedFd, Option<Pid>);

/// Starts a supervisor as a child of this process. It gets the lock as its standard output, so that
/// it holds the lock from the start, even if this process crashes.
fn spawn_supervisor(
    program: &Path,
    dir: &RunDir,
    token: &str,
    lock: File,
    option: Option<&str>,
) -> io::Result<Supervisor> {
    let (connection, peer) = new_connection()?;
    let log = OpenOptions::new().append(true).create(true).mode(0o600).open(dir.supervisor_output())?;
    let child = Command::new(program)
        .arg0("blixard")
        .args([SUBCOMMAND, "--dir"])
        .arg(dir.path())
        .args(option)
        .env_clear()
        .env(TOKEN_VAR, token)
        .current_dir("/")
        .stdin(Stdio::from(peer))
        .stdout(Stdio::from(lock))
        .stderr(log)
        .spawn()?;
    Ok((connection, Some(Pid::from_child(&child))))
}

fn new_connection() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

fn failed_start(ended: &Ended) -> HypervisorError {
    match ended.kind {
        EndKind::DeadlinePassed => HypervisorError::DeadlinePassed,
        EndKind::Stopped => HypervisorError::Start { reason: "it was stopped before it ran".into() },
        _ => HypervisorError::Start { reason: ended.detail.clone() },
    }
}

fn uncertain(reason: impl Into<String>) -> HypervisorError {
    HypervisorError::Uncertain { reason: reason.into() }
}

fn new_token() -> io::Result<String> {
    let mut bytes = [0_u8; 16];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
