//! The CPU time and the memory that this host and its VMs use, from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use blixard_node::ids::VmId;
use rustix::process::geteuid;

use super::run_dir::{RunDir, StateDir};
use crate::supervise::SUBCOMMAND;

/// The unit of times in `/proc`.
const TICK_MS: u64 = 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu_ms: u64,
    pub memory_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Host {
    pub cpus: u32,
    pub memory_bytes: u64,
    pub used: Usage,
}

#[must_use]
pub fn of_host() -> Option<Host> {
    let (stat, memory) = (fs::read_to_string("/proc/stat").ok()?, fs::read_to_string("/proc/meminfo").ok()?);
    let times: Vec<u64> =
        stat.lines().next()?.split_whitespace().filter_map(|time| time.parse().ok()).collect();
    let [user, nice, system, _idle, _waiting, irq, soft_irq, ..] = times[..] else { return None };
    let cpus = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count().try_into().ok()?;
    let (total, available) = (bytes(&memory, "MemTotal:")?, bytes(&memory, "MemAvailable:")?);
    let cpu_ms = (user + nice + system + irq + soft_irq) * TICK_MS;
    Some(Host {
        cpus,
        memory_bytes: total,
        used: Usage { cpu_ms, memory_bytes: total.saturating_sub(available) },
    })
}

/// The sums over the descendants of each supervisor. Not every run has a cgroup.
#[must_use]
pub fn of_vms(state: &StateDir) -> BTreeMap<VmId, Usage> {
    let (mut children, mut left) = (BTreeMap::<u32, Vec<(u32, u64)>>::new(), Vec::new());
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        if let Some((parent, cpu_ms)) = parent_and_cpu(pid) {
            children.entry(parent).or_default().push((pid, cpu_ms));
        }
    }
    left.extend(children.keys().filter_map(|pid| Some((supervised_by(*pid, state)?, *pid))));
    let mut vms = BTreeMap::<VmId, Usage>::new();
    while let Some((vm, parent)) = left.pop() {
        let usage = vms.entry(vm).or_default();
        for (pid, cpu_ms) in children.remove(&parent).unwrap_or_default() {
            usage.cpu_ms += cpu_ms;
            usage.memory_bytes +=
                read(pid, "status").and_then(|status| bytes(&status, "VmRSS:")).unwrap_or(0);
            left.push((vm, pid));
        }
    }
    vms
}

fn read(pid: u32, file: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/{file}")).ok()
}

/// The CPU time includes children that have ended.
fn parent_and_cpu(pid: u32) -> Option<(u32, u64)> {
    let stat = read(pid, "stat")?;
    // The name of the process ends at the last bracket.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let parent = fields.nth(1)?.parse().ok()?;
    let ticks: u64 = fields.skip(9).take(4).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Some((parent, ticks * TICK_MS))
}

fn supervised_by(pid: u32, state: &StateDir) -> Option<VmId> {
    // Other users can start a process with any arguments.
    let owner = fs::metadata(format!("/proc/{pid}")).ok()?.uid();
    let arguments = [0, geteuid().as_raw()].contains(&owner).then(|| read(pid, "cmdline"))??;
    let [_, SUBCOMMAND, "--dir", dir, ""] = arguments.split('\0').collect::<Vec<_>>()[..] else {
        return None;
    };
    RunDir::new(dir).run().filter(|_| Path::new(dir).starts_with(state.root())).map(|run| run.vm)
}

/// The size in a line such as `MemTotal: 1024 kB`.
fn bytes(text: &str, key: &str) -> Option<u64> {
    let size = text.lines().find_map(|line| line.strip_prefix(key))?;
    size.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib << 10)
}
