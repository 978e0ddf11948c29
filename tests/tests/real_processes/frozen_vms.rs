//! VMs are frozen while their hosts have no lease, and continue afterwards. Pinned ones run on.

use std::time::Duration;

use blixard_node::spec::{FailoverPolicy, VmSpec};
use rustix::process::Signal;

use super::adoption::{KILL_GRACE, LEASE, pids};
use super::client::spec;
use super::cluster::{Cluster, all_well};
use super::processes::boot_time;

/// Two of three daemons hang for longer than a lease. Then no host can get one, and no VM may execute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_continue_after_the_majority_was_lost() {
    let mut cluster = Cluster::three().await;
    let names = cluster.run_both(6, 3).await;
    let pinned = ["pinned".to_owned()];
    let stays = VmSpec { failover: FailoverPolicy::Wait, ..spec(&cluster.payload()) };
    cluster.caller().create_and_start(&pinned[0], stays).await;
    cluster.until_alive(&pinned).await;
    let before = cluster.living(&names);
    [1, 2].into_iter().for_each(|id| cluster.signal(id, Signal::STOP));
    let since = boot_time();
    tokio::time::sleep(3 * (LEASE + KILL_GRACE)).await;
    let silent = boot_time() - cluster.living(&pinned)["pinned"].last;
    assert!(silent < Duration::from_secs(2), "the pinned VM has executed nothing for {silent:.1?}");
    let frozen = cluster.living(&names);
    for (name, run) in &frozen {
        let after = run.last.saturating_sub(since);
        assert!(after < LEASE + KILL_GRACE, "{name} executed {after:.1?} after the last lease could begin");
    }
    [1, 2].into_iter().for_each(|id| cluster.signal(id, Signal::CONT));
    cluster.until("all members are healthy", all_well).await;
    let continues =
        |name: &String| cluster.living(&names).get(name).is_some_and(|run| run.last > frozen[name].last);
    let began = boot_time();
    while !names.iter().all(continues) {
        assert!(boot_time() - began < Duration::from_secs(20), "{:#?}", cluster.living(&names));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(pids(&cluster.living(&names)), pids(&before), "a VM was restarted or moved");
    cluster.journals.assert_never_twice();
}
