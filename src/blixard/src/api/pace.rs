//! Slows down the messages of strangers. The flight recorder keeps each message that enters the node, so a flood
//! would push all other records out.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The bytes that all strangers together may send in a second, and the time for which they may be ahead.
const BYTES_PER_SECOND: u32 = 64 << 10;
const AHEAD_MAX: Duration = Duration::from_secs(64);

/// The time until which the bytes so far have used up the rate.
#[derive(Debug, Default)]
pub(super) struct Pace(Mutex<Option<Instant>>);

impl Pace {
    /// Counts a message. Returns the time for which it has to wait.
    pub(super) fn delay(&self, len: u32, now: Instant) -> Duration {
        let mut used_until = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let until = used_until.map_or(now, |until| until.max(now))
            + Duration::from_secs(len.into()) / BYTES_PER_SECOND;
        // Callers that give up must not put the others off for ever.
        *used_until = Some(until.min(now + 2 * AHEAD_MAX));
        (until - now).saturating_sub(AHEAD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_passes_and_a_flood_waits() {
        let (pace, now) = (Pace::default(), Instant::now());
        let delays: Vec<_> = (0..66).map(|_| pace.delay(64 << 10, now).as_secs()).collect();
        assert_eq!(delays[62..], [0, 0, 1, 2]);
        assert_eq!(pace.delay(64 << 10, now + AHEAD_MAX), Duration::ZERO);
    }
}
