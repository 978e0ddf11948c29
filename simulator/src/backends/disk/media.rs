//! A folder on a simulated disk: the content that programs see, the content after a power loss, and
//! the file operations between them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use blixard_node::rng::Rng;

use super::image::{Image, PageWrite};
use super::{Cost, FaultKind, LOST_BATCHES_MAX};

#[derive(Clone, Debug)]
enum Op {
    /// The pages of one write call. A crash may keep only some of their sectors.
    Write {
        file: usize,
        pages: Vec<PageWrite>,
    },
    SetLen {
        file: usize,
        len: u64,
    },
    Sync {
        file: usize,
    },
    /// Creates an empty file with the temporary name.
    Create {
        file: usize,
    },
    /// Renames the temporary file to the name of the store.
    Rename,
    SyncFolder,
}

/// Files and their names.
#[derive(Clone, Debug, Default)]
struct Folder {
    /// Files by number. Numbers are never reused, so that a handle always means the same file.
    files: Vec<Image>,
    store: Option<usize>,
    temporary: Option<usize>,
    /// The writes of marks that a power loss may have removed, until the next mark is written.
    lost_marks: Vec<PageWrite>,
}

/// The space of a disk that the guests of its host may have filled.
#[derive(Clone, Copy, Debug, Default)]
struct Space {
    /// Nothing is left for new data, except in what is allocated.
    is_full: bool,
    /// The length of the newest file's part that is allocated in advance.
    allocated: u64,
    /// Space that this file had, and can have again.
    freed: u64,
    /// No file can have more than this allocated.
    limit: Option<u64>,
}

/// The folder of a simulated disk.
#[derive(Debug, Default)]
pub(super) struct Media {
    space: Space,
    /// The content that programs see.
    seen: Folder,
    /// The content that certainly survives a power loss.
    durable: Folder,
    /// The operations since `durable`, in order.
    ops: Vec<Op>,
    /// The number of `ops` before the current batch.
    settled: usize,
    /// A fault, and the number of operations before it.
    fault: Option<(u32, FaultKind)>,
    /// The number of operations until the process dies.
    death: Option<u32>,
    /// Whether the process is dead. Its operations have no effect then.
    dead: bool,
    pub(super) lying: bool,
    /// Whether bits have flipped. The newest commit mark then survives a power loss, even an earlier one.
    /// Otherwise, damage to the newest batch would look like an unfinished batch, which no program can notice
    /// (`docs/understand/storage.md`).
    rotten: bool,
    /// Whether the next power loss keeps the last unsynced operation and loses those before it.
    backwards: bool,
    /// The bytes that were written last before the newest sync, and since then.
    newest: [Range<u64>; 2],
}

impl Media {
    /// The number of operations in the current batch.
    fn ops_under_way(&self) -> usize {
        self.ops.len() - self.settled
    }

    /// The cost of the operations since the last [`Media::settle`].
    pub(super) fn cost(&self) -> Cost {
        let mut cost = Cost::default();
        for op in &self.ops[self.settled..] {
            match op {
                Op::Write { pages, .. } => {
                    cost.writes += 1;
                    cost.bytes +=
                        pages.iter().map(|page| u64::from(page.sectors.count_ones()) * 512).sum::<u64>();
                }
                Op::Sync { .. } | Op::SyncFolder => cost.syncs += 1,
                Op::SetLen { .. } | Op::Create { .. } | Op::Rename => cost.writes += 1,
            }
        }
        cost
    }

    pub(super) fn arm(&mut self, after_ops: u32, kind: FaultKind) {
        self.fault = Some((after_ops, kind));
    }

    /// After `ops` more operations, no operation has an effect.
    pub(super) fn die_after(&mut self, ops: u32) {
        self.death = Some(ops);
    }

    pub(super) fn die(&mut self) {
        self.dead = true;
    }

    pub(super) fn is_dead(&self) -> bool {
        self.dead
    }

    /// Completes the batch. Its synced operations can no longer be lost.
    pub(super) fn settle(&mut self) {
        if self.lying {
            self.settle_without_syncs();
        } else {
            let ops = std::mem::take(&mut self.ops);
            self.ops = self.durable.promote(ops);
        }
        self.settled = self.ops.len();
    }

    /// A disk that ignores syncs keeps a batch only when many later ones have pushed it out of its
    /// cache.
    fn settle_without_syncs(&mut self) {
        let is_sync = |op: &Op| matches!(op, Op::Sync { .. } | Op::SyncFolder);
        let syncs = self.ops.iter().filter(|op| is_sync(op)).count();
        let Some(mut surplus) = syncs.checked_sub(LOST_BATCHES_MAX) else { return };
        let kept = self.ops.iter().position(|op| {
            let done = surplus == 0;
            surplus -= usize::from(is_sync(op) && !done);
            done
        });
        let newer = self.ops.split_off(kept.unwrap_or(0));
        let older = std::mem::replace(&mut self.ops, newer);
        for op in &older {
            self.durable.apply(op);
        }
    }

    pub(super) fn set_full(&mut self, is_full: bool) {
        self.space.is_full = is_full;
    }

    pub(super) fn limit_allocation(&mut self, len: Option<u64>) {
        self.space.limit = len;
    }

    /// A store that overrates its reserve would never complete it.
    pub(super) fn check_reserve(&self, reported: u64) {
        let is_possible = self.space.limit.is_none_or(|limit| reported <= limit);
        assert!(is_possible, "invariant: a store reports no more reserve than its disk can give");
    }

    /// Allocates space in advance. A fault that waits for the next operation makes it fail, but comes
    /// later: the program goes on without the space.
    pub(super) fn allocate(&mut self, len: u64) -> io::Result<()> {
        if self.dead || matches!(self.fault, Some((0, _))) {
            return Err(no_space());
        }
        let missing = len.saturating_sub(self.space.allocated);
        if self.space.is_full && missing > self.space.freed || self.space.limit.is_some_and(|max| len > max) {
            return Err(no_space());
        }
        self.space.freed = self.space.freed.saturating_sub(missing);
        self.space.allocated += missing;
        Ok(())
    }

    /// Whether a write needs space that is not there.
    fn lacks_space(&self, file: usize, end: u64) -> bool {
        self.space.is_full && end > self.space.allocated && !self.seen.files[file].is_written_at(end - 1)
    }

    fn check(&mut self) -> io::Result<()> {
        if self.dead {
            return Err(io::Error::other("the simulated process is dead"));
        }
        if let Some((0, kind)) = self.fault {
            // A failed disk works again only for the next process.
            self.dead = true;
            return Err(match kind {
                FaultKind::Io => io::Error::other("injected I/O error"),
                FaultKind::Full => no_space(),
            });
        }
        if self.death == Some(0) {
            self.dead = true;
            return Err(io::Error::other("the simulated process is dead"));
        }
        Ok(())
    }

    /// Counts an operation. It may fail, or have no effect.
    fn count(&mut self) -> io::Result<()> {
        self.check()?;
        if let Some((left, _)) = &mut self.fault {
            *left -= 1;
        }
        if let Some(left) = &mut self.death {
            *left -= 1;
        }
        Ok(())
    }

    /// The file with the name of the store.
    pub(super) fn store(&self) -> Option<usize> {
        self.seen.store
    }

    pub(super) fn create_temporary(&mut self) -> io::Result<usize> {
        self.count()?;
        if self.space.is_full && self.seen.store.is_some() {
            return Err(no_space());
        }
        let file = self.seen.files.len();
        (self.space.allocated, self.space.freed) = (0, 0);
        self.record(Op::Create { file });
        Ok(file)
    }

    pub(super) fn publish(&mut self) -> io::Result<()> {
        self.count()?;
        self.record(Op::Rename);
        self.sync_folder()
    }

    pub(super) fn sync_folder(&mut self) -> io::Result<()> {
        self.count()?;
        self.record(Op::SyncFolder);
        Ok(())
    }

    pub(super) fn len(&mut self, file: usize) -> io::Result<u64> {
        self.check()?;
        Ok(self.seen.files[file].len())
    }

    pub(super) fn read(&mut self, file: usize, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.check()?;
        if self.seen.files[file].read(offset, out) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a read past the end"))
    }

    pub(super) fn write(&mut self, file: usize, offset: u64, data: &[u8]) -> io::Result<()> {
        self.count()?;
        if self.lacks_space(file, offset + data.len() as u64) {
            return Err(no_space());
        }
        let mut pages = Vec::with_capacity(data.len() / 4096 + 1);
        if !self.seen.files[file].write(offset, data, |page| pages.push(page)) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a write past the end"));
        }
        self.ops.push(Op::Write { file, pages });
        self.newest[1] = offset..offset + data.len() as u64;
        Ok(())
    }

    pub(super) fn set_len(&mut self, file: usize, len: u64) -> io::Result<()> {
        self.count()?;
        if len < self.seen.files[file].len() {
            let lost = self.space.allocated.saturating_sub(len);
            self.space.allocated -= lost;
            self.space.freed += lost;
        }
        self.record(Op::SetLen { file, len });
        Ok(())
    }

    pub(super) fn sync(&mut self, file: usize) -> io::Result<()> {
        self.count()?;
        self.record(Op::Sync { file });
        self.newest[0] = self.newest[1].clone();
        Ok(())
    }

    fn record(&mut self, op: Op) {
        self.seen.apply(&op);
        self.ops.push(op);
    }

    /// The number of operations that have happened if the process dies now: any number in the
    /// current batch, or those before the operation at which it died.
    fn happened(&self, rng: &mut Rng) -> usize {
        if self.dead {
            return self.ops.len();
        }
        self.settled + rng.below(self.ops_under_way() as u64 + 1) as usize
    }

    /// The disk for the next process if this one dies now.
    pub(super) fn after_process_death(&self, rng: &mut Rng) -> Self {
        let happened = self.happened(rng);
        let mut seen = self.durable.clone();
        for op in &self.ops[..happened] {
            seen.apply(op);
        }
        // Unsynced data is still unsynced, so a later power loss can take it.
        let mut durable = self.durable.clone();
        let ops = durable.promote(self.ops[..happened].to_vec());
        let (space, lying, rotten) = (self.space, self.lying, self.rotten);
        Self { space, seen, durable, settled: ops.len(), ops, lying, rotten, ..Self::default() }
    }

    /// The disk after a power loss now: all synced data, and any of the unsynced sectors.
    pub(super) fn after_power_loss(&self, rng: &mut Rng) -> Self {
        let happened = self.happened(rng);
        let mut left = self.durable.clone();
        if self.lying {
            let kept = rng.below(happened as u64 + 1) as usize;
            for op in &self.ops[..kept] {
                left.apply(op);
            }
        } else {
            let unsynced = left.promote(self.ops[..happened].to_vec());
            let marks = left.marks_in(&unsynced);
            if !marks.is_empty() {
                left.lost_marks = marks;
            }
            match self.backwards {
                true => left.tear_backwards(&unsynced, self.rotten, rng),
                false => left.tear(unsynced, self.rotten, rng),
            }
        }
        left.forget_nameless();
        let (space, lying, rotten) = (self.space, self.lying, self.rotten);
        Self { space, seen: left.clone(), durable: left, lying, rotten, ..Self::default() }
    }

    /// Flips `bits` bits of the store's file, in pages with content.
    pub(super) fn rot(&mut self, bits: u32, rng: &mut Rng) {
        let Some(file) = self.seen.store else { return };
        self.rotten = true;
        self.restore_marks();
        let pages: Vec<usize> = self.seen.files[file].written_pages().collect();
        let Some(durable) = self.durable.files.get_mut(file) else { return };
        for _ in 0..bits {
            let Some(page) = rng.pick(&pages) else { return };
            let (byte, bit) = (*page as u64 * 4096 + rng.below(4096), rng.below(8) as u8);
            self.seen.files[file].flip(byte, bit);
            durable.flip(byte, bit);
        }
    }

    /// Undoes the loss of marks, unless a process has written a new one since.
    fn restore_marks(&mut self) {
        let lost = std::mem::take(&mut self.durable.lost_marks);
        if let Some(file) = self.durable.store.filter(|_| self.durable.marks_in(&self.ops).is_empty()) {
            for write in &lost {
                self.seen.files[file].put_sectors(write);
                self.durable.files[file].put_sectors(write);
            }
        }
    }

    pub(super) fn tear_backwards(&mut self) {
        self.backwards = true;
    }

    /// A copy for another process.
    pub(super) fn copy(&self) -> Self {
        Self {
            space: self.space,
            seen: self.seen.clone(),
            durable: self.durable.clone(),
            ops: self.ops.clone(),
            settled: self.settled,
            lying: self.lying,
            rotten: self.rotten,
            ..Self::default()
        }
    }

    pub(super) fn newest_synced(&self) -> Range<u64> {
        self.newest[0].clone()
    }

    /// The format version in the first sector of the store's file.
    pub(super) fn format(&self) -> Option<u8> {
        let mut version = [0];
        self.seen.files[self.seen.store?].read(16, &mut version).then_some(version[0])
    }

    /// The length of the store's file.
    pub(super) fn store_len(&self) -> u64 {
        self.seen.store.map_or(0, |file| self.seen.files[file].len())
    }

    pub(super) fn flip(&mut self, byte: u64, bit: u8) {
        for folder in [&mut self.seen, &mut self.durable] {
            if let Some(file) = folder.store {
                folder.files[file].flip(byte, bit);
            }
        }
    }
}

fn no_space() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "simulated: no space left")
}

impl Folder {
    /// Applies an operation completely.
    fn apply(&mut self, op: &Op) {
        match op {
            Op::Write { file, pages } => {
                for write in pages {
                    self.files[*file].put(write.number, &write.page);
                    if write.number == 0 {
                        self.lost_marks.clear();
                    }
                }
            }
            Op::SetLen { file, len } => self.files[*file].set_len(*len),
            Op::Create { file } => {
                self.files.resize_with(self.files.len().max(file + 1), Image::default);
                self.temporary = Some(*file);
            }
            Op::Rename => self.store = self.temporary.take(),
            Op::Sync { .. } | Op::SyncFolder => {}
        }
    }

    /// Applies those of `ops` that a later sync covers, and returns the others.
    fn promote(&mut self, ops: Vec<Op>) -> Vec<Op> {
        let last_sync = |ops: &[Op], file| {
            ops.iter().rposition(|op| matches!(op, Op::Sync { file: synced } if *synced == file))
        };
        let last_folder_sync = ops.iter().rposition(|op| matches!(op, Op::SyncFolder));
        let mut synced: BTreeMap<usize, Option<usize>> = BTreeMap::new();
        let covered: Vec<bool> = ops
            .iter()
            .enumerate()
            .map(|(at, op)| match op {
                Op::Write { file, .. } | Op::SetLen { file, .. } => {
                    let last = synced.entry(*file).or_insert_with(|| last_sync(&ops, *file));
                    last.is_some_and(|last| at < last)
                }
                Op::Create { .. } | Op::Rename => last_folder_sync.is_some_and(|last| at < last),
                Op::Sync { .. } | Op::SyncFolder => true,
            })
            .collect();
        let mut rest = Vec::new();
        for (op, covered) in ops.into_iter().zip(covered) {
            // The content of a file can be durable before its name.
            if let Op::Create { file } = op {
                self.files.resize_with(self.files.len().max(file + 1), Image::default);
            }
            match covered {
                true => self.apply(&op),
                false => rest.push(op),
            }
        }
        rest
    }

    /// Applies any part of `ops`: names and lengths up to some point, and each sector up to any of
    /// its versions.
    fn tear(&mut self, ops: Vec<Op>, keep_marks: bool, rng: &mut Rng) {
        let mut sectors: BTreeMap<(usize, usize, usize), Vec<super::image::Page>> = BTreeMap::new();
        let mut lens: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
        let mut names = Vec::new();
        for op in ops {
            match op {
                Op::Write { file, pages } => {
                    for write in pages {
                        for sector in (0..8).filter(|sector| write.sectors & 1 << sector != 0) {
                            let versions = sectors.entry((file, write.number, sector)).or_default();
                            versions.push(write.page.clone());
                        }
                    }
                }
                Op::SetLen { file, len } => lens.entry(file).or_default().push(len),
                Op::Create { .. } | Op::Rename => names.push(op),
                Op::Sync { .. } | Op::SyncFolder => {}
            }
        }
        let kept = rng.below(names.len() as u64 + 1) as usize;
        for op in &names[..kept] {
            self.apply(op);
        }
        for (file, lens) in lens {
            if let Some(len) = rng.below(lens.len() as u64 + 1).checked_sub(1) {
                self.files[file].set_len(lens[len as usize]);
            }
        }
        // Some crashes keep nearly everything, some nearly nothing, most a part.
        let share = rng.below(5);
        for ((file, page, sector), versions) in sectors {
            let kept = rng.below(4) < share;
            if kept || (keep_marks && page == 0) {
                let drawn = rng.below(versions.len() as u64) as usize;
                let version = if keep_marks && page == 0 { versions.len() - 1 } else { drawn };
                self.files[file].put_sector(page, sector, &versions[version]);
            }
        }
    }

    /// Applies only the last of `ops`. A disk may write unsynced data in any order.
    fn tear_backwards(&mut self, ops: &[Op], keep_marks: bool, rng: &mut Rng) {
        let first_kept = rng.below(ops.len() as u64 + 1) as usize;
        for (number, op) in ops.iter().enumerate() {
            match op {
                Op::Write { file, pages } => {
                    for write in
                        pages.iter().filter(|write| number >= first_kept || (keep_marks && write.number == 0))
                    {
                        self.files[*file].put_sectors(write);
                    }
                }
                // The file system keeps the order of lengths and names.
                Op::SetLen { .. } | Op::Create { .. } | Op::Rename => self.apply(op),
                Op::Sync { .. } | Op::SyncFolder => {}
            }
        }
    }

    /// The writes to the first page of the store.
    fn marks_in(&self, ops: &[Op]) -> Vec<PageWrite> {
        let writes = ops.iter().flat_map(|op| match op {
            Op::Write { file, pages } if Some(*file) == self.store => &pages[..],
            _ => &[],
        });
        writes.filter(|write| write.number == 0).cloned().collect()
    }

    /// Removes the files without a name.
    fn forget_nameless(&mut self) {
        for number in 0..self.files.len() {
            if self.store != Some(number) && self.temporary != Some(number) {
                self.files[number] = Image::default();
            }
        }
    }
}
