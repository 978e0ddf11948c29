//! The VMs of a host, under a hypervisor that never fails.

use std::collections::BTreeMap;

use blixard_node::hypervisor::{Run, RunState, RunView};
use blixard_node::ids::{OpId, VmId};

/// A time in which a VM executed, in true time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Execution {
    pub(super) vm: VmId,
    pub(super) from: u64,
    pub(super) until: u64,
}

#[derive(Clone, Copy, Debug)]
struct Alive {
    run: Run,
    state: RunState,
    /// The VM executes from `since` until its deadline, if its state is `Running`.
    since: u64,
    deadline: u64,
}

#[derive(Debug, Default)]
pub(super) struct Vms {
    alive: BTreeMap<VmId, Alive>,
    /// The operations that wait for a VM from another host.
    pub(super) receiving: BTreeMap<VmId, OpId>,
    /// The executions that have ended.
    pub(super) executions: Vec<Execution>,
}

impl Vms {
    /// Adds a run, unless the VM has one here.
    pub(super) fn add(&mut self, run: Run, state: RunState, deadline: u64, now: u64) {
        self.alive.entry(run.vm).or_insert(Alive { run, state, since: now, deadline });
    }

    /// The run of a VM on this host.
    pub(super) fn run_of(&self, vm: VmId) -> Option<Run> {
        self.alive.get(&vm).map(|alive| alive.run)
    }

    pub(super) fn set_state(&mut self, run: Run, state: RunState, now: u64) {
        self.change(run, now, |alive| alive.state = state);
    }

    pub(super) fn extend(&mut self, run: Run, deadline: u64, now: u64) {
        match self.alive.get_mut(&run.vm).filter(|alive| alive.run == run && alive.deadline < deadline) {
            Some(alive) if now <= alive.deadline => alive.deadline = deadline,
            Some(_) => self.change(run, now, |alive| alive.deadline = deadline),
            None => {}
        }
    }

    pub(super) fn end(&mut self, run: Run, now: u64) {
        self.change(run, now, |_| ());
        self.alive.retain(|_, alive| alive.run != run);
    }

    pub(super) fn end_all(&mut self, now: u64) {
        let executions =
            std::mem::take(&mut self.alive).into_values().filter_map(|alive| alive.execution(now));
        self.executions.extend(executions);
        self.receiving.clear();
    }

    pub(super) fn list(&self, now: u64) -> Vec<RunView> {
        let state = |alive: &Alive| if alive.deadline <= now { RunState::Frozen } else { alive.state };
        self.alive.values().map(|alive| RunView { run: alive.run, state: state(alive) }).collect()
    }

    fn change(&mut self, run: Run, now: u64, change: impl FnOnce(&mut Alive)) {
        let Some(alive) = self.alive.get_mut(&run.vm).filter(|alive| alive.run == run) else { return };
        self.executions.extend(alive.execution(now));
        alive.since = now;
        change(alive);
    }
}

impl Alive {
    fn execution(&self, now: u64) -> Option<Execution> {
        let until = now.min(self.deadline);
        (self.state == RunState::Running && self.since < until).then_some(Execution {
            vm: self.run.vm,
            from: self.since,
            until,
        })
    }
}
