//! Which host keeps the volumes that a request is about, and whether a VM uses them.

use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Read, Response, VolumeUsage, VolumeView};
use blixard_node::spec::{Phase, VmName};
use blixard_proto::error::request_error;
use blixard_proto::v1::volume_service_client::VolumeServiceClient;
use blixard_proto::v1::{SnapshotsRequest, SnapshotsResponse};
use tokio::task::JoinSet;
use tonic::Status;

use super::copying::{run, snapshot_message};
use crate::api::{Api, unexpected};
use crate::hypervisor::copies::CopyError;

/// The number of hosts that are asked for their snapshots at once.
const HOSTS_AT_ONCE: usize = 32;

impl Api {
    async fn volume_views(&self, vm: Option<VmName>) -> Result<Vec<VolumeView>, Status> {
        match self.read(Read::Volumes { vm }, Consistency::Linearizable).await? {
            Response::Volumes { volumes, .. } => Ok(volumes),
            other => Err(unexpected(&other)),
        }
    }

    /// The host that the client names, or else the one whose volumes the VM uses.
    pub(in crate::api) async fn volume_host(
        &self,
        vm: &VmName,
        named: Option<u64>,
    ) -> Result<NodeId, Status> {
        if let Some(node) = named {
            return Ok(NodeId(node));
        }
        home(vm, &self.volume_views(Some(vm.clone())).await?).map_err(|error| self.refuse(&error))
    }

    /// The same for an import. A VM without volumes gets them on this host.
    pub(super) async fn import_host(&self, vm: &VmName, named: Option<u64>) -> Result<NodeId, Status> {
        if let Some(node) = named {
            return Ok(NodeId(node));
        }
        match home(vm, &self.volume_views(Some(vm.clone())).await?) {
            Err(CopyError::NoVolumes { .. }) => Ok(self.me),
            found => found.map_err(|error| self.refuse(&error)),
        }
    }

    /// Fails if any host has volumes of the VM.
    pub(super) async fn check_without_volumes(&self, vm: &VmName, fix: &'static str) -> Result<(), Status> {
        match self.volume_views(Some(vm.clone())).await?.first() {
            Some(view) => Err(self.refuse(&CopyError::HasVolumes { vm: vm.clone(), node: view.node, fix })),
            None => Ok(()),
        }
    }

    /// Fails if the VM uses volumes on another host.
    pub(super) async fn check_volumes_here(&self, vm: &VmName) -> Result<(), Status> {
        let views = self.volume_views(Some(vm.clone())).await?;
        let is_elsewhere = |view: &&VolumeView| view.node != self.me && view.usage == VolumeUsage::Used;
        let Some(view) = views.iter().find(is_elsewhere) else { return Ok(()) };
        let fix = "a VM has all disks on one host. Move one of both VMs first, with \"blixard vm move NAME --to NODE\"";
        Err(self.refuse(&CopyError::HasVolumes { vm: vm.clone(), node: view.node, fix }))
    }

    /// Fails if the VM uses its volumes on this host. Another command may have moved it here meanwhile.
    pub(super) async fn check_volumes_elsewhere(&self, vm: &VmName) -> Result<(), Status> {
        match self.vm(vm, Consistency::Linearizable).await {
            Ok(view) if view.volumes_on == Some(self.me) => {
                Err(self.refuse(&CopyError::InUse { vm: vm.clone(), node: self.me }))
            }
            Err(status) if !is_vm_not_found(&status) => Err(status),
            _ => Ok(()),
        }
    }

    /// Fails if the VM runs on any host.
    pub(in crate::api) async fn check_stopped(&self, vm: &VmName) -> Result<(), Status> {
        match self.vm(vm, Consistency::Linearizable).await {
            Ok(view)
                if matches!(
                    view.phase,
                    Phase::Starting | Phase::Running | Phase::Paused | Phase::Stopping
                ) =>
            {
                Err(self.refuse(&CopyError::Running { vm: vm.clone() }))
            }
            Err(status) if !is_vm_not_found(&status) => Err(status),
            _ => Ok(()),
        }
    }

    /// Fails if a VM uses its volumes on this host, or may have to.
    pub(super) async fn check_unused(&self, vm: &VmName) -> Result<(), Status> {
        let views = self.volume_views(Some(vm.clone())).await?;
        let error = match views.iter().find(|view| view.node == self.me) {
            None => CopyError::NoVolumes { vm: vm.clone() },
            Some(view) if matches!(view.usage, VolumeUsage::Used | VolumeUsage::Unclear) => {
                CopyError::InUse { vm: vm.clone(), node: self.me }
            }
            Some(_) => return Ok(()),
        };
        Err(self.refuse(&error))
    }

    /// The snapshots on one host, or on all that keep volumes.
    pub(super) async fn snapshots(
        &self,
        vm: Option<VmName>,
        node: Option<NodeId>,
    ) -> Result<SnapshotsResponse, Status> {
        let hosts = match node {
            Some(node) => vec![node],
            None => {
                let mut hosts: Vec<_> =
                    self.volume_views(vm.clone()).await?.into_iter().map(|view| view.node).collect();
                hosts.sort();
                hosts.dedup();
                hosts
            }
        };
        let mut all = SnapshotsResponse::default();
        for hosts in hosts.chunks(HOSTS_AT_ONCE) {
            let mut answers = JoinSet::new();
            for host in hosts.iter().copied() {
                let (api, vm) = (self.clone(), vm.clone());
                answers.spawn(async move { (host, api.snapshots_on(host, vm).await) });
            }
            while let Some(Ok((host, answer))) = answers.join_next().await {
                match answer {
                    Ok(answer) => {
                        all.snapshots.extend(answer.snapshots);
                        all.silent.extend(answer.silent);
                    }
                    Err(_) => all.silent.push(host.0),
                }
            }
        }
        all.snapshots.sort_by(|a, b| (&a.vm, a.node, a.taken_ms).cmp(&(&b.vm, b.node, b.taken_ms)));
        all.silent.sort_unstable();
        Ok(all)
    }

    async fn snapshots_on(&self, host: NodeId, vm: Option<VmName>) -> Result<SnapshotsResponse, Status> {
        if host != self.me {
            let channel = self.connect_to(host).await?.map_err(Status::unavailable)?;
            let vm = vm.map(|vm| vm.to_string()).unwrap_or_default();
            let request = SnapshotsRequest { vm, node: Some(host.0) };
            return Ok(VolumeServiceClient::new(channel).snapshots(request).await?.into_inner());
        }
        let found = run(self, move |copies| copies.snapshots(vm.as_ref())).await?;
        let snapshots = found.into_iter().map(|snapshot| snapshot_message(snapshot, host)).collect();
        Ok(SnapshotsResponse { snapshots, silent: Vec::new() })
    }
}

fn is_vm_not_found(status: &Status) -> bool {
    matches!(request_error(status), Some(RequestError::VmNotFound { .. }))
}

/// The host whose volumes the VM uses, or the only one that keeps some.
fn home(vm: &VmName, views: &[VolumeView]) -> Result<NodeId, CopyError> {
    if let Some(used) = views.iter().find(|view| view.usage == VolumeUsage::Used) {
        return Ok(used.node);
    }
    match views {
        [] => Err(CopyError::NoVolumes { vm: vm.clone() }),
        [only] => Ok(only.node),
        _ => Err(CopyError::Unclear { vm: vm.clone(), nodes: views.iter().map(|view| view.node).collect() }),
    }
}
