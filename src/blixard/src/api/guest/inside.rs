//! The part that `Ssh` and `Exec` share: they find the guest, and name what it lacks.

use std::sync::Arc;

use blixard_node::access::{Caller, UserRole};
use blixard_node::hypervisor::Guest;
use blixard_node::ids::NodeId;
use blixard_node::request::Consistency;
use blixard_node::spec::{Phase, VmName};
use blixard_proto::error::{GuestError, refusal};
use blixard_proto::v1::Forwarded;
use tonic::{Code, Status};

use super::console::describe;
use crate::api::Api;
use crate::hypervisor::guests::access::Access;
use crate::hypervisor::qemu::QemuSpec;

/// The longest name of a caller, in characters.
const CALLER_LEN_MAX: usize = 128;

pub(super) enum Place {
    Here(Box<LocalGuest>),
    There(NodeId, Forwarded),
}

/// A QEMU VM on this host.
pub(super) struct LocalGuest {
    pub(super) guest: Arc<Guest>,
    pub(super) spec: QemuSpec,
    pub(super) access: Access,
    /// The name of the person or user that asks.
    pub(super) caller: String,
}

pub(super) async fn find(api: &Api, name: &VmName, forwarded: Option<Forwarded>) -> Result<Place, Status> {
    let not_running = |stands| GuestError::NotRunning { name: name.clone(), stands }.status();
    // Members are admins. Nobody else may speak in another's name.
    let forwarded = forwarded.filter(|_| matches!(api.caller, Caller::User { role: UserRole::Admin, .. }));
    let Forwarded { vm, caller } = match forwarded {
        Some(forwarded) => forwarded,
        None => {
            let vm = api.vm(name, Consistency::Linearizable).await?;
            let assigned = vm.assigned.filter(|_| vm.phase == Phase::Running);
            let (host, _) = assigned.ok_or_else(|| not_running(describe(&vm)))?;
            let forwarded =
                Forwarded { vm: vm.id.0, caller: api.identity(Consistency::Linearizable).await?.0 };
            if host != api.me {
                return Ok(Place::There(host, forwarded));
            }
            forwarded
        }
    };
    let is_meant = |guest: &&Arc<Guest>| guest.run.vm.0 == vm && guest.name == *name;
    let guest = api.node.guests().borrow().iter().find(is_meant).cloned();
    let (Some(guest), Some(state)) = (guest, &api.guests.state) else {
        let node = api.me.0;
        let message = format!("node {node} has not taken over VM \"{name}\" yet. Try again in a moment.");
        return Err(refusal(Code::FailedPrecondition, "BLX-GUEST-002", message));
    };
    let hypervisor = &guest.spec.hypervisor;
    let Some(spec) = QemuSpec::parse(&guest.spec.payload).ok().filter(|_| hypervisor == "qemu") else {
        return Err(lacks(format!(
            "VM \"{name}\" uses {hypervisor}, and only qemu has a way into its guests. Use \"blixard vm \
             console {name}\"."
        )));
    };
    let (access, caller) = (Access::new(state.root(), name), caller.chars().take(CALLER_LEN_MAX).collect());
    Ok(Place::Here(Box::new(LocalGuest { guest, spec, access, caller })))
}

/// The error for a part that is missing in the VM's spec.
pub(super) fn lacks(message: String) -> Status {
    refusal(Code::FailedPrecondition, "BLX-GUEST-001", message)
}
