//! Capacity: the VMs that run on a host never take more than the host offers.
//!
//! The exception is a run that does not end although its agent has tried for long. Other VMs do not wait for it.

use std::collections::BTreeMap;

use blixard_node::hypervisor::Run;
use blixard_node::ids::NodeId;
use blixard_node::spec::Resources;
use blixard_node::time::{Duration, Time};

use super::Finding;
use crate::backends::hypervisor::{Fact, Order, Truth};

/// The shortest time for which starts wait for such a run: 15 seconds on the fastest clock.
const STUCK_AFTER: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
pub(super) struct Capacity {
    offers: BTreeMap<NodeId, Resources>,
    running: BTreeMap<(NodeId, Run), Resources>,
    taken: BTreeMap<NodeId, Resources>,
    /// The time of the first order to end each run.
    ending: BTreeMap<(NodeId, Run), Time>,
}

impl Capacity {
    /// The largest offer of a host counts, because the cluster ignores one that is too small for its VMs.
    pub(super) fn host(&mut self, host: NodeId, offers: Resources) {
        let most = self.offers.entry(host).or_default();
        (most.vcpus, most.memory_mib) =
            (most.vcpus.max(offers.vcpus), most.memory_mib.max(offers.memory_mib));
    }

    pub(super) fn take(&mut self, truth: &Truth) -> Result<(), Finding> {
        let host = truth.host;
        match truth.fact {
            Fact::RunStarted { run, resources, .. } => {
                self.running.insert((host, run), resources);
                let taken = self.taken.entry(host).or_default();
                *taken = taken.plus(resources);
                let is_stuck = |((at, _), since): (&(NodeId, Run), &Time)| {
                    *at == host && truth.at.since(*since) >= STUCK_AFTER
                };
                match self.offers.get(&host) {
                    Some(offers) if exceeds(*taken, *offers) && !self.ending.iter().any(is_stuck) => {
                        let (taken, offers) = (words(*taken), words(*offers));
                        let message = format!("VMs on host {} use {taken}, but it has {offers}", host.0);
                        Err(Finding::new("capacity", message).nodes([host]))
                    }
                    _ => Ok(()),
                }
            }
            Fact::Ordered { order: Order::Stop | Order::Kill, run: Some(run), .. }
                if self.running.contains_key(&(host, run)) =>
            {
                self.ending.entry((host, run)).or_insert(truth.at);
                Ok(())
            }
            Fact::RunEnded { run, .. } => {
                self.ending.remove(&(host, run));
                if let Some(resources) = self.running.remove(&(host, run)) {
                    let taken = self.taken.entry(host).or_default();
                    *taken = taken.minus(resources);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Resources in a message.
pub(super) fn words(Resources { vcpus, memory_mib }: Resources) -> String {
    format!("{vcpus} vCPUs and {memory_mib} MiB")
}

/// Does not use the node's comparison, which may contain the bug.
fn exceeds(taken: Resources, offers: Resources) -> bool {
    taken.vcpus > offers.vcpus || taken.memory_mib > offers.memory_mib
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::{Epoch, VmId};
    use blixard_node::time::Time;

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn resources(vcpus: u32) -> Resources {
        Resources { vcpus, memory_mib: 64 }
    }

    fn started(vm: u64, vcpus: u32) -> Truth {
        let run = Run { vm: VmId(vm), epoch: Epoch(1) };
        let fact = Fact::RunStarted { run, resources: resources(vcpus), local: Time(1), deadline: Time(2) };
        Truth { at: Time(1), host: NODE, fact }
    }

    fn ended(vm: u64) -> Truth {
        let run = Run { vm: VmId(vm), epoch: Epoch(1) };
        Truth { at: Time(1), host: NODE, fact: Fact::RunEnded { run, local: Time(1), deadline: Time(2) } }
    }

    fn feed(truths: &[Truth]) -> Result<(), Finding> {
        let mut checker = Capacity::default();
        checker.host(NODE, Resources { vcpus: 4, memory_mib: 1_000 });
        truths.iter().try_for_each(|truth| checker.take(truth))
    }

    #[test]
    fn full_host_passes() {
        assert_eq!(feed(&[started(1, 2), started(2, 2)]), Ok(()));
        assert_eq!(feed(&[started(1, 4), ended(1), started(2, 4)]), Ok(()));
    }

    #[test]
    fn vm_beyond_the_capacity_is_reported() {
        assert_eq!(feed(&[started(1, 2), started(2, 3)]).unwrap_err().property, "capacity");
        assert_eq!(feed(&[started(1, 4), ended(2), started(2, 1)]).unwrap_err().property, "capacity");
    }

    #[test]
    fn message_names_taken_and_offered_resources() {
        let finding = feed(&[started(1, 2), started(2, 3)]).unwrap_err();
        assert_eq!(finding.message, "VMs on host 1 use 5 vCPUs and 128 MiB, but it has 4 vCPUs and 1000 MiB");
    }

    #[test]
    fn memory_is_limited_like_cpus() {
        let with_memory = |vm, memory_mib| {
            let run = Run { vm: VmId(vm), epoch: Epoch(1) };
            let resources = Resources { vcpus: 1, memory_mib };
            let fact = Fact::RunStarted { run, resources, local: Time(1), deadline: Time(2) };
            Truth { at: Time(1), host: NODE, fact }
        };
        assert_eq!(feed(&[with_memory(1, 999), with_memory(2, 1)]), Ok(()));
        assert_eq!(feed(&[with_memory(1, 999), with_memory(2, 2)]).unwrap_err().property, "capacity");
    }

    #[test]
    fn hosts_have_separate_capacities() {
        let elsewhere = |truth: Truth| Truth { host: NodeId(2), ..truth };
        assert_eq!(
            feed(&[started(1, 4), elsewhere(started(2, 4))]),
            Ok(()),
            "the capacity of host 2 is unknown"
        );
        assert!(feed(&[started(1, 4), elsewhere(ended(1)), started(2, 1)]).is_err(), "it ended elsewhere");
    }
}
