//! The configuration of a node, and the settings that the whole cluster shares.

use std::ops::RangeInclusive;

use crate::codec::MESSAGE_LEN_MAX;
use crate::command::HostSpec;
use crate::ids::{ClusterId, NodeId};
use crate::level::Level;
use crate::member::Member;
use crate::secrets::PrivateKey;
use crate::time::Duration;

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    pub id: NodeId,
    pub host: HostSpec,
    /// The private half of the key that `host` announces. The node uses it only in `Context::confidentially`.
    pub private_key: PrivateKey,
    /// Members through which the node joins the cluster. Not used after that.
    pub peers: Vec<Member>,
    /// The cluster that a new node joins. Without it, the node joins the first one that welcomes it.
    pub cluster: Option<ClusterId>,
    pub raft: RaftConfig,
    pub limits: Limits,
    /// A leader shortens the cluster's leases to this, if they are longer.
    pub lease: LeaseTimes,
    /// The feature level of the process. Below [`Level::NEWEST`], the node behaves like an older
    /// version.
    pub feature_level: Level,
}

impl NodeConfig {
    /// A configuration with the default timing and limits.
    #[must_use]
    pub fn new(id: NodeId, host: HostSpec, peers: Vec<Member>) -> Self {
        let (raft, limits) = (RaftConfig::default(), Limits::default());
        let (cluster, private_key) = (None, PrivateKey::default());
        let lease = Settings::default().lease();
        Self { id, host, private_key, peers, cluster, raft, limits, lease, feature_level: Level::NEWEST }
    }
}

/// Timing and batch sizes of Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftConfig {
    /// The unit of `election_ticks` and `heartbeat_ticks`.
    pub tick: Duration,
    /// The shortest election timeout. The longest one is twice as long.
    pub election_ticks: u64,
    /// The time between two Raft heartbeats of the leader.
    pub heartbeat_ticks: u64,
    /// The size at which an append gets no further entries. A single entry may be larger.
    ///
    /// raft-rs joins appends that wait for the same follower. See
    /// [`RaftConfig::appends_bytes_max`].
    pub append_bytes_max: u64,
    /// The largest number of unacknowledged appends per follower.
    pub inflight_max: usize,
    /// The largest total size of uncommitted proposals.
    pub uncommitted_bytes_max: u64,
    /// The number of applied entries after which the node writes a snapshot and truncates the log.
    pub snapshot_every: u64,
    /// The size of applied entries after which the node does the same, if the newest snapshot is
    /// not larger.
    pub snapshot_every_bytes: u64,
    /// The size of the parts in which the node writes a snapshot to its disk, one in each turn.
    pub snapshot_part_bytes: usize,
    /// The number of entries before a snapshot that stay in memory, for slow followers.
    pub keep_entries: u64,
    /// The largest size of these entries.
    pub keep_bytes: u64,
    /// The size of the pieces in which snapshots are sent.
    pub chunk_bytes: usize,
}

impl RaftConfig {
    /// The largest `election_ticks`. After a pause, a node makes up for twice as many ticks.
    pub const ELECTION_TICKS_MAX: u64 = 10_000;
    /// The largest allowed [`RaftConfig::appends_bytes_max`]: half of the largest message. The
    /// other half is for entries above the limit, and for the rest of the message.
    pub const APPENDS_LEN_MAX: u64 = (MESSAGE_LEN_MAX / 2) as u64;

    /// The largest total size of the entries in one message, apart from entries that are larger
    /// than [`RaftConfig::append_bytes_max`].
    #[must_use]
    pub fn appends_bytes_max(&self) -> u64 {
        self.append_bytes_max.saturating_mul(self.inflight_max as u64)
    }
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            election_ticks: 20,
            heartbeat_ticks: 6,
            append_bytes_max: 256 << 10,
            inflight_max: 64,
            uncommitted_bytes_max: 16 << 20,
            snapshot_every: 10_000,
            snapshot_every_bytes: 64 << 20,
            snapshot_part_bytes: 4 << 20,
            keep_entries: 1_000,
            keep_bytes: 16 << 20,
            chunk_bytes: 256 << 10,
        }
    }
}

/// Limits of a node's request queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest number of requests that the leader works on at a time.
    pub requests_max: usize,
    /// The largest number of forwarded requests without an answer.
    pub forwards_max: usize,
    /// The time that a forwarded request waits for the leader's answer.
    pub forward_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { requests_max: 4_096, forwards_max: 4_096, forward_timeout: Duration::from_secs(5) }
    }
}

/// How long a host may run its VMs without contact to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseTimes {
    /// The length of a lease, counted from the sending of the heartbeat that it answers.
    pub ttl: Duration,
    /// The time that a hypervisor has to freeze or kill a VM whose deadline has passed.
    pub kill_grace: Duration,
}

impl LeaseTimes {
    /// The time after which the VMs of a host have stopped, by the clock of that host.
    #[must_use]
    pub fn total(self) -> Duration {
        self.ttl + self.kill_grace
    }
}

/// Settings of the whole cluster. They are part of the replicated state. Its bootstrap fixes them,
/// except for the leases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// See [`LeaseTimes::ttl`].
    pub lease_ttl: Duration,
    /// See [`LeaseTimes::kill_grace`].
    pub kill_grace: Duration,
    /// The [total](LeaseTimes::total) of earlier, longer leases that may not have ended. Otherwise 0.
    pub earlier_lease: Duration,
    /// The largest difference in speed between the clocks of two hosts, in parts per million.
    pub clock_drift_ppm: u32,
    /// The largest number of voters: 1, 3, 5 or 7.
    pub voters_max: u64,
    /// The largest number of client sessions. The cluster expires the least recently used one.
    pub sessions_max: u64,
    /// The number of answers that the cluster remembers per session.
    pub answers_max: u64,
    pub vms_max: u64,
    /// The largest total of [`Vm::spec_bytes`](crate::state::Vm::spec_bytes). Applies from
    /// [`Level::STATE_LIMITS`] on.
    ///
    /// Members below that level do not store this value. A cluster that begins there needs the
    /// default.
    pub specs_bytes_max: u64,
    /// The largest total of [`Vm::host_bytes`](crate::state::Vm::host_bytes) on one host. As for
    /// `specs_bytes_max`, the level matters.
    pub host_bytes_max: u64,
    /// The number of changes that the cluster remembers with their authors.
    pub changes_max: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            lease_ttl: Duration::from_secs(3),
            kill_grace: Self::KILL_GRACE,
            earlier_lease: Duration::ZERO,
            clock_drift_ppm: 1_000,
            voters_max: 5,
            sessions_max: 4_096,
            answers_max: 16,
            vms_max: 100_000,
            specs_bytes_max: Self::SPECS_BYTES_MAX,
            host_bytes_max: Self::HOST_BYTES_MAX,
            changes_max: Self::CHANGES_MAX,
        }
    }
}

impl Settings {
    /// The default of [`LeaseTimes::kill_grace`].
    pub const KILL_GRACE: Duration = Duration::from_secs(1);
    /// The kill grace of all clusters below [`Level::SHORT_LEASES`].
    pub const FIRST_KILL_GRACE: Duration = Duration::from_secs(2);
    /// The longest [`LeaseTimes::kill_grace`].
    pub const KILL_GRACE_MAX: Duration = Duration::from_secs(86_400);
    /// The shortest and the longest [`LeaseTimes::ttl`].
    pub const LEASE_TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);
    /// The default of [`Settings::specs_bytes_max`].
    ///
    /// With the status of 100,000 VMs, the answers of all sessions and the hosts, the state stays
    /// below [`STATE_LEN_MAX`](crate::codec::STATE_LEN_MAX) in every case.
    pub const SPECS_BYTES_MAX: u64 = 256 << 20;
    /// The default of [`Settings::host_bytes_max`]: half of the largest message, because one
    /// message contains all assignments of a host.
    pub const HOST_BYTES_MAX: u64 = (MESSAGE_LEN_MAX / 2) as u64;

    /// The default of [`Settings::changes_max`].
    pub const CHANGES_MAX: u64 = 10_000;

    /// The leases that leaders grant.
    #[must_use]
    pub fn lease(&self) -> LeaseTimes {
        LeaseTimes { ttl: self.lease_ttl, kill_grace: self.kill_grace }
    }

    /// The time after which a host without a new lease can be marked lost. It counts from the
    /// arrival of the last heartbeat that the leader answered with a lease.
    ///
    /// The value is `(ttl + kill_grace) × (1 + drift)`, for the longest lease that may not have ended.
    ///
    /// If this time were too short, a VM could run on two hosts at once.
    #[must_use]
    pub fn lost_after(&self) -> Duration {
        self.lease().total().max(self.earlier_lease).stretched(self.clock_drift_ppm)
    }
}
