//! The budget for connections. Attackers write the frames of HTTP/2 by hand, and read nothing. Honest
//! clients must not notice the budget.

use std::io::{ErrorKind, Read as _, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use blixard::net::local_socket;
use blixard_proto::v1::StatusRequest;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;

use super::cluster::{Cluster, TIMEOUT};
use super::dashboard::https::Visitor;
use super::images::{cli, random_bytes};
use super::memory::{local_user, peak_mib};

/// The number of connections that a daemon accepts from the network, and from each user.
const CONNECTIONS: usize = 256;

/// The budget for connections is 24 MiB. The calls of closed connections end a moment later, so a daemon
/// can need twice as much. Without a budget, it needed 138 to 672 MiB.
const GROWTH_MAX_MIB: u64 = 72;

fn frame(kind: u8, flags: u8, stream: u32, content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
}

/// The preface of a client, with empty settings.
fn preface() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[])].concat()
}

/// The head of a call with further headers, which have one byte each.
fn call(stream: u32, method: &str, headers: usize) -> Vec<u8> {
    let path = format!("/blixard.v1.{method}");
    // The numbers are from the static table of HPACK: POST, http, the path, and accept-charset.
    let head = [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes(), &vec![0x8f; headers]].concat();
    frame(1, 4, stream, &head)
}

/// The priority of a stream that depends on `stream`. It is an error if that is the stream itself.
fn dependency(stream: u32) -> Vec<u8> {
    [&stream.to_be_bytes()[..], &[0]].concat()
}

/// Sends the same bytes through as many connections as a daemon accepts.
async fn flood<S: Write>(frames: &[u8], connect: impl Fn(&Cluster) -> S) {
    let cluster = Cluster::one().await;
    let before = peak_mib(cluster.pid(1));
    let mut open: Vec<_> = (0..CONNECTIONS).map(|_| connect(&cluster)).collect();
    for stream in &mut open {
        // The daemon may have closed it.
        let _ = stream.write_all(&[&preface(), frames].concat());
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.until("the daemon still answers", |view| view.leader.is_some()).await;
    let growth = peak_mib(cluster.pid(1)) - before;
    println!("the daemon grew by {growth} MiB");
    assert!(growth < GROWTH_MAX_MIB, "the daemon grew by {growth} MiB");
}

fn calls_with_many_headers() -> Vec<u8> {
    // An invalid stream with a high number must not hide the calls after it.
    let invalid = frame(1, 0x24, 1 << 30, &dependency(1 << 30));
    invalid
        .into_iter()
        .chain((0..128).flat_map(|number| call(2 * number + 1, "VmService/Create", 300)))
        .collect()
}

fn stranger(cluster: &Cluster) -> TcpStream {
    TcpStream::connect(cluster.address(1)).unwrap()
}

#[tokio::test]
async fn headers_of_strangers_use_a_budget() {
    flood(&calls_with_many_headers(), stranger).await;
}

#[tokio::test]
async fn headers_of_local_users_use_a_budget() {
    let socket = |cluster: &Cluster| local_socket::path(cluster.address(1).parse().unwrap());
    flood(&calls_with_many_headers(), |cluster| UnixStream::connect(socket(cluster)).unwrap()).await;
}

#[tokio::test]
async fn headers_of_browsers_use_a_budget() {
    flood(&calls_with_many_headers(), |cluster| Visitor::new(cluster).with_http2().connect().unwrap()).await;
}

/// The daemon keeps each invalid stream until it can send its reset.
#[tokio::test]
async fn invalid_streams_end_their_connection() {
    let cluster = Cluster::one().await;
    let mut stream = stranger(&cluster);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let invalid = (1..=1_000).flat_map(|number| frame(2, 0, 2 * number, &dependency(2 * number)));
    stream.write_all(&preface().into_iter().chain(invalid).collect::<Vec<_>>()).unwrap();
    let mut answers = Vec::new();
    let _ = stream.read_to_end(&mut answers);
    // A reset has 13 bytes.
    assert!(answers.len() < 300 * 13, "the daemon sent {} bytes", answers.len());
}

#[tokio::test]
async fn import_that_is_larger_than_the_budget_keeps_its_connection() {
    let cluster = Cluster::one().await;
    std::fs::write(cluster.folder().join("large.raw"), random_bytes(1, 1 << 20).repeat(32)).unwrap();
    cli(&cluster, 1, "image import large.raw").unwrap();
}

/// Together, these calls need more than the budget. The client repeats none of them.
#[tokio::test]
async fn calls_that_have_ended_do_not_count() {
    let cluster = Cluster::one().await;
    let mut client = ClusterServiceClient::new(local_user(cluster.address(1), 64 << 10).await);
    for _ in 0..3_200 {
        client.status(StatusRequest { stale: true }).await.unwrap();
    }
}

/// The daemon stops reading while it cannot write. Such connections once stayed open for ever.
#[tokio::test]
async fn connections_with_unread_answers_to_pings_make_room_for_others() {
    let cluster = Cluster::one().await;
    let pings = frame(6, 0, 0, &[0; 8]).repeat(1_000);
    let mut blocked = stranger(&cluster);
    blocked.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    blocked.write_all(&preface()).unwrap();
    while blocked.write_all(&pings).is_ok() {}
    let _others: Vec<_> = (0..CONNECTIONS).map(|_| stranger(&cluster)).collect();
    let began = Instant::now();
    while blocked.write(&pings).err().is_none_or(|error| error.kind() == ErrorKind::WouldBlock) {
        assert!(began.elapsed() < TIMEOUT, "the connection is still open");
    }
}
