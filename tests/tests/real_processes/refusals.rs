//! Daemons that must not start. They report a documented error with the value, exit with the
//! documented code, and change nothing.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};

use blixard::net::{Address, KeyPair, Tls, connect, local_socket};
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::{InviteRequest, ListVmsRequest, LogsRequest, StatusRequest};
use blixard_tests::binary::blixard;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use tokio::io::AsyncWriteExt as _;

use super::cluster::{Cluster, all_well, wait};

/// Checks that a daemon exits with this code, and that its last line has this error code and these
/// words.
#[track_caller]
fn refused(command: &mut Command, exit: i32, code: &str, words: &[&str]) {
    let mut process = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let status = wait(&mut process);
    let mut log = String::new();
    process.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert_eq!(status.and_then(|status| status.code()), Some(exit), "{log}");
    let last = log.lines().next_back().unwrap_or_default();
    assert!(last.starts_with(&format!("error[{code}]: ")), "{log}");
    for word in words {
        assert!(last.contains(word), "{word:?} is missing in {last:?}");
    }
    assert!(!log.contains("panicked"), "{log}");
}

/// The content of all files below a folder, without sockets.
fn content(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut left = vec![folder.to_owned()];
    while let Some(at) = left.pop() {
        for entry in fs::read_dir(&at).unwrap().flatten() {
            let name = entry.path().display().to_string();
            let kind = entry.file_type().unwrap();
            if kind.is_dir() {
                left.push(entry.path());
            } else if kind.is_file() {
                found.insert(name, fs::read(entry.path()).unwrap());
            }
        }
    }
    found
}

/// A stopped cluster with one member and one VM. Member 2 was never started.
async fn stopped_cluster() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.start(1);
    cluster.until("it leads", |view| view.leader.is_some()).await;
    cluster.run_vms(1).await;
    cluster.stop(1);
    cluster
}

/// Checks that member 1 starts and still has its VM.
async fn still_works(mut cluster: Cluster) {
    cluster.start(1);
    cluster.until("it leads again", |view| view.leader.is_some()).await;
    let vms = cluster.until_vms("the VMs are listed", |_| true).await;
    assert_eq!(vms.iter().map(|vm| vm.name.as_str()).collect::<Vec<_>>(), ["vm-0"]);
}

#[test]
fn foreign_file_is_refused_and_not_changed() {
    let cluster = Cluster::new(1);
    let (folder, store) = (cluster.data_dir(1), cluster.data_dir(1).join("store.redb"));
    fs::create_dir(folder).unwrap();
    let path = store.display().to_string();
    for foreign in ["some text, longer than any header\n".repeat(500), String::new(), "x".into()] {
        fs::write(&store, &foreign).unwrap();
        refused(&mut cluster.command(1), 1, "BLX-DISK-001", &[&path]);
        assert_eq!(fs::read_to_string(&store).unwrap(), foreign);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_store_is_refused_and_not_changed() {
    let cluster = stopped_cluster().await;
    let store = cluster.data_dir(1).join("store.redb");
    let path = store.display().to_string();
    let whole = fs::read(&store).unwrap();
    let damaged = |from: usize, to: usize| {
        let mut bytes = whole.clone();
        bytes[from..to].iter_mut().for_each(|byte| *byte ^= 0x5a);
        bytes
    };
    let cut = whole[..whole.len() / 2].to_vec();
    let (foreign, corrupt) = ("BLX-DISK-001", "BLX-DISK-003");
    let cases = [(damaged(0, 64), foreign), (damaged(8_192, whole.len()), corrupt), (cut, corrupt)];
    for (bytes, code) in cases {
        fs::write(&store, &bytes).unwrap();
        refused(&mut cluster.command(1), 1, code, &[&path]);
        assert!(fs::read(&store).unwrap() == bytes, "the refused store was changed");
    }
    fs::write(&store, &whole).unwrap();
    still_works(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_of_another_member_is_refused() {
    let cluster = stopped_cluster().await;
    let before = content(&cluster.data_dir(1).join("vms"));
    refused(&mut cluster.command_in(2, cluster.data_dir(1)), 1, "BLX-NODE-001", &["node 1", "node 2"]);
    assert!(content(&cluster.data_dir(1).join("vms")) == before, "the VMs of the other member were changed");
    still_works(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_daemon_is_refused() {
    let cluster = Cluster::one().await;
    let folder = cluster.data_dir(1).display().to_string();
    let mut second = Command::new(blixard());
    let elsewhere = cluster.address(1).replace(":7001", ":7002");
    second.env_clear().args(["node", "--id", "1", "--bind", &elsewhere, "--data-dir", &folder]);
    refused(&mut second, 1, "BLX-NODE-005", &[&folder]);
    // With the same address as well, the error is a different one.
    refused(&mut cluster.command(1), 1, "BLX-NODE-007", &[cluster.address(1)]);
    cluster.until("the first daemon still works", |view| view.leader.is_some()).await;
}

/// Everybody who reaches the port of a node can ask to join, and nothing else.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stranger_on_the_network_has_no_access() {
    let cluster = Cluster::one().await;
    let address = cluster.address(1);
    let plain = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let key = Tls::new(&KeyPair::generate().unwrap()).unwrap();
    let encrypted = connect(key)(Address { at: address.to_owned(), key: None }).await.unwrap();
    for channel in [plain, encrypted] {
        let refused = |status: Status| assert_eq!(status.code(), Code::Unauthenticated, "{status}");
        refused(VmServiceClient::new(channel.clone()).list(ListVmsRequest::default()).await.unwrap_err());
        refused(
            ClusterServiceClient::new(channel.clone()).status(StatusRequest::default()).await.unwrap_err(),
        );
        refused(
            ClusterServiceClient::new(channel.clone()).invite(InviteRequest::default()).await.unwrap_err(),
        );
        refused(GuestServiceClient::new(channel).logs(LogsRequest::default()).await.unwrap_err());
    }
}

/// Strangers cannot use up the connections that members need.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_keep_members_out() {
    let mut cluster = Cluster::three().await;
    let mut silent = Vec::new();
    for round in 0..3 {
        for id in 1..=3 {
            let address = cluster.address(id);
            for _ in 0..300 {
                let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
                if round == 1 {
                    // The beginning of a request without TLS.
                    let _ = stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
                }
                silent.push(stream);
            }
        }
        // Its connections are new, among all the silent ones.
        cluster.kill(2);
        cluster.until("member 2 is silent", |view| !all_well(view)).await;
        cluster.start(2);
        cluster.until("all members vote and are healthy", all_well).await;
    }
    let open = fs::read_dir(format!("/proc/{}/fd", cluster.pid(1))).unwrap().count();
    assert!(open < 400, "{open} files are open");
}

/// A command finds other machines through the daemon of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_reaches_members_on_other_machines() {
    let cluster = Cluster::three().await;
    // Without its socket, member 2 looks like one on another machine.
    fs::remove_file(local_socket::path(cluster.address(2).parse().unwrap())).unwrap();
    let mut command = Command::new(blixard());
    command.env_clear().args(["cluster", "status", "--stale", "--server", cluster.address(2)]);
    let output = command.output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(shown.contains("answered by node 2"), "{shown}{}", String::from_utf8_lossy(&output.stderr));
}

/// Both VMs have the same generation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edit_does_not_change_a_newer_vm_with_the_same_name() {
    let cluster = Cluster::three().await;
    std::fs::write(cluster.folder().join("vm.toml"), "memory = 64\nprocess.command = ['true']").unwrap();
    let create = "vm create web --config vm.toml";
    cluster.check(create, 0, "");
    let program = blixard_tests::binary::blixard();
    let editor = format!("{program:?} vm delete web && {program:?} {create} && sed -i s/64MiB/32MiB/");
    let mut edit = std::process::Command::new(program);
    edit.args(["vm", "edit", "web"])
        .current_dir(cluster.folder())
        .env_clear()
        .env("TMPDIR", cluster.folder());
    edit.env("PATH", std::env::var("PATH").unwrap()).env("BLIXARD_SERVER", cluster.address(1));
    let output = edit.env("EDITOR", editor).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("BLX-CLI-005"), "{output:?}");
}
