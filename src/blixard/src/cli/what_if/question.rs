//! The options of `blixard what-if` that say what happens.

use std::path::PathBuf;

use blixard_node::command::HostSpec;
use blixard_node::ids::NodeId;
use blixard_node::spec::Resources;
use blixard_sim::forecast::{Model, Question};
use blixard_sim::scenario::{FaultKind, Scenario};
use clap::Args;

use crate::cli::args::node_id;
use crate::hypervisor::volumes::Size;

/// The label of a host that `--lose-zone` looks at.
const ZONE: &str = "zone";

#[derive(Args, Clone, Debug)]
#[group(required = true)]
pub(super) struct QuestionArgs {
    /// This host dies; repeat the option, or separate with commas
    #[arg(long, env = "BLIXARD_LOSE", value_name = "ID", value_delimiter = ',', value_parser = node_id)]
    lose: Vec<NodeId>,
    /// All hosts with the label zone=NAME die; KEY=VALUE names another label
    #[arg(long, env = "BLIXARD_LOSE_ZONE", value_name = "NAME")]
    lose_zone: Vec<String>,
    /// These groups of hosts no longer reach each other, as in 1,2/3; all others are with the first group
    #[arg(long, env = "BLIXARD_PARTITION", value_name = "IDS/IDS", value_parser = groups)]
    partition: Option<Groups>,
    /// An operator drains this host
    #[arg(long, env = "BLIXARD_DRAIN", value_name = "ID", value_delimiter = ',', value_parser = node_id)]
    drain: Vec<NodeId>,
    /// A host with this memory joins first, as in 64GiB; 64GiB,32 gives it 32 vCPUs; can be repeated
    #[arg(long, env = "BLIXARD_ADD_HOST", value_name = "MEMORY[,VCPUS]", value_parser = new_host)]
    add_host: Vec<(Size, Option<u32>)>,
    /// All daemons restart in turn with the version of this program
    #[arg(long, env = "BLIXARD_UPGRADE")]
    upgrade: bool,
    /// The faults of this scenario file happen; its `node` and `hosts` are IDs of this cluster
    #[arg(long, env = "BLIXARD_SCENARIO", value_name = "FILE")]
    scenario: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Groups(Vec<Vec<NodeId>>);

fn groups(text: &str) -> Result<Groups, String> {
    let group = |group: &str| group.split(',').map(node_id).collect::<Result<Vec<_>, _>>();
    let groups = text.split('/').map(group).collect::<Result<Vec<_>, _>>()?;
    let mut all = groups.concat();
    all.sort_unstable();
    match all.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(format!("host {} is named twice", pair[0].0)),
        None if groups.len() < 2 => Err("separate the groups with a slash, as in 1,2/3".into()),
        None => Ok(Groups(groups)),
    }
}

fn new_host(text: &str) -> Result<(Size, Option<u32>), String> {
    let (memory, vcpus) = text.split_once(',').map_or((text, None), |(memory, vcpus)| (memory, Some(vcpus)));
    let max = HostSpec::VCPUS_MAX;
    let count = |text: &str| {
        text.parse()
            .ok()
            .filter(|count| (1..=max).contains(count))
            .ok_or(format!("a host has 1 to {max} vCPUs"))
    };
    Ok((Size::try_from(memory.to_owned())?, vcpus.map(count).transpose()?))
}

/// Hosts in a sentence, with the right form of its verb.
fn hosts_that(hosts: &[NodeId], [one, several]: [&str; 2]) -> String {
    let ids: Vec<_> = hosts.iter().map(|host| host.0.to_string()).collect();
    let ids = blixard_sim::explain::history::names(&ids);
    if hosts.len() == 1 { format!("host {ids} {one}") } else { format!("hosts {ids} {several}") }
}

impl QuestionArgs {
    /// The question, and the same in words.
    pub(super) fn for_cluster(&self, model: &Model) -> Result<(Question, String), String> {
        let (mut question, mut words) = (Question::default(), Vec::new());
        for (memory, vcpus) in &self.add_host {
            let capacity = Resources {
                vcpus: vcpus.unwrap_or_else(|| usual_vcpus(model, *memory)),
                memory_mib: memory.0 >> 20,
            };
            question.add_host(capacity);
            words.push(format!("a host with {memory} and {} vCPUs joins", capacity.vcpus));
        }
        if self.upgrade {
            question.upgrade(model);
            words.push("all daemons are upgraded".into());
        }
        let mut lost = self.lose.clone();
        self.lose_zone.iter().try_for_each(|zone| in_zone(model, zone).map(|hosts| lost.extend(hosts)))?;
        lost.sort_unstable();
        lost.dedup();
        for (kind, hosts, verbs) in [
            (FaultKind::Drain, &self.drain, ["is drained", "are drained"]),
            (FaultKind::HostDead, &lost, ["dies", "die"]),
        ] {
            hosts.iter().for_each(|host| question.add_fault(kind, *host));
            words.extend((!hosts.is_empty()).then(|| hosts_that(hosts, verbs)));
        }
        for group in self.partition.iter().flat_map(|Groups(groups)| &groups[1..]) {
            question.cut_off(group);
            words.push(hosts_that(group, ["is cut off", "are cut off"]));
        }
        if let Some(path) = &self.scenario {
            let name = path.display().to_string();
            let text =
                std::fs::read_to_string(path).map_err(|error| format!("cannot read {name}: {error}"))?;
            let scenario = Scenario::parse_for_cluster(&name, &text).map_err(|error| error.to_string())?;
            question.faults.extend(scenario.faults);
            question.duration = scenario.run.duration;
            words.push(format!("the faults of {name} happen"));
        }
        let first_group = self.partition.iter().flat_map(|Groups(groups)| &groups[0]);
        first_group.into_iter().try_for_each(|host| model.check_host(*host))?;
        model.check(&question)?;
        Ok((question, words.join(" and ") + " now"))
    }
}

/// As many vCPUs for each GiB as the other hosts have.
fn usual_vcpus(model: &Model, memory: Size) -> u32 {
    let capacities = || model.state.hosts.values().map(|host| host.spec.capacity);
    let (vcpus, mib): (u128, u128) = (
        capacities().map(|host| u128::from(host.vcpus)).sum(),
        capacities().map(|host| u128::from(host.memory_mib)).sum(),
    );
    (u128::from(memory.0 >> 20) * vcpus / mib.max(1)).clamp(1, HostSpec::VCPUS_MAX.into()) as u32
}

fn in_zone(model: &Model, zone: &str) -> Result<Vec<NodeId>, String> {
    let (key, value) = zone.split_once('=').unwrap_or((ZONE, zone));
    let hosts = model
        .state
        .hosts
        .iter()
        .filter(|(_, host)| host.spec.labels.get(key).is_some_and(|own| own == value));
    let hosts: Vec<_> = hosts.map(|(node, _)| *node).collect();
    if hosts.is_empty() {
        Err(format!("no host has the label {key}={value}; \"blixard node --label\" sets it"))
    } else {
        Ok(hosts)
    }
}
