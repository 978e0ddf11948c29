//! The history of operations that clients see, with true times.

use blixard_node::ids::Revision;
use blixard_node::request::{Reply, Request};
use blixard_node::time::Time;

/// A start or end of an operation. `order` counts them across all clients, and decides which came
/// first when the times are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// True time.
    pub at: Time,
    /// Its place among all starts and ends, from 1.
    pub order: u64,
}

/// A client's operation from its first to its last attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// The client's number, from 0.
    pub client: usize,
    /// The request, the same in every attempt.
    pub request: Request,
    /// The start of the first attempt.
    pub invoked: Moment,
    /// The time of the final answer, or of giving up.
    pub ended: Moment,
    /// The highest revision that any client had seen before `invoked`.
    pub floor: Revision,
    /// The number of attempts.
    pub attempts: u32,
    /// The result, as the client sees it.
    pub outcome: Outcome,
}

/// The result of an operation, as far as its client can tell.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// A final answer. Refusals are final, too.
    Answered(Reply),
    /// The client gave up, and each attempt was refused with an error that guarantees no effect.
    Refused,
    /// The client gave up. The operation may take effect at any time after `invoked`, or never.
    Unknown,
}

impl Outcome {
    /// The word for it in counts.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Answered(Ok(_)) => "ok",
            Self::Answered(Err(_)) => "error",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}

/// The revision in an answer.
#[must_use]
pub fn revision_of(reply: &Reply) -> Option<Revision> {
    use blixard_node::request::Response;
    match reply.as_ref().ok()? {
        Response::Written { revision, .. }
        | Response::Vm { revision, .. }
        | Response::Vms { revision, .. }
        | Response::Events { revision, .. }
        | Response::People { revision, .. }
        | Response::Volumes { revision, .. }
        | Response::Route { revision, .. }
        | Response::ChangedSecrets { revision, .. }
        | Response::Changes { revision, .. } => Some(*revision),
        Response::Cluster(view) => Some(view.revision),
        Response::Backup(snapshot) => Some(Revision(snapshot.index)),
        Response::Transferring { .. } | Response::Caller { .. } => None,
    }
}
