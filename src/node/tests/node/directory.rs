//! Addresses of members, and the status of the cluster and of single nodes.

use blixard_node::request::MemberView;
use blixard_node::status::NodeStatus;

use crate::cluster::Cluster;
use crate::prelude::*;

#[test]
fn node_publishes_member_addresses_when_they_change_and_not_with_each_write() {
    let (mut cluster, leader, _) = Cluster::three();
    let address_of_4 = |cluster: &Cluster| {
        let newest = cluster.directories[&leader].last().unwrap();
        newest.iter().find(|member| member.node == NodeId(4)).map(|member| member.address.clone())
    };
    cluster.directories.clear();
    cluster.write(create("web", spec())).unwrap();
    cluster.write(create("db", spec())).unwrap();
    cluster.run(secs(5));
    assert!(cluster.directories[&leader].len() <= 1, "only the answer to every 16th heartbeat repeats them");

    cluster.add(4);
    cluster.run(secs(5));
    assert_eq!(address_of_4(&cluster).as_deref(), Some("host4:7001"));

    cluster.crash(4);
    cluster.machines.get_mut(&4).unwrap().config.host.address = "elsewhere:7001".into();
    cluster.open(4);
    cluster.run(secs(5));
    assert_eq!(address_of_4(&cluster).as_deref(), Some("elsewhere:7001"));

    cluster.write(remove_host(4)).unwrap();
    cluster.run(secs(5));
    assert_eq!(address_of_4(&cluster), None);
}

/// Only voters can be the leader, so a host that looks for the leader asks them first.
#[test]
fn follower_lists_voters_before_other_members() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    for voter in [10, 11] {
        cluster.add(voter);
    }
    cluster.run(secs(20));
    cluster.add(4);
    cluster.run(secs(5));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.node(follower).membership().voters, nodes(&[1, 2, 3, 10, 11]));
    cluster.sent = Some(Vec::new());
    let heartbeat = Heartbeat { urgent: false, ..cluster.heartbeat_of(4) };
    cluster.turn(follower, cluster.message_from(4, Body::Heartbeat(heartbeat)));
    let mut sent = cluster.sent.take().unwrap().into_iter();
    let answer = sent.find_map(|(from, to, message)| match message.body {
        Body::NotLeader { leader, members } if (from, to) == (follower, 4) => Some((leader, members)),
        _ => None,
    });
    let (named, members) = answer.expect("a redirect to the leader");
    assert_eq!(named, Some(NodeId(leader)));
    let members: Vec<_> = members.into_iter().map(|member| member.node).collect();
    assert_eq!(members, nodes(&[1, 2, 3, 10, 11, 4]));
}

/// The cluster's status in a node's own state.
pub(crate) fn cluster_status(cluster: &mut Cluster, id: u64) -> ClusterView {
    let ticket = cluster.read_at(id, Read::ClusterStatus, Consistency::Stale);
    match cluster.replies.get(&ticket) {
        Some(Ok(Response::Cluster(view))) => ClusterView::clone(view),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn member(view: &ClusterView, id: u64) -> &MemberView {
    view.members.iter().find(|member| member.node == NodeId(id)).unwrap()
}

#[test]
fn status_has_the_role_and_health_of_each_member() {
    let (mut cluster, leader, [follower, silent]) = Cluster::three();
    cluster.add(4);
    cluster.run(secs(3));
    let view = cluster_status(&mut cluster, leader);
    assert_eq!((view.leader, view.answered_by), (Some(NodeId(leader)), NodeId(leader)));
    for (id, role) in
        [(leader, Role::Leader), (follower, Role::Voter), (silent, Role::Voter), (4, Role::Worker)]
    {
        let member = member(&view, id);
        assert_eq!(member.role, role, "n{id}");
        assert!(member.healthy && !member.leaving && !member.cordoned);
        assert!(member.last_contact.unwrap() < secs(5), "n{id}");
        assert_eq!(member.lag, (id != 4).then_some(0), "n{id}");
    }
    let view = cluster_status(&mut cluster, follower);
    assert_eq!((view.answered_by, view.leader), (NodeId(follower), Some(NodeId(leader))));
    let lag_and_contact = (member(&view, follower).lag, member(&view, follower).last_contact);
    assert_eq!(lag_and_contact, (None, None), "only the leader knows them");

    cluster.crash(silent);
    cluster.run(secs(20));
    let view = cluster_status(&mut cluster, leader);
    assert!(!member(&view, silent).healthy && member(&view, follower).healthy);
    assert!(member(&view, silent).last_contact.unwrap() > secs(15));
}

#[test]
fn joining_node_is_a_learner_before_it_votes() {
    let mut cluster = Cluster::new(1, RaftConfig::default(), Level::NEWEST);
    cluster.add(2);
    cluster.add(3);
    cluster.run_until(|cluster| !cluster.node(1).membership().learners.is_empty());
    assert!(cluster.node(1).membership().learners.contains(&NodeId(2)));
    assert!(!cluster.has(1, Probe::JointEntered));
    let view = cluster_status(&mut cluster, 1);
    assert_eq!((member(&view, 1).role, member(&view, 2).role), (Role::Leader, Role::Learner));
    let view = cluster.node(1).consensus();
    assert_eq!((view.leader, view.is_leader), (Some(NodeId(1)), true));
}

/// The status that a node returns on its own, without a leader.
fn node_status(cluster: &Cluster, id: u64) -> NodeStatus {
    NodeStatus::of(cluster.node(id), cluster.now)
}

fn crash_voters(cluster: &mut Cluster) {
    (1..=3).for_each(|id| cluster.crash(id));
}

#[test]
fn member_without_a_quorum_returns_the_end_of_its_lease() {
    let (mut cluster, leader, [remaining, other]) = Cluster::three();
    let ttl = Settings::default().lease_ttl;
    let before = node_status(&cluster, remaining);
    assert_eq!((before.leader, before.lease_ttl), (Some(NodeId(leader)), Some(ttl)));
    assert_eq!((before.cluster, before.node), (ClusterId(7), NodeId(remaining)));
    cluster.crash(leader);
    cluster.crash(other);
    cluster.run(millis(2_200));
    let after = node_status(&cluster, remaining);
    assert_eq!(after.leader, None);
    let lease_left = after.lease_left.unwrap();
    assert!(lease_left > Duration::ZERO && lease_left < SECOND, "{lease_left:?}");
    assert_eq!(after.members, before.members);
    cluster.run(ttl);
    assert_eq!(node_status(&cluster, remaining).lease_left, None);
}

#[test]
fn worker_returns_its_lease_and_the_members() {
    let mut cluster = Cluster::of(3);
    cluster.add(4);
    cluster.run(secs(3));
    crash_voters(&mut cluster);
    let worker = node_status(&cluster, 4);
    assert_eq!((worker.leader, worker.lease_ttl, worker.revision), (None, None, Revision(0)));
    assert!(worker.lease_left.is_some());
    assert_eq!(worker.members.len(), 4);
}

#[test]
fn node_that_has_not_joined_has_no_cluster_id() {
    let mut cluster = Cluster::of(3);
    crash_voters(&mut cluster);
    cluster.add(4);
    cluster.run(SECOND);
    let joining = node_status(&cluster, 4);
    assert_eq!((joining.cluster, joining.lease_left), (ClusterId(0), None));
}
