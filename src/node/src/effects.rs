//! Effects of a node: what the caller has to do after a turn, and in which order.

use bytes::Bytes;

use crate::hypervisor::HypervisorRequest;
use crate::ids::{ClusterId, NodeId, OpId, Revision, Ticket};
use crate::level::Level;
use crate::member::{Member, Peer};
use crate::message::Message;
use crate::notes::Noted;
use crate::request::Reply;
use crate::space::Space;
use crate::stored::WriteBatch;
use crate::time::Duration;

/// The effects of one turn.
///
/// All of `writes` must be durable before the caller acts on any other field except `early_sends`.
#[derive(Debug, Default)]
pub struct Effects {
    /// The changes on the disk, as a single transaction.
    pub writes: WriteBatch,
    /// Append messages of a leader, which may be sent while its own write is under way.
    ///
    /// This is safe because the leader counts its own copy of an entry only in the other fields,
    /// which wait for the write. A follower's acknowledgement arrives in the next turn at the
    /// earliest, when the write is durable (Ongaro, "Consensus", section 10.2.1). The list is empty
    /// in a turn that changes the term or the vote, and when the leader alone is a quorum. Such a
    /// message could name a term or a commit index that a crash would undo.
    pub early_sends: Vec<(NodeId, Message)>,
    /// Messages to members.
    pub sends: Vec<(NodeId, Message)>,
    /// Answers to nodes that ask to join or are refused. They are addressed to an incarnation,
    /// because the node ID may belong to another member.
    pub answers: Vec<(Peer, Message)>,
    /// Replies to clients.
    pub replies: Vec<(Ticket, Reply)>,
    /// Operations for the hypervisor, in this order.
    pub hypervisor: Vec<(OpId, HypervisorRequest)>,
    /// The whole member directory, if an address in it has changed.
    pub directory: Option<Vec<Member>>,
    /// Events for logs and checkers. The node never reads them.
    pub events: Vec<Event>,
    /// Decisions and their causes, for people.
    pub notes: Vec<Noted>,
    /// The results of the node's work with its private key and with the values of secrets. They contain
    /// neither. A [replay](crate::Node::replay_with) takes them from here.
    pub confidential: Vec<Bytes>,
}

/// An event in a node's life, for its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The node won the election of `term`.
    BecameLeader { term: u64 },
    /// The node stepped down. Its term is `term` now.
    LostLeadership { term: u64 },
    /// The node applied the log entry at `revision`.
    Applied {
        revision: Revision,
        /// The entry's term.
        term: u64,
        /// The hash of the state after the entry.
        state_hash: u64,
    },
    /// The node replaced its state with a snapshot from the leader.
    Restored { revision: Revision, state_hash: u64 },
    /// The node wrote a snapshot of its state and dropped the log entries before it.
    Compacted { revision: Revision },
    /// The node applied a change of the Raft members.
    MembershipChanged {
        voters: Vec<NodeId>,
        /// The previous voters during a joint change, otherwise empty.
        outgoing: Vec<NodeId>,
        learners: Vec<NodeId>,
    },
    /// A voter or learner sends heartbeats, but has not caught up for a long time.
    ReplicaStuck { node: NodeId, waited: Duration },
    /// The leader marked a host as lost: the host's lease has ended for certain.
    HostLost { node: NodeId },
    /// The agent's lease ended. The agent kills all VMs.
    LeaseExpired,
    /// The host has become low on disk space, or has enough again.
    DiskSpace { is_low: bool, store: Space, volumes: Space },
    /// The agent refused assignments that are older than its current ones.
    StaleAssignmentsRefused {
        /// The revision of the current assignments.
        at: Revision,
        /// The revision of the refused ones.
        got: Revision,
    },
    /// Another node sent messages that no correct member sends. They had no effect.
    InvalidMessage {
        from: NodeId,
        /// The defect of the newest one.
        reason: String,
        /// The number of invalid messages since the last event about this sender.
        count: u64,
    },
    /// A member of this cluster belongs to another one now.
    OtherCluster { from: NodeId, cluster: ClusterId },
    /// The cluster refused this node. The process has to exit.
    Refused { reason: String },
    /// The cluster accepted this node as a member.
    Joined,
    /// The node is ready to shut down: the leadership transfer has finished or timed out.
    ReadyToShutDown,
    /// The node applied a rise of the cluster's feature level.
    LevelRaised { level: Level },
    /// The cluster's feature level is above the one of this process, which has to exit. The turn
    /// has no other effect.
    BelowLevel { cluster: Level, own: Level },
    /// A single member keeps saying that this process is below the cluster's feature level. The node
    /// goes on until a second member confirms that.
    MayBeBelowLevel { from: NodeId, cluster: Level },
}
