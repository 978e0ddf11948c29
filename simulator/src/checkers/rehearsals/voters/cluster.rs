//! The turns of all hosts, with the checks of their effects.

use blixard_node::command::HostSpec;
use blixard_node::effects::{Effects, Event};
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Message};
use blixard_node::probes::Probe;
use blixard_node::time::{Duration, Now, Time, WallMs};

use super::super::transcript::run_turn;
use super::super::{Verdict, rules};
use super::clients::Clients;
use super::host::{HOSTS_MAX, Host, key, place};
use super::leadership::Term;
use super::ledger::Ledger;
use super::network::Network;
use crate::backends::raft_types::{APPEND_RESPONSE, HEARTBEAT_RESPONSE, VOTE, type_of};
use crate::checkers::turns;

/// The time to write a part of a snapshot.
const PART: Duration = Duration::from_millis(10);

pub(super) struct Cluster {
    pub(super) now: Time,
    pub(super) hosts: Vec<Host>,
    pub(super) network: Network,
    pub(super) ledger: Ledger,
    pub(super) clients: Clients,
    pub(super) terms: [Term; HOSTS_MAX],
    /// The time until which the VMs of each host may run.
    pub(super) leased_until: [Time; HOSTS_MAX],
    /// When each host has last received a lease.
    pub(super) served: [Time; HOSTS_MAX],
    pub(super) longest_ttl: Duration,
    /// The last turn of a leader, or the last start of a process.
    pub(super) led_until: Time,
    /// The last change of a process or of the network.
    pub(super) disturbed: Time,
    pub(super) elections: u64,
}

impl Cluster {
    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leaders =
            self.hosts.iter().filter_map(|host| host.node.as_ref()).filter(|node| node.consensus().is_leader);
        leaders.max_by_key(|node| node.consensus().term).map(|node| node.id())
    }

    pub(super) fn stop(&mut self, host: NodeId) {
        self.hosts[place(host)].stop();
        self.clients.open.retain(|_, ask| ask.host != host);
    }

    pub(super) fn start(&mut self, host: NodeId, seed: u64) {
        self.stop(host);
        self.hosts[place(host)].start(seed, self.now);
        (self.led_until, self.disturbed) = (self.now, self.now);
    }

    /// Runs for `span`, or until `watched` has another value.
    pub(super) fn run(&mut self, span: Duration, watched: fn(&Self) -> u64) -> Verdict {
        let (end, before) = (self.now + span, watched(self));
        while watched(self) == before {
            let timers = self.hosts.iter().filter_map(|host| Some((host.due?, host.config.id)));
            let Some((at, host)) = timers.chain(self.network.next()).min().filter(|(at, _)| *at <= end)
            else {
                self.now = end;
                break;
            };
            self.now = self.now.max(at);
            while let Some(message) = self.network.receive(host, at) {
                self.deliver(place(host), message);
            }
            self.turn(place(host))?;
        }
        Ok(())
    }

    fn deliver(&mut self, to: usize, message: Message) {
        let term = self.hosts[to].node.as_ref().map(|node| node.consensus().term);
        let is_answer = matches!(type_of(&message), Some(APPEND_RESPONSE | HEARTBEAT_RESPONSE));
        match &message.body {
            Body::Raft(raft) if is_answer && Some(raft.term) == term => {
                self.terms[to].answered[place(message.from)] = self.now;
            }
            // A refused vote does not say when its sender last followed a leader.
            Body::Raft(raft) if raft.reject && type_of(&message) == Some(VOTE) => self.led_until = self.now,
            Body::HeartbeatAck(ack) if ack.ttl > Duration::ZERO => self.served[to] = self.now,
            _ => {}
        }
        let inviter =
            self.ledger.state.hosts.iter().find(|(_, host)| !host.leaving).map(|(node, _)| key(*node));
        let credentials = Credentials { key: Some(key(message.from)), invited_by: inviter };
        self.hosts[to].tell(Input::Deliver(Box::new(message), credentials), self.now);
    }

    fn turn(&mut self, at: usize) -> Verdict {
        let Some(before) = self.hosts[at].node.as_ref().map(|node| node.consensus()) else { return Ok(()) };
        if before.is_leader {
            self.judge_patience(at)?;
            self.led_until = self.now;
        }
        let (host, mut out) = (&mut self.hosts[at], Effects::default());
        let Some(node) = &mut host.node else { return Ok(()) };
        let joins: Vec<_> = host.inbox.iter().filter_map(announcement).collect();
        let late_leases = node.probes().count(Probe::AckTooLate);
        run_turn(node, Now { boot: self.now, wall: WallMs(0) }, host.inbox.drain(..), &mut out);
        if turns::accepts_transfer(&out.replies, out.sends.iter().map(|(_, message)| message)) {
            self.terms[at].transferred = self.now;
        }
        let written = self.now + if out.writes.snapshot_part.is_some() { PART } else { Duration::ZERO };
        host.due = node.deadline().map(|due| due.max(written));
        // A leader's answers to itself do not cross the network. A late answer is a grant as well.
        let is_late = node.probes().count(Probe::AckTooLate) > late_leases;
        if before.is_leader && (node.lease_end() > Some(self.now) || is_late) {
            self.terms[at].granted[at] = self.now;
        }
        // A welcome after an entry may be meant for an earlier process.
        let joins = if node.consensus().applied == before.applied { joins } else { Vec::new() };
        turns::apply(&mut host.disk, &out.writes);
        out.hypervisor.iter().for_each(|(op, order)| host.obey(*op, order, self.now));
        self.judge_turn(at, &out)?;
        let answers = out.answers.into_iter().map(|(peer, message)| (peer.node, message));
        for (to, message) in out.early_sends.into_iter().chain(out.sends).chain(answers) {
            self.judge_message(at, to, &message.body, &joins)?;
            self.network.send(to, message, self.now);
        }
        Ok(())
    }

    fn judge_turn(&mut self, at: usize, out: &Effects) -> Verdict {
        if out.events.iter().any(|event| matches!(event, Event::BecameLeader { .. })) {
            // A single voter may learn of hosts in the turn of its election.
            if out.events.iter().any(|event| matches!(event, Event::Applied { .. })) {
                self.led_until = self.now;
            }
            self.terms[at] = Term::new(self.now, self.led_until.max(self.network.delayed_until));
            (self.led_until, self.elections) = (self.now, self.elections + 1);
        }
        out.writes.append.iter().try_for_each(|entry| self.appended(at, entry))?;
        let (id, mut ends) = (self.hosts[at].config.id, false);
        for event in &out.events {
            match event {
                Event::Applied { revision, term, state_hash } => {
                    self.applied(*revision, *term, *state_hash)?;
                }
                Event::Refused { .. } if self.ledger.state.hosts.contains_key(&id) => {
                    return Err("is refused although it is a member");
                }
                Event::Refused { .. } | Event::BelowLevel { .. } => ends = true,
                Event::InvalidMessage { .. } => return Err("gets an invalid message from a correct member"),
                _ => {}
            }
        }
        out.writes.snapshot.iter().try_for_each(|snapshot| self.ledger.judge_snapshot(snapshot))?;
        out.replies
            .iter()
            .try_for_each(|(ticket, reply)| self.clients.judge_reply(*ticket, reply, &self.ledger))?;
        if ends {
            self.stop(id);
        }
        Ok(())
    }

    fn judge_message(&mut self, at: usize, to: NodeId, body: &Body, joins: &[(NodeId, HostSpec)]) -> Verdict {
        match body {
            Body::HeartbeatAck(ack) if ack.ttl > Duration::ZERO => {
                let until = &mut self.leased_until[place(to)];
                *until = (ack.sent + ack.ttl + ack.kill_grace).max(*until);
                self.terms[at].granted[place(to)] = self.now;
                let mut specs = ack.assignments.iter().flatten().filter_map(|it| it.spec.as_ref());
                specs.try_for_each(|spec| self.clients.judge_secrets(&spec.payload, &spec.secrets))
            }
            Body::Joined { .. } => {
                let state = self.hosts[at].node.as_ref().and_then(|node| node.state());
                let Some(known) = state.and_then(|state| state.hosts.get(&to)) else { return Ok(()) };
                let is_known = |spec: &HostSpec| {
                    (known.spec.capacity == spec.capacity || spec.capacity.vcpus < known.used.vcpus)
                        && (&known.spec.address, known.spec.level()) == (&spec.address, spec.level())
                };
                // Announcements of several processes may arrive in one turn.
                let own: Vec<_> =
                    joins.iter().filter(|(from, _)| *from == to).map(|(_, spec)| spec).collect();
                let is_wrong = !own.is_empty() && !own.into_iter().any(is_known);
                rules(&[(is_wrong, "welcomes a host without recording its announcement")])
            }
            _ => Ok(()),
        }
    }
}

fn announcement(input: &Input) -> Option<(NodeId, HostSpec)> {
    let Input::Deliver(message, _) = input else { return None };
    if let Body::Join(spec) = &message.body { Some((message.from, (**spec).clone())) } else { None }
}
