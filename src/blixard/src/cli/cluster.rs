//! `blixard cluster …`

use std::path::Path;
use std::time::Duration;

use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::request::{ClusterView, MemberView, Role};
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{self, InviteRequest};
use tokio::time::sleep;

use super::args::{ClusterCommand, Host};
use super::backup;
use super::client::Client;
use super::error::{CliError, Exit};
use super::host::{self, Stays};
use super::leaderless::{self, Survey};
use super::output::{Output, Show};
use super::{people, record, view};
use crate::net::KeyPair;

/// How long a cluster may have no leader before its members are asked one by one. Most elections
/// take less time.
const ELECTION_MAX: Duration = Duration::from_secs(4);
/// The pause between two looks at the cluster while a command waits.
const POLL: Duration = Duration::from_millis(250);

pub(super) async fn run(command: ClusterCommand, mut client: Client, output: Output, wait: bool) -> Exit {
    let is_status = matches!(command, ClusterCommand::Status { .. });
    let result = match command {
        ClusterCommand::Grant { name, role, new_login } => {
            return show(people::grant(&mut client, output, (name, role), new_login).await, output);
        }
        ClusterCommand::Revoke { name } => return show(people::revoke(&mut client, &name).await, output),
        ClusterCommand::People => return show(people::people(&mut client).await, output),
        ClusterCommand::Audit { lines } => return show(people::changes(&mut client, lines).await, output),
        ClusterCommand::Status { stale: true } => client.status(true).await,
        ClusterCommand::Status { stale: false } => match status(&mut client).await {
            Ok(Status::Led(cluster)) => Ok(cluster),
            Ok(Status::Leaderless(cluster)) => {
                output.show(&cluster);
                return Exit::NoLeader;
            }
            Err(error) => Err(error),
        },
        ClusterCommand::Invite { node, bind } => {
            invite(&mut client, output, node, bind.as_deref(), wait).await
        }
        ClusterCommand::MarkLost(Host { node }) => mark_lost(&mut client, node).await,
        ClusterCommand::Backup { file } => match backup::run(&mut client, output, &file).await {
            Ok(saved) => {
                saved.iter().for_each(|saved| output.show(saved));
                return Exit::Ok;
            }
            Err(error) => Err(error),
        },
        ClusterCommand::RecoveryKey { file } => recovery_key(&mut client, output, &file).await,
        ClusterCommand::Offline(_) => unreachable!("these commands need no client"),
        ClusterCommand::Leave(Host { node }) => leave(&mut client, output, node, wait).await,
        ClusterCommand::TransferLeader { to } => transfer_leader(&mut client, output, to, wait).await,
        ClusterCommand::Cordon { host: Host { node }, reason } => {
            cordon(&mut client, output, node, true, reason.unwrap_or_default()).await
        }
        ClusterCommand::Uncordon(Host { node }) => {
            cordon(&mut client, output, node, false, String::new()).await
        }
    };
    let record = if is_status && result.is_ok() { record::own_reach(&mut client).await } else { None };
    show(result.map(|cluster| view::Cluster { record, ..view::Cluster::from(&cluster) }), output)
}

fn show(result: Result<impl Show, CliError>, output: Output) -> Exit {
    match result {
        Ok(result) => {
            output.show(&result);
            Exit::Ok
        }
        Err(error) => {
            output.fail(&error, None);
            error.exit()
        }
    }
}

pub(super) enum Status {
    /// The cluster's state from the leader.
    Led(ClusterView),
    /// The answers of the members, because there is no leader.
    Leaderless(view::Leaderless),
}

pub(super) async fn status(client: &mut Client) -> Result<Status, CliError> {
    client.limit_time(ELECTION_MAX);
    let error = match client.status(false).await {
        Ok(cluster) => return Ok(Status::Led(cluster)),
        Err(error) if error.exit() != Exit::Unavailable => return Err(error),
        Err(error) => error,
    };
    match leaderless::survey(client).await {
        Survey::NoLeader(cluster) => Ok(Status::Leaderless(cluster)),
        Survey::NoAnswer => Err(error),
        Survey::Leader => {
            client.restart_timeout();
            client.status(false).await.map(Status::Led)
        }
    }
}

pub(super) async fn cordon(
    client: &mut Client,
    output: Output,
    node: NodeId,
    cordoned: bool,
    reason: String,
) -> Result<ClusterView, CliError> {
    client
        .write(|channel, id| {
            let reason = reason.clone();
            let request = v1::CordonRequest { id: Some(id), node: node.0, cordoned, reason };
            async move { ClusterServiceClient::new(channel).cordon(request).await }
        })
        .await?;
    let cluster = client.status(false).await?;
    // A member of an older version ignores the reason.
    if member(&cluster, node).is_some_and(|member| cordoned && member.cordon_reason != reason) {
        output.progress(&format!(
            "node {} is cordoned, but without the reason: the asked member has an older version. Ask another \
             member with --server.",
            node.0
        ));
    }
    Ok(cluster)
}

async fn invite(
    client: &mut Client,
    output: Output,
    node: Option<NodeId>,
    bind: Option<&str>,
    wait: bool,
) -> Result<ClusterView, CliError> {
    let cluster = client.status(false).await?;
    // A lost member needs an invite if all members that it knew were removed meanwhile.
    if let Some(member) = node.and_then(|node| member(&cluster, node)).filter(|member| member.healthy) {
        output.progress(&format!("node {} is a member already, as a {}", member.node.0, member.role));
        return Ok(cluster);
    }
    let request = InviteRequest { node: node.map_or(0, |node| node.0) };
    let invite = client
        .call(|channel| async move { ClusterServiceClient::new(channel).invite(request).await })
        .await?;
    let node = NodeId(invite.node);
    let bind = bind.unwrap_or("ADDR:PORT");
    let is_loopback = self::is_loopback(bind);
    output.progress(&match member(&cluster, node) {
        Some(_) => format!("Restart node {} with this invite, and keep its data directory:", node.0),
        None => format!("Run this command on the new host, which becomes node {}:", node.0),
    });
    output.progress(&format!("  blixard node --bind {bind} --join {}", invite.invite));
    let local = cluster.members.iter().filter(|member| !is_loopback && self::is_loopback(&member.address));
    for member in local {
        output.progress(&format!(
            "warning: only node {0}'s own machine reaches it at {1}. First restart node {0} with --bind and an \
             address that the new host reaches, or with --advertise.",
            member.node.0, member.address
        ));
    }
    if !wait {
        return Ok(cluster);
    }
    output.progress(&format!("Waiting until node {} has joined …", node.0));
    loop {
        let cluster = client.status(false).await?;
        if let Some(member) = member(&cluster, node).filter(|member| member.healthy) {
            output.progress(&format!("node {} has joined as a {}", node.0, member.role));
            return Ok(cluster);
        }
        pause(client, || CliError::Pending {
            what: format!("node {} has not joined", node.0),
            state: "waiting for the node to start".into(),
        })
        .await?;
    }
}

/// Whether only the machine itself reaches an address.
fn is_loopback(address: &str) -> bool {
    ["127.", "[::1]", "localhost"].iter().any(|prefix| address.starts_with(prefix))
}

async fn leave(
    client: &mut Client,
    output: Output,
    node: NodeId,
    wait: bool,
) -> Result<ClusterView, CliError> {
    let before = client.status(false).await?;
    if !before.members.iter().any(|member| member.node != node && !member.leaving) {
        // Otherwise, the command would ask for the host's VMs to be deleted before it is refused.
        return Err(RequestError::LastHost { node }.into());
    }
    let voters_before = voters(&before).len();
    let mut cluster = cordon(client, output, node, true, String::new()).await?;
    if wait && cluster.level >= Level::MOVES {
        for Stays { vm, reason } in host::move_all(client, output, node, (wait, false)).await? {
            output.progress(&format!("{vm} stays: {reason}"));
        }
        cluster = client.status(false).await?;
    }
    let mut reported = String::new();
    while let Some(vms) = member(&cluster, node).map(|member| member.vms).filter(|vms| *vms > 0) {
        let names = names_on(client, node).await?;
        if names != reported {
            output.progress(&format!(
                "node {} is cordoned and still has {names}: stop or delete them (\"blixard cluster \
                 uncordon\" undoes this)",
                node.0
            ));
            reported = names;
        }
        let busy = || RequestError::HostBusy { node, vms }.into();
        if !wait {
            return Err(busy());
        }
        pause(client, busy).await?;
        cluster = client.status(false).await?;
    }
    // Before the request, because Ctrl-C or a lost answer does not stop the removal.
    output.progress(&format!(
        "removing node {}. Do not stop it or delete its data while \"blixard cluster status\" lists it: \
         the cluster may need its vote.",
        node.0
    ));
    client
        .write(|channel, id| {
            let request = v1::RemoveHostRequest { id: Some(id), node: node.0 };
            async move { ClusterServiceClient::new(channel).remove_host(request).await }
        })
        .await?;
    let cluster = if wait { wait_until_gone(client, node).await? } else { client.status(false).await? };
    if let [voter] = voters(&cluster)[..]
        && voters_before > 1
    {
        output.progress(&format!(
            "Only node {} votes now, so the cluster stops if it fails. Add a host.",
            voter.0
        ));
    }
    Ok(cluster)
}

async fn wait_until_gone(client: &mut Client, node: NodeId) -> Result<ClusterView, CliError> {
    loop {
        let cluster = client.status(false).await?;
        if member(&cluster, node).is_none() {
            return Ok(cluster);
        }
        pause(client, || CliError::Pending {
            what: format!("node {} has not left", node.0),
            state: "leaving".into(),
        })
        .await?;
    }
}

/// The names of the VMs on a host.
async fn names_on(client: &mut Client, node: NodeId) -> Result<String, CliError> {
    let page = v1::ListVmsRequest { without_payloads: true, ..Default::default() };
    let (_, vms) = client.list(page, |vm| vm).await?;
    let here = vms.iter().filter(|vm| vm.assigned.is_some_and(|(host, _)| host == node));
    Ok(here.map(|vm| vm.name.as_str()).collect::<Vec<_>>().join(", "))
}

async fn mark_lost(client: &mut Client, node: NodeId) -> Result<ClusterView, CliError> {
    client
        .write(|channel, id| {
            let request = v1::MarkHostLostRequest { id: Some(id), node: node.0 };
            async move { ClusterServiceClient::new(channel).mark_host_lost(request).await }
        })
        .await?;
    client.status(false).await
}

/// Creates the key that opens secrets in a backup. Only its public half leaves this machine.
async fn recovery_key(client: &mut Client, output: Output, file: &Path) -> Result<ClusterView, CliError> {
    let key = KeyPair::in_file(file).map_err(|error| CliError::Usage(error.to_string()))?.public();
    client
        .write(|channel, id| {
            let request = v1::SetRecoveryKeyRequest { id: Some(id), key: key.0.to_vec() };
            async move { ClusterServiceClient::new(channel).set_recovery_key(request).await }
        })
        .await?;
    output.progress(&format!(
        "{} opens the secrets in all backups from now on. Keep it in a safe place, away from the backups.",
        file.display()
    ));
    client.status(false).await
}

pub(super) async fn transfer_leader(
    client: &mut Client,
    output: Output,
    to: Option<NodeId>,
    wait: bool,
) -> Result<ClusterView, CliError> {
    let target = client.transfer_leader(to).await?;
    output.progress(&format!("transferring leadership to node {}", target.0));
    let mut reported = false;
    loop {
        let cluster = client.status(false).await?;
        if !wait || cluster.leader == Some(target) {
            return Ok(cluster);
        }
        let is_silent = is_silent(&cluster, target);
        if is_silent && !reported {
            output.progress(&format!("node {} does not answer, so it cannot lead now", target.0));
            reported = true;
        }
        pause(client, || CliError::Pending {
            what: format!("node {} does not lead", target.0),
            state: match cluster.leader {
                Some(leader) if is_silent => {
                    format!("node {} does not answer, and node {} leads", target.0, leader.0)
                }
                Some(leader) => format!("node {} leads", leader.0),
                None => "no leader".into(),
            },
        })
        .await?;
    }
}

pub(super) fn voters(cluster: &ClusterView) -> Vec<NodeId> {
    let votes = |member: &&MemberView| matches!(member.role, Role::Leader | Role::Voter);
    cluster.members.iter().filter(votes).map(|member| member.node).collect()
}

/// Whether the leader has no contact to a member.
fn is_silent(cluster: &ClusterView, node: NodeId) -> bool {
    member(cluster, node).is_some_and(|member| !member.healthy || cluster.is_silent(member))
}

fn member(cluster: &ClusterView, node: NodeId) -> Option<&MemberView> {
    cluster.members.iter().find(|member| member.node == node)
}

/// Waits before the next look at the cluster. Fails with `late` if the time is over.
pub(super) async fn pause(client: &Client, late: impl FnOnce() -> CliError) -> Result<(), CliError> {
    let left = client.time_left();
    if left.is_zero() {
        return Err(late());
    }
    sleep(POLL.min(left)).await;
    Ok(())
}
