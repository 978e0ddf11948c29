//! A host: a real node, its disk, and a hypervisor that does everything at once.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use blixard_node::Node;
use blixard_node::config::{NodeConfig, RaftConfig};
use blixard_node::hypervisor::{Done, HypervisorRequest as Order, Run, RunState, RunView};
use blixard_node::ids::{Incarnation, NodeId, OpId};
use blixard_node::input::Input;
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::secrets::PrivateKey;
use blixard_node::space::{Disks, Space};
use blixard_node::spec::Resources;
use blixard_node::stored::Stored;
use blixard_node::time::{Now, Time, WallMs};

use super::super::config;

pub(super) const HOSTS_MAX: usize = 6;

/// The public keys of the hosts. They take long to compute.
static KEYS: LazyLock<[Key; HOSTS_MAX]> =
    LazyLock::new(|| std::array::from_fn(|at| PrivateKey([at as u8 + 1; 32]).public()));

pub(super) fn place(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub(super) fn key(node: NodeId) -> Key {
    KEYS[place(node)]
}

pub(super) struct Host {
    /// The port of its address counts the announcements.
    pub(super) config: NodeConfig,
    pub(super) disk: Stored,
    pub(super) node: Option<Node>,
    pub(super) inbox: Vec<Input>,
    pub(super) due: Option<Time>,
    pub(super) runs: BTreeSet<Run>,
    pub(super) is_low_on_space: bool,
}

impl Host {
    pub(super) fn new(id: NodeId, hosts: u64, raft: RaftConfig, feature_level: Level, vcpus: u32) -> Self {
        let peer = |node| Member { key: Some(key(node)), ..Member::at(node, format!("host-{}:1", node.0)) };
        let peers = (1..=hosts).map(NodeId).filter(|node| *node != id).map(peer).collect();
        let private_key = PrivateKey([id.0 as u8; 32]);
        let mut config = NodeConfig { private_key, peers, raft, feature_level, ..config(id) };
        config.host = config.host.with_key(Some(key(id)));
        config.host.capacity = Resources { vcpus, memory_mib: 1_024 };
        config.host.labels.insert("hypervisor.qemu".into(), "true".into());
        let (disk, runs) = (Stored::default(), BTreeSet::new());
        Self { config, disk, node: None, inbox: Vec::new(), due: None, runs, is_low_on_space: false }
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation(self.config.id.0)
    }

    /// A process that is too old for its disk does not start.
    pub(super) fn start(&mut self, seed: u64, boot: Time) {
        let now = Now { boot, wall: WallMs(0) };
        self.node = Node::open(self.config.clone(), seed, self.disk.clone(), now).ok();
        self.inbox.clear();
        self.measure(boot);
    }

    pub(super) fn stop(&mut self) {
        (self.node, self.due) = (None, None);
    }

    pub(super) fn tell(&mut self, input: Input, now: Time) {
        if self.node.is_some() {
            self.inbox.push(input);
            self.due = Some(now);
        }
    }

    pub(super) fn measure(&mut self, now: Time) {
        let space = Space { free: if self.is_low_on_space { 5 << 30 } else { 90 << 30 }, total: 100 << 30 };
        let disks = Disks { store: space, volumes: space, used: Vec::new(), kept: Vec::new() };
        self.tell(Input::DisksMeasured(disks), now);
    }

    pub(super) fn obey(&mut self, op: OpId, order: &Order, now: Time) {
        let done = match order {
            Order::Prepare { .. } => Done::Prepared { artifact: None, keeps_volumes: false },
            Order::Start { run, .. } => {
                self.runs.insert(*run);
                Done::Started
            }
            Order::Stop { run, .. } | Order::Kill { run } => {
                self.runs.remove(run);
                Done::Stopped
            }
            Order::List => Done::Listed(
                self.runs.iter().map(|run| RunView { run: *run, state: RunState::Running }).collect(),
            ),
            Order::Resume { .. } => Done::Resumed,
            Order::Purge { .. } => Done::Purged,
            _ => return,
        };
        self.tell(Input::HypervisorDone { op, result: Ok(done) }, now);
    }
}
