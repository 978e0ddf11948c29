//! Answers: the state accepts exactly the writes that the model accepts, and each of them has its effect. It
//! remembers the answers of as many clients as its settings say.

use std::collections::BTreeMap;

use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, Revision};
use blixard_node::level::Level;
use blixard_node::request::Write;
use blixard_node::state::State;
use blixard_node::state::sessions::Answer;

use super::model::writes;
use crate::workload::write_of;

/// Compares the answer to a new write with the `expected` one. `state` is the one after the write.
pub(super) fn check(
    state: &State,
    write: &Write,
    expected: &Result<(), RequestError>,
    answer: &Answer,
) -> Result<(), String> {
    match (answer, expected) {
        (Ok(_), _) if writes::level(write) > state.level => return Err("needs a higher feature level".into()),
        (Err(error), _) if !writes::decides(error) => {}
        (Err(RequestError::InvalidSpec { .. }), Err(RequestError::InvalidSpec { .. })) => {}
        (Err(RequestError::CannotUpdate { .. }), Err(RequestError::CannotUpdate { .. })) => {}
        (Err(error), Err(expected)) if error == expected => {}
        (Err(error), Ok(())) => return Err(format!("was refused without a reason: {error}")),
        (_, Err(expected)) => return Err(format!("did not get this error: {expected}")),
        (Ok(_), Ok(())) if !writes::has_effect(state, write) => {
            return Err("succeeded without its effect".into());
        }
        (Ok(_), Ok(())) => {}
    }
    let recorded = state.changes.iter().next_back().filter(|change| change.revision == state.revision);
    let is_recorded =
        recorded.is_some_and(|change| write_of(write).1.is_none_or(|vm| change.target == vm.as_str()));
    if state.level >= Level::PEOPLE && is_recorded != answer.is_ok() {
        return Err("does not agree with the record of changes".into());
    }
    Ok(())
}

/// The last write of each client with a session.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    used: BTreeMap<ClientId, Revision>,
    floor: Revision,
}

impl Sessions {
    pub(super) fn has(&self, client: ClientId) -> bool {
        self.used.contains_key(&client)
    }

    /// Checks the sessions after a new write. All earlier writes must have been seen.
    pub(super) fn check(&mut self, state: &State, client: ClientId) -> Result<(), String> {
        self.used.insert(client, state.revision);
        if self.used.len() as u64 > state.settings.sessions_max {
            self.floor = self.used.values().copied().min().unwrap_or_default();
            self.used.retain(|_, used| *used > self.floor);
        }
        let (got, expected) =
            ((state.sessions.len(), state.sessions.floor().0), (self.used.len(), self.floor.0));
        if got == expected {
            return Ok(());
        }
        Err(format!(
            "left {} sessions after revision {}, not {} after {}",
            got.0, got.1, expected.0, expected.1
        ))
    }
}
