//! Random health checks, roll-outs and routes.

use std::net::Ipv4Addr;

use blixard_node::request::{Destination, Route};
use blixard_node::spec::{Health, HealthCheck};
use blixard_node::state::Rollout;
use blixard_node::state::RolloutStep::{Cancelled, Failed, Restarting, Verifying, Waiting};

use super::*;

pub(super) fn health_check() -> impl Strategy<Value = HealthCheck> {
    fields!(HealthCheck { check: text(), boot_timeout: span(), unhealthy_after: span() })
}

pub(super) fn health() -> impl Strategy<Value = Health> {
    select(vec![Health::Healthy, Health::Unhealthy])
}

pub(super) fn address() -> impl Strategy<Value = Ipv4Addr> {
    any::<u32>().prop_map(Ipv4Addr::from_bits)
}

pub(super) fn rollout() -> impl Strategy<Value = Rollout> {
    let step = select(vec![Waiting, Restarting, Verifying, Failed, Cancelled]);
    fields!(Rollout { group: text(), step: step, spec: option(shared_spec()) })
}

pub(super) fn destination() -> impl Strategy<Value = Destination> {
    prop_oneof![name().prop_map(Destination::Name), address().prop_map(Destination::Address)]
}

pub(super) fn route() -> impl Strategy<Value = Route> {
    fields!(Route { vm: vm_id(), name: name(), address: address(), assigned: option((node(), epoch())) })
}
