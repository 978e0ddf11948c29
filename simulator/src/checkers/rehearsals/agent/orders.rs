//! Each order to the hypervisor needs a reason.

use blixard_node::hypervisor::{HypervisorRequest as Order, NO_DEADLINE, Run, RunState};
use blixard_node::ids::OpId;
use blixard_node::message::Assignment;
use blixard_node::spec::{RestartPolicy, Wanted};
use blixard_node::time::Time;

use super::super::{Verdict, rules};
use super::backend::subject;
use super::disks::Room;
use super::known::{Cause, Fact, MINUTE, Pending, REPEAT, Transfer, Work};
use super::leader::spec;
use super::vm::Vm;
use super::{Play, secs};

impl Play<'_> {
    pub(super) fn deadline(&self, told: &Assignment) -> Option<Time> {
        self.host.lease.map(|end| if told.pinned { NO_DEADLINE } else { end })
    }

    pub(super) fn judge(&mut self, op: OpId, order: &Order, is_measurement: bool) -> Verdict {
        let now = self.now();
        let Some(run) = subject(order) else {
            if let Order::Extend { runs, deadline, kill_grace } = order {
                rules(&[(*kill_grace != self.host.kill_grace, "does not pass the cluster's kill grace on")])?;
                return runs.iter().try_for_each(|run| self.judge_extension(*run, *deadline));
            }
            (self.host.list_time, self.host.asked, self.host.must_watch) = (now, Some(op), false);
            return Ok(());
        };
        let at = run.vm.0 as usize - 1;
        let (vm, known) = (&self.vms[at], &self.vms[at].known);
        let wanted = known.wanted().filter(|told| told.run == run);
        let is_early = |work| {
            let is_repeated =
                known.pending.is_some_and(|old| old.work == work && now.since(old.since) < REPEAT);
            is_repeated || now < known.retry.0 || self.host.listed.is_none()
        };
        match order {
            Order::Prepare { spec: given, artifact, .. } => rules(&[
                (
                    wanted.is_none_or(|told| (spec(told), &told.artifact) != (given, artifact)),
                    "prepares something that is not assigned",
                ),
                (is_early(Work::Prepare), "prepares a VM too early"),
                (known.built == Some((artifact.clone(), Fact::Yes)), "prepares a VM needlessly"),
            ]),
            Order::Start { spec: given, artifact, deadline, .. }
            | Order::Receive { spec: given, artifact, deadline, .. } => {
                let told =
                    wanted.filter(|told| told.sends_to.is_none()).ok_or("starts a VM that must not run")?;
                rules(&[
                    (
                        told.receives != matches!(order, Order::Receive { .. }),
                        "confuses a start and an arrival",
                    ),
                    (
                        (spec(told), &told.artifact) != (given, artifact),
                        "starts something that is not assigned",
                    ),
                    (Some(*deadline) != self.deadline(told), "starts a VM with a wrong deadline"),
                    (vm.guest.is_some(), "starts a VM that is alive"),
                    (is_early(Work::Start), "starts a VM too early"),
                    (
                        known.built.is_none() || vm.waits_for_cluster(),
                        "starts a VM that is not ready for that",
                    ),
                    (
                        self.vms.iter().any(|other| other.takes_place(now)),
                        "starts a VM in the place of an old run",
                    ),
                ])
            }
            Order::Purge { .. } => rules(&[
                (
                    !known.has_lease || known.told.as_ref().is_none_or(|told| !told.purge),
                    "removes needed data",
                ),
                (vm.guest.is_some() || is_early(Work::Purge), "removes the data of a VM too early"),
            ]),
            Order::Stop { grace, .. } if *grace != secs(10) => Err("gives a guest a wrong time to power off"),
            Order::Stop { .. } | Order::Kill { .. } => {
                vm.judge_end(run, matches!(order, Order::Kill { .. }), now)
            }
            Order::Send { to, epoch, .. } => rules(&[
                (
                    wanted.is_none_or(|told| told.sends_to != Some((*to, *epoch))),
                    "sends a VM without an order",
                ),
                (
                    known.moving.is_some_and(
                        |(_, old)| !matches!(old, Transfer::Running(_, since) if now.since(since) >= REPEAT),
                    ),
                    "sends a VM again too early",
                ),
            ]),
            Order::Pause { .. } => rules(&[(
                !known.is_alone() || !is_measurement && wanted.is_none_or(|told| !told.paused),
                "pauses a VM without a reason",
            )]),
            _ => rules(&[(
                !self.may_resume(vm, run) && !self.resumable.contains(&run),
                "lets a VM execute that must stay paused",
            )]),
        }?;
        self.vms[at].note_order(op, order, now);
        Ok(())
    }

    fn judge_extension(&self, run: Run, deadline: Time) -> Verdict {
        let Vm { known, guest, .. } = &self.vms[run.vm.0 as usize - 1];
        let told =
            known.assigned().filter(|told| told.run == run).ok_or("extends a run that is not assigned")?;
        rules(&[
            (Some(deadline) != self.deadline(told), "gives a VM a wrong deadline"),
            (
                guest.is_some() && known.must_restart() == Fact::Yes,
                "lets a VM continue against its policy for isolation",
            ),
        ])
    }

    pub(super) fn runs_that_may_resume(&self) -> Vec<Run> {
        let run =
            |vm: &Vm| vm.known.told.as_ref().map(|told| told.run).filter(|run| self.may_resume(vm, *run));
        self.vms.iter().filter_map(run).collect()
    }

    fn may_resume(&self, vm: &Vm, run: Run) -> bool {
        let known = &vm.known;
        let has_place =
            |told: &&Assignment| told.run == run && !told.has_left && (known.has_lease || told.pinned);
        let Some(told) = known.told.as_ref().filter(has_place) else { return false };
        let lacks_room = known.pause == Some(Cause::Space) && self.host.room > Some(Room::Plenty);
        match known.moving {
            Some((epoch, _)) => !told.receives && told.sends_to.is_none_or(|(_, next)| next != epoch),
            None => known.is_alone() && !told.paused && !lacks_room,
        }
    }
}

impl Vm {
    /// Whether the cluster still has to record what the host has prepared.
    pub(super) fn waits_for_cluster(&self) -> bool {
        self.known.assigned().is_some_and(|told| {
            self.builds && told.artifact.is_none()
                || self.keeps_volumes && !told.has_volumes && !told.receives
        })
    }

    fn takes_place(&self, now: Time) -> bool {
        let is_recent = self.known.first_stop.is_none_or(|first| now.since(first) < REPEAT);
        self.guest.is_some() && !self.is_in_place() && is_recent
    }

    pub(super) fn must_be_replaced(&self) -> Fact {
        let restarts = |told| spec(told).health.is_some() && spec(told).restart != RestartPolicy::Never;
        if self.known.assigned().is_some_and(restarts) && self.known.is_alone() {
            self.known.sick
        } else {
            Fact::No
        }
    }

    fn is_unready(&self, now: Time) -> bool {
        let is_late = |pending: Pending| pending.work == Work::Start && now.since(pending.since) >= MINUTE;
        let boots = self.known.assigned().is_some_and(|told| !told.receives);
        self.known.pending.is_some_and(is_late) && boots && self.is_last_start_assigned()
    }

    fn judge_end(&self, run: Run, is_kill: bool, now: Time) -> Verdict {
        let known = &self.known;
        let is_alive = self.guest.as_ref().is_some_and(|guest| guest.run == run);
        let Some(told) = known.assigned().filter(|told| told.run == run && is_alive) else {
            return rules(&[(is_alive && !known.has_lease, "ends a VM without knowing its assignments")]);
        };
        let is_unready =
            self.is_unready(now) || known.booting.is_some_and(|since| now.since(since) >= MINUTE);
        let is_bad = known.must_restart().max(self.must_be_replaced()) != Fact::No || is_unready;
        let is_stopped = told.wanted == Wanted::Stopped || known.ended == Fact::Yes;
        let kills = known.cannot_stop.filter(|(old, _)| *old == run).map_or(Fact::No, |(_, fact)| fact);
        rules(&[
            (!is_stopped && !is_bad && known.ended == Fact::No, "ends a VM without a reason"),
            (
                is_stopped && kills == if is_kill { Fact::No } else { Fact::Yes },
                "stops a VM in the wrong way",
            ),
        ])
    }

    fn note_order(&mut self, op: OpId, order: &Order, now: Time) {
        let is_unready = self.is_unready(now);
        let sick = if self.is(RunState::Running) && self.is_in_place() {
            self.must_be_replaced()
        } else {
            self.known.sick.min(Fact::Maybe)
        };
        let known = &mut self.known;
        (known.last_op, known.duty, known.writes.at_rest, known.vanished) = (Some(op), None, None, None);
        (known.listed_pause, known.kept_exit, known.is_listed_as_stopping) = (None, None, false);
        let work = match order {
            Order::Prepare { .. } => Work::Prepare,
            Order::Purge { .. } => Work::Purge,
            Order::Start { .. } | Order::Receive { .. } => {
                (known.ended, known.froze, known.sick, known.blamed) = Default::default();
                (known.has_passed, known.failing_since, known.first_stop, known.up_since) =
                    Default::default();
                (known.ending, known.booting) = (None, None);
                self.starts.extend(subject(order));
                Work::Start
            }
            Order::Stop { .. } | Order::Kill { .. } => {
                let is_certain = known.first_stop.is_none()
                    && known.wanted().is_some()
                    && known.must_restart() == Fact::No;
                let sick = sick.max(known.booting.take().map_or(Fact::No, |_| Fact::Maybe));
                let blamed = known.blamed.max(if is_unready { Fact::Yes } else { sick });
                known.blamed = if is_certain { blamed } else { blamed.min(Fact::Maybe) };
                if known.blamed == Fact::Yes && !is_unready {
                    known.worked_until(known.failing_since.unwrap_or(now));
                }
                (known.first_stop, known.sick) = (known.first_stop.or(Some(now)), Fact::Maybe);
                known.ending = subject(order).map(|run| (run, known.ending.map_or(now, |(_, since)| since)));
                Work::Stop
            }
            Order::Send { epoch, .. } => return known.moving = Some((*epoch, Transfer::Running(op, now))),
            Order::Pause { .. } => {
                let cause = if known.assigned().is_some_and(|told| told.paused) {
                    Cause::Request
                } else {
                    Cause::Space
                };
                return (known.pause, known.failing_since) = (Some(cause), None);
            }
            _ => return known.pause = known.moving.take().and(known.pause),
        };
        (known.pending, known.retry) = (Some(Pending { op, work, since: now }), (now, now));
        (known.pause, known.moving) = (None, None);
    }
}
