//! A node that looks for its leader.

use std::collections::BTreeSet;

use blixard_node::ids::NodeId;
use blixard_node::member::Member;
use blixard_node::message::Body;
use blixard_node::rng::Rng;
use blixard_node::stored::Stored;
use blixard_node::time::{Duration, Time};

use super::{MEMBERS, Stage, Verdict, WORKER, config, heartbeat, join, members, message, rules};

/// Two members send the agent to each other.
pub(super) fn redirects(rng: &mut Rng) -> Verdict {
    let (mut stage, [a, b, last]) = (Stage::worker(rng.u64(), Time(0)), MEMBERS);
    let (mut inputs, mut early) = (Vec::new(), 0);
    for tick in 0..240 {
        let out = stage.turn(Duration::from_millis(25), std::mem::take(&mut inputs));
        let Some((to, _)) = heartbeat(&out) else { continue };
        early += u32::from(tick < 16);
        if to == last {
            return rules(&[(early != 4, "does not follow exactly three redirects at once")]);
        }
        inputs.push(message(
            to,
            Body::NotLeader { leader: Some(if to == a { b } else { a }), members: vec![] },
        ));
    }
    Err("is sent back and forth for ever")
}

/// A new node asks all its peers in turn, one each second, and follows a hint at once.
pub(super) fn joins(rng: &mut Rng) -> Verdict {
    let mut stage = Stage::open(config(WORKER), Stored::default(), rng.u64(), Time(0));
    let mut asked = BTreeSet::from([join(&stage.turn(Duration::ZERO, vec![]))]);
    for _ in 1..MEMBERS.len() {
        let second = Duration::from_secs(1);
        rules(&[(
            stage.node.deadline() != Some(stage.now.boot + second),
            "does not ask to join each second",
        )])?;
        asked.insert(join(&stage.turn(second, vec![])));
    }
    let leader = Member::at(NodeId(9), "host-9:1".to_owned());
    let hint =
        Body::NotLeader { leader: Some(leader.node), members: [members(), vec![leader.clone()]].concat() };
    let out = stage.turn(Duration::from_millis(1), vec![message(MEMBERS[0], hint)]);
    rules(&[
        (!asked.into_iter().eq(MEMBERS.map(Some)), "does not ask all its peers"),
        (join(&out) != Some(leader.node), "does not ask the leader that it was told"),
        (
            !out.directory.iter().flatten().any(|member| *member == leader),
            "does not pass on the leader's address",
        ),
    ])
}
