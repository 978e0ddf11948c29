//! Which refusals a node believes.

use crate::agent_fixture::{HOST, INSTANT, TestAgent, run, running, to_run_with_policy};
use crate::agent_joins::{
    NO_CLUSTER, OTHER_CLUSTER, disk_of_voter, joined, not_leader, redirected_voter, refused, refused_event,
    restarted,
};
use crate::cluster::members;
use crate::prelude::*;

fn no_invite() -> Body {
    let reason = "a new node needs an invite: run \"blixard cluster invite\" on a member, and start this node with the \
                  command that it prints";
    Body::Refused { reason: reason.into(), below: None }
}

fn below_level() -> Event {
    Event::BelowLevel { cluster: Level(9), own: Level::NEWEST }
}

#[test]
fn refused_node_stores_no_members_of_a_late_welcome() {
    let mut agent = TestAgent::joining(&[1]);
    agent.run(INSTANT).deliver(1, refused(None));
    agent.deliver(1, Body::Joined { members: members(&[1, 3, 4]) });
    assert!(!agent.is_joined());
    assert_eq!(agent.disk.agent.members, []);
}

#[test]
fn refused_node_stops_asking() {
    let mut agent = TestAgent::joining(&[1, 2]);
    agent.run(INSTANT);
    agent.deliver(1, refused(None));
    assert_eq!(agent.events, [refused_event()]);
    agent.run(secs(5));
    assert_eq!(agent.join_targets(), [1]);
    agent.deliver(2, refused(None));
    assert_eq!(agent.events, [refused_event()], "a second refusal is not reported");
}

/// The host of a VM that has ended for good was removed while it was down.
#[test]
fn removed_host_with_an_ended_vm_is_refused() {
    let mut agent = TestAgent::running(to_run_with_policy(RestartPolicy::Never));
    agent.set_running([]).vm_exits(run(1, 1), Exit::Crashed, "").run(SECOND);
    agent.new_requests();
    agent.leader = None;
    agent.deliver(1, refused(None));
    for _ in 0..4 {
        agent.run(SECOND + INSTANT);
        let asked = *agent.join_targets().last().expect("it asks again");
        agent.deliver(asked, refused(None));
    }
    agent.run(secs(5));
    assert_eq!(agent.events.last(), Some(&refused_event()));
}

#[test]
fn refusal_ends_a_member_only_if_the_next_one_confirms_it() {
    for (below, event) in [(None, refused_event()), (Some(Level(9)), below_level())] {
        let mut agent = restarted();
        agent.run(INSTANT);
        agent.deliver(1, refused(below)).run(INSTANT);
        assert_eq!((agent.join_targets(), agent.events.len()), (vec![1, 2], 0));
        agent.expect_probe(Probe::RefusalUnconfirmed);
        agent.deliver(2, refused(below));
        if below.is_none() {
            assert_eq!(agent.events, [], "its VMs end first");
            agent.set_running([running(1, 1)]).run(SECOND * 2).expect_requests(["kill 1/1"]);
            assert_eq!(agent.events, []);
            agent.complete(Ok(Done::Stopped)).set_running([]).run(SECOND * 2);
        }
        assert_eq!(agent.events, [event]);
    }
}

#[test]
fn member_that_is_too_old_reports_the_lower_of_two_levels() {
    for levels in [[9, 115_566], [115_566, 9]] {
        let mut agent = restarted();
        for (from, level) in [1, 2].into_iter().zip(levels) {
            agent.run(INSTANT).deliver(from, refused(Some(Level(level))));
        }
        assert_eq!(agent.events, [below_level()], "{levels:?}");
    }
}

#[test]
fn removal_does_not_confirm_a_feature_level() {
    let mut agent = restarted();
    agent.run(INSTANT).deliver(1, refused(None));
    agent.run(INSTANT).deliver(2, refused(Some(Level(9))));
    assert_eq!((agent.join_targets(), agent.events), (vec![1, 2], vec![]));
}

#[test]
fn without_keys_a_redirect_confirms_the_refusal_of_its_leader() {
    for (leader, listed, confirms) in
        [(1, &[1, 2][..], true), (3, &[1, 2, 3], false), (1, &[1, 2, HOST.0], false), (1, &[], false)]
    {
        let redirect = not_leader(Some(NodeId(leader)), listed);
        assert_eq!(is_ended_by(redirect, secs(10)), confirms, "to {leader}, with {listed:?}");
    }
}

/// Whether a member that has run for `age` ends, if host 1 refuses it and host 2 then gives this answer.
fn is_ended_by(answer: Body, age: Duration) -> bool {
    let mut agent = restarted();
    agent.run(age + INSTANT);
    for (from, body) in [(1, refused(None)), (2, answer)] {
        while agent.join_targets().last() != Some(&from) {
            agent.run(SECOND);
        }
        agent.deliver(from, body).run(INSTANT);
    }
    agent.disk.agent.must_end_runs
}

#[test]
fn directory_without_a_new_member_does_not_confirm_its_refusal() {
    for answer in [no_invite(), not_leader(Some(NodeId(1)), &[1, 2])] {
        assert!(!is_ended_by(answer.clone(), secs(5)), "{answer:?}");
        assert!(is_ended_by(answer.clone(), secs(10)), "{answer:?}");
    }
    assert!(is_ended_by(refused(None), Duration::ZERO), "a record of the removal counts at once");
}

#[test]
fn refusals_of_a_single_member_do_not_end_others() {
    let mut agent = restarted();
    for _ in 0..10 {
        agent.run(SECOND);
        agent.deliver(1, refused(None));
    }
    assert!(agent.join_targets().iter().filter(|asked| **asked == 1).count() > 2);
    // It names another member, which may be itself.
    agent.deliver(1, not_leader(None, &[8]));
    for _ in 0..10 {
        agent.run(SECOND);
        agent.deliver(1, refused(None)).deliver(8, refused(None));
    }
    assert!(agent.join_targets().contains(&8));
    assert_eq!(agent.events, []);
}

#[test]
fn member_that_is_welcome_survives_any_number_of_refusals() {
    let mut agent = TestAgent::with_lease();
    for _ in 0..10 {
        for faulty in [2, 3, 2, 2] {
            agent.deliver(faulty, refused(None)).deliver(faulty, refused(Some(Level(9))));
        }
        let before = agent.join_targets().len();
        agent.run(SECOND);
        assert_eq!(agent.join_targets()[before..], [1], "it asks its leader");
        agent.deliver(1, joined());
    }
    assert_eq!(agent.events, [Event::Joined]);
    let asked = agent.join_targets().len();
    agent.run(secs(5));
    assert_eq!(agent.join_targets().len(), asked);
}

#[test]
fn joining_node_accepts_a_refusal_from_any_cluster() {
    for (cluster, answer, events) in [
        (NO_CLUSTER, joined(), vec![]),
        (OTHER_CLUSTER, refused(Some(Level(9))), vec![below_level()]),
        (OTHER_CLUSTER, refused(None), vec![refused_event()]),
    ] {
        let mut agent = TestAgent::joining(&[1]);
        agent.deliver_from_cluster(cluster, 1, answer);
        assert!(!agent.is_joined());
        assert_eq!(agent.events, events);
    }
}

/// Two members have missed that this one joined.
#[test]
fn member_that_is_asked_for_an_invite_stays() {
    let mut agent = TestAgent::with_lease();
    agent.run(secs(10));
    agent.deliver(1, refused(None));
    for _ in 0..4 {
        agent.run(SECOND + INSTANT);
        let asked = *agent.join_targets().last().expect("it asks again");
        agent.deliver(asked, no_invite());
    }
    assert!(!agent.events.iter().any(|event| matches!(event, Event::Refused { .. })), "{:?}", agent.events);
}

/// The member asks all members in turn, including itself.
#[test]
fn own_answer_does_not_cancel_a_refusal() {
    let before = TestAgent::with_members(&[1, HOST.0, 2]);
    let mut agent = TestAgent::not_joined(before.disk, before.now, 2, &[]);
    // After this answer to its heartbeat, the member knows no leader.
    agent.run(INSTANT).deliver(1, not_leader(None, &[]));
    agent.deliver(1, refused(Some(Level(9))));
    assert_eq!(agent.join_targets(), [1], "its second request went to itself");
    agent.run(SECOND + INSTANT);
    assert_eq!((agent.join_targets(), agent.events.len()), (vec![1, 2], 0));
    agent.deliver(2, refused(Some(Level(9))));
    assert_eq!(agent.events, [below_level()]);
}

#[test]
fn member_warns_once_if_a_single_member_keeps_refusing_its_level() {
    let before = TestAgent::with_members(&[1, HOST.0, 2]);
    let mut agent = TestAgent::not_joined(before.disk, before.now, 2, &[]);
    for _ in 0..10 {
        agent.run(SECOND).deliver(1, refused(Some(Level(9))));
    }
    assert_eq!(agent.events, [Event::MayBeBelowLevel { from: NodeId(1), cluster: Level(9) }]);
}

/// Host 2 was removed too, so it never learns of a leader.
#[test]
fn removal_is_confirmed_although_another_host_knows_no_leader() {
    let before = TestAgent::with_members(&[1, 2, 3, HOST.0]);
    let mut agent = TestAgent::not_joined(before.disk, before.now, 2, &[]);
    for _ in 0..10 {
        agent.run(SECOND).deliver(2, not_leader(None, &[]));
        for member in [1, 3, 1] {
            agent.deliver(member, refused(None));
        }
    }
    assert!(agent.disk.agent.must_end_runs, "{:?}", agent.join_targets());
}

#[test]
fn single_refusal_does_not_count_after_the_member_has_learned_of_others() {
    let before = TestAgent::with_members(&[1, HOST.0]);
    let mut agent = TestAgent::not_joined(before.disk, before.now, 2, &[]);
    agent.run(INSTANT);
    let ack = agent.ack(&agent.last_heartbeat());
    agent.acknowledge(1, HeartbeatAck { members: crate::cluster::members(&[1, 2, HOST.0]), ..ack });
    agent.deliver(1, refused(Some(Level(9))));
    assert!(!agent.events.contains(&below_level()), "{:?}", agent.events);
}

/// All members that it knows may have been replaced.
#[test]
fn member_asks_a_configured_peer_after_a_refusal_that_nobody_confirms() {
    let disk = TestAgent::with_members(&[1, 2]).disk;
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[3]);
    agent.run(INSTANT).deliver(2, refused(None)).run(secs(5));
    assert!(agent.join_targets().contains(&3), "{:?}", agent.join_targets());
}

#[test]
fn refusal_for_a_level_does_not_count_towards_a_removal() {
    for level in [Level::NEWEST, Level(9)] {
        let before = TestAgent::open();
        let mut agent = TestAgent::not_joined(before.disk, before.now, 2, &[]);
        agent.running = Some(Vec::new());
        agent.run(INSTANT).deliver(1, refused(Some(level))).run(SECOND + INSTANT);
        let asked = *agent.join_targets().last().expect("it asks again");
        assert_ne!(asked, 1);
        agent.deliver(asked, refused(None)).run(millis(20));
        assert_eq!(agent.events, [], "{level}");
    }
}

#[test]
fn refusal_of_the_only_member_in_the_directory_does_not_count_if_the_replica_has_more() {
    let mut disk = disk_of_voter(20);
    disk.agent.members = members(&[1]);
    let mut agent = TestAgent::not_joined(disk, Time(0), 2, &[]);
    agent.run(INSTANT).deliver(1, refused(Some(Level(9)))).run(INSTANT);
    assert!(!agent.events.contains(&below_level()), "{:?}", agent.events);
    assert_eq!(agent.join_targets(), [1, 2]);
}

#[test]
fn refusal_of_a_member_in_the_replica_counts_although_a_redirect_has_named_it() {
    let mut agent = redirected_voter(20, members(&[1]), 2);
    agent.run(INSTANT).deliver(2, refused(Some(Level(9))));
    assert_eq!(agent.run(secs(2) + INSTANT).join_targets().last(), Some(&1));
    agent.deliver(1, refused(Some(Level(9))));
    assert!(agent.events.contains(&below_level()), "{:?}", agent.events);
}
