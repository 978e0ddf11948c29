//! Writes the rings, and keeps them within their limits.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use blixard_node::record::Checkpoint;
use blixard_node::time::WallMs;
use blixard_runtime::record::{Block, BlockKind, split_checkpoint};

use super::files::{DECISIONS, SNAPSHOT, TURNS};
use super::ring::Ring;
use super::{Item, Limits, wall};
use crate::hypervisor::disks;

/// A segment ends when it takes this part of the ring, or is this old.
const SEGMENTS: u64 = 4;
const SEGMENT_AGE_MAX: Duration = Duration::from_secs(30 * 60);
/// The time between two syncs. A power loss takes at most the records of this time.
const SYNC_EVERY: Duration = Duration::from_secs(5);
/// The time after a failure until the next checkpoint. It doubles while the failures go on.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10 * 60);
/// The rings stop growing this far before the disk is nearly full, which would pause VMs.
const SPARE: u64 = 64 << 20;
/// The largest buffer for packed turns that is kept.
const PACKED_LEN_MAX: usize = 1 << 20;

/// The size of a file with decisions.
const DECISIONS_FILE_LEN: u64 = 512 << 10;
/// The size of the ring of decisions, and its size if it would otherwise not reach back for a day.
const DECISIONS_LEN: u64 = 8 << 20;
const DECISIONS_LEN_MAX: u64 = 64 << 20;
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct Writer {
    folder: PathBuf,
    limits: Limits,
    turns: Ring,
    snapshots: Ring,
    decisions: Ring,
    /// The buffer in which turns are packed.
    packed: Vec<u8>,
    retry_after: Duration,
    /// The time of the next checkpoint, unless the segment is full before.
    checkpoint_at: Instant,
    /// The size of the newest checkpoint, in bytes.
    first_len: u64,
    sync_at: Instant,
    /// The newest failure. It is logged once.
    problem: Option<String>,
}

impl Writer {
    pub(super) fn open(folder: &Path, limits: Limits) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let [turns, snapshots, decisions] = [TURNS, SNAPSHOT, DECISIONS].map(|kind| Ring::open(folder, kind));
        Ok(Self {
            folder: folder.into(),
            limits,
            turns: turns?,
            snapshots: snapshots?,
            decisions: decisions?,
            packed: Vec::new(),
            retry_after: RETRY_AFTER,
            checkpoint_at: Instant::now() + RETRY_AFTER,
            first_len: 0,
            sync_at: Instant::now() + SYNC_EVERY,
            problem: None,
        })
    }

    pub(super) fn last_write(&self) -> Option<WallMs> {
        self.turns.files.back().map(|file| file.ended)
    }

    /// The reason why no turns are recorded at present.
    pub(super) fn gap(&self) -> Option<String> {
        self.problem.clone().filter(|_| self.turns.current().is_none())
    }

    /// Writes turns and notes. Returns whether a checkpoint is due.
    pub(super) fn write(&mut self, items: &[Item], notes: &[u8]) -> bool {
        let room = disks::space(&self.folder)
            .map_or(0, |space| space.free.saturating_sub(space.nearly_full_below() + SPARE));
        [&mut self.turns, &mut self.snapshots, &mut self.decisions]
            .into_iter()
            .for_each(|ring| ring.set_room(room));
        for item in items {
            let written = match item {
                Item::Checkpoint(checkpoint) => self.begin_segment(Checkpoint::clone(checkpoint)),
                Item::Turns(tape) => self.append_turns(tape),
            };
            if let Err(error) = written {
                self.turns.close();
                self.checkpoint_at = Instant::now() + self.retry_after;
                self.retry_after = RETRY_AFTER_MAX.min(2 * self.retry_after);
                self.failed(&error);
            }
        }
        if let Err(error) = self.append_notes(notes) {
            self.failed(&error);
        }
        let now = Instant::now();
        if now >= self.sync_at {
            self.sync_at = now + SYNC_EVERY;
            for ring in [&mut self.turns, &mut self.decisions] {
                ring.sync();
                ring.reserve();
            }
        }
        let segment_len = self.limits.turns.min(self.turns.ceiling) / SEGMENTS;
        let is_full = self.turns.current().is_some_and(|file| file.len >= segment_len + self.first_len);
        is_full || now >= self.checkpoint_at
    }

    fn failed(&mut self, error: &io::Error) {
        if self.problem.replace(error.to_string()) != self.problem {
            tracing::warn!(%error, folder = %self.folder.display(), "the flight record has a gap");
        }
    }

    fn begin_segment(&mut self, checkpoint: Checkpoint) -> io::Result<()> {
        let began = checkpoint.origin.at.wall;
        let (block, state) = split_checkpoint(checkpoint);
        self.turns.close();
        let snapshot = state.as_ref().map_or(0, |(id, _)| id.0);
        self.make_room_for(&block.encoded, snapshot)?;
        if let Some((_, state)) =
            state.filter(|_| self.snapshots.files.iter().all(|file| file.snapshot != snapshot))
        {
            self.add_snapshot(began, snapshot, &Block::new(BlockKind::Snapshot, &state))?;
        }
        self.turns.begin(began, snapshot, &block.encoded)?;
        self.retry_after = RETRY_AFTER;
        (self.first_len, self.checkpoint_at, self.problem) =
            (block.encoded.len() as u64, Instant::now() + SEGMENT_AGE_MAX, None);
        Ok(())
    }

    fn add_snapshot(&mut self, began: WallMs, id: u64, block: &Block) -> io::Result<()> {
        let (len, limit) = (block.encoded.len() as u64, self.limits.snapshots.min(self.snapshots.ceiling));
        if len > limit {
            return Err(too_large("a snapshot", limit, "--record-snapshots-limit"));
        }
        while self.snapshots.len() + len > limit && self.remove_oldest(0) {}
        self.snapshots.begin(began, id, &block.encoded)?;
        self.snapshots.close();
        Ok(())
    }

    fn append_turns(&mut self, tape: &[u8]) -> io::Result<()> {
        if self.turns.current().is_none() {
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.packed);
        let block = Block::encode(BlockKind::Turns, tape, &mut buffer);
        self.make_room_for(block, 0)?;
        self.turns.append(block)?;
        if buffer.len() <= PACKED_LEN_MAX {
            self.packed = buffer;
        }
        Ok(())
    }

    /// Removes old segments until a block fits. The snapshot `kept` stays.
    fn make_room_for(&mut self, block: &[u8], kept: u64) -> io::Result<()> {
        let (len, limit) = (block.len() as u64, self.limits.turns.min(self.turns.ceiling));
        if self.turns.current().map_or(0, |file| file.len) + len > limit {
            return Err(too_large("a checkpoint with its turns", limit, "--record-limit"));
        }
        while self.turns.len() + len > limit && self.remove_oldest(kept) {}
        Ok(())
    }

    /// Removes the oldest segment, and the snapshots that nobody needs. Returns whether there was one.
    fn remove_oldest(&mut self, kept: u64) -> bool {
        let removed = self.turns.remove_oldest();
        let is_used = |id| id == kept || self.turns.files.iter().any(|file| file.snapshot == id);
        self.snapshots.keep_only(|file| is_used(file.snapshot));
        removed.is_some()
    }

    fn append_notes(&mut self, notes: &[u8]) -> io::Result<()> {
        if notes.is_empty() {
            return Ok(());
        }
        let (block, now) = (Block::new(BlockKind::Notes, notes).encoded, wall(SystemTime::now()));
        let most = DECISIONS_LEN_MAX.min(self.decisions.ceiling);
        while let Some(oldest) = self.decisions.files.front()
            && self.decisions.len()
                > if now.0.saturating_sub(oldest.ended.0) < DAY_MS { most } else { DECISIONS_LEN }
            && self.decisions.remove_oldest().is_some()
        {}
        match self.decisions.current() {
            Some(file) if file.len < DECISIONS_FILE_LEN => self.decisions.append(&block),
            _ => self.decisions.begin(now, 0, &block),
        }
    }
}

fn too_large(what: &str, limit: u64, option: &str) -> io::Error {
    io::Error::other(format!(
        "{what} is larger than {} MiB; raise {option}, or free some disk space",
        limit >> 20
    ))
}
