//! Short names for images, mirrors and logins. An admin's file extends the built-in `catalogue.toml`.

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::hypervisor::image_store::{Digest, ImageError, Part, Reference, Result, Source};

/// The file that is read if it exists and the daemon names no other.
const FILE: &str = "/etc/blixard/catalogue.toml";

/// The longest file, in bytes.
const LEN_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Catalogue {
    /// Servers, as `HOST[:PORT]`, that may have a loopback or link-local address.
    pub local_servers: Vec<String>,
    /// The start of a URL, and its replacements in the order in which they are tried.
    pub mirrors: BTreeMap<String, Vec<String>>,
    pub registries: BTreeMap<String, Login>,
    pub images: BTreeMap<String, Entry>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Login {
    pub username: String,
    pub password_file: PathBuf,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Entry {
    pub description: String,
    /// Whether the entry was never fetched from its real source.
    pub untested: bool,
    /// The reason why there is no such image, and the way out.
    pub unavailable: Option<String>,
    /// The only architecture that runs the image.
    pub arch: Option<String>,
    pub disk: Option<Download>,
    pub kernel: Option<Download>,
    pub initrd: Option<Download>,
    pub cmdline: String,
    /// Debian packages with a kernel and the files of an initrd.
    pub packages: Vec<Download>,
    /// The starts of the names of those files.
    pub files: Vec<String>,
}

/// A file on a server. It needs a digest, a key, or both.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Download {
    pub url: String,
    pub digest: Option<Digest>,
    /// A signed list of checksums, in the folder of `url`.
    pub checksums: Option<String>,
    /// A detached signature in that folder: of `checksums`, or else of the file itself.
    pub signature: Option<String>,
    pub key: Option<Key>,
}

/// An OpenPGP key. Only the fingerprint is trusted.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Key {
    pub url: String,
    pub fingerprint: String,
}

impl Catalogue {
    /// Reads the built-in catalogue and its extension.
    pub fn load(file: Option<&Path>) -> Result<Self> {
        let path = file.unwrap_or(Path::new(FILE));
        let failed =
            |reason| ImageError::Failed(format!("correct the catalogue {}: {reason}", path.display()));
        let text = match read_text(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && file.is_none() => String::new(),
            text => text.map_err(|error| failed(error.to_string()))?,
        };
        let Self { mut mirrors, mut images, .. } =
            Self::parse(include_str!("catalogue.toml")).map_err(failed)?;
        let own = Self::parse(&text).map_err(failed)?;
        mirrors.retain(|start, _| !own.mirrors.keys().any(|shorter| start.starts_with(shorter)));
        mirrors.extend(own.mirrors);
        images.extend(own.images);
        Ok(Self { mirrors, images, ..own })
    }

    fn parse(text: &str) -> std::result::Result<Self, String> {
        let catalogue: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        for (name, entry) in &catalogue.images {
            if name.parse::<Reference>()?.source != Source::Name {
                return Err(format!("{name:?} looks like a file or a registry: choose another name"));
            }
            for (_, Download { url, digest, checksums, signature, key }) in entry.downloads() {
                let is_signed = checksums.is_some() || signature.is_some();
                if is_signed != key.is_some() || (!is_signed && digest.is_none()) {
                    return Err(format!("{url} needs a digest, or a key with checksums or a signature"));
                }
            }
        }
        // Otherwise, the rest of a URL could change the server.
        let mut starts = catalogue.mirrors.values().flatten().chain(catalogue.mirrors.keys());
        if let Some(url) = starts.find(|url| !url.starts_with("https://") || !url.ends_with('/')) {
            return Err(format!("invalid mirror {url:?}: start it with https:// and end it with /"));
        }
        Ok(catalogue)
    }

    pub(super) fn entry(&self, reference: &Reference) -> Result<&Entry> {
        let entry = self.images.get(&reference.name).ok_or_else(|| reference.not_found())?;
        match entry.why_unavailable() {
            Some(reason) => {
                Err(ImageError::NotFound(format!("image {reference} is not available: {reason}")))
            }
            None => Ok(entry),
        }
    }

    /// The places to try for a URL.
    pub(super) fn mirrored(&self, url: &str) -> Vec<String> {
        // The longest start comes last.
        match self.mirrors.iter().rev().find_map(|(start, mirrors)| Some((url.strip_prefix(start)?, mirrors)))
        {
            Some((rest, mirrors)) => mirrors.iter().map(|mirror| format!("{mirror}{rest}")).collect(),
            None => vec![url.into()],
        }
    }
}

impl Entry {
    /// All files. Those without a part are packages.
    pub fn downloads(&self) -> impl Iterator<Item = (Option<Part>, &Download)> {
        let parts = [(Part::Kernel, &self.kernel), (Part::Initrd, &self.initrd), (Part::Disk, &self.disk)];
        let parts = parts.into_iter().filter_map(|(part, download)| Some((Some(part), download.as_ref()?)));
        parts.chain(self.packages.iter().map(|package| (None, package)))
    }

    #[must_use]
    pub fn why_unavailable(&self) -> Option<String> {
        let other = self.arch.as_ref().filter(|arch| *arch != ARCH);
        let other = other.map(|arch| format!("it is for {arch}. Add an entry for {ARCH} to the catalogue."));
        self.unavailable.clone().or(other)
    }
}

pub(super) fn read_text(path: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(path)?.take(LEN_MAX + 1))?;
    if text.len() as u64 > LEN_MAX {
        return Err(io::Error::other(format!("it is longer than {LEN_MAX} bytes")));
    }
    Ok(text)
}
