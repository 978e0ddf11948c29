//! The scheduler, and what the state returns for hosts and members.

use std::collections::BTreeMap;

use blixard_node::codec::{decode_state, encode_state};
use blixard_node::spec::Labels;
use blixard_node::state::scheduler::{Reservations, backend_label};

use crate::prelude::*;
use crate::state_fixture::{TestState, host};

fn with_capacity(vcpus: u32, memory_mib: u64) -> HostSpec {
    HostSpec { capacity: Resources { vcpus, memory_mib }, ..host() }
}

/// The host for a new VM, or what each host lacks.
fn place(state: &State, spec: VmSpec) -> Result<u64, Vec<(u64, String)>> {
    let vm = Vm::new(VmId::default(), name("new"), spec.into(), WallMs::default());
    let placed = state.place(&vm, &Reservations::new());
    placed.map(|node| node.0).map_err(|hosts| hosts.into_iter().map(|(node, why)| (node.0, why)).collect())
}

/// The result if the only host is rejected for this reason.
fn rejected(reason: &str) -> Result<u64, Vec<(u64, String)>> {
    Err(vec![(1, reason.to_owned())])
}

#[test]
fn scheduler_prefers_few_vms_then_free_memory_then_the_lowest_id() {
    let mut state = TestState::new(0);
    state.add_host(1, with_capacity(4, 4096));
    state.add_host(2, with_capacity(4, 8192));
    state.add_host(3, with_capacity(4, 8192));
    assert_eq!(place(&state, sized(1, 1)), Ok(2), "n2 and n3 have the most memory");
    state.run("a", sized(1, 1), 2);
    assert_eq!(place(&state, sized(1, 1)), Ok(3));
    state.run("b", sized(1, 1), 3);
    assert_eq!(place(&state, sized(1, 1)), Ok(1), "n1 has the fewest VMs");
    state.run("c", sized(1, 1), 1);
    state.run("d", sized(1, 5000), 2);
    state.run("e", sized(1, 1), 1);
    state.run("f", sized(1, 1), 3);
    assert_eq!(place(&state, sized(1, 1)), Ok(3), "n3 has the most free memory");
}

#[test]
fn scheduler_uses_all_resources_of_a_host_but_not_more() {
    let mut state = TestState::new(1);
    assert_eq!(place(&state, sized(4, 4096)), Ok(1));
    assert_eq!(place(&state, sized(5, 1)), rejected("has 4 vCPUs free of 5 wanted"));
    assert_eq!(place(&state, sized(1, 4097)), rejected("has 4096 MiB free of 4097 wanted"));
    state.run("a", sized(3, 96), 1);
    assert_eq!(place(&state, sized(1, 4000)), Ok(1));
    assert_eq!(place(&state, sized(2, 1)), rejected("has 1 vCPUs free of 2 wanted"));
    assert_eq!(place(&state, sized(1, 4001)), rejected("has 4000 MiB free of 4001 wanted"));
}

#[test]
fn host_needs_the_required_labels_and_the_hypervisor() {
    let requires = |value: &str| VmSpec { requires: Labels::from([("disk".into(), value.into())]), ..spec() };
    let qemu = VmSpec { hypervisor: "qemu".into(), ..spec() };
    let mut state = TestState::new(1);
    assert_eq!(place(&state, requires("fast")), rejected("has no label disk=fast"));
    assert_eq!(place(&state, qemu.clone()), rejected("has no label hypervisor.qemu=true"));
    let process = VmSpec { hypervisor: "process".into(), ..qemu.clone() };
    let why = "has no label hypervisor.process=true, because its daemon runs as root without --allow-process";
    assert_eq!(place(&state, process), rejected(why));
    let mut labelled = host();
    labelled.labels.insert("disk".into(), "fast".into());
    labelled.labels.insert(backend_label("qemu"), "false".into());
    state.add_host(1, labelled);
    assert_eq!(place(&state, requires("fast")), Ok(1));
    assert_eq!(place(&state, requires("slow")), rejected("has no label disk=slow"));
    assert_eq!(place(&state, qemu), rejected("has no label hypervisor.qemu=true"));
}

#[test]
fn port_is_free_again_after_the_host_has_confirmed_the_stop() {
    let mut state = TestState::new(1);
    let with_port = |host, protocol| VmSpec { ports: vec![Port { host, guest: 1, protocol }], ..spec() };
    let web = with_port(80, Protocol::Tcp);
    state.run("a", web.clone(), 1);
    assert_eq!(place(&state, web.clone()), rejected("has port 80/tcp taken by VM a"));
    assert_eq!(place(&state, with_port(81, Protocol::Tcp)), Ok(1));
    assert_eq!(place(&state, with_port(80, Protocol::Udp)), Ok(1));
    state.stop("a");
    assert!(place(&state, web.clone()).is_err());
    state.report_phase(1, "a", Phase::Stopped);
    assert_eq!(place(&state, web), Ok(1));
}

#[test]
fn vm_with_a_local_volume_runs_only_on_the_host_that_has_it() {
    let mut state = TestState::new(2);
    state.run("db", with_volume(), 1);
    state.stop_and_confirm("db");
    state.run("web", spec(), 1);
    let place = |state: &TestState| state.place(state.vm("db"), &Reservations::new());
    assert_eq!(place(&state), Ok(NodeId(1)), "although n2 has fewer VMs");
    state.write(cordon(1, "")).unwrap();
    let elsewhere = "does not hold its volumes, n1 does".to_owned();
    assert_eq!(place(&state), Err(vec![(NodeId(1), "cordoned".into()), (NodeId(2), elsewhere)]));
}

#[test]
fn refusals_name_up_to_sixteen_hosts() {
    let mut state = TestState::new(20);
    state.mark_lost(1);
    state.write(cordon(2, "")).unwrap();
    state.write(remove_host(3)).unwrap();
    let reasons: BTreeMap<_, _> = place(&state, sized(9, 1)).unwrap_err().into_iter().collect();
    for (node, reason) in [(1, "lost"), (2, "cordoned"), (3, "leaving"), (4, "has 4 vCPUs free of 9 wanted")]
    {
        assert_eq!(reasons[&node], reason);
    }
    assert_eq!(reasons.len(), RequestError::HOSTS_MAX);

    let refused = state.below_level(&cordon(1, "new disks"));
    let RequestError::BelowLevel { held_back_by, .. } = &refused else { panic!("{refused}") };
    assert_eq!(held_back_by.len(), RequestError::HOSTS_MAX);
}

/// The three VMs of a lost host. The hosts n2 and n3 can run all of them, and n2 has more memory.
fn with_unplaced_vms() -> TestState {
    let mut state = TestState::new(3);
    state.add_host(2, with_capacity(4, 8192));
    for vm in ["a", "b", "c"] {
        state.run(vm, sized(1, 1), 1);
    }
    state.mark_lost(1);
    state
}

fn place_unplaced(state: &State, max: usize) -> Vec<(String, u64)> {
    state
        .place_unplaced(max, &mut 0)
        .into_iter()
        .map(|placed| (placed.name.to_string(), placed.to.0))
        .collect()
}

#[test]
fn vms_placed_together_are_distributed_like_vms_placed_one_by_one() {
    let state = with_unplaced_vms();
    let expected = [("a".to_owned(), 2), ("b".to_owned(), 3), ("c".to_owned(), 2)];
    for max in 0..=4 {
        assert_eq!(place_unplaced(&state, max), expected[..max.min(3)]);
    }
}

#[test]
fn vms_placed_together_do_not_share_resources_or_ports() {
    let mut state = TestState::new(0);
    state.add_host(1, with_capacity(8, 8192));
    state.add_host(2, with_capacity(2, 4096));
    for (vm, spec) in [("a", sized(2, 1)), ("b", sized(1, 1)), ("c", sized(2, 5000))] {
        state.run(vm, spec, 1);
    }
    state.mark_lost(1);
    assert_eq!(place_unplaced(&state, 9), [("a".to_owned(), 2)]);
    let port = Port { host: 80, guest: 1, protocol: Protocol::Udp };
    let mut state = TestState::new(3);
    for (vm, node) in [("a", 1), ("b", 3)] {
        state.run(vm, VmSpec { ports: vec![port], ..sized(1, 1) }, node);
        state.mark_lost(node);
    }
    assert_eq!(place_unplaced(&state, 9), [("a".to_owned(), 2)]);
    assert_eq!(state.unplaced().map(|vm| vm.name.to_string()).collect::<Vec<_>>(), ["a", "b"]);
}

#[test]
fn assignments_of_a_host_are_its_running_and_deleted_vms() {
    let mut state = TestState::new(2);
    state.run("runs", spec(), 1);
    state.run("elsewhere", spec(), 2);
    state.run("deleted", spec(), 1);
    state.stop_and_confirm("deleted");
    state.delete("deleted", false);
    state.run("deleted-while-it-runs", spec(), 1);
    state.delete("deleted-while-it-runs", false);
    let assignments = state.assignments(NodeId(1));
    let summary: Vec<_> = assignments.iter().map(|vm| (vm.name.as_str(), vm.wanted, vm.purge)).collect();
    let expected = [
        ("runs", Wanted::Running, false),
        ("deleted-while-it-runs", Wanted::Stopped, true),
        ("deleted", Wanted::Stopped, true),
    ];
    assert_eq!(summary, expected);
    assert!(!state.hosts[&NodeId(1)].is_empty());
    assert_eq!(state.assignments(NodeId(9)), []);
    state.mark_lost(1);
    assert_eq!(state.assignments(NodeId(1)), []);
}

#[test]
fn stopped_vm_stays_at_home_on_the_host_with_its_volume() {
    let mut state = TestState::new(2);
    state.run("db", with_volume(), 1);
    state.stop_and_confirm("db");
    state.run("cache", spec(), 1);
    assert_eq!(state.with_local_volume_on(NodeId(1)).map(|vm| vm.name.as_str()).collect::<Vec<_>>(), ["db"]);
    assert_eq!(state.with_local_volume_on(NodeId(2)).count(), 0);
}

#[test]
fn directory_lists_voters_first_and_each_member_once() {
    let mut state = TestState::new(0);
    for node in 1..=4 {
        state.add_host(node, HostSpec { address: format!("host{node}:1"), ..host() });
    }
    let members = state.directory(&nodes(&[3, 2, 9]));
    let members: Vec<_> = members.into_iter().map(|member| (member.node.0, member.address)).collect();
    assert_eq!(members, [3, 2, 1, 4].map(|node| (node, format!("host{node}:1"))));
}

#[test]
fn feature_level_of_all_hosts_is_the_lowest_one() {
    let mut state = TestState::new(3);
    state.add_host(2, host().announcing(Level(2)));
    assert_eq!(state.lowest_announced_level(), Level(1));
    assert_eq!(state.hosts_below(Level(2)).collect::<Vec<_>>(), nodes(&[1, 3]));
    assert_eq!(state.hosts_below(Level(1)).count(), 0);
    assert_eq!([1, 2].map(|level| state.is_below_level(Level(level))), [false, false]);
    state.inner.level = Level(2);
    assert_eq!([1, 2, 3].map(|level| state.is_below_level(Level(level))), [true, false, false]);
    assert_eq!(TestState::new(0).lowest_announced_level(), Level(1));
}

#[test]
fn state_is_the_same_after_a_snapshot() {
    let mut state = with_unplaced_vms();
    state.run("db", with_volume(), 2);
    state.stop_and_confirm("db");
    state.delete("db", false);
    state.write(remove_host(1)).unwrap_err();
    state.add_host(4, host());
    state.write(remove_host(4)).unwrap();
    state.apply(Action::DropHost { node: NodeId(4) });
    let restored = decode_state(&encode_state(&state)).unwrap();
    restored.check();
    assert_eq!(
        (restored.hash(), restored.revision, &restored.removed),
        (state.hash(), state.revision, &state.removed)
    );
    assert_eq!(restored.vms, state.vms);
    assert_eq!(restored.hosts, state.hosts);
    assert_eq!(restored.sessions, state.sessions);
    assert_eq!(place_unplaced(&restored, 9), place_unplaced(&state, 9));

    let settings = Settings {
        lease_ttl: secs(9),
        clock_drift_ppm: 2,
        kill_grace: secs(3),
        earlier_lease: secs(13),
        voters_max: 7,
        sessions_max: 4,
        answers_max: 5,
        vms_max: 6,
        specs_bytes_max: 8,
        host_bytes_max: 9,
        changes_max: 16,
    };
    let state = TestState::with_settings(1, settings.clone());
    let restored = decode_state(&encode_state(&state)).unwrap();
    assert_eq!((restored.cluster, restored.settings), (state.cluster, settings));
}
