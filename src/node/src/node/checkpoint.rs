//! Checkpoints of a node, for the flight recorder.

use bytes::Bytes;

use super::Node;
use crate::codec::wire::*;
use crate::config::NodeConfig;
use crate::context::Me;
use crate::controller::Controller;
use crate::open::OpenError;
use crate::record::{Checkpoint, Origin, RECORD_VERSION};
use crate::state::State;
use crate::stored::Stored;
use crate::time::Now;

impl Node {
    /// Takes a checkpoint after `turn` turns. Returns None while that is not possible, which is a matter of a
    /// few turns.
    ///
    /// The node rebuilds itself from the checkpoint, as a replay does. So both continue in the same way.
    ///
    /// # Errors
    /// If the node cannot read its own checkpoint, which is a bug. The node is unchanged then.
    pub fn checkpoint(&mut self, turn: u64, now: Now) -> Result<Option<Checkpoint>, CodecError> {
        if self.me.required_level.is_some() || !self.controller.prepare_to_save() {
            return Ok(None);
        }
        let (mut with_secrets, mut blanked) = (Vec::new(), Vec::new());
        append(&mut with_secrets, |out| self.save(out));
        append_blanked(&mut blanked, |out| self.save(out));
        let (snapshot, entries) = self.controller.saved_log();
        let (identity, process) = (self.me.identity, self.me.process);
        let origin = Origin { version: RECORD_VERSION, identity, process, turn, at: now };
        let checkpoint = Checkpoint { origin, snapshot, entries, node: with_secrets.into() };
        let (mut node, _) = Self::read(&checkpoint)?;
        node.controller.keep_state_of(&mut self.controller);
        node.me.config.private_key = std::mem::take(&mut self.me.config.private_key);
        (node.me.probes, node.me.replayed) = (self.me.probes, self.me.replayed.take());
        *self = node;
        Ok(Some(Checkpoint { node: blanked.into(), ..checkpoint }))
    }

    /// The node of a checkpoint, for a replay. It has no private key.
    ///
    /// # Errors
    /// The checkpoint is damaged, or this version cannot read it.
    pub fn resume(checkpoint: &Checkpoint) -> Result<Self, OpenError> {
        let corrupt = |reason: String| OpenError::Corrupt { reason };
        let (mut node, recorded) = Self::read(checkpoint).map_err(|error| corrupt(error.to_string()))?;
        if node.now.boot > checkpoint.origin.at.boot {
            return Err(corrupt("its node has had a later turn".into()));
        }
        if node.controller.rebuild_state()?.map(State::hash) != recorded {
            return Err(corrupt("its log leads to another state than the node had".into()));
        }
        Ok(node)
    }

    /// Gives a node that has [resumed](Node::resume) the [results](crate::effects::Effects::confidential) that
    /// were recorded for its next turn.
    pub fn replay_with(&mut self, confidential: Vec<Bytes>) {
        self.me.replayed = Some(confidential.into());
    }

    /// The configuration.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.me.config
    }

    /// The content of a disk with everything that the node has in memory.
    #[must_use]
    pub fn stored(&self) -> Stored {
        Stored { identity: Some(self.me.identity), agent: self.agent.record(), ..self.controller.stored() }
    }

    fn save(&self, out: &mut Output) {
        let Self { me, controller, agent, join, forwards, shut_down_by, tried_successors, fresh, now } = self;
        let state_hash = &controller.state().map(State::hash);
        write_fields!(out; 1 me, 2 agent, 3 join, 4 forwards, 5 shut_down_by, 6 fresh, 7 now, 8 state_hash);
        out.message(9, |out| controller.save(out));
        write_fields!(out; 10 tried_successors);
    }

    /// Returns the node without a state, and the hash of the state.
    fn read(checkpoint: &Checkpoint) -> Result<(Self, Option<u64>), CodecError> {
        let read = |input: &mut Input<'_>| {
            read_fields!(input, "Node"; 1 me, 2 agent, 3 join, 4 forwards, 5 shut_down_by, 6 fresh, 7 now, 8 state_hash);
            let Me { config, .. } = &me;
            config.validate().map_err(|error| CodecError::malformed("a checkpoint", error.to_string()))?;
            input.at(9, "Node.controller").is_present()?;
            let controller = input.message(|input| Controller::load(input, config, checkpoint))?;
            read_fields!(input, "Node"; 10 tried_successors);
            Ok((
                Self { me, controller, agent, join, forwards, shut_down_by, tried_successors, fresh, now },
                state_hash,
            ))
        };
        read_message("a checkpoint", &checkpoint.node, &Source::recorded(None), read).map_err(|error| *error)
    }
}
