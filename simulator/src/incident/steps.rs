//! The steps in a segment of a record.

use blixard_node::input::Input;
use blixard_node::record::{Digest, Frame};
use blixard_node::time::{Now, Time};
use blixard_runtime::record::Segment;
use bytes::Bytes;

/// No host runs for a century. With a time near `u64::MAX`, the node's loop over ticks would never end.
const UPTIME_MAX: Time = Time(u64::MAX / 4);

/// Something that a process did at one time.
#[derive(Debug)]
pub(super) enum Step {
    /// The segment begins with its checkpoint.
    Open,
    /// A turn. `ended` is None if the process ended within it.
    Turn { now: Now, inputs: Vec<Input>, ended: Option<Ended> },
    /// The write of the turn is durable, so its other effects leave.
    Written,
    /// The write has failed.
    Failed { is_full: bool },
    /// The segment ends, with the reason if that is too early.
    Close { damage: Option<String> },
}

/// The recorded result of a turn.
#[derive(Debug, Default)]
pub(super) struct Ended {
    pub(super) confidential: Vec<Bytes>,
    pub(super) effects: Vec<Digest>,
}

/// The steps, with their times on the host's boot-time clock.
pub(super) fn steps(segment: &Segment) -> impl Iterator<Item = (Time, Step)> {
    let mut frames = segment.frames().peekable();
    let (mut local, mut is_closed) = (segment.checkpoint.origin.at.boot, false);
    let first = (local, Step::Open);
    let rest = std::iter::from_fn(move || {
        if is_closed {
            return None;
        }
        let step = match frames.next() {
            Some(Ok(Frame::Began { now: Now { boot: at, .. }, .. } | Frame::Written { at }))
                if at.max(local) > UPTIME_MAX =>
            {
                Step::Close { damage: Some("a turn has an impossible time".into()) }
            }
            Some(Ok(Frame::Began { now, inputs })) => {
                local = now.boot;
                let ended = match frames.next_if(|frame| matches!(frame, Ok(Frame::Ended { .. }))) {
                    Some(Ok(Frame::Ended { confidential, effects })) => Some(Ended { confidential, effects }),
                    _ => None,
                };
                Step::Turn { now, inputs, ended }
            }
            Some(Ok(Frame::Written { at })) => {
                local = at;
                Step::Written
            }
            Some(Ok(Frame::Failed { is_full })) => Step::Failed { is_full },
            Some(Ok(Frame::Ended { .. })) => Step::Close { damage: Some("a turn has no beginning".into()) },
            Some(Err(damage)) => Step::Close { damage: Some(damage) },
            None => Step::Close { damage: None },
        };
        is_closed = matches!(step, Step::Close { .. });
        Some((local, step))
    });
    std::iter::once(first).chain(rest)
}
