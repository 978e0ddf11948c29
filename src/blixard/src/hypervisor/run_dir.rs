//! The files of each run, and the lock of each VM.
//!
//! ```text
//! STATE/locks/vm12.lock          flock, held while a process of any run of VM 12 lives
//! STATE/locks/web.volumes        flock, held while something changes or copies the volumes of "web"
//! STATE/runs/vm12.e3.9f86d081/   one attempt to run VM 12 under epoch 3
//!   record.json                  the commands to run; written before the supervisor starts
//!   socket                       the supervisor's socket
//!   exit.json                    the end of the run; written by the supervisor, or by the daemon
//!                                if the supervisor was killed
//!   output, output.1             the VM's output; `output` is the newer file
//!   previous, previous.1         the same of the run before
//!   console                      socket of the VM's serial console
//!   cgroup                       path of the run's cgroup, if it has one
//!   supervisor                   the supervisor's own output, normally empty
//! ```
//!
//! The supervisor inherits the lock from the daemon as an open file, and every process of the VM
//! inherits it from the supervisor. The lock is therefore free only when all of them are dead,
//! in whatever order they die. If the lock is free and `exit.json` is missing, the supervisor was
//! killed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use blixard_node::hypervisor::Run;
use blixard_node::spec::VmName;
use serde::{Deserialize, Serialize};

use super::Config;
use super::guests::gateway::GatewayPlan;
use super::supervisor_protocol::{Ended, RunKey};
use super::used_volumes::UsedVolumes;

/// Format of [`Record`]. A supervisor refuses other formats.
pub const FORMAT: u32 = 1;

/// The space that a run has for the record of its end, in bytes.
const END_LEN_MAX: usize = 4096;

/// Description of a run, from the daemon to the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub format: u32,
    pub run: RunKey,
    /// Name of the VM, for log messages.
    pub name: String,
    /// Random secret of this attempt. Every process of the run has it in its environment, so that a
    /// daemon can find them if their supervisor is dead.
    pub token: String,
    /// Boot ID of the kernel. After a reboot, no process of the run is alive.
    pub boot: String,
    /// Initial deadline, in nanoseconds of the boot-time clock.
    pub deadline: u64,
    pub plan: Plan,
}

/// Commands that a supervisor runs for a VM, as its backend planned them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The VM itself: program and arguments.
    pub command: Vec<String>,
    /// Environment of all commands. The supervisor adds only the token.
    pub env: BTreeMap<String, String>,
    /// Working directory of all commands.
    pub workdir: PathBuf,
    /// How the supervisor stops and pauses the VM.
    #[serde(default)]
    pub control: Control,
    /// `passt` with its arguments, if it connects the VM to the network. The VM inherits the
    /// connection as [`VM_FD`](super::passt::VM_FD).
    #[serde(default)]
    pub network: Option<Vec<String>>,
    /// Commands that run before the VM, one after another. If one fails, the start fails, and the
    /// commands in `after` run.
    #[serde(default)]
    pub before: Vec<Vec<String>>,
    /// The gateway between the VM and its network, which serves the forwarded ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<GatewayPlan>,
    /// Commands that run as long as the VM, such as a file server. They start before it.
    #[serde(default)]
    pub beside: Vec<Vec<String>>,
    /// Commands that clean up when everything else is dead. Each is killed after a few seconds.
    #[serde(default)]
    pub after: Vec<Vec<String>>,
}

impl Plan {
    /// Whether the VM is only a program, as with the hypervisor `process`. Records do not name the
    /// hypervisor.
    #[must_use]
    pub fn is_plain_program(&self) -> bool {
        let is_runner = self.command.first().is_some_and(|program| program.ends_with("/bin/microvm-run"));
        self.control == Control::Signals && !is_runner
    }

    /// Whether the VM comes from another host while it runs.
    #[must_use]
    pub fn receives(&self) -> bool {
        matches!(&self.control, Control::Qmp { receives, .. } if !receives.is_empty())
    }
}

/// Control interface of a VM's program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Control {
    /// Signals to its process group.
    #[default]
    Signals,
    /// QEMU's machine protocol, QMP.
    Qmp {
        /// Socket on which QEMU listens. `None` if it inherits a connected socket as file
        /// descriptor 3.
        listens_at: Option<PathBuf>,
        /// The commands with which QEMU receives the VM from another host. If there are none, the guest
        /// starts.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        receives: Vec<QmpCommand>,
    },
    /// cloud-hypervisor's REST API.
    CloudHypervisor {
        /// Unix socket on which the program listens.
        listens_at: PathBuf,
        /// Whether the program writes events to file descriptor 3.
        #[serde(default)]
        events: bool,
    },
    /// Another program that asks the guest to power off.
    Command { shutdown: Vec<String> },
}

/// A command of QEMU's machine protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QmpCommand {
    pub execute: String,
    pub arguments: serde_json::Value,
}

impl QmpCommand {
    #[must_use]
    pub fn new(execute: &str, arguments: serde_json::Value) -> Self {
        Self { execute: execute.into(), arguments }
    }
}

/// Environment variable that contains [`Record::token`].
pub const TOKEN_VAR: &str = "BLIXARD_RUN_TOKEN";

/// Folder with the locks and runs of all VMs of a host.
#[derive(Clone, Debug)]
pub struct StateDir {
    root: PathBuf,
    pub(super) used_volumes: UsedVolumes,
}

impl StateDir {
    /// Opens the folder, and creates it if necessary.
    pub fn open(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        fs::create_dir_all(&root)?;
        // Supervisors have another working directory, so their paths must be absolute.
        let root = fs::canonicalize(root)?;
        // Records contain secrets, and access to a socket means control over the VM.
        for part in ["locks", "runs"] {
            DirBuilder::new().recursive(true).mode(0o700).create(root.join(part))?;
        }
        Ok(Self { used_volumes: UsedVolumes::in_folder(&root), root })
    }

    /// Opens the folder of a daemon.
    pub fn of(config: &Config) -> io::Result<Self> {
        Ok(Self { used_volumes: UsedVolumes::in_folder(&config.data_dir), ..Self::open(&config.state_dir)? })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Takes the lock of the run's VM. `None` if a process of any run of this VM is alive.
    pub fn try_lock(&self, run: Run) -> io::Result<Option<File>> {
        try_lock_file(&self.lock_path(run))
    }

    #[must_use]
    pub fn lock_path(&self, run: Run) -> PathBuf {
        self.root.join("locks").join(format!("{}.lock", run.vm))
    }

    #[must_use]
    pub fn attempt(&self, run: Run, token: &str) -> RunDir {
        let short: String = token.chars().take(8).collect();
        RunDir { path: self.root.join("runs").join(format!("{}.{}.{short}", run.vm, run.epoch)) }
    }

    /// Folder of the attempt with this [`RunDir::name`].
    #[must_use]
    pub fn run_named(&self, name: &str) -> RunDir {
        RunDir { path: self.root.join("runs").join(name) }
    }

    /// The run of the VM `name` that has no recorded end. Its processes may be alive.
    pub fn living_run(&self, name: &VmName) -> io::Result<Option<RunDir>> {
        let is_of_vm = |dir: &RunDir| dir.record().is_ok_and(|record| record.name == name.as_str());
        Ok(self.attempts()?.into_iter().find(|dir| !dir.has_ended() && is_of_vm(dir)))
    }

    /// Folders of all attempts, sorted by name.
    pub fn attempts(&self) -> io::Result<Vec<RunDir>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(self.root.join("runs"))? {
            found.push(RunDir { path: entry?.path() });
        }
        found.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(found)
    }
}

/// Locks a file, which the owner of the lock removes at its end. `None` if it is locked already.
pub(super) fn try_lock_file(path: &Path) -> io::Result<Option<File>> {
    loop {
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
        }
        // A lock counts only if its file is still in place.
        let locked = file.metadata()?.ino();
        match fs::metadata(path) {
            Ok(current) if current.ino() == locked => return Ok(Some(file)),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
}

/// Folder of one attempt to run a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunDir {
    path: PathBuf,
}

impl RunDir {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// The run, according to the folder's name. `None` for a folder that is no attempt.
    #[must_use]
    pub fn run(&self) -> Option<Run> {
        Self::parse_name(self.name())
    }

    /// The run in a name such as `vm12.e3`. More may follow after another dot.
    #[must_use]
    pub fn parse_name(name: &str) -> Option<Run> {
        let mut parts = name.split('.');
        let vm = parts.next()?.strip_prefix("vm")?.parse().ok()?;
        let epoch = parts.next()?.strip_prefix('e')?.parse().ok()?;
        Some(RunKey { vm, epoch }.into())
    }

    /// Creates the folder and its record. The record is not synced to disk, because a power loss
    /// ends the run too.
    pub fn create(&self, record: &Record) -> io::Result<()> {
        fs::create_dir(&self.path)?;
        // Space for the end, which must be recorded even if the disk is full by then.
        fs::write(self.path.join("exit.json.new"), [b' '; END_LEN_MAX])?;
        self.write("record.json", &serde_json::to_vec_pretty(record)?, false)
    }

    /// Reads the record. Fails if it has another [`FORMAT`].
    pub fn record(&self) -> io::Result<Record> {
        let record: Record = serde_json::from_slice(&fs::read(self.path.join("record.json"))?)?;
        if record.format == FORMAT {
            Ok(record)
        } else {
            Err(io::Error::other(format!(
                "record.json has format {}, and this version reads only {FORMAT}",
                record.format
            )))
        }
    }

    /// Records the end of the run, and syncs it to disk.
    pub fn write_end(&self, ended: &Ended) -> io::Result<()> {
        self.write("exit.json", &serde_json::to_vec_pretty(ended)?, true)
    }

    /// Replaces the recorded end without a sync. After a power loss, the old one may be back.
    pub fn replace_end(&self, ended: &Ended) -> io::Result<()> {
        self.write("exit.json", &serde_json::to_vec_pretty(ended)?, false)
    }

    /// The recorded end of the run.
    #[must_use]
    pub fn end(&self) -> Option<Ended> {
        serde_json::from_slice(&fs::read(self.path.join("exit.json")).ok()?).ok()
    }

    /// Whether an end is recorded.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.path.join("exit.json").exists()
    }

    /// Time of the end, in nanoseconds of the wall clock. For sorting.
    #[must_use]
    pub fn ended_at(&self) -> i128 {
        self.written_at("exit.json")
    }

    /// Time of the start, like [`RunDir::ended_at`].
    #[must_use]
    pub fn began_at(&self) -> i128 {
        self.written_at("record.json")
    }

    fn written_at(&self, name: &str) -> i128 {
        let file = fs::metadata(self.path.join(name));
        file.map_or(0, |m| i128::from(m.mtime()) * 1_000_000_000 + i128::from(m.mtime_nsec()))
    }

    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.path.join("socket")
    }

    /// Removes the sockets of a supervisor that has ended.
    pub fn remove_sockets(&self) {
        for socket in [self.socket(), self.console()] {
            let _ = fs::remove_file(socket);
        }
    }

    /// Newest output of the VM.
    #[must_use]
    pub fn output(&self) -> PathBuf {
        self.path.join("output")
    }

    /// Output before that. Exists once [`RunDir::output`] was full.
    #[must_use]
    pub fn older_output(&self) -> PathBuf {
        self.path.join("output.1")
    }

    /// The output of the run before this one, oldest first. Each file may be missing.
    #[must_use]
    pub fn previous_output(&self) -> [PathBuf; 2] {
        ["previous.1", "previous"].map(|name| self.path.join(name))
    }

    /// Takes over the output of an earlier run. It is lost if that fails.
    pub fn keep_output_of(&self, earlier: &Self) {
        let files = [earlier.older_output(), earlier.output()];
        for (from, to) in files.iter().zip(self.previous_output()) {
            let _ = fs::rename(from, to);
        }
    }

    /// Stream socket of the VM's serial console. A client first receives the newest output.
    #[must_use]
    pub fn console(&self) -> PathBuf {
        self.path.join("console")
    }

    /// Records the path of the run's cgroup.
    pub fn write_cgroup(&self, cgroup: &Path) -> io::Result<()> {
        self.write("cgroup", cgroup.as_os_str().as_bytes(), false)
    }

    /// Cgroup of the run, if it has one.
    #[must_use]
    pub fn cgroup(&self) -> Option<PathBuf> {
        let path = PathBuf::from(OsStr::from_bytes(&fs::read(self.path.join("cgroup")).ok()?));
        // The daemon may kill everything in this cgroup, so it must belong to this run.
        (path.is_absolute() && path.file_name()? == self.path.file_name()?).then_some(path)
    }

    /// Output of the supervisor itself.
    #[must_use]
    pub fn supervisor_output(&self) -> PathBuf {
        self.path.join("supervisor")
    }

    fn write(&self, name: &str, content: &[u8], durable: bool) -> io::Result<()> {
        let (path, new) = (self.path.join(name), self.path.join(format!("{name}.new")));
        // Keeps the space that the file has.
        let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(&new)?;
        file.write_all(content)?;
        file.set_len(content.len() as u64)?;
        if durable {
            file.sync_all()?;
        }
        fs::rename(&new, &path)?;
        if durable {
            File::open(&self.path)?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::{Epoch, VmId};

    use super::*;
    use crate::hypervisor::supervisor_protocol::EndKind;

    const RUN: Run = Run { vm: VmId(12), epoch: Epoch(3) };

    #[test]
    fn runs_of_one_vm_share_a_lock() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::open(folder.path()).unwrap();
        let held = state.try_lock(RUN).unwrap();
        assert!(held.is_some());
        assert!(state.try_lock(Run { epoch: Epoch(4), ..RUN }).unwrap().is_none());
        assert!(state.try_lock(Run { vm: VmId(13), ..RUN }).unwrap().is_some());
        drop(held);
        assert!(state.try_lock(RUN).unwrap().is_some());
    }

    #[test]
    fn lock_on_removed_file_does_not_count() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::open(folder.path()).unwrap();
        let held = state.try_lock(RUN).unwrap();
        fs::remove_file(state.lock_path(RUN)).unwrap();
        let second = state.try_lock(RUN).unwrap();
        assert!(second.is_some(), "the first file was removed");
        drop(held);
        assert!(state.try_lock(RUN).unwrap().is_none(), "the second file is in place");
    }

    #[test]
    fn record_and_end_are_read_back_and_incomplete_record_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::open(folder.path()).unwrap();
        let dir = state.attempt(RUN, "0123456789abcdef");
        let plan = Plan { command: vec!["true".into()], workdir: "/".into(), ..Plan::default() };
        let record = Record {
            format: FORMAT,
            run: RUN.into(),
            name: "web".into(),
            token: "0123456789abcdef".into(),
            boot: "b".into(),
            deadline: 7,
            plan,
        };
        dir.create(&record).unwrap();
        assert!(dir.create(&record).is_err(), "the folder exists");
        assert_eq!(dir.record().unwrap(), record);
        assert_eq!(dir.end(), None);
        let ended = Ended::new(EndKind::Crashed, "exit status 1");
        dir.write_end(&ended).unwrap();
        assert_eq!(dir.end(), Some(ended));
        assert_eq!(state.attempts().unwrap(), std::slice::from_ref(&dir));
        assert_eq!(dir.run(), Some(RUN));
        fs::write(dir.path().join("record.json"), b"{\"format\":").unwrap();
        assert!(dir.record().is_err());
        dir.remove().unwrap();
        assert!(state.attempts().unwrap().is_empty());
    }
}
