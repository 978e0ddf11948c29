//! Service: a leader asks for a confirmation as soon as a read or a heartbeat needs one. It refuses a lease only to a
//! host that does not get its answers, or if that lease has ended already.
//!
//! While a confirmation is open, each Raft heartbeat has a context. So the messages show when none is open.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::hypervisor::Run;
use blixard_node::ids::{Generation, NodeId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Key;
use blixard_node::message::{Assignment, Body, HeartbeatAck, Nonce};
use blixard_node::request::Request;
use blixard_node::time::{Duration, Time};

use super::spec_queue::SpecQueue;
use super::{Finding, Rule, Turn};
use crate::backends::raft_types::HEARTBEAT;
use crate::checkers::model::limits;

/// The time for which a heartbeat that is not urgent may wait for others.
const GATHER_MAX: Duration = Duration::from_millis(150);
/// Up to so many bytes of specs, a leader must neither split nor delay an answer.
const PART_MIN: u64 = 64 << 10;
/// Each assignment, spec and secret counts so many bytes more.
const FIELDS_BYTES: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Service {
    is_confirming: bool,
    arrived: Vec<Arrived>,
    /// By host and process.
    processes: BTreeMap<(NodeId, u64), Numbers>,
    /// The process of each host that has a lease of this term, and when its next answer is due.
    served: BTreeMap<NodeId, (u64, Option<Time>)>,
    reads: BTreeSet<Ticket>,
    /// The assignments that each process has named. Only parts may leave out other specs.
    reported: BTreeMap<u64, BTreeSet<(Run, Generation)>>,
    /// The answers with specs that their hosts have not confirmed, with their bytes.
    unconfirmed: Vec<(NodeId, Nonce, u64)>,
    queue: SpecQueue,
}

/// A heartbeat of this turn.
#[derive(Debug)]
struct Arrived {
    from: NodeId,
    key: Option<Key>,
    nonce: Nonce,
    acknowledged: u64,
    is_urgent: bool,
    assignments: Revision,
}

/// The newest heartbeat of a process, its arrival, the answer that it confirms, and the newest answer.
#[derive(Debug, Default)]
struct Numbers {
    sequence: u64,
    arrived: Time,
    acknowledged: u64,
    answered: u64,
}

impl Rule for Service {
    fn input(&mut self, _: Time, input: &Input) {
        match input {
            Input::Deliver(message, credentials) => {
                let Body::Heartbeat(heartbeat) = &message.body else { return };
                let reported = self.reported.entry(heartbeat.nonce.process).or_default();
                reported.extend(heartbeat.reports.iter().map(|report| (report.run, report.generation)));
                reported.extend(heartbeat.collected.iter().flatten());
                self.queue.heartbeat(message.from, heartbeat.nonce, heartbeat.assignments_revision);
                self.arrived.push(Arrived {
                    from: message.from,
                    key: credentials.key,
                    nonce: heartbeat.nonce,
                    acknowledged: heartbeat.acknowledged,
                    is_urgent: heartbeat.urgent,
                    assignments: heartbeat.assignments_revision,
                });
            }
            Input::Request { ticket, request, .. } if matches!(**request, Request::Read { .. }) => {
                self.reads.insert(*ticket);
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        let arrived = std::mem::take(&mut self.arrived);
        arrived.iter().for_each(|arrived| self.receive(turn, arrived));
        self.follow_queue(turn)?;
        let excused = self.follow_specs(turn, &arrived);
        if !turn.leads_on {
            (self.is_confirming, self.served, self.reads) = (true, BTreeMap::new(), BTreeSet::new());
            return Ok(());
        }
        let has_granted = self.answers(turn)?;
        self.served.retain(|node, _| !excused.contains(node));
        for (ticket, _) in turn.replies {
            self.reads.remove(ticket);
        }
        let is_joint = !turn.node.membership().voters_outgoing.is_empty();
        if is_joint || turn.sent_raft(HEARTBEAT).any(|(_, context)| !context.is_empty()) {
            self.is_confirming = true;
        } else if has_granted || turn.sent_raft(HEARTBEAT).next().is_some() {
            self.is_confirming = false;
        }
        if self.is_confirming || !turn.is_idle() {
            return Ok(());
        }
        if !self.reads.is_empty() {
            return turn.wrong("timing", "lets a read wait, and asks for no confirmation");
        }
        let is_late = |due: Time| due <= turn.now || turn.sleeps_past(due);
        match self.served.iter().find(|(node, (_, due))| due.is_some_and(is_late) && turn.is_honest(**node)) {
            Some((node, _)) => turn.wrong("timing", format!("lets a heartbeat of host {} wait", node.0)),
            None => Ok(()),
        }
    }
}

fn spec_bytes(assignments: &[Assignment]) -> u64 {
    let specs = assignments.iter().filter_map(|told| told.spec.as_ref());
    specs.map(|spec| limits::size(spec) + FIELDS_BYTES * (1 + spec.secrets.names().count() as u64)).sum()
}

impl Service {
    fn receive(
        &mut self,
        turn: &Turn<'_>,
        Arrived { from, key, nonce, acknowledged, is_urgent, assignments }: &Arrived,
    ) {
        let numbers = self.processes.entry((*from, nonce.process)).or_default();
        let is_new = nonce.sequence > numbers.sequence;
        if is_new {
            (numbers.sequence, numbers.acknowledged) = (nonce.sequence, *acknowledged);
            numbers.arrived = turn.now;
        }
        let host = turn.node.state().and_then(|state| state.hosts.get(from));
        let has_key = host.is_some_and(|host| host.spec.key() == *key);
        let is_behind =
            !turn.has_applied() && host.is_some_and(|host| *assignments < host.assignments_revision);
        let due = if *is_urgent || is_behind { turn.now } else { turn.now + GATHER_MAX };
        match self.served.get_mut(from) {
            Some((process, _)) if *process != nonce.process || !has_key => drop(self.served.remove(from)),
            Some((_, waits)) if is_new => *waits = Some(waits.map_or(due, |earlier| due.min(earlier))),
            _ => {}
        }
    }

    fn follow_queue(&mut self, turn: &Turn<'_>) -> Result<(), Finding> {
        if !turn.leads_on {
            self.queue = SpecQueue::default();
            return Ok(());
        }
        for (to, ack) in turn.acks() {
            self.queue.answer(turn, to, ack)?;
            let is_earlier =
                |sent: &(NodeId, Nonce, u64)| (sent.0, sent.1.process) == (to, ack.nonce.process);
            if self.lacks_spec(ack) && !self.unconfirmed.iter().any(is_earlier) {
                self.queue.new_part(to);
            }
        }
        Ok(())
    }

    /// Whether an answer leaves out a spec that its host cannot have.
    fn lacks_spec(&self, ack: &HeartbeatAck) -> bool {
        let mut short = ack.assignments.iter().flatten().filter(|told| told.spec.is_none());
        let reported = self.reported.get(&ack.nonce.process);
        short.any(|told| reported.is_none_or(|all| !all.contains(&(told.run, told.generation))))
    }

    /// Returns the hosts that may get no answer, because many specs were on their way in this turn.
    fn follow_specs(&mut self, turn: &Turn<'_>, arrived: &[Arrived]) -> Vec<NodeId> {
        for sent in turn.sent {
            if let Body::HeartbeatAck(ack) = &sent.message.body
                && let Some(all) = ack.assignments.as_ref().filter(|all| spec_bytes(all) > 0)
            {
                self.unconfirmed.push((
                    sent.to,
                    ack.nonce,
                    spec_bytes(all) + FIELDS_BYTES * all.len() as u64,
                ));
            }
        }
        let is_full = self.unconfirmed.iter().map(|(.., bytes)| bytes).sum::<u64>() >= PART_MIN;
        let excused = self.unconfirmed.iter().filter(|_| is_full).map(|(node, ..)| *node).collect();
        for beat in arrived.iter().filter(|beat| turn.is_honest(beat.from)) {
            self.unconfirmed.retain(|(node, nonce, _)| {
                (*node, nonce.process) != (beat.from, beat.nonce.process)
                    || nonce.sequence > beat.acknowledged
            });
        }
        self.unconfirmed.retain(|_| turn.node.consensus().is_leader);
        excused
    }

    /// Checks the answers to heartbeats. Returns whether one has granted a lease.
    fn answers(&mut self, turn: &Turn<'_>) -> Result<bool, Finding> {
        let is_available = |node: &NodeId| {
            turn.node.state().and_then(|state| state.hosts.get(node)).is_some_and(|host| !host.lost)
        };
        let mut has_granted = false;
        for (to, ack) in turn.acks() {
            let is_part = ack.assignments.as_ref().is_some_and(|all| spec_bytes(all) >= PART_MIN);
            if !is_part && self.lacks_spec(ack) {
                turn.wrong("leases", format!("left out a spec that host {} cannot have", to.0))?;
            }
            let numbers = self.processes.entry((to, ack.nonce.process)).or_default();
            let gets_answers = numbers.answered > 0
                && (numbers.sequence, numbers.acknowledged) == (ack.nonce.sequence, numbers.answered);
            numbers.answered = numbers.answered.max(ack.nonce.sequence);
            if ack.ttl > Duration::ZERO {
                has_granted = true;
                self.served.insert(to, (ack.nonce.process, None));
                continue;
            }
            self.served.remove(&to);
            // A lease begins before its heartbeat arrives.
            let waited = turn.now.since(numbers.arrived);
            let has_ended = turn.node.state().is_some_and(|state| waited > state.settings.lease_ttl);
            if gets_answers && !has_ended && ack.level.is_none() && !turn.has_applied() && is_available(&to) {
                turn.wrong("leases", format!("refused a lease to host {}, which gets its answers", to.0))?;
            }
        }
        if turn.has_applied() {
            let is_raised = turn.events.iter().any(|event| matches!(event, Event::LevelRaised { .. }));
            self.served.retain(|node, _| is_available(node) && !is_raised);
        }
        Ok(has_granted)
    }
}
