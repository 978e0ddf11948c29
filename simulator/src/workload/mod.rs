//! The simulated clients: their requests, retries and answers.
//!
//! The `[workload]` table of a scenario configures them.

pub(crate) mod client;
pub(crate) mod draw;
pub mod history;
pub(crate) mod limits;
pub(crate) mod script;

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::error::RequestError;
use blixard_node::ids::{NodeId, RequestId, Revision, Ticket};
use blixard_node::request::{Read, Reply, Request, VmPage, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::time::Time;

pub use client::{Call, TwoAnswers};
pub use draw::PORTS;

use crate::engine::streams;
use crate::scenario;
use crate::workload::history::{Moment, Operation, Outcome};
use client::{Client, Shared, Step};
use script::Script;

/// The results of a call of [`Clients`]. The caller empties it.
#[derive(Debug, Default)]
pub struct Output {
    /// Requests to send.
    pub calls: Vec<Call>,
    /// Operations that ended, in this order.
    pub finished: Vec<Operation>,
    /// Requests with two different final answers. They violate exactly-once.
    pub contradictions: Vec<TwoAnswers>,
}

/// All clients. Each has at most one operation in progress.
#[derive(Debug)]
pub struct Clients {
    /// The number of clients, without guests.
    count: usize,
    seed: u64,
    names: Vec<VmName>,
    clients: Vec<Client>,
    script: Script,
    shared: Shared,
    /// The time of the next step of each client.
    wakes: BTreeSet<(Time, usize)>,
    planned: Vec<Option<Time>>,
    /// The client of each recent attempt.
    tickets: BTreeMap<Ticket, usize>,
    stopped: bool,
    /// The guests that need an answer of a certain node.
    insisting: BTreeMap<usize, NodeId>,
    /// The newest revision at which a session has expired.
    expired: Revision,
    counts: BTreeMap<(&'static str, &'static str), u64>,
}

/// The most attempts whose late answers are recognized.
const TICKETS_MAX: usize = 4_096;

impl Clients {
    /// Clients that begin at true time `from`. They execute the operations in `script`, or random
    /// ones if it is empty.
    #[must_use]
    pub fn new(config: &scenario::Workload, seed: u64, from: Time, script: &[scenario::Operation]) -> Self {
        let count = config.clients_that_work(script);
        let names = (0..config.vms).filter_map(|number| VmName::new(format!("vm-{number}")).ok()).collect();
        let shared = Shared { config: config.clone(), next_ticket: 1, order: 0, floor: Revision(0) };
        let mut clients = Self {
            count,
            seed,
            names,
            clients: Vec::new(),
            script: Script::new(count, seed, from, script),
            shared,
            wakes: BTreeSet::new(),
            planned: Vec::new(),
            tickets: BTreeMap::new(),
            stopped: false,
            insisting: BTreeMap::new(),
            expired: Revision(0),
            counts: BTreeMap::new(),
        };
        for number in 0..count {
            let rng = Rng::new(seed, streams::CLIENTS | number as u64);
            clients.clients.push(Client::new(number, rng, from));
            clients.planned.push(None);
            clients.rest(number, from, from);
            clients.plan(number);
        }
        clients
    }

    /// The time of the next [`Self::on_wake`].
    #[must_use]
    pub fn next_wake(&self) -> Option<Time> {
        self.wakes.first().map(|(at, _)| *at)
    }

    /// The number of operations that ended, by kind and outcome.
    #[must_use]
    pub fn counts(&self) -> &BTreeMap<(&'static str, &'static str), u64> {
        &self.counts
    }

    /// All operations so far, as a scenario would write them.
    #[must_use]
    pub fn recorded(&self) -> &[scenario::Operation] {
        self.script.recorded()
    }

    /// The number of clients that wait for an answer.
    #[must_use]
    pub fn busy(&self) -> usize {
        self.clients.iter().filter(|client| client.is_busy()).count()
    }

    /// Handles everything that is due at true time `now`. Clients ask any of `nodes`, running or
    /// not.
    pub fn on_wake(&mut self, now: Time, nodes: &[NodeId], out: &mut Output) {
        while let Some((at, number)) = self.wakes.first().copied()
            && at <= now
        {
            self.wakes.pop_first();
            self.planned[number] = None;
            if self.clients[number].is_idle() {
                self.begin(now, number, nodes, out);
            } else {
                let nodes = self.insisting.get(&number).map_or(nodes, std::slice::from_ref);
                let step = self.clients[number].wake(now, &mut self.shared, nodes);
                self.take(now, number, step, out);
            }
            self.plan(number);
        }
    }

    /// A node answered.
    pub fn on_reply(&mut self, now: Time, ticket: Ticket, reply: Reply, out: &mut Output) {
        self.answered(now, ticket, Some(reply), out);
    }

    /// The connection of an attempt broke: it may have taken effect or not.
    pub fn on_disconnect(&mut self, now: Time, ticket: Ticket, out: &mut Output) {
        self.answered(now, ticket, None, out);
    }

    /// From now on no client begins an operation. Those in progress continue.
    pub fn stop(&mut self) {
        self.stopped = true;
        for number in 0..self.clients.len() {
            self.clients[number].retire();
            self.plan(number);
        }
    }

    /// Ends the history. Operations in progress have an unknown outcome.
    pub fn finish(&mut self, now: Time, out: &mut Output) {
        for number in 0..self.clients.len() {
            if let Some(operation) = self.clients[number].abandon(now, &mut self.shared) {
                self.count(&operation);
                out.finished.push(operation);
            }
            self.clients[number].retire();
            self.plan(number);
        }
    }

    /// A write may take effect, even if each of its attempts is refused.
    pub(crate) fn may_take_effect(&mut self, write: RequestId) {
        self.clients.iter_mut().for_each(|client| client.may_take_effect(write));
    }

    /// Ends all operations with an unknown outcome, and ignores all later answers. The clients continue
    /// with other operations in the same sessions.
    pub fn restart(&mut self, now: Time, out: &mut Output) {
        self.tickets.clear();
        for number in 0..self.clients.len() {
            if let Some(operation) = self.clients[number].abandon(now, &mut self.shared) {
                self.count(&operation);
                self.rest(number, operation.invoked.at, now);
                out.finished.push(operation);
            }
            self.plan(number);
        }
    }

    /// The number of guests that wait for an answer. A guest is an additional client with one operation.
    #[must_use]
    pub fn guests_busy(&self) -> usize {
        self.clients[self.count..].iter().filter(|client| client.is_busy()).count()
    }

    /// Begins probes, after [`Self::stop`]: a linearizable list at each of `nodes`, and at the first one the
    /// creation of a VM `probe`. They are done when [`Self::busy`] is 0.
    pub fn probe(&mut self, now: Time, nodes: &[NodeId], out: &mut Output) {
        let page = VmPage { bytes_max: Some(VmPage::BYTES_MAX), without_payloads: true, after: None };
        for node in nodes {
            self.add_guest(now, *node, |_| draw::list(page.clone()), out);
        }
        if let (Some(node), Ok(name)) = (nodes.first(), VmName::new("probe")) {
            let spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }).into();
            self.write_once(now, *node, Write::CreateVm { name, spec }, out);
        }
    }

    /// Lets a guest send a write. After [`Self::stop`], guests ask only `node`, and never give up.
    pub fn write_once(&mut self, now: Time, node: NodeId, write: Write, out: &mut Output) {
        self.add_guest(now, node, |id| Request::Write { id, write }, out);
    }

    /// The requests that wait for an answer, each with the node that has to give it, if there is only one.
    pub fn waiting(&self) -> impl Iterator<Item = (&Request, Option<NodeId>)> {
        let clients = self.clients.iter().enumerate();
        clients.filter_map(|(number, client)| Some((client.request()?, self.insisting.get(&number).copied())))
    }

    /// The next place in the order of the clients' operations.
    pub fn moment(&mut self, now: Time) -> Moment {
        self.shared.moment(now)
    }

    fn add_guest(
        &mut self,
        now: Time,
        node: NodeId,
        request: impl FnOnce(RequestId) -> Request,
        out: &mut Output,
    ) {
        let number = self.clients.len();
        let stream = |which: u64| streams::PROBERS | streams::nth((number - self.count) as u64, which);
        let mut client = Client::new(number, Rng::new(self.seed, stream(1)), Time(0));
        client.born_at(self.shared.floor.max(self.expired));
        let request = request(client.next_id());
        let call = client.begin(now, &mut self.shared, request, node, Rng::new(self.seed, stream(2)));
        self.clients.push(client);
        self.planned.push(None);
        self.insisting.extend(self.stopped.then_some((number, node)));
        self.sent(number, call, out);
    }

    /// Lets another guest repeat an operation that has ended without an answer.
    fn insist(&mut self, now: Time, node: NodeId, operation: &Operation, out: &mut Output) {
        match (&operation.outcome, operation.request.clone()) {
            (Outcome::Answered(_), _) => {}
            (_, Request::Write { write, .. }) => self.write_once(now, node, write, out),
            (_, request) => self.add_guest(now, node, |_| request, out),
        }
    }

    fn begin(&mut self, now: Time, number: usize, nodes: &[NodeId], out: &mut Output) {
        if nodes.is_empty() {
            let until = now + self.shared.config.backoff.max;
            return self.clients[number].rest(until);
        }
        let client = &mut self.clients[number];
        let Some(mut next) = self.script.begin(number, now, nodes, &self.shared.config) else {
            return client.retire();
        };
        let name = self.names[next.vm as usize].clone();
        let request = draw::request(&self.shared.config, next.call, name, client, &mut next.rng);
        let call = client.begin(now, &mut self.shared, request, nodes[next.to], next.rng);
        self.sent(number, call, out);
    }

    /// Schedules the next operation of a client. Its last one began at `last`.
    fn rest(&mut self, number: usize, last: Time, now: Time) {
        let client = &mut self.clients[number];
        if number >= self.count {
            return client.retire();
        }
        match self.script.next_at(number, last, &self.shared.config, client.rng()) {
            Some(until) => client.rest(until.max(now)),
            None => client.retire(),
        }
    }

    fn answered(&mut self, now: Time, ticket: Ticket, reply: Option<Reply>, out: &mut Output) {
        let Some(number) = self.tickets.get(&ticket).copied() else { return };
        if let Some(Err(RequestError::SessionExpired { floor })) = reply {
            self.expired = self.expired.max(floor);
        }
        let step = self.clients[number].answered(now, &mut self.shared, ticket, reply);
        self.take(now, number, step, out);
        self.plan(number);
    }

    fn take(&mut self, now: Time, number: usize, step: Step, out: &mut Output) {
        if let Some(call) = step.call {
            self.sent(number, call, out);
        }
        if let Some(operation) = step.finished {
            self.count(&operation);
            self.rest(number, operation.invoked.at, now);
            if let Some(node) = self.insisting.remove(&number) {
                self.insist(now, node, &operation, out);
            }
            out.finished.push(operation);
            if self.stopped {
                self.clients[number].retire();
            }
        }
        if let Some(contradiction) = step.contradiction {
            out.contradictions.push(*contradiction);
        }
    }

    fn sent(&mut self, number: usize, call: Call, out: &mut Output) {
        self.tickets.insert(call.ticket, number);
        if self.tickets.len() > TICKETS_MAX {
            self.tickets.pop_first();
        }
        out.calls.push(call);
        self.plan(number);
    }

    fn plan(&mut self, number: usize) {
        let wanted = self.clients[number].wake_at();
        let planned = &mut self.planned[number];
        if *planned == wanted {
            return;
        }
        if let Some(at) = planned.take() {
            self.wakes.remove(&(at, number));
        }
        if let Some(at) = wanted {
            self.wakes.insert((at, number));
        }
        *planned = wanted;
    }

    fn count(&mut self, operation: &Operation) {
        *self.counts.entry((kind_of(&operation.request), operation.outcome.name())).or_default() += 1;
    }
}

/// The word for a request's kind, one of [`OPERATIONS`](crate::trace::words::OPERATIONS).
#[must_use]
pub fn kind_of(request: &Request) -> &'static str {
    match request {
        Request::Write { write, .. } => write_of(write).0,
        Request::Read { read, .. } => match read {
            Read::GetVm { .. } => "get",
            Read::ListVms(_) => "list",
            Read::VmEvents { .. } => "events",
            Read::ClusterStatus => "status",
            Read::Volumes { .. } => "volumes",
            Read::People => "people",
            Read::Changes { .. } => "changes",
            Read::Caller => "caller",
            Read::Route(_) => "route",
            Read::ChangedSecrets { .. } => "changed-secrets",
        },
        Request::TransferLeader { .. } => "transfer",
        Request::Backup { .. } => "backup",
    }
}

/// The word for a write's kind, and the VM that it changes.
pub(crate) fn write_of(write: &Write) -> (&'static str, Option<&VmName>) {
    match write {
        Write::CreateVm { name, .. } => ("create", Some(name)),
        Write::StartVm { name, .. } => ("start", Some(name)),
        Write::StopVm { name, .. } => ("stop", Some(name)),
        Write::DeleteVm { name, .. } => ("delete", Some(name)),
        Write::UpdateVm { name, .. } => ("update", Some(name)),
        Write::ApplyVm { name, .. } => ("apply", Some(name)),
        Write::PauseVm { name, paused, .. } => (if *paused { "pause" } else { "resume" }, Some(name)),
        Write::CordonHost { .. } => ("cordon", None),
        Write::RemoveHost { .. } => ("remove", None),
        Write::Grant { .. } => ("grant", None),
        Write::Revoke { .. } => ("revoke", None),
        Write::LogIn { .. } => ("log-in", None),
        Write::MarkHostLost { .. } => ("mark-lost", None),
        Write::MoveVm { name, .. } => ("move", Some(name)),
        Write::ChooseVolumes { name, .. } => ("choose-volumes", Some(name)),
        Write::SetRecoveryKey { .. } => ("recovery-key", None),
    }
}

#[cfg(test)]
mod tests;
