//! The corpus: the scenarios that reach rare features most often for their cost.
//!
//! A bug hides behind a situation, and shows the sooner the more often that situation occurs. So the value of a
//! scenario is its share in all occurrences of each feature, summed over the features.

use std::collections::BTreeMap;

use blixard_node::rng::Rng;
use serde::{Deserialize, Serialize};

use super::features::{Feature, Features};

/// The most scenarios in a corpus.
const LEN_MAX: usize = 64;
/// The unit of shares and rates.
const ONE: u64 = 1 << 24;
/// The occurrences that each feature counts from the start. Without them, one lucky run would get all the time.
const PRIOR: u64 = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Corpus {
    /// The best scenario of each family: a random scenario and all its mutations. With more than one of each, a
    /// few families would push out all others.
    families: BTreeMap<u64, Kept>,
    /// The occurrences of each feature in all runs.
    totals: BTreeMap<Feature, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    /// The scenario file, with its seed.
    scenario: String,
    features: Features,
}

impl Corpus {
    pub(super) fn scenarios(&self) -> impl Iterator<Item = &str> {
        self.families.values().map(|kept| kept.scenario.as_str())
    }

    /// The number of features that any run has had.
    pub(super) fn features(&self) -> usize {
        self.totals.len()
    }

    /// Adds a run, unless its family has a better one. A full corpus drops the family that adds least.
    /// Returns whether the run is kept.
    pub(super) fn add(&mut self, family: u64, scenario: String, features: Features) -> bool {
        for (feature, count) in &features.counts {
            *self.totals.entry(*feature).or_insert(PRIOR) += u64::from(*count);
        }
        let (new, old) = (Kept { scenario, features }, self.families.remove(&family));
        let mut sums = vec![PRIOR * ONE / 100_000; 1 << Feature::BITS];
        for (feature, rate) in self.families.values().chain(&old).chain([&new]).flat_map(Kept::rates) {
            sums[usize::from(feature)] += rate;
        }
        let value = |kept: &Kept| -> u64 {
            kept.rates().map(|(feature, rate)| rate * ONE / sums[usize::from(feature)]).sum()
        };
        let better = old.filter(|old| value(old) > value(&new));
        let is_best = better.is_none();
        self.families.insert(family, better.unwrap_or(new));
        if self.families.len() > LEN_MAX
            && let Some((&least, _)) = self.families.iter().min_by_key(|(_, kept)| value(kept))
        {
            self.families.remove(&least);
        }
        is_best && self.families.contains_key(&family)
    }

    /// A scenario to mutate, with its family. Features that have occurred often count little.
    pub(super) fn draw(&self, rng: &mut Rng) -> Option<(u64, &str)> {
        let share = |(feature, rate): (Feature, u64)| {
            rate * 1_024 / self.totals.get(&feature).map_or(PRIOR, |total| PRIOR.max(*total))
        };
        let weights: Vec<u64> =
            self.families.values().map(|kept| 1 + kept.rates().map(share).sum::<u64>()).collect();
        let (drawn, mut sum) = (rng.below(weights.iter().sum::<u64>().max(1)), 0);
        self.families.iter().zip(weights).find_map(|((family, kept), weight)| {
            sum += weight;
            (drawn < sum).then_some((*family, kept.scenario.as_str()))
        })
    }
}

impl Kept {
    /// The occurrences of each feature for one unit of cost.
    fn rates(&self) -> impl Iterator<Item = (Feature, u64)> {
        let unit = ONE / self.features.cost.max(1_000);
        self.features.counts.iter().map(move |(feature, count)| (*feature, u64::from(*count) * unit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn features(feature: Feature, count: u16, cost: u64) -> Features {
        Features { counts: vec![(feature, count)], cost }
    }

    #[test]
    fn scenario_with_a_rare_feature_stays_and_is_drawn_most() {
        let mut corpus = Corpus::default();
        corpus.add(0, "rare".into(), features(2, 9, 10_000));
        (1..999).for_each(|family| {
            corpus.add(family, "usual".into(), features(1, 9, 10_000));
        });
        assert_eq!((corpus.scenarios().count(), corpus.features()), (LEN_MAX, 2));
        let mut rng = Rng::new(1, 0);
        assert!((0..20).filter(|_| corpus.draw(&mut rng) == Some((0, "rare"))).count() > 10);
    }

    #[test]
    fn family_keeps_the_scenario_with_the_most_occurrences_for_its_cost() {
        let mut corpus = Corpus::default();
        for (name, count, cost) in [("first", 5, 10_000), ("best", 9, 10_000), ("slow", 20, 90_000)] {
            corpus.add(0, name.into(), features(1, count, cost));
        }
        assert!(corpus.scenarios().eq(["best"]));
    }
}
