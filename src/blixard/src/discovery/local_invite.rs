//! Invites from members on the same machine. A new node gets one by itself, because its user controls
//! the member anyway.

use std::path::PathBuf;
use std::time::Duration;

use blixard_node::ids::NodeId;
use blixard_node::member::Member;
use blixard_proto::v1::InviteRequest;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use tokio::time::sleep;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::{Discovery, Found};
use crate::net::{Address, Invite, local_socket};

/// The pause between two rounds, while no peer has a leader or can be reached.
const PAUSE: Duration = Duration::from_millis(200);

/// Asks the peers for an invite for `node`. Returns none if a peer can be reached that gives none:
/// that is for its cluster to decide. Adds members that discovery finds meanwhile.
pub async fn local_invite(
    node: NodeId,
    peers: &mut Vec<Member>,
    discovery: &mut Discovery,
) -> Option<Invite> {
    loop {
        for peer in &*peers {
            if let Some(socket) = local_socket::find(&peer.address) {
                match ask(socket, node).await {
                    Ok(invite) => return Some(invite),
                    Err(status) if status.code() == Code::Unavailable => continue,
                    Err(status) => tracing::debug!(%status, "a peer on this machine gives no invite"),
                }
            }
            if (discovery.connect)(Address { at: peer.address.clone(), key: peer.key }).await.is_ok() {
                return None;
            }
        }
        sleep(PAUSE).await;
        if !discovery.is_empty() {
            let found = discovery.members_of_one_cluster(None).await;
            let is_new = |found: &Found| peers.iter().all(|peer| peer.address != found.address);
            let new: Vec<_> = found.into_iter().filter(is_new).map(Member::from).collect();
            peers.extend(new);
        }
    }
}

async fn ask(socket: PathBuf, node: NodeId) -> Result<Invite, Status> {
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()));
    let channel = endpoint.map_err(|error| Status::internal(error.to_string()))?.connect().await;
    let channel = channel.map_err(|error| Status::internal(error.to_string()))?;
    let answer = ClusterServiceClient::new(channel).invite(InviteRequest { node: node.0 }).await?;
    answer.into_inner().invite.parse().map_err(|error| Status::internal(format!("{error}")))
}
