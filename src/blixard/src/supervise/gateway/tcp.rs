//! The TCP stack that opens connections to the guest. It never accepts one.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::socket::tcp::{Socket, SocketBuffer};
use smoltcp::wire::HardwareAddress;

use super::connection::Connection;
use super::link::{Flow, Link};
use super::{Interest, Ready};
use crate::hypervisor::guests::gateway::{GUEST, HOST};

/// Limit of connections through forwarded ports. Further ones wait.
const CLIENTS_MAX: usize = 4_096;

/// Further connections for the daemon, so that clients cannot make a health check fail.
const RESERVED: usize = 1_024;

/// The memory for each direction of a connection, in bytes.
const BUFFER_LEN: usize = 64 << 10;

/// The lowest port from which a connection comes.
const PORT_MIN: u16 = 1_024;

/// How often the time limits of connections are checked.
const TICK: Duration = Duration::from_secs(1);

pub(super) struct Tcp {
    interface: Interface,
    sockets: SocketSet<'static>,
    connections: BTreeMap<Flow, (SocketHandle, Connection)>,
    last_port: u16,
    began: Instant,
}

impl Tcp {
    pub(super) fn new(guest: &mut Link) -> Self {
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = RandomState::new().hash_one(0);
        // After a live move, the guest still knows the connections of another gateway.
        let last_port = RandomState::new().hash_one(1) as u16;
        let mut interface = Interface::new(config, guest, smoltcp::time::Instant::ZERO);
        interface.set_any_ip(true);
        let sockets = SocketSet::new(Vec::new());
        Self { interface, sockets, connections: BTreeMap::new(), last_port, began: Instant::now() }
    }

    pub(super) fn has_room_for_client(&self) -> bool {
        self.connections.len() < CLIENTS_MAX
    }

    pub(super) fn has_room_for_daemon(&self) -> bool {
        self.connections.len() < CLIENTS_MAX + RESERVED
    }

    /// Whether packets of this flow are for this stack. It resets connections that the daemon has left.
    pub(super) fn owns(&self, flow: Flow) -> bool {
        self.connections.contains_key(&flow) || (*flow.client.ip() == HOST && flow.client.port() >= PORT_MIN)
    }

    pub(super) fn interests(&self) -> impl Iterator<Item = Interest<'_>> {
        self.connections.values().map(|(handle, connection)| connection.interest(self.sockets.get(*handle)))
    }

    /// The time until the next turn is due.
    pub(super) fn timeout(&mut self, guest: &Link) -> Option<Duration> {
        let delay = self.interface.poll_delay(self.now(), &self.sockets).filter(|_| guest.frames.has_room());
        let tick = self.connections.values().any(|(_, connection)| connection.has_deadline()).then_some(TICK);
        delay.map(Duration::from).into_iter().chain(tick).min()
    }

    fn now(&self) -> smoltcp::time::Instant {
        smoltcp::time::Instant::ZERO + self.began.elapsed().into()
    }

    /// Connects a socket of the host to a port of the guest.
    pub(super) fn connect(&mut self, host: OwnedFd, from: Ipv4Addr, guest_port: u16) {
        let flow = loop {
            self.last_port = self.last_port.wrapping_add(1).max(PORT_MIN);
            let flow = Flow { client: SocketAddrV4::new(from, self.last_port), guest_port };
            if !self.connections.contains_key(&flow) {
                break flow;
            }
        };
        let buffer = || SocketBuffer::new(vec![0; BUFFER_LEN]);
        let mut socket = Socket::new(buffer(), buffer());
        socket.set_nagle_enabled(false);
        socket.set_ack_delay(None);
        if socket.connect(self.interface.context(), (GUEST, guest_port), (from, self.last_port)).is_ok() {
            self.connections.insert(flow, (self.sockets.add(socket), Connection::new(host, from == HOST)));
        }
    }

    pub(super) fn turn(&mut self, ready: &Ready, guest: &mut Link) {
        let now = self.now();
        self.interface.poll(now, guest, &mut self.sockets);
        let has_ended = |_: &Flow, (handle, connection): &mut (SocketHandle, Connection)| {
            connection.turn(self.sockets.get_mut(*handle), ready).is_break()
        };
        let ended: Vec<_> = self.connections.extract_if(.., has_ended).collect();
        // Also sends the last packets of those.
        self.interface.poll(now, guest, &mut self.sockets);
        for (_, (handle, _)) in ended {
            self.sockets.remove(handle);
        }
    }
}
