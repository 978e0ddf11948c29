//! The files of the flight recorder.
//!
//! Each file is [`MAGIC`] and a series of [blocks](Block). A daemon writes three kinds of files, and an export
//! joins those of several hosts:
//!
//! | file | blocks |
//! |---|---|
//! | a segment of the ring of turns | `Checkpoint`, then `Turns` |
//! | a snapshot that checkpoints refer to | `Snapshot` |
//! | a segment of the ring of decisions | `Notes` |
//! | an incident | `Export`; for each host `Snapshot`, `Checkpoint`, `Turns` and `Missing`; `End` |
//!
//! This module only encodes and decodes. It opens no file.

mod block;
mod incident;

pub use block::{Block, BlockKind, Damage, MAGIC, after_magic};
pub use incident::{Export, Incident, ReadError, Segment, SnapshotId, split_checkpoint};
