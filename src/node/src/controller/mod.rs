//! The control plane's part of a node: consensus, the replicated state, and the leader's work.
//!
//! A worker has a controller too. Its log is empty, and it takes no part in consensus until a
//! leader sends it a snapshot.
//!
//! | module | content |
//! |---|---|
//! | `consensus` | raft-rs with the node's clock and random numbers |
//! | `log` | the Raft log in memory |
//! | `ready` | from what raft-rs has ready to effects |
//! | `apply` | committed entries and snapshots applied to the state |
//! | `backups` | snapshots for backups |
//! | `checkpoint`, `notes` | the controller's part of the flight record |
//! | `compaction` | snapshots of the node's own state |
//! | `snapshot_transfer` | snapshots sent between members in chunks |
//! | `queries` | reads of the state |
//! | `leader` | everything that only a leader does |
//! | `view` | what checkers and logs see, and the invariants |

mod apply;
mod backups;
mod checkpoint;
mod compaction;
mod consensus;
mod leader;
mod log;
mod notes;
mod queries;
mod ready;
mod snapshot_transfer;
mod view;

use backups::PendingBackup;
use compaction::UnfinishedSnapshot;
use consensus::{Consensus, check_stored};
use leader::LeaderState;
use log::Log;
use snapshot_transfer::{Ended, Received, Transfers};

pub use view::ConsensusView;

use raft::eraftpb::MessageType;

use crate::codec;
use crate::config::NodeConfig;
use crate::context::Context;
use crate::effects::Event;
use crate::ids::NodeId;
use crate::level::Level;
use crate::message::{Body, SnapshotChunk};
use crate::notes::Note;
use crate::probes::Probe;
use crate::rng::Rng;
use crate::state::State;
use crate::stored::{EntryKind, LogEntry, Stored};
use crate::time::Time;

/// Why a controller cannot open its disk.
pub(crate) enum OpenFailure {
    Corrupt(String),
    /// The cluster's feature level is above the node's.
    BelowLevel(Level),
}

impl From<String> for OpenFailure {
    fn from(reason: String) -> Self {
        Self::Corrupt(reason)
    }
}

/// The state in a snapshot of a leader. raft-rs decides whether it replaces the own one.
#[derive(Debug)]
struct Arrived {
    state: State,
    /// The number of bytes of the snapshot that were written to the disk as parts.
    written: u64,
}

#[derive(Debug)]
pub(crate) struct Controller {
    consensus: Consensus,
    /// None until this node has a replica.
    state: Option<State>,
    /// The index of the last applied entry.
    applied: u64,
    applied_term: u64,
    /// The size of the entries that were applied since the newest snapshot, in bytes.
    bytes_since_snapshot: u64,
    unfinished_snapshot: Option<UnfinishedSnapshot>,
    leader_state: Option<LeaderState>,
    transfers: Transfers,
    /// The newest snapshot of a leader, until the end of the turn.
    arrived: Option<Arrived>,
    /// The term, the vote or the members changed in this turn, so no message may leave before its
    /// write is durable.
    hold_messages: bool,
    /// A new learner needs a snapshot that contains it.
    snapshot_wanted: bool,
    backups: Vec<PendingBackup>,
    /// Members or their addresses changed.
    directory_changed: bool,
}

impl Controller {
    /// Opens a controller on the content of a disk.
    ///
    /// # Errors
    /// An inconsistency of the content, or the feature level that the node lacks.
    pub(crate) fn open(
        config: &NodeConfig,
        stored: Stored,
        rng: Rng,
        now: Time,
    ) -> Result<Self, OpenFailure> {
        let state = match &stored.snapshot {
            None => None,
            Some(snapshot) => {
                let state = codec::decode_state(&snapshot.data).map_err(|error| error.to_string())?;
                if state.revision.0 != snapshot.index {
                    let (found, index) = (state.revision.0, snapshot.index);
                    return Err(
                        format!("the snapshot of index {index} contains the state of index {found}").into()
                    );
                }
                Some(state)
            }
        };
        if state.is_none() && !stored.entries.is_empty() {
            return Err("there is a log without a snapshot before it".to_owned().into());
        }
        if let Some(level) = level_on_disk(state.as_ref(), &stored)
            && level > config.feature_level
        {
            return Err(OpenFailure::BelowLevel(level));
        }
        check_stored(&stored)?;
        let (applied, applied_term) = stored.snapshot.as_ref().map_or((0, 0), |s| (s.index, s.term));
        let log = Log::open(stored.hard_state, stored.snapshot, stored.entries)?;
        Ok(Self {
            consensus: Consensus::open(config.id, config.raft.clone(), log, rng, now)?,
            directory_changed: state.is_some(),
            state,
            applied,
            applied_term,
            bytes_since_snapshot: 0,
            unfinished_snapshot: None,
            leader_state: None,
            transfers: Transfers::default(),
            arrived: None,
            hold_messages: false,
            snapshot_wanted: false,
            backups: Vec::new(),
        })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }

    /// Whether a transfer of leadership to another voter is in progress.
    pub(crate) fn is_transferring(&self) -> bool {
        self.consensus.is_transferring()
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    pub(crate) fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    /// Whether this node has a replica that a leader keeps up to date, as far as the node knows.
    pub(crate) fn is_replica(&self) -> bool {
        let me = self.consensus.id();
        let membership = self.membership();
        self.state.is_some() && (membership.voters.contains(&me) || membership.learners.contains(&me))
    }

    /// The current voters. During a joint change, the incoming ones.
    pub(crate) fn voters(&self) -> &[NodeId] {
        &self.membership().voters
    }

    /// Does what is due because time has passed.
    pub(crate) fn advance_clock(&mut self, ctx: &mut Context<'_>) {
        self.consensus.advance_clock(ctx.now.boot);
        self.transfers.forget_abandoned(ctx.now.boot);
        for to in self.transfers.repeat_late(ctx) {
            self.consensus.report_snapshot(to, false);
        }
        self.observe_role(ctx);
    }

    /// The connection from another node has ended.
    pub(crate) fn disconnected(&mut self, node: NodeId, ctx: &mut Context<'_>) {
        ctx.hit_if(self.consensus.disconnected(node), Probe::LeaderDisconnected);
    }

    pub(crate) fn next_tick(&self) -> Option<Time> {
        self.consensus.next_tick()
    }

    /// The next time at which an unacknowledged chunk of a snapshot is sent again.
    pub(crate) fn next_snapshot_repeat(&self) -> Option<Time> {
        self.transfers.next_repeat()
    }

    pub(crate) fn next_maintenance(&self) -> Option<Time> {
        self.leader_state.as_ref().map(|leader| leader.maintain_at)
    }

    /// The next time at which the leader looks for ended leases.
    pub(crate) fn next_lease_check(&self) -> Option<Time> {
        self.leader_state.as_ref().map(|leader| leader.leases.check_at())
    }

    /// The time by which waiting heartbeats need a confirmation of this leader.
    pub(crate) fn next_confirmation(&self) -> Option<Time> {
        self.leader_state.as_ref()?.next_confirmation(self.applied_term)
    }

    pub(crate) fn raft_message(
        &mut self,
        from: NodeId,
        message: raft::eraftpb::Message,
        ctx: &mut Context<'_>,
    ) {
        if message.msg_type == MessageType::MsgSnapshot {
            return ctx.report_invalid(from, "snapshots are sent in chunks");
        }
        self.step(from, message, ctx);
    }

    fn step(&mut self, from: NodeId, message: raft::eraftpb::Message, ctx: &mut Context<'_>) {
        if let Err(reason) = self.consensus.step(from, message, ctx.now.boot) {
            ctx.report_invalid(from, reason);
        }
        self.observe_role(ctx);
    }

    pub(crate) fn snapshot_chunk(&mut self, from: NodeId, chunk: SnapshotChunk, ctx: &mut Context<'_>) {
        if chunk.message.msg_type != MessageType::MsgSnapshot {
            return ctx.report_invalid(from, "the chunk is not of a snapshot");
        }
        match self.consensus.accepts(from, &chunk.message) {
            Ok(true) => {}
            Ok(false) => return,
            Err(reason) => return ctx.report_invalid(from, reason),
        }
        if chunk.message.term < self.consensus.term() {
            ctx.hit(Probe::SnapshotOfOldTerm);
            // raft-rs answers with the newer term, and the sender steps down.
            return self.step(from, heartbeat_of(&chunk.message), ctx);
        }
        let (index, term) = (chunk.message.get_snapshot().get_metadata().index, chunk.message.term);
        if chunk.offset > 0 && index <= self.applied {
            // The acknowledgement of the last chunk was lost.
            return ctx.send(from, Body::SnapshotAck { index, term, offset: chunk.len });
        }
        let Some(Received { message, state, written }) = self.transfers.receive(from, chunk, ctx) else {
            return;
        };
        match state {
            Ok(state) if ctx.stop_if_below(state.level) => {}
            Ok(state) if (state.cluster, state.revision.0) == (ctx.me.identity.cluster, index) => {
                self.arrived = Some(Arrived { state, written: written as u64 });
                self.step(from, message, ctx);
            }
            Ok(_) => ctx.report_invalid(from, "the snapshot contains another state than it says"),
            Err(_) => ctx.report_invalid(from, "the state in the snapshot cannot be decoded"),
        }
    }

    /// A member has received a chunk of a snapshot from this node. `at` is the snapshot's index and
    /// term, and the end of the chunk.
    pub(crate) fn snapshot_acknowledged(&mut self, from: NodeId, at: (u64, u64, u64), ctx: &mut Context<'_>) {
        if let Some(ended) = self.transfers.acknowledged(from, at, ctx) {
            self.consensus.report_snapshot(from, ended == Ended::Complete);
        }
    }

    /// Creates or drops the leader state when leadership changes.
    fn observe_role(&mut self, ctx: &mut Context<'_>) {
        let term = self.consensus.term();
        let is_leader = self.consensus.is_leader();
        if let Some(leader) = self.leader_state.take_if(|leader| !is_leader || leader.term != term) {
            self.step_down(leader, ctx);
        }
        if is_leader && self.leader_state.is_none() {
            self.begin_to_lead(ctx);
        }
    }

    fn step_down(&mut self, leader: LeaderState, ctx: &mut Context<'_>) {
        ctx.hit_if(!self.membership().voters_outgoing.is_empty(), Probe::SteppedDownInJoint);
        ctx.hit_if(self.transfers.is_sending(), Probe::SteppedDownWithSnapshot);
        self.note_silent_voters(&leader, ctx);
        leader.close(ctx);
        self.transfers.stop_sending();
        ctx.event(Event::LostLeadership { term: self.consensus.term() });
    }

    fn begin_to_lead(&mut self, ctx: &mut Context<'_>) {
        let term = self.consensus.term();
        ctx.hit(Probe::Elected);
        ctx.event(Event::BecameLeader { term });
        ctx.note(Note::Elected { term });
        let since = self.consensus.earlier_led_until();
        let mut leader = LeaderState::new(term, ctx.now.boot);
        let hosts = self.state.iter().flat_map(|state| &state.hosts);
        for (node, _) in hosts.filter(|(_, host)| host.has_joined()) {
            leader.leases.watch(*node, since);
        }
        self.leader_state = Some(leader);
        // The last entry is the leader's own first one.
        ctx.hit_if(self.applied + 1 < self.consensus.last_index(), Probe::ElectedWithBacklog);
        let membership = self.membership();
        if !membership.voters_outgoing.is_empty() {
            ctx.hit(Probe::JointLeftByAnother);
            ctx.hit_if(!membership.voters.contains(&ctx.id()), Probe::ElectedWhileBeingRemoved);
        }
    }
}

/// The cluster's feature level according to the disk: that of the snapshot, or a higher one in
/// committed entries after it. Entries that are not known to be committed do not count, because
/// they may be replaced.
fn level_on_disk(state: Option<&State>, stored: &Stored) -> Option<Level> {
    let covered = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    let is_committed = |entry: &&LogEntry| covered < entry.index && entry.index <= stored.hard_state.commit;
    let committed = stored.entries.iter().filter(is_committed);
    let commands = committed.filter(|entry| entry.kind == EntryKind::Command && !entry.data.is_empty());
    let levels = commands.filter_map(|entry| Some(codec::decode_command(&entry.data).ok()?.level()));
    state.map(|state| state.level).into_iter().chain(levels).max()
}

/// An empty heartbeat with the sender and term of `message`.
fn heartbeat_of(message: &raft::eraftpb::Message) -> raft::eraftpb::Message {
    raft::eraftpb::Message {
        msg_type: MessageType::MsgHeartbeat,
        from: message.from,
        to: message.to,
        term: message.term,
        ..Default::default()
    }
}
