//! The VMs that have had volumes on this host. If those volumes vanish, the VM does not start with new ones.
//!
//! Each VM has an empty file beside the store, because the volumes may be on a file system that is not mounted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use blixard_node::spec::VmName;

use super::copies::names_in;
use super::volumes::{self, create_private_folder, explain_error, kept};

#[derive(Clone, Debug)]
pub(super) struct UsedVolumes(PathBuf);

impl UsedVolumes {
    pub(super) fn in_folder(data_dir: &Path) -> Self {
        Self(data_dir.join("used-volumes"))
    }

    pub(super) fn has(&self, vm: &VmName) -> bool {
        self.file(vm).exists()
    }

    fn file(&self, vm: &VmName) -> PathBuf {
        self.0.join(vm.as_str())
    }

    /// Fails if the volumes of a VM have vanished.
    pub(super) fn check(&self, state_dir: &Path, vm: &VmName) -> Result<(), String> {
        let folder = volumes::folder(state_dir, vm);
        if !self.has(vm) || volumes::keeps_any(&folder)? {
            return Ok(());
        }
        Err(format!(
            "its volumes are missing in {}: mount or import them. To start with new ones, remove the file {} on its host",
            folder.display(),
            self.file(vm).display()
        ))
    }

    /// Fails if the volumes of any VM have vanished.
    pub(super) fn check_all(&self, state_dir: &Path) -> Result<(), String> {
        let vms = names_in(&self.0).map_err(|error| explain_error("cannot list the VMs", &self.0, &error))?;
        vms.iter()
            .try_for_each(|vm| self.check(state_dir, vm).map_err(|reason| format!("VM \"{vm}\": {reason}")))
    }

    /// Records the VM if there are volumes in `folder`, and forgets it otherwise.
    pub(super) fn update(&self, vm: &VmName, folder: &Path) -> io::Result<()> {
        if kept(folder)?.is_some() { self.add(vm).map_err(io::Error::other) } else { self.remove(vm) }
    }

    pub(super) fn add(&self, vm: &VmName) -> Result<(), String> {
        create_private_folder(&self.0)?;
        let created = File::create(self.file(vm));
        created.map(drop).map_err(|error| explain_error("cannot record the volumes", &self.0, &error))
    }

    /// Must be called before the volumes are removed on purpose. If a power loss undoes it, the next start says what to do.
    pub(super) fn remove(&self, vm: &VmName) -> io::Result<()> {
        match fs::remove_file(self.file(vm)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
