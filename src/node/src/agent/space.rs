//! Disk space: the agent pauses the VMs that fill the disk of its host, the fastest first, and
//! continues them when there is room.
//!
//! A pause can be lost, and earlier processes of the daemon may have paused VMs. So the hypervisor's
//! lists say which VMs are paused.

use std::collections::BTreeMap;

use super::Agent;
use super::vm::{Op, VmState};
use crate::context::Context;
use crate::effects::Event;
use crate::hypervisor::{HypervisorRequest, RunState, RunView};
use crate::ids::VmId;
use crate::notes::{Note, VmNews};
use crate::probes::Probe;
use crate::space::{Disks, Space};
use crate::spec::VmName;

/// Each measurement takes this part off the growth that the agent remembers.
const GROWTH_DECAY: u64 = 8;
/// A VM is paused if it has recently taken at least this part of the space that is left.
const SHARE_MIN: u64 = 4;

/// The reason of a pause that this process did not ask for.
const EARLIER_PAUSE: &str = "the disk of its host was nearly full; it continues when there is room";

const ON_REQUEST: &str = "it was paused on request; \"blixard vm resume\" lets it continue";

impl super::LocalVm {
    /// Whether a pause on request has to begin or to end. A live move goes first.
    pub(super) fn pause_differs(&self) -> bool {
        self.stays_paused != (self.paused.as_deref() == Some(ON_REQUEST))
            && self.is_only_here
            && self.live_move.is_none()
    }
}

/// The newest measurement of the disks.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// A file system with data of the daemon is low on space.
    pub(super) is_low: bool,
    /// The file system with the volumes is.
    are_volumes_low: bool,
    is_measured: bool,
    volumes: BTreeMap<VmName, Volumes>,
}

/// The volumes of a VM.
#[derive(Clone, Copy, Debug)]
struct Volumes {
    bytes: u64,
    /// The bytes by which they have grown lately.
    growth: u64,
}

checkpointed! {
    message!(DiskSpace { 1 is_low, 2 are_volumes_low, 3 is_measured, 4 volumes });
    message!(Volumes { 1 bytes, 2 growth });
}

impl DiskSpace {
    fn measured(&mut self, used: Vec<(VmName, u64)>) {
        let (old, is_first) =
            (std::mem::take(&mut self.volumes), !std::mem::replace(&mut self.is_measured, true));
        let volumes = |(name, bytes): (VmName, u64)| {
            // A VM can fill the disk before it is first measured.
            let new = Volumes { bytes: if is_first { bytes } else { 0 }, growth: 0 };
            let before = old.get(&name).copied().unwrap_or(new);
            let kept = before.growth - before.growth / GROWTH_DECAY;
            (name, Volumes { bytes, growth: kept + bytes.saturating_sub(before.bytes) })
        };
        self.volumes = used.into_iter().map(volumes).collect();
    }

    fn growth(&self, name: &VmName) -> u64 {
        self.volumes.get(name).map_or(0, |volumes| volumes.growth)
    }
}

impl Agent {
    /// Processes a measurement of the disks.
    pub(crate) fn disks_measured(&mut self, disks: Disks, ctx: &mut Context<'_>) {
        let is_low = disks.store.is_low() || disks.volumes.is_low();
        if is_low != std::mem::replace(&mut self.space.is_low, is_low) {
            self.urgent = true;
            ctx.event(Event::DiskSpace { is_low, store: disks.store, volumes: disks.volumes });
            ctx.note(Note::DiskSpace { is_low });
        }
        self.space.are_volumes_low = disks.volumes.is_low();
        self.space.measured(disks.used);
        let is_in_use = |vm: &VmName| {
            let is_it = |local: &super::LocalVm| {
                // An earlier process has prepared the VMs that this one has adopted.
                (local.is_prepared || local.run().is_some())
                    && local.assignment().is_some_and(|assigned| assigned.name == *vm)
            };
            self.vms.values().any(is_it)
        };
        self.volumes.measured(disks.kept, is_in_use);
        if disks.volumes.is_nearly_full() {
            self.pause_fastest(disks.volumes, ctx);
        } else {
            self.resume_paused(ctx);
        }
    }

    /// Pauses the VM whose volumes have grown most. The next measurement shows whether that was
    /// enough.
    fn pause_fastest(&mut self, space: Space, ctx: &mut Context<'_>) {
        let growth = |(vm, local): (&VmId, &super::LocalVm)| {
            let is_running =
                matches!(local.state, VmState::Running(_)) && local.paused.is_none() && local.is_only_here;
            let name = &local.guest.as_ref().filter(|_| is_running && local.may_execute())?.name;
            Some((self.space.growth(name), *vm))
        };
        let Some((growth, vm)) = self.vms.iter().filter_map(growth).max() else { return };
        if growth == 0 || growth < space.free / SHARE_MIN {
            return;
        }
        ctx.hit(Probe::PausedForSpace);
        let reason =
            format!("it fills the disk of its host ({space}): free some space there, and it continues");
        self.set_paused(vm, Some(reason), ctx);
    }

    /// Lets VMs continue that an earlier process has paused, if the newest measurement shows no reason.
    pub(super) fn resume_if_there_is_room(&mut self, ctx: &mut Context<'_>) {
        if !self.space.are_volumes_low {
            self.resume_paused(ctx);
        }
    }

    fn resume_paused(&mut self, ctx: &mut Context<'_>) {
        let is_paused = |local: &super::LocalVm| local.paused.is_some() && local.is_only_here;
        let paused: Vec<VmId> =
            self.vms.iter().filter(|(_, local)| is_paused(local)).map(|(vm, _)| *vm).collect();
        for vm in paused {
            if self.vms[&vm].stays_paused {
                continue;
            }
            // An earlier pause may have had another reason, such as a move.
            if self.space.are_volumes_low && self.vms[&vm].paused.as_deref() != Some(EARLIER_PAUSE) {
                continue;
            }
            // An old copy of a VM that has moved is about to be killed.
            if !self.vms[&vm].may_execute() {
                continue;
            }
            // So is a frozen VM whose policy for isolation is stop.
            if self.vms[&vm].must_restart() {
                continue;
            }
            if self.is_past_deadline(&self.vms[&vm], ctx.now.boot) {
                continue;
            }
            ctx.hit(Probe::ResumedWithSpace);
            self.set_paused(vm, None, ctx);
        }
    }

    pub(super) fn pause_on_request(&mut self, vm: VmId, paused: bool, ctx: &mut Context<'_>) {
        ctx.hit_if(paused, Probe::PausedOnRequest);
        self.set_paused(vm, paused.then(|| ON_REQUEST.to_owned()), ctx);
        self.list_at = self.list_at.min(ctx.now.boot + super::reconcile::RETRY_AFTER);
    }

    fn set_paused(&mut self, vm: VmId, reason: Option<String>, ctx: &mut Context<'_>) {
        let Some(VmState::Running(run)) = self.vms.get(&vm).map(|local| local.state) else { return };
        let request = match reason {
            Some(_) => HypervisorRequest::Pause { run },
            None => HypervisorRequest::Resume { run },
        };
        let op = self.submit(Op::Pause, request, ctx);
        if let Some(local) = self.vms.get_mut(&vm) {
            local.newest_op = op;
            local.tell(reason.clone().map_or(VmNews::Continued, VmNews::Paused), ctx);
            local.paused = reason;
            local.checks.failing_since = None;
        }
        self.urgent = true;
    }

    /// Notes whether a VM is paused, from the hypervisor's list.
    pub(super) fn note_pause(&mut self, vm: VmId, views: &[RunView]) {
        let Some(local) = self.vms.get_mut(&vm) else { return };
        if views.iter().any(|view| view.state == RunState::Frozen) {
            // It may be paused as well.
            return;
        }
        if local.live_move.is_some() {
            return;
        }
        let is_paused =
            |view: &RunView| local.state == VmState::Running(view.run) && view.state == RunState::Paused;
        let is_paused = views.iter().any(is_paused);
        if is_paused != local.paused.is_some() {
            local.paused = is_paused.then(|| EARLIER_PAUSE.to_owned());
            self.urgent = true;
        }
    }
}
