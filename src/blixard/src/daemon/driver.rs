//! Runs a node's turn loop: collects inputs, sleeps until the node's deadline, and sends answers.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_node::OpenError;
use blixard_node::effects::Event;
use blixard_node::ids::Ticket;
use blixard_node::input::Input;
use blixard_node::request::Reply;
use blixard_runtime::turn::TURN_INPUTS_MAX;
use blixard_runtime::{Clock, Disk, Fatal, Hypervisor, Network, Runtime, Turn};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::events;
use crate::mailbox::{Delivery, LOOKS_MAX, Look, Mailbox, PendingRequest};

/// The pause between two looks at an unfinished disk write. Disks do not notify.
const DISK_POLL: Duration = Duration::from_micros(200);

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
pub(super) struct Driver<C, N, D, H> {
    runtime: Runtime<C, N, D, H>,
    mailbox: Mailbox,
    waiting: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    next_ticket: u64,
    /// The memory of the messages in the current turn, and in the next one.
    rooms: [Vec<OwnedSemaphorePermit>; 2],
}

impl<C: Clock, N: Network, D: Disk, H: Hypervisor> Driver<C, N, D, H> {
    pub(super) fn new(runtime: Runtime<C, N, D, H>, mailbox: Mailbox) -> Self {
        Self { runtime, mailbox, waiting: BTreeMap::new(), next_ticket: 0, rooms: Default::default() }
    }

    /// Runs until the node retires, is refused, is too old for the cluster, or its disk fails.
    pub(super) async fn run(mut self) -> Result<End, Fatal> {
        loop {
            self.collect_inputs();
            if !self.runtime.is_writing() {
                self.rooms.swap(0, 1);
            }
            let began = self.runtime.clock().now().boot;
            match self.runtime.turn()? {
                Turn::Idle => {
                    if !self.wait().await {
                        return Ok(End::Abandoned);
                    }
                }
                Turn::Writing => tokio::time::sleep(DISK_POLL).await,
                Turn::Done => {
                    self.mailbox.metrics.turn_took(self.runtime.clock().now().boot.since(began));
                    if let Some(end) = self.release() {
                        return end;
                    }
                    // The loop may never be idle, but other tasks on this thread must run too.
                    tokio::task::yield_now().await;
                }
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
        // Changes count once they are on disk, so looks wait for a write.
        if !self.runtime.is_writing() {
            for _ in 0..LOOKS_MAX {
                let Ok(look) = self.mailbox.looks.try_recv() else { break };
                self.look(look);
            }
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
        self.rooms[1].extend(room);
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
            () = tokio::time::sleep(sleep) => {}
        }
        true
    }

    /// Sends the answers of a turn and logs its events. Returns the result if the node has ended.
    fn release(&mut self) -> Option<Result<End, Fatal>> {
        self.rooms[0].clear();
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
