//! Commands that have no effect because an earlier entry of the log has changed the state.

use crate::cluster::Cluster;
use crate::prelude::*;

/// Three nodes with a VM on `host`, which is the only one without a cordon.
fn with_vm() -> (Cluster, u64, u64) {
    let (mut cluster, leader, [host, other]) = Cluster::three();
    for cordoned in [leader, other] {
        cluster.write(cordon(cordoned, "")).unwrap();
    }
    cluster.run_vm("web", spec());
    let [(running_on, _)] = cluster.running()[..] else { panic!("{:?}", cluster.running()) };
    assert_eq!(running_on, host);
    (cluster, leader, host)
}

#[test]
fn vm_that_is_stopped_before_its_assignment_is_applied_stays_stopped() {
    let (mut cluster, leader, host) = with_vm();
    cluster.crash(host);
    cluster.run(secs(20));
    // The leader proposes the assignment before it applies the stop.
    cluster.write_at(leader, uncordon(leader));
    cluster.run(millis(1));
    cluster.write_at(leader, stop("web"));
    assert!(!cluster.has(leader, Probe::AssignmentOutdated));
    cluster.run(secs(2));
    assert!(cluster.has(leader, Probe::AssignmentOutdated));
    assert!(cluster.running().iter().all(|(at, _)| *at == host));
}

#[test]
fn report_of_a_host_that_is_marked_lost_before_it_is_applied_is_ignored() {
    let (mut cluster, leader, host) = with_vm();
    let (_, run) = cluster.running()[0];
    cluster.isolate(host);
    cluster.run_until(|cluster| {
        let view = cluster.node(leader).consensus();
        view.last_index > view.applied
    });
    assert!(!cluster.state(leader).hosts[&NodeId(host)].lost);
    let generation = cluster.vm("web").unwrap().generation;
    let (phase, reason) = (Phase::Failed, "too late".to_owned());
    let report = VmReport { run, generation, phase, reason, restarts: 0, artifact: None, health: None };
    let heartbeat = Heartbeat { reports: vec![report], ..cluster.heartbeat_of(host) };
    cluster.turn(leader, cluster.message_from(host, Body::Heartbeat(heartbeat)));
    cluster.run(SECOND);
    assert!(cluster.state(leader).hosts[&NodeId(host)].lost);
    assert_eq!(cluster.vm("web").unwrap().phase, Phase::Lost);
    assert!(cluster.has(leader, Probe::ReportOutdated));
}
