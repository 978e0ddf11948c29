//! Probes of rare states of the cluster. They do not change the run.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::hypervisor::Run;
use blixard_node::ids::{NodeId, VmId};
use blixard_node::time::{Duration, Time};

use super::process::End;
use super::{Cluster, ClusterEvent};
use crate::backends::disk::Loss;
use crate::backends::hypervisor::{Fact, Truth};
use crate::engine::probes::{ClusterProbe, Probe};
use crate::engine::{Event, Simulation};
use crate::scenario::FaultKind;
use crate::trace::violation::{Subjects, Violation};

/// If a VM starts on another host this soon after its end, only the safety margins of the lease lay
/// between the two runs.
const QUICKLY: Duration = Duration::from_secs(5);

/// Host and time of the end of each VM's last run.
#[derive(Debug, Default)]
pub(super) struct LastRuns(BTreeMap<VmId, (NodeId, Time)>);

impl Simulation<'_, Cluster> {
    pub(super) fn hit(&mut self, probe: ClusterProbe) {
        self.counts.probes.hit(Probe::Cluster(probe));
    }

    fn hit_if(&mut self, reached: bool, probe: ClusterProbe) {
        if reached {
            self.hit(probe);
        }
    }

    /// Probes before the process on `number` ends, if there is one.
    pub(super) fn probe_end(&mut self, number: usize, why: End, loss: Option<Loss>) {
        let host = &self.hosts[number];
        let Some(process) = &host.process else { return };
        let (leads, retiring) = (host.own.leads.is_some(), host.own.retiring);
        let active = process.is_writing() && host.own.disk.is_writing();
        let unreleased = process.is_writing() && !host.own.disk.is_writing() && why != End::Itself;
        let over_vms = host.own.hypervisor.get().alive().next().is_some();
        let left: Vec<usize> =
            (0..self.hosts.len()).filter(|other| *other != number && self.hosts[*other].is_up()).collect();
        let votes = |host: &&usize| self.system.members.voters.contains(&self.hosts[**host].node);
        let voting = left.iter().filter(votes).count();
        let quorum_down =
            !self.system.members.voters.is_empty() && 2 * voting <= self.system.members.voters.len();
        self.hit_if(unreleased, ClusterProbe::DiedBeforeRelease);
        self.hit_if(unreleased && leads, ClusterProbe::LeaderDiedBeforeRelease);
        self.hit_if(active, ClusterProbe::DiedMidWrite);
        self.hit_if(active && loss == Some(Loss::Power), ClusterProbe::PowerLostMidWrite);
        self.hit_if(leads && why == End::Itself && loss.is_some(), ClusterProbe::LeaderLostDisk);
        self.hit_if(retiring && loss.is_some(), ClusterProbe::KilledRetiring);
        self.hit_if(over_vms && why != End::PowerLost, ClusterProbe::DiedWithVms);
        self.hit_if(quorum_down, ClusterProbe::QuorumDown);
        self.hit_if(left.is_empty(), ClusterProbe::AllDown);
    }

    /// Probes when the node on `number` has won an election, before its host counts as the
    /// leader's.
    pub(super) fn probe_election(&mut self, number: usize) {
        let another =
            self.hosts.iter().enumerate().any(|(other, host)| other != number && host.own.leads.is_some());
        self.hit_if(another, ClusterProbe::TwoLeaders);
    }

    /// Probes when a fault begins on `hosts`, a bit mask.
    pub(super) fn probe_fault(&mut self, kind: FaultKind, hosts: u64) {
        let leader = self.hosts.iter().position(|host| host.own.leads.is_some());
        if leader.is_none_or(|leader| hosts >> leader & 1 == 0) {
            return;
        }
        match kind {
            FaultKind::Pause => self.hit(ClusterProbe::LeaderPaused),
            FaultKind::Suspend => self.hit(ClusterProbe::LeaderSuspended),
            FaultKind::OneWay => self.hit(ClusterProbe::LeaderCutOneWay),
            FaultKind::DiskStall => self.hit(ClusterProbe::LeaderDiskStalled),
            _ => {}
        }
    }

    /// Probes before the cluster is healed.
    pub(super) fn probe_healing(&mut self) {
        self.hit_if(!self.system.members.outgoing.is_empty(), ClusterProbe::HealedInJoint);
        let nobody = self.hosts.iter().all(|host| host.own.leads.is_none());
        self.hit_if(nobody, ClusterProbe::HealedWithoutLeader);
        let levels: BTreeSet<_> = self.present().into_iter().map(|host| self.hosts[host].own.level).collect();
        self.hit_if(levels.len() > 1, ClusterProbe::HealedAmongVersions);
    }

    fn interrupted(&mut self, truth: &Truth, run: Run) {
        self.system.last_runs.0.insert(run.vm, (truth.host, truth.at));
    }

    /// Checks how long VMs are down, again and again until the cluster is healed.
    pub(super) fn check_downtime(&mut self) {
        let (now, max) = (self.true_time(), self.scenario.run.downtime_max);
        if max > Duration::ZERO && !self.is_healed() {
            let result = self.system.downtime.look(now, &self.system.checkers, max);
            self.system.checkers.note(now, result);
            self.push(Duration::from_millis(100), Event::System(ClusterEvent::Downtime));
        }
    }

    /// Checks that a VM is not frozen because a host was busy.
    fn check_calm(&mut self, truth: &Truth, run: Run) {
        if self.is_healed() || !self.scenario.is_calm() {
            return;
        }
        let message = format!("was frozen on host {}, although nothing had failed", truth.host.0);
        let subjects = Subjects { nodes: vec![truth.host.0], vm: Some(run.vm.0), ..Subjects::default() };
        self.fail_with(Violation { property: "uninterrupted", message, at: truth.at, subjects });
    }

    pub(super) fn probe_facts(&mut self, truths: &[Truth]) {
        let mut past_deadline = false;
        for truth in truths {
            match truth.fact {
                Fact::RunEnded { run, local, deadline } => {
                    let was_frozen = self.system.frozen_runs.remove(&(truth.host, run));
                    let killed = local >= deadline && !was_frozen;
                    past_deadline |= killed;
                    self.hit_if(was_frozen, ClusterProbe::FrozenVmEnded);
                    self.hit_if(killed, ClusterProbe::KilledAtDeadline);
                    self.interrupted(truth, run);
                }
                Fact::RunFrozen { run, .. } => {
                    past_deadline = true;
                    self.system.frozen_runs.insert((truth.host, run));
                    self.check_calm(truth, run);
                    self.interrupted(truth, run);
                }
                Fact::RunThawed { run, .. } => {
                    self.system.frozen_runs.remove(&(truth.host, run));
                    self.system.chores += 1;
                    self.hit(ClusterProbe::FrozenVmContinued);
                }
                Fact::RunStarted { run, .. } => {
                    let last = self.system.last_runs.0.get(&run.vm);
                    let quickly =
                        last.is_some_and(|(host, at)| *host != truth.host && truth.at.since(*at) < QUICKLY);
                    self.hit_if(quickly, ClusterProbe::MovedQuickly);
                }
                Fact::Ordered { run: Some(_), .. } => self.system.chores += 1,
                Fact::Thawed => self.hit_if(past_deadline, ClusterProbe::WokePastDeadline),
                _ => {}
            }
        }
    }
}
