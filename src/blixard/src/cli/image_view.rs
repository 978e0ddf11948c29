//! The results of `blixard image`. Scripts read these fields: add new ones, but never rename or remove any.

use blixard_proto::v1::{CatalogueImage, ListImagesResponse, PulledImage, StoredImage};
use serde::Serialize;

use super::error::CliError;
use super::output::{Output, Show, memory, trimmed};
use crate::hypervisor::image_store::{Digest, FILE_PREFIX, Kind, Manifest, VERSION_PREFIX};

/// The digits of a digest in a table.
const DIGITS: usize = 12;

/// The most hosts that a table names.
const NODES_MAX: usize = 6;

#[derive(Debug, Serialize)]
pub(super) struct ImageList {
    images: Vec<Image>,
    catalogue: Vec<Entry>,
    /// Hosts that did not answer.
    silent: Vec<u64>,
}

#[derive(Debug, Serialize)]
struct Image {
    /// The first name, or else the digest.
    name: String,
    names: Vec<String>,
    /// The file that it was imported from.
    file: Option<String>,
    digest: Digest,
    kind: Kind,
    bytes: u64,
    nodes: Vec<u64>,
    vms: Vec<String>,
    used_ms: u64,
}

#[derive(Debug, Serialize)]
struct Entry {
    name: String,
    description: String,
    verified_by: &'static str,
    untested: bool,
    unavailable: Option<String>,
}

/// Whether a VM file can contain the name.
pub(super) fn is_public(name: &str) -> bool {
    !name.starts_with(FILE_PREFIX) && !name.starts_with(VERSION_PREFIX)
}

impl ImageList {
    pub(super) fn new(all: ListImagesResponse) -> Result<Self, CliError> {
        let mut images = all.images.into_iter().map(Image::new).collect::<Result<Vec<_>, _>>()?;
        images.sort_by_key(|image| (image.names.is_empty(), image.name.clone()));
        let entry = |CatalogueImage { name, description, signed, untested, unavailable }| Entry {
            name,
            description,
            verified_by: if signed { "signature" } else { "digest" },
            untested,
            unavailable: Some(unavailable).filter(|reason| !reason.is_empty()),
        };
        Ok(Self { images, catalogue: all.catalogue.into_iter().map(entry).collect(), silent: all.silent })
    }

    fn stored(&self, output: Output) -> String {
        if self.images.is_empty() {
            return "There are no stored images.\n".into();
        }
        let mut table = output.new_table(&["NAME", "DIGEST", "KIND", "SIZE", "NODES", "VMS", "LAST USED"]);
        for image in &self.images {
            let unnamed = format!("({})", image.file.as_deref().unwrap_or("no name"));
            table.add_row([
                if image.names.is_empty() { unnamed } else { image.names.join(", ") },
                image.digest.hex()[..DIGITS].into(),
                format!("{:?}", image.kind).to_lowercase(),
                size(image.bytes),
                nodes(&image.nodes),
                image.vms.len().to_string(),
                output.ago(image.used_ms),
            ]);
        }
        trimmed(&table)
    }
}

impl Image {
    fn new(image: StoredImage) -> Result<Self, CliError> {
        let StoredImage { digest, manifest, names, nodes, used_ms, vms, .. } = image;
        let manifest = Manifest::parse(&manifest)?;
        let file =
            names.keys().find_map(|name| Some(name.strip_prefix(FILE_PREFIX)?.rsplit_once('#')?.0.into()));
        let names: Vec<_> = names.into_keys().filter(|name| is_public(name)).collect();
        let name = names.first().cloned().unwrap_or(digest);
        let (digest, kind, bytes) = (manifest.digest(), manifest.kind(), manifest.bytes());
        Ok(Self { name, names, file, digest, kind, bytes, nodes, vms, used_ms })
    }
}

impl Show for ImageList {
    fn table(&self, output: Output) -> String {
        if self.catalogue.is_empty() {
            return self.stored(output);
        }
        let mut table = output.new_table(&["CATALOGUE", "VERIFIED BY", "STATUS", "DESCRIPTION"]);
        for entry in &self.catalogue {
            let (verified_by, status) = match entry.unavailable {
                Some(_) => ("-", "unavailable"),
                None => (entry.verified_by, if entry.untested { "untested" } else { "-" }),
            };
            table.add_row([&*entry.name, verified_by, status, &entry.description]);
        }
        format!("{}\n{}", self.stored(output), trimmed(&table))
    }
}

/// `image pull`, `import` and `publish`.
#[derive(Debug, Serialize)]
pub(super) struct Pulled {
    /// The pinned reference.
    name: String,
    digest: Digest,
    kind: Kind,
    bytes: u64,
    nodes: Vec<u64>,
}

impl Pulled {
    pub(super) fn new(image: PulledImage, name: Option<&String>) -> Result<Self, CliError> {
        let manifest = Manifest::parse(&image.manifest)?;
        let digest = manifest.digest();
        let name = name.map_or(image.reference, |name| format!("{name}@{digest}"));
        Ok(Self { name, digest, kind: manifest.kind(), bytes: manifest.bytes(), nodes: image.nodes })
    }
}

impl Show for Pulled {
    fn table(&self, _: Output) -> String {
        let plural = if self.nodes.len() == 1 { "" } else { "s" };
        format!("{}\n{} on node{plural} {}\n", self.name, size(self.bytes), nodes(&self.nodes))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Deleted {
    pub(super) name: String,
    pub(super) digest: String,
    /// The image stays under another name.
    pub(super) kept: bool,
}

impl Show for Deleted {
    fn table(&self, _: Output) -> String {
        let result = if self.kept { "name removed; the image has another one" } else { "deleted" };
        format!("{}: {result}\n", self.name)
    }
}

fn size(bytes: u64) -> String {
    memory(bytes.div_ceil(1 << 20))
}

fn nodes(nodes: &[u64]) -> String {
    let first = nodes.iter().take(NODES_MAX).map(u64::to_string).collect::<Vec<_>>().join(",");
    match nodes.len().saturating_sub(NODES_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
