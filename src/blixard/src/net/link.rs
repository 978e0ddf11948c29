//! The stream to one peer: connect, send messages, and connect again when the connection breaks.
//! A stream between workers ends when it is idle, and the next message opens a new one.

use std::iter::from_fn;
use std::sync::Arc;
use std::time::Duration;

use blixard_node::codec::encode_message;
use blixard_node::ids::NodeId;
use blixard_proto::v1::PeerFrame;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::transport::{connect_without_key, root_cause};
use super::{ADDRESS_KEY, Address, Connect, INVITE_KEY, NODE_KEY, Queued, TO_KEY};
use crate::net::Invite;

/// The pause after the first failure. It doubles with each further one. It counts from the start of the
/// attempt: after an outage, a host has less than a second to renew its lease.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The longest pause. It is shorter than an election timeout, so a restarted peer gets messages in
/// time.
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// After a failure, messages of up to this age wait for the next attempt. So the last heartbeat leaves as soon
/// as an outage ends: the next one could be too late.
const FRESH_MAX: Duration = BACKOFF_MAX;

/// How long connecting may take.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A stream ends after this time without a message. It is longer than any pause between heartbeats.
///
/// Hosts without a leader ask all members in turn. So an outage would leave each host connected to every other one.
/// Streams of voters stay open, because the next leader must reach all hosts at once.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The length of the queue between [`pump`] and the connection. The connection sends all that is in it together, so
/// it has room for the messages of a whole turn.
const FRAMES_MAX: usize = blixard_runtime::TURN_INPUTS_MAX;

/// The introduction of a node that opens a stream.
#[derive(Clone, Debug)]
pub struct Own {
    pub me: NodeId,
    pub address: String,
    /// The invite of a new node.
    pub invite: Option<Invite>,
}

/// A peer to connect to until its queue is closed.
pub(super) struct Dial {
    pub(super) peer: NodeId,
    /// The peer has only connected to this node, and must not see its invite.
    pub(super) is_stranger: bool,
    pub(super) addresses: watch::Receiver<Address>,
    /// The oldest message, if it has left the queue already.
    pub(super) first: Option<Queued>,
    pub(super) messages: mpsc::Receiver<Queued>,
    pub(super) voters: watch::Receiver<Vec<NodeId>>,
    /// Notified when the peer connects to this node, which means that it is reachable again.
    pub(super) returned: Arc<Notify>,
    /// Whether the log says that the peer cannot be reached.
    pub(super) is_reported: bool,
}

impl Dial {
    /// Waits until there is a message to send. False if the queue is closed.
    async fn has_message(&mut self) -> bool {
        if self.first.is_none() {
            self.first = self.messages.recv().await;
        }
        self.first.is_some()
    }

    /// Drops the messages that are older than [`FRESH_MAX`]. Drops all for a stranger, which could otherwise
    /// cause several connections to any address with a single message.
    fn drop_outdated(&mut self) {
        let may_wait = !self.is_stranger && !self.messages.is_closed();
        let mut waiting = self.first.take().into_iter().chain(from_fn(|| self.messages.try_recv().ok()));
        self.first = waiting.find(|queued| may_wait && queued.since.elapsed() <= FRESH_MAX);
    }
}

/// Keeps a stream to each peer.
pub(super) async fn keep(own: Own, connect: Connect, mut dials: mpsc::UnboundedReceiver<Dial>) {
    while let Some(dial) = dials.recv().await {
        tokio::spawn(keep_one(own.clone(), connect.clone(), dial));
    }
}

async fn keep_one(own: Own, connect: Connect, mut dial: Dial) {
    let mut backoff = BACKOFF_MIN;
    while dial.has_message().await {
        let address = dial.addresses.borrow_and_update().clone();
        let began = tokio::time::Instant::now();
        let ended = exchange(&own, &connect, &address, &mut dial).await;
        if ended != Ended::Idle {
            dial.drop_outdated();
        }
        match ended {
            Ended::Closed => return,
            Ended::Moved | Ended::Idle => backoff = BACKOFF_MIN,
            Ended::Broken(reason) => {
                if began.elapsed() > CONNECT_MAX {
                    backoff = BACKOFF_MIN;
                }
                // The first failure may only be a restart of the peer.
                if backoff == BACKOFF_MIN || dial.is_reported {
                    tracing::debug!(
                        node = dial.peer.0,
                        address = address.at,
                        reason,
                        "stream to a node ended"
                    );
                } else {
                    dial.is_reported = true;
                    tracing::warn!(
                        node = dial.peer.0,
                        address = address.at,
                        reason,
                        "cannot reach a node, trying again"
                    );
                }
                let returned = pause(backoff.saturating_sub(began.elapsed()), &mut dial).await;
                backoff = if returned { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
            }
        }
    }
}

/// Waits before the next attempt. Returns true at once if the peer connects to this node or has a new address.
async fn pause(backoff: Duration, dial: &mut Dial) -> bool {
    tokio::select! {
        // Without `biased`, tokio picks a branch at random, and a simulation could not repeat it.
        biased;
        () = dial.returned.notified() => true,
        Ok(()) = dial.addresses.changed() => true,
        () = tokio::time::sleep(backoff) => false,
    }
}

#[derive(PartialEq)]
enum Ended {
    /// This node no longer needs the stream.
    Closed,
    /// There was no message for [`IDLE_MAX`].
    Idle,
    /// The peer has a new address.
    Moved,
    /// The connection failed.
    Broken(String),
}

async fn exchange(own: &Own, connect: &Connect, address: &Address, dial: &mut Dial) -> Ended {
    // Nothing shows that a stranger without a key is at the address that it has announced. A member there would
    // believe the answers if they came with this node's key.
    let connect = if dial.is_stranger && address.key.is_none() { &connect_without_key() } else { connect };
    let connected = tokio::select! {
        biased;
        // Messages for the new address would be outdated before a hung process at the old one times out.
        Ok(()) = dial.addresses.changed() => return Ended::Moved,
        connected = tokio::time::timeout(CONNECT_MAX, connect(address.clone())) => connected,
    };
    let channel = match connected {
        Ok(Ok(channel)) => channel,
        Ok(Err(error)) => return Ended::Broken(root_cause(&*error)),
        Err(_) => return Ended::Broken(format!("no connection within {CONNECT_MAX:?}")),
    };
    let (frames, stream) = mpsc::channel(FRAMES_MAX);
    let mut request = Request::new(ReceiverStream::new(stream));
    request.metadata_mut().insert(NODE_KEY, MetadataValue::from(own.me.0));
    request.metadata_mut().insert(TO_KEY, MetadataValue::from(dial.peer.0));
    if let Ok(address) = MetadataValue::try_from(own.address.as_str()) {
        request.metadata_mut().insert(ADDRESS_KEY, address);
    }
    let invite = own.invite.as_ref().filter(|_| !dial.is_stranger);
    if let Some(invite) = invite.and_then(|invite| MetadataValue::try_from(invite.to_string()).ok()) {
        request.metadata_mut().insert(INVITE_KEY, invite);
    }
    let mut client = PeerServiceClient::new(channel);
    if std::mem::take(&mut dial.is_reported) {
        tracing::info!(node = dial.peer.0, address = address.at, "reached a node again");
    }
    let Dial { addresses, first, messages, voters, peer, is_stranger, .. } = dial;
    let stays_open = || !*is_stranger && voters.borrow().iter().any(|voter| [own.me, *peer].contains(voter));
    let mut call = std::pin::pin!(client.exchange(request));
    let ended = tokio::select! {
        biased;
        ended = &mut call => {
            let status = ended.err().unwrap_or_else(|| Status::unavailable("closed by the peer"));
            Ended::Broken(status.to_string())
        }
        // The message that has brought a new address must not go to the old one.
        Ok(()) = addresses.changed() => Ended::Moved,
        ended = pump(first, messages, frames, stays_open) => ended,
    };
    if ended != Ended::Idle {
        return ended;
    }
    // The last message may still be on its way. The peer answers when it has read everything.
    tokio::select! {
        biased;
        answer = call => answer.map_or_else(|status| Ended::Broken(status.to_string()), |_| Ended::Idle),
        changed = addresses.changed() => changed.map_or(Ended::Closed, |()| Ended::Moved),
    }
}

/// Sends messages to the stream until the queue is closed or idle. If the stream ends, this waits forever,
/// because the call itself returns the error.
async fn pump(
    first: &mut Option<Queued>,
    messages: &mut mpsc::Receiver<Queued>,
    frames: mpsc::Sender<PeerFrame>,
    stays_open: impl Fn() -> bool,
) -> Ended {
    loop {
        let next = match first.take() {
            None => tokio::time::timeout(IDLE_MAX, messages.recv()).await,
            first => Ok(first),
        };
        let Queued { message, room, .. } = match next {
            Ok(Some(queued)) => queued,
            Ok(None) => return Ended::Closed,
            Err(_) if stays_open() => continue,
            Err(_) => return Ended::Idle,
        };
        let frame = Encoded { bytes: encode_message(&message), _room: room };
        drop(message);
        if frames.send(PeerFrame { message: Bytes::from_owner(frame) }).await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// An encoded message. It keeps its part of the queue's size until it is sent.
struct Encoded {
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(all(test, not(madsim)))]
mod tests;
