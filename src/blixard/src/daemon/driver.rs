//! Runs a node's turn loop: collects inputs, sleeps until the node's deadline, and sends answers.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use blixard_node::OpenError;
use blixard_node::effects::Event;
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::notes::Note;
use blixard_node::request::Reply;
use blixard_runtime::turn::TURN_INPUTS_MAX;
use blixard_runtime::{Clock, Disk, Fatal, Hypervisor, Network, Runtime, Turn};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, Sleep};

use super::disk_thread::DeferredDisk;
use super::events;
use super::recording::Recording;
use crate::mailbox::{Delivery, LOOKS_MAX, Look, Mailbox, PendingRequest};
use crate::recorder::Recorder;

/// The longest sleep. The runtime's timers do not count the time while suspended, but the node's
/// clock does.
const SLEEP_MAX: Duration = Duration::from_millis(500);

/// Why a turn loop ended without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// It was asked to end, and has tried to transfer leadership.
    Retired,
    /// The cluster refuses the node.
    Refused { reason: String },
    /// All senders of inputs are gone.
    Abandoned,
}

/// A runtime and the clients that wait for its answers.
pub(super) struct Driver<C: Clock, N: Network, D: Disk, H: Hypervisor> {
    runtime: Runtime<C, N, DeferredDisk<D>, H>,
    mailbox: Mailbox,
    recording: Recording,
    waiting: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    next_ticket: u64,
    /// Kept between turns, because moving a timer to a later time costs far less than a new one.
    timer: Pin<Box<Sleep>>,
    /// The memory of the messages in the current turn.
    rooms: Vec<OwnedSemaphorePermit>,
}

/// The record gets the last turn too, if the node has panicked in it or its write has failed.
impl<C: Clock, N: Network, D: Disk, H: Hypervisor> Drop for Driver<C, N, D, H> {
    fn drop(&mut self) {
        self.recording.turns(self.runtime.tape());
    }
}

impl<C: Clock, N: Network, D: Disk + Send + 'static, H: Hypervisor> Driver<C, N, D, H> {
    pub(super) fn new(
        runtime: Runtime<C, N, DeferredDisk<D>, H>,
        mailbox: Mailbox,
        recorder: Option<Recorder>,
    ) -> Self {
        let timer = Box::pin(tokio::time::sleep(SLEEP_MAX));
        let recording = Recording(recorder);
        Self {
            runtime,
            mailbox,
            recording,
            timer,
            waiting: BTreeMap::new(),
            next_ticket: 0,
            rooms: Vec::new(),
        }
    }

    /// Runs until the node retires, is refused, is too old for the cluster, or its disk fails.
    pub(super) async fn run(mut self) -> Result<End, Fatal> {
        let earlier = self.recording.0.as_ref().and_then(Recorder::earlier);
        self.recording.note(&self.runtime, Note::Started { earlier });
        let ended = self.turns().await;
        let reason = match &ended {
            Ok(End::Retired | End::Abandoned) => "it was asked to".into(),
            Ok(End::Refused { reason }) => format!("the cluster refused it: {reason}"),
            Err(fatal) => fatal.to_string(),
        };
        self.recording.note(&self.runtime, Note::Ended { reason });
        ended
    }

    async fn turns(&mut self) -> Result<End, Fatal> {
        let mut has_waited = false;
        loop {
            self.recording.checkpoint(&mut self.runtime);
            self.collect_inputs();
            let began = self.runtime.clock().now().boot;
            let mut turn = self.runtime.turn()?;
            while turn == Turn::Writing {
                self.runtime.disk().write().await;
                turn = self.runtime.turn()?;
            }
            if turn == Turn::Idle {
                if !self.wait().await {
                    return Ok(End::Abandoned);
                }
                has_waited = true;
                continue;
            }
            self.mailbox.metrics.turn_took(self.runtime.clock().now().boot.since(began));
            if let Some(end) = self.release() {
                return end;
            }
            // The loop may never be idle, but other tasks on this thread must run too.
            if !std::mem::take(&mut has_waited) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Collects inputs for the next turn. Completions of the hypervisor come first, then messages:
    /// both keep leases alive, also during a flood of requests.
    fn collect_inputs(&mut self) {
        while self.runtime.inbox().len() < TURN_INPUTS_MAX {
            let Ok(input) = self.mailbox.hypervisor.try_recv() else { break };
            self.runtime.push(input);
        }
        for _ in 0..LOOKS_MAX {
            let Ok(look) = self.mailbox.looks.try_recv() else { break };
            self.look(look);
        }
        if self.mailbox.retire.try_recv().is_ok() {
            self.runtime.push(Input::ShutDown);
        }
        if let Ok(members) = self.mailbox.found.try_recv() {
            self.runtime.push(Input::Discovered { members });
        }
        // Messages fill at most half of a turn, so that a flood of them leaves room for requests.
        while self.runtime.inbox().len() < TURN_INPUTS_MAX / 2 {
            let Ok(delivery) = self.mailbox.messages.try_recv() else { break };
            self.push_message(delivery);
        }
        while self.runtime.inbox().len() < TURN_INPUTS_MAX {
            let Ok(request) = self.mailbox.requests.try_recv() else { break };
            self.push_request(request);
        }
    }

    fn push_message(&mut self, Delivery { message, credentials, room }: Delivery) {
        self.rooms.extend(room);
        self.runtime.push(Input::Deliver(Box::new(message), credentials));
    }

    fn push_request(&mut self, PendingRequest { caller, request, reply }: PendingRequest) {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.waiting.insert(ticket, reply);
        self.runtime.push(Input::Request { ticket, caller, request: Box::new(request) });
    }

    fn look(&self, look: Look) {
        look.at(self.runtime.node(), self.runtime.clock().now().boot);
    }

    /// Sleeps until an input arrives or the node's deadline. False if no more inputs can arrive.
    async fn wait(&mut self) -> bool {
        let now = self.runtime.clock().now().boot;
        let sleep = match self.runtime.deadline() {
            Some(deadline) => Duration::from_nanos(deadline.since(now).as_nanos()).min(SLEEP_MAX),
            None => SLEEP_MAX,
        };
        self.timer.as_mut().reset(Instant::now() + sleep);
        tokio::select! {
            biased;
            input = self.mailbox.hypervisor.recv() => match input {
                Some(input) => self.runtime.push(input),
                None => return false,
            },
            message = self.mailbox.messages.recv() => match message {
                Some(delivery) => self.push_message(delivery),
                None => return false,
            },
            request = self.mailbox.requests.recv() => match request {
                Some(request) => self.push_request(request),
                None => return false,
            },
            Some(look) = self.mailbox.looks.recv() => self.look(look),
            Some(members) = self.mailbox.found.recv() => self.runtime.push(Input::Discovered { members }),
            Some(()) = self.mailbox.retire.recv() => self.runtime.push(Input::ShutDown),
            () = &mut self.timer => {}
        }
        true
    }

    /// Sends the answers of a turn and logs its events. Returns the result if the node has ended.
    fn release(&mut self) -> Option<Result<End, Fatal>> {
        self.rooms.clear();
        self.recording.turns(self.runtime.tape());
        self.recording.notes(self.runtime.notes());
        let guests = || self.runtime.node().guests();
        if !guests().eq(self.mailbox.guests.borrow().iter()) {
            self.mailbox.guests.send_replace(guests().cloned().collect());
        }
        for (ticket, reply) in self.runtime.take_replies() {
            if let Some(client) = self.waiting.remove(&ticket) {
                // Fails if the client is gone.
                let _ = client.send(reply);
            }
        }
        let mut end = None;
        for event in self.runtime.take_events() {
            events::log(&event);
            self.mailbox.metrics.count(&event);
            match event {
                Event::ReadyToShutDown => end = Some(Ok(End::Retired)),
                Event::Refused { reason } => end = Some(Ok(End::Refused { reason })),
                // The same error as when the node opens a store above its level.
                Event::BelowLevel { cluster, own } => {
                    end = Some(Err(OpenError::BelowLevel { cluster, own }.into()));
                }
                _ => {}
            }
        }
        end
    }
}
