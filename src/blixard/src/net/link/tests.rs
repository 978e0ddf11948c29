use blixard_node::codec::decode_message;
use blixard_node::ids::{ClusterId, Incarnation};
use blixard_node::member::Member;
use blixard_node::message::{Body, Message};
use blixard_proto::v1::peer_service_server::{PeerService, PeerServiceServer};
use blixard_proto::v1::{IdentifyRequest, IdentifyResponse, PeerEnd};
use blixard_runtime::Network as _;
use hyper_util::rt::TokioIo;
use tokio::time::sleep;
use tonic::{Response, Streaming};

use super::*;
use crate::metrics::Metrics;
use crate::net::{Peers, endpoint};

const PEER: NodeId = NodeId(2);
/// An address at which connecting never ends.
const HUNG: &str = "hung:1";

/// A peer that takes some time for each message.
#[derive(Clone)]
struct Receiver {
    delay: Duration,
    /// The numbers of the messages in each complete stream.
    complete: watch::Sender<Vec<Vec<u64>>>,
}

#[tonic::async_trait]
impl PeerService for Receiver {
    async fn exchange(&self, request: Request<Streaming<PeerFrame>>) -> Result<Response<PeerEnd>, Status> {
        let (mut frames, mut numbers) = (request.into_inner(), Vec::new());
        let _open = self.complete.subscribe();
        while let Some(frame) = frames.message().await? {
            sleep(self.delay).await;
            numbers.push(decode_message(&frame.message).expect("a valid message").cluster.0);
        }
        self.complete.send_modify(|streams| streams.push(numbers));
        Ok(Response::new(PeerEnd {}))
    }

    async fn identify(&self, _: Request<IdentifyRequest>) -> Result<Response<IdentifyResponse>, Status> {
        Err(Status::unimplemented("links do not ask"))
    }
}

impl Receiver {
    fn open_streams(&self) -> usize {
        self.complete.receiver_count()
    }
}

/// A directory of seven members that begins with the voter `first`.
fn directory(first: u64) -> Vec<Member> {
    let others = (1..=7).rev().filter(|node| *node != first);
    std::iter::once(first).chain(others).map(|node| Member::at(NodeId(node), "b:1")).collect()
}

/// Two workers, connected in memory.
fn pair(delay: Duration) -> (Peers, Receiver) {
    pair_after_outage(delay, Duration::ZERO)
}

/// The same, but attempts to connect time out if they begin during the outage.
fn pair_after_outage(delay: Duration, outage: Duration) -> (Peers, Receiver) {
    let healed = tokio::time::Instant::now() + outage;
    let receiver = Receiver { delay, complete: watch::Sender::default() };
    let (accept, accepted) = mpsc::channel::<std::io::Result<_>>(8);
    let server = tonic::transport::Server::builder().add_service(PeerServiceServer::new(receiver.clone()));
    tokio::spawn(server.serve_with_incoming(ReceiverStream::new(accepted)));
    let connector = tower::service_fn(move |_| {
        let (near, far) = tokio::io::duplex(4_096);
        std::future::ready(accept.try_send(Ok(far)).map(|()| TokioIo::new(near)))
    });
    let connect: Connect = Arc::new(move |address| {
        let connector = connector.clone();
        Box::pin(async move {
            if address.at == HUNG {
                std::future::pending::<()>().await;
            }
            if tokio::time::Instant::now() < healed {
                sleep(BACKOFF_MAX).await;
                return Err("timed out".into());
            }
            Ok(endpoint(&address.at)?.connect_with_connector(connector).await?)
        })
    });
    let own = Own { me: NodeId(1), address: "a:1".into(), invite: None };
    let (mut peers, keep) = Peers::new(own, connect, Metrics::default());
    tokio::spawn(keep);
    peers.directory(directory(7));
    (peers, receiver)
}

/// Sends numbered messages, each followed by a pause.
async fn send(peers: &mut Peers, pauses: &[Duration]) {
    for (number, pause) in (1..).zip(pauses) {
        let (cluster, incarnation) = (ClusterId(number), Incarnation(1));
        peers.send(PEER, Message { cluster, from: NodeId(1), incarnation, body: Body::WakeUp });
        sleep(*pause).await;
    }
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn idle_stream_ends_and_the_next_message_opens_another() {
    let (mut peers, receiver) = pair(Duration::ZERO);
    let (short, long) = (IDLE_MAX * 9 / 10, IDLE_MAX * 11 / 10);
    send(&mut peers, &[short, short, long, long]).await;
    assert_eq!(*receiver.complete.borrow(), [vec![1, 2, 3], vec![4]]);
    assert_eq!(receiver.open_streams(), 0);
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn last_message_of_an_outage_arrives_and_older_ones_do_not() {
    let (mut peers, receiver) = pair_after_outage(Duration::ZERO, Duration::from_millis(1_400));
    let heartbeat = Duration::from_millis(400);
    send(&mut peers, &[heartbeat, heartbeat, heartbeat, IDLE_MAX * 2]).await;
    assert_eq!(*receiver.complete.borrow(), [[4]]);
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn first_message_after_a_move_goes_to_the_new_address() {
    let (mut peers, receiver) = pair(Duration::ZERO);
    send(&mut peers, &[Duration::from_secs(1)]).await;
    peers.found(PEER, "c:1".into());
    send(&mut peers, &[Duration::from_secs(1), IDLE_MAX * 2]).await;
    assert_eq!(receiver.complete.borrow().last(), Some(&vec![1, 2]));
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn hung_process_at_the_old_address_delays_no_message_for_the_new_one() {
    let (mut peers, receiver) = pair(Duration::ZERO);
    peers.found(PEER, HUNG.into());
    send(&mut peers, &[Duration::from_secs(1)]).await;
    peers.found(PEER, "c:1".into());
    send(&mut peers, &[IDLE_MAX * 2]).await;
    assert_eq!(*receiver.complete.borrow(), [[1]]);
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn slow_peer_loses_no_message_while_an_idle_stream_ends() {
    let (mut peers, receiver) = pair(IDLE_MAX * 3);
    send(&mut peers, &[IDLE_MAX * 2, IDLE_MAX * 5]).await;
    assert_eq!(*receiver.complete.borrow(), [[1], [2]]);
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn removed_peer_cannot_keep_an_idle_stream_open() {
    let (mut peers, receiver) = pair(IDLE_MAX * 100);
    send(&mut peers, &[IDLE_MAX * 2]).await;
    assert_eq!(receiver.open_streams(), 1);
    peers.directory(Vec::new());
    sleep(Duration::from_millis(10)).await;
    assert_eq!(receiver.open_streams(), 0);
}

#[tokio::test(flavor = "current_thread", start_paused = true)]
async fn idle_stream_stays_open_while_either_end_votes() {
    for voter in [1, PEER.0] {
        let (mut peers, receiver) = pair(Duration::ZERO);
        peers.directory(directory(voter));
        send(&mut peers, &[IDLE_MAX * 10]).await;
        assert_eq!(receiver.open_streams(), 1);
        peers.directory(directory(7));
        sleep(IDLE_MAX * 2).await;
        assert_eq!(receiver.open_streams(), 0);
    }
}

#[test]
fn simulator_closes_idle_connections_after_the_same_time() {
    assert_eq!(Duration::from_nanos(blixard_sim::backends::network::IDLE_MAX.as_nanos()), IDLE_MAX);
}
