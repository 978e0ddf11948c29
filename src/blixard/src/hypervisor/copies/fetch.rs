//! Copies the volumes of a VM from another host. After a broken copy, the next one continues it.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use blixard_node::spec::VmName;
use tracing::info;

use super::draft::{Draft, discard};
use super::known_blocks::HeldDisks;
use super::source::Source;
use super::{Copies, CopyError, Progress, Watch, archive, check_images, names_in};
use crate::hypervisor::disks::volumes_space;
use crate::hypervisor::volume_lock::VolumeLock;
use crate::hypervisor::volumes::{self, create_private_folder};

/// The folder with volumes that have not arrived completely, below the folder with the volumes.
pub(super) const FOLDER: &str = ".partial";

/// How long the volumes of a broken copy are kept after its last write.
const KEPT_MAX: Duration = Duration::from_secs(24 * 3_600);

impl Copies {
    /// Replaces the volumes of a stopped VM by those of another host. `connect` gets the disks whose blocks
    /// are here already, and returns the export of that host.
    pub fn fetch<R: Read>(
        &self,
        vm: &VmName,
        connect: impl FnOnce(HeldDisks) -> Result<R, CopyError>,
        watch: Watch<'_>,
    ) -> Result<(), CopyError> {
        let _lock = self.lock_replaceable(vm)?;
        let folder = self.volumes().join(FOLDER).join(vm.as_str());
        if !folder.exists() {
            self.begin_with_old_volumes(vm, &folder, watch)?;
        }
        let input = BufReader::new(connect(held_disks(vm, &folder)?)?);
        let allow = |header: &archive::Header| self.check_new_data(&folder, header.data);
        archive::unpack(input, &folder, allow, &mut |progress| {
            // VMs may fill the disk meanwhile.
            self.check_space(0).map_err(|error| match error {
                CopyError::NoSpace { free, .. } => {
                    io::Error::other(CopyError::NoSpace { needed: progress.total - progress.copied, free })
                }
                error => io::Error::other(error),
            })?;
            watch(progress)
        })?;
        check_images(&folder)?;
        self.replace_volumes(Draft::of(folder), vm)
    }

    /// Most blocks of older volumes are still the same. They need not be sent if there is space for a copy.
    fn begin_with_old_volumes(&self, vm: &VmName, folder: &Path, watch: Watch<'_>) -> Result<(), CopyError> {
        create_private_folder(folder).map_err(|reason| super::failed("cannot copy the volumes", reason))?;
        match Source::of_vm(self.state.root(), vm) {
            Ok(old) if self.check_space(old.data).is_ok() => {
                old.copy(folder, &mut |_| watch(Progress::default()))
            }
            Ok(_) | Err(CopyError::NoVolumes { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn held_disks(vm: &VmName, folder: &Path) -> Result<HeldDisks, CopyError> {
    let source = match Source::of_folder(vm, folder) {
        Err(CopyError::NoVolumes { .. }) => return Ok(HeldDisks(Vec::new())),
        source => source?,
    };
    let open = |(name, path): (&String, PathBuf)| {
        File::open(&path).map(|file| (name.clone(), file)).map_err(CopyError::at(&path))
    };
    source.disks().map(open).collect::<Result<_, _>>().map(HeldDisks)
}

/// Removes the volumes of broken copies that nobody has continued for a day, or all if the disk is nearly full.
pub(super) fn remove_abandoned(state_dir: &Path) {
    let volumes = state_dir.join("volumes");
    let is_low = volumes_space(state_dir).is_ok_and(|space| space.is_low());
    for vm in names_in(&volumes.join(FOLDER)).unwrap_or_default() {
        let folder = volumes.join(FOLDER).join(vm.as_str());
        if !(is_low || is_old(&folder)) {
            continue;
        }
        if let Ok(Some(_lock)) = VolumeLock::take(state_dir, &vm)
            && discard(&volumes, &folder).is_ok()
        {
            info!(%vm, is_low, "removed the volumes of a copy that was not completed");
        }
    }
}

fn is_old(folder: &Path) -> bool {
    let written = volumes::kept(folder).ok().flatten().map(|(_, written)| written);
    let written = written.or_else(|| fs::metadata(folder).and_then(|folder| folder.modified()).ok());
    written.is_none_or(|written| SystemTime::now().duration_since(written).is_ok_and(|age| age > KEPT_MAX))
}
