//! The controller's [notes](crate::notes): decisions in the log, and voters that do not answer.

use super::{Controller, LeaderState};
use crate::command::{Action, Command, Placement};
use crate::context::Context;
use crate::ids::NodeId;
use crate::notes::{Note, Noted};
use crate::request::Write;
use crate::spec::VmName;
use crate::state::{ChangeKind, State};
use crate::time::Duration;

/// A voter counts as silent after this part of a lease, in which it sends two heartbeats.
const SILENT_AFTER_PARTS: u64 = 4;

impl Controller {
    /// Notes the voters without which the leader has no majority, if that is why it steps down.
    pub(super) fn note_silent_voters(&self, leader: &LeaderState, ctx: &mut Context<'_>) {
        let Some(state) = self.state.as_ref().filter(|_| self.consensus.term() == leader.term) else {
            return;
        };
        let silence = |node: &NodeId| leader.leases.silence(*node, ctx.now.boot);
        let is_silent = |node: &NodeId| {
            *node != ctx.id() && silence(node).0 >= state.settings.lease_ttl.0 / SILENT_AFTER_PARTS
        };
        let silent: Vec<_> = self.voters().iter().copied().filter(is_silent).collect();
        if let Some(silent_for) = silent.iter().map(silence).min().filter(|_| self.is_needed(&silent)) {
            ctx.note(Note::NoMajority { silent, silent_for });
        }
    }

    /// Notes the voters that do not answer, if this one tries in vain to become the leader.
    pub(crate) fn note_missing_votes(&self, silent_for: Duration, ctx: &mut Context<'_>) {
        let silent = self.consensus.missing_votes();
        if self.is_needed(&silent) {
            ctx.note(Note::NoMajority { silent, silent_for });
        }
    }

    /// Whether there is no majority without these voters.
    fn is_needed(&self, voters: &[NodeId]) -> bool {
        !voters.is_empty() && 2 * voters.len() >= self.voters().len()
    }
}

/// The last hosts of the VMs that a command assigns.
pub(super) fn origins(state: &State, command: &Command) -> Vec<Option<NodeId>> {
    let Action::Assign { placements } = &command.action else { return Vec::new() };
    placements.iter().map(|placement| state.vm(&placement.name)?.last_host).collect()
}

/// Notes the decisions in a command that has changed the state.
pub(super) fn applied(state: &State, command: &Command, origins: &[Option<NodeId>], ctx: &mut Context<'_>) {
    let (at, by, revision) = (command.at, ctx.id(), state.revision);
    let mut note = |note| ctx.out.notes.push(Noted { at, by, revision, note });
    let is_on = |vm: &VmName, to| state.vm(vm).and_then(|vm| vm.assigned).is_some_and(|(node, _)| node == to);
    let newest = state.changes.iter().next_back();
    // A new VM does not run yet, and clients create thousands of them.
    if let Some(change) =
        newest.filter(|change| change.revision == revision && change.kind != ChangeKind::VmCreated)
    {
        note(Note::Requested(change.clone()));
    }
    match &command.action {
        Action::MarkHostLost { node } => note(Note::Lost { host: *node }),
        Action::MarkHostAvailable { node } => note(Note::Available { host: *node }),
        Action::Assign { placements } => {
            for (placement, from) in
                placements.iter().zip(origins).filter(|(new, _)| is_on(&new.name, new.to))
            {
                note(Note::Assigned { vm: placement.name.clone(), from: *from, to: placement.to });
            }
        }
        Action::Client { write: Write::StartVm { name, .. }, placement: Placement::On(to), .. }
            if is_on(name, *to) =>
        {
            note(Note::Assigned { vm: name.clone(), from: None, to: *to });
        }
        Action::MakeRoom { name, vms } => {
            let stopped =
                vms.iter().filter(|vm| state.vm(&vm.name).is_some_and(|found| found.moves_to == Some(vm.to)));
            stopped.for_each(|vm| note(Note::MadeRoom { vm: vm.name.clone(), other: name.clone() }));
        }
        _ => {}
    }
}
