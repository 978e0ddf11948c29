//! The description of an image. The SHA-256 of its JSON is the image's digest.
//!
//! Specs pin that digest, so the encoding of an existing manifest must never change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Digest, ImageError, Result};

/// The longest manifest, in bytes.
const LEN_MAX: usize = 64 << 10;

/// The longest file of an image, holes included.
const DISK_LEN_MAX: u64 = 16 << 40;

/// The longest kernel or initrd. QEMU reads them into the host's memory.
pub(super) const KERNEL_LEN_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A disk, with or without a kernel beside it.
    Disk,
    /// A kernel without a disk.
    Kernel,
    Oci,
}

/// A file of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Kernel,
    Initrd,
    /// A qcow2 or raw disk. For an OCI image, the file system with its layers.
    Disk,
}

impl Part {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Initrd => "initrd",
            Self::Disk => "disk",
        }
    }
}

/// The identity of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Content {
    pub len: u64,
    /// The length of all [blocks](super::blocks) that are not zero.
    pub data: u64,
    /// The hash of those blocks and their offsets.
    pub hash: Digest,
}

/// The program of an OCI image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The digest in the registry.
    pub origin: Digest,
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    /// Variables, as `NAME=VALUE`.
    pub env: Vec<String>,
    pub user: String,
    pub workdir: String,
    pub stop_signal: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub parts: BTreeMap<Part, Content>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cmdline: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
}

impl Manifest {
    /// Reads and checks a manifest.
    pub fn parse(json: &str) -> Result<Self> {
        let invalid = |reason: &str| ImageError::Invalid(format!("invalid image: {reason}"));
        if json.len() > LEN_MAX {
            return Err(invalid(&format!("its command and variables are longer than {LEN_MAX} bytes")));
        }
        let manifest: Self = serde_json::from_str(json).map_err(|error| invalid(&error.to_string()))?;
        for (part, content) in &manifest.parts {
            let max = if *part == Part::Disk { DISK_LEN_MAX } else { KERNEL_LEN_MAX };
            if !(1..=max).contains(&content.len) || content.data > content.len {
                return Err(invalid(&format!(
                    "its {} has {} bytes: use 1 to {max}",
                    part.as_str(),
                    content.len
                )));
            }
        }
        let needs_kernel =
            !manifest.has(Part::Disk) || manifest.has(Part::Initrd) || !manifest.cmdline.is_empty();
        if needs_kernel && !manifest.has(Part::Kernel) {
            return Err(invalid("it has no kernel: add one, or use only a disk"));
        }
        if manifest.container.is_some() && !(manifest.has(Part::Initrd) && manifest.has(Part::Disk)) {
            return Err(invalid("an OCI image needs a kernel with an initrd"));
        }
        if manifest.cmdline.contains(char::is_control) {
            return Err(invalid("its cmdline contains control characters: write one line"));
        }
        Ok(manifest)
    }

    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }

    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(self.json())
    }

    #[must_use]
    pub fn has(&self, part: Part) -> bool {
        self.parts.contains_key(&part)
    }

    #[must_use]
    pub fn kind(&self) -> Kind {
        match self.container {
            Some(_) => Kind::Oci,
            None if self.has(Part::Disk) => Kind::Disk,
            None => Kind::Kernel,
        }
    }

    /// The space that the image takes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.values().map(|content| content.data).sum()
    }
}
