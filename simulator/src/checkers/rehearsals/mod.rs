//! Rehearsals: one or a few nodes in scripted surroundings, which may take any time.
//!
//! In a cluster, a healthy leader ends most odd situations within milliseconds, so a node's second line of defence is
//! seldom needed. A rehearsal depends only on its random numbers, not on the run that it follows.

mod addresses;
mod agent;
mod damage;
mod follower;
mod keys;
mod member;
mod requests;
mod store;
pub(crate) mod transcript;
mod voters;

use blixard_node::Node;
use blixard_node::codec::encode_state;
use blixard_node::command::HostSpec;
use blixard_node::config::NodeConfig;
use blixard_node::effects::Effects;
use blixard_node::hypervisor::Run;
use blixard_node::ids::{ClusterId, Generation, Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::key::Credentials;
use blixard_node::member::Member;
use blixard_node::message::{Assignment, Body, Heartbeat, Message};
use blixard_node::rng::Rng;
use blixard_node::spec::{VmName, VmSpec, Wanted};
use blixard_node::state::State;
use blixard_node::stored::{AgentRecord, HardState, Identity, Membership, Snapshot, Stored};
use blixard_node::time::{Duration, Now, Time, WallMs};

use super::Finding;
use crate::trace::violation::IN_A_REHEARSAL;
use transcript::run_turn;

const CLUSTER: ClusterId = ClusterId(1);
const WORKER: NodeId = NodeId(2);
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(3), NodeId(4)];

/// The error continues a sentence that begins with a host.
type Verdict = Result<(), &'static str>;

/// The steps of a rehearsal so far, such as "the daemon restarts".
#[derive(Default)]
struct Story(Vec<&'static str>);

impl Story {
    fn push(&mut self, step: &'static str) {
        transcript::note(format_args!("step: {step}"));
        self.0.push(step);
    }
}

/// A violation shows so many of the last steps.
const STEPS_SHOWN: usize = 6;

pub(crate) type Rehearsal = fn(&mut Rng) -> Result<(), Finding>;

pub(crate) const KEYS: Rehearsal = |rng| checked("secrets", |_| keys::rehearse(rng));
pub(crate) const ADDRESSES: Rehearsal = |rng| checked("addresses", |_| addresses::rehearse(rng));
pub(crate) const DAMAGE: Rehearsal = |rng| checked("valid-messages", |story| damage::rehearse(rng, story));
pub(crate) const STORE: Rehearsal = |rng| checked("persistence", |story| store::rehearse(rng, story));
pub(crate) const FOLLOWER: Rehearsal = |rng| checked("persistence", |story| follower::rehearse(rng, story));
pub(crate) const MEMBER: Rehearsal = |rng| checked("membership", |story| member::rehearse(rng, story));
pub(crate) const AGENT: Rehearsal = |rng| checked("policies", |story| agent::rehearse(rng, story));
pub(crate) const VOTERS: Rehearsal = |rng| checked("decisions", |story| voters::rehearse(rng, story));
pub(crate) const REQUESTS: Rehearsal = |rng| checked("requests", |story| requests::rehearse(rng, story));
pub(crate) const STATE: Rehearsal = super::trials::rehearse;

/// A random kind. With other shares, the seeds in `tests/regressions` would get other steps, and check nothing.
pub(crate) const ANY: Rehearsal = |rng| match rng.between(1, 40) {
    1 => KEYS(rng),
    2 => ADDRESSES(rng),
    3..6 => DAMAGE(rng),
    6..10 => STORE(rng),
    10..15 => MEMBER(rng),
    15..23 => AGENT(rng),
    23..32 => VOTERS(rng),
    32..37 => STATE(rng),
    _ => REQUESTS(rng),
};

/// Runs a rehearsal whose verdict is about this property.
fn checked<V: AsRef<str>>(
    property: &'static str,
    rehearse: impl FnOnce(&mut Story) -> Result<(), V>,
) -> Result<(), Finding> {
    let story = &mut Story::default();
    rehearse(story).map_err(|verdict| Finding::new(property, words(verdict.as_ref(), story)))
}

fn words(verdict: &str, Story(story): &Story) -> String {
    match &story[story.len().saturating_sub(STEPS_SHOWN)..] {
        [] => format!("{IN_A_REHEARSAL}, a host {verdict}"),
        steps => format!("{IN_A_REHEARSAL}, a host {verdict}. The last steps were: {}", steps.join("; ")),
    }
}

fn choose<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

fn rules(rules: &[(bool, &'static str)]) -> Verdict {
    super::rollouts::first(rules).map_or(Ok(()), Err)
}

/// A node with its clock.
pub(super) struct Stage {
    pub(super) node: Node,
    pub(super) now: Now,
}

impl Stage {
    fn open(config: NodeConfig, stored: Stored, seed: u64, now: Time) -> Self {
        let now = Now { boot: now, wall: WallMs(0) };
        Self {
            node: Node::open(config, seed, stored, now).expect("invariant: the disk of a rehearsal is valid"),
            now,
        }
    }

    fn worker(seed: u64, now: Time) -> Self {
        let identity = Identity { cluster: CLUSTER, node: WORKER, incarnation: Incarnation(2) };
        let agent = AgentRecord { members: members(), ..AgentRecord::default() };
        Self::open(config(WORKER), Stored { identity: Some(identity), agent, ..Stored::default() }, seed, now)
    }

    /// The only voter of a cluster with this state.
    pub(super) fn voter(config: NodeConfig, state: &State) -> Self {
        let (node, index) = (config.id, state.revision.0);
        let membership = Membership { voters: vec![node], ..Membership::default() };
        let stored = Stored {
            identity: Some(Identity {
                cluster: state.cluster,
                node,
                incarnation: state.hosts[&node].incarnation,
            }),
            hard_state: HardState { term: 1, vote: 0, commit: index },
            snapshot: Some(Snapshot { index, term: 1, membership, data: encode_state(state) }),
            ..Stored::default()
        };
        Self::open(config, stored, 0, Time(0))
    }

    fn turn(&mut self, after: Duration, inputs: Vec<Input>) -> Effects {
        let mut out = Effects::default();
        self.now.boot += after;
        run_turn(&mut self.node, self.now, inputs, &mut out);
        self.node.check();
        out
    }
}

fn members() -> Vec<Member> {
    MEMBERS.map(|node| Member::at(node, format!("host-{}:1", node.0))).into()
}

pub(super) fn config(id: NodeId) -> NodeConfig {
    NodeConfig::new(id, HostSpec { address: format!("host-{}:1", id.0), ..HostSpec::default() }, members())
}

/// The first assignment of a VM that only has to run.
fn assignment(run: Run, name: VmName, spec: VmSpec) -> Assignment {
    Assignment {
        run,
        name,
        generation: Generation(1),
        wanted: Wanted::Running,
        spec: Some(spec.into()),
        artifact: None,
        ended: false,
        purge: false,
        has_left: false,
        pinned: false,
        has_volumes: false,
        sends_to: None,
        receives: false,
        paused: false,
        address: None,
        continues: None,
    }
}

fn message(from: NodeId, body: Body) -> Input {
    let message = Message { cluster: CLUSTER, from, incarnation: Incarnation(from.0), body };
    Input::Deliver(Box::new(message), Credentials::default())
}

fn heartbeat(out: &Effects) -> Option<(NodeId, &Heartbeat)> {
    out.sends.iter().find_map(|(to, sent)| match &sent.body {
        Body::Heartbeat(heartbeat) => Some((*to, heartbeat)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transcript_has_the_steps_and_turns() {
        let text = transcript::of(|| {
            Story::default().push("time passes");
            Stage::worker(1, Time(0)).turn(Duration::from_secs(1), vec![Input::Wake]);
        });
        assert!(text.starts_with("step: time passes\nnode 2 at 1000 ms\n  gets    Wake\n"), "{text}");
        assert!(text.contains("\n  orders  ("), "{text}");
    }
}
