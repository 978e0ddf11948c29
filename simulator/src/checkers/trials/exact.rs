//! The comparison of a command's result with that of the model.

use std::fmt::Debug;

use blixard_node::command::Command;
use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::state::sessions::Answer;
use blixard_node::state::{Host, State, Vm};

use crate::checkers::model::next::Next;

/// Returns the first of these fields in which two values differ.
macro_rules! compare {
    ($got:ident, $expected:ident: $($field:ident)*) => {
        $(same(stringify!($field), &$got.$field, &$expected.$field)?;)*
    };
}

pub(super) fn same<T: PartialEq + Debug>(what: &str, got: &T, expected: &T) -> Result<(), String> {
    if got == expected { Ok(()) } else { Err(format!("{what} {got:?} instead of {expected:?}")) }
}

/// Applies a command. The error is the first difference from the model.
pub(super) fn apply(state: &mut State, command: &Command) -> Result<Option<Answer>, String> {
    let next = Next::after(state, command);
    let (hash, changes, old) = (state.hash(), state.changes.iter().len() as u64, state.vms.clone());
    let mut applied = state.apply(Revision(state.revision.0 + 1), command);
    let expected = next.outcome.clone().map(|outcome| outcome.map(|generation| (state.revision, generation)));
    same("the answer", &applied.answer.clone().map(without_text), &expected.map(without_text))?;
    objects(state, &next.state)?;
    applied.changed_hosts.sort_unstable();
    same("news for the hosts", &applied.changed_hosts, &next.told.iter().copied().collect())?;
    record(state, command, &next, changes)?;
    if state.hash() == hash && old.values().zip(state.vms.values()).any(|(old, new)| vm(old, new).is_err()) {
        return Err("the same hash for another state".into());
    }
    Ok(applied.answer)
}

fn without_text(mut answer: Answer) -> Answer {
    if let Err(
        RequestError::InvalidSpec { reason: text }
        | RequestError::CannotUpdate { reason: text, .. }
        | RequestError::BelowLevel { what: text, .. },
    ) = &mut answer
    {
        text.clear();
    }
    answer
}

fn objects(got: &State, expected: &State) -> Result<(), String> {
    compare!(got, expected: level removed settings);
    same("the VMs", &Vec::from_iter(got.vms.keys()), &Vec::from_iter(expected.vms.keys()))?;
    same("the hosts", &Vec::from_iter(got.hosts.keys()), &Vec::from_iter(expected.hosts.keys()))?;
    for (got, expected) in got.vms.values().zip(expected.vms.values()) {
        vm(got, expected).map_err(|what| format!("VM {} with {what}", got.name))?;
    }
    for ((NodeId(id), got), expected) in got.hosts.iter().zip(expected.hosts.values()) {
        host(got, expected).map_err(|what| format!("host {id} with {what}"))?;
    }
    Ok(())
}

fn vm(got: &Vm, expected: &Vm) -> Result<(), String> {
    if std::ptr::eq(got, expected) {
        return Ok(());
    }
    compare!(got, expected: id spec generation wanted deleting assigned epoch ended adjusted paused rollout);
    compare!(got, expected: last_host volumes_on moves_to receiver hosts purging address artifact);
    compare!(got, expected: phase reason since restarts observed_generation health transitions);
    Ok(())
}

fn host(got: &Host, expected: &Host) -> Result<(), String> {
    compare!(got, expected: spec incarnation cordoned cordon_reason leaving lost off awaited volumes);
    compare!(got, expected: assignments_revision);
    Ok(())
}

/// `before` is the number of changes that were recorded before the command.
fn record(state: &State, command: &Command, next: &Next, before: u64) -> Result<(), String> {
    let newest = state.changes.iter().next_back().filter(|change| change.revision == state.revision);
    let got = newest.map(|change| (change.kind, &change.target, change.at));
    same("the change", &got, &next.change.as_ref().map(|(kind, target)| (*kind, target, command.at)))?;
    let count = (before + u64::from(got.is_some())).min(state.settings.changes_max);
    same("a record of length", &(state.changes.iter().len() as u64), &count)
}
