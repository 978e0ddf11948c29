//! Reads an image from a registry (OCI Distribution Specification, and Docker's token authentication).

use std::cell::RefCell;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::ResponseExt as _;

use super::catalogue::{Login, read_text};
use super::https::{self, Https, Response};
use crate::hypervisor::image_store::{Container, Digest, Draft, ImageError, OciName, Result};

const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json, */*";

const LAYERS_MAX: usize = 256;

/// An index or a manifest.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing {
    manifests: Vec<Descriptor>,
    config: Option<Descriptor>,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: Digest,
    platform: Option<Platform>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
}

#[derive(Deserialize)]
struct Configuration {
    #[serde(flatten)]
    platform: Platform,
    config: Option<Process>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Process {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

pub(super) struct OciImage {
    pub(super) container: Container,
    layers: Vec<Descriptor>,
}

pub(super) struct Registry<'a> {
    https: &'a Https<'a>,
    name: &'a OciName,
    login: Option<&'a Login>,
    authorization: RefCell<Option<String>>,
}

impl<'a> Registry<'a> {
    pub(super) fn new(https: &'a Https<'a>, name: &'a OciName, login: Option<&'a Login>) -> Self {
        Self { https, name, login, authorization: RefCell::default() }
    }

    /// The image for this host's architecture.
    pub(super) fn image(&self) -> Result<OciImage> {
        let is_own = |platform: &Platform| platform.os == "linux" && platform.architecture == architecture();
        let foreign = || {
            let (name, architecture) = (&self.name.repository, architecture());
            ImageError::NotFound(format!("{name} has no image for linux/{architecture}: choose another tag"))
        };
        let (origin, mut listing) = self.document::<Listing>("manifests", self.name.digest.as_ref())?;
        if let Some(own) = listing.manifests.iter().find(|entry| entry.platform.as_ref().is_some_and(is_own))
        {
            listing = self.document("manifests", Some(&own.digest))?.1;
        }
        let config = listing.config.ok_or_else(foreign)?;
        let (_, Configuration { platform, config }) = self.document("blobs", Some(&config.digest))?;
        if !is_own(&platform) {
            return Err(foreign());
        }
        if listing.layers.len() > LAYERS_MAX {
            return Err(ImageError::Invalid(format!(
                "the image has more than {LAYERS_MAX} layers: merge some"
            )));
        }
        let process = config.unwrap_or_default();
        let container = Container {
            origin,
            entrypoint: process.entrypoint.unwrap_or_default(),
            command: process.cmd.unwrap_or_default(),
            env: process.env.unwrap_or_default(),
            user: process.user.unwrap_or_default(),
            workdir: process.working_dir.unwrap_or_default(),
            stop_signal: process.stop_signal.unwrap_or_default(),
        };
        Ok(OciImage { container, layers: listing.layers })
    }

    /// Downloads and verifies the layers, lowest first.
    pub(super) fn download(&self, draft: &Draft<'_>, image: &OciImage) -> Result<Vec<PathBuf>> {
        let download = |Descriptor { digest, .. }: &Descriptor| {
            let url = self.url("blobs", Some(digest));
            let path = draft.path(digest.hex());
            if https::verify(&url, &path, digest).is_err() {
                https::download(draft, digest.hex(), &url, &|headers| self.get(&url, headers))?;
                https::verify(&url, &path, digest)?;
            }
            Ok(path)
        };
        image.layers.iter().map(download).collect()
    }

    /// The URL of a digest, or else of the tag.
    fn url(&self, kind: &str, digest: Option<&Digest>) -> String {
        let OciName { registry, repository, tag, .. } = self.name;
        let server = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        format!(
            "https://{server}/v2/{repository}/{kind}/{}",
            digest.map_or_else(|| tag.clone(), Digest::to_string)
        )
    }

    fn document<T: DeserializeOwned>(&self, kind: &str, digest: Option<&Digest>) -> Result<(Digest, T)> {
        let url = self.url(kind, digest);
        let json = https::body(&url, self.get(&url, &[("accept", ACCEPT)])?)?;
        if let Some(expected) = digest {
            https::compare(&url, &ring::digest::digest(expected.algorithm(), &json).into(), expected)?;
        }
        // The decoder's error would show an operator parts of any answer that the host can get.
        let invalid = |_| ImageError::Invalid(format!("{url} is not part of an OCI image: check the name"));
        Ok((Digest::of(&json), serde_json::from_slice(&json).map_err(invalid)?))
    }

    /// Sends a request, and logs in if the registry asks for it. A token may expire between two layers.
    fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Response> {
        let send = || self.send(url, headers, self.authorization.borrow().as_deref());
        let response = send()?;
        if response.status() != 401 {
            return Ok(response);
        }
        // A mirror, or the target of a redirect, must not get the password or say where it goes.
        let is_own = response.get_uri().authority().map(|server| server.as_str()) == url.split('/').nth(2);
        let login = self.login.filter(|_| is_own && self.https.is_direct(url));
        self.authorization.replace(self.log_in(https::header(&response, "www-authenticate"), login)?);
        send()
    }

    fn send(&self, url: &str, headers: &[(&str, &str)], authorization: Option<&str>) -> Result<Response> {
        let mut headers = headers.to_vec();
        headers.extend(authorization.map(|value| ("authorization", value)));
        self.https.get(url, &headers)
    }

    fn log_in(&self, challenge: &str, login: Option<&Login>) -> Result<Option<String>> {
        let basic = login.map(basic).transpose()?;
        let field = |name: &str| challenge.split_once(&format!("{name}=\""))?.1.split('"').next();
        let is_bearer = challenge.to_ascii_lowercase().starts_with("bearer ");
        let Some(realm) = field("realm").filter(|_| is_bearer) else { return Ok(basic) };
        let scope = format!("repository:{}:pull", self.name.repository);
        let url = format!(
            "{realm}{}service={}&scope={}",
            if realm.contains('?') { '&' } else { '?' },
            escaped(field("service").unwrap_or_default()),
            escaped(field("scope").unwrap_or(&scope)),
        );
        let json = https::body(&url, self.send(&url, &[], basic.as_deref())?)?;
        let token = serde_json::from_slice::<Token>(&json)
            .ok()
            .and_then(|answer| answer.token.or(answer.access_token));
        Ok(token.map(|token| format!("Bearer {token}")))
    }
}

fn basic(Login { username, password_file }: &Login) -> Result<String> {
    let password = read_text(password_file).map_err(|error| {
        ImageError::Failed(format!(
            "cannot read {}: {error}. Correct the catalogue.",
            password_file.display()
        ))
    })?;
    Ok(format!("Basic {}", STANDARD.encode(format!("{username}:{}", password.trim_end()))))
}

fn escaped(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:/".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
