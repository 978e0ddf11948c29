//! Duties: a leader marks silent hosts lost, assigns waiting VMs and finishes membership changes in time, also
//! while faults go on.
//!
//! Only time in which the leader has committed all its entries counts. A leader without a majority can do no more
//! than propose.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::NodeId;
use blixard_node::message::Heartbeat;
use blixard_node::state::State;
use blixard_node::stored::Membership;
use blixard_node::time::{Duration, Time};

use super::Finding;
use super::missing::{Missing, Overdue};
use super::model::room::Room;
use super::model::{hosts_of, needs_host};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The time that a leader has to propose a step.
const STEP_MAX: Duration = Duration::from_secs(2);

/// The duties of one leader in one term.
#[derive(Debug, Default)]
pub(super) struct Duties {
    next_look: Time,
    skipped_looks: u64,
    /// How long the leader waits before it marks a host lost, and the number of looks since that got shorter.
    wait: (u64, u64),
    steps: Overdue,
    losses: Overdue,
    /// The hosts whose heartbeats have arrived since the last look.
    reachable: BTreeSet<NodeId>,
    one_way_losses: Overdue,
    /// The process and the acknowledged answer in the last heartbeat of each host.
    acknowledged: BTreeMap<NodeId, (u64, u64)>,
    /// The hosts for which that has changed since the last look: they get the leader's answers.
    answered: BTreeSet<NodeId>,
}

impl Duties {
    /// The duties of a leader that first tries to transfer leadership.
    pub(super) fn after_transfer(takes: Duration) -> Self {
        Self { skipped_looks: takes.0.div_ceil(LOOK_EVERY.0), ..Self::default() }
    }

    pub(super) fn heartbeat(&mut self, from: NodeId, heartbeat: &Heartbeat) {
        let newest = (heartbeat.nonce.process, heartbeat.acknowledged);
        if self.acknowledged.insert(from, newest) != Some(newest) {
            self.answered.insert(from);
        }
        self.reachable.insert(from);
    }

    /// The leader has finished a turn, and has applied its whole log.
    pub(super) fn idle(
        &mut self,
        now: Time,
        leader: NodeId,
        state: &State,
        members: &Membership,
    ) -> Result<(), Finding> {
        // A leader that leaves accepts no proposals while it transfers leadership.
        if now < self.next_look || state.hosts.get(&leader).is_none_or(|host| host.leaving) {
            return Ok(());
        }
        self.next_look = Time((now.0 + 1).next_multiple_of(LOOK_EVERY.0));
        if self.skipped_looks > 0 {
            self.skipped_looks -= 1;
            return Ok(());
        }
        let settings = &state.settings;
        let wait = (settings.lease_ttl.0 + settings.kill_grace.0).max(settings.earlier_lease.0);
        // The leader allows for the drift, and its own clock may be the slow one.
        let wait = wait + wait / 1_000_000 * 3 * u64::from(settings.clock_drift_ppm);
        self.wait = (wait, if wait < self.wait.0 { 1 } else { self.wait.1 + 1 });
        // A shorter wait can make a loss due at once. The leader still gets `STEP_MAX` to propose it.
        let had_time = self.wait.1 * LOOK_EVERY.0 > STEP_MAX.0;
        self.reachable.insert(leader);
        let silent = losses(leader, state, &std::mem::take(&mut self.reachable));
        // The leader goes on granting leases for the length of one, and the first may be late.
        self.answered.insert(leader);
        let one_way = losses(leader, state, &std::mem::take(&mut self.answered));
        let all = [
            (&mut self.steps, steps(leader, state, members), 0),
            (&mut self.losses, silent, wait),
            (&mut self.one_way_losses, one_way, 3 * wait),
        ];
        for (overdue, missing, wait) in all {
            overdue.look(now, &missing);
            let is_late = |missing: &&Missing| overdue.of(missing).1 * LOOK_EVERY.0 > wait + STEP_MAX.0;
            if let Some(late) = missing.iter().find(is_late).filter(|_| had_time || wait == 0) {
                return Err(late.finding("duties", overdue.of(late).0));
            }
        }
        Ok(())
    }
}

/// The hosts that the leader has to mark lost, unless they become reachable.
pub(super) fn losses(leader: NodeId, state: &State, reachable: &BTreeSet<NodeId>) -> Vec<Missing> {
    let silent = state.hosts.iter().filter(|(node, host)| !host.lost && !reachable.contains(node));
    silent
        .map(|(NodeId(id), _)| {
            Missing::new(format!("host {id} does not answer"), leader, format!("mark host {id} lost"))
        })
        .collect()
}

/// The steps for which a leader needs no other host than its majority.
pub(super) fn steps(leader: NodeId, state: &State, members: &Membership) -> Vec<Missing> {
    let mut missing = Vec::new();
    let mut room = None;
    for vm in state.vms.values().filter(|vm| needs_host(state, vm)) {
        if let Some(node) = room.get_or_insert_with(|| Room::of(state)).hosts_for(vm).next() {
            let problem = format!("VM {} waits, although host {} has room", vm.name, node.0);
            missing.push(Missing::new(problem, leader, format!("assign VM {}", vm.name)));
        }
    }
    if !members.voters_outgoing.is_empty() {
        missing.push(Missing::new("a joint change is open", leader, "leave the joint change"));
    }
    for (node, _) in state.hosts.iter().filter(|(_, host)| host.leaving && !host.awaited) {
        let has_replica = [&members.voters, &members.voters_outgoing, &members.learners]
            .iter()
            .any(|all| all.contains(node));
        if !has_replica && !state.vms.values().any(|vm| hosts_of(vm).any(|host| host == *node)) {
            missing.push(Missing::new(
                format!("host {} is still leaving", node.0),
                leader,
                format!("remove host {}", node.0),
            ));
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::super::NodeView;
    use super::super::replay::tests::Cluster;
    use super::*;

    /// The time in ms at which a leader is blamed that never marks the silent host 2 lost. Leases take 3 s.
    /// `earlier_lease` gives the length in seconds of earlier leases at each time.
    fn blamed_at(earlier_lease: impl Fn(u64) -> u64) -> Option<u64> {
        let cluster = Cluster::new();
        let mut state = cluster.state.clone();
        state.hosts.insert(NodeId(2), cluster.state.hosts[&NodeId(1)].clone());
        state.settings.lease_ttl = Duration::from_secs(3);
        (state.settings.kill_grace, state.settings.clock_drift_ppm) = (Duration::ZERO, 0);
        let mut duties = Duties::default();
        (0..60_000).step_by(250).find(|&ms| {
            state.settings.earlier_lease = Duration::from_secs(earlier_lease(ms));
            let result = duties.idle(Time(ms * 1_000_000), NodeId(1), &state, cluster.membership());
            result.inspect_err(|late| assert!(late.message.contains("mark host 2 lost"))).is_err()
        })
    }

    #[test]
    fn loss_is_overdue_two_seconds_after_the_longest_lease() {
        assert_eq!(blamed_at(|_| 0), Some(5_000));
        assert_eq!(blamed_at(|_| 10), Some(12_000));
    }

    #[test]
    fn loss_that_a_shorter_wait_makes_due_is_overdue_two_seconds_later() {
        assert_eq!(blamed_at(|ms| if ms < 8_000 { 10 } else { 0 }), Some(10_000));
    }

    #[test]
    fn other_changes_of_the_wait_give_no_extra_time() {
        assert_eq!(blamed_at(|ms| if ms < 1_000 { 10 } else { 0 }), Some(5_000));
        assert_eq!(blamed_at(|ms| if ms < 4_750 { 0 } else { 4 }), Some(6_000));
    }
}
