//! The network as the node sees it: an outbox that the engine empties, and an address book.
//!
//! The book is the daemon's own. The next message would repair most of its mistakes, so each change is checked here.

use std::collections::BTreeMap;

use blixard_node::config::Settings;
use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::key::Key;
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_node::time::{Duration, Time};
use blixard_runtime::{Address, AddressBook};

/// A daemon closes a connection between workers after this time without a message.
pub const IDLE_MAX: Duration = Duration::from_secs(5);

/// A message that a process has sent.
#[derive(Debug)]
pub struct Sent {
    /// The receiver.
    pub to: NodeId,
    /// The receiver's place. None when the sender knows no address.
    pub place: Option<Place>,
    /// The message.
    pub message: Message,
}

/// The network of one process. Sent messages wait here until the engine takes them.
#[derive(Debug)]
pub struct SimNetwork {
    outbox: Vec<Sent>,
    book: AddressBook<Place>,
    /// The origin of each connection, and the true time of its last message.
    connections: BTreeMap<Peer, (Place, Time)>,
    /// The newest directory.
    listed: BTreeMap<NodeId, (Option<Incarnation>, Address<Place>)>,
    /// Its first members, which the daemon takes for the voters.
    voters: Vec<NodeId>,
}

impl SimNetwork {
    /// A network whose operator has named `peers`.
    #[must_use]
    pub fn new(peers: &[Member]) -> Self {
        let mut network = Self {
            outbox: Vec::new(),
            book: AddressBook::default(),
            connections: BTreeMap::new(),
            listed: BTreeMap::new(),
            voters: Vec::new(),
        };
        let entry =
            |peer: &Member| Some((peer.node, Address { at: Place::at(&peer.address)?, key: peer.key }));
        network.book.configure(peers.iter().filter_map(entry));
        network
    }

    /// A message of `peer` arrived from a host with this key: from now on there is a connection.
    pub fn connected(&mut self, peer: Peer, at: Place, key: Option<Key>, now: Time) {
        let address = Address { at, key };
        self.connections.insert(peer, (at, now));
        if self.book.is_connected(peer, &address) {
            return;
        }
        self.book.disconnected(peer);
        let before = self.place_of(peer.node);
        self.book.connected(peer, address);
        let Some((incarnation, listed)) = self.listed.get(&peer.node) else { return };
        let is_known_by_key = incarnation.is_none() && key.is_some() && listed.key == key;
        if *incarnation != Some(peer.incarnation) && !is_known_by_key {
            assert_eq!(self.place_of(peer.node), before, "an impostor has changed an address");
        } else if listed.key.is_none() || listed.key == key {
            assert_eq!(self.place_of(peer.node), Some(at), "a member's new address is ignored");
        }
    }

    /// A stranger with its own key tries to connect as a member whose key is known.
    pub(crate) fn forged(&mut self, peer: Peer, key: Key) {
        let is_listed = self.listed.get(&peer.node).is_some_and(|(incarnation, listed)| {
            *incarnation == Some(peer.incarnation) && listed.key.is_some_and(|listed| listed != key)
        });
        let before = self.place_of(peer.node);
        let is_accepted =
            is_listed && self.book.connected(peer, Address { at: Place::of(999), key: Some(key) });
        assert!(!is_accepted && self.place_of(peer.node) == before, "a stranger has changed an address");
    }

    /// Whether the network has a place for all members with a valid address.
    pub(crate) fn knows(&self, members: &[Member]) -> bool {
        members
            .iter()
            .all(|member| Place::at(&member.address).is_none() || self.place_of(member.node).is_some())
    }

    /// Whether the newest directory has a node. The daemon takes all of those for members.
    pub(crate) fn lists(&self, node: NodeId) -> bool {
        self.listed.contains_key(&node)
    }

    /// Where a message to this node would go.
    pub(crate) fn place_of(&self, node: NodeId) -> Option<Place> {
        self.book.to_node(node).map(|(_, address)| address.at)
    }

    /// No process listens at a place any more, so the connections from there time out.
    pub fn gone(&mut self, place: Place) {
        for (peer, _) in self.connections.extract_if(.., |_, (at, _)| *at == place) {
            self.book.disconnected(peer);
        }
    }

    /// Closes the connections to node `me` that have had no message for [`IDLE_MAX`], unless either end votes.
    ///
    /// The node gets no input for that. The rare event `net_disconnected` gives it such inputs at worse times.
    pub fn close_idle(&mut self, me: NodeId, now: Time) {
        if self.voters.contains(&me) {
            return;
        }
        let is_over = |peer: &Peer, last: Time| last + IDLE_MAX <= now && !self.voters.contains(&peer.node);
        for (peer, _) in self.connections.extract_if(.., |peer, (_, last)| is_over(peer, *last)) {
            self.book.disconnected(peer);
        }
    }

    /// The messages sent since the last call.
    pub fn take(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.outbox)
    }

    /// Returns the vector of [`Self::take`], with the messages that have not left.
    pub fn give_back(&mut self, outbox: Vec<Sent>) {
        if self.outbox.is_empty() {
            self.outbox = outbox;
        }
    }
}

impl blixard_runtime::Network for SimNetwork {
    fn send(&mut self, to: NodeId, message: Message) {
        let place = self.book.route(to, &message.body).map(|(_, address)| address.at);
        self.outbox.push(Sent { to, place, message });
    }

    fn answer(&mut self, to: Peer, message: Message) {
        let place = self.book.to_peer(to).map(|(_, address)| address.at);
        self.outbox.push(Sent { to: to.node, place, message });
    }

    fn directory(&mut self, members: Vec<Member>) {
        let voters = members.iter().take(Settings::default().voters_max as usize);
        self.voters = voters.map(|member| member.node).collect();
        let entry = |member: Member| {
            let address = Address { at: Place::at(&member.address)?, key: member.key };
            Some((member.node, (member.incarnation, address)))
        };
        let before = std::mem::replace(&mut self.listed, members.into_iter().filter_map(entry).collect());
        self.book.list(
            self.listed.iter().map(|(node, (incarnation, address))| (*node, *incarnation, address.clone())),
        );
        for (node, (_, address)) in &self.listed {
            let (place, has_moved) =
                (self.place_of(*node), before.get(node).is_none_or(|(_, old)| old.at != address.at));
            let is_connected =
                self.connections.iter().any(|(peer, (at, _))| peer.node == *node && Some(*at) == place);
            assert!(
                !has_moved || is_connected || place == Some(address.at),
                "an old address outlives the directory"
            );
        }
    }
}

/// The place at which a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The host, from 0.
    pub host: usize,
    /// The port.
    pub port: u16,
}

impl Place {
    /// The first place of the node on a host.
    #[must_use]
    pub fn of(host: usize) -> Self {
        Self { host, port: 7_001 }
    }

    fn at(address: &str) -> Option<Self> {
        let (host, port) = address.strip_prefix("host-")?.split_once(':')?;
        Some(Self { host: host.parse::<usize>().ok()?.checked_sub(1)?, port: port.parse().ok()? })
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "host-{}:{}", self.host + 1, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_a_stranger_is_forgotten_when_its_connection_is_idle() {
        let (mut network, place) = (SimNetwork::new(&[]), Place::of(1));
        let peer = Peer { node: NodeId(2), incarnation: Incarnation(1) };
        network.connected(peer, place, None, Time(0));
        network.connected(peer, place, None, Time(1));
        network.close_idle(NodeId(1), Time(0) + IDLE_MAX);
        assert_eq!(network.place_of(peer.node), Some(place));
        network.close_idle(NodeId(1), Time(1) + IDLE_MAX);
        assert_eq!(network.place_of(peer.node), None);
    }

    #[test]
    fn host_is_found_at_its_address() {
        assert_eq!(Place::at(&Place::of(9).to_string()), Some(Place::of(9)));
        assert_eq!(["", "host-0:7001", "elsewhere:7001"].map(Place::at), [None; 3]);
    }
}
