//! The memory of a daemon whose clients do their worst. They send halves of messages and long lists of
//! empty items, and read no answers.

use std::fs;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use blixard::net::{Address, KeyPair, Tls, connect, local_socket};
use blixard_proto::v1::UserRole;
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::{Channel, Endpoint};
use tower::{Service as _, ServiceExt as _};

use super::cluster::Cluster;
use super::large_state;
use super::people::grant;

/// The promise of `docs/understand/limits.md`, with 10,000 VMs.
const MEMORY_MAX_MIB: u64 = 256;
const VMS: usize = 10_000;

/// The connections of each kind of caller, and the calls on each of them.
const CONNECTIONS: usize = 12;
const CALLS: usize = 120;

/// The peak memory of a process.
pub(super) fn peak_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

/// A connection whose calls receive `window` bytes before they are asked for more.
pub(super) async fn local_user(address: &str, window: u32) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let endpoint = endpoint.initial_stream_window_size(window).initial_connection_window_size(65_535);
    let socket = local_socket::path(address.parse::<SocketAddr>().unwrap());
    let dial = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(dial).await.unwrap()
}

/// The beginning of a gRPC message of `len` bytes. The rest never comes.
fn half_of(len: usize) -> Body {
    static PART: [u8; 64 << 10] = [0; 64 << 10];
    let head = [&[0][..], &(len as u32).to_be_bytes()].concat();
    let parts = std::iter::repeat_n(Bytes::from_static(&PART), len / PART.len() - 1);
    let sent = tokio_stream::iter([Bytes::from(head)].into_iter().chain(parts));
    let frames = sent.chain(tokio_stream::pending()).map(|part| Ok::<_, tonic::Status>(Frame::data(part)));
    Body::new(StreamBody::new(frames))
}

/// A whole message. An empty one has the defaults of all fields.
fn whole(message: &[u8]) -> Body {
    let head = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    Body::new(StreamBody::new(tokio_stream::once(Ok::<_, tonic::Status>(Frame::data(Bytes::from(head))))))
}

/// A `CreateVmRequest` whose spec has 131,072 empty ports. The stream does not end after it.
fn empty_ports() -> Body {
    static MESSAGE: LazyLock<Bytes> = LazyLock::new(|| {
        // Field 3 is the spec, with 256 KiB. Its field 8 is a port.
        let message = [&[0x1a, 0x80, 0x80, 0x10][..], &[0x42, 0].repeat(128 << 10)].concat();
        [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
    });
    let frames = tokio_stream::once(MESSAGE.clone()).chain(tokio_stream::pending());
    Body::new(StreamBody::new(frames.map(|part| Ok::<_, tonic::Status>(Frame::data(part)))))
}

/// Calls a method without reading the answer. The connection stays open.
fn call(calls: &mut JoinSet<()>, mut channel: Channel, method: &str, body: Body) {
    let request = Request::post(format!("/blixard.v1.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("blixard-node", "9")
        .header("blixard-address", "127.0.0.1:1")
        .body(body)
        .unwrap();
    calls.spawn(async move {
        let answer = async { channel.ready().await?.call(request).await }.await;
        std::future::pending::<()>().await;
        drop(answer);
    });
}

/// A method, and what a caller sends to it.
type Attack = (&'static str, fn() -> Body);

/// Makes the calls of a channel. The attacks take turns.
fn attack(calls: &mut JoinSet<()>, channel: &Channel, attacks: &[Attack]) {
    for (method, body) in attacks.iter().cycle().take(CALLS) {
        call(calls, channel.clone(), method, body());
    }
}

const MIXED: &[Attack] = &[
    ("PeerService/Exchange", || half_of(32 << 20)),
    ("VmService/Create", || half_of(3 << 20)),
    // Field 3 of `ListVmsRequest`: the largest pages.
    ("VmService/List", || whole(&[0x18, 0xff, 0xff, 0xff, 0xff, 0x07])),
    ("AccessService/Changes", || whole(&[0x08, 0xff, 0x7f])),
    ("ClusterService/Backup", || whole(&[])),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_use_up_the_memory_of_a_daemon() {
    stays_below_its_limit(CONNECTIONS, MIXED).await;
}

/// Connections once had no common budget.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_busy_connections_use_a_budget() {
    stays_below_its_limit(10 * CONNECTIONS, MIXED).await;
}

/// These services once had no budget.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halves_of_requests_about_guests_images_and_volumes_use_a_budget() {
    stays_below_its_limit(
        CONNECTIONS,
        &[
            ("GuestService/Exec", || half_of(256 << 10)),
            ("ImageService/Pull", || half_of(256 << 10)),
            ("VolumeService/Resize", || half_of(256 << 10)),
            ("UsageService/Usage", || half_of(256 << 10)),
        ],
    )
    .await;
}

/// An empty item has 2 bytes in a request, and many more in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lists_in_requests_use_a_budget() {
    stays_below_its_limit(CONNECTIONS, &[("VmService/Create", empty_ports)]).await;
}

async fn stays_below_its_limit(connections: usize, attacks: &[Attack]) {
    let mut cluster = Cluster::one().await;
    large_state::install(&mut cluster, VMS, 1_000).await;
    let address = cluster.address(1).to_owned();
    let before = peak_mib(cluster.pid(1));

    let viewer = KeyPair::generate().unwrap();
    grant(&address, &viewer, UserRole::Viewer).await;
    let stranger = KeyPair::generate().unwrap();
    let (mut users, mut others) = (Vec::new(), Vec::new());
    for _ in 0..connections {
        users.push(local_user(&address, 1).await);
        for key in [&viewer, &stranger] {
            let at = Address { at: address.clone(), key: None };
            others.push(connect(Tls::new(key).unwrap())(at).await.unwrap());
        }
    }
    let mut calls = JoinSet::new();
    others.iter().for_each(|channel| attack(&mut calls, channel, attacks));
    // Only a member may begin large messages.
    let member = Tls::new(&KeyPair::open(cluster.data_dir(1)).unwrap()).unwrap();
    let began = Instant::now();
    let member = connect(member)(Address { at: address.clone(), key: None }).await;
    let member = member.expect("a member connects during the flood");
    println!("a member has connected after {:?}", began.elapsed());
    let as_member = attacks.iter().copied().filter(|(method, _)| method.starts_with("PeerService"));
    attack(&mut calls, &member, &as_member.collect::<Vec<_>>());
    sleep(Duration::from_secs(2)).await;
    let caller = cluster.caller();
    let began = Instant::now();
    while caller.status(1, false).await.is_none() {
        assert!(began.elapsed() < Duration::from_secs(20), "people keep out users of the machine");
    }
    users.iter().for_each(|channel| attack(&mut calls, channel, attacks));
    // Until the daemon has closed the connections with unread answers.
    let began = Instant::now();
    while caller.status(1, false).await.is_none() || began.elapsed() < Duration::from_secs(10) {
        assert!(began.elapsed() < Duration::from_secs(60), "unread answers keep others out");
        sleep(Duration::from_secs(1)).await;
    }
    let peak = peak_mib(cluster.pid(1));
    println!("at most {peak} MiB, and {before} MiB before; others are answered after {:?}", began.elapsed());
    assert!(peak < MEMORY_MAX_MIB, "the daemon needed {peak} MiB, and {before} MiB before");
    drop(calls);
}
