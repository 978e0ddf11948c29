//! The load generator: clients that each send one request after the other. A failed request ends the benchmark.

use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::Result;
use crate::grpc::Call;
use crate::process::Process;
use crate::system::{Attempt, MEMBERS, PAUSE, System, eventually};

const CLIENTS_PER_CONNECTION: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Endpoints {
    /// All clients ask the leader.
    Leader,
    /// The clients are spread over all members. The first one asks a follower.
    All,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) p99: Duration,
    /// The CPU time of all members for one request.
    pub(crate) cpu: Duration,
}

/// Runs clients until `next` has no request for them. It gets the number of the client.
pub(crate) async fn run(
    system: &mut impl System,
    (clients, endpoints): (usize, Endpoints),
    next: impl Fn(usize, Attempt) -> Option<Call> + Copy + Send + 'static,
) -> Result<Figures> {
    let (leader, born) = eventually(PAUSE, async || system.leader().await).await?;
    let members = match endpoints {
        Endpoints::Leader => vec![leader],
        Endpoints::All => (1..=MEMBERS).map(|after| (leader + after) % MEMBERS).collect(),
    };
    let count = clients.div_ceil(CLIENTS_PER_CONNECTION).next_multiple_of(members.len());
    let mut connections = Vec::new();
    for member in members.iter().cycle().take(count) {
        connections.push(system.connect(*member).await?);
    }
    let (cpu_before, began, mut tasks) = (cpu(system)?, Instant::now(), JoinSet::new());
    for (number, connection) in connections.into_iter().cycle().take(clients).enumerate() {
        tasks.spawn(async move {
            let (client, mut latencies) = (RandomState::new().hash_one(number), Vec::new());
            while let Some(call) =
                next(number, Attempt { client, sequence: latencies.len() as u64 + 1, born })
            {
                let sent = Instant::now();
                connection.send(call).await?;
                latencies.push(sent.elapsed());
            }
            Ok(latencies)
        });
    }
    let mut latencies = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let (took, cpu, count) = (began.elapsed(), cpu(system)? - cpu_before, latencies.len());
    latencies.sort_unstable();
    let p99 = *latencies.get(count * 99 / 100).ok_or("no request was sent")?;
    Ok(Figures { per_second: count as f64 / took.as_secs_f64(), p99, cpu: cpu / count as u32 })
}

/// Sends one request for each key to the leader.
pub(crate) async fn for_each_key(
    system: &mut impl System,
    Range { start, end }: Range<usize>,
    request: fn(usize, Attempt) -> Call,
) -> Result<Figures> {
    const CLIENTS: usize = 64;
    let next = move |client, attempt: Attempt| {
        let key = start + client + CLIENTS * (attempt.sequence as usize - 1);
        (key < end).then(|| request(key, attempt))
    };
    run(system, (CLIENTS, Endpoints::Leader), next).await
}

fn cpu(system: &mut impl System) -> Result<Duration> {
    system.members().iter().map(Process::cpu).sum()
}
