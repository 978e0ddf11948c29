//! Ends long calls of people who lose their role meanwhile.

use std::time::Duration;

use blixard_node::access::UserRole;
use blixard_node::error::RequestError;
use blixard_proto::error::status;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::Api;

/// How often the role of a person with an open call is checked.
const PERMISSION_CHECK: Duration = Duration::from_secs(5);

/// How long such a call stays open while no leader confirms the role. An election takes less time.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(30);

impl Api {
    /// Ready when the caller's role is below `needs`, or has been unknown for too long. This host may be cut off
    /// from a leader that has taken the role away.
    pub(super) async fn role_lost(&self, needs: UserRole) -> Status {
        let mut confirmed = Instant::now();
        loop {
            sleep(PERMISSION_CHECK).await;
            match timeout(UNCONFIRMED_MAX.saturating_sub(confirmed.elapsed()), self.require(needs)).await {
                Ok(Ok(())) => confirmed = Instant::now(),
                Ok(Err(error)) if is_refusal(&error) => return error,
                Ok(Err(_)) => {}
                Err(_) => return status(&RequestError::NoLeader),
            }
        }
    }
}

pub(super) fn is_refusal(status: &Status) -> bool {
    matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
}
