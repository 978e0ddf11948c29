//! Small changes of a scenario, for the guided search.
//!
//! They leave the timing of Raft, leases, network and disks alone. Those settings depend on each other, and with a
//! wrong mix of them no cluster could recover.

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use crate::scenario::{Fault, Scenario, Spread, Trigger};

/// The most `[[fault]]` tables that mutations add up to.
const FAULTS_MAX: usize = 24;

/// A change of a scenario. It may take parts of the second one.
type Mutation = fn(&mut Scenario, &Scenario, &mut Rng);

/// The name for a scenario that only gets another seed.
pub const UNCHANGED: &str = "new seed";

/// The name for a scenario that does not allow the drawn mutation. It only gets another seed, too. It is counted
/// apart, so that all mutations are compared on the same parents.
const REFUSED: &str = "mutation refused";

/// All mutations. `explore` counts for each how often it improves the corpus.
const MUTATIONS: &[(&str, Mutation)] = &[
    (UNCHANGED, |_, _, _| {}),
    ("another fault", |scenario, donor, rng| scenario.faults.extend(rng.pick(&donor.faults).cloned())),
    ("fault repeated", |scenario, _, rng| {
        change_fault(scenario, rng, |fault| {
            fault.every = fault.every.map(|every| scaled(every, (1, 3), 200));
        });
    }),
    ("fault length", |scenario, _, rng| {
        let factor = if rng.ratio(1, 2) { (1, 4) } else { (3, 1) };
        change_fault(scenario, rng, |fault| fault.lasts = scaled(fault.lasts, factor, 1));
    }),
    ("fault moved", move_fault),
];

/// `parent` with one change, and the name of that change. The result is valid.
#[must_use]
pub fn mutate(parent: Scenario, donor: &Scenario, rng: &mut Rng) -> (&'static str, Scenario) {
    let (mut child, (name, change)) = (parent.clone(), MUTATIONS[rng.below(MUTATIONS.len() as u64) as usize]);
    change(&mut child, donor, rng);
    // These scenarios promise that VMs are not down for long. That holds only for their own load and faults.
    let is_fixed = parent.is_calm() || child.is_calm() || parent.run.downtime_max > Duration::ZERO;
    let is_crowded = child.faults.len() > FAULTS_MAX.max(parent.faults.len());
    if is_fixed || is_crowded || !child.is_valid() { (REFUSED, parent) } else { (name, child) }
}

fn change_fault(scenario: &mut Scenario, rng: &mut Rng, change: impl FnOnce(&mut Fault)) {
    let place = rng.below(scenario.faults.len().max(1) as u64) as usize;
    if let Some(fault) = scenario.faults.get_mut(place) {
        change(fault);
        *fault = fault.clone().normalized();
    }
}

/// Moves a fault to the trigger of another one, or to any.
fn move_fault(scenario: &mut Scenario, _: &Scenario, rng: &mut Rng) {
    let aim = rng.pick(&scenario.faults).and_then(|other| other.aim).or(rng.pick(Trigger::ALL).copied());
    let within = Spread::millis(0, 1 << rng.below(9));
    change_fault(scenario, rng, |fault| (fault.aim, fault.within) = (aim, within));
}

fn scaled(spread: Spread, (times, by): (u64, u64), min_ms: u64) -> Spread {
    let scale = |span: Duration| (span.as_millis() * times / by).clamp(min_ms, 30_000);
    Spread::millis(scale(spread.min), scale(spread.max))
}
