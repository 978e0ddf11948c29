//! Requests of clients, and their answers.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::access::{PersonName, UserRole};
use crate::error::RequestError;
use crate::ids::{ClusterId, Epoch, Generation, Incarnation, NodeId, RequestId, Revision, VmId};
use crate::key::Key;
use crate::level::Level;
use crate::secrets::{Secrets, is_usable};
use crate::spec::{Health, Labels, Phase, Resources, VmName, VmSpec, Wanted};
use crate::state::{Change, Rollout};
use crate::stored::Snapshot;
use crate::time::{Duration, WallMs};

/// The freshness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The answer contains every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The answer comes from the state of the node that was asked, which may be old.
    Stale,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A change. It is applied once, however often the client repeats it under the same `id`.
    Write { id: RequestId, write: Write },
    /// A query.
    Read { read: Read, consistency: Consistency },
    /// Transfers leadership to `to`, or to the most up-to-date voter.
    TransferLeader { to: Option<NodeId> },
    /// The state at `from` or later. The asked node answers from its own replica, because the answer
    /// can be too large for a message.
    Backup { from: Revision },
}

/// A change to the cluster state.
///
/// Changes of a VM have an optional `generation`. The cluster refuses them if the VM is at another
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Creates a stopped VM.
    CreateVm {
        name: VmName,
        spec: Arc<VmSpec>,
    },
    StartVm {
        name: VmName,
        generation: Option<Generation>,
    },
    StopVm {
        name: VmName,
        generation: Option<Generation>,
    },
    /// Stops a VM and removes its data from its hosts, then the VM itself.
    ///
    /// A lost host delays that only if the VM has a local volume there.
    DeleteVm {
        name: VmName,
        generation: Option<Generation>,
        /// Leaves the VM's data on its hosts. Works on a VM that is already being deleted, too.
        keep_volumes: bool,
    },
    /// Replaces the spec of a stopped VM.
    UpdateVm {
        name: VmName,
        generation: Option<Generation>,
        spec: Arc<VmSpec>,
    },
    /// Replaces the spec of a VM that may be running. If that needs a restart, a [`Rollout`] begins.
    ///
    /// A secret with an empty value keeps its current one.
    ApplyVm {
        name: VmName,
        generation: Option<Generation>,
        spec: Arc<VmSpec>,
    },
    /// Pauses a running VM, or lets it continue. A pause ends when the VM leaves its host.
    PauseVm {
        name: VmName,
        generation: Option<Generation>,
        paused: bool,
    },
    /// Keeps new VMs off a host, or allows them again.
    CordonHost {
        node: NodeId,
        cordoned: bool,
        /// A note for people, at most [`Write::REASON_LEN_MAX`] bytes. May be empty.
        reason: String,
    },
    /// Removes a host from the cluster, once it no longer votes. Refused while it has VMs.
    RemoveHost {
        node: NodeId,
    },
    /// Gives a person a role.
    Grant {
        name: PersonName,
        role: UserRole,
        /// The key of a new login. It replaces the person's current key. A new person needs one.
        login: Option<Key>,
    },
    /// Removes a person.
    Revoke {
        name: PersonName,
    },
    /// Replaces the key of the caller's login by the caller's own one.
    LogIn {
        key: Key,
    },
    /// Marks a host lost that the restored cluster awaits: it is off, and runs no VM. Has no effect on
    /// other hosts, because the leader marks them lost by itself.
    MarkHostLost {
        node: NodeId,
    },
    /// Moves a running VM to another host, or starts it again. Unless it moves live, it is stopped first.
    MoveVm {
        name: VmName,
        /// As in `StartVm`.
        generation: Option<Generation>,
        /// The new host. Without it, the cluster chooses.
        to: Option<NodeId>,
        /// Stops the VM even if no other host can take it. It starts again where there is room, preferably
        /// on the same host. `to` has no effect then.
        restart: bool,
        /// Moves the VM while it runs, with its disks. `restart` goes first.
        live: bool,
    },
    /// Lets a VM use the volumes on `node` from now on, or new ones there. Those on other hosts stay.
    ChooseVolumes {
        name: VmName,
        node: NodeId,
        /// The VM must have this generation. If it was started after its volumes were copied, the copy is old.
        generation: Option<Generation>,
    },
    /// Lets the owner of `key` open the secrets in a backup. Replaces the earlier owner.
    SetRecoveryKey {
        key: Key,
    },
}

impl Write {
    /// The longest reason of a cordon, in bytes.
    pub const REASON_LEN_MAX: usize = 256;

    /// Checks the write's limits.
    ///
    /// # Errors
    /// A sentence with the value and its limit.
    pub fn validate(&self) -> Result<(), String> {
        match self {
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } | Self::ApplyVm { spec, .. } => {
                spec.validate()
            }
            Self::CordonHost { reason, .. } if reason.len() > Self::REASON_LEN_MAX => {
                let (len, max) = (reason.len(), Self::REASON_LEN_MAX);
                Err(format!("the reason has {len} bytes: at most {max} are kept"))
            }
            Self::SetRecoveryKey { key } if !is_usable(*key) => Err(format!("{key} is no public key")),
            _ => Ok(()),
        }
    }
}

/// A query of the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    GetVm {
        name: VmName,
    },
    ListVms(VmPage),
    /// The newest phase changes of a VM.
    VmEvents {
        name: VmName,
    },
    /// The volumes that hosts keep, of one VM or of all.
    Volumes {
        vm: Option<VmName>,
    },
    /// The members, the leader and the revision.
    ClusterStatus,
    /// Everybody who has access from other machines.
    People,
    /// The newest changes, and who has made them.
    Changes {
        max: u32,
    },
    /// The name and the role of the caller.
    Caller,
    /// The place of a VM in the private network.
    Route(Destination),
    /// The secrets of a VM that [`Write::ApplyVm`] with these would add, change or remove.
    ChangedSecrets {
        name: VmName,
        secrets: Secrets,
    },
}

/// A VM in the private network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    Name(VmName),
    Address(Ipv4Addr),
}

/// The place of a VM in the private network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub vm: VmId,
    pub name: VmName,
    pub address: Ipv4Addr,
    /// The only host and epoch that may send and receive with the address.
    pub assigned: Option<(NodeId, Epoch)>,
}

/// A part of the VM list. The default is the whole list.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct VmPage {
    /// Lists only VMs whose names come after this one.
    pub after: Option<VmName>,
    /// The largest answer in bytes, up to [`VmPage::BYTES_MAX`]. A page has at least one VM, whatever
    /// its size. Without a limit, the answer has all VMs, or is refused if they need more than
    /// [`VmPage::BYTES_MAX`].
    pub bytes_max: Option<u64>,
    /// Leaves the payload of each spec empty.
    pub without_payloads: bool,
}

impl VmPage {
    /// The largest answer. Many clients only read messages of up to 4 MiB.
    pub const BYTES_MAX: u64 = 4 << 20;
    /// Counts for each VM, in addition to its encoding. A short VM takes more memory than its encoding.
    pub const VM_OVERHEAD: u64 = 512;
}

/// The answer to a request.
pub type Reply = Result<Response, RequestError>;

/// The answer to a successful request.
///
/// `revision` is the state's revision that the answer was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A write was applied at `revision`. A retry gets the revision of the first attempt.
    Written {
        revision: Revision,
        /// The VM's new generation, or 0 if the write does not concern a VM.
        generation: Generation,
    },
    Vm {
        revision: Revision,
        vm: Box<VmView>,
    },
    Vms {
        revision: Revision,
        /// Sorted by name.
        vms: Vec<VmView>,
        /// [`VmPage::after`] of the next page, if more VMs follow.
        next: Option<VmName>,
    },
    Events {
        revision: Revision,
        /// The newest last.
        events: Vec<Transition>,
    },
    Volumes {
        revision: Revision,
        /// Sorted by VM and host, at most [`VolumeView::LEN_MAX`].
        volumes: Vec<VolumeView>,
    },
    Cluster(Box<ClusterView>),
    People {
        revision: Revision,
        /// Sorted by name.
        people: Vec<PersonView>,
    },
    Changes {
        revision: Revision,
        /// The newest last.
        changes: Vec<Change>,
    },
    Caller {
        name: String,
        role: UserRole,
    },
    /// The leadership transfer to `to` has begun.
    Transferring {
        to: NodeId,
    },
    Backup(Box<Snapshot>),
    Route {
        revision: Revision,
        route: Option<Route>,
    },
    ChangedSecrets {
        revision: Revision,
        names: Vec<String>,
    },
}

/// The volumes of a VM on one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeView {
    pub vm: VmName,
    pub node: NodeId,
    /// The size as the guest sees it. 0 until the host has measured it.
    pub bytes: u64,
    /// The time of the last write. While the VM runs, that of its start.
    pub written: WallMs,
    /// The use that the VM makes of them.
    pub usage: VolumeUsage,
}

impl VolumeView {
    /// The largest number in one answer.
    pub const LEN_MAX: usize = 10_000;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUsage {
    /// The VM starts only with these.
    Used,
    /// The VM uses those on another host.
    Old,
    /// Several hosts have volumes, and an operator has to choose.
    Unclear,
    /// The VM was deleted, and its volumes kept.
    Deleted,
}

/// A person as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PersonView {
    pub name: PersonName,
    pub role: UserRole,
    /// The person has not used the login yet, which is valid until then.
    pub login_until: Option<WallMs>,
}

/// A phase change of a VM.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transition {
    pub revision: Revision,
    /// The wall clock of the leader that proposed the change.
    pub at: WallMs,
    /// The new phase.
    pub phase: Phase,
    /// The reason for the phase. May be empty.
    pub reason: String,
    /// The VM's host at that time.
    pub host: Option<NodeId>,
}

/// A VM as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VmView {
    pub id: VmId,
    pub name: VmName,
    pub spec: Arc<VmSpec>,
    pub generation: Generation,
    pub wanted: Wanted,
    /// The VM is being deleted. It disappears once its hosts have stopped it and removed its data.
    pub deleting: bool,
    /// The VM's host, and the epoch of this assignment.
    pub assigned: Option<(NodeId, Epoch)>,
    pub phase: Phase,
    /// The reason for the phase. May be empty.
    pub reason: String,
    /// The time of the last phase change, by the wall clock of the leader that proposed it.
    pub since: WallMs,
    /// How often the host has started the VM again in this epoch.
    pub restarts: u32,
    /// The generation that `phase` refers to.
    pub observed_generation: Generation,
    /// The artifact that every host runs for this VM.
    pub artifact: Option<String>,
    /// The last host, which has the VM's volumes and last output.
    pub last_host: Option<NodeId>,
    /// The host whose volumes of the VM count. The VM starts nowhere else.
    pub volumes_on: Option<NodeId>,
    /// Reasons why up to [`RequestError::HOSTS_MAX`] other hosts cannot take the VM. Only in answers about a
    /// single VM.
    pub lacks: Vec<(NodeId, String)>,
    /// None unless the VM runs and its host has decided.
    pub health: Option<Health>,
    /// The address in the private network.
    pub address: Option<Ipv4Addr>,
    pub rollout: Option<Rollout>,
    /// A client has asked for a pause.
    pub paused: bool,
}

/// The cluster as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    pub cluster: ClusterId,
    pub answered_by: NodeId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub revision: Revision,
    /// The cluster's feature level.
    pub level: Level,
    /// The ID for the next new host. Leaders below feature level 3 do not say it.
    pub next_id: Option<NodeId>,
    /// The time after which the VMs of a silent host move.
    pub lost_after: Option<Duration>,
    /// All members, by ID.
    pub members: Vec<MemberView>,
}

impl ClusterView {
    /// Whether the leader has missed several heartbeats of a member.
    #[must_use]
    pub fn is_silent(&self, member: &MemberView) -> bool {
        let allowed = self.lost_after.map_or(Duration::ZERO, |wait| Duration(wait.0 / 4));
        member.last_contact.is_some_and(|ago| ago > allowed.max(Duration::from_secs(1)))
    }
}

/// A member's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Voter,
    /// A member that receives the log and may become a voter.
    Learner,
    /// A member without a replica of the state.
    Worker,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Worker => "worker",
        })
    }
}

/// A member as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub address: String,
    pub role: Role,
    /// False while the host is marked lost.
    pub healthy: bool,
    /// The host may still run VMs for the cluster that this one was restored from.
    pub awaited: bool,
    pub cordoned: bool,
    pub cordon_reason: String,
    /// The newest feature level that the member has announced.
    pub level: Level,
    /// The host is being removed from the cluster.
    pub leaving: bool,
    pub capacity: Resources,
    /// The resources of its VMs.
    pub used: Resources,
    pub labels: Labels,
    /// The time since the leader's last heartbeat from the host. Known to the leader only.
    pub last_contact: Option<Duration>,
    /// The time until the host is marked lost if it stays silent. Known to the leader only.
    pub lost_in: Option<Duration>,
    /// The number of log entries that a voter or learner is missing. Known to the leader only.
    pub lag: Option<u64>,
    /// The number of VMs assigned to the host.
    pub vms: u64,
    /// Up to [`MemberView::STRANDED_MAX`] VMs that would find no other host if this one died. Known to the
    /// leader only.
    pub stranded: Vec<VmName>,
}

impl MemberView {
    /// The most VMs in `stranded`.
    pub const STRANDED_MAX: usize = 16;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_with_invalid_spec_is_refused() {
        let name = VmName::new("web").unwrap();
        let spec = |vcpus| Arc::new(VmSpec::new("process", Resources { vcpus, memory_mib: 1 }));
        let create = |vcpus| Write::CreateVm { name: name.clone(), spec: spec(vcpus) };
        let update = |vcpus| Write::UpdateVm { name: name.clone(), generation: None, spec: spec(vcpus) };
        assert_eq!((create(1).validate(), update(1).validate()), (Ok(()), Ok(())));
        for invalid in [create(0), update(0)] {
            assert_eq!(invalid.validate(), Err("vcpus is 0: a VM needs at least 1".into()));
        }
        assert_eq!(Write::RemoveHost { node: NodeId(1) }.validate(), Ok(()));
    }

    #[test]
    fn cordon_reason_has_at_most_256_bytes() {
        let cordon = |len| Write::CordonHost { node: NodeId(1), cordoned: true, reason: "x".repeat(len) };
        assert_eq!([0, 1, 255, 256].map(|len| cordon(len).validate()), [Ok(()), Ok(()), Ok(()), Ok(())]);
        for len in [257, 300] {
            let refused = Err(format!("the reason has {len} bytes: at most 256 are kept"));
            assert_eq!(cordon(len).validate(), refused);
        }
    }
}
