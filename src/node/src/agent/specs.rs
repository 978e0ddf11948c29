//! The specs that a host collects for its next assignments.
//!
//! A leader leaves out the specs that the host has, and those that do not fit into one answer. Assignments take
//! effect only when the host has all their specs. Until then, the earlier assignments stay in force.

use std::sync::Arc;

use super::Agent;
use super::vm::LocalVm;
use crate::hypervisor::Run;
use crate::ids::Generation;
use crate::message::Assignment;
use crate::secrets::Secrets;
use crate::spec::VmSpec;

impl Agent {
    /// Adds the collected specs to the assignments of an answer. If some are still missing, it collects the new
    /// ones instead, and asks for more.
    pub(super) fn with_specs(&mut self, mut assignments: Vec<Assignment>) -> Option<Vec<Assignment>> {
        let has_new_specs = assignments.iter().any(|new| new.spec.is_some());
        self.asks_again &= !assignments.iter().filter_map(|new| new.spec.as_deref()).any(is_sealed);
        let mut collected = std::mem::take(&mut self.collected);
        for new in assignments.iter_mut().filter(|new| new.spec.is_none()) {
            new.spec = collected.remove(&(new.run, new.generation));
        }
        if assignments.iter().all(|new| new.spec.is_some() || self.keeps_spec(new)) {
            self.asks_again = false;
            return Some(assignments);
        }
        let entry = |new: Assignment| Some(((new.run, new.generation), new.spec?));
        self.collected = assignments.into_iter().filter_map(entry).collect();
        if has_new_specs {
            self.woken_up();
        }
        None
    }

    /// Whether the current spec of a VM serves for a new assignment.
    fn keeps_spec(&self, new: &Assignment) -> bool {
        self.vms
            .get(&new.run.vm)
            .and_then(lasting_spec)
            .is_some_and(|(key, _)| key == (new.run, new.generation))
    }

    /// The specs that the next heartbeat names. Reports name the others, but do not tell whether secrets are open.
    pub(super) fn collected_specs(&self) -> Vec<(Run, Generation)> {
        let open = self.vms.values().filter_map(lasting_spec).filter(|(_, spec)| !spec.secrets.is_empty());
        self.collected.keys().copied().chain(open.map(|(key, _)| key)).collect()
    }

    /// Keeps the specs of assignments that are about to be dropped. After an outage, most of them come back.
    pub(super) fn collect_current_specs(&mut self) {
        let current = self.vms.values().filter_map(lasting_spec);
        self.collected.extend(current.map(|(key, spec)| (key, spec.clone())));
    }
}

/// The spec of a VM's assignment, unless its secrets are sealed. The next leader may have their key.
fn lasting_spec(local: &LocalVm) -> Option<((Run, Generation), &Arc<VmSpec>)> {
    let (assigned, spec) = local.assigned()?;
    (!is_sealed(spec)).then_some(((assigned.run, assigned.generation), spec))
}

fn is_sealed(spec: &VmSpec) -> bool {
    matches!(spec.secrets, Secrets::Sealed { .. })
}
