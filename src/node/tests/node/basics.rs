//! Small clusters without failures, and with the simplest ones.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, Guests};
use crate::prelude::*;

#[test]
fn single_node_leads_and_runs_a_vm() {
    let mut cluster = Cluster::of(1);
    assert_eq!(cluster.leader(), Some(1));
    cluster.run_vm("web", spec());
    assert_eq!(cluster.running().len(), 1);
    cluster.write(stop("web")).unwrap();
    cluster.run(secs(2));
    assert_eq!(cluster.running(), []);
    cluster.write(delete("web", false)).unwrap();
    assert!(cluster.state(1).vms.is_empty());
}

#[test]
fn vms_of_a_crashed_leader_restart_within_30_s_and_never_run_twice() {
    let (mut cluster, leader, _) = Cluster::three();
    for vm in ["a", "b", "c"] {
        cluster.run_vm(vm, spec());
    }
    assert_eq!(cluster.running().len(), 3);
    cluster.crash(leader);
    for _ in 0..300 {
        cluster.run(millis(100));
        let running = cluster.running();
        let vms: BTreeSet<_> = running.iter().map(|(_, run)| run.vm).collect();
        assert_eq!(vms.len(), running.len(), "a VM runs twice:");
    }
    let alive = cluster.running().iter().filter(|(host, _)| *host != leader).count();
    assert_eq!(alive, 3);
}

#[test]
fn linearizable_read_at_any_node_returns_an_earlier_write() {
    let mut cluster = Cluster::of(3);
    cluster.write(create("web", spec())).unwrap();
    for id in 1..=3 {
        let ticket = cluster.read_at(id, Read::GetVm { name: name("web") }, Consistency::Linearizable);
        cluster.run(SECOND);
        assert!(matches!(cluster.replies[&ticket], Ok(Response::Vm { .. })), "n{id}");
    }
}

#[test]
fn retry_at_the_next_leader_gets_the_first_answer() {
    let (mut cluster, leader, _) = Cluster::three();
    let id = cluster.next_id();
    let write_at = |cluster: &mut Cluster, node| {
        let ticket = cluster.request(node, Request::Write { id, write: create("web", spec()) });
        cluster.run(SECOND);
        cluster.replies[&ticket].clone()
    };
    let answer = write_at(&mut cluster, leader);
    assert!(answer.is_ok());
    cluster.crash(leader);
    cluster.run(secs(10));
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    assert_eq!(write_at(&mut cluster, next), answer);
}

#[test]
fn vm_that_waits_for_room_names_what_each_host_lacks() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.write(start("web")), Err(RequestError::VmNotFound { name: name("web") }));
    cluster.write(create("big", sized(64, 1))).unwrap();
    cluster.write(start("big")).unwrap();
    let leader = cluster.leader().unwrap();
    let ticket = cluster.read_at(leader, Read::GetVm { name: name("big") }, Consistency::Linearizable);
    cluster.run(secs(1));
    let Some(Ok(Response::Vm { vm, .. })) = cluster.replies.get(&ticket) else { panic!("no VM") };
    assert_eq!((vm.phase, vm.lacks.len()), (Phase::Pending, 3));
    assert_eq!(vm.lacks[0], (NodeId(1), "has 4 vCPUs free of 64 wanted".into()));
    assert!(vm.reason.starts_with("no host can take VM big: node 1: has 4 vCPUs free"), "{}", vm.reason);
}

/// A cluster, its leader, and a crashed follower that needs a snapshot of several chunks.
fn with_follower_far_behind() -> (Cluster, u64, u64) {
    let raft = RaftConfig { snapshot_every: 20, keep_entries: 5, chunk_bytes: 300, ..RaftConfig::default() };
    let (mut cluster, leader, [_, behind]) = Cluster::three_with_raft(raft);
    cluster.crash(behind);
    for count in 0..40 {
        cluster.write(create(&format!("vm{count}"), spec())).unwrap();
    }
    (cluster, leader, behind)
}

#[test]
fn follower_far_behind_catches_up_with_a_snapshot_in_chunks() {
    let (mut cluster, _, behind) = with_follower_far_behind();
    cluster.open(behind);
    cluster.run(secs(5));
    let hashes: BTreeSet<_> = (1..=3).map(|id| cluster.state(id).hash()).collect();
    assert_eq!(hashes.len(), 1);
    assert!(cluster.has(behind, Probe::SnapshotRestored));
}

#[test]
fn follower_that_restarts_during_a_snapshot_catches_up_within_a_second() {
    let (mut cluster, leader, behind) = with_follower_far_behind();
    cluster.sent = Some(Vec::new());
    cluster.open(behind);
    let is_ack = |(.., message): &(u64, u64, Message)| matches!(message.body, Body::SnapshotAck { .. });
    cluster.run_until(|cluster| cluster.sent.iter().flatten().any(is_ack));
    assert!(!cluster.has(behind, Probe::SnapshotRestored));
    cluster.crash(behind);
    cluster.open(behind);
    cluster.run(secs(1));
    assert!(cluster.has(behind, Probe::SnapshotRestored));
    assert_eq!(cluster.state(behind).hash(), cluster.state(leader).hash());
}

#[test]
fn removed_leader_is_replaced_and_refused() {
    let (mut cluster, removed, _) = Cluster::three();
    cluster.add(4);
    cluster.run(secs(5));
    cluster.write(remove_host(removed)).unwrap();
    cluster.run(secs(20));
    let leader = cluster.leader().unwrap();
    assert_ne!(leader, removed);
    assert!(cluster.state(leader).removed.contains(&NodeId(removed)));
    assert!(cluster.log.contains(&format!("n{removed} was refused")));
    assert_eq!(cluster.node(leader).membership().voters.len(), 3);
}

#[test]
fn restarted_agent_reports_no_vm_stopped_before_it_has_listed_its_vms() {
    let (mut cluster, leader, _) = Cluster::three();
    cluster.run_vm("a", spec());
    cluster.run_vm("b", spec());
    let (host, run) = cluster.running().into_iter().find(|(host, _)| *host != leader).unwrap();
    let vm = cluster.state(leader).vms.values().find(|vm| vm.id == run.vm).unwrap().name.to_string();
    let is_assigned = |cluster: &Cluster| cluster.vm(&vm).unwrap().assigned.is_some();
    cluster.crash(host);
    cluster.write(stop(&vm)).unwrap();
    cluster.list_delay = secs(2);
    cluster.open(host);
    for _ in 0..100 {
        cluster.run(millis(100));
        let runs = cluster.running().contains(&(host, run));
        assert!(is_assigned(&cluster) || !runs, "unassigned while it runs:");
    }
    assert!(!cluster.running().contains(&(host, run)));
    assert!(!is_assigned(&cluster));
}

#[test]
fn worker_runs_vms_and_keeps_its_lease() {
    let mut cluster = Cluster::of(3);
    cluster.add(4);
    cluster.run(secs(3));
    for vm in ["a", "b", "c", "d"] {
        cluster.run_vm(vm, spec());
    }
    let hosts: BTreeSet<_> = cluster.running().iter().map(|(host, _)| *host).collect();
    assert_eq!(hosts, [1, 2, 3, 4].into());
    assert!(!cluster.node(4).membership().voters.contains(&NodeId(4)));
    cluster.run(secs(30));
    assert_eq!(cluster.running().len(), 4);
}

#[test]
fn host_that_joined_under_an_earlier_leader_and_never_answers_is_marked_lost() {
    let (mut cluster, leader, followers) = Cluster::three();
    let knows = |cluster: &Cluster, id| cluster.state(id).hosts.contains_key(&NodeId(4));
    cluster.add(4);
    cluster.run_until(|cluster| knows(cluster, leader));
    // The next leader has the entry, but applies it only after its election.
    assert!(followers.iter().all(|id| !knows(&cluster, *id)));
    cluster.crash(leader);
    cluster.crash(4);
    cluster.run(secs(20));
    let next = cluster.leader().unwrap();
    assert!(cluster.state(next).hosts[&NodeId(4)].lost);
}

#[test]
fn joining_node_also_asks_discovered_members() {
    let mut cluster = Cluster::of(3);
    // Node 1 is the only member that the configuration names.
    cluster.crash(1);
    cluster.add(4);
    cluster.run(secs(20));
    assert!(!cluster.node(4).is_joined());
    cluster.turn(4, Input::Discovered { members: vec![Member::at(NodeId(2), "host2:7001")] });
    cluster.run(secs(5));
    assert!(cluster.node(4).is_joined());
}

/// Discovery does not help here, because a member ignores discovered addresses.
#[test]
fn leader_contacts_a_member_that_knows_only_dead_addresses() {
    let mut cluster = Cluster::of(3);
    cluster.add(4);
    cluster.run(secs(3));
    cluster.crash(4);
    cluster.crash(1);
    cluster.run(secs(3));
    cluster.machines.get_mut(&4).unwrap().disk.agent.members = vec![Member::at(NodeId(9), "host9:7001")];
    cluster.open(4);
    cluster.run(secs(10));
    assert!(cluster.node(4).lease_end().is_some());
    assert!(cluster.node(4).is_joined());
}

#[test]
fn term_and_vote_are_written_only_when_they_change() {
    let mut cluster = Cluster::of(3);
    let (term, writes) = (cluster.node(1).consensus().term, cluster.hard_state_writes);
    for vm in ["a", "b", "c"] {
        cluster.run_vm(vm, spec());
    }
    cluster.run(secs(5));
    assert_eq!((cluster.node(1).consensus().term, cluster.hard_state_writes), (term, writes));
}

fn with_guests(guests: Guests) -> Cluster {
    let mut cluster = Cluster::of(1);
    cluster.guests = guests;
    cluster.run_vm("web", spec());
    assert_eq!(cluster.running().len(), 1);
    cluster
}

#[test]
fn guest_without_power_off_is_killed() {
    let mut cluster = with_guests(Guests::WithoutPowerOff);
    cluster.write(stop("web")).unwrap();
    cluster.run(secs(2));
    assert_eq!(cluster.running(), []);
    assert_eq!(cluster.vm("web").unwrap().phase, Phase::Stopped);
}

#[test]
fn guest_that_is_not_ready_in_time_is_restarted() {
    let mut cluster = with_guests(Guests::NeverReady);
    cluster.run(secs(50));
    let vm = cluster.vm("web").unwrap();
    assert_eq!((vm.phase, vm.reason.as_str()), (Phase::Starting, ""));
    assert_eq!(cluster.log.matches(" started").count(), 1);
    cluster.run(secs(30));
    assert_eq!(cluster.log.matches(" stopped").count(), 1);
    let failures =
        cluster.vm("web").unwrap().transitions.iter().filter(|change| change.phase == Phase::Failed);
    let reasons: Vec<&str> = failures.map(|change| change.reason.as_str()).collect();
    assert_eq!(reasons, ["the guest was not ready within 60s"]);
    assert_eq!(cluster.log.matches(" started").count(), 2);
    cluster.guests = Guests::Normal;
    cluster.run(secs(15));
    assert_eq!(cluster.vm("web").unwrap().phase, Phase::Running);
}
