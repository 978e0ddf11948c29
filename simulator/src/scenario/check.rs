//! The checks of a scenario that concern more than one setting.

use blixard_node::config::RaftConfig;
use blixard_toml::{File, FileError, unknown_value};

use super::{HOSTS_MAX, Scenario, Setting, random};

/// The path of a setting, and the problem with it.
type Problem = (String, String);

fn problem<T>(path: impl Into<String>, problem: impl Into<String>) -> Result<T, Problem> {
    Err((path.into(), problem.into()))
}

/// The keys that a table must contain.
pub(super) const REQUIRED: [(&str, &str); 4] =
    [("fault", "kind"), ("operation", "at"), ("operation", "call"), ("swarm", "draw")];

impl Scenario {
    /// Whether a file may contain these settings.
    pub(crate) fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    /// Checks which keys the file has.
    pub(super) fn check_keys(&self, file: &File<'_>) -> Result<(), FileError> {
        let missing = |path: &str| Err(file.error(path, "this key is required"));
        if self.name.is_empty() {
            return missing("name");
        }
        for (name, key) in REQUIRED {
            let paths = file.tables(name).into_iter().map(|table| format!("{table}.{key}"));
            if let Some(path) = paths.into_iter().find(|path| !file.contains(path)) {
                return missing(&path);
            }
        }
        for (number, fault) in self.faults.iter().enumerate() {
            let table = format!("fault.{number}");
            let wrong = |key: &&str| !fault.takes(key) || (*key == "within" && fault.aim.is_none());
            if let Some(key) = file.keys(&table).find(wrong) {
                let problem = match key {
                    "within" => "this is a delay after a trigger: add `aim`".into(),
                    _ => format!("a {} fault does not have this key", fault.kind),
                };
                return Err(file.error(&format!("{table}.{key}"), problem));
            }
        }
        Ok(())
    }

    /// Checks all values.
    pub(super) fn check(&self) -> Result<(), Problem> {
        for (section, settings) in self.sections() {
            if let Some((name, why)) = settings.into_iter().find_map(Setting::outside_limits) {
                return problem(format!("{section}.{name}"), why);
            }
        }
        self.check_cluster()?;
        let (workload, clock) = (&self.workload, &self.clock);
        if workload.weights().iter().sum::<u64>() == 0 {
            return problem("workload.create", "the weights of the operations are all 0");
        }
        let above = |path: &str, value: u64, max: u64, setting: &str| match value {
            value if value <= max => Ok(()),
            value => problem(path, format!("{value} is above {setting}, which is {max}")),
        };
        let cluster = &self.cluster;
        above("workload.vm_vcpus_max", workload.vm_vcpus_max, cluster.host_vcpus, "cluster.host_vcpus")?;
        above(
            "workload.vm_memory_mib_max",
            workload.vm_memory_mib_max,
            cluster.host_memory_mib,
            "cluster.host_memory_mib",
        )?;
        if self.network.loss.numerator == self.network.loss.denominator {
            return problem("network.loss", "no cluster can form if every message is lost");
        }
        if !clock.past_bound {
            above("clock.drift_ppm", clock.drift_ppm, cluster.drift_bound_ppm, "cluster.drift_bound_ppm")
                .map_err(|(path, problem)| (path, format!("{problem}; `past_bound = true` allows that")))?;
        }
        self.check_lists()?;
        self.check_drawn_parts()
    }

    fn check_cluster(&self) -> Result<(), Problem> {
        let cluster = &self.cluster;
        let (voters, old_hosts) = (cluster.voters, cluster.old_hosts);
        if !(1..=7).contains(&voters) || voters.is_multiple_of(2) {
            return problem("cluster.voters", format!("{voters} is not 1, 3, 5 or 7"));
        }
        if self.hosts() > HOSTS_MAX {
            return problem("cluster.workers", format!("{} hosts are more than {HOSTS_MAX}", self.hosts()));
        }
        if old_hosts > self.hosts() {
            return problem("cluster.old_hosts", format!("{old_hosts} is more than there are hosts"));
        }
        let (election, heartbeat) = (cluster.election_ticks, cluster.heartbeat_ticks);
        let max = blixard_node::config::RaftConfig::ELECTION_TICKS_MAX;
        if election <= heartbeat || election > max {
            let why = format!("{election} must be above heartbeat_ticks ({heartbeat}) and at most {max}");
            return problem("cluster.election_ticks", why);
        }
        let (uncommitted, append) = (cluster.uncommitted_bytes_max, cluster.append_bytes_max);
        if uncommitted <= append {
            let why = format!("{uncommitted} must be above append_bytes_max ({append})");
            return problem("cluster.uncommitted_bytes_max", why);
        }
        let (inflight, max) = (cluster.inflight_max, RaftConfig::APPENDS_LEN_MAX);
        if inflight.saturating_mul(append) > max {
            let why = format!(
                "{inflight} times append_bytes_max ({append}) must be at most {max}: it may become one message"
            );
            return problem("cluster.inflight_max", why);
        }
        Ok(())
    }

    fn check_lists(&self) -> Result<(), Problem> {
        for (number, fault) in self.faults.iter().enumerate() {
            let path = |key: &str| format!("fault.{number}.{key}");
            fault.check().map_err(|(key, problem)| (path(key), problem))?;
            for (key, hosts) in [("node", fault.node.as_slice()), ("hosts", fault.hosts.as_slice())] {
                if let Some(host) = hosts.iter().find(|host| !(1..=self.hosts()).contains(host)) {
                    return problem(
                        path(key),
                        format!("no host {host}: there are hosts 1 to {}", self.hosts()),
                    );
                }
            }
            if fault.kind.needs_spare() && self.cluster.spares == 0 {
                let why = format!("{} needs a spare host: set `spares` in [cluster]", fault.kind);
                return problem(path("kind"), why);
            }
        }
        for (number, operation) in self.operations.iter().enumerate() {
            for (key, value, count, setting) in [
                ("client", operation.client, self.workload.clients, "workload.clients"),
                ("vm", operation.vm, self.workload.vms, "workload.vms"),
            ] {
                if value >= count {
                    let why = format!("{value} is not below {setting}, which is {count}");
                    return problem(format!("operation.{number}.{key}"), why);
                }
            }
        }
        Ok(())
    }

    fn check_drawn_parts(&self) -> Result<(), Problem> {
        if self.swarm.draw.is_empty() {
            return Ok(());
        }
        let settings = self.sections().into_iter().flat_map(|(section, settings)| {
            settings.into_iter().map(move |Setting { name, .. }| format!("{section}.{name}"))
        });
        let known: Vec<String> = random::PARTS.map(String::from).into_iter().chain(settings).collect();
        for (number, path) in self.swarm.draw.iter().enumerate() {
            if !known.contains(path) {
                let known: Vec<&str> = known.iter().map(String::as_str).collect();
                return problem(format!("swarm.draw.{number}"), unknown_value(path, &known));
            }
        }
        Ok(())
    }
}
