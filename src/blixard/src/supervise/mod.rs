//! The supervisor: a small process for each run of a VM, which freezes the VM at its deadline.
//!
//! It starts the VM as its child, accepts requests over a socket, stores the VM's output, and
//! records how the run ended. It outlives the daemon that started it, and the next daemon finds it
//! through the run's folder.
//!
//! It has one loop, which blocks only in `poll` and never waits for the disk while the VM lives. It
//! uses neither tokio nor clap, and knows nothing about clusters.
//!
//! Guarantees:
//! - The deadline is on `CLOCK_BOOTTIME`, which continues during suspend and ignores changes of the
//!   wall clock.
//! - If the supervisor dies, the kernel kills the VM's first process (`PR_SET_PDEATHSIG`).
//! - When the supervisor reports the end of a run, all its processes are dead, including those in
//!   other sessions. For that, it adopts orphans (`PR_SET_CHILD_SUBREAPER`).

pub(crate) mod cgroup;
mod child;
mod console;
mod control;
mod daemon_connections;
mod freeze;
mod gateway;
mod output_files;
pub(crate) mod process_tree;
mod supervisor;
pub(crate) mod unix_socket;
mod vm;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds of a second. All times of the supervisor are nanoseconds of the boot-time clock.
const SECOND: u64 = 1_000_000_000;

pub const SUBCOMMAND: &str = "supervise";

/// Option that runs only the cleanup commands of a run whose supervisor was killed.
pub(crate) const CLEAN: &str = "--clean";

/// Option that runs the gateway of a run.
pub(crate) const GATEWAY: &str = "--gateway";

/// Runs the supervisor if the arguments are `supervise --dir DIR`. With `--guest PARENT ROLE
/// DEADLINE`, the process becomes a program of the run. Only the daemon and the supervisor use
/// these arguments.
pub fn run_if_asked(args: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let mut args = args.into_iter().skip(1);
    if args.next()? != SUBCOMMAND {
        return None;
    }
    let args: Vec<OsString> = args.collect();
    let args: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    let result = match args[..] {
        ["--dir", dir] => supervisor::run(Path::new(dir), false),
        ["--dir", dir, CLEAN] => supervisor::run(Path::new(dir), true),
        ["--dir", dir, GATEWAY] => gateway::run(Path::new(dir)).map_err(|error| error.to_string()),
        ["--dir", dir, "--guest", parent, role, deadline] => {
            Err(child::become_program(Path::new(dir), parent, role, deadline))
        }
        _ => Err("usage: blixard supervise --dir DIR (started by `blixard node`, not by hand)".into()),
    };
    Some(match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("blixard supervise: {reason}");
            ExitCode::FAILURE
        }
    })
}

/// The boot-time clock, in nanoseconds.
#[must_use]
pub fn boot_time() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * SECOND + u64::try_from(now.tv_nsec).unwrap_or(0)
}
