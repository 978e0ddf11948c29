//! A worker with a few VMs, between a scripted leader, a scripted hypervisor and disks that fill up.
//!
//! The script holds the truth about each VM, and notes what the host has been told. Each order and each report must
//! agree with both, and each duty has a deadline.

mod backend;
mod bursts;
mod disks;
mod duties;
mod known;
mod leader;
mod orders;
mod vm;

use blixard_node::hypervisor::{Done, HypervisorError, HypervisorRequest as Order, Run, RunState, VmEvent};
use blixard_node::ids::{Generation, NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::message::Heartbeat;
use blixard_node::rng::Rng;
use blixard_node::space::VolumeList;
use blixard_node::time::{Duration, Time};

use super::{Stage, Story, Verdict, choose, heartbeat};
use disks::Room;
use known::{Fact, Known, Work};
use vm::Vm;

const STEPS: usize = 32;
const STEP_KINDS: u64 = 26;
const GUEST_ENDS: u64 = 11;
const LEADER_IS_SILENT: u64 = 14;
const PAUSES_MS: [u64; 10] = [0, 0, 30, 300, 1_500, 3_000, 5_000, 12_000, 20_000, 70_000];

type Answer = Result<Done, HypervisorError>;

enum Event {
    Input(Input),
    Heartbeat(NodeId, Heartbeat),
    /// The hypervisor completes a slow operation on a VM.
    Finish(usize, OpId),
    /// The daemon checks the health of its guests, and measures its disks.
    Round,
}

struct Play<'a> {
    rng: &'a mut Rng,
    stage: Stage,
    events: Vec<(Time, Event)>,
    /// Answers and events arrive only at multiples of this time, in one turn.
    burst_every: Option<Duration>,
    /// The inputs of the next turn.
    inputs: Vec<Input>,
    /// The runs that a list among these inputs may let continue, before the host sees the later inputs.
    resumable: Vec<Run>,
    vms: Vec<Vm>,
    host: Host,
    /// So many of 16 operations go wrong.
    faults: u64,
    lists_fail: bool,
    ttl: Duration,
    kill_grace: Duration,
    silent_until: Time,
    revision: u64,
    recorded: VolumeList,
    room: Room,
    store_room: Room,
}

/// The knowledge of the current daemon about its host.
#[derive(Default)]
struct Host {
    lease: Option<Time>,
    /// The newest list that it has got.
    listed: Option<OpId>,
    /// The time of its last request for a list, or of the last answer.
    list_time: Time,
    /// Its newest request for a list.
    asked: Option<OpId>,
    /// The answer showed a run whose start or freeze only further lists can show.
    must_watch: bool,
    kill_grace: Duration,
    was_served: bool,
    /// The specs of the last answer, if that was only a part.
    part: Vec<(Run, Generation)>,
    /// The room for volumes in the last measurement.
    room: Option<Room>,
    is_low: bool,
}

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let kinds: Vec<u64> = (0..STEP_KINDS).filter(|kind| *kind == 0 || rng.ratio(1, 2)).collect();
    let mut play = Play {
        stage: Stage::worker(rng.u64(), Time(0)),
        events: vec![(Time(0), Event::Round)],
        burst_every: None,
        inputs: Vec::new(),
        resumable: Vec::new(),
        vms: (0..rng.between(1, 3)).map(|at| Vm::new(leader::plan(at, rng), rng)).collect(),
        host: Host::default(),
        faults: any(rng, [0, 1, 2, 5]),
        lists_fail: false,
        ttl: secs(any(rng, [4, 8, 8])),
        kill_grace: secs(1),
        silent_until: Time(0),
        revision: 1,
        recorded: VolumeList::default(),
        room: any(rng, [Room::Plenty, Room::Plenty, Room::Low, Room::NearlyFull]),
        store_room: Room::Plenty,
        rng,
    };
    play.steps(STEPS, &kinds, &PAUSES_MS, story)?;
    // With a copy of the generator, these parts do not change the later rehearsals of a seed.
    let mut play = Play { rng: &mut play.rng.clone(), ..play };
    play.restart_without_lists(&kinds, story)?;
    play.bursts(&kinds, story)
}

fn any<T: Copy, const N: usize>(rng: &mut Rng, items: [T; N]) -> T {
    items[rng.below(N as u64) as usize]
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

impl Play<'_> {
    fn now(&self) -> Time {
        self.stage.now.boot
    }

    fn after(&mut self, wait: Duration, event: Event) {
        self.events.push((self.now() + wait, event));
    }

    fn steps(&mut self, count: usize, kinds: &[u64], pauses_ms: &[u64], story: &mut Story) -> Verdict {
        for _ in 0..count {
            let kind = choose(self.rng, kinds);
            let Some(step) = self.step(kind) else { continue };
            story.push(step);
            let until = self.now() + Duration::from_millis(choose(self.rng, pauses_ms));
            self.run_until(until)?;
        }
        Ok(())
    }

    /// Leases and guests end before the first list. Single failures of lists rarely leave enough time for that.
    fn restart_without_lists(&mut self, kinds: &[u64], story: &mut Story) -> Verdict {
        story.push("the daemon restarts, and all lists fail");
        self.restart(Duration::ZERO);
        self.lists_fail = true;
        for kinds in [kinds, &[LEADER_IS_SILENT], &[GUEST_ENDS], kinds] {
            self.steps(1, kinds, &[0, 1_500, 9_000], story)?;
        }
        story.push("the leader answers, and lists work again");
        (self.silent_until, self.lists_fail) = (self.now(), false);
        self.run_until(self.now() + secs(8))
    }

    fn step(&mut self, kind: u64) -> Option<&'static str> {
        let at = self.rng.below(self.vms.len() as u64) as usize;
        Some(match kind {
            _ if !self.vms[at].is_placed && self.rng.ratio(2, 3) => return self.direct(at, 0),
            _ if self.vms[at].is_placed && self.vms[at].known.exit.is_some() && self.rng.ratio(1, 2) => {
                self.direct(at, 2).and_then(|_| self.direct(at, 0))?;
                "a VM that has ended is taken from the host, and assigned again"
            }
            _ if self.vms[at].known.runs_on && self.rng.ratio(1, 3) => return self.crash(at),
            _ if self.vms[at].known.awaits(Work::Stop) && self.rng.ratio(1, 4) => return self.direct(at, 0),
            0..11 => return self.direct(at, kind),
            GUEST_ENDS..14 => return self.crash(at),
            LEADER_IS_SILENT | 20 => {
                self.silent_until = self.now() + secs(self.rng.between(1, 20) * any(self.rng, [1, 1, 3]));
                "the leader is silent for a while"
            }
            15 | 21 => {
                let downtime = secs(any(self.rng, [0, 0, 1, 10]));
                self.restart(downtime);
                "the daemon restarts"
            }
            16 | 17 => {
                self.vms[at].is_broken ^= true;
                "a guest begins or ceases to fail its checks"
            }
            18 => {
                self.vms[at].is_greedy ^= true;
                "a guest begins or ceases to fill the disk"
            }
            23 | 24 => {
                self.vms[at].hangs ^= true;
                "the starts and stops of a guest begin or cease to hang"
            }
            25 => {
                (self.ttl, self.kill_grace) = (secs(any(self.rng, [2, 4, 8])), secs(self.rng.between(1, 9)));
                "the settings of the cluster change"
            }
            _ => {
                self.room = any(self.rng, [Room::Plenty, Room::Low, Room::NearlyFull]);
                self.store_room = any(self.rng, [Room::Plenty, Room::Plenty, Room::NearlyFull]);
                "the free space changes"
            }
        })
    }

    fn restart(&mut self, downtime: Duration) {
        let now = self.now() + downtime;
        self.stage = Stage::worker(self.rng.u64(), now);
        self.events.iter_mut().for_each(|(at, _)| *at = now.max(*at));
        self.events.retain(|(_, event)| matches!(event, Event::Finish(..) | Event::Round));
        self.host = Host { list_time: self.now(), ..Host::default() };
        for vm in &mut self.vms {
            vm.known = Known::default();
            vm.guest.iter_mut().for_each(|guest| guest.transfer = None);
        }
    }

    /// Only the node's own timers and the scripted events cause turns.
    fn run_until(&mut self, until: Time) -> Verdict {
        loop {
            let wake = self.stage.node.deadline().map(|at| (at.max(self.now()), Time(0), None));
            let events = self.events.iter().enumerate();
            let next = events.map(|(index, (at, event))| (self.arrival(*at, event), *at, Some(index)));
            let next = next.chain(wake).min().filter(|(at, ..)| *at < until);
            let Some((at, _, index)) = next else {
                self.stage.now.boot = until;
                return Ok(());
            };
            self.stage.now.boot = at;
            self.check_deadlines()?;
            match index.map(|index| self.events.remove(index).1) {
                None => self.turn(Input::Wake)?,
                Some(Event::Input(input)) => self.give(input),
                Some(Event::Heartbeat(to, beat)) => self.serve(to, &beat)?,
                Some(Event::Finish(at, op)) => self.finish(at, op),
                Some(Event::Round) => self.round()?,
            }
            if !self.burst_continues() {
                self.finish_turn()?;
                self.note_duties();
            }
        }
    }

    fn turn(&mut self, input: Input) -> Verdict {
        self.give(input);
        self.finish_turn()
    }

    fn give(&mut self, input: Input) {
        let now = self.now();
        if self.host.lease.take_if(|end| *end <= now).is_some() {
            self.vms.iter_mut().for_each(Vm::lose_lease);
        }
        self.learn(&input);
        self.inputs.push(input);
    }

    fn finish_turn(&mut self) -> Verdict {
        let (now, inputs) = (self.now(), std::mem::take(&mut self.inputs));
        let Some(last) = inputs.last() else { return Ok(()) };
        let is_measurement = matches!(last, Input::DisksMeasured(_));
        let is_burst = inputs.len() > 1;
        let out = self.stage.turn(Duration::ZERO, inputs);
        if is_measurement {
            self.judge_pauses(&out.hypervisor)?;
        }
        for (op, order) in &out.hypervisor {
            // An extension follows its answer at once, so it may be older than other inputs of a burst.
            if !(is_burst && matches!(order, Order::Extend { .. })) {
                self.judge(*op, order, is_measurement)?;
            }
            self.execute(*op, order);
        }
        self.resumable.clear();
        if let Some((to, beat)) = heartbeat(&out) {
            self.judge_heartbeat(beat)?;
            self.after(Duration::from_millis(1), Event::Heartbeat(to, beat.clone()));
        }
        let is_busy = self.stage.node.deadline().is_some_and(|at| at <= now) && out.hypervisor.is_empty();
        super::rules(&[(is_busy, "has a timer in the past")])
    }

    fn learn(&mut self, input: &Input) {
        let now = self.now();
        match input {
            Input::HypervisorDone { op, result: Ok(Done::Listed(views)) } if self.host.listed < Some(*op) => {
                (self.host.listed, self.host.list_time) = (Some(*op), now);
                for vm in &mut self.vms {
                    vm.listed(*op, views.iter().find(|view| view.run.vm == vm.plan.run.vm), now);
                }
                self.resumable.extend(self.runs_that_may_resume());
                let may_freeze = !self.host.was_served && !views.is_empty();
                let is_needed = may_freeze || self.vms.iter().any(|vm| vm.booting().is_some());
                self.host.must_watch = is_needed && self.host.asked == Some(*op);
            }
            Input::HypervisorDone { op, result } => {
                self.vms.iter_mut().for_each(|vm| vm.answered(*op, result, now));
            }
            Input::HypervisorEvent { run, event: VmEvent::Exited { exit, .. } } => {
                let vm = &mut self.vms[run.vm.0 as usize - 1];
                if vm.known.awaits_exit.take_if(|ended| ended == run).is_some() {
                    vm.exited(*run, *exit, now);
                }
            }
            Input::HealthChecked { run, result } => {
                let vm = &mut self.vms[run.vm.0 as usize - 1];
                vm.checked(result.is_ok(), now);
                // In a burst, the host may not know of an exit yet, or may just have resumed the guest.
                if vm.known.awaits_exit.is_some() || vm.is(RunState::Paused) && self.resumable.contains(run) {
                    vm.known.sick = Fact::Maybe;
                }
            }
            _ => {}
        }
    }
}
