//! Cleanup after a run whose supervisor died: kills the remaining processes and records the end.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use blixard_node::hypervisor::Run;
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};
use tracing::warn;

use super::run_dir::{RunDir, StateDir, TOKEN_VAR};
use super::supervisor_protocol::{EndKind, Ended};
use crate::supervise::cgroup;

/// Kills every process that is in the run's cgroup, has the run's token in its environment, or has
/// the VM's lock open. They may take a moment to die.
///
/// A process that dropped the token and the lock, in a run without a cgroup, is not found.
pub(super) fn kill_processes(state: &StateDir, run: Run, dir: &RunDir, token: Option<&str>) {
    if let Some(cgroup) = dir.cgroup() {
        cgroup::kill(&cgroup);
    }
    kill_by_token_or_lock(token, &state.lock_path(run));
}

fn kill_by_token_or_lock(token: Option<&str>, lock: &Path) {
    let variable = token.map(|token| format!("{TOKEN_VAR}={token}"));
    let lock = fs::metadata(lock).ok().map(|file| (file.dev(), file.ino()));
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = process.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        let Some(pid) = pid.filter(|pid| *pid != getpid()) else {
            continue;
        };
        // Opened before the checks, so that the signal cannot reach a later process with this ID.
        let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else {
            continue;
        };
        let path = process.path();
        if variable.as_ref().is_some_and(|variable| has_variable(&path, variable.as_bytes()))
            || lock.is_some_and(|lock| has_own_files(&path) && has_open(&path, lock))
        {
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

fn has_variable(process: &Path, variable: &[u8]) -> bool {
    let environment = fs::read(process.join("environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|entry| entry == variable)
}

fn has_open(process: &Path, inode: (u64, u64)) -> bool {
    let mut files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    files.any(|fd| fs::metadata(fd.path()).is_ok_and(|file| (file.dev(), file.ino()) == inode))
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
        kill_by_token_or_lock(Some("cafe"), &lock);
        assert_eq!(with_token.wait().unwrap().signal(), Some(9));
        assert_eq!(with_lock.wait().unwrap().signal(), Some(9));
        assert!(unrelated.try_wait().unwrap().is_none());
        unrelated.kill().unwrap();
        unrelated.wait().unwrap();
    }
}
