//! Leader changes: the replies that waiting clients get, and the probes that record rare cases.

use blixard_node::message::SnapshotChunk;
use raft::eraftpb::{self, MessageType};

use crate::cluster::Cluster;
use crate::prelude::*;

/// Those of the probes that a node has hit.
fn hits(cluster: &Cluster, id: u64, probes: &[Probe]) -> Vec<Probe> {
    probes.iter().copied().filter(|probe| cluster.has(id, *probe)).collect()
}

/// Probes for the work that a leader has in progress when it steps down.
const IN_PROGRESS: [Probe; 5] = [
    Probe::SteppedDownWithHeartbeats,
    Probe::SteppedDownWithReads,
    Probe::SteppedDownWithProposals,
    Probe::SteppedDownInJoint,
    Probe::SteppedDownWithSnapshot,
];

fn list_vms(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.read_at(id, Read::ListVms(VmPage::default()), Consistency::Linearizable)
}

#[test]
fn leader_that_steps_down_answers_all_waiting_clients() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.isolate(leader);
    let write = cluster.write_at(leader, create("web", spec()));
    let reads = [list_vms(&mut cluster, leader), list_vms(&mut cluster, leader)];
    cluster.run(secs(3));
    assert!(cluster.log.contains(&format!("n{leader} lost leadership")));
    let reason = "the leader stepped down before the request was committed".into();
    assert_eq!(cluster.replies.get(&write), Some(&Err(RequestError::Unknown { reason })));
    for read in reads {
        assert_eq!(cluster.replies.get(&read), Some(&Err(RequestError::NoLeader)));
    }
    let expected =
        [Probe::SteppedDownWithHeartbeats, Probe::SteppedDownWithReads, Probe::SteppedDownWithProposals];
    assert_eq!(hits(&cluster, leader, &IN_PROGRESS), expected);
}

#[test]
fn idle_leader_that_steps_down_has_only_its_own_heartbeats_in_progress() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.isolate(leader);
    cluster.run(secs(5));
    assert_eq!(hits(&cluster, leader, &IN_PROGRESS), [Probe::SteppedDownWithHeartbeats]);
}

/// Lets time pass until the leader has just answered all heartbeats.
fn run_until_acked(cluster: &mut Cluster, leader: u64) {
    cluster.sent = Some(Vec::new());
    cluster.run_until(|cluster| {
        let mut sent = cluster.sent.iter().flatten();
        sent.any(|(from, _, message)| *from == leader && matches!(message.body, Body::HeartbeatAck(_)))
    });
    cluster.sent = None;
}

/// Delivers a heartbeat of the next term's leader.
fn end_term(cluster: &mut Cluster, leader: u64, next: u64) {
    let term = cluster.node(leader).consensus().term + 1;
    let mut message = eraftpb::Message { from: next, to: leader, term, ..Default::default() };
    message.msg_type = MessageType::MsgHeartbeat;
    cluster.turn(leader, cluster.message_from(next, Body::Raft(Box::new(message))));
    assert!(!cluster.node(leader).consensus().is_leader);
}

#[test]
fn probes_record_the_reads_and_heartbeats_of_a_leader_that_steps_down() {
    for (reads, heartbeat_urgent) in [(0, None), (1, None), (2, None), (0, Some(false)), (0, Some(true))] {
        let (mut cluster, leader, [next, host]) = Cluster::three();
        run_until_acked(&mut cluster, leader);
        cluster.isolate(leader);
        for _ in 0..reads {
            list_vms(&mut cluster, leader);
        }
        if let Some(urgent) = heartbeat_urgent {
            let heartbeat = Heartbeat { urgent, ..cluster.heartbeat_of(host) };
            cluster.turn(leader, cluster.message_from(host, Body::Heartbeat(heartbeat)));
        }
        cluster.run(millis(5));
        end_term(&mut cluster, leader, next);
        let with_heartbeats = heartbeat_urgent.map(|_| Probe::SteppedDownWithHeartbeats);
        let with_reads = (reads > 0).then_some(Probe::SteppedDownWithReads);
        let expected: Vec<_> = with_heartbeats.into_iter().chain(with_reads).collect();
        let hits = hits(&cluster, leader, &IN_PROGRESS);
        assert_eq!(hits, expected, "{reads} reads, urgent heartbeat: {heartbeat_urgent:?}");
    }
}

#[test]
fn leadership_transfer_leaves_nothing_in_progress() {
    let (mut cluster, leader, [next, _]) = Cluster::three();
    cluster.run(millis(150));
    cluster.request(leader, Request::TransferLeader { to: Some(NodeId(next)) });
    cluster.run(millis(100));
    assert_eq!(cluster.leader(), Some(next));
    assert!(cluster.has(leader, Probe::SteppedDown));
    assert_eq!(hits(&cluster, leader, &IN_PROGRESS), []);
    let rare = [Probe::ElectedWithBacklog, Probe::JointLeftByAnother, Probe::ElectedWhileBeingRemoved];
    assert_eq!(hits(&cluster, next, &rare), []);
}

#[test]
fn new_leader_applies_entries_that_only_the_old_leader_knew_to_be_committed() {
    let (mut cluster, leader, followers) = Cluster::three();
    cluster.write_at(leader, create("web", spec()));
    cluster.run(millis(3));
    assert!(followers.iter().all(|id| cluster.state(*id).vms.is_empty()));
    cluster.crash(leader);
    cluster.run(secs(10));
    assert!(cluster.has(cluster.leader().unwrap(), Probe::ElectedWithBacklog));
    assert!(cluster.vm("web").is_some());
}

/// The only chunk of `from`'s snapshot, sent as the leader of `term`.
pub(crate) fn snapshot_chunk(cluster: &Cluster, from: u64, to: u64, term: u64) -> Input {
    let snapshot = cluster.machines[&from].disk.snapshot.clone().unwrap();
    let mut message = eraftpb::Message { from, to, term, ..Default::default() };
    message.msg_type = MessageType::MsgSnapshot;
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (snapshot.index, snapshot.term.min(term));
    metadata.mut_conf_state().voters = snapshot.membership.voters.iter().map(|node| node.0).collect();
    metadata.mut_conf_state().learners = snapshot.membership.learners.iter().map(|node| node.0).collect();
    let (len, crc) = (snapshot.data.len() as u64, crc32fast::hash(&snapshot.data));
    let chunk = SnapshotChunk { message: Box::new(message), offset: 0, len, crc, data: snapshot.data };
    cluster.message_from(from, Body::SnapshotChunk(chunk))
}

#[test]
fn snapshot_is_accepted_from_a_newer_term_and_refused_from_an_older_one() {
    for newer in [false, true] {
        let (mut cluster, _, [sender, receiver]) = Cluster::three();
        let (term, revision) = (cluster.node(receiver).consensus().term, cluster.node(receiver).revision());
        let chunk_term = if newer { term + 1 } else { term - 1 };
        cluster.sent = Some(Vec::new());
        cluster.turn(receiver, snapshot_chunk(&cluster, sender, receiver, chunk_term));
        let sent = cluster.sent.take().unwrap().into_iter();
        let to_sender = sent.filter(|(from, to, _)| (*from, *to) == (receiver, sender));
        let answers: Vec<_> = to_sender.map(|(.., message)| message.body).collect();
        let acked = answers.iter().any(|body| matches!(body, Body::SnapshotAck { .. }));
        assert_eq!(acked, newer, "{answers:?}");
        assert_eq!(cluster.has(receiver, Probe::SnapshotOfOldTerm), !newer);
        assert_eq!(cluster.node(receiver).consensus().term, term.max(chunk_term));
        if !newer {
            let rejections = answers.iter().filter_map(|body| match body {
                Body::Raft(message) => Some((message.msg_type, message.term)),
                _ => None,
            });
            assert_eq!(rejections.collect::<Vec<_>>(), [(MessageType::MsgAppendResponse, term)]);
            assert_eq!(cluster.node(receiver).revision(), revision);
        }
    }
}

#[test]
fn leader_that_steps_down_in_the_same_turn_begins_no_snapshot_transfer() {
    for steps_down in [false, true] {
        let raft = RaftConfig { snapshot_every: 20, keep_entries: 5, ..RaftConfig::default() };
        let (mut cluster, leader, [other, behind]) = Cluster::three_with_raft(raft);
        let (term, last) =
            (cluster.node(leader).consensus().term, cluster.node(behind).consensus().last_index);
        cluster.isolate(behind);
        for count in 0..60 {
            cluster.write(create(&format!("vm{count}"), spec())).unwrap();
        }
        let answer = |from, term| {
            let (msg_type, index) = (MessageType::MsgAppendResponse, last + 1);
            let rejection =
                eraftpb::Message { msg_type, index, reject: true, reject_hint: last, ..Default::default() };
            cluster.message_from(
                from,
                Body::Raft(Box::new(eraftpb::Message { from, to: leader, term, ..rejection })),
            )
        };
        let inputs = vec![answer(behind, term), answer(other, term + u64::from(steps_down))];
        cluster.sent = Some(Vec::new());
        cluster.turn_of(leader, inputs);
        let mut sent = cluster.sent.take().unwrap().into_iter();
        assert_eq!(sent.any(|(.., message)| matches!(message.body, Body::SnapshotChunk(_))), !steps_down);
    }
}

#[test]
fn request_that_is_logged_twice_is_applied_once() {
    let (mut cluster, leader, followers) = Cluster::three();
    cluster.write(create("before", spec())).unwrap();
    assert!(!cluster.has(leader, Probe::LoggedTwice));
    let id = cluster.next_id();
    let tickets =
        [leader; 2].map(|at| cluster.request(at, Request::Write { id, write: create("web", spec()) }));
    cluster.run(millis(100));
    assert!(cluster.replies[&tickets[0]].is_ok());
    assert_eq!(cluster.replies[&tickets[0]], cluster.replies[&tickets[1]]);
    assert!(cluster.has(leader, Probe::LoggedTwice));
    assert!(!cluster.has(followers[0], Probe::LoggedTwice), "only the leader has waiting clients");
}

#[test]
fn lost_host_alone_hits_no_rare_probe() {
    let (mut cluster, leader, [host, other]) = Cluster::three();
    for vm in ["a", "b", "c"] {
        cluster.run_vm(vm, spec());
    }
    cluster.crash(host);
    cluster.run(secs(20));
    assert_eq!(cluster.running().iter().filter(|(at, _)| *at != host).count(), 3);
    let rare = [
        Probe::SessionEvicted,
        Probe::LevelRaised,
        Probe::AssignmentOutdated,
        Probe::ReportOutdated,
        Probe::HostLostByAnother,
        Probe::LoggedTwice,
        Probe::LogTruncated,
        Probe::Demoted,
        Probe::SnapshotInJoint,
        Probe::SnapshotOfJoint,
        Probe::SteppedDownInJoint,
        Probe::JointLeftByAnother,
    ];
    for id in [leader, other] {
        assert_eq!(hits(&cluster, id, &rare), [], "n{id}");
        assert!(cluster.has(id, Probe::JointEntered));
        assert_eq!(cluster.has(id, Probe::Promoted), id != 1, "n1 was a voter from the start");
    }
    assert!(!cluster.log.contains("raised the feature level"));
}

#[test]
fn new_leader_applies_the_loss_of_a_host_that_the_old_leader_proposed() {
    let (mut cluster, leader, followers) = Cluster::three();
    cluster.add(4);
    cluster.run(secs(5));
    cluster.crash(4);
    cluster.run(secs(3));
    cluster.run_until(|cluster| {
        let view = cluster.node(followers[1]).consensus();
        view.last_index > view.applied
    });
    let is_lost = |cluster: &Cluster, id| cluster.state(id).hosts[&NodeId(4)].lost;
    assert!(followers.iter().all(|id| !is_lost(&cluster, *id)));
    cluster.crash(leader);
    cluster.run(secs(5));
    let next = cluster.leader().unwrap();
    assert!(is_lost(&cluster, next));
    assert!(cluster.has(next, Probe::HostLostByAnother));
}

#[test]
fn oldest_client_session_is_evicted_when_there_are_too_many() {
    let mut cluster = Cluster::of(1);
    cluster.crash(1);
    let machine = cluster.machines.get_mut(&1).unwrap();
    let settings = Settings { sessions_max: 2, ..Settings::default() };
    machine.disk = bootstrap(&machine.config, &settings, ClusterId(7), 1).unwrap();
    cluster.open(1);
    cluster.run(secs(3));
    for client in 1..=3 {
        assert!(!cluster.has(1, Probe::SessionEvicted));
        let id = RequestId { client: ClientId(client), ..cluster.next_id() };
        let write = create(&format!("vm{client}"), spec());
        let ticket = cluster.request(1, Request::Write { id, write });
        cluster.run(millis(100));
        assert!(cluster.replies[&ticket].is_ok());
    }
    assert!(cluster.has(1, Probe::SessionEvicted));
}
