//! The requests of the client. A write creates a VM, and a read lists the VMs.

use std::sync::Arc;

use blixard_node::ids::{ClientId, RequestId, Revision};
use blixard_node::request::{Consistency, Read, Request, VmPage, Write};
use blixard_node::spec::{Resources, VmName, VmSpec};

/// A request that the client sends at most once. Its position in [`CALLS`] is its ticket.
pub(super) struct Call {
    pub(super) name: &'static str,
    /// The position in [`VMS`] of the VM that a write creates. None for a read.
    pub(super) creates: Option<usize>,
}

pub(super) const VMS: [&str; 2] = ["a", "b"];

/// A flag for each of [`VMS`].
pub(super) type Vms = [bool; VMS.len()];

pub(super) const CALLS: [Call; 5] = [
    Call { name: "create-a", creates: Some(0) },
    Call { name: "retry-a", creates: Some(0) },
    Call { name: "create-b", creates: Some(1) },
    Call { name: "list", creates: None },
    Call { name: "list-again", creates: None },
];

impl Call {
    pub(super) fn request(&self) -> Request {
        let Some(vm) = self.creates else {
            let read = Read::ListVms(VmPage::default());
            return Request::Read { read, consistency: Consistency::Linearizable };
        };
        let id = RequestId { client: ClientId(1), sequence: vm as u64 + 1, born: Revision(1) };
        let name = VmName::new(VMS[vm]).expect("the name is valid");
        let spec = Arc::new(VmSpec::new("simulated", Resources { vcpus: 1, memory_mib: 512 }));
        Request::Write { id, write: Write::CreateVm { name, spec } }
    }
}
