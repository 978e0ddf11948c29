//! Hosts and VMs in the cluster state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::hash::hash_of;
use super::{Rollout, live_moves};
use crate::command::HostSpec;
use crate::error::RequestError;
use crate::hypervisor::VmReport;
use crate::ids::{Epoch, Generation, Incarnation, NodeId, Revision, VmId};
use crate::level::Level;
use crate::request::{Transition, VmView};
use crate::secrets::Secrets;
use crate::space::VolumeList;
use crate::spec::{Health, HostPort, Isolation, Phase, Resources, VmName, VmSpec, Wanted};
use crate::time::WallMs;

/// The reason in the status of a deleted VM while its hosts remove its data.
pub(super) const PURGING: &str = "its volumes are being removed";

/// A host: a member of the cluster with its VMs.
///
/// Fields marked as derived follow from the VMs. They are not part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub spec: HostSpec,
    /// 0 if the host was a member before the cluster was restored, and has not joined again.
    pub incarnation: Incarnation,
    /// The host gets no new VMs.
    pub cordoned: bool,
    pub cordon_reason: String,
    /// The host is being removed. It gets no new VMs and no vote.
    pub leaving: bool,
    /// The host's lease has ended. It may not run VMs until it is marked available again.
    pub lost: bool,
    /// An operator has said that the lost host is off. So its pinned VMs do not run there.
    pub off: bool,
    /// The host may still run VMs for the cluster that this one was restored from. See
    /// [`new_cluster`](super::new_cluster).
    pub awaited: bool,
    /// The volumes that the host keeps. None until it has reported them.
    pub volumes: Option<VolumeList>,
    /// The [hash](VolumeList::hash) of `volumes`, or 1. Derived.
    pub volumes_hash: u64,
    /// The revision of the last change of the host's assignments.
    pub assignments_revision: Revision,
    /// The resources of its VMs. Derived.
    pub used: Resources,
    /// The sum of [`Vm::host_bytes`] of its VMs. Derived.
    pub bytes: u64,
    /// The VMs assigned to the host. Derived.
    pub vms: BTreeMap<VmId, VmName>,
    /// The VMs that it gets from other hosts while they run. Derived.
    pub receiving: BTreeMap<VmId, VmName>,
    /// Deleted VMs whose data the host has to remove. Derived.
    pub purging: BTreeMap<VmId, VmName>,
    /// The ports that VMs use. Derived.
    pub ports: BTreeMap<HostPort, VmName>,
    /// The priorities of VMs that stop to make room for others. Derived.
    pub making_room: BTreeMap<VmId, i64>,
    pub(super) hash: u64,
}

impl Host {
    /// A host without VMs.
    #[must_use]
    pub fn new(spec: HostSpec, incarnation: Incarnation, assignments_revision: Revision) -> Self {
        Self {
            spec,
            incarnation,
            cordoned: false,
            cordon_reason: String::new(),
            leaving: false,
            lost: false,
            off: false,
            awaited: false,
            volumes: None,
            volumes_hash: 1,
            assignments_revision,
            used: Resources::default(),
            bytes: 0,
            vms: BTreeMap::new(),
            receiving: BTreeMap::new(),
            purging: BTreeMap::new(),
            ports: BTreeMap::new(),
            making_room: BTreeMap::new(),
            hash: 0,
        }
    }

    /// Whether new VMs may come.
    pub(super) fn is_open(&self) -> bool {
        !self.lost && !self.leaving && !self.cordoned
    }

    /// Counts a VM that is assigned to the host.
    pub(super) fn take(&mut self, vm: &Vm) {
        self.vms.insert(vm.id, vm.name.clone());
        self.reserve(vm);
        if vm.makes_room() {
            self.making_room.insert(vm.id, vm.spec.scheduling.priority);
        }
    }

    /// Counts a VM that the host gets from another one.
    pub(super) fn receive(&mut self, vm: &Vm) {
        self.receiving.insert(vm.id, vm.name.clone());
        self.reserve(vm);
    }

    fn reserve(&mut self, vm: &Vm) {
        self.used = self.used.plus(vm.spec.resources);
        self.bytes += vm.host_bytes();
        self.ports.extend(vm.spec.host_ports().map(|port| (port, vm.name.clone())));
    }

    /// The inverse of [`Host::take`] and [`Host::receive`].
    pub(super) fn release(&mut self, vm: &Vm) {
        self.vms.remove(&vm.id);
        self.receiving.remove(&vm.id);
        self.used = self.used.minus(vm.spec.resources);
        self.bytes -= vm.host_bytes();
        vm.spec.host_ports().for_each(|port| drop(self.ports.remove(&port)));
        self.making_room.remove(&vm.id);
    }

    /// Whether the host keeps volumes of a VM.
    #[must_use]
    pub fn keeps_volumes_of(&self, vm: &VmName) -> bool {
        self.volumes.as_ref().is_some_and(|volumes| volumes.of(vm).is_some())
    }

    pub(super) fn set_volumes(&mut self, volumes: Option<VolumeList>) {
        self.volumes_hash = volumes.as_ref().map_or(1, VolumeList::hash);
        self.volumes = volumes;
    }

    /// Whether the host has neither VMs nor data to remove. An awaited host may have VMs that this
    /// state does not know.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vms.is_empty() && self.receiving.is_empty() && self.purging.is_empty() && !self.awaited
    }

    /// Whether the host is a member, and not only known from before the cluster was restored.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.incarnation != Incarnation(0)
    }

    /// Replaces what the host offers. A capacity that is too small for its VMs is ignored.
    pub(super) fn update_spec(&mut self, spec: &HostSpec) {
        let capacity = if spec.capacity.holds(self.used) { spec.capacity } else { self.spec.capacity };
        self.spec = HostSpec { capacity, ..spec.clone() };
    }

    /// The resources for further VMs.
    #[must_use]
    pub fn free(&self) -> Resources {
        self.spec.capacity.minus(self.used)
    }

    /// The name of a VM that the host runs or receives, or whose data it has to remove.
    pub(crate) fn vm_name(&self, vm: VmId) -> Option<&VmName> {
        self.vms.get(&vm).or_else(|| self.receiving.get(&vm)).or_else(|| self.purging.get(&vm))
    }

    /// The VMs that the host runs, or whose data it has to remove.
    pub(super) fn vm_names(&self) -> BTreeSet<VmName> {
        self.vms.values().chain(self.purging.values()).cloned().collect()
    }

    pub(super) fn rehash(&mut self, node: NodeId) {
        let flags = (self.cordoned, &self.cordon_reason, self.leaving, self.lost);
        self.hash = hash_of(&("host", node, &self.spec, self.incarnation, flags, self.assignments_revision));
        // Hashed only if set, so that the hash is the same on replicas below this level.
        for (is_set, word) in [(self.awaited, "awaited"), (self.off, "off")] {
            if is_set {
                self.hash = hash_of(&(self.hash, word));
            }
        }
        if self.volumes_hash != 1 {
            self.hash = hash_of(&(self.hash, self.volumes_hash));
        }
    }
}

/// Unlike the hash of a request, this one covers the sealed secrets.
fn hash_of_spec(spec: &VmSpec) -> u64 {
    match &spec.secrets {
        Secrets::Open(_) => hash_of(spec),
        Secrets::Sealed { key, sealed, .. } => hash_of(&(spec, key, sealed)),
    }
}

/// A VM: its spec and its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vm {
    pub id: VmId,
    pub name: VmName,
    pub spec: Arc<VmSpec>,
    pub generation: Generation,
    pub wanted: Wanted,
    /// The VM is deleted, and disappears once it has stopped and `purging` is empty.
    pub deleting: bool,
    /// The host, with the epoch of this assignment.
    pub assigned: Option<(NodeId, Epoch)>,
    /// The epoch of the newest assignment.
    pub epoch: Epoch,
    pub phase: Phase,
    /// The reason for the phase. May be empty.
    pub reason: String,
    /// The time of the last phase change.
    pub since: WallMs,
    /// The number of restarts in this epoch.
    pub restarts: u32,
    /// The generation that `phase` refers to.
    pub observed_generation: Generation,
    /// The generation in which the VM exited for good: its restart policy does not start it again.
    /// Only a client can, and that raises the generation.
    pub ended: Option<Generation>,
    /// The artifact that the first host has built and all later ones must run. A new spec clears
    /// it.
    pub artifact: Option<String>,
    /// The last host. It has the VM's volumes.
    pub last_host: Option<NodeId>,
    /// The host whose volumes of the VM count. The VM starts nowhere else.
    pub volumes_on: Option<NodeId>,
    /// The VM stops on its host, to start on this one. If it is the same, it makes room for another VM, and
    /// waits.
    pub moves_to: Option<NodeId>,
    /// The host that gets the VM while it runs, and the epoch under which it continues there.
    pub receiver: Option<(NodeId, Epoch)>,
    /// All hosts that ever had the VM. Each may still have data of it.
    pub hosts: BTreeSet<NodeId>,
    /// The hosts that have to remove the data of the VM. Empty unless it is deleted.
    pub purging: BTreeSet<NodeId>,
    /// The newest phase changes, at most [`Vm::TRANSITIONS_MAX`]. The newest is the last.
    pub transitions: VecDeque<Transition>,
    /// None unless the VM runs and its host has decided.
    pub health: Option<Health>,
    /// The address in the private network.
    pub address: Option<Ipv4Addr>,
    pub rollout: Option<Rollout>,
    /// A client has asked for a pause.
    pub paused: bool,
    /// The generations after the first one, up to the second one, were no orders to start.
    pub adjusted: Option<(Generation, Generation)>,
    spec_hash: u64,
    pub(super) hash: u64,
}

/// The log position and the time of a change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    pub(super) revision: Revision,
    pub(super) at: WallMs,
    /// The cluster's feature level.
    pub(super) level: Level,
}

impl Vm {
    /// The largest number of stored phase changes.
    pub const TRANSITIONS_MAX: usize = 16;
    /// The largest size of the reasons in stored phase changes, in bytes, from
    /// [`Level::STATE_LIMITS`] on. The newest one is kept in any case.
    pub const TRANSITIONS_BYTES_MAX: usize = 2_048;

    /// The part of [`Vm::spec_bytes`] that does not depend on the spec.
    pub const BYTES_MIN: u64 = 1_024;

    /// The VM's share of [`Settings::specs_bytes_max`](crate::config::Settings::specs_bytes_max).
    #[must_use]
    pub fn spec_bytes(&self) -> u64 {
        Self::BYTES_MIN + self.spec.size() + self.next_spec().map_or(0, |spec| spec.size())
    }

    /// The part of [`Vm::host_bytes`] that does not depend on the spec: more than an assignment or
    /// a report takes with the longest reason and artifact.
    pub const HOST_BYTES_MIN: u64 = 4_096;

    /// The VM's share of its host's
    /// [`Settings::host_bytes_max`](crate::config::Settings::host_bytes_max).
    #[must_use]
    pub fn host_bytes(&self) -> u64 {
        Self::HOST_BYTES_MIN + self.spec.size()
    }

    /// A new, stopped VM.
    #[must_use]
    pub fn new(id: VmId, name: VmName, spec: Arc<VmSpec>, since: WallMs) -> Self {
        let spec_hash = hash_of_spec(&spec);
        Self {
            id,
            name,
            spec,
            generation: Generation(1),
            wanted: Wanted::Stopped,
            deleting: false,
            assigned: None,
            epoch: Epoch(0),
            phase: Phase::Stopped,
            reason: String::new(),
            since,
            restarts: 0,
            observed_generation: Generation(1),
            ended: None,
            artifact: None,
            last_host: None,
            volumes_on: None,
            moves_to: None,
            receiver: None,
            hosts: BTreeSet::new(),
            purging: BTreeSet::new(),
            transitions: VecDeque::new(),
            health: None,
            address: None,
            rollout: None,
            paused: false,
            adjusted: None,
            spec_hash,
            hash: 0,
        }
    }

    pub(super) fn set_spec(&mut self, spec: Arc<VmSpec>) {
        self.spec_hash = hash_of_spec(&spec);
        self.spec = spec;
        self.artifact = None;
    }

    fn next_spec(&self) -> Option<&Arc<VmSpec>> {
        self.rollout.as_ref()?.spec.as_ref()
    }

    /// The spec that the VM has after its roll-out.
    #[must_use]
    pub fn newest_spec(&self) -> &Arc<VmSpec> {
        self.next_spec().unwrap_or(&self.spec)
    }

    /// See [`Assignment::continues`](crate::message::Assignment::continues).
    pub(super) fn continues(&self) -> Option<Generation> {
        self.adjusted.filter(|(_, last)| *last == self.generation).map(|(first, _)| first)
    }

    /// Notes that the `next` generation is no order to start.
    pub(super) fn note_adjustment(&mut self, next: Generation) {
        self.adjusted = Some((self.continues().unwrap_or(self.generation), next));
    }

    /// Refuses a new spec that would let the VM start without its local volume.
    pub(super) fn check_local_volume(&self, new: &VmSpec) -> Result<(), RequestError> {
        if self.spec.local_volume && self.last_host.is_some() && !new.local_volume {
            let reason = "it has volumes on its host: local_volume cannot become false".into();
            return Err(RequestError::InvalidSpec { reason });
        }
        Ok(())
    }

    /// Whether the VM has exited for good and no client has started it since.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended == Some(self.generation)
    }

    /// The only host that can run the VM, because it has the VM's volumes.
    #[must_use]
    pub fn home(&self) -> Option<NodeId> {
        self.volumes_on.or_else(|| self.last_host.filter(|_| self.spec.local_volume))
    }

    /// Whether the VM stops to make room for one with a higher priority.
    fn makes_room(&self) -> bool {
        self.moves_to.is_some() && self.moves_to == self.assigned.map(|(node, _)| node)
    }

    /// Whether the VM should run on its current host.
    #[must_use]
    pub fn wanted_there(&self) -> Wanted {
        if self.moves_to.is_some() { Wanted::Stopped } else { self.wanted }
    }

    /// Whether the VM never moves to another host.
    #[must_use]
    pub fn stays(&self) -> bool {
        self.volumes_on.is_some() || !self.spec.may_move()
    }

    /// Whether the VM may move to another host if its own is lost. A VM that was paused there would
    /// fill the disk of the next host, too.
    #[must_use]
    pub fn may_move(&self) -> bool {
        !self.stays() && self.phase != Phase::Paused
    }

    /// The treatment of the VM while its host has no lease. A VM that never moves runs on by default.
    #[must_use]
    pub fn isolation(&self) -> Isolation {
        self.spec.on_isolation.unwrap_or(if self.stays() { Isolation::Run } else { Isolation::Freeze })
    }

    /// The epoch under which `node` has the VM. The newest one if it has only data to remove.
    #[must_use]
    pub fn epoch_on(&self, node: NodeId) -> Epoch {
        let seats = [self.assigned, self.receiver];
        seats.into_iter().flatten().find(|(host, _)| *host == node).map_or(self.epoch, |(_, epoch)| epoch)
    }

    /// `has_volumes`: the host keeps volumes of the VM.
    pub(super) fn assign(&mut self, node: NodeId, has_volumes: bool, now: Stamp) {
        self.epoch = Epoch(self.epoch.0 + 1);
        self.assigned = Some((node, self.epoch));
        self.last_host = Some(node);
        self.hosts.insert(node);
        if has_volumes {
            self.volumes_on = Some(node);
        }
        (self.restarts, self.moves_to) = (0, None);
        self.paused = false;
        self.set_phase(Phase::Pending, format!("assigned to {node}"), now);
    }

    /// Records that the VM has stopped and needs its host no more.
    pub(super) fn leave_host(&mut self, now: Stamp) {
        self.assigned = None;
        self.observed_generation = self.generation;
        self.set_phase(Phase::Stopped, "", now);
    }

    /// Whether the VM is deleted, and no host has anything left to do for it.
    pub(super) fn is_gone(&self) -> bool {
        self.deleting && self.assigned.is_none() && self.purging.is_empty()
    }

    /// Whether the report from `node` would change the state.
    #[must_use]
    pub fn is_changed_by(&self, node: NodeId, report: &VmReport) -> bool {
        if report.generation > self.generation || report.run.epoch != self.epoch_on(node) {
            return false;
        }
        if self.receiver.is_some_and(|(host, _)| host == node) {
            return matches!(report.phase, Phase::Running | Phase::Failed | Phase::Exited);
        }
        if self.assigned.is_some_and(|(host, _)| host == node) {
            let leaves = self.moves_to.is_some() && report.phase != Phase::Stopped;
            if self.has_ended() || leaves {
                return false;
            }
            return self.has_new_status(report)
                || self.observed_generation != report.generation
                || self.restarts != report.restarts
                || (self.phase == Phase::Running && self.health != report.health)
                || (self.artifact.is_none() && report.artifact.is_some());
        }
        let done = report.phase == Phase::Stopped && report.generation == self.generation;
        self.purging.contains(&node) && (done || self.purge_error(node, report).is_some())
    }

    /// Whether the report of the VM's host contains a new phase or reason.
    pub(super) fn has_new_status(&self, report: &VmReport) -> bool {
        // A host has nothing to say about a VM that runs well, and the result of a move stays.
        let stays = report.reason.is_empty() && live_moves::is_result(&self.reason);
        (self.phase != report.phase || self.reason != report.reason && !stays) && !self.is_sent_with(report)
    }

    /// Whether the VM moves while it runs, and its host reports no problem.
    pub(super) fn is_sent_with(&self, report: &VmReport) -> bool {
        // The reason in an older report belongs to an earlier move.
        let has_failed =
            report.reason.starts_with(live_moves::NOT_MOVED) && report.generation == self.generation;
        self.receiver.is_some() && report.phase == Phase::Running && !has_failed
    }

    /// The new reason in the VM's status, if `node` reports that it cannot remove the VM's data.
    ///
    /// The status shows the error of one host at a time. Otherwise several hosts would replace each
    /// other's errors with every heartbeat.
    pub(super) fn purge_error(&self, node: NodeId, report: &VmReport) -> Option<String> {
        let prefix = format!("{node}: ");
        let is_free = self.reason == PURGING || self.reason.starts_with(&prefix);
        let error = prefix + &report.reason;
        let is_new = !report.reason.is_empty() && self.reason != error;
        (is_new && is_free && self.assigned.is_none()).then_some(error)
    }

    /// The VM as clients see it: without the values of its secrets.
    #[must_use]
    pub fn view(&self) -> VmView {
        let hidden = |spec: &Arc<VmSpec>| spec.with_secrets(|secrets| Some(secrets.hidden()));
        VmView {
            id: self.id,
            name: self.name.clone(),
            spec: hidden(&self.spec),
            generation: self.generation,
            wanted: self.wanted,
            deleting: self.deleting,
            assigned: self.assigned,
            phase: self.phase,
            reason: self.reason.clone(),
            since: self.since,
            restarts: self.restarts,
            observed_generation: self.observed_generation,
            artifact: self.artifact.clone(),
            last_host: self.last_host,
            volumes_on: self.volumes_on,
            lacks: Vec::new(),
            health: self.health,
            address: self.address,
            rollout: self
                .rollout
                .clone()
                .map(|rollout| Rollout { spec: self.next_spec().map(hidden), ..rollout }),
            paused: self.paused,
        }
    }

    pub(super) fn rehash(&mut self) {
        let wanted =
            (self.generation, self.wanted == Wanted::Running, self.deleting, self.assigned, self.epoch);
        let status = (self.phase, &self.reason, self.since, self.restarts, self.observed_generation);
        let past = (&self.artifact, self.last_host, &self.hosts, &self.purging, &self.transitions);
        self.hash = hash_of(&("vm", self.id, &self.name, self.spec_hash, wanted, status, past));
        // Hashed only if present, so that the hash is the same on replicas below this level.
        if let Some(generation) = self.ended {
            self.hash = hash_of(&(self.hash, generation));
        }
        for (node, word) in [(self.volumes_on, "volumes"), (self.moves_to, "moves")] {
            if let Some(node) = node {
                self.hash = hash_of(&(self.hash, word, node));
            }
        }
        let rollout =
            self.rollout.as_ref().map(|it| (&it.group, it.step, it.spec.as_deref().map(hash_of_spec)));
        let guest = (self.health, self.address.map(Ipv4Addr::to_bits), rollout, self.paused, self.adjusted);
        if guest != Default::default() {
            self.hash = hash_of(&(self.hash, guest));
        }
        if let Some(receiver) = self.receiver {
            self.hash = hash_of(&(self.hash, receiver));
        }
    }
}
