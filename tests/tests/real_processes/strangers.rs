//! Strangers that know the IDs and the addresses of the members.

use std::time::{Duration, Instant};

use blixard_node::codec::encode_message;
use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::message::{Body, Message};
use blixard_proto::v1::PeerFrame;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;

use super::cluster::{Cluster, all_well};

/// Opens a stream without TLS to a member, under the ID and the address of the victim.
async fn pose_as(cluster: &Cluster, victim: u64, to: u64) -> mpsc::Sender<PeerFrame> {
    let mut client = PeerServiceClient::connect(format!("http://{}", cluster.address(to))).await.unwrap();
    let (frames, stream) = mpsc::channel(256);
    let mut request = Request::new(ReceiverStream::new(stream));
    request.metadata_mut().insert("blixard-node", victim.into());
    request.metadata_mut().insert("blixard-address", cluster.address(victim).parse().unwrap());
    tokio::spawn(async move { client.exchange(request).await });
    frames
}

fn request_to_join(node: u64) -> PeerFrame {
    let body = Body::Join(Box::default());
    let join = Message { cluster: ClusterId(0), from: NodeId(node), incarnation: Incarnation(7), body };
    PeerFrame { message: encode_message(&join).into() }
}

/// The members refuse the stranger at the address that it has announced. The victim once took that for its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_for_a_stranger_do_not_end_a_member() {
    let cluster = Cluster::three().await;
    let victim = cluster.member(false).await;
    let mut streams = Vec::new();
    for to in cluster.ids().into_iter().filter(|id| *id != victim) {
        streams.push(pose_as(&cluster, victim, to).await);
    }
    let frame = request_to_join(victim);
    // The victim asks the members once per second. The refusals must arrive before the real answers.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        for stream in streams.iter().cycle().take(600) {
            stream.send(frame.clone()).await.expect("the member listens to the stranger");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let log = cluster.logged(victim);
    assert!(!log.contains("refused by the cluster"), "{log}");
    assert!(log.contains("but not its key"), "the refusals must arrive without a key: {log}");
    cluster.until("all members are well", all_well).await;
}

/// The voters elect a new leader at once when the streams of the old one end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_streams_of_a_stranger_cause_no_election() {
    let cluster = Cluster::three().await;
    let elections =
        || cluster.ids().into_iter().map(|id| cluster.logged(id).matches("became leader").count());
    let before: usize = elections().sum();
    for _ in 0..40 {
        let leader = cluster.leader().await;
        for to in cluster.ids().into_iter().filter(|id| *id != leader) {
            pose_as(&cluster, leader, to).await.send(request_to_join(leader)).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // A busy machine can cause one election.
    assert!(elections().sum::<usize>() <= before + 1, "{}", cluster.logged(1));
}
