//! Checks before a node opens, and the first disk content of a new cluster.

use crate::codec;
use crate::config::{NodeConfig, RaftConfig, Settings};
use crate::ids::{ClusterId, Incarnation, NodeId, Revision};
use crate::level::Level;
use crate::rng::Rng;
use crate::state::{Host, State};
use crate::stored::{AgentRecord, HardState, Identity, Membership, Snapshot, Stored};
use crate::time::Duration;

/// The reason why a node cannot open.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error(
        "the data directory belongs to node {}, not to node {}: give the node its own directory, or its own ID",
        .stored.0, .configured.0
    )]
    WrongNode { stored: NodeId, configured: NodeId },
    #[error(
        "the stored state is corrupt: {reason}; move store.redb away, keep the rest of the data directory, and join again with a new node ID"
    )]
    Corrupt { reason: String },
    /// The cluster's feature level is above the level of this process.
    #[error(
        "the cluster is at feature level {cluster}, and this process speaks {own}: start a version that speaks {cluster}, or raise --feature-level"
    )]
    BelowLevel { cluster: Level, own: Level },
    #[error("bad configuration: {reason}")]
    InvalidConfig { reason: String },
}

impl OpenError {
    /// The stable code, such as `BLX-NODE-001`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::WrongNode { .. } => "BLX-NODE-001",
            Self::Corrupt { .. } => "BLX-NODE-002",
            Self::InvalidConfig { .. } => "BLX-NODE-003",
            Self::BelowLevel { .. } => "BLX-NODE-011",
        }
    }
}

/// The log index of the first snapshot.
const FIRST_INDEX: u64 = 1;
/// The term of the first snapshot. It is not 0, because raft-rs panics on a pre-vote at term 0.
const FIRST_TERM: u64 = 1;

/// Creates a cluster: the disk content of its first node, which is the only voter and host.
///
/// All other nodes open with an empty disk and join.
///
/// # Errors
/// If the configuration or the settings are invalid.
pub fn bootstrap(
    config: &NodeConfig,
    settings: &Settings,
    cluster: ClusterId,
    seed: u64,
) -> Result<Stored, OpenError> {
    config.validate()?;
    settings.validate()?;
    if cluster == ClusterId(0) {
        return bad("a cluster's id must not be 0");
    }
    let incarnation = Incarnation(Rng::new(seed, config.id.0).u64().max(1));
    let host = config.host.clone().announcing(config.feature_level);
    let host = Host::new(host, incarnation, Revision(FIRST_INDEX));
    let mut state = State::new(cluster, settings.clone(), Revision(FIRST_INDEX));
    state.level = config.feature_level;
    let state = State::restore(state, [(config.id, host)], [], []);
    let membership = Membership { voters: vec![config.id], ..Membership::default() };
    let snapshot =
        Snapshot { index: FIRST_INDEX, term: FIRST_TERM, membership, data: codec::encode_state(&state) };
    Ok(Stored {
        identity: Some(Identity { cluster, node: config.id, incarnation }),
        hard_state: HardState { term: FIRST_TERM, vote: 0, commit: FIRST_INDEX },
        snapshot: Some(snapshot),
        entries: Vec::new(),
        agent: AgentRecord::default(),
    })
}

fn bad<T>(reason: impl Into<String>) -> Result<T, OpenError> {
    Err(OpenError::InvalidConfig { reason: reason.into() })
}

impl NodeConfig {
    /// Checks the configuration.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(&self) -> Result<(), OpenError> {
        let raft = &self.raft;
        if self.id == NodeId(0) {
            return bad("a node's id must not be 0");
        }
        if raft.tick == Duration::ZERO
            || raft.heartbeat_ticks == 0
            || raft.election_ticks <= raft.heartbeat_ticks
        {
            return bad("the tick must be longer than 0, and an election longer than a heartbeat");
        }
        if raft.election_ticks > RaftConfig::ELECTION_TICKS_MAX {
            let (ticks, max) = (raft.election_ticks, RaftConfig::ELECTION_TICKS_MAX);
            return bad(format!("election_ticks {ticks} must be at most {max}"));
        }
        if raft.chunk_bytes == 0 || raft.snapshot_every == 0 || raft.inflight_max == 0 {
            return bad("chunk_bytes, snapshot_every and inflight_max must not be 0");
        }
        if raft.uncommitted_bytes_max <= raft.append_bytes_max {
            return bad("uncommitted_bytes_max must be above append_bytes_max");
        }
        if raft.appends_bytes_max() > RaftConfig::APPENDS_LEN_MAX {
            let (appends, inflight) = (raft.append_bytes_max, raft.inflight_max);
            let max = RaftConfig::APPENDS_LEN_MAX;
            return bad(format!(
                "append_bytes_max {appends} times inflight_max {inflight} must be at most {max}"
            ));
        }
        if !(Level::FIRST..=Level::NEWEST).contains(&self.feature_level) {
            let (level, first, newest) = (self.feature_level, Level::FIRST, Level::NEWEST);
            return bad(format!("feature level {level}: this version speaks {first} to {newest}"));
        }
        if self.host.labels.contains_key(Level::LABEL) {
            return bad(format!("label {} is the node's own: remove it", Level::LABEL));
        }
        let announced = self.host.clone().announcing(self.feature_level);
        if let Err(reason) = announced.validate() {
            return bad(reason);
        }
        Ok(())
    }
}

impl Settings {
    /// Checks the settings.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(&self) -> Result<(), OpenError> {
        if self.voters_max == 0 || self.voters_max > 7 || self.voters_max.is_multiple_of(2) {
            return bad(format!("voters_max is {}: use 1, 3, 5 or 7", self.voters_max));
        }
        if !Self::LEASE_TTL.contains(&self.lease_ttl) {
            let (ttl, min, max) = (self.lease_ttl, Self::LEASE_TTL.start(), Self::LEASE_TTL.end());
            return bad(format!("lease_ttl is {ttl}: use at least {min} and at most {max}"));
        }
        if self.kill_grace > Self::KILL_GRACE_MAX {
            let (grace, max) = (self.kill_grace, Self::KILL_GRACE_MAX);
            return bad(format!("kill_grace is {grace}: use at most {max}"));
        }
        if self.sessions_max == 0 || self.answers_max == 0 {
            return bad("sessions_max and answers_max must not be 0");
        }
        if self.specs_bytes_max == 0 || self.host_bytes_max == 0 {
            return bad("specs_bytes_max and host_bytes_max must not be 0");
        }
        Ok(())
    }
}
