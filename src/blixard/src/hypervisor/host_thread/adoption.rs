//! Takes over the runs that an earlier daemon has left.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use blixard_node::hypervisor::{Exit, Run};
use tracing::{info, warn};

use super::HostThread;
use crate::hypervisor::cleanup;
use crate::hypervisor::run_dir::{Record, RunDir};
use crate::hypervisor::running_vm::RunningVm;
use crate::hypervisor::supervisor_protocol::Ended;
use crate::supervise::boot_time;

/// How long a daemon tries to kill a run that it cannot adopt.
const KILL_LIMIT: Duration = Duration::from_secs(10);
const UNREADABLE: &str = "it was killed, because a new daemon could not read its record";

impl HostThread {
    /// Takes over the runs of earlier daemons.
    pub(super) fn adopt_runs(&mut self) -> io::Result<()> {
        let mut unreadable = Vec::new();
        for dir in self.state.attempts()? {
            let record = match dir.record() {
                Ok(record) => record,
                Err(error) => {
                    warn!(dir = %dir.path().display(), %error, "found a run without a readable record");
                    unreadable.push(dir);
                    continue;
                }
            };
            let run = Run::from(record.run);
            if record.plan.is_plain_program() {
                self.earlier.push((run.vm, record.plan.clone()));
            }
            if let Some(ended) = self.find_end(&dir, &record) {
                self.keep_ended(run, dir);
                if let Some(exit) = ended.unrequested_exit() {
                    self.report_exit(run, exit, ended.detail);
                }
            } else {
                info!(vm = %run.vm, epoch = %run.epoch, name = %record.name, "adopted a run");
                if record.plan.is_plain_program()
                    && let Some(reason) = self.backends.iter().find_map(|one| one.refuse_new().err())
                {
                    warn!(vm = %run.vm, name = %record.name, reason, "kept a VM that would be refused if it were new");
                }
                self.running.insert(run.vm, RunningVm::adopted(dir, record, boot_time()));
            }
        }
        unreadable.into_iter().try_for_each(|dir| self.discard(dir))
    }

    /// Ends an attempt without a readable record. Normally the daemon crashed before it started a supervisor.
    ///
    /// If the VM runs anyway, it is killed. No list would show it, and a pinned VM has no deadline.
    fn discard(&mut self, dir: RunDir) -> io::Result<()> {
        match dir.run().filter(|run| !self.running.contains_key(&run.vm) && !dir.has_ended()) {
            Some(run) if self.state.try_lock(run)?.is_none() => {
                let lock = self.kill_unknown(run, &dir)?;
                let ended = cleanup::finish(&self.state, run, &dir, &lock, UNREADABLE);
                self.keep_ended(run, dir);
                self.report_exit(run, Exit::Crashed, ended.detail);
            }
            _ => drop(dir.remove()),
        }
        Ok(())
    }

    /// Kills a run whose token is unknown, and takes its lock.
    fn kill_unknown(&self, run: Run, dir: &RunDir) -> io::Result<File> {
        let began = Instant::now();
        while began.elapsed() < KILL_LIMIT {
            cleanup::kill_processes(&self.state, &[(run, dir, None)]);
            if let Some(lock) = self.state.try_lock(run)?.filter(|_| !cleanup::has_processes_in_cgroup(dir)) {
                return Ok(lock);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let lock = self.state.lock_path(run);
        Err(io::Error::other(format!(
            "cannot kill the run {}, whose record is unreadable: end the processes that hold {}, or reboot",
            dir.name(),
            lock.display()
        )))
    }

    /// The end of a run of an earlier daemon. `None` if it is alive, or if it needs cleanup.
    fn find_end(&self, dir: &RunDir, record: &Record) -> Option<Ended> {
        if let Some(ended) = dir.end() {
            return Some(ended);
        }
        let run = Run::from(record.run);
        let lock = self.state.try_lock(run).ok()??;
        if dir.end().is_some() || record.boot != self.boot_id {
            return Some(cleanup::finish(&self.state, run, dir, &lock, "the host was restarted"));
        }
        if !record.plan.after.is_empty() || cleanup::has_processes_in_cgroup(dir) {
            // The host thread adopts the run, finds no supervisor, and cleans up.
            return None;
        }
        cleanup::kill_processes(&self.state, &[(run, dir, Some(&record.token))]);
        Some(cleanup::finish(&self.state, run, dir, &lock, "its supervisor was killed"))
    }
}
