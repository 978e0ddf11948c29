//! The answer that a follower owes for a message that has a turn to itself.

use blixard_node::effects::Effects;
use blixard_node::message::{Body, SnapshotChunk};
use blixard_node::time::{Duration, Time};
use raft::eraftpb::{Message, MessageType};

use super::super::{Verdict, rules};
use super::{Scene, end_of_log};

/// A follower keeps an incomplete snapshot for this time after each chunk.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// The incomplete snapshot of the follower.
#[derive(Clone, Copy)]
pub(super) enum Incoming {
    None,
    Unknown,
    Partial { term: u64, index: u64, len: u64, last_chunk: Time },
}

pub(super) struct Expected {
    answer: Answer,
    /// The lowest commit index afterwards.
    commit: u64,
}

#[derive(PartialEq)]
enum Answer {
    Appended(u64),
    Rejected,
    Heartbeat,
    Vote(bool),
    /// The number of bytes that have arrived.
    Chunk(u64),
}

fn answer_in(body: &Body) -> Option<Answer> {
    match body {
        Body::SnapshotAck { offset, .. } => Some(Answer::Chunk(*offset)),
        Body::Raft(raft) => match raft.msg_type {
            MessageType::MsgAppendResponse if raft.reject => Some(Answer::Rejected),
            MessageType::MsgAppendResponse => Some(Answer::Appended(raft.index)),
            MessageType::MsgHeartbeatResponse => Some(Answer::Heartbeat),
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                Some(Answer::Vote(!raft.reject))
            }
            _ => None,
        },
        _ => None,
    }
}

impl Scene {
    /// None if the follower may ignore the message, or has a choice.
    pub(super) fn expect(&mut self, body: &Body) -> Option<Expected> {
        let term = self.disk().hard_state.term;
        let (answer, commit) = match body {
            Body::Raft(raft) if raft.term >= term => self.answer_to(raft)?,
            Body::SnapshotChunk(chunk) if chunk.message.term >= term => self.answer_to_chunk(chunk)?,
            _ => return None,
        };
        Some(Expected { answer, commit })
    }

    fn answer_to(&self, raft: &Message) -> Option<(Answer, u64)> {
        let (log, end) = (self.stage.node.consensus(), raft.index + raft.entries.len() as u64);
        Some(match raft.msg_type {
            MessageType::MsgHeartbeat => (Answer::Heartbeat, raft.commit),
            MessageType::MsgAppend if raft.index < log.commit => (Answer::Appended(log.commit), 0),
            MessageType::MsgAppend if self.has_log(raft.term, raft.index) => {
                (Answer::Appended(end), raft.commit.min(end))
            }
            MessageType::MsgAppend => (Answer::Rejected, 0),
            _ if log.leader.is_some() => return None,
            _ => {
                let (own, (index, term)) = (self.disk().hard_state, end_of_log(self.disk()));
                let is_free = raft.term > own.term || [0, raft.from].contains(&own.vote);
                (Answer::Vote(is_free && (raft.log_term, raft.index) >= (term, index)), 0)
            }
        })
    }

    fn answer_to_chunk(&mut self, chunk: &SnapshotChunk) -> Option<(Answer, u64)> {
        let new = (chunk.message.term, chunk.message.get_snapshot().get_metadata().index);
        if chunk.offset > 0 && new.1 <= self.stage.node.consensus().applied {
            return Some((Answer::Chunk(chunk.len), 0));
        }
        let now = self.stage.now.boot;
        let has = match self.incoming {
            Incoming::Unknown => return None,
            Incoming::Partial { last_chunk, .. } if now >= last_chunk + KEPT_FOR => 0,
            Incoming::Partial { term, index, len, .. } if (term, index) == new => len,
            Incoming::Partial { term, .. } if term > new.0 => return None,
            _ => 0,
        };
        let len = if chunk.offset == has { has + chunk.data.len() as u64 } else { has };
        let is_complete = len == chunk.len;
        self.incoming = match len {
            0 => self.incoming,
            _ if is_complete => Incoming::None,
            _ => Incoming::Partial { term: new.0, index: new.1, len, last_chunk: now },
        };
        Some((Answer::Chunk(len), if is_complete { new.1 } else { 0 }))
    }

    pub(super) fn judge_answer(&self, Expected { answer, commit }: &Expected, out: &Effects) -> Verdict {
        let is_given = out.sends.iter().any(|(_, sent)| answer_in(&sent.body).as_ref() == Some(answer));
        let otherwise = match answer {
            Answer::Appended(_) => "does not acknowledge entries that continue its log",
            Answer::Rejected => "does not reject entries that do not continue its log",
            Answer::Heartbeat => "does not answer a heartbeat",
            Answer::Vote(true) => "does not vote for a candidate that is up to date",
            Answer::Vote(false) => "does not refuse a vote that it must not give",
            Answer::Chunk(_) => "does not acknowledge exactly the bytes that it has of a snapshot",
        };
        let is_behind = self.stage.node.consensus().commit < *commit;
        rules(&[(!is_given, otherwise), (is_behind, "does not commit what its leader has committed")])
    }
}
