//! Running VMs that this host sends to other hosts, with a thread for each.
//!
//! ```text
//! QEMU ──▶ MemoryStream ──▶ this daemon ──▶ daemon of the next host ──▶ QEMU (-incoming)
//! QEMU (blockdev-mirror) ─▶ this daemon ──▶ daemon of the next host ──▶ QEMU (NBD server)
//! ```
//!
//! The VM is paused before its last part is sent. It continues here only when the node asks for that.

pub(super) mod arrival;
mod memory_stream;
mod sender;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};

use blixard_node::hypervisor::{Done, HypervisorError, REASON_LEN_MAX, Run};
use blixard_node::ids::{Epoch, NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::state::hash::hash_of;

use super::Sink;
use super::run_dir::RunDir;
use super::volumes::{DISKS_SOCKET, MEMORY_SOCKET};
use sender::Sender;
pub(super) use sender::end_abandoned;

/// The content of a stream between two hypervisors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The memory, and the state of the CPUs and devices.
    Memory,
    /// A disk, which the stream names.
    Disk,
}

impl Part {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Memory, Self::Disk].into_iter().find(|part| part.as_str() == text)
    }

    /// The socket of the receiving hypervisor.
    #[must_use]
    pub fn socket(self, volumes: &Path) -> PathBuf {
        volumes.join(if self == Self::Memory { MEMORY_SOCKET } else { DISKS_SOCKET })
    }
}

/// The first word of a [`request`].
pub const MOVE: &str = "move ";

/// The line with which a hypervisor asks its own daemon for a stream, such as
/// `>move 3 vm12.e4 memory 9f86d081884c7d65`.
///
/// It names the next host, the run there, what the stream contains, and the [`cpu_features`], or `-` if they
/// do not matter.
#[must_use]
pub fn request(to: NodeId, run: Run, part: Part, cpu: &str) -> String {
    format!(">{MOVE}{} {}.{} {} {cpu}\n", to.0, run.vm, run.epoch, part.as_str())
}

/// The first byte of an answer. A reason and a newline follow, unless the stream is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Reply {
    Open = b'+',
    /// Not now. Perhaps the hypervisor there has not started yet.
    Later = b'-',
    Never = b'!',
}

/// The vendor and the features of this host's CPU, as a hash.
pub fn cpu_features() -> &'static str {
    static FOUND: OnceLock<String> = OnceLock::new();
    FOUND.get_or_init(|| {
        let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let first = cpus.split("\n\n").next().unwrap_or_default();
        let counts = |line: &&str| ["vendor_id", "flags", "Features"].iter().any(|key| line.starts_with(key));
        format!("{:016x}", hash_of(&first.lines().filter(counts).collect::<Vec<_>>()))
    })
}

/// A VM that is sent to another host.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub(super) run: Run,
    pub(super) dir: RunDir,
    /// The folder with its disks and sockets.
    pub(super) volumes: PathBuf,
    pub(super) to: NodeId,
    pub(super) epoch: Epoch,
}

/// The threads that send VMs.
pub(super) struct LiveMoves {
    /// The local socket of this host's daemon, through which all streams go.
    daemon: Option<PathBuf>,
    sink: Sink,
    sending: BTreeMap<VmId, Sending>,
}

struct Sending {
    vm: Outgoing,
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
    /// The requests that wait for the end of the thread.
    then: Then,
}

/// Requests of the node that wait for the end of a thread.
#[derive(Debug, Default)]
pub(super) struct Then {
    pub(super) resume: Option<(OpId, Run)>,
    pub(super) send: Option<(OpId, Outgoing)>,
}

/// The state that the host's thread and the sending thread share.
struct Shared {
    is_canceled: AtomicBool,
    answer: Mutex<Answer>,
}

/// A repeated request gets the same answer.
enum Answer {
    To(OpId),
    Known(Result<Done, HypervisorError>),
}

impl LiveMoves {
    pub(super) fn new(daemon: Option<PathBuf>, sink: Sink) -> Self {
        Self { daemon, sink, sending: BTreeMap::new() }
    }

    /// Starts to send a VM, or lets a repeated request wait for the result.
    pub(super) fn send(&mut self, op: OpId, vm: Outgoing) {
        let Some(sending) = self.sending.get_mut(&vm.run.vm) else { return self.start(op, vm) };
        if (sending.vm.run, sending.vm.epoch) != (vm.run, vm.epoch) {
            sending.cancel();
            sending.then.send = Some((op, vm));
            return;
        }
        let mut answer = sending.shared.answer.lock().unwrap_or_else(PoisonError::into_inner);
        match &*answer {
            Answer::To(_) => *answer = Answer::To(op),
            Answer::Known(result) => (self.sink)(Input::HypervisorDone { op, result: result.clone() }),
        }
    }

    fn start(&mut self, op: OpId, vm: Outgoing) {
        let is_canceled = AtomicBool::new(false);
        let shared = Arc::new(Shared { is_canceled, answer: Mutex::new(Answer::To(op)) });
        let sender = Sender { vm: vm.clone(), daemon: self.daemon.clone(), shared: Arc::clone(&shared) };
        let (own, sink) = (Arc::clone(&shared), Arc::clone(&self.sink));
        let run = move || own.complete(sender.run(), &sink);
        match thread::Builder::new().name(format!("send {}", vm.run.vm)).spawn(run) {
            Ok(thread) => {
                self.sending.insert(vm.run.vm, Sending { vm, shared, thread, then: Then::default() });
            }
            Err(error) => shared.complete(Err(error.to_string()), &self.sink),
        }
    }

    /// Ends the copy of a VM that continues here. Returns whether the VM must wait for that.
    pub(super) fn ends_before(&mut self, resume: OpId, run: Run) -> bool {
        let Some(sending) = self.sending.get_mut(&run.vm) else { return false };
        sending.cancel();
        (sending.then.resume, sending.then.send) = (Some((resume, run)), None);
        true
    }

    /// Whether a VM waits for the end of a thread.
    pub(super) fn is_awaited(&self) -> bool {
        self.sending.values().any(|sending| sending.then.resume.is_some() || sending.then.send.is_some())
    }

    /// The requests that waited for threads, which have ended since the last call.
    pub(super) fn take_ended(&mut self) -> Vec<Then> {
        let ended = self.sending.extract_if(.., |_, sending| sending.thread.is_finished());
        ended.map(|(_, sending)| sending.then).collect()
    }
}

impl Sending {
    fn cancel(&self) {
        self.shared.is_canceled.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn complete(&self, result: Result<(), String>, sink: &Sink) {
        let result = result.map(|()| Done::Sent).map_err(|mut reason| {
            reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX));
            HypervisorError::Start { reason }
        });
        let mut answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner);
        if let Answer::To(op) = std::mem::replace(&mut *answer, Answer::Known(result.clone())) {
            sink(Input::HypervisorDone { op, result });
        }
    }

    /// Fails if the VM shall stay here.
    fn check(&self) -> io::Result<()> {
        let is_canceled = self.is_canceled.load(Ordering::Relaxed);
        if is_canceled { Err(io::Error::other("the move was ended")) } else { Ok(()) }
    }
}

/// Connects to the hypervisor of the next host. None if that is not ready yet.
fn connect(daemon: &Path, vm: &Outgoing, part: Part, cpu: &str) -> io::Result<Result<UnixStream, String>> {
    let mut stream = UnixStream::connect(daemon)?;
    stream.set_read_timeout(Some(sender::ANSWER_MAX))?;
    let run = Run { epoch: vm.epoch, ..vm.run };
    stream.write_all(request(vm.to, run, part, cpu).as_bytes())?;
    let mut reply = [0];
    stream.read_exact(&mut reply)?;
    if reply == [Reply::Open as u8] {
        stream.set_read_timeout(None)?;
        return Ok(Ok(stream));
    }
    let mut reason = String::new();
    stream.read_to_string(&mut reason)?;
    let reason = format!("{}: {}", vm.to, reason.trim_end());
    if reply == [Reply::Later as u8] { Ok(Err(reason)) } else { Err(io::Error::other(reason)) }
}
