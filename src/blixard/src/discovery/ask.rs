//! Asks addresses which member of which cluster is there.

use std::time::Duration;

use blixard_node::ids::{ClusterId, NodeId};
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_proto::v1::{IdentifyRequest, IdentifyResponse};
use tokio::time::timeout;

use super::Candidate;
use crate::net::{Address, Connect, Peers};

/// How long connecting and answering may take together.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The number of addresses that are asked at once.
const AT_ONCE: usize = 32;

/// The identity of a node, from the node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    pub node: NodeId,
    /// Its cluster, or 0 if it has not joined one.
    pub cluster: ClusterId,
}

/// Asks one address.
pub(super) async fn one(connect: &Connect, address: Address) -> Result<Answer, String> {
    let ask = async {
        let channel = connect(address).await.map_err(|error| format!("it is unreachable: {error}"))?;
        let own = PeerServiceClient::new(channel).identify(IdentifyRequest {}).await;
        let own = own.map_err(|status| format!("it does not answer like a member: {}", status.message()))?;
        let IdentifyResponse { node, cluster } = own.into_inner();
        Ok(Answer { node: NodeId(node), cluster: ClusterId(cluster) })
    };
    timeout(ANSWER_MAX, ask).await.unwrap_or_else(|_| Err(format!("no answer within {ANSWER_MAX:?}")))
}

/// Asks a candidate. If it answers with the ID of one of `peers`, it must have the key of that member.
async fn proven(connect: Connect, at: String, peers: Option<Peers>) -> Result<Answer, String> {
    let answer = one(&connect, Address { at: at.clone(), key: None }).await?;
    if let Some(key) = peers.and_then(|peers| peers.address(answer.node)?.key) {
        let proof = one(&connect, Address { at, key: Some(key) }).await;
        if proof != Ok(answer) {
            return Err(format!("it did not prove the key of node {}", answer.node.0));
        }
    }
    Ok(answer)
}

/// Asks all candidates. The answers are in the same order.
pub(super) async fn all(
    connect: &Connect,
    candidates: &[Candidate],
    peers: Option<&Peers>,
) -> Vec<Result<Answer, String>> {
    let mut answers = Vec::with_capacity(candidates.len());
    for candidates in candidates.chunks(AT_ONCE) {
        let ask = |candidate: &Candidate| {
            tokio::spawn(proven(connect.clone(), candidate.address.clone(), peers.cloned()))
        };
        let requests: Vec<_> = candidates.iter().map(ask).collect();
        for request in requests {
            answers.push(request.await.unwrap_or_else(|error| Err(error.to_string())));
        }
    }
    answers
}
