//! A VM that exits, is started again, gets other policies and is frozen, in any order and under several daemons.

use std::sync::Arc;

use blixard_node::hypervisor::{Done, Exit, HypervisorRequest as Order, RunState, RunView, VmEvent};
use blixard_node::ids::{Generation, OpId};
use blixard_node::input::Input;
use blixard_node::message::Assignment;
use blixard_node::rng::Rng;
use blixard_node::spec::{Isolation, Resources, RestartPolicy, VmSpec};
use blixard_node::time::{Duration, Time};

use super::leader::{self, RUN};
use super::{Stage, Verdict, heartbeat, rules};

const TICK: Duration = Duration::from_millis(500);
const STEPS: usize = 12;
/// The ticks after which a step has had all its effects, and after which a lease has ended.
const SETTLES_IN: usize = 10;

struct Play {
    stage: Stage,
    assignment: Assignment,
    guest: Option<RunState>,
    deadline: Time,
    /// The guest was frozen while its policy for isolation was "stop".
    must_restart: bool,
    has_exited: bool,
    inputs: Vec<Input>,
}

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let spec =
        VmSpec { restart: RestartPolicy::Never, ..VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }) };
    let mut play = Play {
        stage: Stage::worker(rng.u64(), Time(0)),
        assignment: leader::assignment(&spec.into(), 1),
        guest: None,
        deadline: Time(0),
        must_restart: false,
        has_exited: false,
        inputs: Vec::new(),
    };
    for _ in 0..STEPS {
        (0..SETTLES_IN).try_for_each(|_| play.tick(true))?;
        rules(&[(
            play.guest != (!play.has_exited).then_some(RunState::Running),
            "does not run a VM that should run",
        )])?;
        play.assignment.ended = play.has_exited;
        play.step(rng)?;
    }
    Ok(())
}

impl Play {
    fn step(&mut self, rng: &mut Rng) -> Verdict {
        let Assignment { generation, continues, spec, ended, .. } = &mut self.assignment;
        match rng.below(6) {
            0 | 1 => {
                *continues = continues.or(Some(*generation));
                *generation = Generation(generation.0 + 1);
                spec.iter_mut()
                    .map(Arc::make_mut)
                    .for_each(|spec| spec.on_isolation = spec.on_isolation.xor(Some(Isolation::Stop)));
            }
            2 | 3 if self.has_exited => {
                (*generation, *continues, *ended, self.has_exited) =
                    (Generation(generation.0 + 1), None, false, false);
            }
            2 => {
                (self.guest, self.has_exited) = (None, true);
                let event = VmEvent::Exited { exit: Exit::PoweredOff, reason: String::new() };
                self.inputs.push(Input::HypervisorEvent { run: RUN, event });
            }
            kind => {
                (0..if kind == 3 { 0 } else { SETTLES_IN }).try_for_each(|_| self.tick(false))?;
                if kind == 3 || rng.ratio(1, 2) {
                    (self.stage, self.inputs) = (Stage::worker(rng.u64(), self.stage.now.boot), Vec::new());
                }
            }
        }
        Ok(())
    }

    fn tick(&mut self, has_leader: bool) -> Verdict {
        if self.guest == Some(RunState::Running) && self.deadline <= self.stage.now.boot + TICK {
            self.guest = Some(RunState::Frozen);
            self.must_restart =
                self.assignment.spec.iter().any(|spec| spec.on_isolation == Some(Isolation::Stop));
        }
        let out = self.stage.turn(TICK, std::mem::take(&mut self.inputs));
        let answered = heartbeat(&out).filter(|_| has_leader);
        self.inputs
            .extend(answered.map(|(to, heartbeat)| leader::answer(to, heartbeat, self.assignment.clone())));
        out.hypervisor.iter().try_for_each(|(op, order)| self.execute(*op, order))
    }

    fn execute(&mut self, op: OpId, order: &Order) -> Verdict {
        let done = match order {
            Order::List => {
                Done::Listed(self.guest.iter().map(|&state| RunView { run: RUN, state }).collect())
            }
            Order::Prepare { .. } => Done::Prepared { artifact: None, keeps_volumes: false },
            Order::Extend { deadline, .. } => {
                (self.guest, self.deadline) = (self.guest.and(Some(RunState::Running)), *deadline);
                return rules(&[(self.must_restart, "lets a VM continue against its policy for isolation")]);
            }
            Order::Start { deadline, .. } if self.guest.is_none() && !self.has_exited => {
                (self.guest, self.deadline) = (Some(RunState::Running), *deadline);
                Done::Started
            }
            Order::Kill { .. } if self.must_restart || self.guest.is_none() => {
                (self.guest, self.must_restart) = (None, false);
                Done::Stopped
            }
            _ => return Err("starts or ends a VM without a reason"),
        };
        self.inputs.push(Input::HypervisorDone { op, result: Ok(done) });
        Ok(())
    }
}
