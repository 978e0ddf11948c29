//! Work of the leader without a request: placing VMs, removing hosts and changing voters.

use blixard_node::secrets::{KeyCopy, Keyring, Reader, Sealed, Secret, Secrets};

use crate::cluster::key_of;
use crate::cluster::{clock, turn_of};
use crate::leader_fixture::{SNAPSHOT, Setup, TestLeader, offer};
use crate::prelude::*;

#[test]
fn vm_without_a_host_is_assigned_once() {
    let with_unplaced_vm = || {
        let mut setup = Setup::new(&[1, 2, 3], 4);
        setup.vm("web", spec(), None).wanted = Wanted::Running;
        setup
    };
    let mut leader = with_unplaced_vm().lead();
    assert_eq!(leader.proposed("assign"), 1);
    assert!(leader.state().vms[&name("web")].assigned.is_some());
    leader.run(SECOND);
    assert_eq!(leader.proposed("assign"), 1);

    let mut leader = with_unplaced_vm().elect();
    leader.ack_max = SNAPSHOT + 1;
    leader.run(SECOND * 2);
    assert_eq!(leader.proposed("assign"), 1, "the first proposal is not committed yet");
    leader.resume_commits();
    leader.run(SECOND);
    assert_eq!(leader.proposed("assign"), 1);
}

#[test]
fn leaving_host_is_removed_after_it_has_left_the_raft_membership() {
    let proposals = |membership| {
        let mut setup = Setup::new(&[1, 2, 3], 4);
        setup.membership = membership;
        setup.host(4).leaving = true;
        let mut leader = setup.lead();
        leader.run(SECOND * 3);
        assert!(leader.state().removed.contains(&NodeId(4)));
        assert!(!leader.has(Probe::ProposalDropped));
        (leader.proposals(), leader.has(Probe::VotersSwapped))
    };
    let worker = Membership { voters: nodes(&[1, 2, 3]), ..Membership::default() };
    assert_eq!(proposals(worker.clone()).0, ["remove n4"]);
    let voter = Membership { voters: nodes(&[1, 2, 4]), ..Membership::default() };
    let (changes, swapped) = proposals(voter);
    assert_eq!(changes, ["learner 3", "voter 3, remove 4", "leave joint", "remove n4"]);
    assert!(swapped);
    let learner = Membership { learners: nodes(&[4]), ..worker.clone() };
    assert_eq!(proposals(learner).0, ["remove 4", "remove n4", "leave joint"]);
    let outgoing = Membership { voters_outgoing: nodes(&[1, 2, 4]), ..worker };
    assert_eq!(proposals(outgoing.clone()).0, ["leave joint", "remove n4"]);
    let demoted = Membership { learners_next: nodes(&[4]), ..outgoing };
    assert_eq!(proposals(demoted).0, ["leave joint", "remove 4", "remove n4", "leave joint"]);
}

#[test]
fn removal_of_a_leaving_host_is_proposed_once() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.host(4).leaving = true;
    setup.ack_max = SNAPSHOT + 1;
    let mut leader = setup.elect();
    assert_eq!(leader.proposals(), ["remove n4"], "as soon as its first entry is applied");
    leader.run(SECOND * 2);
    assert_eq!(leader.proposals(), ["remove n4"]);
    assert!(leader.state().hosts.contains_key(&NodeId(4)));
    leader.resume_commits();
    assert!(!leader.state().hosts.contains_key(&NodeId(4)));
}

#[test]
fn new_hosts_become_learners_before_they_vote() {
    let mut setup = Setup::new(&[1], 3);
    setup.settings.voters_max = 3;
    let leader = setup.lead();
    assert_eq!(leader.proposals(), ["learner 2", "learner 3", "voter 2, voter 3", "leave joint"]);
    assert!(!leader.has(Probe::VotersSwapped));
}

#[test]
fn learner_becomes_a_voter_when_at_most_64_entries_are_missing() {
    let mut setup = Setup::new(&[1], 3);
    setup.membership.learners = nodes(&[2, 3]);
    setup.settings.voters_max = 3;
    setup.silent = [2, 3].into();
    let mut leader = setup.lead();
    for vm in 0..70 {
        let reply = leader.write(create(&format!("vm{vm}"), spec()));
        assert!(matches!(reply, Some(Ok(_))), "vm{vm}: {reply:?}");
    }
    let promotions = |leader: &mut TestLeader| {
        leader.run_with_heartbeats(SECOND * 2, &[2, 3]);
        leader.proposed("voter 2, voter 3")
    };
    assert_eq!(promotions(&mut leader), 0, "the leader does not know the learners' logs");
    let last = leader.last_index();
    leader.ack_max = last - 65;
    leader.silent.clear();
    assert_eq!(promotions(&mut leader), 0);
    leader.ack_up_to(last - 64);
    assert_eq!(promotions(&mut leader), 1);
    assert!(!leader.has(Probe::VotersSwapped));
}

#[test]
fn leaving_leader_transfers_leadership_to_a_reachable_voter() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    leader.silent.insert(2);
    leader.run(SECOND * 3);
    assert!(leader.write(remove_host(1)).is_some());
    leader.run(SECOND);
    assert!(leader.has(Probe::TransferredBeforeDemotion));
    assert_eq!(leader.transfer_targets.first(), Some(&NodeId(3)));
    assert!(!leader.transfer_targets.contains(&NodeId(2)));
}

/// The leader would get no copy of the key for secrets.
#[test]
fn leader_without_a_recorded_key_creates_no_keyring() {
    let secrets = Secrets::Open([("token".to_owned(), Secret::from(b"abc".to_vec()))].into());
    let write = create("web", VmSpec { secrets, ..spec() });
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.host(1).spec = offer(1).with_key(None);
    // The leader's announcement of its key is not committed.
    setup.ack_max = SNAPSHOT + 1;
    let mut leader = setup.lead();
    assert_eq!(leader.write(write.clone()), Some(Err(RequestError::NoLeader)));
    leader.run_with_heartbeats(SECOND, &[2, 3]);
    assert_eq!(leader.proposed("share key 1"), 0);
    leader.resume_commits();
    leader.run_with_heartbeats(secs(5), &[2, 3]);
    assert_eq!(leader.proposed("share key 1"), 1, "its key is recorded now");
    let reply = leader.write(write);
    assert!(matches!(reply, Some(Ok(_))), "{reply:?}");
}

/// Flight records contain sealed secrets that never reach the log. Two with one nonce would reveal each other.
#[test]
fn dropped_proposal_does_not_share_its_nonce_with_the_next_one() {
    let secrets = Secrets::Open([("token".to_owned(), Secret::from(b"abc".to_vec()))].into());
    let write = create("web", VmSpec { secrets, ..spec() });
    let mut leader = Setup::new(&[1, 2, 3], 3).lead();
    leader.write(write.clone());
    leader.run_with_heartbeats(SECOND, &[2, 3]);
    leader.start_transfer();
    let [first, second] = [(); 2].map(|()| {
        let (_, input) = leader.write_input(write.clone());
        let out = turn_of(&mut leader.node, clock(leader.now), vec![input]);
        assert!(out.writes.append.is_empty());
        out.confidential[0].clone()
    });
    assert_ne!(first, second);
}

#[test]
fn keyring_is_created_only_if_a_majority_of_the_voters_gets_a_copy() {
    let secrets = Secrets::Open([("token".to_owned(), Secret::from(b"abc".to_vec()))].into());
    for (without_key, keyrings) in [(2..=3, 0), (3..=3, 1)] {
        let mut setup = Setup::new(&[1, 2, 3], 3);
        without_key.for_each(|id| setup.host(id).spec = offer(id).with_key(None));
        let mut leader = setup.lead();
        leader.write(create("web", VmSpec { secrets: secrets.clone(), ..spec() }));
        leader.run_with_heartbeats(SECOND, &[2, 3]);
        assert_eq!(leader.proposed("share key 1"), keyrings);
    }
}

#[test]
fn no_vm_makes_room_on_a_host_that_is_about_to_be_marked_lost() {
    for (silence, makes_room) in [(Duration::ZERO, true), (SECOND * 20, false)] {
        let mut setup = Setup::new(&[1, 2, 3], 4);
        (1..=3).for_each(|id| setup.host(id).cordoned = true);
        let mut whole = VmSpec { resources: setup.host(4).spec.capacity, ..spec() };
        setup.vm("batch", whole.clone(), Some(4));
        whole.scheduling.priority = 9;
        setup.vm("web", whole, None).wanted = Wanted::Running;
        setup.ack_max = SNAPSHOT;
        let mut leader = setup.elect();
        leader.run(silence);
        leader.ack_up_to(SNAPSHOT + 1);
        leader.run(SECOND);
        assert_eq!(leader.proposed("room for web: stop 1") == 1, makes_room, "{:?}", leader.proposals());
    }
}

#[test]
fn vms_that_fit_nowhere_do_not_keep_others_from_getting_room() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    (1..=3).for_each(|id| setup.host(id).cordoned = true);
    let mut whole = VmSpec { resources: setup.host(4).spec.capacity, ..spec() };
    setup.vm("batch", whole.clone(), Some(4));
    whole.scheduling.priority = 9;
    setup.vm("web", whole.clone(), None).wanted = Wanted::Running;
    whole.resources.vcpus += 1;
    for number in 0..17 {
        setup.vm(&format!("huge-{number}"), whole.clone(), None).wanted = Wanted::Running;
    }
    let mut leader = setup.lead();
    leader.run(SECOND * 2);
    assert_eq!(leader.proposed("room for web: stop 1"), 1, "{:?}", leader.proposals());
}

#[test]
fn vm_that_does_not_stop_holds_up_other_hosts_for_30_seconds() {
    let mut setup = Setup::new(&[1, 2, 3], 6);
    (1..=3).for_each(|id| setup.host(id).cordoned = true);
    let mut whole = VmSpec { resources: setup.host(4).spec.capacity, ..spec() };
    for id in 4..=6 {
        setup.vm(&format!("batch-{id}"), whole.clone(), Some(id));
    }
    whole.scheduling.priority = 9;
    setup.vm("web", whole, None).wanted = Wanted::Running;
    let mut leader = setup.lead();
    for (seconds, stopping) in [(29, 1), (4, 2), (25, 2), (8, 3)] {
        leader.run_with_heartbeats(secs(seconds), &[2, 3, 4, 5, 6]);
        assert_eq!(leader.state().vms.values().filter(|vm| vm.phase == Phase::Stopping).count(), stopping);
    }
}

#[test]
fn hosts_get_the_directory_with_their_next_lease_after_the_level_has_risen() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    (setup.level, setup.ack_max) = (Level(2), SNAPSHOT + 1);
    let mut leader = setup.elect();
    let gets_directory = |leader: &mut TestLeader| {
        leader.receive_heartbeat(4);
        !leader.acks(4).last().unwrap().1.members.is_empty()
    };
    assert!(gets_directory(&mut leader) && !gets_directory(&mut leader));
    leader.resume_commits();
    assert!(gets_directory(&mut leader));
}

/// Three voters, of which only host 3 has the key for secrets.
fn with_key_on_host_3() -> Setup {
    let reader = Reader { node: NodeId(3), key: key_of(3) };
    let copies = vec![KeyCopy { reader, by: reader.key, sealed: Sealed(vec![0; 72]) }];
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.keyring = Keyring { newest: 1, copies, ..Keyring::default() };
    setup
}

#[test]
fn leader_without_the_key_for_secrets_lets_a_voter_with_it_lead() {
    assert_eq!(with_key_on_host_3().lead().transfer_targets.first(), Some(&NodeId(3)));
}

#[test]
fn leader_without_the_key_for_secrets_keeps_the_voters_that_have_it() {
    let mut setup = with_key_on_host_3();
    setup.host(1).spec = offer(1).with_key(None);
    setup.host(2).leaving = true;
    let mut leader = setup.lead();
    leader.run_with_heartbeats(secs(5), &[2, 3]);
    assert_eq!(leader.node.membership().voters, nodes(&[1, 2, 3]));
    assert_eq!(leader.transfer_targets.first(), Some(&NodeId(3)));
}

#[test]
fn learner_is_promoted_only_after_it_has_the_entry_that_added_it() {
    let mut setup = Setup::new(&[1], 3);
    (setup.settings.voters_max, setup.ack_max) = (3, SNAPSHOT + 1);
    let mut leader = setup.lead();
    leader.run_with_heartbeats(secs(2), &[2, 3]);
    assert_eq!(leader.node.membership().learners, nodes(&[2, 3]));
    leader.resume_commits();
    leader.run_with_heartbeats(secs(2), &[2, 3]);
    assert_eq!(leader.node.membership().voters, nodes(&[1, 2, 3]));
}

/// No member counts as reachable just after a quorum check, so maintenance must not always run then.
#[test]
fn learners_are_promoted_although_maintenance_began_with_a_quorum_check() {
    for election_ticks in 8..=20 {
        let mut setup = Setup::new(&[1], 3);
        setup.raft = Some(RaftConfig { election_ticks, heartbeat_ticks: 2, ..RaftConfig::default() });
        (setup.membership.learners, setup.settings.voters_max) = (nodes(&[2, 3]), 3);
        setup.silent = [2, 3].into();
        let mut leader = setup.lead();
        leader.silent.clear();
        leader.run_with_heartbeats(secs(5), &[2, 3]);
        assert_eq!(leader.node.membership().voters, nodes(&[1, 2, 3]), "{election_ticks} ticks");
    }
}

/// Voter 3 is dead. The `stuck` hosts send heartbeats, but get no log.
fn leader_with_stuck_workers(hosts: u64, stuck: &[u64], span: Duration) -> TestLeader {
    let mut setup = Setup::new(&[1, 2, 3], hosts);
    setup.settings.voters_max = 3;
    setup.silent = stuck.iter().copied().chain([3]).collect();
    let mut leader = setup.lead();
    leader.run_with_heartbeats(span, &(2..=hosts).filter(|host| *host != 3).collect::<Vec<_>>());
    leader
}

#[test]
fn learner_that_does_not_catch_up_gives_way_to_another_host() {
    let mut leader = leader_with_stuck_workers(5, &[4], SECOND * 55);
    assert_eq!((leader.proposed("learner 4"), leader.proposed("learner 5")), (1, 0));
    leader.run_with_heartbeats(SECOND * 15, &[2, 4, 5]);
    assert_eq!(leader.proposed("voter 5, remove 3, remove 4"), 1, "{:?}", leader.proposals());
}

/// A large snapshot can take longer than the leader waits.
#[test]
fn slow_learner_stays_until_one_has_caught_up() {
    let mut leader = leader_with_stuck_workers(5, &[4, 5], SECOND * 200);
    leader.silent.remove(&4);
    leader.run_with_heartbeats(SECOND * 5, &[2, 4, 5]);
    assert_eq!(leader.proposed("learner 4"), 1);
    assert_eq!(leader.proposed("voter 4, remove 3, remove 5"), 1, "{:?}", leader.proposals());
}

#[test]
fn leader_tries_at_most_8_learners_at_a_time() {
    let leader = leader_with_stuck_workers(13, &(4..=13).collect::<Vec<_>>(), SECOND * 700);
    assert_eq!(leader.proposals().iter().filter(|it| it.starts_with("learner")).count(), 8);
}

/// A leader of `voters` voters, of which the `stalled` ones get no entries from now on.
fn leader_with_stalled_voters(voters: u64, hosts: u64, stalled: &[u64]) -> TestLeader {
    let mut setup = Setup::new(&(1..=voters).collect::<Vec<_>>(), hosts);
    setup.settings.voters_max = voters;
    let mut leader = setup.lead();
    leader.stalled = stalled.iter().copied().collect();
    leader.run_with_heartbeats(SECOND * 3, &(2..=hosts).collect::<Vec<_>>());
    leader
}

fn stuck_hosts(leader: &TestLeader) -> Vec<u64> {
    let stuck = |event: &Event| match event {
        Event::ReplicaStuck { node, .. } => Some(node.0),
        _ => None,
    };
    leader.events.iter().filter_map(stuck).collect()
}

#[test]
fn leader_warns_once_about_a_stuck_learner_and_not_about_a_lost_voter() {
    let mut leader = leader_with_stuck_workers(4, &[4], SECOND * 55);
    assert_eq!(stuck_hosts(&leader), [0; 0]);
    leader.run_with_heartbeats(SECOND * 150, &[2, 4]);
    assert_eq!(stuck_hosts(&leader), [4]);
}

/// At any time, one of the two learners is available.
#[test]
fn learners_that_are_lost_in_turns_give_way_to_another_host() {
    let mut leader = leader_with_stuck_workers(6, &[4, 5], SECOND * 20);
    for available in [4, 5].repeat(4).into_iter().skip(1) {
        leader.run_with_heartbeats(SECOND * 15, &[2, available, 6]);
        leader.run_with_heartbeats(SECOND * 15, &[2, 4, 5, 6]);
    }
    assert_eq!(leader.node.membership().voters, nodes(&[1, 2, 6]), "{:?}", leader.proposals());
    assert_eq!(stuck_hosts(&leader), [4, 5]);
}

#[test]
fn wait_for_a_learner_pauses_while_it_is_lost() {
    let mut leader = leader_with_stuck_workers(5, &[4, 5], SECOND * 30);
    leader.run_with_heartbeats(SECOND * 100, &[2, 5]);
    leader.run_with_heartbeats(SECOND * 10, &[2, 4, 5]);
    assert_eq!(stuck_hosts(&leader), [5]);
    leader.run_with_heartbeats(SECOND * 30, &[2, 4, 5]);
    assert_eq!(stuck_hosts(&leader), [5, 4], "{:?}", leader.proposals());
}

#[test]
fn voter_that_stores_no_entries_is_replaced() {
    let mut leader = leader_with_stalled_voters(3, 4, &[2]);
    leader
        .write(Write::CordonHost { node: NodeId(3), cordoned: true, reason: String::new() })
        .unwrap()
        .unwrap();
    leader.run_with_heartbeats(SECOND * 55, &[2, 3, 4]);
    assert_eq!(leader.proposed("learner 4"), 0);
    leader.run_with_heartbeats(SECOND * 150, &[2, 3, 4]);
    assert_eq!(leader.node.membership().voters, nodes(&[1, 3, 4]), "{:?}", leader.proposals());
    assert_eq!((leader.proposed("learner 2"), stuck_hosts(&leader)), (0, vec![2]));
}

/// With 1, 2 and 3 as voters, nothing would ever be committed again.
#[test]
fn voters_do_not_shrink_to_those_that_store_no_entries() {
    let mut leader = leader_with_stalled_voters(5, 5, &[2, 3]);
    leader.write(Write::RemoveHost { node: NodeId(5) }).unwrap().unwrap();
    leader.run_with_heartbeats(SECOND * 55, &[2, 3, 4, 5]);
    assert_eq!(leader.node.membership().voters.len(), 5, "{:?}", leader.proposals());
    leader.run_with_heartbeats(SECOND * 10, &[2, 3, 4, 5]);
    assert_eq!(leader.node.membership().voters, nodes(&[1, 2, 4]), "{:?}", leader.proposals());
    assert!(!leader.state().hosts.contains_key(&NodeId(5)));
}

#[test]
fn leaving_leader_does_not_wait_for_a_successor_that_stores_no_entries() {
    let mut leader = leader_with_stalled_voters(3, 3, &[2]);
    leader.write(Write::RemoveHost { node: NodeId(1) }).unwrap().unwrap();
    for _ in 0..10 {
        leader.run_with_heartbeats(SECOND, &[2, 3]);
        leader
            .write(Write::CordonHost { node: NodeId(3), cordoned: false, reason: String::new() })
            .unwrap()
            .unwrap();
    }
    leader.run_with_heartbeats(SECOND * 55, &[2, 3]);
    assert_eq!(leader.transfer_targets.first(), Some(&NodeId(3)));
}
