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
        message: eraftpb::Message,
        now: Time,
    ) -> Result<(), &'static str> {
        if self.accepts(from, &message)? {
            self.follow_itself(now);
            self.observe_followed(&message, now);
            // raft-rs returns errors for outdated messages. They need no reaction.
            let _ = self.raw.step(message);
            self.pin();
        }
        Ok(())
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
mod tests {
    use raft::eraftpb::MessageType;

    use super::*;
    use crate::controller::log::from_raft;
    use crate::stored::{EntryKind, HardState, LogEntry, Membership, Snapshot};

    /// A member whose log contains a snapshot of index 1 and term 1, and one entry of each of these
    /// terms after it.
    fn opened(id: u64, voters: &[u64], learners: &[u64], terms: &[u64], seed: u64) -> Consensus {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect();
        let membership =
            Membership { voters: nodes(voters), learners: nodes(learners), ..Membership::default() };
        let snapshot = Snapshot { index: 1, term: 1, membership, data: bytes::Bytes::new() };
        let entry = |(position, term): (usize, &u64)| {
            let (index, data) = (position as u64 + 2, bytes::Bytes::new());
            LogEntry { index, term: *term, kind: EntryKind::Command, data }
        };
        let entries = terms.iter().enumerate().map(entry).collect();
        let hard_state = HardState { term: terms.last().copied().unwrap_or(1), vote: 0, commit: 1 };
        let Ok(log) = Log::open(hard_state, Some(snapshot), entries) else { panic!("the log is valid") };
        let opened =
            Consensus::open(NodeId(id), RaftConfig::default(), log, Rng::new(seed, 0), Time::default());
        let Ok(consensus) = opened else { panic!("it must open") };
        consensus
    }

    const BAD_TERM: &str = "an entry has a lower term than the one before, or a higher term than the message";

    fn voter(id: u64) -> Consensus {
        opened(id, &[1, 2, 3], &[], &[], 1)
    }

    /// Persists everything that is ready. Returns the messages.
    fn flush(consensus: &mut Consensus) -> Vec<eraftpb::Message> {
        let mut messages = Vec::new();
        while consensus.raw().has_ready() {
            let mut ready = consensus.raw().ready();
            consensus.raw().mut_store().append(ready.entries());
            messages.append(&mut ready.take_messages());
            messages.append(&mut ready.take_persisted_messages());
            let mut light = consensus.raw().advance_append(ready);
            messages.append(&mut light.take_messages());
            consensus.raw().advance_apply();
        }
        messages
    }

    fn message(kind: MessageType, from: u64, to: u64, term: u64) -> eraftpb::Message {
        eraftpb::Message { msg_type: kind, from, to, term, ..Default::default() }
    }

    fn deliver(consensus: &mut Consensus, message: eraftpb::Message) {
        assert_eq!(consensus.step(NodeId(message.from), message, Time::default()), Ok(()));
    }

    /// Member 1 after its election by member 2. No other member has its first entry.
    fn elected(mut consensus: Consensus) -> Consensus {
        let term = consensus.term() + 1;
        consensus.advance_clock(after(2 * RaftConfig::default().election_ticks));
        flush(&mut consensus);
        for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
            deliver(&mut consensus, message(kind, 2, 1, term));
            flush(&mut consensus);
        }
        assert!(consensus.is_leader());
        consensus
    }

    fn acknowledge(consensus: &mut Consensus, from: u64, index: u64) {
        let term = consensus.term();
        let answer = eraftpb::Message {
            index,
            ..message(MessageType::MsgAppendResponse, from, consensus.id().0, term)
        };
        deliver(consensus, answer);
        flush(consensus);
    }

    fn after(ticks: u64) -> Time {
        Time::default() + RaftConfig::default().tick * ticks
    }

    fn entry(index: u64, term: u64) -> eraftpb::Entry {
        eraftpb::Entry { index, term, ..Default::default() }
    }

    #[test]
    fn election_timeout_is_drawn_again_in_each_term() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let mut consensus = opened(2, &[1, 2, 3], &[], &[], seed);
            let (first, raft) = (consensus.timeout_ticks(), RaftConfig::default());
            deliver(&mut consensus, message(MessageType::MsgHeartbeat, 1, 2, 7));
            for ticks in [first, consensus.timeout_ticks()] {
                assert!((raft.election_ticks..2 * raft.election_ticks).contains(&(ticks as u64)), "{ticks}");
            }
            seen.insert((first, consensus.timeout_ticks()));
        }
        assert!(seen.len() > 40, "{seen:?}");
        assert!(seen.iter().filter(|(first, second)| first == second).count() < 10, "{seen:?}");
    }

    #[test]
    fn configured_election_timeout_below_the_default_is_used() {
        let config = RaftConfig { election_ticks: 8, ..RaftConfig::default() };
        let opened = Consensus::open(NodeId(1), config, Log::default(), Rng::new(1, 0), Time::default());
        let Ok(consensus) = opened else { panic!("it must open") };
        assert!((8..16).contains(&consensus.timeout_ticks()));
    }

    #[test]
    fn silent_leader_is_forgotten_after_two_election_timeouts() {
        let mut learner = opened(2, &[1], &[2], &[], 1);
        assert_eq!(learner.leader(), None);
        deliver(&mut learner, message(MessageType::MsgHeartbeat, 1, 2, 2));
        let ticks = 2 * RaftConfig::default().election_ticks;
        learner.advance_clock(after(ticks - 1));
        assert_eq!(learner.leader(), Some(NodeId(1)));
        learner.advance_clock(after(ticks));
        assert_eq!(learner.leader(), None);
        deliver(&mut learner, message(MessageType::MsgHeartbeat, 1, 2, 2));
        assert_eq!(learner.leader(), Some(NodeId(1)));
        assert_eq!(elected(voter(1)).leader(), Some(NodeId(1)), "a leader knows that it leads");
    }

    #[test]
    fn ticks_missed_in_a_pause_are_limited_to_two_election_timeouts() {
        let ticks = 2 * RaftConfig::default().election_ticks;
        for (pause, made_up) in [(30, 30), (ticks + 1, ticks + 1), (ticks + 2, ticks + 1), (5_000, ticks + 1)]
        {
            // A learner, because an election would reset the count.
            let mut learner = opened(2, &[1], &[2], &[], 1);
            learner.advance_clock(after(pause));
            assert_eq!(learner.raw().raft.election_elapsed as u64, made_up, "after {pause}");
            learner.advance_clock(after(pause + 1));
            assert_eq!(
                learner.raw().raft.election_elapsed as u64,
                made_up + 1,
                "the next tick after {pause}"
            );
        }
    }

    #[test]
    fn invalid_messages_are_refused() {
        let mut consensus = elected(voter(1));
        let (term, last) = (consensus.term(), consensus.last_index());
        let append = |index, log_term, term, entries: &[(u64, u64)]| {
            let entries: Vec<_> = entries.iter().map(|(index, term)| entry(*index, *term)).collect();
            let mut append = message(MessageType::MsgAppend, 2, 1, term);
            (append.index, append.log_term, append.entries) = (index, log_term, entries.into());
            append
        };
        let commits =
            |term, commit| eraftpb::Message { commit, ..message(MessageType::MsgHeartbeat, 2, 1, term) };
        let refused = [
            (message(MessageType::MsgHeartbeat, 3, 1, term), "the message names another sender"),
            (message(MessageType::MsgHeartbeat, 2, 3, term), "the message is for another member"),
            (message(MessageType::MsgPropose, 2, 1, term), "members do not send messages of this type"),
            (message(MessageType::MsgHup, 2, 1, 0), "members do not send messages of this type"),
            (append(1, 1, 9, &[(2, 9), (4, 9)]), "the entries have a gap"),
            (append(1, 3, 9, &[(2, 2)]), BAD_TERM),
            (append(1, 1, 9, &[(2, 5), (3, 4)]), BAD_TERM),
            (append(1, 1, 9, &[(2, 10)]), BAD_TERM),
            (commits(term, last + 1), "the commit index is beyond the log"),
            (commits(term + 1, last + 1), "the commit index is beyond the log"),
        ];
        for (message, why) in refused {
            assert_eq!(consensus.step(NodeId(2), message.clone(), Time::default()), Err(why), "{message:?}");
        }
        assert_eq!(
            (consensus.term(), consensus.is_leader()),
            (term, true),
            "refused messages have no effect"
        );
        // raft-rs can send it, too.
        assert_eq!(consensus.step(NodeId(2), append(1, 1, 9, &[(3, 9)]), Time::default()), Ok(()));
        assert_eq!((consensus.term(), consensus.last_index()), (term, last), "it has no effect");
        let accepted =
            [commits(term - 1, last + 1), commits(term + 1, last), append(1, 1, 9, &[(2, 5), (3, 9)])];
        for message in accepted {
            assert_eq!(consensus.step(NodeId(2), message.clone(), Time::default()), Ok(()), "{message:?}");
        }
    }

    /// Whether the node grants its vote.
    fn votes(consensus: &mut Consensus, from: u64, term: u64, (index, log_term): (u64, u64)) -> bool {
        let mut request = message(MessageType::MsgRequestVote, from, consensus.id().0, term);
        (request.index, request.log_term) = (index, log_term);
        deliver(consensus, request);
        flush(consensus).iter().any(|m| m.msg_type == MessageType::MsgRequestVoteResponse && !m.reject)
    }

    #[test]
    fn vote_is_granted_once_per_term_to_a_log_that_is_long_enough() {
        let mut consensus = opened(1, &[1, 2, 3], &[], &[2, 2], 1);
        assert!(!votes(&mut consensus, 2, 5, (2, 2)), "a shorter log");
        assert!(!votes(&mut consensus, 2, 5, (9, 1)), "an older log");
        assert!(votes(&mut consensus, 3, 5, (3, 2)));
        assert!(votes(&mut consensus, 3, 5, (3, 2)), "repeated for the same candidate");
        assert!(!votes(&mut consensus, 2, 5, (3, 2)), "a second candidate");
        assert!(votes(&mut consensus, 2, 6, (3, 2)), "in the next term");
    }

    #[test]
    fn follower_commits_up_to_the_leaders_commit_index() {
        let mut follower = voter(2);
        let mut append = message(MessageType::MsgAppend, 1, 2, 2);
        (append.index, append.log_term, append.commit) = (1, 1, 2);
        append.entries = vec![entry(2, 2), entry(3, 2)].into();
        deliver(&mut follower, append);
        flush(&mut follower);
        assert_eq!((follower.last_index(), follower.commit()), (3, 2));
    }

    #[test]
    fn leader_does_not_commit_an_earlier_terms_entry_by_counting_copies() {
        let mut leader = elected(opened(1, &[1, 2, 3], &[], &[2], 1));
        assert_eq!((leader.term(), leader.last_index()), (3, 3));
        acknowledge(&mut leader, 2, 2);
        assert_eq!(leader.commit(), 1, "a later leader could replace it");
        acknowledge(&mut leader, 2, 3);
        assert_eq!(leader.commit(), 3);
    }

    #[test]
    fn leadership_cannot_be_confirmed_before_the_terms_first_commit() {
        let mut leader = elected(voter(1));
        assert!(!leader.confirm(1));
        acknowledge(&mut leader, 2, 2);
        assert!(leader.confirm(2));
    }

    #[test]
    fn leadership_transfer_ends_when_the_other_voter_leads() {
        let mut leader = elected(voter(1));
        acknowledge(&mut leader, 2, 2);
        assert!(!leader.is_transferring());
        leader.transfer_leader(NodeId(2));
        assert!(leader.is_transferring());
        let term = leader.term() + 1;
        deliver(&mut leader, message(MessageType::MsgHeartbeat, 2, 1, term));
        assert!(!leader.is_transferring() && !leader.is_leader());
    }

    #[test]
    fn leader_that_steps_down_keeps_its_term_and_knows_no_leader() {
        let mut leader = elected(voter(1));
        let term = leader.term();
        leader.step_down();
        assert_eq!((leader.is_leader(), leader.term(), leader.leader()), (false, term, None));
    }

    #[test]
    fn membership_change_is_pending_until_it_is_applied() {
        let mut leader = elected(voter(1));
        acknowledge(&mut leader, 2, 2);
        assert!(!leader.change_pending());
        let add = eraftpb::ConfChangeSingle {
            change_type: eraftpb::ConfChangeType::AddLearnerNode,
            node_id: 4,
            ..Default::default()
        };
        let change = ConfChangeV2 { changes: vec![add].into(), ..Default::default() };
        assert!(leader.propose_change(change));
        flush(&mut leader);
        assert!(leader.change_pending());
        let entry = leader.log().entry(3).map(from_raft);
        assert_eq!(entry.map(|entry| entry.kind), Some(EntryKind::Membership));
        acknowledge(&mut leader, 2, 3);
        assert!(!leader.change_pending());
    }
}
