//! Three voters and a worker in memory. Their messages wait in a queue.

use std::collections::{BTreeMap, VecDeque};

use blixard_node::config::{NodeConfig, Settings};
use blixard_node::effects::{Effects, Event};
use blixard_node::hypervisor::{Done, HypervisorRequest};
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::member::Member;
use blixard_node::message::Message;
use blixard_node::rng::Rng;
use blixard_node::spec::Resources;
use blixard_node::stored::Stored;
use blixard_node::time::{Duration, Time};
use blixard_node::{Node, bootstrap};

use crate::checkers::rehearsals::{CLUSTER, Stage, Verdict, config, rules};
use crate::checkers::turns::apply;

pub(super) const HOSTS: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];
/// How long messages may keep a host from waking.
const LATE: Duration = Duration::from_millis(20);
const WARNING_EVERY: Duration = Duration::from_secs(60);

pub(super) struct Host {
    pub(super) stage: Stage,
    pub(super) disk: Stored,
    config: NodeConfig,
    /// The time of this process's last warning about each sender.
    warned: BTreeMap<NodeId, Time>,
}

pub(super) struct Group {
    pub(super) now: Time,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) queue: VecDeque<(NodeId, Message)>,
    pub(super) faulty: Option<NodeId>,
    /// The number of requests that have succeeded.
    pub(super) done: usize,
    /// The hash of the state at each revision.
    states: BTreeMap<u64, u64>,
}

impl Group {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let (now, chunk_bytes) = (Time(0), 128 << rng.below(4));
        let mut host = |id: NodeId| {
            let mut config = config(id);
            config.host.capacity = Resources { vcpus: 64, memory_mib: 64 };
            config.host.labels.insert("hypervisor.sim".into(), "true".into());
            config.peers = (id != HOSTS[0]).then(|| Member::at(HOSTS[0], "host-1:1")).into_iter().collect();
            let raft = &mut config.raft;
            (raft.snapshot_every, raft.keep_entries) = (rng.between(4, 12), rng.between(1, 3));
            (raft.chunk_bytes, raft.snapshot_part_bytes) = (chunk_bytes, 256 << rng.below(6));
            let settings = Settings { voters_max: 3, ..Settings::default() };
            let first = (id == HOSTS[0]).then(|| bootstrap(&config, &settings, CLUSTER, 1));
            let disk = first.transpose().expect("invariant: the settings are valid").unwrap_or_default();
            let stage = Stage::open(config.clone(), disk.clone(), rng.u64(), now);
            (id, Host { stage, disk, config, warned: BTreeMap::new() })
        };
        let hosts = HOSTS.map(&mut host).into();
        Self { now, hosts, queue: VecDeque::new(), faulty: None, done: 0, states: BTreeMap::new() }
    }

    pub(super) fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).expect("invariant: the host exists")
    }

    /// The hosts that the promises are about.
    pub(super) fn correct(&self) -> impl Iterator<Item = &Node> {
        self.hosts.values().map(|host| &host.stage.node).filter(|node| Some(node.id()) != self.faulty)
    }

    pub(super) fn restart(&mut self, id: NodeId, seed: u64) -> Verdict {
        let host = self.host(id);
        let node = Node::open(host.config.clone(), seed, host.disk.clone(), host.stage.now);
        host.stage.node = node.map_err(|_| "cannot start from what it has written")?;
        host.warned.clear();
        Ok(())
    }

    /// The next message, unless a host has to wake first. Each takes time, so that no exchange is endless.
    pub(super) fn next_message(&mut self) -> Option<(NodeId, Message)> {
        self.now += Duration::from_millis(1);
        let is_due = |host: &Host| host.stage.node.deadline().is_some_and(|due| due + LATE < self.now);
        if self.hosts.values().any(is_due) { None } else { self.queue.pop_front() }
    }

    /// Lets time pass until the first deadline, and wakes that host.
    pub(super) fn wake(&mut self) -> Verdict {
        let deadlines = self.hosts.iter().filter_map(|(id, host)| Some((host.stage.node.deadline()?, *id)));
        let (due, id) = deadlines.min().ok_or("waits for nothing")?;
        self.now = self.now.max(due);
        self.turn(id, Vec::new())
    }

    /// A turn whose messages go nowhere. Only its writes count.
    pub(super) fn turn_alone(&mut self, id: NodeId, inputs: Vec<Input>) -> Effects {
        let now = self.now;
        let host = self.host(id);
        let out = host.stage.turn(now.since(host.stage.now.boot), inputs);
        apply(&mut host.disk, &out.writes);
        out
    }

    pub(super) fn turn(&mut self, id: NodeId, inputs: Vec<Input>) -> Verdict {
        let out = self.turn_alone(id, inputs);
        out.events.iter().try_for_each(|event| self.judge(id, event))?;
        let (host, newest) = (&self.hosts[&id], self.states.last_key_value().map_or(1, |(at, _)| *at));
        let longest = self.now + Settings::default().lease_ttl;
        rules(&[
            (host.disk.agent.assignments_revision.0 > newest, "stores a revision that does not exist"),
            (host.stage.node.lease_end() > Some(longest), "has a longer lease than any leader grants"),
        ])?;
        self.done += out.replies.iter().filter(|(_, reply)| reply.is_ok()).count();
        let answers = out.answers.into_iter().map(|(peer, message)| (peer.node, message));
        let sent = out.early_sends.into_iter().chain(out.sends).chain(answers);
        self.queue.extend(sent.filter(|(to, _)| HOSTS.contains(to)));
        // The hypervisor has no VMs, and never finishes other work.
        let list = out.hypervisor.iter().find(|(_, request)| matches!(request, HypervisorRequest::List));
        list.map_or(Ok(()), |(op, _)| {
            self.turn(id, vec![Input::HypervisorDone { op: *op, result: Ok(Done::Listed(Vec::new())) }])
        })
    }

    fn judge(&mut self, id: NodeId, event: &Event) -> Verdict {
        match *event {
            Event::Applied { revision, state_hash, .. } | Event::Restored { revision, state_hash } => {
                let first = *self.states.entry(revision.0).or_insert(state_hash);
                rules(&[(first != state_hash, "has another state than others at the same revision")])
            }
            Event::Refused { .. } | Event::BelowLevel { .. } => {
                rules(&[(Some(id) != self.faulty, "ends because of a faulty member")])
            }
            Event::InvalidMessage { from, .. } => {
                let now = self.now;
                let before = self.host(id).warned.insert(from, now);
                rules(&[
                    (Some(from) != self.faulty, "warns of a correct member"),
                    (before.is_some_and(|at| now < at + WARNING_EVERY), "repeats a warning within a minute"),
                ])
            }
            _ => Ok(()),
        }
    }
}
