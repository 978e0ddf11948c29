//! Probes: rare states that tests should reach. Some are reported by the node's code, others only
//! the simulator can see.
//!
//! A state that was never reached was never tested. Only the summaries of runs and sweeps read the
//! probes.

use blixard_node::probes::{Probe as NodeProbe, Probes as NodeProbes};

use crate::scenario::words;

words! {
    /// A rare state that the simulator sees.
    pub enum ClusterProbe {
        /// A process died after its write was durable, but before anything that depends on it was
        /// sent.
        DiedBeforeRelease = "crash-between-commit-and-release",
        /// The same, on the leader.
        LeaderDiedBeforeRelease = "leader-crash-between-commit-and-release",
        /// A process died during a write.
        DiedMidWrite = "crash-in-mid-write",
        /// The power failed during a write.
        PowerLostMidWrite = "power-lost-in-mid-write",
        /// A process died while it opened its disk.
        DiedOpening = "crash-while-opening",
        /// A disk failed while a process opened it.
        DiskFailedOpening = "disk-error-while-opening",
        /// A leader ended itself after a disk error.
        LeaderLostDisk = "leader-ended-by-its-disk",
        /// A process was killed during its shutdown.
        KilledRetiring = "killed-while-retiring",
        /// A process ended, and its VMs continued.
        DiedWithVms = "daemon-ended-over-live-vms",
        /// Too few voters were running for a quorum.
        QuorumDown = "quorum-down",
        /// No process was running.
        AllDown = "nobody-up",
        /// A leader was elected while another one still believed that it leads.
        TwoLeaders = "two-believe-they-lead",
        /// A leader's process was paused.
        LeaderPaused = "leader-paused",
        /// A leader's whole host was suspended.
        LeaderSuspended = "leader-suspended",
        /// A leader was cut off in one direction.
        LeaderCutOneWay = "leader-cut-off-one-way",
        /// A leader's disk stalled.
        LeaderDiskStalled = "leaders-disk-stalled",
        /// A message arrived for a node whose disk is gone.
        MessageForLostNode = "message-for-a-node-that-is-no-more",
        /// A frozen VM continued, because its host got a lease again.
        FrozenVmContinued = "frozen-vm-continued",
        /// A frozen VM ended, because it was no longer assigned to its host.
        FrozenVmEnded = "frozen-vm-ended",
        /// A VM was killed at its deadline, without its agent.
        KilledAtDeadline = "vm-killed-at-its-deadline",
        /// A suspended host continued, with VMs past their deadlines.
        WokePastDeadline = "host-woke-past-deadlines",
        /// A VM started on another host within five seconds of its end. Only the margins of the
        /// lease separated the runs.
        MovedQuickly = "vm-alive-elsewhere-within-five-seconds",
        /// The cluster was healed during a membership change.
        HealedInJoint = "healed-in-joint-change",
        /// The cluster was healed while it had no leader.
        HealedWithoutLeader = "healed-without-a-leader",
        /// A process refused to open a disk whose cluster has a higher feature level.
        OpenedBelowLevel = "open-below-the-level-refused",
        /// The cluster was healed while its members had different feature levels.
        HealedAmongVersions = "healed-among-several-versions",
        /// A node continued from a checkpoint of its flight recorder.
        Checkpoint = "continued-from-a-checkpoint",
    }
}

/// A rare state that tests should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// Reported by the node's code.
    Node(NodeProbe),
    /// Seen by the simulator.
    Cluster(ClusterProbe),
}

const COUNT: usize = NodeProbe::ALL.len() + ClusterProbe::ALL.len();

const ALL: [Probe; COUNT] = {
    let mut all = [Probe::Cluster(ClusterProbe::DiedBeforeRelease); COUNT];
    let mut place = 0;
    while place < NodeProbe::ALL.len() {
        all[place] = Probe::Node(NodeProbe::ALL[place]);
        place += 1;
    }
    while place < COUNT {
        all[place] = Probe::Cluster(ClusterProbe::ALL[place - NodeProbe::ALL.len()]);
        place += 1;
    }
    all
};

impl Probe {
    /// All of them.
    pub const ALL: &'static [Probe] = &ALL;

    /// The stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Node(probe) => probe.name(),
            Self::Cluster(probe) => probe.word(),
        }
    }
}

/// How often each probe was hit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Probes {
    node: NodeProbes,
    cluster: [u16; ClusterProbe::ALL.len()],
}

impl Probes {
    /// Adds a probe.
    pub fn hit(&mut self, probe: Probe) {
        match probe {
            Probe::Node(probe) => self.node.hit(probe),
            Probe::Cluster(probe) => {
                let count = &mut self.cluster[probe as usize];
                *count = count.saturating_add(1);
            }
        }
    }

    /// Whether the probe was hit.
    #[must_use]
    pub fn has(&self, probe: Probe) -> bool {
        self.count(probe) > 0
    }

    /// How often the probe was hit, up to 65,535.
    #[must_use]
    pub fn count(&self, probe: Probe) -> u16 {
        match probe {
            Probe::Node(probe) => self.node.count(probe),
            Probe::Cluster(probe) => self.cluster[probe as usize],
        }
    }

    /// Adds the probes of a node.
    pub fn merge(&mut self, node: NodeProbes) {
        self.node.merge(node);
    }

    /// The probes in the set.
    pub fn iter(&self) -> impl Iterator<Item = Probe> + '_ {
        Probe::ALL.iter().copied().filter(|probe| self.has(*probe))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn probes_have_unique_names_and_indices() {
        let names: BTreeSet<&str> = Probe::ALL.iter().map(|probe| probe.name()).collect();
        assert_eq!(names.len(), Probe::ALL.len());
        for probe in Probe::ALL {
            let mut probes = Probes::default();
            probes.hit(*probe);
            assert_eq!(probes.iter().collect::<Vec<_>>(), [*probe]);
        }
    }
}
