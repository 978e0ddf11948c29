//! The replicated cluster state.
//!
//! Only [`State::apply`] changes it. All replicas have the same state at the same revision.

pub mod addresses;
pub mod apply;
mod changes;
mod groups;
pub mod hash;
pub mod live_moves;
mod moves;
pub mod new_cluster;
mod object;
mod outline;
mod people;
mod ranking;
mod reports;
mod rollouts;
mod room;
pub mod scheduler;
pub mod sessions;
mod transitions;
mod updates;
mod volumes;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

pub use apply::Applied;
pub use changes::{Author, Change, ChangeKind, Changes};
pub use object::{Host, Vm};
pub use people::People;
pub use rollouts::{Rollout, RolloutStep};

use crate::config::Settings;
use crate::error::RequestError;
use crate::hypervisor::Run;
use crate::ids::{ClusterId, NodeId, Revision};
use crate::key::Key;
use crate::level::Level;
use crate::member::Member;
use crate::message::Assignment;
use crate::request::Write;
use crate::secrets::{Keyring, Secrets};
use crate::space::{KeptVolumes, VolumeList};
use crate::spec::{Isolation, Resources, VmName, VmSpec, Wanted};
use groups::Groups;
use hash::hash_of;
use ranking::Ranking;
use rollouts::Rollouts;
use sessions::Sessions;

/// The cluster state.
#[derive(Clone, Debug)]
pub struct State {
    pub cluster: ClusterId,
    pub settings: Settings,
    /// The last applied log entry.
    pub revision: Revision,
    /// The cluster's feature level.
    pub level: Level,
    /// The members.
    pub hosts: BTreeMap<NodeId, Host>,
    /// The IDs of removed members, which cannot join again.
    pub removed: BTreeSet<NodeId>,
    /// Shared with the copy of the state from which a snapshot is written.
    pub vms: BTreeMap<VmName, Arc<Vm>>,
    pub sessions: Sessions,
    pub people: People,
    pub changes: Changes,
    pub keyring: Keyring,
    /// VMs that need a host: they shall run, and have none or can leave a lost one. Those with the highest
    /// priority come first. Derived.
    unplaced: BTreeSet<(Reverse<i64>, VmName)>,
    /// The number of VMs with a host, by priority. Derived.
    priorities: BTreeMap<i64, u64>,
    /// Derived.
    groups: Groups,
    /// Derived.
    ranking: Ranking,
    /// The hosts that keep volumes of each VM, also of deleted ones. Derived.
    keepers: BTreeMap<VmName, BTreeSet<NodeId>>,
    /// The VMs that move while they run.
    moving: BTreeSet<VmName>,
    /// Derived.
    rollouts: Rollouts,
    /// VMs with a roll-out that have changed, and may be ready for its next step.
    changed_rollouts: BTreeSet<VmName>,
    /// The VMs in the private network. Derived.
    addresses: BTreeMap<Ipv4Addr, VmName>,
    /// The sum of [`Vm::spec_bytes`]. Derived.
    specs_bytes: u64,
    /// The sum of the hashes of hosts, removed IDs and VMs. Derived.
    objects_hash: u64,
}

impl State {
    /// A state without hosts and VMs.
    #[must_use]
    pub fn new(cluster: ClusterId, settings: Settings, revision: Revision) -> Self {
        Self {
            cluster,
            settings,
            revision,
            level: Level::FIRST,
            hosts: BTreeMap::new(),
            removed: BTreeSet::new(),
            vms: BTreeMap::new(),
            sessions: Sessions::default(),
            people: People::default(),
            changes: Changes::default(),
            keyring: Keyring::default(),
            unplaced: BTreeSet::new(),
            priorities: BTreeMap::new(),
            groups: Groups::default(),
            ranking: Ranking::default(),
            keepers: BTreeMap::new(),
            moving: BTreeSet::new(),
            rollouts: Rollouts::default(),
            changed_rollouts: BTreeSet::new(),
            addresses: BTreeMap::new(),
            specs_bytes: 0,
            objects_hash: 0,
        }
    }

    /// The hash of everything except the revision.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let (level, keyring) = (hash_of(&("level", self.level)), hash_of(&("keyring", &self.keyring)));
        let settings = hash_of(&("settings", &self.settings));
        let parts = [self.sessions.hash(), self.people.hash(), self.changes.hash(), level, keyring, settings];
        parts.into_iter().fold(self.objects_hash, u64::wrapping_add)
    }

    /// The highest level that all hosts announce, including lost and leaving ones.
    #[must_use]
    pub fn lowest_announced_level(&self) -> Level {
        self.hosts.values().map(|host| host.spec.level()).min().unwrap_or(self.level)
    }

    pub fn hosts_below(&self, level: Level) -> impl Iterator<Item = NodeId> {
        self.hosts.iter().filter(move |(_, host)| host.spec.level() < level).map(|(node, _)| *node)
    }

    /// Whether a node of `level` is below the cluster's feature level.
    #[must_use]
    pub fn is_below_level(&self, level: Level) -> bool {
        level < self.level
    }

    /// The error for a write that needs a higher level than the cluster's.
    #[must_use]
    pub fn below_level(&self, write: &Write) -> RequestError {
        RequestError::BelowLevel {
            what: write.newest_part().into(),
            needs: write.level(),
            level: self.level,
            held_back_by: self.hosts_below(write.level()).take(RequestError::HOSTS_MAX).collect(),
        }
    }

    #[must_use]
    pub fn vm(&self, name: &VmName) -> Option<&Vm> {
        self.vms.get(name).map(Arc::as_ref)
    }

    /// The VMs that need a host, by priority and name.
    pub fn unplaced(&self) -> impl Iterator<Item = &Vm> {
        self.unplaced.iter().filter_map(|(_, name)| self.vm(name))
    }

    #[must_use]
    pub fn has_unplaced(&self) -> bool {
        !self.unplaced.is_empty()
    }

    /// The VMs that have a local volume on `node`.
    pub fn with_local_volume_on(&self, node: NodeId) -> impl Iterator<Item = &Vm> {
        self.vms.values().map(Arc::as_ref).filter(move |vm| vm.home() == Some(node))
    }

    /// The assignments of `node`: VMs to run, to stop, or to remove. A lost host has none, and nobody
    /// has any while the cluster [awaits hosts](State::awaits_hosts).
    ///
    /// Deleted VMs whose data the host has to remove come in parts of up to
    /// [`Settings::host_bytes_max`]. Many VMs may have been there before they moved. The host gets
    /// the next part when it has removed a VM of this one.
    #[must_use]
    pub fn assignments(&self, node: NodeId) -> Vec<Assignment> {
        let Some(host) = self.hosts.get(&node).filter(|host| !host.lost) else { return Vec::new() };
        if self.awaits_hosts() {
            return Vec::new();
        }
        let mut bytes = 0;
        let mut is_next = |name: &VmName| {
            let is_first = bytes == 0;
            bytes += self.vm(name).map_or(0, Vm::host_bytes);
            is_first || host.bytes + bytes <= self.settings.host_bytes_max
        };
        let purged = host.purging.iter().filter(|(vm, _)| !host.vms.contains_key(vm));
        let purged = purged.map(|(_, name)| name).take_while(|name| is_next(name));
        let names = host.vms.values().chain(host.receiving.values()).chain(purged);
        let assignment = |vm: &Vm| Assignment {
            run: Run { vm: vm.id, epoch: vm.epoch_on(node) },
            name: vm.name.clone(),
            generation: vm.generation,
            wanted: vm.wanted_there(),
            spec: Some(vm.spec.clone()),
            artifact: vm.artifact.clone(),
            purge: vm.purging.contains(&node),
            ended: vm.has_ended(),
            has_left: !host.vms.contains_key(&vm.id) && !host.receiving.contains_key(&vm.id),
            pinned: host.vms.contains_key(&vm.id) && self.is_pinned(vm),
            has_volumes: vm.volumes_on == Some(node),
            sends_to: vm.receiver.filter(|(to, _)| *to != node),
            receives: vm.receiver.is_some_and(|(to, _)| to == node),
            paused: vm.paused,
            address: vm.address,
            continues: vm.continues(),
        };
        names.filter_map(|name| self.vm(name)).map(assignment).collect()
    }

    /// Whether a VM runs on while its host has no lease. Then only a report of its host, or an operator,
    /// ends its assignment.
    fn is_pinned(&self, vm: &Vm) -> bool {
        self.level >= Level::PINNED && vm.isolation() == Isolation::Run && vm.stays()
    }

    /// Whether a VM may still run on its host, although that host is lost.
    fn may_run_without_lease(&self, vm: &Vm) -> bool {
        let host = vm.assigned.and_then(|(node, _)| self.hosts.get(&node));
        self.is_pinned(vm) && host.is_some_and(|host| !host.off)
    }

    /// The lowest ID above those of all hosts so far.
    #[must_use]
    pub fn next_id(&self) -> NodeId {
        let used = self.hosts.last_key_value().map(|(node, _)| *node).max(self.removed.last().copied());
        NodeId(used.map_or(1, |node| node.0.saturating_add(1)))
    }

    /// The recorded key of a host, if the cluster is at a level where it counts.
    pub(crate) fn key_of(&self, node: NodeId) -> Option<Key> {
        self.hosts.get(&node).filter(|_| self.level >= Level::KEYS)?.spec.key()
    }

    /// The host of a member. Hosts that have not joined since the cluster was restored are none.
    pub(crate) fn member(&self, node: NodeId) -> Option<&Host> {
        self.hosts.get(&node).filter(|host| host.has_joined())
    }

    /// The member directory, voters first.
    #[must_use]
    pub fn directory(&self, voters: &[NodeId]) -> Vec<Member> {
        let member = |node: &NodeId| {
            let host = self.member(*node)?;
            let address = host.spec.address.clone();
            Some(Member {
                node: *node,
                address,
                incarnation: Some(host.incarnation),
                key: self.key_of(*node),
            })
        };
        let workers = self.hosts.keys().filter(|node| !voters.contains(node));
        voters.iter().chain(workers).filter_map(member).collect()
    }

    /// The bytes that the specs of all VMs take of [`Settings::specs_bytes_max`].
    #[must_use]
    pub fn specs_bytes(&self) -> u64 {
        self.specs_bytes
    }

    /// Checks whether a new VM, or one that exists, can have `spec`.
    ///
    /// A spec that is not larger than the VM's current one always fits. A cluster can be above the
    /// limit, because earlier versions had none.
    pub(crate) fn check_space(&self, name: &VmName, spec: &VmSpec) -> Result<(), RequestError> {
        self.check_bytes(name, spec.size())
    }

    /// The same for specs of this size.
    fn check_bytes(&self, name: &VmName, size: u64) -> Result<(), RequestError> {
        let old = self.vm(name).map_or(0, Vm::spec_bytes);
        let new = Vm::BYTES_MIN + size;
        let max = self.settings.specs_bytes_max;
        if self.level < Level::STATE_LIMITS || new <= old || self.specs_bytes - old + new <= max {
            return Ok(());
        }
        Err(RequestError::StateFull { name: name.clone(), max })
    }

    /// Changes a VM and updates the hash and all derived fields. Removes the VM if it is gone.
    fn with_vm(&mut self, name: &VmName, change: impl FnOnce(&mut Vm)) {
        let Some(vm) = self.vms.remove(name) else { return };
        self.unindex_vm(&vm);
        let mut vm = Arc::unwrap_or_clone(vm);
        change(&mut vm);
        if !vm.is_gone() {
            self.index_vm(vm);
        }
    }

    fn unindex_vm(&mut self, vm: &Vm) {
        self.objects_hash = self.objects_hash.wrapping_sub(vm.hash);
        self.specs_bytes -= vm.spec_bytes();
        self.rollouts.remove(vm);
        if let Some(address) = vm.address {
            self.addresses.remove(&address);
        }
        let priority = vm.spec.scheduling.priority;
        self.unplaced.remove(&(Reverse(priority), vm.name.clone()));
        for node in &vm.purging {
            self.with_load(*node, |host| drop(host.purging.remove(&vm.id)));
        }
        if let Some((node, _)) = vm.receiver {
            self.moving.remove(&vm.name);
            self.with_load(node, |host| host.release(vm));
        }
        if let Some((node, _)) = vm.assigned {
            self.with_load(node, |host| host.release(vm));
            self.groups.remove(&vm.spec, node);
            if let Some(count) = self.priorities.get_mut(&priority) {
                *count -= 1;
                if *count == 0 {
                    self.priorities.remove(&priority);
                }
            }
        }
    }

    fn index_vm(&mut self, mut vm: Vm) {
        vm.address = self.address_for(&vm);
        self.addresses.extend(vm.address.map(|address| (address, vm.name.clone())));
        if vm.rollout.is_some() {
            self.rollouts.add(&vm);
            self.changed_rollouts.insert(vm.name.clone());
        }
        vm.rehash();
        self.objects_hash = self.objects_hash.wrapping_add(vm.hash);
        self.specs_bytes += vm.spec_bytes();
        if let Some((node, _)) = vm.receiver {
            self.moving.insert(vm.name.clone());
            self.with_load(node, |host| host.receive(&vm));
        }
        if let Some((node, _)) = vm.assigned {
            self.with_load(node, |host| host.take(&vm));
            self.groups.add(&vm.spec, node);
            *self.priorities.entry(vm.spec.scheduling.priority).or_default() += 1;
        }
        for node in &vm.purging {
            self.with_load(*node, |host| drop(host.purging.insert(vm.id, vm.name.clone())));
        }
        if self.is_unplaced(&vm) {
            self.unplaced.insert((Reverse(vm.spec.scheduling.priority), vm.name.clone()));
        }
        self.vms.insert(vm.name.clone(), Arc::new(vm));
    }

    /// Whether the VM needs a host: it has none, or may leave a lost one.
    #[must_use]
    pub fn is_unplaced(&self, vm: &Vm) -> bool {
        let is_free = match vm.assigned {
            None => true,
            Some((node, _)) => vm.may_move() && self.hosts.get(&node).is_none_or(|host| host.lost),
        };
        is_free && vm.wanted == Wanted::Running && !vm.deleting && !vm.has_ended()
    }

    /// Changes derived fields of a host, which are not a part of its hash.
    fn with_load(&mut self, node: NodeId, change: impl FnOnce(&mut Host)) {
        if let Some(host) = self.hosts.get_mut(&node) {
            self.ranking.remove(node, host);
            change(host);
            self.ranking.add(node, host);
        }
    }

    fn with_host(&mut self, node: NodeId, change: impl FnOnce(&mut Host)) {
        if let Some(host) = self.hosts.get_mut(&node) {
            self.objects_hash = self.objects_hash.wrapping_sub(host.hash);
            self.ranking.remove(node, host);
            change(host);
            host.rehash(node);
            self.ranking.add(node, host);
            self.objects_hash = self.objects_hash.wrapping_add(host.hash);
        }
    }

    /// Replaces the volumes that a host keeps.
    fn set_volumes(&mut self, node: NodeId, volumes: Option<VolumeList>) {
        self.index_volumes(node, false);
        self.with_host(node, |host| host.set_volumes(volumes));
        self.index_volumes(node, true);
    }

    /// Adds or removes a host's volumes in the list of all.
    fn index_volumes(&mut self, node: NodeId, are_there: bool) {
        let Some(volumes) = self.hosts.get(&node).and_then(|host| host.volumes.as_ref()) else { return };
        for KeptVolumes { vm, .. } in volumes.iter() {
            if are_there {
                self.keepers.entry(vm.clone()).or_default().insert(node);
            } else if let Some(hosts) = self.keepers.get_mut(vm) {
                hosts.remove(&node);
                if hosts.is_empty() {
                    self.keepers.remove(vm);
                }
            }
        }
    }

    /// The hosts that keep volumes of a VM.
    pub fn keepers(&self, vm: &VmName) -> impl Iterator<Item = NodeId> {
        self.keepers.get(vm).into_iter().flatten().copied()
    }

    fn insert_host(&mut self, node: NodeId, mut host: Host) {
        let volumes = host.volumes.take();
        host.set_volumes(volumes);
        host.rehash(node);
        self.objects_hash = self.objects_hash.wrapping_add(host.hash);
        self.ranking.add(node, &host);
        self.hosts.insert(node, host);
        self.index_volumes(node, true);
    }

    fn remove_host(&mut self, node: NodeId) {
        self.index_volumes(node, false);
        if let Some(host) = self.hosts.remove(&node) {
            self.ranking.remove(node, &host);
            self.objects_hash = self.objects_hash.wrapping_sub(host.hash);
            self.objects_hash = self.objects_hash.wrapping_add(hash_of(&("removed", node)));
            self.removed.insert(node);
        }
    }

    /// Builds a state from the parts of a snapshot. Computes the derived fields.
    #[must_use]
    pub fn restore(
        mut head: Self,
        hosts: impl IntoIterator<Item = (NodeId, Host)>,
        removed: impl IntoIterator<Item = NodeId>,
        vms: impl IntoIterator<Item = Vm>,
    ) -> Self {
        for (node, host) in hosts {
            head.insert_host(node, host);
        }
        for node in removed {
            head.objects_hash = head.objects_hash.wrapping_add(hash_of(&("removed", node)));
            head.removed.insert(node);
        }
        for vm in vms {
            head.index_vm(vm);
        }
        head
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check(&self) {
        let mut ports = BTreeSet::new();
        for (name, vm) in &self.vms {
            assert_eq!(name, &vm.name, "invariant: a VM is stored under its name");
            assert!(vm.id.0 <= self.revision.0, "invariant: a VM's ID is a past revision");
            assert!(
                vm.observed_generation <= vm.generation,
                "invariant: no status is of a future generation"
            );
            if let Some((node, epoch)) = vm.assigned {
                assert!(self.hosts.contains_key(&node), "invariant: VMs are assigned to members");
                assert!(epoch <= vm.epoch, "invariant: no epoch is above the newest one");
                assert_eq!(vm.last_host, Some(node), "invariant: the last host is the current one");
                assert!(vm.hosts.contains(&node), "invariant: the current host is in the list of all hosts");
                for port in vm.spec.host_ports() {
                    assert!(ports.insert((node, port)), "invariant: VMs do not share a host's port");
                }
            }
            if let Some((to, epoch)) = vm.receiver {
                assert!(self.may_go_on(vm), "invariant: a VM that moves while it runs, runs");
                assert_eq!(epoch, vm.epoch, "invariant: a VM continues under the newest epoch");
                assert!(vm.hosts.contains(&to), "invariant: the next host is in the list of all hosts");
                for port in vm.spec.host_ports() {
                    assert!(ports.insert((to, port)), "invariant: VMs do not share a host's port");
                }
            }
            let holders = vm.rollout.as_ref().map_or(0, |rollout| self.rollouts.holders(&rollout.group));
            assert!(holders <= 1, "invariant: the VMs of a group are updated one at a time");
            let owns = |address| self.addresses.get(&address) == Some(name);
            assert!(vm.address.is_none_or(owns), "invariant: VMs do not share an address");
            let is_sealed = [&vm.spec, vm.newest_spec()]
                .iter()
                .all(|spec| spec.secrets.is_empty() || matches!(spec.secrets, Secrets::Sealed { .. }));
            assert!(is_sealed, "invariant: the state contains secrets only sealed");
            assert!(!vm.is_gone(), "invariant: a deleted VM is removed once no host has to do anything");
            assert!(vm.purging.is_empty() || vm.deleting, "invariant: only deleted VMs lose their data");
            assert!(
                vm.purging.iter().all(|node| self.hosts.contains_key(node)),
                "invariant: only members have data to remove"
            );
        }
        for (node, host) in &self.hosts {
            assert!(!self.removed.contains(node), "invariant: a removed host does not return");
            assert!(host.spec.capacity.holds(host.used), "invariant: {node} is not over capacity");
            assert!(host.spec.level() >= self.level, "invariant: {node} is not below the cluster's level");
        }
        self.sessions.check();
        self.people.check();
        self.changes.check(self.settings.changes_max);
        self.check_derived();
    }

    fn check_derived(&self) {
        let without_vms = |host: &Host| Host {
            used: Resources::default(),
            bytes: 0,
            vms: BTreeMap::new(),
            receiving: BTreeMap::new(),
            purging: BTreeMap::new(),
            ports: BTreeMap::new(),
            making_room: BTreeMap::new(),
            ..host.clone()
        };
        let hosts = self.hosts.iter().map(|(node, host)| (*node, without_vms(host)));
        let empty = Self::new(self.cluster, self.settings.clone(), self.revision);
        let vms = self.vms.values().map(|vm| Vm::clone(vm));
        let rebuilt = Self::restore(empty, hosts, self.removed.iter().copied(), vms);
        assert_eq!(rebuilt.hosts, self.hosts, "invariant: the derived fields of hosts are up to date");
        assert_eq!(
            rebuilt.unplaced, self.unplaced,
            "invariant: the list of VMs without a host is up to date"
        );
        assert_eq!(rebuilt.priorities, self.priorities, "invariant: the list of priorities is up to date");
        assert_eq!(rebuilt.groups, self.groups, "invariant: the list of groups is up to date");
        assert_eq!(rebuilt.ranking, self.ranking, "invariant: the order of hosts is up to date");
        assert_eq!(rebuilt.keepers, self.keepers, "invariant: the list of kept volumes is up to date");
        assert_eq!(rebuilt.rollouts, self.rollouts, "invariant: the list of roll-outs is up to date");
        assert_eq!(rebuilt.addresses, self.addresses, "invariant: the list of addresses is up to date");
        assert_eq!(rebuilt.moving, self.moving, "invariant: the list of moving VMs is up to date");
        assert_eq!(rebuilt.specs_bytes, self.specs_bytes, "invariant: the size of all specs is up to date");
        assert_eq!(rebuilt.objects_hash, self.objects_hash, "invariant: the hash is up to date");
    }
}
