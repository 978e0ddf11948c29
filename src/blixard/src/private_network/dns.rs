//! DNS queries of guests, and the answers about VMs.

use std::net::{Ipv4Addr, SocketAddrV4};

use blixard_node::request::{Destination, Route};
use blixard_node::spec::VmName;
use smoltcp::wire::{DnsFlags, DnsOpcode, DnsPacket, DnsQuestion, DnsRcode};

use super::frames;

pub(super) const PORT: u16 = 53;

/// The domain of all VMs. ICANN has reserved it for private use.
pub(super) const DOMAIN: &str = "internal";

/// How long a guest may keep an answer. A VM that is created again has another address.
const TTL_SECS: u32 = 5;

const QUERY_LEN_MAX: usize = 1_232;
const HEADER_LEN: usize = 12;
const TYPE_A: u16 = 1;
const TYPE_PTR: u16 = 12;
const CLASS_IN: u16 = 1;

/// A compressed name that repeats the name of the question.
const SAME_NAME: u16 = 0xc000 | HEADER_LEN as u16;

/// A valid query with one question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    client: SocketAddrV4,
    server: Ipv4Addr,
    pub(super) message: Vec<u8>,
    question_end: usize,
    record_type: u16,
    /// The VM in question. None if the name belongs to other servers.
    pub(super) about: Option<Destination>,
}

impl Query {
    pub(super) fn read(client: SocketAddrV4, server: Ipv4Addr, message: &[u8]) -> Option<Self> {
        let packet = DnsPacket::new_checked(message).ok().filter(|_| message.len() <= QUERY_LEN_MAX)?;
        let is_query = packet.opcode() == DnsOpcode::Query && !packet.flags().contains(DnsFlags::RESPONSE);
        if !is_query || packet.question_count() != 1 {
            return None;
        }
        let (rest, question) = DnsQuestion::parse(packet.payload()).ok()?;
        let text = |label| String::from_utf8_lossy(label).to_ascii_lowercase();
        let labels = packet.parse_name(question.name).map(|label| label.ok().map(text));
        let about = destination(&labels.collect::<Option<Vec<_>>>()?);
        let (question_end, record_type) = (message.len() - rest.len(), question.type_.into());
        Some(Self { client, server, message: message.to_vec(), question_end, record_type, about })
    }

    /// The frame with the answer about a VM, which may not exist.
    pub(super) fn answer(&self, vm: Option<&Route>) -> Vec<u8> {
        let Some(vm) = vm else { return self.reply(DnsRcode::NXDomain, None) };
        let label = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
        let data = match (&self.about, self.record_type) {
            (Some(Destination::Name(_)), TYPE_A) => Some(vm.address.octets().to_vec()),
            (Some(Destination::Address(_)), TYPE_PTR) => {
                Some([vm.name.as_str(), DOMAIN, ""].map(label).concat())
            }
            _ => None,
        };
        self.reply(DnsRcode::NoError, data)
    }

    /// The frame that says that the answer is not known now.
    pub(super) fn failure(&self) -> Vec<u8> {
        self.reply(DnsRcode::ServFail, None)
    }

    fn reply(&self, code: DnsRcode, data: Option<Vec<u8>>) -> Vec<u8> {
        let query = DnsPacket::new_unchecked(&self.message);
        let own = DnsFlags::RESPONSE | DnsFlags::AUTHORITATIVE | DnsFlags::RECURSION_AVAILABLE;
        let flags = (own | (query.flags() & DnsFlags::RECURSION_DESIRED)).bits() | u16::from(u8::from(code));
        let header = [query.transaction_id(), flags, 1, data.is_some().into(), 0, 0];
        let mut reply = header.map(u16::to_be_bytes).concat();
        reply.extend(&self.message[HEADER_LEN..self.question_end]);
        if let Some(data) = data {
            reply.extend([SAME_NAME, self.record_type, CLASS_IN].map(u16::to_be_bytes).concat());
            reply.extend(TTL_SECS.to_be_bytes());
            reply.extend((data.len() as u16).to_be_bytes());
            reply.extend(data);
        }
        self.frame(&reply)
    }

    /// The frame that brings a reply to the guest.
    pub(super) fn frame(&self, reply: &[u8]) -> Vec<u8> {
        frames::for_guest(&frames::udp(SocketAddrV4::new(self.server, PORT), self.client, reply))
    }
}

/// Longer names, such as `db.corp.internal`, belong to the name servers of the host.
fn destination(labels: &[String]) -> Option<Destination> {
    match labels {
        [name, domain] if domain == DOMAIN => VmName::new(name.as_str()).ok().map(Destination::Name),
        [d, c, b, a, zone @ ..] if zone == ["in-addr", "arpa"] => {
            let address = format!("{a}.{b}.{c}.{d}").parse().ok()?;
            frames::SUBNET.contains_addr(&address).then_some(Destination::Address(address))
        }
        _ => None,
    }
}
