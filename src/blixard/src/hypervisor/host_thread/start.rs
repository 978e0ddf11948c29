//! Starts a run: takes the locks of its VM, records the run, and starts its supervisor.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use blixard_node::hypervisor::{HypervisorError, Run};
use blixard_node::ids::OpId;
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::time::Time;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::Pid;
use tracing::{info, warn};

use super::HostThread;
use crate::hypervisor::backend::{self, Backend, Vm, prepare_error};
use crate::hypervisor::live_moves::arrival;
use crate::hypervisor::run_dir::{FORMAT, Plan, Record, RunDir, TOKEN_VAR};
use crate::hypervisor::running_vm::RunningVm;
use crate::hypervisor::systemd::Unit;
use crate::hypervisor::volume_lock::{LOCKED, VolumeLock};
use crate::hypervisor::{secrets, volumes};
use crate::supervise::{SUBCOMMAND, boot_time};

/// [`Backend::plan`] or [`Backend::plan_receiver`].
type MakePlan = fn(&dyn Backend, Vm<'_>) -> Result<Plan, String>;

impl HostThread {
    /// Allows another host to overwrite the disks of a VM, unless they may be in use.
    pub(super) fn release_disks(&self, run: Run, name: &VmName) -> Result<(), HypervisorError> {
        if let Some(vm) = self.running.get(&run.vm) {
            return Err(HypervisorError::AlreadyRunning { epoch: vm.run.epoch });
        }
        if arrival::has_arrived(&volumes::folder(self.state.root(), name), run) {
            return Err(HypervisorError::Start { reason: "it has arrived before, and ended since".into() });
        }
        // If the move fails, old disks of the VM are removed. If this fails, the next move says what to do.
        let _ = self.state.used_volumes.remove(name);
        Ok(())
    }

    pub(super) fn start_vm(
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
        let secrets = secrets::of_run(backend, vm).map_err(prepare_error)?;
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
}

/// The connection to a supervisor, and its process ID if it is a child of this process.
type Supervisor = (OwnedFd, Option<Pid>);

/// Starts a supervisor as a child of this process. It gets the lock as its standard output, so that
/// it holds the lock from the start, even if this process crashes.
pub(super) fn spawn_supervisor(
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

fn new_token() -> io::Result<String> {
    let mut bytes = [0_u8; 16];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}
