//! Client sessions: the answers to recent requests. With them, a repeated request is applied only
//! once and gets its first answer.
//!
//! Clients do not register. If there are too many sessions, the least recently used one expires,
//! and the cluster must not mistake its later requests for those of a new client. So each request
//! contains a revision that the client knew before its first request (`born`), and `floor` is the
//! last use of the newest expired session. A request from an unknown session is applied only if
//! `born` is at least `floor`. An expired session was used after it was born, so its `born` is
//! below `floor`.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::hash::hash_of;
use crate::config::Settings;
use crate::error::RequestError;
use crate::ids::{ClientId, Generation, RequestId, Revision};

/// The answer to a write.
pub type Answer = Result<(Revision, Generation), RequestError>;

/// A remembered answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredAnswer {
    pub sequence: u64,
    /// The hash of the request's content, from [`fingerprint`](super::apply::fingerprint).
    pub fingerprint: u64,
    pub answer: Answer,
}

/// The session of a client.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Session {
    /// The revision of the newest request.
    pub last_used: Revision,
    /// The session has dropped the answers to requests below this number.
    pub forgotten_below: u64,
    /// The newest answers, in the order of their requests' numbers.
    pub answers: Vec<StoredAnswer>,
}

impl StoredAnswer {
    /// The size of the answer, in bytes. All replicas must agree on it, so a change needs a new
    /// feature level.
    fn size(&self) -> u64 {
        const ANSWER: usize = 64;
        let texts = |error: &RequestError| match error {
            RequestError::NoHostFits { hosts, .. } => hosts.iter().map(|(_, reason)| reason.len() + 16).sum(),
            RequestError::InvalidSpec { reason } | RequestError::Unknown { reason } => reason.len(),
            RequestError::Overloaded { what, .. } => what.len(),
            RequestError::BelowLevel { what, held_back_by, .. } => what.len() + held_back_by.len() * 8,
            _ => 0,
        };
        (ANSWER + self.answer.as_ref().err().map_or(0, texts)) as u64
    }

    fn hash(&self, client: ClientId) -> u64 {
        hash_of(&(client, self.sequence, self.fingerprint, &self.answer))
    }
}

impl Session {
    fn size(&self) -> u64 {
        self.answers.iter().map(StoredAnswer::size).sum()
    }

    /// The hash of everything but the answers.
    fn head_hash(&self, client: ClientId) -> u64 {
        hash_of(&(client, self.last_used, self.forgotten_below))
    }
}

/// All sessions.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Sessions {
    by_client: BTreeMap<ClientId, Session>,
    /// The sessions in the order of their last use.
    by_use: BTreeMap<Revision, ClientId>,
    floor: Revision,
    /// The sum of [`Session::size`].
    bytes: u64,
    hash: u64,
}

/// The result of [`Sessions::lookup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The request is new and can be applied.
    New,
    /// The request is a retry.
    Answered(Answer),
    /// The session has expired, or the ID belongs to another request.
    Refused(RequestError),
}

impl Sessions {
    /// The largest size of all answers, in bytes, from
    /// [`Level::STATE_LIMITS`](crate::level::Level::STATE_LIMITS) on. The cluster expires the least
    /// recently used session then.
    pub const BYTES_MAX: u64 = 32 << 20;

    /// Sessions that were last used at or before this revision may have expired.
    #[must_use]
    pub fn floor(&self) -> Revision {
        self.floor
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }

    /// The sessions of all clients after `last`, by their IDs.
    pub(crate) fn after(&self, last: Option<ClientId>) -> impl Iterator<Item = (&ClientId, &Session)> {
        self.by_client.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash.wrapping_add(hash_of(&self.floor))
    }

    /// Builds the sessions from a snapshot.
    #[must_use]
    pub fn restore(floor: Revision, sessions: impl IntoIterator<Item = (ClientId, Session)>) -> Self {
        let mut all = Self { floor, ..Self::default() };
        sessions.into_iter().for_each(|(client, session)| all.insert(client, session));
        all
    }

    fn insert(&mut self, client: ClientId, session: Session) {
        self.hash = self.hash.wrapping_add(session_hash(client, &session));
        self.bytes += session.size();
        self.by_use.insert(session.last_used, client);
        self.by_client.insert(client, session);
    }

    fn remove(&mut self, client: ClientId) -> Option<Session> {
        let session = self.by_client.remove(&client)?;
        self.by_use.remove(&session.last_used);
        self.hash = self.hash.wrapping_sub(session_hash(client, &session));
        self.bytes -= session.size();
        Some(session)
    }

    #[must_use]
    pub fn lookup(&self, id: RequestId, fingerprint: u64) -> Lookup {
        let Some(session) = self.by_client.get(&id.client) else {
            if id.born < self.floor {
                return Lookup::Refused(RequestError::SessionExpired { floor: self.floor });
            }
            return Lookup::New;
        };
        if id.sequence < session.forgotten_below {
            return Lookup::Refused(RequestError::SessionExpired { floor: self.floor });
        }
        match session.answers.binary_search_by_key(&id.sequence, |remembered| remembered.sequence) {
            Err(_) => Lookup::New,
            Ok(at) if session.answers[at].fingerprint != fingerprint => {
                Lookup::Refused(RequestError::IdReused { sequence: id.sequence })
            }
            Ok(at) => Lookup::Answered(session.answers[at].answer.clone()),
        }
    }

    /// Stores the answer to a request for which [`Sessions::lookup`] returned [`Lookup::New`].
    /// `bytes_max` limits the size of all answers. The newest session is kept in any case.
    pub fn record(
        &mut self,
        id: RequestId,
        revision: Revision,
        fingerprint: u64,
        answer: Answer,
        (settings, bytes_max): (&Settings, u64),
    ) {
        // Only what changes is hashed again.
        let session = self.by_client.entry(id.client).and_modify(|session| {
            self.by_use.remove(&session.last_used);
            self.hash = self.hash.wrapping_sub(session.head_hash(id.client));
        });
        let (session, new) =
            (session.or_default(), StoredAnswer { sequence: id.sequence, fingerprint, answer });
        (self.hash, self.bytes) = (self.hash.wrapping_add(new.hash(id.client)), self.bytes + new.size());
        session.last_used = revision;
        let at = session.answers.partition_point(|other| other.sequence < id.sequence);
        session.answers.insert(at, new);
        if session.answers.len() as u64 > settings.answers_max {
            let forgotten = session.answers.remove(0);
            session.forgotten_below = forgotten.sequence + 1;
            self.hash = self.hash.wrapping_sub(forgotten.hash(id.client));
            self.bytes -= forgotten.size();
        }
        self.hash = self.hash.wrapping_add(session.head_hash(id.client));
        self.by_use.insert(session.last_used, id.client);
        while self.by_client.len() as u64 > settings.sessions_max
            || (self.bytes > bytes_max && self.by_client.len() > 1)
        {
            let Some((last_used, client)) = self.by_use.pop_first() else { return };
            self.floor = self.floor.max(last_used);
            self.remove(client);
        }
    }

    pub(super) fn check(&self) {
        assert_eq!(self.by_client.len(), self.by_use.len(), "invariant: each session has one last use");
        let rebuilt = Self::restore(self.floor, self.by_client.clone());
        assert_eq!(rebuilt.hash, self.hash, "invariant: the sessions' hash is up to date");
        assert_eq!(rebuilt.bytes, self.bytes, "invariant: the sessions' size is up to date");
    }
}

fn session_hash(client: ClientId, session: &Session) -> u64 {
    session
        .answers
        .iter()
        .map(|answer| answer.hash(client))
        .fold(session.head_hash(client), u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::spec::VmName;

    fn id(client: u64, sequence: u64, born: u64) -> RequestId {
        RequestId { client: ClientId(client), sequence, born: Revision(born) }
    }

    fn done(revision: u64) -> Answer {
        Ok((Revision(revision), Generation(1)))
    }

    /// Records the request at `revision` with at most two sessions.
    fn record(sessions: &mut Sessions, id: RequestId, revision: u64, answers_max: u64) {
        let settings = Settings { sessions_max: 2, answers_max, ..Settings::default() };
        sessions.record(id, Revision(revision), 7, done(revision), (&settings, u64::MAX));
        sessions.check();
    }

    #[test]
    fn retry_gets_first_answer_and_other_content_is_refused() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.lookup(id(1, 1, 0), 7), Lookup::New);
        record(&mut sessions, id(1, 1, 0), 5, 4);
        assert_eq!(sessions.lookup(id(1, 1, 0), 7), Lookup::Answered(done(5)));
        assert!(matches!(sessions.lookup(id(1, 1, 0), 8), Lookup::Refused(RequestError::IdReused { .. })));
    }

    #[test]
    fn expired_session_is_not_mistaken_for_a_new_one() {
        let mut sessions = Sessions::default();
        for client in 1..=3 {
            record(&mut sessions, id(client, 1, client * 10), client * 10 + 5, 4);
        }
        assert_eq!(sessions.len(), 2);
        let lookup = sessions.lookup(id(1, 1, 10), 7);
        assert_eq!(lookup, Lookup::Refused(RequestError::SessionExpired { floor: Revision(15) }));
        assert_eq!(sessions.lookup(id(9, 1, 15), 7), Lookup::New);
    }

    #[test]
    fn request_with_dropped_answer_is_refused() {
        let mut sessions = Sessions::default();
        for sequence in 11..=13 {
            record(&mut sessions, id(1, sequence, 0), sequence, 2);
        }
        assert!(matches!(sessions.lookup(id(1, 11, 0), 7), Lookup::Refused(_)));
        assert!(matches!(sessions.lookup(id(1, 12, 0), 7), Lookup::Answered(_)));
        assert_eq!(sessions.lookup(id(1, 14, 0), 7), Lookup::New);
    }

    #[test]
    fn answers_are_sorted_when_requests_arrive_out_of_order() {
        let mut sessions = Sessions::default();
        assert!(sessions.is_empty());
        for (revision, sequence) in [(1, 3), (2, 1), (3, 2)] {
            assert_eq!(sessions.lookup(id(1, sequence, 0), 7), Lookup::New);
            record(&mut sessions, id(1, sequence, 0), revision, 4);
        }
        assert_eq!((sessions.len(), sessions.is_empty()), (1, false));
        for (revision, sequence) in [(1, 3), (2, 1), (3, 2)] {
            assert_eq!(sessions.lookup(id(1, sequence, 0), 7), Lookup::Answered(done(revision)));
        }
        let (client, session) = sessions.after(None).next().unwrap();
        let sequences: Vec<_> = session.answers.iter().map(|remembered| remembered.sequence).collect();
        assert_eq!((*client, sequences), (ClientId(1), vec![1, 2, 3]));
    }

    #[test]
    fn least_recently_used_session_expires_first() {
        let mut sessions = Sessions::default();
        for (client, sequence, revision, len, floor) in
            [(1, 1, 1, 1, 0), (2, 1, 2, 2, 0), (1, 2, 3, 2, 0), (3, 1, 4, 2, 2)]
        {
            record(&mut sessions, id(client, sequence, 0), revision, 4);
            assert_eq!((sessions.len(), sessions.floor()), (len, Revision(floor)));
        }
        assert!(matches!(sessions.lookup(id(1, 2, 0), 7), Lookup::Answered(_)));
        assert!(matches!(sessions.lookup(id(2, 1, 1), 7), Lookup::Refused(_)));
    }

    #[test]
    fn oldest_sessions_expire_when_their_answers_are_too_large() {
        let mut sessions = Sessions::default();
        let hosts = vec![(NodeId(1), "x".repeat(1_000))];
        let refused = RequestError::NoHostFits { name: VmName::new("web").unwrap(), hosts };
        for client in 1..=5 {
            let settings = (&Settings::default(), 2_500);
            sessions.record(id(client, 1, 0), Revision(client), 7, Err(refused.clone()), settings);
            sessions.check();
        }
        let left: Vec<_> = sessions.after(None).map(|(client, _)| client.0).collect();
        assert_eq!((left, sessions.floor()), (vec![4, 5], Revision(3)));
        let settings = (&Settings::default(), 10);
        sessions.record(id(6, 1, 0), Revision(6), 7, Err(refused), settings);
        assert_eq!(sessions.len(), 1, "the newest session remains");
    }

    #[test]
    fn different_sessions_have_different_hashes() {
        let hash = |client, sequence, revision, answer: Answer| {
            let mut sessions = Sessions::default();
            let settings = (&Settings::default(), u64::MAX);
            sessions.record(id(client, sequence, 0), Revision(revision), 7, answer, settings);
            sessions.hash()
        };
        let first = hash(1, 1, 5, done(1));
        assert_eq!(first, hash(1, 1, 5, done(1)));
        for other in
            [hash(2, 1, 5, done(1)), hash(1, 2, 5, done(1)), hash(1, 1, 6, done(1)), hash(1, 1, 5, done(2))]
        {
            assert_ne!(first, other);
        }
        let with_floor = |floor| Sessions::restore(Revision(floor), []).hash();
        assert_ne!(with_floor(1), with_floor(2));
    }

    #[test]
    #[should_panic(expected = "the sessions' hash is up to date")]
    fn check_detects_a_wrong_hash() {
        let mut sessions = Sessions::default();
        record(&mut sessions, id(1, 1, 0), 5, 4);
        sessions.hash ^= 1;
        sessions.check();
    }
}
