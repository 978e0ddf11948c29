//! The move of a VM with its volumes, for `vm move` without `--live` and for `host drain`.
//!
//! The VM is stopped while one host copies its volumes from the other. The old ones stay on their host, and
//! count until the copy is complete. So the command can be repeated after any failure. The new host keeps what
//! it has received.

use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::request::VmView;
use blixard_node::spec::Wanted;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{CopyDone, CopyVolumesRequest};

use super::client::Client;
use super::error::CliError;
use super::move_target;
use super::output::Output;
use super::vm::{Goal, check_name, reach, reach_from};
use super::volume_copies::{follow, use_volumes};

/// Moves a VM and its volumes to `to`, or else to the best host. Returns none if there is nothing to copy.
///
/// `speed` is the limit in bytes per second. After `NoHostFits`, the VM is unchanged.
pub(super) async fn run(
    client: &mut Client,
    output: Output,
    (vm, generation): (&str, Option<u64>),
    to: Option<NodeId>,
    speed: Option<u64>,
) -> Result<Option<VmView>, CliError> {
    let name = check_name(vm)?.to_string();
    let before = client.get(&name, false).await?;
    let Some(from) = before.volumes_on.filter(|from| Some(*from) != to) else { return Ok(None) };
    let to = match (before.wanted, to) {
        (Wanted::Running, _) => move_target::choose(client, &before, from, to).await?,
        (Wanted::Stopped, Some(to)) => to,
        (Wanted::Stopped, None) => return Ok(None),
    };
    let stopped = match (before.wanted, generation) {
        (Wanted::Stopped, None) if before.assigned.is_none() => before.clone(),
        _ => reach_from(client, output, (&name, generation), Goal::Stopped).await?,
    };
    output.progress(&format!("{name}: copying its volumes from node {} to node {}", from.0, to.0));
    let request =
        CopyVolumesRequest { vm: name.clone(), from: from.0, to: to.0, speed: speed.unwrap_or_default() };
    let done = match copy(client, output, &request).await {
        Ok(done) => done,
        Err(error) => {
            output.progress(&format!(
                "{name}: it is stopped, and its volumes are still on node {}. To continue, run \
                 \"blixard vm move {name} --to {}\". \"blixard vm start {name}\" starts it where its volumes \
                 are, unless that host is cordoned.",
                from.0, to.0
            ));
            return Err(error);
        }
    };
    output.progress(&format!(
        "{name}: copied its volumes, {} MiB over the network",
        done.sent.div_ceil(1 << 20)
    ));
    client.restart_timeout();
    // If somebody has started it meanwhile, the old volumes are newer than the copy. A live move that has
    // ended meanwhile changes their host, but not the generation.
    let changed = || CliError::ChangedMeanwhile { name: name.clone(), how: "was started or changed" };
    let now = client.get(&name, false).await?;
    if (now.generation, now.volumes_on) != (stopped.generation, Some(from)) {
        return Err(changed());
    }
    // Older clusters cannot check it again.
    let generation = (client.status(false).await?.level >= Level::LIVE_MOVES).then_some(stopped.generation);
    match use_volumes(client, &name, to, generation).await {
        Err(CliError::Request(error)) if matches!(*error, RequestError::GenerationConflict { .. }) => {
            return Err(changed());
        }
        chosen => chosen?,
    };
    output.progress(&format!("{name}: the old volumes stay on node {0}. To delete them, run \"blixard volume delete {name} --host {0}\"", from.0));
    let after = match before.wanted {
        Wanted::Running => reach(client, output, &name, Goal::Running).await?,
        Wanted::Stopped => client.get(&name, false).await?,
    };
    Ok(Some(after))
}

async fn copy(
    client: &mut Client,
    output: Output,
    request: &CopyVolumesRequest,
) -> Result<CopyDone, CliError> {
    let stream = client
        .call(|channel| async move { VolumeServiceClient::new(channel).copy_volumes(request.clone()).await })
        .await?;
    follow(client, output, stream).await
}
