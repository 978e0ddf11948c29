//! Writes the volumes of a VM into one file that needs no other.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use blixard_node::spec::VmName;

use super::archive::Form;
use super::source::Source;
use super::{CONVERT_MAX, Copies, CopyError, Watch, archive, failed};
use crate::hypervisor::images::Image;
use crate::hypervisor::tool;
use crate::hypervisor::volumes::qemu_img;

impl Copies {
    /// Writes a snapshot, or the volumes as they are now. A stopped VM cannot start meanwhile.
    pub fn export(
        &self,
        vm: &VmName,
        snapshot: Option<&VmName>,
        form: Form<'_>,
        out: impl Write,
        watch: Watch<'_>,
    ) -> Result<(), CopyError> {
        // After a transfer, only the copy counts. So it must contain the last write.
        let lock = if form.is_transfer { self.lock_replaceable(vm)? } else { self.lock(vm)? };
        let draft = self.new_draft()?;
        let (source, is_copy) = if let Some(name) = snapshot {
            self.read_snapshot(vm, name)?;
            (Source::of_folder(vm, &self.snapshot_folder(vm, name).join("volumes"))?, true)
        } else if self.copies_running(vm, draft.path(), watch)? {
            (Source::of_folder(vm, draft.path())?, true)
        } else {
            (Source::of_vm(self.state.root(), vm)?, false)
        };
        let merged = self.new_draft()?;
        let mut disks = Vec::new();
        for (name, path) in source.disks() {
            let path = self.merge(&path, &merged.path().join(name))?;
            disks.push((name.clone(), File::open(&path).map_err(CopyError::at(&path))?));
        }
        // Open files stay readable. So nothing is left if this process ends.
        drop((draft, merged));
        let _lock = (!is_copy).then_some(lock);
        let packed = archive::pack(vm.as_str(), &disks, form, out, watch);
        packed.map_err(|error| CopyError::Failed { what: "cannot export the volumes".into(), error })
    }

    /// Copies the volumes of a VM if it runs.
    fn copies_running(&self, vm: &VmName, to: &Path, watch: Watch<'_>) -> Result<bool, CopyError> {
        let run = self.state.living_run(vm).map_err(CopyError::at(self.state.root()))?;
        run.map(|_| self.copy_volumes(vm, to, watch)).transpose().map(|copied| copied.is_some())
    }

    /// Merges a disk with its base image, if it has one. Another host may not have the image.
    fn merge(&self, disk: &Path, to: &Path) -> Result<PathBuf, CopyError> {
        if base_of(disk).map_err(CopyError::at(disk))?.is_none() {
            return Ok(disk.into());
        }
        self.check_space(
            converted_len("qcow2", disk).map_err(|reason| failed("cannot measure a disk", reason))?,
        )?;
        let (disk, to_text) = (disk.display().to_string(), to.display().to_string());
        let args = ["convert", "-q", "-f", "qcow2", "-O", "qcow2", &disk, &to_text];
        qemu_img(&args, CONVERT_MAX).map_err(|reason| failed("cannot merge a disk with its base", reason))?;
        Ok(to.into())
    }
}

/// The size of a disk after its conversion to qcow2. A small file can map terabytes to one of its clusters.
pub(super) fn converted_len(format: &str, disk: &Path) -> Result<u64, String> {
    let program = tool::find("qemu-img").ok_or("qemu-img is not installed")?;
    let args = ["measure", "--output=json", "-f", format, "-O", "qcow2", &disk.display().to_string()];
    let outcome = tool::run(&program, &args, CONVERT_MAX).map_err(|error| error.to_string())?;
    let sizes: serde_json::Value = serde_json::from_str(&outcome.out).unwrap_or_default();
    sizes["required"].as_u64().ok_or_else(|| outcome.complaint())
}

/// The base image of a qcow2 disk. Its header has the place of the path in bytes 8 to 15, and the length in
/// bytes 16 to 19 (QEMU, `docs/interop/qcow2.txt`).
pub(in crate::hypervisor) fn base_of(disk: &Path) -> std::io::Result<Option<PathBuf>> {
    let is_qcow2 = disk.extension().is_some_and(|extension| extension == "qcow2");
    if !is_qcow2 || !Image::open(disk)?.names_other_files() {
        return Ok(None);
    }
    let file = File::open(disk)?;
    let (mut offset, mut len) = ([0; 8], [0; 4]);
    file.read_exact_at(&mut offset, 8)?;
    file.read_exact_at(&mut len, 16)?;
    // The longest path that QEMU accepts.
    let mut path = vec![0; u32::from_be_bytes(len).min(1_023) as usize];
    file.read_exact_at(&mut path, u64::from_be_bytes(offset))?;
    Ok(Some(String::from_utf8_lossy(&path).into_owned().into()))
}
