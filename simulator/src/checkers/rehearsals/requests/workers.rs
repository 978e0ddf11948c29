//! The scripted agents: their heartbeats, and what they know from the answers.

use std::collections::BTreeMap;

use blixard_node::ids::{NodeId, Revision};
use blixard_node::level::Level;
use blixard_node::member::Member;
use blixard_node::message::{Assignment, Heartbeat, HeartbeatAck, Nonce};
use blixard_node::rng::Rng;
use blixard_node::space::{KeptVolumes, VolumeList};
use blixard_node::time::{Duration, Time, WallMs};

use super::super::{Verdict, rules};
use super::{draw, hosts, one_of, reports};

pub(super) struct Workers(BTreeMap<NodeId, Worker>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Link {
    #[default]
    Works,
    LosesAnswers,
    Down,
}

#[derive(Default)]
struct Worker {
    link: Link,
    nonce: Nonce,
    level: Level,
    is_low_on_space: bool,
    acknowledged: u64,
    has_missed_answer: bool,
    revision: Revision,
    assignments: Vec<Assignment>,
    members: Vec<Member>,
}

impl Workers {
    pub(super) fn new(level: Level) -> Self {
        let mut workers = Self(BTreeMap::new());
        hosts::ALL.into_iter().for_each(|node| workers.restart(node, level));
        workers
    }

    fn of(&mut self, node: NodeId) -> &mut Worker {
        self.0.entry(node).or_default()
    }

    pub(super) fn restart(&mut self, node: NodeId, level: Level) {
        let worker = self.of(node);
        let nonce = Nonce { process: worker.nonce.process + 1, sequence: 0 };
        *worker = Worker { nonce, level, ..Worker::default() };
    }

    /// Changes a worker, and names the change.
    pub(super) fn disturb(&mut self, node: NodeId, rng: &mut Rng) -> &'static str {
        let worker = self.of(node);
        let (link, words) = match rng.below(4) {
            _ if worker.link != Link::Works => (Link::Works, "a worker is reachable again"),
            0 => (Link::Down, "a worker becomes silent"),
            1 => (Link::LosesAnswers, "the answers to a worker get lost"),
            _ => {
                self.restart(node, draw::level(rng));
                return "a worker restarts";
            }
        };
        worker.link = link;
        words
    }

    /// The next heartbeat. It may have the number of the `newest` one that the leader has got, or an earlier one.
    pub(super) fn heartbeat(&mut self, node: NodeId, newest: Nonce, rng: &mut Rng) -> Option<Heartbeat> {
        let worker = Some(self.of(node)).filter(|worker| worker.link != Link::Down)?;
        let is_late = worker.nonce == newest && rng.ratio(1, 12);
        worker.nonce.sequence += u64::from(!is_late);
        worker.is_low_on_space ^= rng.ratio(1, 12);
        let sequence = worker.nonce.sequence - u64::from(is_late && rng.ratio(1, 2));
        Some(Heartbeat {
            nonce: Nonce { sequence, ..worker.nonce },
            sent: Time(rng.below(1 << 40)),
            assignments_revision: if rng.ratio(1, 8) { Revision(0) } else { worker.revision },
            acknowledged: worker.acknowledged,
            reports: worker.assignments.iter().filter_map(|told| reports::draw(told, rng)).collect(),
            urgent: rng.ratio(1, 2),
            level: worker.level,
            is_low_on_space: worker.is_low_on_space,
            volumes: (worker.nonce.sequence == 1 || rng.ratio(1, 8)).then(|| volumes(rng)),
            // Parts would make the answers depend on the time.
            collected: None,
        })
    }

    pub(super) fn receive(&mut self, node: NodeId, ack: HeartbeatAck, directory: &[Member]) -> Verdict {
        let worker = self.of(node);
        rules(&[(!ack.members.is_empty() && ack.members != directory, "sends a wrong member directory")])?;
        let had_missed = std::mem::replace(&mut worker.has_missed_answer, worker.link != Link::Works);
        if worker.has_missed_answer {
            return Ok(());
        }
        worker.acknowledged = ack.nonce.sequence;
        if ack.ttl == Duration::ZERO {
            return Ok(());
        }
        if let Some(mut assignments) = ack.assignments {
            for told in assignments.iter_mut().filter(|told| told.spec.is_none()) {
                told.spec = worker
                    .assignments
                    .iter()
                    .find(|old| old.run == told.run)
                    .and_then(|old| old.spec.clone());
            }
            (worker.revision, worker.assignments) = (ack.revision, assignments);
        }
        if !ack.members.is_empty() {
            worker.members = ack.members;
        }
        // The leader learns of a missed answer from the next heartbeat.
        rules(&[(!had_missed && worker.members != directory, "leaves a host with an old member directory")])
    }
}

fn volumes(rng: &mut Rng) -> VolumeList {
    let (bytes, written) = (rng.below(2), WallMs(one_of(rng, &[0, 7])));
    let kept = draw::vm_names().into_iter().filter(|_| rng.ratio(1, 6));
    VolumeList::new(kept.map(|vm| KeptVolumes { vm, bytes, written }).collect()).expect("a short list")
}
