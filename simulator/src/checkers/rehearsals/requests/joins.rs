//! Nodes that ask to join, with any combination of ID, data directory, key, invite, level and offer.

use blixard_node::command::HostSpec;
use blixard_node::ids::{ClusterId, Incarnation, NodeId};
use blixard_node::input::Input;
use blixard_node::key::{Credentials, Key};
use blixard_node::level::Level;
use blixard_node::message::{Body, Message};
use blixard_node::rng::Rng;
use blixard_node::state::State;

use super::super::rules;
use super::leader::Leader;
use super::{draw, hosts, one_of};
use crate::checkers::model::room::Room;

pub(super) struct Join {
    node: NodeId,
    incarnation: Incarnation,
    spec: HostSpec,
    credentials: Credentials,
    pub(super) level: Level,
}

impl Join {
    pub(super) fn draw(node: NodeId, state: &State, rng: &mut Rng) -> Self {
        let (own, level) = (Some(hosts::key(node)), draw::level(rng));
        let key = if rng.ratio(1, 8) { any_key(rng) } else { own };
        let announced = if rng.ratio(1, 12) { any_key(rng) } else { key };
        let known = state.hosts.get(&node).map(|host| host.spec.clone()).filter(|_| rng.ratio(1, 3));
        let spec = known.unwrap_or_else(|| hosts::spec(node, rng));
        let mut spec = spec.announcing(level).with_key(announced).low_on_space(rng.ratio(1, 4));
        let beyond = rng.below(2);
        match rng.below(24) {
            0 => spec.address = "x".repeat(300 + beyond as usize),
            1 => spec.address = "a b".into(),
            2 => spec.capacity.memory_mib = (1 << 32) + beyond,
            3 if !hosts::VOTERS.contains(&node) => spec.capacity.vcpus = (1 << 16) + beyond as u32,
            4 => drop(spec.labels.insert("rack".into(), "x".repeat(253 + beyond as usize))),
            _ => {}
        }
        let recorded = hosts::member(state, node).map(|host| host.incarnation).filter(|_| rng.ratio(7, 8));
        let incarnation = recorded.unwrap_or_else(|| Incarnation(rng.between(10, 1 << 32)));
        Self { node, incarnation, spec, credentials: Credentials { key, invited_by: any_key(rng) }, level }
    }

    pub(super) fn input(&self) -> Input {
        let body = Body::Join(Box::new(self.spec.clone()));
        let message = Message { cluster: ClusterId(0), from: self.node, incarnation: self.incarnation, body };
        Input::Deliver(Box::new(message), self.credentials)
    }

    /// Returns whether the node was welcomed.
    pub(super) fn judge(&self, leader: &Leader, sent: &[(NodeId, Body)]) -> Result<bool, &'static str> {
        let before = &leader.states[0];
        let answers = sent.iter().filter(|(to, body)| {
            *to == self.node && matches!(body, Body::Joined { .. } | Body::Refused { .. })
        });
        let is_itself =
            hosts::member(before, self.node).is_none_or(|host| host.incarnation == self.incarnation);
        let is_valid = is_itself && !before.removed.contains(&self.node) && self.is_within_limits();
        let too_old = (is_valid && self.level < before.level).then_some(before.level);
        let may = is_valid && too_old.is_none() && self.has_credentials(before);
        match answers.collect::<Vec<_>>()[..] {
            [] if self.is_forged(before) => {
                rules(&[(leader.states.len() > 1, "records a node without the key of its ID")])
            }
            _ if self.is_forged(before) => Err("sends a member the answer to a stranger's request to join"),
            [(_, Body::Joined { members })] => {
                let is_shown = |state: &State| {
                    self.is_recorded(before, state) && *members == hosts::directory(state, leader.id())
                };
                rules(&[
                    (!may, "welcomes a node without the right ID, offer, level, key or invite"),
                    (!leader.states.iter().any(is_shown), "welcomes a node with a wrong record or directory"),
                ])
            }
            [(_, Body::Refused { below, .. })] => rules(&[
                (may, "refuses a node that may join"),
                (*below != too_old, "refuses a node with a wrong feature level as the reason"),
                (leader.states.len() > 1, "records a node that it refuses"),
            ]),
            _ => Err("does not answer a joining node exactly once"),
        }
        .map(|()| may)
    }

    /// Whether a stranger has the ID and the incarnation of a member.
    fn is_forged(&self, state: &State) -> bool {
        let member = hosts::member(state, self.node).filter(|host| host.incarnation == self.incarnation);
        member.and_then(|host| host.spec.key()).is_some_and(|key| self.credentials.key != Some(key))
    }

    fn is_within_limits(&self) -> bool {
        let HostSpec { address, capacity, labels } = &self.spec;
        address.len() <= 300
            && !address.contains(' ')
            && capacity.vcpus <= 1 << 16
            && capacity.memory_mib <= 1 << 32
            && labels.values().all(|value| value.len() <= 253)
    }

    fn has_credentials(&self, state: &State) -> bool {
        let Credentials { key, invited_by } = self.credentials;
        let recorded = state.hosts.get(&self.node).and_then(|host| host.spec.key());
        let mut members = state.hosts.keys().filter_map(|node| hosts::member(state, *node));
        let is_invited = invited_by.is_some() && members.any(|host| host.spec.key() == invited_by);
        self.spec.key() == key
            && (recorded.is_none() || recorded == key)
            && (is_invited || hosts::member(state, self.node).is_some())
    }

    /// A host keeps a capacity that its VMs need. Only heartbeats say whether it is low on disk space.
    fn is_recorded(&self, before: &State, after: &State) -> bool {
        let (old, used) = (before.hosts.get(&self.node), Room::of(before).used(self.node));
        let mut spec = self.spec.clone().low_on_space(old.is_some_and(|old| old.spec.is_low_on_space()));
        let is_small = spec.capacity.vcpus < used.vcpus || spec.capacity.memory_mib < used.memory_mib;
        spec.capacity = old.filter(|_| is_small).map_or(spec.capacity, |old| old.spec.capacity);
        after
            .hosts
            .get(&self.node)
            .is_some_and(|host| (&host.spec, host.incarnation) == (&spec, self.incarnation))
    }
}

fn any_key(rng: &mut Rng) -> Option<Key> {
    rng.ratio(7, 8).then(|| hosts::key(one_of(rng, &hosts::ALL)))
}
