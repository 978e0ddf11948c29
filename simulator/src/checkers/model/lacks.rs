//! The reason why a host cannot take a VM.

use blixard_node::ids::NodeId;
use blixard_node::level::Level;
use blixard_node::state::Vm;

use super::room::Room;
use super::{home, keepers, limits};

impl Room<'_> {
    /// A part of the reason for a host on which the VM does not fit. The most lasting obstacle is named.
    pub(in crate::checkers) fn lack(&self, vm: &Vm, node: NodeId) -> String {
        let host = &self.state.hosts[&node];
        let words = [
            (host.lost, "lost"),
            (self.state.hosts.values().any(|host| host.awaited), "to join again"),
            (host.leaving, "leaving"),
            (host.cordoned, "cordoned"),
            (self.is_reserved(vm, node), "makes room"),
        ];
        (words.into_iter().find(|(is, _)| *is).map(|(_, word)| word.into()))
            .or_else(|| self.lack_of_volumes(vm, node))
            .or_else(|| self.lack_of_label(vm, node))
            .or_else(|| self.lack_of_room(vm, node))
            .unwrap_or_else(|| match (&vm.spec.scheduling.anti_affinity, &host.spec.labels) {
                (key, labels) if key == "host" || labels.contains_key(key) => "with the same labels".into(),
                (key, _) => format!("has no label {key}"),
            })
    }

    fn lack_of_volumes(&self, vm: &Vm, node: NodeId) -> Option<String> {
        if self.has_volumes(vm, node) {
            return None;
        }
        Some(match (home(vm), self.silent_host(vm), &keepers(self.state, vm)[..]) {
            (Some(home), ..) | (None, None, &[home]) => format!("{home} does"),
            (None, Some(silent), _) => format!("until {silent} has reported"),
            (None, None, all) if all.contains(&node) => format!("choose {} --host {}", vm.name, node.0),
            (None, None, _) => "others do".into(),
        })
    }

    fn lack_of_label(&self, vm: &Vm, node: NodeId) -> Option<String> {
        let backend = (format!("hypervisor.{}", vm.spec.hypervisor), "true".to_owned());
        let mut wanted = [(&backend.0, &backend.1)].into_iter().chain(&vm.spec.requires);
        let labels = &self.state.hosts[&node].spec.labels;
        let (key, value) = wanted.find(|(key, value)| labels.get(*key) != Some(*value))?;
        Some(format!("has no label {key}={value}"))
    }

    fn lack_of_room(&self, vm: &Vm, node: NodeId) -> Option<String> {
        let taken = vm.spec.ports.iter().find_map(|port| Some((port, self.user_of(port, node)?)));
        let (capacity, used) = (self.state.hosts[&node].spec.capacity, self.used(node));
        let (vcpus, mib) = (capacity.vcpus - used.vcpus, capacity.memory_mib - used.memory_mib);
        let (want, max) = (vm.spec.resources, self.state.settings.host_bytes_max);
        let (bytes, more) = (self.bytes(node), limits::bytes_on_host(vm));
        Some(match taken {
            Some((port, user)) => format!("port {}/{} taken by VM {}", port.host, port.protocol, user.name),
            None if vcpus < want.vcpus => format!("has {vcpus} vCPUs free of {}", want.vcpus),
            None if mib < want.memory_mib => format!("has {mib} MiB free of {}", want.memory_mib),
            None if self.state.level >= Level(3) && bytes + more > max => {
                format!("has {bytes} of {max} bytes of specs, and this VM needs {more}")
            }
            None => return None,
        })
    }
}
