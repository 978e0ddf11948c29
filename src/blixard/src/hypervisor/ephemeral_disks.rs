//! Keeps a new VM from using the ephemeral disks of an earlier VM with the same name.
//!
//! A host still has those disks if it was lost while the earlier VM was deleted.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use blixard_node::ids::VmId;

use super::volumes::EPHEMERAL;

/// Names the VM that the disks belong to. It is a link, because a link is created in one step.
const OWNER: &str = ".owner";

/// Removes the ephemeral disks in the folder of a VM, if they belong to another VM.
pub(super) fn remove_foreign(folder: &Path, vm: VmId) -> io::Result<()> {
    if fs::read_link(folder.join(OWNER)).is_ok_and(|owner| owner != Path::new(&vm.to_string())) {
        files(folder)?.iter().try_for_each(fs::remove_file)?;
        fs::remove_file(folder.join(OWNER))?;
    }
    Ok(())
}

/// Records the VM that the ephemeral disks belong to, if there are some.
pub(super) fn claim(folder: &Path, vm: VmId) -> io::Result<()> {
    if folder.exists() && !folder.join(OWNER).is_symlink() && !files(folder)?.is_empty() {
        symlink(vm.to_string(), folder.join(OWNER))?;
    }
    Ok(())
}

fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for file in fs::read_dir(folder)? {
        let file = file?;
        if file.file_name().to_string_lossy().contains(EPHEMERAL) && file.file_type()?.is_file() {
            files.push(file.path());
        }
    }
    Ok(files)
}
