//! Hosts that are partitioned from the others, in network namespaces. Their VMs are dead before
//! they run elsewhere, and run once after the partition heals.

use std::time::Duration;

use serde_json::Value;

use super::adoption::{KILL_GRACE, moved_in_time, on_host, pids};
use super::cluster::{Cluster, Place, all_well, draw};
use super::dashboard::cli;
use super::network::{Network, in_network};
use super::processes::boot_time;

/// A partition of one host.
#[derive(Clone, Copy, Debug)]
enum Partition {
    Complete,
    /// The host receives nothing. Its own messages arrive until its connections time out.
    Inbound,
    /// Nothing that the host sends arrives. It receives messages until its connections time out.
    Outbound,
}

#[test]
fn vms_of_a_partitioned_host_are_dead_before_they_run_elsewhere() {
    partition_all(&[(Partition::Complete, true), (Partition::Inbound, false)]);
}

#[test]
#[ignore = "other partitions, for half a minute"]
fn vms_are_dead_before_they_run_elsewhere_in_all_other_partitions() {
    partition_all(&[
        (Partition::Outbound, false),
        (Partition::Outbound, true),
        (Partition::Inbound, true),
        (Partition::Complete, false),
    ]);
}

/// The longest outage that must not restart any VM.
const OUTAGE: Duration = Duration::from_millis(2_500);

#[test]
fn outage_of_two_and_a_half_seconds_restarts_nothing() {
    std::thread::scope(|scope| {
        // Of a follower, of the leader, and of the whole network.
        for hosts in [Some(false), Some(true), None] {
            let Some(network) = Network::new(3) else { return };
            scope.spawn(move || in_network(network, move |network| interrupt(network, hosts)));
        }
    });
}

async fn interrupt(network: Network, leads: Option<bool>) {
    let mut cluster = Cluster::three_at(Place { network: Some(network), ..Place::default() }).await;
    let names = cluster.run_both(3, 3).await;
    let before = cluster.living(&names);
    let victims = match leads {
        Some(leads) => vec![cluster.member(leads).await],
        None => vec![1, 2, 3],
    };
    let took = cluster.network().interrupt(&victims, OUTAGE).await;
    println!("the outage of {victims:?} took up to {took:?}");
    cluster.until("all hosts are back", all_well).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(pids(&cluster.living(&names)), pids(&before), "an outage of {victims:?} has restarted VMs");
    cluster.journals.assert_never_twice();
}

#[test]
#[ignore = "measures for two minutes"]
fn hosts_get_a_lease_soon_after_short_outages() {
    std::thread::scope(|scope| {
        for leads in [false, true].repeat(3) {
            let Some(network) = Network::new(3) else { return };
            scope.spawn(move || in_network(network, move |network| interrupt_often(network, leads)));
        }
    });
}

async fn interrupt_often(network: Network, leads: bool) {
    let cluster = Cluster::three_at(Place { network: Some(network), ..Place::default() }).await;
    for _ in 0..15 {
        // Outages begin at any moment between two heartbeats.
        tokio::time::sleep(Duration::from_millis(3_500 + draw() % 1_000)).await;
        cluster.network().interrupt(&[cluster.member(leads).await], OUTAGE).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    let times: Vec<_> = (1..=3).flat_map(|host| times_without_lease(&cluster, host)).collect();
    println!("the host led: {leads}; milliseconds without a lease: {times:?}");
    let longest = Duration::from_millis(times.into_iter().max().expect("the outages end leases"));
    assert!(longest < KILL_GRACE, "after {longest:?} without a lease, a host can be marked lost");
}

/// The milliseconds from each end of a host's lease to its next one.
fn times_without_lease(cluster: &Cluster, host: u64) -> Vec<u64> {
    let why: Value = serde_json::from_str(&cli(cluster, &format!("why host {host} -o json"))).unwrap();
    let times_of = |text: String| {
        let lines = why["history"]["lines"].as_array().unwrap().iter();
        lines.filter(move |line| line["text"] == text).map(|line| line["at_ms"].as_u64().unwrap())
    };
    let ends = times_of(format!("the lease of host {host} ended"));
    ends.zip(times_of(format!("host {host} got a lease again"))).map(|(end, next)| next - end).collect()
}

/// Partitions a leader or a follower in each way. All clusters run at once, because the tests
/// mostly wait.
fn partition_all(partitions: &[(Partition, bool)]) {
    std::thread::scope(|scope| {
        for &(partition, leads) in partitions {
            let Some(network) = Network::new(3) else { return };
            scope
                .spawn(move || in_network(network, move |network| partition_host(network, partition, leads)));
        }
    });
}

async fn partition_host(network: Network, partition: Partition, leads: bool) {
    let mut cluster = Cluster::three_at(Place { network: Some(network), ..Place::default() }).await;
    let names = cluster.run_both(3, 3).await;
    let before = cluster.living(&names);
    let victim = cluster.member(leads).await;
    let hit = on_host(&before, victim);

    eprintln!("partition of host {victim}: {partition:?}; it led: {leads}");
    match partition {
        Partition::Complete => cluster.network().connect(victim, false),
        Partition::Inbound => cluster.network().drop_inbound(victim),
        Partition::Outbound => cluster.network().drop_outbound(victim),
    }
    let moved = moved_in_time(&cluster, &before, &hit, boot_time()).await;

    match partition {
        Partition::Complete => cluster.network().connect(victim, true),
        Partition::Inbound | Partition::Outbound => cluster.network().heal(victim),
    }
    cluster.until("the partitioned host is back", all_well).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut expected = before;
    expected.extend(moved);
    assert_eq!(pids(&cluster.living(&names)), pids(&expected), "the returned host has changed VMs");
    cluster.journals.assert_never_twice();
}
