//! Addresses of VMs in the private network. An address stays with its VM, wherever that runs.

use std::net::Ipv4Addr;

use super::{State, Vm};
use crate::request::{Destination, Route};

/// The private network. It has an address for each of the most VMs that a cluster can have.
pub const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 208, 0, 0);
pub const PREFIX_LEN: u8 = 12;
/// The address at which each guest reaches the DHCP and DNS server of its own host. The next one is
/// reserved for DNS, too.
pub const SERVER: Ipv4Addr = Ipv4Addr::new(10, 208, 0, 1);

impl State {
    /// The address that a VM has under its current spec.
    ///
    /// The search begins at the VM's ID. So the address of a deleted VM stays unused for a long time.
    pub(super) fn address_for(&self, vm: &Vm) -> Option<Ipv4Addr> {
        const COUNT: u64 = (1 << (32 - PREFIX_LEN)) - 4;
        if !vm.spec.private_network {
            return None;
        }
        let nth = |n: u64| Ipv4Addr::from_bits(SERVER.to_bits() + 2 + ((vm.id.0 % COUNT + n) % COUNT) as u32);
        vm.address.or_else(|| (0..COUNT).map(nth).find(|address| !self.addresses.contains_key(address)))
    }

    /// The place of a VM in the private network.
    pub(crate) fn route(&self, to: &Destination) -> Option<Route> {
        let vm = self.vm(match to {
            Destination::Name(name) => name,
            Destination::Address(address) => self.addresses.get(address)?,
        })?;
        Some(Route { vm: vm.id, name: vm.name.clone(), address: vm.address?, assigned: vm.assigned })
    }
}
