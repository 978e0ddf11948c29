//! Heartbeats of the hosts. A host gets a lease for one only after a quorum has confirmed that this
//! node still leads. Reads of clients need the same confirmation and share it.

use std::collections::BTreeMap;

use super::Leader;
use super::leader_state::{Confirmation, Task};
use super::leases;
use crate::command::Action;
use crate::context::{Context, Requester};
use crate::hypervisor::{ARTIFACT_LEN_MAX, VmReport, truncate_reason};
use crate::ids::NodeId;
use crate::level::Level;
use crate::message::Heartbeat;
use crate::probes::Probe;
use crate::request::Read;
use crate::spec::Phase;
use crate::state::{Host, State};

impl Leader<'_> {
    pub(crate) fn heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat, ctx: &mut Context<'_>) {
        let Some(host) = self.state.member(from) else { return ctx.hit(Probe::HeartbeatOfNonMember) };
        if self.state.is_below_level(heartbeat.level) {
            return leases::refuse_level(from, (heartbeat.nonce, heartbeat.sent), self.state.level, ctx);
        }
        let leases = &mut self.leader_state.leases;
        if !leases.record_heartbeat(from, heartbeat, host.assignments_revision, ctx.now.boot) {
            return ctx.hit(Probe::HeartbeatOutOfOrder);
        }
        leases.confirm_specs(from, heartbeat.acknowledged, &self.state.settings, ctx);
        if host.lost {
            if leases.confirm_contact(from, ctx) {
                self.propose_task(Task::MarkAvailable(from), Action::MarkHostAvailable { node: from }, ctx);
            }
            return;
        }
        self.update_host(from, host, heartbeat, ctx);
        if let Some(volumes) = &heartbeat.volumes
            && self.state.level >= Level::VOLUMES
            && host.volumes.as_ref() != Some(volumes)
        {
            let volumes = volumes.clone();
            self.propose_task(Task::RecordVolumes(from), Action::RecordVolumes { node: from, volumes }, ctx);
        }
        if !self.leader_state.pending_tasks.contains(&Task::RecordReports(from)) {
            let mut reports = new_reports(self.state, from, &heartbeat.reports);
            if self.leader_state.pending_tasks.contains(&Task::AssignVms) {
                // The VM may be about to make room. If it ended after that, it would never leave its host.
                reports.retain(|report| report.phase != Phase::Exited);
            }
            if !reports.is_empty() && self.is_up_to_date() {
                self.propose_task(Task::RecordReports(from), Action::Report { node: from, reports }, ctx);
            }
        }
    }

    /// An operator says that a host is off. Its last heartbeats may still arrive, and must not undo that.
    pub(super) fn require_new_contact(&mut self, node: NodeId) {
        let is_lost = self.state.hosts.get(&node).is_some_and(|host| host.lost);
        // Any other host may be behind a one-way partition, which only its unconfirmed answers show.
        if is_lost || self.leader_state.pending_tasks.contains(&Task::MarkLost(node)) {
            self.leader_state.leases.forget_answers(node);
        }
    }

    /// Records the feature level of a host that runs another version than when it joined, and whether
    /// the host is low on disk space.
    fn update_host(&mut self, node: NodeId, host: &Host, heartbeat: &Heartbeat, ctx: &mut Context<'_>) {
        let Heartbeat { level, is_low_on_space, .. } = *heartbeat;
        let has_level = host.spec.level() == level;
        let has_space = host.spec.is_low_on_space() == is_low_on_space;
        if (has_level && has_space) || ctx.level() < Level::RAISED || self.is_joining(node) {
            return;
        }
        // An entry of an earlier leader may contain a newer announcement.
        if !self.is_up_to_date() {
            return;
        }
        ctx.hit_if(!has_level, Probe::AnnouncementUpdated);
        ctx.hit_if(!has_space, Probe::SpaceUpdated);
        let spec = host.spec.clone().announcing(level).low_on_space(is_low_on_space);
        let (incarnation, host) = (host.incarnation, spec);
        self.propose_task(Task::UpdateHost(node), Action::AddHost { node, incarnation, host }, ctx);
    }

    /// Begins to confirm leadership, if anything waits for that and no confirmation is in progress.
    pub(super) fn begin_confirmation(&mut self, ctx: &mut Context<'_>) {
        let leader = &mut *self.leader_state;
        let due = leader.leases.answer_at().is_some_and(|at| at <= ctx.now.boot);
        if leader.reads.in_progress.is_some() || !(due || leader.reads.has_clients()) {
            return;
        }
        if self.applied_term != leader.term {
            return ctx.hit(Probe::ReadBeforeFirstCommit);
        }
        let id = leader.reads.next_id();
        if !self.consensus.confirm(id) {
            return leader.leases.postpone(ctx.now.boot);
        }
        let reads = std::mem::take(&mut leader.reads.waiting);
        let refusals = std::mem::take(&mut leader.reads.refusals);
        let transfers = std::mem::take(&mut leader.reads.transfers);
        let heartbeats = leader.leases.take_pending();
        leader.reads.in_progress = Some(Confirmation { id, reads, refusals, transfers, heartbeats });
    }

    /// Renews the leases that waited for a confirmation. Returns the reads that waited for it: the
    /// state now contains everything that was committed before they arrived.
    pub(crate) fn end_confirmation(&mut self, id: u64, ctx: &mut Context<'_>) -> Vec<(Requester, Read)> {
        let Some(confirmation) =
            self.leader_state.reads.in_progress.take_if(|confirmation| confirmation.id == id)
        else {
            return Vec::new();
        };
        let voters = &self.consensus.log().membership().voters;
        for (node, heartbeat) in confirmation.heartbeats {
            if self.leader_state.pending_tasks.contains(&Task::MarkLost(node)) {
                // Its VMs may soon start elsewhere.
                ctx.hit(Probe::HeartbeatWithLossPending);
            } else {
                self.leader_state.leases.grant(node, &heartbeat, self.state, voters, ctx);
            }
        }
        confirmation.refusals.into_iter().for_each(|(requester, error)| ctx.answer(requester, Err(error)));
        for (requester, to) in confirmation.transfers {
            self.answer_transfer(requester, to, ctx);
        }
        confirmation.reads
    }
}

/// The largest number of reports in a command. The others follow with the next heartbeat.
const REPORTS_MAX: usize = 4_096;

/// The reports that say something the state does not contain, one per VM.
fn new_reports(state: &State, node: NodeId, reports: &[VmReport]) -> Vec<VmReport> {
    let Some(host) = state.hosts.get(&node) else { return Vec::new() };
    let mut new = BTreeMap::new();
    for report in reports {
        let vm = host.vm_name(report.run.vm).and_then(|name| state.vms.get(name));
        if new.len() < REPORTS_MAX
            && let Some(vm) = vm
            // A heartbeat of an earlier process can arrive after those of the current one.
            && report.generation >= vm.observed_generation
            // A report of the sender about a newer generation may be in the log already.
            && (report.generation == vm.generation || vm.receiver.is_none_or(|(to, _)| to != node))
            && let report = limited(report)
            && vm.is_changed_by(node, &report)
        {
            new.entry(report.run.vm).or_insert(report);
        }
    }
    new.into_values().collect()
}

/// The report with texts that fit into the log. Agents send no longer ones.
fn limited(report: &VmReport) -> VmReport {
    let artifact = report.artifact.clone().filter(|artifact| artifact.len() <= ARTIFACT_LEN_MAX);
    VmReport { reason: truncate_reason(&report.reason), artifact, ..*report }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::HostSpec;
    use crate::config::Settings;
    use crate::hypervisor::Run;
    use crate::ids::{ClusterId, Epoch, Generation, Incarnation, Revision, VmId};
    use crate::spec::{Phase, Resources, VmName, VmSpec};
    use crate::state::Vm;
    use crate::time::WallMs;

    const HOST: NodeId = NodeId(2);
    const ASSIGNED: VmId = VmId(7);
    const DELETED: VmId = VmId(8);

    fn vm(id: VmId, name: &str) -> Vm {
        let spec = VmSpec::new("any", Resources { vcpus: 1, memory_mib: 1 });
        let mut vm = Vm::new(id, VmName::new(name).unwrap(), Arc::new(spec), WallMs(0));
        vm.epoch = Epoch(1);
        vm.hosts.insert(HOST);
        vm
    }

    /// A host with one assigned VM, and a deleted one whose volumes it has not removed yet.
    fn state() -> State {
        let (mut assigned, mut deleted) = (vm(ASSIGNED, "assigned"), vm(DELETED, "deleted"));
        (assigned.assigned, assigned.last_host) = (Some((HOST, Epoch(1))), Some(HOST));
        deleted.deleting = true;
        deleted.purging.insert(HOST);
        let host = Host::new(HostSpec::default(), Incarnation(1), Revision(5));
        let state = State::new(ClusterId(1), Settings::default(), Revision(9));
        State::restore(state, [(HOST, host)], [], [assigned, deleted])
    }

    #[test]
    fn only_news_is_proposed() {
        let report = |vm, phase| {
            let (run, generation) = (Run { vm, epoch: Epoch(1) }, Generation(1));
            VmReport {
                run,
                generation,
                phase,
                reason: String::new(),
                restarts: 0,
                artifact: None,
                health: None,
            }
        };
        let state = state();
        let new = |node, reports: &[VmReport]| -> Vec<VmId> {
            new_reports(&state, node, reports).into_iter().map(|report| report.run.vm).collect()
        };
        assert_eq!(new(HOST, &[report(ASSIGNED, Phase::Stopped)]), [], "the state says so already");
        assert_eq!(new(HOST, &[report(DELETED, Phase::Running)]), [], "nothing is removed yet");
        let unknown = report(VmId(9), Phase::Running);
        let news = [report(ASSIGNED, Phase::Running), report(DELETED, Phase::Stopped), unknown];
        assert_eq!(new(HOST, &news), [ASSIGNED, DELETED]);
        assert_eq!(new(NodeId(9), &news), [], "no member");
    }

    #[test]
    fn late_report_of_an_earlier_generation_is_not_proposed() {
        let (run, phase) = (Run { vm: ASSIGNED, epoch: Epoch(1) }, Phase::Running);
        let late = VmReport {
            run,
            generation: Generation(0),
            phase,
            reason: String::new(),
            restarts: 0,
            artifact: None,
            health: None,
        };
        assert_eq!(new_reports(&state(), HOST, &[late]), []);
    }
}
