//! VMs whose hosts have no lease: pinned ones run on, others are frozen or start again.

use blixard_node::hypervisor::NO_DEADLINE;
use blixard_node::spec::Isolation;

use crate::agent_fixture::{TTL, TestAgent, run, running, to_run, to_run_with_policy};
use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of, host};

/// A state at the newest level, with the VM `db` and its volume on n1.
fn with_db() -> TestState {
    let mut state = TestState::new(1);
    state.raise_level();
    state.add_host(2, host().announcing(Level::NEWEST));
    state.run("db", with_volume(), 1);
    state
}

fn is_off(state: &mut TestState, node: u64) {
    let off = Write::MarkHostLost { node: NodeId(node) };
    generation_of(state.write_with_placement(off, Placement::Unneeded)).unwrap();
}

#[test]
fn pinned_vm_stays_on_its_lost_host_until_that_confirms_the_stop() {
    let mut state = with_db();
    assert!(state.assignments(NodeId(1))[0].pinned);
    state.mark_lost(1);
    state.stop("db");
    let reason = "waiting for n1 to stop it; if that host is off, run \"blixard cluster mark-lost 1\"";
    assert_eq!(state.status("db"), (Phase::Lost, reason));
    assert!(state.vm("db").assigned.is_some());
    state.mark_available(1);
    assert_eq!(state.assignments(NodeId(1))[0].wanted, Wanted::Stopped);
    state.report_phase(1, "db", Phase::Stopped);
    assert_eq!((state.vm("db").assigned, state.status("db").0), (None, Phase::Stopped));
}

#[test]
fn stop_that_a_lost_host_did_not_confirm_is_over_when_an_operator_says_that_it_is_off() {
    for stops_first in [true, false] {
        let mut state = with_db();
        if stops_first {
            state.stop("db");
        }
        state.mark_lost(1);
        assert!(state.vm("db").assigned.is_some());
        is_off(&mut state, 1);
        if !stops_first {
            state.stop("db");
        }
        assert_eq!((state.vm("db").assigned, state.status("db").0), (None, Phase::Stopped));
        state.mark_available(1);
        assert!(!state.hosts[&NodeId(1)].off);
    }
}

#[test]
fn living_host_cannot_be_off() {
    let node = NodeId(1);
    let mut state = with_db();
    assert_eq!(state.write(Write::MarkHostLost { node }), Err(RequestError::HostNotLost { node }));
    assert!(!state.hosts[&node].off);
}

#[test]
fn vm_that_may_move_or_is_to_freeze_is_not_pinned() {
    let frozen = VmSpec { on_isolation: Some(Isolation::Freeze), ..with_volume() };
    for spec in [spec(), frozen] {
        let mut state = with_db();
        state.run("web", spec, 2);
        assert!(!state.assignments(NodeId(2))[0].pinned);
        state.mark_lost(2);
        state.stop("web");
        assert_eq!((state.vm("web").assigned, state.status("web").0), (None, Phase::Stopped));
    }
}

#[test]
fn vm_that_may_move_cannot_run_without_a_lease() {
    let runs_on = VmSpec { on_isolation: Some(Isolation::Run), ..spec() };
    let refused = runs_on.validate().unwrap_err();
    assert!(refused.contains("failover = \"wait\""), "{refused}");
    assert_eq!(VmSpec { failover: FailoverPolicy::Wait, ..runs_on }.validate(), Ok(()));
}

#[test]
fn pinned_vms_have_no_deadline() {
    let mut agent = TestAgent::running(Assignment { pinned: true, ..to_run(1, 1) });
    let start = agent.requests.iter().find_map(|(_, request)| match request {
        HypervisorRequest::Start { deadline, .. } => Some(*deadline),
        _ => None,
    });
    assert_eq!(start, Some(NO_DEADLINE));
    agent.extensions.clear();
    agent.assign(vec![Assignment { pinned: true, ..to_run(1, 1) }]).run(secs(2));
    assert!(agent.extensions.iter().all(|(runs, at)| (runs.as_slice(), *at) == (&[run(1, 1)], NO_DEADLINE)));
    assert!(!agent.extensions.is_empty());
}

#[test]
fn frozen_vm_with_the_policy_stop_starts_again() {
    let restarts = Arc::new(VmSpec { on_isolation: Some(Isolation::Stop), ..spec() });
    let assignment = Assignment { spec: Some(restarts), ..to_run(1, 1) };
    let mut agent = TestAgent::running(assignment.clone());
    agent.leader = None;
    agent.run(TTL * 2).expect_requests([]);
    agent.extensions.clear();
    agent.leader = Some(NodeId(1));
    agent.assign(vec![assignment]).run(secs(5)).expect_requests(["kill 1/1"]);
    assert_eq!(agent.extensions, []);
    agent.set_running([]).complete(Ok(Done::Stopped)).run(secs(1)).expect_requests(["start 1/1"]);
}

#[test]
fn restarted_daemon_notices_a_freeze_before_its_first_lease() {
    let restarts = Arc::new(VmSpec { on_isolation: Some(Isolation::Stop), ..spec() });
    let assignment = Assignment { spec: Some(restarts), ..to_run(1, 1) };
    let before = TestAgent::running(assignment.clone());
    let mut agent = TestAgent::reopen(before.disk, before.now, 2);
    agent.set_running([running(1, 1)]).run(secs(3));
    agent.set_running([RunView { state: RunState::Frozen, ..running(1, 1) }]).run(secs(2));
    agent.leader = Some(NodeId(1));
    agent.assign(vec![assignment]).run(secs(5)).expect_requests(["kill 1/1"]);
    assert_eq!(agent.extensions, []);
}

#[test]
fn vm_with_the_policy_stop_starts_again_if_its_daemon_stood_still_with_an_answer_waiting() {
    let restarts = Arc::new(VmSpec { on_isolation: Some(Isolation::Stop), ..spec() });
    let assignment = Assignment { spec: Some(restarts), ..to_run(1, 1) };
    let mut agent = TestAgent::running(assignment.clone());
    agent.leader = None;
    let ack = agent.run(secs(2)).last_heartbeat();
    let ack = HeartbeatAck { assignments: Some(vec![assignment]), ..agent.ack(&ack) };
    agent.now = agent.lease_end().unwrap();
    agent.acknowledge(1, ack).expect_requests(["kill 1/1"]);
}

#[test]
fn vm_with_the_policy_stop_starts_again_if_the_lease_ends_before_the_first_list() {
    let restarts = Arc::new(VmSpec { on_isolation: Some(Isolation::Stop), ..spec() });
    let mut agent = TestAgent::open();
    agent.leader = Some(NodeId(1));
    agent.run(SECOND).assign(vec![Assignment { spec: Some(restarts), ..to_run(1, 1) }]).leader = None;
    agent.run(TTL + SECOND).complete_last_list(vec![running(1, 1)]).leader = Some(NodeId(1));
    agent.run(secs(5)).expect_requests(["kill 1/1"]);
}

/// The exit may belong to an earlier start. The cluster would then take a running VM from its lost host.
#[test]
fn end_of_a_pinned_vm_is_reported_only_after_a_list_confirms_it() {
    for (listed, phase) in [(vec![], Phase::Exited), (vec![running(1, 1)], Phase::Stopping)] {
        let mut agent =
            TestAgent::running(Assignment { pinned: true, ..to_run_with_policy(RestartPolicy::Never) });
        agent.running = None;
        agent.vm_exits(run(1, 1), Exit::PoweredOff, "").run(SECOND).expect_phase(Phase::Stopping);
        agent.complete_last_list(listed).run(SECOND).expect_phase(phase);
    }
}
