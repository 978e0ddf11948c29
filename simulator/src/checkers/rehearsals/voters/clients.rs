//! Clients, and the answers that they may get.

use std::collections::BTreeMap;

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::command::{Action, Command};
use blixard_node::error::RequestError as Error;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::request::{Reply, Request, Response, Write};
use blixard_node::secrets::{Secret, Secrets};
use blixard_node::state::State;
use blixard_node::state::sessions::Answer;

use super::super::{Verdict, rules};
use super::ledger::Ledger;

pub(super) const SECRET: &str = "password";

/// A write with all its attempts. Its place in the list is its client's ID.
struct Wish {
    caller: Caller,
    write: Write,
    /// The attempts that were not answered with "no effect".
    attempts: u32,
    answer: Option<Answer>,
}

/// A request without an answer.
pub(super) struct Ask {
    pub(super) host: NodeId,
    request: Request,
    /// The cluster's revision when it was sent.
    revision: Revision,
    /// Whether the caller is an admin, unless that has changed since.
    is_admin: Option<bool>,
}

#[derive(Default)]
pub(super) struct Clients {
    wishes: Vec<Wish>,
    pub(super) open: BTreeMap<Ticket, Ask>,
    tickets: u64,
    /// The secret of each spec, by its payload.
    secrets: BTreeMap<String, Secret>,
}

impl Clients {
    pub(super) fn count(&self) -> usize {
        self.wishes.len()
    }

    pub(super) fn add(&mut self, caller: Caller, write: Write) -> usize {
        self.wishes.push(Wish { caller, write, attempts: 0, answer: None });
        self.count() - 1
    }

    pub(super) fn attempt(&mut self, number: usize) -> (Caller, Request) {
        let wish = &mut self.wishes[number];
        wish.attempts += 1;
        let id = RequestId { client: ClientId(number as u64), sequence: 1, born: Revision(0) };
        (wish.caller, Request::Write { id, write: wish.write.clone() })
    }

    pub(super) fn ask(&mut self, node: &Node, (caller, request): (Caller, Request), state: &State) -> Input {
        self.tickets += 1;
        let is_admin = Some(super::is_admin(caller, state));
        let ask = Ask { host: node.id(), request: request.clone(), revision: state.revision, is_admin };
        self.open.insert(Ticket(self.tickets), ask);
        Input::Request { ticket: Ticket(self.tickets), caller, request: Box::new(request) }
    }

    fn sent_secret(&self, id: RequestId) -> Option<&Secret> {
        let Write::ApplyVm { spec, .. } = &self.wishes[id.client.0 as usize].write else { return None };
        spec.secrets.get(SECRET)
    }

    /// Applies a committed command. An empty secret keeps the value that it has at this place in the log.
    pub(super) fn apply(&mut self, state: &mut State, command: &Command) {
        if let Action::Client { id, write: Write::ApplyVm { name, spec, .. }, .. } = &command.action
            && let Some((vm, sent)) = state.vm(name).zip(self.sent_secret(*id))
            && self.wishes[id.client.0 as usize].answer.is_none()
        {
            let kept = self.secrets.get(&vm.newest_spec().payload).filter(|_| sent.0.is_empty());
            let value = kept.unwrap_or(sent).clone();
            self.secrets.entry(spec.payload.clone()).or_insert(value);
        }
        let answer = state.apply(state.revision, command).answer;
        if let Action::Client { id, write, .. } = &command.action {
            let wish = &mut self.wishes[id.client.0 as usize];
            wish.answer = wish.answer.take().or(answer);
            if matches!(write, Write::Grant { .. }) {
                self.open.values_mut().for_each(|ask| ask.is_admin = None);
            }
        }
    }

    pub(super) fn judge_secrets(&self, payload: &str, secrets: &Secrets) -> Verdict {
        let Some(right) = self.secrets.get(payload) else { return Ok(()) };
        rules(&[
            (matches!(secrets, Secrets::Sealed { .. }), "gives a host secrets that it cannot open"),
            (right.0.is_empty(), "keeps a secret that does not exist"),
            (secrets.get(SECRET) != Some(right), "gives a VM another secret than its clients have set"),
        ])
    }

    pub(super) fn judge_reply(&mut self, ticket: Ticket, reply: &Reply, ledger: &Ledger) -> Verdict {
        let ask = self.open.remove(&ticket).ok_or("answers a request twice")?;
        let is_forbidden = matches!(reply, Err(Error::RoleTooLow { .. }));
        match (&ask.request, reply) {
            (Request::Write { id, .. }, _) => self.wishes[id.client.0 as usize].judge(&ask, reply),
            (Request::Read { .. }, Ok(Response::Cluster(view))) => {
                rules(&[(view.revision < ask.revision, "answers a read without a committed write")])
            }
            (_, Ok(_)) if ask.is_admin == Some(false) => Err("serves a caller whose role is too low"),
            (Request::Backup { from }, Ok(Response::Backup(snapshot))) => {
                rules(&[(snapshot.index < from.0, "makes a backup without a committed write")])?;
                ledger.judge_snapshot(snapshot)
            }
            _ => rules(&[(is_forbidden && ask.is_admin == Some(true), "refuses an admin")]),
        }
    }

    pub(super) fn judge_effects(&self) -> Verdict {
        let is_denied = |wish: &Wish| wish.attempts == 0 && wish.answer.is_some();
        rules(&[(self.wishes.iter().any(is_denied), "says that a write has no effect, and it has one")])
    }
}

impl Wish {
    fn judge(&mut self, ask: &Ask, reply: &Reply) -> Verdict {
        match reply {
            Ok(Response::Written { revision, generation }) => rules(&[(
                self.answer != Some(Ok((*revision, *generation))),
                "confirms a write that is not committed",
            )]),
            Err(Error::NoLeader) => {
                self.attempts -= 1;
                Ok(())
            }
            Err(Error::Unknown { .. } | Error::Overloaded { .. }) => Ok(()),
            // Each member decides with the level that it knows.
            Err(Error::BelowLevel { .. }) => Ok(()),
            Err(Error::RoleTooLow { .. }) if ask.is_admin == Some(true) && self.answer.is_none() => {
                Err("refuses an admin")
            }
            _ => {
                let was_applied = matches!(self.answer, Some(Ok((revision, _))) if revision <= ask.revision);
                rules(&[(was_applied, "refuses the retry of a write that has taken effect")])
            }
        }
    }
}
