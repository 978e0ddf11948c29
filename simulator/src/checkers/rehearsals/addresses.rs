//! The address book, while members move back and forth and directories come late. In a run, only one host moves.

use blixard_node::ids::{Incarnation, NodeId};
use blixard_node::key::Key;
use blixard_node::member::{Member, Peer};
use blixard_node::rng::Rng;
use blixard_node::time::Time;
use blixard_runtime::Network as _;

use super::Verdict;
use crate::backends::network::{Place, SimNetwork};

const STEPS: usize = 64;

/// The simulated network checks each change of its book, and panics after a wrong one.
pub(super) fn rehearse(rng: &mut Rng) -> Verdict {
    let (mut network, now) = (SimNetwork::new(&[]), Time(0));
    for _ in 0..STEPS {
        let node = NodeId(rng.between(1, 2));
        // Each node has three places of its own.
        let place = Place { host: node.0 as usize, port: rng.between(1, 3) as u16 };
        let peer = Peer { node, incarnation: Incarnation(1) };
        match rng.below(8) {
            0 => network.directory(directory(Some(peer.incarnation), rng)),
            // A redirect gives no incarnations.
            1 => network.directory(directory(None, rng)),
            2 | 3 => network.gone(place),
            // A host that has lost its store still has its key.
            4 if place.port == 1 => {
                network.connected(Peer { incarnation: Incarnation(3), ..peer }, Place::of(8), key(node), now);
            }
            4 => network.connected(
                Peer { incarnation: Incarnation(2), ..peer },
                Place::of(9),
                Some(Key([9; 32])),
                now,
            ),
            5 => network.forged(peer, Key([9; 32])),
            _ => network.connected(peer, place, key(node), now),
        }
    }
    Ok(())
}

fn key(node: NodeId) -> Option<Key> {
    Some(Key([node.0 as u8; 32]))
}

fn directory(incarnation: Option<Incarnation>, rng: &mut Rng) -> Vec<Member> {
    let member = |node: NodeId| {
        let address = Place { host: node.0 as usize, port: rng.between(1, 3) as u16 }.to_string();
        Member { node, address, incarnation, key: key(node) }
    };
    [NodeId(1), NodeId(2)].map(member).into()
}
