//! Elections after a leader has failed during an exchange of voters.
//!
//! raft-rs uses new voters only when their entry is applied. So the members may disagree about the voters.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType};

use super::*;

/// The indexes of the entries that enter and leave the joint configuration. Commands follow.
const ENTER: u64 = 2;
const LEAVE: u64 = 3;
const LAST: u64 = 5;

#[derive(Clone, Copy, Debug)]
struct Disk {
    term: u64,
    last: u64,
    commit: u64,
    is_up: bool,
}

#[derive(Debug)]
struct Exchange {
    old: &'static [u64],
    new: &'static [u64],
    disks: BTreeMap<u64, Disk>,
}

impl Exchange {
    fn draw(old: &'static [u64], new: &'static [u64], rng: &mut Rng) -> Self {
        let disk = |id: &u64| {
            let last = rng.between(1, LAST);
            // A leader proposes to leave only after it has committed the entry that enters.
            let commit = rng.between(if last >= LEAVE { ENTER } else { 1 }, last);
            (*id, Disk { term: rng.between(2, 4), last, commit, is_up: rng.ratio(2, 3) })
        };
        Self { old, new, disks: old.iter().chain(new).map(disk).collect() }
    }

    /// Whether the disks can come from a real run, and a majority of both sets of voters is up.
    fn must_elect(&self) -> bool {
        let most = |voters: &[u64], holds: &dyn Fn(&Disk) -> bool| {
            2 * voters.iter().filter(|id| holds(&self.disks[id])).count() > voters.len()
        };
        let commit = self.disks.values().map(|disk| disk.commit).max().unwrap();
        most(self.old, &|disk| disk.last >= commit.min(LEAVE))
            && (commit < LEAVE || most(self.new, &|disk| disk.last >= commit))
            && [self.old, self.new].iter().all(|voters| most(voters, &|disk| disk.is_up))
    }

    fn open(&self, id: u64, seed: u64) -> Consensus {
        let Disk { term, last, commit, .. } = self.disks[&id];
        let (voters, learners) =
            self.disks.keys().map(|id| NodeId(*id)).partition(|id| self.old.contains(&id.0));
        let membership = Membership { voters, learners, ..Membership::default() };
        let snapshot = Snapshot { index: 1, term: 1, membership, data: bytes::Bytes::new() };
        let entry = |index| {
            let kind = if index <= LEAVE { EntryKind::Membership } else { EntryKind::Command };
            LogEntry { index, term: 2, kind, data: bytes::Bytes::new() }
        };
        let entries = (ENTER..=last).map(entry).collect();
        let log = Log::open(HardState { term, vote: 0, commit }, Some(snapshot), entries).unwrap();
        Consensus::open(NodeId(id), RaftConfig::default(), log, Rng::new(seed, id), Time::default()).unwrap()
    }

    fn entering(&self) -> ConfChangeV2 {
        let change = |id: &u64| {
            let stays = self.new.contains(id);
            let change_type = if stays { ConfChangeType::AddNode } else { ConfChangeType::RemoveNode };
            ConfChangeSingle { change_type, node_id: *id, ..Default::default() }
        };
        let changes = self.disks.keys().map(change).collect();
        ConfChangeV2 { transition: ConfChangeTransition::Explicit, changes, ..Default::default() }
    }

    /// Applies the committed membership changes. Returns the messages.
    fn turn(&self, member: &mut Consensus) -> Vec<eraftpb::Message> {
        let due = member.raw().raft.raft_log.applied + 1..=member.commit();
        for (index, change) in [(ENTER, self.entering()), (LEAVE, ConfChangeV2::default())] {
            if due.contains(&index) {
                member.raw().apply_conf_change(&change).unwrap();
            }
        }
        flush(member)
    }

    /// Messages arrive in a random order.
    fn elects(&self, rng: &mut Rng) -> bool {
        let up = self.disks.iter().filter(|(_, disk)| disk.is_up);
        let mut members: BTreeMap<_, _> = up.map(|(id, _)| (*id, self.open(*id, rng.u64()))).collect();
        for tick in 0..40 * RaftConfig::default().election_ticks {
            let mut messages = VecDeque::new();
            for member in members.values_mut() {
                member.advance_clock(after(tick));
                messages.extend(self.turn(member));
            }
            while let Some(message) = messages.remove(rng.below(messages.len().max(1) as u64) as usize) {
                let Some(member) = members.get_mut(&message.to) else { continue };
                deliver(member, message);
                if member.is_leader() {
                    return true;
                }
                messages.extend(self.turn(member));
            }
        }
        false
    }
}

#[test]
fn majority_of_old_and_new_voters_elects_a_leader_at_each_step_of_an_exchange() {
    let sets: [(&[u64], &[u64]); 5] = [
        (&[1, 2, 3], &[1, 2, 4]),
        (&[1, 2, 3], &[1, 4, 5]),
        (&[1, 2, 3], &[1, 2, 3, 4, 5]),
        (&[1, 2, 3, 4, 5], &[1, 2, 3]),
        (&[1, 2, 3, 4, 5], &[1, 2, 3, 6, 7]),
    ];
    let mut rng = Rng::new(1, 0);
    for (old, new) in sets {
        for _ in 0..1_000 {
            let mut drawn = std::iter::repeat_with(|| Exchange::draw(old, new, &mut rng));
            let exchange = drawn.find(Exchange::must_elect).unwrap();
            assert!(exchange.elects(&mut rng), "{exchange:?}");
        }
    }
}
