//! Shutdown of a node, which transfers leadership first.

use crate::cluster::Cluster;
use crate::prelude::*;

fn is_ready(cluster: &Cluster, id: u64) -> bool {
    cluster.log.contains(&format!("n{id} is ready to shut down"))
}

#[test]
fn follower_and_single_node_are_ready_at_once() {
    let mut cluster = Cluster::of(1);
    assert_eq!(cluster.leader(), Some(1));
    cluster.turn(1, Input::ShutDown);
    assert!(is_ready(&cluster, 1));
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    cluster.turn(follower, Input::ShutDown);
    assert!(is_ready(&cluster, follower));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn leader_is_ready_after_the_transfer() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.turn(leader, Input::ShutDown);
    assert!(!is_ready(&cluster, leader));
    cluster.run(SECOND);
    assert!(is_ready(&cluster, leader));
    assert!(cluster.leader().is_some_and(|next| next != leader));
    assert_eq!(cluster.log.matches("is ready").count(), 1);
}

#[test]
fn leader_without_reachable_voters_is_ready_after_3_s() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.isolate(leader);
    cluster.turn(leader, Input::ShutDown);
    // It steps down after a second, because it has no quorum.
    cluster.run(millis(900));
    assert!(!is_ready(&cluster, leader));
    cluster.run(millis(2_101));
    assert!(is_ready(&cluster, leader));
}

/// A transfer ends with a quorum check, after which all voters look alike.
#[test]
fn leader_tries_another_voter_after_a_failed_transfer() {
    for dead in 0..2 {
        let (mut cluster, leader, followers) = Cluster::three();
        cluster.run(SECOND);
        cluster.crash(followers[dead]);
        cluster.turn(leader, Input::ShutDown);
        cluster.run(SECOND * 2);
        assert_eq!(cluster.leader(), Some(followers[1 - dead]));
    }
}
