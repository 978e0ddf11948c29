//! The volumes that hosts keep, and which of them count. A VM with volumes starts only where they are.

use std::ops::Bound;

use super::apply::Apply;
use super::{Host, State, Vm};
use crate::error::RequestError;
use crate::ids::{Generation, NodeId};
use crate::level::Level;
use crate::request::{VolumeUsage, VolumeView};
use crate::space::VolumeList;
use crate::spec::{Phase, VmName, Wanted};

/// Where a VM can start because of its volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum VolumePlace {
    /// It has none yet.
    Anywhere,
    On(NodeId),
    /// These hosts keep volumes of it. An operator has to choose.
    Unclear(Vec<NodeId>),
    /// This host may keep some, and has not reported yet. That happens only after an upgrade.
    Unknown(NodeId),
}

impl State {
    pub(super) fn keeps_volumes(&self, node: NodeId, vm: &VmName) -> bool {
        self.hosts.get(&node).is_some_and(|host| host.keeps_volumes_of(vm))
    }

    /// The VMs that are bound to no host yet, and have volumes on this one. Those on a lost host do not count.
    pub(super) fn may_start_with_volumes_on(&self, node: NodeId) -> impl Iterator<Item = &Vm> {
        let host = self.hosts.get(&node).filter(|host| !host.lost && self.level >= Level::NEW_VOLUMES);
        let kept = host.into_iter().flat_map(|host| &host.volumes).flat_map(VolumeList::iter);
        let vms = kept.filter_map(|kept| self.vm(&kept.vm));
        vms.filter(|vm| vm.home().is_none() && vm.assigned.is_none() && !vm.deleting)
    }

    /// The volumes of one VM or of all, as clients see them.
    pub(crate) fn volume_views(&self, vm: Option<&VmName>) -> Vec<VolumeView> {
        let range =
            (vm.map_or(Bound::Unbounded, Bound::Included), vm.map_or(Bound::Unbounded, Bound::Included));
        let keepers = self.keepers.range::<VmName, _>(range);
        let copies = keepers.flat_map(|(name, nodes)| nodes.iter().map(move |node| (name, *node)));
        let view = |(name, node): (&VmName, NodeId)| {
            let kept = self.hosts.get(&node)?.volumes.as_ref()?.of(name)?;
            let usage = match self.vm(name).map(|vm| self.volume_place(vm)) {
                None => VolumeUsage::Deleted,
                Some(VolumePlace::On(home)) if home == node => VolumeUsage::Used,
                Some(VolumePlace::On(_)) => VolumeUsage::Old,
                Some(_) => VolumeUsage::Unclear,
            };
            Some(VolumeView { vm: name.clone(), node, bytes: kept.bytes, written: kept.written, usage })
        };
        copies.filter_map(view).take(VolumeView::LEN_MAX).collect()
    }

    pub(super) fn volume_place(&self, vm: &Vm) -> VolumePlace {
        if let Some(home) = vm.home() {
            return VolumePlace::On(home);
        }
        if self.level < Level::VOLUMES {
            return VolumePlace::Anywhere;
        }
        let keepers: Vec<NodeId> = self.keepers(&vm.name).collect();
        // Only a VM that is known to have volumes waits for a lost host, which may have newer ones.
        let may_be_old = self.level >= Level::UNREPORTED_VOLUMES
            && matches!(keepers[..], [only] if vm.last_host != Some(only));
        let is_unknown =
            |host: &Host| host.volumes.is_none() && (may_be_old || host.has_joined() && !host.lost);
        if let Some(node) = vm.hosts.iter().find(|node| self.hosts.get(node).is_some_and(is_unknown)) {
            return VolumePlace::Unknown(*node);
        }
        match keepers[..] {
            [] => VolumePlace::Anywhere,
            [only] => VolumePlace::On(only),
            _ => VolumePlace::Unclear(keepers),
        }
    }
}

impl VolumePlace {
    /// Why the VM cannot start on `node`.
    pub(super) fn rejection(&self, vm: &Vm, node: NodeId) -> Option<String> {
        match self {
            Self::On(home) if *home != node => Some(format!("does not hold its volumes, {home} does")),
            Self::Anywhere | Self::On(_) => None,
            Self::Unclear(keepers) if keepers.contains(&node) => {
                let (name, id) = (&vm.name, node.0);
                Some(format!(
                    "holds volumes of it, like others: see \"blixard volume choose {name} --host {id}\""
                ))
            }
            Self::Unclear(_) => Some("does not hold its volumes, others do".into()),
            Self::Unknown(unknown) => Some(format!(
                "has to wait until {unknown} has reported its volumes, or for \"blixard volume choose\""
            )),
        }
    }
}

impl Apply<'_> {
    pub(super) fn record_volumes(&mut self, node: NodeId, volumes: &VolumeList) {
        self.state.set_volumes(node, Some(volumes.clone()));
        let Some(host) = self.state.hosts.get(&node) else { return };
        let is_new = |name: &&VmName| {
            host.keeps_volumes_of(name) && self.state.vm(name).is_some_and(|vm| vm.volumes_on != Some(node))
        };
        let stay: Vec<VmName> = host.vms.values().filter(is_new).cloned().collect();
        for name in &stay {
            self.state.with_vm(name, |vm| vm.volumes_on = Some(node));
        }
        if !stay.is_empty() {
            self.mark_changed(node);
        }
    }

    pub(super) fn choose_volumes(
        &mut self,
        name: &VmName,
        node: NodeId,
        expected: Option<Generation>,
    ) -> Result<Generation, RequestError> {
        let vm = self.find_not_deleting(name, expected)?;
        if self
            .state
            .hosts
            .get(&node)
            .is_none_or(|host| host.leaving && self.state.level >= Level::EMPTY_LEAVERS)
        {
            return Err(RequestError::HostNotFound { node });
        }
        let generation = vm.generation;
        if vm.volumes_on == Some(node) {
            return Ok(generation);
        }
        let host = vm.assigned.map(|(host, _)| host);
        let is_lost = host.and_then(|host| self.state.hosts.get(&host)).is_none_or(|host| host.lost);
        if !is_lost || self.state.may_run_without_lease(vm) {
            return Err(RequestError::VmNotStopped { name: name.clone() });
        }
        self.state.with_vm(name, |vm| {
            vm.volumes_on = Some(node);
            if self.now.level >= Level::NEW_VOLUMES {
                vm.hosts.insert(node);
            }
            if host.is_some_and(|host| host != node) {
                vm.assigned = None;
                let phase = if vm.wanted == Wanted::Running { Phase::Lost } else { Phase::Stopped };
                vm.set_phase(phase, format!("its volumes on {node} count now"), self.now);
            }
        });
        host.into_iter().for_each(|host| self.mark_changed(host));
        Ok(generation)
    }
}
