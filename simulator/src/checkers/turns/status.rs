//! Status: the figures for monitoring and the status of the cluster show what the node knows.

use blixard_node::Node;
use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::figures::ClusterFigures;
use blixard_node::request::{MemberView, Role};
use blixard_node::state::State;
use blixard_node::status::NodeStatus;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};
use crate::checkers::model::{limits, needs_host};
use crate::checkers::reads;

const LOOK_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Status {
    next_look: Time,
}

impl Rule for Status {
    fn turn(&mut self, turn @ Turn { now, node, .. }: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let has_new_members =
            turn.events.iter().any(|event| matches!(event, Event::MembershipChanged { .. }));
        if *now < self.next_look && !has_new_members {
            return Ok(());
        }
        self.next_look = *now + LOOK_EVERY;
        let (figures, status, log) = (node.figures(*now), NodeStatus::of(node, *now), node.consensus());
        let lease = node.lease_end().filter(|end| end > now).map(|end| end.since(*now));
        let wrong = match figures.cluster_state.as_ref().zip(node.state()) {
            _ if (status.lease_left, figures.lease_left) != (lease, lease.unwrap_or_default()) => {
                Some("lease")
            }
            _ if (status.leader, status.revision.0) != (log.leader, log.applied) => {
                Some("leader or revision")
            }
            shown if shown.is_some() != log.is_leader => Some("role"),
            shown => shown.and_then(|(figures, state)| wrong_figure(figures, state, node)),
        };
        wrong.map_or(Ok(()), |what| turn.wrong("status", format!("shows a wrong {what}")))
    }
}

fn wrong_figure(figures: &ClusterFigures, state: &State, leader: &Node) -> Option<&'static str> {
    let (view, vms) = (&figures.view, || state.vms.values());
    let has_counts = figures
        .phases
        .iter()
        .all(|(phase, count)| vms().filter(|vm| vm.phase == *phase).count() as u64 == *count);
    let bytes: u64 = vms().map(|vm| limits::bytes_of(vm)).sum();
    let checks = [
        (reads::shows_cluster(state, view), "list of hosts"),
        ((view.leader, view.term) == (Some(leader.id()), leader.consensus().term), "leader"),
        (view.members.iter().all(|member| member.role == role(member, leader)), "role of a member"),
        (
            view.members.iter().all(|member| member.healthy || member.lost_in.is_none()),
            "lease of a lost host",
        ),
        (has_counts, "number of VMs"),
        (
            figures.unplaced == vms().filter(|vm| needs_host(state, vm)).count() as u64,
            "number of waiting VMs",
        ),
        (figures.specs_bytes == bytes, "size of all specs"),
    ];
    checks.into_iter().find_map(|(is_right, what)| (!is_right).then_some(what))
}

fn role(MemberView { node, .. }: &MemberView, leader: &Node) -> Role {
    let members = leader.membership();
    if *node == leader.id() {
        Role::Leader
    } else if members.voters.contains(node) || members.voters_outgoing.contains(node) {
        Role::Voter
    } else if members.learners.contains(node) {
        Role::Learner
    } else {
        Role::Worker
    }
}
