//! The data of the flight recorder: a checkpoint of a node, and the turns that follow it.
//!
//! A node that [resumes](crate::Node::resume) from the checkpoint and gets the recorded inputs has the
//! recorded effects. A record contains no private key, and zeros instead of the values of secrets. It has
//! the results of the node's work with them instead: see [`Effects::confidential`].

use std::fmt;

use bytes::Bytes;

use crate::codec::CodecError;
use crate::codec::wire::{self, Field, MessageFields, Output, Source, append_blanked, read_message};
use crate::effects::Effects;
use crate::ids::{NodeId, Ticket};
use crate::input::Input;
use crate::message::Message;
use crate::request::{Reply, Response};
use crate::stored::{Identity, LogEntry, Snapshot, WriteBatch};
use crate::time::{Now, Time};

/// The version of the encoding of checkpoints and frames. It rises with each change that another version
/// would misread.
pub const RECORD_VERSION: u32 = 6;

/// A node between two turns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub origin: Origin,
    /// The newest snapshot. Many checkpoints have the same one.
    pub snapshot: Option<Snapshot>,
    /// The log in memory. The state follows from it and the snapshot.
    pub entries: Vec<LogEntry>,
    /// Everything else, encoded.
    pub node: Bytes,
}

/// The process that has taken a checkpoint, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The [`RECORD_VERSION`] of the process.
    pub version: u32,
    pub identity: Identity,
    /// A random number that identifies the process.
    pub process: u64,
    /// The number of turns that the process has had before.
    pub turn: u64,
    pub at: Now,
}

/// A step in the record of a process.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// A turn began. If no `Ended` follows, the process ended within it.
    Began { now: Now, inputs: Vec<Input> },
    /// The node has finished the turn.
    Ended { confidential: Vec<Bytes>, effects: Vec<Digest> },
    /// The turn's write is durable.
    Written { at: Time },
    /// The turn's write has failed, and the process ends.
    Failed { is_full: bool },
}

/// The kind and the checksum of an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest {
    pub kind: EffectKind,
    pub checksum: u32,
}

/// A field of [`Effects`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EffectKind {
    Write = 1,
    EarlySend,
    Send,
    Answer,
    Reply,
    Order,
    Directory,
    Event,
}

checkpointed! {
    message!(Checkpoint { 1 origin, 2 snapshot, 3 entries, 4 node });
    message!(Origin { 1 version, 2 identity, 3 process, 4 turn, 5 at });
    one_of!(Frame {
        1 Began { 1 now, 2 inputs }, 2 Ended { 1 confidential, 2 effects }, 3 Written { 1 at }, 4 Failed { 1 is_full }
    });
    numbered!(EffectKind {
        Write = 1, EarlySend = 2, Send = 3, Answer = 4, Reply = 5, Order = 6, Directory = 7, Event = 8
    });
    number!(Digest: |digest| u64::from(digest.checksum) << 3 | (digest.kind.to_u64() - 1), |number, what| {
        Ok(Self { kind: EffectKind::from_u64((number & 7) + 1, what)?, checksum: (number >> 3) as u32 })
    });
}

impl Checkpoint {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// # Errors
    /// When the bytes are no checkpoint, or one of another version.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (what, source) = ("a checkpoint", Source::recorded(Some(bytes)));
        let origin = read_message(what, bytes, &source, |input| Origin::read(input.at(1, what)));
        match origin.map_err(|error| *error)?.version {
            RECORD_VERSION => read_message(what, bytes, &source, Self::read_fields).map_err(|error| *error),
            found => Err(CodecError::NewerVersion { what, found, known: RECORD_VERSION }),
        }
    }
}

impl Frame {
    /// Appends the frame to a tape.
    pub fn write(&self, tape: &mut Vec<u8>) {
        write_frame(tape, |out| self.write_fields(out));
    }

    /// Appends a [`Frame::Began`], without a copy of the inputs.
    pub fn write_began<'a>(tape: &mut Vec<u8>, now: Now, inputs: impl Iterator<Item = &'a Input> + Clone) {
        write_frame(tape, |out| {
            out.message(1, |out| {
                now.write(1, out);
                wire::list::write(inputs.clone(), 2, out);
            });
        });
    }

    /// Removes the first frame from a tape.
    ///
    /// # Errors
    /// When the bytes are no frame that this version knows.
    pub fn read(tape: &mut &[u8]) -> Result<Self, CodecError> {
        let truncated = CodecError::Truncated { what: "a frame", len: tape.len() };
        let parts = tape
            .split_first_chunk()
            .and_then(|(len, rest)| rest.split_at_checked(u32::from_le_bytes(*len) as usize));
        let (frame, rest) = parts.ok_or(truncated)?;
        *tape = rest;
        read_message("a frame", frame, &Source::recorded(None), Self::read_fields).map_err(|error| *error)
    }
}

fn write_frame(tape: &mut Vec<u8>, content: impl FnOnce(&mut Output)) {
    let start = tape.len();
    tape.extend([0; 4]);
    append_blanked(tape, content);
    let len = (tape.len() - start - 4) as u32;
    tape[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// Computes the digests of effects.
#[derive(Debug, Default)]
pub struct Digester {
    encoded: Vec<u8>,
    /// Cloned for each checksum, because a new one asks for the features of the CPU.
    hasher: crc32fast::Hasher,
}

impl Digester {
    /// The largest buffer that is kept for the next effect, in bytes.
    const KEPT_MAX: usize = 1 << 20;

    /// The digests of a turn's effects.
    pub fn digests(&mut self, effects: &Effects) -> Vec<Digest> {
        let mut digests = Vec::new();
        self.visit(effects, |digest, _| digests.push(digest));
        digests
    }

    /// Shows each effect with its digest, in the order in which they are recorded.
    pub fn visit(&mut self, effects: &Effects, mut visit: impl FnMut(Digest, &dyn fmt::Debug)) {
        let Effects { writes, early_sends, sends, answers, replies, hypervisor, directory, events, .. } =
            effects;
        let mut show = |kind, checksum, effect: &dyn fmt::Debug| visit(Digest { kind, checksum }, effect);
        if !writes.is_empty() {
            show(EffectKind::Write, self.of_batch(writes), writes);
        }
        for (kind, sends) in [(EffectKind::EarlySend, early_sends), (EffectKind::Send, sends)] {
            sends.iter().for_each(|sent| show(kind, self.of_message(sent.0, &sent.1), sent));
        }
        answers.iter().for_each(|sent| show(EffectKind::Answer, self.of_message(sent.0.node, &sent.1), sent));
        replies.iter().for_each(|reply| show(EffectKind::Reply, self.of_reply(reply), reply));
        hypervisor
            .iter()
            .for_each(|order| show(EffectKind::Order, self.of(|out| order.write_fields(out)), order));
        directory
            .iter()
            .for_each(|members| show(EffectKind::Directory, self.of(|out| members.write(1, out)), members));
        events
            .iter()
            .for_each(|event| show(EffectKind::Event, self.of(|out| event.write_fields(out)), event));
        self.encoded.clear();
        self.encoded.shrink_to(Self::KEPT_MAX);
    }

    /// The checksum of a message. Its sender and its receiver compute the same one.
    pub fn of_message(&mut self, to: NodeId, message: &Message) -> u32 {
        self.of(|out| {
            to.write(1, out);
            message.write_fields(out);
        })
    }

    /// A backup is too large to be read within a turn.
    fn of_reply(&mut self, reply: &(Ticket, Reply)) -> u32 {
        self.of(|out| match reply {
            (ticket, Ok(Response::Backup(snapshot))) => {
                (*ticket, (snapshot.index, snapshot.data.len() as u64)).write_fields(out);
            }
            reply => reply.write_fields(out),
        })
    }

    /// Snapshots are too large to be copied.
    fn of_batch(&mut self, batch: &WriteBatch) -> u32 {
        let snapshot =
            batch.snapshot.as_ref().map(|snapshot| (snapshot.index, crc32fast::hash(&snapshot.data)));
        let part = batch.snapshot_part.as_ref().map(|part| (part.offset, crc32fast::hash(&part.data)));
        let place = (batch.snapshot_written, batch.snapshot_resets_log);
        self.of(|out| {
            batch.write_fields(out);
            snapshot.write(5, out);
            part.write(6, out);
            place.write(7, out);
        })
    }

    fn of(&mut self, content: impl FnOnce(&mut Output)) -> u32 {
        self.encoded.clear();
        append_blanked(&mut self.encoded, content);
        let mut hasher = self.hasher.clone();
        hasher.update(&self.encoded);
        hasher.finalize()
    }
}
