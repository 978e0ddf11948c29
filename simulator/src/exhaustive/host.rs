//! A production node in the production turn loop, driven step by step.

use blixard_node::access::Caller;
use blixard_node::codec::encode_state;
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, RaftConfig, Settings};
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::level::Level;
use blixard_node::message::Message;
use blixard_node::spec::Resources;
use blixard_node::state::{self, State};
use blixard_node::stored::{HardState, Identity, Membership, Snapshot, Stored};
use blixard_node::time::Time;
use blixard_runtime::{Fatal, Runtime, Turn};

use super::NODES;
use super::backends::{ManualClock, ManualDisk, NoVms, Outbox};
use super::client::CALLS;
use super::facts::Output;
use super::step::{Action, Step};

const STEP_TURNS_MAX: usize = 64;

type Process = Runtime<ManualClock, Outbox, ManualDisk, NoVms>;

/// The configuration and the first disk of a node.
pub(super) struct Image {
    config: NodeConfig,
    disk: Stored,
    forgets_writes: bool,
}

impl Image {
    /// A voter whose snapshot lists all voters. Joining would make every replay of a history longer.
    pub(super) fn new(node: u8, raft: RaftConfig, forgets_writes: bool) -> Self {
        let (node, voters) = (NodeId(node.into()), NODES.map(|node| NodeId(node.into())));
        let (cluster, incarnation) = (ClusterId(1), Incarnation(1));
        let capacity = Resources { vcpus: 4, memory_mib: 4096 };
        let spec = |node| HostSpec { address: format!("{node}:7001"), capacity, ..HostSpec::default() };
        let host = |node| state::Host::new(spec(node).announcing(Level::NEWEST), incarnation, Revision(1));
        let mut state = State::new(cluster, Settings::default(), Revision(1));
        state.level = Level::NEWEST;
        let data = encode_state(&State::restore(state, voters.map(|node| (node, host(node))), [], []));
        let membership = Membership { voters: voters.into(), ..Membership::default() };
        let disk = Stored {
            identity: Some(Identity { cluster, node, incarnation }),
            hard_state: HardState { term: 1, vote: 0, commit: 1 },
            snapshot: Some(Snapshot { index: 1, term: 1, membership, data }),
            ..Stored::default()
        };
        let config = NodeConfig { raft, ..NodeConfig::new(node, spec(node), Vec::new()) };
        Self { config, disk, forgets_writes }
    }

    fn open(&self, seed: u64, now: Time, durable: Stored) -> Result<Process, Fatal> {
        let (clock, disk) = (ManualClock(now.into()), ManualDisk { durable, pending: None });
        Runtime::open(self.config.clone(), seed, clock, Outbox(Vec::new()), disk, NoVms(None))
    }
}

pub(super) struct Host<'a> {
    image: &'a Image,
    pub(super) process: Process,
    /// The number of restarts, which gives each process its own random numbers.
    restarts: u64,
}

impl<'a> Host<'a> {
    pub(super) fn boot(image: &'a Image, out: &mut Output) -> Result<Self, Fatal> {
        let mut host = Self { image, process: image.open(0, Time(0), image.disk.clone())?, restarts: 0 };
        host.run(false, out)?;
        Ok(host)
    }

    pub(super) fn step(&mut self, step: Step, messages: &[(NodeId, Message)]) -> Result<Output, Fatal> {
        match step.action {
            Action::Deliver(number) => {
                let message = Box::new(messages[number as usize].1.clone());
                self.process.push(Input::Deliver(message, Credentials::default()));
            }
            Action::Request(call) => {
                let request = Box::new(CALLS[usize::from(call)].request());
                let caller = Caller::root(self.image.config.id);
                self.process.push(Input::Request { ticket: Ticket(call.into()), caller, request });
            }
            Action::Timeout => self.advance_clock(),
            Action::Crash => {}
        }
        let mut out = Output::default();
        self.run(step.is_interrupted, &mut out)?;
        if step.is_interrupted || step.action == Action::Crash {
            self.restart()?;
            self.run(false, &mut out)?;
        }
        Ok(out)
    }

    fn advance_clock(&self) {
        let (view, raft) = (self.process.node().consensus(), &self.image.config.raft);
        let ticks = if view.is_leader { raft.heartbeat_ticks } else { view.timeout_ticks as u64 };
        self.process.clock().0.update(|now| now + raft.tick * ticks);
    }

    fn restart(&mut self) -> Result<(), Fatal> {
        self.restarts += 1;
        let now = self.process.clock().0.get();
        let disk = if self.image.forgets_writes { &self.image.disk } else { &self.process.disk().durable };
        self.process = self.image.open(self.restarts, now, disk.clone())?;
        Ok(())
    }

    /// Runs turns until the node is idle.
    fn run(&mut self, stops_at_write: bool, out: &mut Output) -> Result<(), Fatal> {
        for _ in 0..STEP_TURNS_MAX {
            let turn = self.process.turn()?;
            out.sent.append(&mut self.process.network().0);
            out.events.extend(self.process.take_events());
            out.replies.extend(self.process.take_replies());
            if turn == Turn::Idle || (turn == Turn::Writing && stops_at_write) {
                return Ok(());
            }
            if let Some(batch) = self.process.disk().pending.take() {
                self.process.disk().durable.apply(&batch);
                out.has_written = true;
            }
            if let Some(answer) = self.process.hypervisor().0.take() {
                self.process.push(answer);
            }
        }
        panic!("the node is not idle after {STEP_TURNS_MAX} turns");
    }
}
