//! Stops: while a VM stops to start again, a leader stops no others for a waiting VM. But it does not wait for ever.

use std::collections::BTreeSet;

use blixard_node::codec::decode_command;
use blixard_node::command::Action;
use blixard_node::config::NodeConfig;
use blixard_node::ids::{Epoch, Generation, NodeId, VmId};
use blixard_node::state::State;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};
use crate::checkers::model::plans::{in_the_way, waiting};
use crate::checkers::model::{host_of, is_lost};

const WAIT: Duration = Duration::from_secs(30);
/// The leader tries so many of the first waiting VMs in turn.
const LINE: usize = 16;
/// It needs less than this for all of them.
const ROUND: Duration = Duration::from_secs(20);
/// A leader without a turn for longer than this was paused.
const GAP_MAX: Duration = Duration::from_millis(500);

/// The stop of a VM. Clients can cancel it, and the leader can begin another one in the same turn. That one has a
/// new generation.
type Stop = (NodeId, VmId, Epoch, Generation);

#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The VMs that were stopping on available hosts after the last turn.
    stopping: Vec<Stop>,
    /// The time of the first such stop in this term.
    first: Option<Time>,
    blocked: Option<Blocked>,
    /// The time for which `blocked` has not changed, and the leader had nothing else to do.
    blocked_for: Duration,
    last_turn: Time,
}

/// The first waiting VM, if only stops keep it from getting room.
#[derive(Debug, PartialEq, Eq)]
struct Blocked {
    vm: VmId,
    line: usize,
    by: BTreeSet<NodeId>,
}

impl Rule for Stops {
    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        if !turn.leads_on {
            *self = Self::default();
        }
        let Some(state) = turn.node.state().filter(|_| turn.node.consensus().is_leader) else {
            return Ok(());
        };
        let is_stopping =
            if turn.has_applied() { self.follow(state, turn) } else { !self.stopping.is_empty() };
        let makes_room =
            is_stopping && proposed(turn).any(|action| matches!(action, Action::MakeRoom { .. }));
        let gap = turn.now.since(std::mem::replace(&mut self.last_turn, turn.now));
        if makes_room || self.blocked.is_none() {
            self.blocked_for = Duration::ZERO;
        } else if turn.is_idle() && !turn.has_applied() && gap <= GAP_MAX {
            self.blocked_for = self.blocked_for + gap;
        }
        let is_early = makes_room && self.first.is_some_and(|first| turn.now < first + WAIT);
        let is_late = self.blocked_for > WAIT + ROUND;
        let rules = [
            (is_early, "makes room although other VMs have only begun to stop"),
            (is_late, "makes no room while a VM on another host does not stop"),
        ];
        turn.first_wrong("timing", &rules)
    }
}

impl Stops {
    /// Returns whether a VM was stopping during the whole turn.
    fn follow(&mut self, state: &State, turn: &Turn<'_>) -> bool {
        let before = std::mem::replace(&mut self.stopping, stopping(state));
        if self.stopping.is_empty() {
            self.blocked = None;
            return false;
        }
        self.first.get_or_insert(turn.now);
        let (waiting, by) = (waiting(state), self.stopping.iter().map(|(node, ..)| *node).collect());
        let first = waiting.first().filter(|vm| !in_the_way(state, vm, &by).is_empty());
        let blocked = first.map(|vm| Blocked { vm: vm.id, line: waiting.len().min(LINE), by });
        if blocked != self.blocked {
            (self.blocked, self.blocked_for) = (blocked, Duration::ZERO);
        }
        // A single voter applies its entries at once. So a host can be lost and return within one turn.
        let was_lost = |node| proposed(turn).any(|action| action == Action::MarkHostAvailable { node });
        before.iter().any(|vm| self.stopping.contains(vm) && !was_lost(vm.0))
    }
}

fn stopping(state: &State) -> Vec<Stop> {
    let stops = state.vms.values().filter(|vm| vm.moves_to == host_of(vm));
    stops
        .filter_map(|vm| Some((vm.moves_to?, vm.id, vm.epoch, vm.generation)))
        .filter(|(node, ..)| !is_lost(state, *node))
        .collect()
}

fn proposed(turn: &Turn<'_>) -> impl Iterator<Item = Action> {
    let appended = turn.written.iter().flat_map(|batch| &batch.append);
    appended.filter_map(|entry| Some(decode_command(&entry.data).ok()?.action))
}
