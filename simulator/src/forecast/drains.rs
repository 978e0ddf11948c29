//! An operator who drains hosts, as `blixard host drain` does: a few VMs at a time, live if possible.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, NodeId, RequestId, Ticket, VmId};
use blixard_node::input::Input;
use blixard_node::request::{Reply, Request, Write};
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::{State, Vm};
use blixard_node::time::Duration;

use super::outcome::lacks_in_words;
use super::setup::vms_of;
use super::world::{World, WorldEvent};
use crate::engine::{Event, Simulation};

/// The most VMs that leave a host at the same time.
const AT_ONCE: usize = 4;
/// The time between two looks at the cluster.
const POLL: Duration = Duration::from_millis(250);

/// A VM, the host that it leaves, and whether it moves live.
type Move = (VmId, NodeId, bool);

#[derive(Debug, Default)]
pub(super) struct Drains {
    /// Whether each host should be cordoned, and whether its VMs should move.
    hosts: BTreeMap<NodeId, (bool, bool)>,
    /// The requests to move a VM.
    asked: BTreeMap<Ticket, Move>,
    tried_live: BTreeSet<VmId>,
    /// The VMs that the cluster cannot move, with the reason.
    pub(super) stay: BTreeMap<VmId, String>,
    requests: u64,
}

impl Drains {
    pub(super) fn answered(&mut self, ticket: Ticket, reply: Reply) {
        if let (Some((vm, from, false)), Err(RequestError::NoHostFits { mut hosts, .. })) =
            (self.asked.remove(&ticket), reply)
        {
            hosts.retain(|(node, _)| *node != from);
            self.stay.insert(vm, format!("stays on host {}: {}", from.0, lacks_in_words(&hosts)));
        }
    }

    /// The next writes for a host.
    fn writes(&mut self, state: &State, node: NodeId) -> Vec<(Write, Option<Move>)> {
        let (cordoned, moves) = self.hosts[&node];
        if state.hosts.get(&node).is_some_and(|host| host.cordoned != cordoned) {
            return vec![(Write::CordonHost { node, cordoned, reason: String::new() }, None)];
        }
        let is_moving = |vm: &&Vm| {
            vm.moves_to.is_some() || vm.receiver.is_some() || self.asked.values().any(|(id, ..)| *id == vm.id)
        };
        let wanted =
            vms_of(state, node).filter(|vm| moves && vm.wanted == Wanted::Running && !vm.has_ended());
        let (moving, idle): (Vec<_>, Vec<_>) =
            wanted.filter(|vm| !self.stay.contains_key(&vm.id)).partition(is_moving);
        let mut writes = Vec::new();
        for vm in idle.into_iter().take(AT_ONCE.saturating_sub(moving.len())) {
            let live =
                vm.phase == Phase::Running && vm.spec.hypervisor == "qemu" && self.tried_live.insert(vm.id);
            let has_other_data = vm.spec.local_volume && vm.spec.hypervisor == "process";
            if vm.volumes_on.is_some() && !live && !has_other_data {
                self.stay.insert(
                    vm.id,
                    "is stopped while its volumes are copied, if another host has room".into(),
                );
                continue;
            }
            let write =
                Write::MoveVm { name: vm.name.clone(), generation: None, to: None, restart: false, live };
            writes.push((write, Some((vm.id, node, live))));
        }
        writes
    }
}

impl Simulation<'_, World<'_>> {
    pub(super) fn begin_drain(&mut self, node: NodeId, moves: bool) {
        if self.system.drains.hosts.is_empty() {
            self.push(Duration::ZERO, Event::System(WorldEvent::Drains));
        }
        self.system.drains.hosts.insert(node, (true, moves));
    }

    pub(super) fn end_drain(&mut self, node: NodeId) {
        self.system.drains.hosts.insert(node, (false, false));
    }

    pub(super) fn continue_drains(&mut self) {
        self.push(POLL, Event::System(WorldEvent::Drains));
        let Some(leader) = self.leader() else { return };
        let Some(node) = self.hosts[leader].process.as_ref().map(|process| process.node()) else { return };
        let (Some(state), drains) = (node.state(), &mut self.system.drains) else { return };
        let (caller, born) = (Caller::root(node.id()), state.revision);
        let hosts: Vec<_> = drains.hosts.keys().copied().collect();
        let writes: Vec<_> = hosts.into_iter().flat_map(|host| drains.writes(state, host)).collect();
        for (write, moved) in writes {
            let drains = &mut self.system.drains;
            drains.requests += 1;
            let (ticket, id) =
                (Ticket(drains.requests), RequestId { client: ClientId(1), sequence: drains.requests, born });
            drains.asked.extend(moved.map(|moved| (ticket, moved)));
            self.tell(
                leader,
                Input::Request { ticket, caller, request: Box::new(Request::Write { id, write }) },
            );
        }
    }
}
