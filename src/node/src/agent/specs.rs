//! The specs that a host collects for its next assignments.
//!
//! A leader leaves out the specs that the host has, and those that do not fit into one answer. Assignments take
//! effect only when the host has all their specs. Until then, the earlier assignments stay in force.

use super::Agent;
use super::vm::LocalVm;
use crate::message::Assignment;

impl Agent {
    /// Adds the collected specs to the assignments of an answer. If some are still missing, it collects the new
    /// ones instead, and asks for more.
    pub(super) fn with_specs(&mut self, mut assignments: Vec<Assignment>) -> Option<Vec<Assignment>> {
        let has_new_specs = assignments.iter().any(|new| new.spec.is_some());
        let mut collected = std::mem::take(&mut self.collected);
        for new in assignments.iter_mut().filter(|new| new.spec.is_none()) {
            new.spec = collected.remove(&(new.run, new.generation));
        }
        if assignments.iter().all(|new| new.spec.is_some() || self.keeps_spec(new)) {
            return Some(assignments);
        }
        let entry = |new: Assignment| Some(((new.run, new.generation), new.spec?));
        self.collected = assignments.into_iter().filter_map(entry).collect();
        if has_new_specs {
            self.woken_up();
        }
        None
    }

    /// Whether the current spec of a VM serves for a new assignment. Specs with secrets always come anew, because
    /// the leader may have found their key.
    fn keeps_spec(&self, new: &Assignment) -> bool {
        self.vms.get(&new.run.vm).and_then(LocalVm::assigned).is_some_and(|(old, spec)| {
            (old.run, old.generation) == (new.run, new.generation) && spec.secrets.is_empty()
        })
    }

    /// Keeps the specs of assignments that are about to be dropped. After an outage, most of them come back.
    pub(super) fn collect_current_specs(&mut self) {
        let current = self.vms.values().filter_map(LocalVm::assigned);
        for (assigned, spec) in current.filter(|(_, spec)| spec.secrets.is_empty()) {
            self.collected.insert((assigned.run, assigned.generation), spec.clone());
        }
    }
}
