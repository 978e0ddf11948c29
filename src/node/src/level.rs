//! Feature levels: the commands, messages and state that a version of Blixard knows.
//!
//! During an upgrade, hosts with different versions work in one cluster. Each node announces its
//! level when it joins and with each heartbeat. The *cluster's* level is a part of the replicated
//! state. The leader raises it when all members have announced the higher level, and it never
//! falls. Nodes use commands and messages of a level only once the cluster has reached it, because
//! older versions would not understand them.
//!
//! | level | new |
//! |---|---|
//! | 1 | everything before feature levels existed |
//! | 2 | [`Action::RaiseLevel`]; the reason of a cordon |
//! | 3 | the state records that a VM has exited for good; incarnations and keys in the member directory; limits in bytes for the state; people, their roles and their changes; paused VMs; restored clusters; secrets of VMs |
//! | 4 | pinned VMs: they run on without a lease; leases that become shorter; VMs stay with their volumes; VMs can be moved by hand; starts wait for room; priorities and groups of VMs |
//! | 5 | VMs move while they run |
//! | 6 | a VM that moves while it runs keeps others of its group away from its next host, too; no volumes move to a host that leaves |
//! | 7 | health checks; updates of running VMs; pauses on request; balloons; the private network; stores with a journal; ended pinned VMs stay on lost hosts; all members wake up lost hosts; moved and imported volumes count before the first start; specs are sent in parts; VMs with old volumes wait for lost hosts that have not reported theirs |
//!
//! A host announces its level with a label. Versions of level 1 store and forward labels that they
//! do not know, so all replicas have the same state.

use std::fmt;

use crate::command::{Action, Command, HostSpec};
use crate::message::Body;
use crate::request::{Read, Request, Write};
use crate::spec::{Labels, Scheduling, VmSpec};

/// A feature level, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u32);

impl Level {
    pub const FIRST: Self = Self(1);
    /// The level of this version.
    pub const NEWEST: Self = Self(7);
    /// The first level with health checks, roll-outs, pauses on request, balloons and the private network.
    pub const GUESTS: Self = Self(7);
    /// The first level whose VMs keep the events of live moves and freezes in a crash loop.
    pub const KEPT_CAUSES: Self = Self(7);
    /// The first level whose hosts can read a store with a journal.
    pub const JOURNAL: Self = Self(7);
    /// The first level whose pinned VMs stay assigned to a lost host even if they have ended.
    pub const ENDED_PINS: Self = Self(7);
    /// The first level whose deletions and removals of hosts consider volumes that a VM has not run with yet.
    pub const NEW_VOLUMES: Self = Self(7);
    /// The first level whose VMs wait for a lost host that has not reported its volumes, instead of using old ones.
    pub const UNREPORTED_VOLUMES: Self = Self(7);
    /// The first level whose hosts [wake up](crate::message::HeartbeatAck::wake) lost ones.
    pub const WAKES_LOST: Self = Self(7);
    /// The first level whose hosts [collect](crate::message::Heartbeat::collected) specs from several answers.
    pub const SPEC_PARTS: Self = Self(7);
    /// The first level with [`Action::RaiseLevel`].
    pub const RAISED: Self = Self(2);
    /// The first level that stores the reason of a cordon.
    pub const CORDON_REASON: Self = Self(2);
    /// The first level with incarnations in the member directory.
    pub const MEMBER_INCARNATIONS: Self = Self(3);
    /// The first level whose hosts all have a [`Key`](crate::key::Key).
    pub const KEYS: Self = Self(3);
    /// The first level with roles for people, and with a record of who has changed what.
    pub const PEOPLE: Self = Self(3);
    /// The first level whose state records that a VM has exited for good.
    pub const VM_ENDS: Self = Self(3);
    /// The first level with [`Phase::Paused`](crate::spec::Phase::Paused).
    pub const PAUSES: Self = Self(3);
    /// The first level with limits in bytes for the replicated state.
    pub const STATE_LIMITS: Self = Self(3);
    /// The first level that can be restored to a new cluster.
    pub const RESTORED: Self = Self(3);
    /// The first level whose hosts keep the specs that a leader does not send again.
    pub const KEPT_SPECS: Self = Self(3);
    /// The first level with secrets.
    pub const SECRETS: Self = Self(3);
    /// The first level whose hosts let [pinned](crate::message::Assignment::pinned) VMs run without a
    /// lease.
    pub const PINNED: Self = Self(4);
    /// The first level whose VMs wait for room when they are started.
    pub const WAITING_STARTS: Self = Self(4);
    /// The first level that knows which VMs belong together, and which get room first.
    pub const SCHEDULING: Self = Self(4);
    /// The first level whose VMs can be moved by hand.
    pub const MOVES: Self = Self(4);
    /// The first level whose VMs can move while they run.
    pub const LIVE_MOVES: Self = Self(5);
    /// The first level at which anti-affinity counts both hosts of a live move.
    pub const MOVING_NEIGHBOURS: Self = Self(6);
    /// The first level at which no volumes move to a host that leaves.
    pub const EMPTY_LEAVERS: Self = Self(6);
    /// The first level whose state knows the volumes of each host.
    pub const VOLUMES: Self = Self(4);
    /// The first level whose clusters can shorten their leases.
    pub const SHORT_LEASES: Self = Self(4);
    /// The label with which a host announces its level. Hosts of the first level do not have it.
    pub const LABEL: &'static str = "blixard.level";

    /// The number in messages and on disk. The first level is 0, which is not encoded at all:
    /// versions of that level do not have the field.
    pub(crate) fn number(self) -> u32 {
        if self == Self::FIRST { 0 } else { self.0 }
    }

    /// The inverse of [`Level::number`].
    pub(crate) fn from_number(number: u32) -> Self {
        Self(number.max(Self::FIRST.0))
    }

    /// The level that `labels` announce. An invalid label counts as the first level.
    #[must_use]
    pub fn announced(labels: &Labels) -> Self {
        let number = labels.get(Self::LABEL).and_then(|level| level.parse().ok());
        number.map_or(Self::FIRST, Self::from_number)
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::NEWEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl HostSpec {
    /// The level that the host announces.
    #[must_use]
    pub fn level(&self) -> Level {
        Level::announced(&self.labels)
    }

    /// The same host, announcing `level`.
    #[must_use]
    pub fn announcing(mut self, level: Level) -> Self {
        if level == Level::FIRST {
            self.labels.remove(Level::LABEL);
        } else {
            self.labels.insert(Level::LABEL.into(), level.to_string());
        }
        self
    }
}

impl Write {
    /// The lowest level that can apply it.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::CordonHost { reason, .. } if !reason.is_empty() => Level::CORDON_REASON,
            Self::Grant { .. } | Self::Revoke { .. } | Self::LogIn { .. } => Level::PEOPLE,
            Self::MarkHostLost { .. } => Level::RESTORED,
            Self::SetRecoveryKey { .. } => Level::SECRETS,
            Self::ChooseVolumes { generation: Some(_), .. } => Level::LIVE_MOVES,
            Self::ChooseVolumes { .. } => Level::VOLUMES,
            Self::MoveVm { live: true, .. } => Level::LIVE_MOVES,
            Self::MoveVm { .. } => Level::MOVES,
            Self::ApplyVm { .. } | Self::PauseVm { .. } => Level::GUESTS,
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if spec.has_guest_options() => {
                Level::GUESTS
            }
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if spec.on_isolation.is_some() => {
                Level::PINNED
            }
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if has_scheduling(spec) => {
                Level::SCHEDULING
            }
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if !spec.secrets.is_empty() => {
                Level::SECRETS
            }
            _ => Level::FIRST,
        }
    }

    /// The part that needs this level, for error messages.
    #[must_use]
    pub fn newest_part(&self) -> &'static str {
        match self {
            Self::CordonHost { .. } => "a reason for a cordon",
            Self::Grant { .. } | Self::Revoke { .. } | Self::LogIn { .. } => "access for people",
            Self::MarkHostLost { .. } => "a host that is marked lost by hand",
            Self::ApplyVm { .. } => "an update of a VM that may run",
            Self::PauseVm { .. } => "pausing a VM",
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if spec.has_guest_options() => {
                "a VM with a health check, a balloon or the private network"
            }
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if spec.on_isolation.is_some() => {
                "on_isolation"
            }
            Self::CreateVm { spec, .. } | Self::UpdateVm { spec, .. } if has_scheduling(spec) => {
                "a VM with labels or a priority"
            }
            Self::CreateVm { .. } | Self::UpdateVm { .. } => "a VM with secrets",
            Self::SetRecoveryKey { .. } => "a key for recovery",
            Self::ChooseVolumes { .. } => "the choice of a VM's volumes",
            Self::MoveVm { live: true, .. } => "moving a VM while it runs",
            Self::MoveVm { .. } => "moving a VM",
            _ => "this request",
        }
    }
}

fn has_scheduling(spec: &VmSpec) -> bool {
    spec.scheduling != Scheduling::default()
}

impl Request {
    /// The lowest level that understands the request.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Write { write, .. } => write.level(),
            Self::Read { read: Read::People | Read::Changes { .. } | Read::Caller, .. } => Level::PEOPLE,
            Self::Read { read: Read::Volumes { .. }, .. } => Level::VOLUMES,
            Self::Read { read: Read::Route(_) | Read::ChangedSecrets { .. }, .. } => Level::GUESTS,
            _ => Level::FIRST,
        }
    }

    /// The part that needs this level, for error messages.
    #[must_use]
    pub fn newest_part(&self) -> &'static str {
        match self {
            Self::Write { write, .. } => write.newest_part(),
            Self::Read { read: Read::People | Read::Changes { .. } | Read::Caller, .. } => {
                "access for people"
            }
            Self::Read { read: Read::Volumes { .. }, .. } => "the list of volumes",
            _ => "this request",
        }
    }
}

impl Command {
    /// The lowest level that can apply it.
    #[must_use]
    pub fn level(&self) -> Level {
        match &self.action {
            Action::Client { write, .. } => write.level(),
            Action::RaiseLevel { to } => Level::RAISED.max(*to),
            Action::ChangeKeyring(_) => Level::SECRETS,
            Action::SetLease { .. } | Action::EndEarlierLeases => Level::SHORT_LEASES,
            Action::RecordVolumes { .. } => Level::VOLUMES,
            Action::MakeRoom { .. } => Level::SCHEDULING,
            _ => Level::FIRST,
        }
    }
}

impl Body {
    /// The lowest level that understands the message. Lower levels ignore new fields, so these do
    /// not count.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Forward { request, .. } => request.level(),
            _ => Level::FIRST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Placement;
    use crate::ids::{ClientId, NodeId, RequestId, Revision};
    use crate::time::WallMs;

    #[test]
    fn host_announces_its_level_with_a_label() {
        let spec = HostSpec::default();
        assert_eq!(spec.level(), Level(1));
        assert_eq!(spec.clone().announcing(Level(2)).level(), Level(2));
        assert_eq!(spec.clone().announcing(Level(2)).announcing(Level(1)), spec);
    }

    #[test]
    fn invalid_label_counts_as_first_level() {
        for label in ["", "x", "-1", "0", "99999999999"] {
            let labels = Labels::from([(Level::LABEL.into(), label.into())]);
            assert_eq!(Level::announced(&labels), Level::FIRST, "{label:?}");
        }
    }

    #[test]
    fn cordon_with_reason_and_all_that_contain_it_need_level_2() {
        let cordon =
            |reason: &str| Write::CordonHost { node: NodeId(1), cordoned: true, reason: reason.into() };
        let id = RequestId { client: ClientId(1), sequence: 1, born: Revision(0) };
        let request = |write| Request::Write { id, write };
        let command = |action| Command { at: WallMs(1), by: None, action };
        let client = |write| command(Action::Client { id, write, placement: Placement::Unneeded });
        let forward = |request| Body::Forward { ticket: 1, caller: None, request: Box::new(request) };
        for (reason, level) in [("", Level(1)), ("new disks", Level(2))] {
            assert_eq!(cordon(reason).level(), level);
            assert_eq!(request(cordon(reason)).level(), level);
            assert_eq!(client(cordon(reason)).level(), level);
            assert_eq!(forward(request(cordon(reason))).level(), level);
        }
        let old = Request::TransferLeader { to: None };
        assert_eq!((old.level(), old.newest_part()), (Level(1), "this request"));
        assert_eq!(request(cordon("new disks")).newest_part(), "a reason for a cordon");
        let raise = |to| command(Action::RaiseLevel { to }).level();
        assert_eq!([raise(Level(1)), raise(Level(2)), raise(Level(3))], [Level(2), Level(2), Level(3)]);
        assert_eq!(Body::WakeUp.level(), Level(1));
    }
}
