//! Clusters that are restored after a majority of the voters has lost its disks, and hosts that move
//! to them.

use blixard_node::recovery::{SavedState, backup_head, read_backup, without_cluster};
use blixard_node::secrets::{Secret, Secrets};

use crate::cluster::{Cluster, key_of, members};
use crate::prelude::*;
use crate::state_fixture::{TestState, host};

const NEW: ClusterId = ClusterId(8);

impl Cluster {
    /// Makes a stopped member the first node of a new cluster.
    fn recover(&mut self, id: u64) {
        self.restore(id, self.saved(id), NEW);
    }

    fn saved(&self, id: u64) -> SavedState {
        SavedState::on_disk(&self.machines[&id].disk).unwrap().expect("a replica")
    }

    fn restore(&mut self, id: u64, saved: SavedState, cluster: ClusterId) {
        self.crash(id);
        self.machines.get_mut(&id).unwrap().disk = saved.into_new_cluster(NodeId(id), cluster, 99).unwrap();
        self.inviter = id;
        self.open(id);
    }

    /// Moves a host to the cluster of the member `through`.
    fn move_host(&mut self, id: u64, through: u64) {
        self.crash(id);
        let machine = self.machines.get_mut(&id).unwrap();
        machine.disk = without_cluster(machine.disk.identity.unwrap(), 99);
        machine.config.peers = members(&[through]);
        self.open(id);
    }

    fn mark_lost(&mut self, through: u64, node: u64) -> Reply {
        let ticket = self.write_at(through, Write::MarkHostLost { node: NodeId(node) });
        self.run(millis(100));
        self.replies.get(&ticket).cloned().expect("an answer")
    }

    /// The hosts that run each VM, while time passes. Panics if a VM runs twice.
    fn watch(&mut self, span: Duration) {
        for _ in 0..span.as_millis() / 10 {
            self.run(millis(10));
            let mut vms: Vec<_> = self.running().into_iter().map(|(_, run)| run.vm).collect();
            vms.sort_unstable();
            let count = vms.len();
            vms.dedup();
            assert_eq!(vms.len(), count, "a VM runs twice: {:?}", self.running());
        }
    }

    fn hosts_of_vms(&self) -> Vec<u64> {
        let mut hosts: Vec<_> = self.running().into_iter().map(|(host, _)| host).collect();
        hosts.sort_unstable();
        hosts
    }
}

/// Three nodes with one VM on each.
fn with_vms() -> Cluster {
    let (mut cluster, ..) = Cluster::three();
    for vm in ["a", "b", "c"] {
        cluster.run_vm(vm, spec());
    }
    assert_eq!(cluster.hosts_of_vms(), [1, 2, 3]);
    cluster
}

#[test]
fn vms_run_again_on_their_hosts_when_all_have_joined() {
    let mut cluster = with_vms();
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(2);
    cluster.watch(secs(20));
    assert_eq!(cluster.running(), [], "hosts 1 and 3 may still run VMs");
    cluster.move_host(1, 2);
    cluster.watch(secs(5));
    assert_eq!(cluster.running(), []);
    cluster.move_host(3, 2);
    cluster.watch(secs(15));
    assert_eq!(cluster.hosts_of_vms(), [1, 2, 3]);
    let state = cluster.state(2);
    state.check();
    assert_eq!((state.cluster, state.hosts.len()), (NEW, 3));
    assert!(state.vms.values().all(|vm| vm.epoch.0 > 1 << 40 && vm.phase == Phase::Running));
    assert_eq!(cluster.node(2).membership().voters, nodes(&[1, 2, 3]), "the hosts vote again");
}

#[test]
fn nothing_runs_twice_if_the_lost_majority_comes_back() {
    let mut cluster = with_vms();
    cluster.recover(1);
    cluster.watch(secs(40));
    // The old cluster has moved the VM of host 1.
    let old = cluster.hosts_of_vms();
    assert!(old.len() == 3 && !old.contains(&1), "{old:?}");
    cluster.move_host(2, 1);
    cluster.watch(secs(15));
    assert_eq!(cluster.running(), [], "host 3 has no majority, and the new cluster waits for it");
    cluster.move_host(3, 1);
    cluster.watch(secs(15));
    assert_eq!(cluster.hosts_of_vms(), [1, 2, 3]);
}

#[test]
fn host_ends_the_runs_of_the_old_cluster_before_it_joins() {
    let mut cluster = with_vms();
    cluster.recover(1);
    cluster.watch(secs(40));
    assert_eq!(cluster.mark_lost(1, 3).map(drop), Ok(()));
    let runs = cluster.running().iter().filter(|(host, _)| *host == 2).count();
    assert!(runs > 0);
    cluster.list_delay = secs(1);
    cluster.move_host(2, 1);
    cluster.run(millis(900));
    assert!(!cluster.node(2).is_joined() && cluster.state(1).awaits_hosts());
    cluster.run(secs(5));
    assert!(cluster.has(2, Probe::OldRunsEnded) && !cluster.state(1).awaits_hosts());
    let log = cluster.log.clone();
    let ended = log.rfind("host 2: ").and_then(|_| log.find("n2 joined"));
    assert!(ended.is_some());
}

#[test]
fn hosts_that_ask_before_the_first_node_has_joined_find_it_later() {
    let mut cluster = with_vms();
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.list_delay = secs(3);
    cluster.recover(1);
    // Host 2 has ended its runs first.
    cluster.list_delay = millis(1);
    cluster.move_host(2, 1);
    cluster.move_host(3, 1);
    cluster.watch(secs(30));
    assert_eq!(cluster.hosts_of_vms(), [1, 2, 3]);
}

#[test]
fn vms_of_a_host_that_is_marked_lost_start_elsewhere() {
    let mut cluster = with_vms();
    cluster.write(create("volume", with_volume())).unwrap();
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(1);
    cluster.run(secs(15));
    cluster.write(start("volume")).unwrap();
    let volume = cluster.state(1).vm(&name("volume")).unwrap().clone();
    let waits = cluster.state(1).place(&volume, &Default::default()).unwrap_err();
    assert_eq!(waits[0], (NodeId(1), "waits for n2, n3 to join again or to be marked lost".into()));
    assert_eq!(cluster.mark_lost(1, 9), Err(RequestError::HostNotFound { node: NodeId(9) }));
    cluster.mark_lost(1, 2).unwrap();
    cluster.run(secs(5));
    assert_eq!(cluster.running(), []);
    cluster.mark_lost(1, 3).unwrap();
    cluster.run(secs(5));
    assert_eq!(cluster.hosts_of_vms(), [1, 1, 1, 1]);
    for lost in [2, 3] {
        cluster.write(remove_host(lost)).unwrap();
    }
    cluster.run(secs(5));
    assert_eq!(cluster.state(1).hosts.len(), 1);
}

#[test]
fn awaited_host_cannot_be_removed_before_it_is_marked_lost() {
    let (mut cluster, ..) = Cluster::three();
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(1);
    cluster.run(secs(5));
    for id in [2, 3] {
        cluster.write(remove_host(id)).unwrap();
    }
    cluster.run(secs(20));
    assert!(cluster.state(1).awaits_hosts(), "it may run VMs that the state does not know");
    cluster.mark_lost(1, 2).unwrap();
    cluster.mark_lost(1, 3).unwrap();
    cluster.run(secs(5));
    assert_eq!(cluster.state(1).hosts.len(), 1);
}

#[test]
fn volume_stays_with_its_host() {
    let (mut cluster, leader, [host, other]) = Cluster::three();
    cluster.write(cordon(leader, "")).unwrap();
    cluster.write(cordon(other, "")).unwrap();
    cluster.run_vm("db", with_volume());
    assert_eq!(cluster.hosts_of_vms(), [host]);
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(leader);
    cluster.run(secs(2));
    cluster.mark_lost(leader, other).unwrap();
    cluster.mark_lost(leader, host).unwrap();
    cluster.run(secs(20));
    assert_eq!(cluster.hosts_of_vms(), [host], "its volume is there");
    cluster.move_host(host, leader);
    cluster.run(secs(10));
    assert_eq!(cluster.hosts_of_vms(), [host]);
}

#[test]
fn members_of_the_old_cluster_learn_about_the_new_one() {
    let (mut cluster, leader, others) = Cluster::three();
    others.into_iter().for_each(|id| cluster.crash(id));
    cluster.recover(leader);
    cluster.open(others[0]);
    cluster.run(secs(30));
    let told = format!("n{} met n{leader} in another cluster", others[0]);
    assert_eq!(cluster.log.matches(&told).count(), 1, "once a minute");
}

/// A host that has forgotten its votes must not take part in the old cluster again.
#[test]
fn old_cluster_refuses_a_host_that_has_left() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    cluster.move_host(follower, leader);
    cluster.run(secs(5));
    assert!(!cluster.node(follower).is_joined());
    assert!(cluster.log.contains(&format!("n{follower} was refused")));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn late_retry_of_an_old_client_takes_effect_once() {
    let (mut cluster, ..) = Cluster::three();
    let id = cluster.next_id();
    let request = Request::Write { id, write: create("web", spec()) };
    let leader = cluster.leader().unwrap();
    let first = cluster.request(leader, request.clone());
    cluster.run(secs(1));
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(leader);
    cluster.run(secs(5));
    let again = cluster.request(leader, request);
    cluster.run(secs(1));
    assert_eq!(cluster.replies[&first], cluster.replies[&again]);
    assert!(cluster.replies[&first].is_ok());
}

#[test]
fn acknowledged_change_survives_without_a_known_commit_index() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    cluster.write(create("web", spec())).unwrap();
    let disk = &cluster.machines[&follower].disk;
    assert!(disk.hard_state.commit < disk.entries.last().unwrap().index);
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(follower);
    cluster.run(secs(5));
    assert!(cluster.state(follower).vms.contains_key(&name("web")), "leader was {leader}");
}

#[test]
fn backup_has_everything_that_was_acknowledged_before() {
    let (mut cluster, leader, [follower, _]) = Cluster::three();
    cluster.write(create("web", spec())).unwrap();
    let from = cluster.state(leader).revision;
    cluster.run(secs(1));
    for id in [leader, follower] {
        let ticket = cluster.request(id, Request::Backup { from });
        cluster.run(secs(1));
        let Ok(Response::Backup(snapshot)) = &cluster.replies[&ticket] else {
            panic!("{:?}", cluster.replies[&ticket])
        };
        let file = [backup_head(snapshot), snapshot.data.clone()].concat().into();
        let saved = read_backup(&file).unwrap();
        assert!(saved.state.revision >= from && saved.state.vms.contains_key(&name("web")));
        let stored = saved.into_new_cluster(NodeId(4), NEW, 5).unwrap();
        assert_eq!(SavedState::on_disk(&stored).unwrap().unwrap().state.hosts.len(), 4);
    }
    let early = cluster.request(follower, Request::Backup { from: Revision(from.0 + 1_000) });
    cluster.run(secs(1));
    assert_eq!(cluster.replies[&early], Err(RequestError::NoLeader));
}

#[test]
fn cluster_can_be_restored_again_and_again() {
    let (mut cluster, ..) = Cluster::three();
    cluster.run_vm("web", spec());
    let disk = cluster.machines[&1].disk.clone();
    let mut saved = SavedState::on_disk(&disk).unwrap().unwrap();
    for seed in 0..1_000 {
        let stored = saved.into_new_cluster(NodeId(1), ClusterId(seed + 10), seed).unwrap();
        saved = SavedState::on_disk(&stored).unwrap().unwrap();
    }
    saved.state.check();
    saved.state.revision = Revision(1 << 62);
    assert!(saved.into_new_cluster(NodeId(1), NEW, 1).is_err());
}

/// The steps of the runbook for volumes that have moved since the state was saved.
#[test]
fn vm_that_is_stopped_during_the_wait_starts_only_with_the_chosen_volumes() {
    let (mut cluster, ..) = Cluster::three();
    cluster.run_vm("db", with_volume());
    let new = cluster.hosts_of_vms()[0] % 3 + 1;
    (1..=3).for_each(|id| cluster.crash(id));
    cluster.recover(1);
    cluster.run(secs(10));
    cluster.write(Write::StopVm { name: name("db"), generation: None }).unwrap();
    (2..=3).for_each(|id| cluster.move_host(id, 1));
    for _ in 0..1_500 {
        cluster.run(millis(10));
        assert!(cluster.running().iter().all(|(_, run)| run.epoch.0 < 1 << 40), "it has started");
    }
    cluster.write(Write::ChooseVolumes { name: name("db"), node: NodeId(new), generation: None }).unwrap();
    cluster.write(Write::StartVm { name: name("db"), generation: None }).unwrap();
    cluster.watch(secs(5));
    assert_eq!(cluster.hosts_of_vms(), [new]);
}

/// Hosts remove volumes by name, and a newer VM may have got that name after the backup.
#[test]
fn restored_cluster_does_not_repeat_a_deletion() {
    let mut state = crate::kept_volumes::three_hosts();
    state.run("db", with_volume(), 3);
    state.stop_and_confirm("db");
    state.mark_lost(3);
    state.delete("db", false);
    assert!(state.vm("db").purging.contains(&NodeId(3)));
    let stored = SavedState { term: 1, state: state.inner }.into_new_cluster(NodeId(1), NEW, 1).unwrap();
    let restored = SavedState::on_disk(&stored).unwrap().unwrap().state;
    restored.check();
    assert!(restored.vms.is_empty() && restored.hosts[&NodeId(3)].purging.is_empty());
}

/// They have the same key, so the secrets of one would reveal those of the other.
#[test]
fn clusters_from_one_backup_share_no_nonce() {
    let secrets = Secrets::Open([("token".to_owned(), Secret::from(b"abc".to_vec()))].into());
    let spec = VmSpec { secrets, ..spec() };
    let mut cluster = Cluster::of(1);
    cluster.write(create("first", spec.clone())).unwrap_err();
    cluster.run(SECOND);
    cluster.write(create("first", spec.clone())).unwrap();
    let backup = cluster.saved(1);
    let [one, other] = [NEW, ClusterId(9)].map(|id| {
        cluster.restore(1, backup.clone(), id);
        cluster.run(secs(10));
        cluster.write(create("web", spec.clone())).unwrap();
        cluster.vm("web").unwrap().spec.secrets.clone()
    });
    assert!(matches!(one, Secrets::Sealed { key: 1, .. }), "{one:?}");
    assert_ne!(one, other);
}

#[test]
fn host_that_has_joined_again_with_its_key_is_restored_under_its_new_id() {
    let mut state = TestState::new(1);
    for node in [2, 5] {
        state.add_host(node, host().with_key(Some(key_of(2))));
    }
    let saved = SavedState { term: 1, state: state.inner };
    assert_eq!([2, 3].map(|key| saved.node_with(key_of(key))), [NodeId(5), NodeId(6)]);
}
