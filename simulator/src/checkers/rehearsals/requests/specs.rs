//! Specs from few values. Each field is drawn by itself.

use std::sync::Arc;

use blixard_node::rng::Rng;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{
    FailoverPolicy, HealthCheck, Isolation, Labels, Port, Protocol, Resources, RestartPolicy, VmSpec,
};
use blixard_node::state::Vm;

use super::vault::{IDENTITY, newest_spec};
use super::{hosts, one_of};
use crate::workload::limits::stretch;

const FIELDS: u64 = 17;
const SECRETS: [&str; 3] = [IDENTITY, "db_Key.1", "token"];
const CHECKS: [&str; 5] = ["ssh", "agent", "tcp:1", "http://:80/path", "http://web:65535"];
const INVALID_SECRETS: [&str; 5] = ["", ".key", "a/b", "a b", "ä"];
const INVALID_CHECKS: [&str; 9] = [
    "",
    "ssh:22",
    "tcp:0",
    "tcp:",
    "http:web",
    "http://web:0/",
    "http://web:65536",
    "http://ä",
    "https://web",
];

pub(super) fn has_valid_names(secrets: &Secrets) -> bool {
    secrets.names().all(|name| !INVALID_SECRETS.contains(&name))
}

pub(super) fn has_valid_texts(spec: &VmSpec) -> bool {
    has_valid_names(&spec.secrets)
        && spec.health.as_ref().is_none_or(|it| !INVALID_CHECKS.contains(&it.check.as_str()))
}

/// A new spec, or one of `vm` with few changes.
pub(super) fn spec(vm: Option<&Vm>, rng: &mut Rng) -> Arc<VmSpec> {
    let old =
        vm.map(|vm| if rng.ratio(1, 4) { &*vm.spec } else { newest_spec(vm) }).filter(|_| rng.ratio(7, 8));
    let mut spec = old.cloned().unwrap_or_else(|| VmSpec::new("qemu", Resources { vcpus: 1, memory_mib: 1 }));
    spec.secrets = secrets(old.map(|old| &old.secrets), rng);
    (0..rng.below(if old.is_some() { 3 } else { 8 })).for_each(|_| change(&mut spec, rng));
    match rng.below(64) {
        0..4 => stretch(&mut spec, rng),
        4 => spec.health = Some(HealthCheck::new(one_of(rng, &INVALID_CHECKS))),
        5 if rng.ratio(1, 16) => spec.payload = "x".repeat(256 << 10),
        _ => {}
    }
    spec.into()
}

/// Secrets that often have the names of `old`. An empty value keeps the old one.
pub(super) fn secrets(old: Option<&Secrets>, rng: &mut Rng) -> Secrets {
    let names: Vec<&str> = match old.filter(|_| rng.ratio(2, 3)) {
        _ if rng.ratio(1, 48) => vec![one_of(rng, &INVALID_SECRETS)],
        Some(old) => old.names().collect(),
        None => SECRETS.into_iter().filter(|_| rng.ratio(1, 3)).collect(),
    };
    if rng.ratio(1, 256) {
        let half = |name: &str, more: u64| (name.into(), vec![1; (32 << 10) + more as usize].into());
        return Secrets::Open([half("a", 0), half("b", rng.below(2))].into());
    }
    let values: &[&[u8]] = if old.is_some() { &[b"", b"", b"1", b"2"] } else { &[b"1", b"2"] };
    Secrets::Open(names.into_iter().map(|name| (name.into(), one_of(rng, values).to_vec().into())).collect())
}

fn change(spec: &mut VmSpec, rng: &mut Rng) {
    let label = |key: &str, rng: &mut Rng| Labels::from([(key.into(), one_of(rng, &["a", "a", "b"]).into())]);
    let wishes: &[&str] =
        if spec.scheduling.labels.is_empty() { &["", "", "", "host"] } else { &["", "host", "zone"] };
    match rng.below(FIELDS) {
        0 => spec.resources.vcpus = rng.between(1, 2) as u32,
        1 => spec.resources.memory_mib = rng.between(1, 3),
        2 => spec.requires = if spec.requires.is_empty() { label("zone", rng) } else { Labels::new() },
        3 => {
            spec.restart = one_of(
                rng,
                &[
                    RestartPolicy::Always,
                    RestartPolicy::OnFailure,
                    RestartPolicy::Never,
                    RestartPolicy::Never,
                ],
            );
        }
        4 => spec.failover = one_of(rng, &[FailoverPolicy::Move, FailoverPolicy::Wait]),
        5 => spec.local_volume ^= true,
        6 => spec.hypervisor = one_of(rng, &hosts::HYPERVISORS).into(),
        7 => spec.payload = one_of(rng, &["", "a", "b"]).into(),
        8 => spec.ports = (0..rng.below(3)).map(|_| port(rng)).collect(),
        9 => {
            spec.on_isolation =
                one_of(rng, &[None, Some(Isolation::Run), Some(Isolation::Freeze), Some(Isolation::Stop)]);
        }
        10 => spec.scheduling.labels = label(one_of(rng, &["group", "group", "app"]), rng),
        11 => spec.scheduling.priority = one_of(rng, &[-1, 0, 1]),
        12 => spec.scheduling.spread = one_of(rng, wishes).into(),
        13 => spec.scheduling.anti_affinity = one_of(rng, wishes).into(),
        14 => spec.health = rng.ratio(3, 4).then(|| HealthCheck::new(one_of(rng, &CHECKS))),
        15 => spec.balloon_mib = one_of(rng, &[None, Some(1), Some(1), Some(2)]),
        _ => spec.private_network ^= true,
    }
}

fn port(rng: &mut Rng) -> Port {
    let protocol = one_of(rng, &[Protocol::Tcp, Protocol::Udp]);
    Port { host: one_of(rng, &[80, 81]), guest: one_of(rng, &[80, 81]), protocol }
}
