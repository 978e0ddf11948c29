//! Notes: the decisions of a node, and their causes. `blixard why` tells them to people.
//!
//! A node notes only what is rare, so that a small file reaches back for days.

use crate::codec::CodecError;
use crate::codec::wire::{Field, MessageFields as _, Source, append, read_message};
use crate::ids::{NodeId, Revision};
use crate::spec::VmName;
use crate::state::Change;
use crate::time::{Duration, WallMs};

/// A note with its time and its author.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Noted {
    pub at: WallMs,
    pub by: NodeId,
    /// The log entry with the decision, or 0. All replicas note such a decision, with the leader's time.
    pub revision: Revision,
    pub note: Note,
}

/// A decision, or something that may cause one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The daemon started. `earlier` is the last sign of life of the one before.
    Started { earlier: Option<WallMs> },
    /// The daemon ended by itself.
    Ended { reason: String },
    /// The daemon has done nothing for this time, although it had work.
    StoodStill { lasted: Duration },
    /// The node won an election.
    Elected { term: u64 },
    /// This voter reaches no majority, because these voters do not answer.
    NoMajority { silent: Vec<NodeId>, silent_for: Duration },
    /// The leader has proposed to mark a host lost.
    Silent { host: NodeId, silent_for: Duration },
    /// The cluster marked a host lost.
    Lost { host: NodeId },
    /// The cluster marked a host available again.
    Available { host: NodeId },
    /// Somebody changed a VM or a host.
    Requested(Change),
    /// The cluster chose a host for a VM.
    Assigned { vm: VmName, from: Option<NodeId>, to: NodeId },
    /// The cluster stops a VM in favour of another one.
    MadeRoom { vm: VmName, other: VmName },
    /// The host's lease ended.
    LeaseEnded { silent_for: Duration },
    /// The host has a lease again.
    LeaseRenewed,
    /// The host has become low on disk space, or has enough again.
    DiskSpace { is_low: bool },
    /// Something happened to a VM on this host.
    Vm { vm: VmName, news: VmNews },
}

/// An event in the life of a VM on one host. The texts are reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VmNews {
    Started,
    /// It came from another host while it ran.
    Arrived,
    Frozen,
    Continued,
    Paused(String),
    /// It ended without an order of the agent.
    Ended(String),
    /// It could not be prepared or started.
    Failed(String),
    Killed(String),
}

impl Note {
    /// The VM that the note is about.
    #[must_use]
    pub fn vm(&self) -> Option<&str> {
        match self {
            Self::Assigned { vm, .. } | Self::MadeRoom { vm, .. } | Self::Vm { vm, .. } => Some(vm.as_str()),
            Self::Requested(change) => change.kind.is_of_vm().then_some(&change.target),
            _ => None,
        }
    }
}

/// Appends notes to `bytes`.
pub fn write_notes<'a>(bytes: &mut Vec<u8>, notes: impl IntoIterator<Item = &'a Noted>) {
    append(bytes, |out| notes.into_iter().for_each(|noted| out.message(1, |out| noted.write_fields(out))));
}

/// Reads the bytes of any number of calls of [`write_notes`].
///
/// # Errors
/// When the bytes are no notes that this version knows.
pub fn read_notes(bytes: &[u8]) -> Result<Vec<Noted>, CodecError> {
    let source = Source::recorded(None);
    read_message("notes", bytes, &source, |input| Field::read(input.at(1, "a note"))).map_err(|error| *error)
}
