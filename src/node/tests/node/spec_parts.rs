//! Specs that do not fit into one answer to a heartbeat.

use blixard_node::secrets::{Sealed, Secrets};

use crate::agent_fixture::{AT_ONCE, TTL, TestAgent, at_generation, run, to_run};
use crate::leader_fixture::{Setup, TestLeader, message_from};
use crate::prelude::*;

/// Two such specs are a host's share of the first window.
fn large() -> VmSpec {
    VmSpec { payload: "x".repeat(32 << 10), ..sized(1, 1) }
}

/// Such a spec fills the first window.
fn largest() -> VmSpec {
    VmSpec { payload: "x".repeat(256 << 10), ..sized(1, 1) }
}

/// A leader whose hosts from 2 on have these numbers of large VMs.
fn leader_with(counts: &[usize]) -> TestLeader {
    leader_with_specs(&counts.iter().map(|count| (*count, large())).collect::<Vec<_>>())
}

fn leader_with_specs(hosts: &[(usize, VmSpec)]) -> TestLeader {
    let mut setup = Setup::new(&[1], hosts.len() as u64 + 1);
    for (host, (count, spec)) in (2..).zip(hosts) {
        setup.host(host).spec.capacity.vcpus = 1_000;
        for number in 0..*count {
            setup.vm(&format!("vm-{host}-{number}"), spec.clone(), Some(host));
        }
    }
    setup.lead()
}

fn specs_in(ack: &HeartbeatAck) -> Vec<(Run, Generation)> {
    let sent = ack.assignments.iter().flatten().filter(|told| told.spec.is_some());
    sent.map(|told| (told.run, told.generation)).collect()
}

/// The next heartbeat of a host without assignments that has received all answers.
fn asking(leader: &mut TestLeader, host: u64) -> Heartbeat {
    let collected = leader.acks(host).iter().flat_map(|(_, ack)| specs_in(ack)).collect();
    Heartbeat { assignments_revision: Revision(0), collected: Some(collected), ..leader.next_heartbeat(host) }
}

/// The same for a host that has received none.
fn asking_again(leader: &mut TestLeader, host: u64) -> Heartbeat {
    Heartbeat { acknowledged: 0, collected: Some(Vec::new()), ..asking(leader, host) }
}

fn answer(leader: &mut TestLeader, host: u64, heartbeat: Heartbeat) -> Option<HeartbeatAck> {
    let before = leader.acks(host).len();
    leader.turn(message_from(host, Body::Heartbeat(heartbeat)));
    leader.acks(host).into_iter().nth(before).map(|(_, ack)| ack)
}

/// The number of specs in the answer to the next heartbeat, if there is an answer.
fn specs_for(
    leader: &mut TestLeader,
    host: u64,
    next: fn(&mut TestLeader, u64) -> Heartbeat,
) -> Option<usize> {
    let heartbeat = next(leader, host);
    answer(leader, host, heartbeat).map(|ack| specs_in(&ack).len())
}

#[test]
fn parts_grow_while_the_host_confirms_them_quickly() {
    let mut leader = leader_with(&[20]);
    assert_eq!([(); 7].map(|()| specs_for(&mut leader, 2, asking).unwrap()), [2, 3, 4, 5, 6, 0, 0]);
}

#[test]
fn parts_do_not_grow_on_a_slow_link() {
    let mut leader = leader_with(&[20]);
    for _ in 0..4 {
        assert_eq!(specs_for(&mut leader, 2, asking), Some(2));
        leader.run(millis(250));
    }
}

#[test]
fn unconfirmed_part_is_repeated_after_a_third_of_the_lease_and_with_the_first_size() {
    let mut leader = leader_with(&[20]);
    assert_eq!([(); 3].map(|()| specs_for(&mut leader, 2, asking).unwrap()), [2, 3, 4]);
    leader.run(millis(999));
    assert_eq!(specs_for(&mut leader, 2, asking_again), None);
    leader.run(millis(1));
    assert_eq!(specs_for(&mut leader, 2, asking_again), Some(2));
}

#[test]
fn host_that_finds_the_window_full_gets_a_lease_and_is_woken_up_later() {
    let mut leader = leader_with(&[4, 4, 4]);
    assert_eq!([2, 3].map(|host| specs_for(&mut leader, host, asking)), [Some(2); 2]);
    let heartbeat = asking(&mut leader, 4);
    let ack = answer(&mut leader, 4, heartbeat).unwrap();
    assert_eq!((ack.ttl, ack.assignments), (Settings::default().lease_ttl, None));
    let before = leader.messages_to(4).len();
    leader.receive_heartbeat(2);
    assert_eq!(leader.messages_to(4)[before..], ["wake up"]);
    assert_eq!(specs_for(&mut leader, 4, asking), Some(2));
}

#[test]
fn long_transfers_leave_room_for_a_single_vm() {
    let mut leader = leader_with(&[4, 4, 4, 1]);
    assert_eq!([2, 3, 4, 5].map(|host| specs_for(&mut leader, host, asking).unwrap()), [2, 2, 0, 1]);
}

#[test]
fn largest_parts_leave_room_for_a_single_vm() {
    let mut leader = leader_with_specs(&[(4, largest()), (1, large())]);
    assert_eq!([2, 3].map(|host| specs_for(&mut leader, host, asking)), [Some(1); 2]);
}

#[test]
fn slow_hosts_get_their_parts_in_the_order_in_which_they_asked() {
    let mut leader = leader_with_specs(&vec![(4, largest()); 3]);
    let rounds = [[2, 4, 3], [2, 3, 4], [4, 2, 3], [3, 4, 2]].map(|hosts| {
        leader.run(millis(250));
        hosts.map(|host| specs_for(&mut leader, host, asking).unwrap())
    });
    assert_eq!(rounds, [[1, 0, 0], [0, 0, 1], [0, 0, 1], [0, 0, 1]]);
}

#[test]
fn host_that_loses_all_parts_does_not_keep_others_waiting() {
    let mut leader = leader_with_specs(&vec![(4, largest()); 2]);
    assert_eq!([2, 3].map(|host| specs_for(&mut leader, host, asking)), [Some(1), Some(0)]);
    leader.run(millis(900));
    assert_eq!(specs_for(&mut leader, 3, asking), Some(0));
    leader.run(millis(100));
    assert_eq!(specs_for(&mut leader, 2, asking_again), Some(1));
    assert_eq!(specs_for(&mut leader, 3, asking), Some(1));
}

#[test]
fn room_for_a_silent_host_is_kept_for_a_third_of_the_lease() {
    let mut leader = leader_with_specs(&vec![(4, largest()); 2]);
    assert_eq!([2, 3].map(|host| specs_for(&mut leader, host, asking)), [Some(1), Some(0)]);
    let specs = [250, 999, 1].map(|wait| {
        leader.run(millis(wait));
        specs_for(&mut leader, 2, asking).unwrap()
    });
    assert_eq!(specs, [0, 0, 1]);
}

#[test]
fn host_that_needs_no_specs_gives_up_its_room() {
    let mut leader = leader_with_specs(&vec![(4, largest()); 2]);
    assert_eq!([2, 3].map(|host| specs_for(&mut leader, host, asking)), [Some(1), Some(0)]);
    leader.run(millis(250));
    assert_eq!(specs_for(&mut leader, 2, asking), Some(0));
    let current = Heartbeat { assignments_revision: Revision(1_000), ..asking(&mut leader, 3) };
    answer(&mut leader, 3, current);
    assert_eq!(specs_for(&mut leader, 2, asking), Some(1));
}

#[test]
fn reserved_part_does_not_grow_with_the_window() {
    let mut leader = leader_with(&[30, 30, 30]);
    assert_eq!([2, 3, 4].map(|host| specs_for(&mut leader, host, asking).unwrap()), [2, 2, 0]);
    for host in [2, 3, 2, 3, 2, 3, 2, 3] {
        specs_for(&mut leader, host, asking);
    }
    assert_eq!(specs_for(&mut leader, 4, asking), Some(2));
}

/// The link is idle meanwhile, and the host gets no lease without an answer.
#[test]
fn reservation_does_not_delay_the_repetition_of_a_small_answer() {
    let mut leader = leader_with_specs(&[(1, large()), (1, largest()), (1, largest())]);
    assert_eq!([2, 3, 4].map(|host| specs_for(&mut leader, host, asking).unwrap()), [1, 1, 0]);
    leader.run(millis(250));
    leader.receive_heartbeat(3);
    assert_eq!(specs_for(&mut leader, 2, asking_again), Some(1));
}

#[test]
fn window_limits_the_answers_to_many_hosts() {
    let mut leader = leader_with(&[1; 12]);
    let served = (2..14).filter(|host| specs_for(&mut leader, *host, asking) == Some(1)).count();
    assert_eq!(served, 8);
}

#[test]
fn lost_part_is_repeated_although_the_window_is_full() {
    let mut leader = leader_with(&[4, 1, 1, 1, 1, 1, 1, 1, 1, 1]);
    assert_eq!(specs_for(&mut leader, 2, asking), Some(2));
    leader.run(SECOND);
    let last = (3..12).map(|host| specs_for(&mut leader, host, asking)).last();
    assert_eq!(last, Some(Some(0)), "the window is full");
    assert_eq!(specs_for(&mut leader, 2, asking_again), Some(2));
}

#[test]
fn dead_host_resets_the_window_only_once() {
    let mut leader = leader_with(&[4, 20]);
    assert_eq!(specs_for(&mut leader, 2, asking), Some(2));
    leader.run(SECOND);
    assert_eq!([(); 3].map(|()| specs_for(&mut leader, 3, asking).unwrap()), [2, 3, 4]);
}

#[test]
fn restarted_daemon_does_not_wait_for_the_part_of_its_predecessor() {
    let mut leader = leader_with(&[4]);
    assert_eq!(specs_for(&mut leader, 2, asking), Some(2));
    let first = Heartbeat { nonce: Nonce { process: 77, sequence: 1 }, ..asking_again(&mut leader, 2) };
    assert_eq!(answer(&mut leader, 2, first).map(|ack| specs_in(&ack).len()), Some(2));
}

#[test]
fn host_whose_link_loses_all_parts_is_marked_lost() {
    let mut leader = leader_with(&[4]);
    for _ in 0..24 {
        let small = leader.acks(2).into_iter().map(|(_, ack)| ack).rfind(|ack| specs_in(ack).is_empty());
        let acknowledged = small.map_or(0, |ack| ack.nonce.sequence);
        let heartbeat = Heartbeat { acknowledged, ..asking_again(&mut leader, 2) };
        answer(&mut leader, 2, heartbeat);
        leader.run(millis(375));
    }
    assert!(leader.has(Probe::OneWayPartition) && leader.has(Probe::LostHostChecked));
}

#[test]
fn host_of_an_older_version_gets_all_specs_at_once() {
    let mut leader = leader_with(&[20]);
    let older = |leader: &mut TestLeader, host| Heartbeat { collected: None, ..asking(leader, host) };
    assert_eq!(specs_for(&mut leader, 2, older), Some(20));
}

fn without_spec(assignment: Assignment) -> Assignment {
    Assignment { spec: None, ..assignment }
}

/// Answers the next heartbeat with assignments of a new revision.
fn answer_with(agent: &mut TestAgent, assignments: Vec<Assignment>) {
    agent.leader = None;
    agent.deliver(1, Body::WakeUp).run(AT_ONCE);
    let ack = agent.ack(&agent.last_heartbeat());
    agent.acknowledge(1, HeartbeatAck { revision: Revision(100), assignments: Some(assignments), ..ack });
}

#[test]
fn assignments_take_effect_when_their_last_spec_has_arrived() {
    let mut agent = TestAgent::with_lease();
    answer_with(&mut agent, vec![to_run(1, 1), without_spec(to_run(2, 1))]);
    agent.run(AT_ONCE).expect_requests([]);
    let heartbeat = agent.last_heartbeat();
    assert_eq!((heartbeat.collected, heartbeat.urgent), (Some(vec![(run(1, 1), Generation(1))]), true));
    answer_with(&mut agent, vec![without_spec(to_run(1, 1)), to_run(2, 1)]);
    agent.run(AT_ONCE).expect_requests(["prepare 1/1", "prepare 2/1"]);
    assert_eq!((agent.revision(), agent.last_heartbeat().collected), (Revision(100), Some(Vec::new())));
}

#[test]
fn part_renews_the_lease_of_the_current_assignments() {
    for unknown in [to_run(2, 1), to_run(1, 2), at_generation(7, to_run(1, 1))] {
        let mut agent = TestAgent::running(to_run(1, 1));
        let revision = agent.run(SECOND).revision();
        answer_with(&mut agent, vec![without_spec(unknown)]);
        let lease_end = agent.last_heartbeat().sent + TTL;
        assert_eq!((agent.lease_end(), agent.revision()), (Some(lease_end), revision));
        assert_eq!(agent.extensions.last(), Some(&(vec![run(1, 1)], lease_end)));
        agent.expect_requests([]);
    }
}

/// The frozen VM may run on another host.
#[test]
fn part_gives_no_lease_after_the_lease_has_ended() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    let extensions = agent.run(TTL).extensions.len();
    answer_with(&mut agent, vec![to_run(2, 1), without_spec(to_run(3, 1))]);
    assert_eq!((agent.lease_end(), agent.extensions.len()), (None, extensions));
}

#[test]
fn host_keeps_its_specs_when_its_lease_ends() {
    let mut agent = TestAgent::running(to_run(1, 1));
    agent.leader = None;
    agent.run(TTL + AT_ONCE);
    assert_eq!(agent.last_heartbeat().collected, Some(vec![(run(1, 1), Generation(1))]));
    answer_with(&mut agent, vec![without_spec(to_run(1, 1))]);
    assert_eq!(agent.extensions.last(), Some(&(vec![run(1, 1)], agent.lease_end().unwrap())));
}

/// Otherwise a host would never get the open secrets of VMs beyond the first part.
#[test]
fn host_waits_for_a_spec_whose_secrets_are_sealed() {
    let mut agent = TestAgent::with_lease();
    let revision = agent.assign(vec![sealed(1)]).revision();
    answer_with(&mut agent, vec![without_spec(sealed(1))]);
    assert_eq!(agent.revision(), revision);
    assert_eq!(agent.run(TTL + AT_ONCE).last_heartbeat().collected, Some(Vec::new()));
}

#[test]
fn host_needs_open_secrets_only_once() {
    let (mut agent, named) = (TestAgent::running(open(1)), Some(vec![(run(1, 1), Generation(1))]));
    assert_eq!(agent.last_heartbeat().collected, named);
    answer_with(&mut agent, vec![without_spec(open(1))]);
    assert_eq!(agent.revision(), Revision(100));
    assert_eq!(agent.run(TTL + AT_ONCE).last_heartbeat().collected, named);
}

fn with_secrets(vm: u64, secrets: Secrets) -> Assignment {
    Assignment { spec: Some(Arc::new(VmSpec { secrets, ..spec() })), ..to_run(vm, 1) }
}

fn sealed(vm: u64) -> Assignment {
    with_secrets(vm, Secrets::Sealed { names: vec!["key".into()], key: 1, sealed: Sealed::default() })
}

fn open(vm: u64) -> Assignment {
    with_secrets(vm, Secrets::Open([("key".into(), vec![1].into())].into()))
}

/// For each answer, whether the next heartbeat of a host with sealed secrets asks for them again.
fn asks_again_after<const N: usize>(answers: [Option<Vec<Assignment>>; N]) -> [bool; N] {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![sealed(1), sealed(2)]).leader = None;
    let asks = |agent: &mut TestAgent| {
        agent.deliver(1, Body::WakeUp).run(AT_ONCE).last_heartbeat().assignments_revision == Revision(0)
    };
    assert!((0..8).any(|_| asks(&mut agent)));
    answers.map(|assignments| {
        let ack = agent.ack(&agent.last_heartbeat());
        agent.acknowledge(1, HeartbeatAck { revision: Revision(100), assignments, ..ack });
        asks(&mut agent)
    })
}

/// Otherwise it would never use the room that the leader has reserved for it.
#[test]
fn host_asks_for_its_secrets_until_the_last_part_has_arrived() {
    let (first, last) = (vec![open(1), without_spec(open(2))], vec![without_spec(open(1)), open(2)]);
    assert_eq!(asks_again_after([None, Some(first), None, Some(last)]), [true, true, true, false]);
}

#[test]
fn host_stops_asking_a_leader_without_the_key() {
    assert_eq!(asks_again_after([Some(vec![sealed(1), without_spec(sealed(2))])]), [false]);
}

/// Small answers may still arrive.
#[test]
fn host_stops_asking_before_lost_secrets_cost_it_the_lease() {
    let mut agent = TestAgent::with_lease();
    agent.assign(vec![sealed(1)]);
    let asks = |agent: &mut TestAgent| agent.last_heartbeat().assignments_revision == Revision(0);
    while agent.last_heartbeat().nonce.sequence % 8 != 7 {
        agent.run(millis(25));
    }
    agent.leader = None;
    assert_eq!([(); 4].map(|()| asks(agent.run(SECOND))), [true, true, false, false]);
}
