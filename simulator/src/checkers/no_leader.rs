//! The reason why healed hosts have no leader: who could win an election, and whose votes it lacks.

use blixard_node::ids::NodeId;
use blixard_node::stored::Membership;

use super::missing::Missing;
use super::view::NodeView;

pub(super) fn missing<N: NodeView>(core: &[&N]) -> Missing {
    let end_of_log = |node: &N| node.log().map(|log| (node.log_term(log.last_index), log.last_index));
    let voters = core.iter().filter(|node| node.log().is_some() && votes(node.membership(), node.id()));
    let reason = match voters.max_by_key(|node| end_of_log(node)) {
        Some(best) => {
            let replicas: Vec<_> =
                core.iter().filter(|node| node.log().is_some()).map(|node| node.id()).collect();
            chances(best.id(), best.membership(), &replicas)
        }
        None => "none of its hosts knows that it is a voter".into(),
    };
    Missing::new(format!("the core has no leader: {reason}"), None, "elect a leader")
}

fn votes(members: &Membership, node: NodeId) -> bool {
    members.voters.contains(&node) || members.voters_outgoing.contains(&node)
}

/// The chances of the voter with the newest log. `replicas` are the hosts that can vote for it.
fn chances(candidate: NodeId, members: &Membership, replicas: &[NodeId]) -> String {
    let names = |half: &[NodeId], are_up: bool| {
        let meant = half.iter().filter(|node| replicas.contains(node) == are_up);
        meant.map(|node| format!("host {}", node.0)).collect::<Vec<_>>()
    };
    let lacks_majority = |half: &[NodeId]| !half.is_empty() && 2 * names(half, true).len() <= half.len();
    let halves = [("voters", &members.voters), ("outgoing voters", &members.voters_outgoing)];
    let result = match halves.into_iter().find(|(_, half)| lacks_majority(half)) {
        Some((kind, half)) => {
            format!("lacks a majority of its {kind}, without {}", names(half, false).join(", "))
        }
        None => format!("does not win the votes of {}", names(&members.voters, true).join(", ")),
    };
    format!("host {} is the voter with the newest log, but {result}", candidate.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_the_missing_votes() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        for (outgoing, up, expected) in [
            (&[][..], &[2, 3][..], "does not win the votes of host 2, host 3"),
            (&[], &[3], "lacks a majority of its voters, without host 1, host 2"),
            (&[1], &[2, 3], "lacks a majority of its outgoing voters, without host 1"),
        ] {
            let members = Membership {
                voters: nodes(&[1, 2, 3]),
                voters_outgoing: nodes(outgoing),
                ..Membership::default()
            };
            let reason = chances(NodeId(3), &members, &nodes(up));
            assert_eq!(reason, format!("host 3 is the voter with the newest log, but {expected}"));
        }
    }
}
