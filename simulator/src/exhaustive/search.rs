//! The search. It completes each depth before the next, so no counterexample is shorter than the first.

use std::collections::BTreeMap;

use super::model::{Options, State};
use super::order::{Order, Run};
use super::step::Step;

/// The number of states at which a search ends early, to limit its memory.
const STATES_MAX: usize = 40_000_000;

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The properties hold in all orders of up to this many steps. None if the start violates one.
    pub complete_depth: Option<usize>,
    /// The number of states up to that depth.
    pub states: usize,
    /// The number of orders of exactly that depth, including the skipped ones.
    pub orders: u64,
    /// A shortest order with a violation. Empty if there is none.
    pub counterexample: Order,
}

/// Checks all orders within the bounds of `options`.
///
/// # Errors
/// A sentence if the steps to the start situation are not possible.
pub fn search(options: &Options) -> Result<Report, String> {
    let mut search = Search::new(options)?;
    let mut report = Report::default();
    if search.run.order.violation.is_none() {
        for depth in 0..=options.depth {
            if depth > 0 && !search.deepen() {
                break;
            }
            (report.complete_depth, report.states) = (Some(depth), search.parents.len());
            report.orders = search.frontier.iter().map(|(_, orders)| orders).sum();
        }
    }
    Ok(Report { counterexample: search.run.order, ..report })
}

pub(super) struct Search {
    options: Options,
    /// The start situation, or the counterexample once there is one.
    pub(super) run: Run,
    /// The states of the current depth, each with the number of orders that lead to it.
    pub(super) frontier: Vec<(State, u64)>,
    /// For each state so far, the state and the step that first led to it. The frontier comes last.
    parents: Vec<Option<(u32, Step)>>,
}

impl Search {
    pub(super) fn new(options: &Options) -> Result<Self, String> {
        let run = Run::start(options)?;
        Ok(Self { options: *options, frontier: vec![(run.state, 1)], parents: vec![None], run })
    }

    /// Checks the next depth. Returns whether it is complete and has no violation.
    pub(super) fn deepen(&mut self) -> bool {
        // Each step makes a history longer, so states of different depths are never equal.
        let mut places = BTreeMap::new();
        let first = (self.parents.len() - self.frontier.len()) as u32;
        for (parent, (state, orders)) in (first..).zip(std::mem::take(&mut self.frontier)) {
            for (step, next) in self.run.model.successors(&state, &self.options) {
                let end = self.frontier.len();
                let place = if self.options.reduction { *places.entry(next).or_insert(end) } else { end };
                if place < end {
                    self.frontier[place].1 += orders;
                } else if self.run.model.check(&next).is_ok() {
                    self.frontier.push((next, orders));
                    self.parents.push(Some((parent, step)));
                } else {
                    self.record_counterexample((parent, step));
                    return false;
                }
            }
            if self.parents.len() > STATES_MAX {
                return false;
            }
        }
        true
    }

    fn record_counterexample(&mut self, last: (u32, Step)) {
        let steps: Vec<_> = std::iter::successors(Some(last), |(at, _)| self.parents[*at as usize]).collect();
        steps.into_iter().rev().for_each(|(_, step)| self.run.take(step));
    }
}
