//! VMs start only where their volumes are.

use blixard_node::request::{VolumeUsage, VolumeView};
use blixard_node::space::{Disks, KeptVolumes, Space, VolumeList};

use crate::agent_fixture::{CLUSTER, TTL, TestAgent, message_from, to_run};
use crate::cluster::{Cluster, WITH_VOLUMES};
use crate::prelude::*;
use crate::state_fixture::{TestState, host};

fn kept(vms: &[&str]) -> Vec<KeptVolumes> {
    vms.iter().map(|vm| KeptVolumes { vm: name(vm), bytes: 1 << 30, written: WallMs(5) }).collect()
}

/// A state at the newest level with three hosts that have reported their volumes.
pub(crate) fn three_hosts() -> TestState {
    let mut state = TestState::new(1);
    state.raise_level();
    for node in 2..=3 {
        state.add_host(node, host().announcing(Level::NEWEST));
    }
    (1..=3).for_each(|node| record(&mut state, node, &[]));
    state
}

fn record(state: &mut TestState, node: u64, vms: &[&str]) {
    let volumes = VolumeList::new(kept(vms)).unwrap();
    state.apply(Action::RecordVolumes { node: NodeId(node), volumes });
}

fn choose(state: &mut TestState, vm: &str, node: u64) -> Result<Generation, RequestError> {
    state.write(Write::ChooseVolumes { name: name(vm), node: NodeId(node), generation: None })
}

/// Where the VM could start now, or what each host lacks.
fn place(state: &TestState, vm: &str) -> Result<NodeId, Vec<(NodeId, String)>> {
    state.place(state.vm(vm), &Default::default())
}

#[test]
fn vm_stays_with_its_volumes_from_its_first_start_on() {
    let mut state = three_hosts();
    state.run("db", spec(), 2);
    assert!(state.vm("db").may_move() && !state.assignments(NodeId(2))[0].has_volumes);
    record(&mut state, 2, &["db"]);
    let assignment = &state.assignments(NodeId(2))[0];
    assert!(assignment.has_volumes && assignment.pinned, "it runs on without a lease");
    assert!(!state.vm("db").may_move());
    state.mark_lost(2);
    assert_eq!(state.status("db"), (Phase::Lost, "waiting for n2"));
    state.mark_available(2);
    state.stop_and_confirm("db");
    assert_eq!(place(&state, "db"), Ok(NodeId(2)));
    state.mark_lost(2);
    let rejected = place(&state, "db").unwrap_err();
    assert_eq!(rejected[0], (NodeId(1), "does not hold its volumes, n2 does".into()));
}

/// A VM that was started after its volumes were copied has written to the old ones.
#[test]
fn copy_made_before_the_last_start_is_not_chosen() {
    let mut state = three_hosts();
    state.run("db", spec(), 2);
    record(&mut state, 2, &["db"]);
    state.stop_and_confirm("db");
    let copied = state.vm("db").generation;
    state.start("db", 2);
    state.stop_and_confirm("db");
    let mut choose = |generation| {
        state.write(Write::ChooseVolumes { name: name("db"), node: NodeId(3), generation: Some(generation) })
    };
    let Err(RequestError::GenerationConflict { actual, .. }) = choose(copied) else {
        panic!("it was chosen")
    };
    choose(actual).unwrap();
    assert_eq!(place(&state, "db"), Ok(NodeId(3)));
}

#[test]
fn operator_chooses_among_old_copies() {
    let mut state = three_hosts();
    state.create("db", spec());
    record(&mut state, 1, &["db"]);
    assert_eq!(place(&state, "db"), Ok(NodeId(1)), "the only copy counts");
    record(&mut state, 2, &["db", "gone"]);
    let rejected = place(&state, "db").unwrap_err();
    assert!(rejected[0].1.contains("blixard volume choose db --host 1"), "{rejected:?}");
    assert_eq!(rejected[2], (NodeId(3), "does not hold its volumes, others do".into()));
    choose(&mut state, "db", 2).unwrap();
    assert_eq!(place(&state, "db"), Ok(NodeId(2)));
    assert_eq!(choose(&mut state, "db", 9), Err(RequestError::HostNotFound { node: NodeId(9) }));
    choose(&mut state, "db", 3).unwrap();
    assert_eq!(place(&state, "db"), Ok(NodeId(3)), "it starts with new ones there");
}

#[test]
fn volumes_cannot_be_chosen_while_the_vm_may_run() {
    let mut state = three_hosts();
    state.run("db", spec(), 2);
    record(&mut state, 2, &["db"]);
    let not_stopped = Err(RequestError::VmNotStopped { name: name("db") });
    assert_eq!(choose(&mut state, "db", 3), not_stopped);
    state.mark_lost(2);
    assert_eq!(choose(&mut state, "db", 3), not_stopped, "it runs on there");
    state.write(Write::MarkHostLost { node: NodeId(2) }).unwrap();
    choose(&mut state, "db", 3).unwrap();
    assert_eq!(place(&state, "db"), Ok(NodeId(3)));
    assert!(state.has_unplaced(), "the leader starts it there");
}

#[test]
fn vm_waits_for_hosts_that_have_not_reported_since_an_upgrade() {
    let mut state = TestState::new(1);
    state.add_host(2, host().announcing(Level::NEWEST));
    state.run("db", spec(), 1);
    state.stop_and_confirm("db");
    state.raise_level();
    record(&mut state, 2, &[]);
    let rejected = place(&state, "db").unwrap_err();
    assert_eq!(
        rejected[0].1,
        "has to wait until n1 has reported its volumes, or for \"blixard volume choose\""
    );
    record(&mut state, 1, &["db"]);
    assert_eq!(place(&state, "db"), Ok(NodeId(1)));
}

/// The VM has run on host 1, and runs on host 2 when the level rises. Host 2 is lost before it reports.
fn lost_during_upgrade(kept_by_first: &[&str]) -> TestState {
    let mut state = TestState::new(1);
    state.add_host(2, host().announcing(Level::NEWEST));
    state.run("db", spec(), 1);
    state.stop_and_confirm("db");
    state.start("db", 2);
    state.raise_level();
    record(&mut state, 1, kept_by_first);
    state.mark_lost(2);
    state
}

#[test]
fn vm_does_not_return_to_old_volumes_if_its_host_is_lost_before_it_reports() {
    let mut state = lost_during_upgrade(&["db"]);
    assert!(place(&state, "db").unwrap_err()[0].1.starts_with("has to wait until n2 has reported"));
    choose(&mut state, "db", 1).unwrap();
    assert_eq!(place(&state, "db"), Ok(NodeId(1)));
}

#[test]
fn vm_without_known_volumes_moves_if_its_host_is_lost_before_it_reports() {
    assert_eq!(place(&lost_during_upgrade(&[]), "db"), Ok(NodeId(1)));
}

#[test]
fn first_start_waits_until_the_cluster_knows_the_volumes() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.run_vm("db", VmSpec { payload: WITH_VOLUMES.into(), ..spec() });
    cluster.run(SECOND);
    let (home, _) = cluster.vm("db").unwrap().assigned.unwrap();
    assert_eq!(cluster.vm("db").unwrap().volumes_on, Some(home));
    assert_eq!(cluster.running().len(), 1);

    let ticket = cluster.read_at(leader, Read::Volumes { vm: None }, Consistency::Linearizable);
    cluster.run(SECOND);
    let Some(Ok(Response::Volumes { volumes, .. })) = cluster.replies.get(&ticket) else { panic!("no list") };
    let [VolumeView { vm, node, usage: VolumeUsage::Used, .. }] = &volumes[..] else { panic!("{volumes:?}") };
    assert_eq!((vm, *node), (&name("db"), home));
}

#[test]
fn volumes_that_were_prepared_without_a_lease_are_reported() {
    let (mut agent, space) = (TestAgent::with_lease(), Space { free: 1 << 40, total: 1 << 40 });
    let disks = Disks { store: space, volumes: space, used: Vec::new(), kept: Vec::new() };
    agent.turn(Input::DisksMeasured(disks)).assign(vec![to_run(1, 1)]).expect_requests(["prepare 1/1"]);
    agent.leader = None;
    agent.run(SECOND);
    let result = Ok(Done::Prepared { artifact: None, keeps_volumes: true });
    let done = Input::HypervisorDone { op: agent.last_op(), result };
    let late = Body::HeartbeatAck(Box::new(agent.ack(&agent.last_heartbeat())));
    // The daemon stands still. In its next turn, the late answer shows that the lease has ended.
    agent.now += TTL;
    agent.turn_of(vec![message_from(CLUSTER, 1, late), done]).run(SECOND);

    let volumes = Some(VolumeList::new(Vec::new()).unwrap().hash());
    let ack = HeartbeatAck { volumes, ..agent.ack(&agent.last_heartbeat()) };
    agent.acknowledge(1, ack).run(SECOND).expect_requests([]);
    assert!(agent.last_heartbeat().volumes.is_some_and(|list| list.of(&name("vm1")).is_some()));
}

#[test]
fn deletion_removes_volumes_that_the_vm_has_never_run_with() {
    for has_run in [true, false] {
        let mut state = three_hosts();
        if has_run {
            state.run("db", spec(), 2);
            state.stop_and_confirm("db");
        } else {
            state.create("db", spec());
        }
        record(&mut state, 3, &["db"]);
        choose(&mut state, "db", 3).unwrap();
        state.delete("db", false);
        assert!(matches!(&state.assignments(NodeId(3))[..], [only] if only.purge));
    }
}

#[test]
fn host_with_imported_volumes_of_a_new_vm_is_removed_only_if_it_is_lost() {
    let mut state = three_hosts();
    record(&mut state, 3, &["db"]);
    state.create("db", spec());
    assert_eq!(state.write(remove_host(3)), Err(RequestError::HostBusy { node: NodeId(3), vms: 1 }));
    state.mark_lost(3);
    assert_eq!(state.write(remove_host(3)), Ok(Generation(0)));
}
