//! Probes: rare situations that tests should reach.
//!
//! A node marks a probe when it gets into the situation, and never reads it. A sweep reports which
//! probes no run has reached.

macro_rules! probes {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// A rare situation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Probe {
            $($(#[$doc])* $name,)*
        }

        impl Probe {
            pub const ALL: &'static [Probe] = &[$(Probe::$name,)*];

            /// The stable name in reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Probe::$name => $text,)*
                }
            }
        }
    };
}

probes! {
    Elected = "elected",
    /// A VM was halted, because another host has its memory and disks.
    VmSent = "running-vm-sent",
    /// The memory and disks of a running VM have arrived.
    VmReceived = "running-vm-received",
    VmNotSent = "running-vm-not-sent",
    /// A VM continued on its host, because its move had ended.
    ContinuedAfterMove = "continued-after-live-move",
    /// The connection to the leader ended, so the next election begins soon.
    LeaderDisconnected = "leader-disconnected",
    /// A leader stepped down.
    SteppedDown = "stepped-down",
    SteppedDownWithHeartbeats = "stepped-down-with-unconfirmed-heartbeats",
    /// A leader stepped down with client proposals whose outcome is unknown.
    SteppedDownWithProposals = "stepped-down-with-proposals",
    SteppedDownWithReads = "stepped-down-with-unconfirmed-reads",
    /// A leader stepped down while the loss of a host was pending.
    SteppedDownWithLossPending = "stepped-down-with-a-loss-pending",
    /// A leader stepped down while a host was about to be marked available again.
    SteppedDownWhileMarkingAvailable = "stepped-down-while-marking-a-host-available",
    SteppedDownWhileAssigning = "stepped-down-while-assigning",
    SteppedDownInJoint = "stepped-down-in-joint-change",
    SteppedDownWithSnapshot = "stepped-down-while-sending-a-snapshot",
    /// A new leader had entries of earlier terms that it had not applied.
    ElectedWithBacklog = "elected-with-entries-of-earlier-terms",
    /// A joint change that removes a voter was in progress, and this voter was elected.
    ElectedWhileBeingRemoved = "elected-while-being-removed",
    /// A leader stepped down because it had committed its own removal from the voters.
    CommittedOwnRemoval = "committed-its-own-removal",
    /// Appends had to wait for the disk, because the term, the vote or the members changed in that
    /// turn.
    AppendsHeld = "appends-held-back",
    /// A read had to wait until the new leader had committed an entry of its term.
    ReadBeforeFirstCommit = "read-before-first-commit",
    ReopenedWithTail = "reopened-with-uncommitted-entries",
    ReopenedInJoint = "reopened-in-joint-change",
    /// The caller's role did not permit the request.
    RequestForbidden = "request-forbidden",
    RetryAnswered = "retry-answered-from-session",
    /// The cluster no longer knew whether it had applied a repeated request.
    RetryRefused = "retry-refused",
    /// The log contains the same request twice.
    LoggedTwice = "request-logged-twice",
    /// The least recently used session was dropped, because there were too many.
    SessionEvicted = "session-evicted",
    /// A request came from a dropped session.
    SessionExpired = "session-expired",
    /// The leader's decision for a request no longer fitted the state, so it decided again.
    DecidedAgain = "placement-decided-again",
    /// An assignment had no effect, because the state had changed since it was proposed.
    AssignmentOutdated = "assignment-outdated",
    /// A report had no effect, because the state had changed since it was proposed.
    ReportOutdated = "report-outdated",
    /// The scheduler found no host for any of the waiting VMs.
    Unplaceable = "vm-without-a-host",
    /// VMs stopped in favour of one with a higher priority.
    RoomMade = "room-made",
    /// A client's start or move was refused because no host can take the VM.
    NoRoom = "no-host-fits",
    /// A client's spec was refused because the specs of all VMs would become too large.
    StateFull = "state-full",
    GenerationConflict = "generation-conflict",
    HostLost = "host-lost",
    /// A host was marked lost by a command of an earlier leader.
    HostLostByAnother = "host-lost-by-an-earlier-leader",
    /// The leader checked whether its messages reach a lost host.
    LostHostChecked = "lost-host-checked",
    /// A host was marked lost while its heartbeat waited for the quorum.
    LostBeforeGrant = "host-lost-before-grant",
    HeartbeatOutOfOrder = "heartbeat-out-of-order",
    /// A heartbeat came from a node that is not a member.
    HeartbeatOfNonMember = "heartbeat-of-a-non-member",
    /// A lost host was marked available again.
    HostAvailableAgain = "host-available-again",
    /// A host got no lease because its loss was pending.
    HeartbeatWithLossPending = "heartbeat-with-loss-pending",
    /// A host got no lease because it did not acknowledge the leader's answers: a one-way
    /// partition.
    OneWayPartition = "one-way-partition-detected",
    /// A VM was assigned to another host because its own was lost.
    VmMoved = "vm-moved",
    Compacted = "log-compacted",
    /// The node's own snapshot was too large for one turn.
    SnapshotWrittenInParts = "snapshot-written-in-parts",
    /// A part of a leader's snapshot was written before the rest had arrived.
    SnapshotArrivedInParts = "snapshot-arrived-in-parts",
    SnapshotInPieces = "snapshot-in-pieces",
    SnapshotRestored = "snapshot-restored",
    SnapshotPieceRepeated = "snapshot-piece-repeated",
    SnapshotReplacedState = "snapshot-replaced-a-replica",
    SnapshotOfJoint = "snapshot-of-a-joint-change-restored",
    /// A leader began to send a newer snapshot instead of the current one.
    SnapshotSuperseded = "snapshot-superseded-by-a-newer-one",
    /// A new snapshot arrived while another one was incomplete.
    SnapshotInterrupted = "snapshot-interrupted-by-another",
    SnapshotPieceOutOfOrder = "snapshot-piece-out-of-order",
    SnapshotOfOldTerm = "snapshot-piece-of-an-older-term",
    /// A leader stopped sending a snapshot, because the receiver did not answer.
    SnapshotAbandoned = "snapshot-abandoned",
    /// A new leader's entry replaced an uncommitted one.
    LogTruncated = "log-truncated",
    ChangeTruncated = "membership-change-truncated",
    JointEntered = "joint-change-entered",
    JointLeftByAnother = "joint-change-left-by-another-leader",
    SnapshotInJoint = "snapshot-during-joint-change",
    Promoted = "worker-promoted",
    Demoted = "voter-demoted",
    /// A joint change both added and removed voters.
    VotersSwapped = "voters-swapped",
    /// A leader transferred leadership because it is to lose its vote.
    TransferredBeforeDemotion = "leadership-transferred-before-removal",
    HostDropped = "host-dropped",
    HostBusy = "busy-host-not-removed",
    /// A node asked to join while its first request was pending.
    JoinRepeated = "join-repeated",
    /// A node was refused because its ID belongs to another data directory.
    IdentityRefused = "identity-refused",
    /// A message came without the key of its sender.
    WrongKey = "wrong-key",
    /// A member refused this node, and another member did not.
    RefusalUnconfirmed = "refusal-unconfirmed",
    /// A message was dropped that no correct member sends.
    InvalidMessage = "invalid-message",
    /// A message was dropped because its sender is not a member.
    MessageOfStranger = "message-of-a-stranger",
    LeadershipTransferred = "leadership-transferred",
    /// Raft refused a proposal, because too many were uncommitted or leadership was being
    /// transferred.
    ProposalDropped = "proposal-dropped",
    /// Raft refused a proposal because leadership was being transferred.
    ProposalDroppedInTransfer = "proposal-dropped-in-transfer",
    NoLeaderKnown = "no-leader-known",
    ForwardTimedOut = "forward-timed-out",
    /// The leader changed while it worked on a forwarded request.
    LeaderChangedDuringForward = "leader-changed-during-forward",
    /// A request was forwarded to a node that is not the leader.
    ForwardedToNonLeader = "forwarded-to-a-non-leader",
    ForwardAnsweredLate = "forward-answered-too-late",
    ExpiredWithRuns = "lease-expired-over-live-vms",
    ExpiredDuringStart = "lease-expired-during-a-start",
    /// An agent got assignments again after its lease had ended.
    LeaseAfterExpiry = "lease-after-expiry",
    /// An agent tried another member because its leader did not answer.
    TriedNextMember = "agent-tried-next-member",
    /// Members redirected an agent several times in a row.
    RedirectedRepeatedly = "agent-redirected-repeatedly",
    /// An agent got an acknowledgement without a lease, with which the leader checks the
    /// connection.
    ConnectionChecked = "agent-connection-checked",
    /// A host got new assignments without a spec that it had.
    SpecNotSentAgain = "spec-not-sent-again",
    /// The specs that a host lacks did not fit into one answer.
    SpecsSentInParts = "specs-sent-in-parts",
    /// A heartbeat got no answer, because the host has not confirmed the specs of the last one.
    SpecsNotRepeated = "specs-not-repeated",
    /// A host got no specs, because those for other hosts were unconfirmed.
    SpecsWaitForWindow = "specs-wait-for-window",
    /// An agent got a lease without the assignments or specs that it lacks, and ignored it.
    AckWithoutAssignments = "acknowledgement-without-assignments",
    /// New VMs wait until frozen ones that have moved are dead.
    StartsWaitForOldRuns = "starts-wait-for-old-runs",
    /// A VM was assigned to this host again while its previous run was stopping.
    AssignedDuringStop = "assigned-again-during-stop",
    /// A lease ended, and a pinned VM runs on.
    PinnedRunsOn = "pinned-runs-on",
    LeaseExpired = "lease-expired",
    AckTooLate = "acknowledgement-too-late",
    AckOutOfOrder = "acknowledgement-out-of-order",
    AckForAnotherProcess = "acknowledgement-for-another-process",
    /// An agent refused assignments that are older than its current ones.
    StaleAssignmentsRefused = "stale-assignments-refused",
    /// An agent found a run of an earlier agent and adopted it.
    Adopted = "run-adopted",
    /// An agent killed a run because the VM has a newer epoch.
    OrphanKilled = "orphan-of-an-older-epoch-killed",
    UnassignedKilled = "unassigned-run-killed",
    /// An agent killed a run that had exited, to be sure that it is dead.
    UnconfirmedKilled = "unconfirmed-run-killed",
    /// An exit was reported for a run that the agent does not have.
    ExitOfAnotherRun = "exit-of-another-run",
    /// An exit was reported before the agent had assignments.
    EarlyExit = "exit-before-the-first-assignments",
    VmExited = "vm-exited",
    /// A run was missing in the hypervisor's list, and no exit had been reported.
    ExitFoundByList = "exit-found-by-list",
    /// The hypervisor did not know whether a start had succeeded.
    StartUncertain = "start-uncertain",
    StopRepeated = "stop-repeated",
    PrepareRepeated = "preparation-repeated",
    StartFailed = "start-failed",
    /// A host built another artifact than the VM's first host.
    DifferentArtifact = "different-artifact-built",
    Purged = "deleted-vm-purged",
    PurgeFailed = "purge-failed",
    PurgeRepeated = "purge-repeated",
    StartedTwice = "start-of-a-running-vm-refused",
    StartPastDeadline = "start-past-deadline",
    LateCompletion = "late-completion",
    CompletionLost = "completion-lost",
    /// A VM was killed because its guest did not become ready.
    StartTimedOut = "start-timed-out",
    /// A VM was killed because its hypervisor cannot ask guests to power off.
    StopUnsupported = "stop-unsupported",
    StopDuringStart = "stop-during-start",
    StartDuringStop = "start-during-stop",
    /// A leader contacted a host that had not sent heartbeats for a while.
    SilentHostContacted = "silent-host-contacted",
    FoundWhileJoining = "member-found-while-joining",
    LevelRaised = "level-raised",
    /// The feature level could not rise, because some hosts do not announce the higher one.
    LevelHeldBack = "level-held-back-by-an-old-host",
    /// A VM did not start yet, because the cluster had not recorded its volumes.
    StartWaitsForVolumes = "start-waits-for-volumes",
    /// All leases from before a shorter length have ended.
    EarlierLeasesEnded = "earlier-leases-ended",
    RequestBelowLevel = "request-refused-below-its-level",
    JoinBelowLevel = "join-below-the-level-refused",
    HeartbeatBelowLevel = "heartbeat-below-the-level-refused",
    /// A heartbeat updated the feature level that the state has for a host.
    AnnouncementUpdated = "level-announced-by-heartbeat",
    /// A process stopped because the cluster's feature level is above its own.
    BelowLevel = "process-below-the-level",
    /// An agent paused a VM that fills the disk of its host.
    PausedForSpace = "vm-paused-for-disk-space",
    ResumedWithSpace = "vm-resumed-with-disk-space",
    /// A heartbeat showed that a host is low on disk space, or has enough again.
    SpaceUpdated = "disk-space-updated-by-heartbeat",
    /// A host that has left its cluster ended all VMs before it joined another one.
    OldRunsEnded = "runs-of-another-cluster-ended",
    /// The health check of a VM has failed for too long.
    VmUnhealthy = "vm-unhealthy",
    PausedOnRequest = "vm-paused-on-request",
}

/// How often a node has reached each probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probes([u16; Probe::ALL.len()]);

impl Default for Probes {
    fn default() -> Self {
        Self([0; _])
    }
}

impl Probes {
    /// Counts `probe` as reached.
    pub fn hit(&mut self, probe: Probe) {
        self.0[probe as usize] = self.count(probe).saturating_add(1);
    }

    /// How often `probe` was reached, up to 65,535.
    #[must_use]
    pub fn count(&self, probe: Probe) -> u16 {
        self.0[probe as usize]
    }

    /// Whether `probe` was reached.
    #[must_use]
    pub fn has(&self, probe: Probe) -> bool {
        self.count(probe) > 0
    }

    /// Adds the probes that another node has reached.
    pub fn merge(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(count, more)| *count = count.saturating_add(more));
    }

    /// The reached probes.
    pub fn iter(&self) -> impl Iterator<Item = Probe> + '_ {
        Probe::ALL.iter().copied().filter(|probe| self.has(*probe))
    }
}
