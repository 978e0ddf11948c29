//! Rules for the turns of a single process: given these inputs at this time, it must do this, and not that.
//!
//! The other checkers judge results, and a cluster hides many mistakes by trying again. These rules see a step that
//! is late, early or needless. They use the host's own clock, so they hold during every fault.

mod chunks;
mod directory;
mod disk_space;
mod elections;
mod followers;
mod forwards;
mod health;
mod heartbeats;
mod invites;
mod leader;
mod lives;
mod maintenance;
mod notes;
mod orders;
mod outcomes;
mod persistence;
mod quorum;
mod readiness;
mod refusals;
mod replies;
mod restarts;
mod service;
mod shutdown;
mod spec_queue;
mod stale_reads;
mod stalled;
mod status;
mod stops;
mod transfers;
mod votes;
mod work;

use std::collections::BTreeSet;

use blixard_node::Node;
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::effects::Event;
use blixard_node::hypervisor::{HypervisorRequest, Run};
use blixard_node::ids::{NodeId, OpId, Ticket, VmId};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Heartbeat, HeartbeatAck, Message};
use blixard_node::notes::Noted;
use blixard_node::request::{Reply, Response};
use blixard_node::state::Vm;
use blixard_node::stored::{Stored, WriteBatch};
use blixard_node::time::{Duration, Time};
pub(crate) use persistence::{Persistence, apply, end_of_log};
pub(crate) use shutdown::TRANSFER_MAX;

use super::{Checkers, Finding, model};
use crate::backends::network::Sent;

/// Whether the replies or messages of a turn tell a client that leadership is being transferred.
pub(crate) fn accepts_transfer<'a>(
    replies: &'a [(Ticket, Reply)],
    sent: impl Iterator<Item = &'a Message>,
) -> bool {
    let forwarded = sent.filter_map(|message| match &message.body {
        Body::Forwarded { reply, .. } => Some(&**reply),
        _ => None,
    });
    let mut replies = replies.iter().map(|(_, reply)| reply).chain(forwarded);
    replies.any(|reply| matches!(reply, Ok(Response::Transferring { .. })))
}

/// A complete turn, with all its effects but early appends.
pub(crate) struct Turn<'a> {
    /// The time on the host's clock when the turn began.
    pub(crate) now: Time,
    pub(crate) node: &'a Node,
    /// The node has led in one term before and after the turn.
    pub(crate) leads_on: bool,
    /// The time at which the node wants its next turn.
    pub(crate) wakes_at: Option<Time>,
    /// The runs that have run undisturbed since before the turn.
    pub(crate) running: &'a [Run],
    pub(crate) notes: &'a [Noted],
    pub(crate) written: Option<&'a WriteBatch>,
    pub(crate) events: &'a [Event],
    pub(crate) sent: &'a [Sent],
    pub(crate) replies: &'a [(Ticket, Reply)],
    pub(crate) orders: &'a [(OpId, HypervisorRequest)],
    /// The view of the whole cluster.
    pub(crate) cluster: &'a Checkers,
    /// The node IDs under which damaged messages were sent.
    pub(crate) faulty: &'a BTreeSet<NodeId>,
}

/// A rule, with its memory of earlier turns.
trait Rule: std::fmt::Debug {
    /// The next turn has this input.
    fn input(&mut self, _now: Time, _input: &Input) {}

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding>;
}

/// All rules for one process.
#[derive(Debug)]
pub(crate) struct TurnRules {
    config: NodeConfig,
    rules: [Box<dyn Rule>; 10],
    /// Rules for small steps. A violation often has a greater cause or effect, which explains it better.
    fine_rules: [Box<dyn Rule>; 17],
    lives: lives::Lives,
    /// The term in which the node led after its last turn.
    led: Option<u64>,
    /// The time on the host's clock when the newest turn began.
    pub(crate) began: Time,
}

impl TurnRules {
    /// The rules for a process that has found `stored` on its disk, at the time `now`.
    pub(crate) fn new(config: NodeConfig, stored: &Stored, now: Time) -> Self {
        let rules: [Box<dyn Rule>; _] = [
            Box::<disk_space::DiskSpace>::default(),
            Box::<health::Health>::default(),
            Box::<leader::Leader>::default(),
            Box::<elections::Elections>::default(),
            Box::<orders::Orders>::default(),
            Box::new(replies::Replies::new(stored, &config)),
            Box::<restarts::Restarts>::default(),
            Box::<shutdown::Shutdown>::default(),
            Box::<status::Status>::default(),
            Box::new(work::Work::new(stored)),
        ];
        let fine_rules: [Box<dyn Rule>; _] = [
            Box::<chunks::Chunks>::default(),
            Box::new(invites::Invites::new(stored)),
            Box::<directory::Directory>::default(),
            Box::new(heartbeats::Heartbeats::new(stored, &config)),
            Box::<maintenance::Maintenance>::default(),
            Box::<followers::Followers>::default(),
            Box::<forwards::Forwards>::default(),
            Box::<notes::Notes>::default(),
            Box::<outcomes::Outcomes>::default(),
            Box::<quorum::Quorum>::default(),
            Box::<readiness::Readiness>::default(),
            Box::<refusals::Refusals>::default(),
            Box::<service::Service>::default(),
            Box::<stale_reads::StaleReads>::default(),
            Box::<stops::Stops>::default(),
            Box::<transfers::Transfers>::default(),
            Box::new(votes::Votes::new(now)),
        ];
        Self { config, rules, fine_rules, lives: lives::Lives::default(), led: None, began: Time(0) }
    }

    pub(crate) fn begin<'a>(&mut self, now: Time, inputs: impl Iterator<Item = &'a Input>) {
        self.began = now;
        for input in inputs {
            self.rules.iter_mut().chain(&mut self.fine_rules).for_each(|rule| rule.input(now, input));
            self.lives.input(now, input);
        }
    }

    /// Returns [`Turn::leads_on`]. It must be called once for each turn.
    pub(crate) fn follow_term(&mut self, node: &Node) -> bool {
        let log = node.consensus();
        let before = std::mem::replace(&mut self.led, log.is_leader.then_some(log.term));
        log.is_leader && before == self.led
    }

    /// Returns [`Turn::running`].
    pub(crate) fn running(&self) -> Vec<Run> {
        self.lives.running().collect()
    }

    /// Checks the rules for small steps.
    pub(crate) fn end_fine(&mut self, turn: &Turn<'_>) -> Result<(), Finding> {
        self.lives.turn(turn, &self.config)?;
        self.fine_rules.iter_mut().try_for_each(|rule| rule.turn(turn, &self.config))
    }

    pub(crate) fn end(&mut self, turn: &Turn<'_>) -> Result<(), Finding> {
        self.rules.iter_mut().try_for_each(|rule| rule.turn(turn, &self.config))
    }
}

/// The time after a lease began until its host may be marked lost, on the leader's clock.
fn lost_after(settings: &Settings) -> Duration {
    let wait = (settings.lease_ttl.0 + settings.kill_grace.0).max(settings.earlier_lease.0);
    Duration(wait + wait / 1_000_000 * u64::from(settings.clock_drift_ppm))
}

impl Turn<'_> {
    /// Whether the process wants no turn until after `due`. Without this question, a missing timer would not show:
    /// another input causes a turn, which does the work before a rule looks.
    fn sleeps_past(&self, due: Time) -> bool {
        self.wakes_at.is_none_or(|at| at > due.max(self.now))
    }

    /// Whether the node has applied an entry of its term.
    fn is_up_to_date(&self) -> bool {
        let log = self.node.consensus();
        self.node.log_term(log.applied) == Some(log.term)
    }

    /// Whether the node is up to date, and has applied its whole log.
    fn is_idle(&self) -> bool {
        let log = self.node.consensus();
        log.applied == log.last_index && self.is_up_to_date()
    }

    /// Whether a leader has certainly accepted a message of this turn as that of a member.
    fn accepts(&self, Message { cluster, from, incarnation, .. }: &Message, by: &Credentials) -> bool {
        let Some(state) = self.node.state().filter(|_| self.is_up_to_date() && !self.has_applied()) else {
            return false;
        };
        let known = state.hosts.get(from).map(|host| (state.cluster, host.incarnation, host.spec.key()));
        self.is_honest(*from) && by.key.is_some() && known == Some((*cluster, *incarnation, by.key))
    }

    fn is_honest(&self, node: NodeId) -> bool {
        !self.faulty.contains(&node)
    }

    /// The term and the context of each Raft message of a type that was sent, except rejections.
    fn sent_raft(&self, kind: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.sent.iter().filter_map(move |sent| match &sent.message.body {
            Body::Raft(raft) if raft.get_msg_type() as u64 == kind && !raft.reject => {
                Some((raft.term, &raft.context[..]))
            }
            _ => None,
        })
    }

    fn heartbeats(&self) -> impl Iterator<Item = (NodeId, &Heartbeat)> {
        self.sent.iter().filter_map(|sent| match &sent.message.body {
            Body::Heartbeat(heartbeat) => Some((sent.to, heartbeat)),
            _ => None,
        })
    }

    /// The answers to the heartbeats of honest hosts.
    fn acks(&self) -> impl Iterator<Item = (NodeId, &HeartbeatAck)> {
        self.sent.iter().filter_map(|sent| match &sent.message.body {
            Body::HeartbeatAck(ack) if self.is_honest(sent.to) => Some((sent.to, &**ack)),
            _ => None,
        })
    }

    /// Reports the first of `rules` that is broken.
    fn first_wrong(&self, property: &'static str, rules: &[(bool, &str)]) -> Result<(), Finding> {
        rules.iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, what)| self.wrong(property, what))
    }

    /// A violation. `what` continues a sentence that begins with the host.
    fn wrong(&self, property: &'static str, what: impl std::fmt::Display) -> Result<(), Finding> {
        let node = self.node.id();
        Err(Finding::new(property, format!("host {} {what}", node.0)).nodes([node]))
    }

    /// The same for a sentence that begins with a VM and its host.
    fn wrong_vm(
        &self,
        property: &'static str,
        vm: VmId,
        what: impl std::fmt::Display,
    ) -> Result<(), Finding> {
        let node = self.node.id();
        Err(Finding::new(property, format!("on host {} {what}", node.0)).nodes([node]).vm(vm))
    }

    /// A VM in the newest state of the cluster, if that is known.
    fn vm(&self, vm: VmId) -> Option<&Vm> {
        self.cluster.policies.vm(vm).filter(|_| self.cluster.replay.is_current() && !self.cluster.is_restored)
    }

    /// The VM of a run that should have run here since it was assigned. The agent can know nothing else about it.
    fn unchanged(&self, run: Run) -> Option<&Vm> {
        let is_here = |vm: &&Vm| vm.assigned == Some((self.node.id(), run.epoch)) && model::should_run(vm);
        self.vm(run.vm).filter(is_here).filter(|_| self.cluster.policies.is_unchanged(run.vm))
    }

    fn has_applied(&self) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Applied { .. } | Event::Restored { .. }))
    }
}
