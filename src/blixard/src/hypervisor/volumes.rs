//! Disks of VMs, as files in one folder for each VM.
//!
//! A disk is created once, can grow, and never shrinks. Nothing overwrites what a guest has
//! written. The file name determines the format of a disk, because a guest can write any content.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use blixard_node::spec::VmName;
use clap::ValueEnum;
use serde::Deserialize;

use super::images::{Image, Images};
use super::payload::check_path;
use super::tool;

/// First bytes of a qcow2 image.
pub(super) const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

const QEMU_IMG_TIMEOUT: Duration = Duration::from_secs(60);

/// A disk, as a VM file describes it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disk {
    /// Name of the disk, unique within the VM.
    pub volume: String,
    /// Size, as in "1GiB". A larger size makes an existing disk grow; a smaller one has no effect.
    pub size: Size,
    #[serde(default)]
    pub format: Format,
    /// Image on this host with the initial content. A raw disk is a copy of it, and a qcow2 disk
    /// stores the differences to it.
    #[serde(default)]
    pub base: Option<PathBuf>,
    /// Whether the guest can only read the disk.
    #[serde(default)]
    pub readonly: bool,
    /// Whether the VM can do without the disk's content. It then starts on any host, with a new disk if
    /// there is none.
    #[serde(default)]
    pub ephemeral: bool,
}

/// A size, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Size(pub u64);

const UNITS: [(&str, u64); 4] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// As in a VM file, with the largest unit that gives a whole number.
impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNITS.iter().rev().find(|(_, bytes)| self.0 > 0 && self.0.is_multiple_of(*bytes)) {
            Some((unit, bytes)) => write!(f, "{}{unit}", self.0 / bytes),
            None => write!(f, "{} bytes", self.0),
        }
    }
}

/// The largest disk, in bytes.
const SIZE_MAX: u64 = 1 << 50;

impl Size {
    /// Checks the size of a new disk.
    pub fn of_disk(bytes: u64) -> Result<Self, String> {
        if (1..=SIZE_MAX).contains(&bytes) {
            return Ok(Self(bytes));
        }
        Err(format!("{bytes} bytes are no size of a disk: choose 1 to {SIZE_MAX}"))
    }
}

impl TryFrom<String> for Size {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let size = UNITS.iter().find_map(|(unit, bytes)| {
            let number: u64 = text.strip_suffix(unit)?.trim().parse().ok()?;
            Self::of_disk(number.checked_mul(*bytes)?).ok()
        });
        size.ok_or_else(|| {
            format!("invalid size {text:?}: write a whole number with KiB, MiB, GiB or TiB, as in \"1GiB\"")
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// The plain content, as a sparse file.
    #[default]
    Raw,
    /// QEMU's own format. Needs `qemu-img`.
    Qcow2,
}

impl Format {
    /// QEMU's name of the format, and the extension of the file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
        }
    }
}

/// Checks the disks in a VM file.
pub(super) fn check_disks(disks: &[Disk]) -> Result<(), String> {
    for Disk { volume, base, .. } in disks {
        check_volume_name(volume)?;
        base.as_deref().map_or(Ok(()), |base| check_path("base", base))?;
    }
    check_volumes_differ(disks.iter().map(|disk| &*disk.volume))
}

pub(super) fn check_volumes_differ<'a>(volumes: impl Iterator<Item = &'a str>) -> Result<(), String> {
    let mut known = BTreeSet::new();
    for volume in volumes {
        if !known.insert(volume) {
            return Err(format!("two disks have the volume {volume:?}: give each disk its own"));
        }
    }
    Ok(())
}

pub(super) fn check_volume_name(volume: &str) -> Result<(), String> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    if volume.is_empty() || volume.len() > 32 || !volume.bytes().all(is_allowed) {
        return Err(format!("invalid volume {volume:?}: use 1 to 32 of a-z, 0-9 and '-'"));
    }
    Ok(())
}

/// The name of the disk in a file.
pub(super) fn disk_name(file: &str) -> &str {
    file.split_once('.').map_or(file, |(name, _)| name)
}

/// The folder with the disks and sockets of a VM.
pub(super) fn folder(state_dir: &Path, name: &VmName) -> PathBuf {
    state_dir.join("volumes").join(name.as_str())
}

pub(super) fn path(folder: &Path, disk: &Disk) -> PathBuf {
    let kind = if disk.ephemeral { EPHEMERAL } else { "" };
    folder.join(format!("{}{kind}.{}", disk.volume, disk.format.as_str()))
}

/// The socket of the QEMU guest agent, in the folder of a VM.
pub(super) const AGENT_SOCKET: &str = "agent.sock";

/// The socket of the VM's gateway.
pub(super) const GATEWAY_SOCKET: &str = "gateway.sock";

/// QEMU's monitor for the memory balloon. A copy keeps the other one busy for minutes.
pub(super) const BALLOON_SOCKET: &str = "balloon.sock";

/// A socket of QEMU's machine protocol (QMP), in the folder of a VM. Only for copies of its disks and
/// its memory.
pub(super) const MONITOR_SOCKET: &str = "monitor.sock";

/// The sockets of a QEMU that receives a VM from another host, in the folder of the VM.
pub(super) const MEMORY_SOCKET: &str = "memory.sock";
pub(super) const DISKS_SOCKET: &str = "disks.sock";

/// Exists in the folder of a VM while its disks arrive from another host. No disk can have this name.
pub(super) const INCOMPLETE: &str = ".incomplete";

/// The part of an ephemeral disk's file name before its format. No volume's name contains a dot.
pub(super) const EPHEMERAL: &str = ".ephemeral";

/// The size of the disks that a VM needs again, and the time of the last write. None if it has no such
/// disks.
pub(super) fn kept(folder: &Path) -> io::Result<Option<(u64, SystemTime)>> {
    let mut kept = None;
    for (_, metadata) in kept_files(folder)? {
        let (bytes, written) = kept.unwrap_or((0, SystemTime::UNIX_EPOCH));
        kept = Some((bytes + metadata.len(), metadata.modified()?.max(written)));
    }
    Ok(kept)
}

/// Whether a VM has disks that it needs again. Its folder need not exist.
pub(super) fn keeps_any(folder: &Path) -> Result<bool, String> {
    match kept_files(folder) {
        Ok(files) => Ok(!files.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(explain_error("cannot list the volumes", folder, &error)),
    }
}

/// The names of the disks that a VM needs again. Any other file counts too: the guests of `microvm-nix`
/// name their disks themselves.
pub(super) fn kept_files(folder: &Path) -> io::Result<Vec<(OsString, Metadata)>> {
    let mut kept = Vec::new();
    if is_incomplete(folder) {
        return Ok(kept);
    }
    for file in fs::read_dir(folder)? {
        let file = file?;
        let name = file.file_name();
        let text = name.to_string_lossy();
        let is_draft = text.ends_with(".draft");
        // A file may be removed at any time.
        let Ok(metadata) = file.metadata() else { continue };
        if metadata.is_file() && !is_draft && !text.contains(EPHEMERAL) {
            kept.push((name, metadata));
        }
    }
    Ok(kept)
}

/// Fails if [`prepare`] has not created all disks.
pub(super) fn check_prepared(folder: &Path, disks: &[Disk]) -> Result<(), String> {
    match disks.iter().map(|disk| path(folder, disk)).find(|path| !path.exists()) {
        Some(missing) => {
            Err(format!("{} is missing: the VM was not prepared on this host", missing.display()))
        }
        None => Ok(()),
    }
}

/// Whether [`prepare`] would create a disk from an image.
pub(super) fn copies_image(folder: &Path, disks: &[Disk]) -> bool {
    disks.iter().any(|disk| disk.base.is_some() && !path(folder, disk).exists())
}

/// Whether the disks in the folder of a VM are only a part of those on another host.
pub(super) fn is_incomplete(folder: &Path) -> bool {
    folder.join(INCOMPLETE).exists()
}

/// Notes that the disks have arrived, even if the host loses power now.
pub(super) fn set_complete(folder: &Path) -> io::Result<()> {
    match fs::remove_file(folder.join(INCOMPLETE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(folder)?.sync_all()),
    }
}

/// Creates the folder and the disks, and grows disks that are too small.
pub(super) fn prepare(folder: &Path, disks: &[Disk], images: &Images) -> Result<(), String> {
    prepare_folder(folder)?;
    disks.iter().try_for_each(|disk| {
        let base = || disk.base.as_deref().map(|base| open_base(base, images)).transpose();
        prepare_disk(folder, disk, base)
    })
}

/// Creates the folder, without the disks of a broken move.
pub(super) fn prepare_folder(folder: &Path) -> Result<(), String> {
    if is_incomplete(folder) {
        purge(folder)?;
    }
    create_private_folder(folder)
}

/// Creates an empty disk.
pub(super) fn create(folder: &Path, volume: &str, size: Size, format: Format) -> Result<(), String> {
    check_volume_name(volume)?;
    prepare_folder(folder)?;
    let disk = Disk { volume: volume.into(), size, format, base: None, readonly: false, ephemeral: false };
    prepare_disk(folder, &disk, || Ok(None))
}

pub(super) fn prepare_disk(
    folder: &Path,
    disk: &Disk,
    base: impl FnOnce() -> Result<Option<Image>, String>,
) -> Result<(), String> {
    let explain = |error| explain_error(&format!("volume {:?}", disk.volume), folder, &error);
    let other_format = match disk.format {
        Format::Raw => Format::Qcow2,
        Format::Qcow2 => Format::Raw,
    };
    let other = path(folder, &Disk { format: other_format, ..disk.clone() });
    if other.exists() {
        return Err(format!(
            "volume {:?} is a {} disk already and the VM file says {}: convert {} by hand, or use another volume",
            disk.volume,
            other_format.as_str(),
            disk.format.as_str(),
            other.display()
        ));
    }
    if disk.ephemeral && path(folder, &Disk { ephemeral: false, ..disk.clone() }).exists() {
        return Err(format!(
            "volume {0:?} has data, and the VM file says that it is ephemeral: remove that key, or run \"blixard volume detach VM {0}\"",
            disk.volume
        ));
    }
    let path = path(folder, disk);
    if !path.exists() {
        let base = base()?;
        // Created under another name, so that a crash leaves no incomplete disk.
        let draft = path.with_extension("draft");
        let _ = fs::remove_file(&draft);
        let created = match disk.format {
            Format::Raw => create_raw(&draft, base).map_err(explain),
            Format::Qcow2 => create_qcow2(&draft, disk.size, base),
        };
        let placed = created.and_then(|()| {
            // Unlike a rename, a link cannot replace an existing disk.
            let synced = File::open(&draft).and_then(|file| file.sync_all());
            synced.and_then(|()| fs::hard_link(&draft, &path)).map_err(explain)
        });
        let _ = fs::remove_file(&draft);
        placed?;
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(explain)?;
    }
    match disk.format {
        Format::Raw => grow_raw(&path, disk.size).map_err(explain),
        Format::Qcow2 => grow_qcow2(&path, disk.size),
    }
}

pub(super) fn is_qcow2(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == Format::Qcow2.as_str())
}

/// The size of a disk as the guest sees it.
pub(super) fn disk_size(path: &Path) -> io::Result<Size> {
    if is_qcow2(path) { qcow2_size(path) } else { fs::metadata(path).map(|file| file.len()) }.map(Size)
}

/// Makes the disk of a stopped VM larger, if it is smaller than `size`.
pub(super) fn grow(path: &Path, size: Size) -> Result<(), String> {
    if is_qcow2(path) {
        return grow_qcow2(path, size);
    }
    grow_raw(path, size).map_err(|error| with_path(path, &error).to_string())
}

fn open_base(path: &Path, images: &Images) -> Result<Image, String> {
    let image = images.open("base", path)?;
    if image.names_other_files() {
        let path = path.display();
        return Err(format!(
            "base {path} needs other files: make it independent with `qemu-img convert -O qcow2 {path} NEW`"
        ));
    }
    Ok(image)
}

fn create_raw(path: &Path, base: Option<Image>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let Some(base) = base else { return Ok(()) };
    let path = base.path.clone();
    if base.is_qcow2() {
        let reason = format!("{} is a qcow2 image, but a raw disk needs a raw one", path.display());
        return Err(io::Error::other(reason));
    }
    base.copy_to(&file).map_err(|error| with_path(&path, &error))
}

fn grow_raw(path: &Path, size: Size) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    if file.metadata()?.len() < size.0 {
        file.set_len(size.0)?;
        file.sync_all()?;
    }
    Ok(())
}

fn create_qcow2(path: &Path, size: Size, base: Option<Image>) -> Result<(), String> {
    let path = path.display().to_string();
    let Some(base) = base else {
        return qemu_img(&["create", "-q", "-f", "qcow2", &path, &size.0.to_string()], QEMU_IMG_TIMEOUT);
    };
    let base_format = if base.is_qcow2() { "qcow2" } else { "raw" };
    let base_size =
        if base.is_qcow2() { qcow2_size(&base.path) } else { base.path.metadata().map(|file| file.len()) };
    let size = base_size.map_err(|error| with_path(&base.path, &error).to_string())?.max(size.0).to_string();
    let base = base.path.display().to_string();
    // With `-u`, the program does not parse the base. Only QEMU does, in its sandbox.
    let args = ["create", "-q", "-f", "qcow2", "-u", "-F", base_format, "-b", &base, &path, &size];
    qemu_img(&args, QEMU_IMG_TIMEOUT)
}

fn grow_qcow2(path: &Path, size: Size) -> Result<(), String> {
    let known = qcow2_size(path).map_err(|error| with_path(path, &error).to_string())?;
    if known >= size.0 {
        return Ok(());
    }
    let args = ["resize", "-q", "-f", "qcow2", &path.display().to_string(), &size.0.to_string()];
    qemu_img(&args, QEMU_IMG_TIMEOUT)
}

/// Size of the disk in a qcow2 image: bytes 24 to 31 of its header (QEMU,
/// `docs/interop/qcow2.txt`).
pub(super) fn qcow2_size(path: &Path) -> io::Result<u64> {
    let mut header = [0_u8; 32];
    File::open(path)?.read_exact(&mut header)?;
    if !header.starts_with(QCOW2_MAGIC) {
        return Err(io::Error::other("it is not a qcow2 image"));
    }
    let mut size = [0_u8; 8];
    size.copy_from_slice(&header[24..]);
    Ok(u64::from_be_bytes(size))
}

pub(super) fn qemu_img(args: &[&str], timeout: Duration) -> Result<(), String> {
    let program = tool::find("qemu-img")
        .ok_or("qemu-img is not installed, and qcow2 disks need it: install it, or use format = \"raw\"")?;
    let outcome = tool::run(&program, args, timeout).map_err(|error| format!("qemu-img: {error}"))?;
    if outcome.is_ok() { Ok(()) } else { Err(format!("qemu-img {}: {}", args[0], outcome.complaint())) }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Creates a folder that only this user can enter.
pub(super) fn create_private_folder(folder: &Path) -> Result<(), String> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.map_err(|error| explain_error("cannot create a folder", folder, &error))
}

/// Describes a failed write below `folder`.
pub(super) fn explain_error(what: &str, folder: &Path, error: &io::Error) -> String {
    let folder = folder.display();
    if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return format!("{what}: no space is left in {folder}: free some and start the VM again");
    }
    format!("{what} in {folder}: {error}")
}

/// Removes a folder and everything in it.
pub(super) fn purge(folder: &Path) -> Result<(), String> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", folder.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::Config;
    use super::*;

    fn disk(format: Format, size: u64) -> Disk {
        Disk {
            volume: "data".into(),
            size: Size(size),
            format,
            base: None,
            readonly: false,
            ephemeral: false,
        }
    }

    fn prepare(folder: &Path, disk: Disk) -> Result<(), String> {
        let config = Config { image_dirs: Vec::new(), ..Config::new("/no/such/folder") };
        super::prepare(folder, &[disk], &Images::new(&config))
    }

    #[test]
    fn size_needs_whole_number_and_unit() {
        let size = |text: &str| Size::try_from(text.to_owned()).ok().map(|size| size.0);
        assert_eq!(size("1GiB"), Some(1 << 30));
        assert_eq!(size("16 KiB"), Some(16 << 10));
        for text in ["3KiB", "1536MiB", "2TiB"] {
            assert_eq!(Size(size(text).unwrap()).to_string(), text);
        }
        assert_eq!(Size(1_025).to_string(), "1025 bytes");
        for wrong in ["", "1", "1GB", "0MiB", "-1MiB", "1.5GiB", "99999999999TiB", "2048TiB"] {
            assert_eq!(size(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn disk_with_data_does_not_become_an_empty_ephemeral_one() {
        let (folder, disk) = (tempfile::tempdir().unwrap(), disk(Format::Raw, 512));
        prepare(folder.path(), disk.clone()).unwrap();
        let refused = prepare(folder.path(), Disk { ephemeral: true, ..disk }).unwrap_err();
        assert!(refused.contains("volume detach VM data"), "{refused}");
    }

    #[test]
    fn raw_disk_grows_and_is_neither_shrunk_nor_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("web");
        prepare(&folder, disk(Format::Raw, 1 << 20)).unwrap();
        let file = folder.join("data.raw");
        assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let mut content = b"QFI\xfbof the guest".to_vec();
        content.resize(1 << 20, 0);
        fs::write(&file, &content).unwrap();
        prepare(&folder, disk(Format::Raw, 1 << 19)).unwrap();
        assert_eq!(fs::read(&file).unwrap(), content, "a smaller size has no effect");
        prepare(&folder, disk(Format::Raw, 1 << 21)).unwrap();
        content.resize(1 << 21, 0);
        assert_eq!(fs::read(&file).unwrap(), content);
        let error = prepare(&folder, disk(Format::Qcow2, 1 << 20)).unwrap_err();
        assert!(
            error.starts_with("volume \"data\" is a raw disk already and the VM file says qcow2"),
            "{error}"
        );
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "no draft is left");
        purge(&folder).unwrap();
        purge(&folder).unwrap();
        assert!(!folder.exists());
    }

    #[test]
    fn only_disks_that_a_vm_needs_again_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        prepare(folder.path(), Disk { ephemeral: true, ..disk(Format::Raw, 4096) }).unwrap();
        assert!(folder.path().join("data.ephemeral.raw").exists());
        assert_eq!(kept(folder.path()).unwrap(), None);
        prepare(folder.path(), disk(Format::Raw, 8192)).unwrap();
        let (bytes, written) = kept(folder.path()).unwrap().expect("a disk");
        assert!(bytes == 8192 && written.elapsed().unwrap() < Duration::from_secs(60));
    }

    #[test]
    fn raw_disk_is_copy_of_its_base() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().join("base.img");
        fs::write(&base, b"system").unwrap();
        let with_base = Disk { base: Some(base.clone()), ..disk(Format::Raw, 4096) };
        prepare(folder.path(), with_base.clone()).unwrap();
        let content = fs::read(folder.path().join("data.raw")).unwrap();
        assert_eq!((&content[..6], content.len()), (&b"system"[..], 4096));
        fs::write(&base, b"another").unwrap();
        prepare(folder.path(), with_base.clone()).unwrap();
        assert_eq!(fs::read(folder.path().join("data.raw")).unwrap(), content);
        fs::write(&base, b"QFI\xfb").unwrap();
        let error = prepare(folder.path(), Disk { volume: "other".into(), ..with_base }).unwrap_err();
        assert!(error.contains("is a qcow2 image"), "{error}");
        assert!(!folder.path().join("other.raw").exists());
    }

    #[test]
    fn error_for_full_disk_says_what_to_do() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        assert_eq!(
            explain_error("volume \"a\"", Path::new("/v"), &full),
            "volume \"a\": no space is left in /v: free some and start the VM again"
        );
    }

    #[test]
    fn qcow2_disk_is_created_from_its_base_and_grows() {
        if tool::find("qemu-img").is_none() {
            eprintln!("skipped: qemu-img is not installed");
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().join("base.img");
        fs::write(&base, vec![1; 1 << 20]).unwrap();
        let file = folder.path().join("data.qcow2");
        prepare(folder.path(), Disk { base: Some(base), ..disk(Format::Qcow2, 1 << 16) }).unwrap();
        assert_eq!(qcow2_size(&file).unwrap(), 1 << 20, "as large as its base");
        prepare(folder.path(), disk(Format::Qcow2, 1 << 24)).unwrap();
        assert_eq!(qcow2_size(&file).unwrap(), 1 << 24);
        fs::write(&file, "no image, but long enough to have a header").unwrap();
        let error = prepare(folder.path(), disk(Format::Qcow2, 1)).unwrap_err();
        assert!(error.contains("not a qcow2 image"), "{error}");
    }
}
