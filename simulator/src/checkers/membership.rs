//! Membership: a healed cluster ends with an odd number of voters, as many as possible. Hosts that are lost or
//! leaving have made way for others.

use blixard_node::ids::NodeId;
use blixard_node::state::State;
use blixard_node::stored::Membership;

use super::missing::Missing;
use crate::trace::wording::hosts;

/// The membership change that is still missing.
pub(super) fn missing(leader: NodeId, state: &State, members: &Membership) -> Option<Missing> {
    let staying = |lost: bool| {
        state.hosts.iter().filter(move |(_, host)| !host.leaving && host.lost == lost).map(|(node, _)| node)
    };
    let voting = |lost| staying(lost).filter(|node| members.voters.contains(node)).count();
    let available = staying(false).count();
    let possible = (available + voting(true)).min(state.settings.voters_max as usize);
    let wanted = possible.saturating_sub(1) | 1;
    let wanted_available = wanted.min(available);
    if 2 * wanted_available <= wanted {
        // The new voters would have no majority.
        return None;
    }
    let is_done = (voting(false), voting(true)) == (wanted_available, wanted - wanted_available)
        && members.voters.len() == wanted
        && members.learners.is_empty();
    (!is_done).then(|| {
        let voters = hosts(members.voters.iter().map(|node| node.0));
        let problem = format!("the voters are {voters}, with {} learners", members.learners.len());
        let step = if state.hosts.get(&leader).is_some_and(|host| host.leaving) {
            "transfer leadership, because it is leaving".into()
        } else {
            format!("change to {wanted} voters, {wanted_available} of them available")
        };
        Missing::new(problem, leader, step)
    })
}
