//! Thousands of VMs that no host can take. The search for hosts must leave the leader time for leases.

use blixard_node::spec::{Labels, Scheduling};

use crate::leader_fixture::Setup;
use crate::prelude::*;
use crate::state_fixture::TestState;
use crate::waiting::{cluster, start_in_vain, web};

const WAITING: u64 = 3_000;

/// A VM that fits nowhere, for a reason that says nothing about other VMs.
fn in_rack(rack: u64) -> VmSpec {
    VmSpec { requires: Labels::from([("rack".into(), rack.to_string())]), ..sized(1, 1) }
}

/// The VMs that each search places, until the end of the queue.
fn searches(state: &TestState) -> Vec<Vec<String>> {
    let (mut cursor, mut found) = (0, Vec::new());
    while found.is_empty() || cursor > 0 {
        found.push(state.place_unplaced(9, &mut cursor).iter().map(|vm| vm.name.to_string()).collect());
        assert!(found.len() < 100, "the search does not advance");
    }
    found
}

#[test]
fn long_search_has_parts_that_all_begin_with_the_first_vms() {
    let mut state = cluster(30);
    (0..WAITING).for_each(|vm| start_in_vain(&mut state, &format!("m-{vm}"), in_rack(vm)));
    for vm in ["a", "z"] {
        start_in_vain(&mut state, vm, sized(1, 1));
    }
    let mut parts = searches(&state);
    assert_eq!(parts.pop().unwrap(), ["a", "z"]);
    assert!(parts.len() > 1 && parts.iter().all(|part| part == &["a"]), "{parts:?}");
}

#[test]
fn vms_of_one_blocked_group_need_one_search() {
    let mut state = cluster(30);
    (1..=30).for_each(|node| state.run(&format!("a-{node}"), web("", "host"), node));
    (0..WAITING).for_each(|vm| start_in_vain(&mut state, &format!("m-{vm}"), web("", "host")));
    let labels = Labels::from([("app".into(), "db".into())]);
    let scheduling = Scheduling { labels, ..web("", "host").scheduling };
    start_in_vain(&mut state, "z", VmSpec { scheduling, ..sized(2, 1) });
    assert_eq!(searches(&state), [["z"]]);
}

#[test]
fn vm_of_a_lost_host_gets_the_zone_that_it_blocks_for_others() {
    let mut state = cluster(3);
    state.run("even", web("", "zone"), 2);
    state.run("odd", web("", "zone"), 1);
    start_in_vain(&mut state, "a", web("", "zone"));
    state.mark_lost(1);
    assert_eq!(searches(&state), [["odd"]]);
}

#[test]
fn leader_continues_a_long_search_soon() {
    let mut setup = Setup::new(&[1, 2, 3], 1_000);
    (0..90).for_each(|vm| setup.vm(&format!("m-{vm}"), in_rack(vm), None).wanted = Wanted::Running);
    setup.vm("z", sized(1, 1), None).wanted = Wanted::Running;
    let mut leader = setup.elect();
    assert_eq!(leader.state().vms[&name("z")].assigned, None, "one turn has tried all VMs");
    leader.run(millis(200));
    assert!(leader.state().vms[&name("z")].assigned.is_some());
}
