//! An image that is not complete yet. It outlives a broken transfer, and enters the store in one step.

use std::cell::Cell;
use std::collections::btree_map::Entry;
use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use tracing::info;

use super::blocks::{self, Hasher};
use super::space::occupied;
use super::{
    Content, Digest, ImageError, MANIFEST, Manifest, Part, Result, Store, Stored, Watch, entries, sync,
};
use crate::hypervisor::images::Image;
use crate::hypervisor::volumes::{Size, create_private_folder, qcow2_size};

/// How often a transfer checks whether another one of the same image has ended.
const RETRY: Duration = Duration::from_millis(50);

/// The most that a draft of unknown size reserves in advance.
const STEP_MAX: u64 = 32 << 20;

/// Formats that would pass for a raw disk and never boot: name, offset and signature.
const OTHER_FORMATS: [(&str, usize, &[u8]); 7] = [
    ("VMDK", 0, b"KDMV"),
    ("VHDX", 0, b"vhdxfile"),
    ("VHD", 0, b"conectix"),
    ("VDI", 64, b"\x7f\x10\xda\xbe"),
    ("bzip2", 0, b"BZh"),
    ("zip", 0, b"PK\x03\x04"),
    ("tar", 257, b"ustar"),
];

pub struct Draft<'a> {
    store: &'a Store,
    folder: PathBuf,
    pub watch: Watch<'a>,
    written: Cell<u64>,
    reserved: Cell<u64>,
}

impl fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft").field("folder", &self.folder).finish_non_exhaustive()
    }
}

impl Store {
    /// Runs `work` in the draft with this key, once no other work does. Its files stay only after a
    /// broken transfer or a crash.
    pub fn with_draft<T>(
        &self,
        key: &Digest,
        watch: Watch<'_>,
        work: impl FnOnce(&Draft<'_>) -> Result<T>,
    ) -> Result<T> {
        let folder = self.drafts_folder().join(key.hex());
        while !self.claim(&folder) {
            watch("waiting for another transfer", 0, 0)?;
            thread::sleep(RETRY);
        }
        let written = Cell::new(occupied(&folder));
        let draft = Draft { store: self, folder, watch, written, reserved: Cell::new(0) };
        create_private_folder(&draft.folder).map_err(ImageError::Failed)?;
        let result = work(&draft);
        let _ = match result {
            // This removes only an empty folder.
            Err(ImageError::Transfer(_)) => fs::remove_dir(&draft.folder),
            _ => fs::remove_dir_all(&draft.folder),
        };
        result
    }

    fn claim(&self, folder: &Path) -> bool {
        let mut drafts = self.lock();
        let Entry::Vacant(entry) = drafts.entry(folder.into()) else { return false };
        entry.insert(0);
        true
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        self.store.lock().remove(&self.folder);
    }
}

impl Draft<'_> {
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Opens a file, with the content that an earlier attempt has left.
    pub fn open(&self, name: &str) -> Result<File> {
        Ok(File::options().write(true).create(true).truncate(false).open(self.path(name))?)
    }

    /// Creates an empty file.
    pub fn create(&self, name: &str) -> Result<File> {
        let file = File::create(self.path(name))?;
        self.written.set(occupied(&self.folder));
        Ok(file)
    }

    /// Reserves space for `more` bytes.
    pub fn reserve(&self, more: u64) -> Result<()> {
        // No store is that large, and sums of such numbers cannot overflow.
        let bytes = self.written.get() + more.min(1 << 52);
        if bytes > self.reserved.get() {
            self.store.reserve(&self.folder, bytes)?;
            self.reserved.set(bytes);
        }
        Ok(())
    }

    /// Writes to a file of this draft, within the limit of the store.
    pub fn write(&self, file: &File, offset: u64, data: &[u8]) -> Result<()> {
        let len = data.len() as u64;
        if self.written.get() + len > self.reserved.get() {
            self.reserve(len.max(STEP_MAX.min(self.store.limit.0 / 64)))?;
        }
        self.written.set(self.written.get() + len);
        Ok(file.write_all_at(data, offset)?)
    }

    pub(super) fn hash(&self, part: Part) -> Result<(Hasher, u64)> {
        let mut hasher = Hasher::default();
        let len = blocks::of_file(&self.path(part.as_str()), 0, &mut |offset, block| {
            hasher.add(offset, &block);
            (self.watch)("verifying", hasher.data(), 0)
        })?;
        Ok((hasher, len))
    }

    /// The identity of a part that is written completely.
    pub fn content(&self, part: Part) -> Result<Content> {
        self.hash(part).map(|(hasher, len)| hasher.finish(len))
    }

    /// Copies the kernel and the initrd of another image. Returns a manifest with them.
    pub fn copy_kernel(&self, from: &Stored) -> Result<Manifest> {
        let mut manifest = from.manifest.clone();
        manifest.parts.remove(&Part::Disk);
        for (part, content) in &manifest.parts {
            let file = self.create(part.as_str())?;
            file.set_len(content.len)?;
            blocks::of_file(&from.folder.join(part.as_str()), 0, &mut |at, block| {
                self.write(&file, at, &block)
            })?;
        }
        Ok(manifest)
    }

    /// Checks the image, and moves it into the store.
    pub fn finish(&self, manifest: &Manifest) -> Result<Stored> {
        let digest = Manifest::parse(&manifest.json())?.digest();
        if manifest.has(Part::Disk) {
            check_disk(&self.path(Part::Disk.as_str()))?;
        }
        for path in entries(&self.folder)? {
            if manifest.parts.keys().any(|part| path.ends_with(part.as_str())) {
                fs::set_permissions(&path, Permissions::from_mode(0o600))?;
                sync(&path)?;
            } else {
                fs::remove_file(path)?;
            }
        }
        fs::write(self.path(MANIFEST), manifest.json())?;
        sync(&self.path(MANIFEST))?;
        sync(&self.folder)?;
        self.place(&digest)?;
        sync(&self.store.folder())?;
        sync(&self.store.state_dir)?;
        self.store
            .touch(&digest)
            .ok_or_else(|| ImageError::NotFound(format!("image {digest} was deleted meanwhile")))
    }

    fn place(&self, digest: &Digest) -> Result<()> {
        let mut drafts = self.store.lock();
        if self.store.get(digest).is_none() {
            // A damaged copy may be in the way.
            self.store.discard(digest)?;
            fs::rename(&self.folder, self.store.folder().join(digest.hex()))?;
            info!(%digest, "stored an image");
        }
        drafts.insert(self.folder.clone(), 0);
        Ok(())
    }
}

fn check_disk(path: &Path) -> Result<()> {
    let refuse = |what: &str| {
        Err(ImageError::Invalid(format!(
            "the disk {what}: unpack it, or convert it with \"qemu-img convert -O qcow2\""
        )))
    };
    let image = Image::open(path)?;
    // The guest would read those files of the host.
    if image.names_other_files() {
        return refuse("needs a backing file or a data file");
    }
    if image.is_qcow2() {
        return Size::of_disk(qcow2_size(path)?).map(drop).map_err(ImageError::Invalid);
    }
    let mut start = Vec::new();
    File::open(path)?.take(512).read_to_end(&mut start)?;
    match OTHER_FORMATS
        .iter()
        .find(|(_, at, magic)| start.get(*at..).is_some_and(|rest| rest.starts_with(magic)))
    {
        Some((format, ..)) => refuse(&format!("is a {format} file")),
        None => Ok(()),
    }
}
