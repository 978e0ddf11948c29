//! Refusals: a leader that is up to date tells a client to try again only for a reason. Clients do try again, so
//! nothing else would notice.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::error::RequestError;
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::request::{Reply, Request, Response, Write};
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};
use crate::backends::raft_types::{HEARTBEAT_RESPONSE, type_of};

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The last applied and the last entry after the last turn, if the node led and was up to date.
    log: Option<(u64, u64)>,
    /// The requests that have arrived since then, each with `log` at that time.
    asked: BTreeMap<Ticket, (Request, (u64, u64))>,
    /// A follower has answered in this turn, so a confirmation may have ended.
    has_answer: bool,
}

impl Rule for Refusals {
    fn input(&mut self, _: Time, input: &Input) {
        self.has_answer |=
            matches!(input, Input::Deliver(message, _) if type_of(message) == Some(HEARTBEAT_RESPONSE));
        if let (Input::Request { ticket, request, .. }, Some(log)) = (input, self.log) {
            self.asked.insert(*ticket, (Request::clone(request), log));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let log = turn.node.consensus();
        self.log = (log.is_leader && turn.is_up_to_date()).then_some((log.applied, log.last_index));
        let has_answer = std::mem::take(&mut self.has_answer);
        if !turn.leads_on {
            let asked = std::mem::take(&mut self.asked);
            let is_final = |(ticket, reply): &(Ticket, Reply)| {
                matches!(reply, Err(RequestError::UnknownCaller | RequestError::RoleTooLow { .. }))
                    && matches!(asked.get(ticket), Some((Request::Write { .. }, _)))
            };
            let is_unconfirmed = !has_answer && !turn.has_applied() && turn.replies.iter().any(is_final);
            return turn.first_wrong(
                "access",
                &[(is_unconfirmed, "refused a caller by its old roles when it stepped down")],
            );
        }
        for (ticket, reply) in turn.replies {
            if self.asked.remove(ticket).is_some_and(|(request, log)| is_wrong(turn, &request, log, reply)) {
                return turn
                    .wrong("requests", format!("leads, but gave this answer without a reason: {reply:?}"));
            }
        }
        Ok(())
    }
}

fn is_wrong(turn: &Turn<'_>, request: &Request, (applied, last): (u64, u64), reply: &Reply) -> bool {
    match (reply, request) {
        (Err(RequestError::NoLeader), Request::Backup { from }) => from.0 <= applied,
        // Secrets wait for the keyring.
        (
            Err(RequestError::NoLeader),
            Request::Write {
                write:
                    Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. },
                ..
            },
        ) => spec.secrets.is_empty(),
        (Err(RequestError::NoLeader), _) => true,
        // Each try is an entry.
        (Err(RequestError::Overloaded { what, max }), _) if what == RequestError::PLACEMENTS => {
            *max == 0 || turn.node.consensus().last_index - last < *max
        }
        (Ok(Response::Transferring { to }), Request::TransferLeader { to: asked }) => {
            asked.map_or(*to == turn.node.id(), |asked| asked != *to)
                || (!turn.has_applied() && !turn.node.membership().voters.contains(to))
        }
        _ => false,
    }
}
