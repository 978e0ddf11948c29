//! The rehearsal of the state: a small, crowded cluster gets many random commands, and must follow the model.

use blixard_node::command::{Action, Command};
use blixard_node::config::Settings;
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::state::{Host, State, Vm};
use blixard_node::time::WallMs;

use super::commands::{Draw, Kind};
use super::exact::{self, same};
use super::specs::{self, one_of};
use super::{keeps_invariants, survives_snapshot};
use crate::checkers::model::next::ADDRESSES;
use crate::checkers::model::next::reports::is_news;
use crate::checkers::model::{hosts_of, limits};
use crate::checkers::rehearsals::transcript;
use crate::checkers::{Finding, assignments, questions, transitions};
use crate::trace::violation::IN_A_REHEARSAL;

const STEPS: usize = 64;
/// The number of steps from a round of questions to the next.
const ASK_EVERY: usize = 16;

/// The kinds of commands, with their usual weights.
const KINDS: [(Kind, u64); 25] = {
    use Kind as K;
    [
        (K::Create, 2),
        (K::Start, 5),
        (K::Stop, 2),
        (K::Delete, 1),
        (K::Update, 1),
        (K::Apply, 7),
        (K::Rebuild, 2),
        (K::Pause, 2),
        (K::Move, 2),
        (K::MoveLive, 4),
        (K::Choose, 1),
        (K::Cordon, 1),
        (K::Remove, 1),
        (K::DeclareOff, 1),
        (K::Obey, 8),
        (K::Report, 10),
        (K::Schedule, 4),
        (K::Assign, 2),
        (K::MakeRoom, 1),
        (K::Lose, 2),
        (K::Return, 3),
        (K::Offer, 1),
        (K::Volumes, 2),
        (K::Upgrade, 1),
        (K::Lease, 1),
    ]
};

struct Rehearsal<'a> {
    state: State,
    /// The subject of most commands. New VMs resemble it.
    vm: Vm,
    rng: &'a mut Rng,
}

pub(in crate::checkers) fn rehearse(rng: &mut Rng) -> Result<(), Finding> {
    let state = cluster(rng);
    let mut rehearsal = Rehearsal { vm: first_vm(state.level, rng), state, rng };
    rehearsal
        .run()
        .map_err(|what| Finding::new("transitions", format!("{IN_A_REHEARSAL} of the state, {what}")))
}

impl Rehearsal<'_> {
    fn run(&mut self) -> Result<(), String> {
        self.populate()?;
        let mut kinds = Vec::new();
        for (kind, weight) in KINDS {
            kinds.extend((0..weight * one_of(self.rng, &[0, 1, 1, 1, 4])).map(|_| kind));
        }
        let restores_at = self.rng.below(8 * STEPS as u64) as usize;
        for number in 1..=STEPS {
            if number == restores_at && self.state.level >= Level(3) {
                self.restore()?;
            }
            let kind = self.rng.pick(&kinds).copied().unwrap_or(Kind::Report);
            self.choose_vm();
            let is_for_all = self.rng.ratio(1, 10);
            if is_for_all { self.step_for_all(kind) } else { self.step(kind) }?;
            if is_for_all || number % ASK_EVERY == 0 {
                self.ask()?;
            }
        }
        survives_snapshot(&self.state).map_err(|found| found.message)?;
        self.choose_vm();
        let can_ask = self.state.level >= Level(4) && self.state.vms.contains_key(&self.vm.name);
        if can_ask && !questions::is_shown(&self.state, &self.vm.name) {
            return Err(format!("VM {} is shown wrongly", self.vm.name));
        }
        Ok(())
    }

    /// Creates and starts some VMs.
    fn populate(&mut self) -> Result<(), String> {
        for _ in 0..self.rng.between(1, 8) {
            self.step(Kind::Create)?;
            let Some(newest) = self.state.vms.values().max_by_key(|vm| vm.id) else { continue };
            let first = std::mem::replace(&mut self.vm, Vm::clone(newest));
            [Kind::Start, Kind::Obey].into_iter().try_for_each(|kind| self.step(kind))?;
            self.vm = first;
        }
        if self.state.level >= Level(7) && self.rng.ratio(1, 2) {
            [Kind::Start, Kind::Schedule, Kind::Rebuild]
                .into_iter()
                .try_for_each(|kind| self.step_for_all(kind))?;
        }
        Ok(())
    }

    fn choose_vm(&mut self) {
        let mut all: Vec<_> = self.state.vms.values().collect();
        let busy = self.state.vms.values().filter(|vm| vm.receiver.is_some() || vm.rollout.is_some());
        all.extend(busy.flat_map(|vm| [vm; 3]));
        let stays = self.state.vms.contains_key(&self.vm.name) && self.rng.ratio(2, 3);
        if let Some(vm) = self.rng.pick(&all).filter(|_| !stays) {
            self.vm = Vm::clone(vm);
        }
    }

    /// Repeats a kind of command for each VM, so that many of them wait or take turns.
    fn step_for_all(&mut self, kind: Kind) -> Result<(), String> {
        for vm in self.state.vms.clone().values() {
            self.vm = Vm::clone(vm);
            self.step(kind)?;
        }
        Ok(())
    }

    fn step(&mut self, kind: Kind) -> Result<(), String> {
        if matches!(kind, Kind::Create) && self.rng.ratio(1, 4) {
            // The new VM's search for an address begins at the last one.
            self.state.revision.0 = (self.state.revision.0 + 3).next_multiple_of(ADDRESSES) - 2;
        }
        let vm = self.state.vms.get(&self.vm.name).map_or(&self.vm, AsRef::as_ref);
        let actions = Draw { state: &self.state, vm, rng: self.rng }.actions(kind);
        actions.into_iter().try_for_each(|action| self.apply(action))
    }

    fn apply(&mut self, action: Action) -> Result<(), String> {
        let command = Command { at: WallMs(self.state.revision.0 ^ 1), by: None, action };
        transcript::note(format_args!("after revision {}: {command:?}", self.state.revision.0));
        let result =
            self.filters_reports(&command.action).and_then(|()| exact::apply(&mut self.state, &command));
        result.map(drop).map_err(|what| format!("a command ({}) gives {what}", transitions::words(&command)))
    }

    fn filters_reports(&self, action: &Action) -> Result<(), String> {
        let Action::Report { node, reports } = action else { return Ok(()) };
        for vm in self.state.vms.values().filter(|vm| hosts_of(vm).any(|host| host == *node)) {
            for report in reports.iter().filter(|report| report.run.vm == vm.id) {
                same("the verdict on news", &vm.is_changed_by(*node, report), &is_news(vm, *node, report))?;
            }
        }
        Ok(())
    }

    fn ask(&mut self) -> Result<(), String> {
        let Self { state, vm, rng } = self;
        keeps_invariants(state)
            .and_then(|()| state.hosts.keys().try_for_each(|node| assignments::check(state, *node)))
            .map_err(|found| found.message)?;
        questions::about_plans(state, vm, rng).map_err(|found| format!("VM {} {}", vm.name, found.message))
    }

    /// Continues like a restored cluster, which awaits its hosts.
    fn restore(&mut self) -> Result<(), String> {
        let nodes: Vec<NodeId> = self.state.hosts.keys().copied().collect();
        nodes.into_iter().try_for_each(|node| self.apply(Action::MarkHostLost { node }))?;
        let old = &self.state;
        let hosts = old.hosts.iter().map(|(node, old)| {
            let mut host = Host::new(old.spec.clone(), Incarnation(0), old.assignments_revision);
            (host.lost, host.awaited, host.volumes) = (true, true, old.volumes.clone());
            (host.off, host.cordoned, host.leaving) = (old.off, old.cordoned, old.leaving);
            (*node, host)
        });
        let mut head = State::new(old.cluster, old.settings.clone(), old.revision);
        head.level = old.level;
        self.state =
            State::restore(head, hosts, old.removed.clone(), old.vms.values().map(|vm| Vm::clone(vm)));
        Ok(())
    }
}

fn cluster(rng: &mut Rng) -> State {
    let level = Level(if rng.ratio(2, 3) { 7 } else { rng.between(1, 6) as u32 });
    let mut head = State::new(ClusterId(1), settings(rng), Revision(1));
    head.level = level;
    let hosts = (1..=rng.between(2, 4)).map(|id| {
        let mut host = Host::new(specs::host(level, rng), Incarnation(id), Revision(1));
        host.volumes = (level >= Level(4) && rng.ratio(7, 8)).then(Default::default);
        (NodeId(id), host)
    });
    State::restore(head, hosts, [], [])
}

/// Some limits are so low that a few bytes decide.
fn settings(rng: &mut Rng) -> Settings {
    let mut settings = Settings { changes_max: rng.between(1, 8), ..Settings::default() };
    let (vms, bytes) = (rng.between(1, 4), rng.between(3, 60));
    match rng.below(8) {
        0 => settings.vms_max = vms + 1,
        1 => settings.specs_bytes_max = vms * (limits::VM_BYTES + bytes),
        2 | 3 => settings.host_bytes_max = vms.min(2) * (limits::VM_BYTES_ON_HOST + bytes),
        _ => {}
    }
    settings
}

fn first_vm(level: Level, rng: &mut Rng) -> Vm {
    let mut spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 });
    if level >= Level(4) && rng.ratio(1, 2) {
        spec.scheduling.labels.insert("group".into(), "a".into());
    }
    for _ in 0..rng.below(6) {
        let mut changed = spec.clone();
        specs::change(&mut changed, level, rng);
        if limits::allow_spec(&changed) {
            spec = changed;
        }
    }
    Vm::new(VmId(0), VmName::new("first").expect("invariant: the name is valid"), spec.into(), WallMs(0))
}
