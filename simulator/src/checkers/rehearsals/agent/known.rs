//! The knowledge that a host can have about a VM, from its inputs so far.

use blixard_node::hypervisor::{Done, Exit, HypervisorError as Error, Run};
use blixard_node::ids::{Epoch, OpId};
use blixard_node::message::Assignment;
use blixard_node::spec::{Isolation, RestartPolicy, Wanted};
use blixard_node::time::{Duration, Time};

use super::disks::Writes;
use super::duties::Duty;
use super::leader::spec;
use super::{Answer, secs};

/// An operation without an answer is repeated after this time.
pub(super) const REPEAT: Duration = secs(15);
/// A start may take this time, and a run of this length ends a row of failures.
pub(super) const MINUTE: Duration = secs(60);

/// After lost or late answers, the host may come to either conclusion.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fact {
    #[default]
    No,
    Maybe,
    Yes,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Work {
    Prepare,
    Start,
    Stop,
    Purge,
}

#[derive(Clone, Copy)]
pub(super) struct Pending {
    pub(super) op: OpId,
    pub(super) work: Work,
    pub(super) since: Time,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Request,
    Space,
}

#[derive(Clone, Copy)]
pub(super) enum Transfer {
    Running(OpId, Time),
    /// The move counts as failed from this time on.
    Over(Time),
}

/// A restart of the daemon forgets all this.
#[derive(Default)]
pub(super) struct Known {
    /// The last assignment, which counts only with a lease.
    pub(super) told: Option<Assignment>,
    pub(super) has_lease: bool,
    /// No news of the guest was lost since the last list.
    pub(super) is_informed: bool,
    pub(super) awaits_exit: Option<Run>,
    /// A run whose exit event was lost while the host was sure of it. The next list shows its end.
    pub(super) vanished: Option<Run>,
    pub(super) last_op: Option<OpId>,
    pub(super) pending: Option<Pending>,
    /// The artifact of the last preparation, and whether the host must still remember it.
    pub(super) built: Option<(Option<String>, Fact)>,
    /// An exit that waits for the next assignment.
    pub(super) exit: Option<(Run, Exit, Fact)>,
    pub(super) ended: Fact,
    pub(super) froze: Fact,
    pub(super) runs_on: bool,
    /// No list has come since an exit.
    pub(super) has_unlisted_exit: bool,
    /// The run whose exit the hypervisor would report to the next process again.
    pub(super) kept_exit: Option<Run>,
    /// The newest list has shown that the guest is stopping.
    pub(super) is_listed_as_stopping: bool,
    pub(super) sick: Fact,
    pub(super) has_passed: bool,
    pub(super) failing_since: Option<Time>,
    /// The current kill counts as a failure.
    pub(super) blamed: Fact,
    /// The first attempt to end the run.
    pub(super) first_stop: Option<Time>,
    /// The run that the host tries to end, and the first attempt since the last confirmed end.
    pub(super) ending: Option<(Run, Time)>,
    pub(super) cannot_stop: Option<(Run, Fact)>,
    pub(super) up_since: Option<Time>,
    /// Since when lists have shown a start that the host does not wait for.
    pub(super) booting: Option<Time>,
    /// Each of these pairs is a lower and an upper bound.
    pub(super) failures: (u32, u32),
    pub(super) retry: (Time, Time),
    /// The starts of the assigned run that the hypervisor has confirmed.
    pub(super) starts: u32,
    pub(super) pause: Option<Cause>,
    /// The run that a list has shown as paused since the last order.
    pub(super) listed_pause: Option<Run>,
    pub(super) moving: Option<(Epoch, Transfer)>,
    pub(super) busy_until: Time,
    pub(super) writes: Writes,
    pub(super) sealed_beats: u32,
    pub(super) duty: Option<(Duty, Time)>,
}

fn backoff(failures: u32) -> Duration {
    secs((1 << failures.saturating_sub(1).min(6)).min(60))
}

impl Known {
    pub(super) fn assigned(&self) -> Option<&Assignment> {
        self.told.as_ref().filter(|told| self.has_lease && !told.has_left)
    }

    pub(super) fn wanted(&self) -> Option<&Assignment> {
        self.assigned().filter(|told| told.wanted == Wanted::Running && self.ended != Fact::Yes)
    }

    pub(super) fn is_alone(&self) -> bool {
        self.told.as_ref().is_some_and(|told| told.sends_to.is_none() && !told.receives)
    }

    pub(super) fn is_sure(&self) -> bool {
        self.is_informed && self.pending.is_none() && self.awaits_exit.is_none()
    }

    pub(super) fn awaits(&self, work: Work) -> bool {
        self.pending.is_some_and(|pending| pending.work == work)
    }

    pub(super) fn must_restart(&self) -> Fact {
        let stops = self.told.as_ref().is_some_and(|told| spec(told).on_isolation == Some(Isolation::Stop));
        if stops { self.froze } else { Fact::No }
    }

    /// A VM that moves here is paused only when it is complete. So a list tells as much as the answer.
    pub(super) fn infer_arrival(&mut self, now: Time) {
        let run = self.assigned().filter(|told| told.receives).map(|told| told.run);
        if let Some(run) = run.filter(|run| self.listed_pause == Some(*run)) {
            self.moving.get_or_insert((run.epoch, Transfer::Over(now)));
        }
    }

    pub(super) fn doubt(&mut self) {
        (self.is_informed, self.sick, self.up_since) = (false, Fact::Maybe, None);
    }

    /// Without an assignment, the host may or may not wait for a preparation or a purge.
    pub(super) fn abandon(&mut self) {
        if let Some(old) = self.pending.take_if(|old| matches!(old.work, Work::Prepare | Work::Purge)) {
            (self.built, self.starts, self.busy_until) =
                (Some((None, Fact::Maybe)), 0, old.since + REPEAT + secs(2));
            self.cannot_stop.iter_mut().for_each(|(_, fact)| *fact = Fact::Maybe);
        }
    }

    fn fail(&mut self, fact: Fact, now: Time) {
        self.failures = (if fact == Fact::Yes { self.failures.0 + 1 } else { 0 }, self.failures.1 + 1);
        let earliest = if fact == Fact::Yes { now + backoff(self.failures.0) } else { now };
        self.retry = (earliest, now + backoff(self.failures.1));
    }

    pub(super) fn worked_until(&mut self, end: Time) {
        match self.up_since.take() {
            Some(since) if end.since(since) >= MINUTE => self.failures = (0, 0),
            Some(_) => {}
            None => self.failures.0 = 0,
        }
    }

    pub(super) fn apply_policy(&mut self, run: Run, exit: Exit, fact: Fact, now: Time) {
        if !self.has_lease {
            self.exit = Some((run, exit, fact));
            return;
        }
        // A run that was taken from the host never starts again, so its exit delays nothing.
        let Some(told) = self.told.as_ref().filter(|told| told.run == run) else { return };
        let is_final = match spec(told).restart {
            RestartPolicy::Always => false,
            RestartPolicy::OnFailure => exit == Exit::PoweredOff,
            RestartPolicy::Never => exit != Exit::DeadlinePassed,
        };
        if is_final && told.wanted == Wanted::Running {
            self.ended = self.ended.max(fact);
        }
        if exit != Exit::DeadlinePassed {
            self.fail(fact, now);
        }
    }

    pub(super) fn answered(&mut self, op: OpId, result: &Answer, now: Time) {
        if let Some((_, transfer)) = &mut self.moving
            && matches!(transfer, Transfer::Running(id, _) if *id == op)
        {
            *transfer = Transfer::Over(if result.is_ok() { now + secs(5) } else { now });
        }
        let Some(Pending { work, .. }) = self.pending.take_if(|pending| pending.op == op) else { return };
        self.ending.take_if(|_| result.is_ok());
        let pinned = self.assigned().and_then(|told| told.artifact.as_ref());
        match (work, result) {
            (Work::Prepare, _) if self.wanted().is_none() => {
                self.built = Some((None, Fact::Maybe));
                self.fail(Fact::Maybe, now);
            }
            (_, Ok(Done::Prepared { artifact, .. })) if pinned.is_none() || pinned == artifact.as_ref() => {
                self.built = Some((artifact.clone(), Fact::Yes));
            }
            (Work::Start, Ok(done)) => {
                self.starts = (self.starts + u32::from(*done == Done::Started)).max(1);
                self.up_since = Some(now);
                let epoch = self.told.as_ref().map(|told| told.run.epoch).filter(|_| *done == Done::Received);
                self.moving = epoch.map(|epoch| (epoch, Transfer::Over(now)));
            }
            (Work::Start, Err(Error::DeadlinePassed)) => self.retry = (now, now + secs(1)),
            (Work::Start | Work::Stop, Err(Error::Uncertain { .. })) => self.doubt(),
            (Work::Stop, Err(_)) => {
                self.cannot_stop = self.ending.map(|(run, _)| (run, Fact::Yes));
                self.doubt();
            }
            (Work::Stop, Ok(_)) if self.blamed != Fact::No => {
                self.fail(if self.wanted().is_some() { self.blamed } else { Fact::Maybe }, now);
                self.blamed = Fact::Maybe;
            }
            (Work::Stop | Work::Purge, Ok(_)) => {}
            _ => self.fail(Fact::Yes, now),
        }
    }
}
