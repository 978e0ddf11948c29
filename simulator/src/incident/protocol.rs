//! The replay of an incident by another version of Blixard.
//!
//! This program starts `OTHER replay-protocol`, writes a [`Request`] to it as JSON, and reads an [`Answer`]. The
//! other version replays the records up to its first different decision. From there on the recorded inputs no
//! longer fit, so each version continues in its own simulator, with the faults that the records show.

use std::path::PathBuf;

use blixard_node::time::Time;
use blixard_runtime::record::Incident;
use serde::{Deserialize, Serialize};

use super::player::{Player, Processes};
use super::{Replay, TurnId};
use crate::forecast::{self, Live, Prediction};
use crate::scenario::Scenario;

/// The hidden command with which `blixard` and `blixard-sim` answer.
pub const COMMAND: &str = "replay-protocol";

/// The version of the protocol. New fields need no new version, if an older reader may ignore them.
pub const VERSION: u64 = 1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    pub protocol: u64,
    /// The records.
    pub files: Vec<PathBuf>,
    /// A scenario with the faults of the whole incident.
    pub faults: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub protocol: u64,
    /// The version of the program.
    pub version: String,
    /// Why it cannot replay the records.
    pub error: Option<String>,
    /// The number of turns that it has replayed.
    pub turns: u64,
    /// Its first different turn. None if it decides everything as recorded.
    pub fork: Option<Fork>,
}

/// The turn at which two versions part, as one of them runs it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fork {
    pub turn: TurnId,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The effects of the turn: the checksum of each, and its description.
    pub effects: Vec<(u32, String)>,
    /// The rest of the incident.
    pub prediction: Prediction,
}

impl Request {
    #[must_use]
    pub fn new(files: Vec<PathBuf>, replay: &Replay) -> Self {
        let faults =
            Scenario { name: "incident".into(), faults: replay.faults.clone(), ..Scenario::default() };
        Self { protocol: VERSION, files, faults: faults.to_toml() }
    }

    /// Replays the records up to the turn `until`, or up to the first difference, and predicts the rest.
    ///
    /// # Errors
    /// When this version cannot read the faults or a checkpoint.
    pub fn fork(&self, incident: &Incident, until: Option<TurnId>) -> Result<(u64, Option<Fork>), String> {
        let faults = Scenario::parse_for_cluster("the faults", &self.faults)
            .map_err(|error| error.to_string())?
            .faults;
        let (mut replay, mut processes) = Player::play(incident, None, until);
        if let Some(unread) = replay.missing.iter().find(|sentence| sentence.starts_with(super::UNREADABLE)) {
            return Err(unread.clone());
        }
        if let Some(panic) =
            replay.report.violation.as_ref().filter(|violation| violation.property == "panic")
        {
            return Err(panic.message.clone());
        }
        let turns = replay.report.counts.turns;
        let Some(turn) = replay.difference.as_ref().map(|difference| difference.turn).or(until) else {
            return Ok((turns, None));
        };
        let at = Time(replay.report.virtual_ms * 1_000_000);
        let mut all = processes.iter_mut().flatten().map(|process| &mut process.replayer);
        let effects =
            all.find(|replayer| replayer.node.id().0 == turn.node).map(|replayer| replayer.described());
        let effects = effects.into_iter().flatten().map(|(digest, text)| (digest.checksum, text)).collect();
        replay.faults = faults;
        let prediction = forecast::continued(living(processes, at), replay.faults_after(at))?;
        Ok((turns, Some(Fork { turn, at_ms: replay.wall(at).0, effects, prediction })))
    }
}

fn living(processes: Processes, at: Time) -> Vec<Live> {
    let live = |process: super::player::Process| {
        let (local, mut orders) = (process.local_at(at), process.runs.pending);
        // The last turn may still wait for its write.
        orders.extend(process.replayer.effects.hypervisor);
        Live { node: process.replayer.node, local, orders }
    };
    processes.into_iter().flatten().map(live).collect()
}

/// Answers a request. Both are JSON.
#[must_use]
pub fn answer(request: &str) -> String {
    let mut answer =
        Answer { protocol: VERSION, version: env!("CARGO_PKG_VERSION").into(), ..Answer::default() };
    let forked = serde_json::from_str(request).map_err(|error| format!("invalid request: {error}")).and_then(
        |request: Request| match request.protocol {
            VERSION => request.fork(&super::read(&request.files)?, None),
            other => Err(format!("it speaks version {VERSION} of the replay protocol, not {other}")),
        },
    );
    match forked {
        Ok((turns, fork)) => (answer.turns, answer.fork) = (turns, fork),
        Err(error) => answer.error = Some(error),
    }
    serde_json::to_string(&answer).unwrap_or_default()
}
