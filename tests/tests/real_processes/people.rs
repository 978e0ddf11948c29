//! People who use the cluster with their own keys. They are users of this machine, and cannot open the
//! daemon's socket.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use blixard_tests::binary::blixard;

use super::cluster::{Cluster, wait};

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
