//! The daemon's regular work: health checks, and measurements of disks that several VMs fill.

use blixard_node::hypervisor::{HypervisorRequest as Order, RunState};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use blixard_node::message::Heartbeat;
use blixard_node::space::{Disks, KeptVolumes, Space};
use blixard_node::time::WallMs;

use super::super::{Verdict, rules};
use super::vm::Vm;
use super::{Event, Play, secs};

/// A greedy guest writes this between two measurements.
const GULP: u64 = 512 << 20;
/// The measurements that count as recent, as bits.
const LATELY: u64 = (1 << 24) - 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Room {
    Plenty,
    Low,
    NearlyFull,
}

impl Room {
    fn space(self) -> Space {
        Space { free: [10 << 30, 5 << 30, 1 << 30][self as usize], total: 200 << 30 }
    }
}

/// The writes of a VM, as the measurements have shown them.
#[derive(Default)]
pub(super) struct Writes {
    /// A bit for each measurement in which it was greedy. The lowest is the newest.
    gulps: u64,
    /// Its volumes, if it was not assigned then.
    pub(super) at_rest: Option<KeptVolumes>,
    /// The time of its last write in a heartbeat, if it has run since then.
    shown: Option<WallMs>,
}

impl Vm {
    fn volumes(&self) -> Option<KeptVolumes> {
        let volumes =
            KeptVolumes { vm: self.plan.name.clone(), bytes: 1 << 40, written: WallMs(self.bytes >> 20) };
        (self.has_data && self.keeps_volumes).then_some(volumes)
    }

    fn is_in_use(&self) -> bool {
        self.known.has_lease && self.known.is_sure() && self.is_in_place()
    }

    fn can_be_paused(&self) -> bool {
        let known = &self.known;
        let has_place = (known.has_lease || known.runs_on) && self.is_in_place() && known.is_alone();
        has_place && known.is_sure() && self.is(RunState::Running) && known.pause.is_none()
    }
}

impl Play<'_> {
    pub(super) fn round(&mut self) -> Verdict {
        self.after(secs(2), Event::Round);
        let now = self.now();
        for at in 0..self.vms.len() {
            let vm = &mut self.vms[at];
            let executes = vm.view(now).is_some_and(|view| view.state == RunState::Running);
            let (gulps, passes) = (executes && vm.is_greedy, executes && !vm.is_broken);
            vm.bytes += if gulps { GULP } else { u64::from(executes) << 20 };
            vm.known.writes.gulps = vm.known.writes.gulps << 1 | u64::from(gulps && self.host.room.is_some());
            vm.known.writes.at_rest = vm.volumes().filter(|_| vm.known.told.is_none());
            vm.known.writes.shown = vm.known.writes.shown.filter(|_| vm.is_in_use());
            if let Some(run) = vm.guest.as_ref().map(|guest| guest.run) {
                let result = if passes { Ok(()) } else { Err("€".repeat(400)) };
                self.after(secs(0), Event::Input(Input::HealthChecked { run, result }));
            }
        }
        (self.host.room, self.host.is_low) = (Some(self.room), self.room.max(self.store_room) > Room::Plenty);
        self.turn(Input::DisksMeasured(Disks {
            store: self.store_room.space(),
            volumes: self.room.space(),
            used: self.vms.iter().map(|vm| (vm.plan.name.clone(), vm.bytes)).collect(),
            kept: self.vms.iter().filter_map(Vm::volumes).collect(),
        }))
    }

    /// Judges the orders that follow a measurement.
    pub(super) fn judge_pauses(&self, orders: &[(OpId, Order)]) -> Verdict {
        let is_paused = |vm: &&Vm| {
            orders.iter().any(|(_, order)| matches!(order, Order::Pause { run } if run.vm == vm.plan.run.vm))
        };
        let paused: Vec<&Vm> = self.vms.iter().filter(is_paused).collect();
        // A pause on request waits for the turn after the end of a move, which can be this one.
        let is_requested =
            |vm: &&Vm| vm.known.pause.is_none() && vm.known.assigned().is_some_and(|told| told.paused);
        if paused.iter().any(is_requested) {
            return Ok(());
        }
        let mut others = self.vms.iter().filter(|vm| vm.can_be_paused()).map(|vm| vm.known.writes.gulps);
        let is_full = self.room == Room::NearlyFull;
        let [vm] = paused[..] else {
            let is_needed = is_full && others.any(|gulps| gulps & 1 == 1);
            return rules(&[(
                is_needed || paused.len() > 1,
                "does not pause exactly one VM when the disk fills up",
            )]);
        };
        let own = vm.known.writes.gulps;
        rules(&[
            (!is_full || own & LATELY == 0, "pauses a VM that does not fill the disk"),
            (
                others.any(|gulps| own & !gulps == 0 && gulps & !own & 0xff != 0),
                "pauses a VM beside a faster one",
            ),
            (vm.known.is_sure() && vm.is(RunState::Paused), "pauses a VM that is paused"),
        ])
    }

    pub(super) fn judge_space(&mut self, beat: &Heartbeat) -> Verdict {
        rules(&[
            (beat.is_low_on_space != self.host.is_low, "misreports whether it is low on disk space"),
            (beat.volumes.as_ref() == Some(&self.recorded), "reports volumes that are recorded"),
        ])?;
        let list = beat.volumes.as_ref().unwrap_or(&self.recorded);
        for vm in self.vms.iter_mut().filter(|_| self.host.lease.is_some() && self.host.room.is_some()) {
            let (listed, is_in_use) = (list.of(&vm.plan.name), vm.is_in_use());
            let written = listed.map(|volumes| volumes.written);
            let writes = &mut vm.known.writes;
            let is_at_rest = vm.known.told.is_none() && writes.at_rest.is_some();
            rules(&[
                (is_at_rest && listed != writes.at_rest.as_ref(), "misreports the volumes of a VM"),
                (is_in_use && vm.keeps_volumes && listed.is_none(), "does not report the volumes of a VM"),
                (
                    is_in_use && writes.shown.is_some_and(|old| Some(old) != written),
                    "reports each write of a guest",
                ),
            ])?;
            writes.shown = written.filter(|_| is_in_use);
        }
        Ok(())
    }
}
