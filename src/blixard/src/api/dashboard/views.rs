//! The JSON for the page. It contains only what a viewer may see.

use std::net::Ipv4Addr;

use blixard_node::ids::NodeId;
use blixard_node::request::{ClusterView, MemberView, Transition, VmView};
use blixard_node::spec::{Labels, VmName, Wanted};
use blixard_node::state::{Author, Change};
use blixard_node::time::Duration;
use serde::Serialize;
use serde_json::{Value, json};

/// The longest reason, and the longest text of all labels, in a [`Row`].
const TEXT_LEN_MAX: usize = 256;

/// A VM in the list.
#[derive(Serialize)]
pub(super) struct Row<'a> {
    name: &'a str,
    generation: u64,
    phase: String,
    reason: &'a str,
    since: u64,
    started: bool,
    deleting: bool,
    paused: bool,
    node: Option<u64>,
    health: Option<String>,
    rollout: Option<String>,
    address: Option<Ipv4Addr>,
    hypervisor: &'a str,
    vcpus: u32,
    memory: u64,
    restarts: u32,
    labels: String,
}

impl<'a> Row<'a> {
    pub(super) fn of(vm: &'a VmView) -> Self {
        Self {
            name: vm.name.as_str(),
            generation: vm.generation.0,
            phase: vm.phase.to_string(),
            reason: clipped(&vm.reason, TEXT_LEN_MAX),
            since: vm.since.0,
            started: vm.wanted == Wanted::Running,
            deleting: vm.deleting,
            paused: vm.paused,
            node: vm.assigned.map(|(node, _)| node.0),
            // Without a check, "healthy" would promise more than the host knows.
            health: vm.health.filter(|_| vm.spec.health.is_some()).map(|health| health.to_string()),
            rollout: vm.rollout.as_ref().map(|rollout| format!("{:?}", rollout.step).to_lowercase()),
            address: vm.address,
            hypervisor: &vm.spec.hypervisor,
            vcpus: vm.spec.resources.vcpus,
            memory: vm.spec.resources.memory_mib,
            restarts: vm.restarts,
            labels: clipped(&labels(&vm.spec.scheduling.labels), TEXT_LEN_MAX).to_owned(),
        }
    }
}

/// The parts of a VM that its [`Row`] leaves out.
pub(super) fn details(vm: &VmView, events: &[Transition]) -> Value {
    let ports = vm.spec.ports.iter().map(|port| format!("{} → {}/{}", port.host, port.guest, port.protocol));
    json!({
        "reason": vm.reason,
        "labels": labels(&vm.spec.scheduling.labels),
        "requires": labels(&vm.spec.requires),
        "ports": ports.collect::<Vec<_>>(),
        "check": vm.spec.health.as_ref().map(|health| &health.check),
        "group": vm.rollout.as_ref().map(|rollout| &rollout.group),
        "volumes": vm.volumes_on.map(|node| node.0),
        "events": events.iter().map(|event| transition(&vm.name, event)).collect::<Vec<_>>(),
    })
}

pub(super) fn cluster(cluster: &ClusterView, me: NodeId, is_stale: bool) -> Value {
    json!({
        "id": format!("{:016x}", cluster.cluster.0),
        "node": me.0,
        "leader": cluster.leader.map(|node| node.0),
        "stale": is_stale,
    })
}

pub(super) fn host(member: &MemberView, cluster: &ClusterView) -> Value {
    let health = match member {
        MemberView { awaited: true, .. } => "awaited",
        MemberView { healthy: false, .. } => "lost",
        MemberView { last_contact: None, .. } => "unknown",
        _ if cluster.is_silent(member) => "silent",
        _ => "healthy",
    };
    json!({
        "node": member.node.0,
        "address": member.address,
        "role": member.role.to_string(),
        "health": health,
        "cordoned": member.cordoned,
        "reason": member.cordon_reason,
        "leaving": member.leaving,
        "vcpus": [member.used.vcpus, member.capacity.vcpus],
        "memory": [member.used.memory_mib, member.capacity.memory_mib],
        "vms": member.vms,
        "labels": labels(&member.labels),
        "contactMs": member.last_contact.map(Duration::as_millis),
        "lostInMs": member.lost_in.map(Duration::as_millis),
        "stranded": member.stranded.iter().map(VmName::as_str).collect::<Vec<_>>(),
    })
}

pub(super) fn transition(name: &VmName, event: &Transition) -> Value {
    json!({
        "at": event.at.0,
        "vm": name.as_str(),
        "word": event.phase.to_string(),
        "node": event.host.map(|node| node.0),
        "reason": event.reason,
    })
}

pub(super) fn change(change: &Change) -> Value {
    let by = match &change.by {
        Author::User { node, uid } => Some(format!("user {uid} of node {}", node.0)),
        Author::Person(name) => Some(name.to_string()),
        Author::Unknown => None,
    };
    json!({ "at": change.at.0, "kind": format!("{:?}", change.kind), "target": change.target, "by": by })
}

fn labels(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

pub(super) fn clipped(text: &str, len_max: usize) -> &str {
    &text[..text.floor_char_boundary(len_max)]
}
