//! Snapshots for backups. A backup uses the same snapshot with which the node truncates its log.

use super::Controller;
use crate::access::UserRole;
use crate::context::{Context, Requester};
use crate::error::RequestError;
use crate::ids::Revision;
use crate::request::Response;

/// The largest number of requests that wait for a snapshot.
const BACKUPS_MAX: usize = 16;

/// A request that waits for a snapshot at `from` or later.
#[derive(Debug)]
pub(super) struct PendingBackup {
    requester: Requester,
    from: Revision,
}

checkpointed! {
    message!(PendingBackup { 1 requester, 2 from });
}

impl Controller {
    /// Answers with a snapshot at `from` or later, as soon as there is one.
    pub(crate) fn back_up(&mut self, requester: Requester, from: Revision, ctx: &mut Context<'_>) {
        if !self.is_replica() {
            return ctx.answer(requester, Err(RequestError::NotAVoter { node: ctx.id() }));
        }
        if self.applied < from.0 {
            // This replica is behind, and may not know the caller yet. The client asks again.
            return ctx.answer(requester, Err(RequestError::NoLeader));
        }
        let permitted = self.state.as_ref().map(|state| state.permit(requester.caller, UserRole::Admin));
        if let Some(Err(error)) = permitted {
            return ctx.answer(requester, Err(error));
        }
        if self.backups.len() >= BACKUPS_MAX {
            let what = "the queue of backups".into();
            return ctx.answer(requester, Err(RequestError::Overloaded { what, max: BACKUPS_MAX as u64 }));
        }
        self.backups.push(PendingBackup { requester, from });
    }

    /// Answers the requests for which the newest snapshot is new enough. Returns whether others need a
    /// newer one.
    pub(super) fn answer_backups(&mut self, ctx: &mut Context<'_>) -> bool {
        let Some(snapshot) = self.consensus.log().newest_snapshot() else { return false };
        self.backups.retain(|backup| {
            let is_old = snapshot.index < backup.from.0;
            if !is_old {
                ctx.answer(backup.requester, Ok(Response::Backup(Box::new(snapshot.clone()))));
            }
            is_old
        });
        !self.backups.is_empty()
    }
}
