//! Replays the flight records of a real cluster with the real node.
//!
//! | module | content |
//! |---|---|
//! | `files` | reads exports and folders |
//! | `steps` | the turns in the record of one process |
//! | `timeline` | the steps of all members, in an order in which each message is sent before it arrives |
//! | `player` | runs the nodes, compares their effects, and feeds the trace and the checkers |
//! | `runs` | when VMs executed, as far as the records show |
//! | `outages` | the faults that explain the records |
//! | `scenario` | a scenario with the same faults |
//! | [`protocol`] | the replay by another version |

mod files;
mod outages;
mod player;
pub mod protocol;
mod runs;
mod scenario;
mod steps;
mod timeline;

use blixard_node::ids::NodeId;
use blixard_node::notes::Noted;
use blixard_node::time::{Time, WallMs};
use blixard_runtime::record::Incident;

pub use files::read;
pub use scenario::{Reproduction, reproduce};

use crate::engine::report::Report;
use crate::scenario::{Fault, Symptom};
use crate::trace::Sink;
use player::Player;

/// The beginning of the sentence about a record whose checkpoint is of no use.
const UNREADABLE: &str = "this version cannot read a checkpoint";

/// The result of a replay. Times count from the beginning of the first record.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// As for a simulated run: the violation, and the hash of the trace.
    pub report: Report,
    /// The hosts with records, in the order of the trace.
    pub hosts: Vec<NodeId>,
    /// The wall clock at time 0.
    pub began: WallMs,
    /// The time that the export has asked for.
    pub since: Time,
    /// The number of effects that were compared.
    pub effects: u64,
    /// The first turn whose effects are not the recorded ones. The replay has ended there.
    pub difference: Option<Difference>,
    /// The notes of all nodes.
    pub notes: Vec<Noted>,
    /// Sentences about records that are missing or damaged.
    pub missing: Vec<String>,
    /// The faults that explain the records. They name node IDs.
    pub faults: Vec<Fault>,
    pub symptoms: Vec<Symptom>,
    /// The cluster at the time `since`.
    outline: scenario::Outline,
}

/// A turn of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TurnId {
    pub node: u64,
    pub process: u64,
    /// From 1.
    pub number: u64,
}

/// A turn whose effects are not the recorded ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub turn: TurnId,
    pub at: Time,
    pub text: String,
}

impl Replay {
    /// The wall clock at a time of the replay.
    #[must_use]
    pub fn wall(&self, at: Time) -> WallMs {
        WallMs(self.began.0.saturating_add(at.0 / 1_000_000))
    }
}

/// Replays an incident, and writes its trace to `sink`.
#[must_use]
pub fn replay(incident: &Incident, sink: Option<&mut dyn Sink>) -> Replay {
    Player::play(incident, sink, None).0
}

#[cfg(test)]
mod tests;
