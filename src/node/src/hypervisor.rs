//! The interface between the agent and the hypervisor backends.
//!
//! The backend answers each request with one completion, except `Extend`. The agent expects that a
//! completion can be late, repeated or lost. The backend freezes each VM at its deadline, without the
//! agent, so that no VM executes without a lease. It kills a VM that it cannot freeze.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::ids::{Epoch, Generation, NodeId, VmId};
use crate::spec::{Health, Phase, VmName, VmSpec};
use crate::time::{Duration, Time};

/// A VM under one assignment to a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    pub vm: VmId,
    pub epoch: Epoch,
}

/// A run on this host, with its newest spec. The daemon checks its health, connects it to the private
/// network, and follows changes of its ports and its balloon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guest {
    pub run: Run,
    pub name: VmName,
    /// With the values of its secrets.
    pub spec: Arc<VmSpec>,
    /// The address in the private network.
    pub address: Option<Ipv4Addr>,
}

/// The deadline of a VM that may run without a lease.
pub const NO_DEADLINE: Time = Time(u64::MAX);

/// An operation of a backend.
///
/// All operations are idempotent for one [`Run`], and a backend executes them in the order in which
/// it gets them. `Stop` and `Kill` also cancel a start: after their completion the run never comes
/// alive again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HypervisorRequest {
    /// Build or fetch what the VM needs, without starting it.
    Prepare {
        run: Run,
        name: VmName,
        spec: Arc<VmSpec>,
        /// The artifact that the VM's first host has built; see [`Done::Prepared`]. A backend that
        /// would build another one has to fail.
        artifact: Option<String>,
    },
    /// Start the VM.
    ///
    /// Fails with [`HypervisorError::AlreadyRunning`] if any run of this VM is alive on this host,
    /// and with [`HypervisorError::DeadlinePassed`] if the VM would start after its deadline.
    Start {
        run: Run,
        name: VmName,
        spec: Arc<VmSpec>,
        /// As in `Prepare`.
        artifact: Option<String>,
        /// The time at which the backend freezes the VM, unless `Extend` moves it.
        deadline: Time,
    },
    /// Start the VM like `Start`, but let it wait for its memory and disks, which another host sends. It is
    /// listed as starting until then, and as paused afterwards. It executes nothing before a `Resume`.
    ///
    /// Must fail if this run has arrived before, even after a reboot. The cluster may have completed the
    /// move, and then the disks here are the ones that count.
    Receive { run: Run, name: VmName, spec: Arc<VmSpec>, artifact: Option<String>, deadline: Time },
    /// Send the VM with its memory and disks to another host, which receives it under `epoch`. It runs
    /// meanwhile.
    ///
    /// The backend pauses the VM before the last part, and must not let it continue by itself, whatever
    /// happens then. After an error, the VM may run or be paused.
    Send { run: Run, to: NodeId, epoch: Epoch },
    /// Ask the guest to power off, and kill it after `grace`.
    Stop { run: Run, grace: Duration },
    /// Kill the VM at once.
    Kill { run: Run },
    /// Halt the guest's CPUs and keep its memory. The deadline still applies.
    Pause { run: Run },
    /// Continue a paused guest.
    Resume { run: Run },
    /// Remove the VM's volumes and artifacts from this host. The agent asks for this only when no
    /// run of the VM is alive.
    Purge { run: Run, name: VmName, spec: Arc<VmSpec> },
    /// Move the deadlines of `runs` to `deadline`, but never to an earlier time. A frozen run continues if
    /// its new deadline has not passed. Has no completion.
    Extend {
        /// The runs that are still assigned to this host. All others keep their deadlines.
        runs: Vec<Run>,
        deadline: Time,
        /// [`Settings::kill_grace`](crate::config::Settings::kill_grace) of the cluster.
        kill_grace: Duration,
    },
    /// List all runs on this host, including those that are starting and those of earlier agents.
    List,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    Prepared {
        /// The identity of what was built, at most [`ARTIFACT_LEN_MAX`] bytes. All later hosts of
        /// the VM must build the same. None if the backend builds nothing.
        artifact: Option<String>,
        /// The VM has volumes on this host now, with data that it needs again.
        keeps_volumes: bool,
    },
    /// The VM is alive.
    Started,
    /// The VM has arrived, and is paused.
    Received,
    /// The VM is paused, and has arrived at the other host.
    Sent,
    /// The VM is dead, or never existed.
    Stopped,
    Paused,
    Resumed,
    Purged,
    Listed(Vec<RunView>),
}

/// The longest name of an artifact, in bytes.
pub const ARTIFACT_LEN_MAX: usize = 1_024;

/// The longest reason in the cluster state, in bytes. The agent truncates longer ones.
pub const REASON_LEN_MAX: usize = 1_024;

/// Limits a reason to [`REASON_LEN_MAX`] bytes, because it is written into the Raft log.
pub(crate) fn truncate_reason(reason: &str) -> String {
    reason[..reason.floor_char_boundary(REASON_LEN_MAX)].to_owned()
}

/// A run in the backend's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunView {
    pub run: Run,
    pub state: RunState,
}

/// The state of a listed run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunState {
    Starting,
    Running,
    Paused,
    /// Its deadline has passed. It does not execute, and keeps its memory.
    Frozen,
    Stopping,
}

/// An event that no operation asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VmEvent {
    /// The VM is dead.
    Exited {
        exit: Exit,
        /// An explanation for people. May be empty.
        reason: String,
    },
}

/// The way in which a VM ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The guest powered itself off.
    PoweredOff,
    /// The guest or the hypervisor crashed, or the cause is unknown.
    Crashed,
    /// The backend could not freeze the VM at its deadline, and killed it.
    DeadlinePassed,
}

impl Exit {
    /// The exit in words, unless the backend has given a reason.
    pub(crate) fn or_reason(self, reason: &str) -> &str {
        match self {
            _ if !reason.is_empty() => reason,
            Self::PoweredOff => "the guest powered itself off",
            Self::Crashed => "the guest crashed",
            Self::DeadlinePassed => "its lease ended",
        }
    }
}

/// The error of a failed operation.
///
/// The run is not alive after an error, except after `AlreadyRunning`, `Unsupported` and
/// `Uncertain`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HypervisorError {
    /// A run of this VM is alive on this host. The operation did not affect it.
    #[error("the VM is already running here under epoch {}", .epoch.0)]
    AlreadyRunning { epoch: Epoch },
    /// The deadline passed before the VM was alive.
    #[error("the lease ended before the VM had started")]
    DeadlinePassed,
    /// The artifact cannot be built from the spec.
    #[error("cannot be prepared: {reason}")]
    Prepare {
        /// The relevant lines of the builder's output.
        reason: String,
    },
    #[error("cannot be started: {reason}")]
    Start { reason: String },
    /// This host does not have the backend that the spec names.
    #[error("this host has no hypervisor {name:?}")]
    NoBackend { name: String },
    /// The backend does not have this operation. The VM is unchanged.
    #[error("this hypervisor cannot {what}")]
    Unsupported {
        /// The missing operation, such as "pause a VM".
        what: String,
    },
    /// The backend does not know whether the VM is alive. [`HypervisorRequest::List`] will tell.
    #[error("the hypervisor's state is uncertain: {reason}")]
    Uncertain { reason: String },
}

/// How the reason in a [`VmReport`] begins after the VM was frozen.
pub const FROZEN: &str = "was frozen for";

/// The status of a VM on its host. A part of each heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmReport {
    pub run: Run,
    /// The generation that the agent acts on.
    pub generation: Generation,
    pub phase: Phase,
    /// The reason for the phase. May be empty.
    pub reason: String,
    /// The number of starts after the first one, in this epoch.
    pub restarts: u32,
    /// The artifact that this host has built.
    pub artifact: Option<String>,
    /// Only for a running VM.
    pub health: Option<Health>,
}
