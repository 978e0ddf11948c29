//! The history of the cluster state. The checkers have their own replica, which applies each entry as soon as
//! the first node has applied it. It contains every VM at every revision, the entry in which each request took
//! effect, and the resources that the VMs of each host need.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::access::Caller;
use blixard_node::codec::decode_command;
use blixard_node::command::{Action, Command};
use blixard_node::ids::{Epoch, Generation, NodeId, RequestId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::request::{VmView, Write};
use blixard_node::spec::{Phase, Resources, VmName, Wanted};
use blixard_node::state::hash::hash_of;
use blixard_node::state::sessions::Answer;
use blixard_node::state::{Host, State, Vm};
use blixard_node::time::WallMs;

use super::access::Access;
use super::capacity::words;
use super::secrets;
use super::view::NodeView;
use super::volumes::Deletion;
use super::{Finding, answers, effects, model, placement, transitions};

#[derive(Debug, Default)]
pub(super) struct Replay {
    state: Option<State>,
    hash: u64,
    versions: BTreeMap<VmName, Vec<Version>>,
    executed: BTreeMap<RequestId, Revision>,
    taken: BTreeMap<NodeId, Resources>,
    /// Ranges of revisions whose states were not all seen: after the first number, up to the second.
    gaps: Vec<(Revision, Revision)>,
    /// The newest state with which a process started. It can be newer than the last seen state, if the process
    /// before applied entries, wrote a snapshot and crashed within a turn.
    opened: Option<Revision>,
    access: Access,
    sessions: answers::Sessions,
    /// The first state that was seen had sessions already.
    began_late: bool,
}

/// A VM from `revision` on. `facts` is None if it does not exist.
#[derive(Clone, Copy, Debug)]
struct Version {
    revision: Revision,
    facts: Option<Facts>,
}

/// The properties of a VM in an answer. Of its spec, only the resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) id: VmId,
    pub(super) generation: Generation,
    pub(super) wanted: Wanted,
    pub(super) deleting: bool,
    pub(super) assigned: Option<(NodeId, Epoch)>,
    pub(super) phase: Phase,
    reason: u64,
    since: WallMs,
    restarts: u32,
    observed_generation: Generation,
    resources: Resources,
}

impl Facts {
    fn of(vm: &Vm) -> Self {
        Self {
            id: vm.id,
            generation: vm.generation,
            wanted: vm.wanted,
            deleting: vm.deleting,
            assigned: vm.assigned,
            phase: vm.phase,
            reason: hash_of(vm.reason.as_str()),
            since: vm.since,
            restarts: vm.restarts,
            observed_generation: vm.observed_generation,
            resources: vm.spec.resources,
        }
    }

    pub(super) fn shown(view: &VmView) -> Self {
        Self {
            id: view.id,
            generation: view.generation,
            wanted: view.wanted,
            deleting: view.deleting,
            assigned: view.assigned,
            phase: view.phase,
            reason: hash_of(view.reason.as_str()),
            since: view.since,
            restarts: view.restarts,
            observed_generation: view.observed_generation,
            resources: view.spec.resources,
        }
    }

    /// The same facts with the reason of `actual`, if reads replace it: they say why no host can take a VM that
    /// should run.
    pub(super) fn with_replaced_reason(self, actual: &Self) -> Self {
        let has_no_host = actual.assigned.is_none() || actual.phase == Phase::Lost;
        if actual.wanted == Wanted::Running && has_no_host {
            Self { reason: actual.reason, ..self }
        } else {
            self
        }
    }

    /// The first difference, such as `generation 9 instead of 1`.
    pub(super) fn difference(&self, expected: &Self) -> String {
        let host = |facts: &Self| {
            facts
                .assigned
                .map_or("no host".into(), |(host, epoch)| format!("host {} at epoch {}", host.0, epoch.0))
        };
        let values = |facts: &Self| {
            [
                format!("ID {}", facts.id.0),
                format!("generation {}", facts.generation.0),
                format!("observed generation {}", facts.observed_generation.0),
                host(facts),
                format!("phase {}", facts.phase),
                format!("{} restarts", facts.restarts),
                words(facts.resources),
            ]
        };
        let mut pairs = values(self).into_iter().zip(values(expected));
        match pairs.find(|(shown, expected)| shown != expected) {
            Some((shown, expected)) => format!("{shown} instead of {expected}"),
            None => "another reason, time or wanted state".into(),
        }
    }
}

/// The effect of an entry, for other checkers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Effect {
    /// A host was marked lost.
    pub(super) lost: Option<NodeId>,
    /// A host was marked lost or removed, and has never reported its volumes.
    pub(super) unreported: Option<NodeId>,
    /// A VM was deleted.
    pub(super) deleted: Option<(VmId, Deletion)>,
    /// The VMs that got another spec while they had no host.
    pub(super) updated: Vec<VmId>,
    /// The VMs that may have changed.
    pub(super) seen: Vec<Arc<Vm>>,
    /// The VMs that have disappeared.
    pub(super) gone: Vec<VmId>,
    /// A client's write, with its answer.
    pub(super) write: Option<(RequestId, Write, Answer)>,
    /// The caller of that write.
    pub(super) by: Option<Caller>,
    /// A violation that counts only if the run has no other.
    pub(super) lesser: Option<Finding>,
    /// Entries were not seen, so anything may have changed.
    pub(super) has_gap: bool,
    /// VMs that are no longer assigned to a host, and whether frozen runs may be left there.
    pub(super) freed: Vec<(VmId, NodeId, bool)>,
}

impl Replay {
    /// Applies an entry that `node` has just applied, unless another node was first. `data` is its content.
    pub(super) fn applied(
        &mut self,
        node: &impl NodeView,
        revision: Revision,
        data: Option<&[u8]>,
        state_hash: u64,
    ) -> Result<Effect, Finding> {
        let Some(state) = &mut self.state else { return self.resync(node) };
        if revision <= state.revision {
            return Ok(Effect::default());
        }
        if revision.0 != state.revision.0 + 1 {
            return self.resync(node);
        }
        if state_hash == self.hash {
            // An entry without effect: a new leader's first one, a membership change, or a retry.
            state.revision = revision;
            return Ok(Effect::default());
        }
        match data.map(decode_command) {
            None | Some(Err(_)) => self.resync(node),
            Some(Ok(command)) => self.apply(revision, &command, state_hash),
        }
    }

    fn apply(&mut self, revision: Revision, command: &Command, state_hash: u64) -> Result<Effect, Finding> {
        let is_complete = !self.has_gaps() && !self.began_late;
        let Some(state) = &mut self.state else { return Ok(Effect::default()) };
        let names = names_of(state, command);
        let doomed = doomed(state, command);
        let before: Vec<_> = names.iter().filter_map(|name| state.vms.get(name)).cloned().collect();
        let seats = placement::seats(state, &names);
        let generations = |state: &State| -> Vec<_> {
            names.iter().map(|name| state.vms.get(name).map(|vm| (vm.id, vm.generation))).collect()
        };
        let old = generations(state);
        let is_awaited = |node: &NodeId| state.hosts.get(node).is_some_and(|host| host.awaited);
        let lost = match &command.action {
            Action::MarkHostLost { node } => Some(*node),
            Action::Client { write: Write::MarkHostLost { node }, .. } if is_awaited(node) => Some(*node),
            _ => None,
        };
        let dropped = if let Action::DropHost { node } = command.action { Some(node) } else { None };
        let unreported =
            lost.or(dropped).filter(|node| state.hosts.get(node).is_some_and(|host| host.volumes.is_none()));
        let write = match &command.action {
            Action::Client { id, write, .. } => Some((*id, write, model::writes::answer(state, write))),
            _ => None,
        };
        let earlier = transitions::before(state, &names);
        let applied = state.apply(revision, command);
        let changed = generations(state) != old;
        let is_updated = |old: &&Arc<Vm>| {
            state.vm(&old.name).is_some_and(|vm| vm.assigned.is_none() && !Arc::ptr_eq(&vm.spec, &old.spec))
        };
        let updated = before.iter().filter(is_updated).map(|vm| vm.id).collect();
        let deleted = doomed.and_then(|vm| deletion(state, &vm, command));
        self.hash = state.hash();
        if self.hash != state_hash {
            let message = format!(
                "entry {} leads to the state hash {:016x} when applied again, but a node had {state_hash:016x}",
                revision.0, self.hash
            );
            return Err(Finding::new("state-hash", message).index(revision.0));
        }
        if let Action::Client { id, .. } = command.action
            && let Some(first) = self.executed.insert(id, revision)
        {
            let message =
                format!("one request took effect in entry {}, and again in entry {}", first.0, revision.0);
            return Err(Finding::new("exactly-once", message).index(revision.0));
        }
        transitions::check(&earlier, state, command, applied.answer.as_ref())?;
        self.access.applied(state, command, changed)?;
        secrets::applied(command, revision)?;
        placement::check(state, revision, &seats)?;
        let lesser = effects::check(&before, state, command, applied.answer.as_ref()).err();
        let write = write.zip(applied.answer);
        if let Some(((id, write, expected), answer)) = &write {
            let wrong = |why| {
                let message = format!("entry {} ({}) {why}", revision.0, transitions::words(command));
                Finding::new("answers", message).index(revision.0)
            };
            answers::check(state, write, expected, answer).map_err(wrong)?;
            if is_complete {
                self.sessions.check(state, id.client).map_err(wrong)?;
            }
        }
        let write = write.map(|((id, write, _), answer)| (id, write.clone(), answer));
        let freed = placement::freed(state, &seats);
        let seen = names.iter().filter_map(|name| state.vms.get(name)).cloned().collect();
        let gone = names.iter().zip(old).filter(|(name, _)| !state.vms.contains_key(name));
        let gone = gone.filter_map(|(_, old)| Some(old?.0)).collect();
        self.note_versions(revision, names)?;
        Ok(Effect {
            lost,
            unreported,
            deleted,
            updated,
            seen,
            gone,
            freed,
            write,
            by: command.by,
            lesser,
            has_gap: false,
        })
    }

    /// Continues with the state of `node`, because entries in between were not seen.
    fn resync(&mut self, node: &impl NodeView) -> Result<Effect, Finding> {
        let Some(fresh) = node.state() else { return Ok(Effect::default()) };
        let from = self.state.as_ref().map_or(Revision(0), |state| state.revision);
        if fresh.revision <= from {
            return Ok(Effect::default());
        }
        let (revision, state) = (fresh.revision, fresh.clone());
        self.gaps.push((from, revision));
        self.began_late |= !state.sessions.is_empty();
        self.hash = state.hash();
        self.access.resync(&state);
        let mut names: Vec<VmName> = self.versions.keys().cloned().collect();
        names.extend(state.vms.keys().filter(|name| !self.versions.contains_key(*name)).cloned());
        self.state = Some(state);
        self.note_versions(revision, names)?;
        Ok(Effect { has_gap: true, ..Effect::default() })
    }

    fn note_versions(&mut self, revision: Revision, names: Vec<VmName>) -> Result<(), Finding> {
        let mut entered = Vec::new();
        for name in names {
            entered.extend(self.note_version(revision, name));
        }
        entered.into_iter().try_for_each(|host| self.within_capacity(revision, host))
    }

    /// The host that the VM was newly assigned to, if any.
    fn note_version(&mut self, revision: Revision, name: VmName) -> Option<NodeId> {
        let new = self.state.as_ref()?.vm(&name).map(Facts::of);
        let versions = self.versions.entry(name).or_default();
        let old = versions.last().and_then(|version| version.facts);
        if old == new {
            return None;
        }
        versions.push(Version { revision, facts: new });
        let seat = |facts: &Facts| facts.assigned.map(|(node, _)| (node, facts.resources));
        let (left, entered) = (old.as_ref().and_then(seat), new.as_ref().and_then(seat));
        if left == entered {
            return None;
        }
        if let Some((node, resources)) = left {
            let taken = self.taken.entry(node).or_default();
            *taken = taken.minus(resources);
        }
        let (node, resources) = entered?;
        let taken = self.taken.entry(node).or_default();
        *taken = taken.plus(resources);
        Some(node)
    }

    fn within_capacity(&self, revision: Revision, node: NodeId) -> Result<(), Finding> {
        let taken = self.taken.get(&node).copied().unwrap_or_default();
        let host = self.state.as_ref().and_then(|state| state.hosts.get(&node));
        let message = match host {
            Some(host) if host.spec.capacity.holds(taken) => return Ok(()),
            Some(host) => {
                let (taken, offers) = (words(taken), words(host.spec.capacity));
                format!(
                    "VMs assigned to host {} need {taken} after entry {}, but it has {offers}",
                    node.0, revision.0
                )
            }
            None => format!("entry {} assigns a VM to host {}, which is not a member", revision.0, node.0),
        };
        Err(Finding::new("capacity", message).nodes([node]).index(revision.0))
    }

    /// Whether a VM never moves and may run without a lease.
    pub(super) fn is_pinned(&self, vm: VmId) -> bool {
        let Some(state) = &self.state else { return false };
        state.vms.values().any(|one| one.id == vm && model::is_pinned(state, one))
    }

    /// Whether VMs stay with their volumes already.
    pub(super) fn has_volumes(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.level >= Level::VOLUMES)
    }

    /// The roles of all people.
    pub(super) fn access(&self) -> &Access {
        &self.access
    }

    /// The entry in which a request took effect.
    pub(super) fn executed_at(&self, id: RequestId) -> Option<Revision> {
        self.executed.get(&id).copied()
    }

    /// The newest applied revision.
    pub(super) fn revision(&self) -> Option<Revision> {
        self.state.as_ref().map(|state| state.revision)
    }

    /// A process of `node` has opened its disk.
    pub(super) fn opened(&mut self, node: &impl NodeView) {
        self.opened = self.opened.max(node.state().map(|state| state.revision));
    }

    /// The cluster has refused `node`, which ends its process. That must not happen to members.
    pub(super) fn refused(&self, node: NodeId, reason: &str) -> Result<(), Finding> {
        // A removal may be known from the disk of a node alone, which has not shown its state since.
        let state = self.state.as_ref().filter(|state| Some(state.revision) == self.newest_applied());
        if state.and_then(|state| state.hosts.get(&node)).is_none_or(|host| !host.has_joined()) {
            return Ok(());
        }
        let message = format!("host {} was refused ({reason}), although it is a member", node.0);
        Err(Finding::new("refusals", message).nodes([node]))
    }

    /// The newest revision that any node has applied, even if its state was not seen.
    pub(super) fn newest_applied(&self) -> Option<Revision> {
        self.revision().max(self.opened)
    }

    /// Whether the state at `revision` is known.
    pub(super) fn knows(&self, revision: Revision) -> bool {
        self.revision().is_some_and(|newest| revision <= newest)
            && !self.gaps.iter().any(|(from, to)| *from < revision && revision < *to)
    }

    /// Whether the entry at `revision` was applied here, so that its request is known.
    pub(super) fn has_applied(&self, revision: Revision) -> bool {
        self.revision().is_some_and(|newest| revision <= newest)
            && !self.gaps.iter().any(|(from, to)| *from < revision && revision <= *to)
    }

    /// The number of revisions that were not seen.
    pub(super) fn unseen(&self) -> u64 {
        self.gaps.iter().skip(1).map(|(from, to)| to.0 - from.0 - 1).sum()
    }

    /// Whether there are entries with unknown requests. Entries before the first known state do not count.
    pub(super) fn has_gaps(&self) -> bool {
        self.gaps.len() > 1
    }

    /// Whether all writes of the cluster were seen, up to the newest.
    pub(super) fn is_complete(&self) -> bool {
        !self.has_gaps() && !self.began_late && self.is_current()
    }

    /// Whether the cluster must still know a client. That counts only if [`Self::is_complete`].
    pub(super) fn has_session(&self, client: blixard_node::ids::ClientId) -> bool {
        self.sessions.has(client)
    }

    /// Whether no node is known to have a newer state.
    pub(super) fn is_current(&self) -> bool {
        self.state.is_some() && self.revision() >= self.opened
    }

    /// The newest state that was seen.
    pub(super) fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    /// A VM in messages: by its name, if that was ever seen.
    pub(super) fn name_of(&self, vm: VmId) -> String {
        let has_id = |version: &Version| version.facts.is_some_and(|facts| facts.id == vm);
        match self.versions.iter().find(|(_, versions)| versions.iter().any(has_id)) {
            Some((name, _)) => format!("VM {name}"),
            None => format!("VM with ID {}", vm.0),
        }
    }

    /// A VM as of `revision`.
    pub(super) fn vm_at(&self, name: &VmName, revision: Revision) -> Option<Facts> {
        version_at(self.versions.get(name)?, revision)
    }

    /// All VMs as of `revision`, by name.
    pub(super) fn vms_at(&self, revision: Revision) -> impl Iterator<Item = (&VmName, Facts)> {
        self.versions.iter().filter_map(move |(name, versions)| Some((name, version_at(versions, revision)?)))
    }
}

fn version_at(versions: &[Version], revision: Revision) -> Option<Facts> {
    // Most reads are of the newest state.
    versions.iter().rev().find(|version| version.revision <= revision)?.facts
}

/// The VM that a command may delete, as it was before.
fn doomed(state: &State, command: &Command) -> Option<Vm> {
    match &command.action {
        Action::Client { write: Write::DeleteVm { name, .. }, .. } => state.vm(name).cloned(),
        _ => None,
    }
}

/// The effect of a command on the volumes of `before`.
fn deletion(state: &State, before: &Vm, command: &Command) -> Option<(VmId, Deletion)> {
    let Action::Client { write: Write::DeleteVm { keep_volumes, .. }, .. } = &command.action else {
        return None;
    };
    let after = state.vms.get(&before.name).filter(|vm| vm.id == before.id);
    let deletion = match (before.deleting, keep_volumes) {
        (false, _) if after.is_some_and(|vm| !vm.deleting) => return None,
        (false, true) => Deletion::Keeps,
        (false, false) => Deletion::Purges,
        (true, true) if after.is_none_or(|vm| vm.purging.is_empty()) && !before.purging.is_empty() => {
            Deletion::Spares
        }
        (true, _) => return None,
    };
    Some((before.id, deletion))
}

/// The VMs that a command may change. Any entry can end the turn of one VM in a roll-out, and begin that of another.
pub(super) fn names_of(state: &State, command: &Command) -> Vec<VmName> {
    let mut names = names_in(state, command);
    names.extend(state.vms.values().filter(|vm| vm.rollout.is_some()).map(|vm| vm.name.clone()));
    names
}

/// The VMs that a command is about.
fn names_in(state: &State, command: &Command) -> Vec<VmName> {
    let on_host = |node: &NodeId| {
        let host = state.hosts.get(node);
        let names = |host: &Host| {
            host.vms.values().chain(host.receiving.values()).chain(host.purging.values()).cloned().collect()
        };
        host.map(names)
    };
    match &command.action {
        Action::Client { write, .. } => match write {
            Write::CreateVm { name, .. }
            | Write::StartVm { name, .. }
            | Write::StopVm { name, .. }
            | Write::UpdateVm { name, .. }
            | Write::DeleteVm { name, .. }
            | Write::MoveVm { name, .. }
            | Write::ApplyVm { name, .. }
            | Write::PauseVm { name, .. }
            | Write::ChooseVolumes { name, .. } => vec![name.clone()],
            Write::MarkHostLost { node } => on_host(node).unwrap_or_default(),
            Write::CordonHost { .. }
            | Write::RemoveHost { .. }
            | Write::SetRecoveryKey { .. }
            | Write::Grant { .. }
            | Write::Revoke { .. }
            | Write::LogIn { .. } => Vec::new(),
        },
        Action::Assign { placements } | Action::MakeRoom { vms: placements, .. } => {
            placements.iter().map(|placement| placement.name.clone()).collect()
        }
        Action::Report { node, reports } => {
            let Some(host) = state.hosts.get(node) else { return Vec::new() };
            let name = |id: &VmId| {
                host.vms.get(id).or_else(|| host.receiving.get(id)).or_else(|| host.purging.get(id)).cloned()
            };
            reports.iter().filter_map(|report| name(&report.run.vm)).collect()
        }
        // A host that joins a restored cluster becomes available.
        Action::AddHost { node, .. }
        | Action::RecordVolumes { node, .. }
        | Action::MarkHostLost { node }
        | Action::MarkHostAvailable { node } => on_host(node).unwrap_or_default(),
        Action::RaiseLevel { .. } => state.vms.keys().cloned().collect(),
        Action::DropHost { .. }
        | Action::ChangeKeyring(_)
        | Action::SetLease { .. }
        | Action::EndEarlierLeases => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests;
