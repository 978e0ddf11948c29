//! Downtime: a VM that should run, and can, is not down for longer than its scenario allows.
//!
//! This is the promise from end to end. It needs a scenario with one fault at a time, which sets the limit.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::{Generation, VmId};
use blixard_node::state::Vm;
use blixard_node::time::{Duration, Time};

use super::model::room::Room;
use super::model::{needs_host, should_run};
use super::{Checkers, Finding};
use crate::trace::wording::time;

/// The time since which each VM is down. A client's change begins it anew.
#[derive(Debug, Default)]
pub(crate) struct Downtime(BTreeMap<(VmId, Generation), Time>);

impl Downtime {
    pub(crate) fn look(&mut self, now: Time, cluster: &Checkers, max: Duration) -> Result<(), Finding> {
        let Some(state) = cluster.state() else { return Ok(()) };
        let runs = state.hosts.keys().flat_map(|host| cluster.single_run.executing_on(*host));
        let executing: BTreeSet<VmId> = runs.map(|alive| alive.run.vm).collect();
        let can_run = |vm: &Vm| !needs_host(state, vm) || Room::of(state).hosts_for(vm).next().is_some();
        let down =
            state.vms.values().filter(|vm| should_run(vm) && !executing.contains(&vm.id) && can_run(vm));
        let keys = down.map(|vm| (vm.id, vm.generation));
        self.0 = keys.map(|key| (key, self.0.get(&key).copied().unwrap_or(now))).collect();
        let Some(((vm, _), since)) = self.0.iter().find(|(_, since)| now.since(**since) > max) else {
            return Ok(());
        };
        let message = format!("should run, but is down since {}; at most {max} are allowed", time(since.0));
        Err(Finding::new("downtime", message).vm(*vm))
    }
}
