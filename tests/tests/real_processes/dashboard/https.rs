//! An HTTPS client that sends whatever a test wants, and trusts only the certificate of member 1.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use serde_json::Value;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto};

use super::super::cluster::{Cluster, TIMEOUT};

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// A visitor of the dashboard. Empty headers are not sent.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(super) config: Arc<ClientConfig>,
    pub(super) address: SocketAddr,
    pub(super) origin: String,
    pub(super) cookie: String,
    pub(super) authorization: String,
}

pub(crate) struct Answer {
    pub(super) status: u16,
    head: Vec<String>,
    body: BufReader<Stream>,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> &str {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    /// The next line of the body, or null at its end.
    pub(crate) fn json(&mut self) -> Value {
        let mut line = String::new();
        self.body.read_line(&mut line).unwrap();
        if line.is_empty() { Value::Null } else { serde_json::from_str(&line).unwrap() }
    }

    /// Reads on until an error, and returns its code. Null if there is none.
    pub(super) fn code(&mut self) -> Value {
        let mut lines = std::iter::repeat_with(|| self.json());
        lines.find(|line| line.is_null() || line["error"].is_object()).unwrap()["error"]["code"].clone()
    }
}

impl Visitor {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let certificate = cluster.data_dir(1).join("dashboard.pem");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificate).unwrap()).unwrap();
        #[expect(deprecated, reason = "the alternative takes a minute to build")]
        let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        Self {
            config: Arc::new(config.with_no_client_auth()),
            address: cluster.address(1).parse().unwrap(),
            origin: format!("https://{}", cluster.address(1)),
            cookie: String::new(),
            authorization: String::new(),
        }
    }

    /// A visitor that asks for HTTP/2. Only [`connect`](Self::connect) works with it.
    pub(crate) fn with_http2(mut self) -> Self {
        Arc::make_mut(&mut self.config).alpn_protocols = vec![b"h2".into()];
        self
    }

    pub(crate) fn connect(&self) -> io::Result<Stream> {
        let mut socket = TcpStream::connect(self.address)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_nodelay(true)?;
        let mut tls = ClientConnection::new(Arc::clone(&self.config), self.address.ip().into()).unwrap();
        tls.complete_io(&mut socket)?;
        Ok(StreamOwned::new(tls, socket))
    }

    /// Sends a request such as `GET /`. With HTTP/1.0, the answer has no chunks.
    pub(super) fn send(&self, request: &str, body: &str) -> Answer {
        let mut text =
            format!("{request} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n", self.address, body.len());
        for (name, value) in
            [("Origin", &self.origin), ("Cookie", &self.cookie), ("Authorization", &self.authorization)]
        {
            if !value.is_empty() {
                text += &format!("{name}: {value}\r\n");
            }
        }
        let mut stream = self.connect().unwrap();
        stream.write_all(format!("{text}\r\n{body}").as_bytes()).unwrap();
        let mut body = BufReader::new(stream);
        let head: Vec<_> =
            (&mut body).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        Answer { status: head[0].split(' ').nth(1).unwrap().parse().unwrap(), head, body }
    }

    pub(crate) fn call(&self, call: &Value) -> Answer {
        self.send("POST /call", &call.to_string())
    }

    pub(super) fn spend(&self, link: &str) -> Answer {
        let (_, token) = link.split_once("/#login=").expect(link);
        Self { authorization: format!("Bearer {token}"), ..self.clone() }.send("POST /login", "")
    }

    pub(crate) fn signed_in(&self, link: &str) -> Self {
        let mut answer = self.spend(link);
        let authorization = format!("Bearer {}", answer.json()["proof"].as_str().unwrap());
        let cookie = format!("guest=ä; {}", answer.header("set-cookie").split(';').next().unwrap());
        Self { cookie, authorization, ..self.clone() }
    }
}
