//! Clusters that are restored: from a voter that still has its disk, and from a backup.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use blixard_node::request::ClusterView;
use blixard_node::spec::{FailoverPolicy, VmSpec};
use blixard_tests::binary::blixard;
use serde_json::Value;
use tokio::time::sleep;

use super::client::spec;
use super::cluster::Cluster;

pub(super) fn run(args: &[&str]) -> Output {
    let output = Command::new(blixard()).env_clear().arg("cluster").args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

fn json(args: &[&str]) -> Value {
    serde_json::from_slice(&run(&[args, &["--format", "json"]].concat()).stdout).unwrap()
}

fn back_up(cluster: &Cluster, member: u64, file: &Path) -> Value {
    let saved = json(&["backup", file.to_str().unwrap(), "--server", cluster.address(member)]);
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    saved
}

pub(super) fn invite(cluster: &Cluster, by: u64, node: u64) -> String {
    let node = node.to_string();
    let output = run(&["invite", &node, "--no-wait", "--server", cluster.address(by)]);
    let said = String::from_utf8(output.stderr).unwrap();
    said.split_whitespace().find(|word| word.starts_with("blx1-")).expect(&said).to_owned()
}

fn awaits(count: usize) -> impl Fn(&ClusterView) -> bool {
    move |view| view.leader.is_some() && view.members.iter().filter(|member| member.awaited).count() == count
}

/// Two of three voters lose their disks. A worker keeps its disk, and its daemon runs on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_from_one_voter() {
    let mut cluster = Cluster::new(4);
    cluster.begin().await;
    let names = cluster.run_vms(8).await;
    let view = cluster.until("there is a worker", |view| view.members.len() == 4).await;
    let is_worker = |id: &u64| view.members[*id as usize - 1].role == blixard_node::request::Role::Worker;
    let worker = cluster.ids().into_iter().find(is_worker).expect("a worker");
    let voters: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != worker).collect();
    let [survivor, lost @ ..] = &voters[..] else { unreachable!("three voters") };
    // A worker passes the request on.
    let saved = back_up(&cluster, worker, &cluster.folder().join("backup"));
    assert_eq!((&saved["hosts"], &saved["vms"]), (&4.into(), &8.into()));

    for id in lost {
        cluster.lose_host(*id);
        fs::remove_dir_all(cluster.data_dir(*id)).unwrap();
    }
    cluster.kill(*survivor);
    let data_dir = cluster.data_dir(*survivor).to_str().unwrap().to_owned();
    let seen = json(&["recover", "--dry-run", "--data-dir", &data_dir]);
    assert!(seen["revision"].as_u64() >= saved["revision"].as_u64());
    run(&["recover", "--yes", "--data-dir", &data_dir]);
    cluster.start(*survivor);
    cluster.until("the new cluster awaits the others", awaits(3)).await;

    let invite = invite(&cluster, *survivor, worker);
    cluster.stop(worker);
    cluster.start_with(worker, &["--join", &invite]);
    cluster.until("the worker has joined", awaits(2)).await;
    assert!(cluster.living(&names).is_empty(), "the lost hosts may still run VMs");
    for id in lost {
        run(&["mark-lost", &id.to_string(), "--server", cluster.address(*survivor)]);
    }
    let living = cluster.until_alive(&names).await;
    assert!(living.values().all(|run| [*survivor, worker].contains(&run.host)), "{living:?}");

    // The service is restarted with the same options.
    cluster.kill(worker);
    cluster.start_with(worker, &["--join", &invite]);
    cluster
        .until("it is a member", |view| {
            view.members.iter().any(|member| member.node.0 == worker && member.healthy)
        })
        .await;
    cluster.until_alive(&names).await;
    cluster.journals.assert_never_twice();
}

/// Its join ends the wait for it, and the restored cluster may start the VM elsewhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_without_its_store_ends_its_vms_before_it_joins() {
    let mut cluster = Cluster::new(2);
    cluster.start(1);
    cluster.until("member 1 leads", |view| view.leader.is_some()).await;
    cluster.start(2);
    cluster.until("host 2 is healthy", |view| view.members.get(1).is_some_and(|host| host.healthy)).await;
    run(&["cordon", "1", "--server", cluster.address(1)]);
    let (names, pinned) = (["pinned".to_owned()], spec(&cluster.payload()));
    cluster.caller().create_and_start(&names[0], VmSpec { failover: FailoverPolicy::Wait, ..pinned }).await;
    assert_eq!(cluster.until_alive(&names).await[&names[0]].host, 2);
    [2, 1].into_iter().for_each(|id| cluster.kill(id));
    fs::remove_file(cluster.data_dir(2).join("store.redb")).unwrap();
    run(&["recover", "--yes", "--data-dir", cluster.data_dir(1).to_str().unwrap()]);
    cluster.start(1);
    cluster.until("the new cluster awaits host 2", awaits(1)).await;
    let invite = invite(&cluster, 1, 2);

    // Without a leader, only the host itself can end the VM.
    cluster.kill(1);
    assert!(!cluster.living(&names).is_empty());
    cluster.start_with(2, &["--join", &invite]);
    let began = Instant::now();
    while !cluster.living(&names).is_empty() {
        assert!(began.elapsed() < Duration::from_secs(30), "the VM runs on");
        sleep(Duration::from_millis(50)).await;
    }
    cluster.start(1);
    cluster.until("host 2 has joined", awaits(0)).await;
    cluster.until_alive(&names).await;
    cluster.journals.assert_never_twice();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_restored_on_another_machine() {
    let mut cluster = Cluster::new(2);
    cluster.start(1);
    cluster.until("member 1 leads", |view| view.leader.is_some()).await;
    let names = cluster.run_vms(3).await;
    let file = cluster.folder().join("backup");
    let (path, new) = (file.to_str().unwrap(), cluster.data_dir(2).to_str().unwrap().to_owned());
    let key = cluster.folder().join("recovery.key");
    run(&["recovery-key", key.to_str().unwrap(), "--server", cluster.address(1)]);
    create_vm_with_secret(&cluster, 1);
    expect_secret(&cluster, 1).await;
    back_up(&cluster, 1, &file);
    assert!(!contains_secret(&file) && !contains_secret(&cluster.data_dir(1).join("store.redb")));
    cluster.lose_host(1);
    let restored = run(&["restore", path, "--data-dir", &new, "--recovery-key", key.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&restored.stderr).contains("Power off all hosts that joined"));
    let again = Command::new(blixard()).args(["cluster", "restore", path, "--data-dir", &new]).output();
    assert_eq!(again.unwrap().status.code(), Some(2), "there is a node already");
    cluster.start(2);
    cluster.until("the new cluster has a leader", |view| view.members.len() == 2).await;
    run(&["mark-lost", "1", "--server", cluster.address(2)]);
    let living = cluster.until_alive(&names).await;
    assert!(living.values().all(|run| run.host == 2), "{living:?}");
    expect_secret(&cluster, 2).await;
    cluster.journals.assert_never_twice();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_takes_an_unused_id_and_its_files_belong_to_the_daemon() {
    let cluster = Cluster::one().await;
    let (file, new) = (cluster.folder().join("backup"), cluster.folder().join("new"));
    back_up(&cluster, 1, &file);
    fs::create_dir(&new).unwrap();
    // Only root can do that. For others, the check of the owners below says nothing.
    chown(&new, Some(12_345), None).ok();
    let restore = |id| ["restore", file.to_str().unwrap(), "--data-dir", new.to_str().unwrap(), "--id", id];
    let used = Command::new(blixard()).arg("cluster").args(restore("1")).output().unwrap();
    assert!(String::from_utf8_lossy(&used.stderr).contains("choose an --id from 2 on"), "{used:?}");
    let said = String::from_utf8(run(&restore("50")).stderr).unwrap();
    assert!(said.contains("ode 50"), "{said}");
    for entry in fs::read_dir(&new).unwrap().flatten() {
        assert_eq!(entry.metadata().unwrap().uid(), fs::metadata(&new).unwrap().uid(), "{entry:?}");
    }
}

const SECRET: &str = "correct horse battery staple";

fn create_vm_with_secret(cluster: &Cluster, member: u64) {
    let folder = cluster.folder().join("vm");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("password"), SECRET).unwrap();
    let script = "while cat $CREDENTIALS_DIRECTORY/password; do sleep 1; done";
    let vm = format!(
        "name = 'safe'\nmemory = 1\nsecrets = {{ password = 'password' }}\n[process]\ncommand = ['sh', '-c', '{script}']"
    );
    fs::write(folder.join("safe.toml"), vm).unwrap();
    let file = folder.join("safe.toml");
    for args in [["vm", "create", "--config", file.to_str().unwrap()].as_slice(), &["vm", "start", "safe"]] {
        let server = ["--server", cluster.address(member)];
        let output = Command::new(blixard()).env_clear().args(args).args(server).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    fs::remove_dir_all(folder).unwrap();
}

/// Waits until the VM has read its secret. Its status has only the name.
async fn expect_secret(cluster: &Cluster, member: u64) {
    let call = |args: [&str; 3]| {
        let server = ["--server", cluster.address(member)];
        let output = Command::new(blixard()).env_clear().args(args).args(server).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    while !call(["vm", "logs", "safe"]).contains(SECRET) {
        assert!(Instant::now() < deadline, "{}", call(["vm", "status", "safe"]));
        sleep(Duration::from_millis(200)).await;
    }
    let status = call(["vm", "status", "safe"]);
    assert!(status.contains("password") && !status.contains(SECRET), "{status}");
}

fn contains_secret(file: &Path) -> bool {
    fs::read(file).unwrap().windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
}
