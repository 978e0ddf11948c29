//! Small changes of a scenario, for the guided search.
//!
//! They leave the timing of Raft, leases, network and disks alone. Those settings depend on each other, and with a
//! wrong mix of them no cluster could recover.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use crate::scenario::{Fault, Scenario, Spread, Trigger};

/// The most `[[fault]]` tables that mutations add up to.
const FAULTS_MAX: usize = 12;

/// Settings that can be taken from another scenario. A name with a dot at its end stands for a section.
const SPLICED: [&[&str]; 5] = [
    &["workload."],
    &["hypervisor."],
    &["buggify."],
    &[
        "cluster.voters",
        "cluster.workers",
        "cluster.old_hosts",
        "cluster.sessions_max",
        "cluster.answers_max",
    ],
    &["cluster.snapshot_every", "cluster.keep_entries", "cluster.host_bytes_max", "cluster.specs_bytes_max"],
];

/// Settings of those sections that stay, because the timing depends on them.
const KEPT: [&str; 5] = [
    "workload.payload_bytes_max",
    "workload.vms",
    "workload.operations_per_second",
    "workload.timeout",
    "hypervisor.kill",
];

/// `parent` with a few changes, some of them taken from `donor`. The result is valid.
#[must_use]
pub fn mutate(parent: &Scenario, donor: &Scenario, rng: &mut Rng) -> Scenario {
    let mut child = parent.clone();
    // Without faults, a scenario promises that no VM is ever frozen. That holds only for its own load.
    for _ in 0..if parent.is_calm() { 0 } else { rng.between(0, 3) } {
        let mut next = child.clone();
        change(&mut next, donor, rng);
        if next.is_valid() && !next.is_calm() {
            child = next;
        }
    }
    child
}

fn change(scenario: &mut Scenario, donor: &Scenario, rng: &mut Rng) {
    let faults = &mut scenario.faults;
    match rng.below(10) {
        0 => faults.retain(|_| rng.ratio(1, 2)),
        1 | 2 if faults.len() < FAULTS_MAX => faults.extend(rng.pick(&donor.faults).cloned()),
        3..=5 if !faults.is_empty() => {
            let other = rng.pick(faults).and_then(|other| other.aim);
            let place = rng.below(faults.len() as u64) as usize;
            faults[place] = changed_fault(faults[place].clone(), other, rng).normalized();
        }
        6 => scenario.run.duration = Duration(scenario.run.duration.0 / 2).max(Duration::from_secs(8)),
        _ => splice(scenario, donor, rng),
    }
}

/// A fault that is repeated more often, lasts longer or shorter, is moved to a trigger, or joins the `other` fault
/// at its trigger.
fn changed_fault(mut fault: Fault, other: Option<Trigger>, rng: &mut Rng) -> Fault {
    match rng.below(4) {
        0 => fault.every = fault.every.map(|every| scaled(every, (1, 3), 200)),
        1 => fault.lasts = scaled(fault.lasts, if rng.ratio(1, 2) { (1, 4) } else { (3, 1) }, 1),
        2 if other.is_some() => fault.aim = other,
        _ => {
            (fault.aim, fault.within) =
                (rng.pick(Trigger::ALL).copied(), Spread::millis(0, 1 << rng.below(9)));
        }
    }
    fault
}

fn scaled(spread: Spread, (times, by): (u64, u64), min_ms: u64) -> Spread {
    let scale = |span: Duration| (span.as_millis() * times / by).clamp(min_ms, 30_000);
    Spread::millis(scale(spread.min), scale(spread.max))
}

/// Takes about half of a group of settings from `donor`.
fn splice(scenario: &mut Scenario, donor: &Scenario, rng: &mut Rng) {
    let group = SPLICED[rng.below(SPLICED.len() as u64) as usize];
    let is_in_group = |path: &str| {
        group.iter().any(|name| path == *name || (name.ends_with('.') && path.starts_with(name)))
    };
    let salt = rng.u64();
    let is_drawn = |path: &str| blixard_node::state::hash::hash_of(&(salt, path)) & 1 == 0;
    scenario.copy(donor, |path| is_in_group(path) && !KEPT.contains(&path) && is_drawn(path));
}
