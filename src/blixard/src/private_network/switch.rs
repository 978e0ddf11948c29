//! The decision where each packet goes. The switch reads no clock and opens no socket.
//!
//! A packet passes only if both of its addresses belong to the runs that send and receive it. The hosts at
//! both ends check that, so a newer route on either of them stops an old epoch.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use blixard_node::hypervisor::Run;
use blixard_node::ids::NodeId;
use blixard_node::request::Destination;
use blixard_node::time::Time;

use super::dns::Query;
use super::frames::{self, Frame};
use super::routes::{Answer, Budget, Pending, Routes};

/// The most packets from and to one guest that wait for a lookup.
const WAITING_MAX: usize = 64;

/// An IPv4 packet on its way between two runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    pub from: Run,
    pub to: Run,
    pub bytes: Vec<u8>,
}

/// An action that the switch asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Give a frame to a guest of this host. Answers of the host count as the guest's own.
    Deliver { from: Run, to: Run, frame: Vec<u8> },
    /// Send a packet to another host.
    Send(NodeId, Packet),
    /// Ask the cluster, and call [`Switch::handle_answer`] in any case.
    LookUp(Destination),
    /// Let the name servers of the host answer a guest.
    Resolve(Run, Query),
}

#[derive(Debug)]
enum Work {
    Outgoing(Vec<u8>),
    Incoming(NodeId, Packet),
    Query(Query),
}

/// The reason why a packet does not pass now.
enum Held {
    Until(Destination),
    Dropped(&'static str),
}

impl From<Pending> for Held {
    fn from(Pending(vm): Pending) -> Self {
        Self::Until(vm)
    }
}

/// A guest of this host.
#[derive(Debug)]
struct Port {
    address: Ipv4Addr,
    budget: Budget,
    waiting: Vec<(Destination, Work)>,
}

/// A host's part of the private network.
#[derive(Debug)]
pub struct Switch {
    me: NodeId,
    ports: BTreeMap<Run, Port>,
    pub(super) routes: Routes,
    effects: Vec<Effect>,
}

impl Switch {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, ports: BTreeMap::new(), routes: Routes::default(), effects: Vec::new() }
    }

    /// Sets the runs on this host, with their addresses. They include frozen ones and receivers of moves.
    pub fn set_guests(&mut self, guests: &BTreeMap<Run, Ipv4Addr>) {
        self.ports.retain(|run, port| guests.get(run) == Some(&port.address));
        for (&run, &address) in guests {
            self.ports.entry(run).or_insert_with(|| Port {
                address,
                budget: Budget::default(),
                waiting: Vec::new(),
            });
        }
        self.routes.guests = guests.len() as u64;
    }

    /// Processes any bytes from a guest.
    pub fn handle_frame(&mut self, guest: Run, frame: &[u8], now: Time) {
        match self.ports.get(&guest).and_then(|port| frames::read(frame, port.address)) {
            Some(Frame::Answered(frame)) => {
                self.effects.push(Effect::Deliver { from: guest, to: guest, frame });
            }
            Some(Frame::Query(query)) => self.process(guest, Work::Query(query), now),
            Some(Frame::Packet(bytes)) => self.process(guest, Work::Outgoing(bytes.to_vec()), now),
            None => tracing::trace!(?guest, "dropped an invalid or forbidden frame"),
        }
    }

    /// Processes a packet from a member.
    pub fn handle_packet(&mut self, host: NodeId, packet: Packet, now: Time) {
        self.process(packet.to, Work::Incoming(host, packet), now);
    }

    /// Processes the end of a lookup, which has failed if there is no answer. An answer may still follow.
    pub fn handle_answer(&mut self, vm: &Destination, answer: Option<Answer>, now: Time) {
        self.routes.answered(vm, answer, now);
        let mut ready = Vec::new();
        for (guest, port) in &mut self.ports {
            ready.extend(
                port.waiting.extract_if(.., |(awaited, _)| awaited == vm).map(|(_, work)| (*guest, work)),
            );
        }
        for (guest, work) in ready {
            self.process(guest, work, now);
        }
    }

    /// Takes the effects of all calls since the last one.
    pub fn poll_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..).chain(self.routes.unsent.drain(..).map(Effect::LookUp))
    }

    fn process(&mut self, guest: Run, mut work: Work, now: Time) {
        let Some(port) = self.ports.get_mut(&guest) else { return };
        let mut check = Check { guest, me: self.me, routes: &mut self.routes, budget: &mut port.budget, now };
        let result = match &mut work {
            Work::Outgoing(bytes) => check.outgoing(bytes),
            Work::Incoming(host, packet) => check.incoming(*host, packet),
            Work::Query(query) => check.query(query),
        };
        match result {
            Ok(Effect::Send(host, packet)) if host == self.me => self.handle_packet(host, packet, now),
            Ok(effect) => self.effects.push(effect),
            Err(Held::Until(vm)) if port.waiting.len() < WAITING_MAX => port.waiting.push((vm, work)),
            Err(Held::Until(vm)) => {
                tracing::trace!(?guest, ?vm, "dropped a packet: too many wait for routes");
            }
            Err(Held::Dropped(reason)) => tracing::trace!(?guest, reason, "dropped a packet"),
        }
    }
}

/// The checks for one packet from or to a guest, whose budget pays for the lookups.
struct Check<'a> {
    guest: Run,
    me: NodeId,
    routes: &'a mut Routes,
    budget: &'a mut Budget,
    now: Time,
}

impl Check<'_> {
    /// Takes the bytes if they pass.
    fn outgoing(&mut self, bytes: &mut Vec<u8>) -> Result<Effect, Held> {
        let (source, destination) = frames::addresses(bytes).ok_or(Held::Dropped("not IPv4"))?;
        self.require(source, self.me, self.guest)?;
        let (host, to) = self.owner(destination, None)?;
        Ok(Effect::Send(host, Packet { from: self.guest, to, bytes: std::mem::take(bytes) }))
    }

    fn incoming(&mut self, host: NodeId, packet: &Packet) -> Result<Effect, Held> {
        let (source, destination) = frames::addresses(&packet.bytes).ok_or(Held::Dropped("not IPv4"))?;
        self.require(destination, self.me, self.guest)?;
        self.require(source, host, packet.from)?;
        Ok(Effect::Deliver { from: packet.from, to: self.guest, frame: frames::for_guest(&packet.bytes) })
    }

    fn query(&mut self, query: &Query) -> Result<Effect, Held> {
        let Some(vm) = query.about.clone() else { return Ok(Effect::Resolve(self.guest, query.clone())) };
        let answer = self.routes.get(vm, None, self.budget, self.now)?;
        let frame = answer.map_or_else(|| query.failure(), |answer| query.answer(answer.route.as_ref()));
        Ok(Effect::Deliver { from: self.guest, to: self.guest, frame })
    }

    fn require(&mut self, address: Ipv4Addr, host: NodeId, run: Run) -> Result<(), Held> {
        let is_owner = self.owner(address, Some(run))? == (host, run);
        is_owner.then_some(()).ok_or(Held::Dropped("another run has the address"))
    }

    fn owner(&mut self, address: Ipv4Addr, claim: Option<Run>) -> Result<(NodeId, Run), Held> {
        let answer = self.routes.get(Destination::Address(address), claim, self.budget, self.now)?;
        answer.and_then(Answer::owner).ok_or(Held::Dropped("no known run has the address"))
    }
}
