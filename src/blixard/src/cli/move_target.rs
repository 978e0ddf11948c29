//! The choice of a host for a VM whose volumes are about to be copied.
//!
//! The scheduler refuses every host that lacks the volumes. So the client checks the other conditions itself,
//! before it stops the VM. The scheduler still decides when the VM starts.

use blixard_node::command::HostSpec;
use blixard_node::error::RequestError;
use blixard_node::ids::NodeId;
use blixard_node::request::{ClusterView, MemberView, VmView};
use blixard_node::state::scheduler::backend_label;
use blixard_proto::v1::ListVmsRequest;

use super::client::Client;
use super::error::CliError;

/// The host `to` if it can take the VM. Without `to`, the possible host with the fewest VMs.
pub(super) async fn choose(
    client: &mut Client,
    vm: &VmView,
    from: NodeId,
    to: Option<NodeId>,
) -> Result<NodeId, CliError> {
    let cluster = client.status(false).await?;
    if let Some(node) = to.filter(|to| member(&cluster, *to).is_none()) {
        return Err(RequestError::HostNotFound { node }.into());
    }
    if member(&cluster, from).is_none_or(|host| !host.healthy) {
        let reason = format!(
            "node {} is lost, and has the volumes of {}: move the VM when it is back",
            from.0, vm.name
        );
        return Err(CliError::Usage(reason));
    }
    let mut vms = Vec::new();
    if vm.assigned.is_none() || !vm.spec.ports.is_empty() || !vm.spec.scheduling.anti_affinity.is_empty() {
        let page = ListVmsRequest { without_payloads: true, ..Default::default() };
        (_, vms) = client.list(page, |vm| vm).await?;
    }
    let others = vms.iter().filter(|other| other.id != vm.id);
    // Otherwise, all stopped VMs of a drained host would get the same one.
    let host_of = |other: &VmView| {
        other.assigned.map(|(node, _)| node).or(other.volumes_on.filter(|_| vm.assigned.is_none()))
    };
    let others: Vec<_> =
        others.filter_map(|other| Some((other, member(&cluster, host_of(other)?)?))).collect();
    let mut candidates: Vec<_> = cluster
        .members
        .iter()
        .filter(|host| host.node != from && to.is_none_or(|to| to == host.node))
        .collect();
    candidates.sort_by_cached_key(|host| {
        let stopped =
            others.iter().filter(|(other, home)| other.assigned.is_none() && home.node == host.node);
        (
            cluster.is_silent(host),
            host.labels.contains_key(HostSpec::LOW_ON_SPACE),
            host.vms + stopped.count() as u64,
        )
    });
    let mut hosts = Vec::new();
    for host in candidates {
        match rejection(vm, host).or_else(|| others.iter().find_map(|other| conflict((vm, host), *other))) {
            None => return Ok(host.node),
            Some(reason) => hosts.push((host.node, reason)),
        }
    }
    hosts.sort();
    hosts.truncate(RequestError::HOSTS_MAX);
    Err(RequestError::NoHostFits { name: vm.name.clone(), hosts }.into())
}

fn member(cluster: &ClusterView, node: NodeId) -> Option<&MemberView> {
    cluster.members.iter().find(|member| member.node == node)
}

/// The reason why a host cannot take a VM, in the words of the scheduler.
pub(super) fn rejection(vm: &VmView, host: &MemberView) -> Option<String> {
    let (free, want) = (host.capacity.minus(host.used), vm.spec.resources);
    let mut labels = vm.spec.requires.clone();
    labels.insert(backend_label(&vm.spec.hypervisor), "true".into());
    let apart = &vm.spec.scheduling.anti_affinity;
    Some(if !host.healthy || host.awaited {
        "lost".into()
    } else if host.leaving {
        "leaving".into()
    } else if host.cordoned {
        "cordoned".into()
    } else if let Some((key, value)) =
        labels.iter().find(|(key, value)| host.labels.get(*key) != Some(*value))
    {
        format!("has no label {key}={value}")
    } else if free.vcpus < want.vcpus {
        format!("has {} vCPUs free of {} wanted", free.vcpus, want.vcpus)
    } else if free.memory_mib < want.memory_mib {
        format!("has {} MiB free of {} wanted", free.memory_mib, want.memory_mib)
    } else if !apart.is_empty() && apart != "host" && !host.labels.contains_key(apart) {
        format!("has no label {apart}")
    } else {
        return None;
    })
}

/// The reason why another VM keeps a VM off a host.
fn conflict(
    (vm, host): (&VmView, &MemberView),
    (other, other_host): (&VmView, &MemberView),
) -> Option<String> {
    let is_same_host = host.node == other_host.node;
    if is_same_host
        && let Some(port) =
            vm.spec.host_ports().find(|port| other.spec.host_ports().any(|taken| taken == *port))
    {
        return Some(format!("has port {}/{} taken by VM {}", port.1, port.0, other.name));
    }
    match vm.spec.scheduling.anti_affinity.as_str() {
        key if key.is_empty() || vm.spec.scheduling.labels != other.spec.scheduling.labels => None,
        "host" => is_same_host.then(|| "has a VM with the same labels".into()),
        key => (host.labels.get(key) == other_host.labels.get(key))
            .then(|| format!("shares {key} with a VM with the same labels")),
    }
}
