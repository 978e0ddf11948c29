//! How a host stops, kills and purges VMs.

use crate::agent_fixture::{
    AT_ONCE, CLUSTER, TestAgent, at_generation, message_from, prepared, run, running, to_run,
    to_run_with_policy, to_stop, uncertain,
};
use crate::prelude::*;

/// The assignment of a deleted VM.
fn to_purge(vm: u64, epoch: u64) -> Assignment {
    Assignment { purge: true, generation: Generation(3), ..to_stop(vm, epoch) }
}

/// A host that has asked the hypervisor to stop VM 1.
fn stopping() -> TestAgent {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![to_stop(1, 1)]).expect_requests(["stop 1/1"]);
    agent
}

/// A host that has stopped VM 1 and has asked the hypervisor to purge it.
fn purging() -> TestAgent {
    let mut agent = stopping();
    agent.complete(Ok(Done::Stopped)).set_running([]);
    agent.assign(vec![to_purge(1, 1)]).expect_requests(["purge 1/1"]);
    agent
}

#[test]
fn vm_is_stopped_when_the_hypervisor_confirms_it() {
    let mut agent = stopping();
    let Some((_, HypervisorRequest::Stop { grace, .. })) = agent.requests.last() else { panic!("no stop") };
    assert_eq!(*grace, secs(10));
    agent.expect_phase(Phase::Stopping);
    agent.vm_exits(run(1, 1), Exit::PoweredOff, "");
    assert_eq!(agent.phase(), Phase::Stopping, "the event may be of an earlier start");
    agent.complete(Ok(Done::Stopped)).run(AT_ONCE);
    let report = agent.last_heartbeat().reports[0].clone();
    assert_eq!((report.phase, report.generation), (Phase::Stopped, Generation(2)), "reported at once");
    assert!(!agent.has(Probe::StopDuringStart) && !agent.has(Probe::StartDuringStop));
}

#[test]
fn vm_is_stopped_or_killed_during_its_start() {
    for (assignments, request) in
        [(vec![to_stop(1, 1)], "stop 1/1"), (Vec::new(), "kill 1/1"), (vec![to_run(1, 2)], "kill 1/1")]
    {
        let mut agent = TestAgent::starting();
        agent.assign(assignments).expect_requests([request]);
        if request == "stop 1/1" {
            agent.expect_probe(Probe::StopDuringStart).expect_phase(Phase::Stopping);
        }
    }
}

/// The event of an exit may be old, so the host makes sure.
#[test]
fn exited_vm_is_killed_before_it_is_reported_stopped() {
    for (restart, phase) in [(RestartPolicy::Always, Phase::Failed), (RestartPolicy::Never, Phase::Exited)] {
        let assignment = to_run_with_policy(restart);
        let mut agent = TestAgent::running(assignment.clone());
        agent.vm_exits(run(1, 1), Exit::Crashed, "");
        assert_eq!((agent.phase(), agent.new_requests()), (phase, Vec::new()));
        agent
            .assign(vec![Assignment { spec: assignment.spec, ..to_stop(1, 1) }])
            .expect_requests(["kill 1/1"]);
        agent.expect_probe(Probe::UnconfirmedKilled).expect_phase(Phase::Stopping);
        agent.complete(Ok(Done::Stopped)).expect_phase(Phase::Stopped);
        agent.run(secs(5)).expect_requests([]);
    }
}

#[test]
fn vm_is_killed_if_the_hypervisor_cannot_ask_it_to_stop() {
    let mut agent = stopping();
    agent.complete(Err(HypervisorError::Unsupported { what: "ask".into() })).expect_requests(["kill 1/1"]);
    agent.expect_probe(Probe::StopUnsupported);
    agent.complete(Ok(Done::Stopped)).expect_phase(Phase::Stopped);
    agent.assign(vec![to_run(1, 2)]).complete(Ok(Done::Started)).assign(vec![to_stop(1, 2)]);
    assert_eq!(agent.new_requests(), ["start 1/2", "stop 1/2"], "the next run is asked again");
}

#[test]
fn uncertain_stop_is_resolved_by_a_list_within_a_second() {
    let mut agent = stopping();
    agent.complete(uncertain()).expect_phase(Phase::Stopping);
    agent.run(SECOND);
    assert_eq!(agent.new_requests(), ["stop 1/1"], "the VM still runs");
    agent.set_running([]).complete(uncertain()).run(SECOND);
    assert_eq!(agent.new_requests(), ["kill 1/1"], "to be sure");
    agent.complete(Ok(Done::Stopped)).expect_phase(Phase::Stopped);
    let lists = agent.lists.len();
    agent.run(secs(5));
    assert_eq!(agent.lists.len(), lists);
}

#[test]
fn stop_without_an_answer_is_repeated_unless_a_list_shows_that_the_vm_has_stopped() {
    let mut agent = stopping();
    agent.run(secs(14)).expect_requests([]);
    agent.run(secs(10)).expect_requests(["stop 1/1"]);
    assert!(agent.has(Probe::StopRepeated) && agent.has(Probe::CompletionLost));
    let mut agent = stopping();
    agent.set_running([]).run(secs(11)).expect_phase(Phase::Stopped).expect_requests([]);
}

#[test]
fn vm_that_is_started_during_its_stop_starts_after_it() {
    for (epoch, request) in [(1, "start 1/1"), (2, "start 1/2")] {
        let mut agent = stopping();
        agent.assign(vec![at_generation(3, to_run(1, epoch))]).expect_requests([]);
        assert_eq!(agent.has(Probe::AssignedDuringStop), epoch == 2);
        if epoch == 1 {
            agent.expect_phase(Phase::Stopping);
        }
        agent.complete(Ok(Done::Stopped)).expect_requests([request]).expect_probe(Probe::StartDuringStop);
    }
}

/// A restarted agent with a VM that is stopping, should run, and is never restarted.
fn with_stopping_vm() -> TestAgent {
    let mut agent = TestAgent::open();
    agent.set_running([RunView { state: RunState::Stopping, ..running(1, 1) }]).run(SECOND);
    agent.leader = Some(NodeId(1));
    agent.assign(vec![to_run_with_policy(RestartPolicy::Never)]).expect_phase(Phase::Stopping);
    agent
}

#[test]
fn vm_that_an_earlier_process_has_stopped_starts_after_that_stop() {
    with_stopping_vm().set_running([]).run(secs(2)).expect_requests(["prepare 1/1"]);
}

/// A guest that has ended by itself is listed as stopping during its cleanup.
#[test]
fn exit_of_a_stopping_vm_counts_if_this_process_has_not_stopped_it() {
    let mut agent = with_stopping_vm();
    agent.set_running([]).vm_exits(run(1, 1), Exit::PoweredOff, "").run(secs(20));
    agent.expect_requests([]).expect_phase(Phase::Exited);
}

#[test]
fn unassigned_vm_is_killed_and_forgotten() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(Vec::new()).expect_requests(["kill 1/1"]);
    assert!(agent.has(Probe::UnassignedKilled) && !agent.has(Probe::OrphanKilled));
    let extensions = agent.extensions.len();
    agent.run(secs(5));
    assert_eq!(agent.extensions.len(), extensions, "its deadline is not extended");
    agent.complete(Ok(Done::Stopped)).set_running([]).run(secs(30)).expect_requests([]);
    assert!(agent.last_heartbeat().reports.is_empty());
}

#[test]
fn restarted_agent_treats_running_vms_as_the_first_assignments_say() {
    let list_then_assign = |assignments| {
        let mut agent = TestAgent::open();
        agent.set_running([running(1, 1)]).run(SECOND);
        assert!(agent.new_requests().is_empty(), "the host does not know its assignments");
        agent.leader = Some(NodeId(1));
        agent.assign(assignments);
        agent
    };
    let mut agent = list_then_assign(vec![to_run(1, 1)]);
    assert!(agent.has(Probe::Adopted) && agent.new_requests().is_empty());
    let report = agent.report_of(1);
    assert_eq!((report.phase, report.restarts), (Phase::Running, 0));
    assert_eq!(agent.extensions.last(), Some(&(vec![run(1, 1)], agent.lease_end().unwrap())));
    assert_eq!(list_then_assign(Vec::new()).new_requests(), ["kill 1/1"]);
    assert_eq!(list_then_assign(vec![to_stop(1, 1)]).new_requests(), ["stop 1/1"]);

    let mut agent = list_then_assign(vec![to_run(1, 2)]);
    agent.expect_requests(["kill 1/1"]).expect_probe(Probe::OrphanKilled);
    agent.set_running([]).complete(Ok(Done::Stopped)).expect_requests(["prepare 1/2"]);
}

#[test]
fn restarted_agent_waits_for_the_first_list_before_it_acts_on_assignments() {
    let assign_then_list = |assignments, running| {
        let mut agent = TestAgent::open();
        agent.leader = Some(NodeId(1));
        agent.assign(assignments);
        assert!(agent.new_requests().is_empty(), "the host does not know what runs");
        agent.complete_last_list(running).run(AT_ONCE);
        agent
    };
    let mut agent = assign_then_list(vec![to_run(1, 1)], vec![running(1, 1)]);
    assert!(agent.has(Probe::Adopted) && agent.new_requests().is_empty());
    assert_eq!(agent.last_heartbeat().reports[0].phase, Phase::Running, "reported at once");
    assert_eq!(agent.extensions.last(), Some(&(vec![run(1, 1)], agent.lease_end().unwrap())));
    agent.vm_exits(run(1, 1), Exit::Crashed, "").run(SECOND).complete(prepared());
    agent.complete(Ok(Done::Started));
    assert_eq!(agent.report_of(1).restarts, 1);

    for (assignments, listed, requests) in [
        (vec![to_run(1, 2)], vec![running(1, 1)], vec!["kill 1/1"]),
        (vec![to_run(1, 2)], vec![running(1, 1), running(1, 2)], vec![]),
        (vec![], vec![running(3, 1)], vec!["kill 3/1"]),
        (vec![to_purge(1, 1)], vec![], vec!["purge 1/1"]),
    ] {
        assert_eq!(assign_then_list(assignments, listed).new_requests(), requests);
    }
}

#[test]
fn run_with_an_old_epoch_is_killed_when_a_list_shows_it() {
    let mut agent = TestAgent::running(to_run(1, 2));
    agent.set_running([running(1, 2), running(1, 1)]).run(secs(20)).expect_requests([]);
    agent.set_running([running(1, 1)]).run(secs(10)).expect_requests(["kill 1/1"]);
    assert!(!agent.has(Probe::CompletionLost));
}

#[test]
fn vm_that_is_missing_from_a_list_is_restarted() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.set_running([]).run(secs(12));
    assert!(agent.has(Probe::ExitFoundByList) && !agent.has(Probe::CompletionLost));
    agent.expect_requests(["start 1/1"]);
}

#[test]
fn host_without_a_lease_leaves_vms_that_a_list_shows_to_their_deadlines() {
    let mut agent = TestAgent::with_lease();
    agent.leader = None;
    agent.run(secs(10));
    assert_eq!(agent.lease_end(), None);
    agent.set_running([running(1, 1)]).run(secs(10)).expect_requests([]);
    agent.leader = Some(NodeId(1));
    agent.redirect(1, Some(1)).assign(vec![]).run(SECOND).expect_requests(["kill 1/1"]);
}

#[test]
fn vm_that_was_not_ready_in_time_has_not_failed_if_it_is_to_stop() {
    let mut agent = TestAgent::starting();
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.complete(Err(HypervisorError::Start { reason: "no memory".into() }));
    agent.run(SECOND).expect_requests(["start 1/1"]);
    agent.run(millis(59_900)).expect_requests([]);
    agent.run(SECOND).expect_requests(["kill 1/1"]).expect_probe(Probe::StartTimedOut);
    agent.expect_status(Phase::Stopping, "");
    agent.assign(vec![to_stop(1, 1)]).complete(Ok(Done::Stopped)).expect_status(Phase::Stopped, "");
    // The timeout has no effect on the next run.
    agent.set_running([]);
    agent.assign(vec![to_run(1, 2)]).complete(Ok(Done::Started)).assign(vec![to_stop(1, 2)]);
    agent.assign(vec![at_generation(3, to_run(1, 2))]);
    agent.new_requests();
    agent.complete(Ok(Done::Stopped)).expect_requests(["start 1/2"]);
}

#[test]
fn vm_that_was_not_ready_in_time_has_failed_if_only_a_list_confirms_its_kill() {
    let mut agent = TestAgent::starting();
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.run(secs(61)).expect_requests(["kill 1/1"]).set_running([]);
    while agent.phase() == Phase::Stopping {
        agent.run(millis(100));
    }
    agent.expect_requests([]).expect_phase(Phase::Failed);
}

#[test]
fn deleted_vm_is_reported_stopped_after_it_is_purged() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![to_purge(1, 1)]).expect_requests(["stop 1/1"]);
    agent.complete(Ok(Done::Stopped)).set_running([]);
    agent.expect_requests(["purge 1/1"]).expect_phase(Phase::Stopping);
    agent.vm_exits(run(1, 1), Exit::Crashed, "").expect_phase(Phase::Stopping);
    agent.complete(Ok(Done::Purged)).expect_probe(Probe::Purged).expect_phase(Phase::Stopped);
    agent.run(secs(60));
    assert!(agent.new_requests().is_empty(), "it is purged once");
    // The next run is prepared and purged again.
    agent.assign(vec![to_run(1, 2)]).expect_requests(["prepare 1/2"]);
    agent.complete(prepared()).complete(Ok(Done::Started)).assign(vec![to_purge(1, 2)]);
    agent.complete(Ok(Done::Stopped)).expect_requests(["start 1/2", "stop 1/2", "purge 1/2"]);
}

#[test]
fn failed_purge_is_reported_and_repeated_after_a_second() {
    let mut agent = purging();
    agent.complete(Err(HypervisorError::Uncertain { reason: "busy".into() }));
    agent.expect_probe(Probe::PurgeFailed);
    agent.expect_status(Phase::Stopping, "the hypervisor's state is uncertain: busy");
    agent.run(millis(900)).expect_requests([]);
    agent.run(millis(100)).expect_requests(["purge 1/1"]);
    assert!(!agent.has(Probe::PurgeRepeated));
    agent.complete(Ok(Done::Purged)).expect_status(Phase::Stopped, "");
}

#[test]
fn purge_without_an_answer_is_repeated_after_16_s() {
    let mut agent = purging();
    let first = agent.last_op();
    agent.run(millis(14_900)).expect_requests([]);
    agent.run(millis(1_100)).expect_requests(["purge 1/1"]).expect_probe(Probe::PurgeRepeated);
    agent.complete_op(first, Ok(Done::Purged));
    assert_eq!(agent.phase(), Phase::Stopping, "the first request no longer counts");
}

#[test]
fn vm_that_still_runs_is_stopped_before_it_is_purged() {
    let mut agent = purging();
    agent.complete(Err(HypervisorError::AlreadyRunning { epoch: Epoch(1) })).expect_requests(["stop 1/1"]);
    agent.expect_phase(Phase::Stopping);
    agent.complete(Ok(Done::Stopped)).expect_requests(["purge 1/1"]);
    agent.set_running([running(1, 1)]).run(secs(11));
    assert_eq!(agent.new_requests(), ["stop 1/1"], "a list shows that it runs");
}

#[test]
fn cancelled_purge_delays_nothing() {
    let mut agent = purging();
    agent.assign(vec![at_generation(4, to_stop(1, 1))]).expect_phase(Phase::Stopped);
    let mut agent = purging();
    agent.assign(Vec::new()).complete(Ok(Done::Purged)).expect_probe(Probe::LateCompletion);
    assert!(agent.last_heartbeat().reports.is_empty());
    let mut agent = purging();
    agent.assign(vec![to_run(1, 2)]).expect_requests(["start 1/2"]);
}

#[test]
fn end_after_an_uncertain_kill_is_no_exit_of_the_next_run() {
    let first = to_run_with_policy(RestartPolicy::Never);
    let mut agent = TestAgent::running(first.clone());
    agent.assign(vec![Assignment { run: run(1, 2), ..first }]).expect_requests(["kill 1/1"]);
    agent.set_running([]).complete(uncertain()).run(secs(2)).expect_requests(["start 1/2"]);
}

#[test]
fn adopted_vm_that_is_not_ready_in_time_is_killed() {
    let before = TestAgent::starting();
    let mut agent = TestAgent::reopen(before.disk, before.now, 2);
    agent.leader = Some(NodeId(1));
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.assign(vec![to_run(1, 1)]).run(secs(50)).expect_requests([]).expect_phase(Phase::Starting);
    agent.run(secs(13)).expect_requests(["kill 1/1"]);
}

#[test]
fn adopted_vm_is_reported_as_soon_as_it_is_ready() {
    let before = TestAgent::starting();
    let mut agent = TestAgent::reopen(before.disk, before.now, 2);
    agent.leader = Some(NodeId(1));
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.assign(vec![to_run(1, 1)]).run(secs(55)).set_running([running(1, 1)]);
    agent.run(secs(2)).expect_phase(Phase::Running).run(secs(10)).expect_requests([]);
}

#[test]
fn refused_stop_does_not_make_a_guest_ready() {
    let mut agent = TestAgent::starting();
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.assign(vec![to_stop(1, 1)]).expect_requests(["stop 1/1"]);
    agent.assign(vec![at_generation(3, to_run(1, 1))]);
    agent.complete(Err(HypervisorError::Unsupported { what: "ask".into() }));
    agent.run(secs(2)).expect_phase(Phase::Starting);
}

#[test]
fn start_in_the_turn_of_a_refused_stop_does_not_make_a_guest_ready() {
    let mut agent = TestAgent::starting();
    agent.set_running([RunView { state: RunState::Starting, ..running(1, 1) }]);
    agent.assign(vec![to_stop(1, 1)]).expect_requests(["stop 1/1"]);
    // The new assignment comes with the answer to the next heartbeat, just after the refusal.
    let leader = agent.leader.take();
    agent.assign(vec![at_generation(3, to_run(1, 1))]).leader = leader;
    let ack = Body::HeartbeatAck(Box::new(agent.ack(&agent.last_heartbeat())));
    let result = Err(HypervisorError::Unsupported { what: "ask".into() });
    agent.turn_of(vec![Input::HypervisorDone { op: agent.last_op(), result }, message_from(CLUSTER, 1, ack)]);
    agent.run(secs(2)).expect_phase(Phase::Starting).expect_requests([]);
    agent.run(secs(60)).expect_requests(["kill 1/1"]);
}
