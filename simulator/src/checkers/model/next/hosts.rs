//! Hosts that join, change, leave, are lost and come back.

use blixard_node::command::HostSpec;
use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::level::Level;
use blixard_node::space::VolumeList;
use blixard_node::spec::{Phase, Wanted};
use blixard_node::state::{ChangeKind, Host, Vm};

use super::super::room::Room;
use super::super::{home, host_of, hosts_of, is_lost, is_pinned, level_of, stays};
use super::{Next, has_ended};

impl Next {
    pub(super) fn host(&mut self, node: NodeId) -> &mut Host {
        self.state.hosts.get_mut(&node).expect("invariant: the caller has found the host")
    }

    /// The VMs that a host runs, or whose data it has to remove.
    fn vms_on(&self, node: NodeId) -> Vec<Vm> {
        self.vms(|vm| host_of(vm) == Some(node) || vm.purging.contains(&node))
    }

    fn tell_all(&mut self) {
        let nodes: Vec<NodeId> = self.state.hosts.keys().copied().collect();
        self.tell(nodes);
    }

    pub(super) fn add_host(&mut self, node: NodeId, incarnation: Incarnation, spec: &HostSpec) {
        if self.state.removed.contains(&node) || level_of(spec) < self.level {
            return;
        }
        match self.state.hosts.get(&node).map(|host| host.incarnation) {
            None => {
                let mut host = Host::new(spec.clone(), incarnation, self.state.revision);
                [host.cordoned, host.leaving, host.lost, host.off, host.awaited] = [false; 5];
                host.volumes = None;
                self.state.hosts.insert(node, host);
            }
            Some(Incarnation(0)) => {
                self.offer(node, spec);
                self.host(node).incarnation = incarnation;
                self.mark_available(node);
                self.end_wait(node);
            }
            Some(known) if known == incarnation => return self.offer(node, spec),
            Some(_) => return,
        }
        self.change = Some((ChangeKind::HostJoined, node.0.to_string()));
    }

    /// A host keeps its old capacity if the new one is too small for its VMs.
    fn offer(&mut self, node: NodeId, spec: &HostSpec) {
        let used = Room::of(&self.state).used(node);
        let host = self.host(node);
        let old = std::mem::replace(&mut host.spec, spec.clone());
        if spec.capacity.vcpus < used.vcpus || spec.capacity.memory_mib < used.memory_mib {
            host.spec.capacity = old.capacity;
        }
    }

    fn end_wait(&mut self, node: NodeId) {
        self.host(node).awaited = false;
        if !self.state.hosts.values().any(|host| host.awaited) {
            self.tell_all();
        }
    }

    pub(super) fn drop_host(&mut self, node: NodeId) {
        let is_needed = self.state.vms.values().any(|vm| hosts_of(vm).any(|host| host == node));
        if !is_needed && self.state.hosts.get(&node).is_some_and(|host| host.leaving && !host.awaited) {
            self.state.hosts.remove(&node);
            self.state.removed.insert(node);
        }
    }

    pub(super) fn mark_lost(&mut self, node: NodeId) {
        if is_lost(&self.state, node) {
            return;
        }
        self.host(node).lost = true;
        self.tell([node]);
        for mut vm in self.vms_on(node) {
            let phase = if vm.phase == Phase::Paused { Phase::Paused } else { Phase::Lost };
            match vm.wanted {
                _ if host_of(&vm) != Some(node) => {}
                _ if has_ended(&vm) && self.level >= Level(7) && is_pinned(&self.state, &vm) => {}
                _ if has_ended(&vm) => vm.assigned = None,
                Wanted::Running => self.show_loss(&mut vm, phase, node),
                Wanted::Stopped => self.stop_without_host(&mut vm),
            }
            if home(&vm) != Some(node) {
                vm.purging.remove(&node);
            }
            self.show_purge(&mut vm);
            self.put(vm);
        }
    }

    pub(super) fn show_loss(&self, vm: &mut Vm, phase: Phase, node: NodeId) {
        const ADVICE: &str = "to run it elsewhere, stop and start it";
        let reason = match vm.phase {
            Phase::Paused if vm.paused => format!("waiting for {node}, where it is paused: {ADVICE}"),
            Phase::Paused => format!("waiting for {node}, whose disk it filled: {ADVICE}"),
            _ if stays(vm) => format!("waiting for {node}"),
            _ => format!("{node} is lost"),
        };
        self.show(vm, phase, reason);
    }

    /// A stop needs no confirmation of a lost host, unless the VM may still run there.
    pub(super) fn stop_without_host(&self, vm: &mut Vm) {
        let may_run = |node: &NodeId| is_pinned(&self.state, vm) && !self.state.hosts[node].off;
        let Some(node) = host_of(vm).filter(may_run) else { return self.leave_host(vm) };
        let advice = format!("if that host is off, run \"blixard cluster mark-lost {}\"", node.0);
        self.show(vm, Phase::Lost, format!("waiting for {node} to stop it; {advice}"));
    }

    pub(super) fn mark_available(&mut self, node: NodeId) {
        let host = self.state.hosts.get_mut(&node).filter(|host| host.lost && host.incarnation.0 != 0);
        let Some(host) = host else { return };
        (host.lost, host.off) = (false, false);
        self.tell([node]);
        for mut vm in self.vms_on(node) {
            self.show_purge(&mut vm);
            self.put(vm);
        }
    }

    /// An operator says that a lost or awaited host is off.
    pub(super) fn declare_off(&mut self, node: NodeId) {
        let (was_awaited, has_pins) = (self.host(node).awaited, self.level >= Level(4));
        self.host(node).off = has_pins;
        for mut vm in self.vms_on(node).into_iter().filter(|_| was_awaited || has_pins) {
            match vm.wanted {
                Wanted::Stopped if has_pins && host_of(&vm) == Some(node) => self.leave_host(&mut vm),
                Wanted::Running if has_ended(&vm) => vm.assigned = None,
                Wanted::Running if was_awaited && vm.phase != Phase::Paused => {
                    self.show_loss(&mut vm, Phase::Lost, node);
                }
                _ => {}
            }
            if has_pins {
                self.show_purge(&mut vm);
            }
            self.put(vm);
        }
        if was_awaited {
            self.end_wait(node);
        }
    }

    pub(super) fn record_volumes(&mut self, node: NodeId, volumes: &VolumeList) {
        let Some(host) = self.state.hosts.get_mut(&node) else { return };
        host.volumes = Some(volumes.clone());
        for mut vm in self.vms(|vm| host_of(vm) == Some(node) && vm.volumes_on != Some(node)) {
            if volumes.iter().any(|kept| kept.vm == vm.name) {
                vm.volumes_on = Some(node);
                self.put(vm);
                self.tell([node]);
            }
        }
    }

    pub(super) fn raise_level(&mut self, to: Level) {
        if to <= self.level || self.state.hosts.values().any(|host| level_of(&host.spec) < to) {
            return;
        }
        self.state.level = to;
        let added = self.level.0 + 1..=to.0;
        let has_exited = |vm: &Vm| {
            (vm.phase, vm.wanted, vm.observed_generation) == (Phase::Exited, Wanted::Running, vm.generation)
        };
        for mut vm in self.vms(|vm| added.contains(&3) && has_exited(vm)) {
            vm.ended = Some(vm.generation);
            self.tell(host_of(&vm));
            self.put(vm);
        }
        if added.contains(&4) {
            self.tell_all();
        }
    }
}
