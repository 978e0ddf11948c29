//! New clusters from the state of an old one, and hosts that leave one cluster for another.
//!
//! All functions here work on the disk of a node that does not run.

use bytes::Bytes;

use crate::codec;
use crate::ids::{ClusterId, Incarnation, NodeId, Revision};
use crate::key::Key;
use crate::level::Level;
use crate::member::Member;
use crate::open::OpenError;
use crate::rng::Rng;
use crate::secrets::{Nonce, PrivateKey, Reader};
use crate::state::State;
use crate::state::new_cluster::NUMBERS_AHEAD;
use crate::stored::{
    AgentRecord, EntryKind, HardState, Identity, LogEntry, Membership, NUMBER_MAX, Snapshot, Stored,
};

/// The state of a cluster at one revision.
#[derive(Clone, Debug)]
pub struct SavedState {
    /// The term of the log entry at this revision. Among several members, the one with the highest
    /// term has the newest state, and among equal terms the one with the highest revision.
    pub term: u64,
    pub state: State,
}

impl SavedState {
    /// The state in a snapshot.
    ///
    /// # Errors
    /// When the snapshot cannot be read.
    pub fn in_snapshot(snapshot: &Snapshot) -> Result<Self, OpenError> {
        let state = codec::decode_state(&snapshot.data).map_err(corrupt)?;
        Ok(Self { term: snapshot.term, state })
    }

    /// The newest state on the disk of a member. None if the member has no replica.
    ///
    /// It contains all entries of the log. The member does not know which of the newest ones are
    /// committed, and a client may have got an answer for each of them.
    ///
    /// # Errors
    /// When the disk cannot be read, or needs a higher feature level.
    pub fn on_disk(stored: &Stored) -> Result<Option<Self>, OpenError> {
        let Some(snapshot) = &stored.snapshot else { return Ok(None) };
        let mut saved = Self::in_snapshot(snapshot)?;
        for entry in stored.entries.iter().filter(|entry| entry.index > snapshot.index) {
            saved.apply(entry)?;
        }
        Ok(Some(saved))
    }

    fn apply(&mut self, entry: &LogEntry) -> Result<(), OpenError> {
        let revision = Revision(entry.index);
        if entry.kind == EntryKind::Command && !entry.data.is_empty() {
            let command = codec::decode_command(&entry.data).map_err(corrupt)?;
            check_level(command.level())?;
            self.state.apply(revision, &command);
        }
        (self.state.revision, self.term) = (revision, entry.term);
        Ok(())
    }

    /// The ID of a node whose data directory has this key: that of the host with this key, or else a new
    /// one. A host that has replaced its store keeps its key, so the highest ID counts.
    #[must_use]
    pub fn node_with(&self, key: Key) -> NodeId {
        let mut hosts = self.state.hosts.iter();
        let host = hosts.rfind(|(_, host)| host.spec.key() == Some(key));
        host.map_or_else(|| self.state.next_id(), |(node, _)| *node)
    }

    /// Whether a node can open the secrets of VMs, or there are none.
    #[must_use]
    pub fn can_open_secrets(&self, node: NodeId) -> bool {
        let keyring = &self.state.keyring;
        keyring.newest == 0 || keyring.is_readable_by(node)
    }

    /// Lets `first` open the secrets of VMs, with the private key of the operator. Returns whether it can.
    pub fn open_secrets(&mut self, operator: &PrivateKey, first: Reader) -> bool {
        // A term and a revision name one state. No leader has the inverted term.
        let nonce = Nonce { cluster: self.state.cluster, term: !self.term, number: self.state.revision.0 };
        self.state.keyring.share_with(first, operator, nonce);
        self.can_open_secrets(first.node)
    }

    /// Creates a new cluster that continues with this state: the disk content of its first node, which
    /// is the only voter. All other hosts join it.
    ///
    /// # Errors
    /// If the state needs a higher feature level, or contains a number that no cluster reaches.
    pub fn into_new_cluster(self, first: NodeId, cluster: ClusterId, seed: u64) -> Result<Stored, OpenError> {
        check_level(self.state.level)?;
        if self.term > NUMBER_MAX - NUMBERS_AHEAD {
            return Err(corrupt(format!("term {} is above all that a cluster can reach", self.term)));
        }
        let left = self.state.cluster;
        let state = self.state.into_new_cluster(cluster, first).map_err(corrupt)?;
        let (index, term) = (state.revision.0, self.term + NUMBERS_AHEAD);
        let address = state.hosts.get(&first).map(|host| host.spec.address.clone()).unwrap_or_default();
        let membership = Membership { voters: vec![first], ..Membership::default() };
        let data = codec::encode_state(&state);
        Ok(Stored {
            identity: Some(Identity { cluster, node: first, incarnation: new_incarnation(first, seed) }),
            hard_state: HardState { term, vote: 0, commit: index },
            snapshot: Some(Snapshot { index, term, membership, data }),
            entries: Vec::new(),
            // The node asks itself to join.
            agent: AgentRecord { members: vec![Member::at(first, address)], ..has_left(left) },
        })
    }
}

/// The new disk content of a member that leaves its cluster, and can then join another one.
///
/// It has a new incarnation. Otherwise, the old cluster could take it back, although it has forgotten
/// how it voted there.
#[must_use]
pub fn without_cluster(Identity { cluster, node, .. }: Identity, seed: u64) -> Stored {
    let incarnation = new_incarnation(node, seed);
    let identity = Identity { cluster: ClusterId(0), node, incarnation };
    Stored { identity: Some(identity), agent: has_left(cluster), ..Stored::default() }
}

fn has_left(cluster: ClusterId) -> AgentRecord {
    AgentRecord { must_end_runs: true, left: cluster, ..AgentRecord::default() }
}

fn new_incarnation(node: NodeId, seed: u64) -> Incarnation {
    Incarnation(Rng::new(seed, node.0).u64().max(1))
}

fn check_level(cluster: Level) -> Result<(), OpenError> {
    let own = Level::NEWEST;
    if cluster > own { Err(OpenError::BelowLevel { cluster, own }) } else { Ok(()) }
}

fn corrupt(reason: impl ToString) -> OpenError {
    OpenError::Corrupt { reason: reason.to_string() }
}

/// The start of the file of a backup. The encoded state follows.
#[must_use]
pub fn backup_head(snapshot: &Snapshot) -> Bytes {
    codec::encode_backup_head(snapshot)
}

/// Reads the file of a backup.
///
/// # Errors
/// When the file is no backup, is incomplete or damaged, or needs a newer version.
pub fn read_backup(file: &Bytes) -> Result<SavedState, OpenError> {
    SavedState::in_snapshot(&codec::decode_backup(file).map_err(corrupt)?)
}
