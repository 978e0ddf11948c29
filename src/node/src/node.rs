//! The node. It passes inputs on to its parts and collects their effects.

mod checkpoint;
mod directory;
mod messages;
mod requests;
mod senders;

use std::sync::Arc;

use crate::agent::Agent;
use crate::config::NodeConfig;
use crate::context::{Context, Me};
use crate::controller::{ConsensusView, Controller, OpenFailure};
use crate::effects::{Effects, Event};
use crate::figures::Figures;
use crate::forwards::Forwards;
use crate::hypervisor::Guest;
use crate::ids::{ClusterId, Incarnation, NodeId, Revision};
use crate::input::Input;
use crate::join::Join;
use crate::key::Credentials;
use crate::level::Level;
use crate::notes::Note;
use crate::open::OpenError;
use crate::probes::{Probe, Probes};
use crate::rng::Rng;
use crate::state::State;
use crate::stored::{Identity, Membership, Stored};
use crate::time::{Duration, Now, Time};

/// How long a node that shuts down tries to transfer leadership.
const SHUTDOWN_MAX: Duration = Duration::from_secs(3);
/// A turn that comes so long after its deadline is noted.
const LATE: Duration = Duration::from_secs(1);
/// How many times in one turn a message of a node to itself may cause another one.
const LOOPBACK_ROUNDS_MAX: u32 = 16;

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
    /// The voters that were asked to take over during the shutdown, the most recent one last.
    tried_successors: Vec<NodeId>,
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
        let (forwards, tried_successors) = (Forwards::default(), Vec::new());
        Ok(Self {
            me,
            controller,
            agent,
            join,
            forwards,
            shut_down_by: None,
            tried_successors,
            fresh: true,
            now,
        })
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
                let to = leader.best_successor(ctx.id(), &self.tried_successors);
                self.tried_successors.retain(|tried| Some(*tried) != to);
                self.tried_successors.extend(to);
                let _ = leader.transfer_leadership(to, ctx);
                self.controller.settle(ctx);
            }
        }
    }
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
