//! The member directory: a leader sends a changed one with the next lease, and again until the host confirms it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::config::NodeConfig;
use blixard_node::ids::NodeId;
use blixard_node::input::Input;
use blixard_node::member::Member;
use blixard_node::message::Body;
use blixard_node::time::{Duration, Time};

use super::{Finding, Rule, Turn};

/// The most leases in a row without the directory. Confirmations that had begun before a change explain these.
const MISSES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Directory {
    addresses: Vec<(NodeId, String)>,
    voters: BTreeSet<NodeId>,
    /// By host and process.
    told: BTreeMap<(NodeId, u64), Told>,
}

/// The progress of the current directory towards a process.
#[derive(Debug, Default)]
struct Told {
    acknowledged: u64,
    /// The answers that contained it.
    answers: BTreeSet<u64>,
    is_confirmed: bool,
    misses: u32,
}

impl Rule for Directory {
    fn input(&mut self, _: Time, input: &Input) {
        if let Input::Deliver(message, _) = input
            && let Body::Heartbeat(heartbeat) = &message.body
        {
            let sender = (message.from, heartbeat.nonce.process);
            // A leader follows one process of a host. It begins anew if a late heartbeat of another one arrives.
            let processes = self.told.range_mut((message.from, 0)..=(message.from, u64::MAX));
            processes.filter(|(other, _)| **other != sender).for_each(|(_, told)| told.acknowledged = 0);
            let told = self.told.entry(sender).or_default();
            told.acknowledged = told.acknowledged.max(heartbeat.acknowledged);
            told.is_confirmed |= told.answers.contains(&heartbeat.acknowledged);
        }
    }

    fn turn(&mut self, turn: &Turn<'_>, _: &NodeConfig) -> Result<(), Finding> {
        if !turn.node.consensus().is_leader {
            return Ok(());
        }
        if !turn.leads_on || turn.has_applied() {
            self.follow(turn);
        }
        for (to, ack) in turn.acks().filter(|(_, ack)| ack.ttl > Duration::ZERO) {
            if !ack.members.is_empty() && !turn.has_applied() && !self.is_current(&ack.members) {
                return turn.wrong("answers", format!("sent a wrong directory to host {}", to.0));
            }
            let told = self.told.entry((to, ack.nonce.process)).or_default();
            told.answers.extend(ack.members.first().map(|_| ack.nonce.sequence));
            let is_served = told.is_confirmed || told.answers.last() >= Some(&told.acknowledged);
            told.misses = if is_served { 0 } else { told.misses + 1 };
            if told.misses > MISSES_MAX {
                return turn
                    .wrong("timing", format!("renews the lease of host {} without the new directory", to.0));
            }
        }
        Ok(())
    }
}

impl Directory {
    fn follow(&mut self, turn: &Turn<'_>) {
        let hosts = turn.node.state().into_iter().flat_map(|state| &state.hosts);
        let joined =
            hosts.filter(|(_, host)| host.incarnation.0 != 0).map(|(node, host)| (node, &host.spec.address));
        let voters = turn.node.membership().voters.iter().copied().collect();
        let is_same = joined.clone().eq(self.addresses.iter().map(|(node, address)| (node, address)));
        if !turn.leads_on || !is_same || voters != self.voters {
            let addresses = joined.map(|(node, address)| (*node, address.clone())).collect();
            *self = Self { addresses, voters, told: BTreeMap::new() };
        }
    }

    /// Whether a directory has all members, and the voters first.
    fn is_current(&self, members: &[Member]) -> bool {
        let mut shown: Vec<_> = members.iter().map(|member| (member.node, member.address.clone())).collect();
        shown.sort();
        shown == self.addresses && members.is_sorted_by_key(|member| !self.voters.contains(&member.node))
    }
}
