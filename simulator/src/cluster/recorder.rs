//! The flight recorder in a simulated run.
//!
//! Nodes take checkpoints at random moments, and continue from them under all checkers. A second node resumes
//! from each checkpoint, without keys and secrets, and must have the recorded effects.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use blixard_node::Node;
use blixard_node::input::Input;
use blixard_node::record::{Checkpoint, Frame};
use blixard_node::rng::Rng;
use blixard_node::time::Now;
use blixard_runtime::record::{Block, BlockKind, Segment};

use super::Cluster;
use crate::checkers::checkpoints::Replayer;
use crate::checkers::lists;
use crate::engine::probes::ClusterProbe;
use crate::engine::{Simulation, streams};
use crate::trace::violation::Finding;

/// The number of runs of which a single one records. It takes nearly twice as long.
const RUNS: u64 = 8;

/// The least and the most turns between two checkpoints of a process, on average.
const TURNS: [u64; 2] = [20, 400];

#[derive(Debug)]
pub(super) struct Recorder {
    rng: Rng,
    /// The average number of turns between two checkpoints. None if the run does not record.
    every: Option<u64>,
    /// The limit on lists was checked. That is done once in a run.
    has_listed: bool,
    /// By host.
    shadows: BTreeMap<usize, Shadow>,
    kept: Option<Rc<RefCell<Vec<Segment>>>>,
}

/// The replay of a process.
#[derive(Debug)]
struct Shadow {
    replayer: Replayer,
    /// The position of its segment among those that are kept.
    segment: usize,
}

impl Recorder {
    pub(super) fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::new(seed, streams::CHECKPOINTS);
        let every = rng.ratio(1, RUNS).then(|| rng.between(TURNS[0], TURNS[1]));
        Self { rng, every, has_listed: false, shadows: BTreeMap::new(), kept: None }
    }

    pub(super) fn keeping(seed: u64, segments: Rc<RefCell<Vec<Segment>>>) -> Self {
        Self { every: Some(TURNS[1]), kept: Some(segments), ..Self::of_seed(seed) }
    }

    fn begin(&mut self, host: usize, checkpoint: &Checkpoint) -> Result<(), String> {
        let checkpoint =
            Checkpoint::decode(&checkpoint.encode().into()).map_err(|error| error.to_string())?;
        let replayer = Replayer::new(Node::resume(&checkpoint).map_err(|error| error.to_string())?);
        let mut segment = 0;
        if let Some(kept) = &self.kept {
            segment = kept.borrow().len();
            kept.borrow_mut().push(Segment { checkpoint, turns: Vec::new() });
        }
        self.shadows.insert(host, Shadow { replayer, segment });
        Ok(())
    }

    fn follow(&mut self, host: usize, mut tape: &[u8]) -> Result<(), String> {
        let Some(Shadow { replayer, segment }) = self.shadows.get_mut(&host) else { return Ok(()) };
        if let Some(kept) = &self.kept {
            kept.borrow_mut()[*segment].turns.push(Block::new(BlockKind::Turns, tape));
        }
        let mut began: Option<(Now, Vec<Input>)> = None;
        while !tape.is_empty() {
            match (Frame::read(&mut tape).map_err(|error| error.to_string())?, began.take()) {
                (Frame::Began { now, inputs }, _) => began = Some((now, inputs)),
                (Frame::Ended { confidential, effects }, Some((now, inputs))) => {
                    let is_same = replayer.turn(now, inputs, confidential) == effects;
                    is_same.then_some(()).ok_or_else(|| replayer.difference(&effects))?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Simulation<'_, Cluster> {
    pub(super) fn maybe_take_checkpoint(&mut self, number: usize) {
        let recorder = &mut self.system.recorder;
        if recorder.every.is_some_and(|every| recorder.rng.ratio(1, every)) {
            self.take_checkpoint(number);
        }
    }

    pub(super) fn take_checkpoint(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        let Some(process) = host.process.as_mut().filter(|_| self.system.recorder.every.is_some()) else {
            return;
        };
        let result = match process.checkpoint(host.clock.read()) {
            Ok(None) => return,
            Ok(Some(checkpoint)) => {
                if has_lists(process.node()) && !std::mem::replace(&mut self.system.recorder.has_listed, true)
                {
                    self.fail_at_end(lists::check(&checkpoint));
                }
                self.system.recorder.begin(number, &checkpoint)
            }
            Err(error) => Err(error.to_string()),
        };
        self.hit(ClusterProbe::Checkpoint);
        self.check_replay(number, result);
    }

    /// Replays the turn that a process has just recorded.
    pub(super) fn follow_record(&mut self, number: usize) {
        let Some(tape) = self.hosts[number].process.as_mut().and_then(|process| process.tape().as_mut())
        else {
            return;
        };
        let result = self.system.recorder.follow(number, tape);
        tape.clear();
        self.check_replay(number, result);
    }

    fn check_replay(&mut self, number: usize, result: Result<(), String>) {
        let node = self.hosts[number].node;
        let finding =
            |why| Finding::new("replay", format!("the record of host {} cannot be replayed: {why}", node.0));
        self.system.checkers.note(self.true_time(), result.map_err(|why| finding(why).nodes([node])));
    }
}

/// Whether a node answers stale reads with lists of some length, and will in its next turn.
fn has_lists(node: &Node) -> bool {
    node.membership().voters.contains(&node.id())
        && node.consensus().applied == node.consensus().last_index
        && node.state().is_some_and(|state| state.vms.len() >= 4)
}
