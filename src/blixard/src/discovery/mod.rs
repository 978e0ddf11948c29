//! Finds members: for a node that joins a cluster, and for members whose addresses have changed.
//!
//! Sources only list addresses. Each address is then [asked](ask) which member of which cluster is
//! there. Discovery makes nobody a member: the cluster itself accepts or refuses a node.

mod ask;
mod elsewhere;
mod file;
mod foreign;
mod local_invite;
mod monitor;
mod source;
mod tailscale;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::member::Member;
use tokio::time::{sleep, timeout};

use crate::net::{Connect, Peers};

pub use ask::Answer;
pub use elsewhere::invites_elsewhere;
pub use file::candidate;
pub use local_invite::local_invite;
pub use monitor::monitor;
pub use source::{InvalidSource, Source};
pub use tailscale::SOCKET as TAILSCALE_SOCKET;

/// How long a source may take to list its candidates.
const SOURCE_MAX: Duration = Duration::from_secs(5);

/// The number of candidates that are asked in a round. Others are ignored, with a warning in the
/// log.
pub const CANDIDATES_MAX: usize = 256;

/// The pause between two rounds while a node waits for a member to join through.
const WAIT_PAUSE: Duration = Duration::from_secs(1);

/// The address of a possible member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate {
    /// `HOST:PORT`.
    pub address: String,
    /// The node that should answer there, if the source says so.
    pub expected: Option<NodeId>,
}

impl Candidate {
    /// An address without an expected node.
    pub fn at(address: impl Into<String>) -> Self {
        Self { address: address.into(), expected: None }
    }
}

/// A member that has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub node: NodeId,
    /// The address at which it answered.
    pub address: String,
    pub cluster: ClusterId,
}

/// The discovery of one node.
#[derive(Clone)]
pub struct Discovery {
    /// This node.
    pub me: NodeId,
    /// Addresses of this node, which are not asked.
    pub own_addresses: BTreeSet<String>,
    /// This node's port, for candidates without a port.
    pub port: u16,
    /// Addresses from `--peer`.
    pub fixed: Vec<Candidate>,
    /// Where to find more addresses.
    pub sources: Vec<Source>,
    /// The socket of `tailscaled`.
    pub tailscale_socket: PathBuf,
    /// Connects to candidates.
    pub connect: Connect,
    /// Prevents repetitions in the log.
    pub logged: Logged,
}

impl std::fmt::Debug for Discovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Discovery")
            .field("fixed", &self.fixed)
            .field("sources", &self.sources)
            .finish_non_exhaustive()
    }
}

/// The last log message about each source and address.
#[derive(Clone, Debug, Default)]
pub struct Logged(BTreeMap<String, String>);

impl Logged {
    /// Records a message. Returns whether it differs from the last one about the same subject.
    fn is_new(&mut self, subject: &str, message: &str) -> bool {
        if self.0.len() > 4 * CANDIDATES_MAX {
            self.0.clear();
        }
        self.0.insert(subject.into(), message.into()).as_deref() != Some(message)
    }
}

impl From<Found> for Member {
    fn from(found: Found) -> Self {
        Self::at(found.node, found.address)
    }
}

impl Discovery {
    /// Whether there are neither fixed addresses nor sources.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fixed.is_empty() && self.sources.is_empty()
    }

    /// Whether a candidate can be an address of `node`.
    fn may_find(&self, node: NodeId) -> bool {
        !self.sources.is_empty() || self.fixed.iter().any(|peer| peer.expected.is_none_or(|id| id == node))
    }

    /// All current candidates without duplicates: first the fixed addresses, then those from
    /// sources. A source that fails is skipped, with a warning in the log.
    pub async fn candidates(&mut self) -> Vec<Candidate> {
        let mut listed = self.fixed.clone();
        for source in self.sources.clone() {
            let reason = match timeout(SOURCE_MAX, self.list(&source)).await {
                Ok(Ok(found)) => {
                    listed.extend(found);
                    self.logged.0.remove(&source.to_string());
                    continue;
                }
                Ok(Err(reason)) => reason,
                Err(_) => format!("no answer within {SOURCE_MAX:?}"),
            };
            if self.logged.is_new(&source.to_string(), &reason) {
                tracing::warn!(%source, reason, "discovery failed");
            }
        }
        let mut seen = self.own_addresses.clone();
        listed.retain(|candidate| {
            candidate.expected != Some(self.me) && seen.insert(candidate.address.clone())
        });
        if listed.len() > CANDIDATES_MAX {
            tracing::warn!(found = listed.len(), used = CANDIDATES_MAX, "discovery found too many addresses");
            listed.truncate(CANDIDATES_MAX);
        }
        listed
    }

    async fn list(&self, source: &Source) -> Result<Vec<Candidate>, String> {
        match source {
            Source::File { path } => file::read(path).await,
            Source::Dns { name, port } => {
                let found = tokio::net::lookup_host((name.as_str(), port.unwrap_or(self.port)))
                    .await
                    .map_err(|error| format!("cannot resolve {name}: {error}"))?;
                Ok(found.map(|address| Candidate::at(address.to_string())).collect())
            }
            Source::Tailscale { tag } => {
                tailscale::list(&self.tailscale_socket, tag.as_deref(), self.port).await
            }
        }
    }

    /// Asks all current candidates. Returns one address of each member of `cluster`, or of any
    /// cluster if that is none. A stranger with the ID of one of `peers` is left out.
    pub async fn members(&mut self, cluster: Option<ClusterId>, peers: Option<&Peers>) -> Vec<Found> {
        let candidates = self.candidates().await;
        let answers = ask::all(&self.connect, &candidates, peers).await;
        let mut members: Vec<Found> = Vec::new();
        for (candidate, answer) in candidates.iter().zip(answers) {
            let address = &candidate.address;
            // A joining node needs one of its peers. Addresses from sources may be other machines.
            let waits_for_it = cluster.is_none() && answer.is_err() && self.fixed.contains(candidate);
            match check(self.me, cluster, candidate, answer) {
                Ok(found) if members.iter().any(|known| known.node == found.node) => {}
                Ok(found) => {
                    let message = format!("member {} of {:x}", found.node, found.cluster.0);
                    if self.logged.is_new(address, &message) {
                        tracing::info!(address, node = found.node.0, "discovery found a member");
                    }
                    members.push(found);
                }
                Err(reason) if !self.logged.is_new(address, &reason) => {}
                Err(reason) if waits_for_it => {
                    tracing::warn!(address, reason, "could not reach a peer, trying again");
                }
                Err(reason) => tracing::info!(address, reason, "discovery ignored an address"),
            }
        }
        members
    }

    /// Waits until at least one member answers.
    pub async fn wait(&mut self) -> Vec<Found> {
        let sources: Vec<String> = self.sources.iter().map(ToString::to_string).collect();
        if self.fixed.is_empty() {
            tracing::info!(
                ?sources,
                "waiting for a member to join through; to start a new cluster instead, use --bootstrap"
            );
        } else {
            let peers: Vec<&str> = self.fixed.iter().map(|peer| peer.address.as_str()).collect();
            tracing::info!(?peers, ?sources, "waiting for a member to join through");
        }
        loop {
            let found = self.members_of_one_cluster(None).await;
            if !found.is_empty() {
                return found;
            }
            sleep(WAIT_PAUSE).await;
        }
    }

    /// Members for a node without a cluster. None if members of several clusters answer, because
    /// the node could join the wrong one.
    async fn members_of_one_cluster(&mut self, peers: Option<&Peers>) -> Vec<Found> {
        let found = self.members(None, peers).await;
        let clusters: BTreeSet<ClusterId> = found.iter().map(|found| found.cluster).collect();
        if clusters.len() > 1 {
            if self.logged.is_new("clusters", &format!("{found:?}")) {
                tracing::error!(?found, "found members of several clusters: choose one with --peer");
            }
            return Vec::new();
        }
        found
    }
}

/// Checks whether the answer comes from another member of the right cluster. The error is the
/// reason why not.
fn check(
    me: NodeId,
    cluster: Option<ClusterId>,
    candidate: &Candidate,
    answer: Result<Answer, String>,
) -> Result<Found, String> {
    let answer = answer?;
    if answer.node == me {
        return Err("it is this node itself, or another one with the same ID".into());
    }
    if let Some(expected) = candidate.expected.filter(|expected| *expected != answer.node) {
        return Err(format!("node {} answers instead of node {expected}", answer.node));
    }
    if answer.cluster == ClusterId(0) {
        return Err(format!("node {} has not joined a cluster yet", answer.node));
    }
    if cluster.is_some_and(|cluster| cluster != answer.cluster) {
        return Err(format!("node {} belongs to another cluster, {:x}", answer.node, answer.cluster.0));
    }
    Ok(Found { node: answer.node, address: candidate.address.clone(), cluster: answer.cluster })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(cluster: Option<u64>, expected: Option<u64>, node: u64, of: u64) -> Result<Found, String> {
        let candidate = Candidate { address: "a:1".into(), expected: expected.map(NodeId) };
        let answer = Ok(Answer { node: NodeId(node), cluster: ClusterId(of) });
        check(NodeId(1), cluster.map(ClusterId), &candidate, answer)
    }

    #[test]
    fn only_other_members_of_the_same_cluster_are_used() {
        let found = Found { node: NodeId(2), address: "a:1".into(), cluster: ClusterId(7) };
        assert_eq!(checked(Some(7), None, 2, 7), Ok(found.clone()));
        assert_eq!(checked(None, Some(2), 2, 7), Ok(found));
        assert!(checked(Some(8), None, 2, 7).is_err_and(|why| why.contains("another cluster")));
        assert!(checked(Some(7), None, 1, 7).is_err_and(|why| why.contains("itself")));
        assert!(checked(Some(7), Some(3), 2, 7).is_err_and(|why| why.contains("instead of")));
        assert!(checked(None, None, 2, 0).is_err_and(|why| why.contains("not joined")));
    }

    #[test]
    fn message_is_new_if_it_differs_from_the_last_one() {
        let mut logged = Logged::default();
        assert!(logged.is_new("a:1", "refused"));
        assert!(!logged.is_new("a:1", "refused"));
        assert!(logged.is_new("a:1", "member n2"));
        assert!(logged.is_new("b:1", "refused"));
    }
}
