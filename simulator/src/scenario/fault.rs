//! The `[[fault]]` tables: kinds of faults, their times and their targets.

use blixard_node::time::Duration;

use super::messages::MESSAGES;
use super::setting::{Setting, settings};
use super::value::{Spread, words};

words! {
    /// The kind of a fault.
    pub enum FaultKind {
        /// Splits the hosts into two groups that cannot reach each other.
        Partition = "partition",
        /// Loses the messages from one group of hosts to the other. The other direction works.
        OneWay = "one-way",
        /// Cuts the leader off from all other hosts.
        IsolateLeader = "isolate-leader",
        /// Splits the hosts into two groups. Only one host, the bridge, reaches both.
        Bridge = "bridge",
        /// Each host reaches only its two neighbours.
        Ring = "ring",
        /// Slows down the links of a host.
        Clog = "clog",
        /// Kills a process at a point of its turn. It starts again later.
        Crash = "crash",
        /// Like `crash`, for the leader.
        CrashLeader = "crash-leader",
        /// Kills a process again and again, also while it recovers.
        CrashLoop = "crash-loop",
        /// Kills all processes at once.
        CrashAll = "crash-all",
        /// Stops a process for a time. Its clock and its VMs continue.
        Pause = "pause",
        /// Suspends a host: its process and VMs stop, its boot-time clock continues.
        Suspend = "suspend",
        /// Changes the wall clock of a host.
        ClockJump = "clock-jump",
        /// Draws a new rate for every clock, within `clock.drift_ppm`.
        Drift = "drift",
        /// Cuts the power of a host. Its process and VMs end, and it comes back later.
        HostReboot = "host-reboot",
        /// Destroys a host.
        HostDead = "host-dead",
        /// Destroys the disk of a host. The host comes back with an empty disk and a new node ID,
        /// and the old ID is removed.
        DiskLost = "disk-lost",
        /// Makes the next operation of a disk fail.
        DiskError = "disk-error",
        /// Fills a disk for a time.
        DiskFull = "disk-full",
        /// Stalls a disk for a time.
        DiskStall = "disk-stall",
        /// Adds a spare host.
        MemberAdd = "member-add",
        /// Removes a member, whose host becomes a spare. If VMs keep the host busy, it is powered
        /// off first, so that they move.
        MemberRemove = "member-remove",
        /// Cordons a host for a time.
        Cordon = "cordon",
        /// Transfers leadership.
        TransferLeader = "transfer-leader",
        /// Asks a process to shut down. It starts again later.
        Retire = "retire",
        /// Cuts a host off from all others, in both directions.
        Isolate = "isolate",
        /// Flips bits on a disk. The process on it ends within `lasts`, and the next one finds the
        /// damage. If it refuses the disk, the host comes back with an empty one and a new node ID,
        /// and the old ID is removed.
        DiskRot = "disk-rot",
        /// Splits the hosts into two groups that cannot reach each other. The leader is with fewer
        /// than half of the voters, the learners and most of the workers. Clients reach all hosts.
        Split = "split",
        /// Delays all messages that a host sends, or all that it receives, by the same time. They
        /// keep their order and none is lost.
        Lag = "lag",
        /// Upgrades a host that is below the newest feature level by one level: its process shuts
        /// down, and the next version starts. A quarter of these faults try to downgrade a host at the
        /// newest level instead, which must be refused once the cluster's level has risen.
        Upgrade = "upgrade",
        /// Starts a node by mistake with the ID of a member, on a spare host with an empty disk.
        Impostor = "impostor",
        /// Makes a member send damaged messages to the others, under its own node ID and under other
        /// ones. Each field of each message can have any value, but no credible lies. Its directories also
        /// name a stranger without a key. The process is restarted in the end. Only one member at a time
        /// has this fault.
        DamagedMessages = "damaged-messages",
        /// Makes up to `times` VMs of a host write to their volumes all the time, also on their next
        /// host. That fills the disk, which also has the store. In the end, an operator removes what
        /// they have written.
        GreedyGuests = "greedy-guests",
        /// Restores the cluster from the disk of a host, which needs a copy of the state. The others move
        /// to the new cluster within `lasts`, and belong to the old one until then. Happens once in a
        /// run.
        NewCluster = "new-cluster",
        /// An operator moves a VM with its volumes, or restarts one. Copying takes `lasts`. Others may do
        /// the same with that VM.
        MoveVolumes = "move-volumes",
        /// Sends a few unusual requests: rare reads, values at and beyond their limits, mistakes of
        /// operators, very late retries, and request IDs that were used before.
        OddRequests = "odd-requests",
        /// Restarts a process with another capacity, zone or address. Only one host of a run changes its
        /// address.
        Reconfigure = "reconfigure",
        /// Drains a host for a time: cordons it, transfers its leadership, and moves its VMs.
        Drain = "drain",
        /// Cuts the power of a host. An operator tells the cluster that it is off, and then turns it on again.
        PowerOff = "power-off",
        /// An operator changes a few running VMs with health checks: a roll-out, which may be broken, other
        /// labels, policies or ports, or a pause.
        Deploy = "deploy",
        /// Holds back all messages of some kinds until the fault ends, or only those to `node`. With
        /// `append`, nothing is committed, while leases and reads go on.
        Hold = "hold",
    }
}

words! {
    /// An event at which a cluster is vulnerable. A fault with a trigger waits for the next such
    /// event and then affects the host concerned.
    pub enum Trigger {
        /// A node asks for votes, or votes.
        Election = "election",
        /// A node has won an election.
        Elected = "elected",
        /// Leadership is being transferred. The host is the new leader's.
        HandOver = "hand-over",
        /// Part of a snapshot has arrived, or a snapshot was restored.
        Snapshot = "snapshot",
        /// A node has compacted its log.
        Compaction = "compaction",
        /// A node applies a membership change.
        Membership = "membership",
        /// A node has applied an entry during a membership change.
        JointCommit = "joint-commit",
        /// A host was granted a lease.
        Lease = "lease",
        /// A host was marked lost. The host of the trigger is the leader's.
        HostLost = "host-lost",
        /// A VM has started to run.
        VmStarted = "vm-started",
        /// A process starts on a host with running VMs, which it will adopt.
        Adoption = "adoption",
        /// A process writes to its disk.
        Write = "write",
        /// A process starts after a fault.
        Start = "start",
        /// A member has received or applied a change that replaces voters.
        Exchange = "exchange",
        /// A node has confirmed a client's write. Mostly, that is the leader or a member next to it.
        Confirmed = "confirmed",
        /// An agent ends a VM, or removes its data.
        VmStops = "vm-stops",
        /// An agent begins to send or to receive a running VM.
        VmMoves = "vm-moves",
    }
}

words! {
    /// The hosts that a fault may affect.
    pub enum Among {
        /// All hosts.
        Any = "any",
        /// Voters.
        Voters = "voters",
        /// All hosts that are not voters.
        Workers = "workers",
        /// The leader.
        Leader = "leader",
        /// All voters except the leader.
        Followers = "followers",
    }
}

words! {
    /// The point of a turn at which a process dies.
    pub enum CrashPoint {
        /// Any of the others, at random.
        Any = "any",
        /// At any time.
        Now = "now",
        /// Before a step, when its inputs have been read.
        BeforeStep = "before-step",
        /// Before the write, when the early messages have been sent.
        BeforeWrite = "before-write",
        /// During the write.
        MidWrite = "mid-write",
        /// When the write is durable, but before the other messages and answers are sent.
        BeforeRelease = "before-release",
        /// After a turn.
        AfterRelease = "after-release",
    }
}

/// The time of a fault, from the end of the warm-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Once.
    At(Duration),
    /// Repeatedly, with this interval.
    Every(Spread),
}

settings! {
    /// A `[[fault]]` table.
    pub struct Fault {
        /// The kind of fault.
        kind: FaultKind = FaultKind::Partition,
        /// The time of a single fault, from the end of the warm-up.
        at: Option<Duration> = None,
        /// The interval of a repeated fault.
        every: Option<Spread> = None,
        /// How long it lasts. After a crash: how long the process stays down.
        lasts: Spread = Spread::millis(1_000, 10_000),
        /// The hosts it may affect, if `node` is not set.
        among: Among = Among::Any,
        /// The host it affects, from 1: voters, then workers, then spares.
        node: Option<u64> = None,
        /// The point of the turn at which the process dies.
        point: CrashPoint = CrashPoint::Any,
        /// The number of crashes in a crash loop, of flipped bits for `disk-rot`, or of VMs for
        /// `greedy-guests`.
        times: u64 [1..=100] = 3,
        /// The change of the wall clock, or the delay of messages.
        by: Spread = Spread::millis(100, 2_000),
        /// For a partition: the hosts on one side, from 1 (the bridge first; a ring in its order).
        /// For a lag: the hosts whose messages are late. Drawn if empty.
        hosts: Vec<u64> = Vec::new(),
        /// The kinds of messages, as traces name them. Drawn if empty.
        messages: Vec<String> = Vec::new(),
        /// The number of its random stream. By default it follows from the position of the fault.
        /// Recorded schedules set it.
        draws: Option<u64> = None,
        /// The trigger. Once its time has come, the fault waits for the next such event and affects
        /// the host concerned. Faults of links and members only take the time from it.
        aim: Option<Trigger> = None,
        /// The delay after the trigger.
        within: Spread = Spread::millis(0, 200),
    }
}

/// The keys that every kind has.
const COMMON_KEYS: [&str; 6] = ["kind", "at", "every", "draws", "aim", "within"];

/// The keys of a kind, beside [`COMMON_KEYS`].
pub(super) fn keys_of(kind: FaultKind) -> &'static [&'static str] {
    use FaultKind as K;
    match kind {
        K::Partition | K::OneWay | K::IsolateLeader | K::Bridge | K::Ring | K::Split => &["lasts", "hosts"],
        K::Lag => &["lasts", "among", "node", "by", "hosts"],
        K::Hold => &["lasts", "node", "messages"],
        K::CrashAll | K::MoveVolumes => &["lasts"],
        K::Isolate | K::Reconfigure | K::Drain | K::PowerOff => &["lasts", "among", "node"],
        K::DiskRot | K::GreedyGuests => &["lasts", "among", "node", "times"],
        K::Clog => &["lasts", "among", "node", "by"],
        K::Crash => &["lasts", "among", "node", "point"],
        K::CrashLeader => &["lasts", "node", "point"],
        K::CrashLoop => &["lasts", "among", "node", "times"],
        K::Pause | K::Suspend | K::HostReboot | K::DiskLost | K::DiskError | K::DiskFull | K::DiskStall => {
            &["lasts", "among", "node"]
        }
        K::Cordon | K::Retire | K::Upgrade | K::Impostor | K::DamagedMessages | K::NewCluster => {
            &["lasts", "among", "node"]
        }
        K::ClockJump => &["among", "node", "by"],
        K::HostDead | K::MemberRemove => &["among", "node"],
        K::MemberAdd => &["node"],
        K::Drift | K::TransferLeader | K::OddRequests | K::Deploy => &[],
    }
}

impl FaultKind {
    /// Whether the kind needs a spare host.
    #[must_use]
    pub fn needs_spare(self) -> bool {
        matches!(self, Self::MemberAdd | Self::Impostor)
    }
}

impl Fault {
    /// A fault with defaults for all other keys.
    #[must_use]
    pub fn new(kind: FaultKind, when: When) -> Self {
        let (at, every) = match when {
            When::At(at) => (Some(at), None),
            When::Every(every) => (None, Some(every)),
        };
        Self { kind, at, every, ..Self::default() }
    }

    /// The time.
    #[must_use]
    pub fn when(&self) -> When {
        self.every.map_or(When::At(self.at.unwrap_or_default()), When::Every)
    }

    /// Whether the kind has this key.
    #[must_use]
    pub fn takes(&self, key: &str) -> bool {
        COMMON_KEYS.contains(&key) || keys_of(self.kind).contains(&key)
    }

    /// The fault with all keys that its kind does not have at their defaults.
    #[must_use]
    pub fn normalized(mut self) -> Self {
        let kind = self.kind;
        let has_trigger = self.aim.is_some();
        let plain = Self::new(kind, self.when());
        self.copy(&plain, |key| !plain.takes(key) || (key == "within" && !has_trigger));
        self
    }

    /// Checks what does not depend on the rest of the scenario. An error is the key and the
    /// problem.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let kind = self.kind;
        match (self.at, self.every) {
            (None, None) => {
                return Err(("at", format!("a {kind} fault needs `at = \"10s\"` or `every = \"10s..30s\"`")));
            }
            (Some(_), Some(_)) => return Err(("every", "use either `at` or `every`, not both".into())),
            (None, Some(every)) if every.min < Duration::from_millis(1) => {
                return Err(("every", "the interval must be at least \"1ms\"".into()));
            }
            _ => {}
        }
        if let Some(unknown) = self.messages.iter().find(|kind| !MESSAGES.contains(&kind.as_str())) {
            return Err((
                "messages",
                format!("unknown kind {unknown:?}: use one of {}", MESSAGES.join(", ")),
            ));
        }
        self.settings().into_iter().find_map(Setting::outside_limits).map_or(Ok(()), Err)
    }
}
