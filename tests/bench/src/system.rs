//! The parts in which the compared systems differ.

use std::time::{Duration, Instant};

use crate::Result;
use crate::grpc::{Call, Connection};
use crate::process::Process;

pub(crate) const MEMBERS: usize = 3;

/// The length of a key's value, and of a VM's payload.
const VALUE_LEN: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Operation {
    #[value(skip)]
    Create,
    /// A durable change of a key or a VM.
    Write,
    /// A linearizable read of it.
    Read,
}

/// The identity of a request: a client that no other load has, and the number of its requests so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) client: u64,
    pub(crate) sequence: u64,
    /// A revision from before the client's first request.
    pub(crate) born: u64,
}

/// A running cluster with default settings, and mutual TLS for clients and members.
pub(crate) trait System {
    const NAME: &str;

    fn members(&mut self) -> &mut [Process];

    async fn connect(&self, member: usize) -> Result<Connection>;

    /// The position of the leader among the members, and its revision.
    async fn leader(&self) -> Result<(usize, u64)>;

    fn request(operation: Operation, key: usize, attempt: Attempt) -> Call;
}

pub(crate) fn name(key: usize) -> String {
    format!("vm-{key:06}")
}

/// A value that differs for each request.
pub(crate) fn value(Attempt { client, sequence, .. }: Attempt) -> String {
    let mut value = format!("# {client} {sequence} ");
    value.push_str(&"x".repeat(VALUE_LEN - value.len()));
    value
}

/// Tries until there is a result, for at most two minutes.
pub(crate) async fn eventually<T>(pause: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < Duration::from_secs(120) => tokio::time::sleep(pause).await,
            result => return result,
        }
    }
}

pub(crate) const PAUSE: Duration = Duration::from_millis(100);
