//! The head of a store: which records must be on the disk.
//!
//! A damaged record fails its checksum. A missing record is noticed because the head mentions it.

use bytes::Bytes;

use super::stored::{FIRST_VERSION, record};
use super::wire::*;
use crate::level::Level;

/// The content of a store, without its journal. It is written again with each commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct StoreHead {
    /// How many batches were written.
    pub sequence: u64,
    /// The first and the last index of the log, if it has entries.
    pub log: Option<(u64, u64)>,
    /// The number of pieces of the snapshot, or 0 if there is none.
    pub snapshot_pieces: u64,
    /// The number of pieces of the snapshot's data, if these were written ahead of it.
    pub data_pieces: u64,
    /// Which of the two places for such pieces the snapshot uses.
    pub in_second_place: bool,
    /// Whether there is an identity.
    pub identity: bool,
    /// Whether there is a hard state.
    pub hard_state: bool,
    /// Whether there is an agent's record.
    pub agent: bool,
}

record!(encode_head, decode_head, StoreHead, "store head", |head| {
    // Versions that do not know such pieces would take the snapshot for empty.
    if head.data_pieces > 0 { Level::STATE_LIMITS.0 as u8 } else { FIRST_VERSION }
});

impl MessageFields for StoreHead {
    fn write_fields(&self, out: &mut Output) {
        let Self {
            sequence,
            log,
            snapshot_pieces,
            identity,
            hard_state,
            agent,
            data_pieces,
            in_second_place,
        } = self;
        let (first, last) = &log.unzip();
        write_fields!(
            out; 1 sequence, 2 first, 3 last, 4 snapshot_pieces, 5 identity, 6 hard_state, 7 agent,
            8 data_pieces, 9 in_second_place
        );
    }

    fn read_fields(input: &mut Input<'_>) -> Decoded<Self> {
        read_fields!(
            input, "StoreHead";
            1 sequence, 2 first, 3 last, 4 snapshot_pieces, 5 identity, 6 hard_state, 7 agent,
            8 data_pieces, 9 in_second_place
        );
        let log = match (first, last) {
            (None, None) => None,
            (Some(first), Some(last)) if first <= last => Some((first, last)),
            _ => {
                let reason = format!("its log runs from {first:?} to {last:?}");
                return Err(CodecError::malformed("store head", reason).into());
            }
        };
        Ok(Self { sequence, log, snapshot_pieces, data_pieces, in_second_place, identity, hard_state, agent })
    }
}

#[cfg(test)]
mod tests {
    use super::super::stored::seal;
    use super::*;
    use crate::stored::HardState;

    #[test]
    fn head_with_half_a_log_is_refused() {
        // The first index is the second field.
        let record = seal(FIRST_VERSION, "store head", &HardState { vote: 4, ..HardState::default() });
        let refused = decode_head(record).unwrap_err();
        assert_eq!(refused.to_string(), "store head: its log runs from Some(4) to None");
    }

    #[test]
    fn head_with_a_reversed_log_is_refused() {
        let head = |log| StoreHead { log: Some(log), ..StoreHead::default() };
        assert_eq!(decode_head(encode_head(&head((4, 4)))), Ok(head((4, 4))));
        let refused = decode_head(encode_head(&head((5, 4)))).unwrap_err();
        assert_eq!(refused.to_string(), "store head: its log runs from Some(5) to Some(4)");
    }
}
