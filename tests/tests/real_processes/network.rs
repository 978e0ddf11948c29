//! A network for one cluster. Each member has a network namespace, and a bridge in another
//! namespace connects them. The thread of the test is in the namespace of the bridge. The network
//! of this machine does not change.
//!
//! If the kernel supports time namespaces, the boot-time clocks of the members are days apart,
//! because no host may depend on the clock of another.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use blixard::hypervisor::tool;

use super::cluster::draw;

/// The network. Removed when dropped.
#[derive(Debug)]
pub(crate) struct Network {
    name: String,
    /// The first three bytes of all addresses. They differ between networks, because the local
    /// sockets of all daemons lie in one folder.
    subnet: String,
    members: u64,
    /// Whether each member has its own clock.
    clocks: bool,
}

/// Difference between the boot-time clocks of two members.
const CLOCKS_APART_SECS: u64 = 1_000_000;

/// A hardware address that no interface has. Packets to it are lost.
const NO_INTERFACE: &str = "02:00:00:00:00:ff";

impl Network {
    /// Creates a network for `members`. Prints why and returns `None` if that is not permitted.
    pub(crate) fn new(members: u64) -> Option<Self> {
        let clocks = Command::new("unshare").args(["--time", "--boottime", "1", "true"]).output();
        let clocks = clocks.is_ok_and(|done| done.status.success());
        let number = draw() & 0xff_ffff;
        let subnet = format!("10.{}.{}", 64 + (number >> 8) % 64, number & 0xff);
        let network = Self { name: format!("blx{number:x}"), subnet, members, clocks };
        match network.make() {
            Ok(()) => Some(network),
            Err(why) => {
                eprintln!("skipped: network namespaces need root and iproute2: {why}");
                None
            }
        }
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.name)
    }

    fn host(&self, id: u64) -> String {
        format!("{}-{id}", self.name)
    }

    fn make(&self) -> Result<(), String> {
        let hub = self.hub();
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "set", "lo", "up"])?;
        ip(&["-n", &hub, "link", "add", "hub", "type", "bridge"])?;
        ip(&["-n", &hub, "address", "add", &format!("{}.254/24", self.subnet), "dev", "hub"])?;
        ip(&["-n", &hub, "link", "set", "hub", "up"])?;
        for id in 1..=self.members {
            let (host, port) = (self.host(id), format!("port{id}"));
            ip(&["netns", "add", &host])?;
            ip(&["-n", &hub, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &host])?;
            ip(&["-n", &hub, "link", "set", &port, "master", "hub", "up"])?;
            ip(&["-n", &host, "address", "add", &format!("{}.{id}/24", self.subnet), "dev", "eth0"])?;
            ip(&["-n", &host, "link", "set", "lo", "up"])?;
            ip(&["-n", &host, "link", "set", "eth0", "up"])?;
        }
        Ok(())
    }

    /// Moves the calling thread to a namespace, with all threads and processes that
    /// it starts from now on.
    fn enter(namespace: &str) {
        use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
        let file = std::fs::File::open(format!("/run/netns/{namespace}")).unwrap();
        let kind = Some(LinkNameSpaceType::Network);
        move_into_link_name_space(std::os::fd::AsFd::as_fd(&file), kind).unwrap();
    }

    /// Gives the host of a member another address, and opens sockets there.
    pub(crate) fn with_address<T: Send>(
        &self,
        id: u64,
        address: IpAddr,
        open: impl FnOnce() -> T + Send,
    ) -> T {
        ip(&["-n", &self.host(id), "address", "replace", &address.to_string(), "dev", "lo"]).unwrap();
        let inside = || {
            Self::enter(&self.host(id));
            open()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    pub(crate) fn address(&self, id: u64) -> String {
        format!("{}.{id}:7001", self.subnet)
    }

    /// A command that runs `program` on the host of a member.
    pub(crate) fn command(&self, id: u64, program: &Path) -> Command {
        let mut command = Command::new(tool::find("ip").unwrap());
        command.args(["netns", "exec", &self.host(id)]);
        if self.clocks {
            let ahead = (id * CLOCKS_APART_SECS).to_string();
            command.arg(tool::find("unshare").unwrap()).args(["--time", "--boottime", &ahead]);
        }
        command.arg(program);
        command
    }

    /// Disconnects a member from the bridge, or connects it again.
    pub(crate) fn connect(&self, id: u64, connected: bool) {
        let state = if connected { "up" } else { "down" };
        ip(&["-n", &self.hub(), "link", "set", &format!("port{id}"), state]).unwrap();
    }

    /// Disconnects members for at least this long. Returns how long it took in all.
    ///
    /// A single process does both steps. On a busy machine, the start of another one would prolong the outage.
    pub(crate) async fn interrupt(&self, ids: &[u64], outage: Duration) -> Duration {
        let mut ip = Command::new("ip");
        ip.args(["-n", &self.hub(), "-oneline", "-batch", "-"]);
        let mut ip = ip.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut answers = BufReader::new(ip.stdout.take().unwrap()).lines();
        let mut set = |state: &str| {
            let mut commands = ip.stdin.as_ref().unwrap();
            ids.iter().for_each(|id| writeln!(commands, "link set port{id} {state}").unwrap());
            // Its answer shows that the commands before it are done.
            writeln!(commands, "link show lo").unwrap();
            answers.next().unwrap().unwrap();
            Instant::now()
        };
        let began = set("up");
        set("down");
        tokio::time::sleep(outage).await;
        let ended = set("up");
        assert!(ip.wait().unwrap().success());
        ended - began
    }

    /// Drops everything that is sent to `id`. The senders get no error.
    pub(crate) fn drop_inbound(&self, id: u64) {
        for other in (1..=self.members).filter(|other| *other != id) {
            self.neighbour(&self.host(other), "eth0", id, true);
        }
        self.neighbour(&self.hub(), "hub", id, true);
    }

    /// Drops everything that `id` sends.
    pub(crate) fn drop_outbound(&self, id: u64) {
        for other in (1..=self.members).filter(|other| *other != id).chain([254]) {
            self.neighbour(&self.host(id), "eth0", other, true);
        }
    }

    /// Ends [`Self::drop_inbound`] and [`Self::drop_outbound`].
    pub(crate) fn heal(&self, id: u64) {
        for other in (1..=self.members).filter(|other| *other != id) {
            self.neighbour(&self.host(other), "eth0", id, false);
            self.neighbour(&self.host(id), "eth0", other, false);
        }
        self.neighbour(&self.host(id), "eth0", 254, false);
        self.neighbour(&self.hub(), "hub", id, false);
    }

    /// Sets or removes a wrong hardware address for `other` on one host.
    fn neighbour(&self, namespace: &str, device: &str, other: u64, lost: bool) {
        let other = format!("{}.{other}", self.subnet);
        let done = if lost {
            let fixed = ["lladdr", NO_INTERFACE, "nud", "permanent"];
            let what = ["-n", namespace, "neighbour", "replace", &other, "dev", device];
            ip(&[&what[..], &fixed[..]].concat())
        } else {
            // Fails if the address was not set.
            let _ = ip(&["-n", namespace, "neighbour", "delete", &other, "dev", device]);
            Ok(())
        };
        done.unwrap();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for id in 1..=self.members {
            let _ = ip(&["netns", "delete", &self.host(id)]);
        }
        let _ = ip(&["netns", "delete", &self.hub()]);
    }
}

/// Runs a test in a network, on a new thread, because a thread cannot leave a namespace.
pub(crate) fn in_network<F: Future<Output = ()>>(
    network: Network,
    test: impl FnOnce(Network) -> F + Send + 'static,
) {
    let thread = std::thread::spawn(move || {
        Network::enter(&network.hub());
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(test(network));
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn ip(args: &[&str]) -> Result<(), String> {
    let done = Command::new("ip").args(args).output().map_err(|error| format!("ip: {error}"))?;
    let said = String::from_utf8_lossy(&done.stderr).trim().to_owned();
    if done.status.success() { Ok(()) } else { Err(format!("ip {}: {said}", args.join(" "))) }
}
