//! The hypervisor: its operations take time or fail, and its answers come late, twice or never.

use blixard_node::hypervisor::{
    Done, Exit, HypervisorError as Error, HypervisorRequest as Order, Run, RunState, RunView, VmEvent,
};
use blixard_node::ids::{Epoch, OpId};
use blixard_node::input::Input;
use blixard_node::time::{Duration, Time};

use super::vm::Vm;
use super::{Answer, Event, Play, any, secs};

pub(super) struct Guest {
    pub(super) run: Run,
    /// Without regard to the deadline.
    pub(super) state: RunState,
    pub(super) deadline: Time,
    /// The start or stop in progress, and its result.
    work: Option<(OpId, Done)>,
    pub(super) transfer: Option<OpId>,
}

impl Vm {
    pub(super) fn view(&self, now: Time) -> Option<RunView> {
        let guest = self.guest.as_ref()?;
        let is_frozen = guest.deadline <= now && guest.state != RunState::Starting;
        Some(RunView { run: guest.run, state: if is_frozen { RunState::Frozen } else { guest.state } })
    }

    pub(super) fn is(&self, state: RunState) -> bool {
        self.guest.as_ref().is_some_and(|guest| guest.state == state)
    }
}

impl Play<'_> {
    fn goes_wrong(&mut self) -> bool {
        self.rng.ratio(self.faults, 16)
    }

    fn reason(&mut self) -> String {
        "x".repeat(self.rng.below(3) as usize) + &"€".repeat(any(self.rng, [0, 1, 400]))
    }

    fn delay(&mut self) -> Duration {
        let waits = if self.goes_wrong() { [3_000, 13_000, 40_000, 200_000] } else { [0, 5, 200, 900] };
        Duration::from_millis(any(self.rng, waits))
    }

    fn answer(&mut self, op: OpId, result: Answer) {
        for _ in 0..if self.goes_wrong() { self.rng.below(3) } else { 1 } {
            let wait = match result {
                Err(_) if self.rng.ratio(1, 4) => secs(any(self.rng, [3, 13])),
                _ if self.goes_wrong() => self.delay(),
                _ => Duration::ZERO,
            };
            self.after(wait, Event::Input(Input::HypervisorDone { op, result: result.clone() }));
        }
    }

    fn end(&mut self, at: usize, exit: Exit) -> Option<()> {
        let (run, reason) = (self.vms[at].guest.take()?.run, self.reason());
        let event = Event::Input(Input::HypervisorEvent { run, event: VmEvent::Exited { exit, reason } });
        if self.goes_wrong() || self.host.lease.is_none() && self.rng.ratio(1, 3) {
            let known = &mut self.vms[at].known;
            known.vanished = (known.is_sure() && exit != Exit::DeadlinePassed).then_some(run);
            known.doubt();
        } else {
            self.events.insert(0, (self.now(), event));
            self.vms[at].known.awaits_exit = Some(run);
        }
        Some(())
    }

    pub(super) fn crash(&mut self, at: usize) -> Option<&'static str> {
        let (Run { vm, epoch }, known) = (self.vms[at].guest.as_ref()?.run, &self.vms[at].known);
        if known.is_sure()
            && known.has_lease
            && self.vms[at].is_in_place()
            && epoch.0 > 1
            && self.rng.ratio(1, 4)
        {
            let (run, event) =
                (Run { vm, epoch: Epoch(1) }, VmEvent::Exited { exit: Exit::Crashed, reason: String::new() });
            self.events.insert(0, (self.now(), Event::Input(Input::HypervisorEvent { run, event })));
            return Some("the exit of an old run comes late");
        }
        let exit = match self.vms[at].view(self.now())?.state {
            RunState::Frozen => Exit::DeadlinePassed,
            RunState::Running => any(self.rng, [Exit::Crashed, Exit::Crashed, Exit::PoweredOff]),
            _ => Exit::Crashed,
        };
        self.end(at, exit).map(|()| "a guest ends")
    }

    pub(super) fn execute(&mut self, op: OpId, order: &Order) {
        let hangs = matches!(order, Order::Stop { run, .. } | Order::Kill { run } if self.vms[run.vm.0 as usize - 1].hangs);
        let (now, fails) = (self.now(), self.goes_wrong() || hangs && self.rng.ratio(1, 2));
        let reason = if fails { self.reason() } else { String::new() };
        let result = match order {
            Order::List if fails || self.lists_fail => Some(Err(Error::Uncertain { reason })),
            Order::List => Some(Ok(Done::Listed(self.vms.iter().filter_map(|vm| vm.view(now)).collect()))),
            Order::Extend { runs, deadline, .. } => {
                let guests = self.vms.iter_mut().flat_map(|vm| &mut vm.guest);
                for guest in guests.filter(|guest| runs.contains(&guest.run)) {
                    guest.deadline = guest.deadline.max(*deadline);
                }
                None
            }
            _ => subject(order).and_then(|run| self.operate(op, order, run, fails.then_some(reason))),
        };
        result.into_iter().for_each(|result| self.answer(op, result));
    }

    /// Returns the answer, unless the operation takes time.
    fn operate(&mut self, op: OpId, order: &Order, run: Run, failure: Option<String>) -> Option<Answer> {
        let (at, toss) = (run.vm.0 as usize - 1, self.rng.ratio(1, 2));
        let wait = if self.vms[at].hangs { secs(any(self.rng, [13, 55, 200])) } else { self.delay() };
        let vm = &mut self.vms[at];
        let guest = vm.guest.as_mut().filter(|guest| guest.run == run);
        match (order, guest, failure) {
            (Order::Prepare { .. }, _, Some(reason)) if toss => return Some(Err(Error::Prepare { reason })),
            (Order::Prepare { spec, artifact, .. }, _, failure) => {
                let own = || format!("{} {}", spec.payload, failure.is_some());
                let artifact =
                    vm.builds.then(|| artifact.clone().filter(|_| failure.is_none()).unwrap_or_else(own));
                vm.has_data = true;
                return Some(Ok(Done::Prepared { artifact, keeps_volumes: vm.keeps_volumes }));
            }
            (Order::Purge { .. }, _, Some(reason)) => return Some(Err(Error::Uncertain { reason })),
            (Order::Purge { .. }, ..) => {
                vm.has_data = false;
                return Some(Ok(Done::Purged));
            }
            (Order::Start { deadline, .. } | Order::Receive { deadline, .. }, ..) => {
                let done = if matches!(order, Order::Start { .. }) { Done::Started } else { Done::Received };
                let (state, work) = (RunState::Starting, Some((op, done)));
                vm.guest = Some(Guest { run, state, deadline: *deadline, work, transfer: None });
            }
            (Order::Stop { .. } | Order::Kill { .. }, None, _) => return Some(Ok(Done::Stopped)),
            (Order::Stop { .. } | Order::Kill { .. }, Some(guest), Some(reason)) => {
                guest.transfer = None;
                let is_unsupported = toss && matches!(order, Order::Stop { .. });
                let unsupported = Error::Unsupported { what: "stop a VM".into() };
                return Some(Err(if is_unsupported { unsupported } else { Error::Uncertain { reason } }));
            }
            (Order::Stop { .. } | Order::Kill { .. }, Some(guest), None) => {
                (guest.state, guest.work, guest.transfer) =
                    (RunState::Stopping, Some((op, Done::Stopped)), None);
            }
            (Order::Send { .. }, Some(guest), _) => guest.transfer = Some(op),
            (Order::Pause { .. } | Order::Resume { .. }, Some(guest), failure) => {
                guest.transfer = None;
                if failure.is_some() || guest.work.is_some() {
                    vm.known.doubt();
                    return None;
                }
                let pauses = matches!(order, Order::Pause { .. });
                guest.state = if pauses { RunState::Paused } else { RunState::Running };
                return Some(Ok(if pauses { Done::Paused } else { Done::Resumed }));
            }
            (Order::Resume { .. }, None, _) => {
                // The host ignores a list that is older than this order, even one that it has just got.
                vm.known.doubt();
                return None;
            }
            _ => return None,
        }
        self.after(wait, Event::Finish(at, op));
        None
    }

    pub(super) fn finish(&mut self, at: usize, op: OpId) {
        let (now, fails, toss, reason) = (self.now(), self.goes_wrong(), self.rng.ratio(1, 2), self.reason());
        let Some(guest) = &mut self.vms[at].guest else { return };
        let is_sent = guest.transfer.take_if(|id| *id == op).is_some() && guest.work.is_none();
        let result = match guest.work.take_if(|(id, _)| *id == op) {
            None if !is_sent => return,
            None if fails && toss => Err(Error::Start { reason }),
            None => {
                guest.state = RunState::Paused;
                if fails { Err(Error::Uncertain { reason }) } else { Ok(Done::Sent) }
            }
            Some((_, Done::Stopped)) => {
                self.end(at, Exit::PoweredOff);
                if fails { Err(Error::Uncertain { reason }) } else { Ok(Done::Stopped) }
            }
            Some(_) if guest.deadline <= now || fails && toss => {
                self.vms[at].guest = None;
                if self.vms[at].known.pending.is_none_or(|pending| pending.op != op) {
                    self.vms[at].known.doubt();
                }
                Err(if fails { Error::Start { reason } } else { Error::DeadlinePassed })
            }
            Some((_, done)) => {
                guest.state = if done == Done::Started { RunState::Running } else { RunState::Paused };
                if fails { Err(Error::Uncertain { reason }) } else { Ok(done) }
            }
        };
        self.answer(op, result);
    }
}

/// The run that an order is about.
pub(super) fn subject(order: &Order) -> Option<Run> {
    match order {
        Order::Prepare { run, .. }
        | Order::Start { run, .. }
        | Order::Receive { run, .. }
        | Order::Send { run, .. }
        | Order::Stop { run, .. }
        | Order::Kill { run }
        | Order::Pause { run }
        | Order::Resume { run }
        | Order::Purge { run, .. } => Some(*run),
        Order::Extend { .. } | Order::List => None,
    }
}
