//! Damaged messages of a faulty member, delivered to a small group of nodes without a simulated
//! environment.
//!
//! `BLIXARD_DAMAGED_MESSAGES` sets their number, for example 20000000 in a release build.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use blixard_node::access::Caller;
use blixard_node::command::HostSpec;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::effects::{Effects, Event};
use blixard_node::hypervisor::{Done, HypervisorRequest, Run, RunState, RunView};
use blixard_node::ids::{ClientId, ClusterId, Incarnation, NodeId, RequestId, Revision, Ticket};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::member::{Member, Peer};
use blixard_node::message::Message;
use blixard_node::request::{Request, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{Resources, VmName, VmSpec};
use blixard_node::stored::{Identity, Stored};
use blixard_node::time::{Duration, Now, Time, WallMs};
use blixard_node::{Node, bootstrap};
use blixard_sim::backends::damage::without_lies;
use blixard_sim::cluster::damaged_messages::DamagedMessages;

/// Damaged messages in a default run.
const MESSAGES: u64 = 20_000;
/// Damaged messages that a group gets.
const MESSAGES_PER_GROUP: u64 = 2_000;
/// The members: three voters and two workers.
const MEMBERS: u64 = 5;
const TICK: Duration = Duration::from_millis(10);

struct Machine {
    node: Node,
    disk: Stored,
    runs: BTreeSet<Run>,
}

struct Group {
    now: Time,
    machines: BTreeMap<u64, Machine>,
    queue: VecDeque<(u64, Input)>,
    rng: Rng,
    faulty: u64,
    damaged: DamagedMessages,
    /// The number of requests that were answered without an error.
    done: u64,
    requests: u64,
}

fn config(id: u64) -> NodeConfig {
    let host = HostSpec {
        address: format!("host-{id}:7001"),
        capacity: Resources { vcpus: 8, memory_mib: 8_192 },
        labels: [("hypervisor.sim".to_owned(), "true".to_owned())].into(),
    };
    let peers = if id == 1 { Vec::new() } else { vec![Member::at(NodeId(1), "host-1:7001")] };
    let mut config = NodeConfig::new(NodeId(id), host, peers);
    (config.raft.snapshot_every, config.raft.keep_entries, config.raft.chunk_bytes) = (20, 5, 512);
    config
}

impl Group {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 0);
        let settings = Settings { voters_max: 3, ..Settings::default() };
        let first = bootstrap(&config(1), &settings, ClusterId(7), seed).expect("a valid configuration");
        let mut group = Self {
            now: Time(1_000_000_000),
            machines: BTreeMap::new(),
            queue: VecDeque::new(),
            faulty: rng.between(1, MEMBERS),
            damaged: DamagedMessages::new(Rng::new(seed, 1)),
            rng,
            done: 0,
            requests: 0,
        };
        group.open(1, first);
        (2..=MEMBERS).for_each(|id| group.open(id, Stored::default()));
        group.run(Duration::from_secs(20));
        group.request_vms();
        group.run(Duration::from_secs(5));
        assert!(group.done >= 2, "the group works");
        group
    }

    fn clock(&self) -> Now {
        Now { boot: self.now, wall: WallMs(self.now.0 / 1_000_000) }
    }

    /// Every process needs its own random numbers.
    fn open(&mut self, id: u64, disk: Stored) {
        let node = Node::open(config(id), self.rng.u64(), disk.clone(), self.clock());
        let node = node.unwrap_or_else(|error| panic!("n{id} does not open again: {error}"));
        self.machines.insert(id, Machine { node, disk, runs: BTreeSet::new() });
    }

    fn identity(&self, id: u64) -> Identity {
        self.machines[&id].node.identity()
    }

    fn turn(&mut self, id: u64, input: Input) {
        let now = self.clock();
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let mut out = Effects::default();
        machine.node.step(now, input, &mut out);
        machine.node.settle(now, &mut out);
        machine.disk.apply(&out.writes);
        for event in &out.events {
            let ends = matches!(event, Event::Refused { .. } | Event::BelowLevel { .. });
            assert!(!ends || id == self.faulty, "n{id} ended: {event:?}");
        }
        for (op, request) in out.hypervisor {
            if let Some(done) = machine.perform(&request) {
                self.queue.push_back((id, Input::HypervisorDone { op, result: Ok(done) }));
            }
        }
        let runs = |peer: Peer| {
            let machine = self.machines.get(&peer.node.0);
            machine.is_some_and(|machine| machine.node.identity().incarnation == peer.incarnation)
        };
        let answers = out.answers.into_iter().filter(|(peer, _)| runs(*peer));
        let answers: Vec<_> = answers.map(|(peer, message)| (peer.node, message)).collect();
        for (to, message) in out.early_sends.into_iter().chain(out.sends).chain(answers) {
            if [id, to.0].contains(&self.faulty) {
                self.damaged.remember(&message);
            }
            self.queue.push_back((to.0, Input::Deliver(Box::new(message), Credentials::default())));
        }
        self.done += out.replies.iter().filter(|(_, reply)| reply.is_ok()).count() as u64;
    }

    /// Delivers everything that waits, and lets time pass.
    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.now < end {
            while let Some((id, input)) = self.queue.pop_front() {
                self.turn(id, input);
            }
            self.now += TICK;
            let is_due = |machine: &Machine| machine.node.deadline().is_some_and(|at| at <= self.now);
            let due: Vec<u64> =
                self.machines.iter().filter(|(_, machine)| is_due(machine)).map(|(id, _)| *id).collect();
            due.into_iter().for_each(|id| self.turn(id, Input::Wake));
        }
    }

    /// Creates and starts a new VM through each member.
    fn request_vms(&mut self) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let name = VmName::new(format!("vm-{id}-{}", self.requests)).expect("a name");
            let spec = VmSpec::new("sim", Resources { vcpus: 1, memory_mib: 1 });
            let create = Write::CreateVm { name: name.clone(), spec: spec.into() };
            for write in [create, Write::StartVm { name, generation: None }] {
                self.requests += 1;
                let request = RequestId { client: ClientId(id), sequence: self.requests, born: Revision(1) };
                let request = Box::new(Request::Write { id: request, write });
                self.turn(
                    id,
                    Input::Request {
                        ticket: Ticket(self.requests),
                        caller: Caller::root(NodeId(id)),
                        request,
                    },
                );
                self.run(TICK);
            }
        }
    }

    /// Delivers a damaged message to another member.
    fn deliver_damaged(&mut self) {
        let others: Vec<u64> = self.machines.keys().copied().filter(|id| *id != self.faulty).collect();
        let Some(to) = self.rng.pick(&others).copied() else { return };
        let mut sender = self.identity(self.faulty);
        if self.rng.ratio(1, 4) {
            (sender.node, sender.incarnation) = (NodeId(self.rng.between(1, 9)), Incarnation(9));
        }
        let message: Message = self.damaged.draw(sender, NodeId(to));
        if let Some(message) = without_lies(message, &mut self.rng) {
            self.turn(to, Input::Deliver(Box::new(message), Credentials::default()));
        }
    }

    /// The other members go on without the faulty one, also after a restart.
    fn expect_progress(mut self) {
        self.machines.remove(&self.faulty);
        for restarts in [false, true] {
            for (id, disk) in
                self.machines.iter().map(|(id, machine)| (*id, machine.disk.clone())).collect::<Vec<_>>()
            {
                self.machines[&id].node.check();
                if restarts {
                    self.open(id, disk);
                }
            }
            self.run(Duration::from_secs(30));
            let before = self.done;
            self.request_vms();
            self.run(Duration::from_secs(2));
            assert!(self.done >= before + 8, "{} of 8 requests succeeded", self.done - before);
        }
    }
}

impl Machine {
    /// The hypervisor's answer to a request. It does everything at once.
    fn perform(&mut self, request: &HypervisorRequest) -> Option<Done> {
        Some(match request {
            HypervisorRequest::Prepare { .. } => Done::Prepared { artifact: None, keeps_volumes: false },
            HypervisorRequest::Start { run, .. } => {
                self.runs.insert(*run);
                Done::Started
            }
            HypervisorRequest::Stop { run, .. } | HypervisorRequest::Kill { run } => {
                self.runs.remove(run);
                Done::Stopped
            }
            HypervisorRequest::Purge { .. } => Done::Purged,
            HypervisorRequest::List => {
                let view = |run: &Run| RunView { run: *run, state: RunState::Running };
                Done::Listed(self.runs.iter().map(view).collect())
            }
            _ => return None,
        })
    }
}

fn damage_group(seed: u64) {
    let mut group = Group::new(seed);
    for _ in 0..MESSAGES_PER_GROUP {
        group.deliver_damaged();
        if group.rng.ratio(1, 10) {
            group.run(TICK);
        }
    }
    group.expect_progress();
}

#[test]
fn damaged_messages_of_one_member_do_not_harm_the_others() {
    let set = std::env::var_os("BLIXARD_DAMAGED_MESSAGES");
    let messages: u64 =
        set.map_or(MESSAGES, |count| count.to_str().and_then(|count| count.parse().ok()).expect("a number"));
    for seed in 0..messages.div_ceil(MESSAGES_PER_GROUP) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| damage_group(seed))) {
            eprintln!("in the group with seed {seed}");
            std::panic::resume_unwind(panic);
        }
    }
}
