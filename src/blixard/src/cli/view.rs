//! The results of commands, as JSON, YAML and tables show them.
//!
//! Scripts read these fields: add new ones, but never rename or remove any.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use blixard_node::command::HostSpec;
use blixard_node::hypervisor::FROZEN;
use blixard_node::ids::NodeId;
use blixard_node::recovery;
use blixard_node::request::{ClusterView, MemberView, Transition, VmView};
use blixard_node::secrets::Secrets;
use blixard_node::spec::{self, FailoverPolicy, Isolation, Phase, RestartPolicy, VmSpec, Wanted};
use blixard_node::state::RolloutStep;
use serde::Serialize;

use super::vm_storage::Storage;

/// A VM.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Vm {
    pub(super) name: String,
    id: u64,
    pub(super) phase: String,
    pub(super) reason: String,
    pub(super) wanted: &'static str,
    pub(super) deleting: bool,
    pub(super) node: Option<u64>,
    pub(super) epoch: Option<u64>,
    /// The last host, which has the VM's output and its newest volumes.
    pub(super) last_node: Option<u64>,
    /// The host with its volumes. It starts nowhere else.
    pub(super) volumes_on: Option<u64>,
    pub(super) generation: u64,
    pub(super) observed_generation: u64,
    pub(super) restarts: u32,
    /// RFC 3339.
    since: String,
    /// The build of a microvm.nix VM that all hosts run.
    pub(super) artifact: Option<String>,
    /// Null unless the VM runs and its host checks it.
    pub(super) health: Option<String>,
    /// The step of an update that is not complete.
    pub(super) rollout: Option<&'static str>,
    /// The address in the private network.
    pub(super) address: Option<String>,
    /// A client has asked for a pause.
    pub(super) paused: bool,
    pub(super) spec: Spec,
    #[serde(skip)]
    pub(super) since_ms: u64,
}

/// `vm create`: a VM that nobody has started yet.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Created(pub(super) Vm);

/// `vm status`: a VM whose table has more lines.
#[derive(Clone, Debug, Serialize)]
pub(super) struct VmDetail {
    #[serde(flatten)]
    pub(super) vm: Vm,
    /// How it last ended without a request.
    pub(super) last_end: Option<Event>,
    /// When it last stood still, because its host had no lease.
    pub(super) last_freeze: Option<Event>,
    #[serde(flatten)]
    pub(super) storage: Storage,
}

impl VmDetail {
    /// A VM with its events, oldest first.
    pub(super) fn new(vm: Vm, events: &[Transition]) -> Self {
        let last = |is_meant: fn(&Transition) -> bool| {
            let event = events.iter().rfind(|event| is_meant(event));
            event.map(|event| Event::new(&vm.name, event))
        };
        Self {
            last_end: last(|event| matches!(event.phase, Phase::Failed | Phase::Exited)),
            last_freeze: last(|event| event.reason.starts_with(FROZEN)),
            storage: Storage::default(),
            vm,
        }
    }
}

/// A VM's spec, with the keys of VM files.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Spec {
    pub(super) vcpus: u32,
    pub(super) memory_mib: u64,
    pub(super) hypervisor: String,
    pub(super) restart: &'static str,
    pub(super) failover: &'static str,
    pub(super) on_isolation: &'static str,
    pub(super) local_volume: bool,
    pub(super) requires: BTreeMap<String, String>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) priority: i64,
    pub(super) spread: String,
    pub(super) anti_affinity: String,
    pub(super) ports: Vec<Port>,
    pub(super) wait: Option<String>,
    pub(super) boot_timeout: Option<String>,
    pub(super) unhealthy_after: Option<String>,
    pub(super) balloon_mib: Option<u64>,
    /// Their names.
    pub(super) secrets: Vec<String>,
    pub(super) payload: String,
}

/// A port, with the keys of VM files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Port {
    pub(super) host: u16,
    pub(super) guest: u16,
    pub(super) protocol: String,
}

/// `vm events`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Events {
    pub(super) revision: u64,
    /// In the order of the log.
    pub(super) events: Vec<Event>,
}

/// A change of a VM's phase, reason or host.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Event {
    pub(super) vm: String,
    pub(super) revision: u64,
    /// RFC 3339.
    pub(super) at: String,
    pub(super) phase: String,
    pub(super) reason: String,
    pub(super) node: Option<u64>,
}

/// `vm ports`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct PortList {
    pub(super) revision: u64,
    pub(super) ports: Vec<PortRow>,
}

/// A port of a VM, and where it is reachable.
#[derive(Clone, Debug, Serialize)]
pub(super) struct PortRow {
    pub(super) vm: String,
    pub(super) phase: String,
    pub(super) node: Option<u64>,
    /// The host's address; none while the VM has no host.
    pub(super) address: Option<String>,
    pub(super) host_port: u16,
    pub(super) guest_port: u16,
    pub(super) protocol: String,
    /// Whether only the host itself reaches the port.
    pub(super) host_only: bool,
}

/// `vm list`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct VmList {
    /// The state of each VM is from this revision or a later one.
    pub(super) revision: u64,
    pub(super) vms: Vec<Vm>,
}

/// The result of `vm delete`, and of `vm start` and `vm stop` with `--no-wait`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Change {
    pub(super) name: String,
    pub(super) revision: u64,
    pub(super) generation: u64,
    pub(super) deleted: bool,
}

/// `vm update`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Update {
    pub(super) name: String,
    /// False with `--dry-run`, and if nothing differs.
    pub(super) updated: bool,
    /// The VM's generation after the update.
    pub(super) generation: u64,
    pub(super) changes: Vec<Delta>,
    /// The changes for which the VM restarts.
    pub(super) restart: Vec<&'static str>,
    /// The packages that differ in a microvm.nix VM; none if unknown.
    pub(super) packages: Option<String>,
}

/// A field of a spec that changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Delta {
    /// The key in VM files, such as `memory` or `qemu.kernel`.
    pub(super) field: String,
    pub(super) before: Option<String>,
    pub(super) after: Option<String>,
}

/// `cluster status`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Cluster {
    /// Hexadecimal, because JSON numbers have only 53 bits in many programs.
    pub(super) cluster: String,
    pub(super) term: u64,
    pub(super) leader: Option<u64>,
    pub(super) answered_by: u64,
    pub(super) revision: u64,
    /// The feature level.
    pub(super) level: u32,
    /// Time after which the VMs of a silent host move.
    pub(super) lost_after_ms: Option<u64>,
    pub(super) members: Vec<Member>,
    /// The flight record of the asked member. Only in `cluster status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) record: Option<super::record::Reach>,
}

/// `cluster status` without a leader.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Leaderless {
    /// As in [`Cluster`].
    pub(super) cluster: String,
    /// Always null.
    pub(super) leader: Option<u64>,
    /// Null if no member with a copy of the state answers.
    pub(super) voters: Option<usize>,
    pub(super) voters_answering: usize,
    /// The number of voters that must reach each other to elect a leader.
    pub(super) quorum: Option<usize>,
    pub(super) lease_ttl_ms: Option<u64>,
    pub(super) members: Vec<MemberAnswer>,
}

/// A member of a cluster without a leader.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MemberAnswer {
    pub(super) node: u64,
    /// Null if no member with a copy of the state answers.
    pub(super) role: Option<String>,
    pub(super) address: String,
    pub(super) answers: bool,
    /// Why it does not answer.
    pub(super) problem: Option<String>,
    /// Time until the host stops its VMs: 0 if it has stopped them, null if unknown.
    pub(super) lease_left_ms: Option<u64>,
    pub(super) vms: Option<u64>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Member {
    pub(super) node: u64,
    pub(super) role: String,
    pub(super) healthy: bool,
    /// The leader has missed several heartbeats of it.
    pub(super) silent: bool,
    /// The restored cluster waits until the host joins again or is marked lost.
    pub(super) awaited: bool,
    pub(super) cordoned: bool,
    pub(super) cordon_reason: String,
    pub(super) leaving: bool,
    /// The disk with its data is nearly full.
    pub(super) low_on_space: bool,
    pub(super) level: u32,
    pub(super) address: String,
    pub(super) last_contact_ms: Option<u64>,
    /// Time until its VMs move, if it stays silent.
    pub(super) lost_in_ms: Option<u64>,
    pub(super) lag: Option<u64>,
    pub(super) vms: u64,
    /// Up to 16 VMs that would find no other host if this one died.
    pub(super) stranded: Vec<String>,
    pub(super) vcpus: u32,
    pub(super) vcpus_used: u32,
    pub(super) memory_mib: u64,
    pub(super) memory_mib_used: u64,
    labels: BTreeMap<String, String>,
    incarnation: String,
}

/// The state of a cluster in a file or on a disk.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SavedState {
    /// Null if the state is from a data directory.
    pub(super) file: Option<PathBuf>,
    pub(super) cluster: String,
    pub(super) term: u64,
    pub(super) revision: u64,
    pub(super) hosts: usize,
    pub(super) vms: usize,
}

impl SavedState {
    pub(super) fn new(saved: &recovery::SavedState, file: Option<&Path>) -> Self {
        let state = &saved.state;
        Self {
            file: file.map(Path::to_owned),
            cluster: format!("{:016x}", state.cluster.0),
            term: saved.term,
            revision: state.revision.0,
            hosts: state.hosts.len(),
            vms: state.vms.len(),
        }
    }
}

impl From<&VmView> for Vm {
    fn from(vm: &VmView) -> Self {
        Self {
            name: vm.name.to_string(),
            id: vm.id.0,
            phase: vm.phase.to_string(),
            reason: vm.reason.clone(),
            wanted: match vm.wanted {
                Wanted::Running => "running",
                Wanted::Stopped => "stopped",
            },
            deleting: vm.deleting,
            node: vm.assigned.map(|(node, _)| node.0),
            epoch: vm.assigned.map(|(_, epoch)| epoch.0),
            last_node: vm.last_host.map(|node| node.0),
            volumes_on: vm.volumes_on.map(|node| node.0),
            generation: vm.generation.0,
            observed_generation: vm.observed_generation.0,
            restarts: vm.restarts,
            since: rfc3339(vm.since.0),
            artifact: vm.artifact.clone(),
            health: health(vm),
            rollout: vm.rollout.as_ref().map(|rollout| step_name(rollout.step)),
            address: vm.address.map(|address| address.to_string()),
            paused: vm.paused,
            spec: Spec { on_isolation: isolation(vm), ..Spec::from(&*vm.spec) },
            since_ms: vm.since.0,
        }
    }
}

fn health(vm: &VmView) -> Option<String> {
    let is_checked = vm.phase == Phase::Running && vm.spec.has_health();
    is_checked.then(|| vm.health.map_or("booting".into(), |health| health.to_string()))
}

pub(super) fn step_name(step: RolloutStep) -> &'static str {
    match step {
        RolloutStep::Waiting => "waiting",
        RolloutStep::Restarting => "restarting",
        RolloutStep::Verifying => "verifying",
        RolloutStep::Failed => "failed",
        RolloutStep::Cancelled => "cancelled",
    }
}

fn time(time: blixard_node::time::Duration) -> String {
    humantime::format_duration(Duration::from_nanos(time.0)).to_string()
}

/// A VM that stays with its volumes runs on by default.
fn isolation(vm: &VmView) -> &'static str {
    match vm.spec.on_isolation {
        None if vm.volumes_on.is_some() => "run",
        _ => Spec::from(&*vm.spec).on_isolation,
    }
}

impl From<&VmSpec> for Spec {
    fn from(spec: &VmSpec) -> Self {
        Self {
            vcpus: spec.resources.vcpus,
            memory_mib: spec.resources.memory_mib,
            hypervisor: spec.hypervisor.clone(),
            restart: match spec.restart {
                RestartPolicy::Always => "always",
                RestartPolicy::OnFailure => "on-failure",
                RestartPolicy::Never => "never",
            },
            failover: match spec.failover {
                FailoverPolicy::Move => "move",
                FailoverPolicy::Wait => "wait",
            },
            on_isolation: match spec.isolation() {
                Isolation::Run => "run",
                Isolation::Freeze => "freeze",
                Isolation::Stop => "stop",
            },
            local_volume: spec.local_volume,
            requires: spec.requires.clone(),
            labels: spec.scheduling.labels.clone(),
            priority: spec.scheduling.priority,
            spread: spec.scheduling.spread.clone(),
            anti_affinity: spec.scheduling.anti_affinity.clone(),
            ports: spec.ports.iter().map(Port::from).collect(),
            wait: spec.health.as_ref().map(|health| health.check.clone()),
            boot_timeout: spec.health.as_ref().map(|health| time(health.boot_timeout)),
            unhealthy_after: spec.health.as_ref().map(|health| time(health.unhealthy_after)),
            balloon_mib: spec.balloon_mib,
            secrets: spec
                .secrets
                .names()
                .filter(|name| *name != Secrets::IDENTITY)
                .map(String::from)
                .collect(),
            payload: spec.payload.clone(),
        }
    }
}

impl From<&spec::Port> for Port {
    fn from(port: &spec::Port) -> Self {
        Self { host: port.host, guest: port.guest, protocol: port.protocol.to_string() }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host, self.guest, self.protocol)
    }
}

impl Event {
    pub(super) fn new(vm: &str, event: &Transition) -> Self {
        Self {
            vm: vm.to_owned(),
            revision: event.revision.0,
            at: rfc3339(event.at.0),
            phase: event.phase.to_string(),
            reason: event.reason.clone(),
            node: event.host.map(|node| node.0),
        }
    }
}

impl From<&ClusterView> for Cluster {
    fn from(view: &ClusterView) -> Self {
        Self {
            cluster: format!("{:016x}", view.cluster.0),
            term: view.term,
            leader: view.leader.map(|NodeId(node)| node),
            answered_by: view.answered_by.0,
            revision: view.revision.0,
            level: view.level.0,
            lost_after_ms: view.lost_after.map(blixard_node::time::Duration::as_millis),
            members: view.members.iter().map(|member| Member::of(member, view)).collect(),
            record: None,
        }
    }
}

impl Member {
    fn of(member: &MemberView, cluster: &ClusterView) -> Self {
        Self {
            node: member.node.0,
            role: member.role.to_string(),
            healthy: member.healthy,
            silent: cluster.is_silent(member),
            awaited: member.awaited,
            cordoned: member.cordoned,
            cordon_reason: member.cordon_reason.clone(),
            leaving: member.leaving,
            low_on_space: member.labels.contains_key(HostSpec::LOW_ON_SPACE),
            level: member.level.0,
            address: member.address.clone(),
            last_contact_ms: member.last_contact.map(blixard_node::time::Duration::as_millis),
            lost_in_ms: member.lost_in.map(blixard_node::time::Duration::as_millis),
            lag: member.lag,
            vms: member.vms,
            stranded: member.stranded.iter().map(ToString::to_string).collect(),
            vcpus: member.capacity.vcpus,
            vcpus_used: member.used.vcpus,
            memory_mib: member.capacity.memory_mib,
            memory_mib_used: member.used.memory_mib,
            labels: member.labels.clone(),
            incarnation: format!("{:016x}", member.incarnation.0),
        }
    }
}

pub(super) fn rfc3339(ms: u64) -> String {
    match SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms)) {
        // humantime cannot format dates after the year 9999.
        Some(time) if ms < 253_402_300_800_000 => humantime::format_rfc3339_millis(time).to_string(),
        _ => format!("{ms} ms after 1970"),
    }
}
