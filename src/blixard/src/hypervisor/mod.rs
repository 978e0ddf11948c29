//! Runs VMs on this host. Implements [`blixard_runtime::Hypervisor`] with real processes.
//!
//! ```text
//! node loop ── submit ──▶ Backends ── queue ──▶ HostThread ── requests ──▶ supervisor ──▶ VM
//!      ▲                                          │    ▲                       │
//!      └──────────────── sink(Input) ─────────────┘    └──────── events ───────┘
//! ```
//!
//! Each run of a VM has its own supervisor. A VM belongs to it and not to this process. Dropping
//! [`Backends`] stops no VM, and the next [`Backends`] on the same state folder adopts them all.

pub mod backend;
mod cleanup;
pub mod closed_ports;
pub mod cloud_hypervisor;
pub mod copies;
pub mod disks;
mod ephemeral_disks;
pub mod guests;
mod host_thread;
pub mod image_store;
pub mod images;
pub mod installs;
pub mod live_moves;
pub mod microvm_nix;
mod network;
pub mod passt;
pub(crate) mod payload;
pub mod pools;
mod prepare_pool;
pub mod private_nic;
pub mod process;
pub mod qemu;
pub mod run_dir;
mod running_vm;
mod secrets;
pub mod supervisor_protocol;
mod systemd;
pub mod tool;
mod trusted_path;
pub mod usage;
mod used_volumes;
mod volume_lock;
pub mod volumes;

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, channel, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use blixard_node::hypervisor::{HypervisorError, HypervisorRequest};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use rustix::event::{EventfdFlags, eventfd};

use backend::Backend;
use cloud_hypervisor::CloudHypervisor;
use host_thread::HostThread;
use microvm_nix::MicrovmNix;
use process::Process;
use qemu::Qemu;
use run_dir::StateDir;
use secrets::SecretFiles;

pub use systemd::Manager;

use crate::watchdog::Vitals;

/// Receiver of completions and events. Called from several threads; must not block for long.
pub type Sink = Arc<dyn Fn(Input) + Send + Sync>;

/// Limit of operations that wait for the host thread. Further ones are refused.
const QUEUE_LEN_MAX: usize = 8_192;

const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

/// Result of probing a backend on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub name: &'static str,
    /// Details such as a version; or why this host cannot run it, and how to fix that.
    pub result: Result<String, String>,
}

#[derive(Clone, Debug)]
pub struct Config {
    /// Folder for locks, sockets, records and the output of VMs.
    pub state_dir: PathBuf,
    /// Program with the `supervise` subcommand.
    pub program: PathBuf,
    /// Whether new `process` VMs may run. They can do everything that this user can do.
    pub allow_process: bool,
    /// Folders with the kernels and images that VMs may use. If empty, all files that this user can
    /// read.
    pub image_dirs: Vec<PathBuf>,
    pub image_store: Arc<image_store::Store>,
    /// Folder with the files of the [`pools`].
    pub pool_dir: PathBuf,
    pub member_ports: closed_ports::MemberPorts,
    /// Folder in memory for the secrets of running VMs.
    pub secrets_dir: PathBuf,
    /// Folder with private files, which VMs must not use. Contains `state_dir`.
    pub data_dir: PathBuf,
}

impl Config {
    /// Uses the running program as the supervisor, even if its file was replaced since it started.
    /// Allows `process` VMs and all images, unless this user is root.
    pub fn new(state_dir: impl Into<PathBuf>) -> Self {
        let (state_dir, is_root) = (state_dir.into(), rustix::process::geteuid().is_root());
        Self {
            data_dir: state_dir.clone(),
            image_store: Arc::new(image_store::Store::new(&state_dir, &state_dir, image_store::LIMIT, None)),
            secrets_dir: state_dir.join("secrets"),
            state_dir,
            program: "/proc/self/exe".into(),
            allow_process: !is_root,
            pool_dir: pools::FOLDER.into(),
            member_ports: closed_ports::MemberPorts::default(),
            image_dirs: if is_root { vec![images::FOLDER.into()] } else { Vec::new() },
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Signs of life of the host thread, for the hardware watchdog.
    pub vitals: Arc<Vitals>,
    /// The systemd that starts supervisors as units. If `None`, they are children of the daemon.
    pub units: Option<Manager>,
    /// The local socket of this host's daemon, through which running VMs move to other hosts.
    pub daemon: Option<PathBuf>,
}

/// All hypervisors of this host. [`blixard_node::spec::VmSpec::hypervisor`] selects one of them.
pub struct Backends {
    queue: Option<SyncSender<(OpId, HypervisorRequest)>>,
    wakeup: Arc<OwnedFd>,
    sink: Sink,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for Backends {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backends").finish_non_exhaustive()
    }
}

impl Backends {
    /// All backends of this program, whether or not this host can run them.
    fn all(config: &Config) -> Vec<Box<dyn Backend>> {
        vec![
            Box::new(Process { allowed: config.allow_process }),
            Box::new(Qemu::new(config)),
            Box::new(MicrovmNix::new(&config.state_dir)),
            Box::new(CloudHypervisor::new(config)),
        ]
    }

    /// Probes all backends at the same time.
    #[must_use]
    pub fn probe(config: &Config) -> Vec<Probe> {
        let probes: Vec<_> = Self::all(config)
            .into_iter()
            .map(|backend| {
                let name = backend.name();
                let (sender, receiver) = channel();
                thread::spawn(move || sender.send(backend.probe()));
                (name, receiver)
            })
            .collect();
        let until = Instant::now() + PROBE_TIMEOUT;
        let mut results = Vec::new();
        for (name, receiver) in probes {
            let result = receiver.recv_timeout(until.saturating_duration_since(Instant::now()));
            let result = result.unwrap_or_else(|_| Err("it did not answer in time".into()));
            results.push(Probe { name, result });
        }
        results
    }

    /// Adopts the VMs that run in the state folder, and starts to accept operations.
    ///
    /// Exits that the agent has not acted on yet go to `sink` first, including those that happened
    /// while no daemon ran. They are repeated at each opening until the VM is started again or the
    /// run is stopped.
    pub fn open(config: Config, sink: Sink) -> io::Result<Self> {
        Self::open_with(config, sink, Options::default())
    }

    /// Like [`Backends::open`], with options.
    pub fn open_with(config: Config, sink: Sink, options: Options) -> io::Result<Self> {
        let backends = Self::all(&config);
        Self::start(config, sink, backends, options)
    }

    /// Like [`Backends::open`], with the given backends.
    pub fn with(config: Config, sink: Sink, backends: Vec<Box<dyn Backend>>) -> io::Result<Self> {
        Self::start(config, sink, backends, Options::default())
    }

    fn start(
        config: Config,
        sink: Sink,
        backends: Vec<Box<dyn Backend>>,
        options: Options,
    ) -> io::Result<Self> {
        let state = StateDir::of(&config)?;
        let secrets = SecretFiles::of(&config.secrets_dir, &config.state_dir)?;
        let wakeup = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (queue, requests) = sync_channel(QUEUE_LEN_MAX);
        let host = HostThread::open((state, secrets), config.program, backends, Arc::clone(&sink), options)?;
        let woken = Arc::clone(&wakeup);
        let run = move || host.run(&requests, &woken);
        let thread = thread::Builder::new().name("hypervisor".into()).spawn(run)?;
        Ok(Self { queue: Some(queue), wakeup, sink, thread: Some(thread) })
    }

    fn wake_up(&self) {
        // Fails only if a wake-up is already pending.
        let _ = rustix::io::write(&self.wakeup, &1_u64.to_ne_bytes());
    }
}

impl blixard_runtime::Hypervisor for Backends {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        let Some(queue) = &self.queue else {
            return;
        };
        match queue.try_send((op, request)) {
            Ok(()) => self.wake_up(),
            Err(TrySendError::Full((op, request)) | TrySendError::Disconnected((op, request))) => {
                let reason = format!("{QUEUE_LEN_MAX} operations are already waiting on this host");
                let error = match request {
                    HypervisorRequest::Extend { .. } => return,
                    HypervisorRequest::Prepare { .. } => HypervisorError::Prepare { reason },
                    HypervisorRequest::Start { .. } => HypervisorError::Start { reason },
                    _ => HypervisorError::Uncertain { reason },
                };
                (self.sink)(Input::HypervisorDone { op, result: Err(error) });
            }
        }
    }
}

impl Drop for Backends {
    /// Ends the thread. The VMs continue to run.
    fn drop(&mut self) {
        self.queue = None;
        self.wake_up();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
