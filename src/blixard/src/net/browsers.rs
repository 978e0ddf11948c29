//! Connections of browsers. They arrive on the port of the members, and never reach the gRPC server.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{CertificateType, ClientHello};

use super::Certificate;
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
    stream: Box<TlsStream<TcpStream>>,
    /// Ready when the connection has to make room for others.
    closed: Option<oneshot::Receiver<Infallible>>,
    _open: OpenConnection,
}

impl Visit {
    pub(super) fn new(stream: TlsStream<TcpStream>, open: OpenConnection) -> Self {
        Self { stream: Box::new(stream), closed: None, _open: open }
    }

    pub(super) fn until(self, closed: oneshot::Receiver<Infallible>) -> Self {
        Self { closed: Some(closed), ..self }
    }

    /// Runs `serve` until the connection has to make room, even if the browser reads nothing.
    pub(crate) async fn serve<F: Future>(self, serve: impl FnOnce(TlsStream<TcpStream>) -> F) {
        let Some(closed) = self.closed else { return };
        tokio::select! {
            _ = serve(*self.stream) => {}
            _ = closed => {}
        }
    }
}
