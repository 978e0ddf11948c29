//! Starts the programs of a run.
//!
//! The supervisor first starts `blixard supervise --guest` as an intermediate process. That asks
//! the kernel to kill it if the supervisor dies, checks the deadline again, and then executes the
//! program. These steps need their own process, because little code may safely run between `fork`
//! and `exec`.

use std::fs;
use std::io::{self, IoSlice, IoSliceMut, PipeReader, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::io::FdFlags;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recv, recvmsg, send, sendmsg, socketpair,
};
use rustix::process::{
    Pid, PidfdFlags, Signal, getpid, getppid, pidfd_open, set_parent_process_death_signal,
};

use crate::hypervisor::guests::gateway;
use crate::hypervisor::passt;
use crate::hypervisor::run_dir::{Control, Plan, Record, RunDir, TOKEN_VAR};

/// File descriptor of a program's control connection.
const CONTROL_FD: i32 = 3;

/// Environment variable with the VM's process ID, for shutdown programs. systemd uses the same
/// name.
const MAIN_PID_VAR: &str = "MAINPID";

#[derive(Debug)]
pub(super) struct Child {
    /// ID of the process and of its process group. Valid until the process has been waited for.
    pub(super) pid: Pid,
    /// Readable once the process is dead.
    pub(super) pidfd: OwnedFd,
    /// Receives the reason if the program cannot be executed. `None` once it is executed.
    pub(super) exec_errors: Option<OwnedFd>,
}

/// Role of a program in the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The VM itself.
    Main,
    Before(usize),
    Beside(usize),
    After(usize),
    /// The program of [`Control::Command`], which asks the guest to power off.
    Shutdown,
}

impl Role {
    /// Program and arguments. Empty if the plan has no such program.
    pub(super) fn command(self, plan: &Plan) -> &[String] {
        let command = match (self, &plan.control) {
            (Self::Main, _) => Some(&plan.command),
            (Self::Before(at), _) => plan.before.get(at),
            (Self::Beside(at), _) => plan.beside.get(at),
            (Self::After(at), _) => plan.after.get(at),
            (Self::Shutdown, Control::Command { shutdown }) => Some(shutdown),
            (Self::Shutdown, _) => None,
        };
        command.map_or(&[], Vec::as_slice)
    }

    fn to_arg(self) -> String {
        match self {
            Self::Main => "main".into(),
            Self::Before(at) => format!("before.{at}"),
            Self::Beside(at) => format!("beside.{at}"),
            Self::After(at) => format!("after.{at}"),
            Self::Shutdown => "shutdown".into(),
        }
    }

    fn from_arg(arg: &str) -> Option<Self> {
        let (word, at) = arg.split_once('.').unwrap_or((arg, "0"));
        let at = at.parse().ok()?;
        match word {
            "main" => Some(Self::Main),
            "before" => Some(Self::Before(at)),
            "beside" => Some(Self::Beside(at)),
            "after" => Some(Self::After(at)),
            "shutdown" => Some(Self::Shutdown),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct InheritedFiles {
    /// The VM's end of the control connection.
    pub(super) control: Option<OwnedFd>,
    pub(super) input: Option<PipeReader>,
}

/// Settings that all programs of a run share.
#[derive(Debug)]
pub(super) struct Spawner {
    pub(super) dir: RunDir,
    pub(super) token: String,
    /// Standard output and standard error.
    pub(super) output: PipeWriter,
}

impl Spawner {
    /// Starts a program, unless that happens after `deadline`. A shutdown program needs `main_pid`,
    /// the process ID of the VM.
    pub(super) fn spawn(
        &self,
        role: Role,
        files: &InheritedFiles,
        deadline: u64,
        main_pid: Option<Pid>,
    ) -> io::Result<Child> {
        let (exec_errors, stdin) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        send_files(&exec_errors, files)?;
        let child = Command::new("/proc/self/exe")
            .arg0("blixard")
            .args([super::SUBCOMMAND, "--dir"])
            .arg(self.dir.path())
            .args(["--guest", &getpid().as_raw_nonzero().to_string(), &role.to_arg(), &deadline.to_string()])
            .env_clear()
            .env(TOKEN_VAR, &self.token)
            .envs(main_pid.map(|pid| (MAIN_PID_VAR, pid.as_raw_nonzero().to_string())))
            .stdin(Stdio::from(stdin))
            .stdout(self.output.try_clone()?)
            .stderr(self.output.try_clone()?)
            .process_group(0)
            .spawn()?;
        let pid = Pid::from_child(&child);
        Ok(Child { pid, pidfd: pidfd_open(pid, PidfdFlags::empty())?, exec_errors: Some(exec_errors) })
    }
}

impl Child {
    /// The reason why the program could not be executed, once that is known.
    pub(super) fn take_exec_error(&mut self) -> Option<String> {
        let mut buffer = [0_u8; 2048];
        match recv(self.exec_errors.as_ref()?, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((0, _)) => {
                // A successful `exec` closes the other end.
                self.exec_errors = None;
                None
            }
            Ok((len, _)) => Some(String::from_utf8_lossy(&buffer[..len]).into_owned()),
            Err(_) => None,
        }
    }
}

/// Sends the files to the intermediate process, together with one letter for each.
fn send_files(socket: &OwnedFd, files: &InheritedFiles) -> io::Result<()> {
    let mut letters = vec![b'-'];
    let mut fds: Vec<BorrowedFd<'_>> = Vec::new();
    if let Some(control) = &files.control {
        letters.push(b'c');
        fds.push(control.as_fd());
    }
    if let Some(input) = &files.input {
        letters.push(b'i');
        fds.push(input.as_fd());
    }
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut message = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() {
        message.push(SendAncillaryMessage::ScmRights(&fds));
    }
    sendmsg(socket, &[IoSlice::new(&letters)], &mut message, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives the files of [`send_files`]. The control connection gets the lowest free descriptor,
/// which is [`CONTROL_FD`], because all other files of the supervisor were closed.
fn receive_files(socket: impl AsFd) -> Result<(Option<OwnedFd>, Option<OwnedFd>), String> {
    let mut letters = [0_u8; 8];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut message = RecvAncillaryBuffer::new(&mut space);
    let received =
        recvmsg(socket, &mut [IoSliceMut::new(&mut letters)], &mut message, RecvFlags::CMSG_CLOEXEC);
    let len = received.map_err(|error| format!("cannot receive its open files: {error}"))?.bytes;
    let mut fds = message.drain().flat_map(|message| match message {
        RecvAncillaryMessage::ScmRights(fds) => fds.collect::<Vec<_>>(),
        _ => Vec::new(),
    });
    let (mut control, mut input) = (None, None);
    for letter in &letters[..len] {
        match letter {
            b'c' => control = fds.next(),
            b'i' => input = fds.next(),
            _ => {}
        }
    }
    if let Some(control) = &control {
        if control.as_raw_fd() != CONTROL_FD {
            return Err(format!(
                "file descriptor {CONTROL_FD} is in use, and the VM needs it for its control connection: start the \
                 daemon with no other open files than 0, 1 and 2"
            ));
        }
        let inherited = rustix::io::fcntl_setfd(control, FdFlags::empty());
        inherited.map_err(|error| format!("cannot pass on its control connection: {error}"))?;
    }
    Ok((control, input))
}

/// Executes a program of the run in place of this process. Returns only if that fails, after
/// reporting the reason to the supervisor.
pub(super) fn become_program(dir: &Path, parent: &str, role: &str, deadline: &str) -> String {
    let files = receive_files(io::stdin());
    // Standard input is replaced before the program is executed.
    let supervisor = io::stdin().as_fd().try_clone_to_owned();
    let reason = match files {
        // `_control` keeps the file open until `exec`.
        Ok((_control, input)) => exec(dir, parent, role, deadline, input),
        Err(reason) => reason,
    };
    if let Ok(supervisor) = supervisor {
        let _ = send(&supervisor, reason.as_bytes(), SendFlags::NOSIGNAL);
    }
    reason
}

/// Starts the programs that connect the VM to the network. Returns the files that the VM inherits.
fn start_network(dir: &Path, record: &Record) -> Result<Vec<OwnedFd>, String> {
    let plan = &record.plan;
    let passt = plan.network.as_ref().map(|command| passt::start(command, &record.token)).transpose()?;
    if plan.gateway.is_some() {
        return gateway::start(dir, passt);
    }
    passt.into_iter().map(|connection| passt::pass_on(connection, passt::VM_FD)).collect()
}

fn exec(dir: &Path, parent: &str, role: &str, deadline: &str, input: Option<OwnedFd>) -> String {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return format!("the kernel cannot kill it together with the supervisor: {error}");
    }
    // If the parent died before that call, no signal comes.
    if getppid().map(|pid| pid.as_raw_nonzero().to_string()).as_deref() != Some(parent) {
        return "the supervisor is dead".into();
    }
    let record = match RunDir::new(dir).record() {
        Ok(record) => record,
        Err(error) => return format!("cannot read {}: {error}", dir.join("record.json").display()),
    };
    let command = Role::from_arg(role).map_or(&[][..], |role| role.command(&record.plan));
    let Some((program, args)) = command.split_first() else {
        return "the command is empty".into();
    };
    if let Err(error) = fs::metadata(&record.plan.workdir) {
        return format!("the working directory {} cannot be used: {error}", record.plan.workdir.display());
    }
    if deadline.parse().is_ok_and(|deadline: u64| super::boot_time() >= deadline) {
        return "the deadline has passed".into();
    }
    // Kept open until `exec`.
    let _network = match (role == Role::Main.to_arg()).then(|| start_network(dir, &record)).transpose() {
        Ok(files) => files,
        Err(reason) => return reason,
    };
    let error = Command::new(program)
        .args(args)
        .env_clear()
        .envs(&record.plan.env)
        .env(TOKEN_VAR, &record.token)
        .envs(std::env::var(MAIN_PID_VAR).map(|pid| (MAIN_PID_VAR, pid)))
        .current_dir(&record.plan.workdir)
        .stdin(input.map_or_else(Stdio::null, Stdio::from))
        .exec();
    format!("{program:?} cannot be run: {error}")
}
