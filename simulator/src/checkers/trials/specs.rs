//! Random specs of VMs and hosts. Each field has a few values, so that VMs often agree or collide.

use blixard_node::command::HostSpec;
use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::spec::{
    FailoverPolicy, HealthCheck, Isolation, Labels, Port, Protocol, Resources, RestartPolicy, VmSpec,
};
use blixard_node::time::Duration;

const CHECKS: [&str; 6] = ["ssh", "agent", "tcp:1", "tcp:65535", "http://", "http://web:81/a:b"];
const BAD_CHECKS: [&str; 9] =
    ["", "tcp", "tcp:0", "tcp:65536", "ssh:22", "http:/a", "http://:0/", "http://a:/", "http:///ä"];

pub(in crate::checkers) fn one_of<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    *rng.pick(values).expect("invariant: there is a choice")
}

/// Changes a single field, or leaves the spec as it is. Most results are valid at `level`.
pub(in crate::checkers) fn change(spec: &mut VmSpec, level: Level, rng: &mut Rng) {
    let known = match level.0 {
        ..4 if rng.ratio(15, 16) => 11,
        4..7 if rng.ratio(15, 16) => 19,
        _ => 24,
    };
    let scheduling = &mut spec.scheduling;
    match rng.below(known) {
        0 => spec.resources.vcpus = rng.between(1, 4) as u32,
        1 => spec.resources.memory_mib = rng.between(1, 4),
        2 => set_label(&mut spec.requires, one_of(rng, &["zone", "rack"]), &["0", "1"], rng),
        3 => {
            spec.restart =
                one_of(rng, &[RestartPolicy::Always, RestartPolicy::OnFailure, RestartPolicy::Never]);
        }
        4 => spec.failover = one_of(rng, &[FailoverPolicy::Move, FailoverPolicy::Wait]),
        5 => spec.local_volume ^= true,
        6 => spec.hypervisor = one_of(rng, &["sim", "microvm-nix"]).into(),
        7 | 8 => spec.payload = "x".repeat(one_of(rng, &[0, 1, 2, 40])),
        9 | 10 => spec.ports = ports(rng),
        11 => {
            spec.on_isolation =
                [Isolation::Freeze, Isolation::Stop, Isolation::Run].get(index(4, rng)).copied();
        }
        12 | 13 => scheduling.priority = one_of(rng, &[-1_000, -1, 0, 1, 2, 1_000]),
        14 => set_label(&mut scheduling.labels, "app", &["a", "b"], rng),
        15 | 16 => set_label(&mut scheduling.labels, "group", &["a", "a", "b", ""], rng),
        wish @ (17 | 18) => {
            if scheduling.labels.is_empty() {
                set_label(&mut scheduling.labels, "app", &["a"; 7], rng);
            }
            let wish = if wish == 17 { &mut scheduling.spread } else { &mut scheduling.anti_affinity };
            *wish = one_of(rng, &["", "host", "zone", "rack"]).into();
        }
        19 => spec.balloon_mib = rng.ratio(2, 3).then(|| rng.between(1, 2)),
        20 => spec.private_network ^= true,
        _ => spec.health = rng.ratio(3, 4).then(|| health(spec.health.take(), rng)),
    }
}

fn index(len: u64, rng: &mut Rng) -> usize {
    rng.below(len) as usize
}

/// Gives a label one of `values`, or removes it.
fn set_label(labels: &mut Labels, key: &str, values: &[&str], rng: &mut Rng) {
    match values.get(index(values.len() as u64 + 1, rng)) {
        Some(value) => labels.insert(key.into(), (*value).into()),
        None => labels.remove(key),
    };
}

fn ports(rng: &mut Rng) -> Vec<Port> {
    let all = [(1, Protocol::Tcp), (1, Protocol::Udp), (2, Protocol::Tcp)];
    let port =
        |(host, protocol)| rng.ratio(1, 3).then(|| Port { host, guest: one_of(rng, &[1, 2]), protocol });
    all.into_iter().filter_map(port).collect()
}

fn health(old: Option<HealthCheck>, rng: &mut Rng) -> HealthCheck {
    let mut health = old.unwrap_or_else(|| HealthCheck::new("ssh"));
    let time = Duration::from_millis(one_of(rng, &[999, 1_000, 1_000, 5_000, 86_400_000, 86_400_001]));
    match rng.below(8) {
        0 => health.boot_timeout = time,
        1 => health.unhealthy_after = time,
        2 => health.check = one_of(rng, &BAD_CHECKS).into(),
        _ => health.check = one_of(rng, &CHECKS).into(),
    }
    health
}

pub(super) fn host(level: Level, rng: &mut Rng) -> HostSpec {
    let mut labels = Labels::new();
    for backend in ["hypervisor.sim", "hypervisor.microvm-nix"] {
        labels.insert(backend.into(), "true".into());
        if rng.ratio(1, 8) {
            set_label(&mut labels, backend, &["false"], rng);
        }
    }
    set_label(&mut labels, "zone", &["0", "0", "1", "1"], rng);
    set_label(&mut labels, "rack", &["0", "1"], rng);
    let sizes = [2, 3, 4, 4, 6, 8, 12];
    let capacity = Resources { vcpus: one_of(rng, &sizes), memory_mib: one_of(rng, &sizes).into() };
    let address = format!("host:{}", rng.between(1, 2));
    HostSpec { address, capacity, labels }.announcing(level).low_on_space(rng.ratio(1, 6))
}
