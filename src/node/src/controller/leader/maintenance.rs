//! Work that the leader does without a request: it marks hosts lost whose lease has ended, finds
//! hosts for VMs, removes hosts that leave, raises the feature level, and changes the voters.

use std::collections::BTreeSet;

use raft::eraftpb::ConfChangeType;

use super::Leader;
use super::leader_state::Task;
use super::voters::{self, Candidate};
use crate::command::{Action, VmPlacement};
use crate::config::LeaseTimes;
use crate::context::Context;
use crate::ids::NodeId;
use crate::level::Level;
use crate::message::Body;
use crate::notes::Note;
use crate::probes::Probe;
use crate::secrets::{Keyring, Reader};
use crate::state::{Host, Vm};
use crate::stored::Membership;
use crate::time::Duration;

/// The interval of maintenance while the state does not change.
///
/// It is a prime number, so that it is no multiple of the election timeout. No voter counts as reachable right
/// after a quorum check. A leader that always looked then would never change the voters.
const MAINTAIN_EVERY: Duration = Duration::from_millis(431);
/// The pause between the parts of a long search for hosts.
const SEARCH_PAUSE: Duration = Duration::from_millis(53);
/// The most VMs that one command assigns.
const PLACEMENTS_MAX: usize = 64;
/// The interval at which the leader looks for VMs that are in the way of one that waits.
const MAKE_ROOM_EVERY: Duration = Duration::from_millis(500);
/// So many waiting VMs, those with the highest priorities, do not share their turns with all others.
const FIRST_IN_LINE: usize = 16;
/// A learner counts as caught up when it lacks at most this many entries.
const LAG_MAX: u64 = 64;

impl Leader<'_> {
    pub(super) fn maintain(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        self.propose_losses(ctx);
        if !self.leader_state.maintenance_due && now < self.leader_state.maintain_at {
            return;
        }
        self.leader_state.maintenance_due = false;
        self.leader_state.maintain_at = now + MAINTAIN_EVERY;
        if !self.is_up_to_date() {
            return;
        }
        self.survey(now);
        self.assign_vms(ctx);
        self.drop_leaving_hosts(ctx);
        self.raise_level(ctx);
        self.shorten_leases(ctx);
        self.share_keyring(ctx);
        self.change_voters(ctx);
        self.call_silent_hosts(ctx);
    }

    /// Proposes to mark hosts lost whose lease has ended. In a one-way partition, such a host still
    /// sends heartbeats.
    fn propose_losses(&mut self, ctx: &mut Context<'_>) {
        let pending = &self.leader_state.pending_tasks;
        let is_pending = |node: NodeId| pending.contains(&Task::MarkLost(node));
        for node in self.leader_state.leases.expired(self.state, is_pending, ctx.now.boot) {
            self.propose_task(Task::MarkLost(node), Action::MarkHostLost { node }, ctx);
            if self.leader_state.pending_tasks.contains(&Task::MarkLost(node)) {
                let silent_for = self.leader_state.leases.silence(node, ctx.now.boot);
                ctx.note(Note::Silent { host: node, silent_for });
            }
        }
    }

    fn assign_vms(&mut self, ctx: &mut Context<'_>) {
        if !self.state.has_unplaced() {
            self.leader_state.stops = None;
            return;
        }
        if self.leader_state.pending_tasks.contains(&Task::AssignVms) {
            return;
        }
        let mut is_partial = self.leader_state.queue_cursor > 0;
        let placements = self.state.place_unplaced(PLACEMENTS_MAX, &mut self.leader_state.queue_cursor);
        if self.leader_state.queue_cursor > 0 {
            is_partial = true;
            self.leader_state.maintain_at = ctx.now.boot + SEARCH_PAUSE;
        }
        if placements.is_empty() {
            ctx.hit(Probe::Unplaceable);
            // Room for a VM that a search skips would go back to the VMs that have left it.
            return self.make_room(if is_partial { FIRST_IN_LINE } else { usize::MAX }, ctx);
        }
        let had_host = |placement: &VmPlacement| {
            self.state.vms.get(&placement.name).is_some_and(|vm| vm.assigned.is_some())
        };
        ctx.hit_if(placements.iter().any(had_host), Probe::VmMoved);
        self.propose_task(Task::AssignVms, Action::Assign { placements }, ctx);
    }

    /// Stops VMs in favour of one that waits with a higher priority. That needs a look at all VMs, so the
    /// leader does it for one of the first waiting VMs and one of the others at a time, in turn.
    fn make_room(&mut self, waiting_max: usize, ctx: &mut Context<'_>) {
        let now = ctx.now.boot;
        // VMs must not stop on a host that is about to be marked lost.
        let has_loss = self.leader_state.pending_tasks.iter().any(|task| matches!(task, Task::MarkLost(_)));
        if now < self.leader_state.make_room_at || has_loss {
            return;
        }
        self.leader_state.make_room_at = now + MAKE_ROOM_EVERY;
        let waiting: Vec<&Vm> = self.state.unplaced().take(waiting_max).collect();
        let (first, others) = waiting.split_at(waiting.len().min(FIRST_IN_LINE));
        let tries = self.leader_state.room_tries;
        self.leader_state.room_tries += 1;
        let next = [first, others].into_iter().filter_map(|line| line.get(tries % line.len().max(1)));
        let overdue = self.leader_state.stops.get_or_insert_default().overdue(self.state, now);
        let mut plans = next.map(|vm| (vm.name.clone(), self.state.in_the_way_of(vm, overdue)));
        if let Some((name, vms)) = plans.find(|(_, vms)| !vms.is_empty()) {
            ctx.hit(Probe::RoomMade);
            self.propose_task(Task::AssignVms, Action::MakeRoom { name, vms }, ctx);
        }
    }

    /// Removes the next host that leaves, has no VMs left, and is no longer part of the Raft group.
    fn drop_leaving_hosts(&mut self, ctx: &mut Context<'_>) {
        if self.leader_state.pending_tasks.iter().any(|task| matches!(task, Task::DropHost(_))) {
            return;
        }
        let membership = self.consensus.log().membership();
        let may_go =
            |(node, host): &(&NodeId, &Host)| host.leaving && host.is_empty() && !membership.contains(**node);
        let leaving = self.state.hosts.iter().find(may_go).map(|(node, _)| *node);
        if let Some(node) = leaving {
            self.propose_task(Task::DropHost(node), Action::DropHost { node }, ctx);
        }
    }

    /// Raises the feature level to the newest one that all members announce.
    ///
    /// Waits while a new announcement is in the log, because that one may be lower. Other pending
    /// commands can only remove hosts. So the command always takes effect, and no member meets a
    /// command above its own level.
    fn raise_level(&mut self, ctx: &mut Context<'_>) {
        if self.state.level == Level::NEWEST {
            return;
        }
        let mut to = self.state.lowest_announced_level().min(ctx.level());
        // A heartbeat announces a level, but no key. Anybody could use the ID of a host whose key is missing.
        let lacks_key = |host: &Host| host.spec.key().is_none();
        if self.state.level < Level::KEYS && self.state.hosts.values().any(lacks_key) {
            to = to.min(Level(Level::KEYS.0 - 1));
        }
        if to <= self.state.level {
            let ahead = self.state.hosts.values().any(|host| host.spec.level() > self.state.level);
            return ctx.hit_if(ahead, Probe::LevelHeldBack);
        }
        let blocks = |task: &Task| matches!(task, Task::AddHost(_) | Task::UpdateHost(_) | Task::RaiseLevel);
        if !self.leader_state.pending_tasks.iter().any(blocks) {
            self.propose_task(Task::RaiseLevel, Action::RaiseLevel { to }, ctx);
        }
    }

    /// Shortens leases in two steps. Only when all longer leases have ended, the leader waits less before
    /// it marks a host lost.
    fn shorten_leases(&mut self, ctx: &mut Context<'_>) {
        let settings = &self.state.settings;
        let LeaseTimes { ttl, kill_grace } = ctx.me.config.lease;
        if self.state.level < Level::SHORT_LEASES {
            return;
        }
        if settings.earlier_lease > Duration::ZERO {
            if self.leader_state.leases.longer_ones_ended(settings, ctx.now.boot) {
                ctx.hit(Probe::EarlierLeasesEnded);
                self.propose_task(Task::SetLease, Action::EndEarlierLeases, ctx);
            }
        } else if ctx.me.config.lease.total() < settings.lease().total() {
            self.propose_task(Task::SetLease, Action::SetLease { ttl, kill_grace }, ctx);
        }
    }

    /// Gives the key for secrets to all who can lead, or soon can. The first secret creates it.
    fn share_keyring(&mut self, ctx: &mut Context<'_>) {
        let is_needed = self.state.keyring != Keyring::default() || self.leader_state.secrets_wait;
        if !is_needed || self.state.level < Level::SECRETS || self.consensus.change_pending() {
            return;
        }
        if self.state.key_of(ctx.id()).is_none() {
            // The leader would get no copy. If only a learner had one, nobody could make further ones.
            return;
        }
        let Membership { voters, voters_outgoing, learners, .. } = self.consensus.log().membership();
        let lacks_keys = |half: &[NodeId]| {
            let with_key = half.iter().filter(|node| self.state.key_of(**node).is_some()).count();
            !half.is_empty() && 2 * with_key <= half.len()
        };
        if self.state.keyring.newest == 0 && (lacks_keys(voters) || lacks_keys(voters_outgoing)) {
            // The loss of a minority could take all copies with it.
            return;
        }
        let nodes = voters.iter().chain(voters_outgoing).chain(learners);
        let nodes: BTreeSet<NodeId> = nodes.copied().collect();
        let reader = |node: NodeId| Some(Reader { node, key: self.state.key_of(node)? });
        let operator = self.state.keyring.recovery.map(|key| Reader { node: Reader::RECOVERY, key });
        let readers: Vec<_> = nodes.into_iter().filter_map(reader).chain(operator).collect();
        let is_member = |node| self.state.hosts.contains_key(&node);
        let (me, keyring, nonce) = (ctx.id(), &self.state.keyring, self.nonce());
        if let Some(change) =
            ctx.confidentially(|key| keyring.next_change((me, key), &readers, is_member, nonce))
        {
            self.leader_state.nonces += 1;
            self.propose_task(Task::ShareKeyring, Action::ChangeKeyring(change), ctx);
        }
    }

    fn change_voters(&mut self, ctx: &mut Context<'_>) {
        let keyring = &self.state.keyring;
        let can_open = |node| keyring.newest == 0 || keyring.is_readable_by(node);
        let (last, membership) = (self.consensus.last_index(), self.consensus.log().membership());
        let candidate = |(node, host): (&NodeId, &Host)| {
            let progress = self.consensus.progress(*node);
            // A late answer from its time as a voter does not show that a learner is alive.
            let needed = if membership.learners.contains(node) { self.consensus.last_change() } else { 1 };
            Candidate {
                node: *node,
                available: !host.lost,
                leaving: host.leaving,
                caught_up: can_open(*node)
                    && progress.is_some_and(|p| p.matched + LAG_MAX >= last && p.matched >= needed),
                reachable: *node == ctx.id() || progress.is_some_and(|p| p.recent_active),
                stalled: false,
                stuck: false,
            }
        };
        let mut candidates: Vec<_> = self.state.hosts.iter().map(candidate).collect();
        self.leader_state.replicas.mark(&mut candidates, self.consensus, ctx);
        // A new voter must be able to open secrets when it leads.
        if self.consensus.change_pending() || self.leader_state.pending_tasks.contains(&Task::ShareKeyring) {
            return;
        }
        // During an upgrade, a voter can be elected before it has its copy of the key for secrets. Only a leader
        // with a copy can hand out further ones.
        if !can_open(ctx.id())
            && self.state.key_of(ctx.id()).is_some()
            && let Some(to) = voters::successor(membership, &candidates, &membership.voters)
        {
            return self.consensus.transfer_leader(to);
        }
        // Until then, it must not remove the voters that have one.
        let could_share = |other: &Candidate| {
            membership.voters.contains(&other.node)
                && can_open(other.node)
                && (other.available || other.reachable)
        };
        if !can_open(ctx.id()) && membership.voters_outgoing.is_empty() && candidates.iter().any(could_share)
        {
            return;
        }
        match voters::next_step(ctx.id(), membership, &candidates, self.state.settings.voters_max) {
            Some(voters::Step::Change(change)) => {
                let has = |kind| change.changes.iter().any(|single| single.change_type == kind);
                let swaps = has(ConfChangeType::AddNode) && has(ConfChangeType::RemoveNode);
                ctx.hit_if(swaps, Probe::VotersSwapped);
                let accepted = self.consensus.propose_change(change);
                ctx.hit_if(!accepted, Probe::ProposalDropped);
            }
            Some(voters::Step::TransferLeadership(to)) => {
                ctx.hit(Probe::TransferredBeforeDemotion);
                self.consensus.transfer_leader(to);
            }
            None => {}
        }
    }

    /// Tells silent hosts who leads and how to reach the voters. After a long partition, a host may
    /// know only members that no longer exist, and would look for a leader among them forever.
    fn call_silent_hosts(&mut self, ctx: &mut Context<'_>) {
        let me = ctx.id();
        let voters = &self.consensus.log().membership().voters;
        let period = Duration(self.state.settings.lost_after().0 / 2);
        for node in self.leader_state.leases.take_silent(period, ctx.now.boot) {
            if node != me && self.state.hosts.contains_key(&node) {
                ctx.hit(Probe::SilentHostContacted);
                let members = self.state.directory(voters).into_iter().take(voters.len()).collect();
                ctx.send(node, Body::NotLeader { leader: Some(me), members });
            }
        }
    }
}
