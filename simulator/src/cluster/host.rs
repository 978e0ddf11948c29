//! The cluster's part of a host: its backends, and the schedule of its process.

use blixard_node::command::HostSpec;
use blixard_node::ids::NodeId;
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::secrets::PrivateKey;
use blixard_runtime::Runtime;

use super::Cluster;
use super::trace_lines::Shown;
use crate::backends::disk::SimDisk;
use crate::backends::hypervisor::{HostHypervisor, HypervisorHandle};
use crate::backends::network::{Place, SimNetwork};
use crate::checkers::turns::{Persistence, TurnRules};
use crate::engine::clock::SimClock;
use crate::engine::{Host, NEVER};

/// The production turn loop on the four simulated backends.
pub(super) type Process = Box<Runtime<SimClock, SimNetwork, SimDisk, HypervisorHandle>>;

/// The host's relation to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// Waits to be added.
    Spare,
    /// A member, or joining.
    Member,
    /// A spare on which a node runs with a member's ID, or without an invite.
    Impostor,
    /// Gone for good.
    Gone,
}

#[derive(Debug)]
pub(super) struct ClusterHost {
    /// The public key of the node.
    pub(super) key: Key,
    pub(super) presence: Presence,
    pub(super) place: Place,
    /// The address, the capacity and the labels that the next process announces.
    pub(super) offers: HostSpec,
    pub(super) disk: SimDisk,
    pub(super) hypervisor: HostHypervisor,
    /// The feature level of the processes that start here.
    pub(super) level: Level,
    /// The whole host sleeps.
    pub(super) suspended: bool,
    /// True time until which a turn keeps the CPU.
    pub(super) busy_until: u64,
    /// Whether a turn is scheduled for `busy_until`.
    pub(super) turn_scheduled: bool,
    /// True time of the scheduled wake-up.
    pub(super) wake_at: u64,
    /// The numbers of the processes that have sent heartbeats since the host has booted.
    pub(super) processes: std::collections::BTreeSet<u64>,
    /// True time of the scheduled hypervisor event.
    pub(super) hypervisor_at: u64,
    /// Whether an injected fault will make the disk fail. A disk error is no violation then.
    pub(super) disk_fault_armed: bool,
    /// Whether bits of the disk have flipped that no process has read since. The next process may
    /// refuse the copy.
    pub(super) suspect: bool,
    /// How many faults fill the disk.
    pub(super) disk_full: u32,
    /// The process was asked to shut down.
    pub(super) retiring: bool,
    /// The term that the node leads, by its last report.
    pub(super) leads: Option<u64>,
    /// The process's state as the trace shows it.
    pub(super) shown: Shown,
    /// Turns of the process so far. Expensive checks run only every few turns.
    pub(super) turns: u64,
    /// The copies of its store that were read for the process so far.
    pub(super) read_backs: u8,
    /// The key of each process, with the number of the last message of the run before it started.
    pub(super) keys: Vec<(u64, Option<Key>)>,
    /// The rules for the turns of the newest process.
    pub(super) rules: Option<TurnRules>,
    pub(super) persistence: Persistence,
}

/// The private key of a node.
pub(super) fn private_key(node: NodeId) -> PrivateKey {
    let bytes = node.0.to_le_bytes();
    PrivateKey(std::array::from_fn(|at| bytes[at % bytes.len()]))
}

impl Host<Cluster> {
    /// Gives the host another node.
    pub(super) fn set_node(&mut self, node: NodeId) {
        (self.node, self.own.key) = (node, private_key(node).public());
    }

    /// Whether the process can run a turn.
    pub(super) fn can_run(&self) -> bool {
        self.is_up() && self.paused == 0 && !self.own.suspended
    }
}

impl ClusterHost {
    pub(super) fn new(
        node: NodeId,
        presence: Presence,
        (place, offers): (Place, HostSpec),
        disk: SimDisk,
        hypervisor: HostHypervisor,
        level: Level,
    ) -> Self {
        Self {
            key: private_key(node).public(),
            presence,
            place,
            offers,
            disk,
            hypervisor,
            level,
            suspended: false,
            busy_until: 0,
            turn_scheduled: false,
            wake_at: NEVER,
            processes: Default::default(),
            hypervisor_at: NEVER,
            disk_fault_armed: false,
            suspect: false,
            disk_full: 0,
            retiring: false,
            leads: None,
            shown: Shown::default(),
            turns: 0,
            read_backs: 0,
            keys: Vec::new(),
            rules: None,
            persistence: Persistence::default(),
        }
    }
}
