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

use blixard_node::codec::CodecError;
use blixard_node::config::NodeConfig;
use blixard_node::effects::{Effects, Event};
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::notes::Noted;
use blixard_node::record::{Checkpoint, Digester, Frame};
use blixard_node::request::Reply;
use blixard_node::time::{Now, Time};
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
    turns: u64,
    /// The encoded frames that nobody has taken yet. None unless the runtime records.
    tape: Option<Vec<u8>>,
    digester: Digester,
}

/// The node's part of a turn. A replay calls it too.
pub fn run_turn(node: &mut Node, now: Now, inputs: impl IntoIterator<Item = Input>, out: &mut Effects) {
    if node.deadline().is_some_and(|deadline| deadline <= now.boot) {
        node.step(now, Input::Wake, out);
    }
    inputs.into_iter().for_each(|input| node.step(now, input, out));
    node.settle(now, out);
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
        network: N,
        mut disk: D,
        hypervisor: H,
    ) -> Result<Self, Fatal> {
        let stored = disk.load()?;
        let node = Node::open(config, seed, stored, clock.now())?;
        Ok(Self::around(node, clock, network, disk, hypervisor))
    }

    /// Runs a node that exists already. The disk must have its content.
    pub fn around(node: Node, clock: C, mut network: N, disk: D, hypervisor: H) -> Self {
        // The node only reports changes of the directory, not the members that it has read from its disk.
        let members = node.members();
        if !members.is_empty() {
            network.directory(members);
        }
        Self {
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
            turns: 0,
            tape: None,
            digester: Digester::default(),
        }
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

    /// The notes of the newest turn.
    pub fn notes(&self) -> &[Noted] {
        &self.effects.notes
    }

    /// Takes a [checkpoint](Node::checkpoint), and records all turns from now on. Take the [tape](Self::tape)
    /// before. Returns None while a checkpoint is not possible.
    ///
    /// # Errors
    /// As [`Node::checkpoint`].
    pub fn checkpoint(&mut self, now: Now) -> Result<Option<Checkpoint>, CodecError> {
        let checkpoint = if self.writing { None } else { self.node.checkpoint(self.turns, now)? };
        if checkpoint.is_some() {
            self.tape.get_or_insert_default().clear();
        }
        Ok(checkpoint)
    }

    /// The recorded [frames](Frame). The caller has to remove them, or to end the recording with None.
    pub fn tape(&mut self) -> &mut Option<Vec<u8>> {
        &mut self.tape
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
                Poll::Ready(result) => self.record_write(result)?,
            }
            self.writing = false;
        }
        self.release();
        Ok(Turn::Done)
    }

    fn step_inputs(&mut self) -> bool {
        let now = self.clock.now();
        if self.inbox.is_empty() && self.node.deadline().is_none_or(|deadline| now.boot < deadline) {
            return false;
        }
        self.turns += 1;
        self.effects.notes.clear();
        self.effects.confidential.clear();
        let count = self.inbox.len().min(TURN_INPUTS_MAX);
        // First, so that the record has the turn in which the node panics.
        if let Some(tape) = &mut self.tape {
            Frame::write_began(tape, now, self.inbox.range(..count));
        }
        run_turn(&mut self.node, now, self.inbox.drain(..count), &mut self.effects);
        if let Some(tape) = &mut self.tape {
            let effects = self.digester.digests(&self.effects);
            Frame::Ended { confidential: std::mem::take(&mut self.effects.confidential), effects }
                .write(tape);
        }
        true
    }

    fn record_write(&mut self, result: Result<(), DiskError>) -> Result<(), DiskError> {
        if let Some(tape) = &mut self.tape {
            let at = self.clock.boot();
            let failed =
                |error: &DiskError| Frame::Failed { is_full: matches!(error, DiskError::Full { .. }) };
            result.as_ref().map_or_else(failed, |()| Frame::Written { at }).write(tape);
        }
        result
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
