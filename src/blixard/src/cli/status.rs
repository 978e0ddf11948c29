//! `blixard status` and `blixard version`. Scripts read these fields: add new ones, but never rename or
//! remove any.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_node::level::Level;
use blixard_proto::v1::ListVmsRequest;
use serde::Serialize;

use super::args::ClientArgs;
use super::client::Client;
use super::cluster::{self, Status};
use super::error::{CliError, Exit};
use super::output::{self, Output, Show, memory, or_dash};
use super::view;

/// The most hosts, and the most VMs, that the short table names.
const NOTABLE_MAX: usize = 10;
/// How long `version` waits for a cluster.
const ANSWER_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
struct Summary {
    cluster: view::Cluster,
    /// The number of VMs in each phase.
    phases: BTreeMap<String, usize>,
    /// The VMs that are not as wanted, not healthy, or in a roll-out. Their payloads are empty.
    notable: Vec<view::Vm>,
}

#[derive(Debug, Serialize)]
struct Version {
    version: &'static str,
    /// The highest feature level of this program.
    level: u32,
    /// Null if no member answers.
    cluster_level: Option<u32>,
}

pub(super) async fn run(mut client: Client, output: Output) -> Result<Exit, CliError> {
    let cluster = match cluster::status(&mut client).await? {
        Status::Led(cluster) => view::Cluster::from(&cluster),
        Status::Leaderless(cluster) => {
            output.show(&cluster);
            return Ok(Exit::NoLeader);
        }
    };
    client.restart_timeout();
    let page = ListVmsRequest { without_payloads: true, ..Default::default() };
    let (_, mut vms) = client.list(page, |vm| view::Vm::from(&vm)).await?;
    let mut phases = BTreeMap::new();
    for vm in &vms {
        *phases.entry(vm.phase.clone()).or_default() += 1;
    }
    vms.retain(|vm| {
        vm.phase != vm.wanted
            || vm.rollout.is_some()
            || vm.health.as_ref().is_some_and(|health| health != "healthy")
    });
    vms.sort_by_key(|vm| (vm.rollout != Some("failed"), vm.reason.is_empty()));
    output.show(&Summary { cluster, phases, notable: vms });
    Ok(Exit::Ok)
}

pub(super) async fn version(args: ClientArgs) -> Exit {
    let output = super::output(&args);
    let ask = async { super::client(&args, output.quiet()).await.ok()?.status(true).await.ok() };
    let cluster = tokio::time::timeout(args.timeout.unwrap_or(ANSWER_MAX), ask).await.ok().flatten();
    let cluster_level = cluster.map(|cluster| cluster.level.0);
    output.show(&Version { version: env!("CARGO_PKG_VERSION"), level: Level::NEWEST.0, cluster_level });
    Exit::Ok
}

impl Show for Summary {
    fn table(&self, output: Output) -> String {
        let view::Cluster { cluster, leader, level, members, .. } = &self.cluster;
        let healthy = members.iter().filter(|host| host.healthy && !host.silent);
        let sum = |part: fn(&view::Member) -> u64| healthy.clone().map(part).sum::<u64>();
        let phases: Vec<_> = self.phases.iter().map(|(phase, count)| format!("{count} {phase}")).collect();
        let mut text = format!("cluster   {cluster}, leader node {}, level {level}\n", or_dash(*leader));
        text += &format!("hosts     {} of {} healthy\n", sum(|_| 1), members.len());
        text += &format!("VMs       {}\n", if phases.is_empty() { "none".into() } else { phases.join(", ") });
        text += &format!(
            "reserved  {} of {} vCPUs, {} of {}\n",
            sum(|host| host.vcpus_used.into()),
            sum(|host| host.vcpus.into()),
            memory(sum(|host| host.memory_mib_used)),
            memory(sum(|host| host.memory_mib)),
        );
        let hosts = members.iter().map(|host| (host.node, output::health(host, &self.cluster)));
        let hosts = hosts.filter(|(_, health)| health != "healthy");
        text += &paragraph(hosts.map(|(node, health)| format!("node {node}: {health}\n")).collect(), output);
        text + &paragraph(self.notable.iter().map(|vm| vm.table(output)).collect(), output)
    }
}

fn paragraph(mut lines: Vec<String>, output: Output) -> String {
    if lines.len() > NOTABLE_MAX && !output.is_wide() {
        let more = lines.split_off(NOTABLE_MAX).len();
        lines.push(format!("and {more} more: add -o wide\n"));
    }
    if lines.is_empty() { String::new() } else { format!("\n{}", lines.concat()) }
}

impl Show for Version {
    fn table(&self, _: Output) -> String {
        let cluster = self.cluster_level.map_or("no answer".into(), |level| format!("feature level {level}"));
        format!("blixard {}, feature level {}\ncluster: {cluster}\n", self.version, self.level)
    }
}
