//! The truth about a VM, and what each input tells its host about it.

use blixard_node::hypervisor::{Exit, Run, RunState, RunView};
use blixard_node::ids::OpId;
use blixard_node::message::Assignment;
use blixard_node::rng::Rng;
use blixard_node::spec::Isolation;
use blixard_node::time::Time;

use super::Answer;
use super::backend::Guest;
use super::known::{Fact, Known, Pending, REPEAT, Work};
use super::leader::spec;

pub(super) struct Vm {
    pub(super) plan: Assignment,
    pub(super) is_placed: bool,
    pub(super) epoch: u64,
    pub(super) guest: Option<Guest>,
    /// The run of each order to start.
    pub(super) starts: Vec<Run>,
    pub(super) builds: bool,
    pub(super) keeps_volumes: bool,
    pub(super) has_data: bool,
    pub(super) bytes: u64,
    pub(super) is_broken: bool,
    pub(super) is_greedy: bool,
    /// Its starts and stops take very long, or fail.
    pub(super) hangs: bool,
    pub(super) known: Known,
}

impl Vm {
    pub(super) fn new(plan: Assignment, rng: &mut Rng) -> Self {
        let [builds, keeps_volumes, is_greedy] = [(); 3].map(|()| rng.ratio(1, 2));
        let (is_placed, has_data, is_broken, known) = (true, false, false, Known::default());
        let (epoch, guest, starts, bytes) = (1, None, Vec::new(), rng.below(1 << 36));
        Self {
            plan,
            is_placed,
            epoch,
            guest,
            starts,
            builds,
            keeps_volumes,
            has_data,
            bytes,
            is_broken,
            is_greedy,
            hangs: false,
            known,
        }
    }

    /// Whether the guest is the run that the host was last told about.
    pub(super) fn is_in_place(&self) -> bool {
        let pair = self.guest.as_ref().zip(self.known.told.as_ref());
        pair.is_some_and(|(guest, told)| guest.run == told.run && !told.has_left)
    }

    /// Whether the last order to start was for the run that is assigned now.
    pub(super) fn is_last_start_assigned(&self) -> bool {
        self.known.assigned().is_some_and(|told| self.starts.last() == Some(&told.run))
    }

    /// Since when the host has waited for a guest that only a list has shown to be starting.
    pub(super) fn booting(&self) -> Option<Time> {
        self.known.booting.filter(|_| self.is(RunState::Starting) && self.known.pending.is_none())
    }

    /// The host gets the plan.
    pub(super) fn tell(&mut self, now: Time) {
        let (known, new) = (&mut self.known, &self.plan);
        let old = std::mem::replace(&mut known.told, self.is_placed.then(|| new.clone()));
        let had_lease = std::mem::replace(&mut known.has_lease, true);
        let same = old.as_ref().filter(|old| self.is_placed && old.run == new.run);
        if self.guest.as_ref().is_none_or(|guest| guest.run != new.run) && same.is_none() {
            known.froze = known.froze.min(Fact::Maybe);
        }
        if same.is_none() {
            known.starts = 0;
            known.built.iter_mut().for_each(|built| built.1 = Fact::Maybe);
        }
        if !self.is_placed {
            known.abandon();
            known.exit = None;
        }
        if same.is_none_or(|old| new.continues.unwrap_or(new.generation) > old.generation) {
            known.ended = Fact::No;
        }
        if same.is_none_or(|old| old.generation != new.generation) || !had_lease {
            (known.failures, known.retry, known.runs_on) =
                ((0, u32::from(now < known.busy_until)), (now, now), false);
        }
        if let Some(old) = old.as_ref().map(spec).filter(|old| self.is_placed && *old != spec(new)) {
            known.built = None;
            known.pending.take_if(|pending| pending.work == Work::Prepare);
            if old.on_isolation != Some(Isolation::Stop) {
                known.froze = Fact::No;
            }
            if old.health != spec(new).health {
                (known.sick, known.has_passed, known.failing_since) = (Fact::No, false, None);
            }
        }
        known.ended = if new.ended { Fact::Yes } else { known.ended };
        if let Some((run, exit, fact)) = known.exit.take().filter(|(run, ..)| *run == new.run) {
            known.apply_policy(run, exit, fact, now);
        }
        known.infer_arrival(now);
    }

    pub(super) fn lose_lease(&mut self) {
        let is_in_place = self.is_in_place();
        let known = &mut self.known;
        let fact = if known.is_informed && is_in_place { Fact::Yes } else { Fact::Maybe };
        known.runs_on = fact == Fact::Yes && known.assigned().is_some_and(|told| told.pinned);
        (known.has_lease, known.failing_since, known.froze) = (false, None, known.froze.max(fact));
        known.abandon();
    }

    pub(super) fn answered(&mut self, op: OpId, result: &Answer, now: Time) {
        self.known.answered(op, result, now);
        // In a burst, the start of an earlier run can complete after the next run was assigned.
        if self.known.told.as_ref().is_some_and(|told| self.starts.last() != Some(&told.run)) {
            self.known.starts = 0;
        }
    }

    pub(super) fn exited(&mut self, run: Run, exit: Exit, now: Time) {
        let known = &mut self.known;
        if !known.awaits(Work::Stop) {
            known.worked_until(now);
            known.has_unlisted_exit = true;
            known.kept_exit = known.is_sure().then_some(run);
            known.pending.take_if(|pending| pending.work == Work::Start);
            known.apply_policy(
                run,
                exit,
                if known.first_stop.is_none() { Fact::Yes } else { Fact::Maybe },
                now,
            );
            (known.pause, known.listed_pause, known.moving) = (None, None, None);
        }
    }

    pub(super) fn listed(&mut self, op: OpId, view: Option<&RunView>, now: Time) {
        let (is_stale, state) = (view != self.view(now).as_ref(), view.map(|view| view.state));
        let known = &mut self.known;
        let is_newest = known.last_op < Some(op);
        if state == Some(RunState::Frozen) {
            known.froze = known.froze.max(if is_newest && !is_stale { Fact::Yes } else { Fact::Maybe });
        }
        let is_settled = |pending: &mut Pending| match (pending.work, state) {
            (Work::Start, _) => !matches!(state, Some(RunState::Starting | RunState::Stopping)),
            (Work::Stop, _) => state.is_none() || now.since(pending.since) >= REPEAT,
            _ => state.is_some(),
        };
        let settled = if is_newest { known.pending.take_if(is_settled) } else { None };
        let has_started =
            settled.is_some_and(|pending| pending.work == Work::Start) && state == Some(RunState::Running);
        let has_started =
            has_started && known.assigned().is_some_and(|told| Some(told.run) == view.map(|view| view.run));
        known.starts += u32::from(has_started);
        if settled.is_some() || is_stale && state.is_some() {
            known.doubt();
            // A list from before an exit does not put that exit in doubt.
            known.exit.iter_mut().filter(|_| settled.is_some()).for_each(|exit| exit.2 = Fact::Maybe);
            known.retry.0 = now;
        }
        // The time for a start begins when the host first sees it.
        if is_newest && state == Some(RunState::Starting) && known.pending.is_none() {
            known.booting.get_or_insert(now);
        } else if is_newest && state != Some(RunState::Starting) {
            known.booting = None;
        }
        known.ending.take_if(|_| is_newest && state.is_none());
        known.has_unlisted_exit &= !is_newest;
        known.is_listed_as_stopping = is_newest && state == Some(RunState::Stopping);
        if is_newest && known.pending.is_none() && state != Some(RunState::Frozen) {
            known.listed_pause = view.filter(|view| view.state == RunState::Paused).map(|view| view.run);
            known.infer_arrival(now);
        }
        if !is_newest || known.is_informed {
            return;
        }
        let vanished = known.vanished.take_if(|_| state.is_none());
        // Without a lease, a VM that is not pinned may have been killed at its deadline.
        let counts = |told: &&Assignment| known.has_lease || told.pinned && known.exit.is_none();
        if let Some(told) = known.told.as_ref().filter(|told| state.is_none() && counts(told)) {
            let is_certain = vanished == Some(told.run) && (known.has_lease || known.runs_on);
            let fact = if is_certain { Fact::Yes } else { Fact::Maybe };
            known.failures.0 = 0;
            known.apply_policy(told.run, Exit::Crashed, fact, now);
        }
        known.pause = known.pause.filter(|_| matches!(state, Some(RunState::Paused | RunState::Frozen)));
        known.moving = known.moving.filter(|_| state.is_some());
        known.is_informed = !is_stale && matches!(state, None | Some(RunState::Running | RunState::Paused));
    }

    pub(super) fn checked(&mut self, passes: bool, now: Time) {
        let can_answer = self.is_in_place() && self.is(RunState::Running);
        let known = &mut self.known;
        let check = known.assigned().and_then(|told| spec(told).health.as_ref());
        let limit =
            check.map(|check| if known.has_passed { check.unhealthy_after } else { check.boot_timeout });
        match limit.filter(|_| can_answer && known.is_alone() && known.moving.is_none()) {
            _ if !known.is_informed => known.sick = Fact::Maybe,
            _ if known.pending.is_some() => {}
            None => known.failing_since = None,
            Some(_) if passes => (known.sick, known.has_passed, known.failing_since) = (Fact::No, true, None),
            Some(limit) => {
                if now.since(*known.failing_since.get_or_insert(now)) >= limit && known.sick == Fact::No {
                    known.sick = Fact::Yes;
                }
            }
        }
    }
}
