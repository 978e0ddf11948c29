//! The duties of a leader towards the hosts: when it marks them lost, and how it changes the voters.

use blixard_node::codec::decode_conf_change;
use blixard_node::command::Action;
use blixard_node::config::Settings;
use blixard_node::ids::NodeId;
use blixard_node::stored::LogEntry;
use blixard_node::time::{Duration, Time};

use super::super::{Verdict, rules};
use super::cluster::Cluster;
use super::host::{HOSTS_MAX, place};
use super::ms;
use crate::backends::raft_types::{ADD, REMOVE};

/// A transfer of leadership or a check of the quorum takes an election timeout.
const TIMEOUT: Duration = ms(1_060);
/// The time for a second attempt to propose a loss, and for the drift of clocks.
const SLACK: Duration = ms(120);
/// The time in which a host without answers comes back to the leader twice.
const SEARCH: Duration = ms(3_000);

/// The script's notes on a leader's term.
#[derive(Clone, Copy, Default)]
pub(super) struct Term {
    pub(super) elected: Time,
    /// The start of its newest transfer of leadership.
    pub(super) transferred: Time,
    /// The newest lease of each host has begun before this time.
    pub(super) granted: [Time; HOSTS_MAX],
    /// When each host was last lost, about to be lost or to return, or no member.
    absent: [Time; HOSTS_MAX],
    /// When each host has last answered in Raft.
    pub(super) answered: [Time; HOSTS_MAX],
}

impl Term {
    pub(super) fn new(elected: Time, led_until: Time) -> Self {
        Self { elected, granted: [led_until.min(elected); HOSTS_MAX], ..Self::default() }
    }
}

fn wait(settings: &Settings) -> Duration {
    (settings.lease_ttl + settings.kill_grace).max(settings.earlier_lease)
}

impl Cluster {
    /// Checks before a leader's turn that no loss is overdue.
    pub(super) fn judge_patience(&mut self, at: usize) -> Verdict {
        let (now, notes) = (self.now, &mut self.terms[at]);
        let Some(node) = &self.hosts[at].node else { return Ok(()) };
        let (view, Some(state)) = (node.consensus(), node.state()) else { return Ok(()) };
        if state.hosts.get(&node.id()).is_none_or(|own| own.leaving) {
            notes.transferred = now;
        }
        let wait = wait(&state.settings);
        let free = (notes.elected + Duration(wait.0 / 2)).max(notes.transferred + TIMEOUT);
        for (other, id) in (1..=self.hosts.len() as u64).map(NodeId).enumerate() {
            // The wait begins with the entry that marks it available.
            let is_about_it = |action: &Action| matches!(action, Action::MarkHostLost { node } | Action::MarkHostAvailable { node } if *node == id);
            let is_pending =
                view.applied < view.last_index && self.ledger.after(view.term, view.applied).any(is_about_it);
            // The leader may apply a loss of an earlier term in the same turn as the host's return.
            let mut backlog = (view.applied + 1..=view.last_index).map_while(|index| {
                node.log_term(index)
                    .filter(|term| *term < view.term)
                    .map(|term| self.ledger.action(term, index))
            });
            let is_pending =
                is_pending || backlog.any(|action| action == Some(&Action::MarkHostLost { node: id }));
            if is_pending || state.hosts.get(&id).is_none_or(|host| host.lost) {
                notes.absent[other] = now;
            }
            let due = (notes.granted[other].max(notes.absent[other]) + wait).max(free) + SLACK;
            rules(&[(now > due, "marks a silent host lost too late")])?;
            let served = self.served[other].max(notes.absent[other]).max(self.disturbed).max(free);
            let due = |since: Time| since + self.longest_ttl + wait + SEARCH;
            let is_starved = other != at && now > due(served) && now > due(self.network.changed(now));
            rules(&[(is_starved, "never marks a host lost that gets none of its leases")])?;
        }
        Ok(())
    }

    /// Living hosts get half of the wait to find a new leader.
    pub(super) fn judge_loss(&self, at: usize) -> Verdict {
        let Some(state) = self.hosts[at].node.as_ref().and_then(|node| node.state()) else { return Ok(()) };
        let is_early = self.now < self.terms[at].elected + Duration(wait(&state.settings).0 / 2);
        rules(&[(is_early, "gives a host no time to find the new leader")])
    }

    pub(super) fn judge_change(&self, at: usize, entry: &LogEntry) -> Verdict {
        let (notes, Some(node)) = (&self.terms[at], &self.hosts[at].node) else { return Ok(()) };
        let change =
            decode_conf_change(&entry.data).map_err(|_| "proposes an unreadable change of voters")?;
        let named = |kind| {
            let changes = change.changes.iter().filter(move |single| single.change_type as u64 == kind);
            changes.map(|single| NodeId(single.node_id))
        };
        // A single voter has applied the change already.
        if named(ADD).chain(named(REMOVE)).next().is_none() || node.consensus().applied >= entry.index {
            return Ok(());
        }
        let old = node.membership().voters.iter().copied();
        let (removed, mut new): (Vec<_>, Vec<_>) =
            old.partition(|voter| named(REMOVE).any(|it| it == *voter));
        new.extend(named(ADD));
        let answered = |voter: &NodeId| notes.answered[place(*voter)];
        // A transfer delays the check of the quorum.
        let is_unsure = self.now < notes.transferred + TIMEOUT * 2;
        let is_silent =
            |voter: &&NodeId| **voter != node.id() && !is_unsure && answered(voter) + TIMEOUT < self.now;
        let silent = new.iter().filter(is_silent).count();
        let stays = |voter: &NodeId| {
            node.state().and_then(|state| state.hosts.get(voter)).is_some_and(|host| !host.leaving)
        };
        let is_alive =
            |voter: &NodeId| stays(voter) && new.iter().all(|other| answered(other) <= answered(voter));
        rules(&[
            (2 * silent >= new.len(), "chooses voters without a living majority"),
            (silent > 0 && removed.iter().any(is_alive), "removes a living voter and keeps a silent one"),
            (new.len().is_multiple_of(2) && stays(&node.id()), "chooses an even number of voters"),
            (!new.contains(&node.id()), "removes itself from the voters while it leads"),
        ])
    }
}
