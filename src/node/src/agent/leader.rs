//! The agent's search for the leader.

use super::{Agent, REDIRECTS_MAX};
use crate::ids::NodeId;
use crate::time::{Duration, Time};

/// The agent tries another member if its leader has not answered for this time, and for two and a half
/// heartbeats.
const SILENCE_MIN: Duration = Duration::from_secs(1);

impl Agent {
    /// Whether `since` is so long ago that the leader must have failed, if it has not answered since.
    pub(super) fn is_long_ago(&self, since: Time, now: Time) -> bool {
        now.since(since) > SILENCE_MIN.max(Duration(self.heartbeat_every.0 / 2 * 5))
    }

    /// The leader, if it has answered recently.
    pub(crate) fn leader(&self, now: Time) -> Option<NodeId> {
        self.leader.filter(|_| self.redirects == 0 && !self.is_long_ago(self.last_contact, now))
    }

    /// Whether a leader has renewed the lease recently.
    pub(crate) fn is_served(&self, now: Time) -> bool {
        self.served.is_some_and(|served| !self.is_long_ago(served, now))
    }

    /// Sends the next heartbeats to another member, which will answer with the leader.
    ///
    /// The agent tries each member once before it repeats one. `tried` ensures that, because each
    /// answer may bring a directory in another order.
    pub(super) fn try_next_member(&mut self, me: NodeId, now: Time) {
        self.last_contact = now;
        self.tried.extend(self.leader);
        let others = || self.record.members.iter().map(|member| member.node).filter(|node| *node != me);
        let next = others().find(|node| !self.tried.contains(node)).or_else(|| {
            self.tried.clear();
            others().next()
        });
        self.tried.extend(next);
        self.leader = next.or(self.leader);
    }

    /// Processes [`Body::NotLeader`]: a redirect, or the call of a leader that misses heartbeats.
    pub(crate) fn not_leader(&mut self, from: NodeId, leader: Option<NodeId>, now: Time) {
        if leader == Some(from) {
            return self.called_by(from, now);
        }
        if self.leader != Some(from) {
            return;
        }
        match leader {
            Some(leader) => {
                // `last_contact` stays as it is: two members could redirect the agent to each other
                // for ever.
                self.leader = Some(leader);
                self.redirects += 1;
                self.urgent |= self.redirects <= REDIRECTS_MAX;
            }
            None => self.leader = None,
        }
    }

    /// Tries the member that called, unless the agent has a leader that answers.
    fn called_by(&mut self, leader: NodeId, now: Time) {
        let is_silent = self.is_long_ago(self.last_contact, now) || !self.tried.is_empty();
        if self.leader.is_none() || is_silent {
            self.leader = Some(leader);
            self.last_contact = now;
            self.urgent = true;
        }
    }

    /// The connection from another node has ended. If it was the leader, there may soon be another one.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        self.leader.take_if(|leader| *leader == node);
    }
}
