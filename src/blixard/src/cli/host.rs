//! `blixard host …`

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::request::{Transition, VmView};
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::live_moves::{MOVING, NOT_MOVED};
use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::{ListVmsRequest, MoveVmRequest};
use comfy_table::Cell;
use serde::Serialize;
use tokio::time::sleep;

use super::args::{Host, HostCommand};
use super::client::Client;
use super::cluster::{cordon, pause, transfer_leader, voters};
use super::error::{CliError, Exit};
use super::output::{Output, Show, trimmed};
use super::vm::move_gently;
use super::{move_target, move_volumes, people, rebalance};

/// The reason of the cordon, for `cluster status`.
const DRAINED: &str = "drained";

/// The most VMs that leave a host at the same time. They share its network and disks.
const AT_ONCE: usize = 4;

/// The pause before VMs that could not move are tried again.
const RETRY: Duration = Duration::from_secs(5);

/// `host drain`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Drained {
    node: u64,
    state: State,
    stays: Vec<Stays>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    /// With `--no-wait`: VMs may still be moving.
    Draining,
    Drained,
    Undrained,
}

/// A VM that cannot move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Stays {
    pub(super) vm: String,
    pub(super) reason: String,
}

pub(super) async fn run(command: &HostCommand, mut client: Client, output: Output, wait: bool) -> Exit {
    let show = |drained: Drained| {
        output.show(&drained);
        if drained.stays.is_empty() { Exit::Ok } else { Exit::Conflict }
    };
    let result = match command {
        HostCommand::Drain { host: Host { node }, deadline } => {
            drain(&mut client, output, (*node, *deadline), wait).await.map(show)
        }
        HostCommand::Undrain { host: Host { node }, restore } => {
            undrain(&mut client, output, *node, *restore).await.map(show)
        }
        HostCommand::Rebalance { dry_run } => {
            rebalance::run(&mut client, output, *dry_run).await.map(|rebalanced| {
                output.show(&rebalanced);
                Exit::Ok
            })
        }
    };
    result.unwrap_or_else(|error| {
        output.fail(&error, None);
        error.exit()
    })
}

async fn drain(
    client: &mut Client,
    output: Output,
    (node, deadline): (NodeId, Option<Duration>),
    wait: bool,
) -> Result<Drained, CliError> {
    let began = Instant::now();
    let cluster = client.status(false).await?;
    if cluster.members.iter().any(|member| member.node == node && !member.healthy) {
        let reason = format!("node {} is lost: its VMs move without this command, if they can", node.0);
        return Err(CliError::Usage(reason));
    }
    cordon(client, output, node, true, DRAINED.into()).await?;
    if cluster.leader == Some(node) && voters(&cluster).len() > 1 {
        transfer_leader(client, output, None, wait).await?;
    }
    let mut stays = move_all(client, output, node, (wait, false)).await?;
    if let Some(deadline) = deadline.filter(|_| !stays.is_empty()) {
        let left = deadline.saturating_sub(began.elapsed());
        let names: Vec<_> = stays.iter().map(|stays| stays.vm.as_str()).collect();
        let when = humantime::format_duration(Duration::from_secs(left.as_secs()));
        output.progress(&format!("{}: cannot move, will stop in {when}", names.join(", ")));
        let mut is_due = false;
        while !stays.is_empty() && !is_due {
            sleep(deadline.saturating_sub(began.elapsed()).min(RETRY)).await;
            client.restart_timeout();
            is_due = began.elapsed() >= deadline;
            stays = move_all(client, output, node, (wait, is_due)).await?;
        }
    }
    let state = if wait { State::Drained } else { State::Draining };
    Ok(Drained { node: node.0, state, stays })
}

async fn undrain(
    client: &mut Client,
    output: Output,
    node: NodeId,
    restore: bool,
) -> Result<Drained, CliError> {
    let left = if restore { left_since_drain(client, node).await? } else { Vec::new() };
    cordon(client, output, node, false, String::new()).await?;
    let mut stays = Vec::new();
    for vm in left {
        if let Err(error) = move_gently(client, output, &vm, node).await {
            stays.push(Stays { vm: vm.name.to_string(), reason: error.to_string() });
        }
    }
    Ok(Drained { node: node.0, state: State::Undrained, stays })
}

/// The running VMs that have left a host since it was cordoned.
async fn left_since_drain(client: &mut Client, node: NodeId) -> Result<Vec<VmView>, CliError> {
    let changes = people::changes(client, u32::MAX).await?;
    let Some(drained) = changes.cordoned(node) else { return Ok(Vec::new()) };
    let page = ListVmsRequest { without_payloads: true, ..Default::default() };
    let (_, vms) = client.list(page, |vm| vm).await?;
    let is_elsewhere = |vm: &VmView| vm.assigned.is_some_and(|(host, _)| host != node);
    let others: Vec<VmView> = vms.into_iter().filter(|vm| is_elsewhere(vm) && !vm.paused).collect();
    let names: Vec<String> = others.iter().map(|vm| vm.name.to_string()).collect();
    let events = client.events(&names, false).await?;
    let has_left = |events: Option<(u64, Vec<Transition>)>| {
        let events = events.into_iter().flat_map(|(_, events)| events);
        events.into_iter().any(|event| event.host == Some(node) && event.revision.0 > drained)
    };
    Ok(others
        .into_iter()
        .zip(events)
        .filter(|(_, events)| has_left(events.clone()))
        .map(|(vm, _)| vm)
        .collect())
}

/// Moves the VMs of a host away, while they run if possible. Returns those that stay. With `stops`, those that
/// cannot move stop, and wait until the host takes VMs again.
pub(super) async fn move_all(
    client: &mut Client,
    output: Output,
    node: NodeId,
    (wait, stops): (bool, bool),
) -> Result<Vec<Stays>, CliError> {
    let (mut stays, mut tried_live) = (BTreeMap::new(), BTreeSet::new());
    loop {
        let (here, stopped) = vms_on(client, node).await?;
        let moving = |vm: &&VmView| {
            vm.wanted == Wanted::Stopped || vm.phase == Phase::Stopping || vm.reason.starts_with(MOVING)
        };
        let (mut waits, idle): (Vec<&VmView>, Vec<&VmView>) = here.iter().partition(moving);
        if waits.iter().any(|vm| vm.reason.starts_with(MOVING)) {
            // Copying takes as long as it takes.
            client.restart_timeout();
        }
        for vm in idle {
            let name = vm.name.to_string();
            if stays.contains_key(&name) {
                continue;
            }
            if wait && waits.len() >= AT_ONCE {
                break;
            }
            // Without waiting, only the next command sees that a live move has failed.
            let is_first_attempt = tried_live.insert(vm.id) && (wait || !vm.reason.starts_with(NOT_MOVED));
            match move_away(client, vm, stops, is_first_attempt).await? {
                None => {
                    output.progress(&format!("{name}: moving away from node {}", node.0));
                    waits.push(vm);
                }
                Some(reason) => drop(stays.insert(name, reason)),
            }
        }
        if waits.is_empty() || !wait {
            let refused = here.iter().filter_map(|vm| Some((vm, stays.remove(vm.name.as_str())?)));
            // After the deadline, VMs that should run are meant to wait for the host.
            let stopped = stopped
                .iter()
                .filter(|vm| !stops || vm.wanted == Wanted::Stopped)
                .map(|vm| (vm, "its data is on this host".into()));
            return copy_all(client, output, refused.chain(stopped).collect(), wait).await;
        }
        let names: Vec<_> = waits.iter().map(|vm| vm.name.to_string()).collect();
        pause(client, || CliError::Pending {
            what: format!("node {} is not empty", node.0),
            state: format!("waiting for {}", names.join(", ")),
        })
        .await?;
    }
}

/// Copies the volumes of the VMs that the cluster cannot move, one at a time. Returns those that stay.
async fn copy_all(
    client: &mut Client,
    output: Output,
    vms: Vec<(&VmView, String)>,
    wait: bool,
) -> Result<Vec<Stays>, CliError> {
    let mut stays = Vec::new();
    for (vm, reason) in vms {
        let reason = match (needs_copy(vm), wait) {
            (true, true) => copy_away(client, output, vm).await?,
            (true, false) => Some("its volumes are only copied without --no-wait".into()),
            (false, _) => Some(reason),
        };
        stays.extend(reason.map(|reason| Stays { vm: vm.name.to_string(), reason }));
    }
    Ok(stays)
}

/// Whether a VM that the cluster cannot move may leave with a copy of its volumes.
///
/// A process with `local_volume` may keep its data anywhere on the host.
fn needs_copy(vm: &VmView) -> bool {
    let has_other_data = vm.spec.local_volume && vm.spec.hypervisor == "process";
    vm.volumes_on.is_some()
        && !has_other_data
        && !vm.paused
        && !matches!(vm.phase, Phase::Exited | Phase::Paused)
}

/// Stops a VM, and starts it on another host with its volumes. Returns the reason if it stays.
///
/// A failed copy ends the drain, so that at most one VM is left stopped.
async fn copy_away(client: &mut Client, output: Output, vm: &VmView) -> Result<Option<String>, CliError> {
    client.restart_timeout();
    let unchanged = (vm.name.as_str(), Some(vm.generation.0));
    let moved = async {
        let Some(from) = vm.volumes_on else { return Ok(None) };
        let to = move_target::choose(client, vm, from, None).await?;
        move_volumes::run(client, output, unchanged, Some(to), None).await
    };
    match moved.await {
        // The VM has left the host, and did not run there either.
        Err(error @ (CliError::VmFailed { .. } | CliError::VmExited { .. }))
            if vm.phase != Phase::Running =>
        {
            output.progress(&error.to_string());
            Ok(None)
        }
        // It was stopped before, so the drain can continue.
        moved if vm.assigned.is_none() => {
            reason_to_stay(vm, moved).or_else(|error| Ok(Some(error.to_string())))
        }
        moved => reason_to_stay(vm, moved),
    }
}

/// The VMs that are assigned to a host, and those without a host whose data is there.
async fn vms_on(client: &mut Client, node: NodeId) -> Result<(Vec<VmView>, Vec<VmView>), CliError> {
    let page = ListVmsRequest { without_payloads: true, ..Default::default() };
    let (_, vms) = client.list(page, |vm| vm).await?;
    let is_here = |vm: &VmView| match vm.assigned {
        Some((host, _)) => host == node,
        None => !vm.deleting && vm.volumes_on.or(vm.last_host.filter(|_| vm.spec.local_volume)) == Some(node),
    };
    Ok(vms.into_iter().filter(is_here).partition(|vm| vm.assigned.is_some()))
}

/// Asks the cluster to move a VM. Returns the reason if it stays.
async fn move_away(
    client: &mut Client,
    vm: &VmView,
    restart: bool,
    is_first_attempt: bool,
) -> Result<Option<String>, CliError> {
    if vm.phase == Phase::Exited {
        return Ok(Some("it has exited: stop or delete it".into()));
    }
    if vm.paused && !restart {
        return Ok(Some("it is paused: resume or stop it".into()));
    }
    if vm.phase == Phase::Running && vm.spec.hypervisor == "qemu" && is_first_attempt && !restart {
        // If that is not possible, it may still move with a restart.
        if matches!(ask_to_move(client, vm, false, true).await, Ok(None)) {
            return Ok(None);
        }
    }
    ask_to_move(client, vm, restart, false).await
}

async fn ask_to_move(
    client: &mut Client,
    vm: &VmView,
    restart: bool,
    live: bool,
) -> Result<Option<String>, CliError> {
    let moved = client
        .write(|channel, id| {
            let name = vm.name.to_string();
            let request = MoveVmRequest { id: Some(id), name, generation: None, to: None, restart, live };
            async move { VmServiceClient::new(channel).move_vm(request).await }
        })
        .await;
    reason_to_stay(vm, moved)
}

/// The reasons of the other hosts, if a move was refused because none can take the VM.
fn reason_to_stay<T>(vm: &VmView, moved: Result<T, CliError>) -> Result<Option<String>, CliError> {
    match moved {
        Ok(_) => Ok(None),
        Err(CliError::Request(error)) => match *error {
            RequestError::NoHostFits { hosts, .. } => {
                let own = vm.assigned.map(|(node, _)| node);
                let others = hosts.iter().filter(|(node, _)| Some(*node) != own);
                let reasons: Vec<_> = others.map(|(node, why)| format!("node {} {why}", node.0)).collect();
                Ok(Some(if reasons.is_empty() {
                    "there is no other host".into()
                } else {
                    reasons.join("; ")
                }))
            }
            RequestError::VmNotFound { .. } | RequestError::VmDeleting { .. } => Ok(None),
            error => Err(error.into()),
        },
        Err(error) => Err(error),
    }
}

impl Show for Drained {
    fn table(&self, output: Output) -> String {
        if self.stays.is_empty() {
            let node = self.node;
            return match self.state {
                State::Draining => format!("node {node}: its VMs are moving\n"),
                State::Drained => format!("node {node} is drained\n"),
                State::Undrained => format!("node {node} can take VMs again\n"),
            };
        }
        let mut table = output.new_table(&["VM", "STAYS BECAUSE"]);
        for stays in &self.stays {
            table.add_row(vec![Cell::new(&stays.vm), Cell::new(&stays.reason)]);
        }
        trimmed(&table)
    }
}
