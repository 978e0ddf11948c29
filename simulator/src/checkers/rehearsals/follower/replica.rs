//! The rules that hold after every turn: the follower's disk and state agree with its leaders, and with its answers.

use blixard_node::effects::{Effects, Event};
use blixard_node::message::Body;
use blixard_node::stored::HardState;
use raft::eraftpb::MessageType;

use super::super::{Verdict, rules};
use super::leaders::entry;
use super::{Scene, end_of_log};

impl Scene {
    /// Whether the disk has the log of the leader of `term` up to `index`.
    pub(super) fn has_log(&self, term: u64, index: u64) -> bool {
        let mut entries = self.disk().entries.iter().take_while(|entry| entry.index <= index);
        index <= end_of_log(self.disk()).0
            && entries.all(|entry| self.leaders.term_in(term, entry.index) == Some(entry.term))
    }

    pub(super) fn judge_messages(&mut self, out: &Effects) -> Verdict {
        let HardState { term, vote, .. } = self.disk().hard_state;
        for (_, sent) in &out.sends {
            let Body::Raft(raft) = &sent.body else { continue };
            // A later message of the same turn may have begun another term.
            match Some(raft.msg_type).filter(|_| !raft.reject && raft.term == term) {
                Some(MessageType::MsgAppendResponse) if !self.has_log(term, raft.index) => {
                    return Err("acknowledges entries that are not on its disk");
                }
                Some(MessageType::MsgAppendResponse) if term == self.leaders.term => {
                    self.leaders.matched = self.leaders.matched.max(raft.index);
                }
                Some(MessageType::MsgRequestVoteResponse) if vote != raft.to => {
                    return Err("gives a vote that is not on its disk");
                }
                _ => {}
            }
        }
        rules(&[(!out.early_sends.is_empty(), "answers before its write is durable")])
    }

    pub(super) fn judge_replica(&self, before: HardState, out: &Effects) -> Verdict {
        let (disk, log, leaders) = (self.disk(), self.stage.node.consensus(), &self.leaders);
        let HardState { term, vote, .. } = disk.hard_state;
        let end = (log.last_index, self.stage.node.log_term(log.last_index).unwrap_or(0));
        let [own, right] = [self.stage.node.state(), leaders.state(log.applied)].map(|it| Some(&it?.hosts));
        let is_invalid = |event: &Event| matches!(event, Event::InvalidMessage { .. });
        rules(&[
            (out.events.iter().any(is_invalid), "takes a correct message for invalid"),
            (
                term != log.term || end != end_of_log(disk),
                "has another term or log on its disk than in its memory",
            ),
            (term == before.term && before.vote != 0 && vote != before.vote, "changes its vote"),
            (log.commit > leaders.committed(), "commits an entry that no leader has committed"),
            (!self.has_log(leaders.term, log.commit), "has wrong entries below its commit index"),
            (!self.has_log(leaders.term, leaders.matched), "drops entries that it has acknowledged"),
            (own != right, "has another state than its leader"),
            (out.writes.append.iter().any(|it| *it != entry(it.index, it.term)), "writes a changed entry"),
            (
                out.writes.snapshot.iter().any(|it| Some(it) != leaders.snapshot(it.index).as_ref()),
                "writes a wrong snapshot",
            ),
        ])
    }
}
