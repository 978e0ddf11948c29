//! The second interface of VMs with `network = "private"`. QEMU and the daemon exchange its frames as
//! datagrams, so neither has a connection to lose when the daemon restarts.
//!
//! ```text
//! STATE/net/vm12.e3.qemu   the socket of QEMU
//! STATE/net/vm12.e3.host   the socket of the daemon
//! STATE/net/vm12.e3.addr   the guest's address, for the next daemon
//! STATE/net/routes.json    the known routes, for the next daemon
//! ```

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use blixard_node::hypervisor::Run;
use blixard_node::state::addresses::SERVER;

/// The hardware address of every guest. No guest sees the frames of another one.
pub const GUEST_MAC: [u8; 6] = [0x52, 0x54, 1, 0, 0, 2];

/// The largest packet. Hosts send packets in a stream, so the MTU of their own network does not matter.
pub const MTU: u16 = 9_000;

/// The name server in the DHCP lease of the *first* interface.
///
/// A guest with a plain `resolv.conf` reaches it through the private network, where the daemon answers. If
/// a guest asks through the first interface, as systemd does, the host's name server answers. systemd also
/// adds a route for that, so the address must differ from [`SERVER`].
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::from_bits(SERVER.to_bits() + 1);

/// The C library uses no more name servers than this.
const NAME_SERVERS_MAX: usize = 3;

/// The files of one run's interface.
#[derive(Debug)]
pub struct Files {
    pub guest: PathBuf,
    pub daemon: PathBuf,
    pub address: PathBuf,
}

impl Files {
    #[must_use]
    pub fn of(state_dir: &Path, run: Run) -> Self {
        let file = |kind| folder(state_dir).join(format!("{}.{}.{kind}", run.vm, run.epoch));
        Self { guest: file("qemu"), daemon: file("host"), address: file("addr") }
    }
}

/// [`GUEST_MAC`] as text.
pub(super) fn mac_address() -> String {
    GUEST_MAC.map(|byte| format!("{byte:02x}")).join(":")
}

pub(crate) fn folder(state_dir: &Path) -> PathBuf {
    state_dir.join("net")
}

/// The folder is private, because access to a socket means sending as its VM.
pub(crate) fn create_folder(state_dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder(state_dir))
}

/// The name servers of this host.
#[must_use]
pub fn host_name_servers() -> Vec<IpAddr> {
    let text = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    let servers: Vec<_> = text.lines().filter_map(server).take(NAME_SERVERS_MAX).collect();
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

/// The options with which `passt` announces and serves [`NAME_SERVER`].
pub(super) fn passt_options() -> [String; 3] {
    let host = host_name_servers().into_iter().find(IpAddr::is_ipv4).unwrap_or(Ipv4Addr::LOCALHOST.into());
    [format!("--dns={NAME_SERVER}"), format!("--dns-forward={NAME_SERVER}"), format!("--dns-host={host}")]
}
