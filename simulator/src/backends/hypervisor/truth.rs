//! Facts about the VMs of a host, in true time. The checkers use them. Nodes cannot see them.

use blixard_node::hypervisor::{HypervisorRequest, Run};
use blixard_node::ids::{NodeId, OpId};
use blixard_node::spec::{Resources, VmSpec};
use blixard_node::state::hash::hash_of;
use blixard_node::time::Time;

/// The hash of the parts of a spec that cannot change while the VM runs.
pub(crate) fn build_hash(spec: &VmSpec) -> u64 {
    hash_of(&(
        spec.resources,
        &spec.requires,
        spec.local_volume,
        &spec.payload,
        &spec.secrets,
        spec.private_network,
    ))
}

/// A fact on `host` at true time `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truth {
    /// True time.
    pub at: Time,
    /// The host.
    pub host: NodeId,
    /// The fact.
    pub fact: Fact,
}

/// A fact. `local` and `deadline` are times on the host's boot-time clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A VM started.
    RunStarted {
        /// The run.
        run: Run,
        /// The resources it takes.
        resources: Resources,
        /// The time on the host's clock.
        local: Time,
        /// The deadline: the hypervisor freezes it then.
        deadline: Time,
    },
    /// The VM that starts got the secrets of another one.
    WrongSecrets {
        /// The run.
        run: Run,
    },
    /// A VM ended.
    RunEnded {
        /// The run.
        run: Run,
        /// The time on the host's clock.
        local: Time,
        /// Its last deadline.
        deadline: Time,
    },
    /// A VM was frozen, or paused for its move to another host. It does not execute, and keeps its memory.
    RunFrozen {
        /// The run.
        run: Run,
        /// The time on the host's clock.
        local: Time,
        /// Its deadline.
        deadline: Time,
    },
    /// A frozen VM continued.
    RunThawed {
        /// The run.
        run: Run,
        /// The time on the host's clock.
        local: Time,
        /// Its new deadline.
        deadline: Time,
    },
    /// The spec of the next run.
    Boots {
        /// The run.
        run: Run,
        /// The hash of the spec.
        spec: u64,
        /// False if the artifact was built from another spec.
        is_built_from_spec: bool,
    },
    /// The artifact that the next run executes, if the VM is built.
    Executes {
        /// The run.
        run: Run,
        /// The hash of the artifact's name.
        artifact: u64,
    },
    /// The next run uses volumes on this host, with data that the VM needs again.
    UsesVolumes {
        /// The run.
        run: Run,
        /// The time at which their last run began, or that of their creation.
        written: Time,
    },
    /// The volumes of a VM were removed from this host.
    Purged {
        /// The assignment that the request named.
        run: Run,
    },
    /// The agent set a later deadline than any since the host booted.
    DeadlineRaised {
        /// The new deadline.
        deadline: Time,
    },
    /// The agent made a request.
    Ordered {
        /// The request.
        order: Order,
        /// The operation.
        op: OpId,
        /// Its run, if it has one.
        run: Option<Run>,
    },
    /// The host was suspended. Its VMs do not execute.
    Frozen,
    /// The host resumed. Runs whose deadline had passed were frozen before this.
    Thawed,
    /// The host rebooted. Its runs ended before this, and its boot-time clock began again.
    Rebooted,
}

/// The requests of an agent. Later deadlines are [`Fact::DeadlineRaised`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Build or fetch what a VM needs.
    Prepare,
    /// Start a VM.
    Start,
    /// Ask a guest to power off.
    Stop,
    /// Kill a VM.
    Kill,
    /// Pause a guest.
    Pause,
    /// Resume a guest.
    Resume,
    /// Remove the volumes of a VM.
    Purge,
    /// List the runs.
    List,
    /// Receive a running VM from another host.
    Receive,
    /// Send a running VM to another host.
    Send,
}

impl Order {
    /// The request and its run.
    pub(crate) fn of(request: &HypervisorRequest) -> Option<(Self, Option<Run>)> {
        use HypervisorRequest as R;
        Some(match request {
            R::Prepare { run, .. } => (Self::Prepare, Some(*run)),
            R::Start { run, .. } => (Self::Start, Some(*run)),
            R::Receive { run, .. } => (Self::Receive, Some(*run)),
            R::Send { run, .. } => (Self::Send, Some(*run)),
            R::Stop { run, .. } => (Self::Stop, Some(*run)),
            R::Kill { run } => (Self::Kill, Some(*run)),
            R::Pause { run } => (Self::Pause, Some(*run)),
            R::Resume { run } => (Self::Resume, Some(*run)),
            R::Purge { run, .. } => (Self::Purge, Some(*run)),
            R::List => (Self::List, None),
            R::Extend { .. } => return None,
        })
    }
}
