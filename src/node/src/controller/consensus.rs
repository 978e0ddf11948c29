//! raft-rs, driven by the node's clock and random numbers.
//!
//! raft-rs draws election timeouts from the operating system's random numbers. [`Consensus::pin`]
//! replaces the timeout after each call that may have drawn one, before it can have an effect.

mod checkpoint;
mod checks;

use raft::eraftpb::{self, ConfChangeV2, MessageType};
use raft::{RawNode, StateRole};

use super::log::Log;
use crate::codec::COMMAND_LEN_MAX;
use crate::config::RaftConfig;
use crate::ids::NodeId;
use crate::rng::Rng;
use crate::time::Time;

pub(super) use checkpoint::SavedConsensus;
pub(super) use checks::check_stored;
use checks::is_of_leader;

/// The most ticks until the election after the connection to a leader has ended. The other voters should
/// have noticed it too by then.
const EARLY_TICKS_MAX: u64 = 3;

/// A member of the Raft group, or a node with an empty log that is not a member yet.
pub(crate) struct Consensus {
    raw: RawNode<Log>,
    config: RaftConfig,
    rng: Rng,
    next_tick: Time,
    /// The term and role for which `timeout_ticks` was drawn.
    pinned: (u64, StateRole),
    timeout_ticks: usize,
    followed: Followed,
}

/// When voters last followed a leader. A leader is confirmed only by voters that follow it, so no
/// earlier leader was confirmed later than the voters of the current one followed it.
#[derive(Clone, Copy, Debug)]
struct Followed {
    /// When this node last led, or got a message of a leader. After a start, the time of the start.
    own: Time,
    /// The latest such time among the voters that voted for this node, with the term of the votes.
    voters: (u64, Time),
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.raw.raft;
        write!(
            f,
            "Consensus {{ term: {}, role: {:?}, commit: {} }}",
            raft.term, raft.state, raft.raft_log.committed
        )
    }
}

impl Consensus {
    pub(crate) fn open(
        id: NodeId,
        config: RaftConfig,
        log: Log,
        mut rng: Rng,
        now: Time,
    ) -> Result<Self, String> {
        let raw = Self::follower(id, &config, log.snapshot_index(), log)?;
        let timeout_ticks = draw(&mut rng, &config);
        let pinned = (raw.raft.term, raw.raft.state);
        let next_tick = now + config.tick;
        let followed = Followed { own: now, voters: (0, now) };
        let mut consensus = Self { raw, config, rng, next_tick, pinned, timeout_ticks, followed };
        consensus.pin();
        Ok(consensus)
    }

    fn follower(id: NodeId, config: &RaftConfig, applied: u64, log: Log) -> Result<RawNode<Log>, String> {
        let election_ticks = config.election_ticks as usize;
        let raft_config = raft::Config {
            id: id.0,
            election_tick: election_ticks,
            heartbeat_tick: config.heartbeat_ticks as usize,
            applied,
            max_size_per_msg: config.append_bytes_max,
            max_inflight_msgs: config.inflight_max,
            max_uncommitted_size: config.uncommitted_bytes_max,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            // Followers learn the commit index with the next append or heartbeat: a quarter fewer
            // messages.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        RawNode::new(&raft_config, log, &logger).map_err(|error| error.to_string())
    }

    pub(crate) fn raw(&mut self) -> &mut RawNode<Log> {
        &mut self.raw
    }

    pub(crate) fn log(&self) -> &Log {
        self.raw.store()
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.raw.raft.id)
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The leader, if this node leads or has had a message from the leader recently. On a member
    /// that is no longer a voter, raft-rs keeps the last leader forever.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let raft = &self.raw.raft;
        let is_recent = self.is_leader() || raft.election_elapsed < 2 * raft.election_timeout();
        Some(raft.leader_id).filter(|id| *id != 0 && is_recent).map(NodeId)
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// The current election timeout, in ticks.
    pub(crate) fn timeout_ticks(&self) -> usize {
        self.raw.raft.randomized_election_timeout()
    }

    /// The voters that have not answered this node's request for votes.
    pub(crate) fn missing_votes(&self) -> Vec<NodeId> {
        let raft = &self.raw.raft;
        let asks = matches!(raft.state, StateRole::PreCandidate | StateRole::Candidate);
        let voters = self.log().membership().voters.iter().copied();
        voters.filter(|voter| asks && !raft.prs().votes().contains_key(&voter.0)).collect()
    }

    /// How far a follower's log matches. Only a leader knows.
    pub(crate) fn progress(&self, node: NodeId) -> Option<&raft::Progress> {
        if self.is_leader() { self.raw.raft.prs().get(node.0) } else { None }
    }

    /// Ticks for the time that has passed. After a long pause, ticks are made up for at most two
    /// election timeouts.
    pub(crate) fn advance_clock(&mut self, now: Time) {
        self.follow_itself(now);
        let ticks_max = self.config.election_ticks * 2;
        let behind = now.since(self.next_tick).as_nanos() / self.config.tick.as_nanos();
        if behind > ticks_max {
            self.next_tick += self.config.tick * (behind - ticks_max);
        }
        while self.next_tick <= now {
            self.raw.tick();
            self.pin();
            self.next_tick += self.config.tick;
        }
    }

    /// The time of the next tick that can have an effect.
    pub(crate) fn next_tick(&self) -> Option<Time> {
        let raft = &self.raw.raft;
        let ticks = if self.is_leader() {
            let to_heartbeat = raft.heartbeat_timeout().saturating_sub(raft.heartbeat_elapsed());
            let to_quorum_check = raft.election_timeout().saturating_sub(raft.election_elapsed);
            to_heartbeat.min(to_quorum_check)
        } else if raft.promotable() {
            raft.randomized_election_timeout().saturating_sub(raft.election_elapsed)
        } else {
            return None;
        };
        Some(self.next_tick + self.config.tick * (ticks.max(1) as u64 - 1))
    }

    /// Processes a message of another member.
    ///
    /// # Errors
    /// Why the message is invalid.
    pub(crate) fn step(
        &mut self,
        from: NodeId,
        mut message: eraftpb::Message,
        now: Time,
    ) -> Result<(), &'static str> {
        if self.accepts(from, &message)? {
            self.update_refusal(&mut message);
            self.follow_itself(now);
            self.observe_followed(&message, now);
            // raft-rs returns errors for outdated messages. They need no reaction.
            let _ = self.raw.step(message);
            self.pin();
        }
        Ok(())
    }

    /// Makes raft-rs use the commit index in a refused pre-vote of an older term.
    ///
    /// A former voter never campaigns, so its term may stay behind. It may be the only member that knows
    /// that its removal is committed. Until a candidate learns that, it may need this vote and never get it.
    fn update_refusal(&self, message: &mut eraftpb::Message) {
        let is_refusal = message.msg_type == MessageType::MsgRequestPreVoteResponse && message.reject;
        if is_refusal && message.commit > self.commit() {
            message.term = message.term.max(self.term());
        }
    }

    /// A leader takes part in its own confirmation.
    fn follow_itself(&mut self, now: Time) {
        if self.is_leader() {
            self.followed.own = now;
        }
    }

    fn observe_followed(&mut self, message: &eraftpb::Message, now: Time) {
        let term = self.term();
        if is_of_leader(message) && message.term >= term {
            self.followed.own = now;
        } else if message.msg_type == MessageType::MsgRequestVoteResponse && message.term == term {
            // Versions below level 4 do not say how long ago it was.
            let age = message.context.as_ref().try_into().map_or(0, u64::from_le_bytes);
            let at = Time(now.0.saturating_sub(age));
            let (voted, latest) = self.followed.voters;
            self.followed.voters = (term, if voted == term { latest.max(at) } else { at });
        }
    }

    /// The context of a vote: for how long the voter has not followed a leader.
    pub(crate) fn vote_context(&self, now: Time) -> [u8; 8] {
        now.since(self.followed.own).as_nanos().to_le_bytes()
    }

    /// For a new leader: no earlier leader was confirmed after this time.
    pub(crate) fn earlier_led_until(&self) -> Time {
        let (term, latest) = self.followed.voters;
        if term == self.term() { latest.max(self.followed.own) } else { self.followed.own }
    }

    /// Whether the message may have an effect. If not, its sender or this node has outdated
    /// knowledge.
    ///
    /// # Errors
    /// Why the message is invalid.
    pub(crate) fn accepts(&self, from: NodeId, message: &eraftpb::Message) -> Result<bool, &'static str> {
        self.check(from, message)?;
        Ok(self.expects(from, message))
    }

    /// Appends a command. Returns its index, or `None` if the log accepts no proposals now, or if
    /// the command is too long to be decoded.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Option<u64> {
        if data.len() > COMMAND_LEN_MAX {
            return None;
        }
        let accepted = self.raw.propose(Vec::new(), data).is_ok();
        self.pin();
        accepted.then(|| self.last_index())
    }

    /// Appends a membership change. Returns whether the log accepted it.
    pub(crate) fn propose_change(&mut self, change: ConfChangeV2) -> bool {
        let accepted = self.raw.propose_conf_change(Vec::new(), change).is_ok();
        self.pin();
        accepted
    }

    /// Whether the log contains a membership change that is not applied.
    pub(crate) fn change_pending(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// The index of this leader's last membership change, or else the end of the log at its election.
    pub(crate) fn last_change(&self) -> u64 {
        self.raw.raft.pending_conf_index
    }

    /// Begins to confirm leadership. Returns false if raft-rs ignored the request, as it does
    /// before the term's first commit.
    pub(crate) fn confirm(&mut self, id: u64) -> bool {
        let count = |raft: &raft::Raft<Log>| raft.pending_read_count() + raft.ready_read_count();
        let before = count(&self.raw.raft);
        self.raw.read_index(id.to_le_bytes().to_vec());
        self.pin();
        count(&self.raw.raft) > before
    }

    pub(crate) fn transfer_leader(&mut self, to: NodeId) {
        self.raw.transfer_leader(to.0);
        self.pin();
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Must be called when a leader is no longer a voter. raft-rs looks up the leader's own
    /// progress when its entries become durable, and panics if there is none.
    pub(crate) fn step_down(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term, 0);
        self.pin();
    }

    /// The connection from another node has ended. If it was the leader, this voter tries to become the
    /// next one soon. It succeeds only if most voters have no leader either. Returns whether it tries.
    pub(crate) fn disconnected(&mut self, node: NodeId) -> bool {
        let raft = &mut self.raw.raft;
        let is_follower = raft.state == StateRole::Follower && raft.leader_id == node.0;
        if !is_follower || !raft.promotable() {
            return false;
        }
        raft.become_follower(raft.term, 0);
        let left = self.rng.between(1, EARLY_TICKS_MAX) as usize;
        raft.election_elapsed = self.timeout_ticks.saturating_sub(left);
        self.pin();
        true
    }

    pub(crate) fn report_snapshot(&mut self, to: NodeId, arrived: bool) {
        let status = if arrived { raft::SnapshotStatus::Finish } else { raft::SnapshotStatus::Failure };
        self.raw.report_snapshot(to.0, status);
        self.pin();
    }

    /// Replaces the election timeout that raft-rs may have drawn by the node's own.
    pub(crate) fn pin(&mut self) {
        let now = (self.raw.raft.term, self.raw.raft.state);
        if now != self.pinned {
            self.pinned = now;
            self.timeout_ticks = draw(&mut self.rng, &self.config);
        }
        self.raw.raft.set_randomized_election_timeout(self.timeout_ticks);
    }
}

/// Draws a timeout of at least one and less than two election timeouts.
fn draw(rng: &mut Rng, config: &RaftConfig) -> usize {
    rng.between(config.election_ticks, config.election_ticks * 2 - 1) as usize
}

#[cfg(test)]
mod tests;
