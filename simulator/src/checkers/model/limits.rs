//! The limits of `docs/understand/limits.md`.

use blixard_node::request::Write;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{FailoverPolicy, HealthCheck, Isolation, Labels, VmSpec};
use blixard_node::state::Vm;

/// The bytes that each VM counts in the state, in addition to its spec.
pub(in crate::checkers) const VM_BYTES: u64 = 1_024;
/// The same on its host.
pub(in crate::checkers) const VM_BYTES_ON_HOST: u64 = 4_096;

/// Whether all values of a write are within their limits.
pub(in crate::checkers) fn allow(write: &Write) -> bool {
    match write {
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } | Write::ApplyVm { spec, .. } => {
            allow_spec(spec)
        }
        Write::CordonHost { reason, .. } => reason.len() <= 256,
        _ => true,
    }
}

pub(in crate::checkers) fn allow_spec(spec: &VmSpec) -> bool {
    let VmSpec { resources, ports, scheduling, .. } = spec;
    let uses =
        |host, protocol| ports.iter().filter(|port| (port.host, port.protocol) == (host, protocol)).count();
    let allow_wish = |key: &str| key.is_empty() || (key.len() <= 253 && !scheduling.labels.is_empty());
    let stays = spec.failover == FailoverPolicy::Wait || spec.local_volume;
    resources.vcpus > 0
        && resources.memory_mib > 0
        && (1..=253).contains(&spec.hypervisor.len())
        && spec.payload.len() <= 256 << 10
        && (stays || spec.on_isolation != Some(Isolation::Run))
        && ports.len() <= 64
        && ports.iter().all(|port| port.host > 0 && port.guest > 0 && uses(port.host, port.protocol) == 1)
        && (-1_000..=1_000).contains(&scheduling.priority)
        && allow_wish(&scheduling.spread)
        && allow_wish(&scheduling.anti_affinity)
        && allow_labels(&scheduling.labels)
        && allow_labels(&spec.requires)
        && allow_secrets(&spec.secrets)
        && spec.balloon_mib.is_none_or(|mib| 0 < mib && mib <= resources.memory_mib)
        && spec.health.as_ref().is_none_or(allow_health)
}

fn allow_health(HealthCheck { check, boot_timeout, unhealthy_after }: &HealthCheck) -> bool {
    let is_port = |port: &str| port.parse::<u32>().is_ok_and(|port| (1..=65_535).contains(&port));
    let is_url = |url: &str| {
        url.split('/').take(1).filter_map(|server| server.split_once(':')).all(|(_, port)| is_port(port))
    };
    (check == "ssh"
        || check == "agent"
        || check.strip_prefix("tcp:").is_some_and(is_port)
        || check.strip_prefix("http://").is_some_and(is_url))
        && check.len() <= 512
        && check.chars().all(|letter| ('!'..='~').contains(&letter))
        && [boot_timeout, unhealthy_after].iter().all(|time| (1_000..=86_400_000).contains(&time.as_millis()))
}

/// The bytes that a VM counts in the state, with the spec that it is about to get.
pub(in crate::checkers) fn bytes_of(vm: &Vm) -> u64 {
    VM_BYTES + size(&vm.spec) + super::updates::next_spec(vm).map_or(0, |spec| size(spec))
}

pub(in crate::checkers) fn bytes_on_host(vm: &Vm) -> u64 {
    VM_BYTES_ON_HOST + size(&vm.spec)
}

fn allow_labels(labels: &Labels) -> bool {
    labels.len() <= 64
        && labels.iter().all(|(key, value)| (1..=253).contains(&key.len()) && value.len() <= 253)
}

fn allow_secrets(secrets: &Secrets) -> bool {
    let Secrets::Open(secrets) = secrets else { return true };
    secrets.len() <= 64
        && secrets.keys().all(|name| (1..=28).contains(&name.len()) && !name.starts_with('.'))
        && secrets.values().map(|value| value.0.len()).sum::<usize>() <= 64 << 10
}

/// The size of a spec, as the limits count it.
pub(in crate::checkers) fn size(spec: &VmSpec) -> u64 {
    const ITEM: usize = 16;
    if !spec.secrets.is_empty() {
        // The only exception: the size of sealed secrets is private to the node.
        return spec.size();
    }
    let labels = spec.requires.iter().chain(&spec.scheduling.labels);
    let labels: usize = labels.map(|(key, value)| key.len() + value.len() + ITEM).sum();
    let texts = [&spec.payload, &spec.hypervisor, &spec.scheduling.spread, &spec.scheduling.anti_affinity];
    let check = spec.health.as_ref().map_or(0, |health| health.check.len());
    (texts.map(String::len).iter().sum::<usize>() + check + labels + spec.ports.len() * ITEM) as u64
}
