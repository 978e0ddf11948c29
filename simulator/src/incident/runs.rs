//! When the VMs of a host executed, as far as its record shows.
//!
//! The record has the agent's orders and the hypervisor's answers. In doubt, a VM counts as not executing, so
//! that a VM that runs twice here has really done so.

use std::collections::BTreeMap;

use blixard_node::hypervisor::{Done, HypervisorRequest, Run, RunState};
use blixard_node::ids::{OpId, VmId};
use blixard_node::input::Input;
use blixard_node::spec::Resources;
use blixard_node::time::Time;

use crate::backends::hypervisor::{Fact, Order};

#[derive(Debug, Default)]
pub(super) struct Runs {
    /// The orders without an answer.
    pub(super) pending: BTreeMap<OpId, HypervisorRequest>,
    /// The newest order for each VM. An earlier list says nothing about it.
    newest: BTreeMap<VmId, OpId>,
    runs: BTreeMap<Run, Known>,
    /// The facts that nobody has taken yet.
    pub(super) facts: Vec<Fact>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    deadline: Time,
    resources: Resources,
    /// It is alive and not paused.
    is_active: bool,
    /// The last fact about it: whether it executed. None before the first one.
    executed: Option<bool>,
}

impl Runs {
    pub(super) fn ordered(&mut self, op: OpId, request: &HypervisorRequest, local: Time) {
        use HypervisorRequest as R;
        if let Some((order, run)) = Order::of(request) {
            self.facts.push(Fact::Ordered { order, op, run });
            self.newest.extend(run.map(|run| (run.vm, op)));
            self.pending.insert(op, request.clone());
        }
        match request {
            R::Start { run, spec, deadline, .. } | R::Receive { run, spec, deadline, .. } => {
                self.change(*run, local, |known| {
                    (known.deadline, known.resources) = (*deadline, spec.resources);
                });
            }
            R::Extend { runs, deadline, .. } => {
                for run in runs {
                    self.change(*run, local, |known| known.deadline = known.deadline.max(*deadline));
                }
            }
            R::Send { run, .. } | R::Pause { run } => {
                self.change(*run, local, |known| known.is_active = false);
            }
            _ => {}
        }
    }

    pub(super) fn told(&mut self, input: &Input, local: Time) {
        use HypervisorRequest as R;
        let (op, result) = match input {
            Input::HypervisorEvent { run, .. } => return self.end(*run, local),
            Input::HypervisorDone { op, result } => (*op, result),
            _ => return,
        };
        let is_newest = |run: &Run| self.newest.get(&run.vm).is_none_or(|newest| *newest <= op);
        match (self.pending.remove(&op), result) {
            (Some(R::Start { run, .. } | R::Resume { run }), Ok(_)) if is_newest(&run) => {
                self.change(run, local, |known| known.is_active = true);
            }
            (Some(R::Stop { run, .. } | R::Kill { run }), Ok(_)) => self.end(run, local),
            (Some(R::List), Ok(Done::Listed(views))) => {
                let listed: BTreeMap<_, _> = views.iter().map(|view| (view.run, view.state)).collect();
                let runs: Vec<_> = self.runs.keys().chain(listed.keys()).copied().filter(is_newest).collect();
                for run in runs {
                    match listed.get(&run) {
                        None => self.end(run, local),
                        Some(RunState::Running) => self.change(run, local, |known| known.is_active = true),
                        Some(_) => {}
                    }
                }
            }
            _ => {}
        }
    }

    /// The next time at which a VM is frozen.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.runs.values().filter(|known| known.executed == Some(true)).map(|known| known.deadline).min()
    }

    /// Freezes the VMs whose deadline has passed.
    pub(super) fn advance(&mut self, local: Time) {
        let runs: Vec<_> = self.runs.keys().copied().collect();
        runs.into_iter().for_each(|run| self.change(run, local, |_| ()));
    }

    /// The record ends, so nothing is known about the VMs any more.
    pub(super) fn forget(&mut self, local: Time) {
        while let Some(run) = self.runs.keys().next().copied() {
            self.end(run, local);
        }
    }

    fn end(&mut self, run: Run, local: Time) {
        if let Some(Known { deadline, executed: Some(_), .. }) = self.runs.remove(&run) {
            self.facts.push(Fact::RunEnded { run, local, deadline });
        }
    }

    fn change(&mut self, run: Run, local: Time, change: impl FnOnce(&mut Known)) {
        let known = self.runs.entry(run).or_default();
        change(known);
        let Known { deadline, resources, is_active, executed } = *known;
        let executes = is_active && local < deadline;
        self.facts.push(match (executed, executes) {
            (None, true) => Fact::RunStarted { run, resources, local, deadline },
            (Some(false), true) => Fact::RunThawed { run, local, deadline },
            (Some(true), false) => Fact::RunFrozen { run, local, deadline },
            _ => return,
        });
        known.executed = Some(executes);
    }
}
