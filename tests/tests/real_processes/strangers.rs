//! Strangers that know the IDs and the addresses of the members.

use std::time::{Duration, Instant, SystemTime};

use blixard::net::{Invite, KeyPair};
use blixard_node::codec::encode_message;
use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::message::{Body, Message};
use blixard_proto::v1::PeerFrame;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;

use super::cluster::{Cluster, TIMEOUT, all_well};
use super::guests::eventually;
use super::recovery::invite;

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

fn frame(node: u64, body: Body) -> PeerFrame {
    let message = Message { cluster: ClusterId(0), from: NodeId(node), incarnation: Incarnation(7), body };
    PeerFrame { message: encode_message(&message).into() }
}

fn request_to_join(node: u64) -> PeerFrame {
    frame(node, Body::Join(Box::default()))
}

/// Shows an invite to member 1, and sends 9 MB. That takes more than a minute at the rate of strangers.
async fn flood_with(cluster: &Cluster, invite: &Invite) {
    let mut client = PeerServiceClient::connect(format!("http://{}", cluster.address(1))).await.unwrap();
    let frame = frame(invite.node.0, Body::Refused { reason: "x".repeat(60_000), below: None });
    let mut request = Request::new(tokio_stream::iter(vec![frame; 150]));
    request.metadata_mut().insert("blixard-node", invite.node.0.into());
    request.metadata_mut().insert("blixard-address", "127.0.0.1:1".parse().unwrap());
    request.metadata_mut().insert("blixard-invite", invite.to_string().parse().unwrap());
    client.exchange(request).await.unwrap();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invite_that_a_stranger_has_signed_does_not_lift_the_rate_limit() {
    let cluster = Cluster::one().await;
    // Until the member has a directory, any caller may be a member.
    eventually("member 1 has joined", || cluster.logged(1).contains("joined the cluster"));
    let real: Invite = invite(&cluster, 1, 2).parse().unwrap();
    let began = Instant::now();
    timeout(TIMEOUT, flood_with(&cluster, &real)).await.expect("an invited host has no rate limit");
    let enough = 3 * began.elapsed() + Duration::from_secs(2);

    let key = KeyPair::generate().unwrap();
    let forged = Invite::new(real.cluster, real.node, &real.by, &key, SystemTime::now());
    let flood = timeout(enough.min(TIMEOUT), flood_with(&cluster, &forged)).await;
    assert!(flood.is_err(), "the member has read all messages within {enough:?}");
}
