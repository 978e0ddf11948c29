//! `blixard host rebalance`: moves VMs from hosts with many to hosts with few.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use blixard_node::ids::NodeId;
use blixard_node::request::{ClusterView, MemberView, VmView};
use blixard_node::spec::{HostPort, Phase};
use blixard_proto::v1::ListVmsRequest;
use comfy_table::Cell;
use serde::Serialize;

use super::client::Client;
use super::error::CliError;
use super::move_target::rejection;
use super::output::{Output, Show, trimmed};
use super::vm;

/// `host rebalance`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Rebalanced {
    /// False with `--dry-run`.
    moved: bool,
    moves: Vec<Move>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Move {
    vm: String,
    from: u64,
    to: u64,
}

pub(super) async fn run(client: &mut Client, output: Output, dry_run: bool) -> Result<Rebalanced, CliError> {
    let cluster = client.status(false).await?;
    let page = ListVmsRequest { without_payloads: true, ..Default::default() };
    let (_, vms) = client.list(page, |vm| vm).await?;
    let moves = plan(&cluster, &vms);
    if !dry_run {
        // Not all at once, because some VMs restart.
        for planned in &moves {
            if let Some(vm) = vms.iter().find(|vm| vm.name.as_str() == planned.vm) {
                vm::move_gently(client, output, vm, NodeId(planned.to)).await?;
            }
        }
    }
    Ok(Rebalanced { moved: !dry_run, moves })
}

/// A host that takes VMs, as it would be after the moves so far.
#[derive(Debug)]
struct Host<'a> {
    member: MemberView,
    ports: BTreeSet<HostPort>,
    /// The smallest one first.
    movable: Vec<&'a VmView>,
}

impl<'a> Host<'a> {
    fn new(member: &MemberView, vms: &'a [VmView]) -> Self {
        let own = || vms.iter().filter(|vm| vm.assigned.is_some_and(|(node, _)| node == member.node));
        let mut movable: Vec<_> = own().filter(|vm| can_move(vm)).collect();
        movable.sort_by_key(|vm| vm.spec.resources.memory_mib);
        Self { member: member.clone(), ports: own().flat_map(|vm| vm.spec.host_ports()).collect(), movable }
    }

    fn can_take(&self, vm: &VmView) -> bool {
        rejection(vm, &self.member).is_none() && vm.spec.host_ports().all(|port| !self.ports.contains(&port))
    }
}

/// The scheduler has put VMs with `spread` or `anti_affinity` where they are on purpose.
fn can_move(vm: &VmView) -> bool {
    let scheduling = &vm.spec.scheduling;
    let is_free = scheduling.spread.is_empty() && scheduling.anti_affinity.is_empty();
    is_free && vm.phase == Phase::Running && vm.volumes_on.is_none() && vm.spec.may_move()
}

/// Moves the smallest VM of the fullest host to the emptiest one that can take it, until their numbers of VMs
/// differ by one at most.
fn plan(cluster: &ClusterView, vms: &[VmView]) -> Vec<Move> {
    let is_open =
        |member: &&MemberView| member.healthy && !member.cordoned && !member.leaving && !member.awaited;
    let mut hosts: Vec<_> = cluster.members.iter().filter(is_open).map(|it| Host::new(it, vms)).collect();
    std::iter::from_fn(|| move_one(&mut hosts)).collect()
}

fn move_one(hosts: &mut [Host<'_>]) -> Option<Move> {
    hosts.sort_by_key(|host| (Reverse(host.member.vms), host.member.node));
    let (from, place, to) = hosts.iter().enumerate().find_map(|(from, source)| {
        let emptier = |(_, target): &(_, &Host<'_>)| target.member.vms + 1 < source.member.vms;
        hosts.iter().enumerate().rev().take_while(emptier).find_map(|(to, target)| {
            Some((from, source.movable.iter().position(|vm| target.can_take(vm))?, to))
        })
    })?;
    let [source, target] = hosts.get_disjoint_mut([from, to]).ok()?;
    let vm = source.movable.remove(place);
    source.member.vms -= 1;
    target.member.vms += 1;
    target.member.used = target.member.used.plus(vm.spec.resources);
    target.ports.extend(vm.spec.host_ports());
    Some(Move { vm: vm.name.to_string(), from: source.member.node.0, to: target.member.node.0 })
}

impl Show for Rebalanced {
    fn table(&self, output: Output) -> String {
        if self.moves.is_empty() {
            return "The VMs are balanced, as far as they can move.\n".into();
        }
        let mut table = output.new_table(&["VM", "FROM", "TO"]);
        for planned in &self.moves {
            table.add_row(vec![Cell::new(&planned.vm), Cell::new(planned.from), Cell::new(planned.to)]);
        }
        let note = if self.moved {
            ""
        } else {
            "\nNothing was moved. QEMU guests would run on if possible, all others restart.\n"
        };
        trimmed(&table) + note
    }
}
