//! Steps that should have come: which ones, whose they are, and since when they are due.

use std::collections::BTreeMap;

use blixard_node::ids::NodeId;
use blixard_node::time::Time;

use super::Finding;
use crate::trace::wording::time;

/// A step that has not happened yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    /// The visible result, such as "VM web has no host".
    pub(crate) problem: String,
    /// The host that has to act. None if several have to.
    pub(super) owner: Option<NodeId>,
    /// The step as an imperative, such as "assign VM web". It stays the same while the step is due.
    pub(super) step: String,
}

impl Missing {
    pub(crate) fn new(
        problem: impl Into<String>,
        owner: impl Into<Option<NodeId>>,
        step: impl Into<String>,
    ) -> Self {
        Self { problem: problem.into(), owner: owner.into(), step: step.into() }
    }

    pub(super) fn finding(&self, property: &'static str, since: Time) -> Finding {
        let owner = self.owner.map_or("the cluster".into(), |node| format!("host {}", node.0));
        let message =
            format!("{}; {owner} has to {}, which is due since {}", self.problem, self.step, time(since.0));
        Finding::new(property, message).nodes(self.owner)
    }
}

/// The steps that were missing at the last look.
#[derive(Debug, Default)]
pub(crate) struct Overdue {
    /// The first look in a row at which each step was missing, and the number of these looks.
    steps: BTreeMap<String, (Time, u64)>,
}

impl Overdue {
    pub(crate) fn look(&mut self, now: Time, missing: &[Missing]) {
        let again = |missing: &Missing| {
            let (since, looks) = self.steps.get(&missing.step).copied().unwrap_or((now, 0));
            (missing.step.clone(), (since, looks + 1))
        };
        self.steps = missing.iter().map(again).collect();
    }

    /// The time since which a step is missing, and the number of looks since then.
    pub(super) fn of(&self, missing: &Missing) -> (Time, u64) {
        self.steps.get(&missing.step).copied().unwrap_or_default()
    }

    /// The violation of liveness. It names the first of the steps that are due longest, because the others
    /// often wait for that one.
    pub(crate) fn finding(&self, missing: &[Missing]) -> Option<Finding> {
        let oldest = missing.iter().min_by_key(|missing| self.of(missing).0)?;
        Some(oldest.finding("liveness", self.of(oldest).0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_names_the_step_that_is_due_longest_without_a_break() {
        let start = Missing::new("VM a is down", NodeId(2), "start VM a");
        let assign = Missing::new("VM b has no host", NodeId(1), "assign VM b");
        let both = [start, assign];
        let mut overdue = Overdue::default();
        for (second, missing) in [(1, &both[..1]), (2, &both[1..]), (3, &both[..])] {
            overdue.look(Time(second * 1_000_000_000), missing);
        }
        let message = overdue.finding(&both).unwrap().message;
        assert_eq!(message, "VM b has no host; host 1 has to assign VM b, which is due since 2.000 s");
    }
}
