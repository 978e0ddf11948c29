//! Hosts that are partitioned from the others, in network namespaces. Their VMs are dead before
//! they run elsewhere, and run once after the partition heals.

use std::time::Duration;

use super::adoption::{moved_in_time, on_host, pids};
use super::cluster::{Cluster, Place, all_well};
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
    let since = boot_time();
    match partition {
        Partition::Complete => cluster.network().connect(victim, false),
        Partition::Inbound => cluster.network().drop_inbound(victim),
        Partition::Outbound => cluster.network().drop_outbound(victim),
    }
    let moved = moved_in_time(&cluster, &before, &hit, since).await;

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
