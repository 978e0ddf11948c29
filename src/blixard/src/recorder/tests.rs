use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use blixard_node::ids::{ClusterId, Incarnation, NodeId, Revision};
use blixard_node::notes::Note;
use blixard_node::record::{Origin, RECORD_VERSION};
use blixard_node::rng::Rng;
use blixard_node::stored::{Identity, Snapshot};
use blixard_node::time::Now;
use blixard_runtime::record::{Block, BlockKind, Export, Incident, MAGIC, ReadError};
use tempfile::TempDir;

use super::*;

const MIB: u64 = 1 << 20;
const LIMITS: Limits = Limits { turns: 2 * MIB, snapshots: MIB };
const ALWAYS: [WallMs; 2] = [WallMs(0), WallMs(u64::MAX)];

/// Bytes that cannot be packed.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed, 0);
    (0..len / 8).flat_map(|_| rng.u64().to_le_bytes()).collect()
}

fn checkpoint(turn: u64, state_len: usize) -> Checkpoint {
    let identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: Incarnation(1) };
    let at = Now { wall: wall(SystemTime::now()), ..Now::default() };
    let origin = Origin { version: RECORD_VERSION, identity, process: 1, turn, at };
    let snapshot =
        Snapshot { index: 1, term: 1, membership: Default::default(), data: noise(turn, state_len).into() };
    Checkpoint { origin, snapshot: Some(snapshot), entries: Vec::new(), node: Default::default() }
}

/// Records turns of 100 KiB, with checkpoints when the recorder wants them.
fn record(recorder: &Recorder, turns: u64, state_len: usize) {
    for turn in 0..turns {
        if recorder.wants_checkpoint() {
            recorder.checkpoint(checkpoint(turn, state_len));
        }
        recorder.turns(&noise(turn, 100 << 10));
        recorder.flush();
    }
}

fn size(folder: &TempDir, kind: &str) -> u64 {
    files::list(&folder.path().join(FOLDER), kind).unwrap().iter().map(|file| file.len).sum()
}

fn exported(recorder: &Recorder, cluster: u64) -> Vec<u8> {
    let head = Export { cluster: ClusterId(cluster), since: ALWAYS[0], until: ALWAYS[1] }.block();
    let blocks = [head]
        .into_iter()
        .chain(recorder.export(1, ALWAYS).unwrap())
        .chain([Block::new(BlockKind::End, &[])]);
    MAGIC.iter().copied().chain(blocks.flat_map(|block| block.encoded)).collect()
}

fn read(file: Vec<u8>) -> Incident {
    let mut incident = Incident::default();
    incident.add("incident.blx", &file.into()).unwrap();
    incident
}

#[test]
fn rings_stay_within_their_limits_and_keep_the_newest_turns() {
    for state_len in [1_000, 400 << 10] {
        let folder = TempDir::new().unwrap();
        let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
        record(&recorder, 100, state_len);
        assert!(
            size(&folder, files::TURNS) <= LIMITS.turns && size(&folder, files::SNAPSHOT) <= LIMITS.snapshots
        );
        let incident = read(exported(&recorder, 7));
        assert!(incident.missing.is_empty() && incident.segments.len() >= 2, "{:?}", incident.missing);
        let last = incident.segments.iter().flat_map(|segment| &segment.turns).last().unwrap();
        assert!(last.content().unwrap() == noise(99, 100 << 10));
        for file in fs::read_dir(folder.path().join(FOLDER)).unwrap() {
            assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}

#[test]
fn snapshot_above_its_limit_is_not_written() {
    let folder = TempDir::new().unwrap();
    let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
    record(&recorder, 3, 2 << 20);
    assert_eq!(recorder.reach().unwrap().bytes, 0);
    assert!(!recorder.wants_checkpoint(), "the next try must wait");
    assert!(read(exported(&recorder, 7)).missing[1].contains("raise --record-snapshots-limit"));
}

#[test]
fn turns_that_the_disk_cannot_take_are_dropped_until_the_next_checkpoint() {
    let folder = TempDir::new().unwrap();
    let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
    record(&recorder, 1, 8);
    let stalled = lock(&recorder.0.writer);
    (0..100).for_each(|_| recorder.turns(&[0; 1 << 20]));
    assert!(lock(&recorder.0.queue).len <= QUEUE_LEN_MAX + (1 << 20));
    drop(stalled);
    recorder.flush();
    assert!(recorder.wants_checkpoint());
}

#[test]
fn damaged_record_is_read_up_to_the_damage() {
    let folder = TempDir::new().unwrap();
    let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
    record(&recorder, 4, 8);
    let whole = exported(&recorder, 7);
    let blocks = |incident: &Incident| incident.segments[0].turns.len();
    assert_eq!(blocks(&read(whole.clone())), 4);

    let cut = read(whole[..whole.len() / 2 + 9_000].to_vec());
    assert!(blocks(&cut) == 2 && cut.missing[0].ends_with("it ends within a block"), "{:?}", cut.missing);
    let without_end = read(whole[..whole.len() - Block::new(BlockKind::End, &[]).encoded.len()].to_vec());
    assert!(without_end.missing[0].ends_with("it ends too early"), "{:?}", without_end.missing);
    let mut flipped = whole.clone();
    flipped[whole.len() / 2 + 9_000] ^= 1;
    assert!(read(flipped).missing[0].ends_with("a block has a wrong checksum"));

    let path = files::list(&recorder.0.folder, files::TURNS).unwrap().remove(0).path;
    let mut ring = fs::read(&path).unwrap();
    ring[150 << 10] ^= 1;
    fs::write(path, ring).unwrap();
    let rotten = read(exported(&recorder, 7));
    assert_eq!(
        (blocks(&rotten), &*rotten.missing[0]),
        (1, "the record of host 1 has a gap: a block has a wrong checksum")
    );
}

#[test]
fn record_of_another_cluster_is_refused() {
    let folder = TempDir::new().unwrap();
    let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
    record(&recorder, 1, 8);
    let mut incident = read(exported(&recorder, 7));
    let refused = incident.add("other.blx", &exported(&recorder, 8).into()).unwrap_err();
    assert!(matches!(refused, ReadError::OtherCluster { found: ClusterId(8), .. }), "{refused}");
    assert!(matches!(incident.add("notes.txt", &vec![0; 99].into()), Err(ReadError::Foreign { .. })));
    let restored = read(exported(&recorder, 8));
    assert!(restored.segments.is_empty() && restored.missing[0].contains("belongs to another cluster"));
}

#[test]
fn decisions_outlive_the_daemon() {
    let folder = TempDir::new().unwrap();
    let now = wall(SystemTime::now());
    let noted = |term| Noted { at: now, by: NodeId(1), revision: Revision(0), note: Note::Elected { term } };
    for term in [1, 2] {
        let recorder = Recorder::open(folder.path(), LIMITS).unwrap();
        assert_eq!(recorder.earlier().is_some(), term == 2);
        recorder.notes(&[noted(term)]);
        record(&recorder, 1, 8);
    }
    let mut notes = Vec::new();
    let is_damaged = Recorder::open(folder.path(), LIMITS)
        .unwrap()
        .read_notes(WallMs(now.0 - 1_000), |noted| notes.push(noted));
    assert_eq!((is_damaged.unwrap(), notes), (false, vec![noted(1), noted(2)]));
}

#[test]
fn ring_on_a_full_disk_keeps_its_size() {
    let folder = TempDir::new().unwrap();
    let mut ring = ring::Ring::open(folder.path(), files::TURNS).unwrap();
    (0..3).for_each(|_| ring.begin(WallMs(1), 0, &noise(0, 1 << 20)).unwrap());
    ring.set_room(1);
    let ceiling = ring.ceiling;
    ring.remove_oldest().unwrap();
    ring.set_room(0);
    assert!(ring.ceiling == ceiling && ceiling > 3 * MIB);
}
