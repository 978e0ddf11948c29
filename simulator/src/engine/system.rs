//! The interface between the engine and a system under test.

use blixard_node::ids::{NodeId, Ticket};
use blixard_node::time::Duration;

use super::fault_schedule::FaultRng;
use super::report::Report;
use super::{Effect, Simulation};
use crate::scenario::{Fault, FaultKind, Outcome, RareEvent, Trigger};
use crate::trace::violation::Violation;

/// How a run ended. The text says why nothing can be concluded.
pub(crate) type Ending = (Outcome, Option<String>);

/// A system that the engine runs. It defines the processes, the messages, and its own events and
/// faults.
///
/// The functions get the whole simulation, so that they can reach the queue, the links and all
/// hosts.
pub(crate) trait System: Sized {
    /// A running process.
    type Process;
    /// The system's part of a host: backends, schedules, flags.
    type Host;
    /// A message between nodes.
    type Message: Clone;
    /// A client's request.
    type Request;
    /// An answer to a client.
    type Reply: Clone;
    /// An event that only this system has.
    type Event;
    /// How to end a lasting fault that only this system has.
    type Undo;

    /// Adds the hosts and starts their processes. True time is 0.
    fn begin(sim: &mut Simulation<'_, Self>);

    /// The warm-up is over.
    fn begin_safety_phase(_sim: &mut Simulation<'_, Self>) {}

    /// The safety phase is over. Lasting faults are still active.
    fn end_safety_phase(_sim: &mut Simulation<'_, Self>) {}

    /// Heals the system and waits for it to recover, until true time `end`.
    fn recover(sim: &mut Simulation<'_, Self>, end: u64) -> Ending;

    /// Adds what only the system knows to the report.
    fn complete_report(sim: &mut Simulation<'_, Self>, report: &mut Report);

    /// The first violation that the system's own checkers found.
    fn violation(&self) -> Option<&Violation> {
        None
    }

    /// Handles one of the system's own events.
    fn handle(sim: &mut Simulation<'_, Self>, event: Self::Event);

    // Messages and clients.

    /// The numbers of a message in the trace: kind, term, index, count and commit index. `id` is
    /// the message's place among all.
    fn trace_message(
        sim: &mut Simulation<'_, Self>,
        from: usize,
        id: u64,
        message: &Self::Message,
    ) -> [u64; 5];

    /// The rare event that may lose this message.
    fn rare_loss(_message: &Self::Message) -> Option<RareEvent> {
        None
    }

    /// The network will deliver this message more than once.
    fn duplicated(_sim: &mut Simulation<'_, Self>, _message: &Self::Message) {}

    /// The length of a message on the network, in bytes.
    fn message_len(_message: &Self::Message) -> u64 {
        0
    }

    /// Encodes and decodes a message.
    ///
    /// # Errors
    ///
    /// The result is another message.
    fn through_codec(message: Self::Message) -> Result<Self::Message, String> {
        Ok(message)
    }

    /// A message arrives: from the first host at the second, for the node `to`.
    fn deliver(
        sim: &mut Simulation<'_, Self>,
        hosts: (usize, usize),
        to: NodeId,
        id: u64,
        message: Box<Self::Message>,
    );

    /// A client's request arrives at a host, for the node `to`.
    fn request(
        sim: &mut Simulation<'_, Self>,
        host: usize,
        to: NodeId,
        ticket: Ticket,
        request: Box<Self::Request>,
    );

    /// A client gets its answer. None means that the connection broke.
    fn reply(sim: &mut Simulation<'_, Self>, ticket: Ticket, reply: Option<Box<Self::Reply>>);

    // Processes.

    /// Starts a process on a host that has none.
    fn start(sim: &mut Simulation<'_, Self>, host: usize);

    /// Kills the process on a host, if there is one. The engine starts the next.
    fn kill(sim: &mut Simulation<'_, Self>, host: usize);

    /// The process or its host was paused and may run again.
    fn resume(sim: &mut Simulation<'_, Self>, host: usize);

    /// The host's disk no longer stalls.
    fn resume_disk(_sim: &mut Simulation<'_, Self>, _host: usize) {}

    /// The host's clock runs at another rate: wake-ups that were scheduled by the old rate are
    /// void.
    fn clock_changed(sim: &mut Simulation<'_, Self>, host: usize);

    // Faults.

    /// Whether faults may affect this host.
    fn takes_part(_sim: &Simulation<'_, Self>, _host: usize) -> bool {
        true
    }

    /// The term in which this host's node considers itself the leader.
    fn leads(sim: &Simulation<'_, Self>, host: usize) -> Option<u64>;

    /// Whether the node on this host votes.
    fn is_voter(sim: &Simulation<'_, Self>, host: usize) -> bool;

    /// Whether the node on this host has a replica and does not vote yet.
    fn is_learner(_sim: &Simulation<'_, Self>, _host: usize) -> bool {
        false
    }

    /// Whether the system reports this trigger. A fault with another trigger does not wait for it.
    fn has_trigger(trigger: Trigger) -> bool;

    /// Applies a fault of a kind that the engine does not know, and adds the drawn values to it.
    fn apply_fault(
        _sim: &mut Simulation<'_, Self>,
        _fault: &mut Fault,
        _lasts: Duration,
        _rng: &mut FaultRng,
    ) -> Effect<Self> {
        None
    }

    /// A fault was applied to these hosts, a bit mask.
    fn fault_applied(_sim: &mut Simulation<'_, Self>, _kind: FaultKind, _hosts: u64) {}

    /// Ends a fault of [`System::apply_fault`].
    fn undo_fault(sim: &mut Simulation<'_, Self>, undo: Self::Undo);
}

/// An event in the queue. `life` is the process it is meant for: a later process on the host
/// ignores it.
pub(crate) enum Event<S: System> {
    /// A message arrives from the host `from`.
    Deliver { from: u16, host: u16, to: NodeId, id: u64, message: Box<S::Message> },
    /// A client's request arrives.
    Request { host: u16, to: NodeId, ticket: Ticket, request: Box<S::Request> },
    /// A client gets its answer. None means that the connection broke.
    Reply { ticket: Ticket, reply: Option<Box<S::Reply>> },
    /// A process starts.
    Start { host: u16, life: u32 },
    /// A process dies, unless it died earlier at the crash point that was armed.
    Die { host: u16, life: u32 },
    /// A fault is due.
    Fault { number: u32 },
    /// The trigger of a fault has happened on this host.
    TriggeredFault { number: u32, host: u16 },
    /// A fault is over.
    FaultOver { slot: u32 },
    /// An event that only the system knows.
    System(S::Event),
}
