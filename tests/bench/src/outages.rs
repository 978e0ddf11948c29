//! The recovery of a cluster with [many hosts](crate::many_hosts) after some of its processes stood still.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use blixard_node::config::Settings;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::Result;
use crate::blixard_cluster::Blixard;
use crate::system::{PAUSE, System as _};
use crate::worker::Totals;

/// A cluster has recovered when all VMs have run for this time. It is longer than two leases.
const STABLE: Duration = Duration::from_secs(8);
const RECOVERY_MAX: Duration = Duration::from_secs(90);

/// The processes that stand still.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Outage {
    /// The leader.
    Leader,
    /// A majority of the voters, with the leader.
    Majority,
    /// All hosts with VMs.
    Workers,
}

/// Any voter can become the leader, so each gets a process. As a worker, it would share a thread with all hosts.
pub(crate) fn daemons() -> usize {
    Settings::default().voters_max as usize
}

/// Causes an outage, and prints how the cluster recovers.
pub(crate) async fn measure(
    cluster: &mut Blixard,
    (outage, length): (Outage, Duration),
    totals: &Totals,
) -> Result<()> {
    let (vms, files) = (totals.running.load(Relaxed), open_files()?);
    totals.starts.store(0, Relaxed);
    totals.late_leases.store(0, Relaxed);
    println!("  outage: {outage:?} for {length:?}");
    match outage {
        Outage::Leader => suspend(cluster, 1, length).await?,
        Outage::Majority => suspend(cluster, daemons() / 2 + 1, length).await?,
        // All workers run on this thread.
        Outage::Workers => std::thread::sleep(length),
    }
    let recovered = recovery(vms, totals).await;
    println!("    leases that ended: {}", totals.late_leases.load(Relaxed));
    println!("    starts of VMs: {}", totals.starts.load(Relaxed));
    println!("    open files of the workers: {files} before, {} after", open_files()?);
    println!("    all VMs ran {:.1} s after its end", recovered?.as_secs_f64());
    Ok(())
}

/// Suspends `count` daemons, beginning with the leader.
async fn suspend(cluster: &mut Blixard, count: usize, length: Duration) -> Result<()> {
    let (leader, _) = cluster.leader().await?;
    let processes: Vec<_> = cluster.members().iter().cycle().skip(leader).take(count).collect();
    processes.iter().try_for_each(|process| process.signal(Signal::STOP))?;
    sleep(length).await;
    processes.iter().try_for_each(|process| process.signal(Signal::CONT))
}

/// The time until all VMs have a lease, and keep it.
async fn recovery(vms: usize, totals: &Totals) -> Result<Duration> {
    let (began, mut took) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < took + STABLE {
        let with_lease = totals.vms_with_lease();
        sleep(PAUSE).await;
        if with_lease != vms {
            took = began.elapsed();
        }
        if took > RECOVERY_MAX {
            return Err(format!("{with_lease} of {vms} VMs run {RECOVERY_MAX:?} after the outage").into());
        }
    }
    Ok(took)
}

fn open_files() -> Result<usize> {
    Ok(std::fs::read_dir("/proc/self/fd")?.count())
}
