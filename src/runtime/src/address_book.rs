//! The addresses of other nodes.
//!
//! A node announces its address when it connects. So members find each other after a move, and a
//! node that asks to join gets an answer. But operators choose node IDs, and a new node may be
//! started with the ID of a member. Therefore a connection changes a member's address only if its
//! incarnation and its key are those in the member directory. A redirect names members without their
//! incarnations. Then the key alone counts, but only while the connection is open: a copy of the host has
//! that key too.

use std::collections::BTreeMap;

use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::key::Key;
use blixard_node::member::Peer;
use blixard_node::message::Body;

/// Where a node is, and the key by which to recognise it there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address<A> {
    pub at: A,
    /// None if it is not known yet.
    pub key: Option<Key>,
}

/// Addresses with places of type `A`: text in the daemon, hosts in the simulator.
#[derive(Clone, Debug)]
pub struct AddressBook<A> {
    members: BTreeMap<NodeId, Entry<A>>,
    /// Nodes that are connected to this one, members or not.
    connected: BTreeMap<Peer, Connected<A>>,
    /// The nodes that the operator has named. They may have been removed since, so they do not count as members.
    configured: BTreeMap<NodeId, Address<A>>,
}

#[derive(Clone, Debug)]
struct Entry<A> {
    incarnation: Option<Incarnation>,
    /// Address in the member directory.
    listed: Address<A>,
    /// Newer address, from the member itself or from discovery. Dropped when the directory lists
    /// another address.
    moved: Option<Address<A>>,
}

impl<A> Entry<A> {
    /// Whether a connected node with the ID of this member is the member.
    fn is(&self, peer: Peer, key: Option<Key>) -> bool {
        let has_key = self.listed.key.is_none() || self.listed.key == key;
        has_key && self.incarnation.map_or(self.listed.key.is_some(), |own| own == peer.incarnation)
    }
}

#[derive(Clone, Debug)]
struct Connected<A> {
    address: Address<A>,
    connections: u32,
}

/// The connection to use for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// Connection to a member, or to a node that the operator has named.
    Member(NodeId),
    /// Connection to a node that is not in the member directory.
    Guest(Peer),
}

impl<A> Default for AddressBook<A> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), connected: BTreeMap::new(), configured: BTreeMap::new() }
    }
}

impl<A: Clone + PartialEq> AddressBook<A> {
    /// The most connected nodes beyond the number of members. Further strangers get no answer until a node
    /// disconnects.
    pub const GUESTS_MAX: usize = 256;

    /// Sets the nodes that can be asked to let this one join, even if no directory lists them.
    pub fn configure(&mut self, peers: impl IntoIterator<Item = (NodeId, Address<A>)>) {
        self.configured = peers.into_iter().collect();
    }

    /// Replaces the member directory.
    pub fn list(&mut self, members: impl IntoIterator<Item = (NodeId, Option<Incarnation>, Address<A>)>) {
        let mut before = std::mem::take(&mut self.members);
        for (node, incarnation, listed) in members {
            let known = before.remove(&node).filter(|known| known.listed == listed);
            let moved = known.and_then(|known| known.moved);
            let moved = moved.filter(|moved| !self.belongs_to_copy(node, incarnation, moved));
            self.members.insert(node, Entry { incarnation, listed, moved });
        }
    }

    /// Whether a connected node with the ID of a member, but with another incarnation, has announced `address`.
    fn belongs_to_copy(&self, node: NodeId, incarnation: Option<Incarnation>, address: &Address<A>) -> bool {
        incarnation
            .is_some_and(|own| self.claims(node).any(|(peer, it)| peer.incarnation != own && it == address))
    }

    /// Handles a new connection from a node that announces `address`. False if the node is not the
    /// member that it claims to be, or if there are too many strangers.
    pub fn connected(&mut self, peer: Peer, address: Address<A>) -> bool {
        let has_room = self.connected.len() < self.members.len() + Self::GUESTS_MAX;
        self.add(peer, address, has_room)
    }

    /// The same for a node with the invite of a member. Strangers cannot take its place.
    pub fn connected_with_invite(&mut self, peer: Peer, address: Address<A>) -> bool {
        self.add(peer, address, true)
    }

    fn add(&mut self, peer: Peer, address: Address<A>, mut has_room: bool) -> bool {
        if let Some(member) = self.members.get_mut(&peer.node) {
            if member.is(peer, address.key) {
                member.moved = Some(address.clone());
                has_room |= member.incarnation.is_some();
            } else if member.incarnation == Some(peer.incarnation) {
                return false;
            }
        }
        match self.connected.get_mut(&peer) {
            Some(known) => {
                known.address = address;
                known.connections += 1;
            }
            None if has_room => drop(self.connected.insert(peer, Connected { address, connections: 1 })),
            None => return false,
        }
        true
    }

    /// The addresses of all members.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Address<A>)> {
        self.members.iter().map(|(node, entry)| (*node, self.address(*node, entry)))
    }

    /// Whether a node is connected and has announced `address`.
    #[must_use]
    pub fn is_connected(&self, peer: Peer, address: &Address<A>) -> bool {
        self.connected.get(&peer).is_some_and(|known| known.address == *address)
    }

    /// Handles the end of a connection.
    pub fn disconnected(&mut self, peer: Peer) {
        if let Some(known) = self.connected.get_mut(&peer) {
            known.connections -= 1;
            if known.connections == 0 {
                if let Some(member) = self.members.get_mut(&peer.node).filter(|it| it.incarnation.is_none()) {
                    member.moved.take_if(|moved| *moved == known.address);
                }
                self.connected.remove(&peer);
            }
        }
    }

    /// Changes a member's address to one that discovery has found.
    pub fn found(&mut self, node: NodeId, at: A) {
        if let Some(member) = self.members.get_mut(&node) {
            member.moved = Some(Address { at, key: member.listed.key });
        }
    }

    /// Route and address for a message.
    ///
    /// A request to join may carry an invite. So it never goes to a node that only claims the ID.
    #[must_use]
    pub fn route(&self, to: NodeId, body: &Body) -> Option<(Route, &Address<A>)> {
        if matches!(body, Body::Join(_)) && !self.members.contains_key(&to) {
            return Some((Route::Member(to), self.configured.get(&to)?));
        }
        self.to_node(to)
    }

    /// Route and address for a node ID. Members take precedence over other connected nodes.
    #[must_use]
    pub fn to_node(&self, node: NodeId) -> Option<(Route, &Address<A>)> {
        if let Some(member) = self.members.get(&node) {
            return Some((Route::Member(node), self.address(node, member)));
        }
        self.claims(node).next().map(|(peer, address)| (Route::Guest(peer), address))
    }

    /// The connected nodes that use an ID.
    fn claims(&self, node: NodeId) -> impl Iterator<Item = (Peer, &Address<A>)> {
        let [first, last] = [0, u64::MAX].map(|number| Peer { node, incarnation: Incarnation(number) });
        self.connected.range(first..=last).map(|(peer, known)| (*peer, &known.address))
    }

    /// Route and address for one incarnation of a node, and no other node with its ID.
    #[must_use]
    pub fn to_peer(&self, peer: Peer) -> Option<(Route, &Address<A>)> {
        match self.members.get(&peer.node).filter(|member| member.incarnation == Some(peer.incarnation)) {
            Some(member) => Some((Route::Member(peer.node), self.address(peer.node, member))),
            None => self.connected.get(&peer).map(|guest| (Route::Guest(peer), &guest.address)),
        }
    }

    /// Whether a route still exists.
    #[must_use]
    pub fn has(&self, route: Route) -> bool {
        match route {
            Route::Member(node) => self.members.contains_key(&node) || self.configured.contains_key(&node),
            Route::Guest(peer) => self.connected.contains_key(&peer),
        }
    }

    /// An open connection counts more than the directory. A node that was away may have an old directory, and
    /// needs the leader's new address to get a newer one.
    fn address<'a>(&'a self, node: NodeId, entry: &'a Entry<A>) -> &'a Address<A> {
        let connected =
            || self.claims(node).find_map(|(peer, address)| entry.is(peer, address.key).then_some(address));
        entry.moved.as_ref().or_else(connected).unwrap_or(&entry.listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N2: NodeId = NodeId(2);

    fn peer(node: u64, incarnation: u64) -> Peer {
        Peer { node: NodeId(node), incarnation: Incarnation(incarnation) }
    }

    fn at(place: &'static str) -> Address<&'static str> {
        Address { at: place, key: None }
    }

    /// Node 2 is a member with incarnation 7.
    fn book() -> AddressBook<&'static str> {
        let mut book = AddressBook::default();
        book.list([(N2, Some(Incarnation(7)), at("old:1"))]);
        book
    }

    fn address(book: &AddressBook<&'static str>, node: NodeId) -> Option<&'static str> {
        book.to_node(node).map(|(_, address)| address.at)
    }

    #[test]
    fn configured_node_gets_only_requests_to_join_and_is_no_member() {
        let (mut book, join) = (book(), Body::Join(Box::default()));
        book.configure([(N2, at("older:1")), (NodeId(3), at("inviter:1"))]);
        assert_eq!((book.route(NodeId(3), &Body::WakeUp), book.members().count()), (None, 1));
        assert!([3, 4].into_iter().all(|node| book.connected(peer(node, 1), at("stranger:1"))));
        let places = [2, 3, 4].map(|node| book.route(NodeId(node), &join).map(|(_, address)| address.at));
        assert_eq!(places, [Some("old:1"), Some("inviter:1"), None]);
    }

    #[test]
    fn member_that_moved_is_reached_at_its_new_address() {
        let mut book = book();
        assert!(book.connected(peer(2, 7), at("new:1")));
        assert_eq!(address(&book, N2), Some("new:1"));
        book.list([(N2, Some(Incarnation(7)), at("old:1")), (NodeId(3), None, at("c:1"))]);
        assert_eq!(address(&book, N2), Some("new:1"), "the directory still lists the old address");
        book.list([(N2, Some(Incarnation(7)), at("newer:1"))]);
        book.disconnected(peer(2, 7));
        assert_eq!(address(&book, N2), Some("newer:1"));
    }

    #[test]
    fn old_directory_does_not_hide_the_address_of_an_open_connection() {
        let mut book = AddressBook::default();
        assert!(book.connected(peer(2, 7), at("new:1")));
        book.list([(N2, Some(Incarnation(7)), at("old:1"))]);
        assert_eq!(address(&book, N2), Some("new:1"));
        book.list([(N2, Some(Incarnation(7)), Address { at: "old:1", key: Some(Key([1; 32])) })]);
        assert_eq!(address(&book, N2), Some("old:1"), "the connection has another key");
    }

    #[test]
    fn node_with_the_id_of_a_member_does_not_get_its_messages() {
        let mut book = book();
        assert!(book.connected(peer(2, 8), at("evil:1")));
        assert_eq!(address(&book, N2), Some("old:1"));
        assert_eq!(book.to_peer(peer(2, 8)), Some((Route::Guest(peer(2, 8)), &at("evil:1"))));
        assert_eq!(book.to_peer(peer(2, 7)), Some((Route::Member(N2), &at("old:1"))));
    }

    #[test]
    fn member_from_a_redirect_is_followed_by_its_key() {
        let with_key = |at, key| Address { at, key: Some(Key([key; 32])) };
        let mut book = AddressBook::default();
        assert!(book.connected(peer(2, 6), with_key("evil:1", 9)));
        assert!(book.connected(peer(2, 7), with_key("new:1", 1)));
        book.list([(N2, None, with_key("old:1", 1))]);
        assert_eq!(address(&book, N2), Some("new:1"));
        assert!(book.connected(peer(2, 7), with_key("newer:1", 1)));
        assert!(book.connected(peer(2, 7), with_key("evil:1", 9)));
        assert_eq!(address(&book, N2), Some("newer:1"));
    }

    #[test]
    fn node_with_the_key_of_a_member_takes_its_address_only_while_it_is_connected() {
        let with_key = |at| Address { at, key: Some(Key([1; 32])) };
        let mut book = AddressBook::default();
        book.list([(N2, None, with_key("real:1"))]);
        assert!(book.connected(peer(2, 6), with_key("copy:1")));
        book.disconnected(peer(2, 6));
        assert_eq!(address(&book, N2), Some("real:1"));
    }

    #[test]
    fn node_with_the_key_of_a_member_loses_its_address_when_the_incarnation_is_known() {
        let with_key = |at| Address { at, key: Some(Key([1; 32])) };
        for (incarnation, expected) in [(6, "listed:1"), (7, "announced:1")] {
            let mut book = AddressBook::default();
            book.list([(N2, None, with_key("listed:1"))]);
            assert!(book.connected(peer(2, incarnation), with_key("announced:1")));
            book.list([(N2, Some(Incarnation(7)), with_key("listed:1"))]);
            book.disconnected(peer(2, incarnation));
            assert_eq!(address(&book, N2), Some(expected));
        }
    }

    #[test]
    fn member_with_unknown_incarnation_keeps_its_address() {
        let mut book = AddressBook::default();
        book.list([(N2, None, at("old:1"))]);
        assert!(book.connected(peer(2, 7), at("new:1")));
        assert_eq!(address(&book, N2), Some("old:1"));
        assert_eq!(book.to_peer(peer(2, 7)), Some((Route::Guest(peer(2, 7)), &at("new:1"))));
    }

    #[test]
    fn unknown_node_is_answered_while_it_is_connected() {
        let mut book = book();
        assert!(book.connected(peer(9, 1), at("g:1")));
        assert!(book.connected(peer(9, 1), at("g:2")));
        assert_eq!(address(&book, NodeId(9)), Some("g:2"));
        book.disconnected(peer(9, 1));
        assert_eq!(address(&book, NodeId(9)), Some("g:2"), "the second connection is still open");
        book.disconnected(peer(9, 1));
        assert_eq!(address(&book, NodeId(9)), None);
        book.disconnected(peer(9, 1));
    }

    #[test]
    fn removed_member_is_answered_while_it_is_connected() {
        let mut book = book();
        assert!(book.connected(peer(2, 7), at("old:1")));
        book.list([]);
        assert_eq!(book.to_peer(peer(2, 7)), Some((Route::Guest(peer(2, 7)), &at("old:1"))));
    }

    #[test]
    fn number_of_unknown_nodes_is_limited() {
        let mut book = book();
        for guest in 0..AddressBook::<&str>::GUESTS_MAX as u64 + 5 {
            let has_room = guest <= AddressBook::<&str>::GUESTS_MAX as u64;
            assert_eq!(book.connected(peer(100 + guest, 1), at("g:1")), has_room);
        }
        let answered = (100..400).filter(|node| address(&book, NodeId(*node)).is_some()).count();
        assert_eq!(answered, 1 + AddressBook::<&str>::GUESTS_MAX);
        assert!(book.connected(peer(2, 7), at("new:1")), "a member always has room");
        assert!(book.connected_with_invite(peer(3, 1), at("c:1")));
        assert_eq!(address(&book, NodeId(3)), Some("c:1"));
    }

    #[test]
    fn discovery_changes_addresses_of_members_only() {
        let mut book = book();
        book.found(N2, "new:1");
        book.found(NodeId(3), "c:1");
        assert_eq!((address(&book, N2), address(&book, NodeId(3))), (Some("new:1"), None));
    }

    #[test]
    fn node_without_the_key_of_a_member_does_not_get_its_messages() {
        let mut book = AddressBook::default();
        let with = |place, key| Address { at: place, key: Some(Key([key; 32])) };
        book.list([(N2, Some(Incarnation(7)), with("old:1", 1))]);
        assert!(!book.connected(peer(2, 7), with("evil:1", 2)));
        assert!(!book.connected(peer(2, 7), at("evil:2")));
        assert_eq!(book.to_peer(peer(2, 7)), Some((Route::Member(N2), &with("old:1", 1))));
        book.found(N2, "new:1");
        assert_eq!(book.to_node(N2), Some((Route::Member(N2), &with("new:1", 1))));
        assert!(book.connected(peer(2, 7), with("newer:1", 1)));
        assert_eq!(book.to_node(N2), Some((Route::Member(N2), &with("newer:1", 1))));
    }
}
