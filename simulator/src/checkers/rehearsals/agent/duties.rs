//! The next duty of a host for each VM, with its deadline, and the right reports.

use blixard_node::hypervisor::{REASON_LEN_MAX, RunState, VmReport};
use blixard_node::message::{Assignment, Heartbeat};
use blixard_node::secrets::Secrets;
use blixard_node::spec::{Health, Phase, Wanted};
use blixard_node::time::{Duration, Time};

use super::super::{Verdict, rules};
use super::disks::Room;
use super::known::{Cause, Fact, MINUTE, Pending, REPEAT, Transfer, Work};
use super::leader::spec;
use super::vm::Vm;
use super::{Play, secs};

const AT_ONCE: Duration = Duration::from_millis(50);
/// Some duties wait for the next heartbeat or measurement.
const SOON: Duration = Duration::from_millis(2_050);
const LIST_EVERY: Duration = secs(10);

/// The verdict if it is not done, the time at which it is due, and the time that it may take.
pub(super) type Duty = (&'static str, Time, Duration);

impl Play<'_> {
    pub(super) fn check_deadlines(&self) -> Verdict {
        let now = self.now();
        // A host makes one decision for a VM in each turn. After a burst, the next turn may be its next heartbeat.
        let next_turn = secs(u64::from(self.burst_every.is_some()));
        for ((verdict, due, takes), since) in self.vms.iter().filter_map(|vm| vm.known.duty) {
            rules(&[(now > due.max(since) + takes + next_turn, verdict)])?;
        }
        let every = if self.host.listed.is_some() && !self.host.must_watch { LIST_EVERY } else { secs(1) };
        rules(&[(now > self.host.list_time + every + AT_ONCE, "does not ask its hypervisor for a list")])
    }

    pub(super) fn note_duties(&mut self) {
        for at in 0..self.vms.len() {
            let (duty, now) = (self.duty(&self.vms[at]), self.now());
            let old = &mut self.vms[at].known.duty;
            *old = duty.map(|duty| old.filter(|old| old.0 == duty).unwrap_or((duty, now)));
        }
    }

    fn duty(&self, vm: &Vm) -> Option<Duty> {
        let known = &vm.known;
        let at_once = |verdict| Some((verdict, Time(0), AT_ONCE));
        if !known.has_lease || !known.is_informed && vm.booting().is_none() || known.awaits_exit.is_some() {
            let is_held =
                known.runs_on && known.is_sure() && known.pause == Some(Cause::Space) && known.is_alone();
            let has_room = is_held && vm.is(RunState::Paused) && self.host.room == Some(Room::Plenty);
            let may_continue = known.told.as_ref().is_some_and(|told| !told.paused);
            return (has_room && may_continue).then_some(("keeps a pinned VM paused", Time(0), SOON));
        }
        let Some(guest) = &vm.guest else { return self.duty_without_guest(vm) };
        let deadline = known.assigned().filter(|_| vm.is_in_place()).and_then(|told| self.deadline(told));
        if known.must_restart() == Fact::No && deadline > Some(guest.deadline) {
            return at_once("does not pass its lease on to a VM");
        }
        let told = known.wanted().filter(|_| vm.is_in_place() && known.must_restart() != Fact::Yes);
        match (known.pending.map(|pending| pending.since).or(vm.booting()), told) {
            _ if known.awaits(Work::Stop) => None,
            (_, None) => at_once("does not end a run"),
            (Some(since), Some(told)) => {
                (!told.receives).then_some(("waits too long for a start", since + MINUTE, SOON))
            }
            (None, Some(told)) => self.duty_for_guest(vm, told),
        }
    }

    fn duty_for_guest(&self, vm: &Vm, told: &Assignment) -> Option<Duty> {
        let (known, is_paused) = (&vm.known, vm.is(RunState::Paused));
        let at_once = |verdict| Some((verdict, Time(0), AT_ONCE));
        let next = told.sends_to.map(|(_, epoch)| epoch);
        let room_needed = if known.pause == Some(Cause::Space) { Room::Plenty } else { Room::Low };
        match known.moving {
            _ if told.receives => None,
            Some((epoch, _)) if next != Some(epoch) => at_once("does not let a VM continue after a move"),
            Some((_, Transfer::Running(_, since))) => {
                Some(("does not send a VM again", since + REPEAT, SOON))
            }
            Some(_) => None,
            None if next.is_some() => {
                at_once("does not send a VM").filter(|_| !is_paused && known.pause.is_none())
            }
            None if told.paused => at_once("does not pause a VM").filter(|_| !is_paused),
            None if known.pause == Some(Cause::Request) => at_once("does not resume a VM"),
            None if is_paused => {
                (self.host.room <= Some(room_needed)).then_some(("keeps a VM paused", Time(0), SOON))
            }
            None => {
                at_once("does not replace an unhealthy VM").filter(|_| vm.must_be_replaced() == Fact::Yes)
            }
        }
    }

    fn duty_without_guest(&self, vm: &Vm) -> Option<Duty> {
        let (known, told) = (&vm.known, vm.known.told.as_ref()?);
        let retry = known.retry.1.max(known.busy_until);
        let must_purge = told.purge && vm.has_data;
        let must_run = known.wanted().is_some() && known.ended == Fact::No && told.sends_to.is_none();
        let last_stop = self.vms.iter().filter_map(Vm::old_run_ends_since).max();
        let due = last_stop.map_or(Time(0), |stop| stop + REPEAT + SOON).max(retry);
        match known.pending {
            Some(Pending { work, since, .. }) => (must_run && work == Work::Prepare
                || must_purge && work == Work::Purge)
                .then_some(("does not repeat an operation", since + REPEAT, SOON)),
            None if told.ended && known.kept_exit == Some(told.run) => {
                Some(("does not make its hypervisor forget a recorded exit", Time(0), AT_ONCE))
            }
            None if must_purge => Some(("does not remove the data of a VM", retry, AT_ONCE)),
            None if known.built.is_some() && vm.waits_for_cluster() => None,
            None if self.vms.iter().any(Vm::may_hide_old_run) && known.built.is_some() => None,
            None => must_run.then_some(("does not start a VM", due, AT_ONCE)),
        }
    }

    pub(super) fn judge_heartbeat(&mut self, beat: &Heartbeat) -> Verdict {
        let (now, is_listed) = (self.now(), self.host.listed.is_some());
        for vm in &mut self.vms {
            let told = vm.known.told.as_ref().filter(|_| vm.known.has_lease && is_listed);
            let report = beat.reports.iter().find(|report| report.run.vm == vm.plan.run.vm);
            let is_right =
                told.map(|told| (told.run, told.generation)) == report.map(|it| (it.run, it.generation));
            rules(&[(!is_right, "does not report exactly its assignments")])?;
            told.zip(report).map_or(Ok(()), |(told, report)| vm.judge_report(told, report, now))?;
            if let Some(report) = report.filter(|_| vm.known.ended == Fact::Maybe && vm.known.is_sure()) {
                vm.known.ended = match report.phase {
                    Phase::Exited => Fact::Yes,
                    Phase::Failed | Phase::Pending => Fact::No,
                    _ => Fact::Maybe,
                };
            }
            let is_sealed =
                vm.known.wanted().is_some_and(|told| matches!(spec(told).secrets, Secrets::Sealed { .. }));
            let waits = is_sealed && vm.known.ended == Fact::No && beat.assignments_revision.0 != 0;
            vm.known.sealed_beats = if waits { vm.known.sealed_beats + 1 } else { 0 };
            rules(&[(vm.known.sealed_beats > 8, "does not ask for sealed secrets again")])?;
        }
        for guest in self.stage.node.guests() {
            let told = self.vms[guest.run.vm.0 as usize - 1].known.assigned();
            rules(&[(told.is_some_and(|told| *spec(told) != guest.spec), "shows its daemon an old spec")])?;
        }
        rules(&[(
            self.host.lease.is_none() && beat.assignments_revision.0 != 0,
            "claims assignments without a lease",
        )])?;
        self.judge_space(beat)
    }
}

impl Vm {
    /// Since when the host has tried to end a run that is no longer assigned.
    fn old_run_ends_since(&self) -> Option<Time> {
        let (run, since) = self.known.ending?;
        self.known.assigned().is_none_or(|told| told.run != run).then_some(since)
    }

    /// Whether only a list can tell the host if it has started a run that is no longer assigned.
    fn may_hide_old_run(&self) -> bool {
        let known = &self.known;
        let is_open = !known.is_informed && known.last_op.is_some() && known.first_stop.is_none();
        is_open && !self.starts.is_empty() && !self.is_last_start_assigned()
    }

    fn judge_report(&self, told: &Assignment, report: &VmReport, now: Time) -> Verdict {
        let (known, phase) = (&self.known, report.phase);
        let is_up = known.is_sure() && self.is_in_place() && phase == Phase::Running;
        let has_failed = matches!(known.moving, Some((_, Transfer::Over(at))) if at <= now) && !told.receives;
        let health = match known.sick {
            Fact::Yes => Some(Health::Unhealthy),
            _ => known.has_passed.then_some(Health::Healthy),
        };
        let starts = self.starts.iter().filter(|run| **run == told.run).count();
        let is_wrong_build = match &known.built {
            Some((built, fact)) => *fact == Fact::Yes && report.artifact != *built,
            None => report.artifact.is_some(),
        };
        let awaits_list =
            phase == Phase::Stopping && told.pinned && known.has_unlisted_exit && known.ended != Fact::No;
        rules(&[
            (report.reason.len() > REASON_LEN_MAX, "reports a reason that is too long"),
            (
                phase == Phase::Stopped && (self.guest.is_some() || told.purge && self.has_data),
                "reports a stop too early",
            ),
            (
                phase == Phase::Exited && known.ended == Fact::No,
                "reports an exit as final against the restart policy",
            ),
            (
                phase == Phase::Running && self.is_in_place() && self.is(RunState::Starting),
                "reports a start or an arrival too early",
            ),
            (
                phase == Phase::Running && known.is_listed_as_stopping && self.is_in_place(),
                "reports a VM that stops as running",
            ),
            (known.is_sure() && !awaits_list && !self.phases(told).contains(&phase), "reports a wrong phase"),
            (
                is_up && report.reason.starts_with("it did not move") != has_failed,
                "misreports the end of a move",
            ),
            (is_up && known.sick != Fact::Maybe && report.health != health, "misreports the health of a VM"),
            (is_wrong_build && !told.purge, "reports a wrong artifact"),
            (report.restarts + 1 < known.starts, "counts too few restarts"),
            (report.restarts as usize >= starts.max(1), "counts too many restarts"),
        ])
    }

    /// The phases that a well informed host may report.
    fn phases(&self, told: &Assignment) -> &'static [Phase] {
        let known = &self.known;
        match (&self.guest, told.wanted) {
            (_, Wanted::Stopped) if told.purge => &[Phase::Stopped, Phase::Stopping],
            (_, Wanted::Stopped) => &[Phase::Stopped],
            (None, _) if known.ended == Fact::Yes => &[Phase::Exited],
            (None, _) if known.failures.0 > 0 => &[Phase::Failed, Phase::Exited],
            (None, _) => &[Phase::Pending, Phase::Failed, Phase::Exited, Phase::Preparing],
            _ if self.is(RunState::Paused) && known.moving.is_none() && !told.receives => &[Phase::Paused],
            _ => &[Phase::Running],
        }
    }
}
