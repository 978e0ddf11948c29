//! Downloads over HTTPS.
//!
//! Operators and registries choose the URLs. So every connection, also after a redirect, is kept away
//! from the host's loopback and from the metadata services of clouds.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ring::digest::Context;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Body};

use super::catalogue::Catalogue;
use crate::hypervisor::image_store::blocks::{self, BLOCK_LEN};
use crate::hypervisor::image_store::{Digest, Draft, ImageError, Result};

/// How long a server may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// How long one request may take. A longer download continues with the next one.
const REQUEST_MAX: Duration = Duration::from_secs(600);

/// How long a download may take in all.
const DOWNLOAD_MAX: Duration = Duration::from_secs(6 * 3_600);

/// The number of requests without progress after which a download fails.
const STALLS_MAX: usize = 3;

/// The longest answer that is read into memory, in bytes.
const SMALL_MAX: u64 = 4 << 20;

/// The IPv6 address of the metadata service on EC2. The others are link-local.
const METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

pub(super) type Response = ureq::http::Response<Body>;

/// Sends a request with additional headers.
type Get<'a> = &'a dyn Fn(&[(&str, &str)]) -> Result<Response>;

pub(super) struct Https<'a> {
    agent: Agent,
    catalogue: &'a Catalogue,
}

impl<'a> Https<'a> {
    pub(super) fn new(catalogue: &'a Catalogue) -> Self {
        let roots = rustls_native_certs::load_native_certs().certs;
        let roots: Vec<_> = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        #[expect(deprecated, reason = "the alternative takes a minute to build")]
        let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&roots))
            .unversioned_rustls_crypto_provider(provider);
        let config = Config::builder()
            .tls_config(tls.build())
            .https_only(true)
            .http_status_as_error(false)
            .user_agent(concat!("blixard/", env!("CARGO_PKG_VERSION")))
            .timeout_resolve(Some(SILENCE_MAX))
            .timeout_connect(Some(SILENCE_MAX))
            .timeout_per_read(Some(SILENCE_MAX))
            .timeout_global(Some(REQUEST_MAX))
            .build();
        let guard = Guard {
            local_servers: catalogue.local_servers.clone(),
            proxy: config.proxy().map(|proxy| proxy.uri().clone()),
        };
        Self { agent: Agent::with_parts(config, DefaultConnector::new(), guard), catalogue }
    }

    /// The answer of the first mirror that has the URL, or else of the last one.
    pub(super) fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Response> {
        let mut answer = Err(broken(url, "its list of mirrors is empty"));
        for url in self.catalogue.mirrored(url) {
            let request = headers
                .iter()
                .fold(self.agent.get(&url), |request, (key, value)| request.header(*key, *value));
            answer = request.call().map_err(|error| broken(&url, error));
            if answer.as_ref().is_ok_and(|answer| matches!(answer.status().as_u16(), 200 | 206 | 401 | 416)) {
                break;
            }
        }
        answer
    }

    /// Whether requests for the URL go to its own server alone.
    pub(super) fn is_direct(&self, url: &str) -> bool {
        self.catalogue.mirrored(url).into_iter().eq([url])
    }

    pub(super) fn read(&self, url: &str) -> Result<Vec<u8>> {
        body(url, self.get(url, &[])?)
    }
}

/// A resolver that refuses the addresses of this host.
#[derive(Debug)]
struct Guard {
    local_servers: Vec<String>,
    proxy: Option<Uri>,
}

impl Resolver for Guard {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> std::result::Result<ResolvedSocketAddrs, ureq::Error> {
        let addresses = DefaultResolver::default().resolve(uri, config, timeout)?;
        let server = uri.authority().map(ToString::to_string).unwrap_or_default();
        let is_permitted = self.local_servers.contains(&server) || self.proxy.as_ref() == Some(uri);
        if !is_permitted && addresses.iter().any(|address| is_local(address.ip())) {
            let reason = format!(
                "{server} has a local address: an admin can add it to local_servers in the catalogue"
            );
            return Err(io::Error::other(reason).into());
        }
        Ok(addresses)
    }
}

fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => {
            ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified() || ip == METADATA
        }
    }
}

/// A URL without its query, which may contain a token.
fn shown(url: &str) -> &str {
    url.split('?').next().unwrap_or(url)
}

fn broken(url: &str, reason: impl Display) -> ImageError {
    ImageError::Transfer(format!("cannot download {}: {reason}", shown(url)))
}

fn refused(url: &str, response: &Response) -> ImageError {
    let (url, status) = (shown(url), response.status());
    match status.as_u16() {
        401 | 403 => ImageError::NotFound(format!(
            "{url} answers {status}: check the name, and the login in the catalogue"
        )),
        404 | 410 => {
            ImageError::NotFound(format!("{url} answers {status}: check the name, or update the catalogue"))
        }
        _ => broken(url, format!("the server answers {status}. Try again later.")),
    }
}

pub(super) fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The content of a short answer.
pub(super) fn body(url: &str, mut response: Response) -> Result<Vec<u8>> {
    if response.status() != 200 {
        return Err(refused(url, &response));
    }
    response.body_mut().with_config().limit(SMALL_MAX).read_to_vec().map_err(|error| broken(url, error))
}

/// Downloads the rest of a file of the draft. The caller verifies it.
pub(super) fn download(draft: &Draft<'_>, name: &str, url: &str, get: Get<'_>) -> Result<PathBuf> {
    let (file, began) = (draft.open(name)?, Instant::now());
    let (mut stalls, mut furthest) = (0, file.metadata()?.len());
    loop {
        let error = match download_rest(draft, name, url, get) {
            Err(error @ ImageError::Transfer(_)) => error,
            ended => return ended.map(|()| draft.path(name)),
        };
        let len = file.metadata()?.len();
        (draft.watch)("downloading", len, 0)?;
        stalls = if len >= furthest + BLOCK_LEN { 0 } else { stalls + 1 };
        furthest = furthest.max(len);
        if stalls >= STALLS_MAX || began.elapsed() > DOWNLOAD_MAX {
            return Err(error);
        }
    }
}

fn download_rest(draft: &Draft<'_>, name: &str, url: &str, get: Get<'_>) -> Result<()> {
    let held = draft.path(name).metadata()?.len();
    let response = if held == 0 { get(&[]) } else { get(&[("range", &format!("bytes={held}-"))]) }?;
    let (file, mut offset) = match response.status().as_u16() {
        200 => (draft.create(name)?, 0),
        206 => (draft.open(name)?, held),
        416 => return Ok(()),
        _ => return Err(refused(url, &response)),
    };
    let rest = response.body().content_length();
    draft.reserve(rest.unwrap_or(0))?;
    let total = rest.map_or(0, |rest| offset + rest);
    let (mut body, mut buffer) = (response.into_body().into_reader(), vec![0; BLOCK_LEN as usize]);
    while let len @ 1.. = body.read(&mut buffer).map_err(|error| broken(url, error))? {
        draft.write(&file, offset, &buffer[..len])?;
        offset += len as u64;
        (draft.watch)("downloading", offset, total)?;
    }
    Ok(())
}

/// Checks the checksum of a download.
pub(super) fn verify(url: &str, path: &Path, expected: &Digest) -> Result<()> {
    let mut context = Context::new(expected.algorithm());
    blocks::of_stream(File::open(path)?, &mut |_, block| {
        context.update(&block);
        Ok(())
    })?;
    compare(url, &context.finish().into(), expected)
}

pub(super) fn compare(url: &str, found: &Digest, expected: &Digest) -> Result<()> {
    if found == expected {
        return Ok(());
    }
    let url = shown(url);
    Err(ImageError::Unverified(format!(
        "{url} has the checksum {found} instead of {expected}: check its source"
    )))
}
