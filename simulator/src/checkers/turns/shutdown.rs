//! Shutdown: a process is ready when it no longer leads, or has tried for three seconds to transfer leadership.

use blixard_node::config::NodeConfig;
use blixard_node::effects::Event;
use blixard_node::input::Input;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// A leader that shuts down tries for so long to transfer leadership.
pub(crate) const TRANSFER_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    asked: Option<Time>,
}

impl Rule for Shutdown {
    fn input(&mut self, now: Time, input: &Input) {
        if matches!(input, Input::ShutDown) {
            self.asked = Some(now);
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, config: &NodeConfig) -> Result<(), Finding> {
        let Some(asked) = self.asked else { return Ok(()) };
        let has_successor = turn.node.membership().voters.iter().any(|voter| *voter != config.id);
        let waits = turn.node.consensus().is_leader && has_successor && turn.now.since(asked) < TRANSFER_MAX;
        match (waits, turn.events.contains(&Event::ReadyToShutDown)) {
            (true, true) => turn.wrong("timing", "shut down before it had transferred leadership"),
            (false, false) => turn.wrong("timing", "does not shut down, although it has nothing to wait for"),
            (true, false) if turn.sleeps_past(asked + TRANSFER_MAX) => {
                turn.wrong("timing", "sleeps beyond its shutdown")
            }
            _ => Ok(()),
        }
    }
}
