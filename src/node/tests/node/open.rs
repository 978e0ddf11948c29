//! Checks of the configuration, the cluster's settings and the disk when a node opens.

use blixard_node::codec::MESSAGE_LEN_MAX;
use blixard_node::stored::EntryKind;

use crate::cluster::config;
use crate::prelude::*;

/// The disk of a new cluster, after a change of its configuration and settings.
fn first_disk(change: impl Fn(&mut NodeConfig, &mut Settings)) -> Result<Stored, String> {
    let (mut config, mut settings) = (config(1, &[]), Settings::default());
    change(&mut config, &mut settings);
    bootstrap(&config, &settings, ClusterId(7), 1).map_err(|error| error.to_string())
}

/// Checks that the change is refused for this reason, or accepted if there is none.
fn check(reason: &str, change: impl Fn(&mut NodeConfig, &mut Settings)) {
    let refused = first_disk(change).err();
    assert_eq!(refused, (!reason.is_empty()).then(|| format!("bad configuration: {reason}")));
}

#[test]
fn invalid_configuration_is_refused() {
    check("", |_, _| {});
    check("a node's id must not be 0", |config, _| config.id = NodeId(0));
    let times = "the tick must be longer than 0, and an election longer than a heartbeat";
    check(times, |config, _| config.raft.tick = Duration::ZERO);
    check(times, |config, _| config.raft.heartbeat_ticks = 0);
    check(times, |config, _| config.raft.election_ticks = config.raft.heartbeat_ticks);
    check(times, |config, _| config.raft.election_ticks = config.raft.heartbeat_ticks - 1);
    check("", |config, _| config.raft.election_ticks = config.raft.heartbeat_ticks + 1);
    check("", |config, _| config.raft.election_ticks = 10_000);
    check("election_ticks 10001 must be at most 10000", |config, _| config.raft.election_ticks = 10_001);
    let sizes = "chunk_bytes, snapshot_every and inflight_max must not be 0";
    check(sizes, |config, _| config.raft.chunk_bytes = 0);
    check(sizes, |config, _| config.raft.snapshot_every = 0);
    check(sizes, |config, _| config.raft.inflight_max = 0);
    let bytes = "uncommitted_bytes_max must be above append_bytes_max";
    check(bytes, |config, _| config.raft.uncommitted_bytes_max = config.raft.append_bytes_max);
    check(bytes, |config, _| config.raft.uncommitted_bytes_max = config.raft.append_bytes_max - 1);
    check("", |config, _| config.raft.uncommitted_bytes_max = config.raft.append_bytes_max + 1);
}

/// The node joins the appends that wait for a follower, and a receiver refuses larger messages.
#[test]
fn all_appends_in_flight_must_fit_into_one_message() {
    assert!(2 * RaftConfig::default().appends_bytes_max() <= MESSAGE_LEN_MAX as u64);
    for (bytes, inflight, fits) in
        [(1 << 20, 32, true), (1 << 20, 33, false), ((1 << 20) + 1, 32, false), (8, usize::MAX, false)]
    {
        let reason =
            format!("append_bytes_max {bytes} times inflight_max {inflight} must be at most 33554432");
        check(if fits { "" } else { &reason }, |config, _| {
            (config.raft.append_bytes_max, config.raft.inflight_max) = (bytes, inflight);
        });
    }
}

/// The label that announces the feature level counts too. Without space for it, a host could not be
/// upgraded.
#[test]
fn host_can_have_one_label_less_than_the_maximum() {
    for (count, reason) in
        [(VmSpec::REQUIRES_LEN_MAX - 1, ""), (VmSpec::REQUIRES_LEN_MAX, "65 labels: at most 64")]
    {
        check(reason, |config, _| {
            config.host.labels = (0..count).map(|number| (number.to_string(), String::new())).collect();
        });
    }
}

#[test]
fn invalid_settings_are_refused() {
    for voters in 0..=9 {
        let valid = [1, 3, 5, 7].contains(&voters);
        let reason = format!("voters_max is {voters}: use 1, 3, 5 or 7");
        check(if valid { "" } else { &reason }, |_, settings| settings.voters_max = voters);
    }
    for (ttl, reason) in [
        (1_000, ""),
        (2_000, ""),
        (999, "lease_ttl is 999ms: use at least 1s and at most 86400s"),
        (1, "lease_ttl is 1ms: use at least 1s and at most 86400s"),
    ] {
        check(reason, |_, settings| settings.lease_ttl = millis(ttl));
    }
    let sessions = "sessions_max and answers_max must not be 0";
    check(sessions, |_, settings| settings.sessions_max = 0);
    check(sessions, |_, settings| settings.answers_max = 0);
    let bytes = "specs_bytes_max and host_bytes_max must not be 0";
    check(bytes, |_, settings| settings.specs_bytes_max = 0);
    check(bytes, |_, settings| settings.host_bytes_max = 0);
}

#[test]
fn first_disk_belongs_to_a_cluster_with_one_voter() {
    let refused = bootstrap(&config(1, &[]), &Settings::default(), ClusterId(0), 1).unwrap_err();
    assert_eq!(refused.to_string(), "bad configuration: a cluster's id must not be 0");
    let disk = first_disk(|_, _| {}).unwrap();
    let identity = disk.identity.unwrap();
    assert_eq!((identity.cluster, identity.node), (ClusterId(7), NodeId(1)));
    assert_ne!(identity.incarnation, Incarnation(0));
    assert_eq!(disk.snapshot.unwrap().membership.voters, [NodeId(1)]);
}

/// A joining or restarted node is checked in the same way as the first one.
#[test]
fn node_opens_only_its_own_disk_and_with_a_valid_configuration() {
    let open = |config: &NodeConfig, disk| Node::open(config.clone(), 1, disk, Now::default());
    let valid = config(2, &[1]);
    assert!(open(&valid, Stored::default()).is_ok());
    let refused = open(&NodeConfig { id: NodeId(0), ..valid.clone() }, Stored::default()).unwrap_err();
    assert_eq!(refused.code(), "BLX-NODE-003");
    assert_eq!(refused.to_string(), "bad configuration: a node's id must not be 0");
    let identity = Identity { cluster: ClusterId(7), node: NodeId(3), incarnation: Incarnation(5) };
    let refused = open(&valid, Stored { identity: Some(identity), ..Stored::default() }).unwrap_err();
    assert_eq!(refused, OpenError::WrongNode { stored: NodeId(3), configured: NodeId(2) });
    assert_eq!(refused.code(), "BLX-NODE-001");
    assert_eq!(OpenError::Corrupt { reason: String::new() }.code(), "BLX-NODE-002");
}

#[test]
fn probes_record_uncommitted_entries_and_a_joint_configuration_on_disk() {
    let hits = |disk: &Stored| {
        let node = Node::open(config(1, &[]), 1, disk.clone(), Now::default()).unwrap();
        (node.probes().has(Probe::ReopenedWithTail), node.probes().has(Probe::ReopenedInJoint))
    };
    let disk = first_disk(|_, _| {}).unwrap();
    assert_eq!(hits(&disk), (false, false));
    let entry = |index| LogEntry { index, term: 1, kind: EntryKind::Command, data: bytes::Bytes::new() };
    let mut longer = disk.clone();
    longer.entries = vec![entry(2), entry(3)];
    for (commit, uncommitted) in [(1, true), (2, true), (3, false)] {
        longer.hard_state.commit = commit;
        assert_eq!(hits(&longer), (uncommitted, false), "commit {commit}");
    }
    let mut joint = disk;
    joint.snapshot.as_mut().unwrap().membership.voters_outgoing = vec![NodeId(1)];
    assert_eq!(hits(&joint), (false, true));
}
