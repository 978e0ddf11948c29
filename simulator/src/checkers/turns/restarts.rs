//! Restarts: the pause after a failure doubles from a second to a minute, and a run of a minute resets it. A guest
//! that is not ready after a minute is killed.
//!
//! The rule follows a run only while all is plain. After a surprise, it begins again with the next start.

use std::collections::BTreeMap;

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest as Order, Run, RunState, VmEvent,
};
use blixard_node::ids::OpId;
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::spec::RestartPolicy;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Starts may wait this long for a run that is being ended.
const OTHERS_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Restarts {
    runs: BTreeMap<Run, Followed>,
    others_until: Time,
    /// Whether this process has prepared a VM with volumes.
    keeps_volumes: bool,
}

#[derive(Clone, Copy, Debug)]
struct Followed {
    step: Step,
    since: Time,
    /// The shortest and the longest pause that the next failure may cause, or the current one.
    pause: (Duration, Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Starting(OpId),
    Running,
    Failed,
}

impl Rule for Restarts {
    fn input(&mut self, now: Time, input: &Input) {
        if let Input::HypervisorDone { result: Ok(Done::Prepared { keeps_volumes, .. }), .. } = input {
            self.keeps_volumes |= keeps_volumes;
        }
        if matches!(input, Input::HypervisorDone { .. } | Input::HypervisorEvent { .. }) {
            self.runs.retain(|run, followed| followed.told(now, *run, input).is_some());
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        if turn.events.contains(&Event::LeaseExpired) || turn.node.lease_end().is_none() {
            self.runs.clear();
        }
        for (op, order) in turn.orders {
            match order {
                Order::Start { run, .. } => self.started(turn, *op, *run)?,
                Order::Prepare { run, .. } => drop(self.runs.remove(run)),
                Order::Stop { run, .. } | Order::Kill { run } => {
                    self.runs.retain(|other, _| other.vm != run.vm);
                    self.others_until = turn.now + OTHERS_MAX;
                }
                _ => {}
            }
        }
        if self.keeps_volumes && awaits_first_volumes(turn) {
            self.runs.clear();
        }
        let late = |followed: &Followed| followed.late(turn.now).filter(|_| turn.now > self.others_until);
        for (run, followed) in self.runs.extract_if(.., |_, followed| late(followed).is_some()) {
            if turn.unchanged(run).is_some_and(|vm| vm.spec.restart == RestartPolicy::Always) {
                return turn.wrong_vm("policies", run.vm, late(&followed).unwrap_or_default());
            }
        }
        for (run, Followed { step, since, pause: (min, max) }) in &self.runs {
            let oversleeps =
                *step == Step::Failed && turn.now < *since + *min && turn.sleeps_past(*since + *max);
            if oversleeps && turn.unchanged(*run).is_some_and(|vm| vm.spec.restart == RestartPolicy::Always) {
                return turn.wrong_vm("timing", run.vm, "has failed, and its agent sleeps beyond the pause");
            }
        }
        Ok(())
    }
}

/// Whether the cluster has begun to record volumes, and has none of this host yet. Restarts wait for that record.
fn awaits_first_volumes(turn: &Turn<'_>) -> bool {
    let state = turn.cluster.state().filter(|state| state.level >= Level::VOLUMES);
    state.and_then(|state| state.hosts.get(&turn.node.id())).is_some_and(|host| host.volumes.is_none())
}

impl Restarts {
    fn started(&mut self, turn: &Turn<'_>, op: OpId, run: Run) -> Result<(), Finding> {
        let mut pause = (SECOND, MINUTE);
        if let Some(Followed { step: Step::Failed, since, pause: (min, max) }) = self.runs.get(&run).copied()
        {
            let waited = turn.now.since(since);
            if waited < min && turn.unchanged(run).is_some() {
                return turn.wrong_vm(
                    "policies",
                    run.vm,
                    format!("was started again after {waited}, not {min}"),
                );
            }
            let doubled = |pause: Duration| (pause + pause).min(MINUTE);
            pause = (doubled(min), doubled(max.min(waited)));
        }
        self.runs.insert(run, Followed { step: Step::Starting(op), since: turn.now, pause });
        Ok(())
    }
}

impl Followed {
    /// Takes the hypervisor's news. None after a surprise.
    fn told(&mut self, now: Time, own: Run, input: &Input) -> Option<()> {
        self.step = match input {
            Input::HypervisorDone { result: Ok(Done::Listed(views)), .. } => {
                let expected = match self.step {
                    Step::Starting(_) => Some((own, RunState::Starting)),
                    Step::Running => Some((own, RunState::Running)),
                    Step::Failed => None,
                };
                let listed = views.iter().filter(|view| view.run.vm == own.vm);
                return listed.map(|view| (view.run, view.state)).eq(expected).then_some(());
            }
            Input::HypervisorDone { op, result } if self.step == Step::Starting(*op) => match result {
                Ok(_) => Step::Running,
                Err(HypervisorError::Start { .. }) => Step::Failed,
                Err(_) => return None,
            },
            Input::HypervisorEvent { run, event: VmEvent::Exited { exit, .. } } if *run == own => {
                if self.step != Step::Running || *exit == Exit::DeadlinePassed {
                    return None;
                }
                if now.since(self.since) >= MINUTE {
                    self.pause = (SECOND, SECOND);
                }
                Step::Failed
            }
            _ => return Some(()),
        };
        self.since = now;
        Some(())
    }

    fn late(&self, now: Time) -> Option<String> {
        match (self.step, now.since(self.since)) {
            (Step::Starting(_), waited) if waited > MINUTE => {
                Some(format!("is not ready after {MINUTE}, and is not killed"))
            }
            (Step::Failed, waited) if waited > self.pause.1 => {
                Some(format!("has failed, and is not started again after {}", self.pause.1))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::{Epoch, VmId};

    use super::*;

    const RUN: Run = Run { vm: VmId(1), epoch: Epoch(1) };
    const RUNNING: Followed = Followed { step: Step::Running, since: Time(0), pause: (MINUTE, MINUTE) };

    #[test]
    fn long_run_resets_the_pause() {
        let is_late_after = |run: Duration| {
            let (mut followed, event) =
                (RUNNING, VmEvent::Exited { exit: Exit::Crashed, reason: String::new() });
            followed.told(Time(run.0), RUN, &Input::HypervisorEvent { run: RUN, event }).unwrap();
            followed.late(Time(run.0 + 2 * SECOND.0)).is_some()
        };
        assert_eq!([SECOND, MINUTE].map(is_late_after), [false, true]);
    }

    #[test]
    fn list_without_the_run_is_a_surprise() {
        let list = Input::HypervisorDone { op: OpId(9), result: Ok(Done::Listed(Vec::new())) };
        assert_eq!({ RUNNING }.told(Time(1), RUN, &list), None);
        assert_eq!(Followed { step: Step::Failed, ..RUNNING }.told(Time(1), RUN, &list), Some(()));
    }
}
