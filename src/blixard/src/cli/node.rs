//! `blixard node`.

mod new_store;

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::spec::{Labels, Resources, validate_labels};
use blixard_node::stored::Identity;
use blixard_runtime::{Disk as _, DiskError};
use clap::{Args, ValueEnum};
use tokio::net::TcpSocket;

use self::new_store::{end_old_runs_first, leave_cluster};
use super::daemon_process::{LogFormat, raise_file_limit, shutdown_signal, start_logging};
use super::dashboard_port::DashboardOptions;
use super::data_dir;
use super::image_store_args::ImageStoreArgs;
use super::metrics_port::MetricsArgs;
use super::record_args::{self, RecorderArgs};
use crate::api::metrics::HostPaths;
use crate::daemon::{self, AnyDisk, Config, DataDir, End, HostClock, Parts, Storage};
use crate::discovery::{self, Candidate, Discovery, Source};
use crate::hypervisor::copies::{self, Copies};
use crate::hypervisor::pools::{self, Pools};
use crate::hypervisor::run_dir::StateDir;
use crate::hypervisor::{self, Backends, Manager, Options, disks};
use crate::mailbox::NodeHandle;
use crate::net::{Connect, Invite, KeyPair, LocalSocket, Peers, Tls, Transport};
use crate::private_network::PrivateNetwork;
use crate::watchdog::{NotedClock, Vitals, Watchdog};

/// The exit code if the options cannot work.
const EXIT_USAGE: u8 = 2;
/// The exit code if the cluster refuses this node, or the node refuses to join it.
const EXIT_REFUSED: u8 = 3;
/// The length of the queue of new connections.
const BACKLOG: u32 = 1_024;

const AFTER_HELP: &str = "\
If the data directory is empty, the node starts a new cluster. With --peer or --discover, it joins \
an existing cluster instead.

If the data directory has content, the node continues as the member that it was. It refuses to \
start if --peer names a member of another cluster.

Exit codes: 0 ended by SIGTERM or SIGINT, 1 failed, 2 invalid options, 3 refused by the cluster, \
too old for it, or --peer names another cluster.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, ValueEnum)]
enum SuperviseWith {
    /// The daemon
    #[default]
    Daemon,
    /// The host's systemd, with a transient unit for each VM
    Systemd,
    /// The systemd of the daemon's user
    SystemdUser,
}

/// Arguments of `blixard node`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(super) struct NodeArgs {
    /// ID of this node: a number that was never used before in its cluster [default: 1 for a new
    /// cluster, otherwise that of --join]
    #[arg(long, env = "BLIXARD_ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,
    /// Address to listen on, for clients and members
    #[arg(long, env = "BLIXARD_BIND", value_name = "ADDR:PORT", default_value = "127.0.0.1:7001")]
    bind: SocketAddr,
    /// Address at which other members reach this node [default: the address of --bind]
    #[arg(long, env = "BLIXARD_ADVERTISE", value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Invite from "blixard cluster invite", with which a new node joins the cluster
    #[arg(long, env = "BLIXARD_JOIN", value_name = "INVITE")]
    join: Option<Invite>,
    /// Member to join through; repeat the option, or separate with commas, to name several
    #[arg(
        long = "peer",
        env = "BLIXARD_PEER",
        value_name = "[ID:]HOST:PORT",
        value_delimiter = ',',
        value_parser = discovery::candidate
    )]
    peers: Vec<Candidate>,
    /// Where to find members: file:PATH, dns:NAME[:PORT] or tailscale[:TAG]; can be repeated
    #[arg(long, env = "BLIXARD_DISCOVER", value_name = "SOURCE", value_delimiter = ',')]
    discover: Vec<Source>,
    /// Socket of tailscaled, for --discover tailscale
    #[arg(
        long,
        env = "BLIXARD_TAILSCALE_SOCKET",
        value_name = "PATH",
        default_value = discovery::TAILSCALE_SOCKET
    )]
    tailscale_socket: PathBuf,
    /// Start a new cluster even with --peer or --discover; ignored if the data directory has
    /// content
    #[arg(long, env = "BLIXARD_BOOTSTRAP")]
    bootstrap: bool,
    /// Data directory [default: /var/lib/blixard/node-ID for root, otherwise
    /// ~/.local/state/blixard/node-ID]
    #[arg(long, env = "BLIXARD_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Where to store the node's state
    #[arg(long, env = "BLIXARD_STORAGE_MODE", value_enum, default_value_t, value_name = "ENGINE")]
    storage: Storage,
    /// Which program starts the supervisors of VMs
    #[arg(long, env = "BLIXARD_SUPERVISE_WITH", value_enum, default_value_t, value_name = "PROGRAM")]
    supervise_with: SuperviseWith,
    /// Offer the `process` hypervisor even if the daemon runs as root: everybody who may create VMs
    /// can then run any program on this host as root
    #[arg(long, env = "BLIXARD_ALLOW_PROCESS")]
    allow_process: bool,
    /// Folder with kernels and images that VMs may use; can be repeated [default: for root
    /// /var/lib/blixard/images, otherwise all files that the daemon can read]
    #[arg(long = "image-dir", env = "BLIXARD_IMAGE_DIR", value_name = "DIR", value_delimiter = ',')]
    image_dirs: Vec<PathBuf>,
    #[command(flatten)]
    image_store: ImageStoreArgs,
    /// Folder with a file for each pool of shared disks
    #[arg(long, env = "BLIXARD_POOL_DIR", value_name = "DIR", default_value = pools::FOLDER)]
    pool_dir: PathBuf,
    /// Hardware watchdog, such as /dev/watchdog; it resets the host if a VM would outlive its lease
    #[arg(long, env = "BLIXARD_WATCHDOG", value_name = "DEVICE")]
    watchdog: Option<PathBuf>,
    /// Virtual CPUs for VMs [default: 4 for each CPU of this host]
    #[arg(long, env = "BLIXARD_VCPUS", value_name = "N")]
    vcpus: Option<u32>,
    /// Memory for VMs in MiB [default: 80 % of this host's memory]
    #[arg(long, env = "BLIXARD_MEMORY", value_name = "MIB")]
    memory: Option<u64>,
    /// Label of this host, for the `requires` of VMs; repeat the option, or separate with commas
    #[arg(
        long = "label",
        env = "BLIXARD_LABEL",
        value_name = "KEY=VALUE",
        value_delimiter = ',',
        value_parser = parse_label
    )]
    labels: Vec<(String, String)>,
    /// Highest feature level to use; holds the whole cluster at this level, so that you can go back
    /// to an older version [default: the highest of this version]
    #[arg(long, env = "BLIXARD_FEATURE_LEVEL", value_name = "N", value_parser = feature_level)]
    feature_level: Option<Level>,
    #[command(flatten)]
    metrics: MetricsArgs,
    #[command(flatten)]
    dashboard: DashboardOptions,
    #[command(flatten)]
    record: RecorderArgs,
    /// Has no effect any more: every connection is encrypted
    #[arg(long, env = "BLIXARD_INSECURE", hide = true)]
    insecure: bool,
    /// Log level, or levels for single modules, such as `info,blixard::net=debug`
    #[arg(long, env = "BLIXARD_LOG", value_name = "FILTER", default_value = "info")]
    log: String,
    /// Format of the log, which goes to standard error
    #[arg(long, env = "BLIXARD_LOG_FORMAT", value_enum, default_value_t, value_name = "FORMAT")]
    log_format: LogFormat,
}

fn feature_level(text: &str) -> Result<Level, String> {
    let (first, newest) = (Level::FIRST, Level::NEWEST);
    let level = text.parse().ok().map(Level).filter(|level| (first..=newest).contains(level));
    level.ok_or_else(|| format!("this version supports levels {first} to {newest}"))
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not a label: write KEY=VALUE"))?;
    Ok((key.into(), value.into()))
}

/// Why the node did not start, or ended.
struct Failure {
    exit: u8,
    code: &'static str,
    reason: String,
}

impl Failure {
    fn usage(reason: impl Into<String>) -> Self {
        Self { exit: EXIT_USAGE, code: "BLX-NODE-008", reason: reason.into() }
    }

    fn failed(code: &'static str, error: impl std::fmt::Display) -> Self {
        Self { exit: 1, code, reason: error.to_string() }
    }

    /// For errors that should not happen.
    fn internal(error: impl std::fmt::Display) -> Self {
        Self::failed("BLX-NODE-010", error)
    }
}

/// Runs the daemon.
pub(super) fn run(args: NodeArgs) -> ExitCode {
    let format = args.log_format;
    let Err(Failure { exit, code, reason }) =
        start_logging(&args.log, format).map_err(Failure::usage).and_then(|()| start(args))
    else {
        return ExitCode::SUCCESS;
    };
    match format {
        LogFormat::Text => drop(writeln!(std::io::stderr(), "error[{code}]: {reason}")),
        LogFormat::Json => tracing::error!(code, "{reason}"),
    }
    ExitCode::from(exit)
}

fn start(args: NodeArgs) -> Result<(), Failure> {
    check_id(&args).map_err(Failure::usage)?;
    raise_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("cannot start the async runtime: {error}")))?;
    let ended = runtime.block_on(serve(args));
    // Do not wait for threads: they may hang on a disk forever.
    runtime.shutdown_background();
    match ended? {
        End::Retired | End::Abandoned => Ok(()),
        End::Refused { reason } => Err(Failure {
            exit: EXIT_REFUSED,
            code: "BLX-NODE-004",
            reason: format!("the cluster refuses this node: {reason}"),
        }),
    }
}

async fn serve(args: NodeArgs) -> Result<End, Failure> {
    let cannot_listen = |error| {
        let reason = format!("cannot listen on {}: {error}. Choose another --bind.", args.bind);
        Failure::failed("BLX-NODE-007", reason)
    };
    let socket = bind(args.bind).map_err(cannot_listen)?;
    let bound = socket.local_addr().map_err(cannot_listen)?;
    if args.insecure {
        tracing::warn!("--insecure has no effect any more: every connection is encrypted. Remove it.");
    }
    let data_dir = data_dir::choose(args.data_dir.as_deref(), given_id(&args)).map_err(Failure::usage)?;
    let data_dir = DataDir::open(&data_dir).map_err(|error| Failure::failed(error.code(), error))?;
    let mut hypervisors = hypervisor::Config::new(data_dir.path().join("vms"));
    hypervisors.allow_process |= args.allow_process;
    hypervisors.image_dirs.extend(args.image_dirs.iter().cloned());
    hypervisors.image_store = args.image_store.open(data_dir.path(), &hypervisors.state_dir);
    hypervisors.pool_dir.clone_from(&args.pool_dir);
    hypervisors.data_dir = data_dir.path().into();
    match crate::net::local_socket::open_own_folder() {
        Ok(folder) => hypervisors.secrets_dir = folder.join("secrets"),
        // They stay in the private data directory.
        Err(error) => tracing::warn!(%error, "the secrets of running VMs are written to the disk"),
    }
    let key = KeyPair::open(data_dir.path()).map_err(|error| Failure::failed("BLX-NODE-002", error))?;
    let tls = Tls::new(&key).map_err(Failure::internal)?;
    let connect = crate::net::connect(tls.clone());
    let (disk, own) = open_disk(args.storage, data_dir.path()).await?;
    let id = node_id(&args, own.map(|own| own.node)).map_err(Failure::usage)?;
    let mut config = config(id, &args, bound, &hypervisors)?;
    tracing::info!(
        id = id.0,
        %bound,
        data_dir = %data_dir.path().display(),
        version = env!("CARGO_PKG_VERSION"),
        "starting"
    );
    let shutdown = shutdown_signal().map_err(Failure::internal)?;
    let mut shutdown = std::pin::pin!(shutdown);
    let mut discovery = discovery(id, &args, bound, connect);
    let disk = tokio::select! {
        found = find_cluster(&args, (disk, own), &mut config, &mut discovery, data_dir.path()) => found?,
        () = &mut shutdown => return Ok(End::Retired),
    };
    let runs = StateDir::of(&hypervisors).map_err(|error| Failure::failed("BLX-NODE-009", error))?;
    let joins_anew = own.is_none() && config.invite.is_some() && args.storage == Storage::Redb;
    let disk = if joins_anew { end_old_runs_first(id, disk, &runs, data_dir.path())? } else { disk };
    let private_network = PrivateNetwork::new(id, bound.port(), tls, &hypervisors);
    let vitals = Arc::<Vitals>::default();
    let watchdog = start_watchdog(&args, &vitals)?;
    let units = match args.supervise_with {
        SuperviseWith::Daemon => None,
        SuperviseWith::Systemd => Some(Manager::System),
        SuperviseWith::SystemdUser => Some(Manager::User),
    };
    let certificate = args.dashboard.certificate(data_dir.path(), &config.node.host.address);
    // First, so that a client that reaches the port finds the socket too.
    let local = local_socket(bound);
    let daemon = local.as_ref().map(|socket| socket.path().to_owned());
    let options = Options { vitals: Arc::clone(&vitals), units, daemon };
    let listener = socket.listen(BACKLOG).map_err(cannot_listen)?;
    let transport = Transport::tcp(listener, local, Arc::new(key), Some(runs.clone()), certificate)
        .map_err(Failure::internal)?;
    let paths = HostPaths {
        data_dir: data_dir.path().into(),
        state_dir: hypervisors.state_dir.clone(),
        reserve: disk.reserve(),
    };
    let metrics = args.metrics.open(paths).await;
    let volumes = Copies::new(runs.clone(), id);
    let guests_dir = runs.root().to_owned();
    let labels = config.node.host.labels.clone();
    let recorder = args.record.open(data_dir.path());
    let parts = Parts {
        recorder: recorder.clone(),
        clock: NotedClock { clock: HostClock, vitals },
        images: Some(Arc::clone(&hypervisors.image_store)),
        open_disk: move || Ok(disk),
        open_hypervisor: move |sink| {
            let (data_dir, state_dir) = (hypervisors.data_dir.clone(), hypervisors.state_dir.clone());
            disks::monitor(data_dir, state_dir, Arc::clone(&sink))?;
            hypervisor::installs::monitor(&hypervisors, &labels, Arc::clone(&sink))?;
            let backends = Backends::open_with(hypervisors, sink, options)?;
            // That has removed the drafts of earlier processes.
            copies::start_upkeep(volumes)?;
            Ok(backends)
        },
        transport,
        runs: Some(runs),
    };
    let named_peers: Vec<_> = args.peers.iter().filter(|peer| peer.expected.is_some()).cloned().collect();
    let beside = move |node: NodeHandle, peers: Peers| async move {
        let serve_metrics = async {
            if let Some(port) = metrics {
                port.serve(node.clone(), peers.clone()).await;
            }
        };
        let discover = async {
            if !discovery.is_empty() || !named_peers.is_empty() {
                discovery::monitor(discovery, named_peers, node.clone(), peers.clone()).await;
            }
        };
        let guests = hypervisor::guests::upkeep::run(node.guests(), guests_dir, node.sink());
        tokio::join!(serve_metrics, discover, guests, private_network.serve(node.clone(), peers.clone()));
    };
    let ended = daemon::run_with(config, parts, beside, shutdown).await;
    record_args::close(recorder).await;
    let ended = ended.map_err(|error| match error.code() {
        code @ "BLX-NODE-011" => Failure { exit: EXIT_REFUSED, code, reason: error.to_string() },
        code => Failure::failed(code, error),
    })?;
    if let Some(Err(error)) = watchdog.map(Watchdog::disarm) {
        tracing::error!(%error, "cannot stop the watchdog: it will reset this host");
    }
    Ok(ended)
}

/// Opens the socket for clients on this machine. Without it, the daemon still runs its VMs.
fn local_socket(bound: SocketAddr) -> Option<LocalSocket> {
    let socket = LocalSocket::bind(bound);
    socket
        .inspect_err(|error| tracing::error!(%error, "commands on this machine cannot reach this node"))
        .ok()
}

/// Binds the address without listening. Members that start together first ask each other (see
/// [`check_peers`]), and a refused connection fails at once.
fn bind(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// If the node is a member, checks its `--peer`. If not, and if it knows no member to join through,
/// waits until discovery finds one. Returns the disk, which is a new one if the node changes its
/// cluster.
async fn find_cluster(
    args: &NodeArgs,
    (mut disk, own): (AnyDisk, Option<Identity>),
    config: &mut Config,
    discovery: &mut Discovery,
    data_dir: &Path,
) -> Result<AnyDisk, Failure> {
    let mut member = own.filter(|own| own.cluster != ClusterId(0));
    if let (Some(own), Some(invite)) = (member, &args.join)
        && !invite.is_for(own.cluster)
        && let left = disk.load().map_err(|error| Failure::failed(error.code(), error))?.agent.left
        && discovery::invites_elsewhere(invite, left, discovery).await
    {
        if own.node != invite.node {
            let (own, invited) = (own.node.0, invite.node.0);
            let reason = format!(
                "the data directory belongs to node {own}, and the invite is for node {invited}: get one with \"blixard \
                 cluster invite {own}\""
            );
            return Err(Failure::failed("BLX-NODE-001", reason));
        }
        tracing::warn!(
            cluster = format!("{:016x}", own.cluster.0),
            "leaving the cluster, to join that of --join"
        );
        disk = leave_cluster(own, disk, data_dir)?;
        member = None;
    }
    if let Some(Identity { cluster, .. }) = member {
        check_peers(discovery, cluster, &args.peers, data_dir).await?;
    } else if args.join.is_some() {
        config.invite.clone_from(&args.join);
    } else if !config.bootstrap {
        if config.node.peers.is_empty() {
            let found = discovery.wait().await;
            config.node.peers = found.into_iter().map(Member::from).collect();
        }
        config.invite = discovery::local_invite(config.node.id, &mut config.node.peers, discovery).await;
    }
    if let Some(invite) = args.join.as_ref().or(config.invite.as_ref()) {
        // Other peers cannot prove that they are members, and would see the invite.
        config.node.peers = vec![invite.inviter(&config.node.peers)];
    }
    config.node.cluster = config.invite.as_ref().map(|invite| invite.cluster);
    Ok(disk)
}

/// Starts the watchdog, if there is one. From then on, it resets this host unless it is fed.
fn start_watchdog(args: &NodeArgs, vitals: &Arc<Vitals>) -> Result<Option<Watchdog>, Failure> {
    let Some(device) = &args.watchdog else { return Ok(None) };
    let started = Watchdog::start(device, Arc::clone(vitals)).map_err(|error| {
        let device = device.display();
        Failure::usage(format!("cannot use the watchdog {device}: {error}. Correct or remove --watchdog."))
    })?;
    tracing::info!(device = %device.display(), "started the watchdog");
    Ok(Some(started))
}

/// Opens the disk. Returns the node's cluster, or none if the node has not joined one yet.
async fn open_disk(storage: Storage, data_dir: &Path) -> Result<(AnyDisk, Option<Identity>), Failure> {
    let data_dir = data_dir.to_owned();
    let opened = tokio::task::spawn_blocking(move || {
        let mut disk = AnyDisk::open(storage, &data_dir)?;
        let own = disk.load()?.identity;
        Ok((disk, own))
    });
    let opened = opened.await.map_err(Failure::internal)?;
    opened.map_err(|error: DiskError| Failure::failed(error.code(), error))
}

/// Refuses to start a member if `--peer` names another cluster. The member would stay in its own
/// cluster, although the user wants it to join the other one.
async fn check_peers(
    discovery: &Discovery,
    own: ClusterId,
    peers: &[Candidate],
    data_dir: &Path,
) -> Result<(), Failure> {
    let Some(peer) = discovery.foreign_peer(own, peers).await else { return Ok(()) };
    let (address, other, own) = (peer.address, peer.cluster.0, own.0);
    let reason = format!(
        "the data directory {} belongs to cluster {own:016x}, but the peer {address} belongs to cluster \
         {other:016x}. To start this member of {own:016x}, remove --peer. To join {other:016x}, use an empty \
         --data-dir and an --id that was never used there.",
        data_dir.display()
    );
    Err(Failure { exit: EXIT_REFUSED, code: "BLX-NODE-012", reason })
}

fn discovery(me: NodeId, args: &NodeArgs, bound: SocketAddr, connect: Connect) -> Discovery {
    let own = [Some(bound.to_string()), args.advertise.clone()];
    Discovery {
        me,
        own_addresses: own.into_iter().flatten().collect(),
        port: bound.port(),
        // The node itself connects to peers with an ID.
        fixed: args.peers.iter().filter(|peer| peer.expected.is_none()).cloned().collect(),
        sources: args.discover.clone(),
        tailscale_socket: args.tailscale_socket.clone(),
        connect,
        logged: discovery::Logged::default(),
    }
}

/// The ID that the options name.
fn given_id(args: &NodeArgs) -> Option<NodeId> {
    args.id.map(NodeId).or(args.join.as_ref().map(|invite| invite.node))
}

fn check_id(args: &NodeArgs) -> Result<(), String> {
    match (args.id, &args.join) {
        (Some(id), Some(invite)) if id != invite.node.0 => {
            Err(format!("the invite is for node {}: remove --id", invite.node.0))
        }
        _ => Ok(()),
    }
}

/// The ID of the node. `stored` is that of its data directory.
fn node_id(args: &NodeArgs, stored: Option<NodeId>) -> Result<NodeId, String> {
    match given_id(args).or(stored) {
        Some(id) => Ok(id),
        None if args.peers.is_empty() && args.discover.is_empty() => Ok(NodeId(1)),
        None => Err("add --id, with a number that was never used in the cluster, or join with --join".into()),
    }
}

fn config(
    id: NodeId,
    args: &NodeArgs,
    bound: SocketAddr,
    hypervisors: &hypervisor::Config,
) -> Result<Config, Failure> {
    let mut labels: Labels = args.labels.iter().cloned().collect();
    if let Some(label) = labels.keys().find(|key| key.starts_with("hypervisor.")) {
        return Err(Failure::usage(format!("remove the label {label}: the node sets it by itself")));
    }
    for probe in Backends::probe(hypervisors) {
        let name = probe.name;
        match probe.result {
            Ok(details) => {
                tracing::info!(name, details, "found a hypervisor");
                labels.insert(format!("hypervisor.{name}"), "true".into());
            }
            Err(reason) => {
                tracing::info!(name, reason, "hypervisor not available; see \"blixard doctor\"");
            }
        }
    }
    if let Some(label) = labels.keys().find(|key| key.starts_with(&pools::label(""))) {
        return Err(Failure::usage(format!("remove the label {label}: the node sets it by itself")));
    }
    for (name, valid) in Pools::new(&hypervisors.pool_dir).check() {
        match valid {
            Ok(()) => drop(labels.insert(pools::label(&name), "true".into())),
            Err(reason) => tracing::warn!(name, reason, "no VM on this host can use the pool"),
        }
    }
    let own = [Level::LABEL, Key::LABEL, HostSpec::LOW_ON_SPACE];
    if let Some(label) = own.into_iter().find(|label| labels.contains_key(*label)) {
        return Err(Failure::usage(format!("remove the label {label}: the node sets it by itself")));
    }
    validate_labels(&labels).map_err(Failure::usage)?;
    if bound.ip().is_unspecified() && args.advertise.is_none() {
        return Err(Failure::usage(format!("other members cannot reach {}: add --advertise", bound.ip())));
    }
    let advertised = args.advertise.clone().unwrap_or_else(|| bound.to_string());
    let host = HostSpec { address: advertised, capacity: capacity(args), labels };
    let others = || args.peers.iter().filter(|peer| peer.expected != Some(id));
    let is_alone = others().next().is_none() && args.discover.is_empty() && args.join.is_none();
    let peers = others().filter_map(|peer| Some(Member::at(peer.expected?, &peer.address))).collect();
    let feature_level = args.feature_level.unwrap_or_default();
    Ok(Config {
        bootstrap: args.bootstrap || is_alone,
        node: NodeConfig { feature_level, ..NodeConfig::new(id, host, peers) },
        settings: Settings::default(),
        invite: None,
        seed: super::random_u64().map_err(Failure::internal)?,
        disk_thread: true,
    })
}

/// Most VMs are idle most of the time.
const VCPUS_PER_CPU: u32 = 4;

fn capacity(args: &NodeArgs) -> Resources {
    let vcpus = || {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        u32::try_from(cpus).unwrap_or(1).saturating_mul(VCPUS_PER_CPU)
    };
    let memory_mib = args.memory.unwrap_or_else(|| total_memory_mib() / 5 * 4);
    Resources { vcpus: args.vcpus.unwrap_or_else(vcpus), memory_mib }
}

/// The memory of this host, or 0 if it is unknown.
fn total_memory_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.map_or(0, |kib| kib >> 10)
}

#[cfg(test)]
mod tests;
