mod exchange;

use raft::eraftpb::MessageType;

use super::*;
use crate::controller::log::from_raft;
use crate::stored::{EntryKind, HardState, LogEntry, Membership, Snapshot};

/// A member whose log contains a snapshot of index 1 and term 1, and one entry of each of these
/// terms after it.
fn opened(id: u64, voters: &[u64], learners: &[u64], terms: &[u64], seed: u64) -> Consensus {
    let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect();
    let membership = Membership { voters: nodes(voters), learners: nodes(learners), ..Membership::default() };
    let snapshot = Snapshot { index: 1, term: 1, membership, data: bytes::Bytes::new() };
    let entry = |(position, term): (usize, &u64)| {
        let (index, data) = (position as u64 + 2, bytes::Bytes::new());
        LogEntry { index, term: *term, kind: EntryKind::Command, data }
    };
    let entries = terms.iter().enumerate().map(entry).collect();
    let hard_state = HardState { term: terms.last().copied().unwrap_or(1), vote: 0, commit: 1 };
    let Ok(log) = Log::open(hard_state, Some(snapshot), entries) else { panic!("the log is valid") };
    let opened = Consensus::open(NodeId(id), RaftConfig::default(), log, Rng::new(seed, 0), Time::default());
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
    let answer =
        eraftpb::Message { index, ..message(MessageType::MsgAppendResponse, from, consensus.id().0, term) };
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
    for (pause, made_up) in [(30, 30), (ticks + 1, ticks + 1), (ticks + 2, ticks + 1), (5_000, ticks + 1)] {
        // A learner, because an election would reset the count.
        let mut learner = opened(2, &[1], &[2], &[], 1);
        learner.advance_clock(after(pause));
        assert_eq!(learner.raw().raft.election_elapsed as u64, made_up, "after {pause}");
        learner.advance_clock(after(pause + 1));
        assert_eq!(learner.raw().raft.election_elapsed as u64, made_up + 1, "the next tick after {pause}");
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
    assert_eq!((consensus.term(), consensus.is_leader()), (term, true), "refused messages have no effect");
    // raft-rs can send it, too.
    assert_eq!(consensus.step(NodeId(2), append(1, 1, 9, &[(3, 9)]), Time::default()), Ok(()));
    assert_eq!((consensus.term(), consensus.last_index()), (term, last), "it has no effect");
    let accepted = [commits(term - 1, last + 1), commits(term + 1, last), append(1, 1, 9, &[(2, 5), (3, 9)])];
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
fn candidate_learns_the_commit_index_from_a_refusal_of_an_older_term() {
    // The candidate's last entry has index 3 and term 2.
    for (commit, commit_term, learned) in [(3, 2, 3), (3, 1, 1), (4, 2, 1)] {
        let mut candidate = opened(1, &[1, 2, 3], &[], &[2, 2], 1);
        assert!(!votes(&mut candidate, 2, 5, (1, 1)), "only the term rises");
        candidate.advance_clock(after(2 * RaftConfig::default().election_ticks));
        flush(&mut candidate);
        let refusal = message(MessageType::MsgRequestPreVoteResponse, 3, 1, 2);
        deliver(&mut candidate, eraftpb::Message { reject: true, commit, commit_term, ..refusal });
        assert_eq!((candidate.term(), candidate.commit()), (5, learned), "{commit} of term {commit_term}");
    }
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
