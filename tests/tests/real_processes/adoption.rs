//! VMs survive their daemon for as long as the lease is valid, and no longer.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, Instant};

use blixard_node::spec::Phase;
use rustix::process::Signal;

use super::cluster::{Cluster, TIMEOUT, all_well};
use super::journal::Run;
use super::processes::boot_time;

/// Length of a lease, as in the default settings of a cluster.
pub(crate) const LEASE: Duration = Duration::from_secs(3);

/// The longest time for killing a VM after its lease has ended.
pub(crate) const KILL_GRACE: Duration = Duration::from_secs(1);

/// The shortest time without a leader after which members start an election: the election timeout
/// of a second, less the time since the last heartbeat.
const ELECTION_MIN: Duration = Duration::from_millis(700);

/// Host, process and token of each run.
pub(crate) fn pids(runs: &BTreeMap<String, Run>) -> BTreeMap<String, (u64, u32, String)> {
    runs.iter().map(|(name, run)| (name.clone(), (run.host, run.pid, run.token.clone()))).collect()
}

/// The VMs that run on `host`.
pub(crate) fn on_host(runs: &BTreeMap<String, Run>, host: u64) -> Vec<String> {
    let on_host = runs.iter().filter(|(_, run)| run.host == host).map(|(name, _)| name.clone());
    let names: Vec<String> = on_host.collect();
    assert!(!names.is_empty(), "host {host} has no VM: {runs:?}");
    names
}

/// Waits until the VMs of a host that became unreachable at `since` run elsewhere. Checks that each
/// of them was dead by its deadline, and before it was started again.
pub(crate) async fn moved_in_time(
    cluster: &Cluster,
    before: &BTreeMap<String, Run>,
    names: &[String],
    since: Duration,
) -> BTreeMap<String, Run> {
    let moved = cluster.until_started_again(names, before).await;
    cluster.journals.assert_never_twice();
    for (name, run) in &moved {
        let runs = cluster.journals.runs(name);
        let first = runs.iter().find(|run| run.token == before[name].token).unwrap();
        let (died, again) = (first.last.saturating_sub(since), run.began.saturating_sub(since));
        eprintln!("{name}: died after {died:.2?}, and ran elsewhere after {again:.2?}");
        assert!(died < LEASE + KILL_GRACE, "{name} ran longer than its lease");
        assert_ne!(run.host, before[name].host);
    }
    moved
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_survive_stopped_and_killed_daemons() {
    let mut cluster = Cluster::three().await;
    let names = cluster.run_both(6, 3).await;
    let before = cluster.living(&names);
    (1..=3).for_each(|host| assert!(!on_host(&before, host).is_empty()));

    // A leader that is stopped transfers its leadership, and unlocks its files.
    let old = cluster.leader().await;
    let asked = Instant::now();
    cluster.stop(old);
    let exited = asked.elapsed();
    wait_for_another_leader(&cluster, old).await;
    let led = asked.elapsed() - exited;
    eprintln!("a stopped leader exited after {exited:.2?}; another one led {led:.2?} later at most");
    assert!(led < ELECTION_MIN, "there was an election, not a transfer");
    for path in [cluster.data_dir(old).to_owned(), cluster.data_dir(old).join("store.redb")] {
        let locked = File::open(&path).unwrap().try_lock();
        assert!(locked.is_ok(), "{} is still locked", path.display());
    }
    assert_eq!(pids(&cluster.living(&names)), pids(&before), "the stopped daemon has ended VMs");
    cluster.start(old);
    cluster.until("the stopped daemon is back", all_well).await;
    assert_eq!(pids(&cluster.living(&names)), pids(&before), "the daemon did not adopt its VMs");

    // A daemon is killed, and comes back before its lease ends.
    let victim = cluster.leader().await;
    let killed = Instant::now();
    cluster.kill(victim);
    cluster.start(victim);
    cluster.until("the killed daemon is back", all_well).await;
    let back = killed.elapsed();
    // By then, every deadline that the killed daemon can have set has passed.
    tokio::time::sleep((LEASE + KILL_GRACE).saturating_sub(killed.elapsed())).await;
    assert_eq!(pids(&cluster.living(&names)), pids(&before), "the daemon did not adopt its VMs");
    let vms = cluster.until_vms("all VMs run", |vms| vms.iter().all(|vm| vm.phase == Phase::Running)).await;
    for vm in &vms {
        assert_eq!(vm.assigned.map(|(node, _)| node.0), before.get(vm.name.as_str()).map(|run| run.host));
        assert_eq!(vm.restarts, 0, "{vm:?}");
    }
    let runs = cluster.journals.assert_never_twice();
    assert_eq!(runs, names.len(), "a VM was restarted");
    eprintln!("a killed daemon was back after {back:.2?}, and its VMs kept running");
}

/// Waits until the other members know another leader than `old`. The reads are stale, because a
/// linearizable read would wait for the leader.
async fn wait_for_another_leader(cluster: &Cluster, old: u64) {
    let caller = cluster.caller();
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        for id in cluster.ids().into_iter().filter(|id| *id != old) {
            let leader = caller.status(id, true).await.and_then(|view| view.leader);
            if leader.is_some_and(|leader| leader.0 != old) {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("no other member leads after {old}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_of_a_suspended_daemon_are_dead_before_they_run_elsewhere() {
    let mut cluster = Cluster::three().await;
    let names = cluster.run_both(6, 3).await;
    let before = cluster.living(&names);
    let victim = cluster.leader().await;
    let hit = on_host(&before, victim);

    cluster.signal(victim, Signal::STOP);
    let stopped = boot_time();
    let moved = moved_in_time(&cluster, &before, &hit, stopped).await;

    // The daemon resumes when its host is already marked lost.
    cluster.signal(victim, Signal::CONT);
    cluster.until("the suspended daemon is back", all_well).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(pids(&cluster.living(&hit)), pids(&moved), "the resumed daemon has changed VMs");
    cluster.journals.assert_never_twice();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_its_disk_is_refused() {
    let mut cluster = Cluster::three().await;
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.start(3);
    let status = cluster.wait(3);
    let log = cluster.logged(3);
    assert_eq!(status.code(), Some(3), "{log}");
    let last = log.lines().next_back().unwrap_or_default();
    assert!(last.starts_with("error[BLX-NODE-004]: ") && last.contains("node ID 3"), "{last}");
}
