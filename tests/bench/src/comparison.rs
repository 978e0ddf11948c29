//! Blixard against etcd. The speed of a shared machine changes within minutes, so the two are measured in
//! turn, and only the ratios within a round count.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::Result;
use crate::blixard_cluster::Blixard;
use crate::etcd_cluster::Etcd;
use crate::load::{self, Endpoints, Figures};
use crate::process::Process;
use crate::system::{Attempt, MEMBERS, Operation, PAUSE, System, eventually};

/// The number of keys or VMs under load. Each client has its own.
const KEYS: usize = 256;
const KEYS_FOR_MEMORY: usize = 100_000;

#[derive(Debug, clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Args {
    /// The program `blixard`
    #[arg(long)]
    blixard: PathBuf,
    /// The program `etcd`
    #[arg(long)]
    etcd: PathBuf,
    /// Compare with another build of Blixard instead of etcd
    #[arg(long)]
    against: Option<PathBuf>,
    /// An option for the daemons of the other build, such as --no-record
    #[arg(long, requires = "against", allow_hyphen_values = true)]
    against_option: Vec<String>,
    /// A folder on the disk to measure
    #[arg(long)]
    folder: PathBuf,
    /// The measurements
    #[arg(long, value_delimiter = ',', default_value = "load,restart,memory")]
    parts: Vec<Part>,
    /// The requests of the load
    #[arg(long, value_delimiter = ',', default_value = "write,read")]
    operations: Vec<Operation>,
    /// The numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16,256", value_parser = 1..=KEYS as i64)]
    clients: Vec<i64>,
    /// The members that the clients ask
    #[arg(long, default_value = "leader")]
    endpoints: Endpoints,
    /// The number of new pairs of clusters for the load. Equal clusters differ by several percent
    #[arg(long, default_value_t = 1, value_parser = 1..=1_000)]
    pairs: i64,
    /// The number of rounds
    #[arg(long, default_value_t = 5, value_parser = 1..=1_000)]
    rounds: i64,
    /// The length of each system's part of a round
    #[arg(long, default_value_t = 2, value_parser = 1..=3_600)]
    seconds: i64,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Part {
    /// Requests per second, latency and CPU time.
    Load,
    /// The time from the start of a killed leader until it answers a linearizable read.
    Restart,
    /// The memory of each member with 100,000 VMs or keys.
    Memory,
}

/// The mean logarithms of the ratios of a load: speed, p99 and CPU time.
type Ratios = [f64; 3];

pub(crate) async fn run(args: &Args) -> Result<()> {
    for part in &args.parts {
        let mut pairs = Vec::new();
        for _ in 0..if matches!(part, Part::Load) { args.pairs } else { 1 } {
            let own = Blixard::start(&args.blixard, &args.folder, MEMBERS, &[]).await?;
            pairs.push(match &args.against {
                Some(other) => {
                    let other = Blixard::start(other, &args.folder, MEMBERS, &args.against_option).await?;
                    compare(args, *part, own, other).await?
                }
                None => compare(args, *part, own, Etcd::start(&args.etcd, &args.folder).await?).await?,
            });
        }
        for (number, (operation, clients)) in loads(args).enumerate().filter(|_| pairs.len() > 1) {
            let [speed, p99, cpu] =
                std::array::from_fn(|figure| mean(pairs.iter().map(|pair| pair[number][figure]).collect()));
            println!("{operation:?}, {clients} clients, all pairs: speed {speed}, p99 {p99}, CPU {cpu}");
        }
    }
    Ok(())
}

fn loads(args: &Args) -> impl Iterator<Item = (Operation, usize)> {
    let with = |operation: &Operation| {
        let operation = *operation;
        args.clients.iter().map(move |clients| (operation, *clients as usize))
    };
    args.operations.iter().flat_map(with)
}

/// The geometric mean of ratios, and twice its standard error.
fn mean(logarithms: Vec<f64>) -> String {
    let count = logarithms.len() as f64;
    let mean = logarithms.iter().sum::<f64>() / count;
    let variance = logarithms.into_iter().map(|one| (one - mean).powi(2)).sum::<f64>() / (count - 1.0);
    format!("{:.3} ± {:.3}", mean.exp(), 2.0 * (variance / count).sqrt())
}

async fn compare<S: System>(args: &Args, part: Part, mut own: Blixard, mut other: S) -> Result<Vec<Ratios>> {
    let mut ratios = Vec::new();
    let keys = if matches!(part, Part::Memory) { KEYS_FOR_MEMORY } else { KEYS };
    create(&mut own, keys).await?;
    create(&mut other, keys).await?;
    match part {
        Part::Load => {
            let len = |request: fn(_, _, _) -> crate::grpc::Call| {
                request(Operation::Write, 0, Attempt::default()).len()
            };
            println!(
                "Blixard / {}; a write has {} / {} bytes",
                S::NAME,
                len(Blixard::request),
                len(S::request)
            );
            for load in loads(args) {
                ratios.push(compare_load(args, load, &mut own, &mut other).await?);
            }
        }
        Part::Restart => {
            for _ in 0..args.rounds {
                let (own, other) = (restart(&mut own).await?, restart(&mut other).await?);
                println!("restart: Blixard {own:.0?}, {} {other:.0?}", S::NAME);
            }
        }
        Part::Memory => {
            sleep(Duration::from_secs(3)).await;
            println!(
                "memory: Blixard {:?} MiB, {} {:?} MiB",
                memory(&mut own)?,
                S::NAME,
                memory(&mut other)?
            );
        }
    }
    Ok(ratios)
}

pub(crate) async fn create<S: System>(system: &mut S, keys: usize) -> Result<Figures> {
    load::for_each_key(system, 0..keys, |key, attempt| S::request(Operation::Create, key, attempt)).await
}

async fn compare_load(
    args: &Args,
    cell: (Operation, usize),
    own: &mut Blixard,
    other: &mut impl System,
) -> Result<Ratios> {
    let mut ratios = Vec::new();
    for round in 1..=args.rounds {
        // The second system may suffer from the work that the first one has left.
        let (own, other) = if round % 2 == 1 {
            (measure(args, cell, own).await?, measure(args, cell, other).await?)
        } else {
            let other = measure(args, cell, other).await?;
            (measure(args, cell, own).await?, other)
        };
        let ratio = own.per_second / other.per_second;
        println!(
            "  round {round}: {:6.0} / {:6.0} per second = {ratio:.2}, p99 {:.2?} / {:.2?}, CPU {} / {} µs",
            own.per_second,
            other.per_second,
            own.p99,
            other.p99,
            own.cpu.as_micros(),
            other.cpu.as_micros()
        );
        ratios.push([ratio, own.p99.div_duration_f64(other.p99), own.cpu.div_duration_f64(other.cpu)]);
    }
    let [speed, p99, cpu] = std::array::from_fn(|figure| {
        ratios.sort_by(|a, b| a[figure].total_cmp(&b[figure]));
        ratios[(ratios.len() - 1) / 2][figure].midpoint(ratios[ratios.len() / 2][figure])
    });
    println!("{:?}, {} clients, median ratios: speed {speed:.3}, p99 {p99:.2}, CPU {cpu:.3}", cell.0, cell.1);
    Ok(std::array::from_fn(|figure| {
        ratios.iter().map(|round| round[figure].ln()).sum::<f64>() / ratios.len() as f64
    }))
}

async fn measure<S: System>(
    args: &Args,
    (operation, clients): (Operation, usize),
    system: &mut S,
) -> Result<Figures> {
    let end = Instant::now() + Duration::from_secs(args.seconds as u64);
    let next = move |key, attempt| (Instant::now() < end).then(|| S::request(operation, key, attempt));
    load::run(system, (clients, args.endpoints), next).await
}

/// The others have time to elect a leader, so that only the start is measured.
async fn restart<S: System>(system: &mut S) -> Result<Duration> {
    let (leader, _) = eventually(PAUSE, async || system.leader().await).await?;
    system.members()[leader].kill();
    sleep(Duration::from_secs(3)).await;
    let began = Instant::now();
    system.members()[leader].start_again()?;
    let read =
        async || system.connect(leader).await?.send(S::request(Operation::Read, 0, Attempt::default())).await;
    eventually(Duration::from_millis(2), async || timeout(Duration::from_millis(250), read()).await?).await?;
    let took = began.elapsed();
    sleep(Duration::from_secs(1)).await;
    Ok(took)
}

fn memory(system: &mut impl System) -> Result<Vec<u64>> {
    system.members().iter().map(Process::memory_mib).collect()
}
