//! The gateway: a process beside a QEMU VM that opens all connections from the host to the guest.
//!
//! ```text
//! guest ◀── frames ──▶ gateway ◀── all other frames ──▶ passt, or QEMU's user network
//!                       ▲   ▲
//!         forwarded ports   the daemon, through a Unix socket
//! ```
//!
//! It belongs to the run, so it works while no daemon runs. Standard input is the connection to the
//! guest, standard output that to the network, and standard error the VM's output.

mod connection;
mod frames;
mod link;
mod tcp;
mod udp;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::SocketType;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::unix_socket;
use crate::hypervisor::guests::gateway::{Forward, GUEST, GatewayPlan, HOST, ROUTER, Request};
use crate::hypervisor::run_dir::RunDir;
use frames::Frames;
use link::Link;
use tcp::Tcp;
use udp::Udp;

/// Limit of connections that wait to be accepted.
const BACKLOG: i32 = 1_024;

/// Limit of connections or datagrams that one port gets in one turn.
const BATCH_MAX: usize = 64;

/// The longest request, in bytes. The daemon writes it in one piece.
const REQUEST_LEN_MAX: usize = 32 << 10;

/// A file, and what to wait for.
type Interest<'a> = (BorrowedFd<'a>, PollFlags);

/// The files for which the wait is over.
struct Ready(BTreeSet<RawFd>);

impl Ready {
    fn has(&self, file: impl AsFd) -> bool {
        self.0.contains(&file.as_fd().as_raw_fd())
    }
}

struct Gateway {
    plan: GatewayPlan,
    guest: Link,
    network: Frames,
    control: UnixListener,
    /// Connections of the daemon whose request has not arrived yet.
    callers: Vec<UnixStream>,
    listeners: BTreeMap<Forward, TcpListener>,
    tcp: Tcp,
    udp: Udp,
    /// The last failure to change the ports.
    complaint: Option<String>,
}

/// Serves the run in `dir` until its VM has ended. The first line to the guest's connection is for the
/// parent: it is empty, or says why the gateway does not start.
pub(super) fn run(dir: &Path) -> io::Result<()> {
    let _ = rustix::thread::set_name(c"blixard-ports");
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let gateway = Gateway::open(dir);
    let reason = gateway.as_ref().err().map(ToString::to_string).unwrap_or_default();
    rustix::io::write(io::stdin(), format!("{reason}\n").as_bytes())?;
    let mut gateway = gateway?;
    while gateway.guest.frames.is_open() {
        let ready = gateway.wait()?;
        // A packet that the TCP stack cannot handle must not cost the VM its network.
        if catch_unwind(AssertUnwindSafe(|| gateway.turn(&ready))).is_err() {
            gateway.tcp = Tcp::new(&mut gateway.guest);
        }
    }
    Ok(())
}

impl Gateway {
    fn open(dir: &Path) -> io::Result<Self> {
        let plan = RunDir::new(dir).record()?.plan.gateway;
        let plan = plan.ok_or_else(|| io::Error::other("the run has no gateway"))?;
        let _ = std::fs::remove_file(&plan.socket);
        let control = unix_socket::listen(&plan.socket, SocketType::STREAM)?;
        rustix::net::listen(&control, BACKLOG)?;
        let mac = plan.mac.parse().map_err(|()| io::Error::other(format!("invalid mac {:?}", plan.mac)))?;
        let mut guest = Link::new(Frames::new(io::stdin())?, mac);
        let mut gateway = Self {
            tcp: Tcp::new(&mut guest),
            udp: Udp::default(),
            plan: plan.clone(),
            guest,
            network: Frames::new(io::stdout())?,
            control: control.into(),
            callers: Vec::new(),
            listeners: BTreeMap::new(),
            complaint: None,
        };
        gateway.forward(&plan.ports).map_err(io::Error::other)?;
        Ok(gateway)
    }

    fn wait(&mut self) -> io::Result<Ready> {
        let timeout = self.tcp.timeout(&self.guest).and_then(|time| time.try_into().ok());
        let mut readable = vec![self.control.as_fd()];
        readable.extend(self.callers.iter().map(AsFd::as_fd));
        readable.extend(self.udp.sockets.values().map(AsFd::as_fd));
        readable.extend(self.listeners.values().filter(|_| self.tcp.has_room_for_client()).map(AsFd::as_fd));
        let (guest, network) = (&self.guest.frames, &self.network);
        let mut files: Vec<_> = (readable.into_iter().map(|file| (file, PollFlags::IN)))
            .chain([guest.interest(network.has_room()), network.interest(guest.has_room())])
            .chain(self.tcp.interests())
            .filter(|(_, flags)| !flags.is_empty())
            .map(|(file, flags)| PollFd::from_borrowed_fd(file, flags))
            .collect();
        rustix::io::retry_on_intr(|| poll(&mut files, timeout.as_ref()))?;
        let ready = files.iter().filter(|file| !file.revents().is_empty());
        Ok(Ready(ready.map(|file| file.as_fd().as_raw_fd()).collect()))
    }

    fn turn(&mut self, ready: &Ready) {
        let Self { guest, network, tcp, udp, plan, .. } = self;
        if ready.has(&*network) && guest.frames.has_room() {
            network.receive(|frame| guest.frames.push(frame));
        }
        if ready.has(&guest.frames) && network.has_room() {
            guest.receive(tcp, udp, network, &plan.closed_ports);
        }
        udp.receive(ready, plan, guest);
        for (port, listener) in self.listeners.iter().filter(|(_, listener)| ready.has(listener)) {
            for (stream, client) in std::iter::from_fn(|| listener.accept().ok()).take(BATCH_MAX) {
                let _ = stream.set_nodelay(true);
                let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
                tcp.connect(stream.into(), *seen_as(client, plan).ip(), port.guest);
            }
        }
        self.serve_daemon(ready);
        self.tcp.turn(ready, &mut self.guest);
        self.guest.frames.flush();
        self.network.flush();
    }

    fn serve_daemon(&mut self, ready: &Ready) {
        let asking: Vec<_> = self.callers.extract_if(.., |caller| ready.has(&*caller)).collect();
        for mut caller in asking {
            let mut request = vec![0; REQUEST_LEN_MAX];
            let len = caller.read(&mut request).unwrap_or(0);
            let refusal = match serde_json::from_slice(&request[..len]) {
                Ok(Request::Connect(port)) if self.tcp.has_room_for_daemon() => {
                    self.tcp.connect(caller.into(), HOST, port);
                    continue;
                }
                Ok(Request::Connect(_)) => "too many connections to the guest are open".into(),
                Ok(Request::Forward(ports)) => self.change_ports(&ports).unwrap_or_default(),
                Err(_) => "an older version has started the VM: restart it".into(),
            };
            let _ = caller.write_all(format!("{refusal}\n").as_bytes());
        }
        if ready.has(&self.control) {
            let new = self.control.incoming().map_while(Result::ok).take(BATCH_MAX);
            self.callers.extend(new.filter(|caller| caller.set_nonblocking(true).is_ok()));
        }
    }

    /// Returns the reason of a failure. A new one also goes into the VM's output.
    fn change_ports(&mut self, ports: &[Forward]) -> Option<String> {
        let complaint = self.forward(ports).err();
        if let Some(reason) = complaint.as_ref().filter(|_| complaint != self.complaint) {
            let _ = writeln!(io::stderr(), "blixard: {reason}");
        }
        self.complaint.clone_from(&complaint);
        complaint
    }

    /// Listens on these ports, as far as possible, and on no others. Open connections stay.
    fn forward(&mut self, ports: &[Forward]) -> Result<(), String> {
        self.listeners.retain(|port, _| ports.contains(port));
        self.udp.sockets.retain(|port, _| ports.contains(port));
        let mut result = Ok(());
        for port in ports {
            let address = SocketAddr::new(self.plan.listen, port.host);
            if let Err(error) = self.listen(*port, address) {
                result = Err(format!("cannot forward {address}: {error}. Choose another port."));
            }
        }
        result
    }

    fn listen(&mut self, port: Forward, address: SocketAddr) -> io::Result<()> {
        if port.is_udp && !self.udp.sockets.contains_key(&port) {
            let socket = UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            self.udp.sockets.insert(port, socket);
        } else if !port.is_udp && !self.listeners.contains_key(&port) {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            rustix::net::listen(&listener, BACKLOG)?;
            self.listeners.insert(port, listener);
        }
        Ok(())
    }
}

/// The address of a client as the guest sees it: the real one, if the guest can answer to that.
fn seen_as(client: SocketAddr, plan: &GatewayPlan) -> SocketAddrV4 {
    let ip = match client.ip().to_canonical() {
        std::net::IpAddr::V4(ip) if plan.has_route && !ip.is_loopback() => Some(ip),
        _ => None,
    };
    let ip = ip.filter(|ip| ip.octets()[..3] != GUEST.octets()[..3]);
    SocketAddrV4::new(ip.unwrap_or(ROUTER), client.port())
}
