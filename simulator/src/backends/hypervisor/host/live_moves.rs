//! Running VMs that move to the hypervisor of another host.

use blixard_node::hypervisor::{Done, HypervisorError, Run, RunState};
use blixard_node::ids::{Epoch, NodeId, VmId};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName};
use blixard_node::time::{Duration, Time};

use super::ends::not_running;
use super::{Call, Cause, Due, SimHypervisor, Slot, StartFate, start_error};
use crate::backends::hypervisor::Fact;
use crate::faulty_backend::FaultyBackend;

/// Until the next host is ready, and while the hypervisor is frozen, it tries again after this time.
const RETRY: Duration = Duration::from_millis(100);
/// The stream that decides which VMs die just after they have arrived.
const DIES_ON_ARRIVAL: u64 = 0xa441;

/// A part of a VM, on its way from one hypervisor to another.
#[derive(Clone, Copy, Debug)]
pub struct Parcel {
    /// The next host.
    pub to: NodeId,
    /// The run there.
    pub run: Run,
    /// This is the last part of the VM. Earlier parts only ask whether the next host is ready.
    is_last: bool,
    /// The time of the last write to the VM's volumes, which are a part of it.
    volumes: Option<Time>,
    call: Call,
}

impl Parcel {
    /// The copy ends with the process that asked for it.
    fn is_same_copy(&self, other: &Self) -> bool {
        self.run == other.run && self.call.process == other.call.process
    }
}

impl Slot {
    /// Whether all of the VM's memory is here.
    pub(super) fn is_complete(&self) -> bool {
        self.alive || self.state == RunState::Paused
    }

    /// A VM that boots does not wait: a real hypervisor opens no socket for it.
    fn waits_for_memory(&self) -> bool {
        self.state == RunState::Starting && self.halted && !self.alive
    }

    pub(super) fn executes(&self) -> bool {
        self.alive && !self.frozen && !self.halted
    }
}

impl SimHypervisor {
    /// Starts a VM that waits for its memory.
    pub(super) fn receive(
        &mut self,
        now: Time,
        call: Call,
        (run, name): (Run, VmName),
        resources: Resources,
        deadline: Time,
    ) {
        let vm = run.vm;
        if self.building.arrived.get(&vm) == Some(&run)
            && self.faulty != Some(FaultyBackend::ArrivalForgotten)
        {
            return self.answer(now, call, Err(start_error("it has arrived before")));
        }
        if self.volumes_written(vm).is_some() {
            // The other host overwrites them, so their data is lost.
            self.replace_volumes(vm, &name, now);
        }
        self.add_run((run, name), resources, deadline, (call, StartFate::Works));
        if let Some(slot) = self.runs.get_mut(&vm) {
            slot.halted = true;
        }
        self.watch_deadline(now, vm);
    }

    /// A part of a VM arrives. Returns whether it was expected.
    pub fn arrives(&mut self, now: Time, parcel: &Parcel) -> bool {
        let run = parcel.run;
        let is_expected = |slot: &&mut Slot| slot.run == run && slot.waits_for_memory();
        let slot = self.runs.get_mut(&run.vm).filter(|_| !self.suspended).filter(is_expected);
        if !parcel.is_last {
            return slot.is_some();
        }
        let Some(((call, _), name, token)) = slot.and_then(|slot| {
            slot.state = RunState::Paused;
            Some((slot.start.take()?, slot.name.clone(), slot.token))
        }) else {
            return false;
        };
        if let Some(written) = parcel.volumes {
            self.replace_volumes(run.vm, &name, written);
        }
        self.building.arrived.insert(run.vm, run);
        self.answer(now, call, Ok(Done::Received));
        let rng = &mut Rng::new(now.0, DIES_ON_ARRIVAL);
        if self.faults.supervisor_dies.draw(rng) {
            let dies = Due::Dies { vm: run.vm, token, cause: Cause::SupervisorDeath };
            self.schedule(now + self.faults.stop.draw(rng), dies);
        }
        true
    }

    pub(super) fn send(&mut self, now: Time, call: Call, run: Run, (to, epoch): (NodeId, Epoch)) {
        let Some(slot) = self.runs.get_mut(&run.vm).filter(|slot| slot.run == run && slot.alive) else {
            return self.answer(now, call, Err(not_running()));
        };
        let parcel = Parcel { to, run: Run { vm: run.vm, epoch }, is_last: false, volumes: None, call };
        let token = slot.token;
        if !slot.sending.replace(parcel).is_some_and(|earlier| earlier.is_same_copy(&parcel)) {
            self.schedule(now + RETRY, Due::Sends { parcel, token });
        }
    }

    /// Sends the next part of a VM.
    pub(super) fn send_part(&mut self, now: Time, parcel: Parcel, token: u64) {
        let Some(slot) = self.runs.get(&parcel.run.vm).filter(|slot| slot.token == token) else { return };
        let Some(newest) = slot.sending.filter(|newest| newest.is_same_copy(&parcel)) else { return };
        let parcel = Parcel { call: newest.call, ..parcel };
        if slot.frozen {
            self.schedule(now + RETRY, Due::Sends { parcel, token });
        } else if parcel.is_last {
            self.halt(now, parcel);
        } else {
            self.parcels.push(parcel);
        }
    }

    /// Pauses a VM, and sends the last part of it.
    fn halt(&mut self, now: Time, parcel: Parcel) {
        let fails = self.happens("hypervisor.send_fails", self.faults.start_fails);
        let local = self.clock.local_at(now);
        let Some(slot) = self.runs.get_mut(&parcel.run.vm) else { return };
        if fails || slot.unresponsive || !matches!(slot.state, RunState::Running | RunState::Paused) {
            slot.sending = None;
            return self.answer(now, parcel.call, Err(start_error("the memory changes too fast")));
        }
        let (executed, run, deadline) = (slot.executes(), slot.run, slot.deadline);
        (slot.halted, slot.state) = (true, RunState::Paused);
        if executed {
            self.record(now, Fact::RunFrozen { run, local, deadline });
        }
        self.parcels.push(Parcel { volumes: self.volumes_written(run.vm), ..parcel });
    }

    /// The parts that have left since the last call.
    pub fn take_parcels(&mut self) -> Vec<Parcel> {
        std::mem::take(&mut self.parcels)
    }

    /// The next host has confirmed a part, or has not. The confirmation of the last one can be lost.
    pub fn delivered(&mut self, now: Time, parcel: Parcel, has_arrived: bool) {
        let Some(slot) = self.runs.get_mut(&parcel.run.vm) else { return };
        if !parcel.is_last {
            let token = slot.token;
            let is_slow = has_arrived && self.happens("hypervisor.send_slow", self.faults.start_slow);
            let copy = if is_slow { self.faults.start_slow_by } else { self.faults.start };
            let copied = if has_arrived { copy.draw(&mut self.rng) } else { RETRY };
            let parcel = Parcel { is_last: has_arrived, ..parcel };
            return self.schedule(now + copied, Due::Sends { parcel, token });
        }
        slot.sending = None;
        let is_lost = self.happens("hypervisor.sent_unconfirmed", self.faults.start_uncertain);
        let answer = if has_arrived && !is_lost {
            Ok(Done::Sent)
        } else {
            Err(HypervisorError::Uncertain { reason: "simulated: the other host hung up".into() })
        };
        self.answer(now, parcel.call, answer);
    }

    /// Lets a VM continue that was paused for a move, on its old host or on the new one.
    pub(super) fn continue_after_move(&mut self, now: Time, vm: VmId) {
        let local = self.clock.local_at(now);
        let Some(slot) = self.runs.get_mut(&vm) else { return };
        slot.sending = None;
        if !std::mem::take(&mut slot.halted) {
            return;
        }
        let (run, deadline, resources, token) = (slot.run, slot.deadline, slot.resources, slot.token);
        let was_here = std::mem::replace(&mut slot.alive, true);
        self.record_artifact(now, run);
        if was_here {
            return self.record(now, Fact::RunThawed { run, local, deadline });
        }
        self.record(now, Fact::RunStarted { run, resources, local, deadline });
        self.draw_end(now, vm, token);
    }
}
