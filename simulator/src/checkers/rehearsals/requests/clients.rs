//! The requests of a step, each with the answer that it must get.

use std::collections::BTreeMap;

use blixard_node::access::{Caller, UserRole};
use blixard_node::command::{Action, Command};
use blixard_node::error::RequestError as Error;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::request::{ClusterView, Consistency, Reply, Request, Response, Write};
use blixard_node::rng::Rng;
use blixard_node::state::State;
use blixard_node::state::sessions::Answer;

use super::super::{Verdict, rules};
use super::leader::{Entry, Leader};
use super::reads::{self, permit, plain};
use super::vault::Vault;
use super::{Outcome, hosts, writes};
use crate::checkers::model::writes::decides;
use crate::checkers::requests::without_secrets;
use crate::workload::kind_of;

pub(super) struct Ask {
    pub(super) caller: Option<Caller>,
    /// The member that passes the request on.
    pub(super) through: Option<NodeId>,
    pub(super) request: Request,
}

/// The way of a request through the leader.
enum Fate {
    Answered(Reply),
    /// The refusal waits in the queue, until the leader is confirmed.
    Refused(Error),
    Proposed,
    Read {
        is_queued: bool,
    },
    Backup(Revision),
    /// A person's transfer waits in the queue like a read.
    Transfer(Option<NodeId>),
}

/// A write that was applied, with its caller and its answer.
type Done = (Option<Caller>, Write, Answer);

#[derive(Default)]
pub(super) struct Clients {
    numbers: u64,
    open: BTreeMap<(Option<NodeId>, Ticket), (Ask, Fate)>,
    done: BTreeMap<RequestId, Done>,
    /// A client has sent secrets while the leader had no key for them.
    needs_key: bool,
    /// The newest status of the cluster.
    pub(super) status: Option<Box<ClusterView>>,
}

fn has_key(leader: &Leader) -> bool {
    leader.state().keyring.copies.iter().any(|copy| copy.reader.node == leader.id())
}

/// The answer of `me`, which is the only voter, to a request for a transfer.
fn transfer(state: &State, caller: Option<Caller>, me: NodeId, to: Option<NodeId>) -> Reply {
    permit(state, caller, UserRole::Admin)?;
    match to {
        None => Err(Error::LastHost { node: me }),
        Some(to) if to == me => Ok(Response::Transferring { to }),
        Some(node) => Err(Error::NotAVoter { node }),
    }
}

fn reply(answer: &Answer) -> Reply {
    answer.as_ref().map(|&(revision, generation)| Response::Written { revision, generation }).map_err(plain)
}

impl Clients {
    /// The clients of a cluster that is restored from this one.
    pub(super) fn copy(&self) -> Self {
        Self { numbers: self.numbers, done: self.done.clone(), needs_key: self.needs_key, ..Self::default() }
    }

    pub(super) fn next_id(&mut self) -> RequestId {
        self.numbers += 1;
        RequestId { client: ClientId(self.numbers / 8), sequence: self.numbers, born: Revision(0) }
    }

    pub(super) fn answered_write(&self, rng: &mut Rng) -> Option<(RequestId, &Done)> {
        self.done.iter().rev().nth(rng.below(8) as usize).map(|(id, done)| (*id, done))
    }

    pub(super) fn send(&mut self, ask: Ask, leader: &Leader) -> Input {
        self.numbers += 1;
        let (ticket, caller, request) = (self.numbers, ask.caller, Box::new(ask.request.clone()));
        let input = match ask.through {
            Some(node) => hosts::message(leader.state(), node, Body::Forward { ticket, caller, request }),
            None => {
                Input::Request { ticket: Ticket(ticket), caller: caller.expect("a local caller"), request }
            }
        };
        let fate = self.fate(&ask, leader);
        self.open.insert((ask.through, Ticket(ticket)), (ask, fate));
        input
    }

    fn fate(&mut self, Ask { caller, through, request }: &Ask, leader: &Leader) -> Fate {
        let (state, me, max) = (leader.state(), leader.id(), leader.node().config().limits.requests_max);
        let is_queued = |fate: &Fate| {
            matches!(
                fate,
                Fate::Refused(_) | Fate::Proposed | Fate::Transfer(_) | Fate::Read { is_queued: true }
            )
        };
        let is_full = self.open.values().filter(|(_, fate)| is_queued(fate)).count() >= max;
        match *request {
            _ if matches!(caller, Some(Caller::User { node, .. }) if state.removed.contains(node)) => {
                Fate::Answered(Err(Error::UnknownCaller))
            }
            Request::Read { consistency: Consistency::Stale, .. } if through.is_none() => {
                Fate::Read { is_queued: false }
            }
            Request::Backup { from } if through.is_none() && from > state.revision => {
                Fate::Answered(Err(Error::NoLeader))
            }
            Request::Backup { from } if through.is_none() => permit(state, *caller, UserRole::Admin)
                .map_or_else(|error| Fate::Answered(Err(error)), |_| Fate::Backup(from)),
            _ if is_full => Fate::Answered(Err(Error::Overloaded { what: String::new(), max: max as u64 })),
            Request::Backup { .. } => Fate::Answered(Err(Error::NoLeader)),
            Request::Read { .. } => Fate::Read { is_queued: true },
            Request::TransferLeader { to } if matches!(caller, Some(Caller::Key(_))) => Fate::Transfer(to),
            Request::TransferLeader { to } => Fate::Answered(transfer(state, *caller, me, to)),
            Request::Write { id, ref write } => self.fate_of_write(*caller, id, write, leader),
        }
    }

    fn fate_of_write(
        &mut self,
        caller: Option<Caller>,
        id: RequestId,
        write: &Write,
        leader: &Leader,
    ) -> Fate {
        let (state, spec) = (leader.state(), writes::spec_of(write));
        if let Some((_, first, answer)) = self.done.get(&id) {
            let is_same = without_secrets(first) == without_secrets(write);
            return Fate::Answered(if is_same {
                reply(answer)
            } else {
                Err(Error::IdReused { sequence: id.sequence })
            });
        }
        if let Some(error) = writes::forbidden(state, caller, (id, write), leader.now().wall) {
            return Fate::Refused(error);
        }
        if let Some(error) = writes::invalid(state, write) {
            return Fate::Answered(Err(error));
        }
        let Some((name, _)) = spec.filter(|(_, spec)| !spec.secrets.is_empty()) else {
            return Fate::Proposed;
        };
        // The secrets of a spec that is not applied yet would be the ones to keep.
        let waits = matches!(write, Write::ApplyVm { .. })
            && self.open.values().any(|open| match open {
                (Ask { request: Request::Write { write, .. }, .. }, Fate::Proposed) => {
                    writes::spec_of(write).is_some_and(|(other, _)| other == name)
                }
                _ => false,
            });
        if let Some(error) = writes::nothing_to_keep(state, write).filter(|_| !waits) {
            return Fate::Refused(error);
        }
        self.needs_key |= !has_key(leader);
        if waits || !has_key(leader) { Fate::Answered(Err(Error::NoLeader)) } else { Fate::Proposed }
    }

    pub(super) fn applied(&mut self, entry: &Entry, leader: &Leader, vault: &mut Vault) -> Verdict {
        let Command { at, by, action } = &entry.command;
        rules(&[(*at != leader.now().wall, "logs a wrong time")])?;
        let Action::Client { id, write: logged, .. } = action else {
            return rules(&[(by.is_some(), "logs a caller for its own command")]);
        };
        let proposed = self.open.values().find_map(|(ask, fate)| match (&ask.request, fate) {
            (Request::Write { id: own, write }, Fate::Proposed) if own == id => Some((ask.caller, write)),
            _ => None,
        });
        let (caller, sent) = proposed.ok_or("logs a write that it must refuse, or has answered before")?;
        rules(&[
            (*by != caller, "logs a write with another caller"),
            (without_secrets(sent) != without_secrets(logged), "logs another write than its client has sent"),
        ])?;
        match writes::spec_of(sent).zip(writes::spec_of(logged)) {
            Some(((name, spec), (_, logged))) if matches!(sent, Write::ApplyVm { .. }) => {
                vault.updated(&leader.states[0], name, spec, &logged.secrets)?;
            }
            Some(((_, spec), (_, logged))) => vault.sealed(spec.secrets.clone(), &logged.secrets)?,
            None => {}
        }
        let Some(answer) = &entry.answer else { return Ok(()) };
        judge_answer(entry, (*id, logged), answer, leader)?;
        self.done.insert(*id, (caller, sent.clone(), answer.clone()));
        Ok(())
    }

    pub(super) fn answered(
        &mut self,
        to: (Option<NodeId>, Ticket),
        got: &Reply,
        leader: &Leader,
        vault: &Vault,
    ) -> Outcome {
        let (Ask { caller, request, .. }, fate) = self.open.remove(&to).ok_or("answers a request twice")?;
        let is = |expected: Reply| got.clone().map_err(|error| plain(&error)) == expected;
        let is_right = match (fate, &request) {
            (Fate::Answered(expected), _) => is(expected),
            (Fate::Refused(error), _) => is(Err(error)),
            (Fate::Transfer(to), _) => {
                leader.states.iter().any(|state| is(transfer(state, caller, leader.id(), to)))
            }
            (Fate::Backup(from), _) => matches!(got, Ok(Response::Backup(backup)) if backup.index >= from.0),
            (Fate::Proposed, Request::Write { id, write }) => match self.done.get(id) {
                Some((.., answer)) => is(reply(answer)),
                // The caller may have lost its role before the leader placed the VM again.
                None => leader
                    .states
                    .iter()
                    .filter_map(|state| writes::forbidden(state, caller, (*id, write), leader.now().wall))
                    .any(|error| is(Err(error))),
            },
            _ => leader.states.iter().any(|state| reads::is_answer(state, (caller, &request), got, vault)),
        };
        if let Ok(Response::Cluster(view)) = got {
            self.status = Some(view.clone());
        }
        let words = got.as_ref().map_or_else(Error::code, |_| "a result");
        if is_right {
            Ok(())
        } else {
            Err(format!("wrongly answers a \"{}\" request with {words}", kind_of(&request)))
        }
    }

    pub(super) fn finish(&mut self, leader: &Leader) -> Verdict {
        rules(&[
            (!self.open.is_empty(), "does not answer a request"),
            (
                std::mem::take(&mut self.needs_key) && !has_key(leader),
                "makes no key for the secrets of a client",
            ),
        ])
    }
}

/// The checkers of a run judge the errors about VMs and hosts.
fn judge_answer(
    entry: &Entry,
    (id, write): (RequestId, &Write),
    answer: &Answer,
    leader: &Leader,
) -> Verdict {
    let (Command { at, by, .. }, [before, after]) =
        (&entry.command, [0, 1].map(|it| &leader.states[entry.before + it]));
    let expected = writes::forbidden(before, *by, (id, write), *at)
        .or_else(|| writes::about_people(before, *by, write, *at));
    let is_modelled = |error: &Error| {
        decides(error) || matches!((error, write), (Error::NoHostFits { .. }, Write::MoveVm { .. }))
    };
    let is_right = match answer.as_ref().err() {
        Some(error) if expected.is_none() => is_modelled(error),
        error => error == expected.as_ref(),
    };
    let recorded =
        after.changes.iter().next_back().map(|it| (it.revision, it.at, (it.kind, it.target.clone())));
    rules(&[
        (!is_right, "gives a write a wrong answer about access"),
        (
            answer.is_ok() && recorded != Some((after.revision, *at, writes::change(write))),
            "records a wrong change",
        ),
    ])
}
