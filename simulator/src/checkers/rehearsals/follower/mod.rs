//! A voter that follows scripted leaders: the entries, snapshots and candidates that it accepts, and what it stores.
//!
//! Real leaders send only what a follower lacks, and at once. These send anything that Raft permits, at any pace.

mod answers;
mod leaders;
mod replica;

use std::collections::VecDeque;

use blixard_node::config::{NodeConfig, RaftConfig};
use blixard_node::effects::Effects;
use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::message::{Body, SnapshotChunk};
use blixard_node::rng::Rng;
use blixard_node::stored::{HardState, Identity, Stored};
use blixard_node::time::{Duration, Time};
use raft::eraftpb::{Message, MessageType};

use super::{CLUSTER, Stage, Story, Verdict, choose, config, message, rules};
use crate::checkers::turns::{Persistence, end_of_log};
use answers::Incoming;
use leaders::{FIRST, Leaders, NEW_VOTER};

const FOLLOWER: NodeId = NodeId(2);

type Step = (&'static str, fn(&mut Scene, &mut Rng) -> Verdict);

const STEPS: [Step; 12] = [
    ("entries arrive", Scene::append),
    ("entries arrive", Scene::append),
    ("the leader commits entries", |scene, rng| {
        scene.leaders.propose(rng.below(4));
        scene.leaders.commit(rng.between(scene.leaders.committed(), scene.leaders.last_index()));
        Ok(())
    }),
    ("a heartbeat arrives", |scene, rng| scene.send(Body::Raft(scene.leaders.heartbeat().into()), rng)),
    ("another leader is elected", |scene, rng| {
        scene.leaders.elect(scene.leaders.term.max(scene.disk().hard_state.term) + 1, rng);
        scene.chunks.truncate(rng.below(3) as usize);
        Ok(())
    }),
    ("chunks of a snapshot arrive", Scene::send_chunks),
    ("chunks of a snapshot arrive", Scene::send_chunks),
    ("a candidate asks for a vote", Scene::campaign),
    ("the follower asks for pre-votes, and a voter refuses", Scene::refuse),
    ("an earlier message arrives", |scene, rng| {
        let newest = &scene.sent[scene.sent.len().saturating_sub(choose(rng, &[1, 4, 64]))..];
        rng.pick(newest).cloned().map_or(Ok(()), |body| scene.send(body, rng))
    }),
    ("time passes", |scene, rng| scene.wait(Duration::from_millis(choose(rng, &[0, 300, 3_000])))),
    ("the daemon restarts", |scene, rng| {
        scene.stage =
            Stage::open(scene.config.clone(), scene.disk().clone(), rng.u64(), scene.stage.now.boot);
        (scene.persistence, scene.incoming) = (Persistence::of(scene.disk().clone()), Incoming::None);
        scene.wait(Duration::ZERO)
    }),
];

struct Scene {
    stage: Stage,
    config: NodeConfig,
    persistence: Persistence,
    leaders: Leaders,
    /// The chunks that a leader has yet to send.
    chunks: VecDeque<SnapshotChunk>,
    incoming: Incoming,
    /// All messages so far.
    sent: Vec<Body>,
    /// Messages that share a turn with the next one.
    inbox: Vec<Input>,
    /// Of 4 messages, the number that wait for the next one.
    batched: u64,
}

pub(super) fn rehearse(rng: &mut Rng, story: &mut Story) -> Verdict {
    let steps: Vec<_> = STEPS.into_iter().filter(|_| rng.ratio(2, 3)).chain([STEPS[2]]).collect();
    let mut scene = Scene::new(rng);
    scene.wait(Duration::ZERO)?;
    for _ in 0..48 {
        let (phrase, step) = choose(rng, &steps);
        story.push(phrase);
        step(&mut scene, rng)?;
    }
    Ok(())
}

impl Scene {
    fn new(rng: &mut Rng) -> Self {
        let raft = RaftConfig {
            snapshot_every: choose(rng, &[2, 5, 10_000]),
            snapshot_part_bytes: choose(rng, &[32, 128, 1 << 20]),
            keep_entries: choose(rng, &[0, 1_000]),
            ..RaftConfig::default()
        };
        let (config, leaders) = (NodeConfig { raft, ..config(FOLLOWER) }, Leaders::new());
        let disk = Stored {
            identity: Some(Identity {
                cluster: CLUSTER,
                node: FOLLOWER,
                incarnation: Incarnation(FOLLOWER.0),
            }),
            hard_state: HardState { term: 1, vote: 0, commit: FIRST },
            snapshot: leaders.snapshot(FIRST),
            ..Stored::default()
        };
        Self {
            stage: Stage::open(config.clone(), disk.clone(), rng.u64(), Time(0)),
            persistence: Persistence::of(disk),
            chunks: VecDeque::new(),
            incoming: Incoming::None,
            sent: Vec::new(),
            inbox: Vec::new(),
            batched: choose(rng, &[0, 0, 1, 3]),
            config,
            leaders,
        }
    }

    fn disk(&self) -> &Stored {
        self.persistence.stored().expect("invariant: the script knows the disk")
    }

    fn append(&mut self, rng: &mut Rng) -> Verdict {
        self.leaders.propose(rng.below(5));
        let (own, last) = (self.stage.node.consensus(), self.leaders.last_index());
        let places = [own.commit, own.last_index, own.last_index, rng.between(FIRST, last)];
        let append = self.leaders.append(choose(rng, &places).min(last), choose(rng, &[0, 1, 3, 20]));
        self.send(Body::Raft(append.into()), rng)
    }

    fn send_chunks(&mut self, rng: &mut Rng) -> Verdict {
        if self.chunks.is_empty() {
            let index = self.leaders.committed().saturating_sub(rng.below(3)).max(FIRST);
            self.chunks = self.leaders.chunks(index, rng.between(1, 8)).into();
        }
        let is_slow = rng.ratio(1, 8);
        for _ in 0..choose(rng, &[1, 2, 8]) {
            let Some(chunk) = self.chunks.pop_front() else { break };
            if is_slow {
                self.wait(Duration::from_secs(9))?;
            }
            self.send(Body::SnapshotChunk(chunk), rng)?;
        }
        Ok(())
    }

    /// The candidate's log ends near that of the follower.
    fn campaign(&mut self, rng: &mut Rng) -> Verdict {
        let kind = choose(rng, &[MessageType::MsgRequestPreVote, MessageType::MsgRequestVote]);
        let ((index, log_term), term) = (end_of_log(self.disk()), self.leaders.term + rng.below(2));
        let [index, log_term] = [index, log_term].map(|own| rng.between(own - 1, own + 1).max(1));
        let from = choose(rng, &[5, NEW_VOTER]);
        let request =
            Message { from, term, index, log_term: log_term.min(term), ..self.leaders.message(kind) };
        self.send(Body::Raft(request.into()), rng)
    }

    /// The refusal says what is committed. Its sender may have missed the newest terms.
    fn refuse(&mut self, rng: &mut Rng) -> Verdict {
        let RaftConfig { tick, election_ticks, .. } = self.config.raft;
        self.wait(Duration::ZERO)?;
        self.wait(tick * (2 * election_ticks))?;
        let (commit, own_term) = (self.leaders.committed(), self.disk().hard_state.term);
        let commit_term = self.leaders.term_at(commit);
        let term = rng.between(commit_term, own_term.max(commit_term));
        let answer = self.leaders.message(MessageType::MsgRequestPreVoteResponse);
        let refusal = Message { from: 5, term, reject: true, commit, commit_term, ..answer };
        let has_entry = self.has_log(self.leaders.term, commit);
        self.inbox.push(message(NodeId(refusal.from), Body::Raft(refusal.into())));
        self.turn(Duration::ZERO)?;
        let is_behind = has_entry && self.stage.node.consensus().commit < commit;
        rules(&[(is_behind, "does not learn from a refused pre-vote that its entries are committed")])
    }

    fn send(&mut self, body: Body, rng: &mut Rng) -> Verdict {
        let (Body::Raft(raft) | Body::SnapshotChunk(SnapshotChunk { message: raft, .. })) = &body else {
            return Ok(());
        };
        self.sent.push(body.clone());
        self.inbox.push(message(NodeId(raft.from), body.clone()));
        if rng.ratio(self.batched, 4) {
            return Ok(());
        }
        if self.inbox.len() > 1 {
            return self.wait(Duration::ZERO);
        }
        let expected = self.expect(&body);
        let out = self.turn(Duration::ZERO)?;
        expected.map_or(Ok(()), |expected| self.judge_answer(&expected, &out))
    }

    /// Lets time pass. The answers to messages that share a turn are not predicted.
    fn wait(&mut self, span: Duration) -> Verdict {
        if !self.inbox.is_empty() {
            self.incoming = Incoming::Unknown;
        }
        let turns = 1 + span.as_millis() / 1_000;
        (0..turns).try_for_each(|_| self.turn(Duration(span.0 / turns)).map(drop))
    }

    fn turn(&mut self, after: Duration) -> Result<Effects, &'static str> {
        let before = self.disk().hard_state;
        let out = self.stage.turn(after, std::mem::take(&mut self.inbox));
        self.persistence.write(&out.writes)?;
        self.judge_messages(&out)?;
        self.judge_replica(before, &out)?;
        Ok(out)
    }
}
