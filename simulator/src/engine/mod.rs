//! The simulation engine: one event queue and one seed drive hosts, links, clocks and faults.
//!
//! The engine runs any [`System`]: Blixard's [`cluster`](crate::cluster), or a [custom
//! node](crate::custom_node). Network faults, crashes, pauses, disk stalls and clock drift are
//! written here once, and every system gets them. The engine never asks which system it runs.

pub mod clock;
pub(crate) mod event_queue;
pub(crate) mod fault_schedule;
mod faults;
mod messages;
pub mod network;
pub(crate) mod panics;
pub(crate) mod partitions;
pub mod probes;
mod process;
pub(crate) mod rare_events;
pub mod report;
pub(crate) mod run_timeout;
pub(crate) mod streams;
mod system;
mod system_under_test;
mod triggers;

use std::cell::Cell;
use std::rc::Rc;

use blixard_node::rng::Rng;
use blixard_node::time::{Duration, Time};

pub(crate) use faults::{Effect, Undo, fix};
pub(crate) use messages::MessageLoss;
pub(crate) use process::{Host, NEVER};
pub(crate) use system::{Ending, Event, System};
pub use system_under_test::SystemUnderTest;

use crate::scenario::schedule::Schedule;
use crate::scenario::{Outcome, Scenario};
use crate::trace::violation::{Subjects, Violation};
use crate::trace::{Kind, Sink, Trace};
use clock::{SimClock, draw_rate};
use event_queue::EventQueue;
use faults::Faults;
use network::Links;
use rare_events::RareEvents;
use report::{Counts, Report};

/// The most events in a run. A run with more never ends by itself.
const EVENTS_MAX: u64 = 2_000_000_000;

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The system forms: no faults, no clients.
    WarmUp,
    /// Faults and clients at the same time. Safety must hold.
    Safety,
    /// No more faults. The system must recover.
    Liveness,
}

/// A simulated run of a system.
pub(crate) struct Simulation<'s, S: System> {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    /// True time in nanoseconds. The hosts' clocks share it.
    pub(crate) now: Rc<Cell<u64>>,
    pub(crate) queue: EventQueue<Event<S>>,
    pub(crate) hosts: Vec<Host<S>>,
    pub(crate) links: Links,
    pub(crate) rare_events: RareEvents,
    pub(crate) trace: Trace<'s>,
    pub(crate) faults: Faults<S>,
    pub(crate) phase: Phase,
    pub(crate) counts: Counts,
    pub(crate) violation: Option<Violation>,
    /// The host whose code runs. A panic is attributed to it.
    pub(crate) running: Option<usize>,
    pub(crate) system: S,
}

/// Runs one seed of a scenario to its end. `scenario` has nothing left to draw.
pub(crate) fn run<S: System>(
    scenario: Scenario,
    seed: u64,
    system: S,
    sink: Option<&mut dyn Sink>,
) -> Report {
    panics::note_run(&scenario, seed);
    let mut simulation = Simulation::new(scenario, seed, system, sink);
    let (outcome, proof) = match panics::caught(|| simulation.play()) {
        Ok(ending) => ending,
        Err(panic) => {
            let node = simulation.running.map(|host| simulation.hosts[host].node);
            let name = node.map_or_else(|| "the simulator".into(), |node| node.to_string());
            simulation.violation = Some(Violation {
                property: "panic",
                message: format!("{name} panicked at {}: {}", panic.place, panic.message),
                at: simulation.true_time(),
                subjects: Subjects { nodes: node.iter().map(|node| node.0).collect(), ..Subjects::default() },
            });
            (Outcome::Safety, None)
        }
    };
    simulation.report(outcome, proof)
}

impl<'s, S: System> Simulation<'s, S> {
    fn new(scenario: Scenario, seed: u64, system: S, sink: Option<&'s mut dyn Sink>) -> Self {
        let links = Links::new(scenario.hosts() as usize, scenario.network.clone(), seed);
        Self {
            seed,
            now: Rc::new(Cell::new(0)),
            queue: EventQueue::default(),
            hosts: Vec::new(),
            links,
            rare_events: RareEvents::new(scenario.buggify.clone(), seed, streams::RARE_EVENTS),
            trace: Trace::new(sink),
            faults: Faults::new(&scenario, seed),
            phase: Phase::WarmUp,
            counts: Counts::default(),
            violation: None,
            running: None,
            scenario,
            system,
        }
    }

    fn play(&mut self) -> Ending {
        let warm = self.scenario.run.warmup.0;
        let end = warm + self.scenario.run.duration.0;
        S::begin(self);
        self.enter(Phase::WarmUp);
        self.run_until(warm);
        self.enter(Phase::Safety);
        self.schedule_faults();
        S::begin_safety_phase(self);
        self.run_until(end);
        S::end_safety_phase(self);
        if self.has_failed() {
            return (Outcome::Safety, None);
        }
        self.enter(Phase::Liveness);
        S::recover(self, end + self.scenario.run.liveness.0)
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.log(Kind::Phase, None, [phase as u64]);
    }

    /// The clock of another host. The clocks draw from one stream, one after the other.
    pub(crate) fn new_clock(&self, rng: &mut Rng) -> SimClock {
        let config = &self.scenario.clock;
        let uptime = Duration(rng.below(config.offset_max.0 + 1) + 1_000_000_000);
        let clock = SimClock::new(Rc::clone(&self.now), uptime);
        clock.set_rate(draw_rate(config.drift_ppm, config.at_bound, rng));
        clock
    }

    /// Runs all events that are due until `end`, or until a property is violated.
    pub(crate) fn run_until(&mut self, end: u64) {
        while !self.has_failed()
            && let Some((at, event)) = self.queue.pop_until(end)
        {
            debug_assert!(at >= self.now.get(), "time runs forward");
            self.now.set(at);
            self.counts.events += 1;
            run_timeout::check(Time(at), self.counts.events);
            if self.counts.events > EVENTS_MAX {
                self.fail("bounded-events", format!("more than {EVENTS_MAX} events: the run has no end"));
            }
            self.handle(event);
            self.trace_rare_events();
        }
        if !self.has_failed() {
            self.now.set(end);
        }
    }

    fn handle(&mut self, event: Event<S>) {
        match event {
            Event::Deliver { from, host, to, id, message } => {
                S::deliver(self, (from as usize, host as usize), to, id, message);
            }
            Event::Request { host, to, ticket, request } => {
                S::request(self, host as usize, to, ticket, request);
            }
            Event::Reply { ticket, reply } => S::reply(self, ticket, reply),
            Event::Start { host, life } => self.on_start(host as usize, life),
            Event::Die { host, life } => self.on_die(host as usize, life),
            Event::Fault { number } => self.on_fault(number as usize),
            Event::TriggeredFault { number, host } => self.on_triggered_fault(number as usize, host as usize),
            Event::FaultOver { slot } => self.end_fault(slot as usize),
            Event::System(event) => S::handle(self, event),
        }
    }

    /// Schedules an event for `after` from now.
    pub(crate) fn push(&mut self, after: Duration, event: Event<S>) {
        self.queue.push(self.now.get() + after.0, event);
    }

    pub(crate) fn true_time(&self) -> Time {
        Time(self.now.get())
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.phase == Phase::Liveness
    }

    /// Whether a property was violated.
    pub(crate) fn has_failed(&mut self) -> bool {
        if self.violation.is_none() {
            self.violation = self.system.violation().cloned();
        }
        self.violation.is_some()
    }

    /// Reports a violation. The first one stays.
    pub(crate) fn fail(&mut self, property: &'static str, message: String) {
        let at = self.true_time();
        self.fail_with(Violation { property, message, at, subjects: Subjects::default() });
    }

    pub(crate) fn fail_with(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Writes a line of the trace. `host` counts from 0.
    pub(crate) fn log<const N: usize>(&mut self, kind: Kind, host: Option<usize>, numbers: [u64; N]) {
        self.trace.write(self.now.get(), kind, host.map_or(0, |host| host + 1), numbers);
    }

    /// Traces the rare events of the event that was just handled.
    fn trace_rare_events(&mut self) {
        while let Some((event, host)) = self.rare_events.pop_fired() {
            // Clients have no host.
            let host = (event != crate::scenario::RareEvent::ClientAsksRemovedNode).then_some(host);
            self.log(Kind::Buggify, host, [event as u64]);
        }
    }

    fn report(mut self, outcome: Outcome, proof: Option<String>) -> Report {
        let mut report = Report {
            seed: self.seed,
            scenario: self.scenario.name.clone(),
            outcome,
            violation: self.violation.take(),
            proof,
            trace_hash: self.trace.hash(),
            trace_len: self.trace.count(),
            virtual_ms: self.now.get() / 1_000_000,
            schedule: Schedule { faults: self.faults.take_applied(), operations: Vec::new() },
            ..Report::default()
        };
        self.counts.buggify = self.rare_events.counts();
        S::complete_report(&mut self, &mut report);
        report.counts = self.counts;
        report
    }
}
