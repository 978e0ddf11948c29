//! Simulated backends of the node, with their faults.

pub mod damage;
pub mod disk;
pub mod hypervisor;
pub mod network;
pub(crate) mod raft_types;

use blixard_node::time::Now;

use crate::engine::clock::SimClock;

impl blixard_runtime::Clock for SimClock {
    fn now(&self) -> Now {
        self.read()
    }

    fn boot(&self) -> blixard_node::time::Time {
        self.local_now()
    }
}
