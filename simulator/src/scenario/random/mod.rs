//! Random scenarios: cluster, workload, conditions and faults are drawn from the seed.
//!
//! Each feature is off in half of the seeds. A feature that is always on would hide bugs that only
//! show without it (Groce et al., "Swarm Testing", ISSTA 2012).

mod mutation;
mod themes;

use std::borrow::Cow;

use blixard_node::rng::Rng;
use blixard_node::time::Duration;

pub use mutation::{UNCHANGED, mutate};

use crate::scenario::{
    Among, Chance, Cluster, CrashPoint, Fault, FaultKind, Scenario, Spread, Swarm, Trigger, When,
};

/// The name for random scenarios on the command line.
pub const NAME: &str = "swarm";

/// The parts of a scenario that can be drawn: its sections, and the faults of the kinds that it
/// does not contain. Each has its own random stream, by its position.
pub(super) const PARTS: [&str; 10] =
    ["cluster", "run", "workload", "network", "disk", "clock", "process", "hypervisor", "faults", "buggify"];

/// The random stream of the first part. The simulation uses others.
const STREAM: u64 = 0x5157_4152_4d00;

/// The random stream of themes.
const THEMES: u64 = STREAM - 1;

/// A scenario whose parts are all drawn.
#[must_use]
pub fn whole() -> Scenario {
    Scenario {
        name: NAME.into(),
        description: "Drawn whole from its seed.".into(),
        swarm: Swarm { draw: PARTS.iter().map(|part| (*part).to_owned()).collect() },
        ..Scenario::default()
    }
}

/// The random scenario of a seed. It changes only when the definitions of the settings or this
/// module do.
#[must_use]
pub fn draw(seed: u64) -> Scenario {
    resolve(&whole(), seed).into_owned()
}

/// The scenario as `seed` runs it: the parts in its `[swarm]` table are drawn, the others stay as
/// written. Nothing in the result is left to draw.
#[must_use]
pub fn resolve(scenario: &Scenario, seed: u64) -> Cow<'_, Scenario> {
    if !scenario.is_random() {
        return Cow::Borrowed(scenario);
    }
    let mut drawn = without_theme(scenario, seed);
    apply_theme(&mut drawn, scenario, seed);
    Cow::Owned(drawn)
}

impl Scenario {
    /// Whether a part is drawn from the seed.
    #[must_use]
    pub fn is_random(&self) -> bool {
        !self.swarm.draw.is_empty()
    }

    /// Fixes a setting such as `cluster.storage`, so that it is not drawn.
    pub fn fix(&mut self, path: &str) {
        self.swarm.draw.retain(|drawn| drawn != path);
        if self.draws(path) {
            self.fixed.insert(path.to_owned());
        }
    }

    /// Whether this part or setting is drawn.
    fn draws(&self, path: &str) -> bool {
        let is_drawn = |path: &str| self.swarm.draw.iter().any(|drawn| drawn == path);
        let of_part = path.split_once('.').is_some_and(|(part, _)| is_drawn(part));
        is_drawn(path) || (of_part && !self.fixed.contains(path))
    }
}

fn without_theme(scenario: &Scenario, seed: u64) -> Scenario {
    let mut drawn = Scenario { swarm: Swarm::default(), fixed: Default::default(), ..scenario.clone() };
    drawn.name = format!("{}-{seed}", scenario.name);
    for (stream, part) in (STREAM..).zip(PARTS) {
        let mut random = Random(Rng::new(seed, stream));
        let mut other = drawn.clone();
        other.draw(part, &mut random);
        drawn.copy(&other, |path| scenario.draws(path));
        if part == "cluster" {
            fit_cluster(&mut drawn, scenario);
        }
        if part == "faults" && scenario.draws(part) {
            let secs = (drawn.run.duration.as_millis() / 1_000).max(1);
            for kind in FaultKind::ALL {
                let (on, fault) = (random.half(), random.fault(*kind, secs));
                let written = scenario.faults.iter().any(|fault| fault.kind == *kind);
                let possible = !kind.needs_spare() || drawn.cluster.spares > 0;
                if on && possible && !written {
                    drawn.faults.push(fault);
                }
            }
        }
    }
    drawn
}

/// Applies the seed's theme to the parts that are drawn.
fn apply_theme(drawn: &mut Scenario, written: &Scenario, seed: u64) {
    let mut themed = drawn.clone();
    themes::apply(&mut themed, &mut Rng::new(seed, THEMES));
    drawn.copy(&themed, |path| written.draws(path));
    fit_cluster(drawn, written);
    let is_whole = PARTS.iter().all(|part| written.draws(part)) && written.fixed.is_empty();
    if !is_whole || !written.faults.is_empty() {
        // The limit of a theme holds only for its own settings and faults.
        drawn.run.downtime_max = written.run.downtime_max;
    }
    if written.draws("clock.drift_ppm") {
        drawn.clock.drift_ppm = drawn.clock.drift_ppm.min(drawn.cluster.drift_bound_ppm);
    }
    if written.draws("faults") && written.faults.is_empty() {
        let spares = drawn.cluster.spares;
        drawn.faults = themed.faults;
        drawn.faults.retain(|fault| !fault.kind.needs_spare() || spares > 0);
    }
}

/// Adjusts a random cluster to the parts that the file fixes.
fn fit_cluster(drawn: &mut Scenario, written: &Scenario) {
    let named = drawn.faults.iter().filter_map(|fault| fault.node).max().unwrap_or(0);
    let adds = drawn.faults.iter().any(|fault| fault.kind.needs_spare());
    let cluster = &mut drawn.cluster;
    if adds {
        cluster.spares = cluster.spares.max(1);
    }
    // An uncommitted proposal must fit into a message.
    if cluster.uncommitted_bytes_max <= cluster.append_bytes_max {
        if written.draws("cluster.uncommitted_bytes_max") {
            cluster.uncommitted_bytes_max = cluster.append_bytes_max + 1;
        } else {
            cluster.append_bytes_max = cluster.uncommitted_bytes_max - 1;
        }
    }
    let others = cluster.voters + cluster.spares;
    cluster.workers = cluster.workers.max(named.saturating_sub(others));
    cluster.old_hosts = cluster.old_hosts.min(others + cluster.workers);
    if cluster.election_ticks <= cluster.heartbeat_ticks {
        if written.draws("cluster.election_ticks") {
            cluster.election_ticks = 4 * cluster.heartbeat_ticks;
        } else {
            cluster.heartbeat_ticks = (cluster.election_ticks / 4).max(1);
        }
    }
    if !written.draws("workload.vm_vcpus_max") {
        cluster.host_vcpus = cluster.host_vcpus.max(drawn.workload.vm_vcpus_max);
    }
    if !written.draws("workload.vm_memory_mib_max") {
        cluster.host_memory_mib = cluster.host_memory_mib.max(drawn.workload.vm_memory_mib_max);
    }
    if !written.draws("clock.drift_ppm") && !drawn.clock.past_bound {
        cluster.drift_bound_ppm = cluster.drift_bound_ppm.max(drawn.clock.drift_ppm);
    }
}

/// A part of a scenario that can be drawn.
pub(super) trait Draw {
    /// Draws a value. `cluster` is the cluster of the scenario.
    fn draw(random: &mut Random, cluster: &Cluster) -> Self;
}

/// The random numbers for a part of a scenario.
#[derive(Debug)]
pub(super) struct Random(Rng);

impl Random {
    pub(super) fn half(&mut self) -> bool {
        self.one_in(2)
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.0.ratio(1, count)
    }

    /// A value in half of the seeds, otherwise `None`.
    pub(super) fn maybe<T>(&mut self, draw: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.half().then(|| draw(self))
    }

    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.between(low, high)
    }

    /// A number between `low` and `high`, with all orders of magnitude equally likely.
    pub(super) fn spread_out(&mut self, low: u64, high: u64) -> u64 {
        let steps = u64::from((high / low.max(1)).max(1).ilog2());
        let most = low.max(1) << self.0.below(steps + 1);
        self.between(low, (most * 2).min(high).max(low))
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T], or: T) -> T {
        self.0.pick(items).copied().unwrap_or(or)
    }

    /// The weight of an operation. Zero in half of the seeds.
    pub(super) fn weight(&mut self) -> u64 {
        self.maybe(|random| random.between(1, 6)).unwrap_or(0)
    }

    /// Zero in half of the seeds, otherwise one in `low` to `high`.
    pub(super) fn chance(&mut self, low: u64, high: u64) -> Chance {
        self.maybe(|random| Chance::one_in(random.spread_out(low, high))).unwrap_or(Chance::NEVER)
    }

    pub(super) fn micros(&mut self, low: u64, high: u64) -> Spread {
        let (a, b) = (self.spread_out(low, high), self.spread_out(low, high));
        Spread::micros(a.min(b), a.max(b))
    }

    pub(super) fn millis(&mut self, low: u64, high: u64) -> Spread {
        let (a, b) = (self.spread_out(low, high), self.spread_out(low, high));
        Spread::millis(a.min(b), a.max(b))
    }

    /// A repeated fault. A host is destroyed only once.
    fn fault(&mut self, kind: FaultKind, secs: u64) -> Fault {
        let when = if kind == FaultKind::HostDead {
            When::At(Duration::from_millis(self.between(0, secs * 1_000)))
        } else {
            When::Every(self.millis(1_000, secs * 1_000))
        };
        let among = self.pick(Among::ALL, Among::Any);
        let point = self.pick(CrashPoint::ALL, CrashPoint::Any);
        Fault {
            among,
            point,
            lasts: self.millis(10, 30_000),
            times: self.between(1, 6),
            by: self.millis(10, 5_000),
            aim: self.0.ratio(2, 5).then(|| self.pick(Trigger::ALL, Trigger::Elected)),
            within: self.millis(1, 2_000),
            ..Fault::new(kind, when)
        }
        .normalized()
    }
}

#[cfg(test)]
mod tests;
