//! The connections between members.

use std::time::{Duration, Instant};

use blixard_node::request::{ClusterView, Role};

use super::cluster::{Cluster, TIMEOUT};
use super::metrics::{TOKEN, address, get, start_with_metrics, value};

fn voters(view: &ClusterView) -> Vec<u64> {
    let voters = view.members.iter().filter(|member| matches!(member.role, Role::Leader | Role::Voter));
    voters.map(|member| member.node.0).collect()
}

/// Waits until the running daemons have these numbers of connections from the network, in rising order.
async fn until_connections(cluster: &Cluster, wanted: &[u64]) {
    let count = |id| {
        let response = get(&address(cluster, id), "/metrics", TOKEN).ok()?;
        // A member counts as "other" if it connected before the daemon had the directory.
        let of = |caller| value(&response, &format!("blixard_connections{{caller=\"{caller}\"}}"));
        Some(["member", "other"].into_iter().filter_map(of).sum::<f64>() as u64)
    };
    let began = Instant::now();
    loop {
        let mut counts: Vec<_> = cluster.ids().into_iter().filter_map(count).collect();
        counts.sort_unstable();
        if counts == wanted {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "the daemons have {counts:?} connections, not {wanted:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Hosts used to keep their connections to all members that they had asked for the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_keep_only_their_connections_to_the_leader_after_an_outage() {
    let mut cluster = Cluster::new(6);
    for id in cluster.ids() {
        start_with_metrics(&mut cluster, id);
        cluster.until("the host has joined", |view| view.members.len() as u64 == id).await;
    }
    let view = cluster.until("five members vote", |view| voters(view).len() == 5).await;
    let majority = &voters(&view)[..3];

    majority.iter().for_each(|id| cluster.kill(*id));
    until_connections(&cluster, &[2, 2, 2]).await;

    majority.iter().for_each(|id| start_with_metrics(&mut cluster, *id));
    until_connections(&cluster, &[1, 1, 1, 1, 1, 5]).await;
}
