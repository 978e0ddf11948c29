//! Warnings: in a quiet cluster, the status names the VMs that would find no other host if theirs died.

use std::cmp::Reverse;

use blixard_node::Node;
use blixard_node::ids::NodeId;
use blixard_node::spec::{Phase, VmName};
use blixard_node::state::State;
use blixard_node::time::Time;

use super::Missing;
use super::model::room::Room;
use super::model::{is_lost, should_run, stays};

/// The first host about which a leader gives a wrong warning, or none that is due.
pub(crate) fn missing(leader: &Node) -> Option<Missing> {
    let (figures, state) = leader.figures(Time(0)).cluster_state.zip(leader.state())?;
    let member = figures.view.members.iter().find(|member| {
        let (shown, expected) = (&member.stranded, stranded(state, member.node));
        !expected.starts_with(shown) || shown.is_empty() != expected.is_empty()
    })?;
    let id = member.node.0;
    let problem = format!("the status is wrong about the VMs that would find no host without host {id}");
    Some(Missing::new(problem, leader.id(), format!("update the warning about host {id}")))
}

fn stranded(state: &State, node: NodeId) -> Vec<VmName> {
    let mut room = Room::of(state);
    let mut vms = room.on(node).to_vec();
    vms.retain(|vm| should_run(vm) && !stays(vm) && vm.phase != Phase::Paused && !is_lost(state, node));
    vms.sort_by_key(|vm| Reverse(vm.spec.scheduling.priority));
    vms.retain(|vm| {
        let next = room.best(vm, room.hosts_for(vm).filter(|other| *other != node));
        next.inspect(|next| room.add(vm, *next)).is_none()
    });
    vms.into_iter().map(|vm| vm.name.clone()).collect()
}
