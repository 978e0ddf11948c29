//! `blixard top`. Scripts read these fields: add new ones, but never rename or remove any.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use blixard_node::request::VmView;
use blixard_proto::v1::usage_service_client::UsageServiceClient;
use blixard_proto::v1::{ListVmsRequest, Usage, UsageRequest, UsageResponse};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::args::ClientArgs;
use super::client::Client;
use super::error::{CliError, Exit};
use super::output::{Output, Show, memory, or_dash, trimmed};
use super::selection::Names;

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);
/// Moves the cursor to the top of a terminal, and erases the screen.
const CLEAR: &str = "\u{1b}[H\u{1b}[J";

/// Arguments of `blixard top`.
#[derive(Args, Clone, Debug)]
pub(super) struct TopArgs {
    #[command(flatten)]
    names: Names,
    /// Order of the VMs
    #[arg(long, value_enum, default_value = "cpu")]
    sort: Order,
    /// Print one measurement, even on a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    Cpu,
    Memory,
    Name,
}

#[derive(Debug, Serialize)]
struct Top {
    hosts: Vec<Host>,
    vms: Vec<Vm>,
}

#[derive(Debug, Serialize)]
struct Host {
    node: u64,
    cpus: u32,
    #[serde(flatten)]
    load: Load,
    /// The reason why there are no figures.
    problem: String,
}

#[derive(Debug, Serialize)]
struct Vm {
    name: String,
    node: u64,
    phase: String,
    vcpus: u32,
    #[serde(flatten)]
    load: Load,
}

#[derive(Debug, Serialize)]
struct Load {
    /// 100 for each busy CPU.
    cpu_percent: Option<u64>,
    memory_mib_used: Option<u64>,
    memory_mib: u64,
}

/// The counters of each host.
type Sample = BTreeMap<u64, UsageResponse>;

pub(super) async fn run(args: &TopArgs, mut client: Client, output: Output) -> Result<Exit, CliError> {
    let mut before = sample(&mut client).await?;
    loop {
        tokio::time::sleep(INTERVAL).await;
        client.restart_timeout();
        let now = sample(&mut client).await?;
        let page = ListVmsRequest { without_payloads: true, ..Default::default() };
        let (_, mut vms) = client.list(page, |vm| vm).await?;
        vms.retain(|vm| args.names.selects(vm));
        let mut top = Top::new(&before, &now, &vms, args.sort);
        let terminal = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_row > 0);
        let Some(size) = terminal.filter(|_| output.is_table() && !args.once) else {
            output.show(&top);
            return Ok(Exit::Ok);
        };
        top.shorten(size.ws_row.into());
        if !output.print(&format!("{CLEAR}{}", top.table(output))) {
            return Ok(Exit::Ok);
        }
        before = now;
    }
}

async fn sample(client: &mut Client) -> Result<Sample, CliError> {
    let members = client.status(false).await?.members;
    let answers = client.each(members, async |client, member| {
        if !member.healthy {
            return Ok((member.node.0, UsageResponse { problem: "it is lost".into(), ..Default::default() }));
        }
        let request = UsageRequest { node: Some(member.node.0) };
        let answer =
            client.call(|channel| async move { UsageServiceClient::new(channel).usage(request).await });
        Ok((member.node.0, answer.await?))
    });
    answers.await.into_iter().collect()
}

impl Top {
    fn new(before: &Sample, now: &Sample, vms: &[VmView], order: Order) -> Self {
        let load = |node, memory_mib, pick: &dyn Fn(&UsageResponse) -> Option<Usage>| {
            let [before, now] = [before, now]
                .map(|sample| sample.get(&node).and_then(|host| Some((host.uptime_ms, pick(host)?))));
            // The counters begin anew after a restart.
            let cpu_percent = before.zip(now).and_then(|((began, old), (ended, new))| {
                new.cpu_ms.checked_sub(old.cpu_ms)?.checked_mul(100)?.checked_div(ended.checked_sub(began)?)
            });
            let memory_mib_used = now.map(|(_, usage)| usage.memory_bytes.div_ceil(1 << 20));
            Load { cpu_percent, memory_mib_used, memory_mib }
        };
        let hosts = now.iter().map(|(node, host)| Host {
            node: *node,
            cpus: host.cpus,
            load: load(*node, host.memory_total_bytes >> 20, &|host| host.host),
            problem: host.problem.clone(),
        });
        let vm = |vm: &VmView| {
            let (node, needs) = (vm.assigned?.0.0, vm.spec.resources);
            let load = load(node, needs.memory_mib, &|host| host.vms.get(&vm.id.0).copied());
            Some(Vm {
                name: vm.name.to_string(),
                node,
                phase: vm.phase.to_string(),
                vcpus: needs.vcpus,
                load,
            })
        };
        let mut vms: Vec<Vm> = vms.iter().filter_map(vm).collect();
        match order {
            Order::Cpu => vms.sort_by_key(|vm| Reverse(vm.load.cpu_percent)),
            Order::Memory => vms.sort_by_key(|vm| Reverse(vm.load.memory_mib_used)),
            Order::Name => {}
        }
        Self { hosts: hosts.collect(), vms }
    }

    /// Keeps what fits on a screen with so many lines.
    fn shorten(&mut self, lines: usize) {
        if self.hosts.len() > lines / 3 {
            self.hosts.sort_by_key(|host| Reverse(host.load.cpu_percent));
            self.hosts.truncate(lines / 3);
        }
        // Two headers, the line between the tables, and that of the cursor.
        self.vms.truncate(lines.saturating_sub(self.hosts.len() + 4));
    }
}

impl Load {
    fn cells(&self, cpus: u32) -> [String; 2] {
        [
            self.cpu_percent.map(|percent| format!("{percent}%/{}%", u64::from(cpus) * 100)),
            self.memory_mib_used.map(|used| format!("{}/{}", memory(used), memory(self.memory_mib))),
        ]
        .map(or_dash)
    }
}

impl Show for Top {
    fn table(&self, output: Output) -> String {
        let mut hosts = output.new_table(&["NODE", "CPU", "MEMORY", "PROBLEM"]);
        for host in &self.hosts {
            let [cpu, memory] = host.load.cells(host.cpus);
            hosts.add_row([host.node.to_string(), cpu, memory, host.problem.clone()]);
        }
        let mut vms = output.new_table(&["VM", "CPU", "MEMORY", "NODE", "PHASE"]);
        for vm in &self.vms {
            let [cpu, memory] = vm.load.cells(vm.vcpus);
            vms.add_row([vm.name.clone(), cpu, memory, vm.node.to_string(), vm.phase.clone()]);
        }
        format!("{}\n{}", trimmed(&hosts), trimmed(&vms))
    }
}
