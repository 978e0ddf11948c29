//! Nodes recognise each other by their keys.

use raft::eraftpb::{self, MessageType};

use crate::agent_fixture::{CLUSTER, HOST, INSTANT, TestAgent};
use crate::agent_joins::disk_of_voter_at;
use crate::cluster::{Cluster, clock, config, key_of, proved, turn_of};
use crate::prelude::*;

const STRANGER: Key = Key([99; 32]);

/// The effects of a message with these credentials, which are not performed.
fn effects(cluster: &mut Cluster, to: u64, message: Message, credentials: Credentials) -> Effects {
    let now = clock(cluster.now);
    let node = cluster.machines.get_mut(&to).unwrap().node.as_mut().unwrap();
    turn_of(node, now, vec![Input::Deliver(Box::new(message), credentials)])
}

fn with_key(key: impl Into<Option<Key>>) -> Credentials {
    Credentials { key: key.into(), invited_by: None }
}

fn refusal(out: &Effects) -> Option<&str> {
    out.answers.iter().find_map(|(_, message)| match &message.body {
        Body::Refused { reason, .. } => Some(reason.as_str()),
        _ => None,
    })
}

/// Workers have only the list of members.
#[test]
fn message_without_the_key_of_its_sender_has_no_effect() {
    let mut cluster = Cluster::of(3);
    (4..=7).for_each(|id| cluster.add(id));
    cluster.run(secs(10));
    let worker = (4..=7).find(|id| cluster.node(*id).state().is_none()).expect("a worker");
    for receiver in [1, 2, 3, worker] {
        let Identity { cluster: of, node: from, incarnation } = cluster.node(1 + receiver % 3).identity();
        for key in [None, Some(STRANGER), Some(key_of(receiver))] {
            let body = Body::Refused { reason: "go away".into(), below: None };
            let message = Message { cluster: of, from, incarnation, body };
            let out = effects(&mut cluster, receiver, message, with_key(key));
            assert!(out.events.is_empty(), "n{receiver} got {key:?}: {:?}", out.events);
            assert!(out.writes.is_empty() && out.directory.is_none() && out.answers.is_empty());
        }
    }
}

#[test]
fn new_host_needs_the_invite_of_a_member() {
    let (mut cluster, leader, [other, _]) = Cluster::three();
    let join = || {
        let body = Body::Join(Box::new(config(9, &[1]).host.announcing(Level::NEWEST)));
        Message { cluster: ClusterId(0), from: NodeId(9), incarnation: Incarnation(9), body }
    };
    for invited_by in [None, Some(STRANGER), Some(key_of(9))] {
        let out = effects(&mut cluster, leader, join(), Credentials { invited_by, ..with_key(key_of(9)) });
        assert!(refusal(&out).is_some_and(|why| why.contains("needs an invite")), "{:?}", out.answers);
        assert!(out.writes.is_empty());
    }
    let out = effects(&mut cluster, other, join(), with_key(key_of(9)));
    assert!(refusal(&out).is_some_and(|why| why.contains("needs an invite")), "a follower names no members");
    let invited = Credentials { invited_by: Some(key_of(other)), ..with_key(key_of(9)) };
    let out = effects(&mut cluster, leader, join(), invited);
    assert_eq!(refusal(&out), None);
    assert!(!out.writes.append.is_empty());
}

#[test]
fn member_keeps_the_key_that_it_announced_first() {
    let (mut cluster, leader, [other, _]) = Cluster::three();
    let Identity { cluster: of, node: from, incarnation } = cluster.node(other).identity();
    for (announced, proved) in [(STRANGER, STRANGER), (STRANGER, key_of(other)), (key_of(other), STRANGER)] {
        let spec = config(other, &[1]).host.announcing(Level::NEWEST).with_key(Some(announced));
        let message = Message { cluster: of, from, incarnation, body: Body::Join(Box::new(spec)) };
        let invited = Credentials { invited_by: Some(key_of(leader)), ..with_key(proved) };
        let out = effects(&mut cluster, leader, message, invited);
        let is_told = refusal(&out).is_some_and(|why| why.contains("another key"));
        assert_eq!(is_told, proved == key_of(other), "{:?}", out.answers);
        assert!(out.writes.is_empty());
    }
}

/// The answers would go to the member. It would end after a refusal, and forget its leader after a redirect.
#[test]
fn stranger_with_the_incarnation_of_a_member_causes_no_false_answer() {
    let (mut cluster, leader, [victim, follower]) = Cluster::three();
    let Identity { cluster: own, node: from, incarnation } = cluster.node(victim).identity();
    let [new, old] = [Level::NEWEST, Level::RAISED].map(|level| config(victim, &[1]).host.announcing(level));
    let invalid = HostSpec { address: "a".repeat(1_000), ..old.clone() };
    assert!(invalid.validate().is_err());
    let (none, other) = (ClusterId(0), ClusterId(own.0 ^ 1));
    let requests =
        [(own, &new), (none, &new), (other, &new), (other, &old), (own, &invalid), (none, &invalid)];
    for (of, spec) in requests {
        for (receiver, key) in [(leader, None), (leader, Some(STRANGER)), (follower, None)] {
            let message =
                Message { cluster: of, from, incarnation, body: Body::Join(Box::new(spec.clone())) };
            let out = effects(&mut cluster, receiver, message, with_key(key));
            assert!(out.answers.is_empty(), "n{receiver} got {spec:?} of {of:?}: {:?}", out.answers);
        }
    }
}

/// The answers to a stranger with the ID of a new host, which a follower knows only from a redirect.
fn answers_under_a_named_id(body: Body, is_of_cluster: bool) -> Vec<Body> {
    let (mut cluster, _, [follower, other]) = Cluster::three();
    let (node, key, incarnation) = (NodeId(9), Some(key_of(9)), Some(Incarnation(9)));
    let members = vec![Member { key, incarnation, ..Member::at(node, "nowhere:1") }];
    cluster.turn(follower, cluster.message_from(other, Body::NotLeader { leader: None, members }));
    let of = if is_of_cluster { cluster.node(follower).identity().cluster } else { ClusterId(0) };
    let message = Message { cluster: of, from: node, incarnation: Incarnation(10), body };
    let out = effects(&mut cluster, follower, message, with_key(STRANGER));
    out.answers.into_iter().map(|(_, message)| message.body).collect()
}

#[test]
fn stranger_with_the_id_of_a_named_host_needs_an_invite() {
    let join = Body::Join(Box::new(config(9, &[1]).host.announcing(Level::NEWEST)));
    let answers = answers_under_a_named_id(join.clone(), false);
    let is_refused =
        matches!(&answers[..], [Body::Refused { reason, .. }] if reason.contains("needs an invite"));
    assert!(is_refused, "{answers:?}");
    assert_eq!(answers_under_a_named_id(join, true), []);
}

#[test]
fn stranger_with_the_id_of_a_named_host_gets_no_redirect_as_an_old_version() {
    let heartbeat = Heartbeat { level: Level::RAISED, ..Cluster::three().0.heartbeat_of(1) };
    assert_eq!(answers_under_a_named_id(Body::Heartbeat(heartbeat), true), []);
}

/// The answer could go to the stranger or to the host, which would believe a refusal.
#[test]
fn stranger_with_the_incarnation_of_a_named_host_gets_no_answer_as_an_old_version() {
    let (mut cluster, _, [follower, other]) = Cluster::three();
    let (from, incarnation) = (NodeId(9), Incarnation(9));
    let named = Member { key: Some(key_of(9)), ..Member::at(from, "nowhere:1") };
    let members = vec![Member { incarnation: Some(incarnation), ..named }];
    let redirect = Body::NotLeader { leader: None, members };
    cluster.turn(follower, cluster.message_from(other, redirect.clone()));
    // A member learns an incarnation only from its owner.
    let ours = cluster.node(follower).identity().cluster;
    cluster.turn(follower, proved(Message { cluster: ours, from, incarnation, body: redirect }));
    let heartbeat = Body::Heartbeat(Heartbeat { level: Level::RAISED, ..cluster.heartbeat_of(1) });
    let join = Body::Join(Box::new(config(9, &[1]).host.announcing(Level::RAISED)));
    for (of, body) in [(ours, heartbeat), (ours, join.clone()), (ClusterId(0), join)] {
        let message = Message { cluster: of, from, incarnation, body };
        let out = effects(&mut cluster, follower, message.clone(), with_key(STRANGER));
        assert_eq!(out.answers, [], "{message:?}");
    }
}

/// A former voter whose replica still has host 2, and whose configuration names it. That host was removed since.
fn former_voter(level_of_replica: Level) -> TestAgent {
    let entry = |id| Member { key: Some(key_of(id)), ..Member::at(NodeId(id), format!("host{id}:7001")) };
    let mut disk = disk_of_voter_at(level_of_replica, 9);
    (disk.agent.members, disk.agent.members_revision) = ([1, HOST.0].map(entry).into(), Revision(10));
    let mut agent = TestAgent::not_joined(disk.clone(), Time(0), 2, &[]);
    let config = NodeConfig { peers: vec![entry(2)], ..config(HOST.0, &[]) };
    agent.node = Node::open(config, 2, disk, clock(agent.now)).unwrap();
    agent.run(INSTANT);
    agent
}

/// Whether a stranger gets the directory with the ID and the incarnation of host 2.
fn redirects_stranger(agent: &mut TestAgent, body: Body) -> bool {
    let message = Message { cluster: CLUSTER, from: NodeId(2), incarnation: Incarnation(2), body };
    let input = Input::Deliver(Box::new(message), with_key(STRANGER));
    let out = turn_of(&mut agent.node, clock(agent.now), vec![input]);
    out.answers.iter().any(|(_, answer)| matches!(answer.body, Body::NotLeader { .. }))
}

#[test]
fn stranger_gets_no_redirect_as_an_old_version_of_a_removed_host() {
    let mut agent = former_voter(Level::NEWEST);
    while agent.join_targets().last() != Some(&2) {
        assert!(agent.now < Time(0) + secs(10), "it never asks host 2");
        agent.run(millis(100));
    }
    let heartbeat = Heartbeat { level: Level::RAISED, ..agent.last_heartbeat() };
    assert!(!redirects_stranger(&mut agent, Body::Heartbeat(heartbeat)));
}

#[test]
fn replica_without_keys_admits_no_removed_host_while_it_catches_up() {
    let mut agent = former_voter(Level::FIRST);
    let msg_type = MessageType::MsgHeartbeat;
    let call = eraftpb::Message { msg_type, from: 1, to: HOST.0, term: 2, ..Default::default() };
    agent.deliver(1, Body::Raft(Box::new(call)));
    assert_eq!(agent.node.consensus().leader, Some(NodeId(1)));
    let join = Body::Join(Box::new(config(2, &[1]).host.announcing(Level::NEWEST)));
    assert!(!redirects_stranger(&mut agent, join));
}

/// Without a leader, nobody contradicts a stranger that claims to lead.
#[test]
fn stranger_cannot_take_over_a_cluster_without_a_leader() {
    let (mut cluster, leader, [follower, other]) = Cluster::three();
    [leader, other].into_iter().for_each(|id| cluster.crash(id));
    cluster.run(secs(10));
    let before = cluster.node(follower).consensus();
    assert_eq!(before.leader, None);
    let last = before.last_index;
    let log_term = cluster.node(follower).log_term(last).unwrap();
    let entry = eraftpb::Entry { index: last + 1, term: before.term + 1, ..Default::default() };
    let append = eraftpb::Message {
        msg_type: MessageType::MsgAppend,
        from: 99,
        to: follower,
        term: before.term + 1,
        index: last,
        log_term,
        commit: last + 1,
        entries: vec![entry].into(),
        ..Default::default()
    };
    let of = cluster.node(follower).identity().cluster;
    let body = Body::Raft(Box::new(append));
    let message = Message { cluster: of, from: NodeId(99), incarnation: Incarnation(99), body };
    let out = effects(&mut cluster, follower, message, with_key(STRANGER));
    assert!(out.writes.is_empty() && out.answers.is_empty() && out.sends.is_empty());
    assert_eq!(cluster.node(follower).consensus().commit, before.commit);
}
