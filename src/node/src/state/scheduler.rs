//! The scheduler: chooses hosts for VMs. It reads the state and does not change it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::groups::{Neighbours, value_of};
use super::ranking::Rank;
use super::volumes::VolumePlace;
use super::{Host, State, Vm};
use crate::command::VmPlacement;
use crate::error::RequestError;
use crate::ids::NodeId;
use crate::level::Level;
use crate::spec::{HostPort, Labels, Resources, Scheduling, VmName, VmSpec, Wanted};

/// The limit of work for each half of [`State::place_unplaced`], in comparisons of two specs. The leader grants
/// no lease meanwhile, and this takes about 10 ms.
const WORK_MAX: usize = 500_000;
/// The work to look at one VM or host.
const LOOK_WORK: usize = 16;

/// The needs of earlier placements of the same command. The state does not contain them yet.
#[derive(Debug, Default)]
pub struct Reservations {
    hosts: BTreeMap<NodeId, Reservation>,
    /// The same hosts in the order in which they are tried.
    ranking: BTreeSet<Rank>,
    /// All hosts up to this one in the order of the state are among `hosts`.
    begin: Option<Rank>,
}

/// The resources and ports of a host that are needed for VMs placed there.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservation {
    pub(super) resources: Resources,
    pub(super) vms: u64,
    ports: BTreeSet<HostPort>,
    bytes: u64,
    /// The number of VMs of each group.
    groups: BTreeMap<Labels, u64>,
}

/// The reasons of up to [`RequestError::HOSTS_MAX`] hosts that cannot take a VM.
pub type Rejections = Vec<(NodeId, String)>;

static NO_RESERVATION: Reservation = Reservation {
    resources: Resources { vcpus: 0, memory_mib: 0 },
    vms: 0,
    ports: BTreeSet::new(),
    bytes: 0,
    groups: BTreeMap::new(),
};

impl Reservations {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn on(&self, node: NodeId) -> &Reservation {
        self.hosts.get(&node).unwrap_or(&NO_RESERVATION)
    }

    fn add(&mut self, vm: &Vm, node: NodeId, host: &Host) {
        let reservation = self.hosts.entry(node).or_default();
        self.ranking.remove(&Rank::of(node, host, reservation));
        reservation.resources = reservation.resources.plus(vm.spec.resources);
        reservation.ports.extend(vm.spec.host_ports());
        reservation.bytes += vm.host_bytes();
        reservation.vms += 1;
        let labels = &vm.spec.scheduling.labels;
        if !labels.is_empty() {
            *reservation.groups.entry(labels.clone()).or_default() += 1;
        }
        self.ranking.insert(Rank::of(node, host, reservation));
    }

    /// The number of VMs with these labels, by host.
    pub(super) fn of_group(&self, labels: &Labels) -> impl Iterator<Item = (NodeId, u64)> {
        self.hosts.iter().filter_map(move |(node, host)| Some((*node, *host.groups.get(labels)?)))
    }
}

/// Everything that the scheduler has to know about a VM to check a host.
pub(super) struct Search<'a> {
    vm: &'a Vm,
    /// The label of a host that can run it.
    backend: String,
    volumes: VolumePlace,
    neighbours: Neighbours<'a>,
    /// Whether ports and other VMs of the group do not matter.
    only_room: bool,
}

impl State {
    /// Chooses a host for `vm`: the possible one that comes first in the order of [`Rank`], or the one with
    /// the fewest VMs of its group around it if the VM has the wish `spread`.
    ///
    /// # Errors
    /// The reason of each host, if none can take the VM.
    pub fn place(&self, vm: &Vm, reserved: &Reservations) -> Result<NodeId, Rejections> {
        self.best_host(vm, reserved)
            .ok_or_else(|| self.rejections(&self.search(vm, reserved), reserved, |_| None))
    }

    fn best_host(&self, vm: &Vm, reserved: &Reservations) -> Option<NodeId> {
        let search = self.search(vm, reserved);
        let to = vm.moves_to.filter(|to| self.can_take(&search, *to, reserved));
        to.or_else(|| self.best_host_where(&search, reserved, |_| true))
    }

    /// The best host among those for which `excluded` has no reason. A VM that moves `live` takes its
    /// volumes along.
    ///
    /// # Errors
    /// The reason of each host, if none can take the VM.
    pub(super) fn place_where(
        &self,
        vm: &Vm,
        live: bool,
        excluded: impl Fn(NodeId) -> Option<String>,
    ) -> Result<NodeId, Rejections> {
        let none = Reservations::new();
        let search = if live { self.search_live(vm) } else { self.search(vm, &none) };
        let best = self.best_host_where(&search, &none, |node| excluded(node).is_none());
        best.ok_or_else(|| self.rejections(&search, &none, excluded))
    }

    pub(super) fn best_host_where(
        &self,
        search: &Search<'_>,
        reserved: &Reservations,
        may: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let fits = |rank: &&Rank| may(rank.node) && self.can_take(search, rank.node, reserved);
        if let VolumePlace::On(home) = search.volumes {
            return Some(home).filter(|home| may(*home) && self.can_take(search, *home, reserved));
        }
        let mut others =
            self.ranking.after(reserved.begin).filter(|rank| !reserved.hosts.contains_key(&rank.node));
        if !search.vm.spec.scheduling.spread.is_empty() {
            let near = |rank: &&Rank| {
                let host = self.hosts.get(&rank.node);
                (host.map(|host| search.neighbours.near(search.vm, rank.node, host)), **rank)
            };
            let best = others.chain(&reserved.ranking).filter(fits).min_by_key(near);
            return best.map(|rank| rank.node);
        }
        let best = others.find(fits).into_iter().chain(reserved.ranking.iter().find(fits)).min();
        best.map(|rank| rank.node)
    }

    /// The reasons of hosts that cannot take a VM.
    fn rejections(
        &self,
        search: &Search<'_>,
        reserved: &Reservations,
        excluded: impl Fn(NodeId) -> Option<String>,
    ) -> Rejections {
        let awaited = self.awaited_reason();
        let reason = |node, host: &Host| match &awaited {
            Some(reason) if !host.lost => Some(reason.clone()),
            _ => self.lack(search, node, host, reserved.on(node)).map(|lack| lack.to_string()),
        };
        let rejected =
            |(node, host): (&NodeId, &Host)| Some((*node, reason(*node, host).or_else(|| excluded(*node))?));
        self.hosts.iter().filter_map(rejected).take(RequestError::HOSTS_MAX).collect()
    }

    /// The reasons why other hosts cannot take a VM.
    pub(crate) fn lacks(&self, vm: &Vm) -> Rejections {
        let own = vm.assigned.map(|(node, _)| node);
        let none = Reservations::new();
        let mut lacks = self.rejections(&self.search(vm, &none), &none, |_| None);
        lacks.retain(|(node, _)| Some(*node) != own);
        lacks
    }

    /// The VMs of a host that would find no other one if it died. VMs that never move are left out.
    pub(crate) fn stranded_without(&self, node: NodeId) -> Vec<VmName> {
        let Some(host) = self.hosts.get(&node).filter(|host| !host.lost) else { return Vec::new() };
        let mut vms: Vec<&Vm> = host.vms.values().filter_map(|name| self.vm(name)).collect();
        vms.retain(|vm| vm.may_move() && vm.wanted == Wanted::Running && !vm.has_ended());
        vms.sort_by_key(|vm| (Reverse(vm.spec.scheduling.priority), &vm.name));
        let (mut reserved, mut stranded) = (Reservations::new(), Vec::new());
        for vm in vms {
            match self.best_host_where(&self.search(vm, &reserved), &reserved, |other| other != node) {
                Some(to) => self.reserve(vm, to, &mut reserved),
                None => stranded.push(vm.name.clone()),
            }
        }
        stranded
    }

    /// Chooses hosts for the VMs that need one, at most `count_max` at a time. Those with the highest
    /// priority come first.
    ///
    /// If many different VMs find no host, a call tries only the first ones and those from `cursor` on. It
    /// moves the cursor to the next VM in the queue, or to 0 after the last one.
    #[must_use]
    pub fn place_unplaced(&self, count_max: usize, cursor: &mut usize) -> Vec<VmPlacement> {
        let mut reserved = Reservations::new();
        let mut placements = Vec::new();
        // Many VMs of the same kind can wait at the same time.
        let (mut hopeless, mut blocked): (Vec<&VmSpec>, Vec<&VmSpec>) = Default::default();
        let mut work = 0;
        for (at, (_, name)) in self.unplaced.iter().enumerate() {
            if work >= WORK_MAX && at < *cursor {
                continue;
            }
            if placements.len() >= count_max {
                return placements;
            }
            if work >= 2 * WORK_MAX && at > *cursor {
                // The placed VMs will leave the queue.
                *cursor = at - placements.len();
                return placements;
            }
            let Some(vm) = self.vm(name) else { continue };
            work += LOOK_WORK + hopeless.len() + blocked.len();
            if hopeless.iter().any(|spec| needs_no_less(&vm.spec, spec))
                || blocked.iter().any(|spec| self.is_blocked_like(vm, spec))
            {
                continue;
            }
            if let Some(to) = self.best_host(vm, &reserved) {
                self.reserve(vm, to, &mut reserved);
                placements.push(VmPlacement { name: vm.name.clone(), vm: vm.id, epoch: vm.epoch, to });
                continue;
            }
            let (volumes, wishes) = (self.volume_place(vm), &vm.spec.scheduling);
            let has_wishes = !wishes.spread.is_empty() || !wishes.anti_affinity.is_empty();
            if has_wishes || !matches!(volumes, VolumePlace::On(_)) {
                work += LOOK_WORK * self.hosts.len();
            }
            if self.lacks_room(vm, &reserved) {
                hopeless.push(&vm.spec);
            } else if matches!(volumes, VolumePlace::Anywhere) {
                blocked.push(&vm.spec);
            }
        }
        *cursor = 0;
        placements
    }

    /// Whether the ports and neighbours that keep `other` from a host keep `vm` from it, too.
    fn is_blocked_like(&self, vm: &Vm, other: &VmSpec) -> bool {
        let (own, theirs) = (&vm.spec.scheduling, &other.scheduling);
        // A VM is not its own neighbour, so its old place may be free for it alone.
        let is_gone = |(node, _): &(NodeId, _)| {
            own.anti_affinity == Scheduling::HOST && self.hosts.get(node).is_none_or(|host| host.lost)
        };
        let has_same_neighbours = || {
            (&own.anti_affinity, &own.labels) == (&theirs.anti_affinity, &theirs.labels)
                && vm.assigned.iter().chain(&vm.receiver).all(is_gone)
        };
        vm.spec.ports == other.ports
            && (theirs.anti_affinity.is_empty() || has_same_neighbours())
            && needs_no_less(&vm.spec, other)
    }

    /// Whether no host has room for a VM, apart from its ports and the other VMs of its group.
    fn lacks_room(&self, vm: &Vm, reserved: &Reservations) -> bool {
        let search = Search { only_room: true, ..self.search(vm, reserved) };
        matches!(search.volumes, VolumePlace::Anywhere)
            && self.best_host_where(&search, reserved, |_| true).is_none()
    }

    fn reserve(&self, vm: &Vm, node: NodeId, reserved: &mut Reservations) {
        reserved.add(vm, node, &self.hosts[&node]);
        while let Some(rank) = self.ranking.after(reserved.begin).next()
            && reserved.hosts.contains_key(&rank.node)
        {
            reserved.begin = Some(*rank);
        }
    }

    pub(super) fn fits(&self, vm: &Vm, node: NodeId) -> bool {
        let none = Reservations::new();
        self.can_take(&self.search(vm, &none), node, &none)
    }

    /// The same for a VM that moves while it runs.
    pub(super) fn fits_live(&self, vm: &Vm, node: NodeId) -> bool {
        self.can_take(&self.search_live(vm), node, &Reservations::new())
    }

    /// Whether a host lacks nothing that other VMs could leave to this one.
    pub(super) fn could_have_room(&self, search: &Search<'_>, node: NodeId, host: &Host) -> bool {
        let lack = self.lack(search, node, host, &NO_RESERVATION);
        matches!(
            lack,
            None | Some(Lack::Port(..) | Lack::Vcpus { .. } | Lack::Memory { .. } | Lack::Bytes { .. })
        )
    }

    /// Whether a VM would fit on a host if that had the VMs of `host`.
    pub(super) fn fits_on(&self, search: &Search<'_>, node: NodeId, host: &Host) -> bool {
        self.lack(search, node, host, &NO_RESERVATION).is_none()
    }

    fn can_take(&self, search: &Search<'_>, node: NodeId, reserved: &Reservations) -> bool {
        let host = self.hosts.get(&node).filter(|_| self.ranking.awaited.is_empty());
        host.is_some_and(|host| self.lack(search, node, host, reserved.on(node)).is_none())
    }

    pub(super) fn search<'a>(&'a self, vm: &'a Vm, reserved: &Reservations) -> Search<'a> {
        Search {
            vm,
            backend: backend_label(&vm.spec.hypervisor),
            volumes: self.volume_place(vm),
            neighbours: self.neighbours(vm, reserved),
            only_room: false,
        }
    }

    /// A search as if the VM were the only one of its group.
    pub(super) fn search_alone<'a>(&'a self, vm: &'a Vm) -> Search<'a> {
        Search { neighbours: Neighbours::default(), ..self.search(vm, &Reservations::new()) }
    }

    fn search_live<'a>(&'a self, vm: &'a Vm) -> Search<'a> {
        Search { volumes: VolumePlace::Anywhere, ..self.search(vm, &Reservations::new()) }
    }

    fn lack<'a>(
        &self,
        search: &'a Search<'_>,
        node: NodeId,
        host: &'a Host,
        reservation: &Reservation,
    ) -> Option<Lack<'a>> {
        let Search { vm, backend, volumes, neighbours, only_room } = search;
        let spec = &vm.spec;
        let (free, want) = (host.free().minus(reservation.resources), spec.resources);
        let max = self.settings.host_bytes_max;
        let taken = |port: &HostPort| host.ports.contains_key(port) || reservation.ports.contains(port);
        let labels = &host.spec.labels;
        let is_missing = |(key, value): &(&String, &String)| labels.get(*key) != Some(*value);
        let makes_room = host.making_room.values().any(|priority| spec.scheduling.priority <= *priority);
        let apart = &spec.scheduling.anti_affinity;
        Some(if host.lost {
            Lack::Word("lost")
        } else if host.leaving {
            Lack::Word("leaving")
        } else if host.cordoned {
            Lack::Word("cordoned")
        } else if makes_room {
            Lack::Word("makes room for a VM with a higher priority")
        } else if let Some(reason) = volumes.rejection(vm, node) {
            Lack::Volumes(reason)
        } else if labels.get(backend).is_none_or(|value| value != "true") {
            Lack::Label(backend, "true")
        } else if let Some((key, value)) = spec.requires.iter().find(is_missing) {
            Lack::Label(key, value)
        } else if let Some(port) = spec.host_ports().find(taken).filter(|_| !only_room) {
            Lack::Port(port, host.ports.get(&port))
        } else if free.vcpus < want.vcpus {
            Lack::Vcpus { free: free.vcpus, want: want.vcpus }
        } else if free.memory_mib < want.memory_mib {
            Lack::Memory { free: free.memory_mib, want: want.memory_mib }
        } else if self.level >= Level::STATE_LIMITS && host.bytes + reservation.bytes + vm.host_bytes() > max
        {
            Lack::Bytes { used: host.bytes, max, want: vm.host_bytes() }
        } else if !apart.is_empty() && !only_room {
            match value_of(apart, node, host) {
                None => Lack::AnyValue(apart),
                Some(value) if neighbours.is_taken(&value) => Lack::Neighbour(apart),
                Some(_) => return None,
            }
        } else {
            return None;
        })
    }
}

/// The reason why a host cannot take a VM.
enum Lack<'a> {
    Word(&'static str),
    Volumes(String),
    Label(&'a str, &'a str),
    /// The label, whatever its value.
    AnyValue(&'a str),
    /// With the VM that has it, if that is there already.
    Port(HostPort, Option<&'a VmName>),
    Vcpus {
        free: u32,
        want: u32,
    },
    Memory {
        free: u64,
        want: u64,
    },
    Bytes {
        used: u64,
        max: u64,
        want: u64,
    },
    /// Another VM of the group has the same value of this label.
    Neighbour(&'a str),
}

impl fmt::Display for Lack<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => f.write_str(word),
            Self::Volumes(reason) => f.write_str(reason),
            Self::Label(key, value) => write!(f, "has no label {key}={value}{}", label_hint(key)),
            Self::AnyValue(key) => write!(f, "has no label {key}"),
            Self::Port(port, by) => {
                let by = by.map(|name| format!(" by VM {name}")).unwrap_or_default();
                write!(f, "has port {}/{} taken{by}", port.1, port.0)
            }
            Self::Vcpus { free, want } => write!(f, "has {free} vCPUs free of {want} wanted"),
            Self::Memory { free, want } => write!(f, "has {free} MiB free of {want} wanted"),
            Self::Bytes { used, max, want } => {
                write!(f, "has {used} of {max} bytes of specs, and this VM needs {want}")
            }
            Self::Neighbour("host") => f.write_str("has a VM with the same labels"),
            Self::Neighbour(key) => write!(f, "shares {key} with a VM with the same labels"),
        }
    }
}

/// Whether a host that lacks something for `other` lacks it for `spec`, too.
fn needs_no_less(spec: &VmSpec, other: &VmSpec) -> bool {
    spec.resources.holds(other.resources)
        && spec.hypervisor == other.hypervisor
        && spec.requires == other.requires
        && spec.size() >= other.size()
}

/// The way to get a label that a host has only on request.
fn label_hint(key: &str) -> &'static str {
    if key == "hypervisor.process" { ", because its daemon runs as root without --allow-process" } else { "" }
}

/// The label with which a host offers the backend `name`. Its value is `true`.
#[must_use]
pub fn backend_label(name: &str) -> String {
    format!("hypervisor.{name}")
}
