//! Cleanup after a run whose supervisor died: kills the remaining processes and records the end.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use blixard_node::hypervisor::Run;
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};
use tracing::warn;

use super::run_dir::{RunDir, StateDir, TOKEN_VAR};
use super::supervisor_protocol::{EndKind, Ended};
use crate::supervise::cgroup;

/// A run whose processes must die, with its folder and its token.
pub(super) type Target<'a> = (Run, &'a RunDir, Option<&'a str>);

/// Kills every process that is in the cgroup of one of these runs, has its token in its environment, or has
/// its VM's lock open. They may take a moment to die.
///
/// This searches all processes of the host. A search for each run would miss the deadlines of many VMs.
/// A process that dropped the token and the lock, in a run without a cgroup, is not found.
pub(super) fn kill_processes(state: &StateDir, runs: &[Target<'_>]) {
    if runs.is_empty() {
        return;
    }
    runs.iter().filter_map(|(_, dir, _)| dir.cgroup()).for_each(|cgroup| cgroup::kill(&cgroup));
    let tokens = runs.iter().filter_map(|(.., token)| token.map(str::as_bytes)).collect();
    let locks = runs.iter().filter_map(|(run, ..)| inode(&state.lock_path(*run))).collect();
    kill_by_token_or_lock(&tokens, &locks);
}

fn kill_by_token_or_lock(tokens: &BTreeSet<&[u8]>, locks: &BTreeSet<(u64, u64)>) {
    // The token finds almost all, and is much faster to check than open files.
    kill_if(|process| has_token(process, tokens));
    if !locks.is_empty() {
        kill_if(|process| has_own_files(process) && has_open(process, locks));
    }
}

/// `must_die` gets the folder of a process in `/proc`.
fn kill_if(must_die: impl Fn(&Path) -> bool) {
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = process.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        let Some(pid) = pid.filter(|pid| *pid != getpid()) else {
            continue;
        };
        // Opened before the checks, so that the signal cannot reach a later process with this ID.
        let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else {
            continue;
        };
        if must_die(&process.path()) {
            let _ = pidfd_send_signal(&pidfd, Signal::KILL);
        }
    }
}

/// A new child of this process has all its open files, until it has executed its own program.
fn has_own_files(process: &Path) -> bool {
    let arguments = |process: &Path| fs::read(process.join("cmdline")).unwrap_or_default();
    let theirs = arguments(process);
    !theirs.is_empty() && theirs != arguments(Path::new("/proc/self"))
}

fn has_token(process: &Path, tokens: &BTreeSet<&[u8]>) -> bool {
    let environment = fs::read(process.join("environ")).unwrap_or_default();
    let entries = environment.split(|byte| *byte == 0);
    let mut found = entries.filter_map(|entry| entry.strip_prefix(TOKEN_VAR.as_bytes())?.strip_prefix(b"="));
    found.any(|token| tokens.contains(token))
}

fn has_open(process: &Path, inodes: &BTreeSet<(u64, u64)>) -> bool {
    let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    files.filter_map(|fd| inode(&fd.path())).any(|inode| inodes.contains(&inode))
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// Whether processes are left in the run's cgroup. They may have closed the lock.
pub(super) fn has_processes_in_cgroup(dir: &RunDir) -> bool {
    dir.cgroup().is_some_and(|cgroup| !cgroup::is_empty(&cgroup))
}

/// Removes what a killed supervisor left behind, except the run's folder.
pub(super) fn remove_sockets_and_cgroup(dir: &RunDir) {
    dir.remove_sockets();
    if let Some(cgroup) = dir.cgroup() {
        cgroup::remove(&cgroup);
    }
}

/// Records the end of a run without living processes, and releases the VM's lock.
pub(super) fn finish(state: &StateDir, run: Run, dir: &RunDir, lock: &File, reason: &str) -> Ended {
    // The supervisor may have recorded the end itself, just before it died.
    let ended = dir.end().unwrap_or_else(|| {
        let ended = Ended::new(EndKind::Crashed, reason);
        if let Err(error) = dir.write_end(&ended) {
            warn!(vm = %run.vm, %error, "could not record the end of a run");
        }
        ended
    });
    remove_sockets_and_cgroup(dir);
    let _ = fs::remove_file(state.lock_path(run));
    let _ = lock.unlock();
    ended
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_processes_with_token_or_lock_are_killed() {
        let folder = tempfile::tempdir().unwrap();
        let lock = folder.path().join("lock");
        let file = File::create(&lock).unwrap();
        let sleep = |token: &str, stdout: Stdio| {
            Command::new("sleep").arg("1000").env(TOKEN_VAR, token).stdout(stdout).spawn().unwrap()
        };
        let mut with_token = sleep("cafe", Stdio::null());
        let mut with_lock = sleep("", file.into());
        let mut unrelated = sleep("cafe2", Stdio::null());
        for child in [&with_token, &with_lock] {
            while !has_own_files(Path::new(&format!("/proc/{}", child.id()))) {
                std::thread::yield_now();
            }
        }
        kill_by_token_or_lock(&[&b"cafe"[..]].into(), &[inode(&lock).unwrap()].into());
        assert_eq!(with_token.wait().unwrap().signal(), Some(9));
        assert_eq!(with_lock.wait().unwrap().signal(), Some(9));
        assert!(unrelated.try_wait().unwrap().is_none());
        unrelated.kill().unwrap();
        unrelated.wait().unwrap();
    }
}
