//! The flight recorder: keeps what enters the node, and its decisions, in two rings of files.
//!
//! The turn loop only copies bytes into a queue. A thread packs and writes them. If it falls behind or the disk
//! fails, the record gets a gap, and the node goes on. [`blixard_runtime::record`] has the format.

mod files;
mod reader;
mod ring;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use blixard_node::notes::{Noted, write_notes};
use blixard_node::record::Checkpoint;
use blixard_node::time::WallMs;

pub use reader::Reach;
use writer::Writer;

/// The name of the folder in the data directory.
const FOLDER: &str = "record";
/// The time between two writes. A process that is killed loses at most the turns of this time.
const WRITE_EVERY: Duration = Duration::from_millis(200);
/// The most bytes of turns, and of notes, that wait for the thread.
const QUEUE_LEN_MAX: usize = 32 << 20;
/// The size of a buffer for turns, and the number of those that are kept.
const BUFFER_LEN: usize = 256 << 10;
const SPARE_MAX: usize = 24;

/// The limits of a record, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub turns: u64,
    pub snapshots: u64,
}

/// The recorder of a daemon. Its thread ends with the last clone.
#[derive(Clone, Debug)]
pub struct Recorder(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    folder: PathBuf,
    queue: Mutex<Queue>,
    writer: Mutex<Writer>,
    wants_checkpoint: AtomicBool,
    /// The last sign of life of the daemon before this one.
    earlier: Option<WallMs>,
}

/// The data that the thread has not written yet.
#[derive(Debug, Default)]
struct Queue {
    items: Vec<Item>,
    /// The bytes in `items`.
    len: usize,
    /// Turns were dropped, so later ones are of no use before the next checkpoint.
    has_gap: bool,
    notes: Vec<u8>,
    /// Empty buffers for turns. New memory would cost more than all other work of the recorder.
    spare: Vec<Vec<u8>>,
}

#[derive(Debug)]
enum Item {
    Checkpoint(Box<Checkpoint>),
    Turns(Vec<u8>),
}

impl Recorder {
    /// Opens the record in a data directory, and starts the thread.
    ///
    /// # Errors
    /// When the folder cannot be created or read.
    pub fn open(data_dir: &Path, limits: Limits) -> io::Result<Self> {
        let folder = data_dir.join(FOLDER);
        let writer = Writer::open(&folder, limits)?;
        let (earlier, wants_checkpoint) = (writer.last_write(), AtomicBool::new(true));
        let shared = Arc::new(Shared {
            folder,
            queue: Mutex::default(),
            writer: writer.into(),
            wants_checkpoint,
            earlier,
        });
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("recorder".into()).spawn(move || keep_writing(&weak))?;
        Ok(Self(shared))
    }

    /// The last sign of life of the daemon that ran before.
    pub(crate) fn earlier(&self) -> Option<WallMs> {
        self.0.earlier
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.0.wants_checkpoint.load(Ordering::Relaxed)
    }

    /// Begins a new segment.
    pub(crate) fn checkpoint(&self, checkpoint: Checkpoint) {
        self.0.wants_checkpoint.store(false, Ordering::Relaxed);
        let mut queue = lock(&self.0.queue);
        queue.has_gap = false;
        queue.items.push(Item::Checkpoint(Box::new(checkpoint)));
    }

    /// Adds frames to the newest segment.
    pub(crate) fn turns(&self, tape: &[u8]) {
        let mut queue = lock(&self.0.queue);
        queue.has_gap |= queue.len > QUEUE_LEN_MAX;
        if queue.has_gap {
            return;
        }
        queue.len += tape.len();
        match queue.items.last_mut() {
            Some(Item::Turns(turns)) if turns.len() + tape.len() <= BUFFER_LEN => {
                turns.extend_from_slice(tape);
            }
            _ if tape.len() > BUFFER_LEN => queue.items.push(Item::Turns(tape.to_vec())),
            _ => {
                let mut turns = queue.spare.pop().unwrap_or_else(|| Vec::with_capacity(BUFFER_LEN));
                turns.extend_from_slice(tape);
                queue.items.push(Item::Turns(turns));
            }
        }
    }

    pub(crate) fn notes(&self, notes: &[Noted]) {
        let mut queue = lock(&self.0.queue);
        if queue.notes.len() < QUEUE_LEN_MAX {
            write_notes(&mut queue.notes, notes);
        }
    }

    /// Writes everything that waits. It blocks.
    pub fn flush(&self) {
        let mut writer = lock(&self.0.writer);
        let (items, notes, has_gap) = {
            let mut queue = lock(&self.0.queue);
            queue.len = 0;
            (std::mem::take(&mut queue.items), std::mem::take(&mut queue.notes), queue.has_gap)
        };
        if writer.write(&items, &notes) || has_gap {
            self.0.wants_checkpoint.store(true, Ordering::Relaxed);
        }
        for item in items {
            if let Item::Turns(mut turns) = item
                && turns.capacity() == BUFFER_LEN
            {
                turns.clear();
                let mut queue = lock(&self.0.queue);
                queue.spare.push(turns);
                queue.spare.truncate(SPARE_MAX);
            }
        }
    }
}

fn keep_writing(shared: &Weak<Shared>) {
    while let Some(shared) = shared.upgrade() {
        Recorder(shared).flush();
        std::thread::sleep(WRITE_EVERY);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A time of the wall clock.
#[must_use]
pub fn wall(time: SystemTime) -> WallMs {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
