//! The process of a member, and what it costs.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::Result;

/// A running member. It is killed when dropped.
#[derive(Debug)]
pub(crate) struct Process {
    command: Command,
    child: Child,
    /// The address for clients.
    pub(crate) address: String,
}

impl Process {
    pub(crate) fn start(mut command: Command, address: &str, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child =
            command.spawn().map_err(|error| format!("cannot run {:?}: {error}", command.get_program()))?;
        Ok(Self { command, child, address: address.into() })
    }

    pub(crate) fn kill(&mut self) {
        // Both fail only if it has ended.
        let _ = (self.child.kill(), self.child.wait());
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    pub(crate) fn start_again(&mut self) -> Result<()> {
        self.child = self.command.spawn()?;
        Ok(())
    }

    /// The CPU time so far, including that in the kernel.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        fields.skip(11).take(2).map(|hundredths| Ok(Duration::from_millis(10) * hundredths.parse()?)).sum()
    }

    /// The resident memory.
    pub(crate) fn memory_mib(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("a member has ended")?;
        Ok(line.trim_end_matches("kB").trim().parse::<u64>()? >> 10)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Different loopback addresses on which nothing listens.
pub(crate) fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.to_string())).collect()
}
