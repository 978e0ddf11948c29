//! How a host finds the leader, and when it has a lease.

use blixard_node::secrets::{Sealed, Secrets};

use crate::agent_fixture::{
    AT_ONCE, HOST, INSTANT, TTL, TestAgent, prepared, run, running, to_run, to_stop, uncertain,
};
use crate::cluster::members;
use crate::prelude::*;

/// Time after which a host considers a silent leader unreachable.
const LEADER_TIMEOUT: Duration = millis(2_500);

fn read() -> Request {
    Request::Read { read: Read::GetVm { name: name("web") }, consistency: Consistency::Linearizable }
}

/// A host whose leader, member 1, answered at the returned time for the last time.
fn with_silent_leader() -> (TestAgent, Time) {
    let mut agent = TestAgent::with_lease();
    agent.leader = None;
    let last_contact = agent.heartbeats.last().unwrap().0;
    (agent, last_contact)
}

#[test]
fn host_without_a_leader_asks_all_members_in_turn() {
    let mut agent = TestAgent::with_members(&[9, 1, 2, 3]);
    agent.run(secs(20));
    let mut asked: Vec<u64> = agent.heartbeats.iter().map(|(_, to, _)| to.0).collect();
    asked.dedup();
    assert_eq!(asked[..6], [1, 2, 3, 1, 2, 3]);
}

#[test]
fn host_asks_another_member_after_the_leader_timeout() {
    for (late, target) in [(Duration::ZERO, 2), (INSTANT, 1)] {
        let mut agent = TestAgent::with_first_heartbeat();
        agent.acknowledge_last(2).run(LEADER_TIMEOUT + late);
        agent.deliver(2, Body::WakeUp);
        assert_eq!(agent.heartbeats.last().unwrap().0, agent.now);
        agent.expect_heartbeat_to(target);
    }
}

#[test]
fn host_follows_three_redirects_at_once_and_then_one_per_second() {
    let mut agent = TestAgent::with_first_heartbeat();
    agent.expect_heartbeat_to(1);
    for (from, to) in [(1, 2), (2, 1), (1, 2)] {
        agent.redirect(from, Some(to)).expect_heartbeat_to(to);
    }
    agent.redirect(2, Some(1)).expect_heartbeat_to(2);
    assert!(!agent.has(Probe::RedirectedRepeatedly));
    agent.run(SECOND).expect_heartbeat_to(1);
    agent.expect_probe(Probe::RedirectedRepeatedly);
    // An acknowledgement resets the count.
    agent.acknowledge_last(1).run(AT_ONCE);
    agent.redirect(1, Some(2)).expect_heartbeat_to(2);
}

#[test]
fn host_asks_the_next_member_if_one_knows_no_leader() {
    let mut agent = TestAgent::with_first_heartbeat();
    agent.redirect(1, None).run(SECOND).expect_heartbeat_to(2);
}

#[test]
fn host_ignores_other_members_while_its_leader_answers() {
    for leaders in [vec![Some(3), None], vec![Some(2)]] {
        let mut agent = TestAgent::with_lease();
        agent.run(AT_ONCE);
        let heartbeats = agent.heartbeats.len();
        for leader in leaders {
            agent.deliver(2, Body::NotLeader { leader: leader.map(NodeId), members: Vec::new() });
        }
        agent.run(AT_ONCE);
        assert_eq!(agent.heartbeats.len(), heartbeats);
        agent.run(secs(3));
        assert!(agent.heartbeats.iter().all(|(_, to, _)| *to == NodeId(1)));
    }
}

#[test]
fn host_without_a_leader_answers_a_new_leader_at_once() {
    let (mut agent, last_contact) = with_silent_leader();
    agent.run_to(last_contact + LEADER_TIMEOUT);
    agent.redirect(2, Some(2)).expect_heartbeat_to(1);
    agent.redirect(2, Some(2)).expect_heartbeat_to(2);

    let (mut agent, last_contact) = with_silent_leader();
    agent.run_to(last_contact + secs(3)).expect_probe(Probe::TriedNextMember);
    agent.redirect(3, Some(3)).expect_heartbeat_to(3);

    let mut agent = TestAgent::with_first_heartbeat();
    agent.deliver(1, Body::NotLeader { leader: None, members: Vec::new() });
    agent.redirect(3, Some(3)).expect_heartbeat_to(3);
}

#[test]
fn member_can_name_new_members_until_the_leader_does() {
    let mut agent = TestAgent::open();
    let moved = |id| Member::at(NodeId(id), "elsewhere:7001");
    let new = Member::at(NodeId(4), "host4:7001");
    agent.deliver(3, Body::NotLeader { leader: None, members: vec![moved(2), moved(3), new.clone()] });
    let known = members(&[1, 2, 3]);
    assert_eq!(agent.disk.agent.members, known, "the new member may not exist");
    assert_eq!(agent.directory, Some([&known[..], &[new]].concat()));
    agent.deliver(4, Body::NotLeader { leader: None, members: vec![moved(4)] });
    assert_eq!(agent.directory, Some([&known[..], &[moved(4)]].concat()));
    agent.run(INSTANT);
    agent.acknowledge_last(1);
    assert_eq!(agent.disk.agent.members, known, "the acknowledgement has no list of members");
    agent.run(AT_ONCE);
    agent.acknowledge(1, HeartbeatAck { members: members(&[1, 4]), ..agent.ack(&agent.last_heartbeat()) });
    assert_eq!(agent.disk.agent.members, members(&[1, 4]));
    assert_eq!(agent.directory, Some(members(&[1, 4])));
}

#[test]
fn requests_are_forwarded_only_to_a_leader_that_answers() {
    let assert_forwarded = |agent: &mut TestAgent, leader: u64| {
        assert_eq!(agent.request(read()), None);
        let last = agent.sent.last().unwrap();
        assert!(last.0 == NodeId(leader) && matches!(last.1, Body::Forward { .. }), "{last:?}");
    };
    let (mut agent, last_contact) = with_silent_leader();
    agent.run_to(last_contact + LEADER_TIMEOUT);
    assert_forwarded(&mut agent, 1);
    agent.run_to(last_contact + LEADER_TIMEOUT + INSTANT);
    assert_eq!(agent.request(read()), Some(Err(RequestError::NoLeader)));

    let (mut agent, _) = with_silent_leader();
    agent.redirect(1, Some(2));
    assert_eq!(agent.request(read()), Some(Err(RequestError::NoLeader)), "member 2 has not answered yet");
    agent.acknowledge_last(2);
    assert_forwarded(&mut agent, 2);
}

#[test]
fn node_that_has_just_joined_refuses_nothing_because_of_the_feature_level() {
    let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    agent.deliver(1, Body::Joined { members: members(&[1, 2]) });
    agent.run(AT_ONCE);
    let answer = agent.request(Request::Write { id, write: cordon(2, "new disks") });
    assert_eq!(answer, Some(Err(RequestError::NoLeader)), "it does not know the level yet");
}

#[test]
fn request_that_needs_a_feature_level_is_not_forwarded_to_an_older_leader() {
    let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
    let cordon = Request::Write { id, write: cordon(2, "new disks") };
    let mut agent = TestAgent::with_first_heartbeat();
    agent.acknowledge(1, HeartbeatAck { level: None, ..agent.ack(&agent.last_heartbeat()) });
    let refused = agent.request(cordon.clone()).unwrap().unwrap_err();
    let RequestError::BelowLevel { held_back_by, .. } = refused else { panic!("{refused:?}") };
    assert_eq!(held_back_by, [NodeId(1)]);
    assert_eq!(agent.request(read()), None);
    agent.run(AT_ONCE);
    agent.acknowledge_last(1);
    assert_eq!(agent.request(cordon), None, "the leader has been upgraded");
}

#[test]
fn only_an_answer_to_the_hosts_own_heartbeat_grants_a_lease() {
    let mut agent = TestAgent::with_first_heartbeat();
    let heartbeat = agent.last_heartbeat();
    let ack = agent.ack(&heartbeat);
    let Nonce { process, sequence } = ack.nonce;
    let other_process = HeartbeatAck { nonce: Nonce { process: process + 1, sequence }, ..ack.clone() };
    let never_sent = HeartbeatAck { nonce: Nonce { process, sequence: sequence + 1 }, ..ack.clone() };
    let later = HeartbeatAck { sent: ack.sent + TTL, ..ack.clone() };
    for forged in [other_process, never_sent, later] {
        agent.acknowledge(1, forged.clone());
        assert_eq!(agent.lease_end(), None, "{forged:?}");
    }
    agent.acknowledge(1, ack);
    assert_eq!(agent.lease_end(), Some(heartbeat.sent + TTL));
}

#[test]
fn acknowledgement_that_a_newer_one_overtook_is_ignored() {
    let mut agent = TestAgent::open();
    agent.run(millis(1_100));
    let acks: Vec<_> = agent.heartbeats.iter().map(|(_, _, heartbeat)| agent.ack(heartbeat)).collect();
    assert_eq!(acks.len(), 3);
    for ack in &acks {
        agent.acknowledge(1, ack.clone());
        assert_eq!(agent.lease_end(), Some(ack.sent + TTL));
    }
    let (lease, revision) = (agent.lease_end(), agent.revision());
    let newer = Revision(revision.0 + 5);
    for late in acks {
        agent.acknowledge(1, HeartbeatAck { revision: newer, assignments: Some(Vec::new()), ..late });
        assert_eq!((agent.lease_end(), agent.revision()), (lease, revision));
    }
    agent.expect_probe(Probe::AckOutOfOrder);
}

#[test]
fn acknowledgement_grants_no_lease_that_has_ended_already() {
    for (left, granted) in [(INSTANT, true), (Duration::ZERO, false)] {
        let mut agent = TestAgent::with_first_heartbeat();
        let ack = agent.ack(&agent.last_heartbeat());
        let end = ack.sent + TTL;
        agent.run_to(Time(end.0 - left.0));
        agent.acknowledge(1, ack);
        assert_eq!(agent.lease_end(), granted.then_some(end));
        assert_eq!(agent.has(Probe::AckTooLate), !granted);
    }
}

#[test]
fn older_assignments_are_refused_even_after_a_restart() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    let (at, lease) = (agent.revision(), agent.lease_end());
    agent.run(SECOND);
    let got = Revision(at.0 - 1);
    let acknowledge = |agent: &mut TestAgent, revision| {
        let ack = agent.ack(&agent.last_heartbeat());
        agent.acknowledge(1, HeartbeatAck { revision, assignments: Some(Vec::new()), ..ack });
        (agent.revision(), agent.lease_end())
    };
    assert_eq!(acknowledge(&mut agent, got), (at, lease));
    assert!(agent.events.contains(&Event::StaleAssignmentsRefused { at, got }), "{:?}", agent.events);
    assert!(agent.new_requests().is_empty(), "its VM continues to run");

    let mut restarted = TestAgent::reopen(agent.disk.clone(), agent.now, 2);
    restarted.run(INSTANT);
    assert_eq!(acknowledge(&mut restarted, got), (at, None));
    restarted.run(SECOND);
    assert!(acknowledge(&mut restarted, at).1.is_some(), "the same revision is not older");
    assert_eq!(restarted.events, [Event::Joined, Event::StaleAssignmentsRefused { at, got }]);
}

#[test]
fn host_without_assignments_gets_no_lease() {
    let mut agent = TestAgent::with_first_heartbeat();
    agent.acknowledge(1, HeartbeatAck { assignments: None, ..agent.ack(&agent.last_heartbeat()) });
    assert_eq!(agent.lease_end(), None);
    agent.expect_probe(Probe::AckWithoutAssignments);
}

/// A leader grants a lease only to a host that is known to receive its messages.
#[test]
fn acknowledgement_without_a_lease_is_answered_at_once() {
    let mut agent = TestAgent::with_first_heartbeat();
    let first = agent.last_heartbeat();
    assert_eq!(first.acknowledged, 0);
    agent.acknowledge(1, HeartbeatAck { ttl: Duration::ZERO, ..agent.ack(&first) });
    assert_eq!(agent.lease_end(), None);
    agent.run(AT_ONCE);
    let heartbeat = agent.last_heartbeat();
    assert_eq!((heartbeat.acknowledged, heartbeat.urgent), (first.nonce.sequence, true));
    assert_ne!(heartbeat, first);
}

#[test]
fn host_drops_its_assignments_when_its_lease_ends_and_leaves_its_vms_frozen() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    agent.run_to(agent.lease_end().unwrap() + AT_ONCE).expect_requests([]);
    assert_eq!((agent.lease_end(), agent.last_heartbeat().assignments_revision), (None, Revision(0)));
    assert!(agent.events.contains(&Event::LeaseExpired) && agent.has(Probe::ExpiredWithRuns));
    assert!(agent.last_heartbeat().reports.is_empty());
}

#[test]
fn frozen_vm_continues_only_if_it_is_still_assigned_under_its_epoch() {
    for (assigned, requests) in [
        (vec![to_run(1, 1)], vec![]),
        (vec![], vec!["kill 1/1"]),
        (vec![to_run(1, 2)], vec!["kill 1/1"]),
        (vec![to_stop(1, 1)], vec!["stop 1/1"]),
    ] {
        let mut agent = TestAgent::running(to_run(1, 1));
        agent.leader = None;
        agent.run(TTL * 3);
        let before = agent.extensions.len();
        agent.leader = Some(NodeId(1));
        let continues = assigned.iter().any(|one| one.run == run(1, 1));
        agent.assign(assigned).run(secs(10));
        assert_eq!(agent.new_requests(), requests);
        assert_eq!(agent.extensions.len() > before, continues, "{:?}", agent.extensions);
        let note = agent.last_heartbeat().reports.first().map(|report| report.reason.clone());
        let is_noted =
            note.is_some_and(|note| note.starts_with("was frozen for ") && note.contains(" s, because"));
        assert_eq!(is_noted, requests.is_empty(), "the status says how long it stood still");
    }
}

/// Its place may belong to another VM by then.
#[test]
fn frozen_vm_that_was_deleted_elsewhere_is_killed_before_others_start() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    agent.run(TTL * 2);
    agent.leader = Some(NodeId(1));
    let deleted = Assignment { purge: true, has_left: true, ..to_stop(1, 1) };
    agent.assign(vec![deleted, to_run(2, 1)]).run(secs(5)).expect_requests(["kill 1/1", "prepare 2/1"]);
    agent.complete(prepared()).expect_requests([]);
}

#[test]
fn new_vm_waits_until_a_frozen_one_that_has_moved_is_dead() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    agent.run(TTL * 2);
    agent.leader = Some(NodeId(1));
    agent.assign(vec![to_run(2, 1)]).run(secs(5)).expect_requests(["kill 1/1", "prepare 2/1"]);
    let kill = agent.requests[agent.requests.len() - 2].0;
    agent.complete(prepared()).expect_requests([]);
    agent.set_running([]).complete_op(kill, Ok(Done::Stopped)).expect_requests(["start 2/1"]);
}

/// A hypervisor's answer can arrive before the host has noticed the end of its lease.
#[test]
fn host_starts_nothing_at_the_moment_at_which_its_lease_ends() {
    for late in [Duration::ZERO, INSTANT] {
        let mut agent = TestAgent::open();
        agent.leader = Some(NodeId(1));
        agent.assign(vec![to_run(1, 1)]);
        agent.leader = None;
        let end = agent.lease_end().unwrap();
        agent.run_to(Time(end.0 - 1));
        agent.now = end + late;
        agent.complete_last_list(Vec::new());
        assert!(agent.new_requests().is_empty(), "{:?}", agent.requests);
        assert!(agent.extensions.is_empty());
    }
}

#[test]
fn host_lists_its_vms_each_second_until_the_first_answer_and_then_every_10_s() {
    let mut agent = TestAgent::open();
    agent.run(millis(3_500));
    assert_eq!(agent.lists.len(), 4);
    agent.complete_last_list(Vec::new());
    let answered = agent.now;
    agent.run(secs(25));
    let later: Vec<Duration> = agent.lists[4..].iter().map(|(at, _)| at.since(answered)).collect();
    assert_eq!(later, [secs(10), secs(20)]);
}

#[test]
fn failed_list_is_repeated_after_a_second() {
    let mut agent = TestAgent::with_lease();
    agent.running = None;
    agent.run(secs(10));
    let count = agent.lists.len();
    agent.complete_op(agent.lists[count - 1].1, uncertain());
    let failed = agent.now;
    agent.run(secs(2));
    assert_eq!(agent.lists[count].0, failed + SECOND);
}

#[test]
fn failure_of_an_older_list_does_not_delay_the_next_one() {
    let mut agent = TestAgent::open();
    agent.run(millis(1_500));
    agent.complete_op(agent.lists[0].1, uncertain());
    agent.run(secs(2));
    assert_eq!(agent.lists[2].0, agent.lists[1].0 + SECOND);
}

/// An answer that takes longer than the interval still counts, but the host remembers a bounded
/// number of lists.
#[test]
fn host_accepts_answers_to_its_last_sixteen_lists() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).expect_requests(["prepare 1/1"]);
    agent.running = None;
    let first = agent.lists.len();
    let mut preparation = agent.last_op();
    while agent.lists.len() < first + 17 {
        preparation = agent.last_op();
        agent.run(millis(100));
    }
    assert_eq!(agent.last_op(), preparation, "the preparation must still be in progress");
    agent.new_requests();
    agent.complete_list(first, vec![running(2, 1)]);
    assert!(agent.new_requests().is_empty(), "an answer to the seventeenth from the end");
    agent.expect_probe(Probe::LateCompletion);
    agent
        .complete_op(preparation, Ok(Done::Prepared { artifact: None, keeps_volumes: false }))
        .expect_requests(["start 1/1"]);
    agent.complete_list(first + 16, vec![running(2, 1)]).expect_requests(["kill 2/1"]);
}

#[test]
fn answer_to_an_older_list_is_ignored_after_that_to_a_newer_one() {
    let mut agent = TestAgent::open();
    agent.leader = Some(NodeId(1));
    agent.assign(Vec::new()).run(secs(3)).complete_list(1, Vec::new());
    agent.complete_list(0, vec![running(1, 1)]).expect_requests([]);
    agent.complete_list(2, vec![running(2, 1)]).expect_requests(["kill 2/1"]);
}

#[test]
fn answer_that_takes_longer_than_the_list_interval_counts() {
    let mut agent = TestAgent::open();
    agent.leader = Some(NodeId(1));
    agent.run(millis(3_500)).assign(vec![to_stop(1, 1)]);
    assert!(agent.last_heartbeat().reports.is_empty(), "the host does not know what runs");
    agent.complete_list(1, Vec::new());
    assert!(agent.last_heartbeat().reports.is_empty());
    agent.run(AT_ONCE).expect_phase(Phase::Stopped);
}

#[test]
fn agent_tries_another_member_first_when_its_leader_is_silent() {
    let mut agent = TestAgent::with_lease();
    agent.leader = None;
    agent.run(secs(4)).expect_heartbeat_to(2);
}

/// The next leader may have the key that opens them.
#[test]
fn host_asks_for_its_assignments_again_while_their_secrets_are_sealed() {
    let sealed = Secrets::Sealed { names: vec!["token".into()], key: 1, sealed: Sealed(vec![0; 72]) };
    for (secrets, asks) in [(sealed, true), (Secrets::default(), false)] {
        let mut agent = TestAgent::with_lease();
        agent.assign(vec![Assignment { spec: Some(Arc::new(VmSpec { secrets, ..spec() })), ..to_run(1, 1) }]);
        agent.heartbeats.clear();
        let revision = agent.run(TTL * 2).revision();
        assert_eq!(agent.heartbeats.iter().any(|(.., sent)| sent.assignments_revision < revision), asks);
    }
}

/// Its reports depend on the level.
#[test]
fn host_reports_at_once_after_the_feature_level_has_risen() {
    let mut agent = TestAgent::open();
    (agent.leader, agent.level) = (Some(NodeId(1)), Level(Level::NEWEST.0 - 1));
    agent.set_running([]).run(secs(3)).heartbeats.clear();
    agent.level = Level::NEWEST;
    agent.deliver(1, Body::WakeUp).run(AT_ONCE * 3);
    assert_eq!(agent.heartbeats.len(), 2);
}

#[test]
fn host_wakes_up_the_lost_host_that_its_leader_names_if_that_is_another_member() {
    for (lost, is_woken) in [(NodeId(3), true), (NodeId(99), false), (HOST, false)] {
        let mut agent = TestAgent::with_first_heartbeat();
        agent.acknowledge(1, HeartbeatAck { wake: Some(lost), ..agent.ack(&agent.last_heartbeat()) });
        agent.sent.retain(|(_, body)| *body == Body::WakeUp);
        assert_eq!(agent.sent, Vec::from_iter(is_woken.then_some((lost, Body::WakeUp))));
    }
}
