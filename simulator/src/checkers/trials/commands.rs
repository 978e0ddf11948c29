//! Random commands of all kinds. Most of them fit the state, and the others are just outdated.

use std::sync::Arc;

use blixard_node::command::{Action, Placement, VmPlacement};
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, Epoch, Generation, Incarnation, NodeId, RequestId, VmId};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::rng::Rng;
use blixard_node::space::{KeptVolumes, VolumeList};
use blixard_node::spec::{VmName, VmSpec};
use blixard_node::state::{State, Vm};
use blixard_node::time::{Duration, WallMs};

use super::reports::{self, near};
use super::specs::{self, one_of};
use crate::checkers::model::room::Room;
use crate::checkers::model::updates::next_spec;
use crate::checkers::model::{home, hosts_of, level_of, limits, plans};

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Create,
    Start,
    Stop,
    Delete,
    Update,
    Apply,
    /// A new payload, which needs a restart.
    Rebuild,
    Pause,
    Move,
    MoveLive,
    Choose,
    Cordon,
    Remove,
    DeclareOff,
    Obey,
    Report,
    Schedule,
    Assign,
    MakeRoom,
    Lose,
    Return,
    Offer,
    Volumes,
    Upgrade,
    Lease,
}

/// The subjects of a command.
pub(super) struct Draw<'a> {
    pub(super) state: &'a State,
    pub(super) vm: &'a Vm,
    pub(super) rng: &'a mut Rng,
}

impl Draw<'_> {
    pub(super) fn actions(&mut self, kind: Kind) -> Vec<Action> {
        let (state, node) = (self.state, self.node());
        let action = match kind {
            Kind::Obey | Kind::Report => self.report(matches!(kind, Kind::Obey)),
            Kind::Schedule => Action::Assign { placements: plans::placements(state) },
            Kind::Assign => Action::Assign { placements: self.placements(node) },
            Kind::MakeRoom => Action::MakeRoom { name: name(self.rng), vms: self.placements(node) },
            Kind::Lose => Action::MarkHostLost { node },
            Kind::Return => self.recovery(node),
            Kind::Offer => self.offer(node),
            Kind::Volumes => Action::RecordVolumes { node, volumes: self.volumes() },
            Kind::Upgrade => return self.upgrade(),
            Kind::Lease if self.rng.ratio(1, 4) => Action::EndEarlierLeases,
            Kind::Lease => Action::SetLease { ttl: self.seconds(), kill_grace: self.seconds() },
            Kind::Remove if state.hosts.get(&node).is_some_and(|host| host.leaving) => {
                Action::DropHost { node }
            }
            _ => {
                let write = self.write(kind, node);
                return vec![client(state, write, self.placement(matches!(kind, Kind::MoveLive)))];
            }
        };
        let is_new = matches!(kind, Kind::MakeRoom | Kind::Volumes | Kind::Lease);
        if is_new && state.level < Level(4) { Vec::new() } else { vec![action] }
    }

    fn write(&mut self, kind: Kind, node: NodeId) -> Write {
        let Self { vm, rng, .. } = self;
        let generation = rng.ratio(1, 8).then(|| Generation(near(vm.generation.0, rng)));
        let (name, to) = (vm.name.clone(), rng.ratio(1, 3).then_some(node));
        match kind {
            Kind::Create => Write::CreateVm { name: self::name(rng), spec: self.spec() },
            Kind::Stop => Write::StopVm { name, generation },
            Kind::Delete => Write::DeleteVm { name, generation, keep_volumes: rng.ratio(1, 4) },
            Kind::Update => Write::UpdateVm { name, generation, spec: self.spec() },
            Kind::Apply => Write::ApplyVm { name, generation, spec: self.spec() },
            Kind::Rebuild => {
                let spec = VmSpec { payload: rng.below(100).to_string(), ..VmSpec::clone(&vm.spec) };
                Write::ApplyVm { name, generation, spec: spec.into() }
            }
            Kind::Pause => Write::PauseVm { name, generation, paused: vm.paused == rng.ratio(1, 4) },
            Kind::Move => Write::MoveVm { name, generation, to, restart: rng.ratio(1, 3), live: false },
            Kind::MoveLive => Write::MoveVm { name, generation, to, restart: rng.ratio(1, 8), live: true },
            Kind::Choose => Write::ChooseVolumes { name, node, generation },
            Kind::Cordon => Write::CordonHost {
                node,
                cordoned: rng.ratio(1, 2),
                reason: one_of(rng, &["", "a", "b"]).into(),
            },
            Kind::Remove => Write::RemoveHost { node },
            Kind::DeclareOff => Write::MarkHostLost { node },
            _ => Write::StartVm { name, generation },
        }
    }

    /// A host of the VM, or any other. It may be no member.
    fn node(&mut self) -> NodeId {
        let own: Vec<NodeId> = hosts_of(self.vm).chain(home(self.vm)).collect();
        let all: Vec<NodeId> = self.state.hosts.keys().copied().collect();
        let any = NodeId(self.rng.between(1, 5));
        match self.rng.below(16) {
            0 => None,
            1..9 if !own.is_empty() => self.rng.pick(&own).copied(),
            _ => self.rng.pick(&all).copied(),
        }
        .unwrap_or(any)
    }

    fn seconds(&mut self) -> Duration {
        Duration::from_secs(self.rng.between(1, 9))
    }

    fn placement(&mut self, is_live: bool) -> Placement {
        let (room, vm) = (Room::of(self.state), self.vm);
        let fits =
            |node: &NodeId| if is_live { room.fits_with_volumes(vm, *node) } else { room.fits(vm, *node) };
        let others = self.state.hosts.keys().copied().filter(|node| hosts_of(vm).all(|own| own != *node));
        let fitting: Vec<NodeId> = others.filter(fits).collect();
        match (self.rng.below(16), self.rng.pick(&fitting)) {
            (0, _) => Placement::Unneeded,
            (1..5, _) => Placement::On(self.node()),
            (5..14, Some(node)) => Placement::On(*node),
            _ => Placement::NoHost(vec![(self.node(), "full".into())]),
        }
    }

    /// The VM and some others, in a random order.
    fn vms<'a>(&mut self, state: &'a State) -> Vec<&'a Vm> {
        let all = state.vms.values().map(AsRef::as_ref);
        let mut some: Vec<&Vm> = all.filter(|vm| vm.id == self.vm.id || self.rng.ratio(1, 3)).collect();
        self.rng.shuffle(&mut some);
        some
    }

    fn placements(&mut self, to: NodeId) -> Vec<VmPlacement> {
        let mut all: Vec<_> = self.vms(self.state).into_iter().map(|vm| plans::placement(vm, to)).collect();
        for seat in &mut all {
            match self.rng.below(12) {
                0 => seat.vm = VmId(near(seat.vm.0, self.rng)),
                1 | 2 => seat.epoch = Epoch(near(seat.epoch.0, self.rng)),
                _ => {}
            }
        }
        all
    }

    fn report(&mut self, obeys: bool) -> Action {
        let own: Vec<NodeId> = hosts_of(self.vm).collect();
        let node =
            self.rng.pick(&own).copied().filter(|_| self.rng.ratio(15, 16)).unwrap_or_else(|| self.node());
        let vms = self.vms(self.state);
        let report = |vm| if obeys { reports::obedient(vm, node) } else { reports::any(vm, node, self.rng) };
        Action::Report { node, reports: vms.into_iter().map(report).collect() }
    }

    /// The VM's current or newest spec, with up to three changes.
    fn spec(&mut self) -> Arc<VmSpec> {
        let mut spec =
            VmSpec::clone(next_spec(self.vm).filter(|_| self.rng.ratio(1, 2)).unwrap_or(&self.vm.spec));
        for _ in 0..one_of(self.rng, &[0, 1, 1, 1, 2, 2, 3]) {
            specs::change(&mut spec, self.state.level, self.rng);
        }
        if self.rng.ratio(1, 4) {
            spec.payload = self.rng.below(10).to_string();
        }
        if self.rng.ratio(1, 3) {
            self.fill(&mut spec);
        }
        spec.into()
    }

    /// Makes a spec about as large as a limit allows, if that is near.
    fn fill(&mut self, spec: &mut VmSpec) {
        let (Settings { host_bytes_max, specs_bytes_max, .. }, own) =
            (&self.state.settings, limits::size(&self.vm.spec));
        let on_host = Room::of(self.state).bytes(self.node());
        let in_state: u64 = self.state.vms.values().map(|vm| limits::bytes_of(vm)).sum();
        let sizes = [
            (host_bytes_max + own).checked_sub(on_host),
            host_bytes_max.checked_sub(on_host + limits::VM_BYTES_ON_HOST),
            (specs_bytes_max + own).checked_sub(in_state),
            specs_bytes_max.checked_sub(in_state),
            specs_bytes_max.checked_sub(in_state + limits::VM_BYTES),
        ];
        let sizes: Vec<u64> = sizes.into_iter().flatten().filter(|size| *size < 8_192).collect();
        if let Some(size) = self.rng.pick(&sizes).copied() {
            spec.payload.clear();
            spec.payload = "x".repeat(near(size, self.rng).saturating_sub(limits::size(spec)) as usize);
        }
    }

    /// A lost host comes back, or joins a restored cluster.
    fn recovery(&mut self, other: NodeId) -> Action {
        let lost: Vec<_> = self.state.hosts.iter().filter(|(_, host)| host.lost).collect();
        match self.rng.pick(&lost) {
            Some((node, host)) if host.incarnation.0 == 0 && self.rng.ratio(7, 8) => self.offer(**node),
            found => Action::MarkHostAvailable { node: found.map_or(other, |(node, _)| **node) },
        }
    }

    fn offer(&mut self, node: NodeId) -> Action {
        let level = Level((self.state.level.0 + one_of(self.rng, &[0, 1, 1, 1, 2, 7]) - 1).clamp(1, 7));
        let mut host = specs::host(level, self.rng);
        let used = Room::of(self.state).used(node);
        match self.rng.below(4) {
            0 => host.capacity.vcpus = near(used.vcpus.into(), self.rng) as u32,
            1 => host.capacity.memory_mib = near(used.memory_mib, self.rng),
            _ => {}
        }
        Action::AddHost { node, incarnation: Incarnation(node.0 + self.rng.below(8) / 7), host }
    }

    fn volumes(&mut self) -> VolumeList {
        let mut names: Vec<VmName> = self.vms(self.state).into_iter().map(|vm| vm.name.clone()).collect();
        names.retain(|_| self.rng.ratio(2, 3));
        names.sort_unstable();
        let kept = |vm| KeptVolumes { vm, bytes: self.rng.below(2), written: WallMs(self.rng.below(2)) };
        VolumeList::new(names.into_iter().map(kept).collect())
            .expect("invariant: the list is short and sorted")
    }

    /// Most hosts announce a level, and the leader proposes it.
    fn upgrade(&mut self) -> Vec<Action> {
        let to = Level(self.rng.between(2, 7) as u32);
        let older = self.state.hosts.iter().filter(|(_, host)| level_of(&host.spec) < to);
        let announced = older.filter(|_| self.rng.ratio(7, 8)).map(|(&node, host)| Action::AddHost {
            node,
            incarnation: Incarnation(node.0),
            host: host.spec.clone().announcing(to),
        });
        announced.chain([Action::RaiseLevel { to }]).collect()
    }
}

fn name(rng: &mut Rng) -> VmName {
    VmName::new(format!("vm-{}", rng.below(9))).expect("invariant: the name is valid")
}

pub(super) fn client(state: &State, write: Write, placement: Placement) -> Action {
    let id = RequestId { client: ClientId(state.revision.0), sequence: 1, born: state.revision };
    Action::Client { id, write, placement }
}
