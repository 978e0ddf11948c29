//! Connections of browsers. They arrive on the port of the members, and never reach the gRPC server.

use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{CertificateType, ClientHello};

use super::slots::Slot;
use super::{Caller, Certificate, Connection};
use crate::metrics::OpenConnection;

/// Whether a caller accepts a certificate. Members and commands ask for a bare key only.
pub(super) fn is_browser(hello: &ClientHello<'_>) -> bool {
    hello.server_cert_types().is_none_or(|types| types.contains(&CertificateType::X509))
}

/// The port's end of the queue of browsers.
#[derive(Clone)]
pub(super) struct Browsers {
    config: Arc<ServerConfig>,
    queue: mpsc::Sender<Visit>,
}

/// The dashboard's end of the queue of browsers.
#[derive(Debug)]
pub struct Visits {
    pub(crate) fingerprint: String,
    pub(crate) queue: mpsc::Receiver<Visit>,
}

impl Browsers {
    pub(super) fn new(Certificate { config, fingerprint }: Certificate) -> (Self, Visits) {
        let (sender, receiver) = mpsc::channel(1);
        (Self { config, queue: sender }, Visits { fingerprint, queue: receiver })
    }

    pub(super) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    pub(super) async fn admit(&self, visit: Visit) {
        // Fails if the daemon is shutting down.
        let _ = self.queue.send(visit).await;
    }
}

/// A connection of a browser.
#[derive(Debug)]
pub struct Visit {
    pub(crate) connection: Connection,
    pub(crate) is_http2: bool,
}

impl Visit {
    pub(super) fn new(stream: TlsStream<TcpStream>, open: OpenConnection) -> Self {
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Self { connection: Connection::new(stream, Caller::Network { key: None }).counted(open), is_http2 }
    }

    pub(super) fn until(self, slot: Slot) -> Self {
        Self { connection: self.connection.until(slot), ..self }
    }
}
