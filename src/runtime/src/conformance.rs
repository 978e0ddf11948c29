//! A test suite for implementations of [`Disk`]. Call [`check_disk`] from a test.

use std::task::Poll;

use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::member::Member;
use blixard_node::rng::Rng;
use blixard_node::stored::{
    AgentRecord, EntryKind, HardState, Identity, LogEntry, Membership, Snapshot, SnapshotPart, Stored,
    WriteBatch,
};
use bytes::Bytes;

use crate::backend::Disk;

/// A place for one disk.
pub trait DiskPlace {
    /// The disk under test.
    type Disk: Disk;

    /// Opens the disk. A disk that was opened before has been dropped.
    fn open(&mut self) -> Self::Disk;

    /// Replaces the disk with an empty one.
    fn wipe(&mut self);

    /// Waits until the batch under way is written, if that takes time.
    fn finish(&mut self, disk: &mut Self::Disk) {
        let _ = disk;
    }
}

/// Runs the whole suite.
///
/// # Panics
/// When the disk breaks a rule of [`Disk`].
pub fn check_disk(place: &mut impl DiskPlace) {
    new_disk_is_empty(place);
    written_batch_is_loaded(place);
    append_replaces_all_entries_from_its_first(place);
    snapshot_removes_the_entries_that_it_covers(place);
    snapshot_can_reset_the_log(place);
    newest_hard_state_is_loaded(place);
    shorter_snapshot_replaces_longer_one(place);
    snapshot_can_be_written_in_parts(place);
    large_entries_are_loaded(place);
    for seed in 0..8 {
        random_batches_match_the_reference(place, seed);
    }
}

/// Writes a batch and waits until it is durable.
fn write<P: DiskPlace>(place: &mut P, disk: &mut P::Disk, batch: WriteBatch) {
    disk.begin(batch);
    place.finish(disk);
    assert_eq!(disk.poll(), Poll::Ready(Ok(())), "the batch is written");
    assert_eq!(disk.poll(), Poll::Ready(Ok(())), "a second poll gives the same result");
}

/// Content of the disk after it was opened again.
fn reopened(place: &mut impl DiskPlace) -> Stored {
    let mut disk = place.open();
    let stored = disk.load().expect("the disk can be read");
    assert_eq!(disk.load().as_ref(), Ok(&stored), "a second load gives the same result");
    stored
}

/// Writes batches to an empty disk, and compares its content with [`Stored::apply`].
fn written(place: &mut impl DiskPlace, batches: Vec<WriteBatch>) -> Stored {
    place.wipe();
    let mut reference = Stored::default();
    let mut disk = place.open();
    assert_eq!(disk.load(), Ok(Stored::default()));
    for batch in batches {
        reference.apply(&batch);
        write(place, &mut disk, batch);
    }
    drop(disk);
    let stored = reopened(place);
    assert_eq!(stored, reference);
    stored
}

fn entry(index: u64, term: u64, len: usize) -> LogEntry {
    let data = Bytes::from(vec![(index ^ term) as u8; len]);
    LogEntry { index, term, kind: EntryKind::Command, data }
}

fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> WriteBatch {
    WriteBatch { append: range.map(|index| entry(index, term, 20)).collect(), ..WriteBatch::default() }
}

fn snapshot(index: u64, len: usize) -> Snapshot {
    let membership = Membership { voters: vec![NodeId(1), NodeId(2)], ..Membership::default() };
    Snapshot { index, term: 1, membership, data: Bytes::from(vec![index as u8; len]) }
}

fn new_disk_is_empty(place: &mut impl DiskPlace) {
    place.wipe();
    assert_eq!(reopened(place), Stored::default());
    assert_eq!(reopened(place), Stored::default(), "also when it is opened again");
    written(place, vec![WriteBatch::default()]);
}

fn written_batch_is_loaded(place: &mut impl DiskPlace) {
    let identity = Identity { cluster: ClusterId(u64::MAX), node: NodeId(1), incarnation: Incarnation(7) };
    let agent = AgentRecord {
        assignments_revision: Revision(4),
        members: vec![Member::at(NodeId(2), "[::1]:7001")],
        members_revision: Revision(3),
        must_end_runs: true,
        left: ClusterId(9),
    };
    let all = WriteBatch {
        identity: Some(identity),
        snapshot: Some(snapshot(3, 100)),
        hard_state: Some(HardState { term: 2, vote: 1, commit: 3 }),
        agent: Some(agent),
        ..entries(4..=6, 2)
    };
    let stored = written(place, vec![all]);
    assert_eq!(stored.identity, Some(identity));
    assert_eq!(stored.entries.len(), 3);
}

fn append_replaces_all_entries_from_its_first(place: &mut impl DiskPlace) {
    let stored = written(place, vec![entries(1..=9, 1), entries(5..=6, 2)]);
    assert_eq!(stored.entries.iter().map(|entry| entry.term).collect::<Vec<_>>(), [1, 1, 1, 1, 2, 2]);
    written(place, vec![entries(1..=9, 1), entries(1..=1, 2)]);
    written(place, vec![entries(5..=9, 1), entries(3..=4, 2)]);
}

fn snapshot_removes_the_entries_that_it_covers(place: &mut impl DiskPlace) {
    let at = |index| WriteBatch { snapshot: Some(snapshot(index, 10)), ..WriteBatch::default() };
    let stored = written(place, vec![entries(1..=9, 1), at(4)]);
    assert_eq!(stored.entries.first().map(|entry| entry.index), Some(5));
    let stored = written(place, vec![entries(1..=9, 1), at(9)]);
    assert_eq!(stored.entries, []);
    written(place, vec![entries(1..=9, 1), at(9), entries(10..=12, 1), at(11), entries(12..=14, 2)]);
    let both = WriteBatch { snapshot: Some(snapshot(7, 10)), ..entries(8..=10, 3) };
    written(place, vec![entries(1..=9, 1), both]);
}

fn snapshot_can_reset_the_log(place: &mut impl DiskPlace) {
    let reset =
        WriteBatch { snapshot: Some(snapshot(5, 10)), snapshot_resets_log: true, ..WriteBatch::default() };
    let stored = written(place, vec![entries(1..=9, 1), reset.clone()]);
    assert_eq!(stored.entries, []);
    let with_entries = WriteBatch { append: entries(6..=7, 4).append, ..reset };
    let stored = written(place, vec![entries(1..=9, 1), with_entries]);
    assert_eq!(stored.entries.last().map(|entry| (entry.index, entry.term)), Some((7, 4)));
}

fn newest_hard_state_is_loaded(place: &mut impl DiskPlace) {
    let vote = |term, vote, commit| WriteBatch {
        hard_state: Some(HardState { term, vote, commit }),
        ..WriteBatch::default()
    };
    written(place, vec![vote(1, 0, 0), vote(1, 2, 0), vote(3, 2, 0)]);
    let stored = written(place, vec![vote(3, 2, 5), vote(3, 2, 6), entries(1..=2, 1)]);
    assert_eq!(stored.hard_state, HardState { term: 3, vote: 2, commit: 6 });
    written(place, vec![vote(3, 2, 5), vote(3, 2, 6), vote(3, 1, 6)]);
    // A node writes only the commit index when it has applied a change of members. If that were
    // lost, a restarted node would count votes of the previous members.
    let stored = written(place, vec![vote(3, 2, 5), vote(3, 2, 6)]);
    assert_eq!(stored.hard_state.commit, 6);
}

fn shorter_snapshot_replaces_longer_one(place: &mut impl DiskPlace) {
    let of = |index, len| WriteBatch { snapshot: Some(snapshot(index, len)), ..WriteBatch::default() };
    written(place, vec![of(1, 3 << 20), of(2, 300 << 10), of(3, 0), of(4, 1 << 20)]);
}

/// The batches that write a snapshot in parts, each with a log entry.
fn in_parts(snapshot: &Snapshot, part_len: usize, first_entry: u64) -> Vec<WriteBatch> {
    let mut parts: Vec<Bytes> =
        snapshot.data.chunks(part_len).map(|part| snapshot.data.slice_ref(part)).collect();
    parts.pop();
    let part = |(number, data): (usize, Bytes)| WriteBatch {
        snapshot_part: Some(SnapshotPart { offset: (number * part_len) as u64, data }),
        ..entries(first_entry + number as u64..=first_entry + number as u64, 1)
    };
    let snapshot_written = (parts.len() * part_len) as u64;
    let last = WriteBatch { snapshot: Some(snapshot.clone()), snapshot_written, ..WriteBatch::default() };
    parts.into_iter().enumerate().map(part).chain([last]).collect()
}

fn snapshot_can_be_written_in_parts(place: &mut impl DiskPlace) {
    let at = |index, len| WriteBatch { snapshot: Some(snapshot(index, len)), ..WriteBatch::default() };
    let first = in_parts(&snapshot(5, 900_000), 300_000, 6);
    let stored = written(place, [vec![entries(1..=5, 1)], first.clone()].concat());
    assert_eq!(stored.entries.len(), 2, "entries that arrived with the parts remain");
    let unfinished = &in_parts(&snapshot(6, 2_000), 500, 8)[..2];
    let shorter = in_parts(&snapshot(7, 1_000), 300, 10);
    // Each snapshot replaces the one before, whether that was written in parts or not.
    let rest = [unfinished, &shorter, &[at(8, 50)], &in_parts(&snapshot(9, 700_000), 650_000, 13)].concat();
    written(place, [vec![entries(1..=5, 1), at(1, 9)], first, rest].concat());
    // The snapshot of a leader.
    let mut leaders = in_parts(&snapshot(20, 900_000), 300_000, 6);
    leaders[2].snapshot_resets_log = true;
    assert_eq!(written(place, [vec![entries(1..=5, 1)], leaders].concat()).entries, []);
}

fn large_entries_are_loaded(place: &mut impl DiskPlace) {
    let append = vec![entry(1, 1, 2 << 20), entry(2, 1, 0), entry(3, 1, 70_000)];
    written(place, vec![WriteBatch { append, ..WriteBatch::default() }]);
}

fn random_batches_match_the_reference(place: &mut impl DiskPlace, seed: u64) {
    place.wipe();
    let mut rng = Rng::new(seed, 0);
    let mut reference = Stored::default();
    let mut disk = place.open();
    let mut batches = RandomBatches::default();
    assert_eq!(disk.load().as_ref(), Ok(&reference));
    for _ in 0..60 {
        let batch = batches.next(&mut rng, &reference);
        reference.apply(&batch);
        write(place, &mut disk, batch);
        if rng.ratio(1, 6) {
            drop(disk);
            let stored = reopened(place);
            assert_eq!(stored, reference);
            reference = stored;
            disk = place.open();
            batches = RandomBatches::default();
            assert_eq!(disk.load().as_ref(), Ok(&reference));
        }
    }
    drop(disk);
    assert_eq!(reopened(place), reference);
}

/// Random batches of one process.
#[derive(Debug, Default)]
pub struct RandomBatches {
    /// A snapshot that is written in parts, and the number of bytes written so far.
    unfinished: Option<(Snapshot, usize)>,
}

impl RandomBatches {
    /// The next batch that a node could write if the disk contains `stored`.
    pub fn next(&mut self, rng: &mut Rng, stored: &Stored) -> WriteBatch {
        let mut batch = random_batch(rng, stored);
        if batch.snapshot.is_some() {
            self.unfinished = None;
            return batch;
        }
        let covered = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        if self.unfinished.is_none() && rng.ratio(1, 8) {
            let len = if rng.ratio(1, 8) { 600_000 } else { rng.between(1, 3_000) as usize };
            self.unfinished = Some((Snapshot { data: random_bytes(rng, len), ..snapshot(covered, 0) }, 0));
        }
        let Some((snapshot, written)) = &mut self.unfinished else { return batch };
        let end = *written + rng.between(1, snapshot.data.len() as u64) as usize;
        if end < snapshot.data.len() {
            let data = snapshot.data.slice(*written..end);
            batch.snapshot_part = Some(SnapshotPart { offset: *written as u64, data });
            *written = end;
        } else {
            batch.snapshot_written = *written as u64;
            // A leader's snapshot replaces the log.
            batch.snapshot_resets_log = batch.append.is_empty() && rng.ratio(1, 3);
            batch.snapshot = self.unfinished.take().map(|(snapshot, _)| snapshot);
        }
        batch
    }
}

fn random_batch(rng: &mut Rng, stored: &Stored) -> WriteBatch {
    let mut batch = WriteBatch::default();
    let old = stored.hard_state;
    let covered = stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    let mut last = stored.entries.last().map_or(covered, |entry| entry.index);
    let mut first = stored.entries.first().map_or(last + 1, |entry| entry.index);
    if stored.identity.is_none() || rng.ratio(1, 50) {
        batch.identity = Some(Identity {
            cluster: ClusterId(rng.u64()),
            node: NodeId(1),
            incarnation: Incarnation(rng.u64()),
        });
    }
    if rng.ratio(1, 8) {
        batch.snapshot_resets_log = rng.ratio(1, 3);
        let beyond = if batch.snapshot_resets_log { 10 } else { 0 };
        let index = covered.max(rng.between(covered, last + beyond));
        let len = if rng.ratio(1, 8) { 600_000 } else { rng.below(3_000) as usize };
        batch.snapshot = Some(Snapshot { data: random_bytes(rng, len), ..snapshot(index, 0) });
        if batch.snapshot_resets_log {
            last = index;
        }
        first = index + 1;
        last = last.max(index);
    }
    if rng.ratio(2, 3) {
        let from = if rng.ratio(1, 5) { rng.between(first.min(last + 1), last + 1) } else { last + 1 };
        for index in from..from + rng.between(1, 12) {
            let len = if rng.ratio(1, 60) { 20_000 } else { rng.below(300) as usize };
            let kind = if rng.ratio(1, 10) { EntryKind::Membership } else { EntryKind::Command };
            batch.append.push(LogEntry { index, term: old.term + 1, kind, data: random_bytes(rng, len) });
        }
    }
    match rng.below(4) {
        0 => {
            let (term, vote) = (old.term + 1, rng.below(4));
            batch.hard_state = Some(HardState { term, vote, ..old });
        }
        1 => batch.hard_state = Some(HardState { commit: old.commit + rng.below(3), ..old }),
        _ => {}
    }
    if rng.ratio(1, 6) {
        let members = (0..rng.below(4)).map(|node| Member {
            incarnation: (node % 2 == 0).then_some(Incarnation(node + 1)),
            key: (node % 2 == 0).then_some(Key([node as u8; 32])),
            ..Member::at(NodeId(node + 1), format!("host-{node}:7001"))
        });
        batch.agent = Some(AgentRecord {
            assignments_revision: Revision(rng.u64()),
            members: members.collect(),
            members_revision: Revision(rng.u64()),
            must_end_runs: rng.ratio(1, 2),
            left: ClusterId(rng.below(3)),
        });
    }
    batch
}

fn random_bytes(rng: &mut Rng, len: usize) -> Bytes {
    (0..len.div_ceil(8)).flat_map(|_| rng.u64().to_le_bytes()).take(len).collect()
}
