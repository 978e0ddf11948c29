//! Ethernet frames between a guest and its host.

use std::net::{Ipv4Addr, SocketAddrV4};

use blixard_node::state::addresses::{NETWORK, PREFIX_LEN, SERVER};
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    ArpOperation, ArpPacket, ArpRepr, DHCP_CLIENT_PORT, DHCP_SERVER_PORT, ETHERNET_HEADER_LEN,
    EthernetAddress, EthernetFrame, EthernetProtocol, IPV4_HEADER_LEN, Icmpv4DstUnreachable, Icmpv4Message,
    Icmpv4Packet, IpProtocol, Ipv4Cidr, Ipv4Packet, Ipv4Repr, UDP_HEADER_LEN, UdpPacket, UdpRepr,
};

use super::{dhcp, dns};
use crate::hypervisor::private_nic::{GUEST_MAC, MTU, NAME_SERVER};

/// The hardware address of everything else. All hosts have the same one, so that the ARP cache of a guest
/// is right after a move.
pub const HOST_MAC: [u8; 6] = [0x52, 0x54, 1, 0, 0, 1];

pub(super) const FRAME_LEN_MAX: usize = ETHERNET_HEADER_LEN + MTU as usize;
pub(super) const DATAGRAM_LEN_MAX: usize = MTU as usize - IPV4_HEADER_LEN - UDP_HEADER_LEN;
pub(super) const SUBNET: Ipv4Cidr = Ipv4Cidr::new(NETWORK, PREFIX_LEN);

/// The meaning of a guest's frame.
pub(super) enum Frame<'a> {
    /// A request to the host, with the frame that answers it.
    Answered(Vec<u8>),
    Query(dns::Query),
    /// An IPv4 packet for another VM.
    Packet(&'a [u8]),
}

/// Reads a frame of the guest with the address `own`. None if it is invalid or forbidden.
pub(super) fn read(frame: &[u8], own: Ipv4Addr) -> Option<Frame<'_>> {
    let frame = EthernetFrame::new_checked(frame).ok().filter(|_| frame.len() <= FRAME_LEN_MAX)?;
    match frame.ethertype() {
        _ if frame.src_addr().0 != GUEST_MAC => None,
        EthernetProtocol::Arp => answer_arp(frame.payload(), own).map(Frame::Answered),
        EthernetProtocol::Ipv4 => read_packet(frame.payload(), own),
        _ => None,
    }
}

fn read_packet(bytes: &[u8], own: Ipv4Addr) -> Option<Frame<'_>> {
    let (from, to) = addresses(bytes)?;
    let packet = Ipv4Packet::new_unchecked(bytes);
    let is_udp = packet.next_header() == IpProtocol::Udp && packet.frag_offset() == 0;
    let has_port = is_udp && packet.payload().len() >= UDP_HEADER_LEN;
    let port = has_port.then(|| UdpPacket::new_unchecked(packet.payload()).dst_port());
    let datagram = || UdpPacket::new_checked(packet.payload()).ok();
    match (to, port) {
        (SERVER | Ipv4Addr::BROADCAST, Some(DHCP_SERVER_PORT)) => {
            dhcp::answer(datagram()?.payload(), own).map(Frame::Answered)
        }
        _ if from != own => None,
        // A guest must not pose as the DHCP server of another one.
        (_, Some(DHCP_CLIENT_PORT)) => None,
        (SERVER | NAME_SERVER, Some(dns::PORT)) => {
            let datagram = datagram()?;
            dns::Query::read(SocketAddrV4::new(own, datagram.src_port()), to, datagram.payload())
                .map(Frame::Query)
        }
        (SERVER | NAME_SERVER, _) => answer_with_icmp(&packet).map(Frame::Answered),
        _ => is_unicast(to).then(|| Frame::Packet(&bytes[..packet.total_len().into()])),
    }
}

/// Source and destination of a valid IPv4 packet.
pub(super) fn addresses(bytes: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let packet = Ipv4Packet::new_checked(bytes).ok()?;
    (packet.version() == 4 && bytes.len() <= usize::from(MTU)).then(|| (packet.src_addr(), packet.dst_addr()))
}

fn is_unicast(address: Ipv4Addr) -> bool {
    SUBNET.contains_addr(&address) && address != NETWORK && Some(address) != SUBNET.broadcast()
}

/// The host answers for all addresses but the guest's own, for which an answer would mean a conflict.
fn answer_arp(request: &[u8], own: Ipv4Addr) -> Option<Vec<u8>> {
    let request = ArpRepr::parse(&ArpPacket::new_checked(request).ok()?);
    let Ok(ArpRepr::EthernetIpv4 {
        operation: ArpOperation::Request,
        source_protocol_addr: asker,
        target_protocol_addr: wanted,
        ..
    }) = request
    else {
        return None;
    };
    let reply = ArpRepr::EthernetIpv4 {
        operation: ArpOperation::Reply,
        source_hardware_addr: EthernetAddress(HOST_MAC),
        source_protocol_addr: wanted,
        target_hardware_addr: EthernetAddress(GUEST_MAC),
        target_protocol_addr: asker,
    };
    let mut bytes = vec![0; reply.buffer_len()];
    reply.emit(&mut ArpPacket::new_unchecked(&mut bytes));
    (wanted != own && is_unicast(wanted)).then(|| ethernet(EthernetProtocol::Arp, &bytes))
}

/// Answers a ping, and says that all ports are closed.
fn answer_with_icmp(packet: &Ipv4Packet<&[u8]>) -> Option<Vec<u8>> {
    const QUOTED_LEN_MAX: usize = 128;
    let is_ping = Icmpv4Packet::new_checked(packet.payload()).ok()?.msg_type() == Icmpv4Message::EchoRequest;
    let (kind, code, mut bytes) = match packet.next_header() {
        _ if packet.more_frags() || packet.frag_offset() != 0 => return None,
        IpProtocol::Icmp if is_ping => (Icmpv4Message::EchoReply, 0, packet.payload().to_vec()),
        IpProtocol::Tcp | IpProtocol::Udp => {
            let bytes = [0; 8].iter().chain(packet.as_ref().iter().take(QUOTED_LEN_MAX)).copied().collect();
            (Icmpv4Message::DstUnreachable, Icmpv4DstUnreachable::PortUnreachable.into(), bytes)
        }
        _ => return None,
    };
    let mut answer = Icmpv4Packet::new_unchecked(&mut bytes);
    answer.set_msg_type(kind);
    answer.set_msg_code(code);
    answer.fill_checksum();
    Some(for_guest(&ipv4(packet.dst_addr(), packet.src_addr(), IpProtocol::Icmp, &bytes)))
}

/// The frame in which a guest gets an IPv4 packet.
#[must_use]
pub fn for_guest(packet: &[u8]) -> Vec<u8> {
    ethernet(EthernetProtocol::Ipv4, packet)
}

fn ethernet(kind: EthernetProtocol, content: &[u8]) -> Vec<u8> {
    [&GUEST_MAC[..], &HOST_MAC, &u16::from(kind).to_be_bytes(), content].concat()
}

/// An IPv4 packet with a UDP datagram.
#[must_use]
pub fn udp(from: SocketAddrV4, to: SocketAddrV4, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; UDP_HEADER_LEN + content.len()];
    UdpRepr { src_port: from.port(), dst_port: to.port() }.emit(
        &mut UdpPacket::new_unchecked(&mut bytes),
        &(*from.ip()).into(),
        &(*to.ip()).into(),
        content.len(),
        |room| room.copy_from_slice(content),
        &ChecksumCapabilities::default(),
    );
    ipv4(*from.ip(), *to.ip(), IpProtocol::Udp, &bytes)
}

fn ipv4(src_addr: Ipv4Addr, dst_addr: Ipv4Addr, next_header: IpProtocol, content: &[u8]) -> Vec<u8> {
    let mut bytes = [&[0; IPV4_HEADER_LEN], content].concat();
    let header = Ipv4Repr { src_addr, dst_addr, next_header, payload_len: content.len(), hop_limit: 64 };
    header.emit(&mut Ipv4Packet::new_unchecked(&mut bytes), &ChecksumCapabilities::default());
    bytes
}
