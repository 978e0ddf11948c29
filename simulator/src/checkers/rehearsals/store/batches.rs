//! Random batches, in every order that the contract of a disk allows.

use blixard_node::codec::encode_state;
use blixard_node::config::Settings;
use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::rng::Rng;
use blixard_node::state::State;
use blixard_node::stored::{
    AgentRecord, EntryKind, HardState, Identity, LogEntry, Membership, Snapshot, SnapshotPart, Stored,
    WriteBatch,
};
use bytes::Bytes;

pub(super) struct Batches {
    rng: Rng,
    /// Rises with each batch, so that no two are equal.
    term: u64,
    /// Snapshots from this term on have the feature level of the journal.
    raised_in: u64,
    /// The number of batches for each snapshot. With few of them, the journal becomes full.
    snapshot_every: u64,
    /// The data of the next snapshot, and the number of its bytes that were written as parts.
    ahead: Option<(Bytes, usize)>,
}

impl Batches {
    pub(super) fn new(mut rng: Rng) -> Self {
        let (raised_in, snapshot_every) = (rng.below(16), 3 << rng.below(3));
        Self { rng, term: 0, raised_in, snapshot_every, ahead: None }
    }

    /// A new process does not continue the parts of an earlier one.
    pub(super) fn forget_parts(&mut self) {
        self.ahead = None;
    }

    pub(super) fn next(&mut self, stored: &Stored) -> WriteBatch {
        self.term += 1;
        let mut batch = self.records();
        let mut base = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let mut last = stored.entries.last().map_or(base, |entry| entry.index);
        if self.rng.ratio(1, self.snapshot_every) {
            base = self.rng.between(base + 1, last + 2);
            self.add_snapshot(base, &mut batch);
            batch.snapshot_resets_log = base > last || self.rng.ratio(1, 4);
            last = if batch.snapshot_resets_log { base } else { last };
        }
        if self.rng.ratio(1, self.snapshot_every) {
            batch.snapshot_part = Some(self.part());
        }
        if batch.is_empty() || self.rng.ratio(1, 2) {
            let first = if self.rng.ratio(1, 3) { self.rng.between(base + 1, last + 1) } else { last + 1 };
            let most = 1 << self.rng.below(4);
            let end = first + self.rng.between(1, most);
            batch.append = (first..end).map(|index| self.entry(index)).collect();
        }
        batch
    }

    fn records(&mut self) -> WriteBatch {
        let Self { rng, term, .. } = self;
        let (cluster, incarnation) = (ClusterId(rng.below(3)), Incarnation(*term));
        let member = |node| Member {
            incarnation: (node > 1).then_some(incarnation),
            ..Member::at(NodeId(node), format!("host-{term}:1"))
        };
        let agent = AgentRecord {
            assignments_revision: Revision(rng.below(*term)),
            members: (1..rng.below(5)).map(member).collect(),
            members_revision: Revision(*term),
            must_end_runs: rng.ratio(1, 2),
            left: ClusterId(rng.below(3)),
        };
        let hard_state = HardState { term: *term, vote: rng.below(3), commit: rng.below(*term) };
        WriteBatch {
            identity: rng.ratio(1, 4).then_some(Identity { cluster, node: NodeId(1), incarnation }),
            hard_state: rng.ratio(1, 3).then_some(hard_state),
            agent: rng.ratio(1, 4).then_some(agent),
            ..WriteBatch::default()
        }
    }

    fn entry(&mut self, index: u64) -> LogEntry {
        let kind = if self.rng.ratio(1, 8) { EntryKind::Membership } else { EntryKind::Command };
        let data = if self.rng.ratio(1, 8) { Bytes::new() } else { self.bytes(10 << 10).into() };
        LogEntry { index, term: self.term, kind, data }
    }

    fn add_snapshot(&mut self, index: u64, batch: &mut WriteBatch) {
        let (data, written) = self.continued();
        let [voters, voters_outgoing, learners, learners_next] =
            [1, 3, 5, 3].map(|first| (first..first + self.rng.below(3)).map(NodeId).collect());
        let membership = Membership { voters, voters_outgoing, learners, learners_next };
        batch.snapshot = Some(Snapshot { index, term: self.term, membership, data });
        batch.snapshot_written = written as u64;
    }

    fn part(&mut self) -> SnapshotPart {
        let (data, offset) = self.continued();
        let end = self.rng.between(offset as u64 + 1, data.len() as u64) as usize;
        let part = SnapshotPart { offset: offset as u64, data: data.slice(offset..end) };
        self.ahead = Some((data, end)).filter(|(data, end)| *end < data.len());
        part
    }

    /// The snapshot whose parts were written, or another one.
    fn continued(&mut self) -> (Bytes, usize) {
        self.ahead.take().filter(|_| self.rng.ratio(3, 4)).unwrap_or_else(|| (self.state(), 0))
    }

    /// An encoded state, with an unknown field that gives it any length.
    fn state(&mut self) -> Bytes {
        let mut state = State::new(ClusterId(1), Settings::default(), Revision(self.term));
        state.level = if self.term >= self.raised_in { Level::JOURNAL } else { Level::MOVING_NEIGHBOURS };
        let filling = self.bytes(600 << 10);
        let len = filling.len();
        let header = [0xfa, 0x7f, len as u8 | 0x80, (len >> 7) as u8 | 0x80, (len >> 14) as u8];
        [&encode_state(&state)[..], &header, &filling].concat().into()
    }

    /// Now and then, there are up to `large` of them.
    fn bytes(&mut self, large: u64) -> Vec<u8> {
        let most = if self.rng.ratio(1, 24) { large } else { 700 };
        let len = self.rng.between(1, most) as usize;
        let mut bytes = self.rng.u64().to_le_bytes()[..7].repeat(len.div_ceil(7));
        bytes.truncate(len);
        bytes
    }
}
