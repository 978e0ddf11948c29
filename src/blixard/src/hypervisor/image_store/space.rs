//! Keeps the store within its limit, by removing images that nothing needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_node::space::Space;
use tracing::info;

use super::{Digest, ImageError, Result, Store, Stored, digest_of, entries};
use crate::hypervisor::copies::base_of;
use crate::hypervisor::disks;

/// How long an image stays after its last use. A client pins an image before it creates the VM.
const GRACE: Duration = Duration::from_secs(600);

/// The folders between `volumes` and the deepest disk: `.snapshots/VM/NAME/volumes`.
const DEPTH_MAX: usize = 4;

impl Store {
    /// Lets a draft grow to `bytes`.
    pub(super) fn reserve(&self, draft: &Path, bytes: u64) -> Result<()> {
        let mut needed = None;
        loop {
            let mut drafts = self.lock();
            let mut wanted = drafts.clone();
            wanted.insert(draft.into(), bytes);
            let Some(reason) = self.shortage(&wanted)? else {
                *drafts = wanted;
                return Ok(());
            };
            if let Some(broken) =
                entries(&self.drafts_folder())?.iter().find(|path| !drafts.contains_key(*path))
            {
                fs::remove_dir_all(broken)?;
                continue;
            }
            let Some(needed) = &needed else {
                drop(drafts);
                needed =
                    Some(self.cluster.get().map(|cluster| cluster.needed()).transpose()?.unwrap_or_default());
                continue;
            };
            match self.least_used(needed)?.filter(|_| bytes <= self.limit.0) {
                Some(image) => self.discard(&image.digest)?,
                None => {
                    let mib = bytes.div_ceil(1 << 20);
                    return Err(ImageError::NoSpace(format!(
                        "the image needs at least {mib} MiB, and {reason}"
                    )));
                }
            }
        }
    }

    /// The reason why drafts of these sizes do not fit.
    fn shortage(&self, drafts: &BTreeMap<PathBuf, u64>) -> Result<Option<String>> {
        let images: u64 = entries(&self.folder())?.iter().map(|folder| occupied(folder)).sum();
        let written: u64 = entries(&self.drafts_folder())?.iter().map(|folder| occupied(folder)).sum();
        let to_come: u64 = drafts.iter().map(|(folder, bytes)| bytes.saturating_sub(occupied(folder))).sum();
        if images + written + to_come > self.limit.0 {
            return Ok(Some(format!(
                "other images take {} MiB of the store's {}: run \"blixard image delete\", or raise \
                 --image-store-limit",
                images >> 20,
                self.limit
            )));
        }
        let space = disks::space(&self.folder())?;
        let is_low = Space { free: space.free.saturating_sub(to_come), ..space }.is_low();
        Ok(is_low
            .then(|| format!("the disk would be nearly full ({} MiB are free): free some", space.free >> 20)))
    }

    fn least_used(&self, needed: &BTreeSet<Digest>) -> Result<Option<Stored>> {
        let bases = self.all_bases()?;
        let is_unused = |image: &Stored| {
            image.used.elapsed().is_ok_and(|age| age > GRACE)
                && !needed.contains(&image.digest)
                && !bases.contains_key(&image.digest)
        };
        Ok(self.list()?.into_iter().filter(is_unused).min_by_key(|image| image.used))
    }

    /// The images that back a disk or a snapshot, each with one such file.
    pub fn bases(&self) -> Result<BTreeMap<Digest, PathBuf>> {
        let mut bases = BTreeMap::new();
        find_bases(&self.state_dir.join("volumes"), DEPTH_MAX, &mut bases)?;
        Ok(bases)
    }

    /// The same, but fails if disks are out of sight. Their file system may not be mounted.
    fn all_bases(&self) -> Result<BTreeMap<Digest, PathBuf>> {
        let unknown =
            |reason| ImageError::InUse(format!("cannot remove images, which disks may need. {reason}"));
        self.used_volumes.check_all(&self.state_dir).map_err(unknown)?;
        self.bases()
    }

    /// Removes an image, unless it backs a disk.
    pub fn remove(&self, digest: &Digest) -> Result<()> {
        let _lock = self.lock();
        match self.all_bases()?.get(digest) {
            Some(disk) => {
                Err(ImageError::InUse(format!("the image backs {}: delete that first", disk.display())))
            }
            None => self.discard(digest),
        }
    }

    /// Removes an image in one step. After a crash, its files count as a broken draft.
    pub(super) fn discard(&self, digest: &Digest) -> Result<()> {
        let (folder, removed) = (self.folder().join(digest.hex()), self.drafts_folder().join("removed"));
        if folder.exists() {
            let _ = fs::remove_dir_all(&removed);
            fs::create_dir_all(self.drafts_folder())?;
            fs::rename(folder, &removed)?;
            fs::remove_dir_all(removed)?;
            info!(%digest, "removed an image");
        }
        Ok(())
    }
}

/// The space that the files in a folder take.
pub(super) fn occupied(folder: &Path) -> u64 {
    let files = entries(folder).unwrap_or_default();
    files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

fn find_bases(folder: &Path, depth: usize, bases: &mut BTreeMap<Digest, PathBuf>) -> io::Result<()> {
    for path in entries(folder)? {
        let searched = path.symlink_metadata().and_then(|file| {
            if file.is_dir() && depth > 0 {
                find_bases(&path, depth - 1, bases)?;
            } else if file.is_file() {
                bases.extend(
                    base_of(&path)?.and_then(|base| Some((digest_of(base.parent()?)?, path.clone()))),
                );
            }
            Ok(())
        });
        match searched {
            // Disks are removed and written meanwhile.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {}
            searched => searched?,
        }
    }
    Ok(())
}
