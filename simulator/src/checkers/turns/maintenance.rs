//! Maintenance: a leader proposes each step in the turn in which it becomes due. It promotes only hosts that have
//! caught up, keeps a majority that answers, and transfers leadership only for a reason.

use std::collections::BTreeMap;

use blixard_node::codec::decode_conf_change;
use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::message::Body;
use blixard_node::notes::Note;
use blixard_node::state::State;
use blixard_node::stored::{EntryKind, LogEntry};
use blixard_node::time::{Duration, Time};

use super::stalled::Stalled;
use super::{Finding, Rule, Turn, lost_after};
use crate::backends::raft_types::{ADD, APPEND_RESPONSE, HEARTBEAT_RESPONSE, REMOVE, TIMEOUT_NOW, type_of};
use crate::checkers::duties;

/// A host that lacks more entries has not caught up.
const LAG_MAX: u64 = 128;
/// A leader waits at most this long for learners without a log before it tries another host.
const LEARNER_WAIT_MAX: Duration = Duration::from_secs(62);
/// With so many learners, it need not try another host.
const LEARNERS_MAX: usize = 8;
/// The time that a leader has to repeat a proposal that its log has not accepted.
const RETRY_MAX: Duration = Duration::from_millis(150);

#[derive(Debug, Default)]
pub(super) struct Maintenance {
    /// The leader has had a reason to transfer leadership. It accepts no proposals meanwhile.
    may_transfer: bool,
    shuts_down: bool,
    /// The voter that was last asked to take over during the shutdown, and when.
    successor: Option<(NodeId, Time)>,
    /// The learners if none of them has any log, and since when another host could be tried.
    empty_learners: Option<(Vec<NodeId>, Time)>,
    stalled: Stalled,
    /// For each available host: no lease began later.
    leased: BTreeMap<NodeId, Time>,
    /// For each term and follower: the highest index that may match, and the time of its last answer.
    answers: BTreeMap<(u64, NodeId), (u64, Time)>,
}

impl Rule for Maintenance {
    fn input(&mut self, now: Time, input: &Input) {
        match input {
            Input::ShutDown => self.shuts_down = true,
            Input::Deliver(message, _) => match &message.body {
                Body::Heartbeat(_) => drop(self.leased.entry(message.from).and_modify(|since| *since = now)),
                Body::Raft(raft)
                    if matches!(type_of(message), Some(APPEND_RESPONSE | HEARTBEAT_RESPONSE)) =>
                {
                    let (matched, at) = self.answers.entry((raft.term, message.from)).or_default();
                    (*matched, *at) = (if raft.reject { 0 } else { raft.index }.max(*matched), now);
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        if !turn.leads_on {
            self.may_transfer = false;
            self.leased.clear();
            self.empty_learners = None;
            self.stalled = Stalled::default();
        }
        self.may_transfer |=
            super::accepts_transfer(turn.replies, turn.sent.iter().map(|sent| &sent.message));
        let Some(state) = turn.node.state().filter(|_| turn.node.consensus().is_leader) else {
            return Ok(());
        };
        if !turn.leads_on || turn.has_applied() {
            self.follow(turn, state);
        }
        if !turn.leads_on {
            return Ok(());
        }
        let (answers, term) = (&self.answers, turn.node.consensus().term);
        self.stalled
            .turn(turn, state, |node| answers.get(&(term, node)).map_or(0, |(matched, _)| *matched))?;
        let appended = turn.written.iter().flat_map(|batch| &batch.append);
        appended
            .filter(|entry| entry.kind == EntryKind::Membership)
            .try_for_each(|entry| self.change(turn, entry, config))?;
        if self.may_transfer {
            return Ok(());
        }
        if self.shuts_down {
            return self.shutdown(turn, config);
        }
        if turn.sent_raft(TIMEOUT_NOW).next().is_some() {
            return turn.wrong("decisions", "transfers leadership without a reason");
        }
        self.learners(turn, state)?;
        if turn.is_idle() { self.idle(turn, state) } else { Ok(()) }
    }
}

impl Maintenance {
    fn follow(&mut self, turn: &Turn<'_>, state: &State) {
        let (me, keyring) = (turn.node.id(), &state.keyring);
        let lacks_key = keyring.newest > 0 && !keyring.copies.iter().any(|copy| copy.reader.node == me);
        self.may_transfer |= lacks_key || state.hosts.get(&me).is_none_or(|host| host.leaving);
        // A new leader may apply the loss and the return of a host in one turn.
        for noted in turn.notes {
            if let Note::Lost { host } = &noted.note {
                self.leased.remove(host);
            }
        }
        let watched =
            state.hosts.iter().filter(|(node, host)| !host.lost && host.incarnation.0 != 0 && **node != me);
        self.leased =
            watched.map(|(node, _)| (*node, self.leased.get(node).copied().unwrap_or(turn.now))).collect();
    }

    /// Checks that a leader that shuts down tries another voter after a failed transfer.
    fn shutdown(&mut self, turn: &Turn<'_>, NodeConfig { raft, id, .. }: &NodeConfig) -> Result<(), Finding> {
        let sent = turn.sent.iter().find(|sent| type_of(&sent.message) == Some(TIMEOUT_NOW));
        let Some(to) = sent.map(|sent| sent.to) else { return Ok(()) };
        let Some((last, since)) = self.successor.replace((to, turn.now)) else { return Ok(()) };
        // Within one transfer, an answer of the voter can repeat the message.
        let is_silent = self.answers.get(&(turn.node.consensus().term, to)).is_none_or(|(_, at)| *at < since);
        // A transfer to a voter that lags sends no such message, but takes an election timeout.
        let is_next = turn.now.since(since) < Duration(2 * raft.tick.0 * (raft.election_ticks - 1));
        let has_choice = turn.node.membership().voters.iter().any(|voter| ![*id, to].contains(voter));
        if last == to && is_silent && is_next && has_choice {
            return turn.wrong("decisions", format!("asks the silent host {} again to take over", to.0));
        }
        Ok(())
    }

    /// Checks that the leader does not wait for ever for learners, while it could try another host.
    fn learners(&mut self, turn: &Turn<'_>, state: &State) -> Result<(), Finding> {
        let (group, term) = (turn.node.membership(), turn.node.consensus().term);
        let is_empty =
            |node: &NodeId| self.answers.get(&(term, *node)).is_none_or(|(matched, _)| *matched == 0);
        let waits = (1..LEARNERS_MAX).contains(&group.learners.len()) && group.learners.iter().all(is_empty);
        let is_worker = |node| !group.voters.contains(node) && !group.learners.contains(node);
        let mut hosts =
            state.hosts.iter().filter(|(_, host)| !host.lost && !host.leaving).map(|(node, _)| node);
        let spare = waits.then(|| hosts.find(|node| is_worker(*node))).flatten();
        self.empty_learners.take_if(|(known, _)| spare.is_none() || *known != group.learners);
        let Some(spare) = spare.filter(|_| turn.is_idle()) else { return Ok(()) };
        let (_, since) = self.empty_learners.get_or_insert_with(|| (group.learners.clone(), turn.now));
        if turn.now.since(*since) > LEARNER_WAIT_MAX {
            return turn.wrong(
                "timing",
                format!("waits for learners without a log, and does not try host {}", spare.0),
            );
        }
        Ok(())
    }

    /// Checks a membership change that the leader has proposed in this turn.
    fn change(
        &self,
        turn: &Turn<'_>,
        entry: &LogEntry,
        NodeConfig { raft, id, .. }: &NodeConfig,
    ) -> Result<(), Finding> {
        let (Ok(change), log) = (decode_conf_change(&entry.data), turn.node.consensus()) else {
            return Ok(());
        };
        let [added, removed] = [ADD, REMOVE].map(|kind| -> Vec<NodeId> {
            let changes = change.changes.iter().filter(|single| single.change_type as u64 == kind);
            changes.map(|single| NodeId(single.node_id)).collect()
        });
        let answer = |node: &NodeId| self.answers.get(&(log.term, *node));
        let lags = |node: &NodeId| {
            answer(node)
                .is_none_or(|(matched, _)| *matched == 0 || *matched < entry.index.saturating_sub(LAG_MAX))
        };
        let stay = turn.node.membership().voters.iter().filter(|node| !removed.contains(node));
        let voters: Vec<&NodeId> = stay.chain(&added).collect();
        let recently = Duration(2 * raft.tick.0 * raft.election_ticks);
        let answers =
            |node: &NodeId| node == id || answer(node).is_some_and(|(_, at)| turn.now.since(*at) <= recently);
        // Until the entry is applied, the members are those with which the leader has decided.
        let is_known = log.applied < entry.index && !self.may_transfer && added.len() + removed.len() > 0;
        let lacks_majority = 2 * voters.iter().filter(|node| answers(node)).count() <= voters.len();
        let stalled = voters.iter().filter(|node| self.stalled.is_known(***node, turn.now)).count();
        // The leader reaches one of those who stay. So it reaches all that have answered after them.
        let newest = voters.iter().filter_map(|node| answer(node)).map(|(_, at)| *at).max();
        let could_stay = |node: &NodeId| {
            turn.node.membership().voters.contains(node)
                && turn.is_honest(*node)
                && turn.node.state().and_then(|state| state.hosts.get(node)).is_some_and(|host| !host.leaving)
                && answer(node).zip(newest).is_some_and(|((_, at), newest)| *at >= newest)
        };
        let keeps_silent = voters.iter().any(|node| !added.contains(node) && !answers(node));
        let rules = [
            (
                is_known && keeps_silent && removed.iter().any(could_stay),
                "removes a voter that answers, and keeps a silent one",
            ),
            (added.iter().any(lags), "promotes a host that has not caught up"),
            (is_known && lacks_majority, "changes to voters of which no majority answers"),
            (
                is_known && 2 * stalled >= voters.len(),
                "changes to voters of which no majority stores entries",
            ),
        ];
        turn.first_wrong("decisions", &rules)
    }

    /// The leader has nothing in its log, so no step may be due.
    fn idle(&self, turn: &Turn<'_>, state: &State) -> Result<(), Finding> {
        if turn.has_applied()
            && let Some(missing) = duties::steps(turn.node.id(), state, turn.node.membership()).first()
        {
            return turn.wrong("timing", format!("proposes nothing, but {}", missing.problem));
        }
        let wait = lost_after(&state.settings) + RETRY_MAX;
        match self.leased.iter().find(|(_, since)| **since + wait < turn.now) {
            Some((node, _)) => turn.wrong("timing", format!("does not mark host {} lost", node.0)),
            None => Ok(()),
        }
    }
}
