//! TCP ports that a guest in the private network cannot reach through its first interface: those of the
//! cluster's members.
//!
//! They are closed at all addresses, because a member may listen on more addresses than it advertises.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use smoltcp::wire::{EthernetFrame, EthernetProtocol, IpProtocol, Ipv4Packet, TcpPacket};

/// Lower ports stay open. Otherwise, a member on port 443 would end HTTPS for all guests.
const PORT_MIN: u16 = 1_024;

type Source = Box<dyn Fn() -> Vec<u16> + Send + Sync>;

/// The ports of all members. Clones share their source.
#[derive(Clone, Default)]
pub struct MemberPorts(Arc<OnceLock<Source>>);

impl fmt::Debug for MemberPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberPorts").finish_non_exhaustive()
    }
}

impl MemberPorts {
    /// Sets the source, unless there is one.
    pub fn follow(&self, source: impl Fn() -> Vec<u16> + Send + Sync + 'static) {
        let _ = self.0.set(Box::new(source));
    }

    /// The ports to close for a VM that starts now.
    pub(super) fn to_close(&self) -> BTreeSet<u16> {
        self.0.get().into_iter().flat_map(|source| source()).filter(|port| *port >= PORT_MIN).collect()
    }
}

/// Whether a guest's frame certainly leads to none of the ports.
#[must_use]
pub fn avoids(ports: &BTreeSet<u16>, frame: &[u8]) -> bool {
    let packet_avoids = |packet: Ipv4Packet<&[u8]>| {
        // A later fragment could overwrite the port.
        let is_whole = !packet.more_frags() && packet.frag_offset() == 0;
        let is_open =
            TcpPacket::new_checked(packet.payload()).is_ok_and(|tcp| !ports.contains(&tcp.dst_port()));
        packet.next_header() != IpProtocol::Tcp || is_whole && is_open
    };
    ports.is_empty()
        || EthernetFrame::new_checked(frame).is_ok_and(|frame| match frame.ethertype() {
            EthernetProtocol::Ipv4 => Ipv4Packet::new_checked(frame.payload()).is_ok_and(packet_avoids),
            other => other == EthernetProtocol::Arp,
        })
}
