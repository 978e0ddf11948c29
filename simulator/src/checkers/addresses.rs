//! Addresses: a VM in the private network has an address of its own, and keeps it wherever it runs.

use blixard_node::state::{State, Vm};

use super::Finding;

pub(super) fn check(state: &State, old: Option<&Vm>, new: &Vm) -> Result<(), Finding> {
    let problem = match (old.and_then(|old| old.address), new.address) {
        (_, address) if address.is_some() != new.spec.private_network => {
            "has an address that does not fit its spec"
        }
        (Some(old), Some(new)) if old != new => "got another address",
        (None, Some(address)) if !([10, 208, 0, 3]..=[10, 223, 255, 254]).contains(&address.octets()) => {
            "got an address outside of the network"
        }
        (None, Some(_))
            if state.vms.values().any(|other| other.address == new.address && other.id != new.id) =>
        {
            "got the address of another VM"
        }
        _ => return Ok(()),
    };
    Err(Finding::new("addresses", problem.into()).vm(new.id).index(state.revision.0))
}
