//! Free space on the disks of a host, as its daemon measures it.

use std::fmt;
use std::sync::Arc;

use crate::command::HostSpec;
use crate::spec::VmName;
use crate::state::hash::hash_of;
use crate::time::WallMs;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

impl Space {
    /// Whether new VMs should go elsewhere: less than a tenth is free, and less than 10 GiB.
    #[must_use]
    pub fn is_low(self) -> bool {
        self.free < (self.total / 10).min(10 << 30)
    }

    /// Whether the VMs that fill the file system must be paused. This is at half the space at which it is
    /// low.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.free < self.nearly_full_below()
    }

    /// The free bytes below which it is nearly full.
    #[must_use]
    pub fn nearly_full_below(self) -> u64 {
        (self.total / 20).min(5 << 30)
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} free", Bytes(self.free), Bytes(self.total))
    }
}

/// A number of bytes, for people.
struct Bytes(u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const GIB: u64 = 1 << 30;
        if self.0 < GIB {
            return write!(f, "{} MiB", self.0 >> 20);
        }
        write!(f, "{}.{} GiB", self.0 / GIB, self.0 % GIB * 10 / GIB)
    }
}

/// The disks of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disks {
    /// The file system with the node's store.
    pub store: Space,
    /// The file system with the volumes of VMs. It is often the same.
    pub volumes: Space,
    /// The bytes that the volumes of each VM occupy.
    pub used: Vec<(VmName, u64)>,
    /// The volumes with data that VMs need again.
    pub kept: Vec<KeptVolumes>,
}

/// The volumes that a host keeps for a VM.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeptVolumes {
    pub vm: VmName,
    /// The size of all volumes, as the guest sees it.
    pub bytes: u64,
    /// The time of the last write. While the VM runs, that of its start.
    pub written: WallMs,
}

/// All volumes that a host keeps, ordered by VM, with each VM once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeList(Arc<[KeptVolumes]>);

impl VolumeList {
    /// The largest length. A host with more reports the first ones by name.
    pub const LEN_MAX: usize = 4_096;

    /// None if the list is too long or out of order.
    #[must_use]
    pub fn new(volumes: Vec<KeptVolumes>) -> Option<Self> {
        let is_valid = volumes.len() <= Self::LEN_MAX && volumes.is_sorted_by(|a, b| a.vm < b.vm);
        is_valid.then(|| Self(volumes.into()))
    }

    /// The volumes of a VM.
    #[must_use]
    pub fn of(&self, vm: &VmName) -> Option<&KeptVolumes> {
        self.0.binary_search_by(|volumes| volumes.vm.cmp(vm)).ok().map(|at| &self.0[at])
    }

    pub fn iter(&self) -> impl Iterator<Item = &KeptVolumes> + Clone {
        self.0.iter()
    }

    /// A hash of the whole list. It is never 0.
    #[must_use]
    pub fn hash(&self) -> u64 {
        hash_of(self).max(1)
    }
}

impl HostSpec {
    /// The label of a host that is low on disk space. The leader sets it after the host's heartbeats.
    pub const LOW_ON_SPACE: &'static str = "blixard.low-on-space";

    /// Whether the host is low on disk space.
    #[must_use]
    pub fn is_low_on_space(&self) -> bool {
        self.labels.contains_key(Self::LOW_ON_SPACE)
    }

    /// The same host, low on disk space or not.
    #[must_use]
    pub fn low_on_space(mut self, is_low: bool) -> Self {
        if is_low {
            self.labels.insert(Self::LOW_ON_SPACE.into(), "true".into());
        } else {
            self.labels.remove(Self::LOW_ON_SPACE);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shares_of_small_disks_and_sizes_on_large_ones() {
        let state = |free, total| {
            let space = Space { free, total };
            (space.is_low(), space.is_nearly_full())
        };
        assert_eq!(
            [100, 99, 50, 49].map(|free| state(free, 1_000)),
            [(false, false), (true, false), (true, false), (true, true)]
        );
        let gib = |free: u64| state(free << 30, 10_000 << 30);
        assert_eq!([10, 9, 5, 4].map(gib), [(false, false), (true, false), (true, false), (true, true)]);
    }

    #[test]
    fn sizes_are_readable() {
        let space = Space { free: 700 << 20, total: (7 << 30) + (512 << 20) };
        assert_eq!(space.to_string(), "700 MiB of 7.5 GiB free");
    }
}
