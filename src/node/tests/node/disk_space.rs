//! VMs that fill the disk of their host, and hosts that are low on disk space.

use blixard_node::space::{Disks, Space};
use blixard_node::spec::Isolation;

use crate::agent_fixture::{CLUSTER, TTL, TestAgent, message_from, run, running, to_run};
use crate::leader_fixture::Setup;
use crate::prelude::*;
use crate::state_fixture::{TestState, host};

const TOTAL: u64 = 1_000 << 20;
/// Free space at which the host is neither low on space nor nearly full.
const ENOUGH: u64 = 200;

fn paused(vm: u64) -> RunView {
    RunView { run: run(vm, 1), state: RunState::Paused }
}

/// A host that runs the VMs 1 to 3.
fn with_three_vms() -> TestAgent {
    let mut agent = TestAgent::with_lease();
    agent.assign((1..=3).map(|vm| to_run(vm, 1)).collect());
    for done in [Ok(Done::Prepared { artifact: None, keeps_volumes: false }), Ok(Done::Started)] {
        let ops: Vec<OpId> = agent.requests.iter().rev().take(3).rev().map(|(op, _)| *op).collect();
        for op in ops {
            agent.complete_op(op, done.clone());
        }
    }
    agent.set_running([running(1, 1), running(2, 1), running(3, 1)]);
    agent.new_requests();
    agent
}

/// Lets the host measure its disk: the free space and the size of each VM's volumes, in MiB.
fn measure(agent: &mut TestAgent, free: u64, used: [u64; 3]) -> &mut TestAgent {
    let space = Space { free: free << 20, total: TOTAL };
    let used = (1..).zip(used).map(|(vm, mib)| (name(&format!("vm{vm}")), mib << 20)).collect();
    agent.turn(Input::DisksMeasured(Disks { store: space, volumes: space, used, kept: Vec::new() }))
}

#[test]
fn vm_that_fills_the_disk_is_paused_until_there_is_room() {
    let mut agent = with_three_vms();
    measure(&mut agent, ENOUGH, [500, 10, 10]).expect_requests([]);
    measure(&mut agent, 60, [500, 150, 10]).expect_requests([]);
    measure(&mut agent, 40, [500, 160, 20]).expect_requests(["pause 2/1"]);
    let report = agent.report_of(2);
    let reason =
        "it fills the disk of its host (40 MiB of 1000 MiB free): free some space there, and it continues";
    assert_eq!((report.phase, report.reason.as_str()), (Phase::Paused, reason));
    agent.expect_phase(Phase::Running);
    measure(&mut agent, 40, [500, 160, 21]).expect_requests([]);
    measure(&mut agent, 99, [500, 100, 21]).expect_requests([]);
    measure(&mut agent, 100, [500, 100, 21]).expect_requests(["resume 2/1"]);
    assert_eq!(agent.report_of(2).phase, Phase::Running);
}

#[test]
fn vms_are_paused_one_by_one_while_the_disk_fills() {
    let mut agent = with_three_vms();
    measure(&mut agent, ENOUGH, [0, 0, 0]);
    measure(&mut agent, 40, [60, 100, 0]).expect_requests(["pause 2/1"]);
    measure(&mut agent, 20, [80, 100, 0]).expect_requests(["pause 1/1"]);
    measure(&mut agent, 0, [80, 100, 0]).expect_requests([]);
    measure(&mut agent, 0, [80, 100, 1]).expect_requests(["pause 3/1"]);
}

#[test]
fn vm_that_fills_the_disk_before_it_is_first_measured_is_paused() {
    let mut agent = with_three_vms();
    let nearly_full = Space { free: 0, total: TOTAL };
    for (vms, requests) in [(2, vec![]), (3, vec!["pause 3/1"])] {
        let used = (1..=vms).map(|vm| (name(&format!("vm{vm}")), 300 << 20)).collect();
        let disks = Disks { store: nearly_full, volumes: nearly_full, used, kept: Vec::new() };
        agent.turn(Input::DisksMeasured(disks));
        assert_eq!(agent.new_requests(), requests);
    }
}

/// They run on until they would fill the disk themselves.
#[test]
fn vms_that_grow_slowly_are_not_paused() {
    let mut agent = with_three_vms();
    measure(&mut agent, 49, [0, 0, 0]).expect_requests([]);
    measure(&mut agent, 45, [0, 4, 0]).expect_requests([]);
    measure(&mut agent, 10, [0, 4, 0]).expect_requests(["pause 2/1"]);
}

#[test]
fn lost_pause_is_repeated_and_lost_resume_too() {
    let mut agent = with_three_vms();
    measure(&mut agent, ENOUGH, [0, 0, 0]);
    measure(&mut agent, 40, [0, 0, 160]).expect_requests(["pause 3/1"]);
    agent.run(secs(10));
    measure(&mut agent, 20, [0, 0, 180]).expect_requests(["pause 3/1"]);
    agent.set_running([running(1, 1), running(2, 1), paused(3)]).run(secs(10));
    measure(&mut agent, 20, [0, 0, 180]).expect_requests([]);
    measure(&mut agent, ENOUGH, [0, 0, 0]).expect_requests(["resume 3/1"]);
    agent.run(secs(10));
    measure(&mut agent, ENOUGH, [0, 0, 0]).expect_requests(["resume 3/1"]);
}

#[test]
fn vm_that_an_earlier_process_paused_continues() {
    let mut agent = TestAgent::open();
    agent.set_running([paused(1)]).assign(vec![to_run(1, 1)]);
    agent.leader = Some(NodeId(1));
    agent.run(SECOND * 3);
    agent.expect_status(
        Phase::Paused,
        "the disk of its host was nearly full; it continues when there is room",
    );
    measure(&mut agent, ENOUGH, [0, 0, 0]).expect_requests(["resume 1/1"]);
}

#[test]
fn vm_that_an_earlier_process_paused_continues_unless_the_disk_is_nearly_full() {
    let mut agent = TestAgent::open();
    agent.set_running([paused(1)]).assign(vec![to_run(1, 1)]);
    agent.leader = Some(NodeId(1));
    agent.run(SECOND * 3);
    measure(&mut agent, 40, [0, 0, 0]).expect_requests([]);
    measure(&mut agent, 60, [0, 0, 0]).expect_requests(["resume 1/1"]);
}

/// It may have been paused for a move, too.
#[test]
fn vm_that_an_earlier_process_paused_continues_on_a_host_that_cannot_measure_its_disks() {
    let mut agent = TestAgent::open();
    agent.set_running([paused(1)]).assign(vec![to_run(1, 1)]);
    agent.leader = Some(NodeId(1));
    agent.run(secs(15)).expect_requests(["resume 1/1"]);
}

/// Older members cannot read the phase.
#[test]
fn paused_vm_is_reported_as_running_below_its_feature_level() {
    let mut agent = with_three_vms();
    agent.level = Level(2);
    agent.run(SECOND * 2);
    measure(&mut agent, ENOUGH, [0, 0, 0]);
    measure(&mut agent, 0, [200, 0, 0]).expect_requests(["pause 1/1"]);
    agent.expect_status(Phase::Running, "");
    agent.run(SECOND * 2).level = Level::NEWEST;
    let heartbeat = agent.last_heartbeat().nonce;
    while agent.last_heartbeat().nonce == heartbeat {
        agent.run(millis(10));
    }
    let heartbeat = agent.run(millis(100)).last_heartbeat();
    assert_eq!(heartbeat.reports[0].phase, Phase::Paused, "as soon as the level has risen");
}

#[test]
fn leader_records_that_a_host_is_low_on_space() {
    let mut leader = Setup::new(&[1], 2).lead();
    let is_low =
        |leader: &crate::leader_fixture::TestLeader| leader.state().hosts[&NodeId(2)].spec.is_low_on_space();
    for low in [true, false] {
        let heartbeat = Heartbeat { is_low_on_space: low, ..leader.next_heartbeat(2) };
        leader.turn(crate::leader_fixture::message_from(2, Body::Heartbeat(heartbeat)));
        leader.run(SECOND);
        assert_eq!(is_low(&leader), low);
    }
    assert!(leader.has(Probe::SpaceUpdated) && !leader.has(Probe::AnnouncementUpdated));
}

#[test]
fn new_vms_avoid_hosts_that_are_low_on_space() {
    let mut state = TestState::new(2);
    state.add_host(1, host().low_on_space(true));
    state.run("a", spec(), 2);
    let place = |state: &State| {
        let vm = Vm::new(VmId::default(), name("new"), spec().into(), WallMs::default());
        state.place(&vm, &Default::default()).map(|node| node.0)
    };
    assert_eq!(place(&state), Ok(2), "although n1 has fewer VMs");
    state.mark_lost(2);
    assert_eq!(place(&state), Ok(1), "no other host fits");
}

#[test]
fn vm_that_filled_the_disk_of_a_lost_host_does_not_move() {
    let mut state = TestState::new(2);
    state.run("a", spec(), 1);
    state.report_phase(1, "a", Phase::Paused);
    state.mark_lost(1);
    assert!(!state.has_unplaced());
    let reason = "waiting for n1, whose disk it filled: to run it elsewhere, stop and start it";
    assert_eq!(state.status("a"), (Phase::Paused, reason));
    state.stop("a");
    state.start("a", 2);
    assert_eq!(state.vm("a").assigned, Some((NodeId(2), Epoch(2))));
}

#[test]
fn pinned_vm_is_paused_and_continues_without_a_lease() {
    for (pinned, requests) in [(true, vec!["pause 1/1", "resume 1/1"]), (false, vec![])] {
        let mut agent = TestAgent::running(Assignment { pinned, ..to_run(1, 1) });
        measure(&mut agent, ENOUGH, [0, 0, 0]).leader = None;
        assert_eq!(agent.run(TTL * 2).lease_end(), None);
        measure(&mut agent, 10, [190, 0, 0]);
        assert_eq!(measure(&mut agent, ENOUGH, [0, 0, 0]).new_requests(), requests);
    }
}

/// It may be the halted copy of a VM that runs on another host by now.
#[test]
fn paused_run_that_is_no_longer_assigned_does_not_continue_before_its_kill() {
    let mut agent = TestAgent::running(to_run(1, 1));
    measure(&mut agent, ENOUGH, [0, 0, 0]);
    measure(&mut agent, 10, [190, 0, 0]).expect_requests(["pause 1/1"]).leader = None;
    agent.run(SECOND);
    let ack = HeartbeatAck {
        revision: Revision(99),
        assignments: Some(vec![to_run(1, 3)]),
        ..agent.ack(&agent.last_heartbeat())
    };
    let space = Space { free: TOTAL, total: TOTAL };
    let disks = Disks { store: space, volumes: space, used: Vec::new(), kept: Vec::new() };
    let inputs =
        vec![message_from(CLUSTER, 1, Body::HeartbeatAck(Box::new(ack))), Input::DisksMeasured(disks)];
    agent.turn_of(inputs).expect_requests(["kill 1/1"]);
}

#[test]
fn paused_vm_that_a_list_lacks_has_ended_and_does_not_continue() {
    let mut agent = TestAgent::open();
    agent.assign(vec![to_run(1, 1)]).leader = Some(NodeId(1));
    agent
        .complete_last_list(vec![paused(1)])
        .deliver(1, Body::WakeUp)
        .run(millis(500))
        .expect_phase(Phase::Paused);
    agent.set_running([]).run(SECOND).expect_requests([]).expect_phase(Phase::Failed);
}

#[test]
fn paused_vm_with_the_policy_stop_does_not_continue_after_a_freeze() {
    let restarts = Arc::new(VmSpec { on_isolation: Some(Isolation::Stop), ..spec() });
    let mut agent = TestAgent::open();
    agent.complete_last_list(vec![paused(1)]).leader = Some(NodeId(1));
    agent.assign(vec![Assignment { spec: Some(restarts), ..to_run(1, 1) }]);
    agent.run(SECOND).expect_phase(Phase::Paused);
    agent.complete_last_list(vec![RunView { state: RunState::Frozen, ..paused(1) }]);
    agent.expect_requests(["kill 1/1"]);
}
