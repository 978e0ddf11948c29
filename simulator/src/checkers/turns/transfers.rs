//! Snapshot transfers: a leader sends the next chunk at once, repeats a lost one in time, and never goes back.
//!
//! It begins again only after its last try, or if the member has lost the earlier chunks.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::message::{Body, Message};
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// The number of tries for one chunk, after which the leader gives the transfer up.
const TRIES_MAX: u32 = 10;
/// The longest time between two tries.
const REPEAT_MAX: Duration = Duration::from_millis(550);
/// The same, after two copies of a chunk have arrived.
const SLOW_REPEAT_MAX: Duration = Duration::from_millis(2_050);

#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The last chunk of each transfer.
    open: BTreeMap<NodeId, Chunk>,
    /// The members that have lost their chunks, and have not been sent a first one since.
    emptied: BTreeSet<NodeId>,
    acks: Vec<(Message, Credentials)>,
}

#[derive(Debug)]
struct Chunk {
    /// The index and the size of its snapshot.
    snapshot: (u64, u64),
    offset: u64,
    end: u64,
    sent: Time,
    tries: u32,
    pace: Pace,
}

/// The acknowledgements of a transfer. A repeated acknowledgement may show a slow link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    newest: (u64, u64),
    is_slow: bool,
}

impl Pace {
    pub(super) fn acknowledged(&mut self, index: u64, offset: u64) {
        self.is_slow |= offset > 0 && (index, offset) <= self.newest;
        self.newest = self.newest.max((index, offset));
    }

    pub(super) fn repeat_max(self) -> Duration {
        if self.is_slow { SLOW_REPEAT_MAX } else { REPEAT_MAX }
    }
}

impl Rule for Transfers {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, credentials) = input
            && matches!(message.body, Body::SnapshotAck { .. })
        {
            self.acks.push((Message::clone(message), *credentials));
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        // The leader may repeat a chunk before it reads an acknowledgement in the same turn.
        let was_emptied = self.emptied.clone();
        let (mut due, ended) = self.acknowledged(turn);
        if !turn.leads_on {
            *self = Self::default();
            return Ok(());
        }
        for sent in turn.sent {
            let Body::SnapshotChunk(chunk) = &sent.message.body else { continue };
            let (snapshot, offset) =
                ((chunk.message.get_snapshot().get_metadata().index, chunk.len), chunk.offset);
            let is_emptied = self.emptied.contains(&sent.to) && was_emptied.contains(&sent.to);
            if offset == 0 {
                self.emptied.remove(&sent.to);
            } else if is_emptied && turn.is_honest(sent.to) {
                return turn
                    .wrong("work", format!("continued the snapshot that host {} has lost", sent.to.0));
            }
            let old = self.open.remove(&sent.to).filter(|old| old.snapshot == snapshot);
            if old.is_none() && offset > 0 || !turn.is_honest(sent.to) {
                continue;
            }
            if old.as_ref().is_some_and(|old| offset < old.offset && old.tries < TRIES_MAX) {
                return turn.wrong("work", format!("went back in the snapshot for host {}", sent.to.0));
            }
            let pace = old.as_ref().map(|old| old.pace).unwrap_or_default();
            let tries = old.filter(|old| old.offset == offset).map_or(1, |old| old.tries + 1);
            // After the last acknowledgement, the chunk is either a late repetition or begins another transfer.
            let tries = if ended.contains(&sent.to) { TRIES_MAX } else { tries };
            let end = offset + chunk.data.len() as u64;
            self.open.insert(sent.to, Chunk { snapshot, offset, end, sent: turn.now, tries, pace });
            due.remove(&sent.to);
        }
        let is_late = |chunk: &Chunk| {
            let next = chunk.sent + chunk.pace.repeat_max();
            chunk.tries < TRIES_MAX && (next < turn.now || turn.sleeps_past(next))
        };
        match self
            .open
            .iter()
            .find(|(to, chunk)| turn.is_honest(**to) && (due.contains(*to) || is_late(chunk)))
        {
            Some((to, _)) => turn.wrong("timing", format!("lets host {} wait for the next chunk", to.0)),
            None => Ok(()),
        }
    }
}

impl Transfers {
    /// Returns the hosts that have certainly asked for the next chunk, and those whose transfers may have ended.
    fn acknowledged(&mut self, turn: &Turn<'_>) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let (mut due, mut ended) = (BTreeSet::new(), BTreeSet::new());
        for (message, credentials) in self.acks.drain(..) {
            let Message { from, body: Body::SnapshotAck { index, term, offset }, .. } = message else {
                continue;
            };
            let is_meant = |open: &&mut Chunk| (open.snapshot.0, turn.node.consensus().term) == (index, term);
            let Some(open) = self.open.get_mut(&from).filter(is_meant) else { continue };
            open.pace.acknowledged(index, offset);
            let is_accepted = turn.accepts(&message, &credentials);
            if offset == 0 || offset >= open.snapshot.1 {
                if is_accepted && offset == 0 && open.offset > 0 {
                    self.emptied.insert(from);
                }
                if is_accepted && (offset > 0 || open.offset > 0) {
                    self.open.remove(&from);
                } else {
                    // The leader may or may not go on.
                    self.open.entry(from).and_modify(|open| open.tries = TRIES_MAX);
                }
                ended.insert(from);
            } else if offset >= open.end && open.tries < TRIES_MAX && is_accepted {
                due.insert(from);
            }
        }
        (due, ended)
    }
}
