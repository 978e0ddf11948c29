//! The faults that every system has.
//!
//! [`Simulation::apply`] begins a fault, and [`Simulation::undo`] ends it if it lasts. A new fault
//! also needs changes in other places: "Add a network fault" in `docs/extend/simulator.md` lists
//! them.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::clock::draw_rate;
use super::fault_schedule::{FaultRng, FaultSchedule};
use super::partitions::{self, Partition, Roles};
use super::triggers::WaitingFaults;
use super::{Event, Phase, Simulation, System};
use crate::scenario::{CrashPoint, Fault, FaultKind, Scenario, Spread};
use crate::trace::Kind;
use crate::trace::words::MESSAGES;

/// The faults of a run.
pub(crate) struct Faults<S: System> {
    pub(super) schedule: FaultSchedule,
    /// Lasting faults, by slot.
    active: Vec<Option<ActiveFault<S>>>,
    pub(super) waiting: WaitingFaults,
}

struct ActiveFault<S: System> {
    /// Its number in the trace.
    number: u64,
    kind: FaultKind,
    hosts: u64,
    undo: Undo<S>,
}

/// How to end a lasting fault.
pub(crate) enum Undo<S: System> {
    HealLinks(Vec<(usize, usize)>),
    RemoveDelay(Vec<(usize, usize)>, Duration),
    RestoreSpeed(usize),
    /// Held messages arrive by themselves.
    Nothing,
    ResumeProcess {
        host: usize,
        life: u32,
    },
    ResumeDisk(usize),
    System(S::Undo),
}

/// The hosts that a fault affects, as a bit mask, and how to end it if it lasts. `None` if there
/// was no possible target.
pub(crate) type Effect<S> = Option<(u64, Option<Undo<S>>)>;

impl<S: System> Faults<S> {
    pub(super) fn new(scenario: &Scenario, seed: u64) -> Self {
        let schedule = FaultSchedule::new(scenario, seed);
        Self { schedule, active: Vec::new(), waiting: WaitingFaults::default() }
    }

    pub(super) fn take_applied(&mut self) -> Vec<Fault> {
        self.schedule.take_applied()
    }
}

impl<S: System> Simulation<'_, S> {
    pub(super) fn schedule_faults(&mut self) {
        for number in 0..self.faults.schedule.len() {
            let after = self.faults.schedule.draw_first(number);
            self.schedule_fault(number, after);
        }
    }

    fn schedule_fault(&mut self, number: usize, after: Duration) {
        self.queue.push_first(self.now.get() + after.0, Event::Fault { number: number as u32 });
    }

    pub(super) fn on_fault(&mut self, number: usize) {
        if self.phase != Phase::Safety {
            return;
        }
        if let Some(after) = self.faults.schedule.draw_next(number) {
            self.schedule_fault(number, after);
        }
        match self.faults.schedule.fault(number).aim {
            Some(trigger) if S::has_trigger(trigger) => self.faults.waiting.add(trigger, number),
            _ => {
                self.apply_scheduled(number, None);
            }
        }
    }

    pub(super) fn on_triggered_fault(&mut self, number: usize, host: usize) {
        if self.phase == Phase::Safety
            && self.apply_scheduled(number, Some(host))
            && let Some(trigger) = self.faults.schedule.fault(number).aim
        {
            *self.counts.triggered.entry(trigger.word()).or_default() += 1;
        }
    }

    /// Applies a fault, to `host` if its trigger happened there. Returns whether there was a
    /// target.
    fn apply_scheduled(&mut self, number: usize, host: Option<usize>) -> bool {
        let mut due = self.faults.schedule.draw(number);
        if let Some(host) = host.filter(|_| due.fault.takes("among")) {
            due.fault.node = Some(host as u64 + 1);
        }
        let (kind, lasts) = (due.fault.kind, due.lasts);
        let Some((hosts, undo)) = self.apply(&mut due.fault, lasts, &mut due.rng) else { return false };
        *self.counts.faults.entry(kind.word()).or_default() += 1;
        S::fault_applied(self, kind, hosts);
        let number = self.faults.schedule.record(self.now.get(), due);
        self.log(Kind::Fault, None, [number, kind as u64, hosts, lasts.0]);
        if let Some(undo) = undo {
            if let Undo::HealLinks(links) = &undo {
                self.trace_cut(number, links);
            }
            let slot = self.faults.active.len() as u32;
            self.faults.active.push(Some(ActiveFault { number, kind, hosts, undo }));
            self.queue.push_first(self.now.get() + lasts.0, Event::FaultOver { slot });
        }
        true
    }

    /// Applies a fault, and adds the drawn values to it.
    fn apply(&mut self, fault: &mut Fault, lasts: Duration, rng: &mut FaultRng) -> Effect<S> {
        use FaultKind as K;
        match fault.kind {
            K::Partition | K::OneWay | K::IsolateLeader | K::Bridge | K::Ring | K::Split => {
                let partition = Partition::draw(fault, self.present(), &self.roles(), &mut rng.target)?;
                let (hosts, links) = partition.links()?;
                Some((hosts, Some(self.cut(links))))
            }
            K::Isolate => {
                let host = self.target(fault, &mut rng.target)?;
                Some((partitions::mask(&[host]), Some(self.cut(partitions::links_of(host, self.present())))))
            }
            K::Lag => self.delay_links(fault, rng),
            K::Hold => self.hold_messages(fault, lasts, &mut rng.target),
            K::Clog => {
                let host = self.target(fault, &mut rng.target)?;
                let by = fix(&mut fault.by, &mut rng.effect);
                self.links.slow_down(host, by);
                Some((partitions::mask(&[host]), Some(Undo::RestoreSpeed(host))))
            }
            K::CrashAll => {
                let hosts = self.present();
                hosts.iter().for_each(|host| self.arm_crash(*host, CrashPoint::Now, lasts));
                Some((partitions::mask(&hosts), None))
            }
            K::Crash | K::CrashLeader | K::CrashLoop => self.crash_one(fault, lasts, rng),
            K::Pause => {
                let host = self.target(fault, &mut rng.target).filter(|host| self.hosts[*host].is_up())?;
                self.hosts[host].paused += 1;
                let life = self.hosts[host].life;
                Some((partitions::mask(&[host]), Some(Undo::ResumeProcess { host, life })))
            }
            K::DiskStall => {
                let host = self.target(fault, &mut rng.target)?;
                self.hosts[host].disk_stalled += 1;
                Some((partitions::mask(&[host]), Some(Undo::ResumeDisk(host))))
            }
            K::Drift => {
                let hosts: Vec<usize> = (0..self.hosts.len()).collect();
                for host in &hosts {
                    let config = &self.scenario.clock;
                    let rate = draw_rate(config.drift_ppm, config.at_bound, &mut rng.effect);
                    self.hosts[*host].clock.set_rate(rate);
                    S::clock_changed(self, *host);
                }
                Some((partitions::mask(&hosts), None))
            }
            K::Suspend | K::HostReboot | K::HostDead | K::Retire | K::ClockJump => {
                S::apply_fault(self, fault, lasts, rng)
            }
            K::DiskLost | K::DiskError | K::DiskFull | K::DiskRot => S::apply_fault(self, fault, lasts, rng),
            K::Deploy | K::OddRequests | K::Reconfigure | K::Drain | K::PowerOff => {
                S::apply_fault(self, fault, lasts, rng)
            }
            K::MemberAdd | K::MemberRemove | K::Cordon | K::TransferLeader | K::Upgrade => {
                S::apply_fault(self, fault, lasts, rng)
            }
            K::Impostor | K::DamagedMessages | K::GreedyGuests | K::NewCluster | K::MoveVolumes => {
                S::apply_fault(self, fault, lasts, rng)
            }
        }
    }

    fn undo(&mut self, undo: Undo<S>) {
        match undo {
            Undo::HealLinks(links) => links.iter().for_each(|(from, to)| self.links.heal(*from, *to)),
            Undo::RemoveDelay(links, by) => {
                links.iter().for_each(|(from, to)| self.links.remove_delay(*from, *to, by));
            }
            Undo::RestoreSpeed(host) => self.links.slow_down(host, Duration::ZERO),
            Undo::Nothing => {}
            Undo::ResumeProcess { host, life } => {
                let paused = &mut self.hosts[host];
                if paused.life == life {
                    paused.paused = paused.paused.saturating_sub(1);
                }
                S::resume(self, host);
            }
            Undo::ResumeDisk(host) => {
                self.hosts[host].disk_stalled -= 1;
                S::resume_disk(self, host);
            }
            Undo::System(undo) => S::undo_fault(self, undo),
        }
    }

    fn delay_links(&mut self, fault: &mut Fault, rng: &mut FaultRng) -> Effect<S> {
        let host = if fault.hosts.is_empty() { self.target(fault, &mut rng.target)? } else { 0 };
        fault.node = None;
        let (hosts, links) = partitions::delayed_links(fault, host, &self.present(), &mut rng.target)?;
        let by = fix(&mut fault.by, &mut rng.effect);
        links.iter().for_each(|(from, to)| self.links.add_delay(*from, *to, by));
        Some((hosts, Some(Undo::RemoveDelay(links, by))))
    }

    fn hold_messages(&mut self, fault: &mut Fault, lasts: Duration, rng: &mut Rng) -> Effect<S> {
        let to = if fault.node.is_some() { Some(self.target(fault, rng)?) } else { None };
        if fault.messages.is_empty() {
            fault.messages = MESSAGES.iter().filter(|_| rng.ratio(1, 8)).map(|&kind| kind.into()).collect();
        }
        let kinds = (0..).zip(MESSAGES).filter(|(_, kind)| fault.messages.iter().any(|held| held == *kind));
        kinds.for_each(|(kind, _)| self.links.hold(to, kind, self.now.get() + lasts.0));
        let hosts = to.map_or_else(|| self.present(), |host| vec![host]);
        Some((partitions::mask(&hosts), Some(Undo::Nothing)))
    }

    fn crash_one(&mut self, fault: &mut Fault, lasts: Duration, rng: &mut FaultRng) -> Effect<S> {
        let host = match fault.kind {
            FaultKind::CrashLeader if fault.node.is_none() => self.leader()?,
            _ => self.target(fault, &mut rng.target)?,
        };
        fault.node = Some(host as u64 + 1);
        if !self.hosts[host].is_up() {
            return None;
        }
        let mut point = CrashPoint::Now;
        if fault.kind == FaultKind::CrashLoop {
            self.hosts[host].recovery_crashes = fault.times;
        } else {
            let drawn = rng.effect.pick(&CrashPoint::ALL[1..]).copied().unwrap_or(CrashPoint::Now);
            if fault.point == CrashPoint::Any {
                fault.point = drawn;
            }
            point = fault.point;
        }
        self.arm_crash(host, point, lasts);
        Some((partitions::mask(&[host]), None))
    }

    fn cut(&mut self, links: Vec<(usize, usize)>) -> Undo<S> {
        links.iter().for_each(|(from, to)| self.links.cut(*from, *to));
        Undo::HealLinks(links)
    }

    /// Traces which links are cut from now on. `fault` is its number in the trace; 0 for those that
    /// are never healed.
    pub(crate) fn trace_cut(&mut self, fault: u64, links: &[(usize, usize)]) {
        for (host, to) in partitions::by_host(links) {
            self.log(Kind::Cut, Some(host), [fault, to]);
        }
    }

    pub(super) fn end_fault(&mut self, slot: usize) {
        if let Some(fault) = self.faults.active[slot].take() {
            self.log(Kind::FaultOver, None, [fault.number, fault.kind as u64, fault.hosts]);
            self.undo(fault.undo);
        }
    }

    /// Ends every lasting fault.
    pub(super) fn end_faults(&mut self) {
        for slot in 0..self.faults.active.len() {
            self.end_fault(slot);
        }
    }

    // Targets.

    /// The hosts that faults may affect.
    pub(crate) fn present(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| S::takes_part(self, *host)).collect()
    }

    /// The host whose node leads the newest term, in its own view.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term = |host: &usize| S::leads(self, *host);
        (0..self.hosts.len()).filter(|host| term(host).is_some()).max_by_key(term)
    }

    fn roles(&self) -> Roles {
        let hosts =
            |fits: fn(&Self, usize) -> bool| (0..self.hosts.len()).filter(|host| fits(self, *host)).collect();
        Roles { leader: self.leader(), voters: hosts(S::is_voter), learners: hosts(S::is_learner) }
    }

    /// Draws the host that a fault affects, and adds it to the fault. `None` if there is no such
    /// host now.
    pub(crate) fn target(&self, fault: &mut Fault, rng: &mut Rng) -> Option<usize> {
        self.target_that(|_| true, fault, rng)
    }

    /// Draws a host that `fits`, as [`Simulation::target`] does.
    pub(crate) fn target_that(
        &self,
        fits: impl Fn(usize) -> bool,
        fault: &mut Fault,
        rng: &mut Rng,
    ) -> Option<usize> {
        let host = match fault.node.map(|node| node as usize - 1) {
            Some(host) => {
                (host < self.hosts.len() && S::takes_part(self, host) && fits(host)).then_some(host)?
            }
            None => {
                let mut hosts = self.present();
                hosts.retain(|host| fits(*host) && self.is_among(fault.among, *host));
                rng.pick(&hosts).copied()?
            }
        };
        fault.node = Some(host as u64 + 1);
        Some(host)
    }
}

/// Draws a span, and writes down what was drawn.
pub(crate) fn fix(span: &mut Spread, rng: &mut Rng) -> Duration {
    let drawn = span.draw(rng);
    *span = Spread::fixed(drawn);
    drawn
}
