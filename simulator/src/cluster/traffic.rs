//! The inputs of the cluster's processes: messages, requests of clients, and answers and events of
//! hypervisors.

use blixard_node::access::Caller;
use blixard_node::codec::{decode_message, encode_message};
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::member::Peer;
use blixard_node::message::{Body, Message};
use blixard_node::request::{Reply, Request, Response, Write};
use blixard_node::spec::VmName;
use blixard_node::state::Vm;
use blixard_node::time::{Duration, Time};

use super::host::Presence;
use super::{Cluster, ClusterEvent, trace_values};
use crate::backends::hypervisor::{Fact, Order, Parcel};
use crate::backends::network::{Place, Sent};
use crate::engine::network::Fate;
use crate::engine::probes::ClusterProbe;
use crate::engine::{Event, MessageLoss, NEVER, Simulation};
use crate::scenario::{RareEvent, Trigger};
use crate::trace::Kind;
use crate::trace::words::word;
use crate::workload;
use crate::workload::history::revision_of;

/// The most inputs that wait for one process. Further messages and requests are lost, as with a
/// full socket buffer.
pub(super) const INBOX_MAX: usize = 4_096;

/// The most hypervisor inputs that wait for one process. They cannot be dropped, so the node must
/// keep them few.
pub(super) const HYPERVISOR_INPUTS_MAX: usize = 1_024;

impl Simulation<'_, Cluster> {
    // Messages between nodes.

    /// Sends all messages in the outbox of the process, and returns their number.
    pub(super) fn flush(&mut self, number: usize) -> u64 {
        let Some(process) = &mut self.hosts[number].process else { return 0 };
        let mut outbox = process.network().take();
        let count = outbox.len() as u64;
        for Sent { to, place, message } in outbox.drain(..) {
            if let Body::Heartbeat(heartbeat) = &message.body {
                self.hosts[number].own.processes.insert(heartbeat.nonce.process);
            }
            let listens =
                |place: &Place| self.hosts.get(place.host).is_some_and(|host| host.own.place == *place);
            let host = place.filter(listens).map(|place| place.host);
            let in_use = host.filter(|host| self.hosts[*host].own.presence != Presence::Spare);
            if let (Some(place), None, Some(process)) = (place, in_use, &mut self.hosts[number].process) {
                process.network().gone(place);
            }
            self.send(number, to, host, message);
        }
        if let Some(process) = &mut self.hosts[number].process {
            process.network().give_back(outbox);
        }
        count
    }

    pub(super) fn on_message(
        &mut self,
        (from, number): (usize, usize),
        to: NodeId,
        id: u64,
        message: Box<Message>,
    ) {
        let [kind, term, index, count, commit] = trace_values::message(&message);
        let host = &self.hosts[number];
        let is_home = host.node == to;
        let receives = is_home
            && !host.own.suspended
            && id > self.system.last_old_message
            && self.is_tolerated((from, number), id, &message);
        let Some(process) = self.hosts[number].process.as_mut().filter(|_| receives) else {
            if !is_home {
                self.hit(ClusterProbe::MessageForLostNode);
            }
            return self.lose(number, id, to, kind, MessageLoss::NoProcess);
        };
        if process.inbox().len() >= INBOX_MAX {
            return self.lose(number, id, to, kind, MessageLoss::Full);
        }
        // Every member invites every host but strangers, until the host has joined. Nobody gets an invite of a
        // cluster that was left behind.
        let has_invite = message.cluster.0 == 0 && !self.is_left_behind(number) && !self.is_stranger(from);
        let invited_by = self.key(number).filter(|_| has_invite).or(self.own_invite(from));
        let credentials = Credentials { key: self.key_of_sender(from, id), invited_by };
        let place = self.hosts[from].own.place;
        let Some(process) = self.hosts[number].process.as_mut() else { return };
        let peer = Peer { node: message.from, incarnation: message.incarnation };
        process.network().connected(peer, place, credentials.key, Time(self.now.get()));
        let mut granted = None;
        let is_damaged = self.system.faulty_members.sent(id);
        if let Some(damaged) = self.system.faulty_members.on([from, number]).filter(|_| !is_damaged) {
            damaged.remember(&message);
        }
        if let Body::HeartbeatAck(ack) = &message.body
            && !is_damaged
        {
            // The leader copies the time of a damaged heartbeat, and the agent ignores that answer.
            let is_made_up = self.system.faulty_members.include(to)
                && ack.sent > self.hosts[number].clock.local_at(self.true_time());
            // A heartbeat from before a reboot grants no lease: its time is from the old clock.
            let is_own = self.hosts[number].own.processes.contains(&ack.nonce.process);
            if ack.ttl > Duration::ZERO && is_own && !is_made_up {
                self.system.checkers.on_lease_granted(to, ack.sent, ack.ttl);
            }
            let until = ack.sent + ack.ttl;
            let numbers = [id, message.from.0, ack.sent.0, until.0, ack.revision.0, count];
            granted = (ack.ttl > Duration::ZERO).then_some(numbers);
        }
        if !is_damaged {
            self.system.coverage.message(kind);
            self.check_answer_to_stranger(number, &message);
            self.check_for_forgery(to, &message);
            self.maybe_forge(number, &message);
            self.system.chores += u64::from(
                self.is_healed() && is_chore(&message.body) && self.askable_members().contains(&message.from),
            );
        }
        if let Body::Heartbeat(heartbeat) = &message.body {
            self.system.checkers.on_heartbeat(to, message.from, heartbeat);
        }
        self.trigger_by_message(&message, number);
        let Some(process) = self.hosts[number].process.as_mut() else { return };
        let details = [id, message.from.0, kind, term, index, count, commit];
        process.push(Input::Deliver(message, credentials));
        if self.rare_events.fires(RareEvent::NetDisconnected, from) {
            process.push(Input::Disconnected { node: peer.node });
        }
        self.counts.delivered += 1;
        self.log(Kind::Delivered, Some(number), details);
        if let Some(granted) = granted {
            self.log(Kind::Granted, Some(number), granted);
        }
        self.wake(number);
    }

    /// The process on a host has ended, and the kernel closes its connections. Only hosts that are not cut
    /// off notice it.
    pub(super) fn close_connections(&mut self, from: usize) {
        for number in 0..self.hosts.len() {
            if number != from
                && self.hosts[number].process.is_some()
                && let Fate::Arrives(delay) | Fate::Twice(delay, _) = self.links.draw(from, number)
            {
                let (host, life) = (number as u16, self.hosts[number].life);
                let event = ClusterEvent::Disconnected { host, life, from: from as u16 };
                self.queue.push(self.now.get() + delay.0, Event::System(event));
            }
        }
    }

    pub(super) fn on_disconnected(&mut self, number: usize, life: u32, from: usize) {
        let node = self.hosts[from].node;
        let host = &mut self.hosts[number];
        if host.life == life
            && let Some(process) = &mut host.process
        {
            process.push(Input::Disconnected { node });
            self.log(Kind::Disconnected, Some(number), [node.0]);
            self.wake(number);
        }
    }

    // Clients.

    pub(super) fn plan_clients(&mut self) {
        if let Some(at) = self.system.clients.next_wake()
            && at.0 < self.system.clients_at
        {
            self.system.clients_at = at.0.max(self.now.get());
            self.queue.push_first(self.system.clients_at, Event::System(ClusterEvent::Clients));
        }
    }

    pub(super) fn on_clients(&mut self) {
        if self.system.clients_at != self.now.get() {
            return;
        }
        self.system.clients_at = NEVER;
        let now = self.true_time();
        let mut output = std::mem::take(&mut self.system.scratch.output);
        self.system.clients.on_wake(now, &self.system.askable, &mut output);
        self.take_output(output);
    }

    pub(super) fn take_output(&mut self, mut output: workload::Output) {
        for mut call in output.calls.drain(..) {
            self.maybe_ask_removed_node(&mut call);
            self.trace_call(&call);
            self.ask(call.to, call.ticket, call.operation, call.request);
        }
        for operation in output.finished.iter() {
            self.trace_operation_end(operation);
            self.system.checkers.on_operation(operation);
        }
        output.finished.clear();
        for answers in output.contradictions.drain(..) {
            self.system.checkers.on_contradiction(self.true_time(), &answers);
        }
        self.system.scratch.output = output;
        self.plan_clients();
    }

    /// The names of the VMs that the clients use, and that are `meant`.
    pub(super) fn vms_of_clients(&self, meant: impl Fn(&Vm) -> bool) -> Vec<VmName> {
        let vms = self.system.checkers.state().into_iter().flat_map(|state| state.vms.values());
        vms.filter(|vm| vm.name.as_str().starts_with("vm-") && meant(vm)).map(|vm| vm.name.clone()).collect()
    }

    /// The nodes that clients ask, without those that the cluster has removed.
    pub(super) fn askable_members(&self) -> Vec<NodeId> {
        let hosts = self.system.checkers.state().map(|state| &state.hosts);
        let stays = |node: &NodeId| hosts.and_then(|hosts| hosts.get(node)).is_some_and(|host| !host.leaving);
        self.system.askable.iter().copied().filter(stays).collect()
    }

    /// Lets an additional client send a write.
    pub(super) fn write_once(&mut self, write: Write) {
        let Some(node) = self.askable_members().pop() else { return };
        let mut output = std::mem::take(&mut self.system.scratch.output);
        self.system.clients.write_once(self.true_time(), node, write, &mut output);
        self.take_output(output);
    }

    /// Sometimes replaces the node that a client asks by one that no longer exists.
    fn maybe_ask_removed_node(&mut self, call: &mut workload::Call) {
        if !self.rare_events.fires(RareEvent::ClientAsksRemovedNode, 0) {
            return;
        }
        let nodes = (1..self.system.homes.len() as u64).map(NodeId);
        let is_gone = |node: &NodeId| !self.system.askable.contains(node) && !self.is_intact(*node);
        let removed: Vec<NodeId> = nodes.filter(is_gone).collect();
        if !removed.is_empty() {
            let place = self.rare_events.below(RareEvent::ClientAsksRemovedNode, 0, removed.len() as u64);
            call.to = removed[place as usize];
        }
    }

    /// Sends a request to a node. `operation` is 0 for the operator's requests.
    pub(super) fn ask(&mut self, to: NodeId, ticket: Ticket, operation: u64, request: Request) {
        self.trace_request(to, ticket, operation, &request);
        if let Some(host) = self.home_of(to) {
            self.send_request(host, to, ticket, request);
        }
    }

    pub(super) fn trace_request(&mut self, to: NodeId, ticket: Ticket, operation: u64, request: &Request) {
        let kind = match request {
            Request::Write { .. } => word!(REQUESTS, "write"),
            Request::Read { .. } => word!(REQUESTS, "read"),
            Request::TransferLeader { .. } => word!(REQUESTS, "transfer-leader"),
            Request::Backup { .. } => word!(REQUESTS, "backup"),
        };
        self.log(Kind::Asked, None, [ticket.0, to.0, kind, operation]);
    }

    pub(super) fn on_request(&mut self, number: usize, to: NodeId, ticket: Ticket, request: Box<Request>) {
        let is_followed = self.is_followed(number);
        let host = &mut self.hosts[number];
        if host.own.suspended {
            return;
        }
        let is_home = host.node == to;
        let Some(process) = host.process.as_mut().filter(|_| is_home) else {
            // The host refuses the connection.
            return self.send_reply(number, ticket, None);
        };
        if process.inbox().len() < INBOX_MAX {
            let caller = self.system.people.caller(ticket).unwrap_or(Caller::root(to));
            self.system.coverage.request(&request);
            if is_followed {
                self.system.checkers.on_request(to, ticket, caller, &request);
            }
            process.push(Input::Request { ticket, caller, request });
            self.log(Kind::Requested, Some(number), [ticket.0]);
            self.wake(number);
        }
    }

    pub(super) fn release_replies(&mut self, number: usize, mut replies: Vec<(Ticket, Reply)>) {
        for (ticket, reply) in replies.drain(..) {
            self.system.coverage.reply(&reply);
            if self.is_followed(number) {
                self.system.checkers.on_reply(self.true_time(), self.hosts[number].node, ticket, &reply);
            }
            let revision = revision_of(&reply).map_or(0, |revision| revision.0);
            self.log(Kind::Answered, Some(number), [ticket.0, u64::from(reply.is_err()), revision]);
            if matches!(reply, Ok(Response::Written { .. })) {
                self.trigger(Trigger::Confirmed, number);
            }
            self.send_reply(number, ticket, Some(reply));
        }
        self.system.scratch.replies = replies;
    }

    pub(super) fn on_reply(&mut self, ticket: Ticket, reply: Option<Box<Reply>>) {
        let outcome = match reply.as_deref() {
            Some(Ok(_)) => word!(REPLIES, "ok"),
            Some(Err(_)) => word!(REPLIES, "error"),
            None => word!(REPLIES, "broken"),
        };
        self.log(Kind::Replied, None, [ticket.0, outcome]);
        if self.system.volume_moves.owns(ticket) {
            return self.on_volume_reply(ticket, reply.map(|reply| *reply));
        }
        if self.system.operator.owns(ticket) {
            return self.on_operator_reply(ticket, reply.map(|reply| *reply));
        }
        if self.system.people.owns(ticket) {
            return self.on_reply_to_person(ticket, reply.map(|reply| *reply));
        }
        let now = self.true_time();
        let mut output = std::mem::take(&mut self.system.scratch.output);
        match reply {
            Some(reply) => self.system.clients.on_reply(now, ticket, *reply, &mut output),
            None => self.system.clients.on_disconnect(now, ticket, &mut output),
        }
        self.take_output(output);
    }

    // Hypervisors.

    /// Reports to the checkers what happened on the host, and schedules the next event of its
    /// hypervisor.
    pub(super) fn plan_hypervisor(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        host.own.hypervisor.get().drain_truth(&mut self.system.scratch.truths);
        if let Some(at) = host.own.hypervisor.get().next_event_time() {
            let at = at.0.max(self.now.get());
            if at < host.own.hypervisor_at {
                host.own.hypervisor_at = at;
                self.queue.push(at, Event::System(ClusterEvent::Hypervisor { host: number as u16 }));
            }
        }
        if !self.system.scratch.truths.is_empty() {
            let truths = std::mem::take(&mut self.system.scratch.truths);
            self.system.checkers.on_truth(&truths);
            self.probe_facts(&truths);
            for truth in &truths {
                self.trace_fact(number, &truth.fact);
                match truth.fact {
                    Fact::RunStarted { .. } => self.trigger(Trigger::VmStarted, number),
                    Fact::Ordered { order: Order::Stop | Order::Kill | Order::Purge, .. } => {
                        self.trigger(Trigger::VmStops, number);
                    }
                    Fact::Ordered { order: Order::Send | Order::Receive, .. } => {
                        self.trigger(Trigger::VmMoves, number);
                    }
                    _ => {}
                }
            }
            self.system.scratch.truths = truths;
            self.system.scratch.truths.clear();
        }
    }

    pub(super) fn on_hypervisor(&mut self, number: usize) {
        let now = self.true_time();
        let host = &mut self.hosts[number];
        if host.own.hypervisor_at != now.0 {
            return;
        }
        host.own.hypervisor_at = NEVER;
        let mut inputs = std::mem::take(&mut self.system.scratch.inputs);
        host.own.hypervisor.get().advance(now, &mut inputs);
        let parcels = host.own.hypervisor.get().take_parcels();
        self.plan_hypervisor(number);
        parcels.into_iter().for_each(|parcel| self.deliver_parcel(number, parcel));
        let any = !inputs.is_empty();
        for input in inputs.drain(..) {
            self.lines(number).hypervisor(&input);
            if let Some(process) = &mut self.hosts[number].process {
                process.push(input);
            }
        }
        self.system.scratch.inputs = inputs;
        if any {
            self.wake(number);
        }
    }
}

impl Simulation<'_, Cluster> {
    /// Takes a VM that moves to the hypervisor of its next host, unless the network is cut.
    fn deliver_parcel(&mut self, from: usize, parcel: Parcel) {
        let now = self.true_time();
        let to = self.hosts.iter().position(|host| host.node == parcel.to);
        let to = to.filter(|to| !self.links.is_cut(from, *to) && !self.links.is_cut(*to, from));
        let has_arrived = to.is_some_and(|to| self.hosts[to].own.hypervisor.get().arrives(now, &parcel));
        self.hosts[from].own.hypervisor.get().delivered(now, parcel, has_arrived);
        for number in to.into_iter().chain([from]) {
            self.plan_hypervisor(number);
        }
    }
}

/// Whether a message is needed only after a change.
fn is_chore(body: &Body) -> bool {
    match body {
        Body::Raft(raft) => !raft.entries.is_empty(),
        Body::Heartbeat(heartbeat) => heartbeat.volumes.is_some() || heartbeat.urgent,
        Body::HeartbeatAck(ack) => ack.assignments.is_some(),
        Body::SnapshotChunk(_) | Body::WakeUp => true,
        _ => false,
    }
}

/// Encodes and decodes the message.
pub(super) fn through_codec(message: Message) -> Result<Message, String> {
    match decode_message(&encode_message(&message)) {
        Ok(decoded) if decoded == message => Ok(decoded),
        Ok(decoded) => Err(format!("{message:?} came out of the codec as {decoded:?}")),
        Err(error) => Err(format!("{message:?} cannot be decoded: {error}")),
    }
}
