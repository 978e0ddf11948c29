//! Processes: how they start, run turns, and end at any point of a turn.

use blixard_node::OpenError;
use blixard_node::effects::Event as NodeEvent;
use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::stored::Membership;
use blixard_node::time::{Duration, Time};
use blixard_runtime::{DiskError, Fatal, Runtime, Turn};

use super::discovery::DISCOVER_FIRST;
use super::host::Presence;
use super::trace_lines::Shown;
use super::traffic::{HYPERVISOR_INPUTS_MAX, INBOX_MAX};
use super::upgrades::levels_if_below;
use super::{Cluster, ClusterEvent, Members};
use crate::backends::disk::{Cost, Fault, FaultKind, Loss};
use crate::backends::network::SimNetwork;
use crate::engine::network::time_for;
use crate::engine::probes::ClusterProbe;
use crate::engine::{Event, NEVER, Simulation};
use crate::scenario::{CrashPoint, RareEvent, Storage, Trigger};
use crate::trace::Kind;
use crate::trace::violation::Finding;
use crate::trace::words::word;

/// The node's own invariants are checked once in this many turns of a process. A check costs far
/// more than a turn.
const CHECK_EVERY: u64 = if cfg!(debug_assertions) { 32 } else { 1_024 };
/// The time after which a process that was asked to shut down is killed, as service managers do.
const RETIRE_WITHIN: Duration = Duration::from_secs(10);

/// Why a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// It was killed.
    Killed,
    /// It ended itself, after an error or because it was asked to shut down.
    Itself,
    /// The host lost power.
    PowerLost,
}

impl Simulation<'_, Cluster> {
    // Starting.

    pub(super) fn start_process(&mut self, number: usize) {
        let (healed, redb) = (self.is_healed(), self.scenario.cluster.storage == Storage::Redb);
        let host = &mut self.hosts[number];
        if !matches!(host.own.presence, Presence::Member | Presence::Impostor) {
            return;
        }
        if host.own.suspended || self.system.operator.keeps_off(host.node) {
            return self.start_after(number, Duration::from_millis(100));
        }
        // Crashes also hit a store while it is being created.
        let creates = !healed && redb && host.own.disk.file_len() == 0;
        let recovering = host.recovery_crashes > 0;
        host.recovery_crashes = host.recovery_crashes.saturating_sub(1);
        self.running = Some(number);
        let dies_opening =
            (recovering && host.process_rng.ratio(1, 2)) || (creates && host.process_rng.ratio(1, 4));
        if dies_opening {
            // From one of the next operations on, no write of the process reaches the disk.
            host.own.disk.die_after(host.process_rng.below(40) as u32);
        }
        let config = self.node_config(number);
        let host = &mut self.hosts[number];
        host.life += 1;
        host.own.hypervisor.get().detach();
        host.own.disk.set_level(host.own.level);
        let network = SimNetwork::new(&config.peers);
        let (clock, disk) = (host.clock.clone(), host.own.disk.clone());
        let seed = host.node_rng.u64();
        let opened = Runtime::open(config.clone(), seed, clock, network, disk, host.own.hypervisor.attach());
        match opened {
            _ if dies_opening => {
                self.hit(ClusterProbe::DiedOpening);
                drop(opened);
                // The next process may also find files that are not durable yet.
                let has_power = creates && Rng::new(seed, 0).ratio(1, 2);
                self.end_process(
                    number,
                    End::Killed,
                    Some(if has_power { Loss::Process } else { Loss::Power }),
                );
                self.start_after(number, Duration::from_millis(20));
            }
            Ok(process) => {
                host.own.turns = 0;
                if std::mem::take(&mut host.own.suspect) {
                    self.counts.rot_harmless += 1;
                    // If bits have flipped in the last write and in its mark, that write looks unfinished.
                    host.own.persistence = Default::default();
                    self.system.checkers.on_doubtful_disk(host.node);
                }
                host.own.busy_until = self.now.get();
                host.own.shown = Shown::default();
                let details = [host.node.0, u64::from(host.life)];
                if host.own.presence != Presence::Impostor && !self.system.left_behind.contains(&number) {
                    self.system.checkers.on_open(Time(self.now.get()), process.node());
                }
                self.system.checkers.on_host(host.node, host.own.offers.capacity);
                host.process = Some(Box::new(process));
                let key = self.key(number);
                self.hosts[number].own.keys.push((self.counts.sent, key));
                self.check_opening(number, config);
                self.take_checkpoint(number);
                self.counts.starts += 1;
                self.log(Kind::Started, Some(number), details);
                let level = self.hosts[number].own.level;
                if level != Level::NEWEST {
                    self.log(Kind::Told, Some(number), [word!(TOLD, "speaks-level"), level.0.into(), 0]);
                }
                self.trace_found(number);
                self.measure_first(number);
                self.trigger(Trigger::Start, number);
                if self.hosts[number].own.hypervisor.get().alive().next().is_some() {
                    self.trigger(Trigger::Adoption, number);
                }
                self.ask_new_process(number);
                self.plan_wake(number);
                self.discover_after(number, DISCOVER_FIRST);
                if recovering {
                    self.die_within(number, Duration::from_millis(200));
                }
            }
            Err(Fatal::Open(OpenError::BelowLevel { cluster, .. })) => {
                host.own.disk.close();
                self.hit(ClusterProbe::OpenedBelowLevel);
                self.hosts[number].life += 1;
                let own = self.hosts[number].own.level;
                self.replace_old_version(number, own, cluster);
            }
            Err(fatal) => {
                let node = host.node.0;
                self.log(Kind::OpenFailed, Some(number), [node]);
                self.hit(ClusterProbe::DiskFailedOpening);
                self.after_fatal(number, &fatal);
            }
        }
        self.running = None;
    }

    pub(super) fn arm_disk(&mut self, number: usize, fault: Fault) {
        let host = &mut self.hosts[number];
        host.own.disk.arm(fault);
        host.own.disk_fault_armed = true;
    }

    // Turns.

    /// New input has arrived. Runs a turn now if the process is free, or else as soon as it is.
    pub(super) fn wake(&mut self, number: usize) {
        let host = &self.hosts[number];
        let writing = host.process.as_ref().is_none_or(|process| process.is_writing());
        if writing || host.own.turn_scheduled || !host.can_run() {
            return;
        }
        if host.own.busy_until > self.now.get() { self.schedule_turn(number) } else { self.run_turn(number) }
    }

    fn schedule_turn(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        if !host.own.turn_scheduled {
            host.own.turn_scheduled = true;
            let at = host.own.busy_until.max(self.now.get());
            let event = ClusterEvent::Turn { host: number as u16, life: host.life };
            self.queue.push(at, Event::System(event));
        }
    }

    pub(super) fn on_turn_due(&mut self, number: usize, life: u32) {
        let host = &mut self.hosts[number];
        if host.life == life {
            host.own.turn_scheduled = false;
            self.wake(number);
        }
    }

    pub(super) fn on_wake(&mut self, number: usize, life: u32) {
        let host = &mut self.hosts[number];
        if host.life == life && host.own.wake_at == self.now.get() {
            host.own.wake_at = NEVER;
            self.wake(number);
        }
    }

    pub(super) fn on_written(&mut self, number: usize, life: u32) {
        let host = &mut self.hosts[number];
        if host.life != life {
            return;
        }
        host.own.disk.complete();
        let (write, failed) = (host.write, host.own.disk.has_failed());
        self.log(if failed { Kind::WriteFailed } else { Kind::WriteDurable }, Some(number), [write]);
        if self.hosts[number].armed == Some(CrashPoint::BeforeRelease) {
            return self.crash(number);
        }
        if self.hosts[number].can_run() {
            self.run_turn(number);
        }
    }

    /// The process or its host was paused and continues.
    pub(super) fn resume_host(&mut self, number: usize) {
        let host = &self.hosts[number];
        if !host.can_run() {
            return;
        }
        let written =
            host.process.as_ref().is_some_and(|process| process.is_writing()) && !host.own.disk.is_writing();
        if written {
            self.run_turn(number);
        } else {
            self.wake(number);
        }
        self.plan_wake(number);
    }

    fn run_turn(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = &host.process else { return };
        let inputs = process.inbox().len() as u64;
        let (now, node, inbox_max) = (Time(self.now.get()), host.node, INBOX_MAX + HYPERVISOR_INPUTS_MAX);
        self.system.checkers.on_queue(now, node, "the inbox", inputs as usize, inbox_max);
        if !process.is_writing() {
            if host.armed == Some(CrashPoint::BeforeStep) && inputs > 0 {
                return self.crash(number);
            }
            self.maybe_disk_fault(number);
            self.check_inputs(number);
        }
        self.running = Some(number);
        let Some(process) = &mut self.hosts[number].process else { return };
        process.network().close_idle(node, now);
        let result = process.turn();
        self.follow_record(number);
        match result {
            Ok(Turn::Idle) => self.plan_wake(number),
            Ok(Turn::Writing) => self.after_begin(number, inputs),
            Ok(Turn::Done) => self.after_release(number, inputs),
            Err(fatal) => {
                self.end_process(number, End::Itself, Some(Loss::Process));
                self.after_fatal(number, &fatal);
            }
        }
        self.running = None;
    }

    fn maybe_disk_fault(&mut self, number: usize) {
        if self.is_healed() || self.hosts[number].own.disk_fault_armed {
            return;
        }
        let disk = &self.scenario.disk;
        let full = self.hosts[number].own.disk_full > 0 || disk.full.draw(&mut self.hosts[number].disk_rng);
        let kind = if full {
            FaultKind::Full
        } else if disk.error.draw(&mut self.hosts[number].disk_rng) {
            FaultKind::Io
        } else {
            return;
        };
        let after_ops = match self.scenario.cluster.storage {
            Storage::Modelled => 0,
            Storage::Redb => self.hosts[number].disk_rng.below(10) as u32,
        };
        self.arm_disk(number, Fault { kind, after_ops });
    }

    /// A write is in progress.
    fn after_begin(&mut self, number: usize, inputs: u64) {
        self.check_early_sends(number);
        if self.is_followed(number) {
            self.hosts[number].own.disk.inspect_batch(|batch| self.system.checkers.on_write(&batch.append));
        }
        let sends = self.flush(number);
        let host = &self.hosts[number];
        let cost = host.own.disk.cost();
        let (stalled, life, armed) = (host.disk_stalled > 0, host.life, host.armed);
        let latency = self.write_latency(number, stalled, cost);
        self.hosts[number].work += cost.bytes;
        self.counts.writes += 1;
        self.trigger(Trigger::Write, number);
        self.log(Kind::Turned, Some(number), [inputs, 1, sends]);
        self.trace_write(number, cost, latency);
        match armed {
            Some(CrashPoint::BeforeWrite) => return self.crash(number),
            Some(CrashPoint::MidWrite) => {
                let after = Duration(self.hosts[number].process_rng.below(latency.0.max(1)));
                self.die_after(number, after);
            }
            _ => {}
        }
        self.push(latency, Event::System(ClusterEvent::Written { host: number as u16, life }));
    }

    fn write_latency(&mut self, number: usize, stalled: bool, cost: Cost) -> Duration {
        let disk = &self.scenario.disk;
        if cost.syncs == 0 {
            return Duration::from_micros(10);
        }
        let stalls = stalled || (!self.is_healed() && disk.stall.draw(&mut self.hosts[number].disk_rng));
        let disk = &self.scenario.disk;
        let mut latency = disk.latency.draw(&mut self.hosts[number].disk_rng);
        if self.rare_events.fires(RareEvent::DiskSyncSlow, number) {
            latency = Duration(100 * latency.0);
        }
        if stalls {
            latency = latency + disk.stall_for.draw(&mut self.hosts[number].disk_rng);
        }
        latency + time_for(cost.bytes, disk.bytes_per_second)
    }

    /// Whether the checkers of the log and of requests see the process on this host.
    pub(super) fn is_followed(&self, number: usize) -> bool {
        self.hosts[number].own.presence != Presence::Impostor && !self.is_left_behind(number)
    }

    /// A turn has released its messages and answers.
    fn after_release(&mut self, number: usize, inputs: u64) {
        let now = self.now.get();
        let mut events = std::mem::take(&mut self.system.scratch.events);
        let mut replies = std::mem::take(&mut self.system.scratch.replies);
        // If the process is below the cluster's feature level, the other results of the turn do not
        // count.
        let mut below_level = None;
        let is_impostor = self.hosts[number].own.presence == Presence::Impostor;
        self.follow_if_joined(number);
        let is_followed = self.is_followed(number);
        if let Some(process) = &mut self.hosts[number].process {
            events.extend(process.take_events());
            replies.extend(process.take_replies());
            below_level = events.iter().find_map(levels_if_below);
            if below_level.is_none() && is_followed {
                self.system.checkers.on_turn(Time(now), process.node(), &events);
            }
        }
        if below_level.is_none() {
            self.check_effects(number, &events, &replies);
        }
        let sends = self.flush(number);
        self.log(Kind::Turned, Some(number), [inputs, 0, sends]);

        self.counts.turns += 1;
        if below_level.is_none() {
            self.trace_view(number);
        }
        let refused = events.iter().any(|event| matches!(event, NodeEvent::Refused { .. }));
        let mut retired = false;
        let led = self.hosts[number].own.leads.is_some();
        for event in events.drain(..) {
            retired |= event == NodeEvent::ReadyToShutDown;
            self.on_node_event(number, event);
        }
        self.system.scratch.events = events;
        if below_level.is_none() && is_followed {
            self.follow_members(number);
        }
        if led || self.hosts[number].own.leads.is_some() {
            self.note_own_lease(number);
        }
        self.release_replies(number, replies);
        self.plan_hypervisor(number);
        let mut takes = self.scenario.process.turn.draw(&mut self.hosts[number].process_rng);
        if self.rare_events.fires(RareEvent::ProcessTurnSlow, number) {
            takes = Duration(100 * takes.0);
        }
        let host = &mut self.hosts[number];
        takes = takes + time_for(std::mem::take(&mut host.work), self.scenario.process.bytes_per_second);
        host.own.busy_until = now + takes.0;
        host.own.turns += 1;
        if let Some(process) = &host.process {
            if host.own.turns.is_multiple_of(CHECK_EVERY) {
                process.node().check();
            }
            if process.inbox().len() > 0 {
                self.schedule_turn(number);
            }
        }
        self.maybe_take_checkpoint(number);
        self.plan_wake(number);
        if let Some((own, cluster)) = below_level {
            self.end_process(number, End::Itself, None);
            return self.replace_old_version(number, own, cluster);
        }
        if refused && is_impostor {
            return self.end_process(number, End::Itself, Some(Loss::Process));
        }
        let host = &self.hosts[number];
        if retired && host.own.retiring {
            let after = host.down_for;
            self.end_process(number, End::Itself, None);
            self.start_after(number, after);
        } else if host.armed == Some(CrashPoint::AfterRelease) {
            self.crash(number);
        }
    }

    /// A snapshot or a restart can change the members of a node without an event.
    fn follow_members(&mut self, number: usize) {
        let Some(node) = self.hosts[number].process.as_ref().map(|process| process.node()) else { return };
        let Membership { voters, voters_outgoing, learners, .. } = node.membership();
        let differs = |known: &Members| {
            (voters, voters_outgoing, learners) != (&known.voters, &known.outgoing, &known.learners)
        };
        let view = &mut self.system.views[number];
        if differs(view) {
            (view.voters, view.outgoing) = (voters.clone(), voters_outgoing.clone());
            (view.learners, view.at) = (learners.clone(), node.revision().0);
            if view.at > self.system.members.at && differs(&self.system.members) {
                self.system.members = view.clone();
            }
        }
    }

    /// A leader acknowledges its own agent's heartbeats without a message. The checkers get the end
    /// of that lease, at most the one that a heartbeat sent now would grant.
    fn note_own_lease(&mut self, number: usize) {
        let host = &self.hosts[number];
        let Some(end) = host.process.as_ref().and_then(|process| process.node().lease_end()) else { return };
        let latest = host.clock.local_at(self.true_time()) + self.scenario.cluster.longest_lease();
        let end = if end < latest { end } else { latest };
        self.system.checkers.on_lease_granted(host.node, end, Duration::ZERO);
    }

    /// Schedules a wake-up for the node's deadline, unless an earlier one is scheduled.
    pub(super) fn plan_wake(&mut self, number: usize) {
        let now = self.now.get();
        let host = &mut self.hosts[number];
        let Some(deadline) = host.process.as_ref().and_then(|process| process.deadline()) else { return };
        let mut at = host.clock.true_at(deadline).0.max(host.own.busy_until).max(now + 1);
        if at < host.own.wake_at {
            if self.rare_events.fires(RareEvent::ProcessWakeLate, number) {
                at += self.rare_events.span(RareEvent::ProcessWakeLate, number, 0..=1_000).0;
            }
            host.own.wake_at = at;
            let event = ClusterEvent::Wake { host: number as u16, life: host.life };
            self.queue.push(at, Event::System(event));
        }
    }

    fn on_node_event(&mut self, number: usize, event: NodeEvent) {
        let is_about_its_log = matches!(
            event,
            NodeEvent::Applied { .. } | NodeEvent::Restored { .. } | NodeEvent::MembershipChanged { .. }
        );
        if is_about_its_log && self.is_left_behind(number) {
            return;
        }
        if let NodeEvent::HostLost { node } = event {
            self.check_loss(node);
            self.trigger(Trigger::HostLost, number);
        }
        self.trace_event(number, &event);
        match event {
            NodeEvent::BecameLeader { term } => {
                self.counts.elections += 1;
                self.probe_election(number);
                self.hosts[number].own.leads = Some(term);
                self.trigger(Trigger::Elected, number);
                self.ask_new_leader(self.hosts[number].node);
            }
            NodeEvent::LostLeadership { .. } => self.hosts[number].own.leads = None,
            NodeEvent::Applied { revision, .. } => {
                self.counts.applied_max = self.counts.applied_max.max(revision.0);
                let view = &mut self.system.views[number];
                if view.at == 0 && !view.voters.is_empty() {
                    view.at = revision.0;
                    if view.at > self.system.members.at {
                        self.system.members = view.clone();
                    }
                }
                if !self.system.views[number].outgoing.is_empty() {
                    self.trigger(Trigger::JointCommit, number);
                }
            }
            NodeEvent::Restored { .. } => {
                self.counts.restored += 1;
                self.trigger(Trigger::Snapshot, number);
            }
            NodeEvent::Compacted { .. } => self.trigger(Trigger::Compaction, number),
            NodeEvent::MembershipChanged { voters, outgoing, learners } => {
                self.trigger(Trigger::Membership, number);
                if !outgoing.is_empty() {
                    self.trigger(Trigger::Exchange, number);
                }
                self.system.views[number] = Members { voters, outgoing, learners, at: 0 };
            }
            NodeEvent::InvalidMessage { from, reason, .. } => self.on_invalid_message(number, from, &reason),
            _ => {}
        }
    }

    /// A member must not report the messages of correct ones. That counts only at the end of a run,
    /// because it may follow from a greater violation, such as a disk that lost entries.
    fn on_invalid_message(&mut self, number: usize, from: NodeId, reason: &str) {
        if self.system.faulty_members.include(from) {
            return;
        }
        let node = self.hosts[number].node;
        let message = format!("host {} reports a message of host {}: {reason}", node.0, from.0);
        self.fail_at_end(Err(Finding::new("valid-messages", message).nodes([node])));
    }

    // Ending.

    /// Asks the process to shut down.
    pub(super) fn shut_down(&mut self, number: usize, down_for: Duration) {
        let host = &mut self.hosts[number];
        host.down_for = down_for;
        host.own.retiring = true;
        if let Some(process) = &mut host.process {
            process.push(blixard_node::input::Input::ShutDown);
        }
        self.die_after(number, RETIRE_WITHIN);
        self.wake(number);
    }

    /// Kills the process. The operating system may die with it.
    pub(super) fn kill_process(&mut self, number: usize) {
        let loss = if self.hosts[number].process_rng.ratio(1, 2) { Loss::Process } else { Loss::Power };
        self.end_process(number, End::Killed, Some(loss));
    }

    /// Ends the process, if there is one. `end` decides what of the disk survives.
    pub(super) fn end_process(&mut self, number: usize, why: End, loss: Option<Loss>) {
        self.probe_end(number, why, loss);
        if loss == Some(Loss::Power) && self.rare_events.fires(RareEvent::DiskLastWriteFirst, number) {
            self.hosts[number].own.disk.tear_backwards();
        }
        let host = &mut self.hosts[number];
        let write = if host.own.disk.is_writing() { host.write } else { 0 };
        if let Some(process) = host.process.take() {
            self.counts.probes.merge(process.node().probes());
            self.counts.ends += 1;
        }
        match loss {
            Some(loss) => host.own.disk.crash(loss, &mut host.disk_rng),
            None => host.own.disk.close(),
        }
        host.own.hypervisor.get().detach();
        host.end_life();
        host.own.wake_at = NEVER;
        host.own.turn_scheduled = false;
        host.own.retiring = false;
        host.own.leads = None;
        let node = host.node.0;
        let lost = match loss {
            None => word!(LOSSES, "nothing"),
            Some(Loss::Process) => word!(LOSSES, "process"),
            Some(Loss::Power) => word!(LOSSES, "power"),
        };
        self.log(Kind::Ended, Some(number), [node, why as u64, write, lost]);
        if loss != Some(Loss::Power) {
            self.close_connections(number);
        }
        self.plan_hypervisor(number);
    }

    /// The process ended itself. Only an injected fault may cause that.
    fn after_fatal(&mut self, number: usize, fatal: &Fatal) {
        if self.refused_disk(number, fatal) {
            return self.replace_corrupted_disk(number);
        }
        let host = &mut self.hosts[number];
        let injected = matches!(fatal, Fatal::Disk(DiskError::Io { .. } | DiskError::Full { .. }));
        if !(injected && host.own.disk_fault_armed) {
            let node = host.node;
            return self.fail(
                "reopens",
                format!("host {} ended its process without an injected fault: {fatal}", node.0),
            );
        }
        host.own.disk_fault_armed = false;
        self.counts.disk_errors += 1;
        if !host.is_up() {
            host.own.disk.crash(Loss::Process, &mut host.disk_rng);
        }
        host.life += 1;
        let after = self.scenario.process.restart.draw(&mut self.hosts[number].process_rng);
        self.start_after(number, after);
    }

    /// The host loses power: the process and all VMs end, and the boot-time clock starts again.
    pub(super) fn lose_power(&mut self, number: usize) {
        self.end_process(number, End::PowerLost, Some(Loss::Power));
        let now = self.true_time();
        let host = &mut self.hosts[number];
        host.own.suspended = false;
        host.own.hypervisor.get().reboot(now);
        host.own.processes.clear();
        host.clock.reboot(Duration::from_millis(1_500));
        self.plan_hypervisor(number);
    }
}
