//! The disks of a VM that comes from another host.
//!
//! Until all of them are here, they are a mixture of old and new data. So a file marks them as incomplete,
//! and nobody uses them. Afterwards, a link names the run that they came with.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use blixard_node::hypervisor::{HypervisorError, Run};
use blixard_node::spec::VmName;
use tracing::warn;

use crate::hypervisor::volume_lock::VolumeLock;
use crate::hypervisor::volumes;

/// Names the last run that has arrived. It is a link, because every regular file counts as a disk.
const ARRIVED: &str = ".arrived";

/// The last step of an arrival. Another thread makes it, because it waits for the disk.
#[derive(Debug, Default)]
pub(in crate::hypervisor) struct Arrival {
    last_step: Option<JoinHandle<io::Result<()>>>,
    /// The host has all of the VM, and keeps it after a power loss.
    pub(in crate::hypervisor) is_complete: bool,
}

impl Arrival {
    pub(in crate::hypervisor) fn is_pending(&self) -> bool {
        self.last_step.is_some()
    }

    /// Makes the last step, because QEMU has received everything. Returns its result once.
    pub(in crate::hypervisor) fn advance(
        &mut self,
        folder: &Path,
        run: Run,
    ) -> Option<Result<(), HypervisorError>> {
        if self.is_complete {
            return None;
        }
        match &self.last_step {
            None => {
                let folder = folder.to_owned();
                self.last_step = Some(thread::spawn(move || record(&folder, run)));
                None
            }
            Some(step) if !step.is_finished() => None,
            Some(_) => {
                let ended = self.last_step.take().map(JoinHandle::join);
                let result = ended.and_then(Result::ok).unwrap_or_else(|| Err(io::Error::other("panicked")));
                self.is_complete = result.is_ok();
                Some(result.map_err(|error| {
                    let reason = format!("cannot record that its disks have arrived: {error}");
                    HypervisorError::Start { reason }
                }))
            }
        }
    }
}

fn link_target(run: Run) -> PathBuf {
    format!("{}.{}", run.vm, run.epoch).into()
}

/// Whether the disks in the folder of a VM came with this run.
pub(in crate::hypervisor) fn has_arrived(folder: &Path, run: Run) -> bool {
    fs::read_link(folder.join(ARRIVED)).is_ok_and(|target| target == link_target(run))
}

fn record(folder: &Path, run: Run) -> io::Result<()> {
    // After a restart, the daemon repeats the last step for disks that are complete.
    if volumes::is_incomplete(folder) {
        let _ = fs::remove_file(folder.join(ARRIVED));
        symlink(link_target(run), folder.join(ARRIVED))?;
    }
    volumes::set_complete(folder)
}

/// Removes the disks of a VM that has not arrived.
pub(in crate::hypervisor) fn discard(state_dir: &Path, vm: &str) {
    let (state_dir, vm) = (state_dir.to_owned(), vm.to_owned());
    thread::spawn(move || {
        let folder = state_dir.join("volumes").join(&vm);
        let Ok(name) = VmName::new(vm) else { return };
        // If they are in use, the next preparation removes them.
        let Ok(Some(_lock)) = VolumeLock::take(&state_dir, &name) else { return };
        if volumes::is_incomplete(&folder)
            && let Err(error) = volumes::purge(&folder)
        {
            warn!(vm = %name, error, "cannot remove the disks of a VM that has not arrived");
        }
    });
}

/// The same for all VMs that an earlier daemon has left, except for those that run.
pub(in crate::hypervisor) fn discard_all_but(state_dir: &Path, running: &[&str]) {
    let folders = fs::read_dir(state_dir.join("volumes")).into_iter().flatten().flatten();
    let names = folders.map(|folder| folder.path()).filter(|folder| volumes::is_incomplete(folder));
    for name in names.filter_map(|folder: PathBuf| folder.file_name()?.to_str().map(str::to_owned)) {
        if !running.contains(&name.as_str()) {
            discard(state_dir, &name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use blixard_node::ids::{Epoch, VmId};

    use super::*;

    fn until(is_so: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_so() {
            assert!(began.elapsed() < Duration::from_secs(10));
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Otherwise, somebody could choose a mixture of old and new data.
    #[test]
    fn disks_count_only_when_all_have_arrived() {
        let state = tempfile::tempdir().unwrap();
        let folders = ["db", "web", "old"].map(|vm| state.path().join("volumes").join(vm));
        for folder in &folders {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join("data.raw"), "data").unwrap();
        }
        let [db, web, old] = &folders;
        let set_incomplete = |folder: &Path| fs::write(folder.join(volumes::INCOMPLETE), "").unwrap();
        set_incomplete(db);
        set_incomplete(web);
        assert_eq!(volumes::kept(db).unwrap(), None);
        let (mut arrival, run) = (Arrival::default(), Run { vm: VmId(7), epoch: Epoch(2) });
        let mut result = arrival.advance(db, run);
        while result.is_none() {
            result = arrival.advance(db, run);
        }
        assert!(result == Some(Ok(())) && arrival.is_complete && volumes::kept(db).unwrap().is_some());
        assert!(has_arrived(db, run) && !has_arrived(db, Run { epoch: Epoch(4), ..run }));
        assert_eq!(volumes::kept_files(db).unwrap().len(), 1, "the link is not a disk");
        set_incomplete(db);
        discard_all_but(state.path(), &["db"]);
        until(|| !web.exists());
        assert!(db.exists() && old.exists(), "one is still on its way, and the other complete");
    }
}
