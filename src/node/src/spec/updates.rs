//! The differences between two specs that a running VM cannot follow.

use super::{Isolation, VmSpec};

impl VmSpec {
    /// The label of VMs that are updated one at a time.
    pub const GROUP: &'static str = "group";

    /// The VM's value of the label [`VmSpec::GROUP`].
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.scheduling.labels.get(Self::GROUP).map(String::as_str).filter(|group| !group.is_empty())
    }

    /// Whether the VM's host reports its health.
    #[must_use]
    pub fn has_health(&self) -> bool {
        self.health.is_some() || self.group().is_some()
    }

    /// The changes to `new` that need a restart. The VM `has_volumes` if the cluster has recorded some.
    ///
    /// All replicas must agree on whether there are any, so a change needs a new feature level.
    #[must_use]
    pub fn restart_reasons(&self, new: &Self, has_volumes: bool) -> Vec<&'static str> {
        let is_pinned = |spec: &Self| {
            (has_volumes || !spec.may_move())
                && spec.on_isolation.is_none_or(|policy| policy == Isolation::Run)
        };
        let changes = [
            ("vcpus", self.resources.vcpus != new.resources.vcpus),
            ("memory", self.resources.memory_mib != new.resources.memory_mib),
            ("requires", self.requires != new.requires),
            ("local_volume", self.local_volume != new.local_volume),
            ("the hypervisor's table", (&self.hypervisor, &self.payload) != (&new.hypervisor, &new.payload)),
            // They are a part of its build.
            ("ports", self.ports != new.ports && self.hypervisor == "microvm-nix"),
            ("secrets", self.secrets != new.secrets),
            ("network", self.private_network != new.private_network),
            ("the balloon device", self.balloon_mib.is_some() != new.balloon_mib.is_some()),
            // A wrong check would end all VMs of the group at once, unless they take turns.
            (
                "the health check of a group",
                new.group().is_some() && new.health.is_some() && self.health != new.health,
            ),
            // Its run has no deadline, and a deadline never moves to an earlier time.
            ("failover and on_isolation", is_pinned(self) && !is_pinned(new)),
        ];
        changes.into_iter().filter_map(|(what, differs)| differs.then_some(what)).collect()
    }
}
