//! tonic and TLS over turmoil's TCP.

use std::io;
use std::sync::Arc;

use blixard::net::{Address, Caller, Connect, Connection, Invite, KeyPair, Serve, Tls, Transport, endpoint};
use blixard_node::access::UserRole;
use blixard_proto::v1::InviteRequest;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_tests::PORT;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Uri;
use turmoil::net::{TcpListener, TcpStream};

/// The first byte of a TLS connection.
const TLS: u8 = 0x16;

async fn dial(uri: Uri) -> io::Result<TcpStream> {
    let host = uri.host().unwrap_or_default().to_owned();
    TcpStream::connect((host, uri.port_u16().unwrap_or(PORT))).await
}

/// Connects without TLS. Such a connection stands for one through a Unix socket, which turmoil does not
/// simulate.
pub(crate) fn connect_as_root() -> Connect {
    let connector = tower::service_fn(|uri| async move { dial(uri).await.map(TokioIo::new) });
    Arc::new(move |address| {
        Box::pin(async move { Ok(endpoint(&address.at)?.connect_with_connector(connector).await?) })
    })
}

/// Connects as members do, with the settings of the daemon.
fn connect(tls: Tls) -> Connect {
    Arc::new(move |address| {
        let tls = tls.clone();
        Box::pin(async move {
            let endpoint = endpoint(&address.at)?;
            let connector = tower::service_fn(move |uri| {
                let (tls, expected) = (tls.clone(), address.key);
                async move {
                    let is_expected = |key| expected.is_none_or(|expected| expected == key);
                    tls.connect(dial(uri).await?, is_expected).await.map(TokioIo::new)
                }
            });
            Ok(endpoint.connect_with_connector(connector).await?)
        })
    })
}

/// The transport of a daemon on the current host.
pub(crate) async fn transport(key: Arc<KeyPair>) -> io::Result<Transport> {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let tls = Tls::new(&key).map_err(io::Error::other)?;
    let connect = connect(tls.clone());
    let serve: Serve = Box::new(move |router, _, shutdown| {
        Box::pin(async move {
            let (accepted, incoming) = mpsc::channel(16);
            let accepts = tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(identify(stream, tls.clone(), accepted.clone()));
                }
            });
            let served = router.serve_with_incoming_shutdown(ReceiverStream::new(incoming), shutdown).await;
            accepts.abort();
            Ok(served?)
        })
    });
    Ok(Transport { connect, serve, key: Some(key), visits: None })
}

async fn identify(
    mut stream: TcpStream,
    tls: Tls,
    accepted: Sender<io::Result<Connection>>,
) -> io::Result<()> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    let connection = if first == [TLS] {
        let (stream, key) = tls.accept(stream).await?;
        Connection::new(stream, Caller::Network { key: Some(key) })
    } else {
        Connection::new(stream, Caller::LocalUser { uid: 0, role: UserRole::Admin })
    };
    // A server that has ended takes no connections.
    let _ = accepted.send(Ok(connection)).await;
    Ok(())
}

/// Asks a member for an invite, until it gives one.
pub(crate) async fn invite(member: String, node: u64) -> Invite {
    loop {
        let address = Address { at: member.clone(), key: None };
        if let Ok(channel) = connect_as_root()(address).await
            && let Ok(answer) = ClusterServiceClient::new(channel).invite(InviteRequest { node }).await
        {
            return answer.into_inner().invite.parse().expect("an invite");
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
}
