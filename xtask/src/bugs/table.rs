//! The results as a table.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::search::{Find, Searched};
use super::trial::{Small, Trial};

const COLUMNS: usize = 7;
const HEAD: [&str; COLUMNS] = ["bug", "area", "found", "by", "seeds", "seconds", "shrunk"];

impl Trial<'_> {
    fn finds(&self) -> impl Iterator<Item = &Find> {
        self.searched.iter().filter_map(|searched| searched.found.as_ref())
    }

    /// Whether it was found in most ranges.
    pub(super) fn is_found(&self) -> bool {
        2 * self.finds().count() > self.searched.len()
    }

    /// Whether the bug was found, explained and replayed as expected.
    pub(super) fn is_good(&self) -> bool {
        let explained = self.explained.as_ref().is_none_or(|explained| explained.problem.is_none());
        self.is_found() && explained && self.small.as_ref().is_none_or(|small| small.replays)
    }

    /// Median of the seeds that a range needed, or none if most ranges did not find the bug.
    fn median_seeds(&self) -> Option<u64> {
        let needed = |searched: &Searched| if searched.found.is_some() { searched.seeds } else { u64::MAX };
        median(self.searched.iter().map(needed)).filter(|seeds| *seeds != u64::MAX)
    }

    /// The violated properties, the most frequent first.
    fn properties(&self) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.finds().for_each(|find| *counts.entry(&find.property).or_default() += 1);
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(name, count)| (std::cmp::Reverse(*count), *name));
        counts.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    }

    fn cells(&self) -> [String; COLUMNS] {
        let most: u64 = self.searched.iter().map(|searched| searched.seeds).max().unwrap_or(0);
        let found = format!("{} of {}", self.finds().count(), self.searched.len());
        let seeds = self.median_seeds().map_or_else(|| format!("> {most}"), |seeds| seeds.to_string());
        let time = median(self.searched.iter().map(|searched| searched.time_ms)).unwrap_or(0);
        let seconds = format!("{:.1}", time as f64 / 1e3);
        let small = self.small.as_ref().map_or_else(String::new, Small::cell);
        [self.bug.name.clone(), self.bug.area.clone(), found, self.properties(), seeds, seconds, small]
    }

    /// Unexpected results that the table does not show.
    pub(super) fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if !self.is_found() {
            remarks.push("not found".to_owned());
        }
        remarks.extend(self.explained.iter().filter_map(|explained| explained.problem.clone()));
        if let Some(small) = self.small.as_ref().filter(|small| !small.replays) {
            remarks.push(format!("seed {}, shrunk, does not replay as recorded", small.seed));
        }
        for searched in &self.searched {
            for Find { seed, property, message, .. } in &searched.others {
                remarks.push(format!("seed {seed} violates another property: {property}: {message}"));
            }
            for Find { seed, scenario, .. } in &searched.unsound {
                remarks.push(format!("seed {seed} of {scenario} also fails without the bug"));
            }
        }
        remarks.into_iter().map(|remark| format!("{}: {remark}", self.bug.name)).collect()
    }
}

impl Small {
    /// Faults, client operations and hosts that are left.
    fn cell(&self) -> String {
        format!("{} / {} / {}", self.size.faults, self.size.operations, self.size.hosts)
    }
}

fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// The table for a terminal.
pub(super) fn text(trials: &[Trial<'_>]) -> String {
    let mut lines = vec![HEAD.map(str::to_owned)];
    lines.extend(trials.iter().map(Trial::cells));
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: [usize; COLUMNS] = std::array::from_fn(width);
    let mut out = String::new();
    for line in &lines {
        let padded: Vec<String> =
            line.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        let _ = writeln!(out, "{}", padded.join("  ").trim_end());
    }
    out
}

/// The table for `docs/results/bug-injection.md`.
pub(super) fn markdown(trials: &[Trial<'_>]) -> String {
    let mut out = format!("| {} | what is wrong |\n|{}---|\n", HEAD.join(" | "), "---|".repeat(HEAD.len()));
    for trial in trials {
        let mut cells = trial.cells();
        cells[0] = format!("`{}`", cells[0]);
        let source = trial.bug.source.as_ref().map(|url| format!(" [Source]({url}).")).unwrap_or_default();
        let _ = writeln!(out, "| {} | {}{source} |", cells.join(" | "), trial.bug.wrong);
    }
    out
}

/// The results in one line.
pub(super) fn summary(trials: &[Trial<'_>]) -> String {
    let found = trials.iter().filter(|trial| trial.is_found()).count();
    let seeds = median(trials.iter().map(|trial| trial.median_seeds().unwrap_or(u64::MAX)));
    let seeds =
        seeds.filter(|seeds| *seeds != u64::MAX).map_or_else(|| "none".into(), |seeds| seeds.to_string());
    format!("{found} of {} found, by a median of {seeds} seeds{}", trials.len(), shrunk(trials))
}

/// Medians of the shrunk sizes, if there are any.
fn shrunk(trials: &[Trial<'_>]) -> String {
    let sizes = || trials.iter().filter_map(|trial| Some(&trial.small.as_ref()?.size));
    let faults = median(sizes().map(|size| size.faults));
    let operations = median(sizes().map(|size| size.operations));
    let hosts = median(sizes().map(|size| size.hosts));
    let (Some(faults), Some(operations), Some(hosts)) = (faults, operations, hosts) else {
        return String::new();
    };
    let complete = sizes().filter(|size| !size.cut_short).count();
    format!(
        "; shrunk to medians of {faults} faults, {operations} operations and {hosts} hosts ({complete} of {} searches were complete)",
        sizes().count()
    )
}
