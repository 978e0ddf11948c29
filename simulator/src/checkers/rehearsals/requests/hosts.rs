//! The hosts of the rehearsal, and their keys.

use std::sync::LazyLock;

use blixard_node::command::HostSpec;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::member::Member;
use blixard_node::message::{Body, Message};
use blixard_node::rng::Rng;
use blixard_node::secrets::PrivateKey;
use blixard_node::spec::Resources;
use blixard_node::state::{Host, State};

use super::one_of;

pub(super) const ALL: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];
/// The hosts that may lead. They have no room for VMs, so that all VMs are on scripted hosts.
pub(super) const VOTERS: [NodeId; 2] = [NodeId(1), NodeId(5)];
/// The owners of recovery keys. They are no hosts.
pub(super) const OPERATORS: [NodeId; 2] = [NodeId(6), NodeId(7)];
pub(super) const HYPERVISORS: [&str; 3] = ["qemu", "cloud-hypervisor", "process"];

/// Public keys take long to compute.
static KEYS: LazyLock<[Key; 8]> =
    LazyLock::new(|| std::array::from_fn(|at| private_key(NodeId(at as u64)).public()));

pub(super) fn private_key(owner: NodeId) -> PrivateKey {
    PrivateKey([owner.0 as u8; 32])
}

pub(super) fn key(owner: NodeId) -> Key {
    KEYS[owner.0 as usize]
}

pub(super) fn other_than(leader: NodeId, rng: &mut Rng) -> NodeId {
    let node = one_of(rng, &ALL);
    if node == leader { ALL[1] } else { node }
}

pub(super) fn spec(node: NodeId, rng: &mut Rng) -> HostSpec {
    let vcpus = if VOTERS.contains(&node) { 0 } else { one_of(rng, &[1, 2, 4, 6]) };
    let backends = HYPERVISORS.map(|name| (format!("hypervisor.{name}"), "true".into()));
    let labels = backends.into_iter().chain([("zone".into(), one_of(rng, &["a", "b"]).into())]).collect();
    let capacity = Resources { vcpus, memory_mib: one_of(rng, &[3, 8]) };
    HostSpec { address: format!("host-{}:{}", node.0, rng.between(1, 2)), capacity, labels }
        .with_key(Some(key(node)))
}

/// A host that has joined this cluster, and not only the one that it was restored from.
pub(super) fn member(state: &State, node: NodeId) -> Option<&Host> {
    state.hosts.get(&node).filter(|host| host.incarnation.0 != 0)
}

pub(super) fn directory(state: &State, leader: NodeId) -> Vec<Member> {
    let entry = |node| {
        let Host { spec, incarnation, .. } = member(state, node)?;
        Some(Member { node, address: spec.address.clone(), incarnation: Some(*incarnation), key: spec.key() })
    };
    [leader].into_iter().chain(ALL.into_iter().filter(|node| *node != leader)).filter_map(entry).collect()
}

/// A message of a host that the state knows.
pub(super) fn message(state: &State, from: NodeId, body: Body) -> Input {
    let Host { spec, incarnation, .. } = &state.hosts[&from];
    let message = Message { cluster: state.cluster, from, incarnation: *incarnation, body };
    Input::Deliver(Box::new(message), Credentials { key: spec.key(), invited_by: None })
}
