//! The operator: removes members, cordons hosts and transfers leadership. It repeats each request
//! until the cluster has done it.

use blixard_node::error::RequestError;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::request::{Reply, Request, Response, Write};
use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::host::Presence;
use super::{Cluster, ClusterEvent};
use crate::engine::{Event, NEVER, Simulation};
use crate::trace::Kind;

/// The operator's first ticket. The clients' tickets count from 1.
const TICKETS: u64 = 1 << 62;
/// The time between two attempts at a task.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The number of attempts after which the operator gives up on a task. Expired sessions do not count.
const TRIES_MAX: u32 = 60;
/// Why hosts are cordoned.
const REASON: &str = "a fault";
/// The number of "busy" answers after which the operator powers the member off, so that its VMs
/// move.
const BUSY_MAX: u32 = 2;

/// A task of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Cordons or uncordons a host.
    Cordon { node: NodeId, cordoned: bool },
    /// Removes a member. If its host still exists, the host becomes a spare.
    Remove { node: NodeId, host: Option<usize> },
    /// Tells the cluster that a host is off.
    MarkLost { node: NodeId },
    /// The same for a host that comes back. It stays off until the cluster has confirmed that.
    DeclareOff { node: NodeId },
    /// Transfers leadership.
    TransferLeader { to: Option<NodeId> },
}

#[derive(Debug)]
struct OpenTask {
    task: Task,
    id: RequestId,
    /// The reason sent with a cordon. Empty if the cluster is below the feature level that knows
    /// reasons.
    reason: &'static str,
    ticket: Ticket,
    due: u64,
    tries: u32,
    /// The attempts that were refused because of an expired session.
    expired: u32,
    busy: u32,
}

#[derive(Debug)]
pub(super) struct Operator {
    rng: Rng,
    tasks: Vec<OpenTask>,
    next_ticket: u64,
    /// The highest revision seen in an answer.
    known: Revision,
    at: u64,
}

impl Operator {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, tasks: Vec::new(), next_ticket: TICKETS, known: Revision(0), at: NEVER }
    }

    pub(super) fn owns(&self, ticket: Ticket) -> bool {
        ticket.0 >= TICKETS
    }

    /// Drops the tasks that would change the members.
    pub(super) fn forget_member_changes(&mut self) {
        self.tasks
            .retain(|open| matches!(open.task, Task::Cordon { cordoned: false, .. } | Task::MarkLost { .. }));
    }

    pub(super) fn keeps_off(&self, node: NodeId) -> bool {
        self.tasks.iter().any(|open| open.task == Task::DeclareOff { node })
    }

    pub(super) fn forget_all(&mut self) {
        self.tasks.clear();
    }

    fn new_request_id(&mut self) -> RequestId {
        // Each task has its own session, because tasks may finish in any order.
        RequestId { client: ClientId(self.rng.u64()), sequence: 1, born: self.known }
    }
}

impl Simulation<'_, Cluster> {
    /// Gives the operator a task.
    pub(super) fn ask_operator(&mut self, task: Task) {
        let now = self.now.get();
        let id = self.system.operator.new_request_id();
        let open =
            OpenTask { task, id, reason: REASON, ticket: Ticket(0), due: now, tries: 0, expired: 0, busy: 0 };
        self.system.operator.tasks.push(open);
        self.plan_operator();
    }

    fn plan_operator(&mut self) {
        if let Some(due) = self.system.operator.tasks.iter().map(|task| task.due).min()
            && due < self.system.operator.at
        {
            self.system.operator.at = due.max(self.now.get());
            self.queue.push(self.system.operator.at, Event::System(ClusterEvent::Operator));
        }
    }

    pub(super) fn on_operator(&mut self) {
        let now = self.now.get();
        if self.system.operator.at != now {
            return;
        }
        self.system.operator.at = NEVER;
        let mut asks = Vec::new();
        let operator = &mut self.system.operator;
        operator.tasks.retain(|task| task.tries < TRIES_MAX + task.expired);
        for task in operator.tasks.iter_mut().filter(|task| task.due <= now) {
            task.due = now + RETRY_AFTER.0;
            task.tries += 1;
            task.ticket = Ticket(operator.next_ticket);
            operator.next_ticket += 1;
            if let Some(to) = operator.rng.pick(&self.system.askable).copied() {
                asks.push((to, task.ticket, task.task, (task.id, task.reason), task.tries));
            }
        }
        for (to, ticket, task, id, tries) in asks {
            let (what, node, request) = request_of(task, id);
            self.log(Kind::Operator, None, [what, node, u64::from(tries)]);
            self.ask(to, ticket, 0, request);
        }
        self.plan_operator();
    }

    pub(super) fn on_operator_reply(&mut self, ticket: Ticket, reply: Option<Reply>) {
        let Some(place) = self.system.operator.tasks.iter().position(|task| task.ticket == ticket) else {
            return;
        };
        let (Some(reply), wanted) = (reply, self.system.operator.tasks[place].task) else { return };
        let done = match reply {
            Ok(Response::Written { revision, .. }) => {
                self.system.operator.known = self.system.operator.known.max(revision);
                true
            }
            Ok(_) => true,
            Err(RequestError::HostNotLost { .. }) => {
                let id = self.system.operator.new_request_id();
                self.system.operator.tasks[place].id = id;
                return;
            }
            Err(RequestError::HostBusy { .. }) => {
                let id = self.system.operator.new_request_id();
                let task = &mut self.system.operator.tasks[place];
                task.busy += 1;
                // The cluster remembers this answer for the request ID. The next attempt needs a
                // new one.
                task.id = id;
                if task.busy == BUSY_MAX
                    && let Task::Remove { node, host: Some(host) } = wanted
                {
                    self.power_off(host, node);
                }
                return;
            }
            Err(RequestError::SessionExpired { floor }) => {
                self.system.operator.known = self.system.operator.known.max(floor);
                let id = self.system.operator.new_request_id();
                // At once: with few sessions, those of other tasks would soon replace this one again.
                let now = self.now.get();
                let task = &mut self.system.operator.tasks[place];
                (task.id, task.due) = (id, now);
                task.expired += 1;
                return self.plan_operator();
            }
            Err(RequestError::BelowLevel { .. }) => {
                let id = self.system.operator.new_request_id();
                let task = &mut self.system.operator.tasks[place];
                (task.id, task.reason) = (id, "");
                return;
            }
            Err(RequestError::HostNotFound { .. }) => true,
            Err(error) if error.is_transient() => return,
            Err(_) => false,
        };
        if let (true, Task::Remove { node, host: Some(host) }) = (done, wanted)
            && self.hosts[host].node == node
            && !self.may_lose(host)
        {
            // The member is removed but still votes. Its disk is needed until the membership change
            // is complete.
            return;
        }
        self.system.operator.tasks.remove(place);
        let unused = RequestId { client: ClientId(0), sequence: 0, born: Revision(0) };
        let node = request_of(wanted, (unused, "")).1;
        self.log(Kind::Operator, None, [if done { 4 } else { 5 }, node, 0]);
        if let (true, Task::Remove { node, host: Some(host) }) = (done, wanted) {
            self.make_spare(host, node);
        }
    }

    fn power_off(&mut self, host: usize, node: NodeId) {
        if self.hosts[host].node == node && self.may_lose(host) {
            self.lose_power(host);
            self.note_lost(node, "its host was powered off to remove it");
            self.set_presence(host, Presence::Gone);
        }
    }

    fn make_spare(&mut self, host: usize, node: NodeId) {
        if self.hosts[host].node == node {
            self.note_lost(node, "it was removed");
            self.replace_disk(host);
            self.set_presence(host, Presence::Spare);
        }
    }
}

fn request_of(task: Task, (id, reason): (RequestId, &str)) -> (u64, u64, Request) {
    match task {
        Task::Cordon { node, cordoned } => {
            let what = if cordoned { 0 } else { 1 };
            let reason = if cordoned { reason.to_owned() } else { String::new() };
            (what, node.0, Request::Write { id, write: Write::CordonHost { node, cordoned, reason } })
        }
        Task::Remove { node, .. } => (2, node.0, Request::Write { id, write: Write::RemoveHost { node } }),
        Task::MarkLost { node } | Task::DeclareOff { node } => {
            (6, node.0, Request::Write { id, write: Write::MarkHostLost { node } })
        }
        Task::TransferLeader { to } => (3, to.map_or(0, |to| to.0), Request::TransferLeader { to }),
    }
}
