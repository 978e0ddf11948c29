//! VMs that wait for room: which ones get it first, which ones stop for others, and which ones stay apart.

use blixard_node::space::VolumeList;
use blixard_node::spec::{Labels, Scheduling};
use blixard_node::state::Host;

use crate::leader_fixture::{SNAPSHOT, Setup, TestLeader, message_from, report};
use crate::prelude::*;
use crate::state_fixture::{TestState, generation_of, host};

fn important(priority: i64, vcpus: u32) -> VmSpec {
    VmSpec { scheduling: Scheduling { priority, ..Scheduling::default() }, ..sized(vcpus, 1) }
}

/// A VM of the group `app = web` with the wishes `spread` and `anti_affinity`.
pub(crate) fn web(spread: &str, anti_affinity: &str) -> VmSpec {
    let labels = Labels::from([("app".into(), "web".into())]);
    let (spread, anti_affinity) = (spread.into(), anti_affinity.into());
    VmSpec {
        scheduling: Scheduling { labels, spread, anti_affinity, ..Scheduling::default() },
        ..sized(1, 1)
    }
}

/// Hosts with 4 vCPUs each, at the newest feature level.
pub(crate) fn cluster(hosts: u64) -> TestState {
    let mut state = TestState::new(0);
    for node in 1..=hosts {
        let mut spec = host().announcing(Level::NEWEST);
        spec.labels.insert("zone".into(), (node % 2).to_string());
        state.add_host(node, spec);
    }
    state.apply(Action::RaiseLevel { to: Level::NEWEST });
    for node in 1..=hosts {
        let volumes = VolumeList::new(Vec::new()).unwrap();
        state.apply(Action::RecordVolumes { node: NodeId(node), volumes });
    }
    state
}

/// Starts a VM that no host can take.
pub(crate) fn start_in_vain(state: &mut TestState, vm: &str, spec: VmSpec) {
    state.create(vm, spec);
    let started = state.write_with_placement(start(vm), Placement::NoHost(Vec::new()));
    assert_eq!(generation_of(started), Ok(Generation(2)));
}

fn placed(state: &TestState) -> Vec<(String, u64)> {
    state.place_unplaced(9, &mut 0).into_iter().map(|placed| (placed.name.to_string(), placed.to.0)).collect()
}

fn place_all(state: &mut TestState) {
    let placements = state.place_unplaced(9, &mut 0);
    state.apply(Action::Assign { placements });
}

#[test]
fn start_without_room_waits_for_it() {
    let mut state = cluster(1);
    state.run("a", sized(4, 1), 1);
    start_in_vain(&mut state, "b", sized(1, 1));
    let vm = state.vm("b");
    assert_eq!((vm.phase, vm.wanted, vm.assigned), (Phase::Pending, Wanted::Running, None));
    assert_eq!(placed(&state), []);
    state.stop_and_confirm("a");
    assert_eq!(placed(&state), [("b".into(), 1)]);
    state.stop("b");
    assert_eq!((state.vm("b").phase, placed(&state)), (Phase::Stopped, vec![]));
}

#[test]
fn highest_priority_gets_room_first() {
    let mut state = cluster(1);
    state.run("full", sized(4, 1), 1);
    for (vm, priority) in [("a", 0), ("b", 7), ("c", -1), ("d", 7)] {
        start_in_vain(&mut state, vm, important(priority, 2));
    }
    state.stop_and_confirm("full");
    assert_eq!(placed(&state), [("b".into(), 1), ("d".into(), 1)]);
}

#[test]
fn as_few_vms_as_possible_stop_for_one_with_a_higher_priority() {
    let mut state = cluster(1);
    for (vm, priority, vcpus) in [("low", -5, 1), ("lower", -9, 2), ("same", 3, 1)] {
        state.run(vm, important(priority, vcpus), 1);
    }
    start_in_vain(&mut state, "new", important(3, 2));
    let vms = state.in_the_way_of(state.vm("new"), &[].into());
    assert_eq!(vms, [state.placement("lower", 1)], "it has the lowest priority, and is large enough");
    state.create("large", important(3, 4));
    assert_eq!(state.in_the_way_of(state.vm("large"), &[].into()), [], "the others take too little");

    state.apply(Action::MakeRoom { name: name("new"), vms });
    let (phase, wanted) = (state.vm("lower").phase, state.assignments(NodeId(1))[1].wanted);
    assert_eq!((phase, wanted), (Phase::Stopping, Wanted::Stopped));
    assert_eq!(state.in_the_way_of(state.vm("new"), &[].into()), [], "one host makes room at a time");
    state.report_phase(1, "lower", Phase::Stopped);
    assert_eq!(placed(&state), [("new".into(), 1)], "the other one waits");
    place_all(&mut state);
    state.stop_and_confirm("new");
    assert_eq!(placed(&state), [("lower".into(), 1)]);
}

#[test]
fn host_that_makes_room_takes_no_vm_of_a_low_priority() {
    let mut state = cluster(1);
    for vm in ["a", "b"] {
        state.run(vm, important(0, 2), 1);
    }
    start_in_vain(&mut state, "new", important(1, 4));
    let vms = state.in_the_way_of(state.vm("new"), &[].into());
    assert_eq!(vms.len(), 2);
    state.apply(Action::MakeRoom { name: name("new"), vms });
    state.report_phase(1, "a", Phase::Stopped);
    assert_eq!(placed(&state), [], "the first one that stops does not come back");
    state.report_phase(1, "b", Phase::Stopped);
    assert_eq!(placed(&state), [("new".into(), 1)]);
}

/// The state ignores further reports of a VM that has ended, so the VM would never leave its host.
#[test]
fn exit_is_not_recorded_while_a_vm_may_have_to_make_room() {
    let report_job = |leader: &mut TestLeader, phase| {
        let heartbeat = Heartbeat { reports: vec![report(1, phase)], ..leader.next_heartbeat(2) };
        leader.turn(message_from(2, Body::Heartbeat(heartbeat)));
    };
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.host(1).cordoned = true;
    setup.host(3).cordoned = true;
    setup.vm("job", VmSpec { restart: RestartPolicy::Never, ..sized(4, 1) }, Some(2));
    setup.vm("new", important(1, 4), None).wanted = Wanted::Running;
    setup.ack_max = SNAPSHOT + 1;
    let mut leader = setup.lead();
    assert_eq!(leader.proposed("room for new: stop 1"), 1);
    report_job(&mut leader, Phase::Exited);
    leader.resume_commits();
    assert!(!leader.state().vms[&name("job")].has_ended());
    report_job(&mut leader, Phase::Stopped);
    leader.run(SECOND);
    assert_eq!(leader.state().vms[&name("new")].assigned.map(|(node, _)| node), Some(NodeId(2)));
}

/// A restored cluster places no VM during that time, so room would not help.
#[test]
fn no_vm_makes_room_while_hosts_are_awaited() {
    let mut state = cluster(1);
    state.run("low", important(0, 4), 1);
    start_in_vain(&mut state, "new", important(1, 4));
    assert_eq!(state.in_the_way_of(state.vm("new"), &[].into()), [state.placement("low", 1)]);
    let mut awaited = Host::new(host().announcing(Level::NEWEST), Incarnation(0), state.revision);
    (awaited.lost, awaited.awaited) = (true, true);
    let restored = State::restore(state.inner.clone(), [(NodeId(2), awaited)], [], []);
    assert!(restored.awaits_hosts());
    assert_eq!(restored.in_the_way_of(state.vm("new"), &[].into()), []);
}

#[test]
fn groups_spread_over_hosts_and_zones() {
    let mut state = cluster(4);
    state.run("a", web("", ""), 1);
    state.run("other", sized(1, 1), 2);
    state.run("others", sized(1, 1), 4);
    start_in_vain(&mut state, "b", web("zone", ""));
    assert_eq!(placed(&state), [("b".into(), 2)], "host 3 has no VM, but is in the zone of a");
    start_in_vain(&mut state, "c", web("host", ""));
    assert_eq!(placed(&state)[1], ("c".into(), 3));
}

#[test]
fn anti_affinity_keeps_vms_of_a_group_apart() {
    let mut state = cluster(3);
    for vm in ["a", "b", "c", "d"] {
        start_in_vain(&mut state, vm, web("", "host"));
    }
    assert_eq!(placed(&state), [("a".into(), 1), ("b".into(), 2), ("c".into(), 3)]);
    place_all(&mut state);
    let waits = state.place(state.vm("d"), &Default::default()).unwrap_err();
    assert_eq!(waits[0], (NodeId(1), "has a VM with the same labels".into()));
    state.create("e", web("", "zone"));
    let waits = state.place(state.vm("e"), &Default::default()).unwrap_err();
    assert_eq!(waits[1], (NodeId(2), "shares zone with a VM with the same labels".into()));
    let rack = web("", "rack");
    state.create("f", rack);
    let waits = state.place(state.vm("f"), &Default::default()).unwrap_err();
    assert_eq!(waits[2], (NodeId(3), "has no label rack".into()));
}

#[test]
fn groups_need_labels_and_priorities_have_limits() {
    let check = |scheduling: Scheduling| VmSpec { scheduling, ..spec() }.validate();
    let spread = Scheduling { spread: "zone".into(), ..Scheduling::default() };
    assert!(check(spread).unwrap_err().starts_with("spread = \"zone\" needs labels"));
    for (priority, is_valid) in [(-1_001, false), (-1_000, true), (1_000, true), (1_001, false)] {
        assert_eq!(check(Scheduling { priority, ..Scheduling::default() }).is_ok(), is_valid);
    }
}

#[test]
fn vm_that_moves_while_it_runs_keeps_its_group_away_from_both_hosts() {
    let mut state = cluster(2);
    state.run("a", web("", "host"), 1);
    state.report_phase(1, "a", Phase::Running);
    start_in_vain(&mut state, "b", web("", "host"));
    assert_eq!(placed(&state), [("b".into(), 2)]);
    let moves = Write::MoveVm { name: name("a"), generation: None, to: None, restart: false, live: true };
    state.write_with_placement(moves, Placement::On(NodeId(2)));
    assert_eq!(placed(&state), []);
}

#[test]
fn no_volumes_move_to_a_host_that_leaves() {
    let (mut state, [two, three]) = (cluster(3), [2, 3].map(NodeId));
    state.run("a", spec(), 1);
    state.report_phase(1, "a", Phase::Running);
    let moves = Write::MoveVm { name: name("a"), generation: None, to: None, restart: false, live: true };
    state.write_with_placement(moves, Placement::On(two));
    assert_eq!(
        state.write(Write::RemoveHost { node: two }),
        Err(RequestError::HostBusy { node: two, vms: 1 })
    );

    state.create("b", spec());
    state.write(Write::RemoveHost { node: three }).unwrap();
    let chosen = state.write(Write::ChooseVolumes { name: name("b"), node: three, generation: None });
    assert_eq!(chosen, Err(RequestError::HostNotFound { node: three }));
}
