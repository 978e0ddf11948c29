//! Orders: the hypervisor gets the documented times and the right names, and a VM that arrives may take any time.
//! No VM starts that another host may have.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::hypervisor::{HypervisorRequest as Order, Run, VmEvent};
use blixard_node::ids::{Epoch, NodeId};
use blixard_node::input::Input;
use blixard_node::spec::Isolation;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// The time that a guest has to power off.
const STOP_GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Orders {
    /// The runs that were sent to another host, with that host and their epoch there.
    sent: BTreeMap<Run, (NodeId, Epoch)>,
    /// The runs that have exited since the last order to receive them. A kill only confirms their end.
    exited: BTreeSet<Run>,
}

impl Rule for Orders {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::HypervisorEvent { run, event: VmEvent::Exited { .. } } = input {
            self.exited.insert(*run);
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        for (_, order) in turn.orders {
            match order {
                Order::Stop { run, grace } if *grace != STOP_GRACE => {
                    return turn.wrong_vm(
                        "policies",
                        run.vm,
                        format!("got {grace} to power off, not {STOP_GRACE}"),
                    );
                }
                Order::Extend { kill_grace, .. } if *kill_grace > config.lease.kill_grace => {
                    return turn
                        .wrong("leases", format!("lets its VMs run {kill_grace} beyond their deadline"));
                }
                Order::Prepare { run, name, .. }
                | Order::Start { run, name, .. }
                | Order::Purge { run, name, .. }
                    if turn.vm(run.vm).is_some_and(|vm| vm.name != *name) =>
                {
                    return turn.wrong_vm("policies", run.vm, format!("uses the files of VM {name}"));
                }
                Order::Send { run, to, epoch } => drop(self.sent.insert(*run, (*to, *epoch))),
                Order::Start { run, .. } if self.is_moving(turn, *run) || awaits_hosts(turn) => {
                    return turn.wrong_vm(
                        "policies",
                        run.vm,
                        "was started, although another host may have it",
                    );
                }
                Order::Receive { run, .. } => drop(self.exited.remove(run)),
                Order::Kill { run } | Order::Stop { run, .. } if !self.exited.contains(run) => {
                    let vm = turn.vm(run.vm).filter(|vm| vm.spec.on_isolation != Some(Isolation::Stop));
                    if vm.is_some_and(|vm| vm.receiver == Some((config.id, run.epoch))) {
                        return turn.wrong_vm(
                            "policies",
                            run.vm,
                            "was ended while it arrived from another host",
                        );
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Orders {
    fn is_moving(&self, turn: &Turn<'_>, run: Run) -> bool {
        self.sent.get(&run).is_some_and(|to| turn.vm(run.vm).is_some_and(|vm| vm.receiver == Some(*to)))
    }
}

/// Whether the node is in a restored cluster, and hosts of the old one may still run its VMs.
fn awaits_hosts(Turn { cluster, node, .. }: &Turn<'_>) -> bool {
    let state = cluster
        .state()
        .filter(|state| cluster.replay.is_current() && state.cluster == node.identity().cluster);
    state.is_some_and(|state| state.hosts.values().any(|host| host.awaited))
}
