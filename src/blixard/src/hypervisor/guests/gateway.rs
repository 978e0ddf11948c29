//! The plan, the start and the requests of a VM's gateway, which is in `supervise/gateway/`.
//!
//! A gateway outlives an upgrade of the daemon, so no request may change its meaning.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use blixard_node::spec::{Port, Protocol};
use serde::{Deserialize, Serialize};

use crate::hypervisor::passt;
use crate::supervise::{GATEWAY, SUBCOMMAND};

pub const GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 15);

/// The address from which clients on the host seem to come.
pub const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// The address from which the daemon comes, and nobody else.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);

/// File descriptor through which QEMU's own user network reaches the gateway.
pub const USER_NETWORK_FD: i32 = passt::VM_FD + 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayPlan {
    /// The socket for [`Request`]s.
    pub socket: PathBuf,
    /// MAC address of the guest.
    pub mac: String,
    /// The host's address of forwarded ports.
    pub listen: IpAddr,
    /// The ports at the start.
    pub ports: Vec<Forward>,
    /// Whether the guest gets a default route.
    pub has_route: bool,
    /// TCP ports that the guest cannot connect to, at any address.
    pub closed_ports: BTreeSet<u16>,
}

/// [`Port`] as it is written to files and messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Forward {
    pub host: u16,
    pub guest: u16,
    pub is_udp: bool,
}

impl From<&Port> for Forward {
    fn from(port: &Port) -> Self {
        Self { host: port.host, guest: port.guest, is_udp: port.protocol == Protocol::Udp }
    }
}

/// The only request of a connection, in JSON. The answer is an empty line, or one with an error.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Connect to this TCP port. The answer comes when the guest has accepted, and its data follows.
    Connect(u16),
    /// Forward these ports, and no others.
    Forward(Vec<Forward>),
}

/// Starts the gateway of the run in `dir`, in front of `passt` or else of QEMU's own user network.
/// Returns the files that QEMU inherits, once all ports are open.
pub(crate) fn start(dir: &Path, passt: Option<OwnedFd>) -> Result<Vec<OwnedFd>, String> {
    let failed = |error| format!("cannot start the gateway for its ports: {error}");
    let (vm, guest) = UnixStream::pair().map_err(failed)?;
    let (network, user_network) = match passt {
        Some(passt) => (passt, None),
        None => UnixStream::pair().map(|(ours, qemus)| (ours.into(), Some(qemus))).map_err(failed)?,
    };
    // It ends when QEMU closes the connection.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("blixard").args([SUBCOMMAND, "--dir"]).arg(dir).arg(GATEWAY);
    command.stdin(OwnedFd::from(guest)).stdout(network).spawn().map_err(failed)?;
    drop(command);
    // Frames for QEMU may follow the line.
    let mut line = String::new();
    BufReader::with_capacity(1, &vm).read_line(&mut line).map_err(failed)?;
    match line.strip_suffix('\n') {
        Some("") => {}
        reason => return Err(reason.unwrap_or("the gateway for its ports has ended").into()),
    }
    let files = [(Some(vm), passt::VM_FD), (user_network, USER_NETWORK_FD)];
    files.into_iter().filter_map(|(file, fd)| Some(passt::pass_on(file?.into(), fd))).collect()
}
