//! Specs with a value at one end of its limit, or just beyond it.

use blixard_node::rng::Rng;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{HealthCheck, Isolation, Labels, Port, Protocol, VmSpec};
use blixard_node::time::Duration;

/// Sets one value of a spec. Large payloads and secrets are always too large, because hosts with slow links could
/// not recover in time with them. `workload.payload_bytes_max` has the valid ones.
pub(crate) fn stretch(spec: &mut VmSpec, rng: &mut Rng) {
    let beyond = rng.below(2) as usize;
    let text = |len: usize| "x".repeat(len);
    let port = |host, guest| Port { host, guest, protocol: Protocol::Udp };
    match rng.below(15) {
        0 => spec.resources.vcpus = [u32::MAX, 0][beyond],
        1 => spec.resources.memory_mib = [u64::MAX, 0][beyond],
        2 => spec.hypervisor = text(if rng.ratio(1, 2) { 253 + beyond } else { 1 - beyond }),
        3 => spec.payload = text([0, (256 << 10) + 1][beyond]),
        4 => spec.ports = (1..=64 + beyond as u16).map(|host| port(host, u16::MAX)).collect(),
        5 => spec.ports = vec![port(u16::MAX, 1), port(u16::MAX - 1 + beyond as u16, 2)],
        6 => spec.ports = vec![port(rng.below(2) as u16, rng.below(2) as u16)],
        7 => spec.scheduling.priority = (1_000 + beyond as i64) * if rng.ratio(1, 2) { 1 } else { -1 },
        8 => spec.requires = labels(beyond, rng),
        9 => spec.scheduling.labels = labels(beyond, rng),
        10 if rng.ratio(1, 2) => spec.scheduling.spread = text(253 + beyond),
        10 => spec.scheduling.anti_affinity = text(253 + beyond),
        11 => spec.on_isolation = Some(Isolation::Run),
        12 => {
            spec.balloon_mib = Some(if rng.ratio(1, 2) {
                1 - beyond as u64
            } else {
                spec.resources.memory_mib.saturating_add(beyond as u64)
            });
        }
        13 => spec.health = Some(health(beyond, rng)),
        // No host has this hypervisor. The simulated one accepts only the usual secrets.
        _ => (spec.secrets, spec.hypervisor) = (secrets(beyond, rng), "none".into()),
    }
}

fn health(beyond: usize, rng: &mut Rng) -> HealthCheck {
    let (usual, ms) = (HealthCheck::new("ssh"), |times: [u64; 2]| Duration::from_millis(times[beyond]));
    match rng.below(5) {
        0 => HealthCheck::new(format!("tcp:{}", 65_535 + beyond)),
        1 => HealthCheck::new(format!("http:///{}", "x".repeat(504 + beyond))),
        2 => HealthCheck::new(["http://web", "http://web/\r\n"][beyond]),
        3 => HealthCheck { boot_timeout: ms([86_400_000, 86_400_001]), ..usual },
        _ => HealthCheck { unhealthy_after: ms([1_000, 999]), ..usual },
    }
}

fn labels(beyond: usize, rng: &mut Rng) -> Labels {
    let one = |key: usize, value: usize| Labels::from([("k".repeat(key), "v".repeat(value))]);
    match rng.below(4) {
        0 => (0..64 + beyond).map(|key| (key.to_string(), String::new())).collect(),
        1 => one(1 - beyond, 0),
        2 => one(253 + beyond, 1),
        _ => one(1, 253 + beyond),
    }
}

fn secrets(beyond: usize, rng: &mut Rng) -> Secrets {
    let secret = |name: String, len: usize| (name, vec![7; len].into());
    Secrets::Open(match rng.below(3) {
        0 => (0..64 + beyond).map(|name| secret(name.to_string(), 1)).collect(),
        1 => [secret("s".repeat(28 + beyond), 1)].into(),
        _ => [secret("s".into(), [0, (64 << 10) + 1][beyond])].into(),
    })
}
