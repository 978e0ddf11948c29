//! The scripted leaders of all terms, with their logs and messages.
//!
//! Four of five voters are scripted. So they can commit entries without the follower, or replace entries that it has.

use std::collections::BTreeMap;

use blixard_node::codec::{decode_command, encode_command, encode_state};
use blixard_node::command::{Action, Command, Placement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, Incarnation, NodeId, RequestId, Revision};
use blixard_node::level::Level;
use blixard_node::message::SnapshotChunk;
use blixard_node::request::Write;
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::state::State;
use blixard_node::stored::{EntryKind, LogEntry, Membership, Snapshot};
use blixard_node::time::WallMs;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::{CLUSTER, config};
use super::FOLLOWER;

const VOTERS: [u64; 5] = [1, 2, 3, 4, 5];
/// A member that has become a voter in entries that the follower never gets.
pub(super) const NEW_VOTER: u64 = 6;
/// Each VM can be a part of a snapshot, which takes a turn to write.
const VMS: u64 = 5;
/// The index of the first snapshot.
pub(super) const FIRST: u64 = 1 + NEW_VOTER + VMS;

pub(super) struct Leaders {
    pub(super) term: u64,
    pub(super) leader: u64,
    /// For each term, the terms of its leader's entries from [`FIRST`] on. Index and term decide an entry's content.
    logs: BTreeMap<u64, Vec<u64>>,
    /// The state after each committed entry.
    states: Vec<State>,
    /// The last entry that the follower has acknowledged in this term.
    pub(super) matched: u64,
}

fn announcement(node: u64, memory_mib: u64) -> Command {
    let mut host = config(NodeId(node)).host.announcing(Level::NEWEST);
    host.capacity.memory_mib = memory_mib as _;
    let action = Action::AddHost { node: NodeId(node), incarnation: Incarnation(node), host };
    Command { at: WallMs(0), by: None, action }
}

fn creation(sequence: u64) -> Command {
    let name = VmName::new(format!("vm-{sequence}")).expect("invariant: the name is valid");
    let write =
        Write::CreateVm { name, spec: VmSpec::new("qemu", Resources { vcpus: 1, memory_mib: 1 }).into() };
    let id = RequestId { client: ClientId(1), sequence, born: Revision(0) };
    Command {
        at: WallMs(0),
        by: None,
        action: Action::Client { id, write, placement: Placement::NoHost(Vec::new()) },
    }
}

pub(super) fn entry(index: u64, term: u64) -> LogEntry {
    let data = encode_command(&announcement(1 + index % NEW_VOTER, term * 1_000 + index));
    LogEntry { index, term, kind: EntryKind::Command, data }
}

impl Leaders {
    pub(super) fn new() -> Self {
        let mut state = State::new(CLUSTER, Settings::default(), Revision(1));
        state.level = Level::NEWEST;
        let joins = (1..=NEW_VOTER).map(|node| announcement(node, 1));
        for (command, index) in joins.chain((1..=VMS).map(creation)).zip(2..) {
            state.apply(Revision(index), &command);
        }
        Self { term: 1, leader: 1, logs: [(1, vec![1])].into(), states: vec![state], matched: 0 }
    }

    pub(super) fn last_index(&self) -> u64 {
        FIRST + self.logs[&self.term].len() as u64 - 1
    }

    pub(super) fn committed(&self) -> u64 {
        FIRST + self.states.len() as u64 - 1
    }

    /// The term of an entry in the log of the leader of `term`.
    pub(super) fn term_in(&self, term: u64, index: u64) -> Option<u64> {
        self.logs.get(&term)?.get(index.checked_sub(FIRST)? as usize).copied()
    }

    pub(super) fn term_at(&self, index: u64) -> u64 {
        self.term_in(self.term, index).unwrap_or(0)
    }

    pub(super) fn state(&self, index: u64) -> Option<&State> {
        self.states.get(index.checked_sub(FIRST)? as usize)
    }

    /// The snapshot after an entry, if that is committed.
    pub(super) fn snapshot(&self, index: u64) -> Option<Snapshot> {
        let membership = Membership { voters: VOTERS.map(NodeId).into(), ..Membership::default() };
        Some(Snapshot {
            index,
            term: self.term_at(index),
            membership,
            data: encode_state(self.state(index)?),
        })
    }

    /// The new leader has all committed entries, and some of the others.
    pub(super) fn elect(&mut self, term: u64, rng: &mut Rng) {
        let kept = rng.between(self.committed(), self.last_index());
        self.logs.insert(term, self.logs[&self.term][..=(kept - FIRST) as usize].to_vec());
        (self.term, self.leader, self.matched) = (term, [1, 3, 4][rng.below(3) as usize], 0);
        self.propose(1);
    }

    pub(super) fn propose(&mut self, count: u64) {
        self.logs.entry(self.term).or_default().extend((0..count).map(|_| self.term));
    }

    /// Commits the log up to `last`, if that entry is of the current term.
    pub(super) fn commit(&mut self, last: u64) {
        while self.committed() < last && self.term_at(last) == self.term {
            let (index, mut state) = (self.committed() + 1, self.states[self.states.len() - 1].clone());
            let command = decode_command(&entry(index, self.term_at(index)).data);
            state.apply(Revision(index), &command.expect("invariant: the script has encoded it"));
            self.states.push(state);
        }
    }

    pub(super) fn message(&self, msg_type: MessageType) -> Message {
        Message { msg_type, from: self.leader, to: FOLLOWER.0, term: self.term, ..Message::default() }
    }

    pub(super) fn heartbeat(&self) -> Message {
        Message { commit: self.matched.min(self.committed()), ..self.message(MessageType::MsgHeartbeat) }
    }

    /// Up to `count` entries after `index`.
    pub(super) fn append(&self, index: u64, count: u64) -> Message {
        let entries =
            (index + 1..=self.last_index().min(index + count)).map(|at| entry(at, self.term_at(at)));
        let entries =
            entries.map(|LogEntry { index, term, data, .. }| Entry { index, term, data, ..Entry::default() });
        let (log_term, commit) = (self.term_at(index), self.committed());
        Message {
            index,
            log_term,
            commit,
            entries: entries.collect(),
            ..self.message(MessageType::MsgAppend)
        }
    }

    /// A snapshot in about `count` chunks.
    pub(super) fn chunks(&self, index: u64, count: u64) -> Vec<SnapshotChunk> {
        let Some(Snapshot { term, data, .. }) = self.snapshot(index) else { return Vec::new() };
        let mut message = Box::new(self.message(MessageType::MsgSnapshot));
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term, metadata.mut_conf_state().voters) = (index, term, VOTERS.into());
        let (size, crc) = (data.len().div_ceil(count as usize), crc32fast::hash(&data));
        let chunk = |(part, offset): (&[u8], u64)| SnapshotChunk {
            message: message.clone(),
            offset,
            len: data.len() as u64,
            crc,
            data: data.slice_ref(part),
        };
        data.chunks(size).zip((0..).step_by(size)).map(chunk).collect()
    }
}
