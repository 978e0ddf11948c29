//! Leader-only state. Dropped when the node steps down.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::leases::{Leases, PendingHeartbeat};
use super::replicas::Replicas;
use super::stops::Stops;
use super::survey::Survey;
use crate::context::{Context, Requester};
use crate::error::RequestError;
use crate::ids::{NodeId, RequestId};
use crate::probes::Probe;
use crate::request::{Read, Write};
use crate::time::Time;

/// State that a node has only while it leads.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) leases: Leases,
    pub(crate) reads: ReadQueue,
    /// Commands of this leader that are not applied yet, ordered by log index.
    pub(crate) proposals: VecDeque<Proposal>,
    /// The tasks among `proposals`.
    pub(crate) pending_tasks: BTreeSet<Task>,
    /// Writes whose placement no longer fitted the state when they were applied. They wait here,
    /// because raft-rs accepts no proposals between `ready` and `advance`.
    pub(crate) retries: Vec<ClientWrite>,
    /// Hosts whose assignments changed in this turn.
    pub(crate) hosts_to_wake: Vec<NodeId>,
    /// The state changed, so VMs may need a host, or the voters may have to change.
    pub(crate) maintenance_due: bool,
    /// A client has sent secrets, and the cluster has no key for them yet.
    pub(crate) secrets_wait: bool,
    /// The time of the next maintenance if nothing changes before.
    pub(crate) maintain_at: Time,
    pub(crate) survey: Survey,
    /// The earliest time for the next look at VMs that are in the way of others.
    pub(crate) make_room_at: Time,
    /// The number of such looks.
    pub(crate) room_tries: usize,
    /// None while no VM waits for room.
    pub(crate) stops: Option<Stops>,
    pub(crate) replicas: Replicas,
    /// The number of nonces so far. A log index is not unique, because a proposal may be dropped.
    pub(crate) nonces: u64,
    /// The place in the queue of waiting VMs at which the search for hosts continues.
    pub(crate) queue_cursor: usize,
}

/// A command in the log, and what happens when it is applied.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) index: u64,
    pub(crate) purpose: Purpose,
}

#[derive(Debug)]
pub(crate) enum Purpose {
    Client(ClientWrite),
    Task(Task),
}

/// A client's write, and where its answer goes.
#[derive(Clone, Debug)]
pub(crate) struct ClientWrite {
    pub(crate) requester: Requester,
    pub(crate) id: RequestId,
    pub(crate) write: Arc<Write>,
    /// How often it was proposed before.
    pub(crate) tries: u32,
}

/// A command that the leader proposes on its own. The same task is never pending twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    AddHost(NodeId),
    /// Record what a host's heartbeat announced: its feature level, and whether it is low on disk space.
    UpdateHost(NodeId),
    DropHost(NodeId),
    MarkLost(NodeId),
    MarkAvailable(NodeId),
    RecordReports(NodeId),
    RecordVolumes(NodeId),
    AssignVms,
    RaiseLevel,
    /// Either step of shorter leases.
    SetLease,
    ShareKeyring,
}

/// Requests of clients that wait for a quorum to confirm that this node still leads. Only one
/// confirmation is in progress at a time. It serves everything that arrived before it began.
#[derive(Debug, Default)]
pub(crate) struct ReadQueue {
    pub(crate) waiting: Vec<(Requester, Read)>,
    pub(crate) refusals: Vec<(Requester, RequestError)>,
    /// Transfers of leadership that people ask for.
    pub(crate) transfers: Vec<(Requester, Option<NodeId>)>,
    pub(crate) in_progress: Option<Confirmation>,
    confirmations: u64,
}

/// A confirmation of leadership, with what it serves.
#[derive(Debug)]
pub(crate) struct Confirmation {
    pub(crate) id: u64,
    pub(crate) reads: Vec<(Requester, Read)>,
    pub(crate) refusals: Vec<(Requester, RequestError)>,
    pub(crate) transfers: Vec<(Requester, Option<NodeId>)>,
    pub(crate) heartbeats: Vec<(NodeId, PendingHeartbeat)>,
}

checkpointed! {
    message!(LeaderState {
        1 term, 2 leases, 3 reads, 4 proposals, 5 pending_tasks, 6 retries, 7 hosts_to_wake,
        8 maintenance_due, 9 secrets_wait, 10 maintain_at, 11 survey, 12 make_room_at, 13 room_tries,
        14 stops, 15 replicas, 16 nonces, 17 queue_cursor
    });
    message!(Proposal { 1 index, 2 purpose });
    one_of!(Purpose { 1 Client(write), 2 Task(task) });
    message!(ClientWrite { 1 requester, 2 id, 3 write, 4 tries });
    one_of!(Task {
        1 AddHost(node), 2 UpdateHost(node), 3 DropHost(node), 4 MarkLost(node), 5 MarkAvailable(node),
        6 RecordReports(node), 7 RecordVolumes(node), 8 AssignVms {}, 9 RaiseLevel {}, 10 SetLease {},
        11 ShareKeyring {}
    });
    message!(ReadQueue { 1 waiting, 2 in_progress, 3 confirmations, 4 refusals, 5 transfers });
    message!(Confirmation { 1 id, 2 reads, 3 heartbeats, 4 refusals, 5 transfers });
}

impl ReadQueue {
    pub(crate) fn len(&self) -> usize {
        let clients = |them: &Confirmation| them.reads.len() + them.refusals.len() + them.transfers.len();
        let confirming = self.in_progress.as_ref().map_or(0, clients);
        self.waiting.len() + self.refusals.len() + self.transfers.len() + confirming
    }

    /// Whether a client waits for the next confirmation.
    pub(crate) fn has_clients(&self) -> bool {
        !self.waiting.is_empty() || !self.refusals.is_empty() || !self.transfers.is_empty()
    }

    /// An ID for the next confirmation, unique within the term.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.confirmations += 1;
        self.confirmations
    }
}

impl LeaderState {
    pub(crate) fn new(term: u64, now: Time) -> Self {
        Self {
            term,
            leases: Leases::new(now),
            reads: ReadQueue::default(),
            proposals: VecDeque::new(),
            pending_tasks: BTreeSet::new(),
            retries: Vec::new(),
            hosts_to_wake: Vec::new(),
            maintenance_due: true,
            secrets_wait: false,
            maintain_at: now,
            survey: Survey::default(),
            make_room_at: now,
            room_tries: 0,
            stops: None,
            replicas: Replicas::default(),
            nonces: 0,
            queue_cursor: 0,
        }
    }

    /// The time by which pending heartbeats need a confirmation. None while one is in progress, or
    /// cannot begin because no entry of this term is applied.
    pub(crate) fn next_confirmation(&self, applied_term: u64) -> Option<Time> {
        let possible = self.reads.in_progress.is_none() && applied_term == self.term;
        self.leases.answer_at().filter(|_| possible)
    }

    pub(crate) fn check(&self, applied: u64) {
        let indexes: Vec<_> = self.proposals.iter().map(|proposal| proposal.index).collect();
        assert!(indexes.is_sorted(), "invariant: proposals are ordered by log index");
        assert!(
            indexes.first().is_none_or(|first| *first > applied),
            "invariant: proposals are not applied yet"
        );
        let tasks = self.proposals.iter().filter(|proposal| matches!(proposal.purpose, Purpose::Task(_)));
        assert_eq!(
            tasks.count(),
            self.pending_tasks.len(),
            "invariant: the log contains each pending task once"
        );
    }

    /// Answers all waiting clients: the node has stepped down.
    pub(crate) fn close(self, ctx: &mut Context<'_>) {
        self.record_open_work(ctx);
        for write in self.retries {
            ctx.answer(write.requester, Err(RequestError::NoLeader));
        }
        for proposal in self.proposals {
            if let Purpose::Client(write) = proposal.purpose {
                let reason = "the leader stepped down before the request was committed".into();
                ctx.answer(write.requester, Err(RequestError::Unknown { reason }));
            }
        }
        let refused = self.reads.in_progress.iter().flat_map(|confirmation| &confirmation.refusals);
        for (requester, _) in self.reads.refusals.iter().chain(refused) {
            ctx.answer(*requester, Err(RequestError::NoLeader));
        }
        let transfers = self.reads.in_progress.iter().flat_map(|confirmation| &confirmation.transfers);
        for (requester, _) in self.reads.transfers.iter().chain(transfers) {
            ctx.answer(*requester, Err(RequestError::NoLeader));
        }
        let confirming = self.reads.in_progress.into_iter().flat_map(|confirmation| confirmation.reads);
        for (requester, _) in self.reads.waiting.into_iter().chain(confirming) {
            ctx.answer(requester, Err(RequestError::NoLeader));
        }
    }

    fn record_open_work(&self, ctx: &mut Context<'_>) {
        ctx.hit(Probe::SteppedDown);
        let confirming = self.reads.in_progress.as_ref();
        let heartbeats = confirming.is_some_and(|confirmation| !confirmation.heartbeats.is_empty());
        ctx.hit_if(heartbeats || self.leases.answer_at().is_some(), Probe::SteppedDownWithHeartbeats);
        ctx.hit_if(self.reads.len() > 0, Probe::SteppedDownWithReads);
        let writes = |proposal: &Proposal| matches!(proposal.purpose, Purpose::Client(_));
        ctx.hit_if(self.proposals.iter().any(writes), Probe::SteppedDownWithProposals);
        for task in &self.pending_tasks {
            match task {
                Task::MarkLost(_) => ctx.hit(Probe::SteppedDownWithLossPending),
                Task::MarkAvailable(_) => ctx.hit(Probe::SteppedDownWhileMarkingAvailable),
                Task::AssignVms => ctx.hit(Probe::SteppedDownWhileAssigning),
                _ => {}
            }
        }
    }
}
