//! States of the whole cluster, and the steps between them.

use std::collections::BTreeSet;

use blixard_node::config::RaftConfig;

use super::NODES;
use super::client::{CALLS, Vms};
use super::histories::Histories;
use super::host::Image;
use super::properties::{self, Expected, Violation};
use super::starts::Start;
use super::step::{Action, Step};

/// The cluster and the bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub start: &'static Start,
    /// The number of nodes that take steps. The other voters are down after the start situation.
    pub nodes: u8,
    /// The most steps in an order.
    pub depth: usize,
    /// The most crashes in an order.
    pub crashes: u8,
    /// Whether equivalent orders are skipped.
    pub reduction: bool,
    /// A faulty backend: disks lose all their writes in a crash.
    pub forgetful_disks: bool,
}

/// A state of the cluster. The messages in flight follow from the histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    pub(super) histories: [u32; NODES.len()],
    pub(super) expected: Expected,
    crashes: u8,
}

pub(super) struct Model {
    pub(super) histories: Histories,
    /// Messages that were lost on the way to the start situation.
    pub(super) lost: Vec<u32>,
    /// The facts and expected replies for which the properties hold.
    checked: BTreeSet<([u32; NODES.len()], Expected)>,
}

impl Model {
    /// A model, and the state in which all nodes have just started.
    pub(super) fn new(options: &Options) -> (Self, State) {
        let mut raft = RaftConfig::default();
        if options.start.compacts {
            (raft.snapshot_every, raft.keep_entries) = (2, 0);
        }
        let images = NODES.map(|node| Image::new(node, raft.clone(), options.forgetful_disks));
        let mut model =
            Self { histories: Histories::new(images), lost: Vec::new(), checked: BTreeSet::new() };
        let histories = NODES.map(|node| model.histories.boot(node));
        (model, State { histories, expected: Expected::default(), crashes: 0 })
    }

    /// The messages that were sent and have not arrived: by sender, then the oldest first.
    pub(super) fn in_flight(&self, state: &State) -> Vec<u32> {
        let (mut sent, mut gone) = (Vec::new(), self.lost.clone());
        for history in state.histories.iter().rev().flat_map(|history| self.histories.prefixes(*history)) {
            sent.extend(history.sent.iter().rev());
            if let Some((_, Step { action: Action::Deliver(number), .. })) = history.last {
                gone.push(number);
            }
        }
        sent.reverse();
        sent.retain(|number| {
            gone.iter().position(|it| it == number).map(|at| gone.swap_remove(at)).is_none()
        });
        sent
    }

    /// All uninterrupted steps, whatever the bounds. Equal messages in flight are a single step.
    pub(super) fn possible_steps(&self, state: &State) -> Vec<Step> {
        let mut steps = Vec::new();
        for number in self.in_flight(state) {
            let step = (self.histories.message(number).0.0 as u8, Action::Deliver(number));
            if !steps.contains(&step) {
                steps.push(step);
            }
        }
        let unsent = (0..).zip(state.expected).filter(|(_, expected)| expected.is_none());
        for action in unsent.map(|(call, _)| Action::Request(call)).chain([Action::Timeout, Action::Crash]) {
            steps.extend(NODES.map(|node| (node, action)));
        }
        steps.into_iter().map(|(node, action)| Step { node, action, is_interrupted: false }).collect()
    }

    /// The steps within the bounds, each with the state after it.
    pub(super) fn successors(&mut self, state: &State, options: &Options) -> Vec<(Step, State)> {
        let may_crash = state.crashes < options.crashes;
        let is_allowed = |step: &Step| match step.action {
            _ if step.node > options.nodes => false,
            Action::Request(call) => options.start.calls.contains(&CALLS[usize::from(call)].name),
            Action::Crash => may_crash,
            Action::Deliver(_) | Action::Timeout => true,
        };
        let mut successors = Vec::new();
        for step in self.possible_steps(state).into_iter().filter(is_allowed) {
            let next = self.after(state, step);
            successors.push((step, next));
            let has_written = self.histories.get(next.histories[usize::from(step.node - 1)]).has_written;
            if may_crash && has_written && step.action != Action::Crash {
                let step = Step { is_interrupted: true, ..step };
                successors.push((step, self.after(state, step)));
            }
        }
        successors
    }

    pub(super) fn after(&mut self, state: &State, step: Step) -> State {
        let mut next = *state;
        if let Action::Request(call) = step.action {
            let is_read = CALLS[usize::from(call)].creates.is_none();
            next.expected[usize::from(call)] =
                Some(if is_read { self.known_vms(state) } else { Vms::default() });
        }
        next.crashes =
            next.crashes.saturating_add((step.is_interrupted || step.action == Action::Crash).into());
        let history = &mut next.histories[usize::from(step.node - 1)];
        *history = self.histories.extend(*history, step);
        next
    }

    /// The VMs that replies have shown to the client.
    fn known_vms(&self, state: &State) -> Vms {
        let nodes = state.histories.map(|history| self.histories.facts(history));
        std::array::from_fn(|vm| nodes.iter().flat_map(|facts| facts.replies.values()).any(|vms| vms[vm]))
    }

    pub(super) fn check(&mut self, state: &State) -> Result<(), Violation> {
        let key = (state.histories.map(|history| self.histories.get(history).facts), state.expected);
        if !self.checked.contains(&key) {
            properties::check(
                &state.histories.map(|history| self.histories.facts(history)),
                &state.expected,
            )?;
            self.checked.insert(key);
        }
        Ok(())
    }
}
