//! Which node answers a read, and when.

use crate::cluster::Cluster;
use crate::prelude::*;

fn get(cluster: &mut Cluster, id: u64, vm: &str, consistency: Consistency) -> u64 {
    cluster.read_at(id, Read::GetVm { name: name(vm) }, consistency)
}

fn has_vm(cluster: &Cluster, ticket: u64) -> bool {
    matches!(cluster.replies.get(&ticket), Some(Ok(Response::Vm { .. })))
}

#[test]
fn isolated_replica_answers_only_stale_reads() {
    let (mut cluster, _, [follower, _]) = Cluster::three();
    cluster.write(create("web", spec())).unwrap();
    cluster.run(SECOND);
    cluster.isolate(follower);
    let stale = get(&mut cluster, follower, "web", Consistency::Stale);
    let linearizable = get(&mut cluster, follower, "web", Consistency::Linearizable);
    assert!(has_vm(&cluster, stale));
    cluster.run(secs(10));
    assert!(matches!(cluster.replies.get(&linearizable), Some(Err(_))), "{:?}", cluster.replies);
}

#[test]
fn worker_forwards_stale_reads_to_the_leader() {
    let mut cluster = Cluster::of(3);
    cluster.add(4);
    cluster.run(secs(3));
    cluster.write(create("web", spec())).unwrap();
    let stale = get(&mut cluster, 4, "web", Consistency::Stale);
    assert_eq!(cluster.replies.get(&stale), None);
    cluster.run(millis(500));
    assert!(has_vm(&cluster, stale));
}

/// The leader gets no heartbeats of the host, marks it lost and replaces it as a voter. The host still
/// has its old state.
#[test]
fn replaced_voter_forwards_stale_reads_to_the_leader() {
    let (mut cluster, leader, [replaced, _]) = Cluster::three();
    cluster.hold = Some((replaced, leader, "heartbeat"));
    cluster.run(secs(20));
    cluster.add(4);
    cluster.run(secs(10));
    assert_eq!(cluster.leader(), Some(leader));
    assert!(!cluster.node(replaced).membership().voters.contains(&NodeId(replaced)));
    assert!(cluster.node(replaced).state().is_some());
    cluster.release_held();
    cluster.run(secs(10));
    cluster.write(create("new", spec())).unwrap();
    let stale = get(&mut cluster, replaced, "new", Consistency::Stale);
    cluster.run(SECOND);
    assert!(has_vm(&cluster, stale), "{:?}", cluster.replies);
    assert_eq!(cluster.node(replaced).consensus().leader, None);
}

/// Its replica still says that it is a voter.
#[test]
fn voter_that_was_replaced_while_it_was_down_forwards_stale_reads() {
    let (mut cluster, leader, [replaced, _]) = Cluster::three();
    cluster.add(4);
    cluster.run(secs(5));
    cluster.crash(replaced);
    cluster.run(secs(30));
    assert!(!cluster.node(leader).membership().contains(NodeId(replaced)));
    cluster.open(replaced);
    cluster.run(secs(10));
    assert!(cluster.node(replaced).membership().contains(NodeId(replaced)));
    cluster.write(create("new", spec())).unwrap();
    let stale = get(&mut cluster, replaced, "new", Consistency::Stale);
    cluster.run(SECOND);
    assert!(has_vm(&cluster, stale), "{:?}", cluster.replies.get(&stale));
}

/// A follower's answer to one quorum check arrives when the leader, isolated by now, waits for the
/// next one.
#[test]
fn late_answer_to_an_earlier_quorum_check_confirms_nothing() {
    let (mut cluster, leader, [slow, other]) = Cluster::three();
    cluster.write(create("web", spec())).unwrap();
    cluster.hold = Some((slow, leader, "raft"));
    let first = get(&mut cluster, leader, "web", Consistency::Linearizable);
    cluster.run(millis(100));
    assert!(has_vm(&cluster, first));
    assert!(!cluster.held.is_empty());
    cluster.blocked.extend([(leader, slow), (leader, other), (other, leader)]);
    let second = get(&mut cluster, leader, "web", Consistency::Linearizable);
    cluster.release_held();
    cluster.blocked.insert((slow, leader));
    cluster.run(millis(100));
    assert_eq!(cluster.replies.get(&second), None);
    cluster.run(secs(5));
    assert_eq!(cluster.replies.get(&second), Some(&Err(RequestError::NoLeader)));
}

#[test]
fn limit_of_requests_includes_reads_that_wait_for_the_next_quorum_check() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.crash(leader);
    cluster.machines.get_mut(&leader).unwrap().config.limits.requests_max = 3;
    cluster.open(leader);
    cluster.run(secs(5));
    if let Some(other) = cluster.leader().filter(|other| *other != leader) {
        cluster.request(other, Request::TransferLeader { to: Some(NodeId(leader)) });
        cluster.run(secs(2));
    }
    assert_eq!(cluster.leader(), Some(leader));
    cluster.write(create("web", spec())).unwrap();
    cluster.isolate(leader);
    let tickets = [(); 4].map(|()| get(&mut cluster, leader, "web", Consistency::Linearizable));
    let answers = tickets.map(|ticket| cluster.replies.get(&ticket).cloned());
    let what = "the leader's queue of requests".into();
    let refused = Some(Err(RequestError::Overloaded { what, max: 3 }));
    assert_eq!(answers, [None, None, None, refused]);
}

#[test]
fn status_of_a_vm_that_no_host_can_take_over_names_what_each_host_lacks() {
    let (mut cluster, leader, _) = Cluster::three();
    for vm in ["a", "b", "c"] {
        cluster.run_vm(vm, sized(4, 1));
    }
    let (host, lost) = cluster.running().into_iter().find(|(host, _)| *host != leader).unwrap();
    cluster.crash(host);
    cluster.run(secs(20));
    let vm = cluster.state(leader).vms.values().find(|vm| vm.id == lost.vm).unwrap().name.to_string();
    let status = get(&mut cluster, leader, &vm, Consistency::Linearizable);
    cluster.run(millis(100));
    let Some(Ok(Response::Vm { vm, .. })) = cluster.replies.get(&status) else { panic!("a VM") };
    assert_eq!(vm.phase, Phase::Lost);
    assert!(vm.reason.starts_with("no host can take VM"), "{}", vm.reason);
    assert!(vm.reason.contains(&format!("node {host}: lost")), "{}", vm.reason);
    assert!(vm.reason.contains("has 0 vCPUs free of 4 wanted"), "{}", vm.reason);
}
