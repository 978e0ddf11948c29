//! The DHCP server. It has no state, because the cluster has chosen the address of each guest.

use std::net::{Ipv4Addr, SocketAddrV4};

use blixard_node::state::addresses::SERVER;
use smoltcp::wire::{DHCP_CLIENT_PORT, DHCP_SERVER_PORT, DhcpMessageType, DhcpOption, DhcpPacket, DhcpRepr};

use super::{dns, frames};
use crate::hypervisor::private_nic::MTU;

/// Name server, domain and MTU. There is no router: the default route belongs to the other interface.
const OPTIONS: &[DhcpOption<'static>] = &[
    DhcpOption { kind: 6, data: &SERVER.octets() },
    DhcpOption { kind: 15, data: dns::DOMAIN.as_bytes() },
    DhcpOption { kind: 26, data: &MTU.to_be_bytes() },
];

/// The duration of a lease that never ends. So a guest keeps its address while the daemon is down.
const FOR_EVER: u32 = u32::MAX;

/// Some clients ignore shorter messages (RFC 1542).
const LEN_MIN: usize = 300;

/// The frame that answers a message of the guest with the address `own`.
pub(super) fn answer(message: &[u8], own: Ipv4Addr) -> Option<Vec<u8>> {
    let message = DhcpPacket::new_checked(message).ok()?;
    let request = DhcpRepr::parse(&message).ok()?;
    let message_type = match request.message_type {
        DhcpMessageType::Discover => DhcpMessageType::Offer,
        DhcpMessageType::Request if request.requested_ip.unwrap_or(request.client_ip) == own => {
            DhcpMessageType::Ack
        }
        // A copied disk may contain the lease of another VM.
        DhcpMessageType::Request => DhcpMessageType::Nak,
        _ => return None,
    };
    let grants = message_type != DhcpMessageType::Nak;
    let reply = DhcpRepr {
        message_type,
        secs: 0,
        your_ip: if grants { own } else { Ipv4Addr::UNSPECIFIED },
        server_identifier: Some(SERVER),
        subnet_mask: grants.then(|| frames::SUBNET.netmask()),
        lease_duration: grants.then_some(FOR_EVER),
        additional_options: if grants { OPTIONS } else { &[] },
        router: None,
        requested_ip: None,
        parameter_request_list: None,
        dns_servers: None,
        max_size: None,
        ..request
    };
    let mut bytes = vec![0; reply.buffer_len().max(LEN_MIN)];
    reply.emit(&mut DhcpPacket::new_unchecked(&mut bytes)).ok()?;
    let to = if grants && !reply.broadcast { own } else { Ipv4Addr::BROADCAST };
    let (from, to) = (SocketAddrV4::new(SERVER, DHCP_SERVER_PORT), SocketAddrV4::new(to, DHCP_CLIENT_PORT));
    Some(frames::for_guest(&frames::udp(from, to, &bytes)))
}
