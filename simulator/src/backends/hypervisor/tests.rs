//! The contract of the simulated hypervisor, and each fault. Times are in milliseconds.

mod rare;

use std::cell::Cell;
use std::sync::Arc;

use blixard_node::config::Settings;
use blixard_node::hypervisor::{Done, Exit, HypervisorError, Run, RunState, RunView, VmEvent};
use blixard_node::ids::{Epoch, VmId};
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_runtime::Hypervisor as _;

use blixard_node::input::Input;
use blixard_node::time::Time;

use super::*;
use crate::faulty_backend::FaultyBackend;
use crate::scenario::{Chance, Spread};

const HOST: NodeId = NodeId(1);
const GRACE: Duration = Duration::from_millis(2_000);

struct Host {
    now: Rc<Cell<u64>>,
    clock: SimClock,
    hypervisor: HostHypervisor,
    handle: HypervisorHandle,
    next_op: u64,
    truth: Vec<Truth>,
    inputs: Vec<(u64, Input)>,
}

/// A hypervisor with fixed times: prepare 10, start 100, stop 200, kill 50, answers 0.
fn plain() -> HypervisorFaults {
    HypervisorFaults {
        prepare: Spread::millis(10, 10),
        start: Spread::millis(100, 100),
        stop: Spread::millis(200, 200),
        kill: Spread::millis(50, 50),
        answer: Spread::millis(0, 0),
        ..HypervisorFaults::default()
    }
}

fn ms(at: Time) -> u64 {
    at.0 / 1_000_000
}

fn at(ms: u64) -> Time {
    Time(ms * 1_000_000)
}

fn run(epoch: u64) -> Run {
    Run { vm: VmId(7), epoch: Epoch(epoch) }
}

fn spec() -> Arc<VmSpec> {
    Arc::new(VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 64 }))
}

impl Host {
    fn new(faults: HypervisorFaults) -> Self {
        let now = Rc::new(Cell::new(0));
        let clock = SimClock::new(Rc::clone(&now), Duration::ZERO);
        let rngs = [Rng::new(1, 0), Rng::new(1, 1)];
        let hypervisor = HostHypervisor::new(HOST, clock.clone(), plain(), GRACE, rngs);
        let handle = hypervisor.attach();
        let mut host =
            Self { now, clock, hypervisor, handle, next_op: 1, truth: Vec::new(), inputs: Vec::new() };
        host.prepare(None);
        host.go(10).inputs.clear();
        host.now.set(0);
        host.hypervisor.get().set_faults(faults);
        host
    }

    /// Runs all events up to `until`.
    fn go(&mut self, until: u64) -> &mut Self {
        let mut out = Vec::new();
        let next = || self.hypervisor.get().next_event_time().filter(|next| *next <= at(until));
        while let Some(next) = next() {
            self.now.set(self.now.get().max(next.0));
            self.hypervisor.get().advance(self.clock.true_now(), &mut out);
            let now = ms(self.clock.true_now());
            self.inputs.extend(out.drain(..).map(|input| (now, input)));
        }
        self.now.set(at(until).0);
        self.hypervisor.get().drain_truth(&mut self.truth);
        self
    }

    fn submit(&mut self, request: HypervisorRequest) -> OpId {
        let op = OpId(self.next_op);
        self.next_op += 1;
        self.handle.submit(op, request);
        op
    }

    fn prepare(&mut self, artifact: Option<&str>) -> OpId {
        let (name, spec) = (VmName::new("a").expect("a name"), spec());
        let artifact = artifact.map(str::to_owned);
        self.submit(HypervisorRequest::Prepare { run: run(1), name, spec, artifact })
    }

    fn start(&mut self, epoch: u64, deadline: u64) -> OpId {
        let (name, spec) = (VmName::new("a").expect("a name"), spec());
        self.submit(HypervisorRequest::Start {
            run: run(epoch),
            name,
            spec,
            artifact: None,
            deadline: at(deadline),
        })
    }

    fn stop(&mut self, epoch: u64, grace: u64) -> OpId {
        self.submit(HypervisorRequest::Stop { run: run(epoch), grace: Duration::from_millis(grace) })
    }

    fn extend(&mut self, epoch: u64, deadline: u64) {
        self.submit(HypervisorRequest::Extend {
            runs: vec![run(epoch)],
            deadline: at(deadline),
            kill_grace: Settings::KILL_GRACE,
        });
    }

    /// The answers to an operation, with their times.
    fn answers(&self, wanted: OpId) -> Vec<(u64, Result<Done, HypervisorError>)> {
        let of = |(at, input): &(u64, Input)| match input {
            Input::HypervisorDone { op, result } if *op == wanted => Some((*at, result.clone())),
            _ => None,
        };
        self.inputs.iter().filter_map(of).collect()
    }

    fn exits(&self) -> Vec<(u64, Exit)> {
        let of = |(at, input): &(u64, Input)| match input {
            Input::HypervisorEvent { event: VmEvent::Exited { exit, .. }, .. } => Some((*at, *exit)),
            _ => None,
        };
        self.inputs.iter().filter_map(of).collect()
    }

    /// Everything that happened to the runs.
    fn lives(&self) -> Vec<(u64, &'static str)> {
        let of = |truth: &Truth| match truth.fact {
            Fact::RunStarted { .. } => Some((ms(truth.at), "started")),
            Fact::RunFrozen { .. } => Some((ms(truth.at), "frozen")),
            Fact::RunThawed { .. } => Some((ms(truth.at), "continued")),
            Fact::RunEnded { .. } => Some((ms(truth.at), "ended")),
            _ => None,
        };
        self.truth.iter().filter_map(of).collect()
    }
}

#[test]
fn vm_starts_runs_and_stops() {
    let mut host = Host::new(plain());
    let start = host.start(1, 8_000);
    host.go(1_000);
    assert_eq!(host.answers(start), [(100, Ok(Done::Started))]);
    let list = host.submit(HypervisorRequest::List);
    let stop = host.stop(1, 5_000);
    host.go(2_000);
    let view = RunView { run: run(1), state: RunState::Stopping };
    assert_eq!(host.answers(list), [(1_000, Ok(Done::Listed(vec![view])))]);
    assert_eq!(host.answers(stop), [(1_200, Ok(Done::Stopped))]);
    assert_eq!(host.lives(), [(100, "started"), (1_200, "ended")]);
    assert_eq!(host.exits(), [], "a requested end is not an exit");
    let again = host.stop(1, 5_000);
    assert_eq!(host.go(3_000).answers(again), [(2_000, Ok(Done::Stopped))]);
}

#[test]
fn second_start_is_refused() {
    let mut host = Host::new(plain());
    host.start(1, 8_000);
    let early = host.start(1, 8_000);
    host.go(1_000);
    let late = host.start(2, 8_000);
    host.go(2_000);
    for op in [early, late] {
        let refused = Err(HypervisorError::AlreadyRunning { epoch: Epoch(1) });
        assert_eq!(host.answers(op).pop().map(|(_, answer)| answer), Some(refused));
    }
    assert_eq!(host.lives(), [(100, "started")]);
}

#[test]
fn vm_is_frozen_at_its_deadline_and_continues_with_a_new_one() {
    let mut host = Host::new(plain());
    host.start(1, 1_000);
    host.go(500).extend(1, 2_000);
    host.extend(1, 1_500);
    host.extend(9, 9_000);
    host.go(5_000);
    assert_eq!(host.lives(), [(100, "started"), (2_050, "frozen")], "a deadline never moves back");
    let list = host.submit(HypervisorRequest::List);
    let view = RunView { run: run(1), state: RunState::Frozen };
    assert_eq!(host.go(5_500).answers(list), [(5_000, Ok(Done::Listed(vec![view])))]);
    host.extend(1, 5_400);
    host.go(6_000).extend(1, 8_000);
    host.go(9_000);
    assert_eq!(host.lives()[2..], [(6_000, "continued"), (8_050, "frozen")], "5.4 s had passed");
    assert_eq!(host.exits(), []);
}

#[test]
fn vm_that_cannot_be_frozen_is_killed() {
    let mut host = Host::new(not_freezing());
    host.start(1, 1_000);
    host.go(5_000);
    assert_eq!(host.lives(), [(100, "started"), (1_050, "ended")]);
    assert_eq!(host.exits(), [(1_050, Exit::DeadlinePassed)]);
}

fn not_freezing() -> HypervisorFaults {
    HypervisorFaults { freeze_fails: Chance::one_in(1), ..plain() }
}

#[test]
fn vm_is_killed_at_its_deadline_without_a_daemon() {
    let mut host = Host::new(not_freezing());
    host.start(1, 1_000);
    host.go(500).hypervisor.get().detach();
    host.go(5_000);
    assert_eq!(host.lives(), [(100, "started"), (1_050, "ended")]);
    assert_eq!(host.inputs.len(), 1, "no process gets the exit: {:?}", host.inputs);
}

#[test]
fn freeze_at_the_deadline_takes_at_most_the_kill_grace() {
    let mut host = Host::new(HypervisorFaults { kill: Spread::millis(60_000, 60_000), ..plain() });
    host.start(1, 1_000);
    host.go(90_000);
    assert_eq!(host.lives(), [(100, "started"), (3_000, "frozen")]);
}

#[test]
fn start_fails_after_its_deadline() {
    let mut host = Host::new(HypervisorFaults {
        start_slow: Chance::one_in(1),
        start_slow_by: Spread::millis(5_000, 5_000),
        ..plain()
    });
    let slow = host.start(1, 1_000);
    host.go(8_000);
    assert_eq!(host.answers(slow), [(1_000, Err(HypervisorError::DeadlinePassed))]);
    let over = host.start(2, 8_000);
    host.go(9_000);
    assert_eq!(host.answers(over), [(8_000, Err(HypervisorError::DeadlinePassed))]);
    assert_eq!(host.lives(), []);
}

#[test]
fn deadline_is_on_the_clock_of_the_host() {
    let mut host = Host::new(not_freezing());
    host.clock.set_rate(-500_000);
    host.start(1, 1_000);
    host.go(5_000);
    assert_eq!(host.lives(), [(100, "started"), (2_050, "ended")], "a clock at half speed");
    host.start(2, 10_000);
    host.go(6_000);
    host.clock.reboot(Duration::from_millis(6_000) + host.clock.local_now().since(Time(0)));
    host.hypervisor.get().clock_changed();
    host.go(9_000);
    assert_eq!(host.lives()[2..], [(5_100, "started"), (8_050, "ended")], "a clock that was set forward");
}

#[test]
fn vm_stopped_during_its_start_never_runs() {
    let mut host = Host::new(plain());
    let start = host.start(1, 8_000);
    host.go(20);
    let kill = host.submit(HypervisorRequest::Kill { run: run(1) });
    host.go(1_000);
    assert_eq!(host.answers(kill), [(70, Ok(Done::Stopped))]);
    assert!(matches!(host.answers(start)[..], [(70, Err(HypervisorError::Start { .. }))]));
    assert_eq!(host.lives(), []);
}

#[test]
fn guest_that_ignores_a_stop_is_killed_after_the_grace() {
    let mut host = Host::new(HypervisorFaults { stop_hangs: Chance::one_in(1), ..plain() });
    host.start(1, 80_000);
    host.go(1_000);
    let stop = host.stop(1, 3_000);
    host.go(9_000);
    assert_eq!(host.answers(stop), [(4_050, Ok(Done::Stopped))]);
    let mut host = Host::new(plain());
    host.start(1, 80_000);
    host.go(1_000);
    let hasty = host.stop(1, 100);
    assert_eq!(host.go(9_000).answers(hasty), [(1_150, Ok(Done::Stopped))]);
}

#[test]
fn failed_start_leaves_no_vm_and_uncertain_one_may() {
    let mut host = Host::new(HypervisorFaults { start_fails: Chance::one_in(1), ..plain() });
    let start = host.start(1, 8_000);
    host.go(1_000);
    assert!(matches!(host.answers(start)[..], [(100, Err(HypervisorError::Start { .. }))]));
    assert_eq!(host.lives(), []);
    let mut host = Host::new(HypervisorFaults { start_uncertain: Chance::one_in(1), ..plain() });
    let mut alive = 0;
    for epoch in 1..=40 {
        let start = host.start(epoch, 900_000);
        host.go(epoch * 1_000 - 500);
        assert!(matches!(host.answers(start)[..], [(_, Err(HypervisorError::Uncertain { .. }))]));
        alive += host.hypervisor.get().alive().count();
        host.submit(HypervisorRequest::Kill { run: run(epoch) });
        host.go(epoch * 1_000);
    }
    assert!((5..35).contains(&alive), "{alive} of 40");
}

#[test]
fn guest_that_ends_by_itself_is_reported_unless_silent() {
    let soon = Spread::millis(500, 500);
    let ends = |faults: HypervisorFaults| {
        let mut host = Host::new(HypervisorFaults { lifetime: soon, ..faults });
        host.start(1, 8_000);
        host.go(5_000);
        assert_eq!(host.lives(), [(100, "started"), (600, "ended")]);
        host.exits()
    };
    assert_eq!(
        ends(HypervisorFaults { guest_crashes: Chance::one_in(1), ..plain() }),
        [(600, Exit::Crashed)]
    );
    let powers_off = HypervisorFaults { guest_powers_off: Chance::one_in(1), ..plain() };
    assert_eq!(ends(powers_off), [(600, Exit::PoweredOff)]);
    let dies = HypervisorFaults { supervisor_dies: Chance::one_in(1), ..plain() };
    assert_eq!(ends(dies.clone()), [(600, Exit::Crashed)]);
    assert_eq!(ends(HypervisorFaults { exit_silent: Chance::one_in(1), ..dies }), []);
}

#[test]
fn answers_can_be_lost_late_or_doubled() {
    let mut host = Host::new(HypervisorFaults { answer_lost: Chance::one_in(1), ..plain() });
    let start = host.start(1, 8_000);
    host.go(1_000);
    assert_eq!((host.answers(start), host.lives()), (vec![], vec![(100, "started")]));
    let late_by = Spread::millis(3_000, 3_000);
    let late = HypervisorFaults { answer_late: Chance::one_in(1), answer_late_by: late_by, ..plain() };
    let mut host = Host::new(late);
    let start = host.start(1, 80_000);
    assert_eq!(host.go(9_000).answers(start), [(3_100, Ok(Done::Started))]);
    let mut host = Host::new(HypervisorFaults { answer_doubled: Chance::one_in(1), ..plain() });
    let start = host.start(1, 80_000);
    assert_eq!(host.go(9_000).answers(start).len(), 2);
}

#[test]
fn new_daemon_gets_no_old_answers_and_finds_the_vm() {
    let mut host = Host::new(plain());
    let start = host.start(1, 8_000);
    host.go(50).hypervisor.get().detach();
    let stale = host.handle.clone();
    host.handle = host.hypervisor.attach();
    host.go(1_000);
    assert_eq!(host.answers(start), []);
    assert_eq!(host.lives(), [(100, "started")]);
    let (mut stale, kill) = (stale, HypervisorRequest::Kill { run: run(1) });
    stale.submit(OpId(99), kill);
    let list = host.submit(HypervisorRequest::List);
    host.go(2_000);
    let view = RunView { run: run(1), state: RunState::Running };
    assert_eq!(host.answers(list), [(1_000, Ok(Done::Listed(vec![view])))]);
}

#[test]
fn reboot_ends_all_vms_and_operations() {
    let mut host = Host::new(plain());
    host.start(1, 8_000);
    host.go(1_000).hypervisor.get().reboot(at(1_000));
    assert_eq!(host.hypervisor.get().next_event_time(), None);
    host.go(9_000);
    assert_eq!(host.lives(), [(100, "started"), (1_000, "ended")]);
    assert_eq!(host.truth.last().map(|truth| truth.fact), Some(Fact::Rebooted));
    assert_eq!(host.inputs.len(), 1);
}

#[test]
fn vm_whose_deadline_passed_during_suspension_does_not_run_again() {
    let mut host = Host::new(plain());
    host.start(1, 8_000);
    host.go(1_000).hypervisor.get().suspend(at(1_000));
    assert_eq!(host.hypervisor.get().next_event_time(), None);
    host.go(60_000).hypervisor.get().resume(at(60_000));
    host.go(61_000);
    let facts = host.truth.iter().map(|truth| truth.fact);
    let facts: Vec<Fact> = facts.filter(|fact| !matches!(fact, Fact::Ordered { .. })).collect();
    assert!(matches!(
        facts[..],
        [
            Fact::DeadlineRaised { .. },
            Fact::Boots { .. },
            Fact::RunStarted { .. },
            Fact::Frozen,
            Fact::RunFrozen { .. },
            Fact::Thawed
        ]
    ));
    let mut host = Host::new(plain());
    host.start(1, 8_000);
    host.go(1_000).hypervisor.get().suspend(at(1_000));
    host.go(2_000).hypervisor.get().resume(at(2_000));
    host.go(20_000);
    assert_eq!(host.lives(), [(100, "started"), (8_050, "frozen")], "a short suspension changes nothing");
}

#[test]
fn faulty_hypervisor_ignores_deadlines() {
    let mut host = Host::new(plain());
    host.hypervisor.get().faulty = Some(FaultyBackend::DeadlineIgnored);
    host.start(1, 1_000);
    host.go(90_000);
    assert_eq!(host.lives(), [(100, "started")]);
    assert_eq!(host.hypervisor.get().counts()["hypervisor.deadline_ignored"], 1);
}

/// The old host may still send a VM that has arrived, has exited, and starts again under the same epoch.
#[test]
fn only_a_receiving_vm_takes_memory_from_another_host() {
    let (mut old, mut starting, mut receiving) = (Host::new(plain()), Host::new(plain()), Host::new(plain()));
    old.start(1, 8_000);
    old.go(200).submit(HypervisorRequest::Send { run: run(1), to: NodeId(2), epoch: Epoch(2) });
    let parcel = old.go(300).hypervisor.get().take_parcels()[0];
    starting.start(2, 8_000);
    let (name, spec) = (VmName::new("a").expect("a name"), spec());
    receiving.submit(HypervisorRequest::Receive {
        run: run(2),
        name,
        spec,
        artifact: None,
        deadline: at(8_000),
    });
    assert!(receiving.go(50).hypervisor.get().arrives(at(50), &parcel));
    assert!(!starting.go(50).hypervisor.get().arrives(at(50), &parcel));
}
