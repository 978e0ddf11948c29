//! Outgoing and incoming connections: TCP with TLS in production, or any other transport in a
//! simulation.

use std::future::Future;
#[cfg(not(madsim))]
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

#[cfg(not(madsim))]
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};

use super::{Address, KeyPair, Peers};
#[cfg(not(madsim))]
use super::{connection::AnyStream, tcp, tls::Tls};

pub use tonic::transport::server::Router;

/// Any error of a transport.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Connects to a node.
pub type Connect = Arc<dyn Fn(Address) -> Boxed<Result<Channel, AnyError>> + Send + Sync>;

/// Ready when the server should end.
pub type Shutdown = Boxed<()>;

/// Runs the server of a node with these peers until [`Shutdown`].
pub type Serve = Box<dyn FnOnce(Router, Peers, Shutdown) -> Boxed<Result<(), AnyError>> + Send>;

/// The network of a daemon: outgoing and incoming connections.
pub struct Transport {
    pub connect: Connect,
    pub serve: Serve,
    /// The key that the node proves. A simulated network has none.
    pub key: Option<Arc<KeyPair>>,
    /// The connections of browsers, if the daemon has a dashboard.
    #[cfg(not(madsim))]
    pub visits: Option<super::Visits>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

/// The interval of keepalives. A dead connection must be noticed well within a lease: after an outage,
/// TCP may wait longer than that before it sends again.
const KEEPALIVE: Duration = Duration::from_millis(500);

/// How long the answer to a keepalive may take.
const KEEPALIVE_ANSWER: Duration = Duration::from_secs(1);

/// The largest size of an answer's part that was received and not read.
const WINDOW_LEN: u32 = 64 << 10;

/// The same for copies of volumes, whose receiver reads everything. A network with 10 Gbit/s and a delay of
/// 3 ms has so much on its way.
#[cfg(not(madsim))]
const COPY_WINDOW_LEN: u32 = 4 << 20;

/// The bytes that a copy reads from its socket at once. Without a buffer, rustls reads 4 KiB.
#[cfg(not(madsim))]
const COPY_BUFFER_LEN: usize = 128 << 10;

/// The smallest buffer that tokio accepts. Every read bypasses it.
#[cfg(not(madsim))]
const UNBUFFERED: usize = 1;

/// An endpoint for a `host:port` with the timeouts of peers, for any connector.
pub fn endpoint(address: &str) -> Result<Endpoint, AnyError> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(2 * KEEPALIVE_ANSWER)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_ANSWER)
        .keep_alive_while_idle(true)
        // Other members answer with the output of VMs, for clients that may not read it.
        .initial_stream_window_size(WINDOW_LEN)
        .initial_connection_window_size(WINDOW_LEN)
        .tcp_nodelay(true))
}

/// Connects with TLS.
#[cfg(not(madsim))]
#[must_use]
pub fn connect(tls: Tls) -> Connect {
    connect_with(tls, WINDOW_LEN, UNBUFFERED)
}

/// Connects with TLS, to copy volumes or images.
#[cfg(not(madsim))]
#[must_use]
pub(crate) fn connect_for_copy(tls: Tls) -> Connect {
    connect_with(tls, COPY_WINDOW_LEN, COPY_BUFFER_LEN)
}

#[cfg(not(madsim))]
fn connect_with(tls: Tls, window: u32, buffer: usize) -> Connect {
    Arc::new(move |address| {
        let tls = tls.clone();
        Box::pin(async move {
            let endpoint = endpoint(&address.at)?
                .initial_stream_window_size(window)
                .initial_connection_window_size(window)
                .max_frame_size(window / 4);
            let dial = move |_| {
                let (address, tls) = (address.clone(), tls.clone());
                async move { dial_buffered(&address, &tls, buffer).await.map(TokioIo::new) }
            };
            Ok(endpoint.connect_with_connector(tower::service_fn(dial)).await?)
        })
    })
}

#[cfg(not(madsim))]
pub(super) async fn dial(address: &Address, tls: &Tls) -> io::Result<AnyStream> {
    dial_buffered(address, tls, UNBUFFERED).await
}

#[cfg(not(madsim))]
async fn dial_buffered(address: &Address, tls: &Tls, buffer: usize) -> io::Result<AnyStream> {
    let connect = async || {
        let stream = tcp::connect(&address.at).await?;
        stream.set_nodelay(true).map(|()| tokio::io::BufReader::with_capacity(buffer, stream))
    };
    let is_expected = |key| address.key.is_none_or(|expected| expected == key);
    match tls.connect(connect().await?, is_expected).await {
        Ok(stream) => Ok(Box::pin(stream)),
        // Perhaps its version has no keys yet.
        Err(_) if address.key.is_none() => Ok(Box::pin(connect().await?)),
        Err(error) => Err(error),
    }
}

/// Connects through the simulated network, which has no TLS.
#[cfg(madsim)]
#[must_use]
pub fn connect() -> Connect {
    connect_without_key()
}

/// Connects without TLS, so the receiver cannot take this node for a member.
pub(super) fn connect_without_key() -> Connect {
    Arc::new(|address| Box::pin(async move { Ok(endpoint(&address.at)?.connect().await?) }))
}

impl Transport {
    /// TCP with an open listener, and the socket for clients on this machine. `runs` has the VMs that other
    /// members can send here. Without a `certificate`, browsers are refused.
    ///
    /// # Errors
    /// When the key cannot be used for TLS.
    #[cfg(not(madsim))]
    pub fn tcp(
        listener: tokio::net::TcpListener,
        local: Option<super::LocalSocket>,
        key: Arc<KeyPair>,
        runs: Option<crate::hypervisor::run_dir::StateDir>,
        certificate: Option<super::Certificate>,
    ) -> Result<Self, AnyError> {
        let tls = Tls::new(&key)?;
        let connect = connect(tls.clone());
        let (browsers, visits) = certificate.map(super::browsers::Browsers::new).unzip();
        let tls = tls.with_browsers(browsers);
        let serve: Serve = Box::new(|router, peers, shutdown| {
            Box::pin(async move {
                let (accepted, serve) = super::crowd::server(router, shutdown);
                super::accept::start(listener, local, tls, peers, runs, accepted)?;
                serve.await
            })
        });
        Ok(Self { connect, serve, key: Some(key), visits })
    }

    /// The simulated network.
    #[cfg(madsim)]
    #[must_use]
    pub fn simulated(address: std::net::SocketAddr) -> Self {
        let serve: Serve = Box::new(move |router, _, shutdown| {
            Box::pin(async move { Ok(router.serve_with_shutdown(address, shutdown).await?) })
        });
        Self { connect: connect(), serve, key: None }
    }
}

/// The message of the innermost error. The outer ones only say that there was an error.
#[must_use]
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string()
}
