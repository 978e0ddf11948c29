//! The volumes that this host keeps. The agent tells the cluster about them before it starts a VM with new
//! ones, because the VM stays with them from then on.

use std::collections::BTreeMap;

use crate::space::{KeptVolumes, VolumeList};
use crate::spec::VmName;
use crate::time::WallMs;

#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// None until the disks were measured.
    kept: Option<BTreeMap<VmName, KeptVolumes>>,
    /// The hash of what the cluster has recorded. None if it records no volumes.
    recorded: Option<u64>,
}

checkpointed! {
    message!(Volumes { 1 kept as present, 2 recorded });
}

impl Volumes {
    /// Takes a measurement of the disks. VMs in use write all the time, and a new volume may not be in the
    /// measurement yet.
    pub(super) fn measured(&mut self, new: Vec<KeptVolumes>, is_in_use: impl Fn(&VmName) -> bool) {
        let mut new: BTreeMap<_, _> = new.into_iter().map(|volumes| (volumes.vm.clone(), volumes)).collect();
        for (vm, old) in self.kept.take().unwrap_or_default() {
            if is_in_use(&vm) {
                let written = old.written;
                new.entry(vm).or_insert(old).written = written;
            }
        }
        self.kept = Some(new);
    }

    /// A VM was prepared, and has volumes now. Before the first measurement, that one will contain them.
    pub(super) fn created(&mut self, vm: &VmName, now: WallMs) {
        if let Some(kept) = &mut self.kept {
            let new = || KeptVolumes { vm: vm.clone(), bytes: 0, written: now };
            kept.entry(vm.clone()).or_insert_with(new);
        }
    }

    pub(super) fn removed(&mut self, vm: &VmName) {
        self.kept.as_mut().and_then(|kept| kept.remove(vm));
    }

    /// The leader has said what the cluster has recorded.
    pub(super) fn recorded(&mut self, hash: Option<u64>) {
        self.recorded = hash;
    }

    /// Whether the cluster records volumes.
    pub(super) fn are_recorded(&self) -> bool {
        self.recorded.is_some()
    }

    /// All volumes, if the cluster has recorded others.
    pub(super) fn news(&self) -> Option<VolumeList> {
        let (kept, recorded) = (self.kept.as_ref()?, self.recorded?);
        let list = VolumeList::new(kept.values().take(VolumeList::LEN_MAX).cloned().collect())?;
        (list.hash() != recorded).then_some(list)
    }
}
