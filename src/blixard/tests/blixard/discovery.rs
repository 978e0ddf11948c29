//! Discovery with files, the system's resolver and a fake `tailscaled`, and real nodes that use it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::member_channel;
use crate::nodes::Nodes;
use blixard::discovery::{Candidate, Discovery, Logged};
use blixard_node::ids::{ClusterId, NodeId};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

fn discovery(sources: &[&str], socket: &Path) -> Discovery {
    Discovery {
        me: NodeId(9),
        own_addresses: BTreeSet::new(),
        port: 7001,
        fixed: Vec::new(),
        sources: sources.iter().map(|source| source.parse().expect("a source")).collect(),
        tailscale_socket: socket.into(),
        connect: member_channel::over_tls(),
        logged: Logged::default(),
    }
}

async fn listed(discovery: &mut Discovery) -> Vec<String> {
    discovery.candidates().await.into_iter().map(|candidate| candidate.address).collect()
}

// ---- Tailscale

/// Answers each request with `answer`, a complete HTTP response. Without one, it never answers. The
/// channel gets all requests.
fn tailscaled(socket: &Path, answer: Option<Vec<u8>>) -> tokio::sync::mpsc::UnboundedReceiver<String> {
    let listener = UnixListener::bind(socket).expect("binds");
    let (sender, requests) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut hanging = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                match stream.read_u8().await {
                    Ok(byte) => request.push(byte),
                    Err(_) => break,
                }
            }
            let _ = sender.send(String::from_utf8_lossy(&request).into_owned());
            match &answer {
                Some(answer) => {
                    let _ = stream.write_all(answer).await;
                }
                None => hanging.push(stream),
            }
        }
    });
    requests
}

fn ok(body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}")
        .into()
}

fn status(state: &str, peers: &Value) -> Vec<u8> {
    let body = json!({
        "Version": "1.80.0-t1", "TUN": true, "BackendState": state, "AuthURL": "", "TailscaleIPs": null, "Self": null,
        "Health": null, "MagicDNSSuffix": "tail1.ts.net", "CurrentTailnet": null, "CertDomains": null, "Peer": peers, "User": null,
    });
    ok(&body.to_string())
}

fn peer(ips: &[&str], tags: Option<&[&str]>, online: bool, expired: bool) -> Value {
    let mut peer = json!({
        "ID": "n1", "HostName": "blixard", "DNSName": "blixard-1.tail1.ts.net.", "OS": "linux", "UserID": 1,
        "TailscaleIPs": ips, "Addrs": null, "Online": online, "KeyExpiry": "2026-01-01T00:00:00Z",
    });
    if let Some(tags) = tags {
        peer["Tags"] = json!(tags);
    }
    if expired {
        peer["Expired"] = json!(true);
    }
    peer
}

async fn by_tailscale(source: &str, answer: Vec<u8>) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("tailscaled.sock");
    let mut requests = tailscaled(&socket, Some(answer));
    let found = listed(&mut discovery(&[source], &socket)).await;
    let request = requests.recv().await.expect("a request").to_ascii_lowercase();
    assert!(request.starts_with("get /localapi/v0/status http/1.1\r\n"), "{request}");
    assert!(request.contains("host: local-tailscaled.sock\r\n"), "{request}");
    found
}

#[tokio::test]
async fn online_nodes_of_a_tailnet_are_candidates() {
    let peers = json!({
        "nodekey:a": peer(&["fd7a::a", "100.64.0.1"], None, true, false),
        // The same host name as the first node: host names are not unique.
        "nodekey:b": peer(&["100.64.0.2"], Some(&["tag:blixard", "tag:x"]), true, false),
        "nodekey:c": peer(&["100.64.0.3"], Some(&["tag:blixard"]), false, false),
        "nodekey:d": peer(&["100.64.0.4"], Some(&["tag:blixard"]), true, true),
        "nodekey:e": peer(&["not an address", "fd7a::e"], Some(&["tag:blixard"]), true, false),
        "nodekey:f": peer(&[], Some(&["tag:blixard"]), true, false),
        "nodekey:g": null,
        "nodekey:h": { "HostName": null, "DNSName": null, "TailscaleIPs": null, "Tags": null, "Online": true },
    });
    let all = by_tailscale("tailscale", status("Running", &peers)).await;
    assert_eq!(all, ["100.64.0.1:7001", "[fd7a::a]:7001", "100.64.0.2:7001", "[fd7a::e]:7001"]);
    for source in ["tailscale:blixard", "tailscale:tag:blixard"] {
        let tagged = by_tailscale(source, status("Running", &peers)).await;
        assert_eq!(tagged, ["100.64.0.2:7001", "[fd7a::e]:7001"]);
    }
    assert!(
        by_tailscale("tailscale:blix", status("Running", &peers)).await.is_empty(),
        "the whole tag must match"
    );
}

#[tokio::test]
async fn invalid_answer_of_tailscaled_does_not_affect_other_sources() {
    let up = json!({ "nodekey:a": peer(&["100.64.0.1"], None, true, false) });
    let refused = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 6\r\n\r\ndenied".to_vec();
    let long = b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{\"BackendState\":".to_vec();
    for (what, answer) in [
        ("no peers", status("Running", &Value::Null)),
        ("logged out", status("NeedsLogin", &up)),
        ("stopped", status("Stopped", &up)),
        ("an empty object", ok("{}")),
        ("no object", ok("[1, 2]")),
        ("garbage", ok("\u{1}\u{2}<html>")),
        ("wrong types", ok(r#"{"BackendState":"Running","Peer":{"a":{"TailscaleIPs":7}}}"#)),
        ("no HTTP", b"\x00\x01\x02\x03 what?\r\n\r\n".to_vec()),
        ("a refusal", refused),
        ("an answer that breaks off", long),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let socket = folder.path().join("tailscaled.sock");

        let file = folder.path().join("peers");
        fs::write(&file, "10.0.0.1:7001\n").expect("writes");
        // Closes the connection after the answer, because a client waits for the rest of a short
        // one.
        let served = one_answer(&socket, answer);
        let from_file = format!("file:{}", file.display());
        let found = listed(&mut discovery(&["tailscale", &from_file], &socket)).await;
        assert_eq!(found, ["10.0.0.1:7001"], "{what}");
        served.await.expect("no panic");
    }
}

/// Answers one request and closes the connection.
fn one_answer(socket: &Path, answer: Vec<u8>) -> tokio::task::JoinHandle<()> {
    let listener = UnixListener::bind(socket).expect("binds");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("is asked");
        let mut request = [0; 1024];
        let _ = stream.read(&mut request).await.expect("reads");
        let _ = stream.write_all(&answer).await;
    })
}

#[tokio::test(start_paused = true)]
async fn missing_or_silent_tailscaled_is_skipped_after_five_seconds() {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("tailscaled.sock");
    assert!(listed(&mut discovery(&["tailscale"], &socket)).await.is_empty());
    let _requests = tailscaled(&socket, None);
    let began = tokio::time::Instant::now();
    assert!(listed(&mut discovery(&["tailscale"], &socket)).await.is_empty());
    assert!((4..=6).contains(&began.elapsed().as_secs()), "skipped after {:?}", began.elapsed());
}

// ---- files and names

#[tokio::test]
async fn file_is_read_again_each_time_and_only_if_all_lines_are_valid() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("peers");
    let mut discovery = discovery(&[&format!("file:{}", path.display())], Path::new("/none"));
    assert!(listed(&mut discovery).await.is_empty(), "the file does not exist yet");
    fs::write(&path, "10.0.0.1:7001\n2:10.0.0.2:7001\n9:10.0.0.9:7001\n10.0.0.1:7001\n").expect("writes");
    assert_eq!(
        listed(&mut discovery).await,
        ["10.0.0.1:7001", "10.0.0.2:7001"],
        "without duplicates and this node"
    );
    fs::write(&path, "10.0.0.3:7001\n").expect("writes");
    assert_eq!(listed(&mut discovery).await, ["10.0.0.3:7001"]);
    fs::write(&path, "10.0.0.3:7001\nhalf a li").expect("writes");
    assert!(listed(&mut discovery).await.is_empty());
}

#[tokio::test]
async fn dns_name_without_port_gets_this_nodes_port() {
    let found = listed(&mut discovery(&["dns:localhost:7009", "dns:localhost"], Path::new("/none"))).await;
    assert!(found.contains(&"127.0.0.1:7009".to_owned()), "{found:?}");
    assert!(found.contains(&"127.0.0.1:7001".to_owned()), "{found:?}");
}

#[tokio::test]
async fn address_without_an_answer_is_ignored() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("peers");
    // The first one accepts connections but never answers. The second port is closed.
    fs::write(&path, format!("{}\n127.0.0.1:1\n", silent.local_addr().expect("bound"))).expect("writes");
    let began = Instant::now();
    let found =
        discovery(&[&format!("file:{}", path.display())], Path::new("/none")).members(None, None).await;
    assert!(found.is_empty(), "{found:?}");
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn silent_peers_delay_the_start_of_a_member_by_a_second_at_most() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let peers = [silent.local_addr().expect("bound").to_string(), "127.0.0.1:1".into()].map(Candidate::at);
    let began = tokio::time::Instant::now();
    let found = discovery(&[], Path::new("/none")).foreign_peer(ClusterId(7), &peers).await;
    assert_eq!(found, None);
    assert!(began.elapsed() < Duration::from_millis(1_100), "{:?}", began.elapsed());
}

// ---- real nodes

#[tokio::test]
async fn nodes_join_through_discovery_and_find_each_other_after_all_have_moved() {
    let mut nodes = Nodes::new();
    let (file, socket) = (nodes.path("peers"), nodes.path("tailscaled.sock"));
    let by_file = format!("file:{}", file.display());
    // The file does not exist yet, so node 2 waits.
    nodes.start(2, 2, &["--discover", &by_file]);
    nodes.until_logged(2, "waiting for a member to join through").await;
    nodes.until_logged(2, "cannot read").await;
    assert!(nodes.status(2).await.is_none(), "node 2 has started its own cluster");

    nodes.start(1, 1, &["--discover", &by_file, "--bootstrap"]);
    nodes.until_members(1, 1).await;
    fs::write(&file, format!("1:{}\n", nodes.address(1))).expect("writes");
    nodes.until_members(2, 2).await;

    let ip = format!("{}.1", nodes.net);
    let peers = json!({ "nodekey:a": peer(&[&ip], Some(&["tag:blixard"]), true, false) });
    let _requests = tailscaled(&socket, Some(status("Running", &peers)));
    let through = socket.to_str().expect("UTF-8").to_owned();
    nodes.start(
        3,
        3,
        &["--discover", "tailscale:blixard", "--discover", &by_file, "--tailscale-socket", &through],
    );
    let joined = nodes.until_members(3, 3).await;

    // All nodes move at once, so no known address is right.
    nodes.stop_all();
    let moved: String = (1..=3).map(|id| format!("{}\n", nodes.address(id + 10))).collect();
    fs::write(&file, moved).expect("writes");
    for id in 1..=3 {
        nodes.start(id, id + 10, &["--discover", &by_file]);
    }
    let again = nodes.until_members(11, 3).await;
    assert_eq!(again.cluster, joined.cluster);
}

#[tokio::test]
async fn worker_finds_its_leader_after_both_have_moved() {
    let mut nodes = Nodes::new();
    let (file, peer) = (nodes.path("peers"), nodes.address(1));
    nodes.start(1, 1, &[]);
    nodes.start(2, 2, &["--peer", &peer]);
    nodes.until_members(2, 2).await;
    nodes.stop_all();
    fs::write(&file, nodes.address(11) + "\n").expect("writes");
    nodes.start(1, 11, &[]);
    nodes.until_members(11, 2).await;
    nodes.start(2, 12, &["--discover", &format!("file:{}", file.display())]);
    nodes.until_members(12, 2).await;
}

#[tokio::test]
async fn worker_finds_its_moved_leader_through_a_peer_with_an_id() {
    let mut nodes = Nodes::new();
    let peer = nodes.address(1);
    nodes.start(1, 1, &[]);
    nodes.start(2, 2, &["--peer", &peer]);
    nodes.until_members(2, 2).await;
    nodes.stop_all();
    nodes.start(1, 11, &[]);
    nodes.until_members(11, 2).await;
    nodes.start(2, 12, &["--peer", &format!("1:{}", nodes.address(11))]);
    nodes.until_members(12, 2).await;
}

#[tokio::test]
async fn lost_host_finds_the_only_member_that_it_knows_at_a_new_address_without_discovery() {
    let mut nodes = Nodes::new();
    let peer = nodes.address(1);
    nodes.start(1, 1, &[]);
    nodes.start(2, 2, &["--peer", &peer]);
    nodes.until_members(2, 2).await;
    nodes.stop(2);
    nodes.start(3, 3, &["--peer", &peer]);
    nodes.start(4, 4, &["--peer", &peer]);
    // The status lists them as voters earlier, during the joint change. Until its end, host 1 is needed.
    for id in [3, 4] {
        nodes.until_logged(id, "voters=[n1, n3, n4] outgoing=[]").await;
    }
    // Host 2 knows neither of the hosts that can lead now.
    nodes.stop(1);
    nodes.until_status(3, "another leader", |status| status.leader > Some(1)).await;
    nodes.start(1, 11, &[]);
    // Until it has found the leader, host 1 asks all members.
    nodes.until_members(11, 4).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    nodes.start(2, 2, &[]);
    // The members wake up only hosts that were silent for 30 s.
    tokio::time::sleep(Duration::from_secs(27)).await;
    assert_ne!(nodes.until_members(2, 4).await.leader, Some(1));
}

fn next_invite(server: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_blixard"));
    command.env_clear().args(["cluster", "invite", "--no-wait", "--server", server]);
    let said = String::from_utf8(command.output().expect("runs").stderr).expect("UTF-8");
    said.split_whitespace().find(|word| word.starts_with("blx1-")).expect(&said).to_owned()
}

#[tokio::test]
async fn stranger_with_the_id_of_the_inviter_does_not_replace_its_address() {
    let (mut nodes, mut strangers) = (Nodes::new(), Nodes::new());
    nodes.start(1, 1, &[]);
    strangers.start(1, 9, &[]);
    nodes.until_members(1, 1).await;
    strangers.until_members(9, 1).await;
    let invite = next_invite(&nodes.address(1));
    nodes.stop(1);
    nodes.start(2, 2, &["--join", &invite, "--peer", &strangers.address(9)]);
    nodes.until_logged(2, "did not prove the key of node 1").await;
    nodes.start(1, 1, &[]);
    nodes.until_members(2, 2).await;
}

#[tokio::test]
async fn stranger_that_is_listed_first_does_not_hide_a_member_that_has_moved() {
    let (mut nodes, mut strangers) = (Nodes::new(), Nodes::new());
    nodes.start(1, 1, &[]);
    strangers.start(1, 9, &[]);
    nodes.until_members(1, 1).await;
    strangers.until_members(9, 1).await;
    let (invite, file) = (next_invite(&nodes.address(1)), nodes.path("peers"));
    nodes.stop(1);
    nodes.start(1, 11, &[]);
    nodes.until_members(11, 1).await;
    fs::write(&file, format!("{}\n{}\n", strangers.address(9), nodes.address(11))).expect("writes");
    nodes.start(2, 2, &["--join", &invite, "--discover", &format!("file:{}", file.display())]);
    nodes.until_members(2, 2).await;
}

/// The new host cannot tell node 2 from a stranger. If it joined through that node, it would have shown its invite.
#[tokio::test]
async fn invited_node_asks_only_its_inviter_and_finds_it_at_a_new_address() {
    let mut nodes = Nodes::new();
    let (file, first) = (nodes.path("peers"), nodes.address(1));
    nodes.start(2, 1, &[]);
    nodes.start(1, 2, &["--peer", &first]);
    nodes.until_members(2, 2).await;
    let invite = next_invite(&nodes.address(2));
    nodes.stop(1);

    fs::write(&file, format!("{first}\n{}\n", nodes.address(12))).expect("writes");
    let (by_file, peer) = (format!("file:{}", file.display()), format!("2:{first}"));
    let args = ["--join", &invite, "--discover", &by_file, "--peer", &peer];
    nodes.start(3, 3, &args);
    nodes.until_logged(3, "discovery found a member").await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(nodes.status(1).await.expect("answers").members.len(), 2);

    nodes.stop(3);
    nodes.start(1, 12, &[]);
    nodes.until_members(12, 2).await;
    nodes.start(3, 3, &args);
    nodes.until_members(3, 3).await;
}

#[tokio::test]
async fn node_joins_through_a_peer_without_an_id() {
    let mut nodes = Nodes::new();
    nodes.start(1, 1, &[]);
    nodes.until_members(1, 1).await;
    let peer = nodes.address(1);
    nodes.start(2, 2, &["--peer", &peer]);
    nodes.until_members(2, 2).await;
}

#[tokio::test]
async fn node_whose_only_peer_is_gone_joins_through_discovery() {
    let mut nodes = Nodes::new();
    let file = nodes.path("peers");
    nodes.start(1, 1, &[]);
    nodes.until_members(1, 1).await;
    fs::write(&file, format!("1:{}\n", nodes.address(1))).expect("writes");
    let (gone, by_file) = (format!("9:{}", nodes.address(9)), format!("file:{}", file.display()));
    nodes.start(2, 2, &["--peer", &gone, "--discover", &by_file]);
    nodes.until_members(2, 2).await;
}

#[tokio::test]
async fn member_with_a_peer_of_another_cluster_refuses_to_start() {
    let mut nodes = Nodes::new();
    nodes.start(1, 1, &[]);
    nodes.start(2, 2, &[]);
    let one = format!("{:016x}", nodes.until_members(1, 1).await.cluster);
    let two = format!("{:016x}", nodes.until_members(2, 1).await.cluster);
    nodes.stop(2);
    let (foreign, silent) = (nodes.address(1), nodes.address(3));
    for peers in [foreign.clone(), format!("1:{foreign}"), format!("{silent},1:{foreign}")] {
        nodes.start(2, 2, &["--peer", &peers]);
        let ended = nodes.wait(2).await;
        let log = nodes.logged(2);
        assert_eq!(ended.code(), Some(3), "{log}");
        let last = log.lines().next_back().unwrap_or_default();
        assert!(last.starts_with("error[BLX-NODE-012]: "), "{last}");
        assert!([&one, &two, &foreign].iter().all(|word| last.contains(*word)), "{last}");
    }

    // Its own address and an address without an answer do not prevent the start.
    let own = nodes.address(2);
    nodes.start(2, 2, &["--peer", &format!("{silent},{own}")]);
    assert_eq!(format!("{:016x}", nodes.until_members(2, 1).await.cluster), two);
}

#[test]
fn unknown_kind_of_source_is_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_blixard"))
        .args(["node", "--id", "1", "--discover", "consul:x"])
        .output()
        .expect("runs");
    assert_eq!(output.status.code(), Some(2));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("invalid source \"consul:x\"") && error.contains("tailscale[:TAG]"), "{error}");
}
