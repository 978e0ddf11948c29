//! The start of a run: all hosts, the bootstrap of the first node, and the others that join it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::command::HostSpec;
use blixard_node::config::{LeaseTimes, Limits, NodeConfig, RaftConfig, Settings};
use blixard_node::ids::{ClusterId, NodeId};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::rng::Rng;
use blixard_node::spec::Resources;
use blixard_node::time::{Duration, Time};

use super::coverage::Coverage;
use super::faulty_member::FaultyMembers;
use super::host::{ClusterHost, Presence, private_key};
use super::people::People;
use super::recorder::Recorder;
use super::{Cluster, Members, Scratch, operator, probes};
use crate::backends::disk::{Engine, SimDisk};
use crate::backends::hypervisor::{HostHypervisor, HypervisorFaults};
use crate::backends::network::Place;
use crate::checkers::Checkers;
use crate::engine::clock::SimClock;
use crate::engine::{NEVER, Phase, Simulation, streams};
use crate::faulty_backend::FaultyBackend;
use crate::scenario::{Scenario, Storage};
use crate::trace::Kind;
use crate::workload::Clients;
use crate::workload::draw::ZONE;

impl Cluster {
    pub(super) fn new(
        scenario: &Scenario,
        seed: u64,
        faulty_backend: Option<FaultyBackend>,
        recorder: Recorder,
    ) -> Self {
        let settings = settings(scenario);
        let warm = Time(scenario.run.warmup.0);
        // The first node is bootstrapped alone. It reports its members only when they change.
        let members = Members { voters: vec![NodeId(1)], ..Members::default() };
        let mut views = vec![Members::default(); scenario.hosts() as usize];
        views[0] = members.clone();
        Self {
            faulty_backend,
            cluster_id: ClusterId(Rng::new(seed, streams::CLUSTER).u64() | 1),
            is_restored: false,
            last_old_message: 0,
            left_behind: BTreeSet::new(),
            homes: vec![None],
            checkers: Checkers::new(settings.kill_grace, scenario.cluster.longest_lease()).with_trials(),
            clients: Clients::new(&scenario.workload, seed, warm, &scenario.operations),
            clients_at: NEVER,
            askable: Vec::new(),
            operator: operator::Operator::new(Rng::new(seed, streams::OPERATOR)),
            people: People::new(scenario.workload.people, Rng::new(seed, streams::PEOPLE)),
            members,
            views,
            removals: Default::default(),
            lost: BTreeMap::new(),
            faulty_members: FaultyMembers::default(),
            greedy_guests: Default::default(),
            volume_moves: Default::default(),
            odd_requests: 0,
            coverage: Coverage::new(&settings),
            downtime: Default::default(),
            chores: 0,
            decided: 0,
            last_runs: probes::LastRuns::default(),
            frozen_runs: BTreeSet::new(),
            recorder,
            scratch: Scratch::default(),
        }
    }
}

impl Simulation<'_, Cluster> {
    pub(super) fn add_hosts(&mut self) {
        let mut clock_rng = Rng::new(self.seed, streams::CLOCK);
        for number in 0..self.scenario.hosts() as usize {
            let clock = self.new_clock(&mut clock_rng);
            clock.set_rare_events(self.rare_events.clone(), number);
            let cluster = &self.scenario.cluster;
            let spare = number as u64 >= cluster.voters + cluster.workers;
            let presence = if spare { Presence::Spare } else { Presence::Member };
            let level = if (number as u64) < cluster.old_hosts {
                // All old hosts of a run have the same earlier version, drawn from the seed.
                Level(Level::FIRST.0 + (self.seed % u64::from(Level::NEWEST.0 - 1)) as u32)
            } else {
                Level::NEWEST
            };
            let node = self.new_node(number);
            let disk = SimDisk::new(self.engine(), format!("host-{}", number + 1));
            let hypervisor = self.new_hypervisor(number, node, &clock);
            let offer = (Place::of(number), self.first_offer(number));
            self.add_host(node, clock, ClusterHost::new(node, presence, offer, disk, hypervisor, level));
        }
    }

    /// A new node ID for `host`.
    pub(super) fn new_node(&mut self, host: usize) -> NodeId {
        let node = NodeId(self.system.homes.len() as u64);
        self.system.homes.push(Some(host));
        self.log(Kind::Home, Some(host), [node.0]);
        node
    }

    pub(super) fn new_hypervisor(&self, host: usize, node: NodeId, clock: &SimClock) -> HostHypervisor {
        let stream = |first: u64| Rng::new(self.seed, first + host as u64 + 0x10_0000 * node.0);
        let hypervisor = HostHypervisor::new(
            node,
            clock.clone(),
            self.scenario.hypervisor.clone(),
            self.scenario.cluster.kill_grace,
            [stream(streams::HYPERVISORS), stream(streams::HYPERVISORS_RARE)],
        );
        hypervisor.get().faulty = self.system.faulty_backend;
        hypervisor.get().set_rare_events(self.rare_events.clone(), host);
        hypervisor
    }

    pub(super) fn engine(&self) -> Engine {
        match self.scenario.cluster.storage {
            Storage::Modelled => Engine::Modelled,
            Storage::Redb => Engine::Redb,
        }
    }

    fn first_offer(&self, host: usize) -> HostSpec {
        let cluster = &self.scenario.cluster;
        HostSpec {
            address: Place::of(host).to_string(),
            capacity: Resources { vcpus: cluster.host_vcpus as u32, memory_mib: cluster.host_memory_mib },
            labels: BTreeMap::from([
                ("hypervisor.sim".into(), "true".into()),
                (ZONE.into(), (host % 2).to_string()),
            ]),
        }
    }

    /// Bootstraps the first node, and starts the processes of all members.
    pub(super) fn start_cluster(&mut self) {
        let config = self.node_config(0);
        let seed = self.hosts[0].node_rng.u64();
        let stored =
            match blixard_node::bootstrap(&config, &settings(&self.scenario), self.system.cluster_id, seed) {
                Ok(stored) => stored,
                Err(error) => return self.fail("bootstrap", error.to_string()),
            };
        match SimDisk::holding(self.engine(), "host-1", stored) {
            Ok(disk) => self.hosts[0].own.disk = disk,
            Err(error) => return self.fail("bootstrap", error.to_string()),
        }
        for host in &self.hosts {
            host.own.disk.set_lying_sync(self.system.faulty_backend == Some(FaultyBackend::LyingSync));
        }
        if self.system.faulty_backend == Some(FaultyBackend::ChecksumIgnored) {
            self.hosts.iter().for_each(|host| host.own.disk.ignore_checksums());
        }
        for host in 0..self.hosts.len() {
            if self.hosts[host].own.presence == Presence::Member {
                let after = Duration::from_millis(1 + 10 * host as u64);
                self.start_after(host, after);
            }
        }
        self.refresh_askable();
        self.plan_clients();
    }

    pub(super) fn node_config(&self, number: usize) -> NodeConfig {
        let cluster = &self.scenario.cluster;
        let host = &self.hosts[number];
        let known = |other: &usize| match self.phase {
            Phase::WarmUp => *other == 0,
            // A member needs no peers on its command line.
            Phase::Safety
                if (self.seed + number as u64).is_multiple_of(2) && host.own.persistence.has_joined() =>
            {
                false
            }
            _ => self.hosts[*other].own.presence == Presence::Member && !self.is_left_behind(*other),
        };
        let peers = (0..self.hosts.len()).filter(|other| self.hosts[*other].node != host.node).filter(known);
        NodeConfig {
            id: host.node,
            host: host.own.offers.clone().with_key(self.key(number)),
            private_key: private_key(host.node),
            peers: peers
                .map(|other| Member {
                    key: self.key(other),
                    ..Member::at(self.hosts[other].node, self.hosts[other].own.place.to_string())
                })
                .collect(),
            cluster: self.system.is_restored.then_some(self.system.cluster_id),
            raft: RaftConfig {
                tick: cluster.tick,
                election_ticks: cluster.election_ticks,
                heartbeat_ticks: cluster.heartbeat_ticks,
                snapshot_every: cluster.snapshot_every,
                snapshot_every_bytes: cluster.snapshot_every_bytes,
                snapshot_part_bytes: cluster.snapshot_part_bytes as usize,
                keep_entries: cluster.keep_entries,
                keep_bytes: cluster.keep_bytes,
                chunk_bytes: cluster.chunk_bytes as usize,
                append_bytes_max: cluster.append_bytes_max,
                inflight_max: cluster.inflight_max as usize,
                uncommitted_bytes_max: cluster.uncommitted_bytes_max,
            },
            lease: LeaseTimes { ttl: cluster.lease_ttl, kill_grace: cluster.kill_grace },
            feature_level: host.own.level,
            limits: Limits {
                requests_max: cluster.requests_max as usize,
                forwards_max: cluster.forwards_max as usize,
                forward_timeout: cluster.forward_timeout,
            },
        }
    }

    /// The key of the node on a host. Versions below [`Level::KEYS`] have none.
    pub(super) fn key(&self, number: usize) -> Option<Key> {
        let host = &self.hosts[number];
        // A process keeps its version until it ends, even if another one is installed.
        let level = host.process.as_ref().map_or(host.own.level, |process| process.node().level());
        (level >= Level::KEYS).then_some(host.own.key)
    }

    /// The key of the process that has sent a message. The host may have another one by now.
    pub(super) fn key_of_sender(&self, number: usize, message: u64) -> Option<Key> {
        self.hosts[number].own.keys.iter().rfind(|(sent, _)| *sent < message)?.1
    }

    /// Clients ask any member, whether it runs or not.
    pub(super) fn refresh_askable(&mut self) {
        let present = self.present().into_iter().filter(|host| !self.is_left_behind(*host));
        self.system.askable = present.map(|host| self.hosts[host].node).collect();
    }
}

fn settings(scenario: &Scenario) -> Settings {
    let cluster = &scenario.cluster;
    Settings {
        lease_ttl: cluster.longest_lease(),
        clock_drift_ppm: cluster.drift_bound_ppm as u32,
        kill_grace: cluster.kill_grace,
        voters_max: cluster.voters,
        sessions_max: cluster.sessions_max,
        answers_max: cluster.answers_max,
        specs_bytes_max: cluster.specs_bytes_max,
        host_bytes_max: cluster.host_bytes_max,
        vms_max: cluster.vms_max,
        changes_max: cluster.changes_max,
        ..Settings::default()
    }
}

/// The same hypervisors without faults. They stay as slow as they were.
pub(super) fn healed_hypervisors(faults: &HypervisorFaults) -> HypervisorFaults {
    let mut healed = faults.clone();
    let chances = faults.chances();
    // Building a VM image is not a fault.
    let is_fault = |key: &str| key != "builds" && chances.iter().any(|(chance, _)| *chance == key);
    healed.copy(&HypervisorFaults::default(), is_fault);
    healed
}
