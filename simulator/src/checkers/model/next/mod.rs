//! The state after a command: the exact value of each stored field of all VMs and hosts.
//!
//! The reasons in the status of VMs count, too. They are replicated, so another text needs a new feature level.

mod clients;
mod events;
mod hosts;
mod moves;
pub(in crate::checkers) mod reports;
mod rollouts;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use blixard_node::command::{Action, Command};
use blixard_node::error::RequestError;
use blixard_node::ids::{Generation, NodeId, Revision};
use blixard_node::level::Level;
use blixard_node::spec::VmName;
use blixard_node::state::{ChangeKind, State, Vm};
use blixard_node::time::{Duration, WallMs};

/// The number of addresses for VMs in the private network.
pub(in crate::checkers) const ADDRESSES: u64 = (1 << 20) - 4;
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 208, 0, 3);
const WAITING: &str = "waits for a host with room";

/// The answer to a write. None if the leader has to decide again.
type Outcome = Option<Result<Generation, RequestError>>;

/// The result of a command. A write must be new, and its caller must have the role for it.
pub(in crate::checkers) struct Next {
    /// Only its stored fields are up to date. It has no sessions, people, changes or keys.
    pub(in crate::checkers) state: State,
    pub(in crate::checkers) outcome: Outcome,
    /// The hosts whose assignments get a new revision.
    pub(in crate::checkers) told: BTreeSet<NodeId>,
    /// The entry for the record of changes.
    pub(in crate::checkers) change: Option<(ChangeKind, String)>,
    at: WallMs,
    /// The feature level before the command.
    level: Level,
}

impl Next {
    pub(in crate::checkers) fn after(old: &State, command: &Command) -> Self {
        let mut state = State::new(old.cluster, old.settings.clone(), Revision(old.revision.0 + 1));
        (state.hosts, state.vms) = (old.hosts.clone(), old.vms.clone());
        (state.removed, state.level) = (old.removed.clone(), old.level);
        let (at, level) = (command.at, old.level);
        let mut next = Self { state, outcome: None, told: BTreeSet::new(), change: None, at, level };
        next.apply(&command.action);
        next.end_broken_moves();
        next.advance_rollouts();
        next.change.take_if(|_| level < Level(3));
        next
    }

    fn apply(&mut self, action: &Action) {
        let settings = &mut self.state.settings;
        match action {
            Action::Client { write, placement, .. } => self.outcome = self.write(write, placement),
            Action::AddHost { node, incarnation, host } => self.add_host(*node, *incarnation, host),
            Action::DropHost { node } => self.drop_host(*node),
            Action::MarkHostLost { node } => self.mark_lost(*node),
            Action::MarkHostAvailable { node } => self.mark_available(*node),
            Action::Assign { placements } => placements.iter().for_each(|seat| self.assign(seat)),
            Action::MakeRoom { name, vms } => vms.iter().for_each(|seat| self.make_room(name, seat)),
            Action::Report { node, reports } => reports.iter().for_each(|report| self.report(*node, report)),
            Action::RaiseLevel { to } => self.raise_level(*to),
            Action::RecordVolumes { node, volumes } => self.record_volumes(*node, volumes),
            Action::SetLease { ttl, kill_grace } => {
                let old = Duration(settings.lease_ttl.0 + settings.kill_grace.0);
                settings.earlier_lease = settings.earlier_lease.max(old);
                (settings.lease_ttl, settings.kill_grace) = (*ttl, *kill_grace);
            }
            Action::EndEarlierLeases => settings.earlier_lease = Duration::ZERO,
            Action::ChangeKeyring(_) => {}
        }
    }

    fn vm(&self, name: &VmName) -> Option<Vm> {
        self.state.vms.get(name).map(|vm| Vm::clone(vm))
    }

    /// Copies of some VMs, in the order of their names.
    fn vms(&self, is_meant: impl Fn(&Vm) -> bool) -> Vec<Vm> {
        self.state.vms.values().filter(|vm| is_meant(vm)).map(|vm| Vm::clone(vm)).collect()
    }

    /// Stores a VM, or removes a deleted one for which no host has anything left to do.
    fn put(&mut self, mut vm: Vm) -> Generation {
        let generation = vm.generation;
        self.state.vms.remove(&vm.name);
        vm.address = vm.spec.private_network.then(|| vm.address.or_else(|| self.free_address(&vm))).flatten();
        if !vm.deleting || vm.assigned.is_some() || !vm.purging.is_empty() {
            self.state.vms.insert(vm.name.clone(), vm.into());
        }
        generation
    }

    fn free_address(&self, vm: &Vm) -> Option<Ipv4Addr> {
        let nth = |n: u64| Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + (n % ADDRESSES) as u32);
        (vm.id.0..).map(nth).find(|free| self.state.vms.values().all(|other| other.address != Some(*free)))
    }

    fn tell(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            if let Some(host) = self.state.hosts.get_mut(&node) {
                host.assignments_revision = self.state.revision;
                self.told.insert(node);
            }
        }
    }
}

/// The hosts that run or receive a VM.
fn seats(vm: &Vm) -> impl Iterator<Item = NodeId> + use<> {
    [vm.assigned, vm.receiver].into_iter().flatten().map(|(node, _)| node)
}

fn has_ended(vm: &Vm) -> bool {
    vm.ended == Some(vm.generation)
}
