//! Access: everybody gets what their role permits, and nothing else.
//!
//! The checker has its own list of people, which it makes from the commands in the log.

use std::collections::BTreeMap;

use blixard_node::access::{Caller, PersonName, UserRole};
use blixard_node::command::{Action, Command};
use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::request::{Read, Reply, Request, Response, Write};
use blixard_node::state::{Author, State};
use blixard_node::time::WallMs;

use super::Finding;

/// How long a login is valid.
const LOGIN_MS: u64 = 60 * 60 * 1_000;

/// The roles by their rank. 0 is no role.
type Rank = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    rank: Rank,
    key: Key,
    /// The person has a login, and no access yet.
    login_until: Option<WallMs>,
}

#[derive(Debug, Default)]
pub(super) struct Access {
    people: BTreeMap<PersonName, Entry>,
    /// The rank of each key from each revision on.
    ranks: BTreeMap<Key, Vec<(Revision, Rank)>>,
    /// Revisions up to this one were not all seen.
    unseen: Revision,
}

fn rank(role: UserRole) -> Rank {
    match role {
        UserRole::Viewer => 1,
        UserRole::Operator => 2,
        UserRole::Admin => 3,
    }
}

/// The rank that a request needs.
pub(super) fn needed(request: &Request) -> Rank {
    match request {
        Request::Read { read: Read::ChangedSecrets { .. }, .. } => 2,
        Request::Read { .. } => 1,
        Request::TransferLeader { .. } | Request::Backup { .. } => 3,
        Request::Write { write, .. } => match write {
            Write::StartVm { .. }
            | Write::StopVm { .. }
            | Write::DeleteVm { .. }
            | Write::MoveVm { .. }
            | Write::PauseVm { .. }
            | Write::ChooseVolumes { .. } => 2,
            Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. } => {
                if ["qemu", "cloud-hypervisor"].contains(&&*spec.hypervisor) { 2 } else { 3 }
            }
            Write::LogIn { .. } => 0,
            Write::CordonHost { .. }
            | Write::RemoveHost { .. }
            | Write::MarkHostLost { .. }
            | Write::SetRecoveryKey { .. }
            | Write::Grant { .. }
            | Write::Revoke { .. } => 3,
        },
    }
}

/// Asks the state whether users of hosts may make a request, and whether logins end in time. The simulated callers are
/// root, and no run lasts as long as a login.
pub(super) fn try_callers(state: &State, request: &Request) -> Result<(), Finding> {
    let is_judged_wrongly = |role: UserRole| {
        let user = Caller::User { node: NodeId(1), uid: 1_000, role };
        state.permit(Some(user), request.needs()).is_ok() != (rank(role) >= needed(request))
    };
    let ends_wrongly = state.people.iter().any(|(_, person)| {
        let log_in = Write::LogIn { key: Key([1; 32]) };
        let may = |at| state.permit_write(Some(Caller::Key(person.key)), &log_in, WallMs(at)).is_ok();
        person.login_until.is_some_and(|until| !may(until.0 - 1) || may(until.0))
    });
    let rules = [
        (
            UserRole::ALL.into_iter().any(is_judged_wrongly),
            "a user of a host gets other rights than the role has",
        ),
        (ends_wrongly, "a login ends at a wrong time"),
    ];
    super::rollouts::first(&rules).map_or(Ok(()), |problem| Err(Finding::new("access", problem.into())))
}

impl Access {
    /// Continues with the people in `state`, because the entries before were not all seen.
    pub(super) fn resync(&mut self, state: &State) {
        self.unseen = state.revision;
        let entry = |person: &blixard_node::access::Person| Entry {
            rank: rank(person.role),
            key: person.key,
            login_until: person.login_until,
        };
        self.people = state.people.iter().map(|(name, person)| (name.clone(), entry(person))).collect();
        self.note_ranks(state.revision);
    }

    fn note_ranks(&mut self, revision: Revision) {
        let access = self.people.values().filter(|entry| entry.login_until.is_none());
        let now: BTreeMap<Key, Rank> = access.map(|entry| (entry.key, entry.rank)).collect();
        for key in now.keys() {
            self.ranks.entry(*key).or_default();
        }
        for (key, ranks) in &mut self.ranks {
            let new = now.get(key).copied().unwrap_or(0);
            if ranks.last().map_or(0, |(_, rank)| *rank) != new {
                ranks.push((revision, new));
            }
        }
    }

    /// An entry was applied: `state` is the result. `changed` tells whether its VM was created, changed or
    /// deleted.
    pub(super) fn applied(&mut self, state: &State, command: &Command, changed: bool) -> Result<(), Finding> {
        let Action::Client { id, write, .. } = &command.action else { return Ok(()) };
        let revision = state.revision;
        let error = |message: String| Err(Finding::new("access", message).index(revision.0));
        let author = match command.by {
            None => Author::Unknown,
            Some(Caller::User { node, uid, .. }) => Author::User { node, uid },
            Some(Caller::Key(key)) => {
                let owner = self.people.iter().find(|(_, entry)| entry.key == key);
                owner.map_or(Author::Unknown, |(name, _)| Author::Person(name.clone()))
            }
        };
        let permitted = match command.by {
            Some(Caller::Key(key)) => {
                self.rank_at(key, revision) >= needed(&Request::Write { id: *id, write: write.clone() })
            }
            _ => true,
        };
        if changed && !permitted {
            return error(format!(
                "entry {} changed a VM for {author:?}, whose role does not permit it",
                revision.0
            ));
        }
        let newest = state.changes.iter().next_back().filter(|change| change.revision == revision);
        if newest.map_or(changed && state.level >= Level::PEOPLE, |change| change.by != author) {
            return error(format!(
                "entry {} made a change for {author:?}, but the record says {newest:?}",
                revision.0
            ));
        }
        if permitted {
            self.change_people(write, command);
            self.note_ranks(revision);
        }
        let shown = state.people.iter().map(|(name, person)| {
            (name, Entry { rank: rank(person.role), key: person.key, login_until: person.login_until })
        });
        if !shown.eq(self.people.iter().map(|(name, entry)| (name, *entry))) {
            return error(format!(
                "after entry {}, the people are {:?} instead of {:?}",
                revision.0, state.people, self.people
            ));
        }
        Ok(())
    }

    fn change_people(&mut self, write: &Write, command: &Command) {
        match write {
            Write::Grant { name, role, login } => {
                let rank = rank(*role);
                let mut others = self.people.iter().filter(|(other, _)| *other != name);
                if login.is_some_and(|key| others.any(|(_, entry)| entry.key == key)) {
                    return;
                }
                match (login, self.people.get_mut(name)) {
                    (Some(key), _) => {
                        let login_until = Some(WallMs(command.at.0 + LOGIN_MS));
                        self.people.insert(name.clone(), Entry { rank, key: *key, login_until });
                    }
                    (None, Some(entry)) => entry.rank = rank,
                    (None, None) => {}
                }
            }
            Write::Revoke { name } => drop(self.people.remove(name)),
            Write::LogIn { key } => {
                let Some(Caller::Key(shown)) = command.by else { return };
                let is_new = self.people.values().all(|entry| entry.key != *key);
                let valid = |entry: &Entry| entry.login_until.is_none_or(|until| command.at < until);
                if let Some(entry) = self.people.values_mut().find(|entry| entry.key == shown && valid(entry))
                    && is_new
                {
                    (entry.key, entry.login_until) = (*key, None);
                }
            }
            _ => {}
        }
    }

    fn rank_at(&self, key: Key, revision: Revision) -> Rank {
        let ranks = self.ranks.get(&key).map_or(&[][..], Vec::as_slice);
        ranks.iter().rev().find(|(from, _)| *from <= revision).map_or(0, |(_, rank)| *rank)
    }

    /// The ranks of a key while a request was on its way.
    fn ranks_in(&self, key: Key, (from, to): (Revision, Revision)) -> impl Iterator<Item = Rank> {
        let ranks = self.ranks.get(&key).map_or(&[][..], Vec::as_slice);
        let later = ranks.iter().filter(move |(at, _)| from < *at && *at <= to).map(|(_, rank)| *rank);
        later.chain([self.rank_at(key, from)])
    }

    /// The owner of `key` got an answer. `during` are the oldest and the newest revision whose roles may count.
    pub(super) fn answered(
        &self,
        key: Key,
        request: &Request,
        reply: &Reply,
        during: (Revision, Revision),
    ) -> Result<(), Finding> {
        let needed = needed(request);
        if needed == 0 || during.0 < self.unseen {
            return Ok(());
        }
        let mut ranks = self.ranks_in(key, during);
        let refused = matches!(reply, Err(RequestError::UnknownCaller | RequestError::RoleTooLow { .. }));
        let wrong = if refused {
            ranks.all(|rank| rank >= needed).then_some("was refused, although the role permitted it")
        } else if let Ok(Response::Caller { role, .. }) = reply {
            // The daemon uses this role for everything that the node does not decide.
            ranks.all(|had| had != rank(*role)).then_some("named a role that the caller did not have")
        } else if reply.is_ok() {
            ranks.all(|rank| rank < needed).then_some("was answered, although no role permitted it")
        } else {
            None
        };
        let Some(wrong) = wrong else { return Ok(()) };
        let kind = crate::workload::kind_of(request);
        let (from, to) = during;
        let message = format!("between revisions {} and {}, a request \"{kind}\" {wrong}", from.0, to.0);
        Err(Finding::new("access", message))
    }
}
