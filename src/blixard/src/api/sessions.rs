//! Sessions for clients that send no request IDs.
//!
//! The server gives their changes an ID, and repeats them under it if the leader changes. So each
//! change takes effect once.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, RequestId, Revision};
use blixard_node::request::{Consistency, Read, Reply, Request, Response, Write};
use blixard_node::rng::Rng;

use super::Api;

/// How often a request with an unknown outcome is repeated.
const RETRIES_MAX: usize = 3;
/// How often a retry waits for a new leader.
const PAUSES_MAX: usize = 10;
/// The length of each wait.
const PAUSE: Duration = Duration::from_millis(100);

/// Idle sessions. A session has one request at a time, so its numbers arrive in order.
pub(super) struct Pool(Mutex<Inner>);

struct Inner {
    rng: Rng,
    idle: Vec<Session>,
}

struct Session {
    client: ClientId,
    born: Revision,
    /// The sequence number of the last request.
    sequence: u64,
}

impl Pool {
    pub(super) fn new(seed: u64) -> Self {
        Self(Mutex::new(Inner { rng: Rng::new(seed, 0), idle: Vec::new() }))
    }

    fn with<T>(&self, act: impl FnOnce(&mut Inner) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// An idle session, or a new one.
    async fn session(&self, api: &Api) -> Result<Session, RequestError> {
        if let Some(session) = self.with(|inner| inner.idle.pop()) {
            return Ok(session);
        }
        let read = Request::Read { read: Read::ClusterStatus, consistency: Consistency::Linearizable };
        let Response::Cluster(view) = api.node.request(Caller::root(api.me), read).await? else {
            return Err(RequestError::NoLeader);
        };
        let client = ClientId(self.with(|inner| inner.rng.u64().max(1)));
        Ok(Session { client, born: view.revision, sequence: 0 })
    }

    /// Executes a write in a session of the pool.
    pub(super) async fn write(&self, api: &Api, write: Write) -> Reply {
        let mut reply = self.write_once(api, write.clone()).await;
        // Sessions expire if they are idle for too long. The cluster has not applied the write
        // then, so another session may repeat it. After the last idle session, a new one is
        // certainly valid.
        while let Err(RequestError::SessionExpired { .. }) = reply {
            let had_idle = self.with(|inner| inner.idle.pop()).is_some();
            reply = self.write_once(api, write.clone()).await;
            if !had_idle {
                break;
            }
        }
        reply
    }

    async fn write_once(&self, api: &Api, write: Write) -> Reply {
        let mut session = self.session(api).await?;
        session.sequence += 1;
        let id = RequestId { client: session.client, sequence: session.sequence, born: session.born };
        let request = Request::Write { id, write };
        let mut reply = api.send(request.clone()).await;
        for _ in 0..RETRIES_MAX {
            if !matches!(reply, Err(RequestError::Unknown { .. })) {
                break;
            }
            reply = after_retry(reply, repeat(|| api.send(request.clone())).await);
        }
        if !matches!(reply, Err(RequestError::SessionExpired { .. } | RequestError::Unknown { .. })) {
            self.with(|inner| inner.idle.push(session));
        }
        reply
    }
}

/// Sends a request again. A new leader accepts none from other hosts before it has applied its first entry.
async fn repeat<F: Future<Output = Reply>>(mut send: impl FnMut() -> F) -> Reply {
    for _ in 0..PAUSES_MAX {
        match send().await {
            Err(RequestError::NoLeader) => tokio::time::sleep(PAUSE).await,
            reply => return reply,
        }
    }
    Err(RequestError::NoLeader)
}

/// A refusal of the retry does not show that the earlier attempt had no effect.
fn after_retry(unknown: Reply, retry: Reply) -> Reply {
    use RequestError::{BelowLevel, NoLeader, Overloaded, SessionExpired};
    match retry {
        Err(NoLeader | Overloaded { .. } | BelowLevel { .. } | SessionExpired { .. }) => unknown,
        decided => decided,
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use blixard_node::ids::NodeId;
    use tokio::time::Instant;

    use super::*;

    const DECIDED: Reply = Err(RequestError::LastHost { node: NodeId(1) });

    /// The outcome of a retry at a leader that needs `delay` to apply its first entry, and the time it took.
    async fn retry_at_new_leader(delay: Duration) -> (Reply, Duration) {
        let start = Instant::now();
        let answer = || ready(if start.elapsed() < delay { Err(RequestError::NoLeader) } else { DECIDED });
        (repeat(answer).await, start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn retry_waits_up_to_a_second_for_a_new_leader() {
        let ms = Duration::from_millis;
        assert_eq!(retry_at_new_leader(ms(0)).await, (DECIDED, ms(0)));
        assert_eq!(retry_at_new_leader(ms(250)).await, (DECIDED, ms(300)));
        assert_eq!(retry_at_new_leader(ms(5_000)).await, (Err(RequestError::NoLeader), ms(1_000)));
    }

    #[test]
    fn outcome_stays_unknown_until_a_retry_is_decided() {
        let unknown = Err(RequestError::Unknown { reason: "the leader changed".into() });
        for refusal in [RequestError::NoLeader, RequestError::SessionExpired { floor: Revision(9) }] {
            assert_eq!(after_retry(unknown.clone(), Err(refusal)), unknown);
        }
        assert_eq!(after_retry(unknown, DECIDED), DECIDED);
    }
}
