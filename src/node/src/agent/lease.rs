//! The host's lease. The leader's answers renew it and bring the assignments.

use std::collections::BTreeMap;

use super::vm::{LocalVm, Op, VmState};
use super::{Agent, Assignments, HEARTBEATS_PER_LEASE};
use crate::context::Context;
use crate::effects::Event;
use crate::hypervisor::{HypervisorRequest, NO_DEADLINE, Run};
use crate::ids::{NodeId, Revision};
use crate::message::{Assignment, HeartbeatAck};
use crate::notes::{Note, VmNews};
use crate::probes::Probe;
use crate::time::{Duration, Time};

impl Agent {
    pub(crate) fn lease_end(&self) -> Option<Time> {
        self.lease_end
    }

    /// The time since the leader's last answer, if the lease ends now.
    pub(crate) fn silence_at_lease_end(&self, now: Time) -> Option<Duration> {
        self.lease_end.filter(|end| *end <= now).and(self.served).map(|served| now.since(served))
    }

    pub(super) fn has_lease(&self, now: Time) -> bool {
        self.lease_end.is_some_and(|end| now < end)
    }

    /// Such a VM must not be resumed: its supervisor may not have frozen it yet.
    pub(super) fn is_past_deadline(&self, local: &LocalVm, now: Time) -> bool {
        !local.runs_on && local.deadline(self.lease_end.unwrap_or(now)) <= now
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
    pub(super) fn extend(&mut self, ctx: &mut Context<'_>) {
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

    /// The hypervisor freezes all VMs. The next assignments say which of them continue. The agent starts
    /// none until then.
    pub(super) fn expire(&mut self, ctx: &mut Context<'_>) {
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
}
