//! Snapshots are sent in chunks. The leader sends a chunk after the follower has acknowledged the
//! one before.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb;

use crate::codec::{self, CodecError, StateDecoder};
use crate::context::Context;
use crate::ids::NodeId;
use crate::message::{Body, SnapshotChunk};
use crate::probes::Probe;
use crate::state::State;
use crate::stored::SnapshotPart;
use crate::time::{Duration, Time};

/// A chunk is sent again if it is not acknowledged within this time.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// On a slow link, repetitions would delay the next chunks further. So the wait grows, up to this time.
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(2);
/// The transfer is aborted after a chunk was sent this often.
const TRIES_MAX: u32 = 10;
/// An incomplete snapshot is dropped after this time without a chunk. It takes memory, and keeps out the
/// snapshots of earlier terms.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// The most bytes of a transfer that a checkpoint may copy.
const SAVED_LEN_MAX: usize = 4 << 20;

#[derive(Debug)]
struct Outgoing {
    /// The Raft message without the snapshot's data.
    message: Box<eraftpb::Message>,
    data: Bytes,
    crc: u32,
    offset: u64,
    sent: Time,
    tries: u32,
    repeat_after: Duration,
    /// The previous chunk was repeated, and only one copy is acknowledged so far.
    has_spare_copy: bool,
}

#[derive(Debug)]
struct Incoming {
    from: NodeId,
    term: u64,
    index: u64,
    len: u64,
    crc: u32,
    data: Vec<u8>,
    /// The CRC-32 of `data`.
    received_crc: crc32fast::Hasher,
    /// The state in `data`, as far as it was decoded.
    decoder: Result<StateDecoder, CodecError>,
    /// The number of bytes of `data` that were written to the disk.
    written: usize,
    /// The time of the last chunk.
    last_chunk: Time,
}

/// A snapshot that has arrived completely.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) message: eraftpb::Message,
    pub(crate) state: Result<State, CodecError>,
    /// The number of bytes that were written to the disk as parts.
    pub(crate) written: usize,
}

/// The way in which a member has ended a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Complete,
    /// The member has lost the chunks so far, for example by a restart.
    Lost,
}

/// The snapshots that this node is sending, and the one that it is receiving.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    outgoing: BTreeMap<NodeId, Outgoing>,
    incoming: Option<Incoming>,
}

checkpointed! {
    message!(Transfers { 1 outgoing, 2 incoming });
    message!(Outgoing { 1 message, 2 data, 3 crc, 4 offset, 5 sent, 6 tries, 7 repeat_after, 8 has_spare_copy });
    // The next chunk decodes the state again.
    message!(Incoming { 1 from, 2 term, 3 index, 4 len, 5 crc, 6 data as byte_vector, 7 written, 8 last_chunk } => {
        let (mut received_crc, decoder) = (crc32fast::Hasher::new(), Ok(StateDecoder::default()));
        received_crc.update(&data);
        Self { from, term, index, len, crc, data, received_crc, decoder, written, last_chunk }
    });
}

impl Incoming {
    fn is_outdated(&self, term: u64, applied: u64) -> bool {
        self.term < term || self.index <= applied
    }
}

impl Transfers {
    /// Begins to send a snapshot to a member. It replaces an older one to the same member.
    pub(crate) fn begin(&mut self, mut message: eraftpb::Message, ctx: &mut Context<'_>) {
        let to = NodeId(message.to);
        let data = std::mem::take(&mut message.mut_snapshot().data);
        let same =
            |old: &Outgoing| old.message.term == message.term && index_of(&old.message) == index_of(&message);
        if self.outgoing.get(&to).is_some_and(same) {
            return;
        }
        if data.len() > ctx.me.config.raft.chunk_bytes {
            ctx.hit(Probe::SnapshotInPieces);
        }
        ctx.hit_if(self.outgoing.contains_key(&to), Probe::SnapshotSuperseded);
        let crc = crc32fast::hash(&data);
        let out = Outgoing {
            message: Box::new(message),
            data,
            crc,
            offset: 0,
            sent: ctx.now.boot,
            tries: 0,
            repeat_after: REPEAT_AFTER,
            has_spare_copy: false,
        };
        self.outgoing.insert(to, out);
        self.send_chunk(to, ctx);
    }

    fn send_chunk(&mut self, to: NodeId, ctx: &mut Context<'_>) {
        let Some(out) = self.outgoing.get_mut(&to) else { return };
        let start = out.offset as usize;
        let end = out.data.len().min(start + ctx.me.config.raft.chunk_bytes);
        out.sent = ctx.now.boot;
        out.tries += 1;
        let chunk = SnapshotChunk {
            message: out.message.clone(),
            offset: out.offset,
            len: out.data.len() as u64,
            crc: out.crc,
            data: out.data.slice(start..end),
        };
        ctx.send(to, Body::SnapshotChunk(chunk));
    }

    /// A member has received all bytes before `offset`. That may end the transfer.
    pub(crate) fn acknowledged(
        &mut self,
        from: NodeId,
        (index, term, offset): (u64, u64, u64),
        ctx: &mut Context<'_>,
    ) -> Option<Ended> {
        let out = self.outgoing.get_mut(&from)?;
        if index_of(&out.message) != index || out.message.term != term {
            return None;
        }
        if offset == 0 && out.offset > 0 {
            // The next transfer has the newest snapshot.
            return self.outgoing.remove(&from).map(|_| Ended::Lost);
        }
        if offset < out.offset {
            return None;
        }
        if offset == out.offset {
            if std::mem::take(&mut out.has_spare_copy) {
                // Both copies have arrived, so the first one was late and not lost.
                out.repeat_after = (out.repeat_after + out.repeat_after).min(REPEAT_AFTER_MAX);
            }
            return None;
        }
        if offset >= out.data.len() as u64 {
            return self.outgoing.remove(&from).map(|_| Ended::Complete);
        }
        out.offset = offset;
        out.has_spare_copy = out.tries > 1;
        out.tries = 0;
        self.send_chunk(from, ctx);
        None
    }

    /// Receives a chunk. Returns the whole snapshot after the last one.
    ///
    /// Each chunk is decoded when it arrives, and written soon after. So the last one takes no longer
    /// than the others.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        chunk: SnapshotChunk,
        ctx: &mut Context<'_>,
    ) -> Option<Received> {
        let (term, index) = (chunk.message.term, index_of(&chunk.message));
        if chunk.len > codec::STATE_LEN_MAX as u64 || chunk.len == 0 {
            return None;
        }
        let known = self.incoming.as_ref().is_some_and(|incoming| {
            (incoming.from, incoming.term, incoming.index) == (from, term, index)
                && (incoming.len, incoming.crc) == (chunk.len, chunk.crc)
        });
        if !known {
            if self.incoming.as_ref().is_some_and(|incoming| incoming.term > term) {
                return None;
            }
            if chunk.offset != 0 {
                // Otherwise the leader would repeat this chunk until it has no tries left.
                ctx.send(from, Body::SnapshotAck { index, term, offset: 0 });
                return None;
            }
            ctx.hit_if(self.incoming.is_some(), Probe::SnapshotInterrupted);
            self.incoming = Some(Incoming {
                from,
                term,
                index,
                len: chunk.len,
                crc: chunk.crc,
                data: Vec::new(),
                received_crc: crc32fast::Hasher::new(),
                decoder: Ok(StateDecoder::default()),
                written: 0,
                last_chunk: ctx.now.boot,
            });
        }
        let incoming = self.incoming.as_mut()?;
        incoming.last_chunk = ctx.now.boot;
        if chunk.offset == incoming.data.len() as u64 {
            incoming.data.extend_from_slice(&chunk.data);
            incoming.received_crc.update(&chunk.data);
        } else {
            ctx.hit(Probe::SnapshotPieceOutOfOrder);
        }
        let offset = incoming.data.len() as u64;
        if offset < incoming.len {
            if let Ok(decoder) = &mut incoming.decoder
                && let Err(error) = decoder.advance(&incoming.data)
            {
                incoming.decoder = Err(error);
            }
            ctx.send(from, Body::SnapshotAck { index, term, offset });
            return None;
        }
        let Incoming { data, len, crc, received_crc, decoder, written, .. } = self.incoming.take()?;
        if data.len() as u64 != len || received_crc.finalize() != crc {
            return None;
        }
        ctx.send(from, Body::SnapshotAck { index, term, offset });
        let state = decoder.and_then(|decoder| decoder.finish(&data));
        let mut message = *chunk.message;
        message.mut_snapshot().data = data.into();
        Some(Received { message, state, written })
    }

    /// The next part of the incoming snapshot that the disk can write, if it has `len` bytes.
    pub(crate) fn next_part(&mut self, len: usize) -> Option<SnapshotPart> {
        let incoming = self.incoming.as_mut()?;
        let (offset, len) = (incoming.written, len.max(1));
        let data = incoming.data.get(offset..offset.checked_add(len)?)?;
        incoming.written += len;
        Some(SnapshotPart { offset: offset as u64, data: Bytes::copy_from_slice(data) })
    }

    /// The disk has used the place of the incoming snapshot for another one.
    pub(crate) fn forget_parts(&mut self) {
        if let Some(incoming) = &mut self.incoming {
            incoming.written = 0;
        }
    }

    /// Sends unacknowledged chunks again. Returns the members to which the transfer was aborted.
    pub(crate) fn repeat_late(&mut self, ctx: &mut Context<'_>) -> Vec<NodeId> {
        let due = |out: &Outgoing| out.sent + out.repeat_after <= ctx.now.boot;
        let late: Vec<_> = self.outgoing.iter().filter(|(_, out)| due(out)).map(|(to, _)| *to).collect();
        let mut abandoned = Vec::new();
        for to in late {
            if self.outgoing.get(&to).is_some_and(|out| out.tries >= TRIES_MAX) {
                ctx.hit(Probe::SnapshotAbandoned);
                self.outgoing.remove(&to);
                abandoned.push(to);
            } else {
                ctx.hit(Probe::SnapshotPieceRepeated);
                self.send_chunk(to, ctx);
            }
        }
        abandoned
    }

    pub(crate) fn next_repeat(&self) -> Option<Time> {
        self.outgoing.values().map(|out| out.sent + out.repeat_after).min()
    }

    /// Whether a checkpoint would take too long. It leaves out a snapshot from before `term`, or up to `applied`.
    pub(crate) fn is_too_large_to_save(&self, term: u64, applied: u64) -> bool {
        let incoming = self.incoming.iter().filter(|incoming| !incoming.is_outdated(term, applied));
        let lens = incoming.map(|incoming| incoming.data.len());
        lens.chain(self.outgoing.values().map(|out| out.data.len())).any(|len| len > SAVED_LEN_MAX)
    }

    pub(crate) fn forget_outdated(&mut self, term: u64, applied: u64) {
        self.incoming.take_if(|incoming| incoming.is_outdated(term, applied));
    }

    pub(crate) fn forget_abandoned(&mut self, now: Time) {
        self.incoming.take_if(|incoming| now.since(incoming.last_chunk) >= ABANDONED_AFTER);
    }

    pub(crate) fn is_sending(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(crate) fn stop_sending(&mut self) {
        self.outgoing.clear();
    }
}

fn index_of(message: &eraftpb::Message) -> u64 {
    message.get_snapshot().get_metadata().index
}

#[cfg(test)]
mod tests;
