//! Copies the disks of a running QEMU guest without a pause, for file systems that cannot share blocks.
//!
//! QEMU copies what the disks contain when the copy begins. Before the guest overwrites a part that is not
//! copied yet, QEMU copies that part (`drive-backup` in `qapi/block-core.json`).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::copy_file::copy;
use super::qemu_monitor::{Device, QemuMonitor};
use super::source::Source;
use super::{CONVERT_MAX, Progress, Watch};
use crate::hypervisor::run_dir::RunDir;
use crate::hypervisor::volumes::qemu_img;

/// How long QEMU may take to end earlier copies.
const END_MAX: Duration = Duration::from_secs(10);

/// How often to ask how far the copy is.
const POLL: Duration = Duration::from_millis(200);

/// The copies that QEMU makes. Those that are not complete end when it is dropped.
#[derive(Debug)]
pub(super) struct QemuBackup {
    monitor: QemuMonitor,
    /// The copies that QEMU makes, as qcow2 images, and the names of those that must become raw.
    raw: Vec<(PathBuf, PathBuf)>,
    /// Disks to which the guest does not write.
    others: Vec<(PathBuf, PathBuf)>,
}

impl QemuBackup {
    /// Connects to the VM with this folder. Fails if it is no QEMU, or if an older version has started it.
    pub(super) fn connect(run: &RunDir, folder: &Path) -> io::Result<Self> {
        let monitor = QemuMonitor::of_run(run, folder)?.ok_or(io::ErrorKind::Unsupported)?;
        let mut backup = Self { monitor, raw: Vec::new(), others: Vec::new() };
        // An earlier daemon may have left some.
        backup.end_jobs()?;
        Ok(backup)
    }

    /// Begins to copy all disks. All copies are of this moment.
    pub(super) fn begin(&mut self, source: &Source, to: &Path) -> io::Result<()> {
        let devices = self.monitor.written_disks()?;
        let mut actions = Vec::new();
        for (name, path) in source.disks() {
            let place = to.join(name);
            let Some(Device { name: device, format }) = devices.get(name) else {
                self.others.push((path, place));
                continue;
            };
            let image = if format == "qcow2" { place.clone() } else { to.join(format!("{name}.draft")) };
            actions.push(json!({ "type": "drive-backup", "data": {
                "device": device, "job-id": format!("copy-{device}"), "target": image, "format": "qcow2",
                // Without the content of a base image.
                "sync": "top", "auto-dismiss": false,
            }}));
            if image != place {
                self.raw.push((image, place));
            }
        }
        self.monitor.ask("transaction", &json!({ "actions": actions })).map(drop)
    }

    /// Waits until everything is copied.
    pub(super) fn finish(mut self, watch: Watch<'_>) -> io::Result<()> {
        let copied = loop {
            let jobs = self.monitor.ask("query-jobs", &json!({}))?;
            let jobs = jobs.as_array().map_or(&[][..], Vec::as_slice);
            if let Some(error) = jobs.iter().find_map(|job| job.get("error")) {
                return Err(io::Error::other(error.as_str().unwrap_or("the copy has failed").to_owned()));
            }
            let sum = |key: &str| jobs.iter().filter_map(|job| job[key].as_u64()).sum::<u64>();
            let progress = Progress { copied: sum("current-progress"), total: sum("total-progress") };
            watch(progress)?;
            if jobs.iter().all(|job| job["status"] == "concluded") {
                break progress;
            }
            thread::sleep(POLL);
        };
        for (image, disk) in &self.raw {
            let (from, to) = (image.display().to_string(), disk.display().to_string());
            let args = ["convert", "-q", "-f", "qcow2", "-O", "raw", &from, &to];
            qemu_img(&args, CONVERT_MAX).map_err(io::Error::other)?;
            fs::remove_file(image)?;
        }
        self.others.iter().try_for_each(|(from, to)| copy(from, to, &mut |_| watch(copied)))
    }

    /// Ends all copies, and makes QEMU forget them.
    fn end_jobs(&mut self) -> io::Result<()> {
        let until = Instant::now() + END_MAX;
        loop {
            let jobs = self.monitor.ask("query-jobs", &json!({}))?;
            let jobs = jobs.as_array().map_or(&[][..], Vec::as_slice);
            if jobs.is_empty() {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            for job in jobs {
                let command = if job["status"] == "concluded" { "job-dismiss" } else { "job-cancel" };
                // It may have ended in between.
                let _ = self.monitor.ask(command, &json!({ "id": job["id"] }));
            }
            thread::sleep(POLL / 10);
        }
    }
}

impl Drop for QemuBackup {
    fn drop(&mut self) {
        // If the VM has ended, there is nothing to end.
        let _ = self.end_jobs();
    }
}
