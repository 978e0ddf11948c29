//! The reasons to refuse a write that the models of VMs and hosts do not know, and its record in the list of changes.

use blixard_node::access::{Caller, PersonName};
use blixard_node::error::RequestError as Error;
use blixard_node::ids::RequestId;
use blixard_node::request::{Request, Write};
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::state::{ChangeKind, State};
use blixard_node::time::WallMs;

use super::reads::{needed, permit};
use super::{draw, specs, vault};
use crate::checkers::model::updates::has_lost_secrets;
use crate::checkers::model::{limits, writes};

pub(super) fn spec_of(write: &Write) -> Option<(&VmName, &VmSpec)> {
    match write {
        Write::CreateVm { name, spec }
        | Write::UpdateVm { name, spec, .. }
        | Write::ApplyVm { name, spec, .. } => Some((name, spec)),
        _ => None,
    }
}

pub(super) fn forbidden(
    state: &State,
    caller: Option<Caller>,
    (id, write): (RequestId, &Write),
    at: WallMs,
) -> Option<Error> {
    match write {
        Write::LogIn { .. } => login(state, caller, at).is_none().then_some(Error::LoginInvalid),
        _ => permit(state, caller, needed(&Request::Write { id, write: write.clone() })).err(),
    }
}

/// The person who may replace the caller's key, and whether that is the key of a login.
fn login(state: &State, caller: Option<Caller>, at: WallMs) -> Option<(&PersonName, bool)> {
    let (name, person) = state.people.iter().find(|(_, person)| caller == Some(Caller::Key(person.key)))?;
    person.login_until.is_none_or(|until| at < until).then_some((name, person.login_until.is_some()))
}

/// The error for a write that the cluster does not understand yet, or that is outside the limits.
pub(super) fn invalid(state: &State, write: &Write) -> Option<Error> {
    let (needs, level) = (writes::level(write), state.level);
    if needs > level {
        let older = state.hosts.iter().filter(|(_, host)| host.spec.level() < needs);
        let held_back_by = older.map(|(node, _)| *node).collect();
        return Some(Error::BelowLevel { what: String::new(), needs, level, held_back_by });
    }
    let is_valid = limits::allow(write)
        && spec_of(write).is_none_or(|(_, spec)| specs::has_valid_texts(spec))
        && *write != Write::SetRecoveryKey { key: draw::NO_KEY };
    (!is_valid).then(|| Error::InvalidSpec { reason: String::new() })
}

/// The error for an update that keeps a secret which its VM does not have.
pub(super) fn nothing_to_keep(state: &State, write: &Write) -> Option<Error> {
    let Write::ApplyVm { name, spec, .. } = write else { return None };
    let old = vault::sources(state.vms.get(name)?, spec).next().filter(|old| !has_lost_secrets(state, old));
    let mut kept =
        spec.secrets.names().filter(|name| spec.secrets.get(name).is_some_and(|value| value.0.is_empty()));
    kept.any(|name| old.is_none_or(|old| old.secrets.names().all(|known| known != name)))
        .then(|| Error::CannotUpdate { name: name.clone(), reason: String::new() })
}

/// The error for a permitted write about people.
pub(super) fn about_people(
    state: &State,
    caller: Option<Caller>,
    write: &Write,
    at: WallMs,
) -> Option<Error> {
    let owner = |key| state.people.iter().find(|(_, person)| person.key == key).map(|(name, _)| name);
    let is_invalid = match write {
        Write::Grant { name, login: None, .. } | Write::Revoke { name } => {
            return state.people.get(name).is_none().then(|| Error::PersonNotFound { name: name.clone() });
        }
        Write::Grant { name, login: Some(key), .. } => owner(*key).is_some_and(|owner| owner != name),
        // The key of a login must be replaced by another one.
        Write::LogIn { key } => {
            owner(*key).is_some_and(|owner| login(state, caller, at) != Some((owner, false)))
        }
        _ => false,
    };
    is_invalid.then_some(Error::LoginInvalid)
}

pub(super) fn change(write: &Write) -> (ChangeKind, String) {
    use ChangeKind as Kind;
    match write {
        Write::CreateVm { name, .. } => (Kind::VmCreated, name.to_string()),
        Write::StartVm { name, .. } => (Kind::VmStarted, name.to_string()),
        Write::StopVm { name, .. } => (Kind::VmStopped, name.to_string()),
        Write::DeleteVm { name, .. } => (Kind::VmDeleted, name.to_string()),
        Write::UpdateVm { name, .. } | Write::ApplyVm { name, .. } => (Kind::VmUpdated, name.to_string()),
        Write::PauseVm { name, paused, .. } => {
            (if *paused { Kind::VmPaused } else { Kind::VmResumed }, name.to_string())
        }
        Write::MoveVm { name, .. } => (Kind::VmMoved, name.to_string()),
        Write::ChooseVolumes { name, .. } => (Kind::VolumesChosen, name.to_string()),
        Write::CordonHost { node, cordoned, .. } => {
            (if *cordoned { Kind::HostCordoned } else { Kind::HostUncordoned }, node.0.to_string())
        }
        Write::RemoveHost { node } => (Kind::HostRemoved, node.0.to_string()),
        Write::MarkHostLost { node } => (Kind::HostMarkedLost, node.0.to_string()),
        Write::Grant { name, role, .. } => (Kind::RoleGranted, format!("{name} {role}")),
        Write::Revoke { name } => (Kind::AccessRevoked, name.to_string()),
        Write::LogIn { .. } => (Kind::LoggedIn, String::new()),
        Write::SetRecoveryKey { .. } => (Kind::RecoveryKeySet, String::new()),
    }
}
