//! Errors of requests.
//!
//! Each error has a stable code. JSON output and `docs/operate/reference/errors.md` contain it.

use crate::access::{PersonName, UserRole};
use crate::ids::{Generation, NodeId, Revision};
use crate::level::Level;
use crate::spec::VmName;

/// The reason why a request failed.
///
/// New variants come last. The hash of the state depends on the order.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RequestError {
    #[error("VM \"{name}\" already exists. Choose another name, or delete it first.")]
    VmExists { name: VmName },
    #[error("VM \"{name}\" not found. Run \"blixard vm list\" to see all VMs.")]
    VmNotFound { name: VmName },
    /// The VM has changed since the client looked at it.
    #[error(
        "VM \"{name}\" is at generation {actual}, not {expected}. Check the VM, then repeat the command.",
        actual = .actual.0, expected = .expected.0
    )]
    GenerationConflict { name: VmName, expected: Generation, actual: Generation },
    #[error("VM \"{name}\" is being deleted. Wait until its hosts have stopped it and removed its data.")]
    VmDeleting { name: VmName },
    /// The VM shall run, or its host has not confirmed yet that it has stopped.
    #[error("VM \"{name}\" is not stopped. Run \"blixard vm stop {name}\" first.")]
    VmNotStopped { name: VmName },
    #[error("VM \"{name}\" cannot be updated now: {reason}")]
    CannotUpdate { name: VmName, reason: String },
    #[error("no host can take VM {name}: {}", rejections(.hosts))]
    NoHostFits {
        name: VmName,
        /// The reasons of up to [`RequestError::HOSTS_MAX`] hosts.
        hosts: Vec<(NodeId, String)>,
    },
    /// A value of the request is outside its limits.
    #[error("invalid VM spec: {reason}")]
    InvalidSpec {
        /// The value and its limit.
        reason: String,
    },
    #[error("the cluster has reached its limit of {max} VMs. Delete some first.")]
    TooManyVms { max: u64 },
    #[error("node {} not found. Run \"blixard cluster status\" to see all nodes.", .node.0)]
    HostNotFound { node: NodeId },
    #[error("node {} still has {vms} VMs. Stop or delete them first.", .node.0)]
    HostBusy { node: NodeId, vms: u64 },
    #[error("node {} is the last host of the cluster. Add another host first.", .node.0)]
    LastHost { node: NodeId },
    /// An operator says that a host is off, but the cluster has heard from it lately.
    #[error(
        "node {} is not lost: the cluster has heard from it in the last seconds. If it is off, try again when \
         \"blixard cluster status\" shows it as lost.",
        .node.0
    )]
    HostNotLost { node: NodeId },
    /// A joining node has the ID of another node, present or removed.
    #[error(
        "node ID {} belongs to another data directory, or was removed. Join under a new ID, with an empty data \
         directory.",
        .node.0
    )]
    IdTaken { node: NodeId },
    /// Leadership cannot be transferred to a member that is not a voter.
    #[error(
        "node {} is not a voter, so it cannot lead. Run \"blixard cluster status\" to see the voters.",
        .node.0
    )]
    NotAVoter { node: NodeId },
    /// The cluster no longer knows whether it has applied this request.
    #[error(
        "the client's session has expired: the cluster remembers only sessions used after revision {floor}. Check \
         the state, then send the request in a new session.",
        floor = .floor.0
    )]
    SessionExpired {
        /// Sessions that were last used at or before this revision may have expired.
        floor: Revision,
    },
    /// The client has sent another request under this ID before.
    #[error(
        "request ID {sequence} of this client belongs to another request. Use a new ID for each request."
    )]
    IdReused { sequence: u64 },
    #[error(
        "the cluster has no leader at the moment. Run \"blixard cluster status\" to see which members answer."
    )]
    NoLeader,
    /// The leader changed, or did not answer in time. It may have applied the request.
    #[error("the outcome is unknown: {reason}. Repeat the request under the same ID.")]
    Unknown { reason: String },
    #[error("{}, so the request was refused. Try again later.", overload(.what, .max))]
    Overloaded {
        /// The queue that is full, or [`RequestError::PLACEMENTS`].
        what: String,
        /// The limit of the queue.
        max: u64,
    },
    /// Some members would not understand the request.
    #[error("{what} needs feature level {needs}, and the cluster is at {level}: {}", upgrades(.held_back_by))]
    BelowLevel {
        /// The part of the request that needs a higher level.
        what: String,
        needs: Level,
        /// The cluster's level, or the level of the node that was asked if that is too low.
        level: Level,
        /// Up to [`RequestError::HOSTS_MAX`] hosts below the level `needs`. Empty if the node that
        /// was asked knows none: the cluster's level may be about to rise.
        held_back_by: Vec<NodeId>,
    },
    /// The VM would take more of the replicated state than is left.
    #[error(
        "VM \"{name}\" does not fit: the specs of all VMs together may have {max} bytes. Delete some VMs, or make \
         their specs smaller."
    )]
    StateFull { name: VmName, max: u64 },
    /// The caller has no key, or one that belongs to nobody in this cluster.
    #[error(
        "this cluster does not know you. On its hosts, run the command as root, or join the group \"blixard\". On \
         other machines, ask an admin for a login (\"blixard cluster grant\")."
    )]
    UnknownCaller,
    /// The caller's role does not permit the request.
    #[error("{name} has the role {role}, and this needs the role {needs}. Ask an admin.")]
    RoleTooLow {
        /// The person, or the user of a host.
        name: String,
        role: UserRole,
        needs: UserRole,
    },
    #[error("{name} has no access to this cluster. Run \"blixard cluster people\" to see who has.")]
    PersonNotFound { name: PersonName },
    #[error("the cluster has reached its limit of {max} people. Revoke the access of some first.")]
    TooManyPeople { max: u64 },
    /// The login was used before, is too old, or was replaced.
    #[error(
        "this login is not valid: each one works once, for an hour. Ask an admin for another one (\"blixard cluster \
         grant NAME --role ROLE --new-login\")."
    )]
    LoginInvalid,
}

impl RequestError {
    /// The largest number of hosts in an error.
    pub const HOSTS_MAX: usize = 16;
    /// The `what` of [`RequestError::Overloaded`] if hosts changed again and again while the leader
    /// placed a VM. Older versions send these words too.
    pub const PLACEMENTS: &str = "the list of attempts to place the VM";

    /// The stable code, such as `BLX-VM-001`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::VmExists { .. } => "BLX-VM-001",
            Self::VmNotFound { .. } => "BLX-VM-002",
            Self::GenerationConflict { .. } => "BLX-VM-003",
            Self::VmDeleting { .. } => "BLX-VM-004",
            Self::NoHostFits { .. } => "BLX-VM-005",
            Self::InvalidSpec { .. } => "BLX-VM-006",
            Self::TooManyVms { .. } => "BLX-VM-007",
            Self::VmNotStopped { .. } => "BLX-VM-008",
            Self::StateFull { .. } => "BLX-VM-009",
            Self::CannotUpdate { .. } => "BLX-VM-014",
            Self::HostNotFound { .. } => "BLX-HOST-001",
            Self::HostBusy { .. } => "BLX-HOST-002",
            Self::LastHost { .. } => "BLX-HOST-003",
            Self::IdTaken { .. } => "BLX-HOST-004",
            Self::NotAVoter { .. } => "BLX-HOST-005",
            Self::HostNotLost { .. } => "BLX-HOST-006",
            Self::SessionExpired { .. } => "BLX-REQ-001",
            Self::IdReused { .. } => "BLX-REQ-002",
            Self::NoLeader => "BLX-REQ-003",
            Self::Unknown { .. } => "BLX-REQ-004",
            Self::Overloaded { .. } => "BLX-REQ-005",
            Self::BelowLevel { .. } => "BLX-REQ-006",
            Self::UnknownCaller => "BLX-ACCESS-001",
            Self::RoleTooLow { .. } => "BLX-ACCESS-002",
            Self::PersonNotFound { .. } => "BLX-ACCESS-003",
            Self::TooManyPeople { .. } => "BLX-ACCESS-004",
            Self::LoginInvalid => "BLX-ACCESS-005",
        }
    }

    /// Whether the client should repeat the request under the same ID.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NoLeader | Self::Unknown { .. } | Self::Overloaded { .. } => true,
            Self::BelowLevel { held_back_by, .. } => held_back_by.is_empty(),
            _ => false,
        }
    }

    /// Whether the request had no effect for certain.
    #[must_use]
    pub fn had_no_effect(&self) -> bool {
        !matches!(self, Self::Unknown { .. } | Self::SessionExpired { .. } | Self::IdReused { .. })
    }
}

fn overload(what: &str, max: &u64) -> String {
    if what == RequestError::PLACEMENTS {
        return format!("hosts changed {max} times while the VM was being placed");
    }
    format!("{what} is full ({max})")
}

fn upgrades(held_back_by: &[NodeId]) -> String {
    if held_back_by.is_empty() {
        return "upgrade all hosts, then try again".into();
    }
    let hosts: Vec<String> = held_back_by.iter().map(|node| format!("node {}", node.0)).collect();
    format!("upgrade {} first", hosts.join(", "))
}

fn rejections(hosts: &[(NodeId, String)]) -> String {
    if hosts.is_empty() {
        return "the cluster has no hosts".into();
    }
    let each: Vec<String> = hosts.iter().map(|(node, why)| format!("node {}: {why}", node.0)).collect();
    let each = each.join("; ");
    match hosts.iter().find(|(_, why)| why == "cordoned") {
        Some((NodeId(node), _)) => {
            format!("{each}. Run \"blixard cluster uncordon {node}\" to let new VMs on node {node} again.")
        }
        None => each,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below_level(held_back_by: Vec<NodeId>) -> RequestError {
        RequestError::BelowLevel { what: "it".into(), needs: Level(3), level: Level(2), held_back_by }
    }

    /// Scripts and clients depend on all of these.
    #[test]
    fn codes_and_retry_rules_are_stable() {
        let (name, node) = (VmName::new("web").unwrap(), NodeId(3));
        let (expected, actual) = (Generation(1), Generation(2));
        let (reason, what) = (String::new(), String::new());
        let (person, role) = (PersonName::new("alice").unwrap(), UserRole::Viewer);
        let conflict = RequestError::GenerationConflict { name: name.clone(), expected, actual };
        // Each error with its code, whether it is transient, and whether the request had no effect.
        let errors = [
            (RequestError::VmExists { name: name.clone() }, "BLX-VM-001", false, true),
            (RequestError::VmNotFound { name: name.clone() }, "BLX-VM-002", false, true),
            (conflict, "BLX-VM-003", false, true),
            (RequestError::VmDeleting { name: name.clone() }, "BLX-VM-004", false, true),
            (RequestError::NoHostFits { name: name.clone(), hosts: Vec::new() }, "BLX-VM-005", false, true),
            (RequestError::InvalidSpec { reason: reason.clone() }, "BLX-VM-006", false, true),
            (RequestError::TooManyVms { max: 1 }, "BLX-VM-007", false, true),
            (RequestError::VmNotStopped { name: name.clone() }, "BLX-VM-008", false, true),
            (
                RequestError::CannotUpdate { name: name.clone(), reason: reason.clone() },
                "BLX-VM-014",
                false,
                true,
            ),
            (RequestError::StateFull { name, max: 1 }, "BLX-VM-009", false, true),
            (RequestError::HostNotFound { node }, "BLX-HOST-001", false, true),
            (RequestError::HostBusy { node, vms: 1 }, "BLX-HOST-002", false, true),
            (RequestError::LastHost { node }, "BLX-HOST-003", false, true),
            (RequestError::IdTaken { node }, "BLX-HOST-004", false, true),
            (RequestError::NotAVoter { node }, "BLX-HOST-005", false, true),
            (RequestError::HostNotLost { node }, "BLX-HOST-006", false, true),
            (RequestError::SessionExpired { floor: Revision(1) }, "BLX-REQ-001", false, false),
            (RequestError::IdReused { sequence: 1 }, "BLX-REQ-002", false, false),
            (RequestError::NoLeader, "BLX-REQ-003", true, true),
            (RequestError::Unknown { reason }, "BLX-REQ-004", true, false),
            (RequestError::Overloaded { what, max: 1 }, "BLX-REQ-005", true, true),
            (below_level(vec![node]), "BLX-REQ-006", false, true),
            (below_level(Vec::new()), "BLX-REQ-006", true, true),
            (RequestError::UnknownCaller, "BLX-ACCESS-001", false, true),
            (RequestError::RoleTooLow { name: "x".into(), role, needs: role }, "BLX-ACCESS-002", false, true),
            (RequestError::PersonNotFound { name: person }, "BLX-ACCESS-003", false, true),
            (RequestError::TooManyPeople { max: 1 }, "BLX-ACCESS-004", false, true),
            (RequestError::LoginInvalid, "BLX-ACCESS-005", false, true),
        ];
        for (error, code, is_transient, had_no_effect) in errors {
            let actual = (error.code(), error.is_transient(), error.had_no_effect());
            assert_eq!(actual, (code, is_transient, had_no_effect), "{error}");
        }
    }

    #[test]
    fn error_lists_the_hosts_in_the_way() {
        let no_room =
            |hosts| RequestError::NoHostFits { name: VmName::new("web").unwrap(), hosts }.to_string();
        let hosts = vec![(NodeId(1), "cordoned".into()), (NodeId(2), "lost".into())];
        let cordoned = "no host can take VM web: node 1: cordoned; node 2: lost. Run \"blixard cluster uncordon 1\" \
                        to let new VMs on node 1 again.";
        assert_eq!(no_room(hosts), cordoned);
        assert_eq!(no_room(vec![(NodeId(2), "lost".into())]), "no host can take VM web: node 2: lost");
        assert_eq!(no_room(Vec::new()), "no host can take VM web: the cluster has no hosts");
        let held_back = below_level(vec![NodeId(1), NodeId(2)]).to_string();
        assert_eq!(
            held_back,
            "it needs feature level 3, and the cluster is at 2: upgrade node 1, node 2 first"
        );
        assert!(below_level(Vec::new()).to_string().ends_with("upgrade all hosts, then try again"));
    }

    #[test]
    fn overload_names_the_queue_or_the_changed_hosts() {
        let overloaded = |what: &str| RequestError::Overloaded { what: what.into(), max: 5 }.to_string();
        let refused = "so the request was refused. Try again later.";
        assert_eq!(overloaded("the queue"), format!("the queue is full (5), {refused}"));
        let changed = "hosts changed 5 times while the VM was being placed";
        assert_eq!(overloaded(RequestError::PLACEMENTS), format!("{changed}, {refused}"));
    }
}
