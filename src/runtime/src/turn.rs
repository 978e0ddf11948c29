//! The turn: a limited number of inputs, one durable write, then everything else.
//!
//! ```text
//! inputs ──▶ step … step, settle ──▶ early sends
//!                                    write ──▶ (durable) ──▶ sends, replies, hypervisor, events
//! ```
//!
//! The node gets no input while a write is under way. So every turn starts from a durable state.

use std::collections::VecDeque;
use std::task::Poll;

use blixard_node::config::NodeConfig;
use blixard_node::effects::{Effects, Event};
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::request::Reply;
use blixard_node::time::Time;
use blixard_node::{Node, OpenError};

use crate::backend::{Clock, Disk, DiskError, Hypervisor, Network};

/// The most inputs in one turn.
pub const TURN_INPUTS_MAX: usize = 256;

/// An error after which the process must exit. The next process continues from the disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The disk failed.
    #[error("{0}")]
    Disk(#[from] DiskError),
    /// The node cannot start from the content of the disk.
    #[error("{0}")]
    Open(#[from] OpenError),
}

/// Result of [`Runtime::turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// There was nothing to do.
    Idle,
    /// A write is under way. Call again when the disk has finished.
    Writing,
    /// A turn is complete.
    Done,
}

/// A node with its backends.
#[derive(Debug)]
pub struct Runtime<C, N, D, H> {
    node: Node,
    clock: C,
    network: N,
    disk: D,
    hypervisor: H,
    inbox: VecDeque<Input>,
    effects: Effects,
    writing: bool,
    replies: Vec<(Ticket, Reply)>,
    events: Vec<Event>,
}

impl<C: Clock, N: Network, D: Disk, H: Hypervisor> Runtime<C, N, D, H> {
    /// Starts the node from the content of its disk.
    ///
    /// # Errors
    /// When the disk cannot be read, or the node cannot start from its content.
    pub fn open(
        config: NodeConfig,
        seed: u64,
        clock: C,
        mut network: N,
        mut disk: D,
        hypervisor: H,
    ) -> Result<Self, Fatal> {
        let stored = disk.load()?;
        let node = Node::open(config, seed, stored, clock.now())?;
        // The node only reports changes of the directory, not the members that it has read from its disk.
        let members = node.members();
        if !members.is_empty() {
            network.directory(members);
        }
        Ok(Self {
            node,
            clock,
            network,
            disk,
            hypervisor,
            inbox: VecDeque::new(),
            effects: Effects::default(),
            writing: false,
            replies: Vec::new(),
            events: Vec::new(),
        })
    }

    /// The node, read only.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The network backend.
    pub fn network(&mut self) -> &mut N {
        &mut self.network
    }

    /// The disk backend.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    /// The hypervisor backend.
    pub fn hypervisor(&mut self) -> &mut H {
        &mut self.hypervisor
    }

    /// The clock backend.
    pub fn clock(&self) -> &C {
        &self.clock
    }

    /// Queues an input for the next turn. The queue has no limit: the caller must have one.
    pub fn push(&mut self, input: Input) {
        self.inbox.push_back(input);
    }

    /// The queued inputs, the oldest first.
    pub fn inbox(&self) -> impl ExactSizeIterator<Item = &Input> {
        self.inbox.iter()
    }

    /// Whether a write is under way.
    pub fn is_writing(&self) -> bool {
        self.writing
    }

    /// Time of the next turn if there is no input before.
    pub fn deadline(&self) -> Option<Time> {
        self.node.deadline()
    }

    /// Replies of the turns that were completed since the last call.
    pub fn take_replies(&mut self) -> std::vec::Drain<'_, (Ticket, Reply)> {
        self.replies.drain(..)
    }

    /// Events of the turns that were completed since the last call.
    pub fn take_events(&mut self) -> std::vec::Drain<'_, Event> {
        self.events.drain(..)
    }

    /// Runs a turn, or completes the turn whose write is under way.
    ///
    /// # Errors
    /// When the disk has failed. Drop the runtime then: the rest of the turn must not take effect.
    pub fn turn(&mut self) -> Result<Turn, Fatal> {
        if !self.writing {
            if !self.step_inputs() {
                return Ok(Turn::Idle);
            }
            for (to, message) in self.effects.early_sends.drain(..) {
                self.network.send(to, message);
            }
            if !self.effects.writes.is_empty() {
                self.disk.begin(std::mem::take(&mut self.effects.writes));
                self.writing = true;
            }
        }
        if self.writing {
            match self.disk.poll() {
                Poll::Pending => return Ok(Turn::Writing),
                Poll::Ready(result) => result?,
            }
            self.writing = false;
        }
        self.release();
        Ok(Turn::Done)
    }

    fn step_inputs(&mut self) -> bool {
        let now = self.clock.now();
        let due = self.node.deadline().is_some_and(|deadline| deadline <= now.boot);
        if self.inbox.is_empty() && !due {
            return false;
        }
        if due {
            self.node.step(now, Input::Wake, &mut self.effects);
        }
        let count = self.inbox.len().min(TURN_INPUTS_MAX);
        for input in self.inbox.drain(..count) {
            self.node.step(now, input, &mut self.effects);
        }
        self.node.settle(now, &mut self.effects);
        true
    }

    fn release(&mut self) {
        if let Some(members) = self.effects.directory.take() {
            self.network.directory(members);
        }
        for (to, message) in self.effects.sends.drain(..) {
            self.network.send(to, message);
        }
        for (to, message) in self.effects.answers.drain(..) {
            self.network.answer(to, message);
        }
        for (op, request) in self.effects.hypervisor.drain(..) {
            self.hypervisor.submit(op, request);
        }
        self.replies.append(&mut self.effects.replies);
        self.events.append(&mut self.effects.events);
    }
}
