//! Notes: a replica notes each decision in the log, with the leader's time, and nothing else.

use blixard_node::codec::decode_command;
use blixard_node::command::{Action, Command, VmPlacement};
use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::ids::{Epoch, Revision};
use blixard_node::notes::{Note, Noted};
use blixard_node::state::ChangeKind;

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The hash of the state after the last entry.
    hash: Option<u64>,
}

impl Rule for Notes {
    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        for event in turn.events {
            let (Event::Applied { revision, state_hash, .. } | Event::Restored { revision, state_hash }) =
                event
            else {
                continue;
            };
            let before = self.hash.replace(*state_hash).filter(|_| matches!(event, Event::Applied { .. }));
            let command =
                || decode_command(turn.node.log_data(revision.0).filter(|data| !data.is_empty())?).ok();
            let notes: Vec<&Noted> = turn.notes.iter().filter(|noted| noted.revision == *revision).collect();
            let is_right = match before {
                None => true,
                Some(before) if before == *state_hash => notes.is_empty(),
                Some(_) => command().is_none_or(|command| tells(turn, *revision, &command, &notes)),
            };
            if !is_right {
                return turn.wrong("status", format!("has wrong notes about entry {}", revision.0));
            }
        }
        Ok(())
    }
}

fn tells(turn: &Turn<'_>, revision: Revision, command: &Command, notes: &[&Noted]) -> bool {
    let has = |note: Note| notes.iter().any(|noted| noted.note == note);
    let state = turn.node.state().filter(|state| state.revision == revision);
    let is_noted = |seat: &VmPlacement| {
        let vm = state.and_then(|state| state.vms.get(&seat.name));
        let is_it = |noted: &&Noted| matches!(&noted.note, Note::Assigned { vm, to, .. } if (vm, *to) == (&seat.name, seat.to));
        vm.is_none_or(|vm| vm.assigned != Some((seat.to, Epoch(seat.epoch.0 + 1)))) || notes.iter().any(is_it)
    };
    let change = state.and_then(|state| state.changes.iter().next_back());
    let change = change.filter(|change| change.revision == revision && change.kind != ChangeKind::VmCreated);
    notes.iter().all(|noted| (noted.at, noted.by) == (command.at, turn.node.id()))
        && change.is_none_or(|change| has(Note::Requested(change.clone())))
        && match &command.action {
            Action::MarkHostLost { node } => has(Note::Lost { host: *node }),
            Action::MarkHostAvailable { node } => has(Note::Available { host: *node }),
            Action::Assign { placements } => placements.iter().all(is_noted),
            Action::MakeRoom { name, vms } => {
                vms.iter().any(|vm| has(Note::MadeRoom { vm: vm.name.clone(), other: name.clone() }))
            }
            _ => true,
        }
}
