//! Disk space: a host says when it is low on space. It pauses the VMs that fill a nearly full disk and no others,
//! and lets them continue only when space is no longer low.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::hypervisor::{HypervisorRequest as Order, Run};
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::space::Space;
use blixard_node::spec::VmName;
use blixard_node::time::Time;

use super::{Finding, Rule, Turn};

#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// The newest measurement of the store's disk, and of that with the volumes.
    spaces: Option<[Space; 2]>,
    /// The number of measurements in this turn.
    measurements: u32,
    /// The size of each VM's volumes, and their recent growth.
    volumes: BTreeMap<VmName, (u64, u64)>,
    paused: BTreeSet<Run>,
    /// The end of the lease after the last turn.
    lease_end: Option<Time>,
}

/// Whether less than this percentage is free, and less than as many GiB.
fn is_below(space: Space, percent: u64) -> bool {
    space.free < (space.total / (100 / percent)).min(percent << 30)
}

impl Rule for DiskSpace {
    fn input(&mut self, _: Time, input: &Input) {
        let Input::DisksMeasured(disks) = input else { return };
        let is_first = self.spaces.replace([disks.store, disks.volumes]).is_none();
        let measured = |(name, bytes): &(VmName, u64)| {
            let (old, growth) =
                self.volumes.get(name).copied().unwrap_or((if is_first { *bytes } else { 0 }, 0));
            (name.clone(), (*bytes, growth - growth / 8 + bytes.saturating_sub(old)))
        };
        self.volumes = disks.used.iter().map(measured).collect();
        self.measurements += 1;
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        // A lease that begins in this turn may have come after the measurement.
        let before = std::mem::replace(&mut self.lease_end, turn.node.lease_end());
        let has_kept_lease = before > Some(turn.now) && self.lease_end.is_some();
        // With several measurements, it is not known which one has caused an order.
        let measurements = std::mem::take(&mut self.measurements);
        let Some([store, volumes]) = self.spaces.filter(|_| measurements < 2) else { return Ok(()) };
        let is_low = is_below(store, 10) || is_below(volumes, 10);
        let is_wrong = |body: &Body| matches!(body, Body::Heartbeat(sent) if sent.is_low_on_space != is_low);
        if turn.sent.iter().any(|sent| is_wrong(&sent.message.body)) {
            return turn
                .wrong("disk-space", format!("misreports its disks, which have {store} and {volumes}"));
        }
        if !is_below(volumes, 10) {
            self.paused.clear();
        }
        let acts =
            turn.orders.iter().any(|(_, order)| matches!(order, Order::Pause { .. } | Order::Kill { .. }));
        let fills = |run: &&Run| self.fills(turn, **run, volumes) && turn.unchanged(**run).is_some();
        if measurements == 1
            && !acts
            && has_kept_lease
            && let Some(run) = turn.running.iter().find(fills)
        {
            return turn.wrong_vm(
                "disk-space",
                run.vm,
                format!("fills the disk ({volumes}), and no VM is paused"),
            );
        }
        for (_, order) in turn.orders {
            let may_pause = |run| {
                turn.node
                    .guests()
                    .any(|guest| guest.run == run && turn.cluster.may_pause.contains(&guest.name))
            };
            match order {
                Order::Pause { run } if may_pause(*run) && turn.unchanged(*run).is_none() => {}
                Order::Pause { run } if !self.fills(turn, *run, volumes) => {
                    return turn.wrong_vm(
                        "disk-space",
                        run.vm,
                        "was paused, although it does not fill the disk",
                    );
                }
                Order::Pause { run } => drop(self.paused.insert(*run)),
                Order::Resume { run } if self.paused.remove(run) && turn.unchanged(*run).is_some() => {
                    return turn.wrong_vm("disk-space", run.vm, format!("continued with only {volumes}"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl DiskSpace {
    /// Whether the disk is nearly full, and the VM has recently taken a quarter of what is left.
    fn fills(&self, turn: &Turn<'_>, run: Run, space: Space) -> bool {
        let has_grown =
            |name| self.volumes.get(name).is_some_and(|(_, growth)| *growth >= (space.free / 4).max(1));
        is_below(space, 5) && turn.vm(run.vm).is_none_or(|vm| has_grown(&vm.name))
    }
}
