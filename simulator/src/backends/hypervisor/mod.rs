//! The simulated hypervisor of one host.
//!
//! It belongs to the host, not to the daemon: it outlives the daemon's process, and a reboot of the
//! host ends it with all its VMs. [`blixard_node::hypervisor`] has its contract, and
//! [`HypervisorFaults`] its faults.

mod host;
mod truth;

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use blixard_node::hypervisor::HypervisorRequest;
use blixard_node::ids::{NodeId, OpId};
use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use crate::engine::clock::SimClock;
/// The speed and the faults of a hypervisor: the `[hypervisor]` table of a scenario.
pub use crate::scenario::Hypervisor as HypervisorFaults;
pub use host::{Parcel, SimHypervisor};
pub(crate) use truth::build_hash;
pub use truth::{Fact, Order, Truth};

/// The hypervisor as a daemon's process sees it. The handle of a dead process does nothing.
#[derive(Clone, Debug)]
pub struct HypervisorHandle {
    host: Rc<RefCell<SimHypervisor>>,
    process: u64,
    orders: Vec<(OpId, HypervisorRequest)>,
}

impl HypervisorHandle {
    /// The requests since the last call, for the checkers.
    pub(crate) fn take_orders(&mut self) -> Vec<(OpId, HypervisorRequest)> {
        std::mem::take(&mut self.orders)
    }
}

impl blixard_runtime::Hypervisor for HypervisorHandle {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        self.orders.push((op, request.clone()));
        self.host.borrow_mut().submit(self.process, op, request);
    }
}

/// The hypervisor as the simulation sees it. Clones share it.
#[derive(Clone, Debug)]
pub struct HostHypervisor(Rc<RefCell<SimHypervisor>>);

impl HostHypervisor {
    /// An idle hypervisor on `host`. The second random stream is for the rarer faults.
    #[must_use]
    pub fn new(
        host: NodeId,
        clock: SimClock,
        faults: HypervisorFaults,
        kill_grace: Duration,
        rngs: [Rng; 2],
    ) -> Self {
        Self(Rc::new(RefCell::new(SimHypervisor::new(host, clock, faults, kill_grace, rngs))))
    }

    /// Attaches a new process of the daemon. The operations of earlier processes continue, but
    /// their results go nowhere.
    #[must_use]
    pub fn attach(&self) -> HypervisorHandle {
        let process = self.0.borrow_mut().attach();
        HypervisorHandle { host: Rc::clone(&self.0), process, orders: Vec::new() }
    }

    /// The hypervisor itself. The guard must not live across another call.
    #[must_use]
    pub fn get(&self) -> RefMut<'_, SimHypervisor> {
        self.0.borrow_mut()
    }
}

#[cfg(test)]
mod tests;
