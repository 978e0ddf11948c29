//! A cluster of a few daemons and many [workers](crate::worker), which run the VMs.

use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::sleep;

use crate::blixard_cluster::{Blixard, invite, start_vm, status};
use crate::outages::{self, Outage};
use crate::system::{MEMBERS, PAUSE, System as _, eventually, name};
use crate::worker::{self, Totals};
use crate::{Result, comparison, load};

const STARTS_AT_ONCE: usize = 10_000;
const JOINS_AT_ONCE: usize = 50;
/// The time between two heartbeats of a host, with default settings.
const ROUND: Duration = Duration::from_millis(375);
const IDLE_ROUNDS: u32 = 32;

#[derive(Debug, clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Args {
    /// The program `blixard`
    #[arg(long)]
    blixard: PathBuf,
    /// A folder on the disk to measure
    #[arg(long)]
    folder: PathBuf,
    /// The sizes of the clusters
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000", value_parser = 10..=1_000)]
    pub(crate) hosts: Vec<i64>,
    /// The number of VMs for each host
    #[arg(long, default_value_t = 100, value_parser = 1..=100)]
    vms_per_host: i64,
    /// Suspend these processes, and measure the recovery instead of `why` and `what-if`
    #[arg(long)]
    outage: Option<Outage>,
    /// The length of the outage
    #[arg(long, default_value_t = 10, value_parser = 1..=3_600, requires = "outage")]
    seconds: i64,
}

pub(crate) async fn run(args: &Args, hosts: i64) -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let (hosts, totals) = (hosts as usize, Arc::<Totals>::default());
    let daemons = if args.outage.is_some() { outages::daemons() } else { MEMBERS };
    let mut cluster = Blixard::start(&args.blixard, &args.folder, daemons, &[]).await?;
    println!("{hosts} hosts joined in {:.1?}", join(&mut cluster, hosts, &totals).await?);
    let vms = hosts * args.vms_per_host as usize;
    println!(
        "  created {vms} VMs, {:.0} per second",
        comparison::create(&mut cluster, vms).await?.per_second
    );
    for first in (0..vms).step_by(STARTS_AT_ONCE) {
        let keys = first..vms.min(first + STARTS_AT_ONCE);
        println!(
            "  placed and started VMs {keys:?} in {:.1?}",
            start(&mut cluster, keys.clone(), &totals).await?
        );
    }
    sleep(Duration::from_secs(5)).await;
    measure_idle(&mut cluster).await?;
    println!("  leases that ended: {}", totals.late_leases.load(Relaxed));
    let length = Duration::from_secs(args.seconds as u64);
    match args.outage {
        Some(outage) => outages::measure(&mut cluster, (outage, length), &totals).await,
        None => measure_questions(args, &mut cluster, hosts).await,
    }
}

async fn measure_questions(args: &Args, cluster: &mut Blixard, hosts: usize) -> Result<()> {
    let (server, vm) = (cluster.members()[0].address.clone(), name(0));
    for line in [format!("why {vm}"), "why cluster".into(), format!("what-if --lose {hosts}")] {
        let mut command = Command::new(&args.blixard);
        command.args(line.split(' ')).args(["--server", &server]);
        // The workers need this thread.
        let began = Instant::now();
        let output = tokio::task::spawn_blocking(move || command.output()).await??;
        let said =
            String::from_utf8_lossy(if output.stdout.is_empty() { &output.stderr } else { &output.stdout });
        let heading = said.lines().rfind(|line| line.ends_with(':')).unwrap_or(&said);
        println!("  {line}: {:.2?}, {}: {heading}", began.elapsed(), output.status);
    }
    Ok(())
}

async fn join(cluster: &mut Blixard, hosts: usize, totals: &Arc<Totals>) -> Result<Duration> {
    let (began, connection) = (Instant::now(), cluster.connect(0).await?);
    for id in cluster.members().len() + 1..=hosts {
        worker::start(invite(&connection, id as u64).await?.parse()?, Arc::clone(totals)).await?;
        if id % JOINS_AT_ONCE == 0 || id == hosts {
            let healthy = async || {
                Ok(status(&connection).await?.members.iter().filter(|member| member.healthy).count())
            };
            until(id, "hosts are healthy", healthy).await?;
        }
    }
    Ok(began.elapsed())
}

async fn start(cluster: &mut Blixard, keys: Range<usize>, totals: &Totals) -> Result<Duration> {
    let began = Instant::now();
    load::for_each_key(cluster, keys.clone(), start_vm).await?;
    until(keys.end, "VMs run", async || Ok(totals.running.load(Relaxed))).await?;
    Ok(began.elapsed())
}

async fn until(wanted: usize, what: &str, count: impl AsyncFn() -> Result<usize>) -> Result<()> {
    let is_reached = async || match count().await? {
        count if count == wanted => Ok(()),
        count => Err(format!("{count} of {wanted} {what}").into()),
    };
    eventually(PAUSE, is_reached).await
}

async fn measure_idle(cluster: &mut Blixard) -> Result<()> {
    let (leader, _) = cluster.leader().await?;
    let leader = &cluster.members()[leader];
    let (cpu, bytes, began) = (leader.cpu()?, loopback_bytes()?, Instant::now());
    sleep(ROUND * IDLE_ROUNDS).await;
    let share = (leader.cpu()? - cpu).div_duration_f64(began.elapsed());
    println!("  idle leader: {:.1} % of a core, {} MiB", 100.0 * share, leader.memory_mib()?);
    println!("  heartbeat round: {} KiB", ((loopback_bytes()? - bytes) / u64::from(IDLE_ROUNDS)) >> 10);
    Ok(())
}

/// All traffic on this machine, with the headers of TLS, TCP and IP.
fn loopback_bytes() -> Result<u64> {
    Ok(std::fs::read_to_string("/sys/class/net/lo/statistics/rx_bytes")?.trim().parse()?)
}
