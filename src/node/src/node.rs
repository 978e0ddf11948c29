//! The node. It passes inputs on to its parts and collects their effects.

mod checkpoint;
mod directory;
mod senders;

use std::sync::Arc;

use crate::access::Caller;
use crate::agent::Agent;
use crate::command::HostSpec;
use crate::config::NodeConfig;
use crate::context::{Context, Me, ReplyTo, Requester};
use crate::controller::{ConsensusView, Controller, OpenFailure};
use crate::effects::{Effects, Event};
use crate::error::RequestError;
use crate::figures::Figures;
use crate::forwards::Forwards;
use crate::hypervisor::Guest;
use crate::ids::{ClusterId, Incarnation, NodeId, Revision, Ticket};
use crate::input::Input;
use crate::join::Join;
use crate::key::{Credentials, NO_INVITE};
use crate::level::Level;
use crate::member::Peer;
use crate::message::{Body, Message};
use crate::notes::Note;
use crate::open::OpenError;
use crate::probes::{Probe, Probes};
use crate::request::{Consistency, Request};
use crate::rng::Rng;
use crate::state::State;
use crate::stored::{Identity, Membership, Stored};
use crate::time::{Duration, Now, Time};
use senders::refuse_wrong_incarnation;

/// How long a node that shuts down tries to transfer leadership.
const SHUTDOWN_MAX: Duration = Duration::from_secs(3);
/// A turn that comes so long after its deadline is noted.
const LATE: Duration = Duration::from_secs(1);
/// How many times in one turn a message of a node to itself may cause another one.
const LOOPBACK_ROUNDS_MAX: u32 = 16;

/// The answer to a member of another cluster. It learns from the sender's cluster why it gets no help.
///
/// This is no refusal, because the host may join this cluster before the answer arrives.
const NO_MEMBER_OF_YOURS: Body = Body::NotLeader { leader: None, members: Vec::new() };

/// A member of the cluster as a plain value.
#[derive(Debug)]
pub struct Node {
    me: Me,
    controller: Controller,
    agent: Agent,
    join: Join,
    forwards: Forwards,
    /// The time at which the node stops trying to transfer leadership. None if it is not shutting
    /// down.
    shut_down_by: Option<Time>,
    /// The node has not had a turn yet, so committed entries on its disk are not applied.
    fresh: bool,
    now: Now,
}

impl Node {
    /// Opens a node on the content of its disk. All its random numbers come from `seed`. In
    /// production, each process needs another seed.
    ///
    /// # Errors
    /// The disk belongs to another node, is corrupt or newer than this version, or the
    /// configuration is invalid.
    pub fn open(config: NodeConfig, seed: u64, stored: Stored, now: Now) -> Result<Self, OpenError> {
        config.validate()?;
        let mut rng = Rng::new(seed, config.id.0);
        let process = rng.u64();
        let fresh_identity =
            Identity { cluster: ClusterId(0), node: config.id, incarnation: Incarnation(rng.u64().max(1)) };
        let identity = stored.identity.unwrap_or(fresh_identity);
        if identity.node != config.id {
            return Err(OpenError::WrongNode { stored: identity.node, configured: config.id });
        }
        let probes = probes_on_disk(&stored);
        let agent = Agent::open(stored.agent.clone(), process, now.boot);
        let join = Join::new(identity.cluster == ClusterId(0), now.boot);
        let raft_rng = Rng::new(rng.u64(), 0);
        let own = config.feature_level;
        let controller =
            Controller::open(&config, stored, raft_rng, now.boot).map_err(|failure| match failure {
                OpenFailure::Corrupt(reason) => OpenError::Corrupt { reason },
                OpenFailure::BelowLevel(cluster) => OpenError::BelowLevel { cluster, own },
            })?;
        let me = Me::new(config, identity, process, probes);
        let forwards = Forwards::default();
        Ok(Self { me, controller, agent, join, forwards, shut_down_by: None, fresh: true, now })
    }

    /// The node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.me.identity.node
    }

    /// The identity of the node's disk. Its cluster is 0 until the node has joined one.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.me.identity
    }

    /// The state of consensus on this node.
    #[must_use]
    pub fn consensus(&self) -> ConsensusView {
        self.controller.view()
    }

    /// The figures of the node for monitoring, at the time `now`.
    #[must_use]
    pub fn figures(&self, now: Time) -> Figures {
        let lease_left = self.lease_end().map_or(Duration::ZERO, |end| end.since(now));
        Figures::of(self.me.identity, &self.controller, self.leader(), lease_left, now)
    }

    /// The replicated state, if the node has a replica.
    #[must_use]
    pub fn state(&self) -> Option<&State> {
        self.controller.state()
    }

    /// The members of the Raft group, as of the last applied entry.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.controller.membership()
    }

    /// The term of the log entry at `index`, if it is in memory.
    #[must_use]
    pub fn log_term(&self, index: u64) -> Option<u64> {
        self.controller.log_term(index)
    }

    /// The content of the log entry at `index`, if it is in memory.
    #[must_use]
    pub fn log_data(&self, index: u64) -> Option<&[u8]> {
        self.controller.log_data(index)
    }

    /// The revision of the node's replica, or 0 without one. The cluster's revision is at least as
    /// high, so it can serve as [`RequestId::born`](crate::ids::RequestId::born).
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.controller.revision().unwrap_or_default()
    }

    /// The newest feature level that the node knows.
    #[must_use]
    pub fn level(&self) -> Level {
        self.me.config.feature_level
    }

    /// The end of the agent's lease, if it has one.
    #[must_use]
    pub fn lease_end(&self) -> Option<Time> {
        self.agent.lease_end()
    }

    /// The revision of the agent's current assignments.
    #[must_use]
    pub fn assignments_revision(&self) -> Revision {
        self.agent.assignments_revision()
    }

    /// The runs that may be alive on this host, as far as a leader has assigned them to this process.
    pub fn guests(&self) -> impl Iterator<Item = &Arc<Guest>> {
        self.agent.guests()
    }

    /// The rare situations that the node has reached.
    #[must_use]
    pub fn probes(&self) -> Probes {
        self.me.probes
    }

    /// Whether the cluster has accepted the node as a member since the node opened.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        self.join.is_done()
    }

    /// The time at which the node needs [`Input::Wake`], unless it gets another input before.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.me.required_level.is_some() {
            return None;
        }
        if self.fresh {
            return Some(self.now.boot);
        }
        const NEVER: Time = Time(u64::MAX);
        let first = self.timers().iter().fold(NEVER, |first, timer| first.min(timer.unwrap_or(NEVER)));
        (first < NEVER).then_some(first)
    }

    /// Everything that happens because time passes.
    fn timers(&self) -> [Option<Time>; 13] {
        let is_member = self.join.is_member(&self.me);
        let (agent, controller) = (&self.agent, &self.controller);
        let must_end_runs = agent.must_end_runs();
        let member = |time: Option<Time>| time.filter(|_| is_member);
        let host = |time: Option<Time>| time.filter(|_| is_member || must_end_runs);
        [
            // The node
            self.join.next_request().filter(|_| !must_end_runs),
            self.forwards.next_expiry(),
            self.shut_down_by,
            // The host
            member(Some(agent.next_heartbeat())).filter(|_| !must_end_runs),
            member(agent.lease_end()),
            host(Some(agent.next_list())),
            host(agent.next_retry()),
            // Consensus
            member(controller.next_tick()),
            member(controller.next_snapshot_repeat()),
            member(controller.next_snapshot_part()),
            // The leader
            member(controller.next_maintenance()),
            member(controller.next_lease_check()),
            member(controller.next_confirmation()),
        ]
    }

    fn set_clock(&mut self, now: Now, out: &mut Effects) {
        let lasted = now.boot.since(self.now.boot);
        let is_late = lasted > LATE && self.deadline().is_some_and(|due| now.boot.since(due) > LATE);
        self.now = Now { boot: self.now.boot.max(now.boot), wall: now.wall };
        if is_late && !self.fresh {
            Context { now: self.now, me: &mut self.me, out }.note(Note::StoodStill { lasted });
        }
    }

    /// Processes one input.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Effects) {
        self.set_clock(now, out);
        if self.me.required_level.is_some() {
            return;
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        self.controller.advance_clock(ctx);
        match input {
            Input::Deliver(message, credentials) => self.deliver(*message, credentials, out),
            Input::Request { ticket, caller, request } => self.request(ticket, caller, *request, out),
            Input::HypervisorDone { op, result } => self.agent.completed(op, result, ctx),
            Input::HypervisorEvent { run, event } => self.agent.happened(run, &event, ctx),
            Input::HealthChecked { run, result } => self.agent.health_checked(run, result, ctx),
            Input::HypervisorFound { name } => self.join.offer(&name, ctx),
            Input::DisksMeasured(disks) => self.agent.disks_measured(disks, ctx),
            Input::Discovered { members } if !self.join.is_member(ctx.me) => {
                self.join.add_discovered(members, ctx);
            }
            Input::Discovered { .. } | Input::Wake => {}
            Input::Disconnected { node } => {
                self.controller.disconnected(node, ctx);
                self.agent.disconnected(node);
            }
            Input::ShutDown => self.shut_down_by = Some(self.now.boot + SHUTDOWN_MAX),
        }
    }

    /// Ends a turn. Everything that the turn's inputs caused becomes one batch of effects.
    pub fn settle(&mut self, now: Now, out: &mut Effects) {
        self.settle_turn(now, out);
        self.me.listed_bytes = 0;
    }

    fn settle_turn(&mut self, now: Now, out: &mut Effects) {
        self.set_clock(now, out);
        let is_first = std::mem::take(&mut self.fresh);
        let (leader, is_replica_outdated) = (self.leader(), self.is_replica_outdated());
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        self.forwards.expire(leader, ctx);
        self.controller.advance_clock(ctx);
        if !self.agent.must_end_runs() {
            let is_served = self.agent.is_served(ctx.now.boot);
            let replica = self.controller.state().filter(|_| !is_replica_outdated);
            self.join.advance(ctx, self.agent.members(), replica, leader, is_served);
        }
        for _ in 0..LOOPBACK_ROUNDS_MAX {
            if self.me.required_level.is_some() {
                break;
            }
            let ctx = &mut Context { now: self.now, me: &mut self.me, out };
            self.controller.settle(ctx);
            if self.join.is_member(ctx.me) || self.agent.must_end_runs() {
                if let Some(silent_for) = self.agent.silence_at_lease_end(ctx.now.boot) {
                    self.controller.note_missing_votes(silent_for, ctx);
                }
                self.agent.advance(self.controller.leader(), ctx);
            }
            let messages = std::mem::take(&mut self.me.loopback);
            if messages.is_empty() {
                break;
            }
            // The first node of a restored cluster invites itself.
            let key = self.me.config.host.key();
            let own = Credentials { key, invited_by: key };
            for message in messages {
                self.deliver(message, own, out);
            }
        }
        if !self.agent.must_end_runs()
            && let Some(reason) = self.join.refusal.take()
        {
            // The process ends now, and nobody else would end the host's VMs.
            out.events.push(Event::Refused { reason });
        }
        if let Some(cluster) = self.me.required_level {
            // The node may not understand what the cluster does. This turn and all later ones have
            // no effect, as if the process had ended before. The caller must end it.
            *out = Effects::default();
            return out.events.push(Event::BelowLevel { cluster, own: self.level() });
        }
        self.correct_directory(is_first, out);
        self.continue_shutdown(out);
        self.controller.end_turn(&mut Context { now: self.now, me: &mut self.me, out });
    }

    /// Asserts the invariants of the node.
    pub fn check(&self) {
        self.controller.check();
        self.agent.check();
        assert!(self.forwards.len() <= self.me.config.limits.forwards_max, "invariant: forwards are bounded");
        assert!(self.me.loopback.len() <= 64, "invariant: a turn leaves few messages to itself");
    }

    fn deliver(&mut self, message: Message, credentials: Credentials, out: &mut Effects) {
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        let Message { cluster, from, incarnation, body } = message;
        if body.level() > ctx.level() {
            // With `--feature-level`, the node behaves like the older version, which could not
            // decode the message.
            return;
        }
        let peer = Peer { node: from, incarnation };
        if let Body::Join(spec) = body {
            return self.asked_to_join(cluster, peer, *spec, credentials, out);
        }
        // The answer to a heartbeat of a version without keys is that the cluster needs a newer one.
        let is_outdated = matches!(&body, Body::Heartbeat(heartbeat) if heartbeat.level < Level::KEYS);
        if !is_outdated && !self.has_right_key(from, credentials) {
            return self.me.probes.hit(Probe::WrongKey);
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        let is_member = self.join.is_member(ctx.me);
        if is_member && cluster != ctx.me.identity.cluster {
            return self.met_another_cluster(cluster, peer, &body, out);
        }
        if is_member && refuse_wrong_incarnation(&self.controller, &self.agent, peer, ctx) {
            return;
        }
        let is_stranger = match is_member {
            true => self.is_stranger(from, &body),
            // A late answer of another cluster must not decide where the node joins.
            false => {
                let wanted = self.me.config.cluster;
                !self.join.may_answer(from, &self.me) || wanted.is_some_and(|wanted| wanted != cluster)
            }
        };
        if is_stranger {
            return self.me.probes.hit(Probe::MessageOfStranger);
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if let Err(reason) = body.validate() {
            return ctx.report_invalid(from, reason);
        }
        if !is_member {
            if let Body::Joined { members } = &body
                && cluster != ClusterId(0)
            {
                self.agent.replace_members(members.clone(), Revision(0), ctx);
            }
            return self.join.answered(cluster, from, body, ctx);
        }
        let body = self.refusal_in_redirect(from, &body).unwrap_or(body);
        // A faulty member could name more members, and refuse this one in their names.
        if matches!(body, Body::Refused { .. }) && self.is_unconfirmed(from) {
            return;
        }
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match body {
            Body::Raft(message) => self.controller.raft_message(from, *message, ctx),
            Body::SnapshotChunk(chunk) => self.controller.snapshot_chunk(from, chunk, ctx),
            Body::SnapshotAck { index, term, offset } => {
                self.controller.snapshot_acknowledged(from, (index, term, offset), ctx);
            }
            Body::Forward { ticket, caller, request } => {
                let requester = Requester { caller, reply_to: ReplyTo::Member { node: from, ticket } };
                self.forwarded_request(requester, *request, out);
            }
            Body::Forwarded { ticket, reply } => self.forwards.answered(from, ticket, *reply, ctx),
            Body::Heartbeat(heartbeat) => match self.controller.as_leader() {
                Some(mut leader) => leader.heartbeat(from, &heartbeat, ctx),
                None => self.point_to_leader(peer, out),
            },
            Body::HeartbeatAck(ack) => self.agent.acknowledged(from, *ack, ctx),
            Body::NotLeader { leader, members } => {
                self.agent.merge_members(peer, members, ctx);
                self.agent.not_leader(from, leader, ctx.now.boot);
                self.join.answered(cluster, from, Body::NotLeader { leader, members: Vec::new() }, ctx);
                self.redirected(leader, out);
            }
            Body::WakeUp => self.agent.woken_up(),
            // A cluster removes neither its leader nor its only voter.
            Body::Refused { .. } if self.controller.is_leader() || self.controller.voters() == [ctx.id()] => {
            }
            body @ (Body::Joined { .. } | Body::Refused { .. }) => {
                if let Body::Joined { members } = &body {
                    self.agent.merge_members(peer, members.clone(), ctx);
                }
                self.join.answered(cluster, from, body, ctx);
                if self.join.refusal.is_some() && self.join.is_member(ctx.me) {
                    self.agent.end_runs(ctx);
                }
            }
            Body::Join(_) => unreachable!("handled above"),
        }
    }

    /// Processes a message of a member of another cluster. After a restore, two clusters may know the
    /// same hosts.
    fn met_another_cluster(&mut self, cluster: ClusterId, peer: Peer, body: &Body, out: &mut Effects) {
        let is_known = self.lists(peer.node);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match body {
            Body::Heartbeat(_) => ctx.answer_peer(peer, NO_MEMBER_OF_YOURS),
            Body::NotLeader { .. }
                if is_known && ctx.me.invalid_messages.count(peer.node, ctx.now.boot).is_some() =>
            {
                ctx.event(Event::OtherCluster { from: peer.node, cluster });
            }
            _ => {}
        }
    }

    fn asked_to_join(
        &mut self,
        cluster: ClusterId,
        peer: Peer,
        spec: HostSpec,
        credentials: Credentials,
        out: &mut Effects,
    ) {
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if !self.join.is_member(ctx.me) {
            return;
        }
        if cluster != ClusterId(0) && cluster != ctx.me.identity.cluster {
            return ctx.answer_peer(peer, NO_MEMBER_OF_YOURS);
        }
        if refuse_wrong_incarnation(&self.controller, &self.agent, peer, ctx) {
            return;
        }
        if let Some(mut leader) = self.controller.as_leader() {
            return leader.join(peer, spec, credentials, ctx);
        }
        let needs_invite = self.recorded_key(self.id()).is_some() && !self.lists(peer.node);
        if needs_invite && credentials.invited_by.is_none() {
            if cluster != ClusterId(0) && !self.is_served_as_worker() {
                // This node may have missed that the sender joined. A current replica has refused removed members above.
                return;
            }
            // The answer below would show a stranger the addresses of all members.
            let ctx = &mut Context { now: self.now, me: &mut self.me, out };
            return ctx.answer_peer(peer, Body::Refused { reason: NO_INVITE.into(), below: None });
        }
        // Anybody can sign an invite. Only the leader refuses it, because this node may not know all members.
        if !needs_invite || self.members().iter().any(|member| member.key == credentials.invited_by) {
            self.point_to_leader(peer, out);
        }
    }

    fn point_to_leader(&mut self, peer: Peer, out: &mut Effects) {
        let (leader, members) = (self.other_leader(), self.members());
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        ctx.answer_peer(peer, Body::NotLeader { leader, members });
    }

    fn forwarded_request(&mut self, requester: Requester, request: Request, out: &mut Effects) {
        let is_removed = self.is_user_of_removed_host(requester.caller);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        match self.controller.as_leader() {
            _ if is_removed => ctx.answer(requester, Err(RequestError::UnknownCaller)),
            Some(mut leader) => leader.request(requester, request, ctx),
            None => {
                ctx.hit(Probe::ForwardedToNonLeader);
                ctx.answer(requester, Err(RequestError::NoLeader));
            }
        }
    }

    fn request(&mut self, ticket: Ticket, caller: Caller, request: Request, out: &mut Effects) {
        let leader = self.other_leader();
        let requester = Requester { caller: Some(caller), reply_to: ReplyTo::Local(ticket) };
        let has_roles = self.recorded_key(self.id()).is_some();
        let is_removed = self.is_user_of_removed_host(requester.caller);
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        if is_removed {
            return ctx.answer(requester, Err(RequestError::UnknownCaller));
        }
        if request.level() > ctx.level() {
            let (own, held_back_by) = (ctx.level(), vec![ctx.id()]);
            return refuse_below_level(&request, own, held_back_by, requester, ctx);
        }
        if !has_roles && !caller.is_trusted() {
            // Another member may have an older version, and would permit everything.
            let (what, needs) = ("access for others than admins".into(), Level::PEOPLE);
            let error =
                RequestError::BelowLevel { what, needs, level: Level::FIRST, held_back_by: Vec::new() };
            return ctx.answer(requester, Err(error));
        }
        if let Request::Read { read, consistency: Consistency::Stale } = &request
            && self.controller.is_replica()
        {
            let reply = self.controller.read(requester.caller, read, ctx);
            return ctx.answer(requester, reply);
        }
        if let Request::Backup { from } = request {
            return self.controller.back_up(requester, from, ctx);
        }
        if let Some(mut leader) = self.controller.as_leader() {
            return leader.request(requester, request, ctx);
        }
        let Some(leader) = leader else {
            ctx.hit(Probe::NoLeaderKnown);
            return ctx.answer(requester, Err(RequestError::NoLeader));
        };
        let (state, acknowledged) = (self.controller.state(), ctx.me.cluster_level);
        let level = state.map(|state| state.level).max(acknowledged).unwrap_or(Level::FIRST);
        if request.level() > level {
            if !self.controller.is_replica() && !self.agent.is_served(ctx.now.boot) {
                // The node has just joined or started, and will soon know the cluster's level.
                return ctx.answer(requester, Err(RequestError::NoLeader));
            }
            // An older leader could not decode the request, and would not answer.
            let held_back_by = match state {
                Some(state) => state.hosts_below(request.level()).take(RequestError::HOSTS_MAX).collect(),
                None if acknowledged.is_none() => vec![leader],
                None => Vec::new(),
            };
            return refuse_below_level(&request, level, held_back_by, requester, ctx);
        }
        self.forwards.send(leader, ticket, (caller, request), ctx);
    }

    fn other_leader(&self) -> Option<NodeId> {
        self.leader().filter(|leader| *leader != self.me.identity.node)
    }

    /// The leader according to consensus, or else to the last answer that the agent received.
    fn leader(&self) -> Option<NodeId> {
        self.controller.leader().or(self.agent.leader(self.now.boot))
    }

    /// Transfers leadership before the process ends, then reports that it may end.
    fn continue_shutdown(&mut self, out: &mut Effects) {
        let Some(shut_down_by) = self.shut_down_by else { return };
        let ctx = &mut Context { now: self.now, me: &mut self.me, out };
        let alone = self.controller.voters().iter().all(|voter| *voter == ctx.id());
        let is_transferring = self.controller.is_transferring();
        match self.controller.as_leader().filter(|_| !alone && shut_down_by > self.now.boot) {
            None => {
                self.shut_down_by = None;
                ctx.event(Event::ReadyToShutDown);
            }
            Some(_) if is_transferring => {}
            Some(mut leader) => {
                let _ = leader.transfer_leadership(None, ctx);
                self.controller.settle(ctx);
            }
        }
    }
}

/// Answers a request that needs a higher feature level than that of this node or of the cluster.
fn refuse_below_level(
    request: &Request,
    level: Level,
    held_back_by: Vec<NodeId>,
    requester: Requester,
    ctx: &mut Context<'_>,
) {
    ctx.hit(Probe::RequestBelowLevel);
    let (what, needs) = (request.newest_part().into(), request.level());
    ctx.answer(requester, Err(RequestError::BelowLevel { what, needs, level, held_back_by }));
}

/// The rare situations that the content of the disk shows.
fn probes_on_disk(stored: &Stored) -> Probes {
    let mut probes = Probes::default();
    if stored.entries.last().is_some_and(|last| last.index > stored.hard_state.commit) {
        probes.hit(Probe::ReopenedWithTail);
    }
    if stored.snapshot.as_ref().is_some_and(|snapshot| !snapshot.membership.voters_outgoing.is_empty()) {
        probes.hit(Probe::ReopenedInJoint);
    }
    probes
}
