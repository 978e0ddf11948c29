//! The leases that a leader has granted, and when a host counts as lost. This is the leader's part
//! of "a VM never runs twice".
//!
//! A lease begins when the agent sends its heartbeat. The leader cannot know that time, but it is
//! before the heartbeat arrived. A host is marked lost no sooner than [`Settings::lost_after`]
//! after the newest lease that any leader can have granted.
//!
//! Each earlier leader had a quorum confirm its leadership after the heartbeat was sent. At least
//! one voter of that quorum has later voted for this leader. So the heartbeat was sent before the
//! voters of this leader last followed another one. Each vote contains that time.

use std::collections::{BTreeMap, BTreeSet};

use super::spec_window::{Admission, SpecWindow};
use crate::config::Settings;
use crate::context::Context;
use crate::hypervisor::Run;
use crate::ids::{Generation, NodeId, Revision};
use crate::level::Level;
use crate::message::{Assignment, Body, Heartbeat, HeartbeatAck, Nonce};
use crate::probes::Probe;
use crate::secrets::Secrets;
use crate::spec::VmName;
use crate::state::State;
use crate::time::{Duration, Time};

/// Heartbeats that are not urgent wait for others at most this long, so that one confirmation
/// serves many.
const GATHER: Duration = Duration::from_millis(100);
/// The delay before a confirmation or a proposal that was not accepted is tried again.
const RETRY: Duration = Duration::from_millis(100);
/// The member directory is repeated in the answer to every heartbeat whose number is a multiple of
/// this, or of the number of hosts if that is higher. So its share of the traffic does not grow with the cluster.
/// A changed directory is sent at once, and again until the host confirms that answer.
const MEMBERS_EVERY: u64 = 16;
/// The most hosts that learn of new members in one round of heartbeats. A thousand hosts would otherwise get
/// a million entries at once for each host that joins.
const TOLD_PER_ROUND: u64 = 64;
/// The other members wake up a lost host after this silence. Until then, the leader's calls are enough for most.
const WAKE_AFTER: Duration = Duration::from_secs(30);

/// A heartbeat that is not answered yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingHeartbeat {
    nonce: Nonce,
    sent: Time,
    assignments_revision: Revision,
    level: Level,
    received: Time,
    /// The assignments whose specs the host has.
    specs: Vec<(Run, Generation)>,
    collected: Option<Vec<(Run, Generation)>>,
}

/// The lease of one host, as this leader knows it.
#[derive(Debug)]
struct Lease {
    /// The newest lease began no later than this, by the leader's clock.
    granted: Time,
    last_heartbeat: Option<Time>,
    /// When the leader last called the host, or else when it began to watch it.
    called_at: Time,
    newest: Nonce,
    pending: Option<PendingHeartbeat>,
    /// The oldest answer whose receipt the host has not confirmed, with the time it was sent.
    unacknowledged: Option<(u64, Time)>,
    /// Whether the host has confirmed an answer of this leader since it was marked lost.
    receives_answers: bool,
    /// The version of the member directory that it was sent.
    members_version: u64,
    /// The answer that contained it, until the host has confirmed that answer or a later one.
    members_sent: Option<u64>,
    /// The version that the host has if that answer was lost.
    members_before: u64,
}

/// The leases of all hosts, since this leader's election.
#[derive(Debug)]
pub(crate) struct Leases {
    hosts: BTreeMap<NodeId, Lease>,
    /// The time by which the oldest pending heartbeat must be answered.
    answer_at: Option<Time>,
    /// The time of the next search for ended leases.
    check_at: Time,
    /// The last search found an ended lease. If the log was full, the next turn tries again.
    is_overdue: bool,
    elected: Time,
    /// The time from which on all leases have the length that the state says.
    length_set: Time,
    members_version: u64,
    /// The newest version of the member directory that did more than add a host. It cannot wait.
    urgent_version: u64,
    window: SpecWindow,
}

checkpointed! {
    message!(PendingHeartbeat {
        1 nonce, 2 sent, 3 assignments_revision, 4 level, 5 received, 6 specs, 7 collected as present
    });
    message!(Lease {
        1 granted, 2 last_heartbeat, 3 called_at, 4 newest, 5 pending, 6 unacknowledged, 7 receives_answers,
        8 members_version, 9 members_sent, 10 members_before
    });
    message!(Leases {
        1 hosts, 2 answer_at, 3 check_at, 4 elected, 5 length_set, 6 members_version, 7 urgent_version,
        8 is_overdue, 9 window
    });
}

impl Lease {
    /// Whether the answer to heartbeat `sequence` contains the member directory. If so, it counts as sent.
    fn takes_members(
        &mut self,
        node: NodeId,
        sequence: u64,
        (newest, urgent): (u64, u64),
        hosts: u64,
    ) -> bool {
        let is_its_turn = sequence.wrapping_add(node.0).is_multiple_of(hosts.div_ceil(TOLD_PER_ROUND));
        let is_due = self.members_version < if is_its_turn { newest } else { urgent };
        if is_due {
            if self.members_sent.replace(sequence).is_none() {
                self.members_before = self.members_version;
            }
            self.members_version = newest;
        }
        is_due || sequence.is_multiple_of(MEMBERS_EVERY.max(hosts))
    }
}

impl Leases {
    pub(crate) fn new(elected: Time) -> Self {
        Self {
            hosts: BTreeMap::new(),
            answer_at: None,
            check_at: elected,
            is_overdue: false,
            elected,
            length_set: elected,
            members_version: 1,
            urgent_version: 1,
            window: SpecWindow::new(),
        }
    }

    /// The state now has another length of leases.
    pub(crate) fn length_changed(&mut self, now: Time) {
        self.length_set = now;
        self.check_at = self.check_at.min(now);
    }

    /// Whether all leases have ended that were longer than the state says now.
    pub(crate) fn longer_ones_ended(&self, settings: &Settings, now: Time) -> bool {
        self.length_set + settings.lost_after() <= now
    }

    fn lease(&mut self, node: NodeId, since: Time) -> &mut Lease {
        self.hosts.entry(node).or_insert_with(|| Lease {
            granted: since,
            last_heartbeat: None,
            called_at: since,
            newest: Nonce::default(),
            pending: None,
            unacknowledged: None,
            receives_answers: false,
            members_version: 0,
            members_sent: None,
            members_before: 0,
        })
    }

    /// Begins to watch a host. It may have got its last lease at `since`. If it never sends a heartbeat,
    /// it is marked lost like any other.
    pub(crate) fn watch(&mut self, node: NodeId, since: Time) {
        self.lease(node, since);
        self.check_at = self.check_at.min(since);
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.hosts.remove(&node);
        self.window.forget(node);
    }

    pub(crate) fn last_heartbeat(&self, node: NodeId) -> Option<Time> {
        self.hosts.get(&node)?.last_heartbeat
    }

    /// The time since the host's last heartbeat, or else since the last lease that it may have got.
    pub(crate) fn silence(&self, node: NodeId, now: Time) -> Duration {
        self.hosts
            .get(&node)
            .map_or(Duration::ZERO, |lease| now.since(lease.last_heartbeat.unwrap_or(lease.granted)))
    }

    /// The hosts that must be told now how to reach the voters, lost ones included. Each silent host is
    /// told again after each further `period`.
    pub(crate) fn take_silent(&mut self, period: Duration, now: Time) -> Vec<NodeId> {
        let mut silent = Vec::new();
        for (node, lease) in &mut self.hosts {
            let since = lease.last_heartbeat.map_or(lease.called_at, |last| last.max(lease.called_at));
            if now.since(since) >= period {
                lease.called_at = now;
                silent.push(*node);
            }
        }
        silent
    }

    /// A member has left or moved, or the voters have changed.
    pub(crate) fn members_changed(&mut self) {
        self.members_version += 1;
        self.urgent_version = self.members_version;
    }

    pub(crate) fn member_added(&mut self) {
        self.members_version += 1;
    }

    /// The time by which a pending heartbeat must be answered.
    pub(crate) fn answer_at(&self) -> Option<Time> {
        self.answer_at
    }

    /// The confirmation of leadership could not begin.
    pub(crate) fn postpone(&mut self, now: Time) {
        self.answer_at = self.answer_at.map(|at| at.max(now + RETRY));
    }

    /// Records a heartbeat. Returns false if the same process has already sent an equal or newer
    /// one. `assigned` is the revision of the host's newest assignments.
    pub(crate) fn record_heartbeat(
        &mut self,
        node: NodeId,
        heartbeat: &Heartbeat,
        assigned: Revision,
        now: Time,
    ) -> bool {
        let Heartbeat { nonce, sent, assignments_revision, acknowledged, urgent, level, .. } = *heartbeat;
        let lease = self.lease(node, now);
        if nonce.process != lease.newest.process {
            lease.unacknowledged = None;
        } else if nonce.sequence <= lease.newest.sequence {
            return false;
        }
        if lease.unacknowledged.is_some_and(|(sequence, _)| sequence <= acknowledged) {
            lease.unacknowledged = None;
            lease.receives_answers = true;
        }
        let is_new = nonce.process != lease.newest.process;
        let members_sent = lease.members_sent.take_if(|sent| is_new || *sent <= acknowledged);
        // In both cases, the host may not have the directory.
        if is_new {
            lease.members_version = 0;
        } else if members_sent.is_some_and(|sent| sent != acknowledged) {
            lease.members_version = lease.members_before;
        }
        lease.last_heartbeat = Some(now);
        lease.newest = nonce;
        let keeps_specs = level >= Level::KEPT_SPECS;
        let kept = heartbeat.reports.iter().filter(|_| keeps_specs);
        let specs = kept.map(|report| (report.run, report.generation)).collect();
        let collected = heartbeat.collected.clone();
        lease.pending = Some(PendingHeartbeat {
            nonce,
            sent,
            assignments_revision,
            level,
            received: now,
            specs,
            collected,
        });
        if is_new {
            self.window.forget(node);
        }
        let at = if urgent || assignments_revision < assigned { now } else { now + GATHER };
        self.answer_at = Some(self.answer_at.map_or(at, |earlier| earlier.min(at)));
        true
    }

    /// Makes room for further specs, if the host has confirmed some.
    pub(crate) fn confirm_specs(
        &mut self,
        node: NodeId,
        acknowledged: u64,
        settings: &Settings,
        ctx: &mut Context<'_>,
    ) {
        self.window.confirm(node, acknowledged, settings.lease_ttl, ctx);
    }

    /// Takes all pending heartbeats, to be answered when a confirmation that begins now has
    /// succeeded.
    pub(crate) fn take_pending(&mut self) -> Vec<(NodeId, PendingHeartbeat)> {
        self.answer_at = None;
        let taken = self.hosts.iter_mut().filter_map(|(node, lease)| Some((*node, lease.pending.take()?)));
        taken.collect()
    }

    /// Answers a heartbeat with a lease. A quorum must have confirmed, after the heartbeat arrived,
    /// that this node leads. A lost host gets nothing, because its VMs may have moved.
    pub(crate) fn grant(
        &mut self,
        node: NodeId,
        heartbeat: &PendingHeartbeat,
        state: &State,
        voters: &[NodeId],
        ctx: &mut Context<'_>,
    ) {
        let versions = (self.members_version, self.urgent_version);
        let Some(lease) = self.hosts.get_mut(&node) else { return };
        if heartbeat.nonce.process != lease.newest.process {
            // The daemon has restarted. It counts its heartbeats anew, and could not confirm this answer.
            return;
        }
        let Some(host) = state.hosts.get(&node).filter(|host| !host.lost) else {
            return ctx.hit(Probe::LostBeforeGrant);
        };
        let PendingHeartbeat { nonce, sent, assignments_revision, level, received, .. } = *heartbeat;
        if state.is_below_level(level) {
            return refuse_level(node, (nonce, sent), state.level, ctx);
        }
        let mut assignments = (assignments_revision < host.assignments_revision)
            .then(|| assignments(state, node, heartbeat, ctx));
        let now = ctx.now.boot;
        let ttl = state.settings.lease_ttl;
        let takes_parts =
            heartbeat.collected.is_some() && ctx.level() >= Level::SPEC_PARTS && node != ctx.id();
        if takes_parts {
            let all = assignments.as_deref_mut().unwrap_or_default();
            match self.window.admit((node, nonce.sequence), all, ttl, ctx) {
                Admission::Send => {}
                Admission::Wait => assignments = None,
                Admission::Skip => return,
            }
        }
        assignments.iter_mut().for_each(|all| open_secrets(state, all, ctx));
        let one_way = lease.unacknowledged.is_some_and(|(_, since)| now.since(since) > ttl);
        lease.unacknowledged.get_or_insert((nonce.sequence, now));
        if one_way {
            // The host's answers get lost, so its lease has ended. With further grants, its VMs
            // would stay assigned there forever. This answer is as large as one with a lease, so
            // it arrives only if a lease would.
            ctx.hit(Probe::OneWayPartition);
            return answer_without_lease(node, (nonce, sent), assignments, None, ctx);
        }
        lease.granted = lease.granted.max(received);
        let tell_members = lease.takes_members(node, nonce.sequence, versions, state.hosts.len() as u64);
        let ack = HeartbeatAck {
            nonce,
            sent,
            ttl,
            revision: state.revision,
            assignments,
            members: if tell_members { state.directory(voters) } else { Vec::new() },
            level: (ctx.level() >= Level::RAISED).then_some(state.level),
            kill_grace: state.settings.kill_grace,
            volumes: (state.level >= Level::VOLUMES).then_some(host.volumes_hash),
            wake: self.host_to_wake(node, nonce.sequence, state, now),
        };
        ctx.send(node, Body::HeartbeatAck(Box::new(ack)));
    }

    /// The lost host that `node` has to wake up after heartbeat `sequence`. Each member gets all of them in turn,
    /// as seldom as the directory. So the traffic does not grow with the cluster.
    fn host_to_wake(&self, node: NodeId, sequence: u64, state: &State, now: Time) -> Option<NodeId> {
        let every = MEMBERS_EVERY.max(state.hosts.len() as u64);
        if state.level < Level::WAKES_LOST || !sequence.is_multiple_of(every) {
            return None;
        }
        let lost = state.hosts.iter().filter(|(_, host)| host.lost).map(|(lost, _)| *lost);
        let silent: Vec<_> = lost.filter(|lost| self.silence(*lost, now) >= WAKE_AFTER).collect();
        let turn = (sequence / every).wrapping_add(node.0).checked_rem(silent.len() as u64)?;
        Some(silent[turn as usize])
    }

    /// Whether a lost host has confirmed that it receives answers. If not, it gets one to confirm.
    pub(crate) fn confirm_contact(&mut self, node: NodeId, ctx: &mut Context<'_>) -> bool {
        let Some(lease) = self.hosts.get_mut(&node) else { return false };
        if let Some(heartbeat) = lease.pending.take().filter(|_| !lease.receives_answers) {
            let PendingHeartbeat { nonce, sent, .. } = heartbeat;
            lease.unacknowledged.get_or_insert((nonce.sequence, ctx.now.boot));
            ctx.hit(Probe::LostHostChecked);
            answer_without_lease(node, (nonce, sent), None, None, ctx);
        }
        lease.receives_answers
    }

    /// From now on, only the receipt of a later answer confirms contact.
    pub(crate) fn forget_answers(&mut self, node: NodeId) {
        if let Some(lease) = self.hosts.get_mut(&node) {
            (lease.unacknowledged, lease.receives_answers) = (None, false);
        }
    }

    /// The time at which a host is marked lost if it stays silent.
    pub(crate) fn lost_at(&self, node: NodeId, settings: &Settings) -> Option<Time> {
        Some(self.lease_ended(self.hosts.get(&node)?, settings.lost_after()))
    }

    /// The time at which a lease has certainly ended. After an election, living hosts get half of the
    /// wait to find the leader.
    fn lease_ended(&self, lease: &Lease, wait: Duration) -> Time {
        (lease.granted + wait).max(self.elected + Duration(wait.0 / 2))
    }

    /// The hosts whose newest lease has certainly ended, except those whose loss is pending.
    pub(crate) fn expired(
        &mut self,
        state: &State,
        loss_is_pending: impl Fn(NodeId) -> bool,
        now: Time,
    ) -> Vec<NodeId> {
        if now < self.check_at && !self.is_overdue {
            return Vec::new();
        }
        let wait = state.settings.lost_after();
        let mut expired = Vec::new();
        let mut next = now + wait;
        for (node, lease) in &self.hosts {
            if loss_is_pending(*node) || state.hosts.get(node).is_none_or(|host| host.lost) {
                continue;
            }
            let ends = self.lease_ended(lease, wait);
            if ends <= now {
                expired.push(*node);
            } else {
                next = next.min(ends);
            }
        }
        self.is_overdue = !expired.is_empty();
        self.check_at = if expired.is_empty() { next } else { now + RETRY };
        expired
    }

    /// The time at which [`Self::expired`] must be called again.
    pub(crate) fn check_at(&self) -> Time {
        self.check_at
    }

    /// The state now says that the host is lost.
    pub(crate) fn marked_lost(&mut self, node: NodeId) {
        if let Some(lease) = self.hosts.get_mut(&node) {
            lease.pending = None;
            lease.receives_answers = false;
        }
        self.window.forget(node);
    }

    /// The state now says that a lost host is available again.
    pub(crate) fn marked_available(&mut self, node: NodeId, now: Time) {
        let lease = self.lease(node, now);
        lease.granted = lease.granted.max(now);
        self.check_at = self.check_at.min(now);
    }
}

/// The assignments of a host that has some of the specs. A host with many large VMs would otherwise get
/// megabytes for each change.
///
/// The key for secrets may have been found since the host got a spec, so a report does not count for a spec with secrets.
fn assignments(
    state: &State,
    node: NodeId,
    heartbeat: &PendingHeartbeat,
    ctx: &mut Context<'_>,
) -> Vec<Assignment> {
    let mut assignments = state.assignments(node);
    let specs: BTreeSet<_> = heartbeat.specs.iter().copied().collect();
    let collected = heartbeat.collected.iter().flatten().filter(|_| ctx.level() >= Level::SPEC_PARTS);
    let collected: BTreeSet<_> = collected.copied().collect();
    for assignment in &mut assignments {
        if !has_secrets(assignment) && specs.contains(&(assignment.run, assignment.generation)) {
            ctx.hit(Probe::SpecNotSentAgain);
            assignment.spec = None;
        } else if collected.contains(&(assignment.run, assignment.generation)) {
            assignment.spec = None;
        }
    }
    assignments
}

fn has_secrets(assignment: &Assignment) -> bool {
    assignment.spec.as_ref().is_some_and(|spec| !spec.secrets.is_empty())
}

/// Only here does the leader open secrets. Those whose key is lost stay sealed, and their VMs cannot start.
fn open_secrets(state: &State, assignments: &mut [Assignment], ctx: &mut Context<'_>) {
    let me = ctx.id();
    // Nobody needs secrets to remove the data of a VM.
    let mut needy =
        assignments.iter().filter(|assignment| has_secrets(assignment) && !assignment.purge).peekable();
    if needy.peek().is_some() {
        let mut opened: BTreeMap<VmName, Secrets> = ctx.confidentially(|key| {
            let keyring = state.keyring.open(me, key);
            let open = |Assignment { name, spec, .. }: &Assignment| {
                Some((name.clone(), keyring.as_ref()?.unseal(name, &spec.as_ref()?.secrets)?))
            };
            needy.filter_map(open).collect()
        });
        for Assignment { name, spec, .. } in assignments {
            *spec = spec.take().map(|spec| spec.with_secrets(|_| opened.remove(name)));
        }
    }
}

/// Tells a host that its version is too old for the cluster.
pub(crate) fn refuse_level(node: NodeId, heartbeat: (Nonce, Time), level: Level, ctx: &mut Context<'_>) {
    ctx.hit(Probe::HeartbeatBelowLevel);
    answer_without_lease(node, heartbeat, None, Some(level), ctx);
}

fn answer_without_lease(
    node: NodeId,
    (nonce, sent): (Nonce, Time),
    assignments: Option<Vec<Assignment>>,
    level: Option<Level>,
    ctx: &mut Context<'_>,
) {
    let ack = HeartbeatAck {
        nonce,
        sent,
        ttl: Duration::ZERO,
        revision: Revision(0),
        assignments,
        members: Vec::new(),
        level,
        kill_grace: Settings::KILL_GRACE,
        volumes: None,
        wake: None,
    };
    ctx.send(node, Body::HeartbeatAck(Box::new(ack)));
}

#[cfg(test)]
mod tests;
