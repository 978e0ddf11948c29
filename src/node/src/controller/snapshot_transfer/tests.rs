use super::*;
use crate::command::HostSpec;
use crate::config::NodeConfig;
use crate::context::Me;
use crate::effects::Effects;
use crate::ids::{ClusterId, Incarnation};
use crate::probes::Probes;
use crate::spec::Resources;
use crate::stored::Identity;
use crate::time::{Now, WallMs};

fn me() -> Me {
    let capacity = Resources { vcpus: 1, memory_mib: 1 };
    let host = HostSpec { address: "a:1".into(), capacity, labels: BTreeMap::new() };
    let identity = Identity { cluster: ClusterId(1), node: NodeId(1), incarnation: Incarnation(1) };
    let config = NodeConfig::new(NodeId(1), host, Vec::new());
    Me::new(config, identity, 1, Probes::default())
}

/// Four bytes at `offset` of a snapshot of eight bytes, each equal to the term.
fn chunk(term: u64, offset: u64) -> SnapshotChunk {
    let mut message = eraftpb::Message { term, ..Default::default() };
    message.mut_snapshot().mut_metadata().index = 10;
    let whole = [term as u8; 8];
    let data = Bytes::copy_from_slice(&whole[..4]);
    SnapshotChunk { message: Box::new(message), offset, len: 8, crc: crc32fast::hash(&whole), data }
}

/// Receives chunks in this order. Returns the terms of the complete snapshots.
fn complete(chunks: &[(u64, u64)]) -> Vec<u64> {
    let (mut transfers, mut me, mut out) = (Transfers::default(), me(), Effects::default());
    let ctx = &mut Context { now: Now { boot: Time(0), wall: WallMs(0) }, me: &mut me, out: &mut out };
    let receive = |(term, offset): &(u64, u64)| transfers.receive(NodeId(2), chunk(*term, *offset), ctx);
    chunks.iter().filter_map(receive).map(|received| received.message.term).collect()
}

#[test]
fn snapshot_of_an_older_leader_does_not_replace_a_newer_one() {
    assert_eq!(complete(&[(5, 0), (5, 4)]), [5]);
    assert_eq!(complete(&[(5, 0), (4, 0), (5, 4)]), [5]);
    assert_eq!(complete(&[(5, 0), (3, 0), (3, 4), (5, 4)]), [5]);
    assert_eq!(complete(&[(5, 0), (6, 0), (5, 4), (6, 4)]), [6]);
}

#[test]
fn abandoned_snapshot_of_a_later_term_does_not_block_others_for_ever() {
    for (pause, is_received) in [(Duration::from_secs(29), false), (Duration::from_secs(30), true)] {
        let (mut transfers, mut me, mut out) = (Transfers::default(), me(), Effects::default());
        let ctx = &mut Context { now: Now { boot: Time(7), wall: WallMs(0) }, me: &mut me, out: &mut out };
        transfers.receive(NodeId(3), chunk(99, 0), ctx);
        transfers.forget_abandoned(Time(7) + pause);
        transfers.receive(NodeId(2), chunk(5, 0), ctx);
        assert_eq!(transfers.receive(NodeId(2), chunk(5, 4), ctx).is_some(), is_received);
    }
}

const TO: NodeId = NodeId(2);

/// A leader that sends snapshots in chunks of four bytes.
struct Sender {
    transfers: Transfers,
    me: Me,
    now: Time,
}

impl Sender {
    fn new() -> Self {
        let mut me = me();
        me.config.raft.chunk_bytes = 4;
        Self { transfers: Transfers::default(), me, now: Time(0) }
    }

    /// Calls `act`. Returns its result, and the index and offset of each chunk that it sent.
    fn step<T>(&mut self, act: impl FnOnce(&mut Transfers, &mut Context<'_>) -> T) -> (T, Vec<(u64, u64)>) {
        let mut out = Effects::default();
        let now = Now { boot: self.now, wall: WallMs(0) };
        let done = act(&mut self.transfers, &mut Context { now, me: &mut self.me, out: &mut out });
        let sent = out.sends.into_iter().map(|(to, message)| match message.body {
            Body::SnapshotChunk(chunk) if to == TO => (index_of(&chunk.message), chunk.offset),
            other => panic!("unexpected message to {to}: {other:?}"),
        });
        (done, sent.collect())
    }

    fn begin(&mut self, index: u64, term: u64, len: usize) -> Vec<(u64, u64)> {
        let mut message = eraftpb::Message { to: TO.0, term, ..Default::default() };
        message.mut_snapshot().mut_metadata().index = index;
        message.mut_snapshot().data = vec![1; len].into();
        self.step(|transfers, ctx| transfers.begin(message, ctx)).1
    }

    fn acknowledge(&mut self, index: u64, term: u64, offset: u64) -> (Option<Ended>, Vec<(u64, u64)>) {
        self.step(|transfers, ctx| transfers.acknowledged(TO, (index, term, offset), ctx))
    }

    fn repeat_late(&mut self) -> (Vec<NodeId>, Vec<(u64, u64)>) {
        self.step(Transfers::repeat_late)
    }
}

#[test]
fn chunk_is_sent_after_the_one_before_is_acknowledged() {
    let mut sender = Sender::new();
    assert!(!sender.transfers.is_sending());
    assert_eq!(sender.begin(10, 5, 10), [(10, 0)]);
    assert!(sender.transfers.is_sending());
    assert_eq!(sender.acknowledge(10, 5, 4), (None, vec![(10, 4)]));
    for (index, term, offset) in [(9, 5, 8), (11, 5, 8), (10, 4, 8), (10, 6, 8), (10, 5, 4), (10, 5, 1)] {
        let result = sender.acknowledge(index, term, offset);
        assert_eq!(
            result,
            (None, Vec::new()),
            "another snapshot, or not a new chunk: {index} {term} {offset}"
        );
    }
    assert_eq!(sender.acknowledge(10, 5, 8), (None, vec![(10, 8)]));
    assert_eq!(sender.acknowledge(10, 5, 10), (Some(Ended::Complete), Vec::new()));
    assert!(!sender.transfers.is_sending());
    assert_eq!(sender.acknowledge(10, 5, 10), (None, Vec::new()), "the end is reported once");
}

#[test]
fn transfer_ends_when_the_member_has_lost_the_earlier_chunks() {
    let mut sender = Sender::new();
    sender.begin(10, 5, 12);
    sender.acknowledge(10, 5, 4);
    assert_eq!(sender.acknowledge(9, 5, 0), (None, vec![]), "another snapshot");
    assert_eq!(sender.acknowledge(10, 4, 0), (None, vec![]), "another term");
    assert_eq!(sender.acknowledge(10, 5, 0), (Some(Ended::Lost), vec![]));
    assert_eq!(sender.begin(10, 5, 12), [(10, 0)]);
    assert_eq!(sender.acknowledge(10, 5, 0), (None, vec![]), "a second copy does not end the new transfer");
    // The answer may have been a late one. Then the member still has its chunks.
    assert_eq!(sender.acknowledge(10, 5, 8), (None, vec![(10, 8)]));
}

#[test]
fn newer_snapshot_replaces_the_one_in_progress() {
    let mut sender = Sender::new();
    assert_eq!(sender.begin(10, 5, 4), [(10, 0)]);
    assert!(!sender.me.probes.has(Probe::SnapshotInPieces), "one chunk is enough");
    assert_eq!(sender.begin(10, 5, 4), []);
    assert!(!sender.me.probes.has(Probe::SnapshotSuperseded));
    assert_eq!(sender.begin(20, 5, 5), [(20, 0)]);
    assert!(sender.me.probes.has(Probe::SnapshotInPieces));
    assert_eq!(sender.begin(20, 6, 5), [(20, 0)], "a message of another term");
    assert_eq!(sender.acknowledge(20, 6, 4), (None, vec![(20, 4)]));
}

#[test]
fn unacknowledged_chunk_is_repeated_until_the_transfer_is_aborted() {
    let mut sender = Sender::new();
    assert_eq!(sender.transfers.next_repeat(), None);
    sender.begin(10, 5, 10);
    for _ in 1..TRIES_MAX - 1 {
        let due = sender.now + REPEAT_AFTER;
        assert_eq!(sender.transfers.next_repeat(), Some(due));
        sender.now = due;
        sender.now.0 -= 1;
        assert_eq!(sender.repeat_late(), (vec![], vec![]));
        sender.now = due;
        assert_eq!(sender.repeat_late(), (vec![], vec![(10, 0)]));
    }
    assert_eq!(sender.acknowledge(10, 5, 4), (None, vec![(10, 4)]), "the next chunk has its own count");
    for _ in 1..TRIES_MAX {
        sender.now += REPEAT_AFTER;
        assert_eq!(sender.repeat_late(), (vec![], vec![(10, 4)]));
    }
    sender.now += REPEAT_AFTER;
    assert_eq!(sender.repeat_late(), (vec![TO], vec![]));
    assert_eq!(sender.transfers.next_repeat(), None);
    assert_eq!(sender.begin(10, 5, 10), [(10, 0)], "a new transfer can begin");
    sender.transfers.stop_sending();
    sender.now += REPEAT_AFTER;
    assert_eq!(sender.repeat_late(), (vec![], vec![]), "a node that stepped down sends nothing");
}

#[test]
fn wait_doubles_only_if_a_chunk_was_repeated_needlessly() {
    let mut sender = Sender::new();
    sender.begin(10, 5, 40);
    let mut offset = 0;
    let steps = [(false, 2), (true, 1), (true, 3), (true, 2), (true, 2)];
    let waits = steps.map(|(is_repeated, acknowledgements)| {
        if is_repeated {
            sender.now = sender.transfers.next_repeat().unwrap();
            assert_eq!(sender.repeat_late(), (vec![], vec![(10, offset)]));
        }
        offset += 4;
        for _ in 0..acknowledgements {
            sender.acknowledge(10, 5, offset);
        }
        sender.transfers.next_repeat().unwrap().since(sender.now).as_millis()
    });
    assert_eq!(waits, [500, 500, 1_000, 2_000, 2_000]);
}

/// Receives chunks of the snapshot with index 10 and term 5, after `change`. Returns the complete
/// snapshots and the acknowledged offsets.
fn received(change: impl Fn(&mut SnapshotChunk, usize), offsets: &[u64]) -> (Vec<Bytes>, Vec<u64>) {
    let (mut transfers, mut me, mut out) = (Transfers::default(), me(), Effects::default());
    let ctx = &mut Context { now: Now { boot: Time(0), wall: WallMs(0) }, me: &mut me, out: &mut out };
    let mut whole = Vec::new();
    for (position, offset) in offsets.iter().enumerate() {
        let mut chunk = chunk(5, *offset);
        change(&mut chunk, position);
        let received = transfers.receive(TO, chunk, ctx);
        whole.extend(received.map(|received| received.message.get_snapshot().data.clone()));
    }
    let acknowledged = out.sends.into_iter().map(|(to, message)| match message.body {
        Body::SnapshotAck { offset, .. } if to == TO => offset,
        other => panic!("unexpected message to {to}: {other:?}"),
    });
    (whole, acknowledged.collect())
}

#[test]
fn snapshot_is_complete_after_all_its_chunks() {
    let whole = Bytes::copy_from_slice(&[5; 8]);
    assert_eq!(received(|_, _| {}, &[0, 4]), (vec![whole.clone()], vec![4, 8]));
    assert_eq!(
        received(|_, _| {}, &[4, 0, 0, 4]),
        (vec![whole], vec![0, 4, 4, 8]),
        "repeated and out of order"
    );
}

#[test]
fn snapshot_with_a_wrong_checksum_or_length_is_dropped() {
    let none = (Vec::new(), vec![4]);
    let damaged = |chunk: &mut SnapshotChunk, position: usize| {
        if position == 1 {
            chunk.data = Bytes::from_static(&[6; 4]);
        }
    };
    assert_eq!(received(damaged, &[0, 4]), none, "wrong checksum");
    let longer = |chunk: &mut SnapshotChunk, position: usize| {
        chunk.crc = crc32fast::hash(&[5; 9]);
        if position == 1 {
            chunk.data = Bytes::from_static(&[5; 5]);
        }
    };
    assert_eq!(received(longer, &[0, 4]), none, "longer than announced");
}

#[test]
fn chunks_of_different_snapshots_are_not_combined() {
    let differ: [fn(&mut SnapshotChunk); 4] = [
        |chunk| chunk.message.mut_snapshot().mut_metadata().index = 11,
        |chunk| chunk.message.term = 6,
        |chunk| chunk.len = 12,
        |chunk| chunk.crc ^= 1,
    ];
    for differs in differ {
        let second = |chunk: &mut SnapshotChunk, position: usize| {
            if position == 1 {
                differs(chunk);
            }
        };
        assert_eq!(received(second, &[0, 4]), (Vec::new(), vec![4, 0]));
        // The second chunk is the first one of a newer snapshot.
        assert_eq!(received(second, &[0, 0]).1, [4, 4]);
    }
}

#[test]
fn empty_or_too_large_snapshot_is_refused() {
    let with_len = |len: u64| received(move |chunk, _| chunk.len = len, &[0]);
    assert_eq!(with_len(0), (vec![], vec![]));
    assert_eq!(with_len(codec::STATE_LEN_MAX as u64 + 1), (vec![], vec![]));
    assert_eq!(with_len(codec::STATE_LEN_MAX as u64), (vec![], vec![4]));
}

#[test]
fn checkpoint_waits_while_a_large_snapshot_is_sent() {
    let mut sender = Sender::new();
    sender.begin(10, 5, SAVED_LEN_MAX);
    assert!(!sender.transfers.is_too_large_to_save(5, 10));
    sender.begin(11, 6, SAVED_LEN_MAX + 1);
    assert!(sender.transfers.is_too_large_to_save(6, 11));
    sender.transfers.stop_sending();
    assert!(!sender.transfers.is_too_large_to_save(6, 11));
}
