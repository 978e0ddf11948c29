//! VMs that move to another host while they run.

use blixard_node::space::{KeptVolumes, VolumeList};
use blixard_node::state::Applied;

use crate::agent_fixture::{TTL, TestAgent, at_generation, prepared, run, running, to_run, uncertain};
use crate::cluster::Cluster;
use crate::kept_volumes::three_hosts;
use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of};

fn live_move(to: u64) -> Write {
    let (name, to) = (name("web"), Some(NodeId(to)));
    Write::MoveVm { name, generation: None, to, restart: false, live: true }
}

/// The VM `web` runs on n1 and moves to n3.
fn moving() -> TestState {
    let mut state = three_hosts();
    state.run("web", spec(), 1);
    state.report_phase(1, "web", Phase::Running);
    assert_eq!(generation_of(begin(&mut state, 3)), Ok(Generation(3)));
    state
}

fn begin(state: &mut TestState, to: u64) -> Applied {
    state.write_with_placement(live_move(to), Placement::On(NodeId(to)))
}

/// A report of the receiver.
fn receiver_reports(state: &mut TestState, phase: Phase) {
    let (node, epoch) = state.vm("web").receiver.unwrap();
    let report = state.report_of("web", phase);
    state.report(node.0, VmReport { run: Run { epoch, ..report.run }, reason: "why".into(), ..report });
}

/// The VM stays on n1 under its old epoch, and n3 has nothing to do for it.
fn expect_stays(state: &TestState, why: &str) {
    let vm = state.vm("web");
    assert_eq!((vm.assigned, vm.receiver), (Some((NodeId(1), Epoch(1))), None), "{why}");
    assert_eq!(state.assignments(NodeId(3)), []);
    assert_eq!(state.hosts[&NodeId(3)].used, Resources::default());
}

/// The VM may have exited for good just before, and its host's report may be under way.
#[test]
fn move_is_no_order_to_start() {
    let mut state = moving();
    let assignment = state.assignments(NodeId(1)).remove(0);
    assert_eq!((assignment.generation, assignment.continues), (Generation(3), Some(Generation(2))));
    let (run, generation) = (assignment.run, Generation(2));
    state.report(1, VmReport { run, generation, ..state.report_of("web", Phase::Exited) });
    assert!(state.vm("web").has_ended());
    expect_stays(&state, "it has ended");
}

#[test]
fn vm_runs_on_until_the_other_host_has_received_it() {
    let mut state = moving();
    assert_eq!(state.status("web"), (Phase::Running, "moving to n3 while it runs"));
    let [here, there] = [1, 3].map(|node| state.assignments(NodeId(node)).remove(0));
    assert_eq!(
        (here.run.epoch, here.wanted, here.sends_to),
        (Epoch(1), Wanted::Running, Some((NodeId(3), Epoch(2))))
    );
    assert_eq!((there.run.epoch, there.wanted, there.receives), (Epoch(2), Wanted::Running, true));
    assert_eq!(state.hosts[&NodeId(3)].used, spec().resources, "its place is reserved");
    state.report_phase(1, "web", Phase::Running);
    assert_eq!(state.status("web"), (Phase::Running, "moving to n3 while it runs"));
    receiver_reports(&mut state, Phase::Starting);
    assert_eq!(state.vm("web").assigned, Some((NodeId(1), Epoch(1))));
    receiver_reports(&mut state, Phase::Running);
    assert_eq!((state.vm("web").assigned, state.vm("web").receiver), (Some((NodeId(3), Epoch(2))), None));
    let moved = (Phase::Running, "moved from n1 while it ran");
    assert_eq!(state.status("web"), moved);
    state.report_phase(3, "web", Phase::Running);
    assert_eq!(state.status("web"), moved, "a report without a reason does not hide that");
    assert_eq!(state.assignments(NodeId(1)), []);
    let there = state.assignments(NodeId(3)).remove(0);
    assert!(there.run.epoch == Epoch(2) && !there.receives);
}

#[test]
fn vm_takes_its_volumes_along() {
    let mut state = moving();
    receiver_reports(&mut state, Phase::Failed);
    let volumes =
        VolumeList::new(vec![KeptVolumes { vm: name("web"), bytes: 1, written: WallMs(1) }]).unwrap();
    state.apply(Action::RecordVolumes { node: NodeId(1), volumes });
    assert_eq!(state.vm("web").volumes_on, Some(NodeId(1)));
    assert!(generation_of(begin(&mut state, 3)).is_ok());
    assert!(state.assignments(NodeId(1))[0].pinned && !state.assignments(NodeId(3))[0].pinned);
    receiver_reports(&mut state, Phase::Running);
    assert_eq!(state.vm("web").volumes_on, Some(NodeId(3)));
    assert!(state.assignments(NodeId(3))[0].pinned);
}

#[test]
fn vm_stays_if_anything_happens_before_it_has_arrived() {
    type Event = fn(&mut TestState);
    let events: [(&str, Event); 6] = [
        ("the receiver fails", |state| receiver_reports(state, Phase::Failed)),
        ("the receiver is lost", |state| drop(state.mark_lost(3))),
        ("the VM is paused", |state| drop(state.report_phase(1, "web", Phase::Paused))),
        ("the VM crashes", |state| drop(state.report_phase(1, "web", Phase::Failed))),
        ("the VM shall stop", |state| _ = state.stop("web")),
        ("its host cannot send it", |state| {
            let report = state.report_of("web", Phase::Running);
            state.report(1, VmReport { reason: "it did not move: no".into(), ..report });
        }),
    ];
    for (what, event) in events {
        let mut state = moving();
        let (_, epoch) = state.vm("web").receiver.unwrap();
        event(&mut state);
        expect_stays(&state, what);
        let late = state.report_of("web", Phase::Running);
        state.report(3, VmReport { run: Run { epoch, ..late.run }, ..late });
        assert_eq!(state.vm("web").assigned, Some((NodeId(1), Epoch(1))), "{what}, then it arrives too late");
    }
}

#[test]
fn lost_host_ends_the_move_and_the_vm_starts_elsewhere_under_a_new_epoch() {
    let mut state = moving();
    state.mark_lost(1);
    assert_eq!(state.vm("web").receiver, None);
    state.assign(state.placement("web", 3));
    assert_eq!(state.vm("web").assigned, Some((NodeId(3), Epoch(3))), "not that of the half copy");
}

#[test]
fn vm_can_be_sent_to_another_host_instead() {
    let mut state = moving();
    assert_eq!(generation_of(begin(&mut state, 3)), Ok(Generation(3)), "it is on its way");
    assert_eq!(generation_of(begin(&mut state, 2)), Ok(Generation(4)));
    assert_eq!(state.vm("web").receiver, Some((NodeId(2), Epoch(3))));
    assert_eq!(state.assignments(NodeId(3)), []);
}

fn sending(epoch: u64) -> Assignment {
    Assignment { sends_to: Some((NodeId(2), Epoch(epoch))), ..at_generation(2, to_run(1, 1)) }
}

fn paused() -> RunView {
    RunView { state: RunState::Paused, ..running(1, 1) }
}

#[test]
fn sent_vm_continues_only_under_an_assignment_without_a_move() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![sending(2)]).expect_requests(["send 1/1 to n2 as 2"]);
    agent.complete(Ok(Done::Sent)).expect_probe(Probe::VmSent).set_running([paused()]);
    agent.run(secs(4)).expect_requests([]);
    agent.expect_status(Phase::Running, "");
    // The next host has lost it, and its report about that did not arrive.
    agent.run(secs(30)).expect_requests([]);
    let reason = "it did not move: its next host does not confirm that it has the VM";
    agent.expect_status(Phase::Running, reason);
    agent.assign(vec![at_generation(3, to_run(1, 1))]).expect_requests(["resume 1/1"]);
    agent.set_running([running(1, 1)]).run(secs(30)).expect_requests([]);
}

#[test]
fn sent_vm_is_killed_when_it_belongs_to_the_other_host() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![sending(2)]).complete(Ok(Done::Sent)).assign(Vec::new());
    agent.expect_requests(["send 1/1 to n2 as 2", "kill 1/1"]);
}

#[test]
fn failed_send_is_reported_and_not_repeated() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![sending(2)]).complete(uncertain()).run(secs(30));
    agent.expect_requests(["send 1/1 to n2 as 2"]).expect_probe(Probe::VmNotSent);
    let report = agent.last_heartbeat().reports[0].clone();
    assert_eq!(report.phase, Phase::Running);
    assert_eq!(report.reason, "it did not move: no answer");
    agent.assign(vec![sending(3)]);
    agent.expect_requests(["resume 1/1", "send 1/1 to n2 as 3"]);
}

#[test]
fn vm_that_ends_while_it_is_sent_does_not_start_again_before_the_cluster_has_decided() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.assign(vec![sending(2)]).expect_requests(["send 1/1 to n2 as 2"]);
    agent.set_running([]).vm_exits(run(1, 1), Exit::Crashed, "");
    agent.run(secs(30)).expect_requests([]);
    agent.assign(vec![at_generation(3, to_run(1, 1))]).expect_requests(["start 1/1"]);
}

/// The other host may have the memory of the VM.
#[test]
fn restarted_agent_leaves_a_paused_vm_alone_while_it_moves() {
    let mut agent = TestAgent::open();
    agent.set_running([paused()]);
    agent.leader = Some(NodeId(1));
    agent.assign(vec![sending(2)]).run(secs(30)).expect_requests([]);
    assert_eq!(agent.last_heartbeat().reports[0].phase, Phase::Paused, "so the cluster ends the move");
}

#[test]
fn received_vm_waits_for_its_assignment() {
    let receiving = || Assignment { receives: true, ..to_run(1, 2) };
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![receiving()]).complete(crate::agent_fixture::prepared());
    let view = |state| RunView { state, ..running(1, 2) };
    agent.expect_requests(["prepare 1/2", "receive 1/2"]).set_running([view(RunState::Starting)]);
    agent.run(secs(120)).expect_requests([]);
    agent
        .set_running([view(RunState::Paused)])
        .complete(Ok(Done::Received))
        .run(secs(30))
        .expect_requests([]);
    assert_eq!(agent.last_heartbeat().reports[0].phase, Phase::Running);
    agent.assign(vec![to_run(1, 2)]).expect_requests(["resume 1/2"]);
}

#[test]
fn vm_continues_at_once_if_only_a_list_has_shown_its_arrival() {
    let receiving = || vec![Assignment { receives: true, ..to_run(1, 1) }];
    let mut overtaken = TestAgent::with_lease();
    overtaken.assign(receiving()).complete(prepared()).expect_requests(["prepare 1/1", "receive 1/1"]);
    overtaken.set_running([paused()]);
    let mut restarted = TestAgent::open();
    restarted.set_running([paused()]).leader = Some(NodeId(1));
    restarted.assign(receiving());
    for mut agent in [overtaken, restarted] {
        agent.run(secs(12)).expect_requests([]).expect_status(Phase::Running, "");
        agent.assign(vec![to_run(1, 1)]).expect_requests(["resume 1/1"]).expect_status(Phase::Running, "");
    }
}

#[test]
fn restarted_agent_fails_a_move_that_has_not_arrived() {
    for (state, phase) in [(RunState::Starting, Phase::Failed), (RunState::Paused, Phase::Running)] {
        let mut agent = TestAgent::open();
        agent.set_running([RunView { state, ..running(1, 2) }]);
        agent.leader = Some(NodeId(1));
        agent.assign(vec![Assignment { receives: true, ..to_run(1, 2) }]).run(secs(2));
        agent.expect_requests([]).expect_phase(phase);
    }
}

#[test]
fn running_vm_moves_through_the_whole_cluster() {
    let (mut cluster, ..) = Cluster::three();
    cluster.run_vm("web", spec());
    let from = cluster.vm("web").unwrap().assigned.unwrap().0;
    let to = (1..=3).find(|node| NodeId(*node) != from).unwrap();
    cluster.write(live_move(to)).unwrap();
    cluster.run_until(|cluster| cluster.vm("web").unwrap().assigned == Some((NodeId(to), Epoch(2))));
    cluster.run(secs(2));
    assert_eq!(cluster.running(), [(to, Run { vm: cluster.vm("web").unwrap().id, epoch: Epoch(2) })]);
}

/// Its supervisor may not have frozen it yet.
#[test]
fn received_vm_does_not_continue_if_the_lease_ends_first() {
    for (delay, requests) in [(Duration::ZERO, vec!["resume 1/1"]), (TTL, vec![])] {
        let mut agent = TestAgent::with_lease();
        agent.assign(vec![Assignment { receives: true, ..to_run(1, 1) }]).complete(prepared());
        agent.assign(vec![to_run(1, 1)]).new_requests();
        (agent.leader, agent.running) = (None, None);
        agent.now += delay;
        assert_eq!(agent.complete(Ok(Done::Received)).new_requests(), requests);
    }
}
