//! The input queues of a node's turn loop: [`NodeHandle`] has the senders, [`Mailbox`] the
//! receivers.

use std::fmt;
use std::sync::Arc;

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::error::RequestError;
use blixard_node::hypervisor::Guest;
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::member::Member;
use blixard_node::message::Message;
use blixard_node::request::{Reply, Request};
use blixard_node::status::NodeStatus;
use blixard_node::time::Time;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use crate::hypervisor::Sink;
use crate::metrics::Metrics;

/// The length of the queues of messages and of requests. If the queue is full, a message waits in
/// its connection, and a request is refused.
const QUEUE_MAX: usize = 4_096;

/// The number of [looks](Look) that are queued. Others wait.
pub(crate) const LOOKS_MAX: usize = 64;

/// Reads something from the node between two turns.
pub(crate) struct Look(Box<dyn Read>);

trait Read: FnOnce(&Node, Time) + Send {}

impl<F: FnOnce(&Node, Time) + Send> Read for F {}

impl Look {
    pub(crate) fn at(self, node: &Node, now: Time) {
        (self.0)(node, now);
    }
}

impl fmt::Debug for Look {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Look").finish_non_exhaustive()
    }
}

/// A client's request, and the channel for its answer.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) caller: Caller,
    pub(crate) request: Request,
    pub(crate) reply: oneshot::Sender<Reply>,
}

/// A message of another node.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) message: Message,
    pub(crate) credentials: Credentials,
    /// The memory of the message, which is free when the node has handled it.
    pub(crate) room: Option<OwnedSemaphorePermit>,
}

/// The receivers of all inputs of a turn loop.
#[derive(Debug)]
pub(crate) struct Mailbox {
    pub(crate) messages: mpsc::Receiver<Delivery>,
    pub(crate) requests: mpsc::Receiver<PendingRequest>,
    pub(crate) looks: mpsc::Receiver<Look>,
    /// Unbounded, because the hypervisor's threads must neither wait nor lose anything. The node
    /// limits how many operations it starts.
    pub(crate) hypervisor: mpsc::UnboundedReceiver<Input>,
    pub(crate) found: mpsc::Receiver<Vec<Member>>,
    pub(crate) retire: mpsc::Receiver<()>,
    pub(crate) guests: watch::Sender<Vec<Arc<Guest>>>,
    pub(crate) metrics: Metrics,
}

/// The senders of a [`Mailbox`].
#[derive(Clone, Debug)]
pub struct NodeHandle {
    messages: mpsc::Sender<Delivery>,
    requests: mpsc::Sender<PendingRequest>,
    looks: mpsc::Sender<Look>,
    hypervisor: mpsc::UnboundedSender<Input>,
    found: mpsc::Sender<Vec<Member>>,
    retire: mpsc::Sender<()>,
    guests: watch::Receiver<Vec<Arc<Guest>>>,
    metrics: Metrics,
}

impl NodeHandle {
    pub(crate) fn new() -> (Self, Mailbox) {
        let (messages, messages_in) = mpsc::channel(QUEUE_MAX);
        let (requests, requests_in) = mpsc::channel(QUEUE_MAX);
        let (looks, looks_in) = mpsc::channel(LOOKS_MAX);
        let (hypervisor, hypervisor_in) = mpsc::unbounded_channel();
        let (found, found_in) = mpsc::channel(1);
        let (retire, retire_in) = mpsc::channel(1);
        let (guests_out, guests) = watch::channel(Vec::new());
        let metrics = Metrics::default();
        let mailbox = Mailbox {
            messages: messages_in,
            requests: requests_in,
            looks: looks_in,
            hypervisor: hypervisor_in,
            found: found_in,
            retire: retire_in,
            guests: guests_out,
            metrics: metrics.clone(),
        };
        (Self { messages, requests, looks, hypervisor, found, retire, guests, metrics }, mailbox)
    }

    /// The [guests](Node::guests) of this host, as of the last turn.
    #[must_use]
    pub fn guests(&self) -> watch::Receiver<Vec<Arc<Guest>>> {
        self.guests.clone()
    }

    /// The metrics of the daemon.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The number of messages and of requests that wait for the node.
    #[must_use]
    pub fn queued(&self) -> [(&'static str, u64); 2] {
        let messages = self.messages.max_capacity() - self.messages.capacity();
        let requests = self.requests.max_capacity() - self.requests.capacity();
        [("messages", messages as u64), ("requests", requests as u64)]
    }

    /// Sends a request to the node and waits for the answer. The node answers within its own time
    /// limits.
    pub async fn request(&self, caller: Caller, request: Request) -> Reply {
        let timed = self.metrics.request(&request);
        timed.ended(self.send(caller, request).await)
    }

    async fn send(&self, caller: Caller, request: Request) -> Reply {
        let (reply, answer) = oneshot::channel();
        match self.requests.try_send(PendingRequest { caller, request, reply }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                let what = "this member's queue of requests".into();
                return Err(RequestError::Overloaded { what, max: QUEUE_MAX as u64 });
            }
            // The node never saw the request, so it had no effect.
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(RequestError::NoLeader),
        }
        answer.await.unwrap_or_else(|_| {
            Err(RequestError::Unknown { reason: "the asked member is shutting down".into() })
        })
    }

    /// The node's own view of the cluster, without asking others. None if the node has ended.
    pub async fn status(&self) -> Option<NodeStatus> {
        self.look(NodeStatus::of).await
    }

    /// Reads something from the node, which does nothing else meanwhile. None if the node has ended.
    pub(crate) async fn look<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node, Time) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let look = Look(Box::new(move |node, now| {
            // Fails if the caller is gone.
            let _ = reply.send(read(node, now));
        }));
        self.looks.send(look).await.ok()?;
        answer.await.ok()
    }

    /// Delivers a peer's message. Waits while the queue is full. False if the node has ended.
    pub(crate) async fn deliver(&self, delivery: Delivery) -> bool {
        self.messages.send(delivery).await.is_ok()
    }

    /// Passes on members that discovery has found.
    pub fn found(&self, members: Vec<Member>) {
        // If the node has not read the last ones yet, the next round of discovery finds these
        // again.
        let _ = self.found.try_send(members);
    }

    /// Asks the node to transfer leadership and end.
    pub fn retire(&self) {
        // Fails if the node was asked already.
        let _ = self.retire.try_send(());
    }

    /// The queue for completions and events of hypervisors.
    pub(crate) fn sink(&self) -> Sink {
        let hypervisor = self.hypervisor.clone();
        Arc::new(move |input| {
            // Fails only if the node has ended. The next one asks the hypervisor which VMs run.
            let _ = hypervisor.send(input);
        })
    }
}
