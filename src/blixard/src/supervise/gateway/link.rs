//! The guest's network interface, as a device for IP packets. The network behind the gateway answers
//! ARP and DHCP.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddrV4;

use smoltcp::phy::{Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::time::Instant;
use smoltcp::wire::{
    ETHERNET_HEADER_LEN, EthernetAddress, EthernetFrame, EthernetProtocol, IpProtocol, Ipv4Packet, UdpPacket,
};

use super::frames::Frames;
use super::tcp::Tcp;
use super::udp::Udp;
use crate::hypervisor::closed_ports;
use crate::hypervisor::guests::gateway::GUEST;

const OWN_MAC: EthernetAddress = EthernetAddress([0x52, 0x55, 10, 0, 2, 2]);

/// The longest TCP packet, in bytes. The guest names its own limit for each connection.
const MTU: usize = 16 << 10;

/// The two ends of a connection, as the guest sees them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flow {
    pub(super) client: SocketAddrV4,
    pub(super) guest_port: u16,
}

pub(super) struct Link {
    pub(super) frames: Frames,
    mac: EthernetAddress,
    /// The TCP packets of one read.
    packets: VecDeque<Vec<u8>>,
}

impl Link {
    pub(super) fn new(frames: Frames, mac: EthernetAddress) -> Self {
        Self { frames, mac, packets: VecDeque::new() }
    }

    /// Reads frames of the guest. Those that belong to no connection of the gateway go to `network`.
    pub(super) fn receive(&mut self, tcp: &Tcp, udp: &mut Udp, network: &mut Frames, closed: &BTreeSet<u16>) {
        let mut pass_on = |frame: &[u8]| {
            if closed_ports::avoids(closed, frame) {
                network.push(frame);
            }
        };
        self.frames.receive(|frame| {
            let Some((mac, flow, packet)) = parse(frame) else { return pass_on(frame) };
            self.mac = mac;
            match (packet.next_header(), UdpPacket::new_checked(packet.payload())) {
                (IpProtocol::Tcp, _) if tcp.owns(flow) => {
                    self.packets.push_back(packet.into_inner().to_vec());
                }
                (IpProtocol::Udp, Ok(datagram)) if udp.answer(flow, datagram.payload()) => {}
                _ => pass_on(frame),
            }
        });
    }
}

/// The sender of a frame, its flow if it is TCP or UDP, and its packet.
fn parse(frame: &[u8]) -> Option<(EthernetAddress, Flow, Ipv4Packet<&[u8]>)> {
    let frame = EthernetFrame::new_checked(frame).ok()?;
    let packet = Ipv4Packet::new_checked(frame.payload()).ok()?;
    let [a, b, c, d] = *packet.payload().first_chunk()?;
    let client = SocketAddrV4::new(packet.dst_addr(), u16::from_be_bytes([c, d]));
    let flow = Flow { client, guest_port: u16::from_be_bytes([a, b]) };
    let is_own = frame.ethertype() == EthernetProtocol::Ipv4 && packet.src_addr() == GUEST;
    (is_own && packet.frag_offset() == 0).then_some((frame.src_addr(), flow, packet))
}

pub(super) struct Packet(Vec<u8>);

impl RxToken for Packet {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl TxToken for &mut Link {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, len: usize, write: F) -> R {
        let mut frame = EthernetFrame::new_unchecked(vec![0; ETHERNET_HEADER_LEN + len]);
        frame.set_dst_addr(self.mac);
        frame.set_src_addr(OWN_MAC);
        frame.set_ethertype(EthernetProtocol::Ipv4);
        let result = write(frame.payload_mut());
        self.frames.push(frame.as_ref());
        result
    }
}

impl Device for Link {
    type RxToken<'a> = Packet;
    type TxToken<'a> = &'a mut Self;

    fn receive(&mut self, _: Instant) -> Option<(Packet, &mut Self)> {
        Some((Packet(self.packets.pop_front()?), self))
    }

    fn transmit(&mut self, _: Instant) -> Option<&mut Self> {
        self.frames.has_room().then_some(self)
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = MTU;
        capabilities
    }
}
