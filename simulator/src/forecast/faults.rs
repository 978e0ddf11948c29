//! The questions of an operator, as faults.

use std::collections::BTreeMap;

use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::level::Level;
use blixard_node::spec::Resources;
use blixard_node::time::Duration;

use super::Model;
use super::world::World;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{self, Effect, Simulation};
use crate::scenario::{Fault, FaultKind, Spread, When};

/// A fault of this length lasts longer than any run.
const FOR_EVER: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The time in which a new host joins, and in which a daemon is upgraded.
const STEP: Duration = Duration::from_secs(4);
/// The time for which an upgraded daemon is down.
const RESTART: Duration = Duration::from_secs(1);
/// The number of steps in which the workers are upgraded.
const WORKER_STEPS: usize = 5;

/// The things that happen to a cluster.
#[derive(Clone, Debug, Default)]
pub struct Question {
    /// They name node IDs.
    pub faults: Vec<Fault>,
    /// The time for which faults repeat.
    pub duration: Duration,
    /// The capacity of each host that a `member-add` fault adds.
    pub new_hosts: Vec<Resources>,
    /// The time of the next thing that is added.
    pub next: Duration,
}

#[derive(Debug)]
pub(super) enum Undo {
    Uncordon(NodeId),
}

impl Question {
    /// Adds a host. Everything else happens when it has joined.
    pub fn add_host(&mut self, capacity: Resources) {
        self.new_hosts.push(capacity);
        self.faults.push(Fault::new(FaultKind::MemberAdd, When::At(Duration::ZERO)));
        self.next = STEP;
    }

    /// Adds a fault of one host that never ends.
    pub fn add_fault(&mut self, kind: FaultKind, node: NodeId) {
        self.faults.push(Fault { node: Some(node.0), ..self.lasting(kind) }.normalized());
    }

    /// Cuts these hosts off from all others for ever.
    pub fn cut_off(&mut self, nodes: &[NodeId]) {
        self.faults.push(Fault {
            hosts: nodes.iter().map(|node| node.0).collect(),
            ..self.lasting(FaultKind::Partition)
        });
    }

    /// Restarts each daemon with this version: the workers in a few groups, then one voter at a time.
    pub fn upgrade(&mut self, model: &Model) {
        let hosts = model.state.hosts.iter().filter(|(_, host)| !host.lost).map(|(node, _)| *node);
        let (voters, workers): (Vec<_>, Vec<_>) = hosts.partition(|node| model.is_voter(*node));
        for group in workers.chunks(workers.len().div_ceil(WORKER_STEPS).max(1)).chain(voters.chunks(1)) {
            let fault = Fault { lasts: Spread::fixed(RESTART), ..self.lasting(FaultKind::Upgrade) };
            self.faults.extend(group.iter().map(|node| Fault { node: Some(node.0), ..fault.clone() }));
            self.next = self.next + STEP;
        }
    }

    fn lasting(&self, kind: FaultKind) -> Fault {
        Fault { lasts: Spread::fixed(FOR_EVER), ..Fault::new(kind, When::At(self.next)) }
    }

    /// The time until the last fault has begun, and those that end have ended.
    pub(super) fn length(&self) -> Duration {
        let lasts =
            |fault: &Fault| Some(fault.lasts.max).filter(|lasts| fault.takes("lasts") && *lasts < FOR_EVER);
        let end = |fault: &Fault| fault.at.unwrap_or(self.duration) + lasts(fault).unwrap_or_default();
        self.faults.iter().map(end).max().unwrap_or_default() + Duration(1)
    }

    /// The faults as the engine needs them: with the position of each host, from 1.
    pub(super) fn faults_by_host(&self, homes: &BTreeMap<NodeId, usize>) -> Vec<Fault> {
        let number = |id: &u64| homes.get(&NodeId(*id)).map(|host| *host as u64 + 1);
        let convert = |fault: &Fault| {
            let hosts = fault.hosts.iter().filter_map(number).collect();
            Fault { node: fault.node.as_ref().and_then(number), hosts, ..fault.clone() }
        };
        self.faults.iter().map(convert).collect()
    }
}

impl Model {
    /// Checks that a forecast knows the kind of a fault, and the cluster its hosts.
    pub(super) fn check_fault(&self, fault: &Fault) -> Result<(), String> {
        use FaultKind as K;
        let links = [
            K::Partition,
            K::OneWay,
            K::IsolateLeader,
            K::Bridge,
            K::Ring,
            K::Split,
            K::Isolate,
            K::Lag,
            K::Clog,
        ];
        let processes = [
            K::Crash,
            K::CrashLeader,
            K::CrashAll,
            K::Pause,
            K::DiskStall,
            K::DiskFull,
            K::DiskError,
            K::Retire,
        ];
        let hosts = [K::HostDead, K::HostReboot, K::Upgrade, K::MemberAdd, K::Cordon, K::Drain, K::Drift];
        let known = [&links[..], &processes, &hosts].concat();
        if !known.contains(&fault.kind) {
            let known: Vec<_> = known.iter().map(|kind| kind.word()).collect();
            return Err(format!(
                "what-if cannot simulate the fault {}; it knows {}",
                fault.kind,
                known.join(", ")
            ));
        }
        fault.node.iter().chain(&fault.hosts).try_for_each(|id| self.check_host(NodeId(*id)))
    }

    /// # Errors
    /// When the cluster does not have this host.
    pub fn check_host(&self, node: NodeId) -> Result<(), String> {
        let missing =
            || format!("the cluster has no host {}; \"blixard cluster status\" lists its hosts", node.0);
        self.state.hosts.get(&node).map(drop).ok_or_else(missing)
    }

    /// # Errors
    /// When a fault of the question does not fit the cluster, or cannot be simulated.
    pub fn check(&self, question: &Question) -> Result<(), String> {
        question.faults.iter().try_for_each(|fault| self.check_fault(fault))
    }
}

impl<'m> Simulation<'_, World<'m>> {
    pub(super) fn apply_to_host(
        &mut self,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<World<'m>> {
        use FaultKind as K;
        let host = match fault.kind {
            K::MemberAdd => (self.system.model.state.hosts.len()..self.hosts.len())
                .find(|host| self.hosts[*host].life == 0)?,
            _ => self.target(fault, &mut rng.target)?,
        };
        match fault.kind {
            K::MemberAdd => {
                self.hosts[host].own.is_present = true;
                self.start_daemon(host);
            }
            K::HostDead | K::HostReboot => {
                self.end_process(host);
                self.hosts[host].own.vms.end_all(self.now.get());
                self.hosts[host].own.is_present = fault.kind == K::HostReboot;
                self.start_after(host, lasts);
            }
            K::Retire | K::Upgrade => {
                if fault.kind == K::Upgrade {
                    self.hosts[host].own.config.feature_level = Level::NEWEST;
                }
                self.hosts[host].down_for = lasts;
                self.tell(host, Input::ShutDown);
            }
            K::Cordon | K::Drain => {
                let node = self.hosts[host].node;
                self.begin_drain(node, fault.kind == K::Drain);
                return Some((0, Some(engine::Undo::System(Undo::Uncordon(node)))));
            }
            // A daemon whose store fails ends itself.
            _ => self.arm_crash(host, crate::scenario::CrashPoint::Now, lasts),
        }
        Some((0, None))
    }
}
