//! Fetches images from their publishers. Nothing is unpacked before it is verified.
//!
//! The same downloads give the same image on every host, so a host can fetch a pinned image again.

mod archive;
pub mod catalogue;
mod erofs;
mod https;
mod layers;
mod packages;
mod registry;
mod signature;

use std::fs;
use std::path::{Path, PathBuf};

use super::{Digest, Draft, ImageError, Manifest, Name, Part, Reference, Result, Source, Store, Stored};
use super::{VERSION_PREFIX, Watch, blocks, compression};
use catalogue::{Catalogue, Download, Entry};
use https::Https;
use registry::Registry;
use signature::Proof;

/// The name of the image whose kernel and initrd boot OCI images.
pub const OCI_KERNEL: &str = "oci-kernel";

/// Fetches the current image of a source. `kernel` gets the image [`OCI_KERNEL`].
pub fn pull(
    store: &Store,
    reference: &Reference,
    kernel: &dyn Fn() -> Result<Stored>,
    watch: Watch<'_>,
) -> Result<Stored> {
    let catalogue = Catalogue::load(store.catalogue.as_deref())?;
    let entry = match &reference.source {
        Source::Name => catalogue.entry(reference)?.clone(),
        Source::Url { url, checksum } => {
            let disk = Download { url: url.clone(), digest: Some(checksum.clone()), ..Download::default() };
            Entry { disk: Some(disk), ..Entry::default() }
        }
        Source::File(_) => {
            return Err(ImageError::NotFound(format!(
                "no reachable host has image {reference}: run \"blixard image import\" with its file"
            )));
        }
        Source::Oci(name) => {
            let https = Https::new(&catalogue);
            let registry = Registry::new(&https, name, catalogue.registries.get(&name.registry));
            let (image, kernel) = (registry.image()?, kernel()?);
            let version = Digest::of(format!("{} {}", image.container.origin, kernel.digest));
            return build_once(store, &version, watch, |draft| {
                let mut manifest = draft.copy_kernel(&kernel)?;
                layers::merge(draft, &registry.download(draft, &image)?)?;
                manifest.parts.insert(Part::Disk, draft.content(Part::Disk)?);
                Ok(Manifest { container: Some(image.container), ..manifest })
            });
        }
    };
    pull_entry(store, &Https::new(&catalogue), &entry, watch)
}

fn pull_entry(store: &Store, https: &Https<'_>, entry: &Entry, watch: Watch<'_>) -> Result<Stored> {
    let mut version = format!("{:?} {:?}", entry.cmdline, entry.files);
    let mut files = Vec::new();
    for (part, download) in entry.downloads() {
        let key = Digest::of(&download.url);
        let proof = store.with_draft(&key, watch, |draft| Proof::fetch(https, download, draft))?;
        version += &format!(" {part:?} {}", proof.identity());
        files.push((part, &download.url, proof));
    }
    build_once(store, &Digest::of(version), watch, |draft| {
        let mut manifest = Manifest { cmdline: entry.cmdline.clone(), ..Manifest::default() };
        let (mut parts, mut debs) = (Vec::new(), Vec::<PathBuf>::new());
        for (number, (part, url, proof)) in files.iter().enumerate() {
            let path = https::download(draft, &number.to_string(), url, &|headers| https.get(url, headers))?;
            proof.check(draft, url, &path)?;
            match part {
                Some(part) => parts.push((*part, path)),
                None => debs.push(path),
            }
        }
        if !debs.is_empty() {
            parts.extend(packages::build(draft, &debs, &entry.files)?);
        }
        for (part, path) in parts {
            unpack(draft, part, &path)?;
            manifest.parts.insert(part, draft.content(part)?);
        }
        Ok(manifest)
    })
}

/// Builds an image, unless the store has one from the same downloads.
fn build_once(
    store: &Store,
    version: &Digest,
    watch: Watch<'_>,
    build: impl FnOnce(&Draft<'_>) -> Result<Manifest>,
) -> Result<Stored> {
    let name = format!("{VERSION_PREFIX}{}", version.hex());
    store.with_draft(version, watch, |draft| {
        let known = store.list()?.into_iter().find(|image| image.names().contains_key(&name));
        if let Some(image) = known.and_then(|image| store.touch(&image.digest)) {
            return Ok(image);
        }
        let image = draft.finish(&build(draft)?)?;
        store.name(Some(&image.digest), &[(name, Name::default())].into())?;
        Ok(image)
    })
}

fn unpack(draft: &Draft<'_>, part: Part, path: &Path) -> Result<()> {
    if !compression::is_packed(part, path)? {
        return Ok(fs::rename(path, draft.path(part.as_str()))?);
    }
    let file = draft.create(part.as_str())?;
    let len = compression::read(part, path, &mut |offset, block| {
        (draft.watch)("unpacking", offset, 0)?;
        if blocks::is_zero(&block) { Ok(()) } else { draft.write(&file, offset, &block) }
    })?;
    Ok(file.set_len(len)?)
}
