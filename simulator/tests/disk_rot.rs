//! Flipped bits on a disk: the store reports them, or still returns the right data.
#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::task::Poll;

use blixard_node::rng::Rng;
use blixard_node::stored::Stored;
use blixard_runtime::conformance::RandomBatches;
use blixard_runtime::{Disk, DiskError};
use blixard_sim::backends::disk::{Engine, JOURNAL_LEN, Loss, SimDisk};

/// A disk with some history, and its content.
fn with_history(seed: u64) -> (SimDisk, Stored) {
    let disk = SimDisk::new(Engine::Redb, "n1");
    let mut node = disk.clone();
    let mut stored = node.load().unwrap();
    let mut rng = Rng::new(seed, 0);
    let mut batches = RandomBatches::default();
    for _ in 0..10 {
        let mut batch = batches.next(&mut rng, &stored);
        batch.hard_state = None;
        stored.apply(&batch);
        node.begin(batch);
        disk.complete();
        assert_eq!(node.poll(), Poll::Ready(Ok(())));
    }
    (disk, stored)
}

#[derive(Default, Debug)]
struct Tally {
    detected: u32,
    harmless: u32,
}

impl Tally {
    fn take(&mut self, found: Result<Stored, DiskError>, expected: &Stored, what: impl Fn() -> String) {
        match found {
            Ok(found) if found == *expected => self.harmless += 1,
            Ok(_) => panic!("{}: wrong content without an error", what()),
            Err(DiskError::Corrupt { .. } | DiskError::Foreign { .. } | DiskError::NewerFormat { .. }) => {
                self.detected += 1;
            }
            Err(error) => panic!("{}: rot is reported as {error}", what()),
        }
    }
}

#[test]
fn flipped_bit_is_noticed_or_harmless() {
    let mut tally = Tally::default();
    for seed in 0..12 {
        let (disk, expected) = with_history(seed);
        let mut rng = Rng::new(seed, 1);
        match seed % 2 {
            0 => disk.close(),
            _ => disk.crash(Loss::Process, &mut rng),
        }
        for _ in 0..100 {
            let rotten = disk.copy();
            rotten.rot(1, &mut rng);
            tally.take(rotten.clone().load(), &expected, || format!("seed {seed}"));
        }
    }
    println!("{tally:?}");
    assert!(tally.detected > 100 && tally.harmless > 100, "{tally:?}");
}

#[test]
fn every_flipped_bit_in_the_headers_is_noticed() {
    let mut tally = Tally::default();
    for crashed in [false, true] {
        let (disk, expected) = with_history(3);
        match crashed {
            true => disk.crash(Loss::Process, &mut Rng::new(3, 1)),
            false => disk.close(),
        }
        // Magic, format and checksum; both commit marks; the journal's first header; redb's header and its commit slots.
        for byte in (0..32)
            .chain(512..524)
            .chain(1024..1036)
            .chain(4096..4112)
            .chain(4096 + JOURNAL_LEN..4416 + JOURNAL_LEN)
        {
            for bit in 0..8 {
                let rotten = disk.copy();
                rotten.flip(byte, bit);
                tally.take(rotten.clone().load(), &expected, || format!("byte {byte}, bit {bit}"));
            }
        }
    }
    println!("{tally:?}");
    assert!(tally.detected > 192, "{tally:?}");
}

#[test]
fn many_flipped_bits_are_noticed() {
    let mut tally = Tally::default();
    for seed in 0..40 {
        let (disk, expected) = with_history(seed);
        let mut rng = Rng::new(seed, 1);
        disk.crash(Loss::Process, &mut rng);
        for _ in 0..10 {
            let rotten = disk.copy();
            rotten.rot(50, &mut rng);
            tally.take(rotten.clone().load(), &expected, || format!("seed {seed}"));
        }
    }
    assert!(tally.detected > 300, "{tally:?}");
}

/// redb trusts its own cache once it is open, and writes some of it again with valid checksums. The
/// store must never return data that was not written: a write fails, the next process refuses the
/// disk, or the data is right.
#[test]
fn store_with_bits_flipped_while_open_never_returns_wrong_data() {
    let mut tally = Tally::default();
    let mut at_once = 0;
    for seed in 0..150 {
        let (disk, mut expected) = with_history(seed);
        let mut node = disk.clone();
        let mut rng = Rng::new(seed, 1);
        let mut refused = None;
        let mut batches = RandomBatches::default();
        for _ in 0..8 {
            disk.rot(1 << rng.below(7), &mut rng);
            let mut batch = batches.next(&mut rng, &expected);
            batch.hard_state = None;
            let after = {
                let mut after = expected.clone();
                after.apply(&batch);
                after
            };
            node.begin(batch);
            disk.complete();
            match node.poll() {
                Poll::Ready(Ok(())) => expected = after,
                Poll::Ready(Err(error)) => {
                    refused = Some(error);
                    break;
                }
                Poll::Pending => panic!("a batch that was completed is over"),
            }
        }
        at_once += u32::from(refused.is_some());
        if let Some(error) = refused {
            tally.take(Err(error), &expected, || format!("seed {seed}, while writing"));
        }
        drop(node);
        disk.crash(if seed % 2 == 0 { Loss::Process } else { Loss::Power }, &mut rng);
        tally.take(disk.clone().load(), &expected, || format!("seed {seed}, opened again"));
    }
    println!("{tally:?}, {at_once} while writing");
    assert!(tally.detected > 50, "{tally:?}");
}

/// The simulator leaves out the gap of `docs/understand/storage.md`: a lost mark, and damage to its batch.
#[test]
fn bit_that_flips_after_a_power_loss_is_noticed_or_harmless() {
    let mut tally = Tally::default();
    for seed in 0..12 {
        let (disk, expected) = with_history(seed);
        let (newest, mut rng) = (disk.newest_synced(), Rng::new(seed, 1));
        disk.crash(Loss::Power, &mut rng);
        disk.crash(Loss::Process, &mut rng);
        let mut rotten = disk.copy();
        rotten.rot(0, &mut rng);
        rotten.flip(newest.start, 0);
        tally.take(rotten.load(), &expected, || format!("seed {seed}"));
    }
    assert!(tally.detected > 0, "{tally:?}");
}
