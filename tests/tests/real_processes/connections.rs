//! The connections between members.

use std::time::{Duration, Instant};

use blixard_node::request::{ClusterView, Role};

use super::cluster::{Cluster, TIMEOUT};
use super::metrics::{TOKEN, address, get, start_with_metrics, value};

const VOTERS: usize = 5;

fn voters(view: &ClusterView) -> Vec<u64> {
    let voters = view.members.iter().filter(|member| matches!(member.role, Role::Leader | Role::Voter));
    voters.map(|member| member.node.0).collect()
}

/// Waits until there are connections between workers, or until no daemon shows any.
async fn until_workers_are_connected(cluster: &Cluster, wanted: bool) {
    let count = |id| {
        let response = get(&address(cluster, id), "/metrics", TOKEN).ok()?;
        // A member counts as "other" if it connected before the daemon had the directory.
        let of = |caller| value(&response, &format!("blixard_connections{{caller=\"{caller}\"}}"));
        Some(["member", "other"].into_iter().filter_map(of).sum::<f64>() as usize)
    };
    let began = Instant::now();
    loop {
        let counts: Vec<_> = cluster.ids().into_iter().filter_map(count).collect();
        // Without those connections, a worker has at most one from each voter.
        let with_more = counts.iter().filter(|count| **count > VOTERS).count();
        if (with_more > VOTERS) == wanted && (wanted || counts.len() == cluster.ids().len()) {
            return;
        }
        assert!(began.elapsed() < TIMEOUT, "the daemons have {counts:?} connections");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Hosts used to keep their connections to all members that they had asked for the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_between_workers_end_after_an_outage() {
    let mut cluster = Cluster::new(12);
    for id in cluster.ids() {
        start_with_metrics(&mut cluster, id);
        cluster.until("the host has joined", |view| view.members.len() as u64 == id).await;
    }
    let view = cluster.until("five members vote", |view| voters(view).len() == VOTERS).await;
    let majority = &voters(&view)[..3];

    majority.iter().for_each(|id| cluster.kill(*id));
    until_workers_are_connected(&cluster, true).await;

    majority.iter().for_each(|id| start_with_metrics(&mut cluster, *id));
    cluster.leader().await;
    until_workers_are_connected(&cluster, false).await;
}
