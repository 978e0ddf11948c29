//! Gives a disk of one stopped VM to another.

use std::fs::File;
use std::io;
use std::path::Path;

use blixard_node::spec::VmName;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::source::Source;
use super::{Copies, CopyError};
use crate::hypervisor::volumes::{self, check_volume_name, prepare_folder};

impl Copies {
    /// Moves a disk to another VM, which need not exist. `name` is its name there, if it gets a new one.
    pub fn attach(
        &self,
        (from, disk): (&VmName, &str),
        to: &VmName,
        name: Option<&str>,
    ) -> Result<(), CopyError> {
        let refused = |reason| super::failed("cannot move the disk", reason);
        name.map_or(Ok(()), check_volume_name).map_err(refused)?;
        if from == to && name.is_none() {
            return Ok(());
        }
        let _lock = self.lock_stopped(from)?;
        let _other = if from == to { None } else { Some(self.lock_stopped(to)?) };
        let source = Source::of_vm(self.state.root(), from)?;
        let (file, path) = source.find(from, disk)?;
        let file = match (name, file.split_once('.')) {
            (Some(name), Some((_, format))) => format!("{name}.{format}"),
            (Some(name), None) => name.into(),
            (None, _) => file.clone(),
        };
        let folder = volumes::folder(self.state.root(), to);
        prepare_folder(&folder).map_err(refused)?;
        let is_taken = Source::of_vm(self.state.root(), to)
            .is_ok_and(|disks| disks.find(to, volumes::disk_name(&file)).is_ok());
        let taken = || CopyError::DiskExists { vm: to.clone(), disk: volumes::disk_name(&file).into() };
        if is_taken {
            return Err(taken());
        }
        match renameat_with(CWD, &path, CWD, folder.join(&file), RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => return Err(taken()),
            moved => moved.map_err(io::Error::from).map_err(CopyError::at(&path))?,
        }
        for (vm, folder) in [(to, &*folder), (from, path.parent().unwrap_or(Path::new("/")))] {
            self.state.used_volumes.update(vm, folder).map_err(CopyError::at(folder))?;
            File::open(folder).and_then(|folder| folder.sync_all()).map_err(CopyError::at(folder))?;
        }
        Ok(())
    }
}
