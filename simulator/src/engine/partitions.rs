//! Which links a network fault cuts or delays.
//!
//! A link leads from one host to another, one way. Hosts count from 0, as bits of a mask too; in a
//! [`Fault`] they count from 1.

use std::collections::BTreeMap;

use blixard_node::rng::Rng;

use crate::scenario::{Fault, FaultKind};

/// The roles of the hosts in consensus.
#[derive(Debug, Default)]
pub(super) struct Roles {
    pub(super) leader: Option<usize>,
    pub(super) voters: Vec<usize>,
    /// Hosts with a replica that do not vote yet.
    pub(super) learners: Vec<usize>,
}

impl Roles {
    /// Sorts the leader's side of a split to the front, and counts it. The leader keeps fewer than
    /// half of the voters, all learners, and two in three of the other hosts.
    fn split(&self, hosts: &mut [usize], rng: &mut Rng) -> Option<usize> {
        let leader = self.leader.filter(|leader| hosts.contains(leader))?;
        let voting = hosts.iter().filter(|host| self.voters.contains(host)).count();
        let mut seats = voting.saturating_sub(1) / 2;
        let mut stays = |host: usize| {
            if host == leader || self.learners.contains(&host) {
                host == leader || voting > 1
            } else if self.voters.contains(&host) {
                let stays = seats > 1;
                seats -= usize::from(stays);
                stays
            } else {
                rng.ratio(2, 3)
            }
        };
        let with: Vec<usize> = hosts.iter().copied().filter(|host| stays(*host)).collect();
        hosts.sort_by_key(|host| !with.contains(host));
        (with.len() < hosts.len()).then_some(with.len())
    }
}

/// Hosts in two groups.
#[derive(Debug)]
pub(super) struct Partition {
    /// The first group, then the second.
    hosts: Vec<usize>,
    /// The size of the first group.
    first: usize,
    kind: FaultKind,
}

impl Partition {
    /// The groups that `fault` names. Draws them if it names none, and writes them into it. None
    /// when there is nothing to cut.
    pub(super) fn draw(
        fault: &mut Fault,
        mut hosts: Vec<usize>,
        roles: &Roles,
        rng: &mut Rng,
    ) -> Option<Self> {
        let kind = fault.kind;
        if !fault.hosts.is_empty() {
            let mut named: Vec<usize> = fault.hosts.iter().map(|host| *host as usize - 1).collect();
            named.retain(|host| hosts.contains(host));
            hosts.retain(|host| !named.contains(host));
            let first = named.len();
            named.extend(hosts);
            return (first > 0 && named.len() > 1).then_some(Self { hosts: named, first, kind });
        }
        if hosts.len() < 2 {
            return None;
        }
        rng.shuffle(&mut hosts);
        let mut first = 1 + rng.below(hosts.len() as u64 - 1) as usize;
        match kind {
            FaultKind::IsolateLeader => {
                let leader = roles.leader?;
                hosts.sort_by_key(|host| *host != leader);
                first = 1;
            }
            FaultKind::Split => first = roles.split(&mut hosts, rng)?,
            FaultKind::Ring => first = hosts.len(),
            _ => {}
        }
        fault.hosts = hosts[..first].iter().map(|host| *host as u64 + 1).collect();
        Some(Self { hosts, first, kind })
    }

    /// The hosts that count as affected, and the links to cut.
    pub(super) fn links(&self) -> Option<(u64, Vec<(usize, usize)>)> {
        let (left, right) = self.hosts.split_at(self.first);
        let mut affected = mask(left);
        let mut links = Vec::new();
        let mut both = |a: usize, b: usize| links.extend([(a, b), (b, a)]);
        match self.kind {
            FaultKind::Partition | FaultKind::IsolateLeader | FaultKind::Split => {
                left.iter().for_each(|a| right.iter().for_each(|b| both(*a, *b)));
            }
            FaultKind::OneWay => {
                left.iter().for_each(|a| right.iter().for_each(|b| links.push((*a, *b))));
            }
            FaultKind::Bridge => {
                // The first host of the left group still reaches both groups.
                affected = mask(&left[..1]);
                left[1..].iter().for_each(|a| right.iter().for_each(|b| both(*a, *b)));
            }
            FaultKind::Ring => {
                let hosts = &self.hosts;
                let count = hosts.len();
                for a in 0..count {
                    for b in a + 2..count {
                        if (a, b) != (0, count - 1) {
                            both(hosts[a], hosts[b]);
                        }
                    }
                }
            }
            _ => return None,
        }
        Some((affected, links))
    }
}

/// The links that `fault` delays: those from `host` to all others, or from all others to `host`.
/// Draws which, and writes it into the fault, unless the fault names the senders. The first result
/// is the senders.
pub(super) fn delayed_links(
    fault: &mut Fault,
    host: usize,
    hosts: &[usize],
    rng: &mut Rng,
) -> Option<(u64, Vec<(usize, usize)>)> {
    let outgoing = rng.ratio(1, 2);
    if fault.hosts.is_empty() {
        let senders = hosts.iter().filter(|other| (**other == host) == outgoing);
        fault.hosts = senders.map(|host| *host as u64 + 1).collect();
    }
    let (senders, others): (Vec<usize>, Vec<usize>) =
        hosts.iter().partition(|host| fault.hosts.contains(&(**host as u64 + 1)));
    let links: Vec<(usize, usize)> =
        senders.iter().flat_map(|from| others.iter().map(move |to| (*from, *to))).collect();
    (!links.is_empty()).then_some((mask(&senders), links))
}

/// Hosts as a bit mask. Those beyond the first 64 are left out.
pub(crate) fn mask(hosts: &[usize]) -> u64 {
    hosts.iter().fold(0, |mask, host| mask | 1_u64.unbounded_shl(*host as u32))
}

/// The hosts that each host no longer reaches, as bit masks, in the order of the hosts.
pub(super) fn by_host(links: &[(usize, usize)]) -> BTreeMap<usize, u64> {
    let mut cut = BTreeMap::new();
    for (from, to) in links {
        *cut.entry(*from).or_default() |= mask(&[*to]);
    }
    cut
}

/// The links between a host and all others of `hosts`, both ways.
pub(crate) fn links_of(host: usize, hosts: impl IntoIterator<Item = usize>) -> Vec<(usize, usize)> {
    let others = hosts.into_iter().filter(|other| *other != host);
    others.flat_map(|other| [(host, other), (other, host)]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use blixard_node::time::Duration;

    use super::*;
    use crate::scenario::When;

    fn fault(kind: FaultKind) -> Fault {
        Fault::new(kind, When::At(Duration::ZERO))
    }

    /// The two groups.
    fn sides(partition: &Partition) -> [BTreeSet<usize>; 2] {
        let (left, right) = partition.hosts.split_at(partition.first);
        [left, right].map(|side| side.iter().copied().collect())
    }

    #[test]
    fn split_leaves_the_leader_with_the_learners_and_a_minority_of_voters() {
        for voters in 2..=7 {
            let roles =
                Roles { leader: Some(1), voters: (0..voters).collect(), learners: vec![voters, voters + 1] };
            let mut workers = [false; 2];
            for seed in 0..20 {
                let mut split = fault(FaultKind::Split);
                let hosts = (0..voters + 4).collect();
                let partition =
                    Partition::draw(&mut split, hosts, &roles, &mut Rng::new(seed, 0)).expect("a partition");
                let (with, without) = partition.hosts.split_at(partition.first);
                let voting = with.iter().filter(|host| **host < voters).count();
                assert_eq!(voting, ((voters - 1) / 2).max(1));
                assert!(
                    [1, voters, voters + 1].iter().all(|host| with.contains(host)),
                    "{with:?} {without:?}"
                );
                workers[usize::from(with.contains(&(voters + 3)))] = true;
                let named = Partition::draw(
                    &mut split.clone(),
                    (0..voters + 4).collect(),
                    &roles,
                    &mut Rng::new(9, 9),
                );
                assert_eq!(
                    sides(&named.expect("a partition")),
                    sides(&partition),
                    "a recorded fault affects the same hosts"
                );
            }
            assert_eq!(workers, [true, true], "workers are on either side");
        }
    }

    #[test]
    fn split_without_a_leader_or_a_second_voter_cuts_nothing() {
        let draw = |roles: &Roles| {
            Partition::draw(&mut fault(FaultKind::Split), vec![0, 1], roles, &mut Rng::new(1, 0)).is_some()
        };
        assert!(draw(&Roles { leader: Some(0), voters: vec![0, 1], ..Roles::default() }));
        assert!(!draw(&Roles { leader: None, voters: vec![0, 1], ..Roles::default() }));
        assert!(!draw(&Roles { leader: Some(2), voters: vec![0, 1], ..Roles::default() }));
    }

    #[test]
    fn lag_delays_all_messages_from_one_host_or_to_it() {
        let mut seen = [false; 2];
        for seed in 0..20 {
            let mut lag = fault(FaultKind::Lag);
            let drawn = delayed_links(&mut lag, 1, &[0, 1, 2], &mut Rng::new(seed, 0)).expect("ways");
            let outgoing = drawn == (0b010, vec![(1, 0), (1, 2)]);
            assert!(outgoing || drawn == (0b101, vec![(0, 1), (2, 1)]), "{drawn:?}");
            assert_eq!(lag.hosts, if outgoing { vec![2] } else { vec![1, 3] });
            seen[usize::from(outgoing)] = true;
            assert_eq!(
                delayed_links(&mut lag, 0, &[0, 1, 2], &mut Rng::new(9, 9)),
                Some(drawn),
                "a recorded fault affects the same hosts"
            );
        }
        assert_eq!(seen, [true, true]);
        assert_eq!(delayed_links(&mut fault(FaultKind::Lag), 0, &[0], &mut Rng::new(1, 0)), None);
    }
}
