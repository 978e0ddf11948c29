//! The choice of voters: an odd number of members. A pure function from a view of the cluster to
//! the next change.

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use crate::ids::NodeId;
use crate::stored::Membership;

/// With so many learners, the leader tries no further host in the place of a stuck one.
const LEARNERS_MAX: usize = 8;

/// A member that could be a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// Not marked lost.
    pub(crate) available: bool,
    /// To be removed from the cluster.
    pub(crate) leaving: bool,
    /// Its log is nearly as long as the leader's.
    pub(crate) caught_up: bool,
    /// It has answered the leader within the last election timeout, or is the leader.
    pub(crate) reachable: bool,
    /// It lacks committed entries, and stores none at the moment.
    pub(crate) stalled: bool,
    /// It is a voter or a learner, and has not caught up for a long time.
    pub(crate) stuck: bool,
}

impl Candidate {
    /// Whether its vote would help to commit entries.
    pub(super) fn can_commit(&self) -> bool {
        self.reachable && !self.stalled
    }
}

/// A step towards the target voters.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Change(ConfChangeV2),
    /// The leader is not among the target voters, so this voter must lead first.
    TransferLeadership(NodeId),
}

/// The next step towards the target voters, if one is needed and possible.
///
/// 1. Members that should vote are added as learners, one by one.
/// 2. When all of them have caught up and answer, one joint change makes them voters and removes the others.
/// 3. The joint change is left.
///
/// A joint change that no majority of the new voters can commit would never end. Therefore it
/// begins only while such a majority answers the leader and stores its entries.
pub(crate) fn next_step(
    leader: NodeId,
    membership: &Membership,
    members: &[Candidate],
    voters_max: u64,
) -> Option<Step> {
    if !membership.voters_outgoing.is_empty() {
        return Some(Step::Change(ConfChangeV2::default()));
    }
    let target = next_voters(leader, membership, members, voters_max);
    if !target.is_empty()
        && !target.contains(&leader)
        && let Some(successor) = successor(membership, members, &target)
    {
        return Some(Step::TransferLeadership(successor));
    }
    let added: Vec<_> = target.iter().filter(|node| !membership.voters.contains(node)).copied().collect();
    if let Some(node) = added.iter().find(|node| !membership.learners.contains(node)) {
        let changes = vec![change(ConfChangeType::AddLearnerNode, *node)].into();
        return Some(Step::Change(ConfChangeV2 { changes, ..Default::default() }));
    }
    let member = |node: &NodeId| members.iter().find(|member| member.node == *node);
    // In a quiet cluster, a learner that is cut off does not fall behind.
    if added.iter().any(|node| member(node).is_some_and(|member| !member.reachable)) {
        return None;
    }
    if !added.iter().all(|node| member(node).is_some_and(|member| member.caught_up)) {
        return None;
    }
    // A leader never removes itself. It waits until a target voter can take over, and removes
    // nobody before: together with this leader, the remaining voters would be an even number, which
    // tolerates one loss less.
    let removes = target.contains(&leader);
    let stays = |node: &NodeId| target.contains(node) || !removes;
    let is_reachable = |node: &NodeId| member(node).is_some_and(|member| member.reachable);
    let is_leaving = |node: &NodeId| member(node).is_some_and(|member| member.leaving);
    // The leader does not remove a reachable voter while an unreachable one remains. Right after an
    // election, the state may not say yet which voters are lost, and may still say so of one that
    // has returned.
    let voters = &membership.voters;
    let removes_reachable = voters.iter().any(|node| !stays(node) && is_reachable(node) && !is_leaving(node));
    let keeps_unreachable = voters.iter().any(|node| target.contains(node) && !is_reachable(node));
    if removes_reachable && keeps_unreachable {
        return None;
    }
    let new_voters: Vec<_> = voters.iter().filter(|node| stays(node)).chain(&added).collect();
    let working = new_voters.iter().filter(|node| member(node).is_some_and(Candidate::can_commit)).count();
    let removed = voters.iter().chain(&membership.learners).filter(|node| !stays(node));
    let additions = added.iter().map(|node| change(ConfChangeType::AddNode, *node));
    let removals = removed.map(|node| change(ConfChangeType::RemoveNode, *node));
    let changes: Vec<_> = additions.chain(removals).collect();
    if changes.is_empty() || 2 * working <= new_voters.len() {
        return None;
    }
    let transition = ConfChangeTransition::Explicit;
    Some(Step::Change(ConfChangeV2 { transition, changes: changes.into(), ..Default::default() }))
}

/// The voters after the next change. Stuck learners are left out if enough voters remain.
fn next_voters(
    leader: NodeId,
    membership: &Membership,
    members: &[Candidate],
    voters_max: u64,
) -> Vec<NodeId> {
    let target = target_voters(leader, membership, members, voters_max);
    let votes = |node: &NodeId| membership.voters.contains(node);
    if !members.iter().any(|member| member.stuck && !votes(&member.node) && target.contains(&member.node)) {
        return target;
    }
    let can_vote = |it: &&Candidate| votes(&it.node) || (membership.learners.contains(&it.node) && !it.stuck);
    let others: Vec<_> = members.iter().filter(can_vote).copied().collect();
    let without = target_voters(leader, membership, &others, voters_max);
    let is_same = without.len() == membership.voters.len() && without.iter().all(votes);
    let mut dropped = members.iter().filter(|member| votes(&member.node) && !without.contains(&member.node));
    let is_enough = without.len() >= membership.voters.len().min(target.len())
        || dropped.all(|member| member.leaving && !member.available);
    let is_gain = is_enough && !is_same;
    if is_gain { without } else { target }
}

/// The members that should vote: an odd number, at most `voters_max`. Available voters come first,
/// then available learners, then other available members, then stuck learners. Stuck and lost voters
/// are kept only if the number would be too small without them.
fn target_voters(
    leader: NodeId,
    membership: &Membership,
    members: &[Candidate],
    voters_max: u64,
) -> Vec<NodeId> {
    let staying = members.iter().filter(|member| !member.leaving);
    let wanted = odd_at_most((staying.clone().count() as u64).min(voters_max));
    let rank = |member: &Candidate| {
        let votes = membership.voters.contains(&member.node);
        let learns = membership.learners.contains(&member.node);
        match (member.available || member.node == leader, votes, learns) {
            (true, true, _) if !member.stuck => Some(0),
            (_, true, _) => Some(if member.reachable { 5 } else { 6 }),
            (true, _, true) => Some(if member.stuck { 3 } else { 1 }),
            (true, ..) => Some(if membership.learners.len() < LEARNERS_MAX { 2 } else { 4 }),
            // It could not catch up. Fewer voters are better.
            (false, ..) => None,
        }
    };
    let mut ranked: Vec<_> =
        staying.filter_map(|member| Some((rank(member)?, member.node != leader, member.node))).collect();
    ranked.sort_unstable();
    ranked.truncate(odd_at_most((ranked.len() as u64).min(wanted)) as usize);
    let mut target: Vec<_> = ranked.into_iter().map(|(_, _, node)| node).collect();
    target.sort_unstable();
    target
}

/// The first target voter that can lead now.
pub(super) fn successor(membership: &Membership, members: &[Candidate], target: &[NodeId]) -> Option<NodeId> {
    let can_lead = |node: &&NodeId| {
        let ready = |member: &Candidate| member.available && member.caught_up && member.reachable;
        membership.voters.contains(node)
            && members.iter().any(|member| member.node == **node && ready(member))
    };
    target.iter().find(can_lead).copied()
}

fn odd_at_most(count: u64) -> u64 {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

fn change(kind: ConfChangeType, node: NodeId) -> ConfChangeSingle {
    ConfChangeSingle { change_type: kind, node_id: node.0, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, available: bool) -> Candidate {
        let (caught_up, reachable) = (available, available);
        Candidate {
            node: NodeId(node),
            available,
            leaving: false,
            caught_up,
            reachable,
            stalled: false,
            stuck: false,
        }
    }

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect();
        Membership { voters: nodes(voters), learners: nodes(learners), ..Membership::default() }
    }

    /// The next step of `leader` as text.
    fn step(leader: u64, membership: &Membership, members: &[Candidate], voters_max: u64) -> String {
        let change = match next_step(NodeId(leader), membership, members, voters_max) {
            None => return "nothing".into(),
            Some(Step::TransferLeadership(node)) => return format!("transfer leadership to {node}"),
            Some(Step::Change(change)) => change,
        };
        if change.changes.is_empty() {
            return "leave the joint change".into();
        }
        let each = change.changes.iter().map(|c| format!("{:?} {}", c.change_type, c.node_id));
        each.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn two_members_have_one_voter() {
        assert_eq!(step(1, &membership(&[1], &[]), &[member(1, true), member(2, true)], 5), "nothing");
    }

    #[test]
    fn new_voters_learn_first_and_then_vote_together() {
        let mut members = [member(1, true), member(2, true), member(3, true)];
        assert_eq!(step(1, &membership(&[1], &[]), &members, 5), "AddLearnerNode 2");
        assert_eq!(step(1, &membership(&[1], &[2]), &members, 5), "AddLearnerNode 3");
        assert_eq!(step(1, &membership(&[1], &[2, 3]), &members, 5), "AddNode 2, AddNode 3");
        members[2].caught_up = false;
        assert_eq!(step(1, &membership(&[1], &[2, 3]), &members, 5), "nothing");
    }

    #[test]
    fn learner_that_does_not_answer_is_not_promoted() {
        let members = [member(1, true), member(2, true), Candidate { reachable: false, ..member(3, true) }];
        assert_eq!(step(1, &membership(&[1], &[2, 3]), &members, 5), "nothing");
    }

    #[test]
    fn lost_voter_is_replaced_by_an_available_member() {
        let members = [member(1, true), member(2, true), member(3, false), member(4, true)];
        assert_eq!(step(1, &membership(&[1, 2, 3], &[]), &members[..3], 5), "nothing");
        assert_eq!(step(1, &membership(&[1, 2, 3], &[4]), &members, 3), "AddNode 4, RemoveNode 3");
    }

    #[test]
    fn leaving_leader_transfers_leadership_first() {
        let mut members = [member(1, true), member(2, true), member(3, true), member(4, true)];
        members[0].leaving = true;
        assert_eq!(step(1, &membership(&[1, 2, 3], &[]), &members, 5), "transfer leadership to n2");
        assert_eq!(step(2, &membership(&[1, 2, 3], &[4]), &members, 5), "AddNode 4, RemoveNode 1");
    }

    #[test]
    fn leaving_leader_removes_no_voter_before_the_transfer() {
        // The other voters have returned, but the state still says that they are lost.
        let mut members = [member(1, false), member(2, true), member(3, false)];
        (members[0].caught_up, members[0].reachable) = (true, true);
        (members[2].caught_up, members[2].reachable) = (true, true);
        members[1].leaving = true;
        assert_eq!(step(2, &membership(&[1, 2, 3], &[]), &members, 5), "nothing");
        let members = [Candidate { leaving: true, ..member(1, true) }, member(2, true)];
        assert_eq!(step(1, &membership(&[1], &[2]), &members, 5), "AddNode 2", "it can still add voters");
    }

    #[test]
    fn change_needs_a_reachable_majority_of_the_new_voters() {
        // 2 is lost, but not marked so yet. 1 and 3 are leaving.
        let mut members = [member(1, true), member(2, true), member(3, true)];
        (members[0].leaving, members[2].leaving) = (true, true);
        (members[1].caught_up, members[1].reachable) = (false, false);
        assert_eq!(step(1, &membership(&[1, 2, 3], &[]), &members, 5), "nothing");
        (members[1].caught_up, members[1].reachable) = (true, true);
        assert_eq!(step(1, &membership(&[1, 2, 3], &[]), &members, 5), "transfer leadership to n2");

        let mut members = [1, 2, 3, 4, 5, 6, 7].map(|node| member(node, true));
        members[1..5].iter_mut().for_each(|member| member.reachable = false);
        let seven = membership(&[1, 2, 3, 4, 5], &[6, 7]);
        assert_eq!(step(1, &seven, &members, 7), "nothing");
        members[2].reachable = true;
        assert_eq!(step(1, &seven, &members, 7), "AddNode 6, AddNode 7");

        let mut members = [Candidate { leaving: true, ..member(1, true) }, member(2, true)];
        members[1].reachable = false;
        assert_eq!(step(1, &membership(&[1], &[2]), &members, 5), "nothing", "half is no majority");
    }

    #[test]
    fn removed_voters_need_not_be_reachable() {
        let mut members = [1, 2, 3, 4, 5].map(|node| member(node, true));
        for member in &mut members[2..] {
            (member.reachable, member.leaving) = (false, member.node > NodeId(3));
        }
        assert_eq!(step(1, &membership(&[1, 2, 3, 4, 5], &[]), &members, 5), "RemoveNode 4, RemoveNode 5");
    }

    #[test]
    fn lost_learners_are_not_waited_for() {
        let lost = [member(1, true), member(2, false), member(3, false)];
        assert_eq!(step(1, &membership(&[1], &[]), &lost, 5), "nothing");
        assert_eq!(step(1, &membership(&[1], &[2, 3]), &lost, 5), "RemoveNode 2, RemoveNode 3");
        let members = [member(1, true), member(2, true), member(3, false)];
        assert_eq!(step(1, &membership(&[1], &[]), &members, 5), "nothing", "two voters are no gain");
    }

    #[test]
    fn reachable_voter_stays_while_an_unreachable_one_remains() {
        // 3 was marked lost and has returned. 2 is lost, but not marked so yet.
        let mut members = [member(1, true), member(2, true), member(3, false), member(4, true)];
        (members[1].caught_up, members[1].reachable) = (false, false);
        (members[2].caught_up, members[2].reachable) = (true, true);
        let voters = membership(&[1, 2, 3], &[4]);
        assert_eq!(step(1, &voters, &members, 3), "nothing");

        let mut returned = members;
        (returned[1].caught_up, returned[1].reachable) = (true, true);
        assert_eq!(step(1, &voters, &returned, 3), "AddNode 4, RemoveNode 3");

        (members[1].available, members[2].available) = (false, true);
        assert_eq!(step(1, &voters, &members, 3), "AddNode 4, RemoveNode 2");

        let mut leaving = [member(1, true), member(2, true), member(3, true), member(4, true)];
        (leaving[1].reachable, leaving[2].leaving) = (false, true);
        assert_eq!(step(1, &voters, &leaving, 3), "AddNode 4, RemoveNode 3", "a leaving voter goes anyway");
    }

    fn stuck(node: u64) -> Candidate {
        Candidate { caught_up: false, stalled: true, stuck: true, ..member(node, true) }
    }

    #[test]
    fn stuck_learner_holds_up_no_other_learner() {
        let mut members = [member(1, true), member(2, true), member(3, true), member(4, true), stuck(5)];
        let three = membership(&[1, 2, 3], &[4, 5]);
        assert_eq!(step(1, &three, &members, 5), "nothing", "a fourth voter is no gain");
        let one = membership(&[1], &[2, 3, 4, 5]);
        assert_eq!(step(1, &one, &members, 5), "AddNode 2, AddNode 3, RemoveNode 4, RemoveNode 5");
        members[2] = member(3, false);
        assert_eq!(step(1, &three, &members, 5), "AddNode 4, RemoveNode 3, RemoveNode 5");
    }

    #[test]
    fn stuck_learner_does_not_reduce_the_voters() {
        let members =
            [member(1, true), member(2, true), Candidate { leaving: true, ..member(3, true) }, stuck(4)];
        assert_eq!(step(1, &membership(&[1, 2, 3], &[4]), &members, 5), "nothing");
    }

    #[test]
    fn stuck_learner_keeps_no_useless_voter_from_leaving() {
        let leaving = |node, available| Candidate { leaving: true, ..member(node, available) };
        let [one, two] = [1, 2].map(|node| member(node, true));
        let dead =
            [one, two, member(3, true), leaving(4, false), leaving(5, false), member(6, true), stuck(7)];
        let removals = "RemoveNode 4, RemoveNode 5, RemoveNode 6";
        assert_eq!(
            step(1, &membership(&[1, 2, 3, 4, 5], &[6, 7]), &dead, 5),
            format!("{removals}, RemoveNode 7")
        );
        let surplus = [one, two, stuck(3), leaving(4, true), leaving(5, true), stuck(6)];
        assert_eq!(step(1, &membership(&[1, 2, 3, 4, 5], &[6]), &surplus, 5), removals);
    }

    #[test]
    fn voter_that_answers_is_the_last_to_be_replaced() {
        let mut members = [1, 2, 3, 4, 5, 6].map(|node| member(node, ![4, 5].contains(&node)));
        members[4].reachable = true;
        assert_eq!(step(1, &membership(&[1, 2, 3, 4, 5], &[6]), &members, 5), "AddNode 6, RemoveNode 4");
    }

    #[test]
    fn joint_change_is_always_left() {
        let mut joint = membership(&[1, 2, 3], &[]);
        joint.voters_outgoing = vec![NodeId(1)];
        assert_eq!(step(1, &joint, &[member(1, true)], 5), "leave the joint change");
    }
}
