//! A leader without a cluster around it: tests play all other members, as agents and as voters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use blixard_node::codec;
use blixard_node::command::Command;
use blixard_node::secrets::Keyring;
use blixard_node::state::Host;
use blixard_node::stored::{EntryKind, HardState, Snapshot};
use raft::eraftpb::{self, MessageType};

use crate::cluster::{clock, config, proved, turn_of};
use crate::prelude::*;

const CLUSTER: ClusterId = ClusterId(7);
/// The leader.
pub(crate) const LEADER: NodeId = NodeId(1);
/// Index of the snapshot that the leader opens with.
pub(crate) const SNAPSHOT: u64 = 100;

pub(crate) struct TestLeader {
    pub(crate) node: Node,
    pub(crate) now: Time,
    /// Entries that the leader has appended since its election.
    appended: BTreeMap<u64, LogEntry>,
    /// Voters and learners that do not answer Raft messages.
    pub(crate) silent: BTreeSet<u64>,
    /// The highest index that the others acknowledge.
    pub(crate) ack_max: u64,
    /// The last index that each of the others has acknowledged.
    acked: BTreeMap<u64, u64>,
    inputs: VecDeque<Input>,
    /// Messages to the others, without those of Raft.
    sent: Vec<(Time, NodeId, Body)>,
    /// Voters that were told to start an election at once.
    pub(crate) transfer_targets: Vec<NodeId>,
    pub(crate) events: Vec<Event>,
    /// The hosts that answer heartbeats, but get no entries.
    pub(crate) stalled: BTreeSet<u64>,
    replies: Vec<(u64, Reply)>,
    tickets: u64,
    heartbeats: BTreeMap<u64, u64>,
}

/// The state and log that a leader opens with.
pub(crate) struct Setup {
    pub(crate) membership: Membership,
    pub(crate) hosts: BTreeMap<u64, Host>,
    pub(crate) removed: Vec<NodeId>,
    pub(crate) vms: Vec<Vm>,
    pub(crate) level: Level,
    pub(crate) keyring: Keyring,
    pub(crate) settings: Settings,
    /// Commands in the log after the snapshot.
    pub(crate) log: Vec<Action>,
    pub(crate) requests_max: Option<usize>,
    pub(crate) raft: Option<RaftConfig>,
    /// Members that never answer.
    pub(crate) silent: BTreeSet<u64>,
    /// The last entry that the others acknowledge.
    pub(crate) ack_max: u64,
}

impl Setup {
    /// A cluster with these voters, and the hosts 1 to `hosts`.
    pub(crate) fn new(voters: &[u64], hosts: u64) -> Self {
        Self {
            membership: Membership { voters: nodes(voters), ..Membership::default() },
            hosts: (1..=hosts).map(|id| (id, host(id))).collect(),
            removed: Vec::new(),
            vms: Vec::new(),
            level: Level::NEWEST,
            keyring: Keyring::default(),
            settings: Settings { voters_max: voters.len() as u64, ..Settings::default() },
            log: Vec::new(),
            requests_max: None,
            raft: None,
            silent: BTreeSet::new(),
            ack_max: u64::MAX,
        }
    }

    pub(crate) fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    /// Adds a VM. It runs if it has a host.
    pub(crate) fn vm(&mut self, vm: &str, spec: VmSpec, host: Option<u64>) -> &mut Vm {
        let id = VmId(self.vms.len() as u64 + 1);
        let mut vm = Vm::new(id, name(vm), Arc::new(spec), WallMs(0));
        if let Some(host) = host.map(NodeId) {
            vm.epoch = Epoch(1);
            (vm.wanted, vm.phase) = (Wanted::Running, Phase::Running);
            (vm.assigned, vm.last_host) = (Some((host, vm.epoch)), Some(host));
            vm.hosts.insert(host);
        }
        self.vms.push(vm);
        self.vms.last_mut().unwrap()
    }

    fn stored(self) -> Stored {
        let mut state = State::new(CLUSTER, self.settings, Revision(SNAPSHOT));
        (state.level, state.keyring) = (self.level, self.keyring);
        let hosts = self.hosts.into_iter().map(|(id, host)| (NodeId(id), host));
        let state = State::restore(state, hosts, self.removed, self.vms);
        state.check();
        let data = codec::encode_state(&state);
        let entry = |(index, action)| LogEntry {
            index,
            term: 1,
            kind: EntryKind::Command,
            data: codec::encode_command(&Command { at: WallMs(0), by: None, action }),
        };
        Stored {
            identity: Some(Identity { cluster: CLUSTER, node: LEADER, incarnation: Incarnation(1) }),
            hard_state: HardState { term: 1, vote: 0, commit: SNAPSHOT },
            snapshot: Some(Snapshot { index: SNAPSHOT, term: 1, membership: self.membership, data }),
            entries: (SNAPSHOT + 1..).zip(self.log).map(entry).collect(),
            ..Stored::default()
        }
    }

    /// A leader one second after its election.
    pub(crate) fn lead(self) -> TestLeader {
        let mut leader = self.elect();
        leader.run(SECOND);
        leader
    }

    /// A leader at the moment of its election.
    pub(crate) fn elect(self) -> TestLeader {
        let mut config = config(1, &[]);
        config.host.capacity = self.hosts[&1].spec.capacity;
        config.limits.requests_max = self.requests_max.unwrap_or(config.limits.requests_max);
        config.raft = self.raft.clone().unwrap_or(config.raft);
        let now = Time(1_000_000_000_000);
        let (silent, ack_max) = (self.silent.clone(), self.ack_max);
        let mut leader = TestLeader {
            node: Node::open(config, 1, self.stored(), clock(now)).unwrap(),
            now,
            appended: BTreeMap::new(),
            silent,
            ack_max,
            stalled: BTreeSet::new(),
            acked: BTreeMap::new(),
            inputs: VecDeque::new(),
            sent: Vec::new(),
            transfer_targets: Vec::new(),
            events: Vec::new(),
            replies: Vec::new(),
            tickets: 0,
            heartbeats: BTreeMap::new(),
        };
        for _ in 0..100 {
            if leader.node.consensus().is_leader {
                return leader;
            }
            leader.wake();
        }
        panic!("the node was not elected");
    }
}

/// The offer of a host with the newest feature level.
pub(crate) fn offer(id: u64) -> HostSpec {
    config(id, &[]).host.announcing(Level::NEWEST)
}

fn host(id: u64) -> Host {
    let mut host = Host::new(offer(id), Incarnation(id), Revision(SNAPSHOT));
    host.volumes = Some(blixard_node::space::VolumeList::default());
    host
}

pub(crate) fn message_from(from: u64, body: Body) -> Input {
    message_from_disk(from, Incarnation(from), body)
}

pub(crate) fn message_from_disk(from: u64, incarnation: Incarnation, body: Body) -> Input {
    proved(Message { cluster: CLUSTER, from: NodeId(from), incarnation, body })
}

/// A report of VM 1.
pub(crate) fn report(generation: u64, phase: Phase) -> VmReport {
    VmReport {
        run: Run { vm: VmId(1), epoch: Epoch(1) },
        generation: Generation(generation),
        phase,
        reason: String::new(),
        restarts: 0,
        artifact: None,
        health: None,
    }
}

impl TestLeader {
    pub(crate) fn state(&self) -> &State {
        self.node.state().unwrap()
    }

    pub(crate) fn has(&self, probe: Probe) -> bool {
        self.node.probes().has(probe)
    }

    /// All commands and membership changes that the leader has proposed.
    pub(crate) fn proposals(&self) -> Vec<String> {
        let text = |entry: &LogEntry| match entry.kind {
            EntryKind::Command if entry.data.is_empty() => None,
            EntryKind::Command => Some(format_action(&codec::decode_command(&entry.data).unwrap().action)),
            EntryKind::Membership => Some(format_change(&codec::decode_conf_change(&entry.data).unwrap())),
        };
        self.appended.values().filter_map(text).collect()
    }

    /// The number of times that the leader has proposed this.
    pub(crate) fn proposed(&self, what: &str) -> usize {
        self.proposals().iter().filter(|proposal| proposal.as_str() == what).count()
    }

    pub(crate) fn turn(&mut self, input: Input) {
        self.turn_of(vec![input]);
    }

    /// Runs one turn with all these inputs, and turns for the answers of the others.
    pub(crate) fn turn_of(&mut self, inputs: Vec<Input>) {
        let mut next = Some(inputs);
        while let Some(inputs) = next {
            let out = turn_of(&mut self.node, clock(self.now), inputs);
            self.appended.extend(out.writes.append.iter().map(|entry| (entry.index, entry.clone())));
            self.record(out);
            next = self.inputs.pop_front().map(|input| vec![input]);
        }
    }

    fn record(&mut self, out: Effects) {
        for (to, message) in out.early_sends.into_iter().chain(out.sends) {
            match message.body {
                Body::Raft(message) => self.answer(to, &message),
                body => self.sent.push((self.now, to, body)),
            }
        }
        self.sent.extend(out.answers.into_iter().map(|(to, message)| (self.now, to.node, message.body)));
        self.events.extend(out.events);
        self.replies.extend(out.replies.into_iter().map(|(ticket, reply)| (ticket.0, reply)));
    }

    /// Answers for another voter or learner, which votes for the leader and copies its log.
    fn answer(&mut self, to: NodeId, message: &eraftpb::Message) {
        if message.msg_type == MessageType::MsgTimeoutNow {
            self.transfer_targets.push(to);
        }
        let is_lost = message.msg_type == MessageType::MsgAppend && self.stalled.contains(&to.0);
        if is_lost || self.silent.contains(&to.0) {
            return;
        }
        let kind = match message.msg_type {
            MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
            MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
            MessageType::MsgHeartbeat => MessageType::MsgHeartbeatResponse,
            MessageType::MsgAppend => MessageType::MsgAppendResponse,
            _ => return,
        };
        let mut answer = eraftpb::Message { msg_type: kind, term: message.term, ..Default::default() };
        (answer.from, answer.to) = (to.0, message.from);
        answer.context = message.context.clone();
        if kind == MessageType::MsgAppendResponse {
            let acked = self.acked.entry(to.0).or_insert(SNAPSHOT);
            *acked = (*acked).max((message.index + message.entries.len() as u64).min(self.ack_max));
            answer.index = *acked;
        }
        self.inputs.push_back(message_from(to.0, Body::Raft(Box::new(answer))));
    }

    /// Lets the others acknowledge all entries up to `index`.
    pub(crate) fn ack_up_to(&mut self, index: u64) {
        self.ack_max = index;
        let term = self.node.consensus().term;
        let index = index.min(self.last_index());
        for (id, acked) in self.acked.clone() {
            if !self.silent.contains(&id) && acked < index {
                self.acked.insert(id, index);
                let msg_type = MessageType::MsgAppendResponse;
                let answer =
                    eraftpb::Message { msg_type, term, from: id, to: LEADER.0, index, ..Default::default() };
                self.turn(message_from(id, Body::Raft(Box::new(answer))));
            }
        }
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.node.consensus().last_index
    }

    /// From now on, the others acknowledge no new entries.
    pub(crate) fn stop_commits(&mut self) {
        self.ack_max = self.last_index();
    }

    pub(crate) fn resume_commits(&mut self) {
        self.ack_up_to(u64::MAX);
    }

    fn wake(&mut self) {
        self.now = self.now.max(self.node.deadline().expect("a deadline"));
        self.turn(Input::Wake);
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        let mut turns = 0;
        while self.node.deadline().is_some_and(|at| at <= end) {
            self.wake();
            turns += 1;
            assert!(turns < 10_000, "the node wakes up in an endless loop");
        }
        self.now = end;
    }

    /// Lets time pass while these hosts send heartbeats.
    pub(crate) fn run_with_heartbeats(&mut self, span: Duration, hosts: &[u64]) {
        let end = self.now + span;
        while self.now < end {
            hosts.iter().for_each(|id| self.receive_heartbeat(*id));
            self.run(SECOND);
        }
    }

    /// The next heartbeat of a host that has received all answers so far.
    pub(crate) fn next_heartbeat(&mut self, host: u64) -> Heartbeat {
        let sequence = self.heartbeats.entry(host).or_insert(0);
        *sequence += 1;
        Heartbeat {
            nonce: Nonce { process: host, sequence: *sequence },
            sent: Time(*sequence),
            assignments_revision: Revision(u64::MAX),
            acknowledged: *sequence - 1,
            reports: Vec::new(),
            urgent: true,
            level: Level::NEWEST,
            is_low_on_space: false,
            volumes: None,
            collected: Some(Vec::new()),
        }
    }

    pub(crate) fn receive_heartbeat(&mut self, host: u64) {
        let heartbeat = self.next_heartbeat(host);
        self.turn(message_from(host, Body::Heartbeat(heartbeat)));
    }

    /// The answers to a host's heartbeats.
    pub(crate) fn acks(&self, host: u64) -> Vec<(Time, HeartbeatAck)> {
        let ack = |(at, to, body): &(Time, NodeId, Body)| match body {
            Body::HeartbeatAck(ack) if to.0 == host => Some((*at, (**ack).clone())),
            _ => None,
        };
        self.sent.iter().filter_map(ack).collect()
    }

    /// The kinds of the other messages to a host.
    pub(crate) fn messages_to(&self, host: u64) -> Vec<&'static str> {
        let kind = |(_, to, body): &(Time, NodeId, Body)| match body {
            _ if to.0 != host => None,
            Body::NotLeader { .. } => Some("not leader"),
            Body::Joined { .. } => Some("joined"),
            Body::Refused { .. } => Some("refused"),
            Body::WakeUp => Some("wake up"),
            _ => None,
        };
        self.sent.iter().filter_map(kind).collect()
    }

    /// A request as input, and its ticket.
    pub(crate) fn input_of(&mut self, request: Request) -> (u64, Input) {
        self.tickets += 1;
        (
            self.tickets,
            Input::Request {
                ticket: Ticket(self.tickets),
                caller: Caller::root(NodeId(1)),
                request: Box::new(request),
            },
        )
    }

    pub(crate) fn write_input(&mut self, write: Write) -> (u64, Input) {
        let id = RequestId { client: ClientId(1), sequence: self.tickets + 1, born: Revision(0) };
        self.input_of(Request::Write { id, write })
    }

    /// Handles a request and returns the reply, if there is one already.
    pub(crate) fn request(&mut self, request: Request) -> Option<Reply> {
        let (ticket, input) = self.input_of(request);
        self.turn(input);
        self.reply(ticket)
    }

    pub(crate) fn write(&mut self, write: Write) -> Option<Reply> {
        let (ticket, input) = self.write_input(write);
        self.turn(input);
        self.reply(ticket)
    }

    pub(crate) fn read(&mut self, read: Read) -> Option<Reply> {
        self.request(Request::Read { read, consistency: Consistency::Linearizable })
    }

    pub(crate) fn transfer(&mut self, to: Option<u64>) -> Reply {
        self.request(Request::TransferLeader { to: to.map(NodeId) }).expect("a reply at once")
    }

    /// Starts a transfer to voter 3, which does not react.
    ///
    /// The log accepts no proposals for a second.
    pub(crate) fn start_transfer(&mut self) {
        self.transfer(Some(3)).unwrap();
    }

    /// The ticket of the newest request.
    pub(crate) fn last_ticket(&self) -> u64 {
        self.tickets
    }

    /// The only reply to a request.
    pub(crate) fn reply(&self, ticket: u64) -> Option<Reply> {
        let mut replies = self.replies.iter().filter(|(replied, _)| *replied == ticket);
        let reply = replies.next();
        assert_eq!(replies.next(), None, "a second reply");
        reply.map(|(_, reply)| reply.clone())
    }
}

fn format_action(action: &Action) -> String {
    match action {
        Action::Client { .. } => "client".into(),
        Action::AddHost { node, .. } => format!("add {node}"),
        Action::DropHost { node } => format!("remove {node}"),
        Action::MarkHostLost { node } => format!("mark {node} lost"),
        Action::MarkHostAvailable { node } => format!("mark {node} available"),
        Action::Assign { .. } => "assign".into(),
        Action::Report { node, .. } => format!("report of {node}"),
        Action::RaiseLevel { to } => format!("raise level to {to}"),
        Action::ChangeKeyring(change) => format!("share key {}", change.key),
        Action::MakeRoom { name, vms } => format!("room for {name}: stop {}", vms.len()),
        Action::SetLease { ttl, .. } => format!("lease of {ttl}"),
        Action::RecordVolumes { node, .. } => format!("volumes of {node}"),
        Action::EndEarlierLeases => "end earlier leases".into(),
    }
}

fn format_change(change: &eraftpb::ConfChangeV2) -> String {
    if change.changes.is_empty() {
        return "leave joint".into();
    }
    let each = change.changes.iter().map(|change| match change.change_type {
        eraftpb::ConfChangeType::AddNode => format!("voter {}", change.node_id),
        eraftpb::ConfChangeType::RemoveNode => format!("remove {}", change.node_id),
        eraftpb::ConfChangeType::AddLearnerNode => format!("learner {}", change.node_id),
    });
    each.collect::<Vec<_>>().join(", ")
}
