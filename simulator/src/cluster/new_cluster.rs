//! The operator restores the cluster, although its voters may still run: from the disk of a voter, or
//! from its last snapshot, as from a backup. Then all hosts move to the new cluster, one after another.
//!
//! Until a host has moved, it belongs to the old cluster, which may run VMs all the time. The checkers
//! of the log follow only the new cluster. Those of VMs and leases see all hosts.

use std::collections::BTreeSet;

use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::level::Level;
use blixard_node::recovery::{SavedState, without_cluster};
use blixard_node::spec::{FailoverPolicy, Phase, Wanted};
use blixard_node::state::{Host, State, Vm};
use blixard_node::stored::{Identity, Stored};
use blixard_node::time::Duration;
use blixard_runtime::Disk as _;

use super::host::Presence;
use super::operator::Task;
use super::process::End;
use super::{Cluster, ClusterEvent, Members};
use crate::backends::disk::{Loss, SimDisk};
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{Effect, Event, Simulation};
use crate::scenario::Fault;

impl Simulation<'_, Cluster> {
    /// Restores the cluster once in a run.
    pub(super) fn begin_new_cluster(
        &mut self,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<Cluster> {
        if self.system.is_restored {
            return None;
        }
        let has_replica = |host: usize| {
            let process = self.hosts[host].process.as_ref();
            process.is_some_and(|process| process.node().state().is_some()) && !self.hosts[host].own.suspect
        };
        let first = self.target_that(has_replica, fault, &mut rng.target)?;
        self.end_process(first, End::Killed, Some(Loss::Process));
        let stored = self.hosts[first].own.disk.clone().load();
        let saved = stored.ok().and_then(|stored| saved_state(&stored, rng.effect.ratio(1, 2)));
        let node = self.hosts[first].node;
        let cluster = ClusterId(rng.effect.u64() | 1);
        // Without the operator's key, the state of a node that could not lead has lost its secrets.
        let Some(saved) = saved.filter(|saved| saved.can_open_secrets(node)) else {
            self.start_after(first, lasts);
            return None;
        };
        let known: BTreeSet<NodeId> = saved.state.hosts.keys().copied().collect();
        let old = saved.state.clone();
        if self.system.checkers.state_hash(old.revision, saved.term).is_some_and(|hash| hash != old.hash()) {
            self.fail("restores", format!("the saved state is not that of entry {}", old.revision.0));
        }
        let begun =
            saved.into_new_cluster(node, cluster, rng.effect.u64()).map_err(|error| error.to_string());
        let begun = begun.and_then(|stored| match saved_state(&stored, true) {
            Some(new) if continues(&old, &new.state, node) => Ok(stored),
            _ => Err("the restored state has lost a part of the old one".into()),
        });
        if !self.replace_store(first, begun) {
            return None;
        }
        self.turn_off_impostors();
        (self.system.is_restored, self.system.cluster_id) = (true, cluster);
        self.system.last_old_message = self.counts.sent;
        self.follow_new_cluster(first);
        for host in self.present().into_iter().filter(|host| *host != first) {
            if known.contains(&self.hosts[host].node) {
                self.system.left_behind.insert(host);
                let after = Duration(rng.effect.below(lasts.0.max(1)));
                self.push(after, Event::System(ClusterEvent::Move { host: host as u16 }));
            } else {
                // The new cluster does not wait for it, so it must be off.
                self.replace_disk(host);
                self.start_after(host, Duration::from_millis(1));
            }
        }
        self.refresh_askable();
        self.account_for_lost_hosts();
        self.start_after(first, Duration::from_millis(1));
        Some((1 << first, None))
    }

    /// Everything that follows from the old cluster's log is void.
    fn follow_new_cluster(&mut self, first: usize) {
        let members = Members { voters: vec![self.hosts[first].node], ..Members::default() };
        self.system.views.iter_mut().for_each(|view| *view = Members::default());
        self.system.views[first] = members.clone();
        self.system.members = members;
        self.system.removals = Default::default();
        self.system.operator.forget_all();
        self.end_volume_moves(false);
        self.system.people.forget_requests();
        let now = self.true_time();
        let mut output = std::mem::take(&mut self.system.scratch.output);
        self.system.clients.restart(now, &mut output);
        self.take_output(output);
        let _ = self.system.checkers.finish_histories(now);
        self.system.checkers.begin_new_cluster();
    }

    /// Whether the host still belongs to the cluster before the restore.
    pub(super) fn is_left_behind(&self, host: usize) -> bool {
        self.system.left_behind.contains(&host)
    }

    /// A host that had not joined the old cluster can join the new one by itself, and may soon lead it.
    pub(super) fn follow_if_joined(&mut self, host: usize) {
        let Some(node) = self.hosts[host].process.as_ref().map(|process| process.node()) else { return };
        if node.identity().cluster == self.system.cluster_id && self.system.left_behind.remove(&host) {
            self.system.checkers.on_open(self.true_time(), node);
            self.refresh_askable();
        }
    }

    /// The operator moves a host to the new cluster.
    pub(super) fn move_host(&mut self, host: usize) {
        let new = self.system.cluster_id;
        // It may have crashed just after it joined by itself.
        if !self.system.left_behind.remove(&host) || self.cluster_on_disk(host) == Some(new) {
            return;
        }
        if self.hosts[host].is_up() {
            self.end_process(host, End::Killed, Some(Loss::Process));
        }
        let seed = self.hosts[host].node_rng.u64();
        let (cluster, incarnation) = (ClusterId(0), Incarnation(0));
        let own = Identity { cluster, node: self.hosts[host].node, incarnation };
        // The daemon replaces only the store of a member of another cluster.
        let keeps_store =
            self.cluster_on_disk(host).is_some_and(|stored| [ClusterId(0), new].contains(&stored));
        if keeps_store || self.replace_store(host, Ok(without_cluster(own, seed))) {
            self.refresh_askable();
            self.start_after(host, Duration::from_millis(1));
        }
    }

    fn cluster_on_disk(&self, host: usize) -> Option<ClusterId> {
        Some(self.hosts[host].own.disk.clone().load().ok()?.identity?.cluster)
    }

    /// Moves all hosts that still belong to the old cluster.
    pub(super) fn move_all_hosts(&mut self) {
        for host in self.system.left_behind.clone() {
            self.move_host(host);
        }
    }

    fn replace_store(&mut self, host: usize, stored: Result<Stored, String>) -> bool {
        let path = format!("host-{}", host + 1);
        let disk = stored.and_then(|stored| {
            SimDisk::holding(self.engine(), path, stored).map_err(|error| error.to_string())
        });
        match disk {
            Ok(disk) => {
                (self.hosts[host].own.disk, self.hosts[host].own.persistence) = (disk, Default::default());
                (self.hosts[host].own.disk_fault_armed, self.hosts[host].own.suspect) = (false, false);
                true
            }
            Err(error) => {
                self.fail("restores", error);
                false
            }
        }
    }

    /// Tells the cluster which hosts are gone.
    pub(super) fn account_for_lost_hosts(&mut self) {
        let strangers: Vec<NodeId> = self.system.faulty_members.strangers().collect();
        for node in (1..self.system.homes.len() as u64).map(NodeId).chain(strangers) {
            self.account_for(node);
        }
    }

    /// Tells the cluster if a host is gone. First, the operator turns it off if its VMs would run on for ever.
    pub(super) fn account_for(&mut self, node: NodeId) {
        let host = self.home_of(node).filter(|host| self.hosts[*host].node == node);
        // A spare has never joined, but may do so later.
        let is_spare = host.is_some_and(|host| self.hosts[host].own.presence == Presence::Spare);
        if self.is_intact(node) || is_spare {
            return;
        }
        if let Some(host) = host
            && (self.hosts[host].own.hypervisor.get().has_pinned_runs()
                || self.system.checkers.has_pinned_vms(node))
        {
            self.lose_power(host);
        }
        self.ask_operator(Task::MarkLost { node });
    }
}

/// Whether the restored state has all of the old one. The checkers take it for the truth afterwards.
fn continues(old: &State, new: &State, first: NodeId) -> bool {
    let is_host_kept = |(node, host): (&NodeId, &Host)| {
        new.hosts.get(node).is_some_and(|kept| {
            (kept.awaited, kept.lost, kept.cordoned, kept.leaving, &kept.volumes)
                == (true, true, host.cordoned, host.leaving && *node != first, &host.volumes)
        })
    };
    (&old.removed, &old.keyring, &old.sessions, &old.settings)
        == (&new.removed, &new.keyring, &new.sessions, &new.settings)
        && new.level == old.level.max(Level(3))
        && old.people.iter().eq(new.people.iter())
        && old.changes.iter().eq(new.changes.iter())
        && old.hosts.iter().all(is_host_kept)
        && old
            .vms
            .values()
            .all(|vm| vm.deleting || new.vms.get(&vm.name).is_some_and(|kept| is_kept(vm, kept)))
}

fn is_kept(vm: &Vm, kept: &Vm) -> bool {
    let fixed = |vm: &Vm| (vm.id, vm.wanted, vm.volumes_on, vm.generation, vm.paused, vm.last_host);
    let place = |vm: &Vm| (vm.assigned.map(|(node, _)| node), vm.phase == Phase::Paused);
    let should_run = kept.wanted == Wanted::Running && kept.ended != Some(kept.generation);
    let has_spec = if kept.spec == vm.spec {
        kept.address == vm.address && (kept.artifact == vm.artifact || vm.rollout.is_some())
    } else {
        // A VM that was stopping gets the spec that waited for that.
        kept.assigned.is_none() && kept.spec == *vm.newest_spec()
    };
    // As after any loss of its host, a movable VM takes its turn in a roll-out at once.
    let is_movable = vm.spec.failover == FailoverPolicy::Move
        && !kept.spec.local_volume
        && vm.volumes_on.is_none()
        && vm.phase != Phase::Paused;
    let waits_for_spec = |vm: &Vm| vm.rollout.as_ref().is_some_and(|rollout| rollout.spec.is_some());
    let is_updated = waits_for_spec(vm) && !waits_for_spec(kept) && kept.spec == *vm.newest_spec();
    has_spec
        && (fixed(kept), &kept.hosts) == (fixed(vm), &vm.hosts)
        && kept.epoch > vm.epoch
        && (vm.ended.is_none() || kept.ended == vm.ended)
        && (!should_run || place(kept) == place(vm) || is_movable && is_updated && kept.assigned.is_none())
}

/// The newest state, or an older one as from a backup.
fn saved_state(stored: &Stored, newest: bool) -> Option<SavedState> {
    match &stored.snapshot {
        Some(snapshot) if !newest => SavedState::in_snapshot(snapshot).ok(),
        _ => SavedState::on_disk(stored).ok()?,
    }
}
