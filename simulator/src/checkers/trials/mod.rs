//! Trials: when a VM gets into a new situation, random commands are applied to copies of the state and checked.
//!
//! A client can send any write at any time, and a leader's decision may be outdated when it is applied. The workload
//! meets few of these pairs of a situation and a command. Trials change nothing in the run.

mod commands;
mod exact;
mod rehearsal;
mod reports;
pub(super) mod specs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_node::access::{Caller, UserRole};
use blixard_node::codec::{decode_state, encode_state};
use blixard_node::command::{Action, Command, Placement, VmPlacement};
use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::request::{Consistency, Read, Request, Write};
use blixard_node::rng::Rng;
use blixard_node::secrets::{Keyring, Secrets};
use blixard_node::spec::{Isolation, VmSpec, Wanted};
use blixard_node::state::apply::fingerprint;
use blixard_node::state::hash::hash_of;
use blixard_node::state::sessions::Answer;
use blixard_node::state::{State, Vm};

pub(super) use rehearsal::rehearse;

use super::model::updates::{next_spec, step};
use super::model::{home, host_of, hosts_of, is_lost, should_run, stays, writes};
use super::{Finding, access, answers, assignments, effects, placement, questions, replay, transitions};

/// The number of trials in each new situation.
const TRIALS: usize = 2;
/// The number of steps in a trial.
const STEPS: usize = 3;
/// States with more VMs take too long to copy.
const VMS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Trials {
    situations: BTreeSet<u64>,
    /// The writes of the trials, by their hashes.
    writes: BTreeMap<u64, Write>,
}

impl Trials {
    /// Runs trials if one of `vms` is in a situation that the run has not had yet.
    pub(super) fn look(&mut self, state: &State, vms: &[Arc<Vm>]) -> Result<(), Finding> {
        let is_new =
            |vm: &&Arc<Vm>| state.vms.len() <= VMS_MAX && self.situations.insert(situation(state, vm));
        let Some(vm) = vms.iter().find(is_new) else { return Ok(()) };
        survives_snapshot(state)?;
        outline_is_blank(state)?;
        hosts_of(vm).try_for_each(|node| assignments::check(state, node))?;
        let read = Read::ChangedSecrets { name: vm.name.clone(), secrets: Secrets::default() };
        access::try_callers(state, &Request::Read { read, consistency: Consistency::Linearizable })?;
        let mut small = state.clone();
        (small.sessions, small.changes) = Default::default();
        let mut rng = Rng::new(state.hash(), 0);
        let tried = self.apply_all(&mut small.clone(), vm, upgrade(state));
        let tried = tried.and_then(|()| (0..TRIALS).try_for_each(|_| self.run(small.clone(), vm, &mut rng)));
        tried.and_then(|()| questions::ask(small, vm, &mut rng)).map_err(|found| in_trial(found, state))
    }

    /// Runs a trial. Each step is drawn for the state that the step before has left.
    fn run(&mut self, mut state: State, vm: &Vm, rng: &mut Rng) -> Result<(), Finding> {
        for _ in 0..STEPS {
            let Some(vm) = state.vms.get(&vm.name).cloned() else { return Ok(()) };
            let own: Vec<NodeId> = hosts_of(&vm).chain(home(&vm)).collect();
            let all: Vec<NodeId> = state.hosts.keys().copied().collect();
            let Some(node) = rng.pick(&own).filter(|_| rng.ratio(1, 2)).or(rng.pick(&all)) else { break };
            let actions = draw(&state, &vm, *node, rng);
            self.apply_all(&mut state, &vm, actions)?;
        }
        stop_frees_host(state, vm)
    }

    fn apply_all(&mut self, state: &mut State, vm: &Vm, actions: Vec<Action>) -> Result<(), Finding> {
        actions
            .into_iter()
            .try_for_each(|action| self.apply(state, &Command { at: vm.since, by: None, action }))
    }

    /// Applies a command, with all checks that need no history.
    fn apply(&mut self, state: &mut State, command: &Command) -> Result<(), Finding> {
        refuses_others(state, command)?;
        let names = replay::names_of(state, command);
        let before: Vec<_> = names.iter().filter_map(|name| state.vms.get(name)).cloned().collect();
        let (seats, earlier) = (placement::seats(state, &names), transitions::before(state, &names));
        let write = match &command.action {
            Action::Client { id, write, .. } => {
                access::try_callers(state, &Request::Write { id: *id, write: write.clone() })?;
                if *self.writes.entry(fingerprint(write)).or_insert_with(|| write.clone()) != *write
                    && !has_secrets(write)
                {
                    return Err(Finding::new(
                        "exactly-once",
                        "two different writes have the same hash".into(),
                    ));
                }
                Some((write, writes::answer(state, write)))
            }
            _ => None,
        };
        let answer = exact::apply(state, command).map_err(|what| {
            Finding::new("transitions", format!("a command ({}) gives {what}", transitions::words(command)))
        })?;
        transitions::check(&earlier, state, command, answer.as_ref())?;
        effects::check(&before, state, command, answer.as_ref())?;
        placement::check(state, state.revision, &seats)?;
        remembers(state, command, answer.as_ref())?;
        if let Some(((write, expected), answer)) = write.zip(answer) {
            let wrong =
                |why| Finding::new("answers", format!("the write ({}) {why}", transitions::words(command)));
            answers::check(state, write, &expected, &answer).map_err(wrong)?;
        }
        keeps_invariants(state)?;
        // Hosts are seldom in the state that only an operator's word gives them.
        if state.hosts.values().any(|host| host.off) { survives_snapshot(state) } else { Ok(()) }
    }
}

/// A panic would end the run at once, and count against the node that had the last turn.
fn keeps_invariants(state: &State) -> Result<(), Finding> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| state.check()))
        .map_err(|_| Finding::new("panic", "the state breaks an invariant of the node".into()))
}

/// A VM that is to stop must leave its host when that host confirms the stop. Nothing else would end the wait.
fn stop_frees_host(mut state: State, Vm { name, since, .. }: &Vm) -> Result<(), Finding> {
    let stops = |vm: &&Arc<Vm>| vm.wanted == Wanted::Stopped || vm.moves_to.is_some();
    let Some(vm) = state.vms.get(name).filter(stops).cloned() else { return Ok(()) };
    let Some(node) = host_of(&vm).filter(|node| !is_lost(&state, *node)) else { return Ok(()) };
    let action = Action::Report { node, reports: vec![reports::obedient(&vm, node)] };
    state.apply(Revision(state.revision.0 + 1), &Command { at: *since, by: None, action });
    if state.vms.get(name).and_then(|vm| host_of(vm)).is_none() {
        return Ok(());
    }
    Err(Finding::new("transitions", "stays on its host after its stop is confirmed".into()).vm(vm.id))
}

/// The values of secrets are not part of the hash of a write.
fn has_secrets(write: &Write) -> bool {
    matches!(write, Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. } if !spec.secrets.is_empty())
}

fn in_trial(mut found: Finding, state: &State) -> Finding {
    found.message.push_str(&format!(", in a trial on a copy of the state after entry {}", state.revision.0));
    found.index(state.revision.0)
}

fn situation(state: &State, vm: &Vm) -> u64 {
    let host = host_of(vm).and_then(|node| state.hosts.get(&node));
    let host = host.map(|host| (host.lost, host.off, host.awaited, host.cordoned));
    let wishes = [vm.deleting, vm.paused, should_run(vm), stays(vm), vm.adjusted.is_some()];
    let places = [vm.moves_to.is_some(), vm.receiver.is_some(), home(vm).is_some(), vm.purging.is_empty()];
    hash_of(&(vm.phase, wishes, places, host, step(vm), state.level))
}

/// A snapshot may be taken at any revision, and must give the same state.
fn survives_snapshot(state: &State) -> Result<(), Finding> {
    let is_same = decode_state(&encode_state(state)).is_ok_and(|back| {
        (&back.hosts, &back.vms, &back.removed, &back.sessions)
            == (&state.hosts, &state.vms, &state.removed, &state.sessions)
            && (back.cluster, back.revision, back.level) == (state.cluster, state.revision, state.level)
            && (&back.settings, &back.keyring) == (&state.settings, &state.keyring)
            && back.people.iter().eq(state.people.iter())
            && back.changes.iter().eq(state.changes.iter())
    });
    let message = || format!("a snapshot after entry {} would give another state", state.revision.0);
    if is_same { Ok(()) } else { Err(Finding::new("state-hash", message()).index(state.revision.0)) }
}

/// The commands of a trial. They concern `vm`, `node`, or both.
fn draw(state: &State, vm: &Vm, node: NodeId, rng: &mut Rng) -> Vec<Action> {
    let (name, generation) = (vm.name.clone(), rng.ratio(1, 4).then_some(vm.generation));
    let seat = vec![VmPlacement { name: name.clone(), vm: vm.id, epoch: vm.epoch, to: node }];
    let spec = with_one_change(next_spec(vm).unwrap_or(&vm.spec), rng);
    let write = match rng.below(18) {
        0 => return vec![Action::MarkHostLost { node }, Action::MarkHostAvailable { node }],
        1 => return vec![Action::Assign { placements: seat }],
        2 if state.level >= Level(4) && !is_lost(state, node) => {
            return vec![Action::MakeRoom { name, vms: seat }];
        }
        2 | 3 => return vec![Action::DropHost { node }],
        4 => {
            return state
                .hosts
                .keys()
                .map(|&node| client(state, node.0 + 1, Write::RemoveHost { node }, node))
                .collect();
        }
        5 => Write::StartVm { name, generation },
        6 => Write::StopVm { name, generation },
        7 => Write::DeleteVm { name, generation, keep_volumes: rng.ratio(1, 3) },
        8 => Write::PauseVm { name, generation, paused: !vm.paused },
        9 | 10 => {
            let to = rng.ratio(1, 2).then_some(node);
            Write::MoveVm { name, generation, to, restart: rng.ratio(1, 4), live: rng.ratio(1, 2) }
        }
        11 => Write::ChooseVolumes { name, node, generation },
        12 => Write::RemoveHost { node },
        13 => Write::MarkHostLost { node },
        14 => Write::UpdateVm { name, generation, spec },
        _ => Write::ApplyVm { name, generation, spec },
    };
    (writes::level(&write) <= state.level).then(|| client(state, 1, write, node)).into_iter().collect()
}

fn client(state: &State, sequence: u64, write: Write, placed_on: NodeId) -> Action {
    let id = RequestId { client: ClientId(state.revision.0), sequence, born: state.revision };
    Action::Client { id, write, placement: Placement::On(placed_on) }
}

/// The commands that raise the feature level to the newest, if that is possible.
fn upgrade(state: &State) -> Vec<Action> {
    if state.level == Level::NEWEST || state.hosts.values().any(|host| host.incarnation.0 == 0) {
        return Vec::new();
    }
    let announced = state.hosts.iter().map(|(node, host)| Action::AddHost {
        node: *node,
        incarnation: host.incarnation,
        host: host.spec.clone().announcing(Level::NEWEST),
    });
    announced.chain([Action::RaiseLevel { to: Level::NEWEST }]).collect()
}

/// The workload changes these fields only all together, so the rule for one would hide a missing rule for another.
fn with_one_change(spec: &VmSpec, rng: &mut Rng) -> Arc<VmSpec> {
    let mut spec = spec.clone();
    match rng.below(10) {
        0 => spec.resources.vcpus ^= 2,
        1 => spec.resources.memory_mib ^= 2,
        2 if spec.requires.is_empty() => drop(spec.requires.insert("hypervisor.sim".into(), "true".into())),
        2 => spec.requires.clear(),
        3 => spec.local_volume ^= true,
        4 => spec.private_network ^= true,
        5 => spec.balloon_mib = spec.balloon_mib.xor(Some(1)),
        6 => spec.secrets = Secrets::default(),
        7 => spec.hypervisor = "late".into(),
        8 => {
            // To the state, these are the same names with other values.
            if let Secrets::Sealed { key, .. } = &mut spec.secrets {
                *key += 1;
            }
        }
        _ => spec.on_isolation = spec.on_isolation.xor(Some(Isolation::Stop)),
    }
    spec.into()
}

/// The role of the caller may have ended since the leader proposed a write.
fn refuses_others(state: &State, command: &Command) -> Result<(), Finding> {
    if !matches!(command.action, Action::Client { .. }) {
        return Ok(());
    }
    let viewer = Caller::User { node: NodeId(1), uid: 1_000, role: UserRole::Viewer };
    let by = Some(if state.revision.0.is_multiple_of(2) { viewer } else { Caller::Key(Key([7; 32])) });
    let command = Command { by, ..command.clone() };
    match state.clone().apply(Revision(state.revision.0 + 1), &command).answer {
        Some(Err(RequestError::UnknownCaller | RequestError::RoleTooLow { .. })) => Ok(()),
        _ => Err(Finding::new("access", "a write of a caller without the role is not refused".into())),
    }
}

/// The log may contain a write twice. `state` is the one after the first time.
fn remembers(state: &State, command: &Command, first: Option<&Answer>) -> Result<(), Finding> {
    if first.is_none()
        || state.clone().apply(Revision(state.revision.0 + 1), command).answer.as_ref() == first
    {
        return Ok(());
    }
    Err(Finding::new("exactly-once", "a write gets another answer the second time".into()))
}

/// An outline may leave the cluster.
fn outline_is_blank(state: &State) -> Result<(), Finding> {
    let outline = state.clone().into_outline();
    let is_blank = |spec: &Arc<VmSpec>| spec.secrets.is_empty() && spec.payload.trim().is_empty();
    let is_right = outline.vms.values().all(|vm| is_blank(&vm.spec) && next_spec(vm).is_none_or(is_blank))
        && (outline.people.iter().count(), outline.changes.iter().len(), outline.sessions.len()) == (0, 0, 0)
        && outline.keyring == Keyring::default()
        && outline.vms.values().map(|vm| vm.assigned).eq(state.vms.values().map(|vm| vm.assigned));
    if is_right {
        Ok(())
    } else {
        Err(Finding::new("secrets", "an outline shows too much, or other VMs".into()))
    }
}
