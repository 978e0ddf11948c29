//! Connections to other members: a stream with a bounded queue to each one that gets messages.

#[cfg(not(madsim))]
mod accept;
#[cfg(not(madsim))]
mod browsers;
#[cfg(not(madsim))]
mod certificate;
#[cfg(not(madsim))]
mod connection;
#[cfg(not(madsim))]
pub(crate) mod crowd;
#[cfg(not(madsim))]
mod http2_memory;
mod invite;
pub mod key_pair;
mod link;
#[cfg(not(madsim))]
pub mod local_socket;
mod login;
#[cfg(not(madsim))]
pub(crate) mod packet_stream;
#[cfg(not(madsim))]
pub mod relay;
#[cfg(not(madsim))]
mod slots;
#[cfg(not(madsim))]
mod tcp;
#[cfg(not(madsim))]
mod tls;
mod transport;
#[cfg(not(madsim))]
pub mod vm_stream;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use blixard_node::codec::{MESSAGE_LEN_MAX, message_len};
use blixard_node::config::Settings;
use blixard_node::ids::NodeId;
use blixard_node::key::Key;
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_runtime::{AddressBook, Route};
use link::Dial;
pub use link::Own;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use crate::metrics::Metrics;

#[cfg(not(madsim))]
pub use browsers::{Visit, Visits};
#[cfg(not(madsim))]
pub use certificate::Certificate;
#[cfg(not(madsim))]
pub use connection::{Caller, Connection, Origin};
#[cfg(not(madsim))]
pub(crate) use http2_memory::STREAM_ERRORS_MAX;
pub use invite::Invite;
pub use key_pair::{KeyPair, Secret};
#[cfg(not(madsim))]
pub use local_socket::LocalSocket;
pub use login::Login;
#[cfg(not(madsim))]
pub use tls::Tls;
#[cfg(not(madsim))]
pub(crate) use transport::connect_for_copy;
pub use transport::{AnyError, Connect, Router, Serve, Shutdown, Transport, connect, endpoint, root_cause};

/// The address of a node: its `HOST:PORT` and its key.
pub type Address = blixard_runtime::Address<String>;

/// The length of a peer's queue. If it is full, new messages are dropped: Raft repeats what it
/// still needs.
pub const QUEUE_MAX: usize = 1_024;

/// The size of a peer's queue, in bytes. The largest message fits if there is no other one.
pub const QUEUE_BYTES_MAX: usize = MESSAGE_LEN_MAX;

/// The metadata key with the sender of a stream.
pub(crate) const NODE_KEY: &str = "blixard-node";

/// The metadata key with the intended receiver. Senders below feature level 3 omit it.
pub(crate) const TO_KEY: &str = "blixard-to";

/// The metadata key with a new node's [`Invite`].
pub(crate) const INVITE_KEY: &str = "blixard-invite";

/// The metadata key with the sender's own address.
pub(crate) const ADDRESS_KEY: &str = "blixard-address";

/// The peers of a node: their addresses and queues. The turn loop uses it to send messages, the
/// server to record who has connected.
#[derive(Clone)]
pub struct Peers {
    me: NodeId,
    dial: mpsc::UnboundedSender<Dial>,
    /// The first members of the directory, which begins with the voters.
    voters: watch::Sender<Vec<NodeId>>,
    table: Arc<Mutex<Table>>,
    metrics: Metrics,
}

#[derive(Default)]
struct Table {
    /// The other members.
    book: AddressBook<String>,
    /// The key of this node, if the directory lists it.
    #[cfg(not(madsim))]
    own_key: Option<Key>,
    links: BTreeMap<Route, Link>,
    dropped: u64,
    #[cfg(not(madsim))]
    packet_streams: Option<mpsc::Sender<packet_stream::PacketStream>>,
}

/// A message for a peer, with its part of the queue's size.
#[derive(Debug)]
struct Queued {
    message: Message,
    room: OwnedSemaphorePermit,
    since: Instant,
}

struct Link {
    queue: mpsc::Sender<Queued>,
    /// The bytes that are free in the queue.
    free: Arc<Semaphore>,
    address: watch::Sender<Address>,
    returned: Arc<Notify>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("me", &self.me).finish_non_exhaustive()
    }
}

impl Peers {
    /// The peers of a node, which introduces itself to them. The future maintains the connections
    /// until all clones are dropped.
    pub fn new(
        own: Own,
        connect: Connect,
        metrics: Metrics,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (dial, dials) = mpsc::unbounded_channel();
        let peers =
            Self { me: own.me, dial, voters: watch::Sender::default(), table: Arc::default(), metrics };
        (peers, link::keep(own, connect, dials))
    }

    /// Sets the nodes that the operator has named.
    pub fn configure(&self, peers: &[Member]) {
        let entry = |peer: &Member| (peer.node, Address { at: peer.address.clone(), key: peer.key });
        self.table().book.configure(peers.iter().map(entry));
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // No panic can leave the table half changed.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of messages dropped because the queue was full or the receiver unknown.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.table().dropped
    }

    /// Records that a node has opened a stream and announced its `address`. Drop the result when
    /// the stream ends. None if it is not the member that it claims to be, or one stranger too many.
    #[must_use]
    pub fn connected(&self, peer: Peer, address: Address, is_invited: bool) -> Option<Connected> {
        let mut table = self.table();
        let add = if is_invited { AddressBook::connected_with_invite } else { AddressBook::connected };
        let key = address.key;
        if !add(&mut table.book, peer, address) {
            return None;
        }
        // A stranger with the ID of a member must not end the pauses between attempts to reach that member.
        let has_key = |link: &&Link| link.address.borrow().key.is_none_or(|expected| Some(expected) == key);
        if let Some(link) = table.links.get(&Route::Member(peer.node)).filter(has_key) {
            link.returned.notify_one();
        }
        drop(table);
        Some(Connected { peers: self.clone(), peer })
    }

    /// Counts the connections of others to this node.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The last known address of a node.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<Address> {
        self.table().book.to_node(node).map(|(_, address)| address.clone())
    }

    /// The member at a `HOST:PORT`.
    #[must_use]
    pub fn member_at(&self, at: &str) -> Option<Address> {
        self.table().book.members().find(|(_, address)| address.at == at).map(|(_, address)| address.clone())
    }

    /// The member with a key. A host that has lost its store joins again with its old key and a higher ID.
    #[must_use]
    pub fn member_with(&self, key: Key) -> Option<NodeId> {
        self.table()
            .book
            .members()
            .filter(|(_, address)| address.key == Some(key))
            .map(|(node, _)| node)
            .max()
    }

    /// Whether `node` is a member with another key than this one.
    #[must_use]
    pub(crate) fn is_wrong_key(&self, node: NodeId, key: Option<Key>) -> bool {
        let table = self.table();
        table
            .book
            .members()
            .any(|(member, address)| member == node && address.key.is_some() && address.key != key)
    }

    /// Whether a caller with this key may be a member: some member has this key, or a version without
    /// keys, or no member is known yet.
    #[cfg(not(madsim))]
    #[must_use]
    pub(crate) fn may_be_member(&self, key: Option<Key>) -> bool {
        let table = self.table();
        let others = table.book.members().map(|(_, address)| address.key);
        let mut keys = others.chain(table.own_key.map(Some)).peekable();
        keys.peek().is_none() || keys.any(|known| known.is_none() || known == key)
    }

    /// Records the new `HOST:PORT` of a member, found by discovery.
    pub fn found(&self, node: NodeId, at: String) {
        self.table().book.found(node, at);
    }
}

/// An open stream from another node.
#[derive(Debug)]
pub struct Connected {
    peers: Peers,
    peer: Peer,
}

impl Drop for Connected {
    fn drop(&mut self) {
        let mut table = self.peers.table();
        table.book.disconnected(self.peer);
        table.drop_unused_links();
    }
}

impl Table {
    fn count_if_dropped(&mut self, was_queued: bool) {
        if !was_queued {
            self.dropped += 1;
            tracing::debug!(dropped = self.dropped, "dropped a message: queue full or node unknown");
        }
    }

    fn drop_unused_links(&mut self) {
        let book = &self.book;
        self.links.retain(|route, _| book.has(*route));
    }
}

/// Queues a message, and opens the link if there is none yet. False if the address is unknown or
/// the queue is full.
fn queue(
    links: &mut BTreeMap<Route, Link>,
    receiver: Option<(Route, &Address)>,
    message: Message,
    peers: &Peers,
) -> bool {
    let Some((route, address)) = receiver else { return false };
    let link = links.entry(route).or_insert_with(|| Link::open(route, address, peers));
    link.address.send_if_modified(|known| {
        let changed = known != address;
        if changed {
            known.clone_from(address);
        }
        changed
    });
    let len = message_len(&message).min(QUEUE_BYTES_MAX) as u32;
    let room = Arc::clone(&link.free).try_acquire_many_owned(len);
    room.is_ok_and(|room| link.queue.try_send(Queued { message, room, since: Instant::now() }).is_ok())
}

impl Link {
    fn open(route: Route, address: &Address, peers: &Peers) -> Self {
        let (Route::Member(peer) | Route::Guest(Peer { node: peer, .. })) = route;
        let (queue, messages) = mpsc::channel(QUEUE_MAX);
        let (address, addresses) = watch::channel(address.clone());
        let returned = Arc::<Notify>::default();
        // Fails only while the daemon ends.
        let _ = peers.dial.send(Dial {
            peer,
            is_stranger: matches!(route, Route::Guest(_)),
            addresses,
            first: None,
            messages,
            voters: peers.voters.subscribe(),
            returned: Arc::clone(&returned),
            is_reported: false,
        });
        Self { queue, free: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)), address, returned }
    }
}

impl blixard_runtime::Network for Peers {
    fn send(&mut self, to: NodeId, message: Message) {
        let mut table = self.table();
        let Table { book, links, .. } = &mut *table;
        let was_queued = queue(links, book.route(to, &message.body), message, self);
        table.count_if_dropped(was_queued);
    }

    fn answer(&mut self, to: Peer, message: Message) {
        let mut table = self.table();
        let Table { book, links, .. } = &mut *table;
        let was_queued = queue(links, book.to_peer(to), message, self);
        table.count_if_dropped(was_queued);
    }

    fn directory(&mut self, members: Vec<Member>) {
        let voters = members.iter().take(Settings::default().voters_max as usize);
        self.voters.send_replace(voters.map(|member| member.node).collect());
        let mut table = self.table();
        #[cfg(not(madsim))]
        {
            table.own_key = members.iter().find(|member| member.node == self.me).and_then(|own| own.key);
        }
        let others = members.into_iter().filter(|member| member.node != self.me);
        table.book.list(others.map(|member| {
            (member.node, member.incarnation, Address { at: member.address, key: member.key })
        }));
        table.drop_unused_links();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_node::ids::{ClusterId, Incarnation};
    use blixard_node::message::{Body, SnapshotChunk};
    use blixard_runtime::Network as _;

    use super::*;

    fn message() -> Message {
        Message { cluster: ClusterId(1), from: NodeId(1), incarnation: Incarnation(1), body: Body::WakeUp }
    }

    fn own() -> Own {
        Own { me: NodeId(1), address: "a:1".into(), invite: None }
    }

    fn at(place: &str) -> Address {
        Address { at: place.into(), key: None }
    }

    #[test]
    fn key_of_two_members_belongs_to_the_newer_one() {
        let (mut peers, key) = (unconnected().0, Key([7; 32]));
        peers.directory(
            [2, 4].map(|node| Member { key: Some(key), ..Member::at(NodeId(node), "a:1") }).into(),
        );
        assert_eq!(peers.member_with(key), Some(NodeId(4)));
    }

    #[cfg(not(madsim))]
    #[test]
    fn only_member_tells_strangers_from_members() {
        let (mut peers, own, other) = (unconnected().0, Some(Key([1; 32])), Some(Key([2; 32])));
        let accepted = |peers: &Peers| [own, other, None].map(|key| peers.may_be_member(key));
        assert_eq!(accepted(&peers), [true; 3], "no member is known yet");
        peers.directory(vec![Member::at(NodeId(1), "a:1")]);
        assert_eq!(accepted(&peers), [true; 3], "the cluster has no keys yet");
        peers.directory(vec![Member { key: own, ..Member::at(NodeId(1), "a:1") }]);
        assert_eq!(accepted(&peers), [true, false, false]);
    }

    /// Peers whose connections the test must accept itself.
    fn unconnected() -> (Peers, mpsc::UnboundedReceiver<link::Dial>) {
        let (dial, dials) = mpsc::unbounded_channel();
        let (voters, table, metrics) = Default::default();
        (Peers { me: NodeId(1), dial, voters, table, metrics }, dials)
    }

    #[test]
    fn messages_for_a_full_queue_are_dropped_and_counted() {
        let (mut peers, mut dials) = unconnected();
        peers.directory(vec![Member::at(NodeId(2), "a:1")]);
        for _ in 0..QUEUE_MAX + 3 {
            peers.send(NodeId(2), message());
        }
        let mut dial = dials.try_recv().expect("a link is dialled");
        peers.send(NodeId(9), message());
        assert_eq!(peers.dropped(), 4);
        let waiting = std::iter::from_fn(|| dial.messages.try_recv().ok()).count();
        assert_eq!(waiting, QUEUE_MAX);
    }

    #[test]
    fn queue_has_a_limit_in_bytes() {
        let (mut peers, mut dials) = unconnected();
        peers.directory(vec![Member::at(NodeId(2), "a:1")]);
        let large = |len: usize| {
            let data = vec![0; len].into();
            let chunk = SnapshotChunk { message: Box::default(), offset: 0, len: 0, crc: 0, data };
            Message { body: Body::SnapshotChunk(chunk), ..message() }
        };
        for _ in 0..5 {
            peers.send(NodeId(2), large(QUEUE_BYTES_MAX / 4));
        }
        assert_eq!(peers.dropped(), 2, "the messages are a little larger than their data");
        let mut dial = dials.try_recv().expect("a link is dialled");
        while dial.messages.try_recv().is_ok() {}
        peers.send(NodeId(2), large(QUEUE_BYTES_MAX));
        assert_eq!(peers.dropped(), 2, "a large message fits into an empty queue");
    }

    #[test]
    fn stream_follows_a_member_that_moved() {
        let (mut peers, mut dials) = unconnected();
        let incarnation = Incarnation(7);
        let n2 = Member { incarnation: Some(incarnation), ..Member::at(NodeId(2), "old:1") };
        peers.directory(vec![n2]);
        peers.send(NodeId(2), message());
        let dial = dials.try_recv().expect("a link is dialled");
        let _stream = peers.connected(Peer { node: NodeId(2), incarnation }, at("new:1"), false);
        peers.send(NodeId(2), message());
        assert_eq!(*dial.addresses.borrow(), at("new:1"));
    }

    #[test]
    fn link_to_a_node_that_asked_to_join_ends_with_its_stream() {
        let (mut peers, mut dials) = unconnected();
        let guest = Peer { node: NodeId(9), incarnation: Incarnation(1) };
        let stream = peers.connected(guest, at("g:1"), false);
        peers.answer(guest, message());
        let mut dial = dials.try_recv().expect("a link is dialled");
        drop(stream);
        peers.answer(guest, message());
        assert_eq!(peers.dropped(), 1);
        assert!(dial.is_stranger, "it must not see an invite");
        assert!(dial.messages.try_recv().is_ok() && dial.messages.is_closed());
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn pauses_between_failed_connections_grow() {
        let tries = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&tries);
        let start = tokio::time::Instant::now();
        let connect: Connect = Arc::new(move |_| {
            seen.lock().expect("not poisoned").push(start.elapsed());
            Box::pin(async { Err("refused".into()) })
        });
        let (mut peers, keep) = Peers::new(own(), connect, Metrics::default());
        let keeper = tokio::spawn(keep);
        peers.directory(vec![Member::at(NodeId(2), "b:1")]);
        for _ in 0..2_000 {
            peers.send(NodeId(2), message());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let tries = tries.lock().expect("not poisoned").clone();
        assert!((8..=50).contains(&tries.len()), "{} tries in 20 s", tries.len());
        let last = tries.windows(2).last().map(|pair| pair[1] - pair[0]);
        assert!(last >= Some(link::BACKOFF_MAX), "the last pause was {last:?}");
        drop(peers);
        keeper.await.expect("ends with its peers");
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn attempt_that_timed_out_is_repeated_at_once_while_there_are_messages() {
        let (tried, mut tries) = mpsc::unbounded_channel();
        let start = tokio::time::Instant::now();
        let connect: Connect = Arc::new(move |_| {
            let _ = tried.send(start.elapsed().as_millis());
            Box::pin(async {
                tokio::time::sleep(Duration::from_millis(500)).await;
                Err("timed out".into())
            })
        });
        let (mut peers, keep) = Peers::new(own(), connect, Metrics::default());
        tokio::spawn(keep);
        peers.directory(vec![Member::at(NodeId(2), "b:1")]);
        for _ in 0..10 {
            peers.send(NodeId(2), message());
            tokio::time::sleep(Duration::from_millis(310)).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let tries: Vec<_> = std::iter::from_fn(|| tries.try_recv().ok()).collect();
        assert_eq!(tries, [0, 500, 1_000, 1_500, 2_000, 2_500, 3_000]);
    }

    /// Peers whose connections are all refused, and the time of each attempt.
    fn refused() -> (Peers, mpsc::UnboundedReceiver<Instant>) {
        let (tried, tries) = mpsc::unbounded_channel();
        let connect: Connect = Arc::new(move |_| {
            let _ = tried.send(Instant::now());
            Box::pin(async { Err("refused".into()) })
        });
        let (peers, keep) = Peers::new(own(), connect, Metrics::default());
        tokio::spawn(keep);
        (peers, tries)
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn answer_to_a_stranger_is_tried_once() {
        let (mut peers, tries) = refused();
        let guest = Peer { node: NodeId(9), incarnation: Incarnation(1) };
        let _stream = peers.connected(guest, Address { key: Some(Key([9; 32])), ..at("g:1") }, false);
        peers.answer(guest, message());
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(tries.len(), 1);
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn only_the_key_of_a_member_ends_a_pause() {
        for (key, attempts) in [(Key([9; 32]), 1), (Key([2; 32]), 2)] {
            let (mut peers, tries) = refused();
            peers.directory(vec![Member { key: Some(Key([2; 32])), ..Member::at(NodeId(2), "b:1") }]);
            peers.send(NodeId(2), message());
            tokio::time::sleep(Duration::from_millis(10)).await;
            let peer = Peer { node: NodeId(2), incarnation: Incarnation(1) };
            let _stream = peers.connected(peer, Address { key: Some(key), ..at("b:1") }, false);
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert_eq!(tries.len(), attempts);
        }
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn peer_that_restarted_is_answered_without_a_pause() {
        let (mut peers, mut tries) = refused();
        peers.directory(vec![Member::at(NodeId(2), "b:1")]);
        for _ in 0..500 {
            peers.send(NodeId(2), message());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        while tries.try_recv().is_ok() {}

        let _stream =
            peers.connected(Peer { node: NodeId(2), incarnation: Incarnation(1) }, at("b:1"), false);
        peers.send(NodeId(2), message());
        let returned = tokio::time::Instant::now();
        let tried = tokio::time::timeout(2 * link::BACKOFF_MAX, tries.recv()).await;
        assert_eq!(tried, Ok(Some(returned)), "the answer was dropped, or waited");
    }
}
