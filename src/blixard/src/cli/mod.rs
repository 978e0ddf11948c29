//! The command line. Only this module prints.
//!
//! Results go to standard output, progress and errors to standard error. [`Exit`] has the exit
//! codes.

mod accounts;
mod apply;
mod args;
mod backup;
mod backup_file;
mod capacity;
mod client;
mod cluster;
mod completion;
mod console;
mod daemon_process;
mod dashboard;
mod dashboard_port;
mod data_dir;
mod disk_server;
mod doctor;
mod edit;
mod error;
mod events;
mod exec;
mod hints;
mod history;
mod host;
mod image;
mod image_pins;
mod image_store_args;
mod image_transfer;
mod image_view;
mod inspect;
mod leaderless;
mod local_node;
mod logs;
mod metrics_port;
mod move_target;
mod move_volumes;
mod node;
mod output;
mod people;
mod people_view;
mod plan;
mod ports;
mod rebalance;
mod record;
mod record_args;
mod recovery;
mod run;
mod selection;
mod since;
mod source;
mod ssh_tunnel;
mod state_folder;
mod status;
mod stdout;
mod top;
mod update;
mod view;
mod vm;
pub mod vm_file;
mod vm_storage;
mod volume;
mod volume_copies;
mod volume_export;
mod wait;
mod what_if;
mod why;

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};

use args::VmCommand;
use client::Client;
use error::{CliError, Exit};
use output::Output;

/// Run microVMs on a few to a thousand hosts
#[derive(Debug, Parser)]
#[command(name = "blixard", version, propagate_version = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a VM from an image, start it, and wait until it is healthy
    Run {
        #[command(flatten)]
        args: Box<run::RunArgs>,
        #[command(flatten)]
        client: args::ClientArgs,
    },
    /// Create, update and delete VMs, so that they match files
    Apply(apply::ApplyArgs),
    /// Wait until VMs are healthy, or in another state
    #[command(mut_arg("names", selection::required))]
    Wait {
        #[command(flatten)]
        args: wait::WaitArgs,
        #[command(flatten)]
        client: args::ClientArgs,
    },
    /// Show the cluster at a glance, and what needs attention
    Status(args::ClientArgs),
    /// Show the CPU time and the memory that hosts and VMs use
    Top(top::TopArgs),
    /// Run the daemon of this host
    Node(Box<node::NodeArgs>),
    /// Create, run, change and inspect VMs
    Vm(args::VmArgs),
    /// Run a command in a VM
    Exec(exec::Alone<exec::ExecArgs>),
    /// Open a shell in a VM
    Ssh(exec::Alone<exec::SshArgs>),
    /// Copy files into a VM, or out of it
    Cp(exec::Alone<exec::CpArgs>),
    #[command(hide = true)]
    SshProxy,
    /// Empty hosts before you work on them
    Host(args::HostArgs),
    /// Show what happened to a VM, a host or the cluster, and why
    Why(why::WhyArgs),
    /// Predict what happens to the VMs if hosts die, are cut off, or change
    WhatIf(what_if::WhatIfArgs),
    /// Export the flight records of the hosts, for a replay
    Record(record::RecordArgs),
    #[command(hide = true)]
    ReplayProtocol,
    /// Show how much room is left, and which VMs would find no host if one died
    Capacity(args::CapacityArgs),
    /// Show the volumes of VMs, choose which ones count, and back them up
    Volume(args::VolumeArgs),
    /// Download, import and remove the images that VMs boot
    Image(image::ImageArgs),
    /// Inspect the cluster; add and remove hosts
    Cluster(args::ClusterArgs),
    /// Print a link that opens the dashboard in a browser, once
    Dashboard(dashboard::DashboardArgs),
    /// Use a cluster from this machine, with a login from `cluster grant`
    Login(people::LoginArgs),
    /// Delete the key with which this user reaches a cluster
    Logout(people::LogoutArgs),
    /// Show which VMs this host can run, and what is missing
    Doctor(doctor::DoctorArgs),
    /// Serve disks to several hosts; for the storage server of a pool
    DiskServer(disk_server::DiskServerArgs),
    /// Show the version of this program, and the feature level of the cluster
    Version(args::ClientArgs),
    /// Print a completion script for a shell
    Completions {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
}

/// Parses the arguments and runs the command.
#[must_use]
pub fn run() -> ExitCode {
    completion::run_if_asked();
    let cli = Cli::try_parse().unwrap_or_else(|mut error| {
        let args: Vec<String> = std::env::args().collect();
        hints::add_to(&mut error, &Cli::command(), &args);
        if error.use_stderr() && apply::is_dry_run(&args) {
            // The usual exit code would mean that the plan has changes.
            let _ = error.print();
            std::process::exit(Exit::Failed as i32);
        }
        error.exit()
    });
    let exit = run_command(cli.command);
    let Some(error) = stdout::error() else { return exit };
    Output::new(output::Format::Table, 0).fail(error, None);
    error.exit().into()
}

fn run_command(command: Command) -> ExitCode {
    match command {
        Command::Node(args) => node::run(*args),
        Command::Exec(exec::Alone { own, client })
        | Command::Vm(args::VmArgs { command: args::VmCommand::Exec(own), client }) => {
            exec::exec(&own, &client)
        }
        Command::Ssh(args) => exec::ssh(&args.own, &args.client),
        Command::Cp(args) => exec::cp(&args.own, &args.client),
        Command::SshProxy => ssh_tunnel::proxy(),
        Command::Vm(args) => block_on(run_vm(args.client, args.command)),
        Command::Run { args, client } => block_on(run_vm(client, VmCommand::Run(args))),
        Command::Wait { args, client } => block_on(run_vm(client, VmCommand::Wait(args))),
        Command::Apply(args) => block_on(apply::run(args)),
        Command::Status(args) => with_client(&args, status::run),
        Command::Top(args) => {
            with_client(&args.client, async |client, output| top::run(&args, client, output).await)
        }
        Command::Version(args) => block_on(status::version(args)),
        Command::Host(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, wait)) => host::run(&args.command, client, output, wait).await,
                Err(exit) => exit,
            }
        }),
        Command::Why(args) => {
            with_client(&args.client, async |client, output| why::run(&args, client, output).await)
        }
        Command::WhatIf(args) => block_on(what_if::run(&args)),
        Command::Record(args) => record::run(&args),
        Command::ReplayProtocol => record::answer_replay(),
        Command::Capacity(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, _)) => capacity::run(&args, client, output).await,
                Err(exit) => exit,
            }
        }),
        Command::Image(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, _)) => image::run(&args, client, output).await,
                Err(exit) => exit,
            }
        }),
        Command::Volume(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, _)) => volume::run(args.command, client, output).await,
                Err(exit) => exit,
            }
        }),
        Command::Cluster(args::ClusterArgs { client, command: args::ClusterCommand::Offline(command) }) => {
            recovery::run(&command, output(&client)).into()
        }
        Command::Cluster(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, wait)) => cluster::run(args.command, client, output, wait).await,
                Err(exit) => exit,
            }
        }),
        Command::Dashboard(args) => block_on(async {
            match connect(&args.client).await {
                Ok((client, output, _)) => dashboard::run(&args, client, output).await,
                Err(exit) => exit,
            }
        }),
        Command::Login(args) => block_on(people::log_in(args)),
        Command::Logout(args) => people::log_out(&args).into(),
        Command::Doctor(args) => doctor::run(&args),
        Command::DiskServer(args) => disk_server::run(args).into(),
        Command::Completions { shell } => {
            // A closed pipe is no error.
            let _ = completion::print_script(shell);
            ExitCode::SUCCESS
        }
    }
}

/// Runs a client command on a runtime with one thread.
fn block_on(command: impl Future<Output = Exit>) -> ExitCode {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command).into(),
        Err(error) => {
            let _ = writeln!(io::stderr(), "blixard: cannot start the async runtime: {error}");
            Exit::Failed.into()
        }
    }
}

fn output(args: &args::ClientArgs) -> Output {
    Output::new(args.format, 0).now()
}

/// The client and the output of a client command, and whether it waits for results.
async fn connect(args: &args::ClientArgs) -> Result<(Client, Output, bool), Exit> {
    let output = output(args);
    let client = client(args, output).await.map_err(|error| vm::fail(output, &error, None))?;
    Ok((client, output, !args.no_wait))
}

async fn client(args: &args::ClientArgs, output: Output) -> Result<Client, CliError> {
    let servers = match &args.servers[..] {
        [] => client::default_servers().await?,
        given => given.to_vec(),
    };
    let mut client = match args.timeout {
        Some(timeout) => Client::new(&servers, timeout, output),
        None => Client::patient(&servers, output),
    };
    client.takes_new_daemons = args.servers.is_empty();
    Ok(client)
}

/// Runs a client command, and prints its error.
fn with_client(
    args: &args::ClientArgs,
    command: impl AsyncFnOnce(Client, Output) -> Result<Exit, CliError>,
) -> ExitCode {
    let output = output(args);
    let result = async { command(client(args, output).await?, output).await };
    block_on(async { result.await.unwrap_or_else(|error| vm::fail(output, &error, None)) })
}

async fn run_vm(mut args: args::ClientArgs, command: VmCommand) -> Exit {
    if matches!(&command, VmCommand::Run(run) if run.local) {
        match local_node::servers(output(&args)).await {
            Ok(servers) => args.servers = servers,
            Err(error) => return vm::fail(output(&args), &error, None),
        }
    }
    match connect(&args).await {
        Ok((client, output, wait)) => vm::run(command, client, output, wait).await,
        Err(exit) => exit,
    }
}

/// A random number from the system.
fn random_u64() -> io::Result<u64> {
    let mut bytes = [0; 8];
    // The system answers a request for up to 256 bytes in full.
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}
