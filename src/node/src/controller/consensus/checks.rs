//! Checks of Raft messages, before raft-rs gets them.
//!
//! raft-rs trusts other members: it panics on messages that no correct member sends. Everything in
//! raft-rs 0.7 that can panic on a message, and what excludes it:
//!
//! | panic or overflow in raft-rs | excluded because |
//! |---|---|
//! | `term + 1` in `campaign`, `become_candidate`, `restore` | terms are at most [`NUMBER_MAX`] |
//! | `send`: a vote answer without a term | terms are at least 1 |
//! | `index + 1` in `Progress`, `Unstable`, `RaftLog` | indexes are at most [`NUMBER_MAX`] |
//! | `Unstable::must_check_outofbounds`, `slice` | entries have no gap and follow `index`; each term is at least 1, because raft-rs takes term 0 for that of any missing entry |
//! | `maybe_append`, `append`: a conflict with committed entries | entries follow `index`, and raft-rs ignores an `index` below the commit index |
//! | `commit_to`: a commit index beyond the log | a heartbeat's commit index is in the log; an append's is cut to its entries |
//! | `become_leader`: entries that are not durable | nobody votes and no transfer begins before the log is durable |
//! | `find_conflict_by_term`, `fatal!` in `handle_append_entries` | the index is cut to the log, whose terms are in memory |
//! | `Raft::restore`: impossible members | [`Membership::validate`] |
//! | `get_mut(from).unwrap()` | `RawNode::step` refuses answers of nodes without progress |
//! | `on_persist_entries`, `maybe_commit`: a leader without progress | a leader that is no longer a voter steps down |
//! | `step_leader`: proposals, reads, local messages | only the types below are accepted |
//! | `ReadOnly`: an unknown read | confirmations of unknown reads are ignored |
//!
//! A lying voter can still break consensus, as in every Raft: it can vote twice, or acknowledge
//! entries that it does not have.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Consensus;
use crate::codec;
use crate::controller::log::snapshot_from_raft;
use crate::ids::NodeId;
use crate::level::Level;
use crate::stored::{HardState, NUMBER_MAX, Stored};

/// The largest difference between the term of a message and that of its receiver. Without it, one
/// message could use up all terms. A node without a term accepts any.
///
/// It is far from any power of two. If a flipped bit took the cluster just to this limit, the next
/// election would be beyond it for each member that has missed that message.
const TERMS_AHEAD_MAX: u64 = 6_000_000_000;
/// The longest context: "CampaignTransfer". Votes have one of 8 bytes.
const CONTEXT_LEN_MAX: usize = 16;

type Checked = Result<(), &'static str>;

fn require(holds: bool, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Consensus {
    /// Checks a message of another member.
    ///
    /// # Errors
    /// Why no correct member sends it.
    pub(super) fn check(&self, from: NodeId, message: &Message) -> Checked {
        require(message.from == from.0, "the message names another sender")?;
        require(message.to == self.raw.raft.id, "the message is for another member")?;
        let is_known = matches!(
            message.msg_type,
            MessageType::MsgAppend
                | MessageType::MsgAppendResponse
                | MessageType::MsgHeartbeat
                | MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestVote
                | MessageType::MsgRequestVoteResponse
                | MessageType::MsgRequestPreVote
                | MessageType::MsgRequestPreVoteResponse
                | MessageType::MsgSnapshot
                | MessageType::MsgTimeoutNow
        );
        require(is_known, "members do not send messages of this type")?;
        self.check_numbers(message)?;
        check_unused_fields(message)?;
        let (is_current, last) = (message.term == self.term(), self.last_index());
        match message.msg_type {
            MessageType::MsgAppend => check_entries(message)?,
            MessageType::MsgSnapshot => check_snapshot(message)?,
            MessageType::MsgHeartbeat if message.term >= self.term() => {
                require(message.commit <= last, "the commit index is beyond the log")?;
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if is_current && self.is_leader() =>
            {
                let known = message.index.max(message.commit);
                require(known <= last, "the answer is about entries that do not exist")?;
            }
            _ => {}
        }
        let other_leads = is_current && self.leader().is_some_and(|leader| leader != from);
        require(!(other_leads && is_of_leader(message)), "the term has another leader")
    }

    /// Whether the message fits what this node knows. If not, the sender or this node may have
    /// outdated knowledge.
    pub(super) fn expects(&self, from: NodeId, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let is_durable = raft.raft_log.persisted >= self.last_index();
        match message.msg_type {
            // A leader transfers its leadership only to a voter that has acknowledged the whole log.
            MessageType::MsgTimeoutNow => {
                message.term == raft.term && message.from == raft.leader_id && is_durable
            }
            // The request for a vote leaves the node when its log is durable.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => is_durable,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => self.can_lead(from),
            // The leader's raft-rs may add entries to an unsent append for a later place in the log.
            MessageType::MsgAppend if !entries_follow(message) => false,
            _ => !is_of_leader(message) || self.can_lead(from),
        }
    }

    /// Whether the sender can be the leader or the next one. While a node has a leader, only voters
    /// can. Without a leader, the voters may have changed.
    fn can_lead(&self, from: NodeId) -> bool {
        let membership = self.log().membership();
        membership.voters.contains(&from)
            || membership.voters_outgoing.contains(&from)
            || self.leader().is_none_or(|leader| leader == from)
    }

    fn check_numbers(&self, message: &Message) -> Checked {
        let Message { term, log_term, index, commit, commit_term, reject_hint, .. } = *message;
        require(term > 0, "the term is 0")?;
        let max = if self.term() == 0 { NUMBER_MAX } else { self.term() + TERMS_AHEAD_MAX };
        require(term <= max.min(NUMBER_MAX), "the term is too far ahead")?;
        let largest = [log_term, index, commit, commit_term, reject_hint].into_iter().fold(0, u64::max);
        require(largest <= NUMBER_MAX, "a number is above all that a cluster can reach")
    }
}

pub(super) fn is_of_leader(message: &Message) -> bool {
    matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot)
}

/// Checks the fields that messages of this type do not have.
fn check_unused_fields(message: &Message) -> Checked {
    let has_entries = message.msg_type != MessageType::MsgAppend && !message.entries.is_empty();
    let has_snapshot = message.msg_type != MessageType::MsgSnapshot && message.has_snapshot();
    let is_request = message.request_snapshot != 0;
    let has_priority = message.priority != 0 || message.deprecated_priority != 0;
    let is_long = message.context.len() > CONTEXT_LEN_MAX;
    require(
        !(has_entries || has_snapshot || is_request || has_priority || is_long),
        "a field is set that members do not use in such a message",
    )
}

/// Whether the entries begin right after the place in the log that the append names.
fn entries_follow(message: &Message) -> bool {
    message.entries.first().is_none_or(|first| first.index == message.index + 1)
}

fn check_entries(message: &Message) -> Checked {
    require(
        message.entries.is_empty() || (message.index > 0 && message.log_term > 0),
        "there is no entry before the first one",
    )?;
    require(message.index == 0 || message.log_term > 0, "the entry before the first one has no term")?;
    let first = message.entries.first().map_or(0, |first| first.index);
    require(first <= NUMBER_MAX, "a number is above all that a cluster can reach")?;
    let mut term = if entries_follow(message) { message.log_term } else { 0 };
    for (entry, index) in message.entries.iter().zip(first..) {
        require(entry.index == index, "the entries have a gap")?;
        require(
            term <= entry.term && entry.term <= message.term,
            "an entry has a lower term than the one before, or a higher term than the message",
        )?;
        term = entry.term;
    }
    for entry in message.entries.iter() {
        if level_of(entry)? > Level::NEWEST {
            // The node stops there, and need not understand what follows.
            break;
        }
    }
    Ok(())
}

/// The feature level that an entry needs.
///
/// # Errors
/// If the entry cannot be decoded, and thus not be applied.
fn level_of(entry: &Entry) -> Result<Level, &'static str> {
    const UNREADABLE: &str = "an entry cannot be decoded";
    require(entry.context.is_empty(), "an entry has a context")?;
    match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => Ok(Level::FIRST),
        EntryType::EntryNormal => {
            codec::decode_command(&entry.data).map(|command| command.level()).map_err(|_| UNREADABLE)
        }
        EntryType::EntryConfChangeV2 => {
            codec::decode_conf_change(&entry.data).map(|_| Level::FIRST).map_err(|_| UNREADABLE)
        }
        EntryType::EntryConfChange => Err(UNREADABLE),
    }
}

/// The content of the snapshot is checked when all its chunks are there.
fn check_snapshot(message: &Message) -> Checked {
    let metadata = message.get_snapshot().get_metadata();
    require((1..=NUMBER_MAX).contains(&metadata.index), "the snapshot has no valid index")?;
    require((1..=message.term).contains(&metadata.term), "the snapshot has no valid term")?;
    require(!metadata.get_conf_state().auto_leave, "the Raft group cannot have these members")?;
    snapshot_from_raft(message.get_snapshot()).membership.validate()
}

/// Checks what raft-rs reads from the disk.
///
/// # Errors
/// The first value that no node writes.
pub(in crate::controller) fn check_stored(stored: &Stored) -> Result<(), String> {
    let HardState { term, commit, .. } = stored.hard_state;
    let snapshot = stored.snapshot.as_ref().map(|snapshot| (snapshot.index, snapshot.term));
    let entries = stored.entries.iter().map(|entry| (entry.index, entry.term));
    for (index, term) in entries.chain(snapshot).chain([(commit, term)]) {
        if index.max(term) > NUMBER_MAX {
            return Err(format!("log index {index} or term {term} is above {NUMBER_MAX}"));
        }
    }
    match &stored.snapshot {
        Some(snapshot) => snapshot.membership.validate().map_err(str::to_owned),
        None => Ok(()),
    }
}
