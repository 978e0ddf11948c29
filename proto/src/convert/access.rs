//! People, their roles, and the record of changes.

use blixard_node::access::{PersonName, UserRole};
use blixard_node::ids::{NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::member::Member;
use blixard_node::request::{PersonView, Write};
use blixard_node::state::{self, Author, ChangeKind};
use blixard_node::time::WallMs;

use super::{BadMessage, Change, number, same_variants};
use crate::v1;

same_variants!(UserRole, v1::UserRole, "role", Viewer, Operator, Admin);
same_variants!(
    ChangeKind,
    v1::ChangeKind,
    "kind",
    VmCreated,
    VmStarted,
    VmStopped,
    VmDeleted,
    VmUpdated,
    HostJoined,
    HostCordoned,
    HostUncordoned,
    HostRemoved,
    RoleGranted,
    AccessRevoked,
    LoggedIn,
    HostMarkedLost,
    RecoveryKeySet,
    VolumesChosen,
    VmMoved,
    VmPaused,
    VmResumed,
);

impl Change {
    /// Converts a `Grant`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn grant(request: v1::GrantRequest) -> Result<Self, BadMessage> {
        let role = request.role().try_into()?;
        let login = (!request.login.is_empty()).then(|| key("login", &request.login)).transpose()?;
        Self::new(request.id, Write::Grant { name: person(request.name)?, role, login })
    }

    /// Converts a `Revoke`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn revoke(request: v1::RevokeRequest) -> Result<Self, BadMessage> {
        Self::new(request.id, Write::Revoke { name: person(request.name)? })
    }

    /// Converts a `LogIn`.
    ///
    /// # Errors
    /// When the key is invalid.
    pub fn log_in(request: &v1::LogInRequest) -> Result<Self, BadMessage> {
        Ok(Self { id: None, write: Write::LogIn { key: key("key", &request.key)? } })
    }
}

fn person(name: String) -> Result<PersonName, BadMessage> {
    PersonName::new(name).map_err(|error| BadMessage::new("name", error.to_string()))
}

/// Reads a public key.
///
/// # Errors
/// When it does not have 32 bytes.
pub fn key(field: &'static str, bytes: &[u8]) -> Result<Key, BadMessage> {
    let key = bytes.try_into().map(Key);
    key.map_err(|_| BadMessage::new(field, format!("has {} bytes: a key has 32", bytes.len())))
}

impl From<Member> for v1::MemberAddress {
    fn from(member: Member) -> Self {
        let key = member.key.map(|key| key.0.to_vec()).unwrap_or_default();
        Self { node: member.node.0, address: member.address, key }
    }
}

impl TryFrom<v1::MemberAddress> for Member {
    type Error = BadMessage;

    fn try_from(member: v1::MemberAddress) -> Result<Self, BadMessage> {
        let key = (!member.key.is_empty()).then(|| key("key", &member.key)).transpose()?;
        Ok(Self { key, ..Self::at(NodeId(member.node), &member.address) })
    }
}

impl From<PersonView> for v1::Person {
    fn from(person: PersonView) -> Self {
        Self {
            name: person.name.to_string(),
            role: v1::UserRole::from(person.role).into(),
            login_until_ms: person.login_until.map(|until| until.0),
        }
    }
}

impl TryFrom<v1::Person> for PersonView {
    type Error = BadMessage;

    fn try_from(view: v1::Person) -> Result<Self, BadMessage> {
        Ok(Self {
            role: number::<v1::UserRole, _>("role", view.role)?,
            login_until: view.login_until_ms.map(WallMs),
            name: person(view.name)?,
        })
    }
}

impl From<state::Change> for v1::Change {
    fn from(change: state::Change) -> Self {
        let (person, node, uid) = match change.by {
            Author::Person(name) => (name.to_string(), None, None),
            Author::User { node, uid } => (String::new(), Some(node.0), Some(uid)),
            Author::Unknown => (String::new(), None, None),
        };
        let kind = v1::ChangeKind::from(change.kind).into();
        Self {
            revision: change.revision.0,
            at_ms: change.at.0,
            person,
            node,
            uid,
            kind,
            target: change.target,
        }
    }
}

impl TryFrom<v1::Change> for state::Change {
    type Error = BadMessage;

    fn try_from(change: v1::Change) -> Result<Self, BadMessage> {
        let by = match (change.node, change.uid) {
            (Some(node), Some(uid)) => Author::User { node: NodeId(node), uid },
            _ if change.person.is_empty() => Author::Unknown,
            _ => Author::Person(person(change.person)?),
        };
        Ok(Self {
            revision: Revision(change.revision),
            at: WallMs(change.at_ms),
            by,
            kind: number::<v1::ChangeKind, _>("kind", change.kind)?,
            target: change.target,
        })
    }
}
