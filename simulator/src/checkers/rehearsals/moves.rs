//! A VM that is paused, sent or received for any time, while its guest crashes or its daemon restarts.

use std::sync::Arc;

use blixard_node::hypervisor::{
    Done, Exit, HypervisorError, HypervisorRequest as Order, RunState, RunView, VmEvent, VmReport,
};
use blixard_node::ids::{Epoch, NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::message::{Assignment, Heartbeat};
use blixard_node::rng::Rng;
use blixard_node::space::{Disks, Space};
use blixard_node::spec::{Health, HealthCheck, Phase, Resources, VmSpec};
use blixard_node::time::{Duration, Time};

use super::leader::{self, RUN};
use super::{MEMBERS, Stage, Verdict, heartbeat, rules};

const TICK: Duration = Duration::from_millis(500);
const CONFIRM_MAX: Duration = Duration::from_secs(5);
const SEND_REPEAT: Duration = Duration::from_secs(15);
/// The hypervisor has been asked for a list in this time.
const SETTLES_IN: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Alone,
    Paused,
    Sends(Epoch),
    Receives,
}

#[derive(Clone, Copy, PartialEq)]
enum Guest {
    Gone,
    Arriving(OpId),
    Running,
    Paused,
}

#[derive(Clone, Copy)]
enum Transfer {
    None,
    Running(OpId, Time),
    Complete(Time),
    Failed,
}

struct Play {
    stage: Stage,
    spec: Arc<VmSpec>,
    role: Role,
    generation: u64,
    guest: Guest,
    transfer: Transfer,
    has_crashed: bool,
    /// The heartbeat and the hypervisor's answers of the last turn.
    unanswered: Option<(NodeId, Heartbeat)>,
    answers: Vec<Input>,
}

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let limit = Duration::from_secs(2);
    let health = Some(HealthCheck { check: "ssh".into(), boot_timeout: limit, unhealthy_after: limit });
    let mut play = Play {
        stage: Stage::worker(rng.u64(), Time(0)),
        spec: VmSpec { health, ..VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }) }.into(),
        role: if rng.ratio(1, 3) { Role::Receives } else { Role::Alone },
        generation: 1,
        guest: Guest::Gone,
        transfer: Transfer::None,
        has_crashed: false,
        unanswered: None,
        answers: Vec::new(),
    };
    for _ in 0..10 {
        let since = play.stage.now.boot;
        for _ in 0..[4, 4, 4, 14, 14, 36, 130][rng.below(7) as usize] {
            play.tick(rng)?;
        }
        play.has_settled(since)?;
        play.change(rng);
    }
    Ok(())
}

impl Play {
    /// The leader or the hypervisor takes one step.
    fn change(&mut self, rng: &mut Rng) {
        let (now, is_up) = (self.stage.now.boot + TICK, matches!(self.guest, Guest::Running | Guest::Paused));
        match (rng.below(8), self.role, self.guest, self.transfer) {
            (_, _, Guest::Arriving(op), _) => {
                self.guest = Guest::Paused;
                self.answer(op, Ok(Done::Received));
            }
            (0 | 1, ..) => {
                self.stage = Stage::worker(rng.u64(), self.stage.now.boot);
                (self.unanswered, self.answers, self.transfer) = (None, Vec::new(), Transfer::None);
            }
            (2, role, ..) if is_up && role != Role::Receives && !self.has_crashed => {
                (self.guest, self.transfer, self.has_crashed) = (Guest::Gone, Transfer::None, true);
                let event = VmEvent::Exited { exit: Exit::Crashed, reason: String::new() };
                self.answers.push(Input::HypervisorEvent { run: RUN, event });
            }
            (3, _, _, Transfer::Running(op, _)) => {
                (self.guest, self.transfer) = (Guest::Paused, Transfer::Failed);
                self.answer(op, Err(HypervisorError::Uncertain { reason: "it hung up".into() }));
            }
            (4..7, _, _, Transfer::Running(op, _)) => {
                (self.guest, self.transfer) = (Guest::Paused, Transfer::Complete(now));
                self.answer(op, Ok(Done::Sent));
            }
            (3, Role::Alone, ..) => self.assign(Role::Paused),
            (_, Role::Alone, ..) => self.assign(Role::Sends(Epoch(self.generation + 1))),
            _ => self.assign(Role::Alone),
        }
    }

    fn assign(&mut self, role: Role) {
        (self.role, self.generation, self.transfer) = (role, self.generation + 1, Transfer::None);
    }

    fn answer(&mut self, op: OpId, result: Result<Done, HypervisorError>) {
        self.answers.push(Input::HypervisorDone { op, result });
    }

    fn tick(&mut self, rng: &mut Rng) -> Verdict {
        let ack = self.unanswered.take().map(|(from, beat)| leader::answer(from, &beat, self.assignment()));
        let mut inputs: Vec<Input> = ack.into_iter().chain(self.answers.drain(..)).collect();
        if rng.ratio(1, 2) {
            let result = if self.guest == Guest::Running { Ok(()) } else { Err("no answer".into()) };
            inputs.push(Input::HealthChecked { run: RUN, result });
        }
        if rng.ratio(1, 4) {
            let space = Space { free: 1 << 40, total: 1 << 40 };
            inputs.push(Input::DisksMeasured(Disks {
                store: space,
                volumes: space,
                used: vec![],
                kept: vec![],
            }));
        }
        let out = self.stage.turn(TICK, inputs);
        out.hypervisor.iter().try_for_each(|(op, order)| self.execute(*op, order))?;
        self.unanswered = heartbeat(&out).map(|(to, beat)| (to, beat.clone()));
        self.unanswered.iter().flat_map(|(_, beat)| &beat.reports).try_for_each(|report| self.check(report))
    }

    fn assignment(&self) -> Assignment {
        Assignment {
            sends_to: if let Role::Sends(epoch) = self.role { Some((MEMBERS[1], epoch)) } else { None },
            receives: self.role == Role::Receives,
            paused: self.role == Role::Paused,
            ..leader::assignment(&self.spec, self.generation)
        }
    }

    fn execute(&mut self, op: OpId, order: &Order) -> Verdict {
        let now = self.stage.now.boot;
        match (order, self.role, self.guest) {
            (Order::Extend { .. }, ..) => {}
            (Order::List, ..) => self.answer(op, Ok(Done::Listed(self.views()))),
            (Order::Prepare { .. }, ..) => {
                self.answer(op, Ok(Done::Prepared { artifact: None, keeps_volumes: false }));
            }
            (Order::Start { .. }, Role::Alone | Role::Paused, Guest::Gone) => {
                self.guest = Guest::Running;
                self.answer(op, Ok(Done::Started));
            }
            (Order::Receive { .. }, Role::Receives, Guest::Gone) => self.guest = Guest::Arriving(op),
            (Order::Send { epoch, .. }, Role::Sends(meant), _) if *epoch == meant => {
                self.transfer =
                    if self.guest == Guest::Gone { Transfer::None } else { Transfer::Running(op, now) };
            }
            // A list has caused the order before the exit was read.
            (Order::Pause { .. }, Role::Paused, Guest::Gone)
            | (Order::Resume { .. }, Role::Alone, Guest::Gone) => {}
            (Order::Pause { .. }, Role::Paused, _) => self.guest = Guest::Paused,
            (Order::Resume { .. }, Role::Alone, _) => self.guest = Guest::Running,
            (Order::Start { .. } | Order::Resume { .. }, ..) => {
                return Err("lets a VM execute that must not");
            }
            _ => return Err("ends, pauses or moves a VM without a reason"),
        }
        Ok(())
    }

    fn views(&self) -> Vec<RunView> {
        let state = match self.guest {
            Guest::Gone => return Vec::new(),
            Guest::Arriving(_) => RunState::Starting,
            Guest::Running => RunState::Running,
            Guest::Paused => RunState::Paused,
        };
        vec![RunView { run: RUN, state }]
    }

    fn check(&self, report: &VmReport) -> Verdict {
        let now = self.stage.now.boot;
        let has_failed = match self.transfer {
            Transfer::Complete(since) => now.since(since) >= CONFIRM_MAX,
            other => matches!(other, Transfer::Failed),
        };
        let is_late = matches!(self.transfer, Transfer::Running(_, since) if now.since(since) > SEND_REPEAT);
        rules(&[
            (report.health == Some(Health::Unhealthy), "blames a VM for checks that it could not answer"),
            (
                report.reason.starts_with("it did not move") != has_failed,
                "gives up a move too early, or not at all",
            ),
            (is_late, "does not repeat its request to send a VM"),
            (
                self.role == Role::Receives
                    && (report.phase == Phase::Running) != (self.guest == Guest::Paused),
                "misreports whether a VM has arrived",
            ),
        ])
    }

    fn has_settled(&self, since: Time) -> Verdict {
        let is_right = match self.role {
            Role::Alone => self.guest == Guest::Running,
            Role::Paused => self.guest == Guest::Paused,
            Role::Sends(_) => self.guest != Guest::Running || !matches!(self.transfer, Transfer::None),
            Role::Receives => self.guest != Guest::Gone,
        };
        rules(&[(
            !is_right && self.stage.now.boot.since(since) >= SETTLES_IN,
            "does not follow its assignment",
        )])
    }
}
