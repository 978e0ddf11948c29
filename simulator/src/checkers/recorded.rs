//! The checkers on the records of a real cluster.
//!
//! Records begin at any time, and some are missing. They show neither what clients have seen nor what
//! hypervisors have really done. So only some properties can be checked.

use blixard_node::time::Duration;

use super::Checkers;
use crate::backends::hypervisor::Truth;

/// The properties whose violation a record can prove.
pub(crate) const PROPERTIES: [&str; 17] = [
    "access",
    "addresses",
    "answers",
    "capacity",
    "confirmation",
    "decisions",
    "election-safety",
    "exactly-once",
    "leader-completeness",
    "leases",
    "log-matching",
    "placement",
    "replicas",
    "single-run",
    "state-hash",
    "state-machine-safety",
    "transitions",
];

impl Checkers {
    pub(crate) fn for_records() -> Self {
        Self { is_recorded: true, ..Self::new(Duration::ZERO, Duration::ZERO) }
    }

    /// A VM has begun or ceased to execute, as far as the record of its host shows.
    pub(crate) fn on_recorded_run(&mut self, truth: &Truth) {
        let result = self.single_run.take(truth);
        self.note(truth.at, result);
    }
}
