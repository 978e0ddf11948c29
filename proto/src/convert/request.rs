//! Requests.

use std::sync::Arc;

use blixard_node::ids::{ClientId, Generation, NodeId, RequestId, Revision};
use blixard_node::request::{Consistency, VmPage, Write};
use blixard_node::spec::VmName;

use super::{BadMessage, key, vm_name};
use crate::v1;

impl From<RequestId> for v1::RequestId {
    fn from(id: RequestId) -> Self {
        Self { client: id.client.0, sequence: id.sequence, born: id.born.0 }
    }
}

impl TryFrom<v1::RequestId> for RequestId {
    type Error = BadMessage;

    fn try_from(id: v1::RequestId) -> Result<Self, BadMessage> {
        if id.client == 0 || id.sequence == 0 {
            return Err(BadMessage::new("id", "client and sequence are 1 or more"));
        }
        Ok(Self { client: ClientId(id.client), sequence: id.sequence, born: Revision(id.born) })
    }
}

/// A change from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// ID of the request, if the client has sent one.
    pub id: Option<RequestId>,
    /// The change.
    pub write: Write,
}

impl Change {
    pub(super) fn new(id: Option<v1::RequestId>, write: Write) -> Result<Self, BadMessage> {
        Ok(Self { id: id.map(TryInto::try_into).transpose()?, write })
    }

    /// Converts a `Create`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn create(request: v1::CreateVmRequest) -> Result<Self, BadMessage> {
        let spec = request.spec.ok_or(BadMessage::missing("spec"))?.try_into()?;
        Self::new(request.id, Write::CreateVm { name: vm_name(request.name)?, spec: Arc::new(spec) })
    }

    fn of_vm(
        request: v1::ChangeVmRequest,
        write: fn(VmName, Option<Generation>) -> Write,
    ) -> Result<Self, BadMessage> {
        Self::new(request.id, write(vm_name(request.name)?, request.generation.map(Generation)))
    }

    /// Converts a `Start`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn start(request: v1::ChangeVmRequest) -> Result<Self, BadMessage> {
        Self::of_vm(request, |name, generation| Write::StartVm { name, generation })
    }

    /// Converts a `Stop`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn stop(request: v1::ChangeVmRequest) -> Result<Self, BadMessage> {
        Self::of_vm(request, |name, generation| Write::StopVm { name, generation })
    }

    /// Converts a `MoveVm`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn move_vm(request: v1::MoveVmRequest) -> Result<Self, BadMessage> {
        let (name, to) = (vm_name(request.name)?, request.to.map(NodeId));
        let generation = request.generation.map(Generation);
        let (restart, live) = (request.restart, request.live);
        Self::new(request.id, Write::MoveVm { name, generation, to, restart, live })
    }

    /// Converts a `Delete`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn delete(request: v1::DeleteVmRequest) -> Result<Self, BadMessage> {
        let (name, keep_volumes) = (vm_name(request.name)?, request.keep_volumes);
        let generation = request.generation.map(Generation);
        Self::new(request.id, Write::DeleteVm { name, generation, keep_volumes })
    }

    /// Converts an `Update`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn update(request: v1::UpdateVmRequest) -> Result<Self, BadMessage> {
        let name = super::vm_name(request.name)?;
        let spec = request.spec.ok_or(BadMessage::missing("spec"))?.try_into()?;
        let generation = request.generation.map(Generation);
        Self::new(request.id, Write::UpdateVm { name, generation, spec: Arc::new(spec) })
    }

    /// Converts a call of `Apply`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn apply(request: v1::UpdateVmRequest) -> Result<Self, BadMessage> {
        let spec = Arc::new(request.spec.ok_or(BadMessage::missing("spec"))?.try_into()?);
        let (name, generation) = (vm_name(request.name)?, request.generation.map(Generation));
        Self::new(request.id, Write::ApplyVm { name, generation, spec })
    }

    /// Converts a call of `Pause`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn pause(request: v1::ChangeVmRequest) -> Result<Self, BadMessage> {
        Self::of_vm(request, |name, generation| Write::PauseVm { name, generation, paused: true })
    }

    /// Converts a call of `Resume`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn resume(request: v1::ChangeVmRequest) -> Result<Self, BadMessage> {
        Self::of_vm(request, |name, generation| Write::PauseVm { name, generation, paused: false })
    }

    /// Converts a `Cordon`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn cordon(request: v1::CordonRequest) -> Result<Self, BadMessage> {
        let (node, cordoned) = (NodeId(request.node), request.cordoned);
        let write = Write::CordonHost { node, cordoned, reason: request.reason };
        Self::new(request.id, write)
    }

    /// Converts a `RemoveHost`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn remove_host(request: v1::RemoveHostRequest) -> Result<Self, BadMessage> {
        Self::new(request.id, Write::RemoveHost { node: NodeId(request.node) })
    }

    /// Converts a `SetRecoveryKey`.
    ///
    /// # Errors
    /// If the key is no public key.
    pub fn set_recovery_key(request: v1::SetRecoveryKeyRequest) -> Result<Self, BadMessage> {
        Self::new(request.id, Write::SetRecoveryKey { key: key("key", &request.key)? })
    }

    /// Converts a `MarkHostLost`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn mark_host_lost(request: v1::MarkHostLostRequest) -> Result<Self, BadMessage> {
        Self::new(request.id, Write::MarkHostLost { node: NodeId(request.node) })
    }
}

impl TryFrom<v1::ListVmsRequest> for VmPage {
    type Error = BadMessage;

    fn try_from(request: v1::ListVmsRequest) -> Result<Self, BadMessage> {
        let v1::ListVmsRequest { after, bytes_max, without_payloads, .. } = request;
        let after = (!after.is_empty()).then(|| VmName::new(after)).transpose();
        let after = after.map_err(|error| BadMessage::new("after", error.to_string()))?;
        Ok(Self { after, bytes_max: (bytes_max > 0).then_some(bytes_max), without_payloads })
    }
}

/// The consistency that `stale` in a read means.
#[must_use]
pub fn consistency(stale: bool) -> Consistency {
    if stale { Consistency::Stale } else { Consistency::Linearizable }
}
