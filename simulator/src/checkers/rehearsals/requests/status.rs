//! The parts of the cluster's status that only its leader knows.

use std::cmp::Reverse;

use blixard_node::ids::NodeId;
use blixard_node::request::{ClusterView, MemberView, Role};
use blixard_node::spec::{Phase, VmName};
use blixard_node::state::State;
use blixard_node::time::Duration;

use super::super::{Verdict, rules};
use super::leader::Leader;
use super::leases::{Leases, lost_after};
use crate::checkers::model::room::Room;
use crate::checkers::model::{is_lost, should_run, stays};

/// The leader has looked for stranded VMs so long after a change.
const SURVEYED: Duration = Duration::from_secs(1);

pub(super) fn judge(view: &ClusterView, leader: &Leader, leases: &Leases) -> Verdict {
    let (state, id) = (leader.state(), leader.id());
    let highest = state.hosts.keys().chain(&state.removed).max();
    let term = leader.node().consensus().term;
    rules(&[
        ((view.answered_by, view.leader, view.term) != (id, Some(id), term), "shows a wrong leader"),
        (view.next_id != highest.map(|node| NodeId(node.0 + 1)), "shows a wrong ID for the next host"),
        (view.lost_after != Some(lost_after(state)), "shows a wrong time for the loss of hosts"),
    ])?;
    view.members.iter().try_for_each(|member| judge_member(member, leader, leases))
}

fn judge_member(view: &MemberView, leader: &Leader, leases: &Leases) -> Verdict {
    let (state, now, leads) = (leader.state(), leader.now().boot, view.node == leader.id());
    let (host, contact) = (&state.hosts[&view.node], leases.contacts.get(&view.node));
    let last_contact = contact.and_then(|contact| contact.arrived).map(|at| now.since(at));
    let lost_in = contact.and_then(|contact| contact.granted).map(|at| (at + lost_after(state)).since(now));
    let labels =
        host.spec.labels.iter().filter(|(key, _)| !["blixard.key", "blixard.level"].contains(&key.as_str()));
    let is_surveyed = now.since(leader.changed) >= SURVEYED;
    rules(&[
        (
            (view.role, view.lag) != if leads { (Role::Leader, Some(0)) } else { (Role::Worker, None) },
            "shows a wrong role or lag",
        ),
        (view.level != host.spec.level() || !labels.eq(&view.labels), "shows a wrong level or wrong labels"),
        (!leads && view.last_contact != last_contact, "shows a wrong time since a heartbeat"),
        (
            view.lost_in.is_none() != host.lost || lost_in.is_some() && view.lost_in != lost_in,
            "shows a wrong time until a loss",
        ),
        (is_surveyed && view.stranded != stranded(state, view.node), "shows wrong VMs as stranded"),
    ])
}

/// The VMs that would find no other host, if the most important ones chose first.
fn stranded(state: &State, node: NodeId) -> Vec<VmName> {
    let (mut room, mut stranded) = (Room::of(state), Vec::new());
    let mut vms = room.on(node).to_vec();
    vms.retain(|vm| should_run(vm) && !stays(vm) && vm.phase != Phase::Paused && !is_lost(state, node));
    vms.sort_by_key(|vm| Reverse(vm.spec.scheduling.priority));
    for vm in vms {
        match room.best(vm, room.hosts_for(vm).filter(|other| *other != node)) {
            Some(other) => room.add(vm, other),
            None => stranded.push(vm.name.clone()),
        }
    }
    stranded
}
