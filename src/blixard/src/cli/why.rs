//! `blixard why`: everything about a VM's place on one page, and the history of a VM, a host or the cluster.

use std::time::{Duration, SystemTime};

use blixard_node::hypervisor::FROZEN;
use blixard_node::request::{ClusterView, MemberView, Transition, VmView};
use blixard_node::spec::{Isolation, Phase, Wanted};
use blixard_node::time::WallMs;
use blixard_sim::explain::history::Subject;
use clap::Args;
use serde::Serialize;

use super::args::{ClientArgs, node_id};
use super::client::Client;
use super::error::{CliError, Exit};
use super::history::{self, History};
use super::output::{Output, Show, span};
use super::vm::check_name;
use super::{record, since, view};

/// The number of newest events on the page. Older ones are shown if they are causes.
const EVENTS_MAX: usize = 10;

/// How long the command waits for a leader before it shows the history alone.
const LEADER_MAX: Duration = Duration::from_secs(3);
/// The same, if the member knows none.
const NO_LEADER_MAX: Duration = Duration::from_millis(150);

const AFTER_HELP: &str = "\
Examples: blixard why web, blixard why host 2, blixard why cluster --since 06:40. For a VM that is \
named cluster, write: blixard why vm cluster.

The history comes from the decisions that each host has recorded. It needs no leader. Times are in \
UTC, by the clock of the host that has noted them.";

/// Arguments of `blixard why`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct WhyArgs {
    /// Name of a VM; or `host`, `vm` or `cluster`
    #[arg(value_name = "VM|host|cluster")]
    vm: String,
    /// ID of the host, or name of the VM
    #[arg(value_name = "ID")]
    which: Option<String>,
    /// Beginning of the history: 10m ago, the last 06:40, or "2026-12-25 06:40", in UTC
    #[arg(long, env = "BLIXARD_SINCE", value_name = "TIME", default_value = "1h", value_parser = since::parse)]
    since: WallMs,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// `why` without the page of a VM.
#[derive(Clone, Debug, Serialize)]
struct OnlyHistory {
    history: History,
}

/// `why`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
struct Why {
    vm: view::Vm,
    /// Why it is where it is, or what it waits for.
    because: String,
    /// The state of its host.
    host: Option<String>,
    /// The treatment of the VM while its host has no lease.
    lease: &'static str,
    /// The last time that the VM lost its host or its lease.
    outage: Option<String>,
    others: Vec<OtherHost>,
    /// The newest last.
    events: Vec<view::Event>,
    history: History,
}

/// A host that does not have the VM.
#[derive(Clone, Debug, Serialize)]
struct OtherHost {
    node: u64,
    /// None if it could take the VM.
    lacks: Option<String>,
}

pub(super) async fn run(args: &WhyArgs, mut client: Client, output: Output) -> Result<Exit, CliError> {
    let subject = match (args.vm.as_str(), args.which.as_deref()) {
        ("cluster", None) => Subject::Cluster,
        ("host", Some(id)) => Subject::Host(node_id(id).map_err(CliError::Usage)?),
        ("vm", Some(name)) | (name, None) => return of_vm(name, args.since, client, output).await,
        (_, Some(_)) => {
            return Err(CliError::Usage("name one VM, or write \"host ID\" or \"cluster\"".into()));
        }
    };
    output.show(&OnlyHistory { history: history::collect(&mut client, subject, args.since).await? });
    Ok(Exit::Ok)
}

async fn of_vm(name: &str, since: WallMs, mut client: Client, output: Output) -> Result<Exit, CliError> {
    let has_leader = record::hello(&mut client).await?.leader.is_some();
    client.limit_time(if has_leader { LEADER_MAX } else { NO_LEADER_MAX });
    let error = match find_out(name, since, &mut client).await {
        Ok(why) => {
            output.show(&why);
            return Ok(Exit::Ok);
        }
        Err(error) => error,
    };
    // The history of a deleted VM is still there, and it helps most while the cluster has no leader.
    client.restart_timeout();
    if matches!(error, CliError::Request(_))
        && let Ok(history) = history::collect(&mut client, Subject::Vm(name, None), since).await
        && !history.is_empty()
    {
        output.show(&OnlyHistory { history });
    }
    output.fail(&error, Some(name));
    Ok(error.exit())
}

async fn find_out(name: &str, since: WallMs, client: &mut Client) -> Result<Why, CliError> {
    let name = check_name(name)?.to_string();
    let vm = client.get(&name, false).await?;
    client.restart_timeout();
    let cluster = client.status(false).await?;
    let history = history::collect(
        client,
        Subject::Vm(&name, vm.assigned.map(|(node, _)| node).or(vm.last_host)),
        since,
    )
    .await?;
    let now = SystemTime::now();
    let events = client.events(std::slice::from_ref(&name), false).await?;
    let all: Vec<_> = events.into_iter().flatten().flat_map(|(_, events)| events).collect();
    let shown =
        all.iter().enumerate().filter(|(place, event)| place + EVENTS_MAX >= all.len() || event.is_cause());
    let events: Vec<_> = shown.map(|(_, event)| view::Event::new(&name, event)).collect();
    let own = vm.assigned.map(|(node, _)| node);
    let host = cluster.members.iter().find(|member| Some(member.node) == own);
    Ok(Why {
        because: because(&vm, &events),
        host: host.map(|host| host_state(&vm, &cluster, host, now)),
        lease: lease(&vm),
        outage: outage(&all, cluster.lost_after.map_or(0, |wait| wait.as_millis())),
        others: others(&vm, &cluster),
        events,
        history,
        vm: view::Vm::from(&vm),
    })
}

fn because(vm: &VmView, events: &[view::Event]) -> String {
    let was_moved = |node: u64| {
        let is_move = |event: &view::Event| {
            event.reason == format!("moving to n{node}")
                || event.node == Some(node) && event.reason.starts_with("moved from")
        };
        events.iter().any(is_move)
    };
    let mut before = events.iter().rev().skip_while(|event| !event.reason.starts_with("assigned to")).skip(1);
    let loss = before.next().filter(|event| event.phase == "lost").map(|event| &event.reason);
    match (vm.assigned, vm.volumes_on) {
        _ if vm.wanted == Wanted::Stopped => "nobody has started it since it was stopped".into(),
        (None, Some(node)) => format!("it waits for node {}, which has its volumes", node.0),
        (None, None) => "it waits until a host can take it".into(),
        (Some((node, _)), _) if vm.phase == Phase::Lost => format!("node {} is lost", node.0),
        (Some((node, _)), Some(home)) if node == home => "its volumes are there".into(),
        (Some(_), _) if let Some(loss) = loss => format!("it has failed over: {loss}"),
        (Some((node, _)), _) if was_moved(node.0) => "it was moved there".into(),
        (Some(_), _) if !vm.spec.scheduling.spread.is_empty() => {
            "few VMs with the same labels are near".into()
        }
        (Some(_), _) => "that host had the fewest VMs of those that could take it".into(),
    }
}

/// The times of the newest outage. The cluster records a freeze when it ends, and a silent host when it is lost.
fn outage(events: &[Transition], lost_after_ms: u64) -> Option<String> {
    let was_up =
        |place: usize| place == 0 || !matches!(events[place - 1].phase, Phase::Lost | Phase::Stopped);
    let is_outage = |place: &usize| match &events[*place] {
        event if event.phase == Phase::Lost => was_up(*place),
        event => event.reason.starts_with(FROZEN),
    };
    let place = (0..events.len()).rfind(is_outage)?;
    let event = &events[place];
    let time = |event: &Transition, ms_before| {
        let since_1970 = Duration::from_millis(event.at.0.saturating_sub(ms_before));
        humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since_1970)
    };
    let host = event.host.map_or("its host".into(), |node| format!("node {}", node.0));
    if let Some(rest) = event.reason.strip_prefix(FROZEN) {
        let seconds: f64 = rest.split_whitespace().next()?.parse().ok()?;
        let (frozen, continued) = (time(event, (seconds * 1e3) as u64), time(event, 0));
        return Some(format!("{host} had no lease; frozen {frozen}; continued {continued}"));
    }
    let again = events[place..].iter().find(|event| event.phase == Phase::Running);
    let again =
        again.and_then(|event| Some(format!("; running on node {} {}", event.host?.0, time(event, 0))));
    let (silent, lost) = (time(event, lost_after_ms), time(event, 0));
    Some(format!("{host} silent since {silent}; lost {lost}{}", again.unwrap_or_default()))
}

/// Whether a VM waits for its host if that is lost.
fn stays(vm: &VmView) -> bool {
    vm.volumes_on.is_some() || !vm.spec.may_move()
}

fn lease(vm: &VmView) -> &'static str {
    match (vm.spec.on_isolation, stays(vm)) {
        (Some(Isolation::Run), _) | (None, true) => {
            "pinned: it runs on without contact, and does not fail over"
        }
        (Some(Isolation::Stop), true) => "stopped without contact; it starts again when its host is back",
        (Some(Isolation::Stop), false) => "stopped without contact; it starts elsewhere if its host is lost",
        (Some(Isolation::Freeze), true) => "frozen without contact; it continues when its host is back",
        (Some(Isolation::Freeze) | None, false) => {
            "frozen without contact; it starts elsewhere if its host is lost"
        }
    }
}

fn host_state(vm: &VmView, cluster: &ClusterView, host: &MemberView, now: SystemTime) -> String {
    let ago = host.last_contact.map(blixard_node::time::Duration::as_millis);
    if host.healthy && !cluster.is_silent(host) {
        return ago.map_or("healthy".into(), |ago| format!("answered {} ago", span(ago)));
    }
    // A new leader does not know the last contact of a host that was silent before.
    let since = ago.and_then(|ago| now.checked_sub(Duration::from_millis(ago)));
    let since = since.map(|since| format!(" since {}", humantime::format_rfc3339_seconds(since)));
    let lost = if host.healthy { "" } else { ", lost" };
    let next = match host.lost_in {
        _ if vm.wanted == Wanted::Stopped || vm.phase == Phase::Exited => String::new(),
        _ if stays(vm) || vm.phase == Phase::Paused => "; the VM stays there".into(),
        Some(left) if host.healthy => format!("; the VM moves in {}", span(left.as_millis())),
        _ => String::new(),
    };
    format!("node {} silent{}{lost}{next}", host.node.0, since.unwrap_or_default())
}

fn others(vm: &VmView, cluster: &ClusterView) -> Vec<OtherHost> {
    let others = cluster.members.iter().filter(|host| vm.assigned.is_none_or(|(own, _)| own != host.node));
    let other = |host: &MemberView| {
        let lacks = vm.lacks.iter().find(|(node, _)| *node == host.node);
        OtherHost { node: host.node.0, lacks: lacks.map(|(_, what)| what.clone()) }
    };
    // The answer has the reasons of so many hosts.
    others.take(blixard_node::error::RequestError::HOSTS_MAX).map(other).collect()
}

impl Show for Why {
    fn table(&self, output: Output) -> String {
        let mut text = self.vm.table(output);
        let mut line = |key: &str, value: &str| text += &format!("  {key:<12}{value}\n");
        line("because", &self.because);
        if let Some(host) = &self.host {
            line("its host", host);
        }
        self.vm.guest_lines().for_each(|(key, value)| line(key, &value));
        line("lease", self.lease);
        self.outage.iter().for_each(|outage| line("outage", outage));
        for host in &self.others {
            line(&format!("node {}", host.node), host.lacks.as_deref().unwrap_or("could take it"));
        }
        for event in &self.events {
            text += &format!("  {}", event.table(output));
        }
        text + "\n" + &self.history.table(output)
    }
}

impl Show for OnlyHistory {
    fn table(&self, output: Output) -> String {
        self.history.table(output)
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::ids::{NodeId, Revision};

    use super::*;

    #[test]
    fn newest_outage_has_its_times() {
        let events = [
            (9, Phase::Running, "was frozen for 3.0 s, because its host had no lease", 1),
            (20, Phase::Lost, "n1 is lost", 1),
            (21, Phase::Running, "", 2),
        ]
        .map(|(second, phase, reason, host)| {
            let (at, host) = (WallMs(second * 1_000), Some(NodeId(host)));
            Transition { revision: Revision(second), at, phase, reason: reason.into(), host }
        });
        let shown = |events| outage(events, 4_000).map(|text| text.replace("1970-01-01T00:00:", ""));
        assert_eq!(shown(&events[..1]).unwrap(), "node 1 had no lease; frozen 06Z; continued 09Z");
        assert_eq!(shown(&events).unwrap(), "node 1 silent since 16Z; lost 20Z; running on node 2 21Z");
        assert_eq!(shown(&events[2..]), None);
    }
}
