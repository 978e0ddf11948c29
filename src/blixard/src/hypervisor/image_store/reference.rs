//! The text that names an image: its source, and the digest that pins it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use ring::digest::{Algorithm, SHA256, SHA512, digest};
use serde::{Deserialize, Serialize};

/// The longest reference, in bytes.
pub(super) const LEN_MAX: usize = 2_048;

/// Endings that make a reference without `./` a file.
const FILE_ENDINGS: [&str; 7] = [".qcow2", ".img", ".raw", ".iso", ".gz", ".xz", ".zst"];

/// A checksum, written as `sha256:HEX` or `sha512:HEX`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    /// The SHA-256 of some bytes.
    #[must_use]
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        digest(&SHA256, bytes.as_ref()).into()
    }

    /// The digest with these digits. Their number determines the algorithm.
    #[must_use]
    pub fn from_hex(hex: &str) -> Option<Self> {
        let is_valid = [64, 128].contains(&hex.len()) && hex.bytes().all(|c| c.is_ascii_hexdigit());
        is_valid.then(|| Self(format!("sha{}:{}", hex.len() * 4, hex.to_ascii_lowercase())))
    }

    #[must_use]
    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }

    #[must_use]
    pub fn algorithm(&self) -> &'static Algorithm {
        if self.0.starts_with("sha256") { &SHA256 } else { &SHA512 }
    }
}

impl From<ring::digest::Digest> for Digest {
    fn from(digest: ring::digest::Digest) -> Self {
        let hex: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Self(format!("sha{}:{hex}", hex.len() * 4))
    }
}

impl FromStr for Digest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digest = text.split_once(':').and_then(|(_, hex)| Self::from_hex(hex));
        digest
            .filter(|digest| digest.0.eq_ignore_ascii_case(text))
            .ok_or_else(|| format!("invalid digest {text:?}: write sha256: and 64 hexadecimal digits"))
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The place that an image comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A stored image, or an entry of the catalogue.
    Name,
    /// A file or folder of the client. No daemon ever opens this path.
    File(PathBuf),
    Url {
        url: String,
        checksum: Digest,
    },
    Oci(OciName),
}

/// An image in an OCI registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OciName {
    pub registry: String,
    pub repository: String,
    pub tag: String,
    /// The registry's own digest. It does not cover the kernel, so it pins nothing by itself.
    pub digest: Option<Digest>,
}

/// A reference such as `debian/13` or `debian/13@sha256:…`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Reference {
    /// The text without the pin.
    pub name: String,
    pub source: Source,
    pub pin: Option<Digest>,
}

impl Reference {
    /// The image in the payload of a VM.
    #[must_use]
    pub fn of_vm(spec: &blixard_node::spec::VmSpec) -> Option<Self> {
        #[derive(Deserialize)]
        struct Keys {
            image: Reference,
        }
        let payload =
            (spec.hypervisor == "qemu" && spec.payload.contains("image")).then_some(&spec.payload)?;
        toml::from_str::<Keys>(payload).ok().map(|keys| keys.image)
    }

    /// Checks a name that a person has chosen for an image.
    pub fn check_name(text: &str) -> Result<(), String> {
        if source(text) == Ok(Source::Name) {
            return Ok(());
        }
        Err(format!(
            "invalid image name {text:?}: write one such as web or team/web-1.2, without a file ending"
        ))
    }

    #[must_use]
    pub fn not_found(&self) -> super::ImageError {
        super::ImageError::NotFound(format!(
            "image \"{self}\" not found on a reachable host or in the catalogue. Run \"blixard image list \
             --catalogue\" to see all names. Write a file as ./FILE, and an OCI image as docker:NAME."
        ))
    }

    /// The text that pins this reference to an image.
    #[must_use]
    pub fn pinned(&self, manifest: &super::Manifest) -> String {
        let (name, digest) = (&self.name, manifest.digest());
        match (&self.source, &manifest.container) {
            _ if self.pin.is_some() => self.to_string(),
            // A host can then fetch the image after its tag has moved.
            (Source::Oci(OciName { digest: None, .. }), Some(container)) => {
                format!("{name}@{}@{digest}", container.origin)
            }
            _ => format!("{name}@{digest}"),
        }
    }
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > LEN_MAX || text.contains(char::is_control) {
            return Err(format!("invalid image: use at most {LEN_MAX} bytes, and no control characters"));
        }
        if text.starts_with("sha256:") {
            return Ok(Self { name: String::new(), source: Source::Name, pin: Some(text.parse()?) });
        }
        let (name, pin) = split_digest(text)?;
        match source(name)? {
            Source::Oci(oci @ OciName { digest: None, .. }) => {
                Ok(Self { name: text.into(), source: Source::Oci(OciName { digest: pin, ..oci }), pin: None })
            }
            source => Ok(Self { name: name.into(), source, pin }),
        }
    }
}

impl TryFrom<String> for Reference {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.pin {
            Some(pin) if self.name.is_empty() => write!(f, "{pin}"),
            Some(pin) => write!(f, "{}@{pin}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

fn split_digest(text: &str) -> Result<(&str, Option<Digest>), String> {
    match text.rfind("@sha256:") {
        Some(at) => Ok((&text[..at], Some(text[at + 1..].parse()?))),
        None => Ok((text, None)),
    }
}

fn source(name: &str) -> Result<Source, String> {
    if let Some(rest) = ["oci://", "docker://", "docker:"].iter().find_map(|scheme| name.strip_prefix(scheme))
    {
        return oci_name(rest).map(Source::Oci);
    }
    if name.contains("://") {
        return url(name);
    }
    if name.starts_with(['.', '/']) || FILE_ENDINGS.iter().any(|ending| name.ends_with(ending)) {
        return Ok(Source::File(name.into()));
    }
    if split_registry(name).is_some() {
        return oci_name(name).map(Source::Oci);
    }
    if name.len() <= 128 && is_path(name) {
        return Ok(Source::Name);
    }
    Err(format!(
        "invalid image {name:?}: write a name such as debian/13, ./FILE, https://URL#sha256=HEX or docker:NAME:TAG"
    ))
}

fn url(text: &str) -> Result<Source, String> {
    let rest = text.strip_prefix("https://").ok_or("invalid image URL: use https://")?;
    if rest.split('/').next().is_some_and(|host| host.contains('@')) {
        return Err("the image URL contains a login, which would be stored in the spec: remove it".into());
    }
    let (url, checksum) =
        text.split_once('#').ok_or_else(|| format!("image {text} has no checksum: append #sha256=HEX"))?;
    Ok(Source::Url { url: url.into(), checksum: checksum.replace('=', ":").parse()? })
}

fn split_registry(name: &str) -> Option<(&str, &str)> {
    name.split_once('/').filter(|(host, _)| host.contains(['.', ':']) || *host == "localhost")
}

fn oci_name(text: &str) -> Result<OciName, String> {
    let (name, digest) = split_digest(text)?;
    let (registry, rest) = split_registry(name).unwrap_or(("docker.io", name));
    let (repository, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
    let is_host = registry.bytes().all(|c| c.is_ascii_alphanumeric() || b".-:[]".contains(&c));
    if !is_host || !is_path(repository) || !is_word(&tag.to_ascii_lowercase()) {
        return Err(format!("invalid OCI image {text:?}: write [REGISTRY/]NAME[:TAG]"));
    }
    let library = if registry == "docker.io" && !repository.contains('/') { "library/" } else { "" };
    let repository = format!("{library}{repository}");
    Ok(OciName { registry: registry.into(), repository, tag: tag.into(), digest })
}

fn is_path(text: &str) -> bool {
    text.split('/').all(is_word)
}

fn is_word(text: &str) -> bool {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b"._-".contains(&c);
    !text.is_empty() && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed)
}
