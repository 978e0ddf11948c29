//! Random choices of the clients: the time, the kind and the VM of each operation.

use std::sync::Arc;

use blixard_node::ids::NodeId;
use blixard_node::request::{Consistency, Read, Request, VmPage, Write};
use blixard_node::rng::Rng;
use blixard_node::secrets::Secrets;
use blixard_node::spec::{
    FailoverPolicy, Isolation, Labels, Port, Protocol, Resources, RestartPolicy, Scheduling, VmName, VmSpec,
};
use blixard_node::time::Duration;

use crate::scenario::{Call, Workload, secrets_of};
use crate::workload::client::{Client, get};

/// The time between the starts of two operations of one client. It is uniform around the mean that
/// gives the configured rate over all clients.
pub(crate) fn think(config: &Workload, rng: &mut Rng) -> Duration {
    let mean = Duration::from_secs(1).0.saturating_mul(config.clients) / config.operations_per_second.max(1);
    Duration(rng.between(mean / 2, mean.saturating_add(mean / 2)))
}

/// A client's next call, and the number of the VM it is about, below `names`.
pub(crate) fn call(config: &Workload, names: usize, rng: &mut Rng) -> (Call, usize) {
    let weights = config.weights();
    let name = rng.below(names.max(1) as u64) as usize;
    let mut draw = rng.below(weights.iter().sum::<u64>().max(1));
    let mut call = Call::List;
    for (each, weight) in Call::ALL.iter().zip(weights) {
        call = *each;
        if draw < weight {
            break;
        }
        draw -= weight;
    }
    (call, name)
}

/// The request for `call`.
pub(super) fn request(
    config: &Workload,
    call: Call,
    name: VmName,
    client: &mut Client,
    rng: &mut Rng,
) -> Request {
    let generation = if config.with_generation.draw(rng) { client.generation_of(&name) } else { None };
    let write = match call {
        Call::Create => Write::CreateVm { spec: spec(config, &name, rng), name },
        Call::Start => Write::StartVm { name, generation },
        Call::Stop => Write::StopVm { name, generation },
        Call::Delete => {
            let keep_volumes = config.keep_volumes.draw(rng);
            Write::DeleteVm { name, generation, keep_volumes }
        }
        Call::Update => Write::UpdateVm { spec: spec(config, &name, rng), name, generation },
        Call::Move => {
            let to = rng.ratio(1, 2).then(|| NodeId(rng.between(1, 8)));
            Write::MoveVm { name, generation, to, restart: rng.ratio(1, 4), live: rng.ratio(1, 2) }
        }
        Call::Get => return get(name),
        Call::List => return list(page(name, rng)),
    };
    Request::Write { id: client.next_id(), write }
}

/// The host ports that VMs ask for. They are few, so that they collide.
pub const PORTS: std::ops::RangeInclusive<u16> = 8_080..=8_083;

fn draw_port(config: &Workload, rng: &mut Rng) -> Option<Port> {
    config.ports.draw(rng).then(|| {
        let host = PORTS.start() + rng.below(PORTS.len() as u64) as u16;
        Port { host, guest: 80, protocol: if rng.ratio(1, 4) { Protocol::Udp } else { Protocol::Tcp } }
    })
}

fn draw_payload(config: &Workload, rng: &mut Rng) -> String {
    let max = config.payload_bytes_max;
    // The largest size is drawn for 1 in 17 payloads.
    if max == 0 { String::new() } else { "x".repeat(rng.between(0, max + max / 16).min(max) as usize) }
}

/// The label of hosts that VMs are spread over.
pub(crate) const ZONE: &str = "zone";

/// A VM that may move cannot run on.
fn draw_isolation(may_move: bool, rng: &mut Rng) -> Option<Isolation> {
    let policies = [Isolation::Freeze, Isolation::Stop, Isolation::Run];
    rng.pick(&policies[..if may_move { 2 } else { 3 }]).copied()
}

fn draw_scheduling(config: &Workload, rng: &mut Rng) -> Scheduling {
    let mut scheduling = Scheduling::default();
    if config.priorities.draw(rng) {
        scheduling.priority = rng.between(0, 4) as i64 - 2;
    }
    if config.groups.draw(rng) {
        scheduling.labels = Labels::from([("app".into(), rng.below(3).to_string())]);
        let mut wish = || ["", Scheduling::HOST, ZONE][rng.below(3) as usize].to_owned();
        (scheduling.spread, scheduling.anti_affinity) = (wish(), wish());
    }
    scheduling
}

pub(crate) fn spec(config: &Workload, name: &VmName, rng: &mut Rng) -> Arc<VmSpec> {
    let vcpus = rng.between(1, config.vm_vcpus_max.max(1)) as u32;
    let memory_mib = (config.vm_memory_mib_max / 16).max(1) * rng.between(1, 16);
    let restart = match config.restart_seldom.draw(rng) {
        false => RestartPolicy::Always,
        true if rng.ratio(1, 2) => RestartPolicy::OnFailure,
        true => RestartPolicy::Never,
    };
    let failover = if config.failover_waits.draw(rng) { FailoverPolicy::Wait } else { FailoverPolicy::Move };
    let local_volume = config.local_volume.draw(rng);
    let may_move = failover == FailoverPolicy::Move && !local_volume;
    Arc::new(VmSpec {
        resources: Resources { vcpus, memory_mib },
        requires: config
            .requires
            .draw(rng)
            .then(|| (ZONE.into(), rng.below(2).to_string()))
            .into_iter()
            .collect(),
        restart,
        failover,
        local_volume,
        hypervisor: "sim".into(),
        payload: draw_payload(config, rng),
        ports: draw_port(config, rng).into_iter().collect(),
        secrets: if config.secrets.draw(rng) { secrets_of(name) } else { Secrets::default() },
        on_isolation: config.isolation.draw(rng).then(|| draw_isolation(may_move, rng)).flatten(),
        scheduling: draw_scheduling(config, rng),
        health: None,
        balloon_mib: None,
        private_network: false,
    })
}

/// The whole list, or a page that is mostly smaller than what is left of the list.
fn page(name: VmName, rng: &mut Rng) -> VmPage {
    if rng.ratio(1, 2) {
        return VmPage::default();
    }
    let after = rng.ratio(1, 2).then_some(name);
    VmPage { after, bytes_max: Some(rng.between(0, 1_500)), without_payloads: rng.ratio(1, 2) }
}

pub(super) fn list(page: VmPage) -> Request {
    Request::Read { read: Read::ListVms(page), consistency: Consistency::Linearizable }
}
