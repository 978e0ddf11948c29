//! VMs that are moved to another host by hand.

use blixard_node::state::Applied;

use crate::cluster::Cluster;
use crate::kept_volumes::three_hosts;
use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of};

/// A state at the newest level with the VM `web` on n1.
fn with_web() -> TestState {
    let mut state = three_hosts();
    state.run("web", spec(), 1);
    state.report_phase(1, "web", Phase::Running);
    state
}

fn move_to(state: &mut TestState, node: u64) -> Applied {
    let write = Write::MoveVm {
        name: name("web"),
        generation: None,
        to: Some(NodeId(node)),
        restart: false,
        live: false,
    };
    state.write_with_placement(write, Placement::On(NodeId(node)))
}

#[test]
fn vm_leaves_its_host_only_when_that_has_confirmed_the_stop() {
    let mut state = with_web();
    assert_eq!(generation_of(move_to(&mut state, 3)), Ok(Generation(3)));
    assert_eq!(state.status("web"), (Phase::Stopping, "moving to n3"));
    assert_eq!(state.assignments(NodeId(1))[0].wanted, Wanted::Stopped);
    assert!(!state.has_unplaced());
    state.report_phase(1, "web", Phase::Stopped);
    assert_eq!((state.vm("web").assigned, state.vm("web").wanted), (None, Wanted::Running));
    assert_eq!(state.place_unplaced(9, &mut 0)[0].to, NodeId(3), "although n2 comes first");
    state.assign(state.placement("web", 3));
    assert_eq!(state.vm("web").moves_to, None);
    assert_eq!(state.assignments(NodeId(3))[0].wanted, Wanted::Running);
}

#[test]
fn vm_starts_on_another_host_if_its_new_one_is_lost_meanwhile() {
    let mut state = with_web();
    generation_of(move_to(&mut state, 3)).unwrap();
    state.mark_lost(3);
    state.report_phase(1, "web", Phase::Stopped);
    assert!([NodeId(1), NodeId(2)].contains(&state.place_unplaced(9, &mut 0)[0].to));
}

#[test]
fn stop_ends_a_move() {
    let mut state = with_web();
    generation_of(move_to(&mut state, 3)).unwrap();
    state.stop("web");
    state.report_phase(1, "web", Phase::Stopped);
    assert!(!state.has_unplaced());
    assert_eq!(state.status("web").0, Phase::Stopped);
}

#[test]
fn move_has_no_effect_if_there_is_nothing_to_move() {
    let mut state = with_web();
    assert_eq!(generation_of(move_to(&mut state, 1)), Ok(Generation(2)), "it is there");
    assert_eq!(generation_of(move_to(&mut state, 9)), Err(RequestError::HostNotFound { node: NodeId(9) }));
    state.stop_and_confirm("web");
    let generation = state.vm("web").generation;
    assert_eq!(generation_of(move_to(&mut state, 3)), Ok(generation), "it does not run");
}

#[test]
fn vm_restarts_on_its_host_or_waits_until_that_takes_vms() {
    let mut state = with_web();
    let restart =
        || Write::MoveVm { name: name("web"), generation: None, to: None, restart: true, live: false };
    assert_eq!(state.write(restart()), Ok(Generation(3)));
    assert_eq!(state.status("web"), (Phase::Stopping, "restarting"));
    state.report_phase(1, "web", Phase::Stopped);
    assert_eq!(state.status("web").0, Phase::Pending);
    assert_eq!(state.place_unplaced(9, &mut 0)[0].to, NodeId(1), "although n2 has fewer VMs");
    state.write(cordon(1, "")).unwrap();
    assert_eq!(state.place_unplaced(9, &mut 0)[0].to, NodeId(2));
}

#[test]
fn vm_of_a_lost_host_is_not_moved_by_hand() {
    let mut state = with_web();
    state.mark_lost(1);
    let restart = Write::MoveVm { name: name("web"), generation: None, to: None, restart: true, live: false };
    assert_eq!(state.write(restart), Ok(Generation(2)));
    assert_eq!(generation_of(move_to(&mut state, 3)), Ok(Generation(2)));
    assert_eq!(state.status("web"), (Phase::Lost, "n1 is lost"));
}

#[test]
fn vm_moves_in_a_cluster_and_never_runs_twice() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.run_vm("web", spec());
    cluster.run(SECOND);
    let home = cluster.vm("web").unwrap().assigned.unwrap().0;
    let write = Write::MoveVm { name: name("web"), generation: None, to: None, restart: false, live: false };
    cluster.write_at(leader, write);
    for _ in 0..300 {
        cluster.run(millis(10));
        assert!(cluster.running().len() <= 1);
    }
    let vm = cluster.vm("web").unwrap();
    assert!(vm.phase == Phase::Running && vm.assigned.unwrap().0 != home, "{vm:?}");
}
