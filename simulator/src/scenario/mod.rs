//! Scenario files: a cluster, its workload, its faults, and the expected result.
//!
//! `docs/extend/scenarios.md` documents all settings.

mod check;
mod fault;
mod find;
pub(crate) mod messages;
mod operation;
mod page;
pub mod random;
mod rare_events;
pub mod schedule;
pub(crate) mod secrets;
mod sections;
mod setting;
pub(crate) mod value;

use std::collections::BTreeSet;

use blixard_toml::{File, FileError};
use serde::Deserialize;

pub use fault::{Among, CrashPoint, Fault, FaultKind, Trigger, When};
pub use find::{find, find_all};
pub use operation::{Call, Operation};
pub use page::reference;
pub use rare_events::{Buggify, RareEvent};
pub use secrets::secrets_of;
pub use sections::{
    Clock, Cluster, Disk, Expect, Hypervisor, Network, Outcome, Process, RehearsalKind, Run, Storage, Swarm,
    Symptom, Workload,
};
pub use setting::Setting;
pub(crate) use value::words;
pub use value::{Chance, Spread, Value, duration};

/// The settings for the size of a scenario.
pub(crate) const SIZES: [&str; 6] =
    ["voters", "workers", "spares", "clients", "vms", "operations_per_second"];

/// The maximum number of hosts.
pub const HOSTS_MAX: u64 = 64;

/// A complete scenario.
#[derive(Clone, Debug, PartialEq, Eq, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// The name.
    pub name: String,
    /// The description.
    pub description: String,
    /// The seed for `replay`. Recorded by `shrink`.
    #[serde(deserialize_with = "value::read_seed")]
    pub seed: Option<u64>,
    /// The size and the settings of the cluster.
    pub cluster: Cluster,
    /// The lengths of the phases.
    pub run: Run,
    /// The workload of the clients.
    pub workload: Workload,
    /// The network.
    pub network: Network,
    /// The disks.
    pub disk: Disk,
    /// The clocks.
    pub clock: Clock,
    /// The node processes.
    pub process: Process,
    /// The hypervisors.
    pub hypervisor: Hypervisor,
    /// The probabilities of rare events.
    pub buggify: Buggify,
    /// The faults.
    #[serde(rename = "fault")]
    pub faults: Vec<Fault>,
    /// The operations of the clients. Drawn if empty.
    #[serde(rename = "operation")]
    pub operations: Vec<Operation>,
    /// The expected result.
    pub expect: Expect,
    /// The parts that are drawn from the seed.
    pub swarm: Swarm,
    /// Settings of drawn parts that the file fixes, such as `cluster.voters`.
    #[serde(skip)]
    pub fixed: BTreeSet<String>,
}

/// Defines the functions that treat all sections alike.
macro_rules! sections {
    ($($section:ident),*) => {
        impl Scenario {
            /// The settings of each section, apart from `[expect]` and `[swarm]`.
            fn sections(&self) -> Vec<(&'static str, Vec<Setting>)> {
                vec![$((stringify!($section), self.$section.settings())),*]
            }

            /// Copies the settings that `which` selects by their paths, such as `cluster.voters`.
            fn copy(&mut self, other: &Self, which: impl Fn(&str) -> bool) {
                $(self.$section.copy(&other.$section, |key| {
                    which(&format!("{}.{key}", stringify!($section)))
                });)*
            }

            /// Draws a section. A name that is no section changes nothing.
            fn draw(&mut self, section: &str, random: &mut random::Random) {
                let cluster = self.cluster.clone();
                match section {
                    $(stringify!($section) => self.$section = random::Draw::draw(random, &cluster),)*
                    _ => {}
                }
            }
        }
    };
}
sections!(cluster, run, workload, network, disk, clock, process, hypervisor, buggify);

impl Scenario {
    /// Parses a scenario. `name` is the file's name for error messages.
    ///
    /// # Errors
    ///
    /// The first error, with its place.
    pub fn parse(name: &str, text: &str) -> Result<Self, FileError> {
        let file = File::parse(name, text)?;
        let mut scenario: Self = file.read("")?;
        scenario.check_keys(&file)?;
        scenario.check().map_err(|(path, problem)| file.error(&path, problem))?;
        for (number, operation) in scenario.operations.iter_mut().enumerate() {
            if !file.contains(&format!("operation.{number}.draws")) {
                operation.draws = number as u64;
            }
        }
        for part in scenario.swarm.draw.iter().filter(|part| !part.contains('.')) {
            let paths = file.keys(part).map(|key| format!("{part}.{key}"));
            scenario.fixed.extend(paths.filter(|path| !scenario.swarm.draw.contains(path)));
        }
        Ok(scenario)
    }

    /// Parses a scenario whose faults are meant for a real cluster. They name its node IDs.
    ///
    /// # Errors
    ///
    /// The first error, with its place.
    pub fn parse_for_cluster(name: &str, text: &str) -> Result<Self, FileError> {
        let file = File::parse(name, text)?;
        let scenario: Self = file.read("")?;
        scenario.check_keys(&file)?;
        let mut anonymous = scenario.clone();
        anonymous.faults.iter_mut().for_each(|fault| (fault.node, fault.hosts) = (None, Vec::new()));
        anonymous.cluster.spares = 1;
        anonymous.check().map_err(|(path, problem)| file.error(&path, problem))?;
        Ok(scenario)
    }

    /// The number of hosts, including spares.
    #[must_use]
    pub fn hosts(&self) -> u64 {
        self.cluster.voters + self.cluster.workers + self.cluster.spares
    }

    /// Whether nothing fails in this scenario, although hosts may be slow.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let chances = || {
            [self.network.chances(), self.disk.chances(), self.hypervisor.chances(), self.buggify.chances()]
        };
        let harmless = |name: &str| name == "encode";
        self.faults.is_empty()
            && chances().iter().flatten().all(|(name, chance)| harmless(name) || *chance == Chance::NEVER)
    }

    /// The scenario as TOML. Settings with their default values are left out.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let mut text = format!("name = {}\n", self.name.show());
        if !self.description.is_empty() {
            text += &format!("description = {}\n", self.description.show());
        }
        if let Some(seed) = self.seed {
            // In quotes, because numbers in TOML end at 2^63.
            text += &format!("seed = \"{seed}\"\n");
        }
        let mut table = |title: &str, settings: &[Setting], written: &dyn Fn(&Setting) -> bool| {
            let lines = settings.iter().filter(|setting| written(setting));
            let lines: String = lines.map(|each| format!("{} = {}\n", each.name, each.value)).collect();
            if !lines.is_empty() {
                text += &format!("\n{title}\n{lines}");
            }
        };
        for (name, settings) in self.sections() {
            let is_fixed = |setting: &Setting| self.fixed.contains(&format!("{name}.{}", setting.name));
            table(&format!("[{name}]"), &settings, &|setting| setting.is_changed() || is_fixed(setting));
        }
        table("[expect]", &self.expect.settings(), &Setting::is_changed);
        table("[swarm]", &self.swarm.settings(), &Setting::is_changed);
        for fault in &self.faults {
            let written = |setting: &Setting| setting.is_changed() || setting.name == "kind";
            table("[[fault]]", &fault.settings(), &written);
        }
        for operation in &self.operations {
            table("[[operation]]", &operation.settings(), &|_| true);
        }
        text
    }

    /// Resets the settings that `which` selects by their paths to their defaults.
    pub(crate) fn reset(&mut self, which: impl Fn(&str) -> bool) {
        self.copy(&Self::default(), which);
    }

    /// The paths of the settings that differ from their defaults, without those that set the
    /// scenario's size.
    fn changed(&self) -> impl Iterator<Item = String> {
        let sections = self.sections().into_iter().filter(|(section, _)| *section != "run");
        sections.flat_map(|(section, settings)| {
            let changed = settings.into_iter().filter(Setting::is_changed);
            let changed = changed.filter(|setting| !SIZES.contains(&setting.name));
            changed.map(move |setting| format!("{section}.{}", setting.name))
        })
    }

    /// The number of settings that differ from their defaults, without those that set the
    /// scenario's size.
    pub(crate) fn changed_keys(&self) -> usize {
        self.changed().count()
    }

    /// The scenario with the `number`-th of these settings at its default. `None` after the last
    /// one, `Some(None)` if the scenario would be invalid.
    pub(crate) fn without_key(&self, number: usize) -> Option<Option<Self>> {
        let path = self.changed().nth(number)?;
        let mut scenario = self.clone();
        scenario.reset(|other| other == path);
        Some(scenario.is_valid().then_some(scenario))
    }
}

#[cfg(test)]
mod tests;
