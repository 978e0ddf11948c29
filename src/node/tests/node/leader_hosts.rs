//! How the leader handles heartbeats, joining nodes, and hosts that are lost and return.

use crate::leader_fixture::{SNAPSHOT, Setup, TestLeader, message_from, message_from_disk, offer, report};
use crate::prelude::*;

/// A little more than the time after which the leader marks a silent host lost.
const HOST_TIMEOUT: Duration = secs(5);

fn join(id: u64, spec: HostSpec) -> Input {
    message_from(id, Body::Join(Box::new(spec)))
}

fn with_lost_host() -> Setup {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.host(4).lost = true;
    setup
}

fn is_lost(leader: &TestLeader, host: u64) -> bool {
    leader.state().hosts[&NodeId(host)].lost
}

#[test]
fn heartbeat_is_answered_within_100_ms_and_an_urgent_one_at_once() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    for count in 0..10 {
        leader.run(millis(130));
        let received = leader.now;
        let heartbeat = Heartbeat { urgent: false, ..leader.next_heartbeat(4) };
        leader.turn(message_from(4, Body::Heartbeat(heartbeat)));
        leader.run(SECOND);
        let delay = leader.acks(4)[count].0.since(received);
        assert!(delay <= millis(100), "after {delay}");
    }
    let received = leader.now;
    leader.receive_heartbeat(4);
    assert_eq!(leader.acks(4)[10].0, received);
}

#[test]
fn status_has_the_time_since_the_last_heartbeat() {
    let mut leader = Setup::new(&[1], 2).lead();
    let last_contact = |leader: &mut TestLeader| {
        let Some(Ok(Response::Cluster(view))) = leader.read(Read::ClusterStatus) else { panic!("no answer") };
        view.members[1].last_contact
    };
    assert_eq!(last_contact(&mut leader), None);
    leader.receive_heartbeat(2);
    leader.run(SECOND);
    assert_eq!(last_contact(&mut leader), Some(SECOND));
}

#[test]
fn host_gets_no_lease_while_its_loss_is_pending() {
    let mut leader = Setup::new(&[1, 2, 3], 5).lead();
    leader.run_with_heartbeats(SECOND * 2, &[2, 3, 5]);
    leader.stop_commits();
    leader.run_with_heartbeats(SECOND * 2, &[2, 3, 5]);
    assert_eq!(leader.proposed("mark n4 lost"), 1);
    assert!(!is_lost(&leader, 4));
    leader.receive_heartbeat(4);
    leader.run_with_heartbeats(SECOND * 2, &[2, 3, 5]);
    assert_eq!(leader.acks(4), []);
    leader.resume_commits();
    assert!(is_lost(&leader, 4));
    assert_eq!(leader.proposals(), ["mark n4 lost"]);
}

#[test]
fn loss_that_could_not_be_proposed_is_proposed_later_unless_the_host_returns() {
    let mut leader = Setup::new(&[1, 2, 3], 5).lead();
    leader.run_with_heartbeats(SECOND * 2, &[2, 3]);
    leader.run(millis(400));
    leader.start_transfer();
    leader.run(millis(700));
    assert!(leader.has(Probe::ProposalDroppedInTransfer));
    assert!(!is_lost(&leader, 4) && !is_lost(&leader, 5));
    leader.receive_heartbeat(5);
    assert_eq!(leader.acks(5).len(), 1);
    leader.run(SECOND * 2);
    assert!(is_lost(&leader, 4), "{:?}", leader.proposals());
    assert!(!is_lost(&leader, 5), "{:?}", leader.proposals());
}

#[test]
fn loss_is_proposed_as_soon_as_a_full_log_has_room() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.raft =
        Some(RaftConfig { append_bytes_max: 100, uncommitted_bytes_max: 101, ..RaftConfig::default() });
    let mut leader = setup.lead();
    leader.stop_commits();
    assert_eq!(leader.write(create(&"a".repeat(60), spec())), None);
    leader.run_with_heartbeats(HOST_TIMEOUT, &[2, 3]);
    assert_eq!(leader.proposed("mark n4 lost"), 0);
    leader.run(millis(1));
    leader.resume_commits();
    assert_eq!(leader.proposed("mark n4 lost"), 1);
}

#[test]
fn late_heartbeat_does_not_undo_that_a_host_is_off() {
    // The log gets two entries: the loss, and the operator's request. Each pair says how many of them
    // are committed when the request arrives, and when the heartbeat arrives.
    for (at_request, at_heartbeat) in [(0, 2), (1, 1), (1, 2)] {
        let mut leader = Setup::new(&[1, 2, 3], 4).lead();
        leader.run_with_heartbeats(secs(4), &[2, 3, 4]);
        leader.run_with_heartbeats(secs(3), &[2, 3]);
        leader.stop_commits();
        let before = leader.last_index();
        leader.run_with_heartbeats(SECOND, &[2, 3]);
        assert_eq!(leader.proposed("mark n4 lost"), 1);
        leader.ack_up_to(before + at_request);
        leader.write(Write::MarkHostLost { node: NodeId(4) });
        leader.ack_up_to(before + at_heartbeat);
        leader.receive_heartbeat(4);
        leader.resume_commits();
        assert!(
            leader.state().hosts[&NodeId(4)].off,
            "{at_request}, {at_heartbeat}: {:?}",
            leader.proposals()
        );
        // This heartbeat confirms a newer answer, so the host is not off.
        leader.receive_heartbeat(4);
        assert!(!is_lost(&leader, 4));
    }
}

#[test]
fn operator_who_says_too_early_that_a_host_is_off_does_not_delay_its_loss() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    for _ in 0..9 {
        let heartbeat = Heartbeat { acknowledged: 0, ..leader.next_heartbeat(4) };
        leader.turn(message_from(4, Body::Heartbeat(heartbeat)));
        leader.write(Write::MarkHostLost { node: NodeId(4) });
        leader.run_with_heartbeats(SECOND, &[2, 3]);
    }
    assert!(is_lost(&leader, 4));
}

#[test]
fn lost_host_gets_a_lease_after_it_is_marked_available() {
    let mut leader = with_lost_host().lead();
    leader.stop_commits();
    for _ in 0..4 {
        leader.receive_heartbeat(4);
    }
    assert_eq!(leader.proposed("mark n4 available"), 1);
    leader.resume_commits();
    assert!(!is_lost(&leader, 4));
    let leases =
        |leader: &TestLeader| leader.acks(4).iter().filter(|(_, ack)| ack.ttl > Duration::ZERO).count();
    assert_eq!(leases(&leader), 0);
    leader.receive_heartbeat(4);
    assert_eq!(leases(&leader), 1);
    // The same happens after the next loss.
    leader.run_with_heartbeats(HOST_TIMEOUT, &[2, 3]);
    assert!(is_lost(&leader, 4));
    leader.receive_heartbeat(4);
    leader.receive_heartbeat(4);
    assert!(!is_lost(&leader, 4), "{:?}", leader.proposals());
    assert_eq!(leader.proposed("mark n4 available"), 2);
}

#[test]
fn next_heartbeat_repeats_what_could_not_be_proposed_during_a_transfer() {
    let mut leader = with_lost_host().lead();
    leader.start_transfer();
    leader.receive_heartbeat(4);
    leader.receive_heartbeat(4);
    assert!(leader.has(Probe::ProposalDroppedInTransfer));
    leader.run(SECOND * 2);
    leader.receive_heartbeat(4);
    assert!(!is_lost(&leader, 4), "{:?}", leader.proposals());

    let mut leader = with_starting_vm().lead();
    leader.start_transfer();
    report_running(&mut leader);
    assert!(leader.has(Probe::ProposalDroppedInTransfer));
    leader.run(SECOND * 2);
    report_running(&mut leader);
    assert_eq!(leader.state().vms[&name("web")].phase, Phase::Running);
}

fn with_starting_vm() -> Setup {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.vm("web", spec(), Some(4)).phase = Phase::Starting;
    setup
}

fn report_running(leader: &mut TestLeader) {
    let reports = vec![report(1, Phase::Running)];
    let heartbeat = Heartbeat { reports, ..leader.next_heartbeat(4) };
    leader.turn(message_from(4, Body::Heartbeat(heartbeat)));
}

#[test]
fn repeated_report_is_proposed_once() {
    let mut leader = with_starting_vm().lead();
    leader.stop_commits();
    report_running(&mut leader);
    report_running(&mut leader);
    assert_eq!(leader.proposed("report of n4"), 1);
    leader.resume_commits();
    report_running(&mut leader);
    assert_eq!(leader.proposed("report of n4"), 1);
}

/// A cluster at the first feature level. All hosts but n4 are known to support the newest one.
fn with_old_host() -> Setup {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.level = Level::FIRST;
    setup.host(4).spec = offer(4).announcing(Level::FIRST);
    setup
}

/// The `Join` of an upgraded host can get lost, but its heartbeats have its level too.
fn raise_to_newest() -> String {
    format!("raise level to {}", Level::NEWEST.0)
}

#[test]
fn level_in_a_heartbeat_updates_the_host_once() {
    let mut leader = with_old_host().lead();
    leader.stop_commits();
    leader.receive_heartbeat(4);
    leader.receive_heartbeat(4);
    assert_eq!(leader.proposed("add n4"), 1);
    leader.resume_commits();
    assert_eq!(leader.state().hosts[&NodeId(4)].spec, offer(4));
    leader.receive_heartbeat(4);
    assert_eq!(leader.proposed("add n4"), 1);
    leader.run(SECOND);
    assert_eq!((leader.state().level, leader.proposed(&raise_to_newest())), (Level::NEWEST, 1));
}

#[test]
fn level_is_raised_once_and_not_while_a_host_update_is_pending() {
    let mut leader = with_old_host().lead();
    assert!(leader.has(Probe::LevelHeldBack));
    leader.stop_commits();
    leader.receive_heartbeat(4);
    let update_of_4 = leader.last_index();
    leader.turn(join(5, offer(5).announcing(Level::FIRST)));
    leader.ack_up_to(update_of_4);
    leader.run(SECOND);
    assert_eq!(leader.state().hosts[&NodeId(4)].spec, offer(4));
    assert_eq!(leader.proposed(&raise_to_newest()), 0, "host 5 joins with the first level");
    leader.resume_commits();
    leader.run(SECOND);
    assert_eq!(leader.proposed(&raise_to_newest()), 0);
    leader.stop_commits();
    leader.receive_heartbeat(5);
    leader.ack_up_to(leader.last_index());
    leader.run(SECOND * 2);
    assert_eq!((leader.state().level, leader.proposed(&raise_to_newest())), (Level::FIRST, 1));
    leader.resume_commits();
    leader.run(SECOND);
    assert_eq!((leader.state().level, leader.proposed(&raise_to_newest())), (Level::NEWEST, 1));
}

/// Heartbeats have the level of an upgraded host, but only its `Join` has the key.
#[test]
fn level_with_keys_waits_for_the_key_of_each_host() {
    let mut setup = with_old_host();
    setup.host(4).spec = offer(4).announcing(Level::FIRST).with_key(None);
    let mut leader = setup.lead();
    leader.receive_heartbeat(4);
    leader.run(SECOND);
    assert_eq!(leader.state().level, Level(2));
    leader.turn(join(4, offer(4)));
    leader.run(SECOND);
    assert_eq!(leader.state().level, Level::NEWEST);
}

/// The host would be added after the level has risen.
#[test]
fn stranger_is_not_added_while_the_level_with_keys_is_pending() {
    let mut leader = with_old_host().lead();
    leader.ack_max = leader.last_index() + 1;
    leader.turn(join(4, offer(4)));
    leader.run(millis(200));
    assert_eq!((leader.state().level, leader.proposed(&raise_to_newest())), (Level::FIRST, 1));
    let Input::Deliver(message, _) = join(9, offer(9).with_key(None)) else { unreachable!() };
    leader.turn(Input::Deliver(message, Credentials::default()));
    assert_eq!(leader.proposed("add n9"), 0);
}

/// A backup may list a host that was stolen later.
#[test]
fn restored_cluster_accepts_invites_only_from_hosts_that_have_joined_again() {
    for (inviter, added) in [(3, 1), (4, 0)] {
        let mut setup = Setup::new(&[1, 2, 3], 4);
        let absent = setup.host(4);
        (absent.incarnation, absent.lost) = (Incarnation(0), true);
        let mut leader = setup.lead();
        let Input::Deliver(message, credentials) = join(9, offer(9)) else { unreachable!() };
        leader.turn(Input::Deliver(message, Credentials { invited_by: offer(inviter).key(), ..credentials }));
        assert_eq!(leader.proposed("add n9"), added, "invited by n{inviter}");
    }
}

/// Earlier versions raised the level without waiting for the keys.
#[test]
fn leader_without_recorded_keys_asks_for_an_invite() {
    for is_invited in [false, true] {
        let mut setup = Setup::new(&[1, 2, 3], 3);
        (1..=3).for_each(|id| setup.host(id).spec = offer(id).with_key(None));
        setup.ack_max = SNAPSHOT + 1;
        let mut leader = setup.lead();
        assert_eq!(leader.state().hosts[&NodeId(1)].spec.key(), None);
        let Input::Deliver(message, mut credentials) = join(9, offer(9)) else { unreachable!() };
        credentials.invited_by.take_if(|_| !is_invited);
        leader.turn(Input::Deliver(message, credentials));
        assert_eq!(leader.proposed("add n9"), usize::from(is_invited));
    }
}

#[test]
fn leader_of_an_upgraded_cluster_has_nothing_to_propose() {
    let leader = Setup::new(&[1, 2, 3], 4).lead();
    assert!(!leader.has(Probe::LevelHeldBack));
    assert_eq!(leader.proposals(), Vec::<String>::new());
}

#[test]
fn joining_node_is_added_once_and_answered_after_the_commit() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    leader.stop_commits();
    leader.turn(join(5, offer(5)));
    leader.turn(join(5, offer(5)));
    leader.turn(join(6, offer(6)));
    assert_eq!((leader.proposed("add n5"), leader.proposed("add n6")), (1, 1));
    assert_eq!(leader.messages_to(5), Vec::<&str>::new());
    leader.resume_commits();
    assert_eq!((leader.messages_to(5), leader.messages_to(6)), (vec!["joined"], vec!["joined"]));
    leader.turn(join(5, offer(5)));
    assert_eq!((leader.proposed("add n5"), leader.messages_to(5).len()), (1, 2), "already a member");
}

#[test]
fn join_with_the_id_of_another_or_removed_host_is_refused() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.removed = vec![NodeId(9)];
    let mut leader = setup.lead();
    leader.turn(join(9, offer(9)));
    leader.turn(message_from_disk(4, Incarnation(77), Body::Join(Box::new(offer(4)))));
    assert_eq!((leader.messages_to(9), leader.messages_to(4)), (vec!["refused"], vec!["refused"]));
    assert_eq!(leader.proposals(), Vec::<String>::new());
}

#[test]
fn invalid_offer_is_refused_only_if_its_host_is_new() {
    let mut leader = Setup::new(&[1, 2, 3], 4).lead();
    for id in [4, 5] {
        leader.turn(join(id, HostSpec { address: "a b".into(), ..offer(id) }));
    }
    assert_eq!((leader.messages_to(4), leader.messages_to(5)), (vec![], vec!["refused"]));
    assert_eq!(leader.proposals(), Vec::<String>::new());
}

#[test]
fn host_that_returns_too_small_for_its_vms_keeps_its_old_capacity() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.vm("web", spec(), Some(4));
    let mut leader = setup.lead();
    leader.turn(join(4, HostSpec { capacity: Resources::default(), ..offer(4) }));
    assert_eq!((leader.messages_to(4), leader.proposed("add n4")), (vec!["joined"], 0));
    let moved = HostSpec { address: "elsewhere:1".into(), ..offer(4) };
    leader.turn(join(4, moved.clone()));
    assert_eq!(leader.proposed("add n4"), 1);
    assert_eq!(leader.state().hosts[&NodeId(4)].spec, moved);
}

#[test]
fn leader_contacts_silent_hosts_but_not_removed_ones() {
    let mut setup = Setup::new(&[1, 2, 3], 5);
    setup.host(4).leaving = true;
    // An earlier leader has proposed the removal.
    setup.log.push(Action::DropHost { node: NodeId(4) });
    let mut leader = setup.lead();
    assert!(!leader.state().hosts.contains_key(&NodeId(4)));
    leader.run(SECOND * 3);
    assert_eq!(leader.messages_to(5), ["not leader"]);
    assert_eq!(leader.messages_to(4), Vec::<&str>::new());
    assert_eq!(leader.proposals(), Vec::<String>::new());
}

#[test]
fn new_leader_does_not_overwrite_an_announcement_in_its_log() {
    let mut setup = Setup::new(&[1, 2, 3], 3);
    let host = HostSpec { address: "moved:1".into(), ..offer(2) };
    setup.log.push(Action::AddHost { node: NodeId(2), incarnation: Incarnation(2), host });
    setup.ack_max = SNAPSHOT;
    let mut leader = setup.elect();
    let heartbeat = Heartbeat { is_low_on_space: true, ..leader.next_heartbeat(2) };
    leader.turn(message_from(2, Body::Heartbeat(heartbeat)));
    leader.resume_commits();
    leader.run(SECOND);
    assert_eq!(leader.state().hosts[&NodeId(2)].spec.address, "moved:1");
}

#[test]
fn new_leader_does_not_refuse_a_member_that_only_its_log_has() {
    let mut setup = Setup::new(&[1, 2, 3], 3);
    setup.log = vec![Action::AddHost { node: NodeId(4), incarnation: Incarnation(4), host: offer(4) }];
    setup.ack_max = SNAPSHOT;
    let mut leader = setup.elect();
    let without_invite = || match join(4, offer(4)) {
        Input::Deliver(message, shown) => Input::Deliver(message, Credentials { invited_by: None, ..shown }),
        other => panic!("{other:?}"),
    };
    leader.turn(without_invite());
    leader.resume_commits();
    leader.turn(without_invite());
    assert_eq!(leader.messages_to(4), ["joined"]);
}

#[test]
fn new_leader_admits_nobody_before_it_has_applied_its_log() {
    let mut without_keys = Setup::new(&[1, 2, 3], 3);
    (1..=3).for_each(|id| without_keys.host(id).spec = offer(id).with_key(None));
    without_keys.log = vec![Action::AddHost { node: NodeId(2), incarnation: Incarnation(2), host: offer(2) }];
    let mut with_inviter = Setup::new(&[1, 2, 3], 4);
    with_inviter.host(4).leaving = true;
    with_inviter.log = vec![Action::DropHost { node: NodeId(4) }];
    for (mut setup, invited_by) in [(with_inviter, offer(4).key()), (without_keys, None)] {
        setup.ack_max = SNAPSHOT;
        let mut leader = setup.elect();
        for _ in 0..2 {
            let Input::Deliver(message, shown) = join(5, offer(5)) else { panic!("no message") };
            leader.turn(Input::Deliver(message, Credentials { invited_by, ..shown }));
            leader.resume_commits();
        }
        assert!(!leader.state().hosts.contains_key(&NodeId(5)), "invited by {invited_by:?}");
        assert!(matches!(&leader.messages_to(5)[..], [answer] if answer.starts_with("refused")));
    }
}

#[test]
fn second_entry_that_marks_a_host_available_does_not_delay_its_loss() {
    let mut setup = with_lost_host();
    setup.log = vec![Action::MarkHostAvailable { node: NodeId(4) }];
    setup.ack_max = SNAPSHOT;
    let mut leader = setup.elect();
    let first_entry = leader.last_index();
    leader.receive_heartbeat(4);
    leader.receive_heartbeat(4);
    assert_eq!(leader.proposals(), ["mark n4 available"]);
    leader.ack_up_to(first_entry);
    leader.run_with_heartbeats(secs(3), &[2, 3]);
    leader.resume_commits();
    assert!(!is_lost(&leader, 4));
    leader.run_with_heartbeats(HOST_TIMEOUT - secs(3), &[2, 3]);
    assert!(is_lost(&leader, 4));
}

#[test]
fn host_whose_removal_had_no_effect_is_still_marked_lost() {
    let mut setup = Setup::new(&[1, 2, 3], 4);
    setup.host(4).leaving = true;
    setup.vm("web", spec(), None).hosts.insert(NodeId(4));
    setup.ack_max = SNAPSHOT;
    let mut leader = setup.elect();
    let first_entry = leader.last_index();
    // The host has to remove the data of this VM first.
    leader.write(delete("web", false));
    leader.ack_up_to(first_entry);
    assert_eq!(leader.proposals(), ["client", "remove n4"]);
    leader.resume_commits();
    leader.run_with_heartbeats(HOST_TIMEOUT, &[2, 3]);
    assert_eq!(leader.proposed("mark n4 lost"), 1);
}

#[test]
fn report_of_a_receiver_counts_only_for_the_newest_generation() {
    for (generation, proposals) in [(1, 0), (2, 1)] {
        let mut setup = Setup::new(&[1], 3);
        let vm = setup.vm("web", spec(), Some(2));
        (vm.generation, vm.epoch, vm.receiver) = (Generation(2), Epoch(2), Some((NodeId(3), Epoch(2))));
        vm.hosts.insert(NodeId(3));
        let run = Run { vm: vm.id, epoch: vm.epoch };
        let mut leader = setup.lead();
        let reports = vec![VmReport { run, ..report(generation, Phase::Running) }];
        let heartbeat = Heartbeat { reports, ..leader.next_heartbeat(3) };
        leader.turn(message_from(3, Body::Heartbeat(heartbeat)));
        assert_eq!(leader.proposed("report of n3"), proposals);
    }
}
