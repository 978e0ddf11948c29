//! The real cluster with which the runs begin.

use std::collections::BTreeMap;

use blixard_node::Node;
use blixard_node::codec::{decode_state, encode_state};
use blixard_node::command::HostSpec;
use blixard_node::config::NodeConfig;
use blixard_node::ids::{NodeId, VmId};
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::spec::Phase;
use blixard_node::state::{State, Vm};
use blixard_node::stored::{AgentRecord, HardState, Identity, Membership, Snapshot, Stored};
use blixard_node::time::Duration;
use bytes::Bytes;

/// The time that a start takes if the cluster has never started a VM.
const USUAL_START: Duration = Duration::from_secs(1);

/// A cluster at one revision, and how fast it is.
#[derive(Debug)]
pub struct Model {
    pub state: State,
    encoded: Bytes,
    term: u64,
    voters: Vec<NodeId>,
    /// Without one, each run elects its own.
    pub leader: Option<NodeId>,
    /// The time for a message to another voter and its answer.
    pub round_trip: Duration,
    /// The time until a write is durable.
    pub sync: Duration,
    /// The time from the assignment of each VM until it ran.
    starts: BTreeMap<VmId, Duration>,
    usual_start: Duration,
}

impl Model {
    /// The model of an encoded state. Without `voters`, the first hosts vote.
    ///
    /// # Errors
    /// When this version cannot simulate the state.
    pub fn new(encoded: Bytes, term: u64, mut voters: Vec<NodeId>) -> Result<Self, String> {
        let state =
            decode_state(&encoded).map_err(|error| format!("cannot read the cluster's state: {error}"))?;
        if state.level > Level::NEWEST {
            let (level, own) = (state.level, Level::NEWEST);
            return Err(format!(
                "the cluster is at feature level {level}, and this program at {own}: use a newer one"
            ));
        }
        if voters.is_empty() {
            let hosts = state.hosts.iter().filter(|(_, host)| !host.lost && host.has_joined());
            voters = hosts.map(|(node, _)| *node).take(state.settings.voters_max as usize).collect();
            voters.truncate(voters.len().saturating_sub(1) | 1);
        }
        let starts: BTreeMap<_, _> =
            state.vms.values().filter_map(|vm| Some((vm.id, last_start(vm)?))).collect();
        let mut all: Vec<_> = starts.values().copied().collect();
        all.sort_unstable();
        let usual_start = all.get(all.len() / 2).copied().unwrap_or(USUAL_START);
        let (round_trip, sync) = (Duration::from_millis(1), Duration::from_millis(2));
        Ok(Self {
            state,
            encoded,
            term: term.max(1),
            voters,
            leader: None,
            round_trip,
            sync,
            starts,
            usual_start,
        })
    }

    /// The cluster as a node knows it.
    pub(super) fn of_node(node: &Node) -> Option<Self> {
        let (state, voters) = (node.state()?, node.membership().voters.clone());
        Self::new(encode_state(state), node.log_term(state.revision.0)?, voters).ok()
    }

    /// The time that a start of the VM has taken.
    pub(super) fn start_of(&self, vm: VmId) -> Duration {
        self.starts.get(&vm).copied().unwrap_or(self.usual_start)
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    /// The configuration of a host that offers `host`.
    pub(super) fn config(&self, id: NodeId, host: &HostSpec) -> NodeConfig {
        let feature_level = host.level().min(Level::NEWEST);
        let mut host = host.clone().low_on_space(false);
        host.labels.remove(Level::LABEL);
        NodeConfig {
            feature_level,
            lease: self.state.settings.lease(),
            ..NodeConfig::new(id, host, self.first_members())
        }
    }

    /// The disk of a host. Each voter has the whole state.
    pub(super) fn disk(&self, node: NodeId) -> Stored {
        let Some(host) = self.state.hosts.get(&node) else { return Stored::default() };
        let identity = Some(Identity { cluster: self.state.cluster, node, incarnation: host.incarnation });
        let agent = AgentRecord { members: self.first_members(), ..AgentRecord::default() };
        let mut disk = Stored { identity, agent, ..Stored::default() };
        if self.is_voter(node) {
            let (index, term) = (self.state.revision.0, self.term);
            let membership = Membership { voters: self.voters.clone(), ..Membership::default() };
            disk.snapshot = Some(Snapshot { index, term, membership, data: self.encoded.clone() });
            disk.hard_state = HardState { term, vote: 0, commit: index };
        }
        disk
    }

    /// The voters, which tell the others about all members.
    fn first_members(&self) -> Vec<Member> {
        let member = |node: &NodeId| {
            let host = self.state.hosts.get(node)?;
            let key = host.spec.key().filter(|_| self.state.level >= Level::KEYS);
            Some(Member {
                node: *node,
                address: host.spec.address.clone(),
                incarnation: Some(host.incarnation),
                key,
            })
        };
        self.voters.iter().filter_map(member).collect()
    }
}

/// The time from the VM's newest assignment until it ran, if nothing else happened in between.
fn last_start(vm: &Vm) -> Option<Duration> {
    let assigned = vm.transitions.iter().rposition(|change| change.reason.starts_with("assigned to"))?;
    let mut later = vm.transitions.iter().skip(assigned + 1);
    let next =
        later.find(|change| !matches!(change.phase, Phase::Pending | Phase::Preparing | Phase::Starting))?;
    // A full list may have lost the first start.
    let is_first = next.phase == Phase::Running && vm.transitions.len() < Vm::TRANSITIONS_MAX;
    is_first.then(|| {
        Duration::from_millis(next.at.0.saturating_sub(vm.transitions[assigned].at.0).min(3_600_000))
    })
}
