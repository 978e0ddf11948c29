//! VMs that exit and are not to be restarted, such as jobs that run once.

use crate::agent_fixture::{
    CLUSTER, TTL, TestAgent, at_generation, exited, message_from, prepared, run, running, to_run_with_policy,
    to_stop,
};
use crate::leader_fixture::Setup;
use crate::prelude::*;
use crate::state_fixture::{TestState, host};

/// Two hosts, and a VM `job` that has exited on n1, at this feature level.
fn with_exited_job(level: Level) -> TestState {
    with_exited(spec(), level)
}

fn with_exited(spec: VmSpec, level: Level) -> TestState {
    let mut state = TestState::new(0);
    (1..=2).for_each(|node| drop(state.add_host(node, host().announcing(Level::NEWEST))));
    state.apply(Action::RaiseLevel { to: level });
    state.run("job", VmSpec { restart: RestartPolicy::Never, ..spec }, 1);
    report_exit(&mut state, Generation(2));
    state
}

fn report_exit(state: &mut TestState, generation: Generation) {
    let report = state.report_of("job", Phase::Exited);
    state.report(1, VmReport { generation, reason: "the guest powered itself off".into(), ..report });
}

/// An exited VM does not run, so a client does not have to stop it before its host is removed.
#[test]
fn exited_vm_is_unassigned_when_its_host_is_lost() {
    let mut state = with_exited_job(Level::VM_ENDS);
    state.mark_lost(1);
    assert!(!state.has_unplaced());
    assert_eq!(state.status("job"), (Phase::Exited, "the guest powered itself off"));
    assert_eq!(state.vm("job").assigned, None);
    assert_eq!(state.write(remove_host(1)), Ok(Generation(0)));
}

/// A restarted daemon may have started it again, and a pinned VM needs no lease.
#[test]
fn exited_pinned_vm_starts_elsewhere_only_after_its_host_is_declared_off() {
    let on_lost_host = |level| {
        let mut state = with_exited(VmSpec { failover: FailoverPolicy::Wait, ..spec() }, level);
        state.mark_lost(1);
        state
    };
    assert_eq!(on_lost_host(Level(6)).vm("job").assigned, None, "as on older replicas");

    let mut state = on_lost_host(Level::ENDED_PINS);
    assert_eq!(state.vm("job").phase, Phase::Exited);
    state.start("job", 2);
    assert_eq!(state.status("job"), (Phase::Lost, "waiting for n1"));

    let mut state = on_lost_host(Level::ENDED_PINS);
    state.write(Write::MarkHostLost { node: NodeId(1) }).unwrap();
    assert_eq!((state.vm("job").phase, state.vm("job").assigned), (Phase::Exited, None));
    state.start("job", 2);
    assert_eq!(state.vm("job").assigned, Some((NodeId(2), Epoch(2))));
}

#[test]
fn exited_vm_runs_again_when_a_client_starts_it() {
    let mut state = with_exited_job(Level::VM_ENDS);
    assert!(state.assignments(NodeId(1))[0].ended);
    assert_eq!(state.write(start("job")), Ok(Generation(3)));
    report_exit(&mut state, Generation(2));
    assert!(!state.assignments(NodeId(1))[0].ended, "the report is of the run before");
    assert_eq!(state.write(start("job")), Ok(Generation(3)), "already started");

    let mut state = with_exited_job(Level::VM_ENDS);
    state.mark_lost(1);
    state.start("job", 2);
    assert_eq!(state.vm("job").assigned, Some((NodeId(2), Epoch(2))));
}

/// Older versions would start the VM again, so replicas must agree on the level.
#[test]
fn exit_is_recorded_when_the_cluster_reaches_its_feature_level() {
    let mut state = with_exited_job(Level(2));
    assert_eq!((state.vm("job").phase, state.vm("job").ended), (Phase::Exited, None));
    state.apply(Action::RaiseLevel { to: Level::VM_ENDS });
    assert_eq!(state.vm("job").ended, Some(Generation(2)));
    state.mark_lost(1);
    assert!(!state.has_unplaced());
}

fn job(ended: bool) -> Assignment {
    Assignment { ended, ..to_run_with_policy(RestartPolicy::Never) }
}

#[test]
fn exited_vm_does_not_restart_after_a_lost_lease() {
    // The leader that grants the next lease may not know of the exit yet.
    for recorded in [false, true] {
        let mut agent = TestAgent::running(job(false));
        agent.set_running([]);
        agent.vm_exits(run(1, 1), Exit::PoweredOff, "").expect_phase(Phase::Exited);
        agent.leader = None;
        agent.run(TTL + SECOND);
        assert_eq!(agent.lease_end(), None);
        agent.expect_requests([]);
        agent.leader = Some(NodeId(1));
        agent.assign(vec![job(recorded)]).run(secs(20));
        let requests = agent.new_requests();
        assert!(!requests.iter().any(|request| request.starts_with("start")), "{requests:?}");
        agent.expect_phase(Phase::Exited);
    }
}

#[test]
fn restarted_agent_does_not_start_an_exited_vm() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![job(true)]).run(secs(5));
    assert_eq!(agent.new_requests(), Vec::<String>::new());
    agent
        .assign(vec![Assignment { generation: Generation(3), ..job(false) }])
        .expect_requests(["prepare 1/1"]);
}

/// Otherwise the next process would get the exit again, and take it for the end of a later start.
#[test]
fn hypervisor_is_told_to_forget_an_exit_once_the_cluster_has_recorded_it() {
    let mut agent = TestAgent::running(job(false));
    agent.set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "").run(secs(5)).expect_requests([]);
    agent.assign(vec![job(true)]).expect_requests(["kill 1/1"]);
    agent.complete(Ok(Done::Stopped)).run(secs(30)).expect_requests([]).expect_phase(Phase::Exited);
}

#[test]
fn vm_that_exits_without_a_lease_follows_its_restart_policy() {
    let mut agent = TestAgent::running(Assignment { pinned: true, ..job(false) });
    agent.leader = None;
    agent.run(TTL + SECOND).set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "");
    agent.leader = Some(NodeId(1));
    agent.assign(vec![job(false)]).run(secs(20)).expect_phase(Phase::Exited);
    let requests = agent.new_requests();
    assert!(!requests.iter().any(|request| request.starts_with("start")), "{requests:?}");
}

#[test]
fn end_of_the_lease_during_a_preparation_kills_no_run() {
    let mut agent = TestAgent::running(job(false));
    agent.set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "").run(SECOND);
    let updated =
        || vec![Assignment { generation: Generation(9), ..to_run_with_policy(RestartPolicy::Always) }];
    agent.assign(updated()).expect_requests(["prepare 1/1"]);
    agent.leader = None;
    agent.run(TTL + SECOND).expect_requests([]).complete(prepared());
    agent.leader = Some(NodeId(1));
    agent.assign(updated()).expect_requests(["start 1/1"]);
}

/// Otherwise, a host would remember each job that it has ever run.
#[test]
fn exit_is_forgotten_when_the_vm_is_no_longer_assigned() {
    let mut agent = TestAgent::running(job(false));
    agent.set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "").run(SECOND).expect_phase(Phase::Exited);
    agent.assign(Vec::new()).expect_requests(["kill 1/1"]).complete(Ok(Done::Stopped));
    agent.assign(vec![job(false)]).expect_requests(["prepare 1/1"]);
}

#[test]
fn pinned_vm_that_vanishes_without_a_lease_follows_its_restart_policy() {
    let job = Assignment { pinned: true, ..to_run_with_policy(RestartPolicy::Never) };
    let mut agent = TestAgent::running(job.clone());
    agent.leader = None;
    agent.run(TTL + SECOND).set_running([]).run(secs(11));
    agent.leader = Some(NodeId(1));
    agent.assign(vec![job]).run(secs(20)).expect_phase(Phase::Exited);
}

/// The state after the host of an exited VM was lost.
#[test]
fn leader_finds_a_host_for_an_exited_vm_without_one() {
    let mut setup = Setup::new(&[1], 2);
    let vm = setup.vm("job", VmSpec { restart: RestartPolicy::Never, ..spec() }, None);
    (vm.wanted, vm.phase, vm.ended) = (Wanted::Running, Phase::Exited, Some(vm.generation));
    let mut leader = setup.lead();
    let reply = leader.write(start("job"));
    assert!(matches!(reply, Some(Ok(_))), "{reply:?}");
}

#[test]
fn vm_that_ends_just_before_it_makes_room_is_reported_as_stopped() {
    let mut agent = TestAgent::running(job(false));
    agent.set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "");
    agent.assign(vec![Assignment { wanted: Wanted::Stopped, ..job(false) }]);
    agent.complete(Ok(Done::Stopped)).expect_phase(Phase::Stopped);
}

#[test]
fn exit_between_the_first_assignments_and_the_first_list_counts() {
    let mut agent = TestAgent::open();
    agent.leader = Some(NodeId(1));
    agent.run(SECOND).assign(vec![job(false)]).vm_exits(run(1, 1), Exit::PoweredOff, "");
    agent.set_running([]).run(secs(3)).expect_phase(Phase::Exited);
}

#[test]
fn exit_counts_if_the_lease_has_ended_before_the_first_list() {
    let mut agent = TestAgent::open();
    agent.leader = Some(NodeId(1));
    agent.run(SECOND).assign(vec![Assignment { pinned: true, ..job(false) }]).leader = None;
    agent.run(TTL + SECOND).vm_exits(run(1, 1), Exit::PoweredOff, "").leader = Some(NodeId(1));
    agent.set_running([]).run(secs(5)).expect_phase(Phase::Exited).expect_requests([]);
}

#[test]
fn exit_of_the_newest_run_counts_before_the_first_list() {
    for epochs in [[1, 2], [2, 1]] {
        let mut agent = TestAgent::open();
        for epoch in epochs {
            agent.vm_exits(run(1, epoch), Exit::PoweredOff, "");
        }
        agent.set_running([]).run(SECOND).leader = Some(NodeId(1));
        agent.assign(vec![Assignment { run: run(1, 2), ..job(false) }]);
        agent.run(secs(5)).expect_phase(Phase::Exited).expect_requests([]);
    }
}

#[test]
fn list_from_before_a_power_off_does_not_cause_a_restart() {
    let job = Assignment { pinned: true, ..to_run_with_policy(RestartPolicy::OnFailure) };
    let mut without_lease = TestAgent::running(job.clone());
    (without_lease.leader, without_lease.running) = (None, None);
    without_lease.run(secs(11));
    let mut restarted = TestAgent::open();
    restarted.run(millis(100));
    for mut agent in [without_lease, restarted] {
        let earlier = agent.lists.len() - 1;
        agent.vm_exits(run(1, 1), Exit::PoweredOff, "").complete_list(earlier, vec![running(1, 1)]);
        agent.leader = Some(NodeId(1));
        agent.assign(vec![job.clone()]).run(secs(5)).expect_phase(Phase::Stopping);
        agent.set_running([]).run(secs(20)).expect_phase(Phase::Exited).expect_requests([]);
    }
}

#[test]
fn list_from_before_an_exit_still_shows_another_run() {
    let mut agent = TestAgent::open();
    agent.run(millis(100)).vm_exits(run(1, 1), Exit::Crashed, "").complete_list(0, vec![running(1, 2)]);
    agent.leader = Some(NodeId(1));
    agent.assign(vec![to_stop(1, 2)]).run(secs(2)).expect_requests(["stop 1/2"]);
}

#[test]
fn exit_of_an_older_epoch_does_not_end_the_new_assignment() {
    let job = to_run_with_policy(RestartPolicy::Never);
    let mut agent = TestAgent::running(job.clone());
    agent.leader = None;
    agent.run(SECOND);
    let ack = agent.ack(&agent.last_heartbeat());
    let assignments = Some(vec![at_generation(4, Assignment { run: run(1, 2), ..job })]);
    let ack = HeartbeatAck { assignments, revision: Revision(ack.revision.0 + 9), ..ack };
    let ack = message_from(CLUSTER, 1, Body::HeartbeatAck(Box::new(ack)));
    agent.turn_of(vec![ack, exited(run(1, 1), Exit::Crashed, "")]).expect_requests(["start 1/2"]);
}
