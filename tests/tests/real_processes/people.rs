//! People who use the cluster with their own keys. They are users of this machine, and cannot open the
//! daemon's socket.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use blixard::net::{Address, KeyPair, Tls, connect};
use blixard_node::request::Write;
use blixard_node::rng::Rng;
use blixard_node::spec::VmName;
use blixard_proto::v1::access_service_client::AccessServiceClient;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::record_service_client::RecordServiceClient;
use blixard_proto::v1::{BackupRequest, ExportRecordRequest, GrantRequest, LogInRequest, UserRole};
use blixard_tests::binary::blixard;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic::transport::Channel;

use super::client::spec;
use super::cluster::{Cluster, wait};
use super::memory::local_user;

/// A user without rights on this machine.
pub(crate) struct Person<'a> {
    cluster: &'a Cluster,
    uid: u32,
    pub(crate) home: PathBuf,
}

impl<'a> Person<'a> {
    /// None if this process cannot act as other users.
    pub(crate) fn new(cluster: &'a Cluster, uid: u32) -> Option<Self> {
        let home = std::env::temp_dir().join(format!("blixard-person-{}-{uid}", std::process::id()));
        fs::create_dir_all(&home).unwrap();
        if chown(&home, Some(uid), Some(uid)).is_err() {
            eprintln!("skipped: only root can act as other users");
            return None;
        }
        Some(Self { cluster, uid, home })
    }

    pub(crate) fn command(&self, args: &str) -> Command {
        let mut command = Command::new(blixard());
        command.env_clear().env("HOME", &self.home).uid(self.uid).gid(self.uid).args(args.split(' '));
        command.env("BLIXARD_TIMEOUT", "10s").env("BLIXARD_SERVER", self.cluster.address(1));
        command
    }

    /// Runs a command. Returns its exit code and all that it prints.
    fn run(&self, args: &str) -> (i32, String) {
        outcome(self.command(args))
    }
}

impl Drop for Person<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.home);
    }
}

fn outcome(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap_or(-1), said.into_owned())
}

/// Runs a command as root.
fn root(cluster: &Cluster, args: &str) -> (i32, String) {
    let mut command = Command::new(blixard());
    command.env_clear().args(args.split(' ')).args(["--server", cluster.address(1)]);
    outcome(command)
}

async fn connect_as(address: &str, key: &KeyPair) -> Channel {
    connect(Tls::new(key).unwrap())(Address { at: address.to_owned(), key: None }).await.unwrap()
}

/// Gives the owner of a key a role, and the name "eve".
pub(super) async fn grant(address: &str, owner: &KeyPair, role: UserRole) {
    let login = KeyPair::generate().unwrap();
    let mut admin = AccessServiceClient::new(local_user(address, 1).await);
    let key = login.public().0.to_vec();
    admin.grant(GrantRequest { id: None, name: "eve".into(), role: role.into(), login: key }).await.unwrap();
    let key = owner.public().0.to_vec();
    AccessServiceClient::new(connect_as(address, &login).await).log_in(LogInRequest { key }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn person_may_do_what_the_role_permits_until_access_is_revoked() {
    let cluster = Cluster::one().await;
    let (Some(alice), Some(thief)) = (Person::new(&cluster, 54_321), Person::new(&cluster, 54_322)) else {
        return;
    };
    let (code, said) = alice.run("vm list");
    assert_eq!(code, 8, "a stranger: {said}");

    let (_, said) = root(&cluster, "cluster grant alice --role viewer");
    let login = said.split_whitespace().find(|word| word.starts_with("blxl1-")).expect(&said).to_owned();
    let log_in = |person: &Person<'_>| {
        let mut command = Command::new(blixard());
        command.env_clear().env("HOME", &person.home).uid(person.uid).gid(person.uid).args(["login", &login]);
        outcome(command)
    };
    let (code, said) = log_in(&alice);
    assert!(code == 0 && said.contains("You are alice"), "{said}");
    assert_eq!(log_in(&thief).0, 8, "the login works once");

    assert_eq!(alice.run("vm list").0, 0);
    for command in ["image list", "image pull debian/13", "image publish web", "image delete base"] {
        assert_eq!(alice.run(command).0, 8, "a viewer: {command}");
    }
    for command in ["ssh web", "exec web --agent true"] {
        let (code, said) = alice.run(command);
        assert!(code == 255 && said.contains("BLX-ACCESS-002"), "{said}");
    }
    let (code, said) = alice.run("cluster invite --no-wait");
    assert!(code == 8 && said.contains("BLX-ACCESS-002"), "{said}");
    root(&cluster, "cluster grant alice --role admin");
    let (code, said) = alice.run("cluster cordon 1 --reason upgrade");
    assert_eq!(code, 0, "{said}");

    let (code, said) = alice.run("cluster audit");
    assert_eq!(code, 0, "{said}");
    for (by, change) in
        [("root on node 1", "role-granted"), ("alice", "logged-in"), ("alice", "node-cordoned")]
    {
        assert!(said.lines().any(|line| line.contains(by) && line.contains(change)), "{by} {change}: {said}");
    }
    root(&cluster, "cluster revoke alice");
    let (code, said) = alice.run("vm list");
    assert!(code == 8 && said.contains("BLX-ACCESS-001"), "{said}");
}

/// The others could have revoked the access meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_without_a_leader_ends_the_open_log_of_a_person() {
    let mut cluster = Cluster::three().await;
    for args in ["cluster cordon 2", "cluster cordon 3"] {
        assert_eq!(root(&cluster, args).0, 0);
    }
    let follow = format!("vm logs {} --follow", cluster.run_vms(1).await[0]);
    let Some(alice) = Person::new(&cluster, 54_323) else { return };
    let (_, said) = root(&cluster, "cluster grant alice --role operator");
    let login = said.split_whitespace().find(|word| word.starts_with("blxl1-")).expect(&said);
    assert_eq!(alice.run(&format!("login {login}")).0, 0);
    let mut log = alice.command(&follow).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    drop(alice);

    let cut = Instant::now();
    cluster.kill(2);
    cluster.kill(3);
    tokio::time::sleep(Duration::from_secs(20).saturating_sub(cut.elapsed())).await;
    assert_eq!(log.try_wait().unwrap(), None, "it must outlast an election");
    assert!(wait(&mut log).is_some_and(|status| !status.success()), "the log stays open");
    let said = std::io::read_to_string(log.stderr.take().unwrap()).unwrap();
    assert!(said.contains("no leader"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_end_when_their_admin_loses_that_role() {
    let cluster = Cluster::one().await;
    // Random text cannot be compressed, so neither download fits into the buffers of its connection.
    let mut rng = Rng::new(1, 0);
    let create = |number| {
        let text: String = (0..12_000).map(|_| format!("{:x}", rng.u64())).collect();
        let spec = spec(&format!("command = [\"true\", \"{text}\"]\n")).into();
        Write::CreateVm { name: VmName::new(format!("vm-{number}")).unwrap(), spec }
    };
    cluster.caller().change(&(0..16).map(create).collect::<Vec<_>>()).await;
    let (address, eve) = (cluster.address(1), KeyPair::generate().unwrap());
    grant(address, &eve, UserRole::Admin).await;

    let backup = ClusterServiceClient::new(connect_as(address, &eve).await).backup(BackupRequest {}).await;
    let everything = ExportRecordRequest { node: None, since_ms: 0, until_ms: u64::MAX };
    let record = RecordServiceClient::new(connect_as(address, &eve).await).export_record(everything).await;
    let (mut backup, record) = (backup.unwrap().into_inner(), record.unwrap().into_inner());
    assert!(backup.message().await.unwrap().is_some());
    assert_eq!(root(&cluster, "cluster grant eve --role operator").0, 0);
    tokio::time::sleep(Duration::from_secs(8)).await;

    let refusal = backup.filter_map(Result::err).next().await.expect("the whole backup was sent");
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    let mut problems = record.map(|chunk| chunk.unwrap().problem).filter(|problem| !problem.is_empty());
    assert_eq!(problems.next().await.expect("the whole record was sent"), refusal.message());
}
