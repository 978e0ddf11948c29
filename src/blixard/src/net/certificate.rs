//! The certificate that browsers get. They accept neither bare keys nor Ed25519.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose};
use ring::digest::{SHA256, digest};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, version};

use super::{key_pair, tls};

/// The file in the data directory, with the key and the certificate.
const FILE: &str = "dashboard.pem";

/// A certificate with its private key.
pub struct Certificate {
    pub(super) config: Arc<ServerConfig>,
    /// Its SHA-256, as browsers show it.
    pub(super) fingerprint: String,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificate").field(&self.fingerprint).finish()
    }
}

impl Certificate {
    /// Reads the self-signed certificate in a data directory. Creates one for the `HOST:PORT` in
    /// `address` if there is none.
    pub(crate) fn open(data_dir: &Path, address: &str) -> io::Result<Self> {
        let file = data_dir.join(FILE);
        if !file.exists() {
            let text = generate(address).map_err(|error| unusable(&file, error))?;
            key_pair::write(&file, text.as_bytes()).map_err(|error| unusable(&file, error))?;
        }
        Self::read(&file, &file)
    }

    /// Reads a chain of certificates and its key from PEM files.
    pub(crate) fn read(chain_file: &Path, key_file: &Path) -> io::Result<Self> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(chain_file).and_then(Iterator::collect);
        let chain = chain.map_err(|error| unusable(chain_file, error))?;
        let own = chain.first().ok_or_else(|| unusable(chain_file, "it contains no certificate"))?;
        let pairs: Vec<_> = digest(&SHA256, own).as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        let key = PrivateKeyDer::from_pem_file(key_file)
            .map_err(|error| unusable(key_file, format!("no private key: {error}")))?;
        let mut config = ServerConfig::builder_with_provider(Arc::new(tls::provider()))
            .with_protocol_versions(&[&version::TLS13])
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| unusable(key_file, error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self { config: Arc::new(config), fingerprint: pairs.join(":") })
    }
}

fn unusable(file: &Path, reason: impl fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {reason}", file.display()))
}

/// A new P-256 key and its certificate, which does not expire and cannot sign others.
fn generate(address: &str) -> Result<String, rcgen::Error> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name.push(DnType::CommonName, "Blixard dashboard");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(pem("PRIVATE KEY", key.serialized_der()) + &pem("CERTIFICATE", params.self_signed(&key)?.der()))
}

fn pem(label: &str, bytes: &[u8]) -> String {
    let lines: Vec<_> = bytes.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}
