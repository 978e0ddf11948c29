//! The invalid messages of other nodes: counted by sender, and reported now and then.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::time::{Duration, Time};

/// The time between two reports about the same sender.
const REPORT_EVERY: Duration = Duration::from_secs(60);
/// The largest number of senders. Messages of further ones are not reported.
const SENDERS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct InvalidMessages {
    /// The number of messages since the last report, and the time of the next one.
    senders: BTreeMap<NodeId, (u64, Time)>,
}

checkpointed! {
    message!(InvalidMessages { 1 senders });
}

impl InvalidMessages {
    /// Counts an invalid message. If a report is due, returns the number of messages since the last
    /// one.
    pub(crate) fn count(&mut self, from: NodeId, now: Time) -> Option<u64> {
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&from) {
            self.senders.retain(|_, (_, report_at)| now < *report_at);
            if self.senders.len() >= SENDERS_MAX {
                return None;
            }
        }
        let (count, report_at) = self.senders.entry(from).or_insert((0, now));
        *count += 1;
        if now < *report_at {
            return None;
        }
        *report_at = now + REPORT_EVERY;
        Some(std::mem::take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Time {
        Time(0) + Duration::from_secs(secs)
    }

    #[test]
    fn each_sender_is_reported_once_a_minute_with_its_number_of_messages() {
        let mut invalid = InvalidMessages::default();
        let counts = [0, 1, 59, 60, 61].map(|secs| invalid.count(NodeId(1), at(secs)));
        assert_eq!(counts, [Some(1), None, None, Some(3), None]);
        assert_eq!(invalid.count(NodeId(2), at(61)), Some(1));
    }

    #[test]
    fn forged_senders_do_not_fill_the_memory() {
        let mut invalid = InvalidMessages::default();
        let reported = |invalid: &mut InvalidMessages, secs, from: std::ops::Range<u64>| {
            from.filter(|id| invalid.count(NodeId(*id), at(secs)).is_some()).count()
        };
        assert_eq!(reported(&mut invalid, 0, 0..5_000), SENDERS_MAX);
        assert_eq!(reported(&mut invalid, 60, 5_000..5_010), 10);
        assert_eq!(invalid.senders.len(), 10);
    }
}
