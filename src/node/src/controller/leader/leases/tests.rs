use std::sync::Arc;

use super::*;
use crate::command::{Action, Command, HostSpec, Placement};
use crate::config::NodeConfig;
use crate::context::Me;
use crate::effects::Effects;
use crate::hypervisor::VmReport;
use crate::ids::{ClientId, ClusterId, Epoch, Incarnation, RequestId};
use crate::probes::Probes;
use crate::request::Write;
use crate::spec::{Phase, Resources, VmName, VmSpec};
use crate::state::Host;
use crate::state::scheduler::backend_label;
use crate::stored::Identity;
use crate::time::{Now, WallMs};

const HOST: NodeId = NodeId(2);
const OTHER: NodeId = NodeId(3);
const SECOND: Duration = Duration::from_secs(1);
/// The revision of every host's assignments.
const ASSIGNED: Revision = Revision(5);

/// The capacity of each host, and what a VM needs.
const RESOURCES: Resources = Resources { vcpus: 1, memory_mib: 16 };

/// The leases of a leader with two other hosts.
struct Fixture {
    state: State,
    leases: Leases,
    me: Me,
    now: Time,
}

impl Fixture {
    fn new() -> Self {
        Self::with(false, Level::NEWEST, Level::NEWEST)
    }

    /// `level` is the cluster's feature level, `own` the newest one that the leader knows.
    fn with(lost: bool, level: Level, own: Level) -> Self {
        let now = Time(0) + Duration::from_secs(10);
        let mut state = State::new(ClusterId(1), Settings::default(), Revision(9));
        state.level = level;
        let host = || {
            let labels = [(backend_label("process"), "true".to_owned())].into();
            let spec = HostSpec { capacity: RESOURCES, labels, ..HostSpec::default() };
            let mut host = Host::new(spec, Incarnation(1), ASSIGNED);
            host.lost = lost;
            host
        };
        let state = State::restore(state, [(HOST, host()), (OTHER, host())], [], []);
        let identity = Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: Incarnation(1) };
        let config = NodeConfig::new(NodeId(1), HostSpec::default(), Vec::new());
        let config = NodeConfig { feature_level: own, ..config };
        let probes = Probes::default();
        let me = Me::new(config, identity, 1, probes);
        let mut leases = Leases::new(now);
        [HOST, OTHER].into_iter().for_each(|node| leases.watch(node, now));
        Self { state, leases, me, now }
    }

    /// Creates a VM and starts it on `HOST`.
    fn start_vm(&mut self) -> Run {
        let name = VmName::new("web").unwrap();
        let spec = Arc::new(VmSpec::new("process", RESOURCES));
        let create = Write::CreateVm { name: name.clone(), spec };
        let start = Write::StartVm { name: name.clone(), generation: None };
        for (sequence, write, placement) in
            [(1, create, Placement::Unneeded), (2, start, Placement::On(HOST))]
        {
            let id = RequestId { client: ClientId(1), sequence, born: Revision(0) };
            let action = Action::Client { id, write, placement };
            self.state.apply(Revision(9 + sequence), &Command { at: WallMs(0), by: None, action });
        }
        let vm = self.state.vm(&name).unwrap();
        Run { vm: vm.id, epoch: vm.epoch }
    }

    fn pass(&mut self, span: Duration) {
        self.now += span;
    }

    fn record(&mut self, heartbeat: &Heartbeat) -> bool {
        self.leases.record_heartbeat(HOST, heartbeat, ASSIGNED, self.now)
    }

    /// Calls `act` with a context. Returns its result, and the answers that it sent to `HOST`.
    fn step<T>(
        &mut self,
        act: impl FnOnce(&mut Leases, &State, &mut Context<'_>) -> T,
    ) -> (T, Vec<HeartbeatAck>) {
        let mut out = Effects::default();
        let now = Now { boot: self.now, wall: WallMs(0) };
        let ctx = &mut Context { now, me: &mut self.me, out: &mut out };
        let done = act(&mut self.leases, &self.state, ctx);
        let acks = out.sends.into_iter().map(|(to, message)| match message.body {
            Body::HeartbeatAck(ack) if to == HOST => *ack,
            other => panic!("unexpected message to {to}: {other:?}"),
        });
        (done, acks.collect())
    }

    /// Answers the pending heartbeats as after a confirmation by a quorum.
    fn confirm(&mut self) -> Vec<HeartbeatAck> {
        let answer = |leases: &mut Leases, state: &State, ctx: &mut Context<'_>| {
            for (node, heartbeat) in leases.take_pending() {
                leases.grant(node, &heartbeat, state, &[NodeId(1)], ctx);
            }
        };
        self.step(answer).1
    }

    /// Records a heartbeat and answers it at once.
    fn ask(&mut self, heartbeat: &Heartbeat) -> Option<HeartbeatAck> {
        assert!(self.record(heartbeat));
        self.confirm().pop()
    }

    /// Records a heartbeat of a lost host. Returns whether the host has confirmed contact, and the
    /// answers.
    fn ask_lost(&mut self, heartbeat: &Heartbeat) -> (bool, Vec<HeartbeatAck>) {
        assert!(self.record(heartbeat));
        self.step(|leases, _, ctx| leases.confirm_contact(HOST, ctx))
    }

    fn expired(&mut self) -> Vec<NodeId> {
        self.expired_except(&[])
    }

    fn expired_except(&mut self, pending: &[NodeId]) -> Vec<NodeId> {
        self.leases.expired(&self.state, |node| pending.contains(&node), self.now)
    }
}

/// Heartbeat number `sequence` of a host that has received all answers so far.
fn heartbeat(sequence: u64) -> Heartbeat {
    Heartbeat {
        nonce: Nonce { process: 1, sequence },
        sent: Time(sequence),
        assignments_revision: ASSIGNED,
        acknowledged: sequence - 1,
        reports: Vec::new(),
        urgent: false,
        level: Level::NEWEST,
        is_low_on_space: false,
        volumes: None,
        collected: Some(Vec::new()),
    }
}

/// Heartbeat number `sequence` of a host that has received no answer.
fn unanswered(sequence: u64) -> Heartbeat {
    Heartbeat { acknowledged: 0, ..heartbeat(sequence) }
}

#[test]
fn lease_begins_when_the_heartbeat_arrives() {
    let mut fixture = Fixture::new();
    let wait = fixture.state.settings.lost_after();
    fixture.leases.forget(OTHER);
    let elected = fixture.now;
    fixture.pass(SECOND);
    fixture.record(&heartbeat(1));
    fixture.pass(SECOND);
    let ack = fixture.confirm().pop().unwrap();
    assert_eq!((ack.nonce, ack.sent), (heartbeat(1).nonce, heartbeat(1).sent), "by the agent's clock");
    assert_eq!(ack.ttl, fixture.state.settings.lease_ttl);
    fixture.now = elected + SECOND + wait;
    fixture.now.0 -= 1;
    assert_eq!(fixture.expired(), []);
    fixture.now.0 += 1;
    assert_eq!(fixture.leases.check_at(), fixture.now);
    assert_eq!(fixture.expired(), [HOST]);
}

#[test]
fn new_leader_waits_for_leases_of_earlier_leaders() {
    let mut fixture = Fixture::new();
    let (elected, wait) = (fixture.now, fixture.state.settings.lost_after());
    fixture.now = elected + wait;
    fixture.now.0 -= 1;
    assert_eq!(fixture.expired(), []);
    fixture.pass(SECOND);
    assert_eq!(fixture.expired(), [HOST, OTHER]);
    assert_eq!(fixture.leases.check_at(), fixture.now + RETRY, "in case the log does not accept it");
}

#[test]
fn joined_or_returned_host_expires_after_a_full_wait() {
    let mut fixture = Fixture::new();
    let wait = fixture.state.settings.lost_after();
    fixture.leases.forget(HOST);
    assert_eq!(fixture.expired_except(&[OTHER]), [], "the next check is far away now");
    fixture.pass(SECOND);
    fixture.leases.watch(HOST, fixture.now);
    assert_eq!(fixture.leases.check_at(), fixture.now);
    assert_eq!(fixture.expired_except(&[OTHER]), []);
    fixture.pass(wait);
    assert_eq!(fixture.expired_except(&[OTHER]), [HOST]);
    fixture.leases.marked_available(HOST, fixture.now);
    assert_eq!(fixture.leases.check_at(), fixture.now);
    assert_eq!(fixture.expired_except(&[OTHER]), []);
    fixture.pass(wait);
    assert_eq!(fixture.expired_except(&[OTHER]), [HOST]);
}

#[test]
fn host_with_pending_loss_does_not_expire_again() {
    let mut fixture = Fixture::new();
    let wait = fixture.state.settings.lost_after();
    fixture.pass(wait);
    assert_eq!(fixture.expired(), [HOST, OTHER]);
    fixture.pass(wait);
    assert_eq!(fixture.expired_except(&[HOST]), [OTHER]);
    fixture.pass(RETRY);
    assert_eq!(fixture.expired(), [HOST, OTHER], "the proposal was dropped");
    assert!(fixture.ask(&heartbeat(2)).is_some());
    fixture.pass(RETRY);
    assert_eq!(fixture.expired(), [OTHER], "a heartbeat renews the lease");
}

#[test]
fn lost_host_must_confirm_that_it_receives_answers() {
    let mut fixture = Fixture::with(true, Level::NEWEST, Level::NEWEST);
    fixture.leases.marked_lost(HOST);
    assert_eq!(fixture.ask(&unanswered(1)), None, "a lost host gets no lease");
    for sequence in 2..5 {
        let (confirmed, answers) = fixture.ask_lost(&unanswered(sequence));
        assert!(!confirmed);
        assert_eq!(answers.len(), 1);
        assert_eq!((answers[0].ttl, answers[0].level), (Duration::ZERO, None), "an answer without a lease");
    }
    let answered = Heartbeat { acknowledged: 1, ..heartbeat(5) };
    assert!(!fixture.ask_lost(&answered).0, "heartbeat 1 had no answer");
    let answered = Heartbeat { acknowledged: 2, ..heartbeat(6) };
    assert_eq!(fixture.ask_lost(&answered), (true, Vec::new()));
    fixture.leases.marked_lost(HOST);
    assert!(!fixture.ask_lost(&unanswered(7)).0, "lost again, it must confirm again");
}

#[test]
fn heartbeat_from_before_the_loss_is_not_answered() {
    let mut fixture = Fixture::new();
    fixture.record(&heartbeat(1));
    fixture.leases.marked_lost(HOST);
    assert_eq!(fixture.confirm(), []);
}

#[test]
fn host_behind_a_one_way_partition_loses_its_lease() {
    let mut fixture = Fixture::new();
    let ttl = fixture.state.settings.lease_ttl;
    assert_eq!(fixture.ask(&unanswered(1)).unwrap().ttl, ttl);
    fixture.pass(SECOND);
    assert_eq!(fixture.ask(&unanswered(2)).unwrap().ttl, ttl, "the answer may only be late");
    fixture.pass(ttl);
    let (wait, granted) = (fixture.state.settings.lost_after(), fixture.now);
    assert_eq!(fixture.ask(&unanswered(3)).unwrap().ttl, Duration::ZERO);
    fixture.leases.forget(OTHER);
    fixture.now = granted + wait;
    fixture.now.0 -= 1;
    assert_eq!(fixture.expired(), [HOST], "the last answer renewed nothing");
    let answered = Heartbeat { acknowledged: 1, ..unanswered(4) };
    assert_eq!(fixture.ask(&answered).unwrap().ttl, ttl);
    fixture.pass(ttl);
    fixture.pass(SECOND);
    let restarted = Heartbeat { nonce: Nonce { process: 2, sequence: 1 }, acknowledged: 0, ..heartbeat(1) };
    assert_eq!(fixture.ask(&restarted).unwrap().ttl, ttl, "answers to the earlier process do not count");
}

/// Small answers arrive, but the one with the assignments does not. If the host confirmed a small
/// one, it would get leases forever that it never receives.
#[test]
fn answer_without_a_lease_contains_the_assignments_that_the_host_lacks() {
    let mut fixture = Fixture::new();
    let lacking = |sequence| Heartbeat { assignments_revision: Revision(0), ..unanswered(sequence) };
    assert!(fixture.ask(&lacking(1)).unwrap().assignments.is_some());
    fixture.pass(fixture.state.settings.lease_ttl + SECOND);
    let ack = fixture.ask(&lacking(2)).unwrap();
    assert_eq!((ack.ttl, ack.assignments), (Duration::ZERO, Some(fixture.state.assignments(HOST))));
}

#[test]
fn host_gets_only_specs_that_it_lacks() {
    let mut fixture = Fixture::new();
    let run = fixture.start_vm();
    let generation = Generation(2);
    let report = |run, generation| VmReport {
        run,
        generation,
        phase: Phase::Running,
        reason: String::new(),
        restarts: 0,
        artifact: None,
        health: None,
    };
    let sends_spec = |fixture: &mut Fixture, sequence, level, report| {
        let assignments_revision = Revision(0);
        let heartbeat =
            Heartbeat { reports: vec![report], level, assignments_revision, ..heartbeat(sequence) };
        let [assignment] = fixture.ask(&heartbeat).unwrap().assignments.unwrap().try_into().unwrap();
        assert_eq!((assignment.run, assignment.generation), (run, generation));
        assignment.spec.is_some()
    };
    assert!(!sends_spec(&mut fixture, 1, Level::NEWEST, report(run, generation)));
    assert!(
        sends_spec(&mut fixture, 2, Level::NEWEST, report(run, Generation(1))),
        "the VM was updated since"
    );
    let earlier = Run { epoch: Epoch(run.epoch.0 - 1), ..run };
    assert!(
        sends_spec(&mut fixture, 3, Level::NEWEST, report(earlier, generation)),
        "the VM has moved since"
    );
    fixture.state.level = Level::FIRST;
    assert!(
        sends_spec(&mut fixture, 4, Level::FIRST, report(run, generation)),
        "an earlier version needs the spec"
    );
}

#[test]
fn old_and_repeated_heartbeats_are_ignored() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.leases.last_heartbeat(HOST), None);
    assert!(fixture.record(&heartbeat(2)));
    let first = fixture.now;
    fixture.pass(SECOND);
    assert!(!fixture.record(&heartbeat(2)));
    assert!(!fixture.record(&heartbeat(1)));
    assert_eq!(fixture.leases.last_heartbeat(HOST), Some(first));
    let restarted = Heartbeat { nonce: Nonce { process: 2, sequence: 1 }, ..heartbeat(1) };
    assert!(fixture.record(&restarted), "a new process counts from 1");
    assert!(fixture.record(&heartbeat(3)), "processes have no order");
    assert_eq!(fixture.confirm().len(), 1, "only the newest heartbeat is answered");
    fixture.leases.forget(HOST);
    assert_eq!(fixture.leases.last_heartbeat(HOST), None);
}

#[test]
fn heartbeats_are_answered_together_unless_one_is_urgent() {
    let mut fixture = Fixture::new();
    fixture.record(&heartbeat(1));
    let gathered = fixture.now + GATHER;
    assert_eq!(fixture.leases.answer_at(), Some(gathered));
    fixture.now.0 += 1;
    fixture.leases.record_heartbeat(OTHER, &heartbeat(1), ASSIGNED, fixture.now);
    assert_eq!(fixture.leases.answer_at(), Some(gathered), "a later heartbeat delays nothing");
    fixture.record(&Heartbeat { urgent: true, ..heartbeat(2) });
    assert_eq!(fixture.leases.answer_at(), Some(fixture.now));
    let taken: Vec<_> = fixture.leases.take_pending().into_iter().map(|(node, _)| node).collect();
    assert_eq!(taken, [HOST, OTHER]);
    assert_eq!(fixture.leases.answer_at(), None);
    let outdated = Heartbeat { assignments_revision: Revision(ASSIGNED.0 - 1), ..heartbeat(3) };
    fixture.record(&outdated);
    assert_eq!(fixture.leases.answer_at(), Some(fixture.now), "the host needs its new assignments");
    assert_eq!(fixture.confirm()[0].assignments, Some(fixture.state.assignments(HOST)));
    fixture.record(&heartbeat(4));
    assert_eq!(fixture.leases.answer_at(), Some(fixture.now + GATHER));
    assert_eq!(fixture.confirm()[0].assignments, None, "the host has its newest assignments");
}

#[test]
fn confirmation_that_could_not_begin_is_retried_soon() {
    let mut fixture = Fixture::new();
    fixture.leases.postpone(fixture.now);
    assert_eq!(fixture.leases.answer_at(), None, "nothing is pending");
    fixture.record(&Heartbeat { urgent: true, ..heartbeat(1) });
    fixture.leases.postpone(fixture.now);
    assert_eq!(fixture.leases.answer_at(), Some(fixture.now + RETRY));
    fixture.confirm();
    fixture.record(&heartbeat(2));
    fixture.leases.postpone(fixture.now);
    assert_eq!(fixture.leases.answer_at(), Some(fixture.now + GATHER), "later than the retry anyway");
}

#[test]
fn silent_host_is_called_periodically() {
    const CALL_EVERY: Duration = Duration::from_secs(5);
    let mut fixture = Fixture::new();
    assert_eq!(fixture.leases.take_silent(CALL_EVERY, fixture.now), []);
    fixture.pass(SECOND);
    fixture.record(&heartbeat(1));
    fixture.pass(CALL_EVERY);
    fixture.now.0 -= 1;
    assert_eq!(fixture.leases.take_silent(CALL_EVERY, fixture.now), [OTHER]);
    fixture.now.0 += 1;
    assert_eq!(fixture.leases.take_silent(CALL_EVERY, fixture.now), [HOST]);
    fixture.pass(SECOND);
    assert_eq!(fixture.leases.take_silent(CALL_EVERY, fixture.now), []);
    fixture.leases.forget(OTHER);
    fixture.pass(CALL_EVERY);
    assert_eq!(fixture.leases.take_silent(CALL_EVERY, fixture.now), [HOST], "a removed host is not called");
}

#[test]
fn members_are_sent_after_a_change_and_periodically() {
    let mut fixture = Fixture::new();
    let has_members = |sequence: &u64| {
        if *sequence == 5 {
            fixture.leases.members_changed();
        }
        !fixture.ask(&heartbeat(*sequence)).unwrap().members.is_empty()
    };
    let with_members: Vec<u64> = (1..=2 * MEMBERS_EVERY).filter(has_members).collect();
    assert_eq!(with_members, [1, 5, MEMBERS_EVERY, 2 * MEMBERS_EVERY]);
}

#[test]
fn hosts_of_a_large_cluster_take_turns_to_learn_of_a_new_member() {
    let mut fixture = Fixture::new();
    let host = fixture.state.hosts[&HOST].clone();
    fixture.state.hosts.extend((4..2 + 4 * TOLD_PER_ROUND).map(|id| (NodeId(id), host.clone())));
    let has_members = |sequence: &u64| {
        match sequence {
            3 | 4 | 11 => fixture.leases.member_added(),
            19 => fixture.leases.members_changed(),
            _ => {}
        }
        // The answer to heartbeat 14 is lost.
        let acknowledged = if *sequence == 15 { 13 } else { sequence - 1 };
        !fixture.ask(&Heartbeat { acknowledged, ..heartbeat(*sequence) }).unwrap().members.is_empty()
    };
    let with_members: Vec<u64> = (1..=30).filter(has_members).collect();
    assert_eq!(with_members, [1, 6, 14, 18, 19], "each fourth heartbeat is the turn of host 2");
}

#[test]
fn host_below_the_feature_level_gets_the_level_and_no_lease() {
    let mut fixture = Fixture::new();
    let old = Heartbeat { level: Level::FIRST, ..heartbeat(1) };
    let ack = fixture.ask(&old).unwrap();
    assert_eq!((ack.ttl, ack.level), (Duration::ZERO, Some(Level::NEWEST)));
    assert!(fixture.me.probes.has(Probe::HeartbeatBelowLevel));
    let ack = fixture.ask(&heartbeat(2)).unwrap();
    assert_eq!((ack.ttl, ack.level), (fixture.state.settings.lease_ttl, Some(Level::NEWEST)));
}

#[test]
fn leader_of_the_first_level_sends_no_level() {
    let mut fixture = Fixture::with(false, Level::FIRST, Level::FIRST);
    assert_eq!(fixture.ask(&heartbeat(1)).unwrap().level, None);
    let mut fixture = Fixture::with(false, Level::FIRST, Level::RAISED);
    assert_eq!(fixture.ask(&heartbeat(1)).unwrap().level, Some(Level::FIRST));
}

#[test]
fn answer_for_an_earlier_process_does_not_cost_the_current_one_its_lease() {
    let mut leader = Fixture::new();
    leader.record(&Heartbeat { nonce: Nonce { process: 9, sequence: 500 }, ..heartbeat(500) });
    let (_, earlier) = leader.leases.take_pending().remove(0);
    leader.record(&heartbeat(1));
    leader.step(|leases, state, ctx| leases.grant(HOST, &earlier, state, &[NodeId(1)], ctx));
    assert!(!leader.confirm()[0].members.is_empty());
    for sequence in 2..60 {
        leader.pass(SECOND);
        assert!(leader.ask(&heartbeat(sequence)).unwrap().ttl > Duration::ZERO, "heartbeat {sequence}");
    }
}

#[test]
fn host_gets_each_long_lost_host_to_wake_up_in_turn() {
    let named = |level, silence| {
        let mut fixture = Fixture::with(false, level, Level::NEWEST);
        let host = |node| {
            let mut host = Host::new(HostSpec::default(), Incarnation(1), ASSIGNED);
            host.lost = node > OTHER;
            fixture.leases.watch(node, fixture.now);
            (node, host)
        };
        let hosts = [HOST, OTHER, NodeId(4), NodeId(5)].map(host);
        let mut state = State::new(ClusterId(1), Settings::default(), Revision(9));
        state.level = level;
        fixture.state = State::restore(state, hosts, [], []);
        fixture.pass(silence);
        let wake = |sequence| Some(fixture.ask(&heartbeat(sequence)).unwrap().wake?.0);
        (1..=3 * MEMBERS_EVERY).filter_map(wake).collect::<Vec<_>>()
    };
    assert_eq!(named(Level::NEWEST, WAKE_AFTER), [5, 4, 5]);
    assert_eq!(named(Level::NEWEST, Duration::from_secs(29)), []);
    assert_eq!(named(Level(Level::WAKES_LOST.0 - 1), WAKE_AFTER), []);
}
