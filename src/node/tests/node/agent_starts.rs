//! How a host prepares, starts and restarts its VMs.

use blixard_node::hypervisor::REASON_LEN_MAX;

use crate::agent_fixture::{
    AT_ONCE, TestAgent, at_generation, exited, prepared, run, running, to_run, to_run_with_policy, to_stop,
    uncertain,
};
use crate::prelude::*;

fn with_artifact(artifact: &str) -> Result<Done, HypervisorError> {
    Ok(Done::Prepared { artifact: Some(artifact.into()), keeps_volumes: false })
}

/// The assignment of VM 1, for which the cluster has recorded an artifact.
fn to_run_artifact(artifact: &str) -> Assignment {
    Assignment { artifact: Some(artifact.into()), ..to_run(1, 1) }
}

fn start_failed() -> Result<Done, HypervisorError> {
    Err(HypervisorError::Start { reason: "no memory".into() })
}

#[test]
fn vm_is_prepared_and_started_with_the_lease_as_its_deadline() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).expect_requests(["prepare 1/1"]).expect_phase(Phase::Preparing);
    let lease = agent.lease_end();
    agent.complete(prepared()).expect_requests(["start 1/1"]);
    let Some((_, HypervisorRequest::Start { deadline, .. })) = agent.requests.last() else { panic!() };
    assert_eq!(Some(*deadline), lease);
    agent.expect_phase(Phase::Starting);
    agent.complete(Ok(Done::Started)).run(AT_ONCE);
    let report = agent.last_heartbeat().reports[0].clone();
    assert_eq!((report.phase, report.restarts), (Phase::Running, 0), "reported at once");
    agent.set_running([running(1, 1)]).run(SECOND);
    assert_eq!(agent.extensions.last(), Some(&(vec![run(1, 1)], agent.lease_end().unwrap())));
    agent.run(secs(100)).expect_requests([]);
}

#[test]
fn build_of_an_old_spec_does_not_count_for_a_new_one() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]);
    let (old, _) = *agent.requests.last().unwrap();
    agent.expect_requests(["prepare 1/1"]);
    let spec = Some(VmSpec { payload: "new".into(), ..spec() }.into());
    agent.assign(vec![Assignment { spec, ..to_run(1, 2) }]).expect_requests(["prepare 1/2"]);
    agent.complete_op(old, with_artifact("old")).expect_requests([]).expect_phase(Phase::Preparing);
    assert_eq!(agent.complete(with_artifact("new")).report_of(1).artifact.as_deref(), Some("new"));
}

#[test]
fn vm_starts_after_the_cluster_has_recorded_its_artifact() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).complete(with_artifact("one"));
    let report = agent.report_of(1);
    assert_eq!((report.phase, report.artifact.as_deref()), (Phase::Pending, Some("one")));
    agent.run(secs(30)).expect_requests(["prepare 1/1"]);
    agent.assign(vec![to_run_artifact("one")]).expect_requests(["start 1/1"]);
    let Some((_, HypervisorRequest::Start { artifact, .. })) = agent.requests.last() else { panic!() };
    assert_eq!(artifact.as_deref(), Some("one"));
}

#[test]
fn vm_does_not_start_with_another_artifact_than_the_recorded_one() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run_artifact("one")]);
    let Some((_, HypervisorRequest::Prepare { artifact, .. })) = agent.requests.last() else { panic!() };
    assert_eq!(artifact.as_deref(), Some("one"));
    agent.complete(with_artifact("another"));
    let report = agent.report_of(1);
    let reason = "the VM runs one on every host, and this one has";
    assert!(report.phase == Phase::Failed && report.reason.starts_with(reason), "{report:?}");
    agent.expect_probe(Probe::DifferentArtifact);
    agent.run(SECOND).expect_requests(["prepare 1/1", "prepare 1/1"]);
    agent.complete(with_artifact("one")).expect_requests(["start 1/1"]);

    // The cluster records the artifact of another host while this one prepares the VM.
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).complete(with_artifact("another"));
    agent.assign(vec![to_run_artifact("one")]).expect_requests(["prepare 1/1", "prepare 1/1"]);
}

#[test]
fn preparation_without_an_answer_is_repeated_after_16_s() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]);
    let first = agent.last_op();
    agent.run(millis(14_900)).expect_requests(["prepare 1/1"]);
    agent.run(millis(1_100)).expect_requests(["prepare 1/1"]).expect_probe(Probe::PrepareRepeated);
    agent.complete_op(first, prepared());
    assert!(agent.new_requests().is_empty(), "the first request no longer counts");
    agent.complete(prepared()).expect_requests(["start 1/1"]);
    agent.complete_op(first, prepared()).expect_requests([]);
}

#[test]
fn failed_start_is_repeated_after_growing_delays() {
    let mut agent = TestAgent::starting();
    for wait in [1, 2, 4, 8] {
        agent.complete(start_failed()).expect_request_after(secs(wait), "start 1/1");
    }
    agent.complete(start_failed()).expect_status(Phase::Failed, "cannot be started: no memory");
    agent.expect_probe(Probe::StartFailed);
}

#[test]
fn failed_preparation_is_repeated() {
    let failed = || Err(HypervisorError::Prepare { reason: "no such flake".into() });
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).complete(failed()).expect_request_after(SECOND, "prepare 1/1");
    agent.expect_probe(Probe::StartFailed);
    agent.complete(failed()).expect_status(Phase::Failed, "cannot be prepared: no such flake");
    // A start can fail for the same reason.
    let mut agent = TestAgent::starting();
    agent.complete(failed()).expect_request_after(SECOND, "prepare 1/1");
}

#[test]
fn new_generation_resets_the_restart_delay() {
    let mut agent = TestAgent::starting();
    for wait in [1, 2, 4] {
        agent.complete(start_failed()).run(secs(wait));
    }
    agent.complete(start_failed());
    agent.new_requests();
    agent.assign(vec![at_generation(2, to_run(1, 1))]).expect_requests(["start 1/1"]);
    agent.complete(start_failed()).expect_request_after(SECOND, "start 1/1");
}

#[test]
fn new_spec_is_prepared_before_the_next_start() {
    let mut agent = TestAgent::running(to_run(1, 1));
    let other = Some(Arc::new(VmSpec { payload: "other".into(), ..spec() }));
    agent.assign(vec![Assignment { generation: Generation(2), spec: other, ..to_run(1, 1) }]);
    assert!(agent.new_requests().is_empty(), "the running VM is not touched");
    agent.vm_exits(run(1, 1), Exit::Crashed, "").set_running([]);
    agent.run(SECOND).expect_requests(["prepare 1/1"]);
}

#[test]
fn vm_that_ran_for_a_minute_resets_the_restart_delay() {
    for (ran, wait) in [(59, 4), (60, 1)] {
        let mut agent = TestAgent::starting();
        for wait in [1, 2] {
            agent.complete(start_failed()).run(secs(wait));
        }
        agent.complete(Ok(Done::Started)).set_running([running(1, 1)]);
        agent.run(secs(ran)).vm_exits(run(1, 1), Exit::Crashed, "").set_running([]);
        agent.expect_request_after(secs(wait), "start 1/1");
    }
}

#[test]
fn start_of_a_running_vm_succeeds_if_the_epoch_is_the_same() {
    let mut agent = TestAgent::starting();
    agent.set_running([running(1, 1)]);
    agent.complete(Err(HypervisorError::AlreadyRunning { epoch: Epoch(1) })).expect_phase(Phase::Running);
    agent.expect_probe(Probe::StartedTwice).expect_requests([]);

    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 2)]).complete(prepared());
    agent.new_requests();
    agent.complete(Err(HypervisorError::AlreadyRunning { epoch: Epoch(1) })).expect_requests(["kill 1/1"]);
    assert!(agent.has(Probe::OrphanKilled) && !agent.has(Probe::UnassignedKilled));
    agent.expect_phase(Phase::Stopping);
    agent.complete(Ok(Done::Stopped)).expect_requests(["start 1/2"]);
}

#[test]
fn guest_that_a_second_start_finds_alive_is_killed_if_it_never_gets_ready() {
    let mut agent = TestAgent::starting();
    agent.set_running([RunView { run: run(1, 1), state: RunState::Starting }]);
    // The exit belongs to an earlier start of the same run.
    agent.vm_exits(run(1, 1), Exit::Crashed, "").run(SECOND).expect_requests(["start 1/1"]);
    agent.complete(Err(HypervisorError::AlreadyRunning { epoch: Epoch(1) })).expect_phase(Phase::Starting);
    agent.run(secs(59)).expect_phase(Phase::Starting).expect_requests([]);
    agent.run(secs(2)).expect_requests(["kill 1/1"]);
}

#[test]
fn start_after_its_deadline_does_not_count_as_a_failure() {
    let mut agent = TestAgent::starting();
    agent.complete(start_failed()).run(SECOND);
    agent.complete(Err(HypervisorError::DeadlinePassed)).expect_probe(Probe::StartPastDeadline);
    agent.expect_request_after(SECOND, "start 1/1");
    agent.complete(start_failed()).expect_request_after(secs(2), "start 1/1");
}

#[test]
fn uncertain_start_is_resolved_by_a_list_at_once() {
    let mut agent = TestAgent::starting();
    agent.running = None;
    let lists = agent.lists.len();
    agent.complete(uncertain()).expect_probe(Probe::StartUncertain);
    assert_eq!(agent.lists.len(), lists + 1);
    agent.expect_phase(Phase::Starting);
    agent.complete_list(lists, vec![running(1, 1)]).expect_phase(Phase::Running).expect_requests([]);

    let mut agent = TestAgent::starting();
    agent.complete(uncertain()).expect_status(Phase::Failed, "the guest crashed");
    agent.expect_probe(Probe::ExitFoundByList);
    agent.run(SECOND).expect_requests(["start 1/1"]);
}

#[test]
fn restart_policy_decides_what_follows_an_exit() {
    for (policy, exit, restarts) in [
        (RestartPolicy::Always, Exit::PoweredOff, true),
        (RestartPolicy::Always, Exit::Crashed, true),
        (RestartPolicy::OnFailure, Exit::PoweredOff, false),
        (RestartPolicy::OnFailure, Exit::Crashed, true),
        (RestartPolicy::Never, Exit::PoweredOff, false),
        (RestartPolicy::Never, Exit::Crashed, false),
    ] {
        let mut agent = TestAgent::running(to_run_with_policy(policy));
        agent.set_running([]).vm_exits(run(1, 1), exit, "").run(AT_ONCE);
        let report = agent.last_heartbeat().reports[0].clone();
        let phase = if restarts { Phase::Failed } else { Phase::Exited };
        let reason = if exit == Exit::Crashed { "the guest crashed" } else { "the guest powered itself off" };
        assert_eq!((report.phase, report.reason.as_str()), (phase, reason), "{policy:?} {exit:?}");
        if restarts {
            agent.run(secs(2));
            assert_eq!(agent.new_requests(), ["start 1/1"], "{policy:?} {exit:?}");
            agent.complete(Ok(Done::Started));
            let report = agent.report_of(1);
            assert_eq!((report.phase, report.reason.as_str(), report.restarts), (Phase::Running, "", 1));
        } else {
            agent.run(secs(100));
            assert!(agent.new_requests().is_empty(), "{policy:?} {exit:?}");
        }
    }
}

#[test]
fn vm_killed_at_its_deadline_restarts_at_once_under_every_policy() {
    let mut agent = TestAgent::running(to_run_with_policy(RestartPolicy::Never));
    agent.vm_exits(run(1, 1), Exit::DeadlinePassed, "").expect_requests(["start 1/1"]);
    agent.complete(Ok(Done::Started));
    assert_eq!(agent.report_of(1).restarts, 1);
    agent.vm_exits(run(1, 1), Exit::Crashed, "").expect_status(Phase::Exited, "the guest crashed");
}

#[test]
fn long_exit_reason_is_truncated_at_a_character_boundary() {
    let long = format!("x{}", "é".repeat(REASON_LEN_MAX));
    for (reason, reported) in [("out of memory", "out of memory"), (&long, &long[..REASON_LEN_MAX - 1])] {
        let mut agent = TestAgent::running(to_run(1, 1));
        agent.vm_exits(run(1, 1), Exit::Crashed, reason);
        agent.expect_status(Phase::Failed, reported);
    }
}

#[test]
fn exit_of_another_run_is_ignored() {
    let mut agent = TestAgent::running(to_run(1, 2));
    for other in [run(1, 1), run(2, 1)] {
        agent.vm_exits(other, Exit::Crashed, "").expect_probe(Probe::ExitOfAnotherRun);
    }
    agent.assign(vec![to_run(1, 2), to_run(2, 1)]).expect_phase(Phase::Running);
    assert_eq!(agent.report_of(2).phase, Phase::Preparing);
}

#[test]
fn exit_before_the_first_assignments_counts_if_that_run_is_assigned() {
    let exit_then_assign = |assignments| {
        let mut agent = TestAgent::open();
        agent.set_running([]).run(SECOND);
        agent.vm_exits(run(1, 1), Exit::Crashed, "out of memory").expect_probe(Probe::EarlyExit);
        agent.leader = Some(NodeId(1));
        agent.assign(assignments);
        agent
    };
    for (policy, phase) in [(RestartPolicy::Never, Phase::Exited), (RestartPolicy::Always, Phase::Failed)] {
        let mut agent = exit_then_assign(vec![to_run_with_policy(policy)]);
        agent.expect_status(phase, "out of memory").expect_requests([]);
    }
    let another_run = Assignment { run: run(1, 2), ..to_run_with_policy(RestartPolicy::Never) };
    let mut agent = exit_then_assign(vec![another_run]);
    assert_eq!((agent.phase(), agent.new_requests()), (Phase::Preparing, vec!["prepare 1/2".into()]));
    let mut agent = exit_then_assign(Vec::new());
    assert_eq!(agent.new_requests(), ["kill 1/1"], "an exit alone does not prove that the VM has stopped");
    agent.expect_probe(Probe::UnconfirmedKilled);

    // A later list shows that the VM still runs.
    let mut agent = TestAgent::open();
    agent.set_running([running(1, 1)]).vm_exits(run(1, 1), Exit::Crashed, "").run(SECOND);
    agent.leader = Some(NodeId(1));
    agent.assign(vec![to_run_with_policy(RestartPolicy::Never)]);
    assert_eq!((agent.phase(), agent.new_requests()), (Phase::Running, Vec::<String>::new()));
}

#[test]
fn host_remembers_a_bounded_number_of_exits_before_its_first_assignments() {
    let mut agent = TestAgent::open();
    agent.turn_of((1..=5_000).map(|vm| exited(run(vm, 1), Exit::Crashed, "")).collect());
    agent.leader = Some(NodeId(1));
    agent.run(AT_ONCE);
    agent.acknowledge_last(1).run(SECOND);
    assert_eq!(agent.new_requests().len(), 4_096);
}

#[test]
fn preparation_of_a_vm_that_is_not_assigned_any_more_is_ignored() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).assign(Vec::new());
    agent.complete(prepared()).expect_probe(Probe::LateCompletion);
    agent.assign(vec![to_run(1, 2)]).expect_requests(["prepare 1/1", "prepare 1/2"]);
}

#[test]
fn list_decides_about_a_start_only_if_it_was_requested_later() {
    let mut agent = TestAgent::starting();
    agent.running = None;
    agent.complete(start_failed()).run(secs(20));
    let earlier = agent.lists.len() - 1;
    agent.complete(start_failed()).run(secs(2)).expect_phase(Phase::Starting);
    agent.complete_list(earlier, Vec::new()).expect_phase(Phase::Starting);
    assert!(!agent.has(Probe::CompletionLost));
    for (listed, phase) in [
        (Some(RunState::Starting), Phase::Starting),
        (Some(RunState::Running), Phase::Running),
        (None, Phase::Failed),
    ] {
        agent.run(secs(10));
        agent.complete_last_list(listed.map(|state| RunView { run: run(1, 1), state }).into_iter().collect());
        agent.run(AT_ONCE);
        assert_eq!(agent.last_heartbeat().reports[0].phase, phase);
        assert_eq!(agent.has(Probe::CompletionLost), phase != Phase::Starting);
    }

    let mut agent = TestAgent::starting();
    agent.set_running([]);
    agent.run(secs(11)).expect_probe(Probe::CompletionLost).expect_requests(["start 1/1"]);
}

#[test]
fn new_assignment_resets_the_restart_count() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.vm_exits(run(1, 1), Exit::Crashed, "").set_running([]);
    agent.run(SECOND).complete(Ok(Done::Started));
    assert_eq!(agent.report_of(1).restarts, 1);
    agent.assign(vec![to_run(1, 2)]).complete(Ok(Done::Stopped)).complete(Ok(Done::Started));
    let report = agent.report_of(1);
    assert_eq!((report.run, report.phase, report.restarts), (run(1, 2), Phase::Running, 0));
}

#[test]
fn vm_stopped_during_its_preparation_is_reported_stopped() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 1)]).assign(vec![to_stop(1, 1)]).expect_phase(Phase::Stopped);
    agent.run(secs(60));
    assert_eq!(agent.new_requests(), ["prepare 1/1"], "the preparation is not repeated");
}

#[test]
fn assignment_without_a_spec_keeps_the_one_before() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![Assignment { spec: None, ..to_run(1, 1) }]);
    assert!(agent.new_requests().is_empty());
    agent.vm_exits(run(1, 1), Exit::Crashed, "").set_running([]);
    agent.run(SECOND).expect_requests(["start 1/1"]);
}

#[test]
fn restarts_are_still_counted_after_the_lease_has_ended() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.vm_exits(run(1, 1), Exit::Crashed, "").run(SECOND).complete(Ok(Done::Started));
    assert_eq!(agent.report_of(1).restarts, 1);
    agent.leader = None;
    agent.run(secs(9));
    agent.leader = Some(NodeId(1));
    agent.assign(vec![to_run(1, 1)]).run(secs(5));
    assert_eq!(agent.report_of(1).restarts, 1);
}

/// The old run may still use the memory that the new VM needs.
#[test]
fn starts_wait_for_a_run_whose_kill_has_failed() {
    let waiting = || {
        let mut agent = TestAgent::running(to_run(1, 1));
        agent.assign(vec![to_run(2, 1)]).expect_requests(["kill 1/1", "prepare 2/1"]);
        let kill = agent.requests[agent.requests.len() - 2].0;
        agent.complete(prepared()).complete_op(kill, uncertain()).expect_requests([]);
        agent.run(secs(5)).expect_requests(["kill 1/1"]);
        agent
    };
    waiting().complete(Ok(Done::Stopped)).expect_requests(["start 2/1"]);
    // The wait ends 15 s after the first kill, although there are later ones.
    let mut agent = waiting();
    agent.complete(uncertain()).run(secs(9)).expect_requests(["kill 1/1"]);
    agent.run(secs(2)).expect_requests(["start 2/1"]);
}

#[test]
fn repeated_kill_does_not_hold_up_a_start_again() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.running = None;
    agent.assign(vec![to_run(2, 1)]).run(secs(21));
    agent.expect_requests(["kill 1/1", "prepare 2/1", "prepare 2/1"]);
    // An answer of the leader would cause another turn, and hide the delay.
    agent.leader = None;
    let listed = Ok(Done::Listed(vec![running(1, 1)]));
    let answers = [(agent.last_op(), prepared()), (agent.lists.last().unwrap().1, listed)];
    agent.turn_of(answers.map(|(op, result)| Input::HypervisorDone { op, result }).into());
    agent.expect_requests(["kill 1/1", "start 2/1"]);
}

#[test]
fn first_restart_after_a_live_move_is_counted() {
    let mut agent = TestAgent::with_lease();
    agent
        .assign(vec![Assignment { receives: true, ..to_run(1, 1) }])
        .complete(prepared())
        .complete(Ok(Done::Received));
    agent.assign(vec![to_run(1, 1)]).vm_exits(run(1, 1), Exit::Crashed, "it crashed");
    agent.run(SECOND).complete(Ok(Done::Started));
    assert_eq!(agent.report_of(1).restarts, 1);
}

#[test]
fn start_of_an_earlier_epoch_is_not_counted() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![to_run(1, 2)]).set_running([running(1, 1)]).run(secs(10));
    assert_eq!(agent.new_requests().last().map(String::as_str), Some("kill 1/1"));
    agent.set_running([]).complete(Ok(Done::Stopped)).complete(prepared()).complete(Ok(Done::Started));
    assert_eq!((agent.phase(), agent.report_of(1).restarts), (Phase::Running, 0));
}

#[test]
fn vm_waits_for_the_end_of_an_old_run_that_was_still_starting() {
    let mut agent = TestAgent::starting();
    agent.assign(vec![to_run(1, 1), to_run(2, 1)]).complete(with_artifact("one")).new_requests();
    let second = Assignment { artifact: Some("one".into()), ..to_run(2, 1) };
    agent.assign(vec![second]).expect_requests(["kill 1/1"]);
    agent.complete(Ok(Done::Stopped)).expect_requests(["start 2/1"]);
}

#[test]
fn start_that_only_a_list_confirms_counts_as_a_restart() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.set_running([]).vm_exits(run(1, 1), Exit::Crashed, "").run(secs(2)).expect_requests(["start 1/1"]);
    agent.set_running([running(1, 1)]).run(secs(11));
    assert_eq!(agent.report_of(1).restarts, 1);
}

/// A daemon that has stood still gets both in one turn.
#[test]
fn old_exit_behind_a_list_does_not_end_the_next_start() {
    let mut agent = TestAgent::running(to_run_with_policy(RestartPolicy::Always));
    agent.running = None;
    agent.run(secs(21));
    let last = agent.lists.len() - 1;
    agent.complete_list(last - 1, Vec::new()).expect_requests([]);
    agent.now += SECOND;
    let list = Input::HypervisorDone { op: agent.lists[last].1, result: Ok(Done::Listed(Vec::new())) };
    agent.turn_of(vec![list, exited(run(1, 1), Exit::Crashed, "")]).expect_requests(["start 1/1"]);
    agent.complete(Ok(Done::Started)).expect_phase(Phase::Running);
}
