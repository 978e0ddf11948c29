//! Creates disks, and makes them larger, also those of running VMs.

use blixard_node::spec::VmName;
use serde_json::json;

use super::qemu_monitor::QemuMonitor;
use super::source::Source;
use super::{Copies, CopyError};
use crate::hypervisor::volumes::{self, Format, Size};

impl Copies {
    /// Creates an empty disk for a stopped VM.
    pub fn create_disk(&self, vm: &VmName, disk: &str, size: Size, format: Format) -> Result<(), CopyError> {
        let _lock = self.lock_stopped(vm)?;
        if Source::of_vm(self.state.root(), vm).is_ok_and(|disks| disks.find(vm, disk).is_ok()) {
            return Err(CopyError::DiskExists { vm: vm.clone(), disk: disk.into() });
        }
        let folder = volumes::folder(self.state.root(), vm);
        let created = volumes::create(&folder, disk, size, format);
        created.map_err(|reason| super::failed("cannot create the disk", reason))
    }

    /// Makes a disk larger, and returns the size that it had. `disk` is its name in the VM file, or the name of
    /// its file.
    pub fn resize(&self, vm: &VmName, disk: &str, size: Size) -> Result<Size, CopyError> {
        let _lock = self.lock(vm)?;
        let source = Source::of_vm(self.state.root(), vm)?;
        let (file, path) = source.find(vm, disk)?;
        let before = volumes::disk_size(&path).map_err(CopyError::at(&path))?;
        if size < before {
            return Err(CopyError::Shrinks { vm: vm.clone(), disk: disk.into(), size: before, wanted: size });
        }
        let Some(run) = self.state.living_run(vm).map_err(CopyError::at(self.state.root()))? else {
            volumes::grow(&path, size).map_err(|reason| super::failed("cannot resize the disk", reason))?;
            return Ok(before);
        };
        let folder = volumes::folder(self.state.root(), vm);
        // Other hypervisors cannot do it, and neither can a disk that the guest only reads.
        let running = || CopyError::Running { vm: vm.clone() };
        let silent = |error| {
            let reason = format!(
                "QEMU does not answer ({error}). Try again when \"blixard vm status {vm}\" shows that it runs."
            );
            super::failed("cannot resize the disk", reason)
        };
        let mut monitor = QemuMonitor::of_run(&run, &folder).map_err(silent)?.ok_or_else(running)?;
        let disks = monitor.written_disks().map_err(CopyError::at(&path))?;
        let device = disks.get(file).ok_or_else(running)?;
        let resized = monitor.ask("block_resize", &json!({ "device": device.name, "size": size.0 }));
        resized.map(|_| before).map_err(CopyError::at(&path))
    }
}
