//! The scripted members, and what they answer.

use std::collections::BTreeMap;

use blixard_node::codec::encode_state;
use blixard_node::command::{Action, Command, HostSpec};
use blixard_node::config::Settings;
use blixard_node::error::RequestError;
use blixard_node::hypervisor::Run;
use blixard_node::ids::{ClusterId, Generation, Incarnation, NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Assignment, Body, Heartbeat, HeartbeatAck};
use blixard_node::request::Response;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::state::State;
use blixard_node::stored::{Membership, Snapshot};
use blixard_node::time::{Duration, WallMs};

use super::WORKER;

const NO_INVITE: &str = "a new node needs an invite: run \"blixard cluster invite\" on a member, and start \
                         this node with the command that it prints";

#[derive(PartialEq)]
pub(super) enum Manner {
    Down,
    /// It names this leader and these members, whatever has changed since.
    Outdated(Option<NodeId>, Vec<Member>),
    /// It has missed that the host has joined.
    Ignorant,
    /// It refuses the host without a reason.
    Faulty,
}

pub(super) struct Cluster {
    pub(super) id: ClusterId,
    pub(super) members: Vec<Member>,
    pub(super) leader: Option<NodeId>,
    pub(super) level: Level,
    pub(super) has_removed: bool,
    /// The members that are not healthy, and removed ones that still answer.
    pub(super) odd: BTreeMap<NodeId, Manner>,
    /// The VMs of the host.
    pub(super) runs: Vec<Run>,
}

pub(super) fn key(node: NodeId) -> Option<Key> {
    Some(Key([node.0 as u8; 32]))
}

pub(super) fn entry(node: NodeId) -> Member {
    let incarnation = Some(Incarnation(node.0));
    Member { node, address: format!("host-{}:1", node.0), incarnation, key: key(node) }
}

pub(super) fn has(members: &[Member], node: NodeId) -> bool {
    members.iter().any(|member| member.node == node)
}

pub(super) fn refusal() -> Body {
    Body::Refused { reason: RequestError::IdTaken { node: WORKER }.to_string(), below: None }
}

impl Cluster {
    pub(super) fn others(&self) -> Vec<NodeId> {
        self.members.iter().map(|member| member.node).filter(|node| *node != WORKER).collect()
    }

    pub(super) fn is_healthy(&self, node: NodeId) -> bool {
        node != WORKER && has(&self.members, node) && !self.odd.contains_key(&node)
    }

    /// Whether every member that answers tells the truth.
    pub(super) fn agrees(&self) -> bool {
        self.odd.values().all(|manner| *manner == Manner::Down)
    }

    /// Members with even IDs have no replica, unless they lead.
    pub(super) fn votes(&self, node: NodeId) -> bool {
        node.0 % 2 == 1 || self.leader == Some(node)
    }

    /// The replica that the host keeps if it stops being a voter now.
    pub(super) fn snapshot(&self) -> Snapshot {
        let mut state = State::new(self.id, Settings::default(), Revision(1));
        let add = |member: &Member| {
            let host = HostSpec { address: member.address.clone(), ..HostSpec::default() };
            let host = host.with_key(member.key).announcing(Level::NEWEST);
            Action::AddHost { node: member.node, incarnation: Incarnation(member.node.0), host }
        };
        let actions = self.members.iter().map(add).chain([Action::RaiseLevel { to: self.level }]);
        for (action, revision) in actions.zip(2..) {
            drop(state.apply(Revision(revision), &Command { at: WallMs(0), by: None, action }));
        }
        let membership = Membership { voters: self.others(), ..Membership::default() };
        Snapshot { index: state.revision.0, term: 1, membership, data: encode_state(&state) }
    }

    /// The answer of `node` to a message of the host, whose process has the feature level `own`.
    pub(super) fn answer(&self, node: NodeId, body: &Body, own: Level, unique: u64) -> Option<Body> {
        let (leads, is_join) = (self.leader == Some(node), matches!(body, Body::Join(_)));
        let members = self.members.clone();
        let no_invite = is_join.then(|| Body::Refused { reason: NO_INVITE.into(), below: None });
        Some(match (self.odd.get(&node), body) {
            (None, _) if !has(&members, node) => return None,
            (Some(Manner::Down), _) => return None,
            (Some(Manner::Faulty), _) => refusal(),
            (Some(Manner::Ignorant), _) => return no_invite,
            (None, _) if self.has_removed => return self.votes(node).then(refusal).or(no_invite),
            (_, &Body::Forward { ticket, .. }) => {
                let done = Response::Written { revision: Revision(unique), generation: Generation(1) };
                let reply = if leads { Ok(done) } else { Err(RequestError::NoLeader) };
                Body::Forwarded { ticket, reply: Box::new(reply) }
            }
            (Some(Manner::Outdated(leader, members)), _) => {
                Body::NotLeader { leader: *leader, members: members.clone() }
            }
            _ if !leads => Body::NotLeader { leader: self.leader, members },
            (_, Body::Heartbeat(heartbeat)) => Body::HeartbeatAck(Box::new(self.acknowledge(heartbeat))),
            _ if own < self.level => Body::Refused { reason: "too old".into(), below: Some(self.level) },
            _ => Body::Joined { members },
        })
    }

    fn acknowledge(&self, heartbeat: &Heartbeat) -> HeartbeatAck {
        let revision = Revision(100);
        HeartbeatAck {
            nonce: heartbeat.nonce,
            sent: heartbeat.sent,
            ttl: Duration::from_secs(if heartbeat.level < self.level { 0 } else { 3 }),
            revision,
            assignments: (heartbeat.assignments_revision != revision)
                .then(|| self.runs.iter().map(assignment).collect()),
            members: self.members.clone(),
            kill_grace: Settings::KILL_GRACE,
            level: Some(self.level),
            volumes: None,
            wake: None,
        }
    }
}

fn assignment(&run: &Run) -> Assignment {
    let name = VmName::new(format!("vm-{}", run.vm.0)).expect("a name");
    let spec = VmSpec::new("process", Resources { vcpus: 1, memory_mib: 64 });
    Assignment { pinned: run.vm.0 == 2, ..super::super::assignment(run, name, spec) }
}
