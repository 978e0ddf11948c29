//! The fence of pools that `qemu-storage-daemon` serves over NBD. Runs on the storage server.
//!
//! A disk is open for one run of its VM: its export has the run in its name. Opening it for a later run
//! ends the older export and its connections, and waits until the writes that had arrived are done. The
//! file with the last run ensures that a delayed request of an earlier run changes nothing.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use blixard_node::hypervisor::Run;
use blixard_node::spec::VmName;
use blixard_node::state::hash::hash_of;
use serde_json::{Value, json};

use super::run_name;
use crate::hypervisor::copies::qemu_monitor::QemuMonitor;
use crate::hypervisor::run_dir::RunDir;
use crate::hypervisor::volumes::{Size, check_volume_name};

/// How long the last writes of an earlier run may take.
const CLOSE_MAX: Duration = Duration::from_secs(50);

const RETRY: Duration = Duration::from_millis(5);

/// A folder with disks, and the daemon that serves them.
///
/// ```text
/// FOLDER/web.data.raw    the content of the disk "data" of the VM "web"
/// FOLDER/web.data.run    the last run that has opened it, such as "vm12.e3"
/// ```
#[derive(Clone, Debug)]
pub struct DiskServer {
    pub folder: PathBuf,
    /// The QMP socket of `qemu-storage-daemon`.
    pub monitor: PathBuf,
}

impl DiskServer {
    /// Opens a disk for one run, and closes it for all earlier ones. Creates the disk if there is a size.
    ///
    /// # Errors
    ///
    /// A reason that names the fix. The disk is then open for no run, or for a later one.
    pub fn open(&self, disk: &str, run: &str, size: Option<Size>) -> Result<(), String> {
        check_disk_name(disk)?;
        let run = parse_run(run).ok_or_else(|| format!("invalid run {run:?}: write it as in vm12.e3"))?;
        let _lock = self.lock()?;
        if let Some(last) = self.last_run(disk)?.filter(|last| *last > run) {
            return Err(format!(
                "{} has opened the disk {disk} already, and {} is older; if the cluster is a new one, remove {}",
                run_name(last),
                run_name(run),
                self.run_path(disk).display()
            ));
        }
        // Recorded first: from here on, no earlier run can open the disk.
        self.write_run(disk, run).map_err(|error| format!("{}: {error}", self.run_path(disk).display()))?;
        let mut monitor = self.connect()?;
        close(&mut monitor, disk)?;
        self.prepare(disk, size)?;
        self.export(&mut monitor, disk, run)
    }

    /// Opens all disks for their last runs, after `qemu-storage-daemon` was started again. Returns the result
    /// for each disk.
    pub fn reopen(&self) -> Result<BTreeMap<String, Result<(), String>>, String> {
        let _lock = self.lock()?;
        let mut monitor = self.connect()?;
        let mut results = BTreeMap::new();
        let failed = |error| format!("{}: {error}", self.folder.display());
        for file in fs::read_dir(&self.folder).map_err(failed)? {
            let name = file.map_err(failed)?.file_name().to_string_lossy().into_owned();
            let Some(disk) = name.strip_suffix(".run").filter(|disk| check_disk_name(disk).is_ok()) else {
                continue;
            };
            if let Some(run) = self.last_run(disk).transpose()
                && self.path(disk).exists()
            {
                let result = run.and_then(|run| {
                    close(&mut monitor, disk)?;
                    self.export(&mut monitor, disk, run)
                });
                results.insert(disk.to_owned(), result);
            }
        }
        Ok(results)
    }

    fn path(&self, disk: &str) -> PathBuf {
        self.folder.join(format!("{disk}.raw"))
    }

    fn run_path(&self, disk: &str) -> PathBuf {
        self.folder.join(format!("{disk}.run"))
    }

    fn connect(&self) -> Result<QemuMonitor, String> {
        QemuMonitor::wait_at(&self.monitor).map_err(|error| {
            format!("qemu-storage-daemon does not answer at {}: {error}", self.monitor.display())
        })
    }

    /// Ensures that only one process opens disks.
    fn lock(&self) -> Result<File, String> {
        let folder = File::open(&self.folder);
        let locked = folder.and_then(|folder| folder.lock().map(|()| folder));
        locked.map_err(|error| format!("{}: {error}", self.folder.display()))
    }

    fn last_run(&self, disk: &str) -> Result<Option<Run>, String> {
        let path = self.run_path(disk);
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("{}: {error}", path.display())),
            Ok(text) => parse_run(text.trim()).map(Some).ok_or_else(|| {
                format!("{} is damaged: write the last run into it, as in vm12.e3", path.display())
            }),
        }
    }

    fn write_run(&self, disk: &str, run: Run) -> io::Result<()> {
        let (path, draft) = (self.run_path(disk), self.folder.join(format!("{disk}.run-draft")));
        let mut file = File::create(&draft)?;
        writeln!(file, "{}", run_name(run))?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        File::open(&self.folder)?.sync_all()
    }

    /// Creates or enlarges the disk's file, while nothing has it open.
    fn prepare(&self, disk: &str, size: Option<Size>) -> Result<(), String> {
        let path = self.path(disk);
        let failed = |error| format!("{}: {error}", path.display());
        let file = match size {
            None if !path.exists() => {
                return Err(format!(
                    "{} does not exist: create it, or add a size to the disk in the VM file",
                    path.display()
                ));
            }
            None => return Ok(()),
            Some(_) => OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&path),
        };
        let (file, size) = (file.map_err(failed)?, size.map_or(0, |size| size.0));
        if file.metadata().map_err(failed)?.len() < size {
            file.set_len(size).and_then(|()| file.sync_all()).map_err(failed)?;
            File::open(&self.folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
        }
        Ok(())
    }

    fn export(&self, monitor: &mut QemuMonitor, disk: &str, run: Run) -> Result<(), String> {
        let (id, name) = (id(disk), format!("{disk}.{}", run_name(run)));
        let failed = |error| format!("qemu-storage-daemon cannot open the disk {disk}: {error}");
        let file =
            json!({ "driver": "file", "node-name": id, "filename": self.path(disk), "discard": "unmap" });
        monitor.ask("blockdev-add", &file).map_err(failed)?;
        // Guests outlive a power loss of this server. They would not notice that its cache is lost.
        let export = json!({
            "type": "nbd", "id": id, "node-name": id, "name": name, "writable": true, "writethrough": true,
        });
        monitor.ask("block-export-add", &export).map(drop).map_err(failed)
    }
}

/// Ends the export of a disk, and waits until its last writes are done.
fn close(monitor: &mut QemuMonitor, disk: &str) -> Result<(), String> {
    let id = id(disk);
    let failed = |error| format!("qemu-storage-daemon cannot close the disk {disk}: {error}");
    let until = Instant::now() + CLOSE_MAX;
    let mut asked = false;
    while is_exported(monitor, &id).map_err(failed)? {
        if !asked {
            monitor.ask("block-export-del", &json!({ "id": id, "mode": "hard" })).map_err(failed)?;
            asked = true;
        } else if Instant::now() >= until {
            return Err(format!("the last writes to the disk {disk} take too long"));
        } else {
            sleep(RETRY);
        }
    }
    // Fails if the file is not open. If it stays open for another reason, QEMU refuses to open it again.
    let _ = monitor.ask("blockdev-del", &json!({ "node-name": id }));
    Ok(())
}

fn is_exported(monitor: &mut QemuMonitor, id: &str) -> io::Result<bool> {
    let list = monitor.ask("query-block-exports", &json!({}))?;
    let has_id = |entry: &Value| entry["id"].as_str() == Some(id);
    Ok(list.as_array().is_some_and(|list| list.iter().any(has_id)))
}

/// The name of a disk in `qemu-storage-daemon`, which allows 31 bytes.
fn id(disk: &str) -> String {
    format!("disk-{:016x}", hash_of(disk))
}

fn parse_run(text: &str) -> Option<Run> {
    RunDir::parse_name(text).filter(|run| run_name(*run) == text)
}

/// Checks a name such as `web.data`, which becomes a file name.
fn check_disk_name(disk: &str) -> Result<(), String> {
    let parts = disk.split_once('.');
    let is_valid =
        parts.is_some_and(|(vm, volume)| VmName::new(vm).is_ok() && check_volume_name(volume).is_ok());
    if is_valid { Ok(()) } else { Err(format!("invalid disk {disk:?}: write VM.VOLUME, as in web.data")) }
}

#[cfg(test)]
mod tests;
