//! Benchmarks of real clusters. `cargo xtask bench-etcd` and `cargo xtask bench-hosts` build and run them.

mod blixard_cluster;
mod comparison;
mod etcd_cluster;
mod grpc;
mod load;
mod many_hosts;
mod outages;
mod process;
mod system;
mod worker;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Result<T> = std::result::Result<T, blixard::net::AnyError>;

#[derive(Debug, clap::Parser)]
enum Cli {
    /// Measures Blixard and etcd in turn, with three members each.
    Etcd(comparison::Args),
    /// Measures the leader of a cluster with many hosts.
    Hosts(many_hosts::Args),
}

fn main() -> ExitCode {
    match run(&clap::Parser::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// A single thread is enough, and leaves the other cores to the members.
fn run(cli: &Cli) -> Result<()> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match cli {
        Cli::Etcd(args) => runtime()?.block_on(comparison::run(args)),
        Cli::Hosts(args) => {
            args.hosts.iter().try_for_each(|hosts| runtime()?.block_on(many_hosts::run(args, *hosts)))
        }
    }
}
