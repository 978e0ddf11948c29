//! Streams between two members, with packets of the private network. They never lack TLS.

use std::io;
use std::time::{Duration, Instant};

use blixard_node::ids::NodeId;
use blixard_node::key::Key;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsStream;

use super::tcp;
use super::{Address, Peers, Tls};

/// The protocol that the caller names in the TLS handshake.
pub(super) const PROTOCOL: &[u8] = b"blixard-net";

const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// A stream fails if its data is unacknowledged for this time. After an outage, a new stream is faster than
/// the next attempt of TCP.
const UNACKNOWLEDGED_MAX_MS: u32 = 2_000;

/// The time between two looks at the member directory, while packets pass.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The most streams that wait for the private network to take them.
const BACKLOG: usize = 256;

#[derive(Debug)]
pub(crate) struct PacketStream {
    pub(crate) stream: Box<TlsStream<TcpStream>>,
    pub(crate) member: Membership,
}

/// The member at the other end of a stream.
#[derive(Debug)]
pub(crate) struct Membership {
    node: NodeId,
    key: Key,
    checked: Instant,
}

impl Membership {
    fn of(key: Key, peers: &Peers) -> io::Result<Self> {
        let node = peers.member_with(key).ok_or_else(|| io::Error::other("no member has this key"))?;
        Ok(Self { node, key, checked: Instant::now() })
    }

    /// Fails once the member has been removed.
    pub(crate) fn check(&mut self, peers: &Peers) -> io::Result<NodeId> {
        if self.checked.elapsed() >= CHECK_EVERY {
            *self = Self::of(self.key, peers)?;
        }
        Ok(self.node)
    }
}

impl PacketStream {
    pub(crate) async fn connect(to: NodeId, peers: &Peers, tls: &Tls) -> io::Result<Self> {
        let Some(Address { at, key: Some(key) }) = peers.address(to) else {
            return Err(io::Error::other("the member directory has no key for it"));
        };
        let member = Membership::of(key, peers)?;
        let stream = tcp::connect(&at).await?;
        stream.set_nodelay(true)?;
        set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MAX_MS)?;
        let tls = tls.for_protocol(PROTOCOL);
        let stream = timeout(HANDSHAKE_MAX, tls.connect(stream, |proved| proved == key)).await??;
        Ok(Self { stream: Box::new(stream), member })
    }

    /// Fails if the caller is no member.
    pub(super) fn accept(stream: TlsStream<TcpStream>, key: Key, peers: &Peers) -> io::Result<Self> {
        Ok(Self { stream: Box::new(stream), member: Membership::of(key, peers)? })
    }

    /// Gives the stream to the private network, or closes it.
    pub(super) fn pass_on(self, peers: &Peers) {
        if let Some(streams) = &peers.table().packet_streams {
            let _ = streams.try_send(self);
        }
    }
}

impl Peers {
    /// The streams that members open from now on.
    pub(crate) fn packet_streams(&self) -> mpsc::Receiver<PacketStream> {
        let (sender, streams) = mpsc::channel(BACKLOG);
        self.table().packet_streams = Some(sender);
        streams
    }

    /// The ports of the other members.
    pub(crate) fn ports(&self) -> Vec<u16> {
        let port = |(_, address): (_, &Address)| address.at.rsplit_once(':')?.1.parse().ok();
        self.table().book.members().filter_map(port).collect()
    }
}
