//! Themes about clusters with several versions.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::repeat;
use crate::scenario::{Among, FaultKind, Scenario, Spread};

/// Old hosts that are upgraded one by one and sometimes downgraded, during leader changes,
/// partitions and joins.
pub(super) fn upgrades(scenario: &mut Scenario, rng: &mut Rng) {
    let cluster = &mut scenario.cluster;
    (cluster.voters, cluster.spares) = (cluster.voters.max(3), cluster.spares.max(2));
    let hosts = cluster.voters + cluster.workers + cluster.spares;
    cluster.old_hosts = rng.between(1, hosts);
    cluster.snapshot_every = rng.between(5, 100);
    let secs = (scenario.run.duration.as_millis() / 1_000).max(hosts);
    let short = Spread::millis(50, 3_000);
    repeat(scenario, FaultKind::Upgrade, Spread::millis(300, 1_000 * secs / hosts), short, Among::Any);
    repeat(scenario, FaultKind::Isolate, Spread::millis(2_000, 10_000), short, Among::Any);
    repeat(scenario, FaultKind::Crash, Spread::millis(1_000, 5_000), short, Among::Any);
    repeat(scenario, FaultKind::MemberAdd, Spread::millis(5_000, 20_000), short, Among::Any);
    repeat(scenario, FaultKind::Cordon, Spread::millis(3_000, 10_000), short, Among::Any);
    repeat(scenario, FaultKind::TransferLeader, Spread::millis(2_000, 8_000), short, Among::Any);
    if rng.ratio(1, 3) {
        // A tool upgrades all hosts at once, so their announcements wait behind each other in the log.
        (scenario.run.duration, scenario.disk.latency) = (Duration::from_secs(20), Spread::millis(5, 50));
        repeat(scenario, FaultKind::Upgrade, Spread::millis(1, 300), Spread::millis(1, 100), Among::Any);
    }
}
