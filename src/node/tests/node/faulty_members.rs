//! Messages that no correct member sends. They must not harm the members that receive them.

use blixard_node::codec::COMMAND_LEN_MAX;
use blixard_node::message::SnapshotChunk;
use blixard_node::stored::NUMBER_MAX;
use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};

use crate::cluster::{Cluster, clock, config, key_of, members};
use crate::leader_fixture::{Setup, message_from, offer, report};
use crate::lost_leadership::snapshot_chunk;
use crate::prelude::*;

/// A change that makes a message invalid, and the beginning of the complaint about it.
type Change<'a, T> = (&'a dyn Fn(&mut T), &'a str);

/// Delivers a Raft message of another member, with the term of the receiver unless it has one.
fn deliver(cluster: &mut Cluster, from: u64, to: u64, message: eraftpb::Message) {
    let view = cluster.node(to).consensus();
    let term = if message.term == 0 { view.term } else { message.term };
    let message = Box::new(eraftpb::Message { from, to, term, ..message });
    cluster.turn(to, cluster.message_from(from, Body::Raft(message)));
}

fn raft(msg_type: MessageType) -> eraftpb::Message {
    eraftpb::Message { msg_type, ..Default::default() }
}

fn entry(index: u64, term: u64, data: impl Into<Bytes>) -> eraftpb::Entry {
    eraftpb::Entry { index, term, data: data.into(), ..Default::default() }
}

/// Checks that all members run, open again from their disks, and apply a new write.
#[track_caller]
fn expect_unharmed(cluster: &mut Cluster) {
    cluster.run(secs(10));
    let ids: Vec<u64> = cluster.machines.keys().copied().collect();
    for id in &ids {
        cluster.crash(*id);
        cluster.open(*id);
    }
    cluster.run(secs(10));
    cluster.write(create("later", spec())).unwrap();
    cluster.write(delete("later", false)).unwrap();
    cluster.run(SECOND);
    for id in ids {
        assert!(cluster.node(id).is_joined(), "n{id}");
        assert!(cluster.node(id).consensus().term < 1_000, "n{id}");
    }
}

#[track_caller]
fn expect_complaint(cluster: &Cluster, of: u64, reason: &str) {
    let complaint = format!("got an invalid message of n{of}: {reason}");
    assert!(cluster.log.contains(&complaint), "no complaint {reason:?}");
}

#[test]
fn heartbeat_with_the_highest_term_does_not_end_the_members() {
    for term in [u64::MAX, u64::MAX - 1, NUMBER_MAX + 1, NUMBER_MAX] {
        let (mut cluster, leader, followers) = Cluster::three();
        for to in followers.into_iter().chain([leader]) {
            let from = 1 + to % 3;
            deliver(&mut cluster, from, to, eraftpb::Message { term, ..raft(MessageType::MsgHeartbeat) });
            expect_complaint(&cluster, from, "the term is too far ahead");
        }
        expect_unharmed(&mut cluster);
    }
}

/// raft-rs takes term 0 for the term of every entry that it does not have.
#[test]
fn append_after_an_entry_that_does_not_exist_is_refused() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    let view = cluster.node(follower).consensus();
    for (index, log_term) in [(view.last_index + 5, 0), (view.last_index, 0), (u64::MAX, view.term)] {
        let mut append = eraftpb::Message { index, log_term, ..raft(MessageType::MsgAppend) };
        append.entries = vec![entry(index.wrapping_add(1), view.term, "")].into();
        deliver(&mut cluster, leader, follower, append);
    }
    assert_eq!(cluster.node(follower).consensus().last_index, view.last_index);
    expect_unharmed(&mut cluster);
}

#[test]
fn worker_accepts_no_log_without_a_snapshot_before_it() {
    let mut cluster = Cluster::of(3);
    (4..=6).for_each(|id| cluster.add(id));
    cluster.run(secs(20));
    let worker = (4..=6).find(|id| cluster.node(*id).state().is_none()).unwrap();
    let mut append = eraftpb::Message { term: 5, commit: 1, ..raft(MessageType::MsgAppend) };
    append.entries = vec![entry(1, 5, "")].into();
    deliver(&mut cluster, 1, worker, append);
    expect_complaint(&cluster, 1, "there is no entry before the first one");
    expect_unharmed(&mut cluster);
}

#[test]
fn entry_that_cannot_be_decoded_is_not_appended() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    let view = cluster.node(follower).consensus();
    let log_term = cluster.node(follower).log_term(view.last_index).unwrap();
    let (index, term) = (view.last_index, view.term);
    let bad = |entry_type, data: &'static [u8]| eraftpb::Entry {
        entry_type,
        ..entry(index + 1, term, Bytes::from_static(data))
    };
    for entry in [
        bad(EntryType::EntryNormal, b"\xff"),
        bad(EntryType::EntryConfChangeV2, b"\xff"),
        bad(EntryType::EntryConfChange, b""),
    ] {
        let mut append =
            eraftpb::Message { index, log_term, commit: index + 1, ..raft(MessageType::MsgAppend) };
        append.entries = vec![entry].into();
        deliver(&mut cluster, leader, follower, append);
        assert_eq!(cluster.node(follower).consensus().last_index, index);
    }
    expect_complaint(&cluster, leader, "an entry cannot be decoded");
    expect_unharmed(&mut cluster);
}

#[test]
fn acknowledgement_of_entries_that_do_not_exist_is_refused() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    let last = cluster.node(leader).consensus().last_index;
    for index in [last + 1, u64::MAX] {
        let answer = eraftpb::Message { index, ..raft(MessageType::MsgAppendResponse) };
        deliver(&mut cluster, follower, leader, answer);
        let answer = eraftpb::Message {
            index: last,
            reject: true,
            reject_hint: index,
            ..raft(MessageType::MsgAppendResponse)
        };
        deliver(&mut cluster, follower, leader, answer);
    }
    expect_complaint(&cluster, follower, "the answer is about entries that do not exist");
    expect_unharmed(&mut cluster);
}

/// A candidate must have its whole log on disk.
#[test]
fn forged_transfer_and_votes_do_not_elect_a_node_whose_log_is_not_durable() {
    let (mut cluster, leader, [follower, other]) = Cluster::three();
    let view = cluster.node(follower).consensus();
    let log_term = cluster.node(follower).log_term(view.last_index).unwrap();
    let mut append = eraftpb::Message { index: view.last_index, log_term, ..raft(MessageType::MsgAppend) };
    append.entries = vec![entry(view.last_index + 1, view.term, "")].into();
    let vote = eraftpb::Message { term: view.term + 1, ..raft(MessageType::MsgRequestVoteResponse) };
    let inputs = [(leader, append), (leader, raft(MessageType::MsgTimeoutNow)), (other, vote)];
    let inputs = inputs.map(|(from, message)| {
        let term = message.term.max(view.term);
        let message = eraftpb::Message { from, to: follower, term, ..message };
        cluster.message_from(from, Body::Raft(Box::new(message)))
    });
    let now = clock(cluster.now);
    let node = cluster.machines.get_mut(&follower).unwrap().node.as_mut().unwrap();
    crate::cluster::turn_of(node, now, inputs.into());
    assert!(!node.consensus().is_leader);
}

#[test]
fn only_voter_is_not_ended_by_the_only_other_member() {
    let mut cluster = Cluster::of(2);
    let refused = || Body::Refused { reason: "no".into(), below: None };
    cluster.crash(1);
    cluster.open(1);
    cluster.isolate(2);
    for _ in 0..40 {
        cluster.turn(1, cluster.message_from(2, refused()));
        cluster.run(millis(50));
    }
    cluster.blocked.clear();
    assert!(!cluster.log.contains("refused"), "{}", cluster.log);
    expect_unharmed(&mut cluster);
}

#[test]
fn only_the_leader_can_transfer_leadership() {
    let (mut cluster, leader, [follower, other]) = Cluster::three();
    deliver(&mut cluster, other, follower, raft(MessageType::MsgTimeoutNow));
    cluster.run(SECOND);
    assert_eq!(cluster.leader(), Some(leader));
}

/// With wrong addresses of all voters, no member could reach another one again.
#[test]
fn faulty_member_cannot_change_the_addresses_or_incarnations_of_others() {
    let (mut cluster, _, [follower, other]) = Cluster::three();
    let before = cluster.directories[&follower].last().unwrap().clone();
    let elsewhere = |node| Member { key: Some(key_of(4)), ..Member::at(node, "nowhere:1") };
    let wrong = |node| Member { incarnation: Some(Incarnation(9)), ..elsewhere(node) };
    let members: Vec<_> = [1, 2, 3, 4].map(|id| wrong(NodeId(id))).into();
    let (leader, members) = (Some(NodeId(other)), members);
    for body in [Body::NotLeader { leader, members: members.clone() }, Body::Joined { members }] {
        cluster.turn(follower, cluster.message_from(other, body));
    }
    let after = cluster.directories[&follower].last().unwrap();
    for member in after {
        let expected = match member.node {
            NodeId(4) => elsewhere(NodeId(4)),
            node => before.iter().find(|before| before.node == node).unwrap().clone(),
        };
        assert_eq!(*member, expected);
    }
    expect_unharmed(&mut cluster);
}

/// Delivers a message of node 9, which has never joined.
fn deliver_from_stranger(cluster: &mut Cluster, to: u64, body: Body) {
    let of = cluster.node(to).identity().cluster;
    let message = Message { cluster: of, from: NodeId(9), incarnation: Incarnation(9), body };
    cluster.turn(to, crate::cluster::proved(message));
}

/// A faulty member speaks for a new host. That host would take the refusal for a second opinion, and end.
#[test]
fn incarnation_that_no_leader_has_confirmed_refuses_nobody() {
    let (mut cluster, _, [follower, other]) = Cluster::three();
    let new_host = Member { key: Some(key_of(9)), ..Member::at(NodeId(9), "nowhere:1") };
    let members = vec![Member { incarnation: Some(Incarnation(9)), ..new_host }];
    let naming = Body::NotLeader { leader: None, members };
    cluster.turn(follower, cluster.message_from(other, naming.clone()));
    deliver_from_stranger(&mut cluster, follower, naming);

    let (of, body) = (cluster.node(follower).identity().cluster, Body::Join(Box::new(offer(9))));
    let join = Message { cluster: of, from: NodeId(9), incarnation: Incarnation(10), body };
    cluster.turn(follower, crate::cluster::proved(join));
    assert!(!cluster.has(follower, Probe::IdentityRefused));
}

/// Anybody could use the ID of such a node.
#[test]
fn node_that_is_named_without_a_key_stays_a_stranger() {
    let members = vec![Member::at(NodeId(9), "nowhere:1")];
    for naming in [Body::NotLeader { leader: None, members: members.clone() }, Body::Joined { members }] {
        let (mut cluster, leader, [follower, other]) = Cluster::three();
        [leader, other].into_iter().for_each(|id| cluster.isolate(id));
        cluster.run(secs(10));
        let term = cluster.node(follower).consensus().term;
        cluster.turn(follower, cluster.message_from(other, naming));
        let call =
            eraftpb::Message { from: 9, to: follower, term: term + 1, ..raft(MessageType::MsgHeartbeat) };
        deliver_from_stranger(&mut cluster, follower, Body::Raft(Box::new(call)));
        assert_eq!(cluster.node(follower).consensus().term, term);
    }
}

/// The wrong entry stays in the agent's directory until the members change.
#[test]
fn leader_serves_no_node_that_only_a_member_has_named() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    let members = vec![Member { key: Some(key_of(9)), ..Member::at(NodeId(9), "nowhere:1") }];
    cluster.turn(leader, cluster.message_from(follower, Body::Joined { members }));
    let request = Box::new(Request::TransferLeader { to: None });
    deliver_from_stranger(&mut cluster, leader, Body::Forward { ticket: 1, caller: None, request });
    cluster.run(secs(5));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn worker_cannot_depose_the_leader() {
    let mut cluster = Cluster::of(3);
    (4..=6).for_each(|id| cluster.add(id));
    cluster.run(secs(20));
    let (leader, term) = (cluster.leader().unwrap(), cluster.node(1).consensus().term);
    let worker = (4..=6).find(|id| cluster.node(*id).state().is_none()).unwrap();
    for msg_type in [MessageType::MsgHeartbeat, MessageType::MsgRequestVote] {
        for to in (1..=6).filter(|to| *to != worker) {
            let context = Bytes::from_static(b"CampaignTransfer");
            let message = eraftpb::Message { term: term + 1, context, ..raft(msg_type) };
            deliver(&mut cluster, worker, to, message);
        }
    }
    cluster.run(SECOND);
    assert_eq!((cluster.leader(), cluster.node(leader).consensus().term), (Some(leader), term));
}

#[test]
fn snapshot_that_is_not_what_it_says_is_refused() {
    let (mut cluster, _, [sender, receiver]) = Cluster::three();
    let term = cluster.node(receiver).consensus().term + 1;
    let chunk = |cluster: &Cluster, change: &dyn Fn(&mut SnapshotChunk)| {
        let Input::Deliver(mut message, credentials) = snapshot_chunk(cluster, sender, receiver, term) else {
            panic!()
        };
        let Body::SnapshotChunk(chunk) = &mut message.body else { panic!() };
        chunk.message.mut_snapshot().mut_metadata().index += 1_000;
        change(chunk);
        Input::Deliver(message, credentials)
    };
    let members = |change: fn(&mut eraftpb::ConfState)| {
        move |chunk: &mut SnapshotChunk| {
            change(chunk.message.mut_snapshot().mut_metadata().mut_conf_state());
        }
    };
    let changes: [Change<'_, SnapshotChunk>; 8] = [
        (&|_| {}, "the snapshot contains another state than it says"),
        (&|chunk| chunk.message.mut_snapshot().mut_metadata().term = 0, "the snapshot has no valid term"),
        (&|chunk| chunk.message.mut_snapshot().mut_metadata().index = u64::MAX, "the snapshot has no valid"),
        (&|chunk| chunk.message.msg_type = MessageType::MsgAppend, "the chunk is not of a snapshot"),
        (&members(|conf| conf.voters.clear()), "the Raft group cannot have these members"),
        (&members(|conf| conf.learners = conf.voters.clone()), "the Raft group cannot have these members"),
        (&members(|conf| conf.learners_next = vec![1]), "the Raft group cannot have these members"),
        (&members(|conf| conf.voters.push(0)), "the Raft group cannot have these members"),
    ];
    for (change, reason) in changes {
        cluster.run(secs(61));
        cluster.turn(receiver, chunk(&cluster, change));
        expect_complaint(&cluster, sender, reason);
    }
    cluster.run(secs(61));
    deliver(&mut cluster, sender, receiver, raft(MessageType::MsgSnapshot));
    expect_complaint(&cluster, sender, "snapshots are sent in chunks");
    expect_unharmed(&mut cluster);
}

#[test]
fn host_that_could_not_be_decoded_from_the_log_cannot_join() {
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    let proposals = leader.proposals();
    let changes: [&dyn Fn(&mut HostSpec); 5] = [
        &|host| host.address = "x".repeat(COMMAND_LEN_MAX + 1),
        &|host| host.address = "two words:1".into(),
        &|host| host.capacity.vcpus = u32::MAX,
        &|host| host.capacity.memory_mib = u64::MAX,
        &|host| drop(host.labels.insert("x".repeat(1_000_000), String::new())),
    ];
    for (id, change) in (4..).zip(changes) {
        let mut host = offer(id);
        change(&mut host);
        leader.turn(message_from(id, Body::Join(Box::new(host))));
        assert_eq!(leader.messages_to(id), ["refused"], "n{id}");
    }
    assert_eq!(leader.proposals(), proposals);
}

#[test]
fn reports_of_a_host_are_bounded_in_the_log() {
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.vm("web", spec(), Some(2));
    let mut leader = setup.lead();
    let mut heartbeat = leader.next_heartbeat(2);
    let failed = VmReport { reason: "é".repeat(10_000), ..report(1, Phase::Failed) };
    heartbeat.reports = vec![failed; 5_000];
    leader.turn(message_from(2, Body::Heartbeat(heartbeat)));
    let vm = &leader.state().vms[&name("web")];
    assert_eq!((vm.phase, vm.reason.len(), vm.transitions.len()), (Phase::Failed, 1_024, 1));
    let longest =
        (100..=leader.last_index()).filter_map(|index| leader.node.log_data(index)).map(<[u8]>::len);
    assert!(longest.max().unwrap() < 2_000);
}

#[test]
fn node_that_is_no_member_has_no_effect_on_members() {
    let (mut cluster, _, _) = Cluster::three();
    cluster.run_vm("web", spec());
    let cluster_id = cluster.node(1).identity().cluster;
    let views =
        |cluster: &Cluster| [1, 2, 3].map(|id| (cluster.node(id).consensus(), cluster.node(id).members()));
    let before = views(&cluster);
    let level = Some(Level(9));
    let beat = cluster.heartbeat_of(1);
    let ack = HeartbeatAck {
        nonce: Nonce { process: 1, ..beat.nonce },
        sent: beat.sent,
        ttl: secs(9),
        revision: Revision(u64::MAX),
        assignments: Some(Vec::new()),
        members: members(&[9]),
        level,
        kill_grace: SECOND,
        volumes: Some(1),
        wake: None,
    };
    let vote = eraftpb::Message { from: 9, term: before[0].0.term + 1, ..raft(MessageType::MsgRequestVote) };
    let bodies = [
        Body::Refused { reason: "no".into(), below: None },
        Body::Refused { reason: "no".into(), below: level },
        Body::Joined { members: members(&[9]) },
        Body::NotLeader { leader: Some(NodeId(9)), members: members(&[9]) },
        Body::HeartbeatAck(Box::new(ack)),
        Body::Forward { ticket: 1, caller: None, request: Box::new(Request::TransferLeader { to: None }) },
        Body::Heartbeat(beat),
        Body::WakeUp,
    ];
    for to in 1..=3 {
        let vote = Body::Raft(Box::new(eraftpb::Message { to, ..vote.clone() }));
        for body in bodies.iter().cloned().chain([vote]) {
            let (from, incarnation) = (NodeId(9), Incarnation(9));
            let message = Message { cluster: cluster_id, from, incarnation, body };
            let now = clock(cluster.now);
            let node = cluster.machines.get_mut(&to).unwrap().node.as_mut().unwrap();
            let out = crate::cluster::turn_of(node, now, vec![crate::cluster::proved(message.clone())]);
            assert!(
                out.writes.is_empty() && out.events.is_empty() && out.sends.is_empty(),
                "n{to} {message:?}"
            );
            assert!(out.directory.is_none() && out.hypervisor.is_empty(), "n{to} {message:?}");
        }
    }
    assert_eq!(views(&cluster), before);
}

#[test]
fn impossible_lease_or_directory_is_refused() {
    let mut agent = crate::agent_fixture::TestAgent::with_first_heartbeat();
    let twice = [members(&[1, 2]), members(&[1])].concat();
    let changes: [Change<'_, HeartbeatAck>; 6] = [
        (&|ack| ack.ttl = Duration(u64::MAX), "no lease lasts"),
        (&|ack| ack.ttl = Duration(1), "no lease lasts"),
        (&|ack| ack.kill_grace = Duration(u64::MAX), "kill grace is"),
        (&|ack| ack.revision = Revision(u64::MAX), "no cluster reaches revision"),
        (&|ack| ack.members = twice.clone(), "the member directory has a node twice, or node 0"),
        (&|ack| ack.members[0].address = "x".repeat(301), "the address has 301 bytes"),
    ];
    let heartbeat = agent.last_heartbeat();
    for (change, expected) in changes {
        let mut ack = HeartbeatAck { members: members(&[1, 2, 3]), ..agent.ack(&heartbeat) };
        change(&mut ack);
        agent.events.clear();
        agent.now += secs(60);
        agent.acknowledge(1, ack);
        let [Event::InvalidMessage { from: NodeId(1), reason, .. }] = &agent.events[..] else {
            panic!("{:?}", agent.events)
        };
        assert!(reason.starts_with(expected), "{reason}");
        assert_eq!((agent.lease_end(), agent.revision()), (None, Revision(10)));
    }
}

#[test]
fn disk_with_impossible_numbers_is_refused() {
    let disk = bootstrap(&config(1, &[]), &Settings::default(), ClusterId(7), 1).unwrap();
    let changes: [fn(&mut Stored); 4] = [
        |disk| disk.hard_state.term = u64::MAX,
        |disk| disk.hard_state.commit = u64::MAX,
        |disk| disk.snapshot.as_mut().unwrap().term = u64::MAX,
        |disk| disk.snapshot.as_mut().unwrap().membership.voters.clear(),
    ];
    for change in changes {
        let mut disk = disk.clone();
        change(&mut disk);
        let opened = Node::open(config(1, &[]), 1, disk, Now::default());
        assert!(matches!(opened, Err(OpenError::Corrupt { .. })));
    }
}

#[test]
fn last_chunk_is_acknowledged_again_after_its_snapshot_was_restored() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    let term = cluster.node(follower).consensus().term;
    let Input::Deliver(mut message, credentials) = snapshot_chunk(&cluster, leader, follower, term) else {
        panic!()
    };
    let Body::SnapshotChunk(chunk) = &mut message.body else { panic!() };
    (chunk.offset, chunk.data) = (1, chunk.data.slice(1..));
    let ack = Body::SnapshotAck {
        index: chunk.message.get_snapshot().get_metadata().index,
        term,
        offset: chunk.len,
    };
    cluster.sent = Some(Vec::new());
    cluster.turn(follower, Input::Deliver(message, credentials));
    assert!(
        cluster.sent.take().unwrap().iter().any(|(_, to, message)| (*to, &message.body) == (leader, &ack))
    );
}

/// The others accept such a term, and elect a leader in a later one.
#[test]
fn member_that_has_missed_a_term_with_a_flipped_bit_catches_up() {
    for bit in 30..36 {
        let (mut cluster, leader, [faulty, absent]) = Cluster::three();
        cluster.crash(absent);
        let term = cluster.node(leader).consensus().term | 1 << bit;
        deliver(
            &mut cluster,
            faulty,
            leader,
            eraftpb::Message { term, ..raft(MessageType::MsgAppendResponse) },
        );
        cluster.run(secs(10));
        cluster.write(create("later", spec())).unwrap();
        cluster.open(absent);
        cluster.run(secs(10));
        assert!(cluster.state(absent).vms.contains_key(&name("later")), "bit {bit}");
    }
}

/// A documented limit: the largest accepted jump locks out a member that has missed it.
#[test]
fn member_that_is_too_many_terms_behind_can_be_replaced() {
    let (mut cluster, leader, [faulty, absent]) = Cluster::three();
    cluster.crash(absent);
    let term = cluster.node(leader).consensus().term + 6_000_000_000;
    deliver(&mut cluster, faulty, leader, eraftpb::Message { term, ..raft(MessageType::MsgAppendResponse) });
    cluster.run(secs(10));
    cluster.write(create("later", spec())).unwrap();
    cluster.open(absent);
    cluster.run(secs(10));
    expect_complaint(&cluster, cluster.leader().unwrap(), "the term is too far ahead");
    assert!(!cluster.state(absent).vms.contains_key(&name("later")));

    cluster.write(remove_host(absent)).unwrap();
    cluster.crash(absent);
    cluster.add(4);
    cluster.run(secs(90));
    assert_eq!(cluster.node(4).membership().voters.len(), 3);
    assert!(cluster.node(4).membership().voters.contains(&NodeId(4)));
    assert!(cluster.state(4).vms.contains_key(&name("later")));
    assert!(!cluster.state(4).hosts.contains_key(&NodeId(absent)));
}
