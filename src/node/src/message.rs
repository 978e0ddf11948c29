//! Messages between nodes.
//!
//! The network may lose, delay, repeat and reorder messages. The sender may have lost leadership,
//! or its membership, since. Each receiver checks what it needs for that: terms, nonces, revisions.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;

use crate::access::Caller;
use crate::command::HostSpec;
use crate::config::Settings;
use crate::hypervisor::{Run, VmReport};
use crate::ids::{ClusterId, Epoch, Generation, Incarnation, NodeId, Revision};
use crate::level::Level;
use crate::member::{Member, validate_directory};
use crate::request::{Reply, Request};
use crate::space::VolumeList;
use crate::spec::{VmName, VmSpec, Wanted};
use crate::stored::NUMBER_MAX;
use crate::time::{Duration, Time};

/// A message with its sender. The transport has verified `from`.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The sender's cluster. 0 if the sender has not joined one yet.
    pub cluster: ClusterId,
    pub from: NodeId,
    /// The sender's data directory. Members refuse a sender whose incarnation is not the one that
    /// joined.
    pub incarnation: Incarnation,
    pub body: Body,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// A Raft message between voters and learners.
    Raft(Box<raft::eraftpb::Message>),
    /// A chunk of a snapshot, from the leader.
    SnapshotChunk(SnapshotChunk),
    /// Confirms all bytes of a snapshot below `offset`.
    SnapshotAck {
        /// The snapshot's log index.
        index: u64,
        /// The leader's term.
        term: u64,
        /// With 0, the member says that it lacks the earlier chunks.
        offset: u64,
    },
    /// A client's request that a member passes on to the leader.
    Forward {
        /// A number of the sender, repeated in the answer.
        ticket: u64,
        /// The client. Absent if the sender has an older version, which trusts all its clients.
        caller: Option<Caller>,
        request: Box<Request>,
    },
    /// The answer to a [`Body::Forward`].
    Forwarded { ticket: u64, reply: Box<Reply> },
    /// An agent's report to the leader.
    Heartbeat(Heartbeat),
    /// The leader's answer to a heartbeat, with a lease and assignments.
    HeartbeatAck(Box<HeartbeatAck>),
    /// The answer of a member that is not the leader. Also sent by a leader that has not received a
    /// heartbeat from the host for a long time; then `leader` is the sender.
    NotLeader {
        leader: Option<NodeId>,
        /// The member directory.
        members: Vec<Member>,
    },
    /// A request for a heartbeat. The leader sends it when the host's assignments have changed. Other
    /// members send it to a [lost host](HeartbeatAck::wake).
    WakeUp,
    /// A node's request to become a member. Members repeat it after each start.
    Join(Box<HostSpec>),
    /// The leader's confirmation that a node is a member.
    Joined {
        /// The member directory.
        members: Vec<Member>,
    },
    /// A refusal: the sender's node ID belongs to another data directory or to a removed node, or
    /// the sender belongs to another cluster or is below the cluster's feature level.
    Refused {
        /// An explanation for people.
        reason: String,
        /// The cluster's feature level, if that is the reason.
        below: Option<Level>,
    },
}

impl Body {
    /// Checks the limits of everything that the receiver stores or calculates with. Raft messages,
    /// requests and hosts that join are checked by the parts that process them.
    ///
    /// # Errors
    /// A sentence with the value and its limit.
    pub(crate) fn validate(&self) -> Result<(), String> {
        match self {
            Self::NotLeader { members, .. } | Self::Joined { members } => validate_directory(members),
            Self::HeartbeatAck(ack) => {
                let HeartbeatAck { ttl, kill_grace, revision, .. } = **ack;
                if ttl != Duration::ZERO && !Settings::LEASE_TTL.contains(&ttl) {
                    return Err(format!("no lease lasts {ttl}"));
                }
                if kill_grace > Settings::KILL_GRACE_MAX {
                    return Err(format!("kill grace is {kill_grace}: at most {}", Settings::KILL_GRACE_MAX));
                }
                if revision.0 > NUMBER_MAX {
                    return Err(format!("no cluster reaches revision {}", revision.0));
                }
                validate_directory(&ack.members)
            }
            _ => Ok(()),
        }
    }

    /// The message as nodes below [`Level::MEMBER_INCARNATIONS`] send it.
    #[must_use]
    pub(crate) fn without_incarnations(mut self) -> Self {
        let members = match &mut self {
            Self::NotLeader { members, .. } | Self::Joined { members } => members,
            Self::HeartbeatAck(ack) => &mut ack.members,
            _ => return self,
        };
        for member in members {
            (member.incarnation, member.key) = (None, None);
        }
        self
    }
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotChunk {
    /// The Raft message that carries the snapshot, without the snapshot's data.
    pub message: Box<raft::eraftpb::Message>,
    /// The position of `data` in the snapshot.
    pub offset: u64,
    /// The snapshot's length in bytes.
    pub len: u64,
    /// The CRC-32 of the whole snapshot.
    pub crc: u32,
    pub data: Bytes,
}

/// A periodic report of an agent. It asks the leader to renew the host's lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub nonce: Nonce,
    /// The time of sending on the agent's clock. The acknowledgement repeats it, and the lease
    /// starts then.
    pub sent: Time,
    /// The revision of the agent's current assignments. The leader sends them again if they have
    /// changed since.
    pub assignments_revision: Revision,
    /// The newest heartbeat of this process that was acknowledged, or 0. It tells the leader that
    /// its messages reach the host, which a heartbeat alone does not in a one-way partition.
    pub acknowledged: u64,
    /// The status of every VM that is assigned to this host.
    pub reports: Vec<VmReport>,
    /// Asks for an answer at once. Otherwise the leader may wait and confirm several heartbeats
    /// together.
    pub urgent: bool,
    /// The feature level of the agent's process. The one in the cluster state may be that of an
    /// earlier process.
    pub level: Level,
    /// The host is low on disk space.
    pub is_low_on_space: bool,
    /// All volumes that the host keeps, if the cluster has recorded others.
    pub volumes: Option<VolumeList>,
    /// The specs that the host has for its next assignments, and those whose secrets are open. Absent below
    /// [`Level::SPEC_PARTS`]: such a host needs all specs in one answer.
    pub collected: Option<Vec<(Run, Generation)>>,
}

/// The identity of a heartbeat. An agent ignores acknowledgements for an earlier process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Nonce {
    /// A random number of the agent's process.
    pub process: u64,
    /// A counter of the heartbeats of that process.
    pub sequence: u64,
}

/// The leader's answer to a heartbeat.
///
/// The leader sends it only after a quorum has confirmed its leadership, and the confirmation must
/// have started after the heartbeat arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatAck {
    /// Copied from the heartbeat.
    pub nonce: Nonce,
    /// Copied from the heartbeat: the start of the lease on the agent's clock.
    pub sent: Time,
    /// The length of the lease. Zero grants no lease and needs no quorum: the leader only checks
    /// whether its messages reach the host.
    pub ttl: Duration,
    /// The revision of the state that this answer was made from.
    pub revision: Revision,
    /// All assignments of the host, unless the agent has them already or has to wait for their specs.
    pub assignments: Option<Vec<Assignment>>,
    /// The member directory, voters first: the agent looks for the next leader there. Empty if it
    /// has not changed.
    pub members: Vec<Member>,
    /// The time that a supervisor has to kill a VM after its deadline. The leader waits as long
    /// before it starts the VM on another host.
    pub kill_grace: Duration,
    /// The cluster's feature level. With a lease, it is absent if the leader's version knows no
    /// levels. Without a lease, it is present only if the host is below it.
    pub level: Option<Level>,
    /// The [hash](VolumeList::hash) of the volumes that the cluster has recorded for this host, 1 if it has
    /// recorded nothing yet. Absent below [`Level::VOLUMES`].
    pub volumes: Option<u64>,
    /// A lost host that the receiver has to wake up. That host may know no other member than the receiver,
    /// and only its old address. The connection tells it the new one.
    pub wake: Option<NodeId>,
}

/// A VM that is assigned to a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub run: Run,
    pub name: VmName,
    pub generation: Generation,
    pub wanted: Wanted,
    /// None if the heartbeat has named this run under this generation, or if the spec follows in a later answer.
    pub spec: Option<Arc<VmSpec>>,
    /// The artifact that every host has to run, if a host has built it already. See
    /// [`Done::Prepared`](crate::hypervisor::Done::Prepared).
    pub artifact: Option<String>,
    /// The VM has exited under this generation, and its restart policy does not start it again.
    pub ended: bool,
    /// Remove the VM's data from this host once it has stopped, and report it as stopped only then.
    /// Never set together with [`Wanted::Running`].
    pub purge: bool,
    /// The VM has no place on this host any more, only data to remove. A run that is still frozen there
    /// is killed.
    pub has_left: bool,
    /// The VM runs on when the lease ends. It starts nowhere else before this host has reported that it
    /// has stopped, or an operator has said that the host is off.
    pub pinned: bool,
    /// The cluster has recorded that this host keeps the VM's volumes. From then on, the VM starts nowhere
    /// else. Before that, it must not start with volumes.
    pub has_volumes: bool,
    /// Send the VM to this host while it runs. It continues there under this epoch.
    pub sends_to: Option<(NodeId, Epoch)>,
    /// The VM comes from another host, where it still runs. It must not execute here yet.
    pub receives: bool,
    /// A client has asked for a pause.
    pub paused: bool,
    /// The address in the private network.
    pub address: Option<Ipv4Addr>,
    /// No generation after this one was an order to start. A VM that has exited for good since stays so.
    pub continues: Option<Generation>,
}
