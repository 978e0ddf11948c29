//! The faults that only the cluster has: hosts, disks and members that are lost, added or asked to
//! leave.

use blixard_node::ids::{NodeId, VmId};
use blixard_node::time::Duration;

use super::Cluster;
use super::host::Presence;
use super::operator::Task;
use crate::backends::disk::{Fault as DiskFault, FaultKind as DiskFaultKind};
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{self, Effect, NEVER, Simulation, fix};
use crate::scenario::{Among, Fault, FaultKind, Storage};

/// How to end a fault of the cluster.
#[derive(Debug)]
pub(super) enum Undo {
    ResumeHost(usize),
    EmptyDisk(usize),
    Uncordon(NodeId),
    EndImpostor(usize),
    RepairMember(usize),
    EndGreed(Vec<VmId>),
}

impl Undo {
    fn after<S>(self, hosts: u64) -> Effect<S>
    where
        S: engine::System<Undo = Self>,
    {
        Some((hosts, Some(engine::Undo::System(self))))
    }
}

impl Simulation<'_, Cluster> {
    pub(super) fn apply_cluster_fault(
        &mut self,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<Cluster> {
        use FaultKind as K;
        let host = match fault.kind {
            K::Suspend => return self.suspend(fault, rng),
            K::Retire => {
                let host = self.target(fault, &mut rng.target).filter(|host| self.hosts[*host].is_up())?;
                self.shut_down(host, lasts);
                host
            }
            K::HostReboot => {
                let host = self.target(fault, &mut rng.target)?;
                self.lose_power(host);
                self.start_after(host, lasts);
                host
            }
            K::PowerOff => {
                let host = self.dispensable_target(fault, rng)?;
                self.lose_power(host);
                self.ask_operator(Task::DeclareOff { node: self.hosts[host].node });
                self.start_after(host, lasts);
                host
            }
            K::HostDead => {
                let host = self.dispensable_target(fault, rng)?;
                let node = self.hosts[host].node;
                self.lose_power(host);
                self.note_lost(node, "its host died");
                self.set_presence(host, Presence::Gone);
                self.ask_operator(Task::Remove { node, host: None });
                host
            }
            K::DiskLost => {
                let host = self.dispensable_target(fault, rng)?;
                let node = self.hosts[host].node;
                self.note_lost(node, "its disk was lost");
                self.replace_disk(host);
                self.start_after(host, lasts);
                self.ask_operator(Task::Remove { node, host: None });
                host
            }
            K::DiskError => {
                let host = self.target(fault, &mut rng.target)?;
                let redb = self.scenario.cluster.storage == Storage::Redb;
                let after_ops = if redb { rng.effect.below(30) as u32 } else { 0 };
                self.arm_disk(host, DiskFault { kind: DiskFaultKind::Io, after_ops });
                host
            }
            K::DiskFull => {
                let host = self.target(fault, &mut rng.target)?;
                self.hosts[host].own.disk_full += 1;
                return Undo::EmptyDisk(host).after(1 << host);
            }
            K::DiskRot => return self.corrupt_disk(fault, lasts, rng),
            K::ClockJump => {
                let host = self.target(fault, &mut rng.target)?;
                let back = rng.effect.ratio(1, 2);
                let by = fix(&mut fault.by, &mut rng.effect).as_millis() as i64;
                self.hosts[host].clock.jump_wall(if back { -by } else { by });
                host
            }
            K::MemberAdd => self.add_member(fault, rng)?,
            K::MemberRemove => {
                let host = self.dispensable_target(fault, rng)?;
                self.ask_operator(Task::Remove { node: self.hosts[host].node, host: Some(host) });
                host
            }
            K::Cordon => {
                let host = self.target(fault, &mut rng.target)?;
                let node = self.hosts[host].node;
                self.ask_operator(Task::Cordon { node, cordoned: true });
                return Undo::Uncordon(node).after(1 << host);
            }
            K::TransferLeader => {
                let mut to_voter = Fault { among: Among::Voters, node: None, ..fault.clone() };
                let to = self.target(&mut to_voter, &mut rng.target);
                let to = to.filter(|_| rng.effect.ratio(1, 2)).map(|host| self.hosts[host].node);
                self.ask_operator(Task::TransferLeader { to });
                return Some((0, None));
            }
            K::MoveVolumes => return self.begin_volume_move(lasts, &mut rng.effect).then_some((0, None)),
            K::OddRequests => {
                self.send_odd_requests(&mut rng.effect);
                return Some((0, None));
            }
            K::Deploy => {
                self.deploy(&mut rng.effect);
                return Some((0, None));
            }
            K::Reconfigure => {
                let host = self.target(fault, &mut rng.target).filter(|host| self.hosts[*host].is_up())?;
                self.reconfigure(host, lasts, &mut rng.effect);
                host
            }
            K::Drain => {
                let host = self.target(fault, &mut rng.target)?;
                self.drain(host, &mut rng.effect);
                return Undo::Uncordon(self.hosts[host].node).after(1 << host);
            }
            K::Upgrade => return self.upgrade(fault, lasts, rng),
            K::Impostor => return self.start_impostor(fault, rng),
            K::NewCluster => return self.begin_new_cluster(fault, lasts, rng),
            K::DamagedMessages => return self.begin_damaged_messages(fault, rng),
            K::GreedyGuests => {
                let host = self.target(fault, &mut rng.target)?;
                let greedy = self.make_greedy(host, fault.times, &mut rng.effect);
                return (!greedy.is_empty()).then(|| Undo::EndGreed(greedy).after(1 << host))?;
            }
            // The engine applies these to every system.
            K::Partition | K::OneWay | K::IsolateLeader | K::Bridge | K::Ring | K::Split | K::Isolate => {
                return None;
            }
            K::Lag | K::Clog | K::Crash | K::CrashLeader | K::CrashLoop | K::CrashAll => return None,
            K::Pause | K::DiskStall | K::Drift | K::Hold => return None,
        };
        Some((1 << host, None))
    }

    pub(super) fn undo_cluster_fault(&mut self, undo: Undo) {
        match undo {
            Undo::EndImpostor(host) => self.end_impostor(host),
            Undo::RepairMember(host) => self.repair_member(host),
            Undo::EndGreed(vms) => self.end_greed(&vms),
            Undo::ResumeHost(host) => {
                let now = self.true_time();
                if std::mem::take(&mut self.hosts[host].own.suspended) {
                    self.hosts[host].own.hypervisor.get().resume(now);
                    self.plan_hypervisor(host);
                    self.resume_host(host);
                }
            }
            Undo::EmptyDisk(host) => self.hosts[host].own.disk_full -= 1,
            Undo::Uncordon(node) => self.ask_operator(Task::Cordon { node, cordoned: false }),
        }
    }

    /// A host that the cluster survives without, if its scenario requires that.
    fn dispensable_target(&self, fault: &mut Fault, rng: &mut FaultRng) -> Option<usize> {
        self.target(fault, &mut rng.target).filter(|host| self.may_lose(*host))
    }

    fn suspend(&mut self, fault: &mut Fault, rng: &mut FaultRng) -> Effect<Cluster> {
        let host = self.target(fault, &mut rng.target)?;
        let now = self.true_time();
        if std::mem::replace(&mut self.hosts[host].own.suspended, true) {
            return None;
        }
        self.hosts[host].own.hypervisor.get().suspend(now);
        self.plan_hypervisor(host);
        Undo::ResumeHost(host).after(1 << host)
    }

    /// Starts a spare host, which then joins the cluster.
    fn add_member(&mut self, fault: &mut Fault, rng: &mut FaultRng) -> Option<usize> {
        let named = |host: &usize| fault.node.is_none_or(|node| node == *host as u64 + 1);
        let is_spare = |host: &usize| self.hosts[*host].own.presence == Presence::Spare;
        let spares: Vec<usize> = (0..self.hosts.len()).filter(|host| is_spare(host) && named(host)).collect();
        let host = rng.target.pick(&spares).copied()?;
        fault.node = Some(host as u64 + 1);
        self.set_presence(host, Presence::Member);
        self.start_after(host, Duration::from_millis(1));
        Some(host)
    }

    /// The host loses power and comes back with an empty disk, under a new node ID.
    pub(super) fn replace_disk(&mut self, number: usize) {
        self.system.left_behind.remove(&number);
        self.lose_power(number);
        let node = self.new_node(number);
        let hypervisor = self.new_hypervisor(number, node, &self.hosts[number].clock.clone());
        let host = &mut self.hosts[number];
        host.set_node(node);
        host.own.disk.lose();
        host.own.persistence = Default::default();
        host.own.disk_fault_armed = false;
        host.own.suspect = false;
        host.own.hypervisor = hypervisor;
        host.own.hypervisor_at = NEVER;
        self.system.greedy_guests.disk_lost(number);
        self.system.views[number] = super::Members::default();
        self.refresh_askable();
    }

    pub(super) fn set_presence(&mut self, host: usize, presence: Presence) {
        self.hosts[host].own.presence = presence;
        self.refresh_askable();
    }

    // Which losses the cluster survives.

    /// Whether this member's disk still exists, whatever its process does.
    pub(super) fn is_intact(&self, node: NodeId) -> bool {
        self.home_of(node).is_some_and(|host| {
            self.hosts[host].node == node && self.hosts[host].own.presence == Presence::Member
        })
    }

    pub(super) fn home_of(&self, node: NodeId) -> Option<usize> {
        self.system.homes.get(node.0 as usize).copied().flatten()
    }

    /// Records why a member's disk is gone for good.
    pub(super) fn note_lost(&mut self, node: NodeId, why: &'static str) {
        self.system.lost.entry(node).or_insert((why, self.now.get()));
        self.ask_operator(Task::MarkLost { node });
    }

    /// Why this member's disk is gone, for people.
    pub(super) fn why_lost(&self, node: NodeId) -> String {
        match self.system.lost.get(&node) {
            Some((why, at)) => {
                format!("host {}: {why} at {}", node.0, Duration::from_millis(*at / 1_000_000))
            }
            None => format!("host {}: left out of the core", node.0),
        }
    }

    /// Whether the voters keep an intact quorum without this host, or the scenario does not require
    /// one.
    pub(super) fn may_lose(&self, host: usize) -> bool {
        if !self.scenario.run.keep_quorum {
            return true;
        }
        let leaving = self.hosts[host].node;
        let views = || self.system.views.iter().chain([&self.system.members]);
        // The entry that makes a learner a voter may be in a log already.
        if views().any(|view| view.learners.contains(&leaving)) {
            return false;
        }
        let is_sound = |node| {
            self.is_intact(node) && self.home_of(node).is_some_and(|host| !self.hosts[host].own.suspect)
        };
        let next = self.system.removals.remaining_voters(&self.system.members);
        views().flat_map(|view| [&view.voters, &view.outgoing]).chain(&next).all(|half| {
            let intact = half.iter().filter(|voter| self.is_intact(**voter)).count();
            let remaining = half.iter().filter(|voter| **voter != leaving && is_sound(**voter)).count();
            // An old view without a quorum is in use nowhere.
            half.is_empty() || 2 * intact <= half.len() || 2 * remaining > half.len()
        })
    }
}
