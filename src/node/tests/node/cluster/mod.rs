//! A small cluster in one process, driven step by step.
//!
//! Messages take 1 ms and disk writes are durable at once.

mod hypervisor;
mod log;

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::secrets::PrivateKey;
use blixard_node::space::{Disks, Space};
use raft::eraftpb::MessageType;

pub(crate) use self::hypervisor::{Guests, WITH_VOLUMES};
use crate::prelude::*;

const LATENCY: Duration = millis(1);

pub(crate) struct Machine {
    /// The running process, if there is one.
    pub(crate) node: Option<Node>,
    pub(crate) disk: Stored,
    /// The running VMs with their deadlines.
    pub(crate) runs: BTreeMap<Run, Time>,
    pub(crate) config: NodeConfig,
    /// Number of processes so far, which gives each its own random numbers.
    starts: u64,
}

pub(crate) struct Cluster {
    pub(crate) now: Time,
    pub(crate) machines: BTreeMap<u64, Machine>,
    queue: BTreeMap<(Time, u64), (u64, Input)>,
    sequence: u64,
    /// Links, from sender to receiver, that lose all messages.
    pub(crate) blocked: BTreeSet<(u64, u64)>,
    /// Sender, receiver and kind of the messages that are delayed until `release_held`.
    pub(crate) hold: Option<(u64, u64, &'static str)>,
    pub(crate) held: Vec<(u64, Message)>,
    /// The member that has invited all others.
    pub(crate) inviter: u64,
    pub(crate) replies: BTreeMap<u64, Reply>,
    tickets: u64,
    requests: u64,
    seed: u64,
    /// The nodes' events and the starts and stops of VMs, as text.
    pub(crate) log: String,
    raft: RaftConfig,
    /// Time that a hypervisor takes to list its VMs.
    pub(crate) list_delay: Duration,
    /// VMs that wait for their memory, with their hosts and operations.
    receivers: BTreeMap<Run, (u64, OpId)>,
    /// Hosts that send a VM, with their operations. The VM is named as on its next host.
    senders: BTreeMap<Run, (u64, OpId)>,
    pub(crate) guests: Guests,
    /// Whether hypervisors never answer a request to purge a VM.
    pub(crate) purges_hang: bool,
    /// Number of times that a node has written its term and vote.
    pub(crate) hard_state_writes: u64,
    /// The bytes of snapshots that nodes have written, by turn.
    pub(crate) snapshot_writes: Vec<usize>,
    /// Sender, receiver and content of each message, while a test records them.
    pub(crate) sent: Option<Vec<(u64, u64, Message)>>,
    /// All member lists that each node has published to its transport.
    pub(crate) directories: BTreeMap<u64, Vec<Vec<Member>>>,
}

pub(crate) fn config(id: u64, peers: &[u64]) -> NodeConfig {
    let labels = [("hypervisor.simulated".to_owned(), "true".to_owned())].into();
    let host = HostSpec {
        address: format!("host{id}:7001"),
        capacity: Resources { vcpus: 4, memory_mib: 4096 },
        labels,
    };
    let host = host.with_key(Some(key_of(id)));
    NodeConfig { private_key: private_key_of(id), ..NodeConfig::new(NodeId(id), host, members(peers)) }
}

fn private_key_of(id: u64) -> PrivateKey {
    PrivateKey([id as u8; 32])
}

pub(crate) fn key_of(id: u64) -> Key {
    private_key_of(id).public()
}

/// A message whose sender proves its key. The first member has invited every node.
pub(crate) fn proved(message: Message) -> Input {
    invited_by(1, message)
}

fn invited_by(inviter: u64, message: Message) -> Input {
    let credentials = Credentials { key: Some(key_of(message.from.0)), invited_by: Some(key_of(inviter)) };
    Input::Deliver(Box::new(message), credentials)
}

pub(crate) fn members(ids: &[u64]) -> Vec<Member> {
    ids.iter().map(|id| Member::at(NodeId(*id), format!("host{id}:7001"))).collect()
}

/// Runs one turn of a node and checks its invariants.
pub(crate) fn turn_of(node: &mut Node, now: Now, inputs: Vec<Input>) -> Effects {
    let mut out = Effects::default();
    for input in inputs {
        node.step(now, input, &mut out);
    }
    node.settle(now, &mut out);
    node.check();
    out
}

pub(crate) fn clock(now: Time) -> Now {
    Now { boot: now, wall: WallMs(now.0 / 1_000_000) }
}

impl Cluster {
    /// A cluster whose only member has just been opened.
    pub(crate) fn new(seed: u64, raft: RaftConfig, feature_level: Level) -> Self {
        let first = NodeConfig { feature_level, raft: raft.clone(), ..config(1, &[]) };
        let disk = bootstrap(&first, &Settings::default(), ClusterId(7), seed).unwrap();
        let machine = Machine { node: None, disk, runs: BTreeMap::new(), config: first, starts: 0 };
        let mut cluster = Self {
            now: Time(0),
            machines: [(1, machine)].into(),
            queue: BTreeMap::new(),
            sequence: 0,
            blocked: BTreeSet::new(),
            hold: None,
            held: Vec::new(),
            inviter: 1,
            replies: BTreeMap::new(),
            tickets: 0,
            requests: 0,
            seed,
            log: String::new(),
            raft,
            list_delay: LATENCY,
            receivers: BTreeMap::new(),
            senders: BTreeMap::new(),
            guests: Guests::Normal,
            purges_hang: false,
            hard_state_writes: 0,
            snapshot_writes: Vec::new(),
            sent: None,
            directories: BTreeMap::new(),
        };
        cluster.open(1);
        cluster
    }

    /// The members 1 to `count`, 20 s after their start.
    pub(crate) fn of(count: u64) -> Self {
        Self::with_raft(count, RaftConfig::default())
    }

    pub(crate) fn with_raft(count: u64, raft: RaftConfig) -> Self {
        let mut cluster = Self::new(1, raft, Level::NEWEST);
        (2..=count).for_each(|id| cluster.add(id));
        cluster.run(secs(20));
        cluster
    }

    /// A cluster of three voters, its leader, and the followers.
    pub(crate) fn three() -> (Self, u64, [u64; 2]) {
        Self::three_with_raft(RaftConfig::default())
    }

    pub(crate) fn three_with_raft(raft: RaftConfig) -> (Self, u64, [u64; 2]) {
        let cluster = Self::with_raft(3, raft);
        let leader = cluster.leader().unwrap();
        let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
        (cluster, leader, followers.try_into().unwrap())
    }

    pub(crate) fn add(&mut self, id: u64) {
        self.add_at_level(id, Level::NEWEST);
    }

    pub(crate) fn add_at_level(&mut self, id: u64, feature_level: Level) {
        let config = NodeConfig { feature_level, raft: self.raft.clone(), ..config(id, &[1]) };
        let disk = Stored::default();
        self.machines.insert(id, Machine { node: None, disk, runs: BTreeMap::new(), config, starts: 0 });
        self.open(id);
    }

    pub(crate) fn open(&mut self, id: u64) {
        self.try_open(id).unwrap();
    }

    /// Restarts a node as a version with this feature level.
    pub(crate) fn restart_at_level(&mut self, id: u64, level: Level) -> Result<(), OpenError> {
        self.crash(id);
        self.machines.get_mut(&id).unwrap().config.feature_level = level;
        self.try_open(id)
    }

    fn try_open(&mut self, id: u64) -> Result<(), OpenError> {
        let machine = self.machines.get_mut(&id).unwrap();
        machine.starts += 1;
        let seed = self.seed ^ (id << 32) ^ machine.starts;
        let node = Node::open(machine.config.clone(), seed, machine.disk.clone(), clock(self.now))?;
        machine.node = Some(node);
        let space = Space { free: 1 << 40, total: 1 << 40 };
        let disks = Disks { store: space, volumes: space, used: Vec::new(), kept: Vec::new() };
        self.post(self.now, id, Input::DisksMeasured(disks));
        Ok(())
    }

    pub(crate) fn crash(&mut self, id: u64) {
        self.machines.get_mut(&id).unwrap().node = None;
        self.queue.retain(|_, (to, input)| *to != id || !matches!(input, Input::HypervisorDone { .. }));
    }

    /// Blocks all links of a node.
    pub(crate) fn isolate(&mut self, id: u64) {
        for other in self.machines.keys().filter(|other| **other != id) {
            self.blocked.extend([(id, *other), (*other, id)]);
        }
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        self.machines[&id].node.as_ref().unwrap()
    }

    pub(crate) fn state(&self, id: u64) -> &State {
        self.node(id).state().unwrap()
    }

    pub(crate) fn has(&self, id: u64, probe: Probe) -> bool {
        self.node(id).probes().has(probe)
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |machine: &Machine| machine.node.as_ref().is_some_and(|node| node.consensus().is_leader);
        self.machines.iter().find(|(_, machine)| leads(machine)).map(|(id, _)| *id)
    }

    /// A VM in the leader's state.
    pub(crate) fn vm(&self, vm: &str) -> Option<&Vm> {
        self.state(self.leader().unwrap()).vm(&name(vm))
    }

    fn post(&mut self, at: Time, to: u64, input: Input) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), (to, input));
    }

    /// Sends a request to a node. The reply arrives in `replies` under the returned ticket.
    pub(crate) fn request(&mut self, id: u64, request: Request) -> u64 {
        self.request_by(id, Caller::root(NodeId(id)), request)
    }

    pub(crate) fn request_by(&mut self, id: u64, caller: Caller, request: Request) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.turn(id, Input::Request { ticket: Ticket(ticket), caller, request: Box::new(request) });
        ticket
    }

    pub(crate) fn next_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId { client: ClientId(1), sequence: self.requests, born: Revision(0) }
    }

    pub(crate) fn write_at(&mut self, id: u64, write: Write) -> u64 {
        let request = self.next_id();
        self.request(id, Request::Write { id: request, write })
    }

    pub(crate) fn read_at(&mut self, id: u64, read: Read, consistency: Consistency) -> u64 {
        self.request(id, Request::Read { read, consistency })
    }

    /// Writes at the leader and waits for the answer.
    pub(crate) fn write(&mut self, write: Write) -> Reply {
        let leader = self.leader().expect("a leader");
        let ticket = self.write_at(leader, write);
        self.run(millis(100));
        self.replies.get(&ticket).cloned().expect("an answer")
    }

    /// Creates a VM and starts it.
    pub(crate) fn run_vm(&mut self, vm: &str, spec: VmSpec) {
        self.write(create(vm, spec)).unwrap();
        self.write(start(vm)).unwrap();
        self.run(secs(2));
    }

    pub(crate) fn turn(&mut self, id: u64, input: Input) {
        self.turn_of(id, vec![input]);
    }

    pub(crate) fn turn_of(&mut self, id: u64, inputs: Vec<Input>) {
        let now = clock(self.now);
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let Some(node) = &mut machine.node else { return };
        let out = turn_of(node, now, inputs);
        self.hard_state_writes += u64::from(out.writes.hard_state.is_some());
        let WriteBatch { snapshot, snapshot_written, snapshot_part, .. } = &out.writes;
        let rest = snapshot.as_ref().map(|snapshot| snapshot.data.len() - *snapshot_written as usize);
        self.snapshot_writes
            .extend(rest.into_iter().chain(snapshot_part.as_ref().map(|part| part.data.len())));
        machine.disk.apply(&out.writes);
        check_write_order(machine, &out);
        self.perform(id, out);
    }

    fn perform(&mut self, id: u64, out: Effects) {
        for event in &out.events {
            self.log_event(id, event);
        }
        for (to, message) in out.early_sends.into_iter().chain(out.sends) {
            self.send(id, to.0, message);
        }
        for (peer, message) in out.answers {
            if self.is_running(peer) {
                self.send(id, peer.node.0, message);
            }
        }
        for (ticket, reply) in out.replies {
            self.replies.insert(ticket.0, reply);
        }
        self.directories.entry(id).or_default().extend(out.directory);
        for (op, request) in out.hypervisor {
            self.perform_hypervisor_request(id, op, request);
        }
    }

    fn is_running(&self, peer: Peer) -> bool {
        let node = self.machines.get(&peer.node.0).and_then(|machine| machine.node.as_ref());
        node.is_some_and(|node| node.identity().incarnation == peer.incarnation)
    }

    fn send(&mut self, from: u64, to: u64, message: Message) {
        if let Some(sent) = &mut self.sent {
            sent.push((from, to, message.clone()));
        }
        if self.blocked.contains(&(from, to)) {
            return;
        }
        if self.hold == Some((from, to, kind(&message.body))) {
            self.held.push((to, message));
            return;
        }
        self.deliver(to, message);
    }

    fn deliver(&mut self, to: u64, message: Message) {
        let input = invited_by(self.inviter, message);
        self.post(self.now + LATENCY, to, input);
    }

    pub(crate) fn release_held(&mut self) {
        self.hold = None;
        for (to, message) in std::mem::take(&mut self.held) {
            self.deliver(to, message);
        }
    }

    /// The input of a node that receives this from a member.
    pub(crate) fn message_from(&self, from: u64, body: Body) -> Input {
        let Identity { cluster, node: from, incarnation } = self.node(from).identity();
        proved(Message { cluster, from, incarnation, body })
    }

    pub(crate) fn heartbeat_of(&self, id: u64) -> Heartbeat {
        let node = self.node(id);
        Heartbeat {
            nonce: Nonce { process: 1, sequence: 1 },
            sent: self.now,
            assignments_revision: node.assignments_revision(),
            acknowledged: 0,
            reports: Vec::new(),
            urgent: true,
            level: node.level(),
            is_low_on_space: false,
            volumes: None,
            collected: Some(Vec::new()),
        }
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let queued = self.queue.keys().next().map(|(at, _)| *at);
            let wakes = self.machines.values().filter_map(|machine| machine.node.as_ref()?.deadline());
            let deadlines = self.machines.values().flat_map(|machine| machine.runs.values().copied());
            let Some(at) = queued.into_iter().chain(wakes).chain(deadlines).min() else { break };
            if at > end {
                break;
            }
            self.now = self.now.max(at);
            self.kill_overdue();
            if let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= self.now) {
                let (to, input) = entry.remove();
                self.turn(to, input);
                continue;
            }
            let due = |machine: &Machine| {
                machine.node.as_ref().and_then(Node::deadline).is_some_and(|deadline| deadline <= self.now)
            };
            let ids: Vec<_> = self.machines.iter().filter(|(_, m)| due(m)).map(|(id, _)| *id).collect();
            for id in ids {
                self.turn(id, Input::Wake);
            }
        }
        self.now = self.now.max(end);
    }

    /// Lets time pass in steps of 1 ms until the condition is true.
    pub(crate) fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        for _ in 0..20_000 {
            if condition(self) {
                return;
            }
            self.run(millis(1));
        }
        panic!("the condition is still false after 20 s");
    }
}

/// Checks that a node sends nothing that depends on a write before that write is durable.
fn check_write_order(machine: &Machine, out: &Effects) {
    let Some(node) = &machine.node else { return };
    let disk = machine.disk.hard_state;
    assert_eq!(disk.term, node.consensus().term, "the term is written before messages of that term");
    for (to, message) in &out.sends {
        if let Body::Raft(message) = &message.body
            && message.msg_type == MessageType::MsgRequestVoteResponse
            && !message.reject
        {
            assert_eq!((disk.term, disk.vote), (message.term, to.0), "a vote is written before it is sent");
        }
    }
    let membership = node.membership();
    let mut voters = membership.voters.iter().chain(&membership.voters_outgoing);
    let is_only_voter = voters.all(|voter| *voter == node.id());
    if out.writes.hard_state.is_some() || is_only_voter {
        assert!(out.early_sends.is_empty(), "messages must wait for the write of this turn");
    }
}

fn kind(body: &Body) -> &'static str {
    match body {
        Body::Raft(_) => "raft",
        Body::SnapshotChunk(_) | Body::SnapshotAck { .. } => "snapshot",
        Body::Heartbeat(_) => "heartbeat",
        Body::HeartbeatAck(_) => "ack",
        _ => "other",
    }
}
