//! Guests that fill the disk of their host. The node's store is on the same disk.
//!
//! Hosts measure their disks when their daemons start, and all the time from the first such fault on.

use std::collections::BTreeMap;

use blixard_node::ids::VmId;
use blixard_node::input::Input;
use blixard_node::rng::Rng;
use blixard_node::space::{Disks, Space};
use blixard_node::spec::VmName;
use blixard_node::time::{Duration, WallMs};

use super::{Cluster, ClusterEvent};
use crate::engine::{Event, Simulation};
use crate::scenario::RareEvent;

/// The daemon measures as often.
const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// The size of each disk, in bytes.
const DISK: u64 = 20 << 30;
/// The part of it that guests can fill.
const FREE: u64 = 6 << 30;
/// No volume was larger than this when a daemon first found it, in bytes.
const OLD_MAX: u64 = 64 << 30;
/// The random stream of their sizes.
const OLD_VOLUMES: u64 = 0x4f4c_4456;
/// The speeds of greedy guests, in bytes per second. Some have half or a quarter of that.
const RATES: (u64, u64) = (256 << 20, 4 << 30);

/// Guests that write all the time, and the bytes that they have written.
#[derive(Debug, Default)]
pub(super) struct GreedyGuests {
    /// The bytes per second of each greedy VM, wherever it runs.
    rates: BTreeMap<VmId, u64>,

    /// The volumes on each host since the first measurement.
    volumes: BTreeMap<(usize, VmId), Volume>,
    pub(super) measuring: bool,
}

#[derive(Debug)]
struct Volume {
    name: VmName,
    /// The bytes that it had when a daemon first found it. Some VMs that do not grow have larger volumes
    /// than those that do.
    old: u64,
    /// The bytes that a greedy guest has written since.
    written: u64,
}

impl GreedyGuests {
    pub(super) fn has_space(&self, host: usize) -> bool {
        self.free(host) > 0
    }

    fn free(&self, host: usize) -> u64 {
        FREE - self.volumes_on(host).map(|volume| volume.written).sum::<u64>()
    }

    fn volumes_on(&self, host: usize) -> impl Iterator<Item = &Volume> {
        self.volumes.range((host, VmId(0))..=(host, VmId(u64::MAX))).map(|(_, volume)| volume)
    }

    /// The disk of a host was replaced.
    pub(super) fn disk_lost(&mut self, host: usize) {
        self.volumes.retain(|(on, _), _| *on != host);
    }
}

impl Simulation<'_, Cluster> {
    /// Makes up to `count` VMs of a host write all the time. Returns them.
    pub(super) fn make_greedy(&mut self, number: usize, count: u64, rng: &mut Rng) -> Vec<VmId> {
        let mut alive: Vec<VmId> =
            self.hosts[number].own.hypervisor.get().alive().map(|run| run.vm).collect();
        let mut greedy = Vec::new();
        while !alive.is_empty() && (greedy.len() as u64) < count {
            let vm = alive.swap_remove(rng.below(alive.len() as u64) as usize);
            self.system.greedy_guests.rates.insert(vm, rng.between(RATES.0, RATES.1) >> rng.below(3));

            greedy.push(vm);
        }
        if !greedy.is_empty() && !std::mem::replace(&mut self.system.greedy_guests.measuring, true) {
            for host in 0..self.hosts.len() {
                self.measure_after(host);
            }
        }
        greedy
    }

    /// The guests become normal again, and an operator removes what they have written.
    pub(super) fn end_greed(&mut self, vms: &[VmId]) {
        let guests = &mut self.system.greedy_guests;
        guests.rates.retain(|vm, _| !vms.contains(vm));
        let freed = guests.volumes.iter_mut().filter(|((_, vm), _)| vms.contains(vm));
        freed.for_each(|(_, volume)| volume.written = 0);
        for host in 0..self.hosts.len() {
            let is_full = self.system.greedy_guests.free(host) == 0;
            self.hosts[host].own.disk.set_full(is_full);
        }
    }

    fn measure_after(&mut self, number: usize) {
        self.push(MEASURE_EVERY, Event::System(ClusterEvent::MeasureDisks { host: number as u16 }));
    }

    /// Lets the guests of a host write, and its daemon measure the disk.
    pub(super) fn on_measure_disks(&mut self, number: usize) {
        self.measure_after(number);
        let guests = &mut self.system.greedy_guests;
        if guests.free(number) == 0 && self.rare_events.fires(RareEvent::DiskPartlyFreed, number) {
            let own = guests.volumes.iter_mut().filter(|((on, _), _)| *on == number);
            own.for_each(|(_, volume)| volume.written -= volume.written / 4);
        }
        for (vm, name, executes) in self.hosts[number].own.hypervisor.get().guests() {
            let rate = guests.rates.get(&vm).copied().filter(|_| executes).unwrap_or(0);
            let bytes = (rate * MEASURE_EVERY.as_millis() / 1_000).min(guests.free(number));
            let new = || Volume { name: name.clone(), old: 0, written: 0 };
            guests.volumes.entry((number, vm)).or_insert_with(new).written += bytes;
        }
        let is_full = guests.free(number) == 0;
        self.hosts[number].own.disk.set_full(is_full);
        self.measure_disks(number);
        self.wake(number);
    }

    /// A daemon measures the disks when it starts, and finds the volumes of earlier guests.
    pub(super) fn measure_first(&mut self, number: usize) {
        for (vm, name, _) in self.hosts[number].own.hypervisor.get().guests() {
            let old = Rng::new(vm.0, OLD_VOLUMES).below(OLD_MAX);
            let volume = || Volume { name: name.clone(), old, written: 0 };
            self.system.greedy_guests.volumes.entry((number, vm)).or_insert_with(volume);
        }
        self.measure_disks(number);
    }

    /// Lets the daemon of a host measure its disks.
    fn measure_disks(&mut self, number: usize) {
        let guests = &self.system.greedy_guests;
        let used = |volume: &Volume| (volume.name.clone(), volume.old + volume.written);
        let used = guests.volumes_on(number).map(used).collect();
        let space = Space { free: guests.free(number), total: DISK };
        let host = &mut self.hosts[number];
        let mut kept = host.own.hypervisor.get().kept_volumes();
        // Guests write all the time.
        for (_, name, _) in host.own.hypervisor.get().guests().filter(|(.., executes)| *executes) {
            kept.iter_mut()
                .filter(|kept| kept.vm == *name)
                .for_each(|kept| kept.written = WallMs(self.now.get() / 1_000_000));
        }
        let is_low = guests.measuring && self.rare_events.fires(RareEvent::DiskStoreLow, number);
        let store = Space { free: if is_low { DISK / 16 } else { space.free }, ..space };
        if let Some(process) = &mut host.process {
            process.push(Input::DisksMeasured(Disks { store, volumes: space, used, kept }));
        }
    }
}
