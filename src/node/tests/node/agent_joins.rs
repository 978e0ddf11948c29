//! How a node joins a cluster.

use blixard_node::Node;
use blixard_node::codec::encode_state;
use blixard_node::command::Command;
use blixard_node::stored::{HardState, Snapshot};
use blixard_node::time::Now;

use crate::agent_fixture::{CLUSTER, HOST, INSTANT, TestAgent, to_run_with_policy};
use crate::cluster::{Cluster, config, key_of, members};
use crate::prelude::*;

pub(crate) const NO_CLUSTER: ClusterId = ClusterId(0);
pub(crate) const OTHER_CLUSTER: ClusterId = ClusterId(8);

pub(crate) fn not_leader(leader: Option<NodeId>, others: &[u64]) -> Body {
    Body::NotLeader { leader, members: members(others) }
}

pub(crate) fn joined() -> Body {
    Body::Joined { members: Vec::new() }
}

pub(crate) fn refused(below: Option<Level>) -> Body {
    Body::Refused { reason: "no".into(), below }
}

pub(crate) fn refused_event() -> Event {
    Event::Refused { reason: "no".into() }
}

#[test]
fn joining_node_asks_its_peers_in_turn_until_it_has_joined() {
    let mut agent = TestAgent::joining(&[1, 2, 3]);
    agent.run(SECOND * 3 + INSTANT);
    assert_eq!(agent.join_targets(), [1, 2, 3, 1]);
    assert!(!agent.is_joined());
    agent.deliver(1, joined());
    assert!(agent.is_joined() && agent.events == [Event::Joined]);
    assert_eq!(agent.disk.identity.unwrap().cluster, CLUSTER);
    agent.run(secs(5));
    assert_eq!(agent.join_targets().len(), 4);
    agent.deliver(1, joined());
    assert_eq!(agent.events, [Event::Joined]);
}

#[test]
fn member_repeats_its_announcement_at_growing_intervals() {
    let mut agent = TestAgent::running(to_run_with_policy(RestartPolicy::Never));
    agent.deliver(1, joined());
    let before = agent.join_targets().len();
    let repeated = [20, 20, 10, 20, 40, 20].map(|seconds| {
        agent.run(secs(seconds));
        agent.deliver(1, joined());
        agent.join_targets().len() - before
    });
    assert_eq!(repeated, [0, 1, 1, 2, 2, 3]);
}

#[test]
fn restarted_member_announces_itself_to_the_leader_that_serves_it() {
    let disk = TestAgent::with_members(&[1, 2, 3, 4, 5]).disk;
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[]);
    agent.leader = Some(NodeId(1));
    agent.run(secs(3) + INSTANT);
    assert_eq!(agent.join_targets(), [1, 1, 1, 1]);
}

const REMOVED: u64 = 4;

/// The disk of a voter whose replica has the hosts 1 and 2, and ends at `revision`.
pub(crate) fn disk_of_voter(revision: u64) -> Stored {
    disk_of_voter_at(Level::FIRST, revision)
}

pub(crate) fn disk_of_voter_at(level: Level, revision: u64) -> Stored {
    let (mut disk, mut state) =
        (TestAgent::open().disk, State::new(CLUSTER, Settings::default(), Revision(1)));
    for ((node, incarnation), index) in [(1, 1), (2, 2), (HOST.0, 5)].into_iter().zip(revision - 2..) {
        let host = config(node, &[]).host.announcing(level);
        let action = Action::AddHost { node: NodeId(node), incarnation: Incarnation(incarnation), host };
        drop(state.apply(Revision(index), &Command { at: WallMs(0), by: None, action }));
    }
    state.removed.insert(NodeId(REMOVED));
    state.level = level;
    let membership = Membership { voters: nodes(&[1, 2, HOST.0]), ..Membership::default() };
    disk.snapshot = Some(Snapshot { index: revision, term: 1, membership, data: encode_state(&state) });
    disk.hard_state = HardState { term: 1, vote: 0, commit: revision };
    disk
}

/// That voter, whose agent has been told of `told` at revision 10. It gets a redirect to `leader`.
pub(crate) fn redirected_voter(revision: u64, told: Vec<Member>, leader: u64) -> TestAgent {
    let mut disk = disk_of_voter(revision);
    disk.agent.members = told;
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[]);
    agent.run(INSTANT).directory = None;
    agent.deliver(1, not_leader(Some(NodeId(leader)), &[leader]));
    agent
}

/// It was demoted while it was down, so no leader updates its replica.
#[test]
fn voter_with_an_old_replica_gets_the_address_of_a_leader_that_joined_later() {
    assert_eq!(redirected_voter(20, members(&[1, 3]), 3).directory, Some(members(&[1, 3])));
}

#[test]
fn redirect_does_not_replace_the_addresses_of_a_newer_replica() {
    let mut disk = disk_of_voter(20);
    disk.agent.members = members(&[1]);
    disk.agent.members[0].address = "old:7001".into();
    disk.agent.members_revision = Revision(10);
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[]);
    let of_replica = agent.run(INSTANT).directory.take().expect("the first turn gives one");
    assert_ne!(of_replica[0].address, "old:7001");
    agent.deliver(1, not_leader(None, &[3]));
    assert_eq!(agent.directory, Some([of_replica[..1].to_vec(), members(&[3])].concat()));
}

#[test]
fn redirect_does_not_bring_back_a_removed_host() {
    let told = members(&[1, 3, REMOVED]);
    assert_eq!(redirected_voter(20, told.clone(), 3).directory, Some(members(&[1, 3])));
    assert_eq!(redirected_voter(20, told, REMOVED).directory, None);
    // Only the agent knows that host 2 is gone.
    assert_eq!(redirected_voter(9, members(&[1, 3]), 1).directory, Some(members(&[1, 3])));
}

#[test]
fn outdated_member_does_not_bring_back_a_removed_host() {
    assert_eq!(redirected_voter(20, members(&[1, 2]), REMOVED).directory, Some(members(&[1, 2])));
}

#[test]
fn old_replica_does_not_bring_back_a_removed_host_after_a_restart() {
    // The replica has host 2, and the directory of a leader at revision 10 does not.
    for (revision, is_member) in [(9, false), (10, true)] {
        let mut agent = TestAgent::reopen(disk_of_voter(revision), Time(0), 2);
        agent.run(INSTANT);
        let ack = HeartbeatAck { members: members(&[1, HOST.0]), ..agent.ack(&agent.last_heartbeat()) };
        agent.acknowledge(1, ack);
        let mut agent = TestAgent::reopen(agent.disk, Time(0), 3);
        agent.run(secs(1));
        let has_host = |members: &[Member]| members.iter().any(|member| member.node == NodeId(2));
        assert_eq!(agent.directory.as_deref().map(has_host), Some(is_member), "with a replica at {revision}");
    }
}

#[test]
fn record_of_an_older_version_gets_the_revision_of_an_unchanged_directory() {
    let mut agent = TestAgent::with_first_heartbeat();
    let ack =
        HeartbeatAck { members: agent.disk.agent.members.clone(), ..agent.ack(&agent.last_heartbeat()) };
    assert_eq!(agent.acknowledge(1, ack).disk.agent.members_revision, Revision(10));
}

#[test]
fn voter_uses_the_addresses_of_its_agent_only_if_its_replica_is_older() {
    let told = vec![members(&[1]).remove(0), Member::at(NodeId(2), "moved:7001")];
    assert_eq!(redirected_voter(9, told.clone(), 2).directory.as_ref(), Some(&told));
    assert_eq!(redirected_voter(10, told, 2).directory, None);
}

#[test]
fn announcement_without_an_answer_is_repeated_each_half_minute() {
    let mut agent = TestAgent::running(to_run_with_policy(RestartPolicy::Never));
    agent.deliver(1, joined());
    let before = agent.join_targets().len();
    agent.run(secs(320));
    assert_eq!(agent.join_targets().len() - before, 10);
}

#[test]
fn joining_node_follows_a_redirect_to_another_member_at_once() {
    let mut agent = TestAgent::joining(&[1, 2, 3]);
    agent.run(INSTANT);
    agent.deliver(1, not_leader(Some(NodeId(3)), &[]));
    assert_eq!(agent.join_targets(), [1, 3]);
    agent.deliver(3, not_leader(None, &[]));
    agent.deliver(3, not_leader(Some(NodeId(3)), &[]));
    assert_eq!(agent.join_targets(), [1, 3]);
    agent.deliver(3, not_leader(Some(HOST), &[]));
    assert_eq!(agent.join_targets()[..2], [1, 3]);
    assert!(!agent.join_targets().contains(&HOST.0), "it cannot lead a cluster that it has not joined");
}

#[test]
fn joining_node_also_asks_members_from_answers() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    agent.deliver(1, not_leader(None, &[]));
    agent.run(SECOND);
    assert_eq!(agent.join_targets(), [1, 1]);
    assert_eq!(agent.directory, Some(members(&[1])));
    agent.deliver(1, not_leader(None, &[4, 5]));
    assert_eq!(agent.directory, Some(members(&[4, 5])));
    agent.run(secs(3));
    assert!(agent.join_targets().contains(&4) && agent.join_targets().contains(&5), "{:?}", agent.sent);
}

#[test]
fn joining_node_also_asks_discovered_members_and_publishes_new_addresses_once() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    agent.turn(Input::Discovered { members: members(&[4]) });
    assert_eq!(agent.directory.take(), Some(members(&[1, 4])));
    agent.expect_probe(Probe::FoundWhileJoining);
    agent.turn(Input::Discovered { members: members(&[4]) });
    assert_eq!(agent.directory.take(), None);
    agent.turn(Input::Discovered { members: vec![Member::at(NodeId(4), "moved:7001")] });
    assert_eq!(agent.directory.take().unwrap()[1].address, "moved:7001");
    agent.run(secs(3));
    assert!(agent.join_targets().contains(&4) && agent.join_targets().contains(&1));
}

/// A node with an invite of member 1, at the address of [`members`].
fn invited() -> TestAgent {
    let (mut agent, mut config) = (TestAgent::joining(&[1]), config(HOST.0, &[1]));
    config.peers[0].key = Some(key_of(1));
    let now = Now { boot: agent.now, wall: WallMs(0) };
    agent.node = Node::open(config, 1, Stored::default(), now).unwrap();
    agent
}

fn with_key(node: u64, address: &str) -> Member {
    Member { key: Some(key_of(node)), ..Member::at(NodeId(node), address) }
}

/// The entries of the directory to which the next requests to join go. Before each one, `from` names `named`.
fn asked_despite_redirects(agent: &mut TestAgent, from: u64, named: &[Member]) -> Vec<Member> {
    let mut asked = Vec::new();
    for _ in 0..20 {
        agent.deliver(from, Body::NotLeader { leader: None, members: named.to_vec() });
        agent.run(SECOND);
        let to = NodeId(*agent.join_targets().last().unwrap());
        asked.extend(agent.directory.iter().flatten().find(|member| member.node == to).cloned());
    }
    asked
}

#[test]
fn old_directory_hides_no_address_from_a_joining_node() {
    let mut agent = TestAgent::joining(&[1, 2]);
    agent.run(INSTANT).turn(Input::Discovered { members: vec![Member::at(NodeId(2), "found:7001")] });
    let asked = asked_despite_redirects(&mut agent, 1, &[Member::at(NodeId(2), "named:7001")]);
    for address in ["named:7001", "found:7001", &members(&[2])[0].address] {
        assert!(asked.contains(&Member::at(NodeId(2), address)), "{address} is not in {asked:?}");
    }
}

#[test]
fn joining_node_asks_a_member_that_only_one_of_two_old_directories_names() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    for _ in 0..8 {
        match *agent.join_targets().last().unwrap() {
            1 => agent.deliver(1, not_leader(None, &[1, 2, 3])).run(SECOND),
            2 => agent.deliver(2, not_leader(None, &[1, 2, 4])).run(SECOND),
            _ => agent.run(SECOND),
        };
    }
    let asked = agent.join_targets();
    assert!(asked.contains(&3) && asked.contains(&4), "{asked:?}");
}

#[test]
fn discovered_address_goes_before_a_large_old_directory() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT).deliver(1, not_leader(None, &(10..1_000).collect::<Vec<_>>()));
    let found = Member::at(NodeId(500), "found:7001");
    agent.turn(Input::Discovered { members: vec![found.clone()] });
    assert!(agent.run(SECOND * 2).join_targets().contains(&500));
    assert!(agent.directory.iter().flatten().any(|member| *member == found));
}

#[test]
fn joining_node_keeps_each_of_two_addresses_long_enough_to_connect() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT).turn(Input::Discovered { members: vec![Member::at(NodeId(1), "found:7001")] });
    agent.run(SECOND * 2);
    let addresses: Vec<_> = (0..14).map(|_| agent.run(SECOND).directory.clone().unwrap()).collect();
    let turns: Vec<_> = addresses.chunk_by(|one, next| one == next).map(<[_]>::len).collect();
    assert!(turns.len() > 3 && turns[1..turns.len() - 1].iter().all(|len| *len >= 3), "{turns:?}");
}

#[test]
fn joining_node_does_not_ask_a_member_that_the_last_redirect_has_dropped() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT).deliver(1, not_leader(None, &[1, 2, 3])).deliver(1, not_leader(None, &[1, 2]));
    let asked = agent.run(SECOND * 6).join_targets();
    assert!(asked.contains(&2) && !asked.contains(&3), "{asked:?}");
}

#[test]
fn joining_node_asks_its_peer_again_although_redirects_fill_its_queue() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    for first in [10_000, 20_000] {
        let named: Vec<_> = (first..first + 10_000).collect();
        agent.deliver(1, not_leader(None, &named));
    }
    agent.run(SECOND * 2);
    assert_eq!(agent.join_targets(), [1, 1, 20_000]);
}

#[test]
fn invited_node_asks_at_discovered_addresses_only_with_a_known_key() {
    let mut agent = invited();
    let named = [with_key(2, "named:7001")];
    agent.run(INSTANT).deliver(1, Body::NotLeader { leader: None, members: named.to_vec() });
    let found = [1, 2, 3].map(|node| Member::at(NodeId(node), "found:7001"));
    agent.turn(Input::Discovered { members: found.into() });
    let asked = asked_despite_redirects(&mut agent, 1, &named);
    assert!([1, 2].iter().all(|node| asked.contains(&with_key(*node, "found:7001"))), "{asked:?}");
    assert!(asked.iter().all(|member| member.key.is_some()), "{asked:?}");
    assert!(!agent.join_targets().contains(&3));
}

#[test]
fn invited_node_ignores_answers_in_the_name_of_a_leader_without_a_known_key() {
    let mut agent = invited();
    agent.run(INSTANT).deliver(1, not_leader(Some(NodeId(3)), &[]));
    agent.deliver(3, not_leader(Some(NodeId(4)), &[4]));
    assert_eq!(agent.join_targets(), [1, 3]);
}

#[test]
fn node_without_peers_joins_only_its_own_cluster() {
    assert!(Cluster::of(1).node(1).is_joined());
    let mut agent = TestAgent::joining(&[]);
    agent.run(secs(3));
    assert_eq!(agent.join_targets(), []);
}

/// A new process of a member that knows the members 1 to 3.
pub(crate) fn restarted() -> TestAgent {
    let agent = TestAgent::open();
    TestAgent::not_joined(agent.disk, agent.now, 2, &[])
}

#[test]
fn member_accepts_answers_to_a_join_only_from_its_own_cluster() {
    let mut agent = restarted();
    agent.run(INSTANT);
    assert_eq!(agent.join_targets(), [1]);
    for cluster in [OTHER_CLUSTER, NO_CLUSTER] {
        let redirect = not_leader(Some(NodeId(3)), &[3]);
        for answer in [joined(), refused(None), refused(Some(Level(9))), redirect] {
            agent.deliver_from_cluster(cluster, 1, answer);
        }
        let events = std::mem::take(&mut agent.events);
        let is_only_told = events.iter().all(|event| matches!(event, Event::OtherCluster { .. }));
        assert!(!agent.is_joined() && is_only_told, "{cluster:?} {events:?}");
    }
    agent.run(SECOND);
    assert_eq!(agent.join_targets(), [1, 2]);
    agent.deliver(2, joined());
    assert_eq!(agent.events, [Event::Joined]);
}

#[test]
fn without_keys_only_a_worker_with_a_lease_names_its_leader_to_an_unknown_member() {
    for (mut agent, named) in
        [(TestAgent::with_first_heartbeat(), None), (TestAgent::with_lease(), Some(NodeId(1)))]
    {
        let heartbeat = Body::Heartbeat(agent.last_heartbeat());
        for (from, expected) in [(2, Some(NodeId(1))), (8, named)] {
            let answer = agent.deliver(from, heartbeat.clone()).sent.pop();
            assert!(
                matches!(answer, Some((_, Body::NotLeader { leader, .. })) if leader == expected),
                "{answer:?}"
            );
        }
    }
}

#[test]
fn new_node_joins_only_the_configured_cluster() {
    for (configured, joined) in [(OTHER_CLUSTER, NO_CLUSTER), (CLUSTER, CLUSTER)] {
        let mut cluster = Cluster::of(1);
        cluster.add(2);
        cluster.crash(2);
        cluster.machines.get_mut(&2).unwrap().config.cluster = Some(configured);
        cluster.open(2);
        cluster.run(secs(3));
        assert_eq!(cluster.node(2).identity().cluster, joined);
    }
}

#[test]
fn host_stores_named_members_once_a_leader_confirms_them() {
    let mut agent = TestAgent::with_first_heartbeat();
    agent.deliver(2, Body::NotLeader { leader: None, members: members(&[1, 2, 3, 4]) });
    let merged = agent.directory.clone().unwrap();
    assert_ne!(agent.disk.agent.members, merged);
    let ack = HeartbeatAck { members: merged.clone(), ..agent.ack(&agent.last_heartbeat()) };
    assert_eq!(agent.acknowledge(1, ack).disk.agent.members, merged);
}

#[test]
fn joining_node_follows_only_three_redirects_at_once() {
    let mut agent = TestAgent::joining(&[1, 2, 3]);
    agent.run(INSTANT);
    for asked in [1, 2, 1, 2] {
        agent.redirect(asked, Some(3 - asked));
    }
    assert_eq!(agent.join_targets(), [1, 2, 1, 2]);
}

/// The others may still take a host for the leader after its restart.
#[test]
fn node_that_is_named_as_the_leader_asks_only_three_more_members_at_once() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT);
    for _ in 0..10 {
        agent.redirect(1, Some(HOST.0));
    }
    assert_eq!(agent.join_targets(), [1; 4]);
}

#[test]
fn redirect_does_not_make_a_joining_node_skip_a_peer() {
    let mut agent = TestAgent::joining(&[1, 2]);
    agent.run(INSTANT).redirect(1, Some(3)).run(secs(1));
    assert_eq!(agent.join_targets(), [1, 3, 2]);
}

/// Host 3 may have been removed, and still has its key.
#[test]
fn member_does_not_ask_a_host_that_only_its_first_redirect_has_named() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT).deliver(1, not_leader(None, &[1, 2, 3]));
    agent.deliver(1, Body::Joined { members: members(&[1, 2]) }).run(INSTANT);
    let before = agent.join_targets().len();
    agent.deliver(1, refused(None)).run(secs(6));
    let asked = &agent.join_targets()[before..];
    assert!(asked.contains(&2) && !asked.contains(&3), "{asked:?}");
}

#[test]
fn member_does_not_ask_itself_twice_in_a_row_while_its_directory_grows() {
    let disk = TestAgent::with_members(&[1, HOST.0]).disk;
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[]);
    agent.run(INSTANT);
    for _ in 0..3 {
        agent.deliver(1, not_leader(Some(HOST), &[]));
    }
    assert_eq!(agent.join_targets(), [1, 1], "every second request went to itself");
    agent.deliver(1, not_leader(None, &[2])).run(SECOND);
    assert_eq!(agent.join_targets(), [1, 1, 2]);
}
