//! The newest changes that callers have made, for `blixard cluster audit`.

use std::collections::VecDeque;

use super::hash::hash_of;
use crate::access::{Caller, PersonName};
use crate::ids::{NodeId, Revision};
use crate::request::Write;
use crate::time::WallMs;

/// A change, and who has made it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change {
    pub revision: Revision,
    /// The wall clock of the leader that proposed the change.
    pub at: WallMs,
    pub by: Author,
    pub kind: ChangeKind,
    /// The VM, the host or the person.
    pub target: String,
}

/// The party that has made a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Author {
    /// A user of a host.
    User {
        node: NodeId,
        uid: u32,
    },
    Person(PersonName),
    /// The cluster itself, or a user of a host with an older version.
    Unknown,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeKind {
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
    RecoveryKeySet,
    HostMarkedLost,
    VolumesChosen,
    VmMoved,
    VmPaused,
    VmResumed,
}

impl Write {
    /// The kind of change that the write makes, and its target. A login has no target: its author is
    /// the person.
    pub(super) fn change(&self) -> (ChangeKind, String) {
        match self {
            Self::CreateVm { name, .. } => (ChangeKind::VmCreated, name.to_string()),
            Self::StartVm { name, .. } => (ChangeKind::VmStarted, name.to_string()),
            Self::StopVm { name, .. } => (ChangeKind::VmStopped, name.to_string()),
            Self::DeleteVm { name, .. } => (ChangeKind::VmDeleted, name.to_string()),
            Self::PauseVm { name, paused: true, .. } => (ChangeKind::VmPaused, name.to_string()),
            Self::PauseVm { name, .. } => (ChangeKind::VmResumed, name.to_string()),
            Self::UpdateVm { name, .. } | Self::ApplyVm { name, .. } => {
                (ChangeKind::VmUpdated, name.to_string())
            }
            Self::CordonHost { node, cordoned: true, .. } => (ChangeKind::HostCordoned, node.0.to_string()),
            Self::CordonHost { node, .. } => (ChangeKind::HostUncordoned, node.0.to_string()),
            Self::RemoveHost { node } => (ChangeKind::HostRemoved, node.0.to_string()),
            Self::MarkHostLost { node } => (ChangeKind::HostMarkedLost, node.0.to_string()),
            Self::Grant { name, role, .. } => (ChangeKind::RoleGranted, format!("{name} {role}")),
            Self::Revoke { name } => (ChangeKind::AccessRevoked, name.to_string()),
            Self::LogIn { .. } => (ChangeKind::LoggedIn, String::new()),
            Self::SetRecoveryKey { .. } => (ChangeKind::RecoveryKeySet, String::new()),
            Self::MoveVm { name, .. } => (ChangeKind::VmMoved, name.to_string()),
            Self::ChooseVolumes { name, .. } => (ChangeKind::VolumesChosen, name.to_string()),
        }
    }
}

impl ChangeKind {
    /// Whether the target of such a change is a VM.
    #[must_use]
    pub fn is_of_vm(self) -> bool {
        use ChangeKind::{
            VmCreated, VmDeleted, VmMoved, VmPaused, VmResumed, VmStarted, VmStopped, VmUpdated,
        };
        matches!(
            self,
            VmCreated | VmStarted | VmStopped | VmDeleted | VmUpdated | VmMoved | VmPaused | VmResumed
        ) || self == Self::VolumesChosen
    }
}

/// The newest changes. The oldest is dropped first.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    newest: VecDeque<Change>,
    /// The sum of their hashes. Derived.
    hash: u64,
}

impl Changes {
    /// All recorded changes, the oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Change> + ExactSizeIterator {
        self.newest.iter()
    }

    pub(crate) fn record(&mut self, change: Change, max: u64) {
        self.hash = self.hash.wrapping_add(hash_of(&change));
        self.newest.push_back(change);
        while self.newest.len() as u64 > max {
            let Some(oldest) = self.newest.pop_front() else { return };
            self.hash = self.hash.wrapping_sub(hash_of(&oldest));
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn check(&self, max: u64) {
        let rebuilt: Self = self.newest.iter().cloned().collect();
        assert_eq!(rebuilt.hash, self.hash, "invariant: the hash of the changes is up to date");
        assert!(self.newest.len() as u64 <= max, "invariant: the number of recorded changes is limited");
    }
}

impl FromIterator<Change> for Changes {
    fn from_iter<T: IntoIterator<Item = Change>>(changes: T) -> Self {
        let mut all = Self::default();
        changes.into_iter().for_each(|change| all.record(change, u64::MAX));
        all
    }
}

impl super::State {
    /// The name under which a change of `caller` is recorded.
    pub(super) fn author(&self, caller: Option<Caller>) -> Author {
        match caller {
            Some(Caller::User { node, uid, .. }) => Author::User { node, uid },
            Some(Caller::Key(key)) => {
                self.people.with_key(key).map_or(Author::Unknown, |(name, _)| Author::Person(name.clone()))
            }
            None => Author::Unknown,
        }
    }
}
