//! Reads the rings while the recorder writes them. All functions here block.

use std::fs::File;
use std::io::{self, BufReader, Read as _};

use blixard_node::notes::{Noted, read_notes};
use blixard_node::time::WallMs;
use blixard_runtime::record::{Block, BlockKind, MAGIC};

use super::files::{self, DECISIONS, RecordFile, SNAPSHOT, TURNS};
use super::{Recorder, lock};

/// How far back the rings reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The time of the oldest checkpoint, and of the oldest notes.
    pub turns: Option<WallMs>,
    pub decisions: Option<WallMs>,
    /// The size of all files.
    pub bytes: u64,
}

impl Recorder {
    pub(crate) fn reach(&self) -> io::Result<Reach> {
        let [turns, snapshots, decisions] =
            [TURNS, SNAPSHOT, DECISIONS].map(|kind| files::list(&self.0.folder, kind));
        let all = [turns?, snapshots?, decisions?];
        let [turns, _, decisions] = all.each_ref().map(|files| files.first().map(|file| file.began));
        Ok(Reach { turns, decisions, bytes: all.iter().flatten().map(|file| file.len).sum() })
    }

    /// The reason why no turns are recorded at present.
    pub(crate) fn gap(&self) -> Option<String> {
        lock(&self.0.writer).gap()
    }

    /// Shows each note from a time on, the oldest first. Returns whether some could not be read.
    pub(crate) fn read_notes(&self, since: WallMs, mut show: impl FnMut(Noted)) -> io::Result<bool> {
        self.flush();
        let mut is_damaged = false;
        for file in files::list(&self.0.folder, DECISIONS)?.iter().filter(|file| file.ended >= since) {
            for block in Blocks::open(file)? {
                let notes = block.ok().and_then(|block| read_notes(&block.content().ok()?).ok());
                is_damaged |= notes.is_none();
                notes.into_iter().flatten().filter(|noted| noted.at >= since).for_each(&mut show);
            }
        }
        Ok(is_damaged)
    }

    /// The blocks of all segments that have turns between two times, each after its snapshot.
    pub(crate) fn export(
        &self,
        host: u64,
        [since, until]: [WallMs; 2],
    ) -> io::Result<impl Iterator<Item = Block> + use<>> {
        self.flush();
        let mut snapshots = files::list(&self.0.folder, SNAPSHOT)?;
        let mut segments = files::list(&self.0.folder, TURNS)?;
        let is_late = segments.first().is_none_or(|first| since.0 > 0 && first.began > since);
        segments.retain(|file| file.ended >= since && file.began <= until);
        // An open file stays readable when the ring removes it.
        let mut opened = Vec::new();
        for segment in &segments {
            let snapshot = snapshots.extract_if(.., |file| file.snapshot == segment.snapshot).next();
            opened.extend(snapshot.iter().chain([segment]).filter_map(|file| Blocks::open(file).ok()));
        }
        let missing = move |what: String| {
            Block::new(BlockKind::Missing, format!("the record of host {host} {what}").as_bytes())
        };
        let late = is_late.then(|| missing("begins later than the incident".into()));
        let early = self.gap().map(|why| missing(format!("ends early: {why}")));
        let or_missing =
            move |block: Result<_, String>| block.unwrap_or_else(|why| missing(format!("has a gap: {why}")));
        Ok(late.into_iter().chain(early).chain(opened.into_iter().flatten().map(or_missing)))
    }
}

/// The blocks of a file, up to its first damage.
struct Blocks {
    file: BufReader<File>,
    /// The bytes that the file had when it was listed, and that are not read yet.
    left: u64,
}

impl Blocks {
    fn open(file: &RecordFile) -> io::Result<Self> {
        let mut open = BufReader::new(File::open(&file.path)?);
        open.seek_relative(MAGIC.len() as i64)?;
        Ok(Self { file: open, left: file.len.saturating_sub(MAGIC.len() as u64) })
    }

    /// None at an incomplete block: the recorder is still writing it, or the power has failed meanwhile.
    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut head = [0; Block::HEAD_LEN];
        if self.left < head.len() as u64 {
            return Ok(None);
        }
        self.file.read_exact(&mut head)?;
        let Some(left) = self.left.checked_sub(Block::len_of(&head) as u64) else { return Ok(None) };
        let mut block = head.to_vec();
        block.resize(Block::len_of(&head), 0);
        self.file.read_exact(&mut block[head.len()..])?;
        self.left = left;
        Ok(Some(block))
    }
}

impl Iterator for Blocks {
    type Item = Result<Block, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.read().map_err(|error| error.to_string()).transpose();
        let block = bytes.map(|bytes| Block::take(&mut bytes?.into()).map_err(|damage| damage.to_string()));
        if !matches!(block, Some(Ok(_))) {
            self.left = 0;
        }
        block
    }
}
