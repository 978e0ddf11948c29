//! Callers, and what they may do.
//!
//! A *caller* is a user of a host, or a *person* with a key. The daemon that receives a request says
//! who has sent it. An admin gives each person a [`UserRole`], which is a part of the replicated state.
//!
//! A person gets access in two steps. The admin's command creates a key, and gives it to the person as
//! a *login*. The person's command then replaces that key by its own. So a login works once, and
//! nobody who has seen it can use it later.

use std::fmt;
use std::str::FromStr;

use crate::error::RequestError;
use crate::ids::NodeId;
use crate::key::Key;
use crate::request::{Read, Request, Write};
use crate::state::State;
use crate::time::WallMs;

/// The rights of a caller. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UserRole {
    /// Sees everything except the hypervisor tables of VMs, which can contain secrets.
    Viewer,
    /// Changes VMs that cannot execute anything on a host, and uses the logs and consoles of all.
    Operator,
    /// Does everything.
    Admin,
}

impl UserRole {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Admin];
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}

impl FromStr for UserRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let role = Self::ALL.into_iter().find(|role| role.to_string() == text);
        role.ok_or("a role is viewer, operator or admin")
    }
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Caller {
    /// A user of a host, with the role that the daemon there has given them.
    User { node: NodeId, uid: u32, role: UserRole },
    /// The owner of a key.
    Key(Key),
}

impl Caller {
    /// Root on a host.
    #[must_use]
    pub fn root(node: NodeId) -> Self {
        Self::User { node, uid: 0, role: UserRole::Admin }
    }

    /// Whether the caller may do everything, whatever the replicated state says. Members of older
    /// versions give that right to all their callers.
    pub(crate) fn is_trusted(self) -> bool {
        matches!(self, Self::User { role: UserRole::Admin, .. })
    }
}

/// The name of a person: 1 to 63 of `a-z`, `0-9` and `.-_@`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersonName(String);

impl PersonName {
    /// The longest name, in bytes.
    pub const LEN_MAX: usize = 63;

    /// Checks `name`.
    ///
    /// # Errors
    /// If `name` is not a valid name.
    pub fn new(name: impl Into<String>) -> Result<Self, InvalidPersonName> {
        let name = name.into();
        let is_valid = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b".-_@".contains(&c);
        let begins = name.bytes().next().is_some_and(|c| c.is_ascii_alphanumeric());
        if begins && name.len() <= Self::LEN_MAX && name.bytes().all(is_valid) {
            Ok(Self(name))
        } else {
            Err(InvalidPersonName { name })
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PersonName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PersonName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for PersonName {
    type Err = InvalidPersonName;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::new(name)
    }
}

/// The error for an invalid [`PersonName`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not the name of a person: use 1 to 63 of a-z, 0-9 and .-_@, beginning with a letter or digit"
)]
pub struct InvalidPersonName {
    pub name: String,
}

/// Somebody who uses the cluster from other machines.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Person {
    pub role: UserRole,
    pub key: Key,
    /// The key is that of a login, which is valid until then. It permits nothing but to replace it.
    pub login_until: Option<WallMs>,
}

impl Person {
    /// How long a login is valid.
    pub const LOGIN_MS: u64 = 3_600_000;
}

/// The hypervisors whose VMs cannot execute anything on a host. VMs of all others need an admin.
pub(crate) const SEPARATED: [&str; 2] = ["cloud-hypervisor", "qemu"];

impl Request {
    /// The role that the request needs.
    #[must_use]
    pub fn needs(&self) -> UserRole {
        match self {
            Self::Read { read, .. } => read.needs(),
            Self::Write { write, .. } => write.needs(),
            Self::TransferLeader { .. } | Self::Backup { .. } => UserRole::Admin,
        }
    }
}

impl Read {
    pub(crate) fn needs(&self) -> UserRole {
        match self {
            Self::GetVm { .. }
            | Self::ListVms(_)
            | Self::VmEvents { .. }
            | Self::Volumes { .. }
            | Self::ClusterStatus
            | Self::People
            | Self::Changes { .. }
            | Self::Route(_)
            | Self::Caller => UserRole::Viewer,
            Self::ChangedSecrets { .. } => UserRole::Operator,
        }
    }
}

impl Write {
    fn needs(&self) -> UserRole {
        match self {
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } | Self::ApplyVm { spec, .. } => {
                if SEPARATED.contains(&spec.hypervisor.as_str()) {
                    UserRole::Operator
                } else {
                    UserRole::Admin
                }
            }
            Self::StartVm { .. }
            | Self::StopVm { .. }
            | Self::DeleteVm { .. }
            | Self::MoveVm { .. }
            | Self::PauseVm { .. }
            | Self::ChooseVolumes { .. } => UserRole::Operator,
            Self::CordonHost { .. }
            | Self::RemoveHost { .. }
            | Self::MarkHostLost { .. }
            | Self::SetRecoveryKey { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. } => UserRole::Admin,
            // Its caller has only the key of a login.
            Self::LogIn { .. } => UserRole::Viewer,
        }
    }
}

/// The name of a caller, and its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub name: String,
    pub role: UserRole,
}

impl State {
    /// The identity of a caller who has the role `needs`, or a higher one. Without a caller, a member
    /// of an older version has passed the request on.
    ///
    /// # Errors
    /// The caller is unknown, or its role is too low.
    pub fn permit(&self, caller: Option<Caller>, needs: UserRole) -> Result<Identity, RequestError> {
        let identity = match caller {
            None => Identity { name: String::new(), role: UserRole::Admin },
            Some(Caller::User { node, uid, role }) => {
                Identity { name: format!("user {uid} of node {}", node.0), role }
            }
            Some(Caller::Key(key)) => {
                let person = self.people.with_key(key).filter(|(_, person)| person.login_until.is_none());
                let (name, person) = person.ok_or(RequestError::UnknownCaller)?;
                Identity { name: name.to_string(), role: person.role }
            }
        };
        if identity.role < needs {
            let Identity { name, role } = identity;
            return Err(RequestError::RoleTooLow { name, role, needs });
        }
        Ok(identity)
    }

    /// Checks whether a caller may make a change at the time `at`.
    ///
    /// # Errors
    /// The caller is unknown, or its role or its login does not permit the change.
    pub fn permit_write(
        &self,
        caller: Option<Caller>,
        write: &Write,
        at: WallMs,
    ) -> Result<(), RequestError> {
        if let Write::LogIn { .. } = write {
            return self.login_of(caller, at).map(drop);
        }
        self.permit(caller, write.needs()).map(drop)
    }

    /// The person whose login the caller shows. People who have logged in may do it again, to replace their key.
    pub(crate) fn login_of(&self, caller: Option<Caller>, at: WallMs) -> Result<&PersonName, RequestError> {
        let Some(Caller::Key(key)) = caller else { return Err(RequestError::LoginInvalid) };
        let is_valid = |person: &Person| person.login_until.is_none_or(|until| at < until);
        let login = self.people.with_key(key).filter(|(_, person)| is_valid(person));
        login.map(|(name, _)| name).ok_or(RequestError::LoginInvalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn person_has_a_short_plain_name() {
        let longest = "x".repeat(PersonName::LEN_MAX);
        for valid in ["a", "7", "alice", "alice.b-c_d@example.com", &longest] {
            assert_eq!(PersonName::new(valid).unwrap().as_str(), valid);
        }
        for invalid in ["", "-a", "@", "Alice", "a b", "ä", &format!("{longest}x")] {
            assert!(PersonName::new(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn roles_have_names() {
        for role in UserRole::ALL {
            assert_eq!(role.to_string().parse(), Ok(role));
        }
        assert!("root".parse::<UserRole>().is_err());
    }
}
