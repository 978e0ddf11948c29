//! Connections of tests to daemons of this machine.

use std::sync::Arc;
use std::time::Duration;

use blixard::net::{Connect, Invite, KeyPair, LocalSocket, Tls, Transport, local_socket};
use blixard_proto::v1;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use tokio::net::TcpListener;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

/// Connects through the Unix socket of the daemon at `address`, if it runs.
pub(crate) async fn try_connect(address: &str) -> Option<Channel> {
    let socket = local_socket::find(address)?;
    Endpoint::from_shared(format!("unix:{}", socket.display())).ok()?.connect().await.ok()
}

pub(crate) async fn connect(address: &str) -> Channel {
    try_connect(address).await.unwrap_or_else(|| panic!("no daemon at {address}"))
}

/// Connects to other members with a new key.
pub(crate) fn over_tls() -> Connect {
    blixard::net::connect(Tls::new(&KeyPair::generate().expect("random numbers")).expect("a key"))
}

/// The transport of a daemon, with a new key and a Unix socket.
pub(crate) fn transport(listener: TcpListener) -> Transport {
    let local = LocalSocket::bind(listener.local_addr().expect("bound")).expect("a socket");
    let key = KeyPair::generate().expect("random numbers");
    Transport::tcp(listener, Some(local), Arc::new(key), None, None).expect("a key")
}

/// An invite for a node, from the member at `peer`, as soon as that has a leader. None if the node
/// cannot join.
pub(crate) async fn invite(node: u64, peer: Option<&str>) -> Option<Invite> {
    let peer = peer?;
    loop {
        let request = v1::InviteRequest { node };
        if let Some(channel) = try_connect(peer).await {
            match ClusterServiceClient::new(channel).invite(request).await {
                Ok(answer) => return answer.into_inner().invite.parse().ok(),
                Err(status) if status.code() == Code::Unavailable => {}
                Err(_) => return None,
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
