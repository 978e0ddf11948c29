//! The production store with random batches. Nodes write most sequences of batches too seldom.

use blixard_node::ids::NodeId;
use blixard_node::rng::Rng;
use blixard_node::stored::{EntryKind, LogEntry, Membership, Snapshot, SnapshotPart, Stored, WriteBatch};
use blixard_runtime::Disk as _;

use super::{Verdict, rules};
use crate::backends::disk::{Engine, Loss, SimDisk};
use crate::checkers::turns::apply;

const BATCHES: u64 = 32;
const WRONG: &str = "reads something else from its store than it has written";

struct Writer {
    rng: Rng,
    stored: Stored,
    parts: Vec<u8>,
}

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let mut writer = Writer { rng: Rng::new(rng.u64(), 0), stored: Stored::default(), parts: Vec::new() };
    let mut disk = SimDisk::new(Engine::Redb, "rehearsal");
    let mut is_right = disk.load().is_ok();
    for term in 1..=BATCHES {
        let batch = writer.batch(term);
        if writer.rng.ratio(1, 8) {
            is_right &= writer.dies_in(&mut disk, batch);
            continue;
        }
        apply(&mut writer.stored, &batch);
        let has_snapshot = batch.snapshot.is_some();
        disk.begin(batch);
        disk.complete();
        if writer.rng.ratio(1, 12) {
            disk.close();
            writer.parts.clear();
            is_right &= disk.load().as_ref() == Ok(&writer.stored);
        } else if has_snapshot || writer.rng.ratio(1, 4) {
            is_right &= disk.copy().load().as_ref() == Ok(&writer.stored);
        }
        if !is_right || disk.has_failed() {
            return Err(WRONG);
        }
    }
    rules(&[(!is_right, WRONG)])
}

impl Writer {
    /// The process dies during a write. The next one may find it. Then it must also survive a power loss.
    fn dies_in(&mut self, disk: &mut SimDisk, batch: WriteBatch) -> bool {
        let mut written = self.stored.clone();
        apply(&mut written, &batch);
        disk.begin(batch);
        disk.crash(Loss::Process, &mut self.rng);
        let Some(found) = disk.load().ok().filter(|found| [&self.stored, &written].contains(&found)) else {
            return false;
        };
        (self.stored, self.parts) = (found, Vec::new());
        disk.crash(Loss::Power, &mut self.rng);
        disk.load().as_ref() == Ok(&self.stored)
    }

    fn batch(&mut self, term: u64) -> WriteBatch {
        let mut batch = WriteBatch::default();
        let mut base = self.stored.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let mut last = self.stored.entries.last().map_or(base, |entry| entry.index);
        match self.rng.below(8) {
            0 | 1 => {
                base = self.rng.between(base + 1, last + 2);
                batch = self.snapshot(base, term);
                batch.snapshot_resets_log = base > last || self.rng.ratio(1, 4);
                last = if batch.snapshot_resets_log { base } else { last };
            }
            2..=4 => batch.snapshot_part = Some(self.part()),
            _ => {}
        }
        if batch.is_empty() || self.rng.ratio(1, 3) {
            let first = if self.rng.ratio(1, 3) { self.rng.between(base + 1, last + 1) } else { last + 1 };
            for index in first..first + self.rng.between(1, 5) {
                batch.append.push(LogEntry {
                    index,
                    term,
                    kind: EntryKind::Command,
                    data: self.bytes(64).into(),
                });
            }
        }
        batch
    }

    fn snapshot(&mut self, index: u64, term: u64) -> WriteBatch {
        let mut data = std::mem::take(&mut self.parts);
        if self.rng.ratio(1, 3) {
            data.clear();
        }
        let snapshot_written = data.len() as u64;
        data.extend(self.bytes(8));
        let membership = Membership { voters: vec![NodeId(1)], ..Membership::default() };
        let snapshot = Some(Snapshot { index, term, membership, data: data.into() });
        WriteBatch { snapshot, snapshot_written, ..WriteBatch::default() }
    }

    fn part(&mut self) -> SnapshotPart {
        if self.rng.ratio(1, 3) {
            self.parts.clear();
        }
        let (offset, data) = (self.parts.len() as u64, self.bytes(8));
        self.parts.extend(&data);
        SnapshotPart { offset, data: data.into() }
    }

    /// Once in `large` times, they need several pieces.
    fn bytes(&mut self, large: u64) -> Vec<u8> {
        let most = if self.rng.ratio(1, large) { 600 << 10 } else { 1_500 };
        let (len, salt) = (self.rng.between(1, most), self.rng.u64() >> 8);
        (0..len).map(|at| ((salt + at) % 251) as u8).collect()
    }
}
