//! The VMs of one host, and the operations in progress.

mod building;
mod chances;
mod deadlines;
mod ends;
mod live_moves;
mod starts;

use std::collections::BTreeMap;
use std::fmt;

use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest, Run, RunState, VmEvent};
use blixard_node::ids::{NodeId, OpId, VmId};
use blixard_node::input::Input;
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName};
use blixard_node::time::{Duration, Time};

use super::{Fact, HypervisorFaults, Order, Truth};
use crate::engine::clock::SimClock;
use crate::engine::rare_events::RareEvents;
use crate::faulty_backend::FaultyBackend;
use crate::scenario::secrets;
use crate::scenario::{RareEvent, Spread};
use building::Building;
use ends::{End, Ends, not_running};
pub use live_moves::Parcel;

/// The hypervisor of one host. The simulation has it as [`super::HostHypervisor`].
pub struct SimHypervisor {
    host: NodeId,
    clock: SimClock,
    faults: HypervisorFaults,
    /// How it breaks its contract, to prove that the checkers notice.
    pub faulty: Option<FaultyBackend>,
    kill_grace: Duration,
    rng: Rng,
    /// The random stream of the rarer faults.
    rare_rng: Rng,
    building: Building,
    ends: Ends,
    runs: BTreeMap<VmId, Slot>,
    queue: BTreeMap<(Time, u64), Due>,
    sequence: u64,
    process: u64,
    attached: bool,
    suspended: bool,
    deadline_highest: Time,
    truth: Vec<Truth>,
    parcels: Vec<Parcel>,
    rare_events: Option<(RareEvents, usize)>,
    counts: BTreeMap<&'static str, u64>,
}

/// A run that is alive or starting.
#[derive(Debug)]
struct Slot {
    run: Run,
    name: VmName,
    /// Distinguishes this life of the run from a later one.
    token: u64,
    /// The number of the newest scheduled check of its deadline. Older ones are void.
    watch: u64,
    state: RunState,
    alive: bool,
    /// It does not execute, because its deadline has passed.
    frozen: bool,
    /// It does not execute, because another host has its memory, or may have.
    halted: bool,
    /// The copy to another host in progress, with its newest request.
    sending: Option<Parcel>,
    resources: Resources,
    deadline: Time,
    /// How the start in progress will end.
    start: Option<(Call, StartFate)>,
    /// Stops and kills that are answered when it is dead.
    stops: Vec<Call>,
    /// It lives and ignores requests: the guest hangs, or its control path is lost.
    unresponsive: bool,
    /// The hypervisor cannot ask this guest to power off.
    cannot_ask: bool,
}

#[derive(Clone, Copy, Debug)]
enum StartFate {
    Works,
    NeverReady,
    Fails,
    UncertainAlive,
    UncertainDead,
}

/// An operation of one process of the daemon.
#[derive(Clone, Copy, Debug)]
struct Call {
    process: u64,
    op: OpId,
}

type Answer = Result<Done, HypervisorError>;

#[derive(Debug)]
enum Due {
    Answer(Call, Answer),
    List(Call),
    StartEnds {
        vm: VmId,
        token: u64,
    },
    DeadlinePassed {
        vm: VmId,
        watch: u64,
    },
    Freezes {
        vm: VmId,
        watch: u64,
    },
    Dies {
        vm: VmId,
        token: u64,
        cause: Cause,
    },
    /// The next part of the VM is sent to another host.
    Sends {
        parcel: Parcel,
        token: u64,
    },
    /// The guest hangs, or its control path is lost.
    StopsResponding {
        vm: VmId,
        token: u64,
        name: &'static str,
    },
    Exited {
        process: u64,
        end: End,
    },
    /// The hypervisor notices that a listed run is dead.
    StaleRunNoticed {
        vm: VmId,
        token: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Stopped,
    Deadline,
    GuestCrash,
    GuestPowerOff,
    SupervisorDeath,
    Reboot,
}

impl fmt::Debug for SimHypervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimHypervisor")
            .field("host", &self.host)
            .field("runs", &self.runs)
            .field("queue", &self.queue)
            .finish_non_exhaustive()
    }
}

impl SimHypervisor {
    pub(super) fn new(
        host: NodeId,
        clock: SimClock,
        faults: HypervisorFaults,
        kill_grace: Duration,
        [rng, rare_rng]: [Rng; 2],
    ) -> Self {
        Self {
            host,
            clock,
            faults,
            faulty: None,
            kill_grace,
            rng,
            rare_rng,
            building: Building::default(),
            ends: Ends::default(),
            runs: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            process: 0,
            attached: false,
            suspended: false,
            deadline_highest: Time(0),
            truth: Vec::new(),
            parcels: Vec::new(),
            rare_events: None,
            counts: BTreeMap::new(),
        }
    }

    /// The number of faults, by name.
    #[must_use]
    pub fn counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.counts
    }

    /// The runs that are alive, by VM.
    pub fn alive(&self) -> impl Iterator<Item = Run> {
        self.runs.values().filter(|slot| slot.alive).map(|slot| slot.run)
    }

    /// The VMs that are alive, and whether each of them executes.
    pub fn guests(&self) -> impl Iterator<Item = (VmId, &VmName, bool)> {
        let executes =
            |slot: &Slot| !self.suspended && !slot.frozen && !slot.halted && slot.state != RunState::Paused;
        let alive = self.runs.values().filter(|slot| slot.alive);
        alive.map(move |slot| (slot.run.vm, &slot.name, executes(slot)))
    }

    /// The runs that a live move has paused, on either host, and that have not executed since.
    pub fn paused_by_move(&self) -> impl Iterator<Item = Run> {
        let is_paused = |slot: &&Slot| slot.halted && !slot.frozen && slot.state == RunState::Paused;
        self.runs.values().filter(is_paused).map(|slot| slot.run)
    }

    /// The time of the next [`Self::advance`].
    #[must_use]
    pub fn next_event_time(&self) -> Option<Time> {
        if self.suspended {
            return None;
        }
        self.queue.first_key_value().map(|((at, _), _)| *at)
    }

    /// Appends what happened since the last call to `out`.
    pub fn drain_truth(&mut self, out: &mut Vec<Truth>) {
        out.append(&mut self.truth);
    }

    /// Lets rare events happen on `host`.
    pub(crate) fn set_rare_events(&mut self, events: RareEvents, host: usize) {
        self.rare_events = Some((events, host));
    }

    pub(super) fn attach(&mut self) -> u64 {
        self.process += 1;
        self.attached = true;
        self.report_ends(self.clock.true_now());
        self.process
    }

    /// The daemon's process died. The VMs stay.
    pub fn detach(&mut self) {
        self.unlock_all_volumes();
        self.attached = false;
    }

    /// Replaces the faults. Runs keep the end that was drawn for them.
    pub fn set_faults(&mut self, faults: HypervisorFaults) {
        self.faults = faults;
    }

    /// Cancels all scheduled ends of guests and supervisors.
    pub fn cancel_ends(&mut self) {
        self.queue.retain(|_, due| {
            !matches!(
                due,
                Due::StopsResponding { .. }
                    | Due::Dies {
                        cause: Cause::GuestCrash | Cause::GuestPowerOff | Cause::SupervisorDeath,
                        ..
                    }
            )
        });
        let now = self.clock.true_now();
        self.runs.values_mut().for_each(|slot| slot.unresponsive = false);
        self.heal_building();
        self.expire_stale_runs(now);
        let late: Vec<VmId> = self
            .runs
            .iter()
            .filter(|(_, slot)| slot.alive && slot.start.is_some())
            .map(|(vm, _)| *vm)
            .collect();
        for vm in late {
            self.becomes_ready(now, vm);
        }
    }

    /// The host reboots or loses power: all VMs are dead, all operations are lost, and the process
    /// is detached.
    pub fn reboot(&mut self, now: Time) {
        self.suspended = false;
        self.detach();
        self.end_stale_runs(now);
        let vms: Vec<VmId> = self.runs.keys().copied().collect();
        for vm in vms {
            let unrequested = self.remove_run(now, vm).filter(|slot| slot.alive && slot.stops.is_empty());
            if let Some(slot) = unrequested {
                self.ended_by_itself(now, slot.run, Cause::Reboot);
            }
        }
        self.queue.clear();
        self.deadline_highest = Time(0);
        self.record(now, Fact::Rebooted);
    }

    /// The host is suspended, with its supervisors and VMs.
    pub fn suspend(&mut self, now: Time) {
        if !self.suspended {
            self.suspended = true;
            self.record(now, Fact::Frozen);
        }
    }

    /// The host resumes. A VM whose deadline has passed does not execute again: its supervisor's
    /// alarm comes first.
    pub fn resume(&mut self, now: Time) {
        if !self.suspended {
            return;
        }
        self.suspended = false;
        let local = self.clock.local_at(now);
        if self.faulty != Some(FaultyBackend::DeadlineIgnored) {
            let over: Vec<VmId> =
                self.runs.iter().filter(|(_, slot)| slot.deadline <= local).map(|(vm, _)| *vm).collect();
            for vm in over {
                self.freeze(now, vm);
            }
        }
        self.record(now, Fact::Thawed);
        self.clock_changed();
    }

    /// The host's clock runs at another rate: deadlines are scheduled again.
    pub fn clock_changed(&mut self) {
        let now = self.clock.true_now();
        let vms: Vec<VmId> = self.runs.keys().copied().collect();
        for vm in vms {
            self.watch_deadline(now, vm);
        }
    }

    // The requests of the agent.

    pub(super) fn submit(&mut self, process: u64, op: OpId, request: HypervisorRequest) {
        if process != self.process || !self.attached {
            return;
        }
        let now = self.clock.true_now();
        let call = Call { process, op };
        if let Some((order, run)) = Order::of(&request) {
            self.record(now, Fact::Ordered { order, op, run });
        }
        match request {
            HypervisorRequest::Prepare { run, name, spec, artifact } => {
                self.prepare(now, call, (run, &name), &spec, artifact.as_deref());
            }
            HypervisorRequest::Start { run, name, spec, artifact, deadline } => {
                self.raise_deadline(now, deadline);
                match self.refusal(now, run, &spec, artifact.as_deref(), deadline) {
                    Some(error) => self.answer(now, call, Err(error)),
                    None => {
                        if !secrets::are_right(&name, &spec) {
                            self.record(now, Fact::WrongSecrets { run });
                        }
                        self.start(now, call, (run, name), spec.resources, deadline);
                    }
                }
            }
            HypervisorRequest::Receive { run, name, spec, artifact, deadline } => {
                self.raise_deadline(now, deadline);
                match self.refusal(now, run, &spec, artifact.as_deref(), deadline) {
                    Some(error) => self.answer(now, call, Err(error)),
                    None => self.receive(now, call, (run, name), spec.resources, deadline),
                }
            }
            HypervisorRequest::Send { run, to, epoch } => self.send(now, call, run, (to, epoch)),
            HypervisorRequest::Stop { .. } | HypervisorRequest::Kill { .. } | HypervisorRequest::List
                if self.is_rare_event(RareEvent::HypervisorRequestFails) =>
            {
                self.answer(now, call, Err(uncertain()));
            }
            HypervisorRequest::Stop { run, grace } => self.stop(now, call, run, Some(grace)),
            HypervisorRequest::Kill { run } => self.stop(now, call, run, None),
            HypervisorRequest::Pause { run } => self.set_paused(now, call, run, true),
            HypervisorRequest::Resume { run } => self.set_paused(now, call, run, false),
            HypervisorRequest::Purge { run, .. } => self.purge(now, call, run),
            HypervisorRequest::Extend { runs, deadline, .. } => self.extend(now, &runs, deadline),
            HypervisorRequest::List => {
                let at = now + self.faults.answer.draw(&mut self.rng);
                self.schedule(at, Due::List(call));
            }
        }
    }

    /// Powers a run off. Kills it if `grace` is None.
    fn stop(&mut self, now: Time, call: Call, run: Run, grace: Option<Duration>) {
        let Some(slot) = self.runs.get_mut(&run.vm).filter(|slot| slot.run == run) else {
            return self.stop_ended_run(now, call, run);
        };
        if slot.cannot_ask && grace.is_some() {
            let what = "ask its guest to power off".into();
            return self.answer(now, call, Err(HypervisorError::Unsupported { what }));
        }
        slot.state = RunState::Stopping;
        let (token, unresponsive, frozen) = (slot.token, slot.unresponsive, slot.frozen);
        if self.faulty == Some(FaultyBackend::StopToldEarly) {
            self.answer(now, call, Ok(Done::Stopped));
        } else {
            slot.stops.push(call);
        }
        let takes = match grace {
            None => self.faults.kill.draw(&mut self.rng),
            Some(grace) => {
                let hangs = self.happens("hypervisor.stop_hangs", self.faults.stop_hangs);
                let willing = self.faults.stop.draw(&mut self.rng);
                let killed = self.faults.kill.draw(&mut self.rng);
                let local_end = self.clock.local_at(now) + grace;
                let limit = self.clock.true_at(local_end).max(now).since(now);
                if unresponsive || frozen || hangs || willing >= limit { limit + killed } else { willing }
            }
        };
        self.schedule(now + takes, Due::Dies { vm: run.vm, token, cause: Cause::Stopped });
    }

    /// Pauses or resumes a run.
    fn set_paused(&mut self, now: Time, call: Call, run: Run, paused: bool) {
        let slot = self.runs.get_mut(&run.vm).filter(|slot| slot.run == run);
        // A supervisor looks at the deadline before it takes a request.
        let local = self.clock.local_at(now);
        let hears = |slot: &&mut Slot| {
            let is_up = matches!(slot.state, RunState::Running | RunState::Paused);
            is_up && !slot.unresponsive && !slot.frozen && local < slot.deadline
        };
        let Some(slot) = slot.filter(hears) else {
            return self.answer(now, call, Err(not_running()));
        };
        slot.state = if paused { RunState::Paused } else { RunState::Running };
        if !paused {
            self.continue_after_move(now, run.vm);
        }
        self.answer(now, call, Ok(if paused { Done::Paused } else { Done::Resumed }));
    }

    // Scheduled events.

    /// Handles all events that are due at true time `now`. `out` gets the inputs for the attached
    /// process.
    pub fn advance(&mut self, now: Time, out: &mut Vec<Input>) {
        while !self.suspended
            && let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= now
        {
            match entry.remove() {
                Due::Answer(call, result) => {
                    if self.is_attached(call.process) {
                        out.push(Input::HypervisorDone { op: call.op, result });
                    }
                }
                Due::List(call) => {
                    let mut views = self.views();
                    self.maybe_shuffle(&mut views);
                    if self.faulty == Some(FaultyBackend::ListIncomplete) {
                        views.retain(|_| self.rare_rng.ratio(7, 8));
                    }
                    self.maybe_shuffle(&mut views);
                    let late = self.happens_rarely("hypervisor.list_late", self.faults.list_late);
                    let by =
                        if late { self.faults.list_late_by.draw(&mut self.rare_rng) } else { Duration::ZERO };
                    self.answer(now + by, call, Ok(Done::Listed(views)));
                }
                Due::StartEnds { vm, token } => self.start_ends(now, vm, token),
                Due::DeadlinePassed { vm, watch } => self.deadline_passed(now, vm, watch),
                Due::Freezes { vm, watch } => {
                    if self.runs.get(&vm).is_some_and(|slot| slot.watch == watch) {
                        self.freeze(now, vm);
                    }
                }
                Due::Dies { vm, token, cause } => {
                    let by_guest = matches!(cause, Cause::GuestCrash | Cause::GuestPowerOff);
                    let dies = |slot: &Slot| slot.token == token && !(by_guest && slot.frozen);
                    if self.runs.get(&vm).is_some_and(dies) {
                        self.end_run(now, vm, cause);
                    }
                }
                Due::Sends { parcel, token } => self.send_part(now, parcel, token),
                Due::StopsResponding { vm, token, name } => {
                    let is_meant = |slot: &&mut Slot| {
                        slot.token == token && !slot.halted && slot.state != RunState::Paused
                    };
                    if let Some(slot) = self.runs.get_mut(&vm).filter(is_meant) {
                        slot.unresponsive = true;
                        self.count(name);
                    }
                }
                Due::Exited { process, end } => {
                    if self.is_attached(process) {
                        let event = VmEvent::Exited { exit: end.exit, reason: end.reason.into() };
                        if self.is_rare_event(RareEvent::HypervisorExitTwice) {
                            out.push(Input::HypervisorEvent { run: end.run, event: event.clone() });
                        }
                        out.push(Input::HypervisorEvent { run: end.run, event });
                    }
                }
                Due::StaleRunNoticed { vm, token } => self.stale_run_noticed(now, vm, token),
            }
        }
    }

    fn is_attached(&self, process: u64) -> bool {
        self.attached && self.process == process
    }

    /// Ends a run or a start, answers the operations that wait for it, and reports it to the agent
    /// if nothing had requested it.
    fn end_run(&mut self, now: Time, vm: VmId, cause: Cause) {
        let Some(slot) = self.remove_run(now, vm) else { return };
        if let Some((call, _)) = slot.start {
            let error = if cause == Cause::Deadline {
                HypervisorError::DeadlinePassed
            } else {
                start_error("it was stopped while it started")
            };
            self.answer(now, call, Err(error));
        }
        for call in &slot.stops {
            self.answer(now, *call, Ok(Done::Stopped));
        }
        match cause {
            Cause::Stopped | Cause::Reboot => return,
            Cause::Deadline => self.count("hypervisor.deadline_kill"),
            Cause::GuestCrash => self.count("hypervisor.guest_crash"),
            Cause::GuestPowerOff => self.count("hypervisor.guest_power_off"),
            Cause::SupervisorDeath => self.count("hypervisor.supervisor_death"),
        }
        let has_arrived = slot.state == RunState::Paused;
        if (slot.alive || has_arrived) && slot.stops.is_empty() {
            self.ended_by_itself(now, slot.run, cause);
        }
    }

    fn remove_run(&mut self, now: Time, vm: VmId) -> Option<Slot> {
        let slot = self.runs.remove(&vm)?;
        if slot.alive {
            let local = self.clock.local_at(now);
            self.record(now, Fact::RunEnded { run: slot.run, local, deadline: slot.deadline });
        }
        Some(slot)
    }

    /// Sends an answer, with the faults that may happen to it.
    fn answer(&mut self, from: Time, call: Call, answer: Answer) {
        if answer.is_ok() && self.happens("hypervisor.answer_lost", self.faults.answer_lost) {
            return;
        }
        let mut at = from + self.faults.answer.draw(&mut self.rng);
        if self.happens("hypervisor.answer_late", self.faults.answer_late) {
            at += self.faults.answer_late_by.draw(&mut self.rng);
        }
        if self.happens("hypervisor.answer_doubled", self.faults.answer_doubled) {
            let second = Spread { min: Duration::ZERO, max: self.faults.answer_late_by.max };
            let second = at + second.draw(&mut self.rng);
            self.schedule(second, Due::Answer(call, answer.clone()));
        }
        self.schedule(at, Due::Answer(call, answer));
    }

    fn record(&mut self, at: Time, fact: Fact) {
        self.truth.push(Truth { at, host: self.host, fact });
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn schedule(&mut self, at: Time, due: Due) {
        let sequence = self.next_sequence();
        self.queue.insert((at, sequence), due);
    }
}

fn start_error(reason: &str) -> HypervisorError {
    HypervisorError::Start { reason: format!("simulated: {reason}") }
}

fn uncertain() -> HypervisorError {
    HypervisorError::Uncertain { reason: "simulated: the hypervisor hung up".into() }
}
