//! Requests: a process answers each request that reaches it, once, and every refusal is justified. The log has
//! each write as its client has sent it.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, RequestId, Revision, Ticket};
use blixard_node::recovery::{backup_head, read_backup};
use blixard_node::request::{Consistency, Reply, Request, Response, Write};
use blixard_node::state::State;
use blixard_node::state::hash::hash_of;
use blixard_node::state::sessions::Answer;
use blixard_node::stored::Snapshot;

use super::applied::StateHashes;
use super::missing::Missing;
use super::model::updates::{has_lost_secrets, next_spec};
use super::model::{limits, writes};
use super::replay::Replay;
use super::{Finding, reads};
use crate::workload::history::revision_of;
use crate::workload::{kind_of, write_of};

#[derive(Debug, Default)]
pub(super) struct Requests {
    open: BTreeMap<(NodeId, Ticket), Open>,
    /// The first write that arrived under each ID.
    writes: BTreeMap<RequestId, Write>,
    /// The callers that have sent each ID.
    callers: BTreeMap<RequestId, Vec<Caller>>,
    /// The writes that were applied, in this order.
    applied: Vec<RequestId>,
    answers: BTreeMap<RequestId, Answer>,
}

#[derive(Debug)]
struct Open {
    caller: Caller,
    request: Request,
    /// The newest revision when the request arrived.
    since: Revision,
}

impl Requests {
    pub(super) fn arrived(
        &mut self,
        at: (NodeId, Ticket),
        caller: Caller,
        request: &Request,
        since: Revision,
    ) {
        if let Request::Write { id, write } = request {
            self.writes.entry(*id).or_insert_with(|| write.clone());
            self.callers.entry(*id).or_default().push(caller);
        }
        self.open.insert(at, Open { caller, request: request.clone(), since });
    }

    /// A new process knows nothing of earlier requests.
    pub(super) fn opened(&mut self, node: NodeId) {
        self.open.retain(|(at, _), _| *at != node);
    }

    /// The write that was applied `age` writes before the newest one.
    pub(super) fn applied_write(&self, age: usize) -> Option<(RequestId, &Write)> {
        let id = self.applied.iter().rev().nth(age)?;
        Some((*id, self.writes.get(id)?))
    }

    /// The log has a write of a person. It must name that person, because the roles are checked again.
    pub(super) fn check_caller(&self, id: RequestId, by: Option<Caller>) -> Result<(), Finding> {
        let people =
            self.callers.get(&id).filter(|all| all.iter().all(|caller| matches!(caller, Caller::Key(_))));
        match people {
            Some(people) if by.is_none_or(|by| !people.contains(&by)) => {
                Err(Finding::new("access", "the log names another caller than the one of the request".into()))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn applied(&mut self, id: RequestId, write: &Write, answer: Answer) -> Result<(), Finding> {
        self.applied.push(id);
        self.answers.insert(id, answer);
        if self
            .writes
            .get(&id)
            .is_none_or(|sent| sent == write || without_secrets(sent) == without_secrets(write))
        {
            return Ok(());
        }
        let message =
            format!("the log has another \"{}\" request than its client has sent", write_of(write).0);
        Err(Finding::new("requests", message))
    }

    /// The answers that a process still has to give.
    pub(super) fn unanswered(&self, node: NodeId) -> impl Iterator<Item = Missing> {
        self.open.range((node, Ticket(0))..=(node, Ticket(u64::MAX))).take(1).map(
            move |((_, ticket), open)| {
                let problem = format!("a \"{}\" request has no answer", kind_of(&open.request));
                Missing::new(problem, node, format!("answer request {}", ticket.0))
            },
        )
    }

    pub(super) fn answered(
        &mut self,
        (node, ticket): (NodeId, Ticket),
        reply: &Reply,
        (replay, hashes): (&Replay, &StateHashes),
    ) -> Result<(), Finding> {
        let wrong =
            |what: String| Err(Finding::new("requests", format!("host {} {what}", node.0)).nodes([node]));
        let Some(open) = self.open.remove(&(node, ticket)) else {
            return wrong(format!("answered request {} a second time", ticket.0));
        };
        let problem = match (&open.request, reply) {
            (Request::Write { write, .. }, Err(RequestError::CannotUpdate { .. }))
                if may_lack_secret(write, replay.state().filter(|state| state.revision == open.since)) =>
            {
                None
            }
            (Request::Write { id, write }, _) => self.wrong_answer(*id, write, reply, replay),
            (Request::Read { read, consistency }, Ok(response)) => revision_of(reply).and_then(|revision| {
                let state = replay.state().filter(|state| state.revision == revision);
                if state.is_some_and(|state| !reads::shows(state, open.caller, read, response)) {
                    return Some("it does not show the state of its revision");
                }
                // The answers about VMs are checked when their clients get them.
                let is_checked = matches!(response, Response::Vm { .. } | Response::Vms { .. });
                let is_old = revision < open.since && *consistency == Consistency::Linearizable;
                (is_old && !is_checked).then_some("it lacks changes from before the request")
            }),
            (Request::Backup { from }, Ok(Response::Backup(backup))) => wrong_backup(backup, *from, hashes),
            _ => None,
        };
        let Some(problem) = problem else { return Ok(()) };
        let answer = reply.as_ref().map_or_else(RequestError::code, |_| "a result");
        wrong(format!("answered a \"{}\" request with {answer}, but {problem}", kind_of(&open.request)))
    }

    fn wrong_answer(
        &self,
        id: RequestId,
        write: &Write,
        reply: &Reply,
        replay: &Replay,
    ) -> Option<&'static str> {
        let is_reused = self.writes.get(&id) != Some(write);
        let answer = match reply {
            Err(RequestError::IdReused { .. }) => {
                return (!is_reused).then_some("no other request has its ID");
            }
            Err(RequestError::SessionExpired { .. }) => {
                let state = replay.state().filter(|_| replay.is_complete())?;
                let later = self.answers.range(id..).take_while(|(other, _)| other.client == id.client);
                let later = later.filter(|(other, _)| other.sequence > id.sequence).count() as u64;
                let is_forgotten = id.born < state.sessions.floor() && !replay.has_session(id.client);
                let has_expired = is_forgotten || later >= state.settings.answers_max;
                return (!has_expired).then_some("its session has not expired");
            }
            Err(RequestError::BelowLevel { needs, level, .. }) if !is_reused => {
                // Without roles, every caller but an admin gets this answer.
                let is_about_roles = (needs.0, level.0) == (3, 1);
                let is_wrong = !is_about_roles && *needs != writes::level(write) || needs <= level;
                return is_wrong.then_some("the feature level is high enough");
            }
            Err(RequestError::InvalidSpec { .. }) if !limits::allow(write) => return None,
            Err(error) if writes::decides(error) => Err(error.clone()),
            Ok(Response::Written { revision, generation }) => Ok((*revision, *generation)),
            _ => return None,
        };
        match self.answers.get(&id) {
            _ if is_reused => Some("its ID belongs to another request"),
            Some(recorded) => (*recorded != answer).then_some("its entry had another result"),
            // A success without an entry violates durability, once the client gets it.
            None => (answer.is_err() && replay.is_complete()).then_some("no entry has refused it"),
        }
    }
}

/// Whether an update keeps a secret that its VM may not have. `state` is the one in which it was refused, if that
/// is known.
fn may_lack_secret(write: &Write, state: Option<&State>) -> bool {
    let Write::ApplyVm { name, spec, .. } = write else { return false };
    let old = state.and_then(|state| state.vms.get(name)).map(|vm| next_spec(vm).unwrap_or(&vm.spec));
    let old = old.filter(|old| {
        old.hypervisor == spec.hypervisor && !state.is_some_and(|it| has_lost_secrets(it, old))
    });
    spec.secrets.names().any(|secret| {
        spec.secrets.get(secret).is_some_and(|value| value.0.is_empty())
            && old.is_none_or(|old| old.secrets.names().all(|known| known != secret))
    })
}

/// Writes a backup as a file and reads it, then once more with a flipped bit.
fn wrong_backup(backup: &Snapshot, from: Revision, hashes: &StateHashes) -> Option<&'static str> {
    let mut file = [backup_head(backup), backup.data.clone()].concat();
    let hash_in = |file: &[u8]| read_backup(&file.to_vec().into()).ok().map(|saved| saved.state.hash());
    let hash = hash_in(&file);
    let differs = hashes.record(Revision(backup.index)).is_some_and(|record| Some(record.state_hash) != hash);
    if differs || backup.index < from.0 {
        return Some("it is too old, or not the state of its revision");
    }
    let place = hash_of(&hash) % file.len() as u64;
    file[place as usize] ^= 1;
    hash_in(&file).is_some().then_some("its file is accepted with a flipped bit")
}

/// A write with only the names of its secrets. The leader seals their values.
pub(super) fn without_secrets(write: &Write) -> Write {
    let mut write = write.clone();
    if let Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. } =
        &mut write
    {
        Arc::make_mut(spec).secrets = spec.secrets.hidden();
    }
    write
}
