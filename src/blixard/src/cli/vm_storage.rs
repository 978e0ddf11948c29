//! The volumes and snapshots in `blixard vm status`.
//!
//! The cluster's state has the volumes. Only their hosts know the snapshots, and a host may be down.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{SnapshotsRequest, VolumeSnapshot};
use serde::Serialize;
use tokio::time::timeout;

use super::client::Client;
use super::error::Exit;
use super::output::Output;
use super::volume::{self, Volumes};
use super::volume_copies::Snapshot;

/// The time that a host has to list its snapshots.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The most snapshots in a table.
const SNAPSHOTS_MAX: usize = 5;

/// The data of a VM. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Storage {
    /// Null if the cluster does not list them, as in older versions.
    volumes: Option<Vec<Volumes>>,
    /// The newest last.
    snapshots: Vec<Snapshot>,
    snapshots_unknown: Vec<Unknown>,
}

/// A host whose snapshots are missing from the list.
#[derive(Clone, Debug, Serialize)]
struct Unknown {
    node: u64,
    reason: &'static str,
}

impl Storage {
    /// The keys and values for the table.
    pub(super) fn lines(&self, vm: &str, output: Output) -> Vec<(&'static str, String)> {
        let mut lines: Vec<_> =
            self.volumes.iter().flatten().map(|copy| ("volumes", copy.summary(output))).collect();
        let older = self.snapshots.len().saturating_sub(SNAPSHOTS_MAX);
        if older > 0 {
            lines.push(("snapshots", format!("{older} older: run \"blixard volume snapshots {vm}\"")));
        }
        lines
            .extend(self.snapshots.iter().skip(older).map(|snapshot| ("snapshot", snapshot.summary(output))));
        for Unknown { node, reason } in &self.snapshots_unknown {
            lines.push(("snapshots", format!("unknown on node {node}: {reason}")));
        }
        lines
    }
}

/// A reader for several VMs. It waits only once for each host that is down.
#[derive(Debug, Default)]
pub(super) struct StorageReader {
    failed: BTreeMap<u64, &'static str>,
}

impl StorageReader {
    pub(super) async fn read(&mut self, client: &mut Client, vm: &str, stale: bool) -> Storage {
        let Ok(list) = volume::list(client, Some(vm), stale).await else { return Storage::default() };
        let (mut snapshots, mut snapshots_unknown) = (Vec::new(), Vec::new());
        for node in list.volumes.iter().map(|copy| copy.node) {
            match self.snapshots_on(client, vm, node).await {
                Ok(found) => snapshots.extend(found.into_iter().map(Snapshot::from)),
                Err(reason) => snapshots_unknown.push(Unknown { node, reason }),
            }
        }
        snapshots.sort_by_key(|snapshot| snapshot.taken_ms);
        Storage { volumes: Some(list.volumes), snapshots, snapshots_unknown }
    }

    async fn snapshots_on(
        &mut self,
        client: &mut Client,
        vm: &str,
        node: u64,
    ) -> Result<Vec<VolumeSnapshot>, &'static str> {
        if let Some(reason) = self.failed.get(&node) {
            return Err(reason);
        }
        let answer = client.call(|channel| {
            let request = SnapshotsRequest { vm: vm.into(), node: Some(node) };
            async move { VolumeServiceClient::new(channel).snapshots(request).await }
        });
        let reason = match timeout(ANSWER_MAX, answer).await {
            Ok(Ok(answer)) if answer.silent.is_empty() => return Ok(answer.snapshots),
            Ok(Err(error)) if error.exit() == Exit::Denied => "listing them needs the role operator",
            _ => "the host does not answer",
        };
        self.failed.insert(node, reason);
        Err(reason)
    }
}
