//! A leader's messages: heartbeats at their interval, a wake-up for each change of assignments, and a welcome only
//! for a host that is recorded as it has announced itself. The voters become fewer only if some of them leave.

use blixard_node::command::HostSpec;
use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::state::State;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};
use crate::backends::raft_types::{HEARTBEAT, type_of};
use crate::checkers::model::room::Room;

#[derive(Debug, Default)]
pub(super) struct Leader {
    /// The term and the last applied entry after the last turn, if the node led then.
    led: Option<(u64, u64)>,
    last_heartbeat: Time,
    /// The requests to join in this turn.
    joins: Vec<(NodeId, HostSpec)>,
}

impl Rule for Leader {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, _) = input
            && let Body::Join(spec) = &message.body
        {
            self.joins.push((message.from, HostSpec::clone(spec)));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        let (log, joins) = (turn.node.consensus(), std::mem::take(&mut self.joins));
        let before = std::mem::replace(&mut self.led, log.is_leader.then_some((log.term, log.applied)));
        let before = before.filter(|(term, _)| log.is_leader && *term == log.term);
        let Some(((_, applied), state)) = before.zip(turn.node.state()) else {
            self.last_heartbeat = turn.now;
            return Ok(());
        };
        self.heartbeats(turn, config)?;
        keeps_voters(turn, state)?;
        match &joins[..] {
            _ if turn.has_applied() => wake_ups(turn, state, applied),
            [(node, spec)] => welcome(turn, state, *node, spec),
            _ => Ok(()),
        }
    }
}

impl Leader {
    fn heartbeats(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        if turn.node.membership().voters.len() < 2
            || turn.sent.iter().any(|sent| type_of(&sent.message) == Some(HEARTBEAT))
        {
            self.last_heartbeat = turn.now;
        }
        let pause = turn.now.since(self.last_heartbeat);
        if pause > Duration(config.raft.tick.0 * (config.raft.heartbeat_ticks + 1)) {
            return turn.wrong("timing", format!("leads, but has sent no heartbeat for {pause}"));
        }
        Ok(())
    }
}

fn has_sent(turn: &Turn<'_>, to: NodeId, is_meant: fn(&Body) -> bool) -> bool {
    turn.sent.iter().any(|sent| sent.to == to && is_meant(&sent.message.body))
}

fn keeps_voters(turn: &Turn<'_>, state: &State) -> Result<(), Finding> {
    let members = turn.node.membership();
    let (old, new) = (members.voters_outgoing.len(), members.voters.len());
    let stays = |node| state.hosts.get(node).is_some_and(|host| !host.leaving);
    if new < old
        && old % 2 == 1
        && old as u64 <= state.settings.voters_max
        && members.voters_outgoing.iter().all(stays)
    {
        return turn
            .wrong("decisions", format!("goes from {old} voters to {new}, although none of them leaves"));
    }
    Ok(())
}

fn wake_ups(turn: &Turn<'_>, state: &State, since: u64) -> Result<(), Finding> {
    for (node, host) in &state.hosts {
        let has_news = host.assignments_revision.0 > since && !host.lost && !host.vms.is_empty();
        if has_news && *node != turn.node.id() && !has_sent(turn, *node, |body| *body == Body::WakeUp) {
            return turn
                .wrong("timing", format!("changed the assignments of host {} without waking it", node.0));
        }
    }
    Ok(())
}

fn welcome(turn: &Turn<'_>, state: &State, node: NodeId, offers: &HostSpec) -> Result<(), Finding> {
    if !has_sent(turn, node, |body| matches!(body, Body::Joined { .. })) {
        return Ok(());
    }
    let used = Room::of(state).used(node);
    let is_too_small = offers.capacity.vcpus < used.vcpus || offers.capacity.memory_mib < used.memory_mib;
    match state.hosts.get(&node).map(|host| &host.spec) {
        Some(known)
            if known.address == offers.address && (is_too_small || known.capacity == offers.capacity) =>
        {
            Ok(())
        }
        _ => turn.wrong("answers", format!("welcomed host {} without recording what it offers", node.0)),
    }
}
