//! Runs that have found a bug before. A change of the node also changes the runs, so a seed may no
//! longer lead to the same situation. Bugs with a simple cause have a test in
//! `src/node/tests/node/`, too.

use std::sync::Mutex;

use blixard_sim::cluster::Blixard;
use blixard_sim::engine::SystemUnderTest as _;
use blixard_sim::output;
use blixard_sim::scenario::{Outcome, Scenario};

use crate::{load, load_all, root};

/// Scenario, seed, and the bug that was found.
const FOUND: [(&str, u64, &str); 23] = [
    ("hypervisor", 16, "two leaders in a term: the commit index of a membership change was not durable"),
    ("hypervisor", 41, "the same"),
    ("everything", 50, "the same"),
    ("disk", 63, "the same, seen as a leader without a committed entry"),
    ("churn", 227, "panic: a proposal between ready and advance of raft-rs"),
    ("churn", 1288, "the same"),
    ("elections", 1280, "the same"),
    ("everything", 1054, "the same"),
    ("calm", 42, "a worker never learned the members, so it could not reach the leader"),
    ("partition", 1, "a demoted voter kept asking a leader that had left the cluster"),
    ("isolate-leader", 13, "the same"),
    ("leases", 1250, "two agents believed each other's outdated information about the leader"),
    ("everything", 2067, "a host that an earlier leader had added was never marked lost"),
    ("everything", 12_000, "the same"),
    ("everything", 10_530, "a stop waited for a preparation whose answer was lost"),
    ("hypervisor", 23, "simulator: a pause of a dead process never ended"),
    ("everything", 29, "the same"),
    ("hypervisor", 21, "an agent repeated a stop that the hypervisor does not support, without end"),
    ("hypervisor", 145, "no recovery, until agents listed their VMs before the first report"),
    ("everything", 57, "no recovery, until the commit index was durable"),
    ("leases", 17, "an agent without a leader never asked the members that knew the leader"),
    ("churn", 10_520, "simulator: a removed member lost its disk while it still voted"),
    ("slow-links", 211, "simulator: a checker took a part with secrets for too small"),
];

fn holds(scenario: &Scenario, seed: u64, found: &str) {
    let report = Blixard::default().run(scenario, seed, None);
    let (name, is_beyond_limits) = (&scenario.name, scenario.expect.outcome == Outcome::Inconclusive);
    assert_eq!(
        report.outcome,
        if is_beyond_limits { Outcome::Inconclusive } else { Outcome::Held },
        "found before: {found}\n{}",
        output::summary(&report, &format!("scenarios/{name}.toml"), &[])
    );
}

#[test]
fn bugs_found_by_shipped_scenarios_do_not_return() {
    for (name, seed, found) in FOUND {
        holds(&load(&root().join(format!("scenarios/{name}.toml"))), seed, found);
    }
}

/// Random scenarios that have found a bug. Their names end with the seed, and their descriptions
/// explain the bug.
#[test]
fn bugs_found_by_random_scenarios_do_not_return() {
    let scenarios = Mutex::new(load_all("tests/regressions"));
    let run_all = || {
        for scenario in std::iter::from_fn(|| scenarios.lock().unwrap().pop()) {
            let seed = scenario.name.rsplit('-').next().and_then(|seed| seed.parse().ok());
            holds(&scenario, seed.expect("the name ends with the seed"), &scenario.description);
        }
    };
    // Alone, it takes longer than all other tests of this binary.
    std::thread::scope(|scope| {
        scope.spawn(run_all);
        run_all();
    });
}

/// Found by proptest. The simulator did not know the members of a cluster that had never changed
/// them, and removed the only voter for good.
#[test]
fn cluster_with_one_voter_keeps_its_leader() {
    let mut scenario = Scenario { name: "one-voter".into(), ..Scenario::default() };
    scenario.cluster.voters = 1;
    scenario.cluster.workers = 1;
    scenario.cluster.snapshot_every = 20;
    scenario.workload.clients = 1;
    scenario.workload.operations_per_second = 1;
    scenario.workload.vms = 1;
    holds(&scenario, 10_103_144_259_410_187_487, "no leader");
}

/// The search mutates these scenarios. Shrinking can leave a limit that only the original run meets.
#[test]
fn regressions_allow_the_usual_time_for_the_recovery() {
    let usual = blixard_node::time::Duration::from_secs(120);
    for scenario in load_all("tests/regressions") {
        assert!(scenario.run.liveness >= usual, "remove run.liveness from {}", scenario.name);
    }
}
