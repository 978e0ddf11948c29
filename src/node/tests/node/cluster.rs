//! A small cluster in one process, driven step by step.
//!
//! Messages take 1 ms and disk writes are durable at once. The hypervisor starts and stops VMs at
//! once and kills them at their deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use blixard_node::secrets::PrivateKey;
use blixard_node::space::{Disks, Space};
use raft::eraftpb::MessageType;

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

/// Behaviour of all guests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guests {
    Normal,
    /// The hypervisor cannot ask guests to power off.
    WithoutPowerOff,
    /// Guests run but never report that they are ready.
    NeverReady,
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

/// The payload of VMs that have volumes.
pub(crate) const WITH_VOLUMES: &str = "disk";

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
    let credentials = Credentials { key: Some(key_of(message.from.0)), invited_by: Some(key_of(1)) };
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
        let input = proved(message);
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
        }
    }

    fn perform_hypervisor_request(&mut self, id: u64, op: OpId, request: HypervisorRequest) {
        let now = self.now;
        let delay = if request == HypervisorRequest::List { self.list_delay } else { LATENCY };
        let guests = self.guests;
        let runs = &mut self.machines.get_mut(&id).unwrap().runs;
        let result = match request {
            HypervisorRequest::Stop { .. } if guests == Guests::WithoutPowerOff => {
                Err(HypervisorError::Unsupported { what: "ask its guest to power off".into() })
            }
            HypervisorRequest::Prepare { spec, .. } => {
                let keeps_volumes = spec.payload == WITH_VOLUMES;
                Ok(Done::Prepared { artifact: None, keeps_volumes })
            }
            HypervisorRequest::Start { run, deadline, .. } => {
                match runs.keys().find(|other| other.vm == run.vm) {
                    Some(other) => Err(HypervisorError::AlreadyRunning { epoch: other.epoch }),
                    None if deadline <= now => Err(HypervisorError::DeadlinePassed),
                    None => {
                        runs.insert(run, deadline);
                        self.log_run(id, run, "started");
                        if guests == Guests::NeverReady {
                            return;
                        }
                        Ok(Done::Started)
                    }
                }
            }
            HypervisorRequest::Stop { run, .. } | HypervisorRequest::Kill { run } => {
                if runs.remove(&run).is_some() {
                    self.log_run(id, run, "stopped");
                }
                Ok(Done::Stopped)
            }
            HypervisorRequest::Receive { run, deadline, .. } => {
                runs.insert(run, deadline);
                self.receivers.insert(run, (id, op));
                return self.send_memory(run);
            }
            HypervisorRequest::Send { run, epoch, .. } => {
                self.senders.insert(Run { epoch, ..run }, (id, op));
                return self.send_memory(Run { epoch, ..run });
            }
            HypervisorRequest::Resume { run } => {
                self.log_run(id, run, "continues");
                Ok(Done::Resumed)
            }
            HypervisorRequest::Pause { .. } => unreachable!("the node pauses no VMs"),
            HypervisorRequest::Purge { .. } if self.purges_hang => return,
            HypervisorRequest::Purge { run, .. } => {
                assert!(!runs.keys().any(|other| other.vm == run.vm), "purged a running VM");
                self.log_run(id, run, "purged");
                Ok(Done::Purged)
            }
            HypervisorRequest::Extend { runs: extended, deadline, .. } => {
                for run in extended {
                    runs.entry(run).and_modify(|old| *old = (*old).max(deadline));
                }
                return;
            }
            HypervisorRequest::List => {
                let is_ready = |run: &Run| guests != Guests::NeverReady && !self.receivers.contains_key(run);
                let state = |run: &Run| if is_ready(run) { RunState::Running } else { RunState::Starting };
                let view = |run: &Run| RunView { run: *run, state: state(run) };
                Ok(Done::Listed(runs.keys().map(view).collect()))
            }
        };
        self.post(now + delay, id, Input::HypervisorDone { op, result });
    }

    /// Moves the memory of a VM as soon as both hosts are ready.
    fn send_memory(&mut self, run: Run) {
        let (Some((from, sent)), Some((to, received))) = (self.senders.get(&run), self.receivers.get(&run))
        else {
            return;
        };
        let done = [(*from, *sent, Done::Sent), (*to, *received, Done::Received)];
        self.receivers.remove(&run);
        for (host, op, done) in done {
            self.post(self.now + LATENCY, host, Input::HypervisorDone { op, result: Ok(done) });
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

    fn kill_overdue(&mut self) {
        let now = self.now;
        let mut killed = Vec::new();
        for (id, machine) in &mut self.machines {
            let overdue = machine.runs.extract_if(.., |_, deadline| *deadline <= now);
            killed.extend(overdue.map(|(run, _)| (*id, run)));
        }
        for (id, run) in killed {
            self.log_run(id, run, "killed at its deadline");
            let event = VmEvent::Exited { exit: Exit::DeadlinePassed, reason: String::new() };
            self.post(now + LATENCY, id, Input::HypervisorEvent { run, event });
        }
    }

    /// All running VMs with their hosts.
    pub(crate) fn running(&self) -> Vec<(u64, Run)> {
        self.machines.iter().flat_map(|(id, machine)| machine.runs.keys().map(|run| (*id, *run))).collect()
    }

    fn log_line(&mut self, text: &str) {
        let _ = writeln!(self.log, "{:>9}ms  {text}", self.now.0 / 1_000_000);
    }

    fn log_run(&mut self, host: u64, run: Run, what: &str) {
        self.log_line(&format!("host {host}: {} {} {what}", run.vm, run.epoch));
    }

    fn log_event(&mut self, id: u64, event: &Event) {
        let text = match event {
            Event::Applied { .. } => return,
            Event::BecameLeader { term } => format!("became leader term={term}"),
            Event::LostLeadership { term } => format!("lost leadership term={term}"),
            Event::Restored { revision, .. } => format!("restored snapshot {revision}"),
            Event::Compacted { revision } => format!("wrote snapshot {revision}"),
            Event::MembershipChanged { voters, outgoing, learners } => {
                format!("changed members voters={voters:?} outgoing={outgoing:?} learners={learners:?}")
            }
            Event::HostLost { node } => format!("marked {node} lost"),
            Event::DiskSpace { is_low, .. } => format!("low on disk space: {is_low}"),
            Event::LeaseExpired => "lease expired".to_owned(),
            Event::StaleAssignmentsRefused { at, got } => format!("refused assignments {got}, has {at}"),
            Event::OtherCluster { from, .. } => format!("met {from} in another cluster"),
            Event::Refused { .. } => "was refused".to_owned(),
            Event::InvalidMessage { from, reason, .. } => {
                format!("got an invalid message of {from}: {reason}")
            }
            Event::LevelRaised { level } => format!("raised the feature level to {level}"),
            Event::BelowLevel { cluster, own } => format!("has feature level {own}, the cluster {cluster}"),
            Event::Joined => "joined".to_owned(),

            Event::ReadyToShutDown => "is ready to shut down".to_owned(),
        };
        self.log_line(&format!("n{id} {text}"));
    }
}

/// Prints the log when a test fails.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log);
        }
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
