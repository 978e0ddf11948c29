//! The heartbeats that the agent sends to the leader.

use super::vm::LocalVm;
use super::{Agent, Assignments, HEARTBEATS_PER_LEASE, OUTSTANDING_MAX, REDIRECTS_MAX};
use crate::context::Context;
use crate::hypervisor::VmReport;
use crate::ids::Revision;
use crate::level::Level;
use crate::message::{Body, Heartbeat, Nonce};
use crate::probes::Probe;
use crate::spec::Phase;
use crate::time::{Duration, Time};

/// The shortest time between two heartbeats.
const HEARTBEAT_GAP: Duration = Duration::from_millis(20);
/// The shortest time to the next heartbeat after a wake-up by the leader: a client may be waiting
/// for a VM to start or stop.
const WAKE_UP_GAP: Duration = Duration::from_millis(2);

impl Agent {
    pub(crate) fn next_heartbeat(&self) -> Time {
        let gap = if self.woken_up { WAKE_UP_GAP } else { HEARTBEAT_GAP };
        let gap = self.heartbeat_sent.map_or(Time(0), |sent| sent + gap);
        if self.urgent { gap } else { self.heartbeat_at.max(gap) }
    }

    /// Processes a request for a heartbeat.
    pub(crate) fn woken_up(&mut self) {
        self.urgent = true;
        self.woken_up = true;
    }

    pub(super) fn send_heartbeat(&mut self, ctx: &mut Context<'_>) {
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
}
