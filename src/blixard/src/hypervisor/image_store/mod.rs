//! The images of this host, by digest.
//!
//! ```text
//! STATE/images/HEX/manifest.json          its time of change is that of the last use
//! STATE/images/HEX/{kernel,initrd,disk}   never change
//! STATE/images/HEX/names.json
//! STATE/images/drafts/HEX/                an image that is not complete yet
//! ```
//!
//! All functions block. The store has no thread, and does nothing unless it is asked.

pub mod blocks;
pub mod compression;
pub(super) mod cpio;
mod draft;
mod error;
mod manifest;
mod names;
mod receiver;
mod reference;
// Needs real sockets.
#[cfg(not(madsim))]
pub mod sources;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;

pub use draft::Draft;
pub use error::{ImageError, Result};
pub use manifest::{Container, Content, Kind, Manifest, Part};
pub use names::{FILE_PREFIX, Name, Names, VERSION_PREFIX};
pub use receiver::{Block, Held, Receiver};
pub use reference::{Digest, OciName, Reference, Source};

use super::used_volumes::UsedVolumes;
use super::volumes::Size;

/// The default limit of a store.
pub const LIMIT: Size = Size(50 << 30);

/// The number of hosts that get each image.
pub const COPIES: u32 = 3;

const MANIFEST: &str = "manifest.json";

/// Gets the current step, its bytes so far, and its total or 0. An error ends the work.
pub type Watch<'a> = &'a (dyn Fn(&str, u64, u64) -> Result<()> + Sync);

/// The store's view of the other members.
pub trait Cluster: fmt::Debug + Send + Sync {
    /// Brings a pinned image into the store: from a member, or else from its source.
    fn fetch(&self, reference: &Reference) -> Result<()>;

    /// The images that this host must keep for the cluster.
    fn needed(&self) -> Result<BTreeSet<Digest>>;
}

#[derive(Debug)]
pub struct Store {
    state_dir: PathBuf,
    used_volumes: UsedVolumes,
    limit: Size,
    /// The file that extends the built-in catalogue.
    pub catalogue: Option<PathBuf>,
    cluster: OnceLock<Box<dyn Cluster>>,
    /// The open drafts, with the bytes that each has reserved. Also locked to use, name or remove an image.
    drafts: Mutex<BTreeMap<PathBuf, u64>>,
}

/// A complete image.
#[derive(Clone, Debug)]
pub struct Stored {
    pub digest: Digest,
    pub manifest: Manifest,
    pub used: SystemTime,
    folder: PathBuf,
}

impl Stored {
    #[must_use]
    pub fn path(&self, part: Part) -> Option<PathBuf> {
        self.manifest.has(part).then(|| self.folder.join(part.as_str()))
    }

    /// Reads the blocks that a receiver does not have yet.
    pub fn send(&self, held: &Held, send: &mut dyn FnMut(Block) -> Result<()>) -> Result<()> {
        for part in self.manifest.parts.keys().map(|part| part.as_str()) {
            let from = held.get(part).copied().unwrap_or(0);
            blocks::of_file(&self.folder.join(part), from, &mut |offset, data| {
                if blocks::is_zero(&data) {
                    return Ok(());
                }
                send(Block { part: part.into(), offset, data: data.into() })
            })?;
        }
        Ok(())
    }
}

impl Store {
    #[must_use]
    pub fn new(data_dir: &Path, state_dir: &Path, limit: Size, catalogue: Option<PathBuf>) -> Self {
        // Disks contain the paths of their images.
        let state_dir = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.into());
        let used_volumes = UsedVolumes::in_folder(data_dir);
        Self { state_dir, used_volumes, limit, catalogue, cluster: OnceLock::new(), drafts: Mutex::default() }
    }

    /// Connects the store to its cluster. Only the first call counts.
    pub fn connect(&self, cluster: impl Cluster + 'static) {
        let _ = self.cluster.set(Box::new(cluster));
    }

    fn folder(&self) -> PathBuf {
        self.state_dir.join("images")
    }

    fn drafts_folder(&self) -> PathBuf {
        self.folder().join("drafts")
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, u64>> {
        self.drafts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An image, unless it is missing or visibly damaged. Waits for no lock.
    #[must_use]
    pub fn get(&self, digest: &Digest) -> Option<Stored> {
        let folder = self.folder().join(digest.hex());
        let manifest = Manifest::parse(&fs::read_to_string(folder.join(MANIFEST)).ok()?).ok()?;
        let used = folder.join(MANIFEST).metadata().ok()?.modified().ok()?;
        let is_complete = manifest.parts.iter().all(|(part, content)| {
            folder.join(part.as_str()).metadata().is_ok_and(|file| file.len() == content.len)
        });
        (is_complete && manifest.digest() == *digest).then(|| Stored {
            digest: digest.clone(),
            manifest,
            used,
            folder,
        })
    }

    /// Like [`Store::get`], and protects the image from removal for some minutes.
    pub fn touch(&self, digest: &Digest) -> Option<Stored> {
        let _lock = self.lock();
        let image = self.get(digest)?;
        let _ = File::open(image.folder.join(MANIFEST)).and_then(|file| file.set_modified(SystemTime::now()));
        Some(image)
    }

    pub fn list(&self) -> Result<Vec<Stored>> {
        Ok(entries(&self.folder())?.iter().filter_map(|folder| self.get(&digest_of(folder)?)).collect())
    }

    /// The image that a reference pins. Fetches it if this host lacks it.
    pub fn obtain(&self, reference: &Reference) -> Result<Stored> {
        let pin = reference.pin.as_ref().ok_or_else(|| {
            ImageError::Invalid(format!(
                "image {reference} has no digest: use the reference that \"blixard image pull\" prints"
            ))
        })?;
        if let (None, Some(cluster)) = (self.touch(pin), self.cluster.get()) {
            cluster.fetch(reference)?;
        }
        self.get(pin)
            .ok_or_else(|| ImageError::NotFound(format!("this host lacks image {reference}: import it")))
    }
}

fn digest_of(folder: &Path) -> Option<Digest> {
    Digest::from_hex(folder.file_name()?.to_str()?)
}

/// The paths in a folder that may not exist.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
