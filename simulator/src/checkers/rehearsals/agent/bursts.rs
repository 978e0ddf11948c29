//! Inputs in bursts, as after a slow write. The host decides only at the end of a turn, so a later input of the turn
//! can cancel the next step that an earlier one has relied on.

use blixard_node::time::{Duration, Time};

use super::{Event, Play, Story, Verdict, any};

const STEPS: usize = 24;
const PAUSES_MS: [u64; 5] = [0, 300, 700, 1_500, 3_000];

impl Play<'_> {
    pub(super) fn bursts(&mut self, kinds: &[u64], story: &mut Story) -> Verdict {
        story.push("inputs arrive in bursts");
        self.burst_every = Some(Duration::from_millis(any(self.rng, [300, 700, 1_100])));
        self.steps(STEPS, kinds, &PAUSES_MS, story)
    }

    /// The time at which an event takes effect that is due at `at`.
    pub(super) fn arrival(&self, at: Time, event: &Event) -> Time {
        match (self.burst_every, event) {
            (Some(every), Event::Input(_) | Event::Heartbeat(..)) => {
                Time((at.0 + 1).next_multiple_of(every.0))
            }
            _ => at,
        }
    }

    /// Whether more inputs belong to the turn that has begun.
    pub(super) fn burst_continues(&self) -> bool {
        self.events.iter().any(|(at, event)| *at < self.now() && self.arrival(*at, event) == self.now())
    }
}
