//! A small cluster in which a faulty member also sends damaged copies of its messages.
//!
//! The promises are those of "Faulty members" in `docs/understand/consensus.md`. Without credible lies, the
//! cluster must recover. After them, a host must only keep running, and be able to start again.

mod fields;
mod group;

use std::collections::BTreeMap;

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::config::Settings;
use blixard_node::ids::{ClientId, NodeId, RequestId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Message};
use blixard_node::request::{Request, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::time::Duration;

use super::{Story, Verdict, rules};
use crate::backends::raft_types::type_of;
use group::{Group, HOSTS};

const STEPS: u64 = 16;
/// Enough for an aborted transfer of a snapshot, and for several elections.
const RECOVERY_MAX: Duration = Duration::from_secs(20);
/// The number of damaged messages that each host gets in the end.
const LIES: u64 = 24;

struct Script<'a> {
    rng: &'a mut Rng,
    story: &'a mut Story,
    group: Group,
    /// The host that gets no messages, and whose messages are lost.
    cut_off: Option<NodeId>,
    /// The number of messages in 16 that are lost, and of the faulty member's that get a damaged copy.
    loss: u64,
    damage: u64,
    requests: u64,
    /// The newest message of each kind, by receiver.
    originals: BTreeMap<(NodeId, u64), Message>,
}

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let (group, originals) = (Group::new(rng), BTreeMap::new());
    let mut script = Script { rng, story, group, cut_off: None, loss: 0, damage: 0, requests: 0, originals };
    script.await_all(|node| node.is_joined() && node.lease_end().is_some(), "does not join")?;
    script.group.faulty = [HOSTS[0], script.any_host()].get(script.rng.below(3) as usize).copied();
    (script.loss, script.damage) = (script.rng.below(3), script.rng.between(4, 16));
    for _ in 0..script.rng.between(1, STEPS) {
        script.step()?;
    }
    if script.rng.ratio(1, 2) { script.recover() } else { script.lie() }
}

fn delivery(message: Message) -> Vec<Input> {
    vec![Input::Deliver(Box::new(message), Credentials::default())]
}

impl Script<'_> {
    fn any_host(&mut self) -> NodeId {
        HOSTS[self.rng.below(HOSTS.len() as u64) as usize]
    }

    /// Each step ends after a number of turns, so the next one may interrupt anything.
    fn step(&mut self) -> Verdict {
        let id = self.any_host();
        match self.rng.below(8) {
            0 => {
                self.story.push("a daemon restarts");
                self.group.restart(id, self.rng.u64())?;
            }
            1 | 2 => {
                self.cut_off = self.cut_off.xor(Some(id));
                self.story.push(if self.cut_off.is_some() {
                    "a host is cut off"
                } else {
                    "the host is back"
                });
            }
            3..7 => self.start_vm(id)?,
            _ => self.story.push("time passes"),
        }
        (0..self.rng.below(48)).try_for_each(|_| self.advance())
    }

    fn start_vm(&mut self, id: NodeId) -> Verdict {
        self.story.push("a client creates and starts a VM");
        let name = VmName::new(format!("vm-{}", self.requests)).expect("invariant: the name is valid");
        let spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 }).into();
        let writes =
            [Write::CreateVm { name: name.clone(), spec }, Write::StartVm { name, generation: None }];
        let inputs = writes.map(|write| {
            self.requests += 1;
            let request = RequestId { client: ClientId(self.requests), sequence: 1, born: Revision(1) };
            let request = Box::new(Request::Write { id: request, write });
            Input::Request { ticket: Ticket(self.requests), caller: Caller::root(id), request }
        });
        self.group.turn(id, inputs.into())
    }

    /// Delivers the next message. Without one, time passes.
    fn advance(&mut self) -> Verdict {
        let Some((to, message)) = self.group.next_message() else { return self.group.wake() };
        self.originals.insert((to, kind(&message)), message.clone());
        if self.cut_off.is_some_and(|id| id == to || id == message.from) || self.rng.ratio(self.loss, 16) {
            return Ok(());
        }
        if Some(message.from) == self.group.faulty && self.rng.ratio(self.damage, 16) {
            let disk = &self.group.hosts[&to].disk;
            let changed = fields::changed(&message, disk, self.rng);
            if let Some(copy) = changed.and_then(|copy| fields::incredible(copy, &message, disk, self.rng)) {
                self.group.turn(to, delivery(copy))?;
            }
        }
        self.group.turn(to, delivery(message))
    }

    fn await_all(&mut self, holds: impl Fn(&Node) -> bool, otherwise: &'static str) -> Verdict {
        let end = self.group.now + RECOVERY_MAX;
        while !self.group.correct().all(&holds) {
            rules(&[(self.group.now > end, otherwise)])?;
            self.advance()?;
        }
        Ok(())
    }

    /// The cluster commits again, each replica follows, and each correct host gets a new lease.
    fn recover(&mut self) -> Verdict {
        self.story.push("the faults end");
        (self.cut_off, self.loss, self.damage) = (None, 0, 0);
        let (start, done) = (self.group.now, self.group.done);
        let renewed = Some(start + Settings::default().lease_ttl);
        self.await_all(|node| node.lease_end() > renewed, "gets no lease after the faults")?;
        while self.group.done == done {
            rules(&[(self.group.now > start + RECOVERY_MAX, "commits nothing after the faults")])?;
            let id = self.any_host();
            self.start_vm(id)?;
            (0..32).try_for_each(|_| self.advance())?;
        }
        let newest = self.group.correct().max_by_key(|node| node.revision());
        let (revision, members) =
            newest.map(|node| (node.revision(), node.membership().clone())).unwrap_or_default();
        let follows = |node: &Node| node.revision() >= revision || !members.voters.contains(&node.id());
        self.await_all(follows, "does not catch up after the faults")?;
        HOSTS.into_iter().try_for_each(|id| self.group.restart(id, 0))
    }

    /// Each host gets copies with any damage. Its answers are lost, because they would pass the lies on.
    fn lie(&mut self) -> Verdict {
        self.story.push("the hosts get damaged messages that may be credible");
        self.originals.extend(self.group.queue.drain(..).map(|(to, sent)| ((to, kind(&sent)), sent)));
        for id in HOSTS {
            let originals: Vec<_> =
                self.originals.range((id, 0)..(id, u64::MAX)).map(|(_, sent)| sent).collect();
            for _ in 0..LIES {
                let Some(original) = self.rng.pick(&originals) else { break };
                if let Some(copy) = fields::changed(original, &self.group.hosts[&id].disk, self.rng) {
                    self.group.turn_alone(id, delivery(copy));
                }
            }
            self.group.now += Duration::from_millis(self.rng.below(3_000));
            self.group.turn_alone(id, Vec::new());
            self.group.restart(id, 0)?;
            self.group.turn_alone(id, Vec::new());
        }
        Ok(())
    }
}

fn kind(message: &Message) -> u64 {
    match &message.body {
        Body::Raft(raft) => 100 + 2 * type_of(message).unwrap_or(0) + u64::from(raft.entries.is_empty()),
        Body::SnapshotChunk(chunk) => u64::from(chunk.offset == 0),
        Body::SnapshotAck { .. } => 2,
        Body::Forward { .. } => 3,
        Body::Forwarded { .. } => 4,
        Body::Heartbeat(_) => 5,
        Body::HeartbeatAck(_) => 6,
        Body::NotLeader { .. } => 7,
        Body::Join(_) => 8,
        Body::Joined { .. } | Body::Refused { .. } | Body::WakeUp => 9,
    }
}
