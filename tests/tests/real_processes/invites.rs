//! Hosts that join with an invite.

use std::process::{Command, Stdio};

use blixard_node::request::ClusterView;
use blixard_node::time::Duration;
use blixard_tests::binary::blixard;

use super::cluster::{Cluster, wait};
use super::recovery::{invite, run};

/// The command that `cluster invite` prints for a new host at this address.
fn printed_command(cluster: &Cluster, bind: &str) -> Vec<String> {
    let mut command = Command::new(blixard());
    command.env_clear().args(["cluster", "invite", "--no-wait", "--bind", bind]);
    let output = command.args(["--server", cluster.address(1)]).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    let line = said.lines().find_map(|line| line.trim().strip_prefix("blixard ")).expect(&said);
    line.split_whitespace().map(Into::into).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_command_adds_one_host() {
    let cluster = Cluster::one().await;
    let elsewhere = cluster.address(1).replace(":7001", ":7002");
    let args = printed_command(&cluster, &elsewhere);
    let join = |folder: &str| {
        let mut command = Command::new(blixard());
        command.env_clear().args(&args).arg("--data-dir").arg(cluster.folder().join(folder));
        command.stderr(Stdio::null()).spawn().unwrap()
    };
    let silence = |view: &ClusterView| view.members.get(1).and_then(|member| member.last_contact);
    let answers = |view: &ClusterView| silence(view).is_some_and(|silence| silence < Duration::from_secs(1));
    let mut new = join("new");
    cluster.until("the new host answers", answers).await;
    new.kill().unwrap();
    new.wait().unwrap();
    cluster.until("it is silent", |view| silence(view) > Some(Duration::from_secs(2))).await;

    // The same command starts the member again.
    let mut again = join("new");
    cluster.until("it answers again", answers).await;
    again.kill().unwrap();
    again.wait().unwrap();

    let mut other = join("other");
    assert_eq!(wait(&mut other).and_then(|status| status.code()), Some(3), "the invite was used before");
    cluster.until("there are two members", |view| view.members.len() == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_that_knows_only_removed_members_returns_with_the_invite_of_a_follower() {
    let mut cluster = Cluster::new(5);
    let has = |count: usize| move |view: &ClusterView| view.leader.is_some() && view.members.len() == count;
    let answers = |view: &ClusterView| {
        let is_new = |silence| silence < Duration::from_secs(1);
        view.members.iter().any(|it| it.node.0 == 2 && it.healthy && it.last_contact.is_some_and(is_new))
    };
    cluster.start(1);
    cluster.until("host 1 leads", has(1)).await;
    cluster.start(2);
    cluster.until("host 2 answers", answers).await;
    cluster.stop(2);
    cluster.until("host 2 is lost", |view| view.members.iter().any(|member| !member.healthy)).await;

    (3..=5).for_each(|id| cluster.start(id));
    cluster.until("the new hosts have joined", has(5)).await;
    run(&["leave", "1", "--server", cluster.address(3)]);
    let leader = cluster.until("host 1 is removed", has(4)).await.leader.unwrap();
    cluster.kill(1);

    let invite = invite(&cluster, if leader.0 == 3 { 4 } else { 3 }, 2);
    cluster.start_with(2, &["--join", &invite]);
    cluster.until("host 2 answers again", answers).await;
}
