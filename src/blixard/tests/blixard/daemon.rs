//! Daemons with real sockets in one process. Their disks are in memory, and they have no
//! hypervisor. The tests of environment variables start real nodes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::member_channel::{self, invite, transport};
use crate::nodes::Nodes;
use blixard::daemon::{self, Config, End, HostClock, Parts};
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::error::RequestError;
use blixard_node::hypervisor::{HypervisorError, HypervisorRequest};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::spec::Resources;
use blixard_proto::error::{error_detail, request_error};
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_runtime::MemoryDisk;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request};

/// The timeout of each step.
const STEP_MAX: Duration = Duration::from_secs(20);

static SEEDS: AtomicU64 = AtomicU64::new(1);

/// A hypervisor that runs nothing.
struct NoHypervisor(blixard::hypervisor::Sink);

impl blixard_runtime::Hypervisor for NoHypervisor {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        let result = match request {
            HypervisorRequest::Extend { .. } => return,
            HypervisorRequest::List => Ok(blixard_node::hypervisor::Done::Listed(Vec::new())),
            _ => Err(HypervisorError::NoBackend { name: "none".into() }),
        };
        (self.0)(Input::HypervisorDone { op, result });
    }
}

struct Member {
    id: u64,
    address: String,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<End, daemon::DaemonError>>,
}

impl Member {
    async fn start(id: u64, through: Option<&Member>) -> Self {
        Self::start_with(id, through, Settings::default()).await
    }

    /// `settings` are those of the cluster, if this is its first member.
    async fn start_with(id: u64, through: Option<&Member>, settings: Settings) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let host = HostSpec {
            address: address.clone(),
            capacity: Resources { vcpus: 4, memory_mib: 1_024 },
            labels: [("hypervisor.none".to_owned(), "true".to_owned())].into(),
        };
        let peers: Vec<_> = through
            .iter()
            .map(|peer| blixard_node::member::Member::at(NodeId(peer.id), &peer.address))
            .collect();
        let config = Config {
            bootstrap: peers.is_empty(),
            node: NodeConfig::new(NodeId(id), host, peers),
            settings,
            invite: invite(id, through.map(|peer| &*peer.address)).await,
            // Always new, because the seed determines the incarnation of the node.
            seed: SEEDS.fetch_add(1, Ordering::Relaxed),
            disk_thread: id.is_multiple_of(2),
        };
        let parts = Parts {
            recorder: None,
            clock: HostClock,
            open_disk: || Ok(MemoryDisk::default()),
            open_hypervisor: |sink| Ok(NoHypervisor(sink)),
            transport: transport(listener),
            runs: None,
            images: None,
        };
        let (stop, stopped) = oneshot::channel();
        let shutdown = async move {
            let _ = stopped.await;
        };
        Self { id, address, stop: Some(stop), task: tokio::spawn(daemon::run(config, parts, shutdown)) }
    }

    async fn channel(&self) -> Channel {
        member_channel::connect(&self.address).await
    }

    async fn status(&self) -> Option<v1::StatusResponse> {
        let mut client = ClusterServiceClient::new(self.channel().await);
        client.status(v1::StatusRequest { stale: false }).await.ok().map(tonic::Response::into_inner)
    }

    /// Waits until the cluster's status, from this member, satisfies a condition.
    async fn until(&self, what: &str, is_met: impl Fn(&v1::StatusResponse) -> bool) -> v1::StatusResponse {
        let mut last = None;
        let waits = async {
            loop {
                last = self.status().await;
                if let Some(status) = last.as_ref().filter(|status| is_met(status)) {
                    break status.clone();
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        match tokio::time::timeout(STEP_MAX, waits).await {
            Ok(status) => status,
            Err(_) => panic!("timeout while waiting until {what}; the last answer was {last:?}"),
        }
    }

    async fn retire(mut self) -> End {
        let _ = self.stop.take().expect("not stopped yet").send(());
        let ended = tokio::time::timeout(STEP_MAX, self.task).await.expect("ends in time");
        ended.expect("no panic").expect("no failure")
    }
}

fn voters(status: &v1::StatusResponse) -> usize {
    let votes = |member: &&v1::Member| matches!(member.role(), v1::Role::Leader | v1::Role::Voter);
    status.members.iter().filter(votes).count()
}

fn create(name: &str, id: Option<v1::RequestId>) -> v1::CreateVmRequest {
    let spec = v1::VmSpec {
        resources: Some(v1::Resources { vcpus: 1, memory_mib: 64 }),
        hypervisor: "none".into(),
        payload: "{}".into(),
        ..v1::VmSpec::default()
    };
    v1::CreateVmRequest { id, name: name.into(), spec: Some(spec) }
}

async fn three() -> Vec<Member> {
    three_with(Settings::default()).await
}

async fn three_with(settings: Settings) -> Vec<Member> {
    let first = Member::start_with(1, None, settings).await;
    first.until("it leads", |status| status.leader == Some(1)).await;
    let second = Member::start(2, Some(&first)).await;
    let third = Member::start(3, Some(&first)).await;
    first.until("all vote", |status| voters(status) == 3).await;
    vec![first, second, third]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_request_gets_the_first_answer_from_any_member() {
    let members = three().await;
    let mut follower = VmServiceClient::new(members[1].channel().await);
    let mut hello = ClusterServiceClient::new(members[2].channel().await);
    let hello = hello.hello(v1::HelloRequest::default()).await.expect("answers").into_inner();
    assert_eq!(hello.node, 3);
    let id = Some(v1::RequestId { client: 77, sequence: 1, born: hello.revision });

    let first = follower.create(create("web", id)).await.expect("is created").into_inner();
    let again = follower.create(create("web", id)).await.expect("is answered again").into_inner();
    assert_eq!(first, again);
    let status = follower.create(create("other", id)).await.expect_err("the id is used");
    assert_eq!(request_error(&status), Some(RequestError::IdReused { sequence: 1 }));

    // Without an ID, it is a new request.
    let status = follower.create(create("web", None)).await.expect_err("it exists");
    assert_eq!(status.code(), Code::AlreadyExists);
    assert_eq!(
        error_detail(&status).map(|detail| (detail.code, detail.vm)),
        Some(("BLX-VM-001".into(), "web".into()))
    );

    let mut third = VmServiceClient::new(members[2].channel().await);
    let vms = third.list(v1::ListVmsRequest::default()).await.expect("lists").into_inner();
    assert_eq!(vms.vms.iter().map(|vm| vm.name.as_str()).collect::<Vec<_>>(), ["web"]);
    assert!(vms.revision >= first.revision);
}

/// By default, gRPC clients refuse messages above 4 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_larger_than_a_grpc_message_is_shown_by_every_member() {
    let members = three().await;
    let mut client = VmServiceClient::new(members[0].channel().await);
    for vm in 0..20 {
        let mut request = create(&format!("vm-{vm:02}"), None);
        request.spec.get_or_insert_default().payload = "x".repeat(255 << 10);
        client.create(request).await.expect("is created");
    }
    for member in &members {
        for (format, len) in [("table", 20), ("json", (20 * 255) << 10)] {
            let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_blixard"));
            command.env_clear().args(["vm", "list", "--server", &member.address, "--format", format]);
            let listed = tokio::task::spawn_blocking(move || command.output());
            let listed = listed.await.expect("no panic").expect("it runs");
            let text = String::from_utf8_lossy(&listed.stdout);
            assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
            assert!(text.len() > len);
            assert!((0..20).all(|vm| text.contains(&format!("vm-{vm:02}"))), "{format} of n{}", member.id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_without_ids_take_effect_once() {
    let member = Member::start(1, None).await;
    member.until("it leads", |status| status.leader == Some(1)).await;
    let channel = member.channel().await;
    let tasks: Vec<_> = (0..64)
        .map(|vm| {
            let mut client = VmServiceClient::new(channel.clone());
            tokio::spawn(async move { client.create(create(&format!("vm-{vm}"), None)).await })
        })
        .collect();
    let mut revisions = BTreeSet::new();
    for task in tasks {
        let written = task.await.expect("no panic").expect("is created").into_inner();
        revisions.insert(written.revision);
    }
    assert_eq!(revisions.len(), 64, "each write has its own revision");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_transfers_leadership_when_it_shuts_down() {
    let mut members = three().await;
    let before = members[1].until("there is a leader", |status| status.leader.is_some()).await;
    let at = members.iter().position(|member| Some(member.id) == before.leader).expect("a member leads");
    let leader = members.remove(at);
    let old = leader.id;
    let began = tokio::time::Instant::now();
    assert_eq!(leader.retire().await, End::Retired);
    members[0].until("another leads", |status| status.leader.is_some_and(|id| id != old)).await;
    assert!(
        began.elapsed() < Duration::from_secs(1),
        "took {:?}: an election instead of a transfer",
        began.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_new_disk_and_an_old_id_is_refused() {
    let mut members = three().await;
    let third = members.remove(2);
    assert_eq!(third.retire().await, End::Retired);
    let impostor = Member::start(3, Some(&members[0])).await;
    let ended = tokio::time::timeout(STEP_MAX, impostor.task).await.expect("ends in time");
    let Ok(Ok(End::Refused { reason })) = ended else { panic!("not refused: {ended:?}") };
    assert!(reason.contains("node ID 3"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn living_member_keeps_its_lease_when_a_node_claims_its_id() {
    let lease_ttl = blixard_node::time::Duration::from_secs(1);
    let members = three_with(Settings { lease_ttl, ..Settings::default() }).await;
    for claimed in 1..=3 {
        let through = members.iter().find(|member| member.id != claimed);
        let impostor = Member::start(claimed, through).await;
        let ended = tokio::time::timeout(STEP_MAX, impostor.task).await.expect("ends in time");
        assert!(matches!(ended, Ok(Ok(End::Refused { .. }))), "as {claimed}: {ended:?}");
        // Longer than a lease, and longer than the leader takes to mark a silent host lost.
        for _ in 0..40 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let status = members[0].status().await.expect("a leader answers");
            let lost: Vec<_> = status.members.iter().filter(|member| !member.healthy).collect();
            assert!(lost.is_empty(), "as {claimed}: {lost:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_stream_without_a_sender_or_with_garbage_is_refused() {
    let member = Member::start(1, None).await;
    let mut client = PeerServiceClient::new(member.channel().await);
    let frames = |bytes: &'static [u8]| {
        tokio_stream::iter([v1::PeerFrame { message: bytes::Bytes::from_static(bytes) }])
    };
    let status = client.exchange(frames(b"")).await.expect_err("has no sender");
    assert_eq!(status.code(), Code::InvalidArgument);
    let mut request = Request::new(frames(b"\xff\xff\xff"));
    request.metadata_mut().insert("blixard-node", "9".parse().expect("ascii"));
    request.metadata_mut().insert("blixard-address", "127.0.0.1:1".parse().expect("ascii"));
    let status = client.exchange(request).await.expect_err("sends garbage");
    assert_eq!(status.code(), Code::InvalidArgument);
    member.until("it still leads", |status| status.leader == Some(1)).await;
}

// ---- Environment variables

#[tokio::test]
async fn members_connect_to_the_advertised_address() {
    let mut nodes = Nodes::new();
    let (peer, advertised) = (nodes.address(1), nodes.address(9));
    let listener = tokio::net::TcpListener::bind(&advertised).await.expect("binds");
    nodes.start(1, 1, &[]);
    nodes.until_members(1, 1).await;
    nodes.start_with(2, 2, &["--peer", &peer], &[("BLIXARD_ADVERTISE", advertised.as_str())]);
    assert_eq!(nodes.until_members(1, 2).await.members[1].address, advertised);
    let accepted = tokio::time::timeout(STEP_MAX, listener.accept()).await;
    assert!(matches!(accepted, Ok(Ok(_))), "{}", nodes.logged(1));
}

#[tokio::test]
async fn node_with_storage_in_memory_starts_a_new_cluster_each_time() {
    for (mode, is_kept) in [("memory", false), ("redb", true)] {
        let mut nodes = Nodes::new();
        let variables = [("BLIXARD_STORAGE_MODE", mode)];
        nodes.start_with(1, 1, &[], &variables);
        let before = nodes.until_members(1, 1).await.cluster;
        nodes.stop(1);
        nodes.start_with(1, 1, &[], &variables);
        assert_eq!(nodes.until_members(1, 1).await.cluster == before, is_kept, "{mode}");
    }
}

#[tokio::test]
async fn log_has_the_given_filter_and_format() {
    let mut nodes = Nodes::new();
    let variables = [("BLIXARD_LOG", "off,blixard::cli=info"), ("BLIXARD_LOG_FORMAT", "json")];
    nodes.start_with(1, 1, &[], &variables);
    nodes.until_members(1, 1).await;
    nodes.stop(1);
    let log = nodes.logged(1);
    assert!(log.contains(r#""message":"starting""#), "{log}");
    for line in log.lines() {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(event["target"].as_str().is_some_and(|target| target.starts_with("blixard::cli")), "{line}");
    }
}

#[tokio::test]
async fn insecure_node_warns_and_refuses_clients_without_encryption() {
    let mut nodes = Nodes::new();
    nodes.start_with(1, 1, &[], &[("BLIXARD_INSECURE", "true")]);
    nodes.until_members(1, 1).await;
    nodes.until_logged(1, "--insecure has no effect").await;
    let plain = Channel::from_shared(format!("http://{}", nodes.address(1))).expect("a URI");
    let mut client = VmServiceClient::new(plain.timeout(STEP_MAX).connect_lazy());
    let status = client.list(v1::ListVmsRequest::default()).await.expect_err("is not encrypted");
    assert_eq!(status.code(), Code::Unauthenticated);
}

/// A `nix` that records its arguments, and builds nothing.
const FAKE_NIX: &str = r#"#!/bin/sh
echo "$*" >> "$0.calls"
case "$1" in
flake) echo '{"url": "path:/base?narHash=sha256-a"}' ;;
build) exit 1 ;;
esac
"#;

#[tokio::test]
async fn nix_gets_the_given_base_and_time_limit() {
    let mut nodes = Nodes::new();
    let (nix, module) = (nodes.path("nix"), nodes.path("web.nix"));
    fs::write(&nix, FAKE_NIX).unwrap();
    fs::set_permissions(&nix, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&module, "{ }\n").unwrap();
    let path = nix.parent().unwrap().to_str().unwrap();
    let variables = [("PATH", path), ("BLIXARD_NIX_BASE", "github:me/base"), ("BLIXARD_NIX_TIMEOUT", "47m")];
    nodes.start_with(1, 1, &[], &variables);
    nodes.until_members(1, 1).await;
    nodes.run(&["vm", "create", "web", "--config", module.to_str().unwrap(), "--memory", "64"]);
    nodes.run(&["vm", "start", "web", "--no-wait"]);
    let calls = || fs::read_to_string(nodes.path("nix.calls")).unwrap_or_default();
    nodes.until(|| calls().contains("declaredRunner")).await;
    assert!(calls().contains(" github:me/base ") && calls().contains(" --timeout 2820 "), "{}", calls());
}
