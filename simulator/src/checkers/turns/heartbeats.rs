//! An agent's heartbeats: eight in each lease, one at once for news or a wake-up, and no more. If a member does not
//! answer, the agent tries another one.
//!
//! Heartbeats to the own node are not seen. So the rule compares only heartbeats with consecutive numbers.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::hypervisor::Run;
use blixard_node::ids::{ClusterId, Generation, Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::key::Key;
use blixard_node::message::{Body, Heartbeat};
use blixard_node::spec::Phase;
use blixard_node::stored::{AgentRecord, Stored};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

const PER_LEASE: u64 = 8;
/// The interval before the first lease.
const FIRST_EVERY: Duration = Duration::from_millis(500);
/// The longest time from a heartbeat to the one that a wake-up causes.
const WAKE_UP_GAP: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    last: Option<Last>,
    /// The number of other members on its disk. 0 while it must end its runs.
    others: usize,
    /// The shortest and the longest lease that it may have got.
    ttl: (Duration, Duration),
    /// The senders of the wake-ups in this turn.
    wake_ups: Vec<(ClusterId, NodeId, Incarnation, Option<Key>)>,
    has_message: bool,
    /// The time since which nothing has arrived, and how often the agent should have tried another member.
    silence: (Time, u32),
}

#[derive(Debug)]
struct Last {
    sequence: u64,
    at: Time,
    to: NodeId,
    phases: BTreeMap<(Run, Generation), Phase>,
    next_due: Time,
    is_next_late: bool,
}

fn others(record: &AgentRecord, me: NodeId) -> usize {
    let nodes: BTreeSet<_> =
        record.members.iter().map(|member| member.node).filter(|node| *node != me).collect();
    if record.must_end_runs { 0 } else { nodes.len() }
}

impl Rule for Heartbeats {
    fn input(&mut self, _: Time, input: &Input) {
        self.has_message |= matches!(input, Input::Deliver(..) | Input::Disconnected { .. });
        let Input::Deliver(message, credentials) = input else { return };
        match &message.body {
            Body::HeartbeatAck(ack) => self.may_get(ack.ttl.min(Duration::from_secs(86_400))),
            Body::WakeUp => {
                self.wake_ups.push((message.cluster, message.from, message.incarnation, credentials.key));
            }
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        if let Some(state) = turn.node.state() {
            self.may_get(state.settings.lease_ttl);
            self.may_get(state.settings.earlier_lease);
        }
        if let Some(record) = turn.written.and_then(|batch| batch.agent.as_ref()) {
            self.others = others(record, config.id);
            self.wake_ups.clear();
        }
        self.last.take_if(|_| self.others == 0);
        if std::mem::take(&mut self.has_message) || turn.node.consensus().leader.is_some() || self.others < 2
        {
            self.silence = (turn.now, 0);
        }
        if self.is_woken(turn)
            && let Some(last) = &mut self.last
        {
            last.next_due = last.next_due.min(last.at + WAKE_UP_GAP);
        }
        turn.heartbeats().try_for_each(|(to, heartbeat)| self.sent(turn, to, heartbeat))?;
        if let Some(last) = &mut self.last {
            last.is_next_late |= turn.sleeps_past(last.next_due);
        }
        Ok(())
    }
}

impl Heartbeats {
    pub(super) fn new(stored: &Stored, config: &NodeConfig) -> Self {
        Self {
            others: others(&stored.agent, config.id),
            ttl: (config.lease.ttl, config.lease.ttl),
            ..Self::default()
        }
    }

    fn may_get(&mut self, ttl: Duration) {
        if ttl > Duration::ZERO {
            self.ttl = (self.ttl.0.min(ttl), self.ttl.1.max(ttl));
        }
    }

    /// Whether the node has certainly accepted a wake-up. That is plain only for a worker.
    fn is_woken(&mut self, Turn { node, .. }: &Turn<'_>) -> bool {
        self.wake_ups.drain(..).any(|(cluster, from, incarnation, key)| {
            node.state().is_none()
                && cluster == node.identity().cluster
                && from != node.id()
                && node.members().iter().any(|member| {
                    (member.node, member.incarnation, member.key) == (from, Some(incarnation), key)
                })
        })
    }

    fn sent(
        &mut self,
        turn @ Turn { now, .. }: &Turn<'_>,
        to: NodeId,
        heartbeat: &Heartbeat,
    ) -> Result<(), Finding> {
        let (sequence, every) = (heartbeat.nonce.sequence, Duration(self.ttl.1.0 / PER_LEASE));
        let last = self.last.take().filter(|last| last.sequence + 1 == sequence);
        if last.as_ref().is_none_or(|last| last.to != to) {
            self.silence = (*now, 0);
        } else if now.since(self.silence.0) > Duration(every.max(FIRST_EVERY).0 / 2 * 5) {
            self.silence = (*now, self.silence.1 + 1);
        }
        let phases: BTreeMap<_, _> =
            heartbeat.reports.iter().map(|report| ((report.run, report.generation), report.phase)).collect();
        if let Some(last) = last {
            let has_news = phases.iter().any(|(run, new)| last.phases.get(run).is_some_and(|old| old != new));
            let is_early = now.since(last.at) < Duration(self.ttl.0.0 / PER_LEASE).min(FIRST_EVERY);
            let rules = [
                (last.is_next_late, "sent a heartbeat too late"),
                (has_news && !heartbeat.urgent, "kept the new phase of a VM for its next regular heartbeat"),
                (is_early && !heartbeat.urgent, "sends more heartbeats than it needs"),
                (self.silence.1 >= 3, "tries no other member, although this one does not answer"),
            ];
            turn.first_wrong("timing", &rules)?;
        }
        let next_due = *now + if turn.node.lease_end().is_some() { every } else { every.max(FIRST_EVERY) };
        self.last = (self.others > 0).then_some(Last {
            sequence,
            at: *now,
            to,
            phases,
            next_due,
            is_next_late: false,
        });
        Ok(())
    }
}
