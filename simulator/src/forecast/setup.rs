//! The beginning of a run: each host starts from its disk, and finds its VMs running.

use blixard_node::Node;
use blixard_node::access::Caller;
use blixard_node::command::HostSpec;
use blixard_node::hypervisor::{Run, RunState};
use blixard_node::ids::{NodeId, Ticket};
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::request::Request;
use blixard_node::rng::Rng;
use blixard_node::space::{Disks, Space};
use blixard_node::spec::{Isolation, Phase, Resources};
use blixard_node::state::{State, Vm};
use blixard_node::time::Duration;

use super::vms::Vms;
use super::world::{World, WorldEvent, WorldHost};
use super::{Live, Model, Outcome, Question};
use crate::engine::clock::SimClock;
use crate::engine::{self, Event, NEVER, Simulation, streams};
use crate::scenario::{Scenario, Spread};

/// The time in which the hosts elect a leader and get their leases. Nothing counts before its end.
const WARM_UP: Duration = Duration::from_secs(5);
const FIRST_PART_BYTES: u64 = 64 << 10;
const PARTS_MAX: u64 = 64;
/// The time at which the real leader takes over, if another one was elected.
const TRANSFER_AT: Duration = Duration::from_millis(2_500);
/// The longest time that VMs get to settle after the last fault.
const SETTLE_MAX: Duration = Duration::from_secs(1_800);

impl Model {
    /// Runs one seed.
    ///
    /// # Errors
    /// When the question does not fit the cluster, or a node panics.
    pub fn run(&self, question: &Question, seed: u64) -> Result<Outcome, String> {
        self.run_with(question, seed, Vec::new())
    }

    pub(super) fn run_with(
        &self,
        question: &Question,
        seed: u64,
        live: Vec<Live>,
    ) -> Result<Outcome, String> {
        self.check(question)?;
        let new = (0..question.new_hosts.len() as u64).map(|number| NodeId(self.state.next_id().0 + number));
        let homes = self.state.hosts.keys().copied().chain(new).zip(0..).collect();
        let mut scenario = Scenario { faults: question.faults_by_host(&homes), ..Scenario::default() };
        let cluster = &mut scenario.cluster;
        (cluster.voters, cluster.workers, cluster.spares) =
            (0, self.state.hosts.len() as u64, question.new_hosts.len() as u64);
        // The faults come at any point between two heartbeats.
        let phase = Duration(Rng::new(seed, streams::CLUSTER).below(self.state.settings.lease_ttl.0 / 4));
        scenario.run.warmup =
            if live.is_empty() { WARM_UP + self.time_for_specs() + phase } else { Duration::ZERO };
        (scenario.run.duration, scenario.run.liveness) = (question.length(), SETTLE_MAX);
        let around =
            |time: Duration| Spread { min: Duration((time.0 / 2).max(1)), max: Duration(time.0.max(1) * 2) };
        (scenario.network.latency, scenario.disk.latency) =
            (around(Duration(self.round_trip.0 / 2)), around(self.sync));
        let mut outcome = None;
        let drains = Default::default();
        let world =
            World { model: self, question, live, homes, drains, busy_until: 0, outcome: &mut outcome };
        let report = engine::run(scenario, seed, world, None);
        outcome.ok_or_else(|| format!("the simulation with seed {seed} failed: {}", report.verdict()))
    }

    /// An estimate of the time in which all hosts get their specs. Each part takes two round trips. Parts grow, so
    /// their number has a limit.
    fn time_for_specs(&self) -> Duration {
        let bytes: u64 = self.state.vms.values().map(|vm| vm.spec.size()).sum();
        Duration((bytes / FIRST_PART_BYTES).min(PARTS_MAX) * (3 * self.round_trip.0 + 2 * self.sync.0))
    }

    /// A new host is like the others: it has their hypervisors and pools, and no other labels.
    fn new_host(&self, node: NodeId, capacity: Resources) -> HostSpec {
        let labels = self.state.hosts.values().flat_map(|host| &host.spec.labels);
        let labels =
            labels.filter(|(key, _)| ["hypervisor.", "pool."].iter().any(|prefix| key.starts_with(prefix)));
        let labels = labels.map(|(key, value)| (key.clone(), value.clone())).collect();
        let key = blixard_node::secrets::PrivateKey([node.0 as u8; 32]).public();
        HostSpec { address: format!("new-host-{}:7001", node.0), capacity, labels }
            .with_key(Some(key))
            .announcing(Default::default())
    }
}

impl Simulation<'_, World<'_>> {
    pub(super) fn add_hosts(&mut self) {
        let (model, mut rng) = (self.system.model, Rng::new(self.seed, streams::CLOCK));
        let mut live = std::mem::take(&mut self.system.live);
        let mut new = self.system.question.new_hosts.iter();
        let mut running = Vec::new();
        for node in self.system.homes.keys().copied().collect::<Vec<_>>() {
            let host = model.state.hosts.get(&node);
            let spec = host.map_or_else(
                || model.new_host(node, new.next().copied().unwrap_or_default()),
                |host| host.spec.clone(),
            );
            let live = live.extract_if(.., |live| live.node.id() == node).next();
            let clock = match &live {
                Some(live) => SimClock::new(self.now.clone(), Duration(live.local.0)),
                None => self.new_clock(&mut rng),
            };
            let (config, disk) = match &live {
                Some(live) => (live.node.config().clone(), live.node.stored()),
                None => (model.config(node, &spec), model.disk(node)),
            };
            let is_present = live.is_some() || host.is_some_and(|host| !host.lost && host.has_joined());
            let credentials = Credentials { key: Key::announced(&spec.labels), invited_by: None };
            let own =
                WorldHost { config, disk, vms: Vms::default(), is_present, credentials, wake_at: NEVER };
            self.add_host(node, clock, own);
            running.push(live);
        }
        for (number, live) in running.into_iter().enumerate() {
            match live {
                Some(live) => self.continue_node(number, live),
                None if self.hosts[number].own.is_present => self.find_vms(number),
                None => {}
            }
        }
        if let Some((leader, host)) =
            model.leader.and_then(|leader| Some((leader, *self.system.homes.get(&leader)?)))
        {
            let request = Box::new(Request::TransferLeader { to: Some(leader) });
            let input = Box::new(Input::Request { ticket: Ticket(0), caller: Caller::root(leader), request });
            self.push(TRANSFER_AT, Event::System(WorldEvent::Input { host, input }));
        }
    }

    /// Lets the VMs of a host run since the beginning, and starts its daemon.
    fn find_vms(&mut self, number: usize) {
        let state = &self.system.model.state;
        let deadline = self.scenario.run.warmup.max(state.settings.lease_ttl).0;
        let host = &mut self.hosts[number];
        for vm in vms_of(state, host.node).filter(|vm| matches!(vm.phase, Phase::Running | Phase::Paused)) {
            host.own.vms.add(
                Run { vm: vm.id, epoch: vm.epoch_on(host.node) },
                RunState::Running,
                deadline,
                0,
            );
        }
        self.start_after(number, Duration::ZERO);
    }

    fn continue_node(&mut self, number: usize, Live { node, orders, .. }: Live) {
        let (state, host) = (&self.system.model.state, &mut self.hosts[number]);
        let lease_end = node.lease_end().map_or(0, |end| host.clock.true_at(end).0);
        let starts = |run: Run| orders.values().any(|order| super::orders::starts(order, run));
        for guest in node.guests().filter(|guest| !starts(guest.run)) {
            let is_pinned =
                state.vm(&guest.name).is_some_and(|vm| vm.stays() && vm.isolation() == Isolation::Run);
            host.own.vms.add(guest.run, RunState::Running, if is_pinned { NEVER } else { lease_end }, 0);
        }
        self.run_node(number, node);
        orders.into_iter().for_each(|(op, order)| self.execute(number, op, order));
    }

    pub(super) fn start_daemon(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        if !host.own.is_present {
            return;
        }
        let (seed, now) = (host.node_rng.u64(), host.clock.read());
        let (id, config, disk) = (host.node, host.own.config.clone(), host.own.disk.clone());
        match Node::open(config, seed, disk, now) {
            Ok(node) => self.run_node(number, node),
            Err(error) => return self.fail("reopens", format!("host {} cannot start: {error}", id.0)),
        }
        // The cluster must keep what it knows about the host's disks.
        let known = self.system.model.state.hosts.get(&id);
        let free = if known.is_some_and(|host| host.spec.is_low_on_space()) { 7 } else { 50 };
        let kept = known
            .and_then(|host| host.volumes.as_ref())
            .into_iter()
            .flat_map(|list| list.iter().cloned())
            .collect();
        let space = Space { free, total: 100 };
        self.tell(
            number,
            Input::DisksMeasured(Disks { store: space, volumes: space, used: Vec::new(), kept }),
        );
    }
}

/// The VMs that are assigned to a host.
pub(super) fn vms_of(state: &State, node: NodeId) -> impl Iterator<Item = &Vm> {
    state.hosts.get(&node).into_iter().flat_map(|host| host.vms.values()).filter_map(|name| state.vm(name))
}
