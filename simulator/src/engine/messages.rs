//! Messages between nodes, and requests and answers of clients, on their way through the simulated
//! network.

use blixard_node::ids::{NodeId, Ticket};
use blixard_node::time::Duration;

use super::network::Fate;
use super::{Event, Simulation, System};
use crate::scenario::RareEvent;
use crate::trace::Kind;

/// The delay of a node's message to itself.
const LOOPBACK: Duration = Duration::from_micros(5);

/// Why a message was lost, in the order of [`crate::trace::words::LOST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageLoss {
    Chance,
    Cut,
    /// No process of that node runs on the host.
    NoProcess,
    NoAddress,
    /// Too much waits for the process already.
    Full,
}

impl<S: System> Simulation<'_, S> {
    /// Sends a message. `host` is where the sender believes the node to be, if it knows an address.
    pub(crate) fn send(&mut self, from: usize, to: NodeId, host: Option<usize>, message: S::Message) {
        self.counts.sent += 1;
        let id = self.counts.sent;
        let [kind, term, index, count, commit] = S::trace_message(self, from, id, &message);
        self.log(Kind::Sent, Some(from), [id, to.0, kind, term, index, count, commit]);
        // A faulty member may have spread the address of a host that does not exist.
        let Some(host) = host.filter(|host| *host < self.hosts.len()) else {
            return self.lose(from, id, to, kind, MessageLoss::NoAddress);
        };
        let fate = self.fate(from, host, &message);
        match fate {
            Fate::Lost => return self.lose(from, id, to, kind, MessageLoss::Chance),
            Fate::Cut => return self.lose(from, id, to, kind, MessageLoss::Cut),
            Fate::Arrives(_) | Fate::Twice(..) => {}
        }
        let transfer =
            self.transfer(from, host, &message) + self.links.held_for(host, kind as usize, self.now.get());
        let message = match self.encode(from, host, message) {
            Ok(message) => message,
            Err(difference) => return self.fail("codec", difference),
        };
        self.repeat(from, host, to, id, &message);
        let message = Box::new(message);
        match fate {
            Fate::Arrives(delay) => self.arrive((from, host), to, transfer + delay, id, message),
            Fate::Twice(first, second) => {
                self.counts.doubled += 1;
                S::duplicated(self, &message);
                self.arrive((from, host), to, transfer + first, id, message.clone());
                self.arrive((from, host), to, transfer + second, id, message);
            }
            Fate::Lost | Fate::Cut => {}
        }
    }

    /// Draws what happens to a message that has an address.
    fn fate(&mut self, from: usize, host: usize, message: &S::Message) -> Fate {
        if host == from {
            return Fate::Arrives(LOOPBACK);
        }
        let lost = S::rare_loss(message).is_some_and(|event| self.rare_events.fires(event, from));
        match self.links.draw(from, host) {
            Fate::Arrives(_) if lost => Fate::Lost,
            Fate::Arrives(delay) if self.rare_events.fires(RareEvent::NetKeptLong, from) => {
                Fate::Arrives(delay + self.rare_events.span(RareEvent::NetKeptLong, from, 1_000..=120_000))
            }
            fate => fate,
        }
    }

    /// The time that the size of a message costs on the way. The sender also spends time to encode
    /// it.
    fn transfer(&mut self, from: usize, host: usize, message: &S::Message) -> Duration {
        let limited =
            self.scenario.network.bytes_per_second > 0 || self.scenario.process.bytes_per_second > 0;
        if host == from || !limited {
            return Duration::ZERO;
        }
        let bytes = S::message_len(message);
        self.hosts[from].work += bytes;
        self.links.transfer(from, bytes, self.now.get())
    }

    /// Sends a share of the messages through the codec.
    fn encode(&mut self, from: usize, host: usize, message: S::Message) -> Result<S::Message, String> {
        if !self.links.encodes(from, host) {
            return Ok(message);
        }
        self.counts.encoded += 1;
        S::through_codec(message)
    }

    /// Delivers more copies of a message, if that rare event happens.
    fn repeat(&mut self, from: usize, host: usize, to: NodeId, id: u64, message: &S::Message) {
        if host == from || !self.rare_events.fires(RareEvent::NetRepeated, from) {
            return;
        }
        S::duplicated(self, message);
        for _ in 0..=self.rare_events.below(RareEvent::NetRepeated, from, 5) {
            let after = self.rare_events.span(RareEvent::NetRepeated, from, 0..=1_000);
            self.arrive((from, host), to, after, id, Box::new(message.clone()));
        }
    }

    fn arrive(
        &mut self,
        (from, host): (usize, usize),
        to: NodeId,
        delay: Duration,
        id: u64,
        message: Box<S::Message>,
    ) {
        self.push(delay, Event::Deliver { from: from as u16, host: host as u16, to, id, message });
    }

    /// Counts and traces a message that does not arrive. `at` is the host where it was lost.
    pub(crate) fn lose(&mut self, at: usize, id: u64, to: NodeId, kind: u64, why: MessageLoss) {
        self.counts.lost += 1;
        self.log(Kind::Lost, Some(at), [id, to.0, kind, why as u64]);
    }

    /// Sends a client's request to a host.
    pub(crate) fn send_request(&mut self, host: usize, to: NodeId, ticket: Ticket, request: S::Request) {
        if let Some(delay) = self.links.draw_client(host) {
            let request = Box::new(request);
            self.push(delay, Event::Request { host: host as u16, to, ticket, request });
        }
    }

    /// Sends an answer from a host to a client. None breaks the connection.
    pub(crate) fn send_reply(&mut self, from: usize, ticket: Ticket, reply: Option<S::Reply>) {
        let cut_off = self.rare_events.fires(RareEvent::ClientCutOff, from);
        let reply = reply.filter(|_| !cut_off).map(Box::new);
        if reply.is_some() && self.rare_events.fires(RareEvent::ClientAnsweredTwice, from) {
            let again = self.rare_events.span(RareEvent::ClientAnsweredTwice, from, 0..=10_000);
            self.push(again, Event::Reply { ticket, reply: reply.clone() });
        }
        if let Some(delay) = self.links.draw_client(from) {
            self.push(delay, Event::Reply { ticket, reply });
        }
    }
}
