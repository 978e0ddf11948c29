//! A faulty member that sends damaged messages, also under other node IDs. No other member may end
//! or get stuck because of them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Body, Message};
use blixard_node::rng::Rng;
use blixard_node::stored::Identity;
use blixard_node::time::Duration;

use super::damaged_messages::{DamagedMessages, append_after};
use super::faults::Undo;
use super::host::Presence;
use super::process::End;
use super::{Cluster, ClusterEvent};
use crate::backends::damage::without_lies;
use crate::backends::disk::Loss;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{self, Effect, Event, Simulation};
use crate::scenario::Fault;

/// The time between two damaged messages.
const EVERY: (u64, u64) = (2, 60);
/// The number of strangers that the member claims to be.
const STRANGERS: u64 = 4;
/// The node ID of the first stranger that is no member.
const FIRST_STRANGER: u64 = 1_000;

/// The faulty members of a run, at most one at a time. Two of them together could refuse a member.
#[derive(Debug, Default)]
pub(super) struct FaultyMembers {
    current: Option<FaultyMember>,
    /// The number of faulty members so far.
    count: u32,
    /// All node IDs under which damaged messages were sent.
    senders: BTreeSet<NodeId>,
    /// The numbers of the damaged messages.
    sent: BTreeSet<u64>,
    /// Those among them that may be lies, because their sender had no key.
    forged: BTreeSet<u64>,
    /// The strangers that a damaged directory has listed with a key. That may be the key of a faulty member.
    named: BTreeSet<NodeId>,
    /// For each host: the cause of the false refusals since a leader last welcomed it.
    refused_by: BTreeMap<usize, usize>,
}

#[derive(Debug)]
struct FaultyMember {
    host: usize,
    messages: DamagedMessages,
    rng: Rng,
}

impl FaultyMembers {
    /// Whether damaged messages have this sender.
    pub(super) fn include(&self, node: NodeId) -> bool {
        self.senders.contains(&node)
    }

    pub(super) fn senders(&self) -> &BTreeSet<NodeId> {
        &self.senders
    }

    /// The strangers that a faulty member may have invited.
    pub(super) fn strangers(&self) -> impl Iterator<Item = NodeId> {
        self.senders.range(NodeId(FIRST_STRANGER)..).copied()
    }

    /// Whether the message with this number is damaged.
    pub(super) fn sent(&self, id: u64) -> bool {
        self.sent.contains(&id)
    }

    /// Whether a message may arrive. A false refusal may not, if it could confirm that of another faulty member.
    fn lets_through(&mut self, (from, to): (usize, usize), id: u64, body: &Body) -> bool {
        match body {
            Body::Refused { .. } if self.sent(id) => {
                return *self.refused_by.entry(to).or_insert(from) == from;
            }
            // The leader may refuse it.
            Body::Join(_) if self.sent(id) => return *self.refused_by.entry(from).or_insert(from) == from,
            Body::Joined { .. } if !self.sent(id) => drop(self.refused_by.remove(&to)),
            _ => {}
        }
        true
    }

    /// The source of the damaged messages, if the faulty member is on one of these hosts. It also
    /// damages copies of the messages that the member sends and receives.
    pub(super) fn on(&mut self, hosts: [usize; 2]) -> Option<&mut DamagedMessages> {
        self.current.as_mut().filter(|member| hosts.contains(&member.host)).map(|member| &mut member.messages)
    }
}

/// The host that may get a false refusal because of a damaged message.
fn refused_host((from, to): (usize, usize), body: &Body) -> Option<usize> {
    match body {
        Body::Refused { .. } => Some(to),
        // The leader may refuse it.
        Body::Join(_) => Some(from),
        _ => None,
    }
}

impl Simulation<'_, Cluster> {
    pub(super) fn begin_damaged_messages(
        &mut self,
        fault: &mut Fault,
        rng: &mut FaultRng,
    ) -> Effect<Cluster> {
        if self.system.faulty_members.current.is_some() {
            return None;
        }
        // A host of an earlier version that announces a newer one locks itself out.
        let fits = |host: usize| self.hosts[host].own.level == Level::NEWEST && self.identity(host).is_some();
        let host = self.target_that(fits, fault, &mut rng.target)?;
        let [messages, rng] = [0, 1].map(|stream| Rng::new(rng.effect.u64(), stream));
        let faulty = &mut self.system.faulty_members;
        faulty.current = Some(FaultyMember { host, messages: DamagedMessages::new(messages), rng });
        faulty.count += 1;
        let member = faulty.count;
        self.push(Duration::ZERO, Event::System(ClusterEvent::DamagedMessage { member }));
        Some((1 << host, Some(engine::Undo::System(Undo::RepairMember(host)))))
    }

    /// The operator restarts the faulty process.
    pub(super) fn repair_member(&mut self, host: usize) {
        self.system.faulty_members.current = None;
        if self.hosts[host].is_up() && self.hosts[host].own.presence == Presence::Member {
            self.end_process(host, End::Killed, Some(Loss::Process));
            self.start_after(host, Duration::from_millis(1));
        }
    }

    /// Sends the next damaged message to a random member.
    pub(super) fn on_damaged_message(&mut self, member: u32) {
        if self.system.faulty_members.count != member {
            return;
        }
        let Some(mut faulty) = self.system.faulty_members.current.take() else { return };
        let after = Duration::from_millis(faulty.rng.between(EVERY.0, EVERY.1));
        self.push(after, Event::System(ClusterEvent::DamagedMessage { member }));
        let receivers: Vec<usize> = self
            .present()
            .into_iter()
            .filter(|host| *host != faulty.host && self.identity(*host).is_some())
            .collect();
        let own = self.identity(faulty.host).filter(|_| self.hosts[faulty.host].can_run());
        if let (Some(own), Some(receiver)) = (own, faulty.rng.pick(&receivers).copied()) {
            let to = self.hosts[receiver].node;
            let sender = if faulty.rng.ratio(1, 4) { self.stranger(own, &mut faulty.rng) } else { own };
            // Without the key of the node that it claims to be, even its lies are harmless.
            let has_no_key =
                sender.node != own.node && self.checks_keys(receiver) && !self.may_have_key(sender.node);
            let message = if has_no_key && faulty.rng.ratio(1, 4) {
                self.takeover(sender, receiver)
            } else {
                let message = faulty.messages.draw(sender, to);
                let is_lie = matches!(message.body, Body::Refused { .. }) && receivers.len() == 1
                    || self.refuses_alone((faulty.host, receiver), &message.body);
                if has_no_key {
                    Some(message)
                } else {
                    without_lies(message, &mut faulty.rng).filter(|_| !is_lie)
                }
            };
            if let Some(mut message) = message {
                if !has_no_key && self.checks_keys(receiver) {
                    self.name_strangers(&mut message.body);
                }
                self.system.faulty_members.senders.insert(sender.node);
                self.system.faulty_members.sent.insert(self.counts.sent + 1);
                self.system.faulty_members.forged.extend(has_no_key.then_some(self.counts.sent + 1));
                self.send(faulty.host, to, Some(receiver), message);
            }
        }
        self.system.faulty_members.current = Some(faulty);
    }

    /// Adds a stranger without a key to a member's directory, and remembers those that it lists with a key.
    fn name_strangers(&mut self, body: &mut Body) {
        let (Body::NotLeader { members, .. } | Body::Joined { members }) = body else { return };
        for Member { node, key, .. } in members.iter() {
            if key.is_some() && *node >= NodeId(FIRST_STRANGER) && !self.has_joined(*node) {
                self.system.faulty_members.named.insert(*node);
            }
        }
        let stranger = NodeId(FIRST_STRANGER + self.counts.sent % STRANGERS);
        if members.iter().all(|member| member.node != stranger) {
            members.push(Member::at(stranger, "stranger:7001"));
        }
    }

    /// Whether a message can cause a refusal that needs no confirmation. A member that knows a single other one
    /// believes its refusal.
    fn refuses_alone(&self, hosts: (usize, usize), body: &Body) -> bool {
        let process = refused_host(hosts, body).and_then(|host| self.hosts[host].process.as_ref());
        process.is_some_and(|process| process.node().members().len() <= 2)
    }

    /// Whether Blixard promises to tolerate a message that arrives now. On its way, a stranger may have got a key,
    /// or the cluster may have shrunk to two members. A restart also drops members that no leader has confirmed.
    pub(super) fn is_tolerated(&mut self, hosts: (usize, usize), id: u64, message: &Message) -> bool {
        let is_lie = if self.system.faulty_members.forged.contains(&id) {
            self.may_have_key(message.from)
        } else {
            let has_restarted =
                || refused_host(hosts, &message.body).is_some_and(|host| self.started_after(host, id));
            // The directory alone is no proof, because damaged messages must not be able to shrink it.
            self.system.faulty_members.sent(id)
                && (self.has_shrunk() || has_restarted())
                && self.refuses_alone(hosts, &message.body)
        };
        // A stranger that has joined is a second faulty member, although it is on the same host.
        let confirms = matches!(message.body, Body::Refused { .. })
            && (self.has_joined(message.from) || self.passes_for_another_member(hosts, id, message.from));
        !is_lie && !confirms && self.system.faulty_members.lets_through(hosts, id, &message.body)
    }

    /// Whether the newest process of a host started after a message was sent.
    fn started_after(&self, host: usize, id: u64) -> bool {
        self.hosts[host].own.keys.last().is_some_and(|(last_before, _)| id <= *last_before)
    }

    /// Whether a damaged message has the ID of another member, and the receiver has nothing to check that with.
    ///
    /// At the oldest feature level, directories have neither keys nor incarnations.
    fn passes_for_another_member(&self, (from, to): (usize, usize), id: u64, sender: NodeId) -> bool {
        let has_no_proof = |member: &Member| member.key.is_none() && member.incarnation.is_none();
        let members = || self.hosts[to].process.iter().flat_map(|process| process.node().members());
        self.system.faulty_members.sent(id)
            && sender != self.hosts[from].node
            && sender < NodeId(FIRST_STRANGER)
            && self.scenario.cluster.old_hosts > 0
            && members().any(|member| member.node == sender && has_no_proof(&member))
    }

    /// Whether the cluster has at most two members. After a recovery, hosts count once they have joined again.
    fn has_shrunk(&self) -> bool {
        let state = self.system.checkers.state();
        state.is_some_and(|state| state.hosts.values().filter(|host| host.has_joined()).count() <= 2)
    }

    /// Whether members may know a stranger by the key of a faulty member.
    fn may_have_key(&self, stranger: NodeId) -> bool {
        self.system.faulty_members.named.contains(&stranger) || self.has_joined(stranger)
    }

    /// Whether a stranger has joined. A faulty member can invite one.
    fn has_joined(&self, stranger: NodeId) -> bool {
        // After a restart, a replica may be older than the host's directory.
        let replicas = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node().state());
        let mut states = replicas.chain(self.system.checkers.state());
        stranger >= NodeId(FIRST_STRANGER) && states.any(|state| state.hosts.contains_key(&stranger))
    }

    /// The message of a new leader, with an entry that it commits at once.
    fn takeover(&self, sender: Identity, receiver: usize) -> Option<Message> {
        let node = self.hosts[receiver].process.as_ref()?.node();
        let (last, term) = (node.consensus().last_index, node.consensus().term);
        let body = append_after((last, node.log_term(last)?), (sender.node, node.id()), term + 1)?;
        let Identity { cluster, node: from, incarnation } = sender;
        Some(Message { cluster, from, incarnation, body })
    }

    /// The identity of the member on a host, if its process runs.
    fn identity(&self, host: usize) -> Option<Identity> {
        let identity = self.hosts[host].process.as_ref()?.node().identity();
        (identity.cluster == self.system.cluster_id).then_some(identity)
    }

    /// Whether a host accepts only messages with the key of their sender. That holds from the start in
    /// a cluster without older versions.
    fn checks_keys(&self, host: usize) -> bool {
        self.scenario.cluster.old_hosts == 0 && self.hosts[host].own.level >= Level::KEYS
    }

    /// A node that is no member, or one with a member's ID and another data directory.
    fn stranger(&self, own: Identity, rng: &mut Rng) -> Identity {
        let number = FIRST_STRANGER + rng.below(STRANGERS);
        // The answers to a stranger with its own ID would reach the faulty member.
        // A member can invite anybody under an ID that no node has used yet.
        let has_joined = |node: &NodeId| self.home_of(*node).and_then(|host| self.identity(host)).is_some();
        let member = rng.pick(&self.system.askable).copied();
        let member = member.filter(|node| *node != own.node && has_joined(node));
        let node = member.filter(|_| number.is_multiple_of(2)).unwrap_or(NodeId(number));
        Identity { cluster: own.cluster, node, incarnation: Incarnation(number) }
    }
}
