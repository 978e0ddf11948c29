//! Forwarded UDP ports.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::time::Instant;

use smoltcp::phy::{ChecksumCapabilities, TxToken as _};
use smoltcp::wire::{IPV4_HEADER_LEN, IpProtocol, Ipv4Packet, Ipv4Repr, UDP_HEADER_LEN, UdpPacket, UdpRepr};

use super::link::{Flow, Link};
use super::{BATCH_MAX, Ready, seen_as};
use crate::hypervisor::guests::gateway::{Forward, GUEST, GatewayPlan};

/// Limit of clients that can get answers. A new one replaces the one that was silent for longest.
const CLIENTS_MAX: usize = 4_096;

const DATAGRAM_LEN_MAX: usize = u16::MAX as usize - IPV4_HEADER_LEN - UDP_HEADER_LEN;

struct Client {
    port: Forward,
    address: SocketAddr,
    used_at: Instant,
}

#[derive(Default)]
pub(super) struct Udp {
    pub(super) sockets: BTreeMap<Forward, UdpSocket>,
    clients: BTreeMap<Flow, Client>,
}

impl Udp {
    /// Sends the datagrams of clients to the guest.
    pub(super) fn receive(&mut self, ready: &Ready, plan: &GatewayPlan, guest: &mut Link) {
        for (port, socket) in self.sockets.iter().filter(|(_, socket)| ready.has(socket)) {
            let mut data = vec![0; DATAGRAM_LEN_MAX];
            for _ in 0..BATCH_MAX {
                let Ok((len, address)) = socket.recv_from(&mut data) else { break };
                let flow = Flow { client: seen_as(address, plan), guest_port: port.guest };
                let client = Client { port: *port, address, used_at: Instant::now() };
                let flow = remember(&mut self.clients, flow, client);
                if guest.frames.has_room() {
                    send(guest, flow, &data[..len]);
                }
            }
        }
    }

    /// Sends a datagram of the guest to a client. Returns `false` if the flow has none.
    pub(super) fn answer(&mut self, flow: Flow, data: &[u8]) -> bool {
        let Some(client) = self.clients.get_mut(&flow) else { return false };
        let Some(socket) = self.sockets.get(&client.port) else { return false };
        client.used_at = Instant::now();
        let _ = socket.send_to(data, client.address);
        true
    }
}

/// The flow of a client: `flow`, or the next one that no other client has.
fn remember(clients: &mut BTreeMap<Flow, Client>, mut flow: Flow, new: Client) -> Flow {
    while clients.get(&flow).is_some_and(|other| (other.port, other.address) != (new.port, new.address)) {
        flow.client.set_port(flow.client.port().wrapping_add(1).max(1));
    }
    clients.insert(flow, new);
    if clients.len() > CLIENTS_MAX
        && let Some((&oldest, _)) = clients.iter().min_by_key(|(_, client)| client.used_at)
    {
        clients.remove(&oldest);
    }
    flow
}

fn send(guest: &mut Link, flow: Flow, data: &[u8]) {
    let (src_addr, payload_len) = (*flow.client.ip(), UDP_HEADER_LEN + data.len());
    let ip = Ipv4Repr { src_addr, dst_addr: GUEST, next_header: IpProtocol::Udp, payload_len, hop_limit: 64 };
    let udp = UdpRepr { src_port: flow.client.port(), dst_port: flow.guest_port };
    guest.consume(IPV4_HEADER_LEN + payload_len, |bytes| {
        let (mut packet, checksums) = (Ipv4Packet::new_unchecked(bytes), ChecksumCapabilities::default());
        ip.emit(&mut packet, &checksums);
        let mut datagram = UdpPacket::new_unchecked(packet.payload_mut());
        let fill = |payload: &mut [u8]| payload.copy_from_slice(data);
        udp.emit(&mut datagram, &src_addr.into(), &GUEST.into(), data.len(), fill, &checksums);
    });
}
