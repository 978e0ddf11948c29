//! The production store with random batches and faults. Nodes write most sequences of batches too seldom.
//!
//! The promises are those of `docs/understand/storage.md`.

mod batches;

use blixard_node::codec::level_of;
use blixard_node::level::Level;
use blixard_node::rng::Rng;
use blixard_node::stored::Stored;
use blixard_runtime::store::RESERVE;
use blixard_runtime::{Disk as _, DiskError};

use super::{Story, Verdict, rules};
use crate::backends::disk::{Engine, Fault, FaultKind, Loss, SimDisk};
use crate::checkers::turns::apply;
use batches::Batches;

const STEPS: u64 = 28;
const FORMAT_WITHOUT_JOURNAL: Option<u8> = Some(1);
const WRONG: &str = "reads something else from its store than it has written";

struct Script<'a> {
    rng: &'a mut Rng,
    story: &'a mut Story,
    disk: SimDisk,
    batches: Batches,
    /// The content that was acknowledged or read.
    stored: Stored,
    /// The content after a batch that was not acknowledged.
    unsure: Option<Stored>,
    /// The version of the process knows no journal.
    is_old: bool,
    is_full: bool,
    /// A bit has flipped, so the store may refuse to work.
    is_rotten: bool,
    has_refused: bool,
}

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let (batches, is_old) = (Batches::new(Rng::new(rng.u64(), 0)), rng.ratio(1, 3));
    let enabled = rng.u64() | rng.u64();
    let mut script = Script {
        rng,
        story,
        disk: SimDisk::new(Engine::Redb, "rehearsal"),
        batches,
        stored: Stored::default(),
        unsure: None,
        is_old,
        is_full: false,
        is_rotten: false,
        has_refused: false,
    };
    script.disk.limit_allocation(script.rng.ratio(1, 4).then_some(RESERVE));
    script.open()?;
    for _ in 0..STEPS {
        let step = script.rng.below(24);
        if !script.has_refused {
            script.step(if enabled >> step & 1 == 1 { step } else { u64::MAX })?;
        }
    }
    script.crash_and_open()
}

impl Script<'_> {
    fn step(&mut self, step: u64) -> Verdict {
        match step {
            0 => self.crash_and_open(),
            1 => {
                self.story.push("the daemon restarts");
                self.disk.close();
                self.open()
            }
            2 | 3 => self.write(true),
            4 => {
                let ops = self.rng.below(6);
                self.arm(ops);
                self.write(false)
            }
            5 | 6 => self.write(false).and_then(|()| self.read_damaged_copy()),
            7 => {
                self.is_full = !self.is_full;
                self.story.push(if self.is_full { "the disk becomes full" } else { "the disk has space" });
                self.disk.set_full(self.is_full);
                Ok(())
            }
            8 if !self.is_rotten && self.rng.ratio(1, 3) => {
                self.story.push("a bit flips");
                self.is_rotten = true;
                self.disk.rot(1, self.rng);
                Ok(())
            }
            _ => self.write(false),
        }
    }

    fn write(&mut self, is_interrupted: bool) -> Verdict {
        let batch = self.batches.next(&self.stored);
        self.story.push(if batch.snapshot.is_some() { "it writes a snapshot" } else { "it writes a batch" });
        let mut written = self.stored.clone();
        apply(&mut written, &batch);
        self.disk.begin(batch);
        if !is_interrupted {
            self.disk.complete();
        }
        if is_interrupted || self.disk.has_failed() {
            let is_excused = is_interrupted || self.disk.is_dead() || self.is_rotten;
            rules(&[(!is_excused, "fails to write to a disk that works")])?;
            self.unsure = Some(written);
            return self.crash_and_open();
        }
        self.stored = written;
        Ok(())
    }

    /// The operation after `ops` others fails, or the process dies there.
    fn arm(&mut self, ops: u64) {
        self.story.push("an operation of the disk will fail");
        match self.rng.pick(&[None, Some(FaultKind::Io), Some(FaultKind::Full)]).copied().flatten() {
            Some(kind) => self.disk.arm(Fault { kind, after_ops: ops as u32 }),
            None => self.disk.die_after(ops as u32),
        }
    }

    fn crash(&mut self) {
        let loss = if self.rng.ratio(1, 2) { Loss::Process } else { Loss::Power };
        self.story.push(if loss == Loss::Power { "the power fails" } else { "the daemon dies" });
        if self.rng.ratio(1, 3) {
            self.disk.tear_backwards();
        }
        self.disk.crash(loss, self.rng);
    }

    fn crash_and_open(&mut self) -> Verdict {
        self.crash();
        self.open()
    }

    /// Starts processes until one has read the store and lives on.
    fn open(&mut self) -> Verdict {
        self.batches.forget_parts();
        let format = self.disk.format();
        if format == FORMAT_WITHOUT_JOURNAL {
            self.is_old = self.rng.ratio(1, 4);
        }
        self.disk.set_level(if self.is_old { Level::MOVING_NEIGHBOURS } else { Level::NEWEST });
        loop {
            // A new file needs more operations, and is made only once.
            let may_create = format <= FORMAT_WITHOUT_JOURNAL && !(self.is_old && format.is_some());
            if self.rng.ratio(if may_create { 7 } else { 2 }, 8) {
                let ops = self.rng.below(if may_create { 48 } else { 16 });
                self.arm(ops);
            }
            match self.disk.load() {
                Ok(found) => self.accept(found)?,
                Err(_) if self.disk.is_dead() => {}
                Err(error) => {
                    self.has_refused = true;
                    return rules(&[(!(self.is_rotten && is_damage(&error)), "cannot open an intact store")]);
                }
            }
            if !self.disk.is_dead() && self.rng.ratio(3, 4) {
                return if format == FORMAT_WITHOUT_JOURNAL { self.judge_conversion() } else { Ok(()) };
            }
            self.crash();
        }
    }

    /// The node acts on what it has read, so that must never be lost again.
    fn accept(&mut self, found: Stored) -> Verdict {
        self.story.push("it reads the store");
        let unsure = self.unsure.take();
        rules(&[(found != self.stored && Some(&found) != unsure.as_ref(), WRONG)])?;
        self.stored = found;
        Ok(())
    }

    fn judge_conversion(&self) -> Verdict {
        let level = self.stored.snapshot.as_ref().map(|snapshot| level_of(&snapshot.data));
        let is_due = !self.is_old && level >= Some(Level::JOURNAL);
        let is_converted = self.disk.format() != FORMAT_WITHOUT_JOURNAL;
        rules(&[
            (
                is_converted && !is_due && !self.is_rotten,
                "converts its store while an older version may return",
            ),
            (!is_converted && is_due && !self.is_full, "does not convert its store"),
        ])
    }

    /// Flips a bit in the newest batch, in the headers, or anywhere. Two flips could hit a batch and its mark.
    fn read_damaged_copy(&mut self) -> Verdict {
        if self.is_rotten {
            return Ok(());
        }
        self.story.push("a copy of the store is read with a flipped bit");
        let (mut copy, newest) = (self.disk.copy(), self.disk.newest_synced());
        let bit = self.rng.below(8) as u8;
        match self.rng.below(4) {
            0 => copy.rot(1, self.rng),
            1 => copy.flip(512 * self.rng.below(3) + self.rng.below(32), bit),
            _ => copy.flip(self.rng.between(newest.start, newest.end), bit),
        }
        match copy.load() {
            Ok(found) => rules(&[(found != self.stored, "does not notice that its store is damaged")]),
            Err(error) => rules(&[(!is_damage(&error), "reports a damaged store as another failure")]),
        }
    }
}

fn is_damage(error: &DiskError) -> bool {
    matches!(error, DiskError::Corrupt { .. } | DiskError::Foreign { .. })
}
