//! The agent: the work of one host. It sends heartbeats to the leader, keeps the host's lease, and
//! runs the VMs that are assigned to the host.
//!
//! The agent runs a VM only while it has a lease, and only if the VM is in the assignments that
//! came with an acknowledgement. The hypervisor gets the end of the lease as the deadline of each
//! VM. It kills the VM then, even if the agent has failed.

mod directory;
mod health;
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
use crate::effects::Event;
use crate::hypervisor::{Guest, HypervisorRequest, NO_DEADLINE, Run, VmReport};
use crate::ids::{Generation, NodeId, OpId, Revision, VmId};
use crate::level::Level;
use crate::message::{Assignment, Body, Heartbeat, HeartbeatAck, Nonce};
use crate::notes::{Note, VmNews};
use crate::probes::Probe;
use crate::spec::{Phase, VmSpec};
use crate::stored::AgentRecord;
use crate::time::{Duration, Time};
use space::DiskSpace;
use vm::{LocalVm, Op, VmState};
use volumes::Volumes;

/// The largest number of heartbeats without an acknowledgement.
const OUTSTANDING_MAX: usize = 32;
/// The time between two lists of the hypervisor's runs.
const LIST_EVERY: Duration = Duration::from_secs(10);
/// The same, before the first answer.
const FIRST_LIST_EVERY: Duration = Duration::from_secs(1);
/// The largest number of list requests without an answer.
const LISTS_MAX: usize = 16;
/// The shortest time between two heartbeats.
const HEARTBEAT_GAP: Duration = Duration::from_millis(20);
/// The shortest time to the next heartbeat after a wake-up by the leader: a client may be waiting
/// for a VM to start or stop.
const WAKE_UP_GAP: Duration = Duration::from_millis(2);
/// The number of heartbeats per lease. So many must be lost in a row before the lease ends.
const HEARTBEATS_PER_LEASE: u64 = 8;
/// The time between two heartbeats before the agent knows the length of a lease.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
/// The number of redirects in a row that the agent follows at once. Members with old information
/// could otherwise send it back and forth without a pause.
const REDIRECTS_MAX: u32 = 3;
/// The agent tries another member if its leader has not answered for this time, and for two and a half
/// heartbeats.
const SILENCE_MIN: Duration = Duration::from_secs(1);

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

    /// Whether `since` is so long ago that the leader must have failed, if it has not answered since.
    fn is_long_ago(&self, since: Time, now: Time) -> bool {
        now.since(since) > SILENCE_MIN.max(Duration(self.heartbeat_every.0 / 2 * 5))
    }

    /// The leader, if it has answered recently.
    pub(crate) fn leader(&self, now: Time) -> Option<NodeId> {
        self.leader.filter(|_| self.redirects == 0 && !self.is_long_ago(self.last_contact, now))
    }

    /// Whether a leader has renewed the lease recently.
    pub(crate) fn is_served(&self, now: Time) -> bool {
        self.served.is_some_and(|served| !self.is_long_ago(served, now))
    }

    /// The revision of the current assignments.
    pub(crate) fn assignments_revision(&self) -> Revision {
        self.record.assignments_revision
    }

    pub(crate) fn lease_end(&self) -> Option<Time> {
        self.lease_end
    }

    /// The time since the leader's last answer, if the lease ends now.
    pub(crate) fn silence_at_lease_end(&self, now: Time) -> Option<Duration> {
        self.lease_end.filter(|end| *end <= now).and(self.served).map(|served| now.since(served))
    }

    /// The next time at which the hypervisor is asked for its runs.
    pub(crate) fn next_list(&self) -> Time {
        self.list_at
    }

    /// The next time at which a failed operation on a VM is tried again.
    pub(crate) fn next_retry(&self) -> Option<Time> {
        self.vms.values().filter_map(LocalVm::retry_at).min()
    }

    pub(crate) fn next_heartbeat(&self) -> Time {
        let gap = if self.woken_up { WAKE_UP_GAP } else { HEARTBEAT_GAP };
        let gap = self.heartbeat_sent.map_or(Time(0), |sent| sent + gap);
        if self.urgent { gap } else { self.heartbeat_at.max(gap) }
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

    /// The hypervisor freezes all VMs. The next assignments say which of them continue. The agent starts
    /// none until then.
    fn expire(&mut self, ctx: &mut Context<'_>) {
        ctx.hit(Probe::LeaseExpired);
        let any = |is_meant: fn(&VmState) -> bool| self.vms.values().any(|local| is_meant(&local.state));
        ctx.hit_if(any(|state| matches!(state, VmState::Running(_))), Probe::ExpiredWithRuns);
        ctx.hit_if(any(|state| matches!(state, VmState::Starting(..))), Probe::ExpiredDuringStart);
        let pinned =
            |local: &LocalVm| local.run_to_extend().is_some() && local.deadline(Time(0)) == NO_DEADLINE;
        ctx.hit_if(self.vms.values().any(pinned), Probe::PinnedRunsOn);
        ctx.event(Event::LeaseExpired);
        let end = self.lease_end.take();
        let (ended, first_note) = (end.unwrap_or(ctx.now.boot), ctx.out.notes.len());
        ctx.note(Note::LeaseEnded { silent_for: ended.since(self.served.unwrap_or(ended)) });
        self.assignments = Assignments::Expired;
        self.collect_current_specs();
        for local in self.vms.values_mut() {
            // The first list may still show a run of an earlier process, as it was before the freeze.
            local.was_frozen = local.run().is_some() || !self.listed;
            local.frozen_since = end.filter(|_| local.run_to_extend().is_some() && !pinned(local));
            if local.frozen_since.is_some() {
                local.tell(VmNews::Frozen, ctx);
            }
            let runs_on = pinned(local);
            local.unassign();
            local.runs_on = runs_on;
        }
        // The VMs were frozen in time, even if the daemon stood still.
        let late = ctx.now.boot.since(ended).as_millis();
        ctx.out.notes[first_note..].iter_mut().for_each(|noted| noted.at.0 = noted.at.0.saturating_sub(late));
        self.urgent = true;
    }

    fn has_lease(&self, now: Time) -> bool {
        self.lease_end.is_some_and(|end| now < end)
    }

    /// Such a VM must not be resumed: its supervisor may not have frozen it yet.
    fn is_past_deadline(&self, local: &LocalVm, now: Time) -> bool {
        !local.runs_on && local.deadline(self.lease_end.unwrap_or(now)) <= now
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

    fn send_heartbeat(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        self.heartbeat_at = now + self.heartbeat_every;
        self.heartbeat_sent = Some(now);
        self.woken_up = false;
        if self.leader.is_none() || self.is_long_ago(self.last_contact, now) {
            ctx.hit_if(self.leader.is_some(), Probe::TriedNextMember);
            self.try_next_member(ctx.id(), now);
        }
        ctx.hit_if(self.redirects > REDIRECTS_MAX, Probe::RedirectedRepeatedly);
        let Some(to) = self.leader else { return };
        self.sequence += 1;
        if self.outstanding.len() >= OUTSTANDING_MAX {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back((self.sequence, now));
        // A leader without the key has sent sealed secrets. The next one may have it.
        // If the large answers get lost, small ones must renew the lease.
        let is_served = self.served.is_some_and(|at| now.since(at).0 < 3 * self.heartbeat_every.0);
        self.asks_again = (self.asks_again && is_served
            || self.sequence.is_multiple_of(HEARTBEATS_PER_LEASE))
            && self.vms.values().any(LocalVm::lacks_secrets);
        let has_assignments = self.assignments == Assignments::Current && !self.asks_again;
        let beat = Heartbeat {
            nonce: Nonce { process: ctx.me.process, sequence: self.sequence },
            sent: now,
            assignments_revision: if has_assignments {
                self.record.assignments_revision
            } else {
                Revision(0)
            },
            acknowledged: self.acknowledged,
            reports: self.reports(ctx.me.cluster_level, now),
            urgent: std::mem::take(&mut self.urgent),
            level: ctx.me.config.feature_level,
            is_low_on_space: self.space.is_low,
            volumes: self.volumes.news(),
            collected: (ctx.level() >= Level::SPEC_PARTS).then(|| self.collected_specs()),
        };
        ctx.send(to, Body::Heartbeat(beat));
    }

    /// The reports for a heartbeat.
    ///
    /// There are none before the hypervisor's first list. A run of an earlier process may be alive,
    /// and if the agent reported the VM as stopped, the leader could start it on another host.
    fn reports(&self, cluster: Option<Level>, now: Time) -> Vec<VmReport> {
        if !self.listed {
            return Vec::new();
        }
        let mut reports: Vec<_> = self.vms.values().filter_map(|local| local.report(now)).collect();
        if cluster < Some(Level::GUESTS) {
            reports.iter_mut().for_each(|report| report.health = None);
        }
        if cluster < Some(Level::PAUSES) {
            for report in reports.iter_mut().filter(|report| report.phase == Phase::Paused) {
                (report.phase, report.reason) = (Phase::Running, String::new());
            }
        }
        reports
    }

    /// Sends the next heartbeats to another member, which will answer with the leader.
    ///
    /// The agent tries each member once before it repeats one. `tried` ensures that, because each
    /// answer may bring a directory in another order.
    fn try_next_member(&mut self, me: NodeId, now: Time) {
        self.last_contact = now;
        self.tried.extend(self.leader);
        let others = || self.record.members.iter().map(|member| member.node).filter(|node| *node != me);
        let next = others().find(|node| !self.tried.contains(node)).or_else(|| {
            self.tried.clear();
            others().next()
        });
        self.tried.extend(next);
        self.leader = next.or(self.leader);
    }

    /// Processes [`Body::NotLeader`]: a redirect, or the call of a leader that misses heartbeats.
    pub(crate) fn not_leader(&mut self, from: NodeId, leader: Option<NodeId>, now: Time) {
        if leader == Some(from) {
            return self.called_by(from, now);
        }
        if self.leader != Some(from) {
            return;
        }
        match leader {
            Some(leader) => {
                // `last_contact` stays as it is: two members could redirect the agent to each other
                // for ever.
                self.leader = Some(leader);
                self.redirects += 1;
                self.urgent |= self.redirects <= REDIRECTS_MAX;
            }
            None => self.leader = None,
        }
    }

    /// Tries the member that called, unless the agent has a leader that answers.
    fn called_by(&mut self, leader: NodeId, now: Time) {
        let is_silent = self.is_long_ago(self.last_contact, now) || !self.tried.is_empty();
        if self.leader.is_none() || is_silent {
            self.leader = Some(leader);
            self.last_contact = now;
            self.urgent = true;
        }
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

    /// The connection from another node has ended. If it was the leader, there may soon be another one.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        self.leader.take_if(|leader| *leader == node);
    }

    /// Processes a request for a heartbeat.
    pub(crate) fn woken_up(&mut self) {
        self.urgent = true;
        self.woken_up = true;
    }

    /// Processes the leader's answer to a heartbeat.
    pub(crate) fn acknowledged(&mut self, from: NodeId, ack: HeartbeatAck, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        // The level counts even in an outdated answer, because it never falls. Only members that this
        // process has sent a heartbeat know its number.
        let is_answer = ack.nonce.process == ctx.me.process;
        let is_below_level = is_answer && ack.level.is_some_and(|level| ctx.stop_if_below(level));
        if is_below_level || self.record.must_end_runs || !self.is_current(&ack, ctx) {
            return;
        }
        if self.lease_end.is_some_and(|old| old <= now) {
            // The daemon has stood still. The VMs were frozen meanwhile, and their policies apply.
            self.expire(ctx);
        }
        self.acknowledged = self.acknowledged.max(ack.nonce.sequence);
        self.redirects = 0;
        if ack.ttl == Duration::ZERO {
            // The next heartbeat confirms to the leader that its messages arrive.
            ctx.hit(Probe::ConnectionChecked);
            self.urgent = true;
            return;
        }
        let lease_end = ack.sent + ack.ttl;
        if lease_end <= now {
            ctx.hit(Probe::AckTooLate);
            // The next heartbeat confirms this answer, so the leader does not repeat the directory soon.
            self.replace_members(ack.members, ack.revision, ctx);
            return;
        }
        if !self.is_newest(&ack, ctx) {
            return;
        }
        self.heartbeat_every = Duration(ack.ttl.0 / HEARTBEATS_PER_LEASE);
        self.kill_grace = ack.kill_grace;
        self.volumes.recorded(ack.volumes);
        self.leader = Some(from);
        // The reports depend on the level.
        self.urgent |= ctx.me.cluster_level != ack.level;
        ctx.me.cluster_level = ack.level;
        self.last_contact = now;
        self.served = Some(now);
        self.tried.clear();
        self.replace_members(ack.members, ack.revision, ctx);
        self.wake_lost_host(ack.wake, ctx);
        match ack.assignments.and_then(|assignments| self.with_specs(assignments)) {
            Some(assignments) => self.assign(ack.revision, assignments, ctx),
            None if self.assignments != Assignments::Current => return ctx.hit(Probe::AckWithoutAssignments),
            // The assignments may be outdated. But their lease has never ended, so the host was not lost.
            None => {}
        }
        self.lease_end = Some(self.lease_end.map_or(lease_end, |end| end.max(lease_end)));
        self.extend(ctx);
    }

    /// Whether the answer belongs to a heartbeat of this process, and is newer than all previous
    /// ones.
    fn is_current(&mut self, ack: &HeartbeatAck, ctx: &mut Context<'_>) -> bool {
        if ack.nonce.process != ctx.me.process {
            ctx.hit(Probe::AckForAnotherProcess);
            return false;
        }
        let sent = (ack.nonce.sequence, ack.sent);
        if ack.nonce.sequence <= self.acknowledged || !self.outstanding.contains(&sent) {
            ctx.hit(Probe::AckOutOfOrder);
            return false;
        }
        self.outstanding.retain(|(sequence, _)| *sequence > ack.nonce.sequence);
        true
    }

    /// Whether the answer is at least as new as the current assignments. Older ones could start VMs
    /// that have moved to other hosts.
    fn is_newest(&self, ack: &HeartbeatAck, ctx: &mut Context<'_>) -> bool {
        let (at, got) = (self.record.assignments_revision, ack.revision);
        if got < at {
            ctx.hit(Probe::StaleAssignmentsRefused);
            ctx.event(Event::StaleAssignmentsRefused { at, got });
        }
        got >= at
    }

    fn assign(&mut self, revision: Revision, assignments: Vec<Assignment>, ctx: &mut Context<'_>) {
        if revision != self.record.assignments_revision {
            self.record.assignments_revision = revision;
            self.write_record(ctx);
        }
        if self.assignments == Assignments::Expired {
            ctx.hit(Probe::LeaseAfterExpiry);
            ctx.note(Note::LeaseRenewed);
        }
        self.assignments = Assignments::Current;
        let mut new: BTreeMap<_, _> = assignments.into_iter().map(|one| (one.run.vm, one)).collect();
        for (vm, local) in &mut self.vms {
            match new.remove(vm) {
                Some(assignment) => {
                    let run = assignment.run;
                    let stops_other = matches!(local.state, VmState::Stopping(old, _) if old != run);
                    ctx.hit_if(stops_other, Probe::AssignedDuringStop);
                    if local.is_prepared && local.keeps_volumes {
                        // The preparation may have ended while the VM had no assignment, and so no name.
                        self.volumes.created(&assignment.name, ctx.now.wall);
                    }
                    let has_new_secrets = local.gets_new_secrets(&assignment, ctx);
                    local.assign(assignment, has_new_secrets, ctx.now.boot);
                }
                None => local.unassign(),
            }
        }
        self.vms.extend(new.into_iter().map(|(vm, assignment)| (vm, LocalVm::new(assignment))));
        // The leader needs the status of the new VMs soon.
        self.urgent = true;
    }

    /// Moves the deadlines of all assigned runs to the end of the lease. Pinned ones have none.
    fn extend(&mut self, ctx: &mut Context<'_>) {
        let Some(lease_end) = self.lease_end else { return };
        let mut runs: BTreeMap<Time, Vec<Run>> = BTreeMap::new();
        for local in self.vms.values_mut() {
            if let Some(run) = local.run_to_extend() {
                if local.frozen_since.is_some() {
                    local.tell(VmNews::Continued, ctx);
                }
                local.note_thaw(ctx.now.boot);
                runs.entry(local.deadline(lease_end)).or_default().push(run);
            }
        }
        let kill_grace = self.kill_grace;
        for (deadline, runs) in runs {
            self.submit(Op::Extend, HypervisorRequest::Extend { runs, deadline, kill_grace }, ctx);
        }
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
