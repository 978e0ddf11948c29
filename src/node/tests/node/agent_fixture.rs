//! A host without a cluster around it: tests play the leader and the hypervisor.

use std::collections::VecDeque;

use blixard_node::stored::AgentRecord;

use crate::cluster::{clock, config, members, proved, turn_of};
use crate::prelude::*;

pub(crate) const CLUSTER: ClusterId = ClusterId(7);
/// The host under test.
pub(crate) const HOST: NodeId = NodeId(9);
const START: Time = Time(1_000_000_000_000);
/// The length of a lease.
pub(crate) const TTL: Duration = secs(8);
/// Enough time for a turn that the host does at once.
pub(crate) const AT_ONCE: Duration = millis(20);
/// The shortest time.
pub(crate) const INSTANT: Duration = Duration::from_nanos(1);

pub(crate) struct TestAgent {
    pub(crate) node: Node,
    pub(crate) disk: Stored,
    pub(crate) now: Time,
    /// The cluster's feature level.
    pub(crate) level: Level,
    /// The member that acknowledges heartbeats at once, with new assignments.
    pub(crate) leader: Option<NodeId>,
    revision: Revision,
    assignments: Vec<Assignment>,
    /// The hypervisor's reply to each list request, which it gives at once.
    pub(crate) running: Option<Vec<RunView>>,
    pub(crate) heartbeats: Vec<(Time, NodeId, Heartbeat)>,
    /// All other messages to members.
    pub(crate) sent: Vec<(NodeId, Body)>,
    /// Requests to the hypervisor, without lists and extensions.
    pub(crate) requests: Vec<(OpId, HypervisorRequest)>,
    pub(crate) lists: Vec<(Time, OpId)>,
    pub(crate) extensions: Vec<(Vec<Run>, Time)>,
    pub(crate) events: Vec<Event>,
    pub(crate) directory: Option<Vec<Member>>,
    replies: Vec<Reply>,
    /// Number of `requests` that `new_requests` has returned.
    seen: usize,
    inputs: VecDeque<Input>,
}

pub(crate) fn run(vm: u64, epoch: u64) -> Run {
    Run { vm: VmId(vm), epoch: Epoch(epoch) }
}

pub(crate) fn running(vm: u64, epoch: u64) -> RunView {
    RunView { run: run(vm, epoch), state: RunState::Running }
}

/// The assignment of a VM that is to run.
pub(crate) fn to_run(vm: u64, epoch: u64) -> Assignment {
    Assignment {
        run: run(vm, epoch),
        name: name(&format!("vm{vm}")),
        generation: Generation(1),
        wanted: Wanted::Running,
        spec: Some(Arc::new(spec())),
        artifact: None,
        purge: false,
        ended: false,
        has_left: false,
        pinned: false,
        has_volumes: false,
        sends_to: None,
        receives: false,
        paused: false,
        address: None,
        continues: None,
    }
}

/// The assignment after a client has changed the VM.
pub(crate) fn at_generation(generation: u64, assignment: Assignment) -> Assignment {
    Assignment { generation: Generation(generation), ..assignment }
}

pub(crate) fn to_run_with_policy(restart: RestartPolicy) -> Assignment {
    Assignment { spec: Some(Arc::new(VmSpec { restart, ..spec() })), ..to_run(1, 1) }
}

/// The same VM after a client has stopped it.
pub(crate) fn to_stop(vm: u64, epoch: u64) -> Assignment {
    Assignment { wanted: Wanted::Stopped, ..at_generation(2, to_run(vm, epoch)) }
}

pub(crate) fn prepared() -> Result<Done, HypervisorError> {
    Ok(Done::Prepared { artifact: None, keeps_volumes: false })
}

pub(crate) fn uncertain() -> Result<Done, HypervisorError> {
    Err(HypervisorError::Uncertain { reason: "no answer".into() })
}

impl TestAgent {
    /// A host that knows the members 1 to 3. Nothing answers it.
    pub(crate) fn open() -> Self {
        Self::with_members(&[1, 2, 3])
    }

    pub(crate) fn with_members(ids: &[u64]) -> Self {
        let identity = Identity { cluster: CLUSTER, node: HOST, incarnation: Incarnation(5) };
        let agent = AgentRecord {
            assignments_revision: Revision(10),
            members: members(ids),
            ..AgentRecord::default()
        };
        Self::reopen(Stored { identity: Some(identity), agent, ..Stored::default() }, START, 1)
    }

    /// A host that has sent its first heartbeat, to member 1.
    pub(crate) fn with_first_heartbeat() -> Self {
        let mut agent = Self::open();
        agent.run(INSTANT);
        agent
    }

    /// A new process on this disk, which has joined.
    pub(crate) fn reopen(disk: Stored, now: Time, seed: u64) -> Self {
        let mut agent = Self::not_joined(disk, now, seed, &[]);
        agent.deliver(1, Body::Joined { members: Vec::new() });
        agent
    }

    /// A joining node with an empty disk.
    pub(crate) fn joining(peers: &[u64]) -> Self {
        Self::not_joined(Stored::default(), START, 1, peers)
    }

    pub(crate) fn not_joined(disk: Stored, now: Time, seed: u64, peers: &[u64]) -> Self {
        Self {
            node: Node::open(config(HOST.0, peers), seed, disk.clone(), clock(now)).unwrap(),
            disk,
            now,
            level: Level::NEWEST,
            leader: None,
            revision: Revision(10),
            assignments: Vec::new(),
            running: None,
            heartbeats: Vec::new(),
            sent: Vec::new(),
            requests: Vec::new(),
            lists: Vec::new(),
            extensions: Vec::new(),
            events: Vec::new(),
            directory: None,
            replies: Vec::new(),
            seen: 0,
            inputs: VecDeque::new(),
        }
    }

    /// A host with a lease from member 1 and no running VMs.
    pub(crate) fn with_lease() -> Self {
        let mut agent = Self::open();
        agent.leader = Some(NodeId(1));
        agent.running = Some(Vec::new());
        agent.run(millis(2_500));
        agent
    }

    /// A host that has been told to run VM 1 and has asked the hypervisor to start it.
    pub(crate) fn starting() -> Self {
        let mut agent = Self::with_lease();
        agent.assign(vec![to_run(1, 1)]);
        agent.complete(prepared()).expect_requests(["prepare 1/1", "start 1/1"]);
        agent
    }

    /// A host that runs VM 1.
    pub(crate) fn running(assignment: Assignment) -> Self {
        let mut agent = Self::with_lease();
        let view = RunView { run: assignment.run, state: RunState::Running };
        agent.assign(vec![assignment]);
        agent.complete(prepared());
        agent.complete(Ok(Done::Started));
        agent.running = Some(vec![view]);
        agent.new_requests();
        agent
    }

    pub(crate) fn turn(&mut self, input: Input) -> &mut Self {
        self.turn_of(vec![input])
    }

    /// Runs one turn with all these inputs, and turns for the answers of leader and hypervisor.
    pub(crate) fn turn_of(&mut self, inputs: Vec<Input>) -> &mut Self {
        let mut next = Some(inputs);
        while let Some(inputs) = next {
            let out = turn_of(&mut self.node, clock(self.now), inputs);
            self.disk.apply(&out.writes);
            self.record(out);
            next = self.inputs.pop_front().map(|input| vec![input]);
        }
        self
    }

    fn record(&mut self, out: Effects) {
        for (to, message) in out.sends {
            match message.body {
                Body::Heartbeat(heartbeat) => {
                    if self.leader == Some(to) {
                        let ack = Body::HeartbeatAck(Box::new(self.ack(&heartbeat)));
                        self.inputs.push_back(message_from(CLUSTER, to.0, ack));
                    }
                    self.heartbeats.push((self.now, to, heartbeat));
                }
                body => self.sent.push((to, body)),
            }
        }
        self.sent.extend(out.answers.into_iter().map(|(to, message)| (to.node, message.body)));
        for (op, request) in out.hypervisor {
            match request {
                HypervisorRequest::List => {
                    let listed = self.running.clone().map(|views| Ok(Done::Listed(views)));
                    self.inputs.extend(listed.map(|result| Input::HypervisorDone { op, result }));
                    self.lists.push((self.now, op));
                }
                HypervisorRequest::Extend { runs, deadline, .. } => self.extensions.push((runs, deadline)),
                request => self.requests.push((op, request)),
            }
        }
        self.events.extend(out.events);
        self.replies.extend(out.replies.into_iter().map(|(_, reply)| reply));
        self.directory = out.directory.or(self.directory.take());
    }

    /// A leader's answer to this heartbeat, which grants a lease.
    pub(crate) fn ack(&self, heartbeat: &Heartbeat) -> HeartbeatAck {
        HeartbeatAck {
            nonce: heartbeat.nonce,
            sent: heartbeat.sent,
            ttl: TTL,
            revision: self.revision,
            assignments: (heartbeat.assignments_revision < self.revision).then(|| self.assignments.clone()),
            members: Vec::new(),
            level: Some(self.level),
            kill_grace: Settings::KILL_GRACE,
            volumes: None,
            wake: None,
        }
    }

    pub(crate) fn deliver(&mut self, from: u64, body: Body) -> &mut Self {
        self.deliver_from_cluster(CLUSTER, from, body)
    }

    pub(crate) fn deliver_from_cluster(&mut self, cluster: ClusterId, from: u64, body: Body) -> &mut Self {
        self.turn(message_from(cluster, from, body))
    }

    pub(crate) fn acknowledge(&mut self, from: u64, ack: HeartbeatAck) -> &mut Self {
        self.deliver(from, Body::HeartbeatAck(Box::new(ack)))
    }

    /// Lets a member grant a lease for the last heartbeat.
    pub(crate) fn acknowledge_last(&mut self, from: u64) -> &mut Self {
        self.acknowledge(from, self.ack(&self.last_heartbeat()))
    }

    /// Delivers a member's answer that another one leads, and lets the host react.
    pub(crate) fn redirect(&mut self, from: u64, leader: Option<u64>) -> &mut Self {
        self.deliver(from, Body::NotLeader { leader: leader.map(NodeId), members: Vec::new() });
        self.run(AT_ONCE)
    }

    pub(crate) fn request(&mut self, request: Request) -> Option<Reply> {
        self.replies.clear();
        self.turn(Input::Request {
            ticket: Ticket(1),
            caller: Caller::root(NodeId(1)),
            request: Box::new(request),
        });
        self.replies.pop()
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, span: Duration) -> &mut Self {
        let end = self.now + span;
        let mut turns = 0;
        while let Some(at) = self.node.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.turn(Input::Wake);
            turns += 1;
            assert!(turns < 50_000, "the node wakes up in an endless loop");
        }
        self.now = end;
        self
    }

    pub(crate) fn run_to(&mut self, at: Time) -> &mut Self {
        self.run(at.since(self.now))
    }

    /// Changes the runs that the hypervisor lists from now on.
    pub(crate) fn set_running<const N: usize>(&mut self, running: [RunView; N]) -> &mut Self {
        self.running = Some(running.into());
        self
    }

    /// Changes the assignments and sends them to the host.
    pub(crate) fn assign(&mut self, assignments: Vec<Assignment>) -> &mut Self {
        self.revision.0 += 1;
        self.assignments = assignments;
        self.deliver(1, Body::WakeUp);
        self.run(millis(50))
    }

    /// Completes the newest request to the hypervisor.
    pub(crate) fn complete(&mut self, result: Result<Done, HypervisorError>) -> &mut Self {
        self.complete_op(self.last_op(), result)
    }

    pub(crate) fn complete_op(&mut self, op: OpId, result: Result<Done, HypervisorError>) -> &mut Self {
        self.turn(Input::HypervisorDone { op, result })
    }

    /// Completes one of the list requests.
    pub(crate) fn complete_list(&mut self, nth: usize, running: Vec<RunView>) -> &mut Self {
        self.complete_op(self.lists[nth].1, Ok(Done::Listed(running)))
    }

    pub(crate) fn complete_last_list(&mut self, running: Vec<RunView>) -> &mut Self {
        self.complete_list(self.lists.len() - 1, running)
    }

    pub(crate) fn last_op(&self) -> OpId {
        self.requests.last().expect("a request").0
    }

    pub(crate) fn vm_exits(&mut self, run: Run, exit: Exit, reason: &str) -> &mut Self {
        self.turn(exited(run, exit, reason))
    }

    /// The requests to the hypervisor since the last call.
    pub(crate) fn new_requests(&mut self) -> Vec<String> {
        let new = self.requests[self.seen..].iter().map(|(_, request)| format_request(request)).collect();
        self.seen = self.requests.len();
        new
    }

    /// Checks the requests to the hypervisor since the last check.
    #[track_caller]
    pub(crate) fn expect_requests<const N: usize>(&mut self, requests: [&str; N]) -> &mut Self {
        assert_eq!(self.new_requests(), requests);
        self
    }

    /// Checks that the host makes this request after `wait`, and none before.
    #[track_caller]
    pub(crate) fn expect_request_after(&mut self, wait: Duration, request: &str) {
        self.new_requests();
        self.run(wait - INSTANT).expect_requests([]);
        self.run(INSTANT).expect_requests([request]);
    }

    /// Checks the phase of VM 1 in the next report.
    #[track_caller]
    pub(crate) fn expect_phase(&mut self, phase: Phase) -> &mut Self {
        assert_eq!(self.phase(), phase);
        self
    }

    /// Checks the phase of VM 1 and its reason in the next report.
    #[track_caller]
    pub(crate) fn expect_status(&mut self, phase: Phase, reason: &str) -> &mut Self {
        let report = self.report_of(1);
        assert_eq!((report.phase, report.reason.as_str()), (phase, reason));
        self
    }

    #[track_caller]
    pub(crate) fn expect_probe(&mut self, probe: Probe) -> &mut Self {
        assert!(self.has(probe), "{probe:?}");
        self
    }

    /// The host's next report of a VM.
    pub(crate) fn report_of(&mut self, vm: u64) -> VmReport {
        self.deliver(1, Body::WakeUp);
        self.run(millis(25));
        let reports = self.last_heartbeat().reports;
        reports.into_iter().find(|report| report.run.vm == VmId(vm)).expect("a report")
    }

    /// The phase of VM 1 in the next report.
    pub(crate) fn phase(&mut self) -> Phase {
        self.report_of(1).phase
    }

    /// Checks which member received the last heartbeat.
    #[track_caller]
    pub(crate) fn expect_heartbeat_to(&self, member: u64) {
        assert_eq!(self.heartbeats.last().unwrap().1.0, member);
    }

    pub(crate) fn last_heartbeat(&self) -> Heartbeat {
        self.heartbeats.last().unwrap().2.clone()
    }

    pub(crate) fn lease_end(&self) -> Option<Time> {
        self.node.lease_end()
    }

    pub(crate) fn revision(&self) -> Revision {
        self.node.assignments_revision()
    }

    pub(crate) fn is_joined(&self) -> bool {
        self.node.is_joined()
    }

    /// The members that received a request to join.
    pub(crate) fn join_targets(&self) -> Vec<u64> {
        let joins = self.sent.iter().filter(|(_, body)| matches!(body, Body::Join(_)));
        joins.map(|(to, _)| to.0).collect()
    }

    pub(crate) fn has(&self, probe: Probe) -> bool {
        self.node.probes().has(probe)
    }
}

pub(crate) fn exited(run: Run, exit: Exit, reason: &str) -> Input {
    Input::HypervisorEvent { run, event: VmEvent::Exited { exit, reason: reason.into() } }
}

pub(crate) fn message_from(cluster: ClusterId, from: u64, body: Body) -> Input {
    let message = Message { cluster, from: NodeId(from), incarnation: Incarnation(from), body };
    proved(message)
}

fn format_request(request: &HypervisorRequest) -> String {
    let (verb, run) = match request {
        HypervisorRequest::Prepare { run, .. } => ("prepare", run),
        HypervisorRequest::Start { run, .. } => ("start", run),
        HypervisorRequest::Stop { run, .. } => ("stop", run),
        HypervisorRequest::Kill { run } => ("kill", run),
        HypervisorRequest::Pause { run } => ("pause", run),
        HypervisorRequest::Resume { run } => ("resume", run),
        HypervisorRequest::Purge { run, .. } => ("purge", run),
        HypervisorRequest::Receive { run, .. } => ("receive", run),
        HypervisorRequest::Send { run, to, epoch } => {
            return format!("send {}/{} to {to} as {}", run.vm.0, run.epoch.0, epoch.0);
        }
        other => return format!("{other:?}"),
    };
    format!("{verb} {}/{}", run.vm.0, run.epoch.0)
}
