//! Messages between members.

use crate::codec::wire::*;
use crate::config::Settings;
use crate::message::{Assignment, Body, Heartbeat, HeartbeatAck, Message, Nonce, SnapshotChunk};
use crate::spec::Wanted;
use crate::time::Duration;

/// The longest encoded message that is read, in bytes. The largest ones contain all assignments of
/// a host, or a list of VMs that is forwarded. Snapshots are sent in chunks.
pub const MESSAGE_LEN_MAX: usize = 64 << 20;

/// Encodes a message.
#[must_use]
pub fn encode_message(message: &Message) -> Vec<u8> {
    encode(message)
}

/// The length of a message's encoding, in bytes.
#[must_use]
pub fn message_len(message: &Message) -> usize {
    len(|out| message.write_fields(out))
}

/// Decodes a message.
///
/// # Errors
/// When the bytes are no message that this version knows.
pub fn decode_message(bytes: &[u8]) -> Result<Message, CodecError> {
    decode("a message", bytes, MESSAGE_LEN_MAX)
}

impl MessageFields for Message {
    fn write_fields(&self, out: &mut Output) {
        let Self { cluster, from, incarnation, body } = self;
        write_fields!(out; 1 cluster as fixed, 2 from, 3 incarnation as fixed; body);
        if let Body::Refused { below, .. } = body {
            write_fields!(out; 16 below as nonzero);
        }
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(input, "Message"; 1 cluster as fixed, 2 from, 3 incarnation as fixed; body);
        read_fields!(input, "Message"; 16 refused_below as nonzero);
        let mut body = body;
        if let Body::Refused { below, .. } = &mut body {
            *below = refused_below;
        }
        Ok(Self { cluster, from, incarnation, body })
    }
}

// Tags 1 to 3 and 16 are fields of `Message`, which contains these variants.
one_of!(Body {
    4 Raft(message),
    5 SnapshotChunk(chunk),
    6 SnapshotAck { 1 index, 2 term, 3 offset },
    7 Forward { 1 ticket, 2 request, 3 caller },
    8 Forwarded { 1 ticket, 2 reply },
    9 Heartbeat(heartbeat),
    10 HeartbeatAck(ack),
    11 NotLeader { 1 leader, 2 members },
    12 WakeUp {},
    13 Join(host),
    14 Joined { 1 members },
    // `below` is field 16 of `Message`. Versions of the first level skip it, and read the reason.
    15 Refused { reason, below = None },
});

message!(SnapshotChunk { 1 message, 2 offset, 3 len, 4 crc as fixed, 5 data });
message!(Nonce { 1 process, 2 sequence });
message!(Heartbeat {
    1 nonce, 2 sent, 3 assignments_revision, 4 reports, 5 urgent, 6 acknowledged, 7 level as level,
    8 is_low_on_space, 9 volumes, 10 collected as present
});
message!(HeartbeatAck {
    1 nonce, 2 sent, 3 ttl, 4 revision, 5 assignments as assignments, 6 members, 7 level as nonzero,
    8 kill_grace as kill_grace, 9 volumes as nonzero, 10 wake
});
message!(Assignment { 1 run, 2 name, 3 generation, 4 wanted, 5 spec, 6 artifact, 7 purge, 8 ended, 9 has_left, 10 pinned, 11 has_volumes, 12 sends_to, 13 receives, 14 paused, 15 address, 16 continues });

/// All assignments of a host, if the message has them.
mod assignments {
    use super::*;

    pub(super) use crate::codec::wire::present::write;

    pub(super) fn read(input: &mut Input<'_>) -> Decoded<Option<Vec<Assignment>>> {
        let assignments: Option<Vec<Assignment>> = present::read(input)?;
        if assignments
            .iter()
            .flatten()
            .any(|assignment| assignment.purge && assignment.wanted == Wanted::Running)
        {
            return Err(CodecError::malformed("an assignment", "it is to run and to be removed").into());
        }
        Ok(assignments)
    }
}

/// The first kill grace is left out. Leaders below level 3 have no other one.
mod kill_grace {
    use super::*;

    pub(super) fn write(kill_grace: &Duration, tag: u32, out: &mut Output) {
        if *kill_grace != Settings::FIRST_KILL_GRACE {
            kill_grace.write(tag, out);
        }
    }

    pub(super) fn read(input: &mut Input<'_>) -> Decoded<Duration> {
        let kill_grace: Option<Duration> = nonzero::read(input)?;
        Ok(kill_grace.unwrap_or(Settings::FIRST_KILL_GRACE))
    }
}
