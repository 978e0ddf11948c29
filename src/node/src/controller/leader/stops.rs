//! The wait for VMs that stop. Their room may be enough for a waiting VM, so no other VM stops meanwhile.

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::state::State;
use crate::time::{Duration, Time};

/// Three times the grace period of a stop.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The leader's wait. It has a limit, so that a VM that cannot be killed holds up only its own host.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    since: Option<Time>,
    /// The hosts whose VMs were still stopping when the wait timed out.
    overdue: BTreeSet<NodeId>,
}

checkpointed! {
    message!(Stops { 1 since, 2 overdue });
}

impl Stops {
    /// The hosts that the leader no longer waits for.
    pub(super) fn overdue(&mut self, state: &State, now: Time) -> &BTreeSet<NodeId> {
        let hosts: BTreeSet<NodeId> = state.hosts_making_room().collect();
        self.overdue.retain(|node| hosts.contains(node));
        if hosts == self.overdue || now >= *self.since.get_or_insert(now) + WAIT_MAX {
            *self = Self { since: None, overdue: hosts };
        }
        &self.overdue
    }
}
