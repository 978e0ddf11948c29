//! The rights of callers, and the answer to each read.

use blixard_node::access::{Caller, Identity, UserRole};
use blixard_node::error::RequestError as Error;
use blixard_node::ids::NodeId;
use blixard_node::request::{Read, Reply, Request, Response, VmView, Write};
use blixard_node::spec::VmSpec;
use blixard_node::state::State;

use super::specs;
use super::vault::{Vault, newest_spec};
use crate::checkers::model::room::Room;
use crate::checkers::model::{limits, needs_host};
use crate::checkers::{access, reads};
use crate::workload::history::revision_of;

pub(super) fn needed(request: &Request) -> UserRole {
    UserRole::ALL[usize::from(access::needed(request).saturating_sub(1))]
}

pub(super) fn permit(state: &State, caller: Option<Caller>, needs: UserRole) -> Result<Identity, Error> {
    let (name, role) = match caller {
        None => (String::new(), UserRole::Admin),
        Some(Caller::User { node, uid, role }) => (format!("user {uid} of node {}", node.0), role),
        Some(Caller::Key(key)) => {
            let owner = state.people.iter().find(|(_, it)| it.key == key && it.login_until.is_none());
            owner.map(|(name, person)| (name.to_string(), person.role)).ok_or(Error::UnknownCaller)?
        }
    };
    if (role as u8) < needs as u8 {
        Err(Error::RoleTooLow { name, role, needs })
    } else {
        Ok(Identity { name, role })
    }
}

/// The error without its texts for people.
pub(super) fn plain(error: &Error) -> Error {
    let mut error = error.clone();
    if let Error::InvalidSpec { reason: text }
    | Error::CannotUpdate { reason: text, .. }
    | Error::BelowLevel { what: text, .. }
    | Error::Overloaded { what: text, .. } = &mut error
    {
        text.clear();
    }
    error
}

/// Whether `reply` is the answer to a read in `state`.
pub(super) fn is_answer(
    state: &State,
    (caller, request): (Option<Caller>, &Request),
    reply: &Reply,
    vault: &Vault,
) -> bool {
    let Request::Read { read, .. } = request else { return false };
    let permitted =
        permit(state, caller, needed(request)).and_then(|it| refusal(state, caller, read).map(|()| it));
    let (Ok(identity), Ok(response)) = (&permitted, reply) else {
        return permitted.err() == reply.as_ref().err().map(plain);
    };
    let shows = || reads::shows(state, caller.unwrap_or(Caller::root(NodeId(1))), read, response);
    revision_of(reply).is_none_or(|revision| revision == state.revision)
        && match (read, response) {
            (Read::Caller, Response::Caller { name, role }) => {
                (name, *role) == (&identity.name, identity.role)
            }
            (Read::ChangedSecrets { name, secrets }, Response::ChangedSecrets { names, .. }) => {
                *names == vault.changed(&state.vms[name], secrets)
            }
            (_, Response::Vm { vm, .. }) => shows() && has_reason(state, vm),
            (Read::ListVms(page), Response::Vms { vms, next, .. }) => {
                let ends_early = next.is_some() && page.bytes_max == Some(u64::MAX);
                shows() && !ends_early && vms.iter().all(|vm| has_reason(state, vm))
            }
            _ => shows(),
        }
}

fn refusal(state: &State, caller: Option<Caller>, read: &Read) -> Result<(), Error> {
    let (Read::GetVm { name } | Read::VmEvents { name } | Read::ChangedSecrets { name, .. }) = read else {
        return Ok(());
    };
    let vm = state.vms.get(name).ok_or_else(|| Error::VmNotFound { name: name.clone() })?;
    let Read::ChangedSecrets { secrets, .. } = read else { return Ok(()) };
    if !["qemu", "cloud-hypervisor"].contains(&newest_spec(vm).hypervisor.as_str()) {
        permit(state, caller, UserRole::Admin)?;
    }
    let spec = VmSpec { secrets: secrets.clone(), ..VmSpec::clone(&vm.spec) };
    let is_valid = specs::has_valid_names(secrets)
        && limits::allow(&Write::CreateVm { name: name.clone(), spec: spec.into() });
    if is_valid { Ok(()) } else { Err(Error::InvalidSpec { reason: String::new() }) }
}

/// Only a VM that finds no host has another reason than in the state.
fn has_reason(state: &State, view: &VmView) -> bool {
    let vm = &state.vms[&view.name];
    if needs_host(state, vm) && Room::of(state).hosts_for(vm).next().is_none() {
        view.reason.starts_with("no host can take")
    } else {
        view.reason == vm.reason
    }
}
