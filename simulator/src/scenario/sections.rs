//! The sections of a scenario file. Their documentation appears in `docs/extend/scenarios.md`.

use blixard_node::config::{Limits, RaftConfig, Settings};
use blixard_node::spec::VmSpec;
use blixard_node::time::Duration;

use super::HOSTS_MAX;
use super::setting::settings;
use super::value::{Chance, Spread, words};

const NANOSECOND: Duration = Duration::from_nanos(1);
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);
const DECADE: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// The maximum weight of an operation.
const WEIGHT_MAX: u64 = 1_000_000;

words! {
    /// The implementation of the nodes' disks.
    pub enum Storage {
        /// A model in memory. Fast.
        Modelled = "modelled",
        /// The production redb store on a simulated disk with torn sectors.
        Redb = "redb",
    }
}

words! {
    /// The kind of a rehearsal.
    pub enum RehearsalKind {
        /// A mix of all kinds.
        Any = "any",
        /// A worker with its VMs.
        Agent = "agent",
        /// A host that joins and leaves.
        Member = "member",
        /// A few voters on a scripted network.
        Voters = "voters",
        /// A voter with scripted leaders.
        Follower = "follower",
        /// Nodes that get damaged messages.
        Damage = "damage",
        /// The store on a failing disk.
        Store = "store",
        /// The state and the scheduler.
        State = "state",
        /// A leader with its callers.
        Requests = "requests",
        /// The keyring.
        Keys = "keys",
        /// The address book.
        Addresses = "addresses",
    }
}

words! {
    /// The result of a run.
    pub enum Outcome {
        /// No violation.
        Held = "held",
        /// A safety property was violated, or the node's code panicked.
        Safety = "safety",
        /// The healed core did not recover in time.
        Liveness = "liveness",
        /// More was lost than the design can survive.
        Inconclusive = "inconclusive",
    }
}

words! {
    /// Something that an operator would notice.
    pub enum Symptom {
        /// A node has won an election.
        Election = "election",
        /// A daemon has started.
        Restart = "restart",
        /// A host was marked lost.
        HostLost = "host-lost",
        /// The lease of a host has ended.
        LeaseEnded = "lease-ended",
        /// The leader has found a host for a VM that had lost its own, or was waiting.
        VmAssigned = "vm-assigned",
        /// A host has become low on disk space.
        LowOnSpace = "low-on-space",
        /// A write to the store has failed.
        WriteFailed = "write-failed",
    }
}

#[expect(clippy::derivable_impls, reason = "the macro that defines it has no place for `#[default]`")]
impl Default for Outcome {
    fn default() -> Self {
        Self::Held
    }
}

settings! {
    /// The size and the settings of the cluster.
    pub struct Cluster, random(random, _cluster) {
        /// The maximum number of voters: odd, 1 to 7. The cluster grows to this number by itself.
        voters: u64 = 5 => random.pick(&[1, 3, 3, 5, 5, 7], 3),
        /// Hosts beyond the voters. They have an agent but no replica.
        workers: u64 [..=HOSTS_MAX - 7] = 3 => random.between(0, 4),
        /// Hosts that are no members at first. A `member-add` fault adds them.
        spares: u64 [..=HOSTS_MAX - 7] = 0 => random.between(0, 2),
        /// The disks: `"modelled"` is fast, `"redb"` is the production store on a simulated disk.
        storage: Storage = Storage::Modelled => random.one_in(8).then_some(Storage::Redb),
        /// Virtual CPUs of each host.
        host_vcpus: u64 [1..=65_536] = 32 => random.between(4, 32),
        /// Memory of each host, in MiB.
        host_memory_mib: u64 [1..=1 << 30] = 65_536 => 1_024 * random.between(4, 64),
        /// An election begins after this many to twice this many ticks without a message from the
        /// leader.
        election_ticks: u64 = RaftConfig::default().election_ticks
            => heartbeat_ticks * random.between(4, 10),
        /// The interval of the leader's heartbeats, in ticks.
        heartbeat_ticks: u64 [1..=1_000] = RaftConfig::default().heartbeat_ticks; first random.between(1, 5),
        /// The number of applied entries after which a node writes a snapshot and compacts its log.
        snapshot_every: u64 [1..=1 << 40] = 500 => random.spread_out(5, 1_000),
        /// Entries kept in memory below a snapshot, for followers that are a little behind.
        keep_entries: u64 = 50 => random.between(0, 100),
        /// The size of a snapshot's chunks, in bytes.
        chunk_bytes: u64 [1..=1 << 30] = 4_096 => random.spread_out(128, 65_536),
        /// How long an agent may run its VMs after it sent its last acknowledged heartbeat.
        lease_ttl: Duration [SECOND..] = Settings::default().lease_ttl
            => Duration::from_millis(random.spread_out(1_000, 15_000)),
        /// How long a hypervisor may take to kill a VM after its deadline.
        kill_grace: Duration = Settings::default().kill_grace
            => Duration::from_millis(random.spread_out(100, 4_000)),
        /// The maximum number of client sessions.
        sessions_max: u64 [1..=1 << 32] = Settings::default().sessions_max
            => random.maybe(|random| random.between(4, 32)),
        /// The maximum number of answers stored for each session.
        answers_max: u64 [1..=1 << 32] = Settings::default().answers_max
            => random.maybe(|random| random.between(1, 8)),
        /// The unit of `election_ticks` and `heartbeat_ticks`.
        tick: Duration [MILLISECOND..] = RaftConfig::default().tick
            => random.maybe(|random| Duration::from_millis(random.between(20, 150))),
        /// The maximum size of an append message, in bytes. A message has at least one entry.
        append_bytes_max: u64 [..=1 << 40] = RaftConfig::default().append_bytes_max
            => random.maybe(|random| random.spread_out(64, 65_536)),
        /// The maximum number of unacknowledged appends to a follower.
        inflight_max: u64 [1..=1 << 20] = RaftConfig::default().inflight_max as u64
            => random.maybe(|random| random.spread_out(1, 32)),
        /// The maximum size of uncommitted proposals, in bytes. Further ones are refused for the
        /// moment.
        uncommitted_bytes_max: u64 [1..=1 << 40] = RaftConfig::default().uncommitted_bytes_max
            => random.maybe(|random| random.spread_out(1_024, 131_072)),
        /// The maximum number of pending requests at a leader.
        requests_max: u64 [1..=1 << 20] = Limits::default().requests_max as u64
            => random.maybe(|random| random.spread_out(4, 64)),
        /// The maximum number of pending requests that a node has forwarded to the leader.
        forwards_max: u64 [1..=1 << 20] = Limits::default().forwards_max as u64
            => random.maybe(|random| random.spread_out(4, 64)),
        /// How long a forwarded request waits for the leader's answer.
        forward_timeout: Duration = Limits::default().forward_timeout
            => Duration::from_millis(random.between(500, 8_000)),
        /// The clock drift that the cluster's settings allow for, in parts per million.
        drift_bound_ppm: u64 [..=500_000] = Settings::default().clock_drift_ppm as u64
            => random.maybe(|random| random.spread_out(10, 300_000)),
        /// The number of hosts, from the first one, that start one feature level below the newest.
        old_hosts: u64 = 0 => random.maybe(|random| random.between(1, 7)),
        /// The maximum size of the specs of all VMs, in bytes. Further ones are refused.
        specs_bytes_max: u64 [1..] = Settings::default().specs_bytes_max
            => random.maybe(|random| random.spread_out(4_096, 131_072)),
        /// The maximum size of the specs of the VMs on one host, in bytes. Others need another host.
        host_bytes_max: u64 [1..] = Settings::default().host_bytes_max
            => random.maybe(|random| random.spread_out(8_192, 131_072)),
        /// The size of applied entries after which a node writes a snapshot, in bytes.
        snapshot_every_bytes: u64 [1..] = RaftConfig::default().snapshot_every_bytes
            => random.maybe(|random| random.spread_out(512, 131_072)),
        /// The size of the parts in which a node writes a snapshot to its disk, in bytes.
        snapshot_part_bytes: u64 [..=1 << 40] = RaftConfig::default().snapshot_part_bytes as u64
            => random.maybe(|random| random.spread_out(64, 65_536)),
        /// The maximum size of the entries kept in memory below a snapshot, in bytes.
        keep_bytes: u64 = RaftConfig::default().keep_bytes
            => random.maybe(|random| random.spread_out(1, 65_536)),
        /// The cluster begins with leases of this length, if it is longer than `lease_ttl`. Leaders
        /// shorten them.
        first_lease_ttl: Duration = Duration::ZERO
            => random.maybe(|random| Duration::from_millis(random.spread_out(1_000, 15_000))),
        /// The maximum number of VMs.
        vms_max: u64 [1..] = Settings::default().vms_max => random.one_in(4).then(|| random.between(2, 30)),
        /// The number of changes that the cluster remembers with their authors.
        changes_max: u64 [1..] = Settings::default().changes_max
            => (!random.one_in(8)).then(|| random.spread_out(1, 100)),
    }
}

impl Cluster {
    /// The longest lease that a host can get.
    pub fn longest_lease(&self) -> Duration {
        self.lease_ttl.max(self.first_lease_ttl)
    }
}

settings! {
    /// The lengths of the phases.
    pub struct Run, random(random, _cluster) {
        /// The warm-up: the cluster forms, without faults or clients.
        warmup: Duration [..=WEEK] = Duration::from_secs(20) => Duration::from_secs(random.between(1, 6)),
        /// The safety phase: clients work while faults occur.
        duration: Duration [MILLISECOND..=WEEK] = Duration::from_secs(120)
            => Duration::from_secs(random.between(20, 120)),
        /// The liveness phase: the healed core must recover within this time.
        liveness: Duration [MILLISECOND..=WEEK] = Duration::from_secs(120)
            => Duration::from_secs(300),
        /// Leaves out each `[[fault]]` of the file in half of the seeds. It draws nothing else: see
        /// the table `[swarm]` for that.
        swarm: bool = false,
        /// Skips `host-dead`, `disk-lost` and `member-remove` faults that would leave the voters
        /// without an intact quorum. A run that still loses its quorum violates liveness, unless
        /// bits have flipped on a voter's disk. With `false`, such a run is inconclusive.
        keep_quorum: bool = true => !random.one_in(16),
        /// How long a VM may be down in the safety phase, if it should run and a host has room for
        /// it. 0 means no limit.
        downtime_max: Duration = Duration::ZERO,
        /// The number of rehearsals at the end of a run that has recovered. Each takes a few milliseconds.
        rehearsals: u64 [..=10_000] = 0 => 8,
        /// The kind of the rehearsals. A sweep of a single kind tests a change of that part sooner.
        rehearsal_kind: RehearsalKind = RehearsalKind::Any,
    }
}

settings! {
    /// The workload of the clients.
    pub struct Workload, random(random, cluster) {
        /// The number of clients. Each has at most one request in progress.
        clients: u64 [..=10_000] = 5 => random.between(1, 12),
        /// Operations that start in one virtual second, over all clients.
        operations_per_second: u64 [..=1_000_000] = 10 => random.spread_out(1, 40),
        /// The number of VM names in use.
        vms: u64 [1..=100_000] = 20 => random.spread_out(1, 40),
        /// The weight of creating a VM.
        create: u64 [..=WEIGHT_MAX] = 2 => random.between(1, 6),
        /// The weight of starting a VM.
        start: u64 [..=WEIGHT_MAX] = 3 => random.between(1, 6),
        /// The weight of stopping a VM.
        stop: u64 [..=WEIGHT_MAX] = 2 => random.weight(),
        /// The weight of deleting a VM.
        delete: u64 [..=WEIGHT_MAX] = 1 => random.weight(),
        /// The weight of changing a VM's spec.
        update: u64 [..=WEIGHT_MAX] = 0 => random.weight(),
        /// The weight of moving a VM to another host.
        moves: u64 [..=WEIGHT_MAX] = 0 => random.weight(),
        /// The weight of reading a VM.
        get: u64 [..=WEIGHT_MAX] = 4 => random.weight(),
        /// The weight of listing all VMs.
        list: u64 [..=WEIGHT_MAX] = 1 => random.weight(),
        /// How often a change is conditional on the generation that the client saw last.
        with_generation: Chance = Chance::one_in(4) => random.chance(2, 10),
        /// How long a client waits for an answer before it tries another node.
        timeout: Duration [MILLISECOND..] = Duration::from_secs(3)
            => Duration::from_millis(random.between(500, 5_000)),
        /// How long a client waits before the next attempt.
        backoff: Spread = Spread::millis(20, 500),
        /// How long a client tries an operation. After that, its outcome counts as unknown.
        give_up: Duration = Duration::from_secs(15)
            => random.one_in(4).then(|| Duration::from_secs(random.between(1, 15))),
        /// The maximum number of virtual CPUs of a VM.
        vm_vcpus_max: u64 = 4 => random.between(1, cluster.host_vcpus),
        /// The maximum memory of a VM, in MiB.
        vm_memory_mib_max: u64 = 4_096 => random.between(16, cluster.host_memory_mib),
        /// How often a VM's restart policy is not `Always`.
        restart_seldom: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a VM waits for its lost host instead of moving.
        failover_waits: Chance = Chance::NEVER => random.chance(2, 20),
        /// How often a VM has a volume on its host, and therefore waits for that host.
        local_volume: Chance = Chance::NEVER => random.chance(2, 20),
        /// How often a VM needs a port of its host, one of four.
        ports: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a VM has a secret.
        secrets: Chance = Chance::NEVER => random.chance(1, 10),
        /// How often a deletion keeps the VM's volumes.
        keep_volumes: Chance = Chance::NEVER => random.chance(2, 10),
        /// The maximum size of a VM's configuration for its hypervisor, in bytes.
        payload_bytes_max: u64 [..=VmSpec::PAYLOAD_LEN_MAX as u64] = 0
            => random.maybe(|random| random.spread_out(16, 16_384)),
        /// People who use the cluster with an own key. Admins change their roles all the time.
        people: u64 [..=100] = 0 => random.maybe(|random| random.between(1, 4)),
        /// How often a VM has its own policy for hosts without a lease.
        isolation: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a VM has a priority.
        priorities: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a VM belongs to one of three groups, and wants to be apart from the others.
        groups: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a VM requires a host in a certain zone.
        requires: Chance = Chance::NEVER => random.chance(2, 10),
        /// After the cluster has recovered, clients start the VMs and then delete them. That shows
        /// damage that only later requests run into.
        clean_up: bool = false => random.half(),
        /// How often a person repeats one of their last changes, at any host.
        people_retry: Chance = Chance::NEVER => random.chance(2, 10),
        /// How often a person accepts a stale answer. Such reads also meet the first turn of a process.
        people_read_stale: Chance = Chance::NEVER => random.chance(1, 4),
    }
}

impl Workload {
    /// The weights of the operations, in the order of [`Call::ALL`](super::Call::ALL).
    #[must_use]
    pub fn weights(&self) -> [u64; 8] {
        [self.create, self.start, self.stop, self.delete, self.update, self.get, self.list, self.moves]
    }

    /// The number of clients with operations. `script` has the scenario's operations.
    #[must_use]
    pub fn clients_that_work(&self, script: &[super::Operation]) -> usize {
        let idle = self.operations_per_second == 0 && script.is_empty();
        if idle { 0 } else { self.clients as usize }
    }
}

settings! {
    /// The network between the hosts, and between clients and hosts.
    pub struct Network, random(random, _cluster) {
        /// The one-way delay of a message.
        latency: Spread [NANOSECOND..=MINUTE] = Spread::micros(200, 2_000)
            => random.micros(50, 30_000),
        /// How often a message is lost.
        loss: Chance = Chance::NEVER => random.chance(20, 2_000),
        /// How often a message arrives twice.
        duplication: Chance = Chance::NEVER => random.chance(20, 2_000),
        /// How often a message is held back, so that later ones overtake it.
        reordering: Chance = Chance::NEVER => random.chance(20, 2_000),
        /// How long a message is held back.
        reordering_delay: Spread [..=HOUR] = Spread::millis(5, 500) => random.millis(5, 2_000),
        /// How often a message is encoded and decoded on its way.
        encode: Chance = Chance::NEVER => random.chance(10, 100),
        /// How many bytes a host sends in one second. Further messages wait. 0 means no limit.
        bytes_per_second: u64 [..=1 << 40] = 0
            => random.maybe(|random| random.spread_out(8 << 20, 1 << 30)),
    }
}

settings! {
    /// The disks of the nodes.
    pub struct Disk, random(random, _cluster) {
        /// How long it takes until a write is durable.
        latency: Spread [..=MINUTE] = Spread::micros(200, 3_000) => random.micros(50, 20_000),
        /// How often a write stalls.
        stall: Chance = Chance::NEVER => random.chance(500, 20_000),
        /// How long a write stalls.
        stall_for: Spread = Spread::millis(50, 2_000) => random.millis(50, 5_000),
        /// How often a write fails with an I/O error. The process ends, as it must, and starts
        /// again.
        error: Chance = Chance::NEVER => random.chance(5_000, 100_000),
        /// How often a write fails because the disk is full. The process ends and starts again.
        full: Chance = Chance::NEVER => random.chance(5_000, 100_000),
        /// How many bytes a disk writes in one second, in addition to `latency`. 0 means no limit.
        bytes_per_second: u64 [..=1 << 40] = 0
            => random.maybe(|random| random.spread_out(8 << 20, 1 << 30)),
    }
}

settings! {
    /// The clocks of the hosts.
    pub struct Clock, random(random, cluster) {
        /// The maximum uptime of a host when the run begins. Its boot-time clock starts at a random
        /// time below this.
        offset_max: Duration [..=DECADE] = Duration::from_secs(3_600),
        /// The maximum difference between the rates of two clocks, in parts per million.
        drift_ppm: u64 [..=500_000] = 0 => random.maybe(|random| {
            let bound = cluster.drift_bound_ppm;
            random.between(bound.max(1) / 2, bound.max(1)).min(bound)
        }),
        /// Allows `drift_ppm` above `cluster.drift_bound_ppm`. The guarantees do not hold then.
        past_bound: bool = false,
        /// Makes every clock run at one of the two limits of `drift_ppm`.
        at_bound: bool = false => random.half(),
    }
}

settings! {
    /// The processes of the nodes.
    pub struct Process, random(random, _cluster) {
        /// How long a turn takes. Input that arrives meanwhile waits for the next turn.
        turn: Spread [..=SECOND] = Spread::micros(5, 50) => random.micros(1, 2_000),
        /// How long a process takes to start again after it ended by itself.
        restart: Spread = Spread::millis(100, 2_000) => random.millis(20, 10_000),
        /// How many bytes of messages and writes a process encodes in one second, in addition to
        /// `turn`. 0 means no limit.
        bytes_per_second: u64 [..=1 << 40] = 0
            => random.maybe(|random| random.spread_out(16 << 20, 1 << 30)),
    }
}

settings! {
    /// The hypervisors of the hosts. Probabilities are per operation unless stated otherwise.
    pub struct Hypervisor, random(random, cluster) {
        /// How long it takes to prepare a VM.
        prepare: Spread = Spread::millis(10, 500) => random.millis(1, 2_000),
        /// How often a preparation takes `prepare_slow_by` longer.
        prepare_slow: Chance = Chance::NEVER => random.chance(5, 100),
        /// The additional time of a slow preparation.
        prepare_slow_by: Spread = Spread::millis(5_000, 60_000) => random.millis(1_000, 60_000),
        /// How often a preparation fails.
        prepare_fails: Chance = Chance::NEVER => random.chance(5, 100),
        /// How long a start takes.
        start: Spread = Spread::millis(50, 400) => random.millis(5, 2_000),
        /// How often a start takes `start_slow_by` longer.
        start_slow: Chance = Chance::NEVER => random.chance(5, 100),
        /// The additional time of a slow start.
        start_slow_by: Spread = Spread::millis(1_000, 15_000) => random.millis(500, 20_000),
        /// How often a start fails.
        start_fails: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often the result of a start is unknown. Half of these VMs run.
        start_uncertain: Chance = Chance::NEVER => random.chance(5, 100),
        /// How long a guest takes to power off when asked.
        stop: Spread = Spread::millis(50, 2_000) => random.millis(10, 5_000),
        /// How often a guest ignores the request to power off, until it is killed.
        stop_hangs: Chance = Chance::NEVER => random.chance(5, 100),
        /// How long a kill or a freeze takes. Never longer than the kill grace after a deadline.
        kill: Spread = Spread::millis(1, 500); first random.millis(1, cluster.kill_grace.as_millis()),
        /// How often a VM cannot be frozen at its deadline, and is killed.
        freeze_fails: Chance = Chance::NEVER => random.chance(2, 20),
        /// How long an answer takes. This includes lists and reports of ended VMs.
        answer: Spread = Spread::millis(0, 5) => random.millis(1, 50),
        /// How often the answer to an operation is delayed by `answer_late_by`.
        answer_late: Chance = Chance::NEVER => random.chance(5, 100),
        /// The additional delay of a late answer.
        answer_late_by: Spread = Spread::millis(100, 5_000) => random.millis(50, 10_000),
        /// How often the answer to an operation arrives twice.
        answer_doubled: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often the answer to an operation is lost, although the operation succeeded.
        answer_lost: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often the end of a VM is not reported. Only a list shows it.
        exit_silent: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often the guest crashes within `lifetime`, per run.
        guest_crashes: Chance = Chance::NEVER => random.chance(2, 50),
        /// How often the guest powers itself off within `lifetime`, per run.
        guest_powers_off: Chance = Chance::NEVER => random.chance(2, 50),
        /// How often the supervisor dies within `lifetime` and ends the VM, per run.
        supervisor_dies: Chance = Chance::NEVER => random.chance(2, 50),
        /// The time from the start of a VM to such an event.
        lifetime: Spread = Spread::millis(100, 60_000) => random.millis(100, 60_000),
        /// How often a guest runs but never becomes ready. It is listed as starting until it is
        /// killed.
        never_ready: Chance = Chance::NEVER => random.chance(10, 200),
        /// How often the hypervisor cannot ask its guest to power off and reports that, per run.
        stop_unsupported: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often the guest hangs within `lifetime`, per run. It runs but does not react.
        guest_wedges: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often somebody starts the VM a second time within `lifetime`, per run. The second
        /// start fails on the disk's lock but takes over the control path. The first VM runs but
        /// can no longer be reached.
        control_stolen: Chance = Chance::NEVER => random.chance(5, 100),
        /// How often a guest's crash is reported as a power-off, because it looks like a reset with
        /// exit status 0.
        crash_as_reset: Chance = Chance::NEVER => random.chance(2, 20),
        /// How often the hypervisor notices a guest's end only by the closed socket. It is reported
        /// as a crash.
        exit_only_eof: Chance = Chance::NEVER => random.chance(2, 20),
        /// How often a VM that ended without its agent, or by a reboot, leaves a socket. The next
        /// agent takes the VM for running.
        stale_socket: Chance = Chance::NEVER => random.chance(2, 20),
        /// How long the next agent is misled.
        stale_socket_for: Spread = Spread::millis(100, 5_000) => random.millis(50, 10_000),
        /// How often the process ID of a VM that ended without its agent belongs to another
        /// process. The next agent takes the VM for running.
        pid_reused: Chance = Chance::NEVER => random.chance(2, 20),
        /// How long the next agent is misled.
        pid_reused_for: Spread = Spread::millis(5_000, 120_000) => random.millis(1_000, 120_000),
        /// How often a preparation is aborted after `prepare_slow_by`, because it takes too long.
        prepare_times_out: Chance = Chance::NEVER => random.chance(10, 200),
        /// How often a preparation takes `prepare_slow_by` longer and holds a lock that later ones
        /// on the host wait for.
        prepare_locks: Chance = Chance::NEVER => random.chance(10, 200),
        /// How often a preparation finds the disk for builds, volumes and records full. Until there
        /// is space again, no VM is prepared or started, and the end of a VM is not recorded for
        /// the next agent.
        no_space: Chance = Chance::NEVER => random.chance(10, 200),
        /// How long the disk stays full.
        no_space_for: Spread = Spread::millis(1_000, 20_000) => random.millis(500, 30_000),
        /// How often it fails to remove the data of a deleted VM.
        purge_fails: Chance = Chance::NEVER => random.chance(2, 50),
        /// How many of the VMs are built on each host. All hosts must get the same build.
        builds: Chance = Chance::NEVER => random.chance(1, 4),
        /// How many of the VMs have volumes. They start only where these are.
        volumes: Chance = Chance::NEVER => random.chance(1, 4),
        /// How often a host gets a different build.
        builds_differ: Chance = Chance::NEVER => random.chance(2, 50),
        /// How often the report of a VM's end is delayed by `exit_late_by`. The VM may have been
        /// started again by then.
        exit_late: Chance = Chance::NEVER => random.chance(2, 50),
        /// The additional delay of such a report.
        exit_late_by: Spread = Spread::millis(500, 10_000) => random.millis(50, 10_000),
        /// How often a list of VMs is delayed by `list_late_by`.
        list_late: Chance = Chance::NEVER => random.chance(2, 50),
        /// The additional delay of such a list.
        list_late_by: Spread = Spread::millis(500, 10_000) => random.millis(50, 10_000),
    }
}

settings! {
    /// The expected result of the run.
    pub struct Expect {
        /// The outcome that tests and sweeps accept.
        outcome: Outcome = Outcome::Held,
        /// The violated property, if a violation is expected.
        property: String = String::new(),
        /// The trace hash of the run with the scenario's own seed, in hexadecimal.
        trace: String = String::new(),
        /// The symptoms of an incident: `election`, `restart`, `host-lost`, `lease-ended`, `vm-assigned`,
        /// `low-on-space`, `write-failed`. A run that shows all of them after its warm-up violates the
        /// property `symptoms`, so that it can be shrunk.
        shows: Vec<Symptom> = Vec::new(),
    }
}

settings! {
    /// The parts that are drawn from the seed.
    pub struct Swarm {
        /// Parts such as `"network"`, and settings such as `"cluster.lease_ttl"`, that are drawn
        /// from each seed. Settings that the file contains stay as they are. Parts: `cluster`,
        /// `run`, `workload`, `network`, `disk`, `clock`, `process`, `hypervisor`, `faults`,
        /// `buggify`.
        draw: Vec<String> = Vec::new(),
    }
}
