//! An HTTPS server with the files of a folder, and a cluster that trusts it.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tempfile::TempDir;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned, crypto};

use crate::cluster::{Cluster, Place};

/// The bytes after which the connection breaks, for a file with "flaky" in its name.
pub(super) const FLAKY_LEN: usize = 400_000;

pub(super) struct Mirror {
    folder: TempDir,
    pub(super) address: String,
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    /// The lines of all requests.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mirror {
    pub(super) fn start() -> Self {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::new(["127.0.0.1".to_owned(), "localhost".into()]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mirror = Self {
            folder: tempfile::tempdir().unwrap(),
            address: listener.local_addr().unwrap().to_string(),
            certificate: params.self_signed(&key).unwrap().der().to_vec(),
            key: key.serialized_der().to_vec(),
            requests: Arc::default(),
        };
        for (file, label, bytes) in
            [("cert.pem", "CERTIFICATE", &mirror.certificate), ("key.pem", "PRIVATE KEY", &mirror.key)]
        {
            mirror.put(
                file,
                format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(bytes)),
            );
        }
        #[expect(deprecated, reason = "the alternative takes a minute to build")]
        let config = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let key = PrivatePkcs8KeyDer::from(mirror.key.clone());
        let config =
            Arc::new(config.with_single_cert(vec![mirror.certificate.clone().into()], key.into()).unwrap());
        let (root, requests) = (mirror.path(""), Arc::clone(&mirror.requests));
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let stream = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket);
                let _ = answer(stream, &root, &requests);
            }
        });
        mirror.set_catalogue("", "");
        mirror
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn put(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// Permits this server and another one.
    pub(super) fn set_catalogue(&self, other: &str, more: &str) {
        self.put("catalogue.toml", format!("local_servers = ['{}', '{other}']\n{more}", self.address));
    }

    /// The number of lines in requests that contain a text.
    pub(super) fn count(&self, text: &str) -> usize {
        self.requests.lock().unwrap().iter().filter(|line| line.contains(text)).count()
    }

    pub(super) async fn cluster(&self, limit: &str) -> Cluster {
        let path = |name| self.path(name).display().to_string();
        let env = vec![
            ("SSL_CERT_FILE".into(), path("cert.pem")),
            ("BLIXARD_IMAGE_CATALOGUE".into(), path("catalogue.toml")),
            ("BLIXARD_IMAGE_STORE_LIMIT".into(), limit.into()),
        ];
        let mut cluster = Cluster::at(1, Place { env, ..Place::default() });
        cluster.begin().await;
        cluster
    }
}

/// A file that contains a URL is a redirect.
fn answer(mut stream: impl Read + Write, root: &Path, requests: &Mutex<Vec<String>>) -> io::Result<()> {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    requests.lock().unwrap().extend(lines.clone());
    let path = lines.first().and_then(|line| line.split([' ', '?']).nth(1)).unwrap_or("/");
    let from = lines
        .iter()
        .find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse::<usize>().ok());
    let file = fs::read(root.join(&path[1..]));
    let (status, body): (String, &[u8]) = match (&file, from) {
        (Err(_), _) => ("404 Not Found".into(), b""),
        (Ok(url), _) if url.starts_with(b"http") => {
            (format!("302 Found\r\nlocation: {}", url.escape_ascii()), b"")
        }
        (Ok(file), None) => ("200 OK".into(), file),
        (Ok(file), Some(from)) => ("206 Partial Content".into(), &file[from..]),
    };
    write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len())?;
    stream.write_all(if path.contains("flaky") { &body[..body.len().min(FLAKY_LEN)] } else { body })?;
    stream.flush()
}
