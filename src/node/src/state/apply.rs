//! Applying commands to the state.
//!
//! The result depends only on the state and the command, so all replicas stay equal. That includes
//! the texts which are written into the state: changing one needs a new feature level. A command
//! that does not fit the state is answered with an error, or ignored.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::hash::hash_of;
use super::object::{PURGING, Stamp};
use super::sessions::{Answer, Lookup, Sessions};
use super::{Author, Change, ChangeKind, Host, State, Vm};
use crate::access::Caller;
use crate::command::{Action, Command, HostSpec, Placement, VmPlacement};
use crate::error::RequestError;
use crate::ids::{Generation, Incarnation, NodeId, RequestId, Revision, VmId};
use crate::level::Level;
use crate::request::Write;
use crate::spec::{Phase, VmName, VmSpec, Wanted};
use crate::time::Duration;

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The answer to a client's command. None if the leader's decision no longer fits the state.
    /// The command has no effect then, and the leader decides again.
    pub answer: Option<Answer>,
    /// Hosts whose assignments have changed.
    pub changed_hosts: Vec<NodeId>,
}

/// A command that is being applied.
pub(super) struct Apply<'a> {
    pub(super) state: &'a mut State,
    pub(super) now: Stamp,
    pub(super) by: Option<Caller>,
    changed_hosts: Vec<NodeId>,
}

/// The reason in the status of a VM that shall run, and has no host. Clients see what each host lacks.
pub(super) const WAITING: &str = "waits for a host with room";

impl State {
    /// Applies the command of the log entry at `revision`.
    pub fn apply(&mut self, revision: Revision, command: &Command) -> Applied {
        self.revision = revision;
        let now = Stamp { revision, at: command.at, level: self.level };
        let mut apply = Apply { state: self, now, by: command.by, changed_hosts: Vec::new() };
        let answer = apply.run(&command.action);
        apply.end_broken_moves();
        apply.advance_rollouts();
        Applied { answer, changed_hosts: apply.changed_hosts }
    }
}

/// The hash of a request's content. It distinguishes a retry from another request with the same ID.
#[must_use]
pub fn fingerprint(write: &Write) -> u64 {
    match write {
        Write::CreateVm { name, spec } => hash_of(&(1u8, name, spec)),
        Write::StartVm { name, generation } => hash_of(&(2u8, name, generation)),
        Write::StopVm { name, generation } => hash_of(&(3u8, name, generation)),
        Write::DeleteVm { name, generation, keep_volumes: false } => hash_of(&(4u8, name, generation)),
        Write::DeleteVm { name, generation, keep_volumes: true } => hash_of(&(8u8, name, generation)),
        Write::CordonHost { node, cordoned, reason } if reason.is_empty() => hash_of(&(5u8, node, cordoned)),
        Write::CordonHost { node, cordoned, reason } => hash_of(&(9u8, node, cordoned, reason)),
        Write::RemoveHost { node } => hash_of(&(6u8, node)),
        Write::UpdateVm { name, generation, spec } => hash_of(&(7u8, name, generation, spec)),
        Write::ApplyVm { name, generation, spec } => hash_of(&(19u8, name, generation, spec)),
        Write::PauseVm { name, generation, paused } => hash_of(&(20u8, name, generation, paused)),
        Write::Grant { name, role, login } => hash_of(&(10u8, name, role, login)),
        Write::Revoke { name } => hash_of(&(11u8, name)),
        Write::LogIn { key } => hash_of(&(12u8, key)),
        Write::MarkHostLost { node } => hash_of(&(13u8, node)),
        Write::SetRecoveryKey { key } => hash_of(&(14u8, key)),
        Write::ChooseVolumes { name, node, generation: None } => hash_of(&(15u8, name, node)),
        Write::ChooseVolumes { name, node, generation } => hash_of(&(18u8, name, node, generation)),
        Write::MoveVm { name, generation, to, restart, live: false } => {
            hash_of(&(16u8, name, generation, to, restart))
        }
        Write::MoveVm { name, generation, to, restart, live: true } => {
            hash_of(&(17u8, name, generation, to, restart))
        }
    }
}

impl Apply<'_> {
    fn run(&mut self, action: &Action) -> Option<Answer> {
        match action {
            Action::Client { id, write, placement } => return self.client(*id, write, placement),
            Action::AddHost { node, incarnation, host } => self.add_host(*node, *incarnation, host),
            Action::DropHost { node } => self.drop_host(*node),
            Action::ChangeKeyring(change) => self.state.keyring.apply(change),
            Action::MarkHostLost { node } => self.mark_lost(*node),
            Action::MarkHostAvailable { node } => self.mark_available(*node),
            Action::Assign { placements } => placements.iter().for_each(|placement| self.assign(placement)),
            Action::Report { node, reports } => self.apply_reports(*node, reports),
            Action::RaiseLevel { to } => self.raise_level(*to),
            Action::RecordVolumes { node, volumes } => self.record_volumes(*node, volumes),
            Action::SetLease { ttl, kill_grace } => self.set_lease(*ttl, *kill_grace),
            Action::MakeRoom { name, vms } => self.make_room(name, vms),
            Action::EndEarlierLeases => self.state.settings.earlier_lease = Duration::ZERO,
        }
        None
    }

    fn set_lease(&mut self, ttl: Duration, kill_grace: Duration) {
        let settings = &mut self.state.settings;
        settings.earlier_lease = settings.earlier_lease.max(settings.lease().total());
        (settings.lease_ttl, settings.kill_grace) = (ttl, kill_grace);
    }

    fn client(&mut self, id: RequestId, write: &Write, placement: &Placement) -> Option<Answer> {
        let fingerprint = fingerprint(write);
        match self.state.sessions.lookup(id, fingerprint) {
            Lookup::New => {}
            Lookup::Answered(answer) => return Some(answer),
            Lookup::Refused(error) => return Some(Err(error)),
        }
        let revision = self.now.revision;
        let author = self.state.author(self.by);
        let answer = self.write(write, placement)?.map(|generation| (revision, generation));
        if answer.is_ok() {
            let (kind, target) = write.change();
            self.record(author, kind, target);
        }
        let State { settings, level, sessions, .. } = &mut *self.state;
        let bytes_max = if *level >= Level::STATE_LIMITS { Sessions::BYTES_MAX } else { u64::MAX };
        sessions.record(id, revision, fingerprint, answer.clone(), (settings, bytes_max));
        Some(answer)
    }

    /// Returns the VM's new generation, or none if the leader has to decide again.
    fn write(&mut self, write: &Write, placement: &Placement) -> Option<Result<Generation, RequestError>> {
        if write.level() > self.state.level {
            return Some(Err(self.state.below_level(write)));
        }
        // The caller's role may have changed since the leader proposed the command.
        if let Err(error) = self.state.permit_write(self.by, write, self.now.at) {
            return Some(Err(error));
        }
        Some(match write {
            Write::CreateVm { name, spec } => self.create(name, spec),
            Write::StartVm { name, generation } => return self.start(name, *generation, placement),
            Write::StopVm { name, generation } => self.stop(name, *generation),
            Write::DeleteVm { name, generation, keep_volumes } => {
                self.delete(name, *generation, *keep_volumes)
            }
            Write::CordonHost { node, cordoned, reason } => self.cordon(*node, *cordoned, reason),
            Write::RemoveHost { node } => self.remove_host(*node),
            Write::MarkHostLost { node } => self.end_wait(*node),
            Write::UpdateVm { name, generation, spec } => self.update(name, *generation, spec),
            Write::ChooseVolumes { name, node, generation } => self.choose_volumes(name, *node, *generation),
            Write::MoveVm { name, generation, to, restart: false, live: true } => {
                return self.move_live(name, *generation, *to, placement);
            }
            Write::MoveVm { name, generation, to, restart, .. } => {
                return self.move_vm(name, *generation, to.filter(|_| !restart), (placement, *restart));
            }
            Write::ApplyVm { name, generation, spec } => self.apply_spec(name, *generation, spec),
            Write::PauseVm { name, generation, paused } => self.pause(name, *generation, *paused),
            Write::Grant { name, role, login } => self.grant(name, *role, *login),
            Write::Revoke { name } => self.revoke(name),
            Write::LogIn { key } => self.log_in(*key),
            Write::SetRecoveryKey { key } => {
                self.state.keyring.recovery = Some(*key);
                Ok(Generation(0))
            }
        })
    }

    /// Remembers a change and its author.
    fn record(&mut self, by: Author, kind: ChangeKind, target: String) {
        if self.state.level < Level::PEOPLE {
            return;
        }
        let Stamp { revision, at, .. } = self.now;
        let max = self.state.settings.changes_max;
        self.state.changes.record(Change { revision, at, by, kind, target }, max);
    }

    fn create(&mut self, name: &VmName, spec: &Arc<VmSpec>) -> Result<Generation, RequestError> {
        spec.validate().map_err(|reason| RequestError::InvalidSpec { reason })?;
        match self.state.vms.get(name) {
            Some(vm) if vm.deleting => return Err(RequestError::VmDeleting { name: name.clone() }),
            Some(_) => return Err(RequestError::VmExists { name: name.clone() }),
            None => {}
        }
        let max = self.state.settings.vms_max;
        if self.state.vms.len() as u64 >= max {
            return Err(RequestError::TooManyVms { max });
        }
        self.state.check_space(name, spec)?;
        let vm = Vm::new(VmId(self.now.revision.0), name.clone(), spec.clone(), self.now.at);
        let generation = vm.generation;
        self.state.index_vm(vm);
        Ok(generation)
    }

    fn update(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        spec: &Arc<VmSpec>,
    ) -> Result<Generation, RequestError> {
        spec.validate().map_err(|reason| RequestError::InvalidSpec { reason })?;
        let vm = self.find_not_deleting(name, expected)?;
        if vm.wanted == Wanted::Running || vm.assigned.is_some() {
            return Err(RequestError::VmNotStopped { name: name.clone() });
        }
        vm.check_local_volume(spec)?;
        if vm.spec == *spec {
            return Ok(vm.generation);
        }
        self.state.check_space(name, spec)?;
        let generation = Generation(vm.generation.0 + 1);
        self.state.with_vm(name, |vm| {
            vm.generation = generation;
            vm.observed_generation = generation;
            vm.set_spec(spec.clone());
        });
        Ok(generation)
    }

    fn find(&self, name: &VmName, expected: Option<Generation>) -> Result<&Vm, RequestError> {
        let vm = self.state.vms.get(name).ok_or_else(|| RequestError::VmNotFound { name: name.clone() })?;
        match expected {
            Some(expected) if expected != vm.generation => {
                let (name, actual) = (name.clone(), vm.generation);
                Err(RequestError::GenerationConflict { name, expected, actual })
            }
            _ => Ok(vm),
        }
    }

    pub(super) fn find_not_deleting(
        &self,
        name: &VmName,
        expected: Option<Generation>,
    ) -> Result<&Vm, RequestError> {
        let vm = self.find(name, expected)?;
        if vm.deleting { Err(RequestError::VmDeleting { name: name.clone() }) } else { Ok(vm) }
    }

    fn start(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        placement: &Placement,
    ) -> Option<Result<Generation, RequestError>> {
        let vm = match self.find_not_deleting(name, expected) {
            Ok(vm) => vm,
            Err(error) => return Some(Err(error)),
        };
        if vm.wanted == Wanted::Running && !vm.has_ended() {
            return Some(Ok(vm.generation));
        }
        let waits = self.state.level >= Level::WAITING_STARTS;
        let (node, is_new) = match (vm.assigned, placement) {
            (Some((node, _)), _) => (node, false),
            (None, Placement::On(node)) if self.state.fits(vm, *node) => (*node, true),
            (None, Placement::NoHost(_)) if waits => return Some(Ok(self.wait_for_room(name))),
            (None, Placement::NoHost(hosts)) => {
                return Some(Err(RequestError::NoHostFits { name: name.clone(), hosts: hosts.clone() }));
            }
            (None, _) => return None,
        };
        let generation = Generation(vm.generation.0 + 1);
        let is_lost = self.state.hosts.get(&node).is_none_or(|host| host.lost);
        let has_volumes = self.state.keeps_volumes(node, name);
        self.state.with_vm(name, |vm| {
            vm.generation = generation;
            vm.wanted = Wanted::Running;
            if is_new {
                vm.assign(node, has_volumes, self.now);
            } else if is_lost {
                vm.set_phase(Phase::Lost, loss_reason(vm, node), self.now);
            }
        });
        self.mark_changed(node);
        Some(Ok(generation))
    }

    /// Starts a VM that no host can take yet.
    fn wait_for_room(&mut self, name: &VmName) -> Generation {
        let mut generation = Generation(0);
        self.state.with_vm(name, |vm| {
            vm.generation.0 += 1;
            (vm.observed_generation, vm.wanted) = (vm.generation, Wanted::Running);
            vm.set_phase(Phase::Pending, WAITING, self.now);
            generation = vm.generation;
        });
        generation
    }

    fn stop(&mut self, name: &VmName, expected: Option<Generation>) -> Result<Generation, RequestError> {
        let vm = self.find_not_deleting(name, expected)?;
        if vm.wanted == Wanted::Stopped {
            return Ok(vm.generation);
        }
        let generation = Generation(vm.generation.0 + 1);
        self.want_stopped(name, generation, None);
        Ok(generation)
    }

    fn delete(
        &mut self,
        name: &VmName,
        expected: Option<Generation>,
        keep_volumes: bool,
    ) -> Result<Generation, RequestError> {
        let vm = self.find(name, expected)?;
        let purging = if keep_volumes { BTreeSet::new() } else { self.hosts_to_purge(vm) };
        if vm.deleting {
            let generation = vm.generation;
            if keep_volumes {
                self.cancel_purge(name);
            }
            return Ok(generation);
        }
        let generation = Generation(vm.generation.0 + 1);
        self.want_stopped(name, generation, Some(purging));
        Ok(generation)
    }

    /// The hosts that may have data of the VM. A lost one counts only if it has the VM's local
    /// volume.
    fn hosts_to_purge(&self, vm: &Vm) -> BTreeSet<NodeId> {
        let counts = |node: &NodeId| {
            self.state.hosts.get(node).is_some_and(|host| !host.lost || vm.home() == Some(*node))
        };
        vm.hosts.iter().copied().filter(counts).collect()
    }

    /// Leaves the volumes of a VM that is being deleted on their hosts.
    fn cancel_purge(&mut self, name: &VmName) {
        let Some(vm) = self.state.vms.get(name) else { return };
        let hosts = vm.purging.clone();
        self.state.with_vm(name, |vm| vm.purging.clear());
        hosts.into_iter().for_each(|node| self.mark_changed(node));
    }

    /// Stops the VM. Also deletes it, if `delete` has the hosts that must remove its data.
    ///
    /// The VM stays assigned until its host confirms that it has stopped. A lost host needs no
    /// confirmation: its lease has ended, so none of its VMs runs, except pinned ones.
    fn want_stopped(&mut self, name: &VmName, generation: Generation, delete: Option<BTreeSet<NodeId>>) {
        self.leave_rollout(name, delete.is_some());
        let Some(vm) = self.state.vms.get(name) else { return };
        let host = vm.assigned.map(|(node, _)| node);
        let is_lost = host.and_then(|node| self.state.hosts.get(&node)).is_none_or(|host| host.lost);
        let may_run = !is_lost || self.state.may_run_without_lease(vm);
        let changed: BTreeSet<NodeId> = host.into_iter().chain(delete.iter().flatten().copied()).collect();
        self.state.with_vm(name, |vm| {
            vm.generation = generation;
            (vm.wanted, vm.moves_to) = (Wanted::Stopped, None);
            vm.paused = false;
            vm.deleting = delete.is_some();
            vm.purging = delete.unwrap_or_default();
            if !may_run {
                vm.leave_host(self.now);
            } else if let Some(node) = host.filter(|_| is_lost) {
                vm.set_phase(Phase::Lost, stop_reason(node), self.now);
            }
        });
        changed.into_iter().for_each(|node| self.mark_changed(node));
        self.update_purge_phase(name);
    }

    /// Shows which host a deleted VM that no longer runs is waiting for.
    pub(super) fn update_purge_phase(&mut self, name: &VmName) {
        let Some(vm) = self.state.vms.get(name).filter(|vm| vm.deleting && vm.assigned.is_none()) else {
            return;
        };
        let lost = |node: &&NodeId| self.state.hosts.get(node).is_none_or(|host| host.lost);
        let (phase, reason) = match vm.purging.iter().find(lost) {
            Some(node) => (Phase::Lost, format!("waiting for {node} to remove its volumes")),
            None => (Phase::Stopping, PURGING.to_owned()),
        };
        self.state.with_vm(name, |vm| vm.set_phase(phase, reason, self.now));
    }

    fn cordon(&mut self, node: NodeId, cordoned: bool, reason: &str) -> Result<Generation, RequestError> {
        if !self.state.hosts.contains_key(&node) {
            return Err(RequestError::HostNotFound { node });
        }
        self.state.with_host(node, |host| {
            host.cordoned = cordoned;
            host.cordon_reason = if cordoned { reason.to_owned() } else { String::new() };
        });
        Ok(Generation(0))
    }

    fn remove_host(&mut self, node: NodeId) -> Result<Generation, RequestError> {
        let host = self.state.hosts.get(&node).ok_or(RequestError::HostNotFound { node })?;
        let has_others = self.state.hosts.iter().any(|(other, host)| *other != node && !host.leaving);
        if !has_others {
            return Err(RequestError::LastHost { node });
        }
        let stopped =
            self.state.with_local_volume_on(node).filter(|vm| vm.assigned.is_none() && !vm.deleting).count();
        let purging = host.purging.keys().filter(|vm| !host.vms.contains_key(vm)).count();
        let vms = (host.vms.len() + stopped + purging) as u64;
        let vms =
            vms + if self.state.level >= Level::EMPTY_LEAVERS { host.receiving.len() as u64 } else { 0 };
        let vms = vms + self.state.may_start_with_volumes_on(node).count() as u64;
        if vms > 0 {
            return Err(RequestError::HostBusy { node, vms });
        }
        self.state.with_host(node, |host| host.leaving = true);
        Ok(Generation(0))
    }

    fn drop_host(&mut self, node: NodeId) {
        if self.state.hosts.get(&node).is_some_and(|host| host.leaving && host.is_empty()) {
            self.state.remove_host(node);
        }
    }

    fn add_host(&mut self, node: NodeId, incarnation: Incarnation, spec: &HostSpec) {
        if self.state.removed.contains(&node) || self.state.is_below_level(spec.level()) {
            return;
        }
        match self.state.hosts.get(&node) {
            None => {
                self.state.insert_host(node, Host::new(spec.clone(), incarnation, self.now.revision));
                self.record(Author::Unknown, ChangeKind::HostJoined, node.0.to_string());
            }
            Some(host) if !host.has_joined() => {
                self.join_again(node, incarnation, spec);
                self.record(Author::Unknown, ChangeKind::HostJoined, node.0.to_string());
            }
            Some(host) if host.incarnation == incarnation && host.spec != *spec => {
                self.state.with_host(node, |host| host.update_spec(spec));
            }
            Some(_) => {}
        }
    }

    /// Raises the level, unless a host with a lower one has joined since the leader proposed it.
    fn raise_level(&mut self, to: Level) {
        let before = self.state.level;
        if to <= self.state.lowest_announced_level() {
            self.state.level = before.max(to);
        }
        if before < Level::VM_ENDS && self.state.level >= Level::VM_ENDS {
            self.record_earlier_exits();
        }
        if before < Level::PINNED && self.state.level >= Level::PINNED {
            // Their assignments now say which VMs are pinned.
            let nodes: Vec<NodeId> = self.state.hosts.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.mark_changed(node));
        }
    }

    /// Records the end of VMs that had exited for good before the state could record that.
    fn record_earlier_exits(&mut self) {
        let has_exited = |vm: &&Arc<Vm>| {
            vm.phase == Phase::Exited
                && vm.wanted == Wanted::Running
                && vm.observed_generation == vm.generation
        };
        let names: Vec<VmName> =
            self.state.vms.values().filter(has_exited).map(|vm| vm.name.clone()).collect();
        for name in names {
            self.state.with_vm(&name, |vm| vm.ended = Some(vm.generation));
            if let Some((node, _)) = self.state.vms.get(&name).and_then(|vm| vm.assigned) {
                self.mark_changed(node);
            }
        }
    }

    fn mark_lost(&mut self, node: NodeId) {
        let Some(host) = self.state.hosts.get(&node).filter(|host| !host.lost) else { return };
        let names = host.vm_names();
        self.state.with_host(node, |host| host.lost = true);
        self.mark_changed(node);
        for name in names {
            let may_run = self.state.vm(&name).is_some_and(|vm| self.state.may_run_without_lease(vm));
            self.state.with_vm(&name, |vm| {
                if vm.has_ended() {
                    // Unassigned, so that the host can be removed. But a restarted daemon may have started a
                    // pinned VM again, before it learned of the end.
                    vm.assigned = vm.assigned.filter(|_| may_run && self.now.level >= Level::ENDED_PINS);
                } else if vm.wanted == Wanted::Running {
                    // A paused VM stays so, because it must not move.
                    let phase = if vm.phase == Phase::Paused { Phase::Paused } else { Phase::Lost };
                    vm.set_phase(phase, loss_reason(vm, node), self.now);
                } else if vm.assigned.is_some_and(|(host, _)| host == node) && may_run {
                    vm.set_phase(Phase::Lost, stop_reason(node), self.now);
                } else if vm.assigned.is_some_and(|(host, _)| host == node) {
                    vm.leave_host(self.now);
                }
                if vm.home() != Some(node) {
                    vm.purging.remove(&node);
                }
            });
            self.update_purge_phase(&name);
        }
    }

    pub(super) fn mark_available(&mut self, node: NodeId) {
        let Some(host) = self.state.member(node).filter(|host| host.lost) else { return };
        let names = host.vm_names();
        self.state.with_host(node, |host| (host.lost, host.off) = (false, false));
        self.mark_changed(node);
        for name in names {
            // Updates the list of VMs that need a host.
            self.state.with_vm(&name, |_| {});
            self.update_purge_phase(&name);
        }
    }

    fn assign(&mut self, placement: &VmPlacement) {
        let Some(vm) = self.state.vms.get(&placement.name) else { return };
        let is_current = vm.id == placement.vm && vm.epoch == placement.epoch;
        if !is_current || !self.state.is_unplaced(vm) || !self.state.fits(vm, placement.to) {
            return;
        }
        let old = vm.assigned.map(|(node, _)| node);
        let has_volumes = self.state.keeps_volumes(placement.to, &placement.name);
        self.state.with_vm(&placement.name, |vm| vm.assign(placement.to, has_volumes, self.now));
        if let Some(node) = old {
            self.mark_changed(node);
        }
        self.mark_changed(placement.to);
    }

    /// Records that the assignments of `node` have changed.
    pub(super) fn mark_changed(&mut self, node: NodeId) {
        self.state.with_host(node, |host| host.assignments_revision = self.now.revision);
        if !self.changed_hosts.contains(&node) {
            self.changed_hosts.push(node);
        }
    }
}

pub(super) fn loss_reason(vm: &Vm, node: NodeId) -> String {
    if vm.phase == Phase::Paused && vm.paused {
        return format!("waiting for {node}, where it is paused: to run it elsewhere, stop and start it");
    }
    if vm.phase == Phase::Paused {
        return format!("waiting for {node}, whose disk it filled: to run it elsewhere, stop and start it");
    }
    if vm.may_move() { format!("{node} is lost") } else { format!("waiting for {node}") }
}

/// The reason of a pinned VM that is to stop on a lost host.
fn stop_reason(node: NodeId) -> String {
    let id = node.0;
    format!("waiting for {node} to stop it; if that host is off, run \"blixard cluster mark-lost {id}\"")
}
