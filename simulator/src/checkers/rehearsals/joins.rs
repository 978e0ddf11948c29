//! Nodes that ask a leader to join, with any combination of ID, key and invite.

use blixard_node::bootstrap;
use blixard_node::command::{Action, Command, HostSpec};
use blixard_node::config::{NodeConfig, Settings};
use blixard_node::hypervisor::{Done, HypervisorRequest as Order};
use blixard_node::ids::{ClusterId, Incarnation, NodeId, OpId, Revision};
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::level::Level;
use blixard_node::message::{Body, Message};
use blixard_node::recovery::SavedState;
use blixard_node::rng::Rng;
use blixard_node::secrets::PrivateKey;
use blixard_node::time::{Duration, Time, WallMs};

use super::{CLUSTER, MEMBERS, Stage, Verdict, WORKER, config, rules};

const TICK: Duration = Duration::from_millis(100);
const KNOWN: Key = Key([2; 32]);
const OTHER: Key = Key([9; 32]);

pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let is_restored = rng.ratio(1, 2);
    let mut stage = leader(is_restored)?;
    let own = stage.node.config().host.key();
    for _ in 0..8 {
        let node = [WORKER, NodeId(5)][rng.below(2) as usize];
        let [key, other] = [(); 2].map(|()| [Some(KNOWN), Some(OTHER), None][rng.below(3) as usize]);
        let announced = if rng.ratio(1, 3) { other } else { key };
        let invited_by = [own, Some(OTHER), None][rng.below(3) as usize];
        let may = announced == key
            && (node != WORKER || key == Some(KNOWN))
            && (invited_by == own || node == WORKER && !is_restored);
        let body = Body::Join(Box::new(host(node, announced)));
        let join = Message { cluster: ClusterId(0), from: node, incarnation: Incarnation(node.0), body };
        if is_welcomed(&mut stage, Input::Deliver(Box::new(join), Credentials { key, invited_by })) {
            return rules(&[(!may, "welcomes a node without the right key or invite")]);
        }
        rules(&[(may && key.is_some(), "does not welcome a node with the right key and invite")])?;
    }
    Ok(())
}

fn host(node: NodeId, key: Option<Key>) -> HostSpec {
    config(node).host.announcing(Level::NEWEST).with_key(key)
}

fn is_welcomed(stage: &mut Stage, join: Input) -> bool {
    let mut inputs = vec![join];
    (0..5).any(|_| {
        let out = stage.turn(TICK, std::mem::take(&mut inputs));
        out.sends.iter().any(|(_, sent)| matches!(sent.body, Body::Joined { .. }))
    })
}

/// The only voter of a cluster that knows `WORKER`.
fn leader(is_restored: bool) -> Result<Stage, &'static str> {
    let mut config = NodeConfig { peers: Vec::new(), private_key: PrivateKey([1; 32]), ..config(MEMBERS[0]) };
    config.host = config.host.with_key(Some(config.private_key.public()));
    let stored =
        bootstrap(&config, &Settings { voters_max: 1, ..Settings::default() }, CLUSTER, 0).expect("valid");
    let mut saved = SavedState::on_disk(&stored).ok().flatten().expect("a replica");
    let action =
        Action::AddHost { node: WORKER, incarnation: Incarnation(2), host: host(WORKER, Some(KNOWN)) };
    saved.state.apply(Revision(2), &Command { at: WallMs(0), by: None, action });
    let mut stage = if is_restored {
        let stored = saved.into_new_cluster(config.id, ClusterId(3), 1).expect("small numbers");
        Stage::open(config, stored, 0, Time(0))
    } else {
        Stage::voter(config, &saved.state)
    };
    let mut answers = Vec::new();
    for _ in 0..200 {
        let out = stage.turn(TICK, answers);
        if stage.node.is_joined() {
            return Ok(stage);
        }
        let listed =
            |(op, _): &(OpId, Order)| Input::HypervisorDone { op: *op, result: Ok(Done::Listed(vec![])) };
        answers = out.hypervisor.iter().map(listed).collect();
    }
    Err("does not begin its cluster")
}
