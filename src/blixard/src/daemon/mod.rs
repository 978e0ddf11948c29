//! The daemon: a node with its turn loop, connections and server.
//!
//! ```text
//! clients ──▶ api ──┐                     ┌──▶ net::Peers ──▶ other members
//!                   ├──▶ NodeHandle ──▶ driver (turn loop)
//! members ──▶ api ──┘        ▲            └──▶ hypervisor ──┐
//!                            └──────────────────────────────┘
//! ```
//!
//! The turn loop is a task, so a request passes from its connection to the node without a change of thread.
//! Only writes to the disk have their own thread, except in a simulated runtime.

mod clock;
mod disk_thread;
mod driver;
mod events;
mod folder;
mod recording;
pub mod store;

use std::future::Future;
use std::sync::Arc;

use blixard_node::config::{NodeConfig, Settings};
use blixard_node::ids::ClusterId;
use blixard_node::rng::Rng;
use blixard_node::stored::Stored;
use blixard_runtime::{Clock, Disk, Fatal, Hypervisor, Runtime};
use tokio::sync::oneshot;

use crate::api::Services;
use crate::hypervisor::Sink;
use crate::hypervisor::image_store::Store;
use crate::hypervisor::run_dir::StateDir;
use crate::mailbox::{Mailbox, NodeHandle};
use crate::net::Invite;
use crate::net::{AnyError, Own, Peers, Transport};
use crate::recorder::Recorder;
use disk_thread::{DeferredDisk, DiskThread};
use driver::Driver;

pub use clock::{HostClock, RuntimeClock};
pub use driver::End;
pub use folder::{DataDir, FolderError};

pub use store::{AnyDisk, Storage};

/// How long the server may take to answer open calls after the node has ended.
const SERVER_GRACE: std::time::Duration = std::time::Duration::from_millis(200);

/// Settings of a daemon.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: NodeConfig,
    /// If the disk is empty: start a new cluster instead of joining one through the peers.
    pub bootstrap: bool,
    /// Settings of a new cluster.
    pub settings: Settings,
    /// The seed of all random numbers. In production, it must differ between processes.
    pub seed: u64,
    /// The invite with which a new node joins.
    pub invite: Option<Invite>,
    /// Open and write the disk on its own thread. Impossible in a simulated runtime.
    pub disk_thread: bool,
}

/// The environment of a daemon.
pub struct Parts<C, OpenDisk, OpenHypervisor> {
    pub clock: C,
    /// Opens the disk. It may block.
    pub open_disk: OpenDisk,
    /// Opens the hypervisor. It may block. The hypervisor reports to the sink.
    pub open_hypervisor: OpenHypervisor,
    pub transport: Transport,
    /// The folder with the output of VMs, if the hypervisors store it.
    pub runs: Option<StateDir>,
    /// The images of the hypervisors, if they have a store.
    pub images: Option<Arc<Store>>,
    /// The flight recorder, unless it is switched off.
    pub recorder: Option<Recorder>,
}

impl<C, D, H> std::fmt::Debug for Parts<C, D, H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Parts").finish_non_exhaustive()
    }
}

/// Why a daemon failed.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The disk failed, or the node cannot start with its content.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The hypervisors' folder cannot be used.
    #[error("cannot open the folder of the hypervisors: {0}")]
    Hypervisor(std::io::Error),
    /// The gRPC server failed.
    #[error("the gRPC server failed: {0}")]
    Server(AnyError),
    /// The turn loop did not start, or panicked.
    #[error("the turn loop failed: {0}")]
    Lost(String),
}

impl DaemonError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Fatal(Fatal::Disk(error)) => error.code(),
            Self::Fatal(Fatal::Open(error)) => error.code(),
            Self::Hypervisor(_) => "BLX-NODE-009",
            Self::Server(_) | Self::Lost(_) => "BLX-NODE-010",
        }
    }
}

/// Runs a daemon until `shutdown` is ready, the cluster refuses the node, or it fails.
pub async fn run<C, D, H, OpenDisk, OpenHypervisor>(
    config: Config,
    parts: Parts<C, OpenDisk, OpenHypervisor>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<End, DaemonError>
where
    C: Clock + Send + 'static,
    D: Disk + Send + 'static,
    H: Hypervisor + Send + 'static,
    OpenDisk: FnOnce() -> Result<D, blixard_runtime::DiskError> + Send + 'static,
    OpenHypervisor: FnOnce(Sink) -> std::io::Result<H> + Send + 'static,
{
    run_with(config, parts, |_, _| std::future::ready(()), shutdown).await
}

/// Like [`run`], with an additional task that can use the node and its peers. The task ends with
/// the node.
pub async fn run_with<C, D, H, OpenDisk, OpenHypervisor, Beside>(
    mut config: Config,
    parts: Parts<C, OpenDisk, OpenHypervisor>,
    beside: impl FnOnce(NodeHandle, Peers) -> Beside,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<End, DaemonError>
where
    C: Clock + Send + 'static,
    D: Disk + Send + 'static,
    H: Hypervisor + Send + 'static,
    OpenDisk: FnOnce() -> Result<D, blixard_runtime::DiskError> + Send + 'static,
    OpenHypervisor: FnOnce(Sink) -> std::io::Result<H> + Send + 'static,
    Beside: Future<Output = ()> + Send + 'static,
{
    let id = config.node.id;
    let thread = if config.disk_thread { DiskThread::start() } else { Ok(DiskThread::default()) };
    let thread = thread.map_err(|error| DaemonError::Lost(error.to_string()))?;
    let mut rng = Rng::new(config.seed, 0);
    let Parts { clock, open_disk, open_hypervisor, transport, runs, images, recorder } = parts;
    let key = transport.key.as_ref().map(|key| key.public());
    config.node.host = config.node.host.with_key(key);
    config.node.private_key = transport.key.as_ref().map(|key| key.private_key()).unwrap_or_default();
    let (handle, mailbox) = NodeHandle::new();
    let connect = Arc::clone(&transport.connect);
    let own = Own { me: id, address: config.node.host.address.clone(), invite: config.invite.take() };
    let (peers, keep) = Peers::new(own, transport.connect, handle.metrics().clone());
    peers.configure(&config.node.peers);
    let keeper = tokio::spawn(keep);

    let services = Services::new(
        id,
        rng.u64(),
        handle.clone(),
        peers.clone(),
        (runs, images, recorder.clone()),
        (connect, transport.key),
    );
    #[cfg(not(madsim))]
    if let Some(visits) = transport.visits {
        services.serve_dashboard(visits, config.node.host.address.clone());
    }
    let router = services.router().map_err(DaemonError::Server)?;
    let (stop_server, stopped) = oneshot::channel::<()>();
    let stopped = Box::pin(async move {
        let _ = stopped.await;
    });

    let beside = tokio::spawn(beside(handle.clone(), peers.clone()));
    let serve = (transport.serve)(router, peers.clone(), stopped);
    let (sink, seed, metrics) = (handle.sink(), rng.u64(), handle.metrics().clone());
    let writer = thread.clone();
    let open = move || {
        let disk = open_disk().map_err(Fatal::from)?;
        let disk = prepare(&config, disk, Rng::new(seed, 1))?;
        let disk = DeferredDisk::new(disk, writer, metrics);
        let hypervisor = open_hypervisor(sink).map_err(DaemonError::Hypervisor)?;
        Ok(Runtime::open(config.node, seed, clock, peers, disk, hypervisor)?)
    };
    let mut turns = start(thread, open, mailbox, recorder);
    let mut server = tokio::spawn(serve);

    let mut shutdown = std::pin::pin!(shutdown);
    let mut retiring = false;
    let ended = loop {
        tokio::select! {
            // Without `biased`, tokio picks a branch at random, and a simulation could not repeat
            // it.
            biased;
            ended = &mut turns => {
                break ended.unwrap_or_else(|_| Err(DaemonError::Lost("panicked".into())));
            }
            served = &mut server => break Err(server_ended(served)),
            () = &mut shutdown, if !retiring => {
                retiring = true;
                handle.retire();
            }
        }
    };
    // Open calls get the answer that the node has ended. Streams of peers never end by themselves.
    let _ = stop_server.send(());
    let _ = tokio::time::timeout(SERVER_GRACE, &mut server).await;
    server.abort();
    beside.abort();
    keeper.abort();
    ended
}

fn server_ended(served: Result<Result<(), AnyError>, tokio::task::JoinError>) -> DaemonError {
    match served {
        Ok(Err(error)) => DaemonError::Server(error),
        Ok(Ok(())) => DaemonError::Server("ended without an error".into()),
        Err(panic) => DaemonError::Lost(panic.to_string()),
    }
}

/// Starts the turn loop. The receiver gets its result, or an error if it panics.
fn start<C, D, H>(
    thread: DiskThread,
    open: impl FnOnce() -> Result<Runtime<C, Peers, DeferredDisk<D>, H>, DaemonError> + Send + 'static,
    mailbox: Mailbox,
    recorder: Option<Recorder>,
) -> oneshot::Receiver<Result<End, DaemonError>>
where
    C: Clock + Send + 'static,
    D: Disk + Send + 'static,
    H: Hypervisor + Send + 'static,
{
    let (done, ended) = oneshot::channel();
    tokio::spawn(async move {
        let ended = match thread.run(open).await {
            Ok(runtime) => Driver::new(runtime, mailbox, recorder).run().await.map_err(DaemonError::from),
            Err(error) => Err(error),
        };
        let _ = done.send(ended);
    });
    ended
}

/// Writes the first state of a new cluster to an empty disk, if `config.bootstrap` is set.
fn prepare<D: Disk>(config: &Config, mut disk: D, mut rng: Rng) -> Result<D, Fatal> {
    if !config.bootstrap || disk.load()? != Stored::default() {
        return Ok(disk);
    }
    let cluster = ClusterId(rng.u64().max(1));
    let stored = blixard_node::bootstrap(&config.node, &config.settings, cluster, rng.u64())?;
    tracing::info!(cluster = format!("{:x}", cluster.0), "created a new cluster");
    disk.begin(stored.into());
    loop {
        match disk.poll() {
            std::task::Poll::Ready(done) => break done?,
            std::task::Poll::Pending => std::thread::sleep(std::time::Duration::from_millis(1)),
        }
    }
    Ok(disk)
}
