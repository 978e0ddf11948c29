//! `blixard why`: everything about a VM's place on one page.

use std::time::{Duration, SystemTime};

use blixard_node::request::{ClusterView, MemberView, VmView};
use blixard_node::spec::{Isolation, Phase, Wanted};
use serde::Serialize;

use super::args::WhyArgs;
use super::client::Client;
use super::error::{CliError, Exit};
use super::output::{Output, Show, span};
use super::view;
use super::vm::check_name;

/// The most events on the page.
const EVENTS_MAX: usize = 10;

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
    others: Vec<OtherHost>,
    /// The newest last.
    events: Vec<view::Event>,
}

/// A host that does not have the VM.
#[derive(Clone, Debug, Serialize)]
struct OtherHost {
    node: u64,
    /// None if it could take the VM.
    lacks: Option<String>,
}

pub(super) async fn run(args: &WhyArgs, mut client: Client, output: Output) -> Exit {
    match find_out(&args.vm, &mut client).await {
        Ok(why) => {
            output.show(&why);
            Exit::Ok
        }
        Err(error) => {
            output.fail(&error, Some(&args.vm));
            error.exit()
        }
    }
}

async fn find_out(name: &str, client: &mut Client) -> Result<Why, CliError> {
    let name = check_name(name)?.to_string();
    let vm = client.get(&name, false).await?;
    let cluster = client.status(false).await?;
    let now = SystemTime::now();
    let events = client.events(std::slice::from_ref(&name), false).await?;
    let events = events.into_iter().flatten().flat_map(|(_, events)| events);
    let mut events: Vec<_> = events.map(|event| view::Event::new(&name, &event)).collect();
    events.drain(..events.len().saturating_sub(EVENTS_MAX));
    let own = vm.assigned.map(|(node, _)| node);
    let host = cluster.members.iter().find(|member| Some(member.node) == own);
    Ok(Why {
        because: because(&vm, &events),
        host: host.map(|host| host_state(&vm, &cluster, host, now)),
        lease: lease(&vm),
        others: others(&vm, &cluster),
        events,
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
    match (vm.assigned, vm.volumes_on) {
        _ if vm.wanted == Wanted::Stopped => "nobody has started it since it was stopped".into(),
        (None, Some(node)) => format!("it waits for node {}, which has its volumes", node.0),
        (None, None) => "it waits until a host can take it".into(),
        (Some((node, _)), _) if vm.phase == Phase::Lost => format!("node {} is lost", node.0),
        (Some((node, _)), Some(home)) if node == home => "its volumes are there".into(),
        (Some((node, _)), _) if was_moved(node.0) => "it was moved there".into(),
        (Some(_), _) if !vm.spec.scheduling.spread.is_empty() => {
            "few VMs with the same labels are near".into()
        }
        (Some(_), _) => "that host had the fewest VMs of those that could take it".into(),
    }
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
        for host in &self.others {
            line(&format!("node {}", host.node), host.lacks.as_deref().unwrap_or("could take it"));
        }
        for event in &self.events {
            text += &format!("  {}", event.table(output));
        }
        text
    }
}
