//! raft-rs in a checkpoint.
//!
//! raft-rs can be neither cloned nor encoded. So a node starts a new follower on the same log, and sets its
//! public fields. Two private ones are only estimated: the size of uncommitted entries, and the indexes of
//! unacknowledged appends. The recording node does the same, so a replay cannot differ from it.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb;
use raft::{Progress, ProgressState, StateRole};

use super::{Consensus, Followed};
use crate::config::NodeConfig;
use crate::controller::log::{Log, SavedLog};
use crate::rng::Rng;
use crate::stored::{LogEntry, Snapshot};
use crate::time::Time;

#[derive(Debug)]
pub(crate) struct SavedConsensus {
    log: SavedLog,
    rng: Rng,
    next_tick: Time,
    timeout_ticks: usize,
    followed: Followed,
    role: StateRole,
    leader: u64,
    transferee: Option<u64>,
    pending_conf_index: u64,
    pending_request_snapshot: u64,
    election_elapsed: usize,
    heartbeat_elapsed: usize,
    votes: BTreeMap<u64, bool>,
    progress: BTreeMap<u64, SavedProgress>,
    /// The confirmations of leadership in progress: the request, the commit index, and who has answered.
    reads: Vec<(eraftpb::Message, u64, BTreeSet<u64>)>,
}

#[derive(Debug)]
struct SavedProgress {
    matched: u64,
    next_idx: u64,
    state: ProgressState,
    paused: bool,
    pending_snapshot: u64,
    pending_request_snapshot: u64,
    recent_active: bool,
    committed_index: u64,
    inflight: usize,
}

checkpointed! {
    message!(SavedConsensus {
        1 log, 2 rng, 3 next_tick, 4 timeout_ticks, 5 followed, 6 role, 7 leader, 8 transferee, 9 pending_conf_index,
        10 pending_request_snapshot, 11 election_elapsed, 12 heartbeat_elapsed, 13 votes, 14 progress, 15 reads
    });
    message!(SavedProgress {
        1 matched, 2 next_idx, 3 state, 4 paused, 5 pending_snapshot, 6 pending_request_snapshot, 7 recent_active,
        8 committed_index, 9 inflight
    });
    message!(Followed { 1 own, 2 voters });
    numbered!(StateRole { Follower = 1, PreCandidate = 2, Candidate = 3, Leader = 4 });
    numbered!(ProgressState { Probe = 1, Replicate = 2, Snapshot = 3 });
}

impl Consensus {
    /// Whether raft-rs holds nothing back that the log does not have: no message, entry or vote.
    pub(crate) fn is_settled(&self) -> bool {
        let (raft, known) = (&self.raw.raft, self.log().hard_state());
        raft.msgs.is_empty()
            && raft.read_states.is_empty()
            && raft.raft_log.unstable_entries().is_empty()
            && raft.snap().is_none()
            && (raft.term, raft.vote, self.commit()) == (known.term, known.vote, known.commit)
            && self.pinned == (raft.term, raft.state)
    }

    pub(crate) fn save(&self) -> SavedConsensus {
        let Self { raw, config: _, rng, next_tick, pinned: _, timeout_ticks, followed } = self;
        let raft = &raw.raft;
        let reads = raft.read_only.read_index_queue.iter();
        let reads = reads.filter_map(|id| raft.read_only.pending_read_index.get(id));
        SavedConsensus {
            log: self.log().save(),
            rng: rng.clone(),
            next_tick: *next_tick,
            timeout_ticks: *timeout_ticks,
            followed: *followed,
            role: raft.state,
            leader: raft.leader_id,
            transferee: raft.lead_transferee,
            pending_conf_index: raft.pending_conf_index,
            pending_request_snapshot: raft.pending_request_snapshot,
            election_elapsed: raft.election_elapsed,
            heartbeat_elapsed: raft.heartbeat_elapsed(),
            votes: raft.prs().votes().iter().map(|(node, granted)| (*node, *granted)).collect(),
            progress: raft
                .prs()
                .iter()
                .map(|(node, progress)| (*node, SavedProgress::of(progress)))
                .collect(),
            reads: reads
                .map(|read| (read.req.clone(), read.index, read.acks.iter().copied().collect()))
                .collect(),
        }
    }
}

impl SavedConsensus {
    pub(crate) fn restore(
        self,
        config: &NodeConfig,
        applied: u64,
        (snapshot, entries): (Option<Snapshot>, Vec<LogEntry>),
    ) -> Result<Consensus, String> {
        let log = Log::restored(self.log, snapshot, entries, applied)?;
        let uncommitted: Vec<_> =
            (log.hard_state().commit + 1..).map_while(|index| log.entry(index).cloned()).collect();
        let mut raw = Consensus::follower(config.id, &config.raft, applied, log)?;
        let raft = &mut raw.raft;
        (raft.state, raft.leader_id) = (self.role, self.leader);
        if self.role == StateRole::Leader {
            raft.maybe_increase_uncommitted_size(&uncommitted);
            // Only ticks can set this counter. They have no other effect before the next heartbeat is due.
            for _ in 0..self.heartbeat_elapsed.min(raft.heartbeat_timeout() - 1) {
                raft.tick();
            }
        }
        (raft.election_elapsed, raft.lead_transferee) = (self.election_elapsed, self.transferee);
        raft.pending_conf_index = self.pending_conf_index;
        raft.pending_request_snapshot = self.pending_request_snapshot;
        self.votes.into_iter().for_each(|(node, granted)| raft.mut_prs().record_vote(node, granted));
        for (node, saved) in self.progress {
            saved.restore(raft.mut_prs().get_mut(node).ok_or("it has the progress of an unknown member")?);
        }
        for (request, index, answered) in self.reads {
            let id = request.entries.first().ok_or("it has a read without an ID")?.data.clone();
            raft.read_only.add_request(index, request, config.id.0);
            answered.into_iter().for_each(|node| _ = raft.read_only.recv_ack(node, &id));
        }
        let pinned = (raft.term, raft.state);
        let Self { rng, next_tick, timeout_ticks, followed, .. } = self;
        let config = config.raft.clone();
        let mut consensus = Consensus { raw, config, rng, next_tick, pinned, timeout_ticks, followed };
        consensus.pin();
        Ok(consensus)
    }
}

impl SavedProgress {
    fn of(progress: &Progress) -> Self {
        Self {
            matched: progress.matched,
            next_idx: progress.next_idx,
            state: progress.state,
            paused: progress.paused,
            pending_snapshot: progress.pending_snapshot,
            pending_request_snapshot: progress.pending_request_snapshot,
            recent_active: progress.recent_active,
            committed_index: progress.committed_index,
            inflight: progress.ins.count(),
        }
    }

    fn restore(self, progress: &mut Progress) {
        (progress.matched, progress.next_idx) = (self.matched, self.next_idx);
        (progress.state, progress.paused) = (self.state, self.paused);
        progress.pending_snapshot = self.pending_snapshot;
        progress.pending_request_snapshot = self.pending_request_snapshot;
        (progress.recent_active, progress.committed_index) = (self.recent_active, self.committed_index);
        // All of them count as unacknowledged until the newest one is.
        while progress.ins.count() < self.inflight && !progress.ins.full() {
            progress.ins.add(self.next_idx.saturating_sub(1));
        }
    }
}
