//! VMs.

use std::sync::Arc;

use blixard_node::ids::{Epoch, Generation, NodeId, Revision, VmId};
use blixard_node::request::{Transition, VmView};
use blixard_node::secrets::Secrets;
use blixard_node::spec::{
    FailoverPolicy, Health, HealthCheck, Isolation, Phase, Port, Protocol, Resources, RestartPolicy,
    Scheduling, VmSpec, Wanted,
};
use blixard_node::state::{Rollout, RolloutStep};
use blixard_node::time::{Duration, WallMs};

use super::{BadMessage, number, same_variants, vm_name};
use crate::v1;

same_variants!(RestartPolicy, v1::RestartPolicy, "spec.restart", Always, OnFailure, Never);
same_variants!(FailoverPolicy, v1::FailoverPolicy, "spec.failover", Move, Wait);
same_variants!(Isolation, v1::Isolation, "spec.on_isolation", Run, Freeze, Stop);
same_variants!(Health, v1::Health, "health", Healthy, Unhealthy);
same_variants!(
    RolloutStep,
    v1::RolloutStep,
    "rollout.step",
    Waiting,
    Restarting,
    Verifying,
    Failed,
    Cancelled
);
same_variants!(Wanted, v1::Wanted, "wanted", Running, Stopped);
same_variants!(
    Phase,
    v1::Phase,
    "phase",
    Stopped,
    Pending,
    Preparing,
    Starting,
    Running,
    Stopping,
    Failed,
    Exited,
    Lost,
    Paused,
);

impl From<Resources> for v1::Resources {
    fn from(resources: Resources) -> Self {
        Self { vcpus: resources.vcpus, memory_mib: resources.memory_mib }
    }
}

impl From<v1::Resources> for Resources {
    fn from(resources: v1::Resources) -> Self {
        Self { vcpus: resources.vcpus, memory_mib: resources.memory_mib }
    }
}

impl From<&VmSpec> for v1::VmSpec {
    fn from(spec: &VmSpec) -> Self {
        Self {
            resources: Some(spec.resources.into()),
            requires: spec.requires.clone(),
            restart: v1::RestartPolicy::from(spec.restart).into(),
            failover: v1::FailoverPolicy::from(spec.failover).into(),
            local_volume: spec.local_volume,
            hypervisor: spec.hypervisor.clone(),
            payload: spec.payload.clone(),
            ports: spec.ports.iter().map(|port| (*port).into()).collect(),
            secrets: match &spec.secrets {
                Secrets::Open(open) => {
                    open.iter().map(|(name, secret)| (name.clone(), secret.0.to_vec())).collect()
                }
                sealed => sealed.names().map(|name| (name.to_owned(), Vec::new())).collect(),
            },
            on_isolation: spec.on_isolation.map_or(0, |policy| v1::Isolation::from(policy).into()),
            labels: spec.scheduling.labels.clone(),
            priority: spec.scheduling.priority,
            spread: spec.scheduling.spread.clone(),
            anti_affinity: spec.scheduling.anti_affinity.clone(),
            health: spec.health.as_ref().map(Into::into),
            balloon_mib: spec.balloon_mib,
            private_network: spec.private_network,
        }
    }
}

impl From<Port> for v1::Port {
    fn from(port: Port) -> Self {
        let protocol = match port.protocol {
            Protocol::Tcp => v1::Protocol::Tcp,
            Protocol::Udp => v1::Protocol::Udp,
        };
        Self { host: port.host.into(), guest: port.guest.into(), protocol: protocol.into() }
    }
}

impl TryFrom<v1::Port> for Port {
    type Error = BadMessage;

    fn try_from(port: v1::Port) -> Result<Self, BadMessage> {
        let number = |number: u32| {
            let reason = || format!("{number} is not a port: use 1 to 65535");
            u16::try_from(number).map_err(|_| BadMessage::new("spec.ports", reason()))
        };
        let protocol = match v1::Protocol::try_from(port.protocol) {
            Ok(v1::Protocol::Unspecified | v1::Protocol::Tcp) => Protocol::Tcp,
            Ok(v1::Protocol::Udp) => Protocol::Udp,
            Err(_) => {
                let reason = format!("{} is not known to this version", port.protocol);
                return Err(BadMessage::new("spec.ports.protocol", reason));
            }
        };
        Ok(Self { host: number(port.host)?, guest: number(port.guest)?, protocol })
    }
}

impl From<&Transition> for v1::Transition {
    fn from(transition: &Transition) -> Self {
        Self {
            revision: transition.revision.0,
            at_ms: transition.at.0,
            phase: v1::Phase::from(transition.phase).into(),
            reason: transition.reason.clone(),
            host: transition.host.map(|node| node.0),
        }
    }
}

impl TryFrom<v1::Transition> for Transition {
    type Error = BadMessage;

    fn try_from(transition: v1::Transition) -> Result<Self, BadMessage> {
        Ok(Self {
            revision: Revision(transition.revision),
            at: WallMs(transition.at_ms),
            phase: number::<v1::Phase, _>("phase", transition.phase)?,
            reason: transition.reason,
            host: transition.host.map(NodeId),
        })
    }
}

/// Converts an enum that a client may leave out.
fn or_default<W, T>(field: &'static str, value: i32) -> Result<T, BadMessage>
where
    W: TryFrom<i32>,
    T: TryFrom<W, Error = BadMessage> + Default,
{
    if value == 0 { Ok(T::default()) } else { number::<W, T>(field, value) }
}

impl TryFrom<v1::VmSpec> for VmSpec {
    type Error = BadMessage;

    fn try_from(spec: v1::VmSpec) -> Result<Self, BadMessage> {
        Ok(Self {
            resources: spec.resources.ok_or(BadMessage::missing("spec.resources"))?.into(),
            requires: spec.requires,
            restart: or_default::<v1::RestartPolicy, _>("spec.restart", spec.restart)?,
            failover: or_default::<v1::FailoverPolicy, _>("spec.failover", spec.failover)?,
            local_volume: spec.local_volume,
            hypervisor: spec.hypervisor,
            payload: spec.payload,
            ports: spec.ports.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            secrets: Secrets::Open(
                spec.secrets.into_iter().map(|(name, value)| (name, value.into())).collect(),
            ),
            on_isolation: match spec.on_isolation {
                0 => None,
                policy => Some(number::<v1::Isolation, _>("spec.on_isolation", policy)?),
            },
            health: spec.health.map(Into::into),
            balloon_mib: spec.balloon_mib,
            private_network: spec.private_network,
            scheduling: Scheduling {
                labels: spec.labels,
                priority: spec.priority,
                spread: spec.spread,
                anti_affinity: spec.anti_affinity,
            },
        })
    }
}

impl From<&VmView> for v1::Vm {
    fn from(vm: &VmView) -> Self {
        Self {
            id: vm.id.0,
            health: vm.health.map_or(0, |health| v1::Health::from(health).into()),
            address: vm.address.map(|address| address.to_string()),
            rollout: vm.rollout.as_ref().map(Into::into),
            paused: vm.paused,
            name: vm.name.as_str().to_owned(),
            spec: Some(vm.spec.as_ref().into()),
            generation: vm.generation.0,
            wanted: v1::Wanted::from(vm.wanted).into(),
            deleting: vm.deleting,
            assigned: vm.assigned.map(|(node, epoch)| v1::Assignment { node: node.0, epoch: epoch.0 }),
            phase: v1::Phase::from(vm.phase).into(),
            reason: vm.reason.clone(),
            since_ms: vm.since.0,
            restarts: vm.restarts,
            observed_generation: vm.observed_generation.0,
            artifact: vm.artifact.clone(),
            last_host: vm.last_host.map(|node| node.0),
            volumes_on: vm.volumes_on.map(|node| node.0),
            lacks: vm
                .lacks
                .iter()
                .map(|(node, what)| v1::Lack { node: node.0, what: what.clone() })
                .collect(),
        }
    }
}

impl TryFrom<v1::Vm> for VmView {
    type Error = BadMessage;

    fn try_from(vm: v1::Vm) -> Result<Self, BadMessage> {
        let address = vm.address.map(|text| text.parse()).transpose();
        Ok(Self {
            id: VmId(vm.id),
            name: vm_name(vm.name)?,
            spec: shown_spec(vm.spec.ok_or(BadMessage::missing("spec"))?)?,
            health: (vm.health != 0).then(|| number::<v1::Health, _>("health", vm.health)).transpose()?,
            address: address.map_err(|_| BadMessage::new("address", "is no IPv4 address"))?,
            rollout: vm.rollout.map(TryInto::try_into).transpose()?,
            paused: vm.paused,
            generation: Generation(vm.generation),
            wanted: number::<v1::Wanted, _>("wanted", vm.wanted)?,
            deleting: vm.deleting,
            assigned: vm.assigned.map(|assigned| (NodeId(assigned.node), Epoch(assigned.epoch))),
            phase: number::<v1::Phase, _>("phase", vm.phase)?,
            reason: vm.reason,
            since: WallMs(vm.since_ms),
            restarts: vm.restarts,
            observed_generation: Generation(vm.observed_generation),
            artifact: vm.artifact,
            last_host: vm.last_host.map(NodeId),
            volumes_on: vm.volumes_on.map(NodeId),
            lacks: vm.lacks.into_iter().map(|lack| (NodeId(lack.node), lack.what)).collect(),
        })
    }
}

/// A spec in an answer, which has only the names of the secrets.
fn shown_spec(spec: v1::VmSpec) -> Result<Arc<VmSpec>, BadMessage> {
    let spec = VmSpec::try_from(spec)?;
    Ok(Arc::new(VmSpec { secrets: spec.secrets.hidden(), ..spec }))
}

impl From<&HealthCheck> for v1::HealthCheck {
    fn from(health: &HealthCheck) -> Self {
        Self {
            check: health.check.clone(),
            boot_timeout_ms: Some(health.boot_timeout.as_millis()),
            unhealthy_after_ms: Some(health.unhealthy_after.as_millis()),
        }
    }
}

impl From<v1::HealthCheck> for HealthCheck {
    fn from(health: v1::HealthCheck) -> Self {
        let (default, time) = (Self::new(health.check), |ms: u64| Duration(ms.saturating_mul(1_000_000)));
        Self {
            boot_timeout: health.boot_timeout_ms.map_or(default.boot_timeout, time),
            unhealthy_after: health.unhealthy_after_ms.map_or(default.unhealthy_after, time),
            ..default
        }
    }
}

impl From<&Rollout> for v1::Rollout {
    fn from(Rollout { group, step, spec }: &Rollout) -> Self {
        Self {
            group: group.clone(),
            step: v1::RolloutStep::from(*step).into(),
            spec: spec.as_deref().map(Into::into),
        }
    }
}

impl TryFrom<v1::Rollout> for Rollout {
    type Error = BadMessage;

    fn try_from(v1::Rollout { group, step, spec }: v1::Rollout) -> Result<Self, BadMessage> {
        Ok(Self {
            group,
            step: number::<v1::RolloutStep, _>("rollout.step", step)?,
            spec: spec.map(shown_spec).transpose()?,
        })
    }
}
