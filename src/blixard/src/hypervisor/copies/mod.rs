//! Snapshots and copies of the volumes on this host.
//!
//! ```text
//! STATE/volumes/web/                     the volumes of the VM "web"
//! STATE/volumes/.snapshots/web/monday/   a snapshot of them
//!   snapshot.json                        when it was taken, and the state of the guest
//!   volumes/                             copies of the volumes
//! STATE/volumes/.snapshots/web/schedule.json   how often the host takes one by itself
//! STATE/volumes/.drafts/0/               a copy that is not complete yet
//! STATE/volumes/.partial/web/            volumes that another host has not sent completely yet
//! ```
//!
//! A copy shares its blocks with the original if the file system can do that (XFS, Btrfs). It is built as a
//! [`Draft`], and moved to its place in one step. The daemon removes old drafts when it starts.

pub mod archive;
mod attach;
mod copy_file;
mod draft;
mod error;
mod export;
mod fetch;
mod guest_agent;
pub(super) mod json_socket;
mod known_blocks;
pub(super) mod paused_vm;
mod publish;
mod qemu_backup;
pub(super) mod qemu_monitor;
mod resize;
mod schedule;
mod source;
mod upkeep;

use std::fs;
use std::io::{self, BufRead};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use blixard_node::ids::NodeId;
use blixard_node::space::Space;
use blixard_node::spec::VmName;
use serde::{Deserialize, Serialize};

use super::disks::volumes_space;
use super::images::Image;
use super::run_dir::StateDir;
use super::volume_lock::VolumeLock;
use super::volumes::{self, create_private_folder};
use draft::{Draft, discard};
use guest_agent::FrozenGuest;
use qemu_backup::QemuBackup;
use source::Source;

pub use error::CopyError;
pub(super) use export::base_of;
pub use known_blocks::{HeldDisks, Known, KnownBlocks};
pub use publish::StoppedDisk;
pub use schedule::Schedule;
pub(super) use schedule::remember as remember_schedule;
pub use upkeep::start_upkeep;

/// The folder with all snapshots, below the folder with the volumes.
const SNAPSHOTS: &str = ".snapshots";

/// The file that describes a snapshot.
const RECORD: &str = "snapshot.json";

/// How long an operation waits for the lock of the volumes.
const LOCK_MAX: Duration = Duration::from_secs(1);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// How long `qemu-img` may take to convert a disk.
pub(crate) const CONVERT_MAX: Duration = Duration::from_secs(3_600);

/// How far a copy is, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub copied: u64,
    pub total: u64,
}

/// Told how far a copy is. An error ends the copy.
pub type Watch<'a> = &'a mut dyn FnMut(Progress) -> io::Result<()>;

/// The state of the guest when a snapshot was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuestState {
    Stopped,
    /// The disks are as after a power loss.
    Running,
    /// The guest ran, and its file systems were frozen.
    Frozen,
}

impl GuestState {
    fn of_running(frozen: Option<&FrozenGuest>) -> Self {
        if frozen.is_some() { Self::Frozen } else { Self::Running }
    }
}

/// The content of `snapshot.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// Milliseconds since 1970.
    taken_ms: u64,
    guest: GuestState,
    /// Whether the host has taken it by itself, and removes it when there are enough newer ones.
    #[serde(default)]
    scheduled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub vm: VmName,
    pub name: VmName,
    /// Milliseconds since 1970.
    pub taken_ms: u64,
    /// The size of all volumes, as the guest sees it.
    pub bytes: u64,
    pub guest: GuestState,
}

/// All volumes and snapshots of this host. Its functions block.
#[derive(Clone, Debug)]
pub struct Copies {
    state: StateDir,
    me: NodeId,
}

impl Copies {
    #[must_use]
    pub fn new(state: StateDir, me: NodeId) -> Self {
        Self { state, me }
    }

    fn volumes(&self) -> PathBuf {
        self.state.root().join("volumes")
    }

    fn snapshot_folder(&self, vm: &VmName, name: &VmName) -> PathBuf {
        self.volumes().join(SNAPSHOTS).join(vm.as_str()).join(name.as_str())
    }

    /// Locks the volumes of a VM. Waits a moment, because a VM that starts has the lock, too.
    fn lock(&self, vm: &VmName) -> Result<VolumeLock, CopyError> {
        let until = Instant::now() + LOCK_MAX;
        loop {
            let lock = VolumeLock::take(self.state.root(), vm).map_err(CopyError::at(self.state.root()))?;
            match lock {
                Some(lock) => return Ok(lock),
                None if Instant::now() >= until => return Err(CopyError::Busy { vm: vm.clone() }),
                None => thread::sleep(LOCK_RETRY),
            }
        }
    }

    /// Locks the volumes of a VM that does not run on this host.
    fn lock_stopped(&self, vm: &VmName) -> Result<VolumeLock, CopyError> {
        let lock = self.lock(vm)?;
        match self.state.living_run(vm).map_err(CopyError::at(self.state.root()))? {
            Some(_) => Err(CopyError::Running { vm: vm.clone() }),
            None => Ok(lock),
        }
    }

    /// Locks the volumes of a stopped VM, if a copy can take their place.
    fn lock_replaceable(&self, vm: &VmName) -> Result<VolumeLock, CopyError> {
        let lock = self.lock_stopped(vm)?;
        check_no_subfolder(&volumes::folder(self.state.root(), vm))?;
        Ok(lock)
    }

    fn new_draft(&self) -> Result<Draft, CopyError> {
        Draft::new(&self.volumes()).map_err(CopyError::at(&self.volumes()))
    }

    /// Fails if the host would be low on space after a copy. It takes no new VMs then.
    fn check_space(&self, needed: u64) -> Result<(), CopyError> {
        let space = volumes_space(self.state.root()).map_err(CopyError::at(self.state.root()))?;
        if (Space { free: space.free.saturating_sub(needed), ..space }).is_low() {
            return Err(CopyError::NoSpace { needed, free: space.free });
        }
        Ok(())
    }

    /// Fails if there is no space for the rest of the data of disks in a folder.
    fn check_new_data(&self, folder: &Path, data: u64) -> Result<(), CopyError> {
        let disks = volumes::kept_files(folder).map_err(CopyError::at(folder))?;
        let used: u64 = disks.iter().map(|(_, disk)| disk.blocks() * 512).sum();
        self.check_space(data.saturating_sub(used))
    }

    /// Takes a snapshot. Pauses a running VM meanwhile.
    pub fn snapshot(&self, vm: &VmName, name: &VmName, watch: Watch<'_>) -> Result<Snapshot, CopyError> {
        self.take_snapshot(vm, name, false, watch)
    }

    fn take_snapshot(
        &self,
        vm: &VmName,
        name: &VmName,
        scheduled: bool,
        watch: Watch<'_>,
    ) -> Result<Snapshot, CopyError> {
        let _lock = self.lock(vm)?;
        let place = self.snapshot_folder(vm, name);
        if place.exists() {
            return Err(CopyError::SnapshotExists { vm: vm.clone(), name: name.clone() });
        }
        let draft = self.new_draft()?;
        let copies = draft.path().join("volumes");
        create_private_folder(&copies).map_err(|reason| failed("cannot take a snapshot", reason))?;
        let taken_ms = now_ms();
        let guest = self.copy_volumes(vm, &copies, watch)?;
        let record = Record { taken_ms, guest, scheduled };
        let text = serde_json::to_vec(&record).map_err(io::Error::from);
        text.and_then(|text| fs::write(draft.path().join(RECORD), text))
            .map_err(CopyError::at(draft.path()))?;
        if let Some(folder) = place.parent() {
            create_private_folder(folder).map_err(|reason| failed("cannot keep the snapshot", reason))?;
        }
        draft.place(&place).map_err(CopyError::at(&place))?;
        self.read_snapshot(vm, name)
    }

    /// Copies the volumes as they are now, and returns the state of the guest.
    fn copy_volumes(&self, vm: &VmName, to: &Path, watch: Watch<'_>) -> Result<GuestState, CopyError> {
        let source = Source::of_vm(self.state.root(), vm)?;
        let shares = copy_file::can_share(to).map_err(CopyError::at(to))?;
        self.check_space(if shares { 0 } else { source.data })?;
        let Some(run) = self.state.living_run(vm).map_err(CopyError::at(self.state.root()))? else {
            return source.copy(to, watch).map(|()| GuestState::Stopped);
        };
        if !shares {
            match QemuBackup::connect(&run, &volumes::folder(self.state.root(), vm)) {
                Ok(backup) => return self.copy_with_qemu(backup, vm, &source, to, watch),
                Err(_) if source.is_small() => {}
                Err(_) => return Err(source.too_long(vm)),
            }
        }
        source.sync()?;
        let guest = self.freeze(vm)?;
        source.copy_paused(vm, &run, to)?;
        Ok(GuestState::of_running(guest.as_ref()))
    }

    fn freeze(&self, vm: &VmName) -> Result<Option<FrozenGuest>, CopyError> {
        let folder = volumes::folder(self.state.root(), vm);
        FrozenGuest::freeze(&self.volumes(), &folder).map_err(CopyError::at(&folder))
    }

    /// Lets QEMU copy the disks while the VM runs on.
    fn copy_with_qemu(
        &self,
        mut backup: QemuBackup,
        vm: &VmName,
        source: &Source,
        to: &Path,
        watch: Watch<'_>,
    ) -> Result<GuestState, CopyError> {
        // Raw disks are there twice for a moment.
        self.check_space(source.data.saturating_mul(2))?;
        let failed = |error: io::Error| CopyError::NotPaused { vm: vm.clone(), reason: error.to_string() };
        let guest = self.freeze(vm)?;
        backup.begin(source, to).map_err(failed)?;
        let state = GuestState::of_running(guest.as_ref());
        drop(guest);
        backup.finish(watch).map_err(failed)?;
        Ok(state)
    }

    /// The snapshots of one VM or of all, ordered by VM and time.
    pub fn snapshots(&self, vm: Option<&VmName>) -> Result<Vec<Snapshot>, CopyError> {
        let folder = self.volumes().join(SNAPSHOTS);
        let vms = vm.map_or_else(|| names_in(&folder), |vm| Ok(vec![vm.clone()]));
        let mut all = Vec::new();
        for vm in vms.map_err(CopyError::at(&folder))? {
            let folder = folder.join(vm.as_str());
            let names = names_in(&folder).map_err(CopyError::at(&folder))?;
            // A snapshot may be deleted at any time.
            all.extend(names.iter().filter_map(|name| self.read_snapshot(&vm, name).ok()));
        }
        all.sort_by(|a, b| (&a.vm, a.taken_ms, &a.name).cmp(&(&b.vm, b.taken_ms, &b.name)));
        Ok(all)
    }

    fn read_snapshot(&self, vm: &VmName, name: &VmName) -> Result<Snapshot, CopyError> {
        let folder = self.snapshot_folder(vm, name);
        let record = match fs::read(folder.join(RECORD)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(CopyError::NoSnapshot { vm: vm.clone(), name: name.clone() });
            }
            record => record.map_err(CopyError::at(&folder))?,
        };
        let record: Record = serde_json::from_slice(&record)
            .map_err(|error| CopyError::at(&folder.join(RECORD))(error.into()))?;
        let kept = volumes::kept(&folder.join("volumes")).map_err(CopyError::at(&folder))?;
        let Record { taken_ms, guest, .. } = record;
        let bytes = kept.map_or(0, |(bytes, _)| bytes);
        Ok(Snapshot { vm: vm.clone(), name: name.clone(), taken_ms, bytes, guest })
    }

    /// Replaces the volumes of a stopped VM by those of its snapshot.
    pub fn restore(&self, vm: &VmName, snapshot: &VmName, watch: Watch<'_>) -> Result<(), CopyError> {
        let _lock = self.lock_replaceable(vm)?;
        self.use_snapshot((vm, snapshot), vm, watch)
    }

    /// Gives the volumes of a snapshot to a VM that has none.
    pub fn copy_to(
        &self,
        (vm, snapshot): (&VmName, &VmName),
        to: &VmName,
        watch: Watch<'_>,
    ) -> Result<(), CopyError> {
        let _lock = self.lock_replaceable(to)?;
        self.check_no_volumes(to, "choose another name for the copy")?;
        self.use_snapshot((vm, snapshot), to, watch)
    }

    fn use_snapshot(
        &self,
        (vm, snapshot): (&VmName, &VmName),
        to: &VmName,
        watch: Watch<'_>,
    ) -> Result<(), CopyError> {
        self.read_snapshot(vm, snapshot)?;
        let source = Source::of_folder(vm, &self.snapshot_folder(vm, snapshot).join("volumes"))?;
        let draft = self.new_draft()?;
        if !copy_file::can_share(draft.path()).map_err(CopyError::at(draft.path()))? {
            self.check_space(source.data)?;
        }
        source.copy(draft.path(), watch)?;
        self.replace_volumes(draft, to)
    }

    fn check_no_volumes(&self, vm: &VmName, fix: &'static str) -> Result<(), CopyError> {
        match Source::of_vm(self.state.root(), vm) {
            Err(CopyError::NoVolumes { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(CopyError::HasVolumes { vm: vm.clone(), node: self.me, fix }),
        }
    }

    fn replace_volumes(&self, draft: Draft, vm: &VmName) -> Result<(), CopyError> {
        let folder = volumes::folder(self.state.root(), vm);
        // The lock does not keep an operator from adding one during the copy.
        check_no_subfolder(&folder)?;
        draft
            .replace(&folder)
            .and_then(|()| self.state.used_volumes.update(vm, &folder))
            .map_err(CopyError::at(&folder))
    }

    pub fn delete_snapshot(&self, vm: &VmName, name: &VmName) -> Result<(), CopyError> {
        let _lock = self.lock(vm)?;
        let folder = self.snapshot_folder(vm, name);
        if !folder.exists() {
            return Err(CopyError::NoSnapshot { vm: vm.clone(), name: name.clone() });
        }
        discard(&self.volumes(), &folder).map_err(CopyError::at(&folder))
    }

    /// Deletes the volumes of a VM that does not run here, and their snapshots.
    pub fn delete_volumes(&self, vm: &VmName) -> Result<(), CopyError> {
        let _lock = self.lock_stopped(vm)?;
        let volumes = self.volumes();
        self.state.used_volumes.remove(vm).map_err(CopyError::at(&volumes))?;
        let all = [&volumes, &volumes.join(SNAPSHOTS), &volumes.join(fetch::FOLDER)];
        all.into_iter().try_for_each(|parent| {
            let folder = parent.join(vm.as_str());
            discard(&volumes, &folder).map_err(CopyError::at(&folder))
        })
    }

    /// Creates the volumes of a VM from the file of an export, or from several ones that follow each other.
    /// With `replace`, it may have some.
    pub fn import(
        &self,
        vm: &VmName,
        replace: bool,
        file: impl BufRead,
        watch: Watch<'_>,
    ) -> Result<(), CopyError> {
        let _lock = self.lock_replaceable(vm)?;
        if !replace {
            self.check_no_volumes(vm, "to replace them, add --replace")?;
        }
        let draft = self.new_draft()?;
        let allow = |header: &archive::Header| self.check_new_data(draft.path(), header.data);
        archive::unpack(file, draft.path(), allow, watch)?;
        check_images(draft.path())?;
        self.replace_volumes(draft, vm)
    }
}

/// No copy contains a subfolder, such as a share of a guest. So it must not be removed with the old volumes.
fn check_no_subfolder(folder: &Path) -> Result<(), CopyError> {
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let has_content = |entry: &fs::DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_dir())
            && !fs::read_dir(entry.path()).is_ok_and(|mut content| content.next().is_none())
    };
    entries.find(has_content).map_or(Ok(()), |entry| {
        let reason =
            format!("no copy contains the folder {}: move it elsewhere first", entry.path().display());
        Err(failed("cannot move or replace the volumes", reason))
    })
}

/// Refuses images that consist of several files. The others could be any files of this host.
fn check_images(folder: &Path) -> Result<(), CopyError> {
    for disk in fs::read_dir(folder).map_err(CopyError::at(folder))? {
        let path = disk.map_err(CopyError::at(folder))?.path();
        // A guest can write any header to a raw disk, and the hypervisor ignores it.
        let is_raw = path.extension().is_some_and(|extension| extension == volumes::Format::Raw.as_str());
        if !is_raw && Image::open(&path).map_err(CopyError::at(&path))?.names_other_files() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            return Err(CopyError::Damaged { reason: format!("the disk {name} needs other files") });
        }
    }
    Ok(())
}

/// Removes what earlier daemons have not completed, and thaws the guests that they have frozen.
pub(super) fn remove_drafts(state_dir: &Path) {
    let volumes = state_dir.join("volumes");
    let frozen = guest_agent::left_frozen(&volumes);
    let _ = fs::remove_dir_all(volumes.join(draft::FOLDER));
    guest_agent::thaw_all(&volumes, frozen);
}

/// Removes the snapshots and incomplete copies of a VM.
pub(super) fn purge(state_dir: &Path, vm: &VmName) -> Result<(), String> {
    let purge = |parent: &str| volumes::purge(&state_dir.join("volumes").join(parent).join(vm.as_str()));
    [SNAPSHOTS, fetch::FOLDER].into_iter().try_for_each(purge)
}

/// The names in a folder that are names of VMs or snapshots.
pub(super) fn names_in(folder: &Path) -> io::Result<Vec<VmName>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.filter_map(|entry| VmName::new(entry.ok()?.file_name().into_string().ok()?).ok());
    Ok(names.collect())
}

fn failed(what: &str, reason: String) -> CopyError {
    CopyError::Failed { what: what.into(), error: io::Error::other(reason) }
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
