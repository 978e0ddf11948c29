//! Discovery while a node runs. It finds members with a new address, and members to join through.

use std::time::Duration;

use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::member::Member;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{Candidate, Discovery, ask};
use crate::mailbox::NodeHandle;
use crate::net::Peers;

/// The time between two rounds.
const INTERVAL: Duration = Duration::from_secs(30);

/// The time before the first round. Members that have not moved are connected by then.
const FIRST: Duration = Duration::from_secs(3);

/// Looks for members that do not answer at their known addresses, and tells `peers` their new ones.
/// If the node has not joined a cluster yet, tells it which members it can join through. Never
/// ends.
///
/// A peer that is `named` with an ID may be the new address of that member. It is asked separately, because an
/// outdated one would hide its address from the other sources.
pub async fn monitor(mut discovery: Discovery, named: Vec<Candidate>, node: NodeHandle, peers: Peers) {
    let mut named = Discovery { fixed: named, sources: Vec::new(), ..discovery.clone() };
    let mut rounds = interval_at(Instant::now() + FIRST, INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        // A worker could not answer a request without a leader.
        match node.look(|node, _| (node.identity().cluster, node.members())).await {
            Some((cluster, members)) if cluster != ClusterId(0) => {
                find_moved(&mut named, cluster, &members, &peers).await;
                find_moved(&mut discovery, cluster, &members, &peers).await;
            }
            _ => {
                let found = discovery.members_of_one_cluster(Some(&peers)).await;
                if !found.is_empty() {
                    node.found(found.into_iter().map(Member::from).collect());
                }
            }
        }
    }
}

async fn find_moved(discovery: &mut Discovery, cluster: ClusterId, members: &[Member], peers: &Peers) {
    let mut missing: Vec<NodeId> = Vec::new();
    for node in members.iter().map(|member| member.node).filter(|node| *node != discovery.me) {
        let Some(address) = peers.address(node).filter(|_| discovery.may_find(node)) else { continue };
        let answer = ask::one(&discovery.connect, address).await;
        if !answer.is_ok_and(|answer| answer.node == node && answer.cluster == cluster) {
            missing.push(node);
        }
    }
    if missing.is_empty() {
        return;
    }
    for found in discovery.members(Some(cluster), Some(peers)).await {
        if missing.contains(&found.node) {
            tracing::info!(node = found.node.0, address = found.address, "found the new address of a member");
            peers.found(found.node, found.address);
        }
    }
}
