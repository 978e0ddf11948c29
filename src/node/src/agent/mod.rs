//! The agent: the work of one host. It sends heartbeats to the leader, keeps the host's lease, and
//! runs the VMs that are assigned to the host.
//!
//! The agent runs a VM only while it has a lease, and only if the VM is in the assignments that
//! came with an acknowledgement. The hypervisor gets the end of the lease as the deadline of each
//! VM. It kills the VM then, even if the agent has failed.

mod directory;
mod health;
mod heartbeats;
mod leader;
mod lease;
mod lists;
mod live_moves;
mod reconcile;
mod space;
mod specs;
mod vm;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::config::Settings;
use crate::context::Context;
use crate::hypervisor::{Guest, HypervisorRequest, Run};
use crate::ids::{Generation, NodeId, OpId, Revision, VmId};
use crate::probes::Probe;
use crate::spec::VmSpec;
use crate::stored::AgentRecord;
use crate::time::{Duration, Time};
use space::DiskSpace;
use vm::{LocalVm, Op};
use volumes::Volumes;

/// The largest number of heartbeats without an acknowledgement.
const OUTSTANDING_MAX: usize = 32;
/// The time between two lists of the hypervisor's runs.
const LIST_EVERY: Duration = Duration::from_secs(10);
/// The same, before the first answer.
const FIRST_LIST_EVERY: Duration = Duration::from_secs(1);
/// The largest number of list requests without an answer.
const LISTS_MAX: usize = 16;
/// The number of heartbeats per lease. So many must be lost in a row before the lease ends.
const HEARTBEATS_PER_LEASE: u64 = 8;
/// The time between two heartbeats before the agent knows the length of a lease.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
/// The number of redirects in a row that the agent follows at once. Members with old information
/// could otherwise send it back and forth without a pause.
const REDIRECTS_MAX: u32 = 3;

/// The agent's knowledge of its assignments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Assignments {
    /// This process has not received any yet.
    Unknown,
    /// The agent has a lease for them.
    Current,
    /// The lease has ended. All VMs must be killed.
    Expired,
}

#[derive(Debug)]
pub(crate) struct Agent {
    record: AgentRecord,
    /// The members that no leader has named, only other members. They may not exist, so they are not
    /// written to the disk.
    unconfirmed: BTreeSet<NodeId>,
    assignments: Assignments,
    lease_end: Option<Time>,
    /// The number of the last heartbeat.
    sequence: u64,
    /// The newest acknowledged heartbeat.
    acknowledged: u64,
    /// Heartbeats without an acknowledgement, with their times of sending.
    outstanding: VecDeque<(u64, Time)>,
    heartbeat_at: Time,
    heartbeat_every: Duration,
    heartbeat_sent: Option<Time>,
    /// The last known kill grace of the cluster.
    kill_grace: Duration,
    /// Send a heartbeat as soon as possible.
    urgent: bool,
    /// The leader has asked for a heartbeat.
    woken_up: bool,
    /// The leader, or the member that the agent tries.
    leader: Option<NodeId>,
    /// The time of the leader's last answer, or of the first attempt to reach it.
    last_contact: Time,
    /// The time of the last answer with a lease.
    served: Option<Time>,
    /// The members that the agent has tried since a leader last answered.
    tried: BTreeSet<NodeId>,
    /// The number of redirects since the last acknowledgement.
    redirects: u32,
    vms: BTreeMap<VmId, LocalVm>,
    /// Specs for the next assignments. The limit for the specs of a host applies to them.
    collected: BTreeMap<(Run, Generation), Arc<VmSpec>>,
    /// Heartbeats ask for sealed secrets again, until a leader has sent them or shown that it lacks their key.
    asks_again: bool,
    /// The hypervisor operations in progress.
    ops: BTreeMap<OpId, Op>,
    next_op: u64,
    space: DiskSpace,
    volumes: Volumes,
    /// The hypervisor has listed its runs, so runs of earlier processes are known.
    listed: bool,
    list_at: Time,
}

checkpointed! {
    numbered!(Assignments { Unknown = 1, Current = 2, Expired = 3 });
    message!(Agent {
        1 record, 2 unconfirmed, 3 assignments, 4 lease_end, 5 sequence, 6 acknowledged, 7 outstanding,
        8 heartbeat_at, 9 heartbeat_every, 10 heartbeat_sent, 11 kill_grace, 12 urgent, 13 woken_up,
        14 leader, 15 last_contact, 16 served, 17 tried, 18 redirects, 19 vms, 20 ops, 21 next_op, 22 space,
        23 volumes, 24 listed, 25 list_at, 26 collected, 27 asks_again
    });
}

impl Agent {
    pub(crate) fn open(record: AgentRecord, process: u64, now: Time) -> Self {
        Self {
            unconfirmed: BTreeSet::new(),
            assignments: if record.must_end_runs { Assignments::Expired } else { Assignments::Unknown },
            record,
            lease_end: None,
            sequence: 0,
            acknowledged: 0,
            outstanding: VecDeque::new(),
            heartbeat_at: now,
            heartbeat_every: HEARTBEAT_EVERY,
            heartbeat_sent: None,
            kill_grace: Settings::KILL_GRACE,
            urgent: true,
            woken_up: false,
            leader: None,
            last_contact: now,
            served: None,
            tried: BTreeSet::new(),
            redirects: 0,
            vms: BTreeMap::new(),
            collected: BTreeMap::new(),
            asks_again: false,
            ops: BTreeMap::new(),
            next_op: process & !0xffff_ffff,
            space: DiskSpace::default(),
            volumes: Volumes::default(),
            listed: false,
            list_at: now,
        }
    }

    pub(crate) fn guests(&self) -> impl Iterator<Item = &Arc<Guest>> {
        self.vms
            .values()
            .filter_map(|local| local.guest.as_ref().filter(|guest| local.run() == Some(guest.run)))
    }

    /// The revision of the current assignments.
    pub(crate) fn assignments_revision(&self) -> Revision {
        self.record.assignments_revision
    }

    /// The next time at which the hypervisor is asked for its runs.
    pub(crate) fn next_list(&self) -> Time {
        self.list_at
    }

    /// The next time at which a failed operation on a VM is tried again.
    pub(crate) fn next_retry(&self) -> Option<Time> {
        self.vms.values().filter_map(LocalVm::retry_at).min()
    }

    /// Does everything that is due. `leader` is the one that Raft knows, if this node is a voter or
    /// learner.
    pub(crate) fn advance(&mut self, leader: Option<NodeId>, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        if self.record.must_end_runs {
            return self.end_old_runs(ctx);
        }
        if leader.is_some() {
            self.leader = leader;
        }
        if self.lease_end.is_some_and(|end| end <= now) {
            self.expire(ctx);
        }
        if now >= self.list_at {
            self.list(ctx);
        }
        self.reconcile(ctx);
        if now >= self.next_heartbeat() {
            self.send_heartbeat(ctx);
        }
    }

    /// Whether VMs of a cluster that the host has left may still run here. The node must not join until
    /// they have ended.
    pub(crate) fn must_end_runs(&self) -> bool {
        self.record.must_end_runs
    }

    /// The cluster has removed this host. Its VMs run elsewhere, or not at all.
    pub(crate) fn end_runs(&mut self, ctx: &mut Context<'_>) {
        self.record.must_end_runs = true;
        self.write_record(ctx);
        (self.lease_end, self.assignments) = (None, Assignments::Expired);
        self.vms.values_mut().for_each(LocalVm::unassign);
        self.collected.clear();
        (self.listed, self.list_at) = (false, ctx.now.boot);
    }

    /// Kills all VMs that the hypervisor lists.
    fn end_old_runs(&mut self, ctx: &mut Context<'_>) {
        if ctx.now.boot >= self.list_at {
            self.list(ctx);
        }
        self.reconcile(ctx);
        if self.listed && self.vms.is_empty() {
            ctx.hit(Probe::OldRunsEnded);
            self.record.must_end_runs = false;
            self.assignments = Assignments::Unknown;
            self.write_record(ctx);
        }
    }

    fn list(&mut self, ctx: &mut Context<'_>) {
        self.list_at = ctx.now.boot + if self.listed { LIST_EVERY } else { FIRST_LIST_EVERY };
        // Earlier requests stay valid, because an answer may take longer than `LIST_EVERY`.
        if self.ops.values().filter(|op| **op == Op::List).count() >= LISTS_MAX {
            self.ops.retain(|_, op| *op != Op::List);
        }
        self.submit(Op::List, HypervisorRequest::List, ctx);
    }

    fn submit(&mut self, op: Op, request: HypervisorRequest, ctx: &mut Context<'_>) -> OpId {
        self.next_op += 1;
        let id = OpId(self.next_op);
        if !matches!(op, Op::Extend | Op::Pause) {
            self.ops.insert(id, op);
        }
        ctx.out.hypervisor.push((id, request));
        id
    }

    /// The agent's part of the disk.
    pub(crate) fn record(&self) -> AgentRecord {
        let mut record = self.record.clone();
        record.members.retain(|member| !self.unconfirmed.contains(&member.node));
        record
    }

    fn write_record(&self, ctx: &mut Context<'_>) {
        ctx.out.writes.agent = Some(self.record());
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is broken.
    pub(crate) fn check(&self) {
        assert!(self.outstanding.len() <= OUTSTANDING_MAX, "invariant: outstanding heartbeats are limited");
        self.vms.values().for_each(|local| local.check(&self.ops));
        assert!(
            self.assignments == Assignments::Current
                || self.vms.values().all(|local| local.assignment().is_none()),
            "invariant: VMs are assigned only while the assignments are current"
        );
    }
}
