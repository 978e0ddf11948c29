//! Gives a host a store without a cluster. Its node then ends all old VMs before it joins.

use std::path::Path;

use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::recovery;
use blixard_node::stored::Identity;

use super::Failure;
use crate::daemon::{AnyDisk, Storage, store};
use crate::hypervisor::run_dir::StateDir;

/// A host that has lost only its store may still run VMs. A restored cluster takes its join as proof that they
/// have ended.
pub(super) fn end_old_runs_first(
    node: NodeId,
    disk: AnyDisk,
    runs: &StateDir,
    data_dir: &Path,
) -> Result<AnyDisk, Failure> {
    if runs.attempts().is_ok_and(|attempts| attempts.is_empty()) {
        return Ok(disk);
    }
    tracing::warn!("the store is new: ending all VMs of this host before it joins");
    leave_cluster(Identity { cluster: ClusterId(0), node, incarnation: Incarnation(0) }, disk, data_dir)
}

/// Replaces the store by that of a node without a cluster. The volumes and the key stay.
pub(super) fn leave_cluster(own: Identity, disk: AnyDisk, data_dir: &Path) -> Result<AnyDisk, Failure> {
    drop(disk);
    let seed = crate::cli::random_u64().map_err(Failure::internal)?;
    store::replace(data_dir, recovery::without_cluster(own, seed))
        .and_then(|()| AnyDisk::open(Storage::Redb, data_dir))
        .map_err(|error| Failure::failed(error.code(), error))
}
