//! An incident: the records of some members, read from files.

use std::collections::BTreeMap;

use blixard_node::codec::CodecError;
use blixard_node::ids::ClusterId;
use blixard_node::record::{Checkpoint, Frame};
use blixard_node::time::WallMs;
use bytes::Bytes;

use super::{Block, BlockKind, after_magic};

/// The head of an exported incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Export {
    pub cluster: ClusterId,
    /// The time that the operator has asked for. Each record begins with the checkpoint before it.
    pub since: WallMs,
    /// The end of the incident. The records of the hosts were read one after the other, and go beyond it.
    pub until: WallMs,
}

impl Export {
    #[must_use]
    pub fn block(self) -> Block {
        Block::new(
            BlockKind::Export,
            [self.cluster.0, self.since.0, self.until.0].map(u64::to_le_bytes).as_flattened(),
        )
    }

    fn read(content: &[u8]) -> Option<Self> {
        let [cluster, since, until] = content.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Self { cluster: ClusterId(cluster), since: WallMs(since), until: WallMs(until) })
    }
}

/// The length and the checksum of an encoded state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId(pub u64);

impl SnapshotId {
    fn of(state: &[u8]) -> Self {
        Self((state.len() as u64) << 32 | u64::from(crc32fast::hash(state)))
    }
}

/// The block of a checkpoint, and the encoded state that it refers to.
#[must_use]
pub fn split_checkpoint(mut checkpoint: Checkpoint) -> (Block, Option<(SnapshotId, Bytes)>) {
    let state = checkpoint.snapshot.as_mut().map(|snapshot| {
        let id = SnapshotId::of(&snapshot.data);
        (id, std::mem::replace(&mut snapshot.data, id.0.to_le_bytes().to_vec().into()))
    });
    (Block::new(BlockKind::Checkpoint, &checkpoint.encode()), state)
}

/// A checkpoint, and the turns that follow it.
#[derive(Clone, Debug)]
pub struct Segment {
    pub checkpoint: Checkpoint,
    pub turns: Vec<Block>,
}

impl Segment {
    /// The frames, in their order. Nothing useful follows an error.
    pub fn frames(&self) -> impl Iterator<Item = Result<Frame, String>> {
        self.turns.iter().flat_map(|block| {
            let mut tape = Some(block.content().map_err(|damage| damage.to_string()));
            std::iter::from_fn(move || {
                let frame = tape.take().filter(|tape| tape.as_ref().map_or(true, |tape| !tape.is_empty()))?;
                Some(frame.and_then(|bytes| {
                    let mut rest = &bytes[..];
                    let frame = Frame::read(&mut rest).map_err(|error| error.to_string())?;
                    tape = Some(Ok(bytes.slice_ref(rest)));
                    Ok(frame)
                }))
            })
        })
    }
}

/// Why a file is of no use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("{name} is not a record of Blixard; \"blixard record export\" writes one")]
    Foreign { name: String },
    #[error("{name} belongs to cluster {:016x}, and the records before it to cluster {:016x}; replay them apart", .found.0, .expected.0)]
    OtherCluster { name: String, found: ClusterId, expected: ClusterId },
    #[error(
        "{name} has records of version {found}, and this program reads version {known}; use the version that has written it"
    )]
    Version { name: String, found: u32, known: u32 },
}

/// The records of some members of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Incident {
    /// 0 if no member has joined yet.
    pub cluster: ClusterId,
    /// The time from which on the records are of interest.
    pub since: WallMs,
    /// The time up to which they are, if an export says so.
    pub until: Option<WallMs>,
    /// Those of a node are in the order in which it has written them.
    pub segments: Vec<Segment>,
    /// Sentences about records that are missing or damaged.
    pub missing: Vec<String>,
    snapshots: BTreeMap<SnapshotId, Bytes>,
}

impl Incident {
    /// Adds a file, up to its first damage. A snapshot must come before the checkpoints that refer to it.
    ///
    /// # Errors
    /// When the file is no record, or one of another cluster or version.
    pub fn add(&mut self, name: &str, file: &Bytes) -> Result<(), ReadError> {
        let mut rest = after_magic(file).ok_or_else(|| ReadError::Foreign { name: name.into() })?;
        let mut reader = Reader { incident: self, name, is_open: false, takes_turns: false };
        let damage = loop {
            if rest.is_empty() {
                break reader.is_open.then(|| "it ends too early".to_owned());
            }
            match Block::take(&mut rest)
                .map_err(|damage| Stop::Damaged(damage.to_string()))
                .and_then(|block| reader.take(block))
            {
                Ok(()) => {}
                Err(Stop::Damaged(damage)) => break Some(damage),
                Err(Stop::Refused(error)) => return Err(error),
            }
        };
        let read = file.len() - rest.len();
        self.missing.extend(damage.map(|damage| format!("{name} was read only up to byte {read}: {damage}")));
        Ok(())
    }
}

/// Why the rest of a file is not read.
enum Stop {
    Damaged(String),
    Refused(ReadError),
}

struct Reader<'a> {
    incident: &'a mut Incident,
    name: &'a str,
    /// The file is an export, whose end has not come yet.
    is_open: bool,
    /// Further turns belong to the newest segment.
    takes_turns: bool,
}

impl Reader<'_> {
    fn take(&mut self, block: Block) -> Result<(), Stop> {
        if block.kind == BlockKind::Turns {
            let segment = self.incident.segments.last_mut().filter(|_| self.takes_turns);
            segment.into_iter().for_each(|segment| segment.turns.push(block.clone()));
            return Ok(());
        }
        self.takes_turns = false;
        let content = block.content().map_err(|damage| Stop::Damaged(damage.to_string()))?;
        match block.kind {
            BlockKind::Export => {
                let export =
                    Export::read(&content).ok_or_else(|| Stop::Damaged("its head is too short".into()))?;
                self.belongs_to(export.cluster)?;
                (self.is_open, self.incident.since, self.incident.until) =
                    (true, export.since, Some(export.until));
            }
            BlockKind::Snapshot => drop(self.incident.snapshots.insert(SnapshotId::of(&content), content)),
            BlockKind::Checkpoint => self.begin_segment(&content)?,
            BlockKind::Missing => self.incident.missing.push(String::from_utf8_lossy(&content).into()),
            BlockKind::End => self.is_open = false,
            BlockKind::Turns | BlockKind::Notes => {}
        }
        Ok(())
    }

    fn belongs_to(&mut self, found: ClusterId) -> Result<(), Stop> {
        let expected = self.incident.cluster;
        if expected == ClusterId(0) {
            self.incident.cluster = found;
        } else if ![expected, ClusterId(0)].contains(&found) {
            return Err(Stop::Refused(ReadError::OtherCluster { name: self.name.into(), found, expected }));
        }
        Ok(())
    }

    fn begin_segment(&mut self, content: &Bytes) -> Result<(), Stop> {
        let mut checkpoint = Checkpoint::decode(content).map_err(|error| match error {
            CodecError::NewerVersion { found, known, .. } => {
                Stop::Refused(ReadError::Version { name: self.name.into(), found, known })
            }
            error => Stop::Damaged(error.to_string()),
        })?;
        let origin = checkpoint.origin;
        let host = origin.identity.node.0;
        if let Err(refused) = self.belongs_to(origin.identity.cluster) {
            // After a restore, a host still has the records of its earlier cluster.
            let sentence = format!("a record of host {host} belongs to another cluster, and was left out");
            return self.is_open.then(|| self.incident.missing.push(sentence)).ok_or(refused);
        }
        if let Some(snapshot) = &mut checkpoint.snapshot {
            let id = snapshot.data.first_chunk().map(|id| SnapshotId(u64::from_le_bytes(*id)));
            let Some(state) = id.and_then(|id| self.incident.snapshots.get(&id)) else {
                self.incident
                    .missing
                    .push(format!("a record of host {host} lacks its snapshot, and was left out"));
                return Ok(());
            };
            snapshot.data = state.clone();
        }
        self.incident.segments.push(Segment { checkpoint, turns: Vec::new() });
        self.takes_turns = true;
        Ok(())
    }
}
