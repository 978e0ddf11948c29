//! Finds, signals and kills the descendants of this process. The supervisor adopts all orphans
//! among them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group, pidfd_open,
    pidfd_send_signal, wait, waitpid,
};

use super::boot_time;

/// Limit of searches for processes that were created since the last search.
const SEARCHES_MAX: u32 = 16;

/// Kills all descendants and waits for them. Returns the exit status of `first`, which must not
/// have been waited for: until then, no other process can have its ID.
pub(super) fn kill_all(first: Option<Pid>) -> Option<WaitStatus> {
    let mut first_status = None;
    if let Some(first) = first {
        let _ = kill_process_group(first, Signal::KILL);
    }
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if Some(pid) == first => first_status = Some(status),
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => {
                for child in children() {
                    let _ = kill_process(child, Signal::KILL);
                }
                thread::sleep(Duration::from_millis(1));
            }
            // No child is left.
            Err(_) => return first_status,
        }
    }
}

/// The exit status of a child, if it is dead.
pub(super) fn try_wait(child: Pid) -> Option<WaitStatus> {
    waitpid(Some(child), WaitOptions::NOHANG).ok().flatten().map(|(_, status)| status)
}

/// Waits for dead orphans: all children except `others`.
pub(super) fn reap_orphans(others: &[Pid]) {
    for child in children().into_iter().filter(|child| !others.contains(child)) {
        let _ = try_wait(child);
    }
}

/// The children of this process. Their IDs cannot be reused before this process has waited for
/// them.
fn children() -> Vec<Pid> {
    Children::now().of(getpid())
}

/// Where the children of a process are found.
enum Children {
    /// In the kernel's list for each thread.
    Listed,
    /// Among all processes of the host, each with its parent. For kernels without `CONFIG_PROC_CHILDREN`.
    ///
    /// If many supervisors search at once, they miss the time in which they must freeze their VMs.
    Searched(Vec<(Pid, Pid)>),
}

impl Children {
    fn now() -> Self {
        if kernel_lists_children() { Self::Listed } else { Self::search() }
    }

    fn search() -> Self {
        Self::Searched(all_pids().filter_map(|pid| Some((pid, parent_and_start_time(pid)?.0))).collect())
    }

    fn of(&self, parent: Pid) -> Vec<Pid> {
        match self {
            Self::Listed => {
                let lists: String = thread_files(parent, "children").collect();
                lists.split_whitespace().filter_map(parse_pid).collect()
            }
            Self::Searched(all) => all.iter().filter(|(_, of)| *of == parent).map(|(pid, _)| *pid).collect(),
        }
    }
}

pub(crate) fn kernel_lists_children() -> bool {
    Path::new("/proc/thread-self/children").exists()
}

/// The text of the file `name` of each thread of a process.
fn thread_files(pid: Pid, name: &str) -> impl Iterator<Item = String> {
    threads(pid).filter_map(move |thread| fs::read_to_string(thread.join(name)).ok())
}

fn threads(pid: Pid) -> impl Iterator<Item = PathBuf> {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    threads.into_iter().flatten().flatten().map(|thread| thread.path())
}

/// Sends `signal` to all descendants, including those that are created meanwhile.
pub(super) fn signal_all(signal: Signal) {
    let mut signaled = BTreeSet::new();
    for _ in 0..SEARCHES_MAX {
        let before = signaled.len();
        for (pid, started_at) in descendants() {
            let key = (pid.as_raw_nonzero(), started_at);
            // Opened before the start time is checked, so that no later process with this ID gets
            // it.
            if !signaled.contains(&key)
                && let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty())
                && start_time(pid) == Some(started_at)
            {
                let _ = pidfd_send_signal(&pidfd, signal);
                signaled.insert(key);
            }
        }
        if signaled.len() == before {
            return;
        }
    }
}

/// Stops all descendants. Returns whether none of their threads executes any more. The last try begins at
/// `until`.
pub(super) fn stop_all(until: u64) -> bool {
    let mut pause = Duration::from_millis(1);
    loop {
        let is_last_try = boot_time() >= until;
        signal_all(Signal::STOP);
        // The kernel's lists are only complete while the processes are stopped, so they are read again.
        let found = descendants();
        if found.iter().all(|(pid, _)| is_stopped(*pid)) && descendants() == found {
            return true;
        }
        if is_last_try {
            return false;
        }
        // A process needs a CPU to stop, and all supervisors of the host compete for it now.
        pause *= 4;
        thread::sleep(pause.min(Duration::from_nanos(until.saturating_sub(boot_time()))));
    }
}

/// The functions in which different kernels wait for the child of a `vfork`.
const VFORK_WAITS: [&str; 3] = ["kernel_clone", "_do_fork", "wait_for_vfork_done"];

/// Whether all threads of a process are stopped or dead, or wait for a child that must be stopped too.
fn is_stopped(pid: Pid) -> bool {
    threads(pid).all(|thread| {
        let read = |name| fs::read_to_string(thread.join(name)).unwrap_or_default();
        // The state comes after the name, which ends at the last bracket.
        match read("stat").rsplit_once(") ").and_then(|(_, rest)| rest.chars().next()) {
            // After `vfork`, a thread waits for its child. It never stops while that child is stopped.
            Some('D') => VFORK_WAITS.contains(&read("wchan").as_str()),
            state => state.is_none_or(|state| "TtZX".contains(state)),
        }
    })
}

/// All descendants of this process, with their start times.
pub(super) fn descendants() -> Vec<(Pid, u64)> {
    let children = Children::now();
    let mut family = BTreeSet::from([getpid().as_raw_nonzero()]);
    let (mut found, mut next) = (Vec::new(), children.of(getpid()));
    while let Some(pid) = next.pop() {
        // Another process may have got this ID since it was listed.
        if let Some((parent, started_at)) = parent_and_start_time(pid)
            && family.contains(&parent.as_raw_nonzero())
            && family.insert(pid.as_raw_nonzero())
        {
            found.push((pid, started_at));
            next.extend(children.of(pid));
        }
    }
    found
}

fn all_pids() -> impl Iterator<Item = Pid> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|entry| parse_pid(entry.file_name().to_str()?))
}

/// Start time of a process, in kernel ticks since boot. Together with its ID, it identifies the
/// process.
pub(crate) fn start_time(pid: Pid) -> Option<u64> {
    parent_and_start_time(pid).map(|(_, started_at)| started_at)
}

fn parent_and_start_time(pid: Pid) -> Option<(Pid, u64)> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The process name can contain spaces and brackets. It ends at the last bracket.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((parse_pid(fields.nth(1)?)?, fields.nth(17)?.parse().ok()?))
}

fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().and_then(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn child_is_found_with_and_without_kernel_support() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let (fast, slow) = (children(), Children::search().of(getpid()));
        child.kill().unwrap();
        child.wait().unwrap();
        let pid = Pid::from_child(&child);
        assert!(fast.contains(&pid));
        assert!(slow.contains(&pid));
    }

    #[test]
    fn descendant_is_found_with_its_start_time() {
        let mut shell = Command::new("/bin/sh").args(["-c", "sleep 1000 & wait"]).spawn().unwrap();
        let shell_pid = Pid::from_child(&shell);
        let is_child = |(pid, _): &(Pid, u64)| {
            parent_and_start_time(*pid).is_some_and(|(parent, _)| parent == shell_pid)
        };
        let (sleep, started_at) = loop {
            if let Some(found) = descendants().into_iter().find(is_child) {
                break found;
            }
            thread::sleep(Duration::from_millis(5));
        };
        let shell_started_at = start_time(shell_pid).unwrap();
        assert!(shell_started_at > 0 && started_at >= shell_started_at);
        kill_process(sleep, Signal::KILL).unwrap();
        shell.wait().unwrap();
    }
}
