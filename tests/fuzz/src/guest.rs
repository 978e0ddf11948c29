//! Frames of a guest in the private network.

use std::net::Ipv4Addr;

use blixard::private_network::{Answer, Effect, Switch};
use blixard_node::hypervisor::Run;
use blixard_node::ids::{Epoch, NodeId, Revision, VmId};
use blixard_node::request::{Destination, Route};
use blixard_node::spec::VmName;
use blixard_node::time::Time;

const GUEST: Run = Run { vm: VmId(1), epoch: Epoch(1) };
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 208, 0, 9);

/// Checks that all packets for other VMs have the guest's own address.
pub(crate) fn frame(bytes: &[u8]) {
    let (mut switch, now) = (Switch::new(NodeId(1)), Time(0));
    switch.set_guests(&[(GUEST, ADDRESS)].into());
    switch.handle_frame(GUEST, bytes, now);
    let mut effects: Vec<_> = switch.poll_effects().collect();
    while let Some(effect) = effects.pop() {
        match effect {
            Effect::LookUp(vm) => switch.handle_answer(&vm, answer(&vm), now),
            Effect::Send(_, packet) => assert_eq!(packet.bytes[12..16], ADDRESS.octets()),
            Effect::Deliver { to, .. } | Effect::Resolve(to, _) => assert_eq!(to, GUEST),
        }
        effects.extend(switch.poll_effects());
    }
}

/// All other names and addresses belong to a VM on host 2.
fn answer(vm: &Destination) -> Option<Answer> {
    let id = if *vm == Destination::Address(ADDRESS) { 1 } else { 2 };
    let (name, assigned) = (VmName::new("web").ok()?, Some((NodeId(id), Epoch(1))));
    Some(Answer {
        revision: Revision(1),
        route: Some(Route { vm: VmId(id), name, address: ADDRESS, assigned }),
    })
}
