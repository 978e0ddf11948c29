//! The real cluster as a system of the engine.

use std::collections::BTreeMap;
use std::task::Poll;

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event as NodeEvent;
use blixard_node::hypervisor::HypervisorRequest;
use blixard_node::ids::{NodeId, OpId, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_node::time::Duration;
use blixard_runtime::{Disk, DiskError, Hypervisor, Network, Runtime, Turn};

use super::drains::Drains;
use super::faults::Undo;
use super::orders::Answer;
use super::vms::Vms;
use super::{Live, Model, Outcome, Question};
use crate::engine::clock::SimClock;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::report::Report;
use crate::engine::{Effect, Ending, Event, NEVER, Simulation, System};
use crate::scenario::{self, Fault, Trigger};

/// The number of members that a disk keeps. A thousand hosts would need a million entries.
const MEMBERS_KEPT: usize = 8;

pub(super) struct World<'m> {
    pub(super) model: &'m Model,
    pub(super) question: &'m Question,
    /// The nodes that run already when the run begins.
    pub(super) live: Vec<Live>,
    pub(super) homes: BTreeMap<NodeId, usize>,
    pub(super) drains: Drains,
    /// The time until which VMs start or stop, as far as that is known.
    pub(super) busy_until: u64,
    pub(super) outcome: &'m mut Option<Outcome>,
}

pub(super) struct WorldHost {
    pub(super) config: NodeConfig,
    /// Its disk, while no process has it.
    pub(super) disk: Stored,
    pub(super) vms: Vms,
    /// False for a host that is lost, dead, or not added yet.
    pub(super) is_present: bool,
    pub(super) credentials: Credentials,
    pub(super) wake_at: u64,
}

type Process = Runtime<SimClock, Outbox, SlowDisk, Orders>;

#[derive(Debug)]
pub(super) enum WorldEvent {
    Wake {
        host: usize,
    },
    Written {
        host: usize,
        life: u32,
    },
    Input {
        host: usize,
        input: Box<Input>,
    },
    /// An operation of the hypervisor ends.
    Answer {
        host: usize,
        life: u32,
        answer: Answer,
    },
    /// The operator looks at the hosts that are drained.
    Drains,
}

#[derive(Default)]
pub(super) struct Outbox(Vec<(NodeId, Message)>);

impl Network for Outbox {
    fn send(&mut self, to: NodeId, message: Message) {
        self.0.push((to, message));
    }

    fn answer(&mut self, to: Peer, message: Message) {
        self.send(to.node, message);
    }

    fn directory(&mut self, _: Vec<Member>) {}
}

#[derive(Default)]
pub(super) struct Orders(Vec<(OpId, HypervisorRequest)>);

impl Hypervisor for Orders {
    fn submit(&mut self, op: OpId, request: HypervisorRequest) {
        self.0.push((op, request));
    }
}

/// A disk in memory whose writes take time.
pub(super) struct SlowDisk {
    stored: Stored,
    is_writing: bool,
}

impl Disk for SlowDisk {
    fn load(&mut self) -> Result<Stored, DiskError> {
        Ok(self.stored.clone())
    }

    fn begin(&mut self, mut batch: WriteBatch) {
        batch.agent.iter_mut().for_each(|agent| agent.members.truncate(MEMBERS_KEPT));
        self.stored.apply(&batch);
        self.is_writing = true;
    }

    fn poll(&mut self) -> Poll<Result<(), DiskError>> {
        if self.is_writing { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl Simulation<'_, World<'_>> {
    /// Runs a node on a host, which must have the node's disk.
    pub(super) fn run_node(&mut self, number: usize, node: blixard_node::Node) {
        let host = &mut self.hosts[number];
        let disk = SlowDisk { stored: std::mem::take(&mut host.own.disk), is_writing: false };
        let process = Runtime::around(node, host.clock.clone(), Outbox::default(), disk, Orders::default());
        (host.life, host.process) = (host.life + 1, Some(Box::new(process)));
        self.turn(number);
    }

    /// Ends the process on a host. Its VMs run on.
    pub(super) fn end_process(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        if let Some(mut process) = host.process.take() {
            host.own.disk = std::mem::take(&mut process.disk().stored);
        }
        host.end_life();
        host.own.wake_at = NEVER;
    }

    pub(super) fn tell(&mut self, host: usize, input: Input) {
        if let Some(process) = &mut self.hosts[host].process {
            process.push(input);
            self.turn(host);
        }
    }

    /// Runs the turns that a process has to do now.
    fn turn(&mut self, number: usize) {
        loop {
            let host = &mut self.hosts[number];
            let Some(process) = host.process.as_mut().filter(|_| host.paused == 0) else { return };
            let was_writing = process.is_writing();
            if was_writing && host.disk_stalled > 0 {
                return;
            }
            let turn = process.turn();
            let (sent, life) = (std::mem::take(&mut process.network().0), host.life);
            sent.into_iter().for_each(|(to, message)| {
                self.send(number, to, self.system.homes.get(&to).copied(), message);
            });
            match turn {
                Ok(Turn::Done) => self.release(number),
                Ok(Turn::Writing) if was_writing => return,
                Ok(Turn::Writing) => {
                    let latency = self.scenario.disk.latency.draw(&mut self.hosts[number].disk_rng);
                    return self.push(latency, Event::System(WorldEvent::Written { host: number, life }));
                }
                Ok(Turn::Idle) | Err(_) => return self.plan_wake(number),
            }
        }
    }

    fn release(&mut self, number: usize) {
        let Some(process) = &mut self.hosts[number].process else { return };
        let orders = std::mem::take(&mut process.hypervisor().0);
        let replies: Vec<_> = process.take_replies().collect();
        let events: Vec<_> = process.take_events().collect();
        if events.iter().any(|event| matches!(event, NodeEvent::BecameLeader { .. })) {
            // A new leader may wait again before it marks a host lost.
            let until = self.now.get() + self.system.model.state.settings.lost_after().0;
            self.system.busy_until = self.system.busy_until.max(until);
        }
        orders.into_iter().for_each(|(op, request)| self.execute(number, op, request));
        replies.into_iter().for_each(|(ticket, reply)| self.system.drains.answered(ticket, reply));
        if events.contains(&NodeEvent::ReadyToShutDown) {
            self.crash(number);
        }
    }

    fn plan_wake(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(deadline) = host.process.as_ref().and_then(|process| process.deadline()) else { return };
        let at = host.clock.true_at(deadline).0.max(self.now.get() + 1);
        if at < host.own.wake_at {
            host.own.wake_at = at;
            self.queue.push(at, Event::System(WorldEvent::Wake { host: number }));
        }
    }
}

impl System for World<'_> {
    type Process = Box<Process>;
    type Host = WorldHost;
    type Message = Message;
    type Request = ();
    type Reply = ();
    type Event = WorldEvent;
    type Undo = Undo;

    fn begin(sim: &mut Simulation<'_, Self>) {
        sim.add_hosts();
    }

    fn recover(sim: &mut Simulation<'_, Self>, end: u64) -> Ending {
        sim.settle(end);
        (scenario::Outcome::Held, None)
    }

    fn complete_report(_: &mut Simulation<'_, Self>, _: &mut Report) {}

    fn handle(sim: &mut Simulation<'_, Self>, event: WorldEvent) {
        match event {
            WorldEvent::Wake { host } if sim.hosts[host].own.wake_at == sim.now.get() => {
                sim.hosts[host].own.wake_at = NEVER;
                sim.turn(host);
            }
            WorldEvent::Written { host, life } if sim.hosts[host].life == life => {
                sim.hosts[host].process.iter_mut().for_each(|process| process.disk().is_writing = false);
                sim.turn(host);
            }
            WorldEvent::Wake { .. } | WorldEvent::Written { .. } => {}
            WorldEvent::Input { host, input } => sim.tell(host, *input),
            WorldEvent::Answer { host, life, answer } => sim.answer(host, life, answer),
            WorldEvent::Drains => sim.continue_drains(),
        }
    }

    fn trace_message(_: &mut Simulation<'_, Self>, _: usize, _: u64, _: &Message) -> [u64; 5] {
        [0; 5]
    }

    fn deliver(
        sim: &mut Simulation<'_, Self>,
        (from, to): (usize, usize),
        _: NodeId,
        _: u64,
        message: Box<Message>,
    ) {
        // Every member has invited the new hosts.
        let invited_by = sim.hosts[to].own.credentials.key.filter(|_| message.cluster.0 == 0);
        sim.tell(to, Input::Deliver(message, Credentials { invited_by, ..sim.hosts[from].own.credentials }));
    }

    fn request(_: &mut Simulation<'_, Self>, _: usize, _: NodeId, _: Ticket, _: Box<()>) {}

    fn reply(_: &mut Simulation<'_, Self>, _: Ticket, _: Option<Box<()>>) {}

    fn start(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.start_daemon(host);
    }

    fn kill(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.end_process(host);
        // The kernel closes its connections.
        let node = sim.hosts[host].node;
        for other in (0..sim.hosts.len()).filter(|other| !sim.links.is_cut(host, *other)).collect::<Vec<_>>()
        {
            let input = Box::new(Input::Disconnected { node });
            sim.push(sim.system.model.round_trip, Event::System(WorldEvent::Input { host: other, input }));
        }
    }

    fn resume(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.turn(host);
    }

    fn resume_disk(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.turn(host);
    }

    fn clock_changed(sim: &mut Simulation<'_, Self>, host: usize) {
        sim.hosts[host].own.wake_at = NEVER;
        sim.plan_wake(host);
    }

    fn takes_part(sim: &Simulation<'_, Self>, host: usize) -> bool {
        sim.hosts[host].own.is_present
    }

    fn leads(sim: &Simulation<'_, Self>, host: usize) -> Option<u64> {
        let view = sim.hosts[host].process.as_ref()?.node().consensus();
        view.is_leader.then_some(view.term)
    }

    fn is_voter(sim: &Simulation<'_, Self>, host: usize) -> bool {
        let host = &sim.hosts[host];
        let voters = host.process.as_ref().map(|process| &process.node().membership().voters);
        voters.map_or(sim.system.model.is_voter(host.node), |voters| voters.contains(&host.node))
    }

    fn has_trigger(_: Trigger) -> bool {
        false
    }

    fn apply_fault(
        sim: &mut Simulation<'_, Self>,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<Self> {
        sim.apply_to_host(fault, lasts, rng)
    }

    fn undo_fault(sim: &mut Simulation<'_, Self>, Undo::Uncordon(node): Undo) {
        sim.end_drain(node);
    }
}
