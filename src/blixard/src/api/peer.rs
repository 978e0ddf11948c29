//! The `PeerService` of the gRPC interface: messages from other members.
//!
//! A stream belongs to one member. It ends if a frame cannot be decoded or comes from another
//! member. The node itself checks the rest.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use blixard_node::codec::decode_message;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::member::Peer;
use blixard_node::message::{Body, Message};
use blixard_proto::v1::peer_service_server::PeerService;
use blixard_proto::v1::{IdentifyRequest, IdentifyResponse, PeerEnd, PeerFrame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::pace::Pace;
use super::{Services, access};
use crate::mailbox::Delivery;
use crate::net::{ADDRESS_KEY, Address, INVITE_KEY, Invite, NODE_KEY, TO_KEY};

/// The longest address of a peer, in bytes.
const ADDRESS_LEN_MAX: usize = 256;

/// The memory of the newest message in a stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Room {
    newest: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    /// The memory for messages that have none when they are complete.
    others: Option<(Arc<Semaphore>, Arc<Pace>)>,
}

impl Room {
    #[cfg(not(madsim))]
    pub(super) fn new(others: (Arc<Semaphore>, Arc<Pace>)) -> Self {
        Self { newest: Arc::default(), others: Some(others) }
    }

    #[cfg(not(madsim))]
    pub(super) fn put(&self, room: OwnedSemaphorePermit) {
        *self.newest.lock().unwrap_or_else(PoisonError::into_inner) = Some(room);
    }

    /// Waits if the message, which has `len` bytes, has no memory yet.
    pub(super) async fn take(&self, len: usize, is_invited: bool) -> Option<OwnedSemaphorePermit> {
        let room = self.newest.lock().unwrap_or_else(PoisonError::into_inner).take();
        match (room, &self.others) {
            (None, Some((others, pace))) => {
                if !is_invited {
                    sleep(pace.delay(len as u32, Instant::now())).await;
                }
                Arc::clone(others).acquire_many_owned(len as u32).await.ok()
            }
            (room, _) => room,
        }
    }
}

#[tonic::async_trait]
impl PeerService for Services {
    async fn exchange(&self, request: Request<Streaming<PeerFrame>>) -> Result<Response<PeerEnd>, Status> {
        let key = access::key(&request);
        let from = sender(request.metadata())?;
        check_receiver(request.metadata(), self.me)?;
        let address = text(request.metadata(), ADDRESS_KEY)?.to_owned();
        if address.is_empty() || address.len() > ADDRESS_LEN_MAX {
            return Err(Status::invalid_argument(format!("{ADDRESS_KEY} is not an address")));
        }
        let invited_by = self.invited_by(from, request.metadata()).await;
        let room = request.extensions().get::<Room>().cloned().unwrap_or_default();
        let mut frames = request.into_inner();
        // The first message has the sender's incarnation, which is needed to record the connection.
        let Some(frame) = frames.message().await? else { return Ok(Response::new(PeerEnd {})) };
        let first = read(&frame, from, self.me)?;
        let peer = Peer { node: from, incarnation: first.incarnation };
        tracing::debug!(peer = from.0, address, "peer connected");
        let credentials = Credentials { key, invited_by };
        let is_invited = invited_by.is_some_and(|key| self.is_of_member(key));
        let connected = self.peers.connected(peer, Address { at: address, key }, is_invited);
        if connected.is_none() && self.peers.is_wrong_key(from, key) {
            tracing::warn!(
                peer = from.0,
                "a node uses the ID of this member, but not its key. If it is this member with an older version, upgrade it"
            );
        }
        let first =
            Delivery { message: first, credentials, room: room.take(frame.message.len(), is_invited).await };
        drop(frame);
        let ended = self.deliver_all(peer, first, (&room, is_invited), frames).await;
        // Otherwise a stranger could make the voters believe that their leader has ended.
        if connected.is_some() && !self.peers.is_wrong_key(from, key) {
            self.node.sink()(Input::Disconnected { node: from });
        }
        if let Err(status) = &ended {
            tracing::debug!(peer = from.0, %status, "stream from peer ended");
        }
        ended.map(|()| Response::new(PeerEnd {}))
    }

    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        let own =
            self.node.status().await.ok_or_else(|| Status::unavailable("this node is shutting down"))?;
        Ok(Response::new(IdentifyResponse { node: own.node.0, cluster: own.cluster.0 }))
    }
}

impl Services {
    fn is_of_member(&self, key: Key) -> bool {
        self.peers.member_with(key).is_some() || self.key.as_ref().is_some_and(|own| own.public() == key)
    }

    /// The key that has signed the invite of a new node. Anybody can sign one.
    async fn invited_by(&self, node: NodeId, metadata: &MetadataMap) -> Option<Key> {
        let invite: Invite = metadata.get(INVITE_KEY)?.to_str().ok()?.parse().ok()?;
        invite.invited_by(self.node.status().await?.cluster, node, SystemTime::now())
    }

    /// Delivers the messages of a stream to the node until it ends.
    async fn deliver_all(
        &self,
        peer: Peer,
        first: Delivery,
        (room, is_invited): (&Room, bool),
        mut frames: Streaming<PeerFrame>,
    ) -> Result<(), Status> {
        let credentials = first.credentials;
        let mut next = Some(first);
        while let Some(delivery) = next {
            if delivery.message.incarnation != peer.incarnation {
                return Err(Status::invalid_argument("the incarnation differs from the first message's"));
            }
            if !self.node.deliver(delivery).await {
                return Err(Status::unavailable("this node is shutting down"));
            }
            next = match frames.message().await? {
                Some(frame) => {
                    let message = read(&frame, peer.node, self.me)?;
                    Some(Delivery {
                        message,
                        credentials,
                        room: room.take(frame.message.len(), is_invited).await,
                    })
                }
                None => None,
            };
        }
        Ok(())
    }
}

/// Decodes a frame and checks its sender. A node with the receiver's own ID may only ask to join,
/// so that it gets an answer with the reason of the refusal.
fn read(frame: &PeerFrame, from: NodeId, me: NodeId) -> Result<Message, Status> {
    let message = decode_message(&frame.message).map_err(|error| {
        tracing::warn!(peer = from.0, %error, "received an invalid message");
        Status::invalid_argument(error.to_string())
    })?;
    if message.from != from {
        tracing::warn!(peer = from.0, sender = message.from.0, "received a message with a wrong sender");
        return Err(Status::invalid_argument(format!(
            "a message from {} arrived on the stream of {from}",
            message.from
        )));
    }
    if from == me && !matches!(message.body, Body::Join(_)) {
        return Err(Status::invalid_argument(format!("{me} is the receiver's own node ID")));
    }
    Ok(message)
}

fn sender(metadata: &MetadataMap) -> Result<NodeId, Status> {
    let node = text(metadata, NODE_KEY)?.parse().ok().filter(|node| *node > 0);
    node.map(NodeId).ok_or_else(|| Status::invalid_argument(format!("{NODE_KEY} is not a node ID")))
}

/// Refuses a stream that is intended for another node. An address may now belong to another node
/// than before.
fn check_receiver(metadata: &MetadataMap, me: NodeId) -> Result<(), Status> {
    let Some(to) = metadata.get(TO_KEY) else { return Ok(()) };
    if to.to_str().ok().and_then(|to| to.parse().ok()) == Some(me.0) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!("this is {me}, but the stream is intended for another node")))
}

fn text<'a>(metadata: &'a MetadataMap, key: &'static str) -> Result<&'a str, Status> {
    metadata
        .get(key)
        .and_then(|value| value.to_str().ok())
        .ok_or_else(|| Status::invalid_argument(format!("{key} is missing in the metadata")))
}

#[cfg(test)]
mod tests {
    use blixard_node::codec::encode_message;
    use blixard_node::ids::{ClusterId, Incarnation};

    use super::*;

    fn frame(from: u64) -> PeerFrame {
        let message = Message {
            cluster: ClusterId(1),
            from: NodeId(from),
            incarnation: Incarnation(1),
            body: Body::WakeUp,
        };
        PeerFrame { message: encode_message(&message).into() }
    }

    #[test]
    fn message_with_a_wrong_sender_is_refused() {
        let me = NodeId(1);
        assert!(read(&frame(2), NodeId(2), me).is_ok());
        assert!(read(&frame(3), NodeId(2), me).is_err());
        assert!(read(&frame(1), me, me).is_err(), "only a request to join may have the receiver's ID");
        assert!(read(&PeerFrame { message: vec![0xff; 9].into() }, NodeId(2), me).is_err());
    }

    #[test]
    fn stream_without_sender_or_for_another_receiver_is_refused() {
        let mut metadata = MetadataMap::new();
        assert!(sender(&metadata).is_err());
        assert!(check_receiver(&metadata, NodeId(1)).is_ok(), "older nodes omit the receiver");
        for (value, is_ok) in [("2", true), ("1", true), ("0", false), ("x", false)] {
            metadata.insert(NODE_KEY, value.parse().expect("ascii"));
            assert_eq!(sender(&metadata).is_ok(), is_ok, "{value}");
        }
        for (value, is_ok) in [("1", true), ("2", false), ("x", false)] {
            metadata.insert(TO_KEY, value.parse().expect("ascii"));
            assert_eq!(check_receiver(&metadata, NodeId(1)).is_ok(), is_ok, "{value}");
        }
    }
}
