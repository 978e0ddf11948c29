//! Feature levels: the cluster's level never falls, and is never above what a member announces. A process
//! below the level applies nothing and gets no lease. In the end, the level is what all members support.
//! An upgraded cluster must record each member's key before it reaches level 3.

use std::collections::BTreeMap;

use blixard_node::ids::{Incarnation, NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::state::State;

use super::Finding;
use super::view::NodeView;

const PROPERTY: &str = "feature-level";

#[derive(Debug, Default)]
pub(super) struct FeatureLevel {
    /// By level: the lowest revision with a state at this level, and its node.
    reached: BTreeMap<Level, (Revision, NodeId)>,
    /// The cluster's level when the current process of each node opened.
    at_opening: BTreeMap<NodeId, Level>,
    /// The highest level for which a process stopped, and its node.
    claimed: Option<(Level, NodeId)>,
}

impl FeatureLevel {
    /// The highest level of any state so far.
    fn reached(&self) -> Option<Level> {
        self.reached.last_key_value().map(|(level, _)| *level)
    }

    /// A process of `node` has opened its disk.
    pub(super) fn opened(&mut self, node: &impl NodeView) -> Result<(), Finding> {
        match self.reached() {
            Some(level) => self.at_opening.insert(node.id(), level),
            None => self.at_opening.remove(&node.id()),
        };
        self.take_state(node)
    }

    /// `node` has completed a turn. `moved` means that its state has changed.
    pub(super) fn turned(&mut self, node: &impl NodeView, moved: bool) -> Result<(), Finding> {
        if moved {
            self.take_state(node)?;
        }
        // The lease counts from a heartbeat of this process. The leader that granted it had applied
        // everything committed before.
        let (id, own) = (node.id(), node.level());
        match self.at_opening.get(&id) {
            Some(level) if own < *level && node.has_lease() => {
                let message = format!(
                    "host {} supports level {own} and got a lease, although the cluster was at level {level} before",
                    id.0
                );
                Err(Finding::new(PROPERTY, message).nodes([id]))
            }
            _ => Ok(()),
        }
    }

    /// A process of `node` at the level `own` stopped because the cluster is at `level`. It may be the first
    /// to know.
    pub(super) fn stopped_as_too_old(
        &mut self,
        node: NodeId,
        own: Level,
        level: Level,
    ) -> Result<(), Finding> {
        if level <= own {
            let message = format!(
                "host {} stopped as too old, but supports level {own}, and the cluster is at {level}",
                node.0
            );
            return Err(Finding::new(PROPERTY, message).nodes([node]));
        }
        self.claimed = self.claimed.max(Some((level, node)));
        Ok(())
    }

    fn take_state(&mut self, node: &impl NodeView) -> Result<(), Finding> {
        let Some(state) = node.state() else { return Ok(()) };
        let (id, revision, level) = (node.id(), state.revision, state.level);
        let finding = |message: String, others: Option<NodeId>| {
            let nodes = others.into_iter().chain([id]);
            Err(Finding::new(PROPERTY, message).nodes(nodes).index(revision.0))
        };
        if level > node.level() {
            let own = node.level();
            let message = format!(
                "host {} supports level {own}, but applied entry {} of a cluster at level {level}",
                id.0, revision.0
            );
            return finding(message, None);
        }
        let below = state.hosts.iter().find(|(_, host)| host.spec.level() < level);
        if let Some((host, record)) = below {
            let announced = record.spec.level();
            let message = format!(
                "the cluster is at level {level} after entry {}, but host {} has announced level {announced}",
                revision.0, host.0
            );
            return finding(message, Some(*host));
        }
        let was_upgraded = level >= Level::KEYS && self.reached.range(..Level::KEYS).next().is_some();
        if was_upgraded && let Some(host) = members_without_keys(state).next() {
            let message = format!(
                "the cluster is at level {level} after entry {}, but has no key of host {}",
                revision.0, host.0
            );
            return finding(message, Some(host));
        }
        let above =
            self.reached.range(level..).find(|(higher, (since, _))| **higher > level && *since <= revision);
        if let Some((higher, (since, first))) = above {
            let message = format!(
                "the level is {level} on host {} after entry {}, but was {higher} on host {} after entry {}",
                id.0, revision.0, first.0, since.0
            );
            return finding(message, Some(*first));
        }
        let first = self.reached.entry(level).or_insert((revision, id));
        if revision < first.0 {
            *first = (revision, id);
        }
        Ok(())
    }

    /// Whether the level is what the members support, in the leader's state. `speak` has the levels of the
    /// running processes. A leader without feature levels raises none.
    pub(super) fn settled(
        &self,
        leader: &impl NodeView,
        speak: &BTreeMap<NodeId, Level>,
    ) -> Result<(), String> {
        let (Some(state), own) = (leader.state(), leader.level()) else { return Ok(()) };
        let announced = state.hosts.values().map(|host| host.spec.level()).min().unwrap_or(state.level);
        // Only a running process can announce its key.
        let lacks_key =
            state.level < Level::KEYS && members_without_keys(state).any(|node| !speak.contains_key(&node));
        let announced = if lacks_key { announced.min(Level(2)) } else { announced };
        if let Some((claimed, by)) = self.claimed.filter(|(claimed, _)| *claimed > state.level) {
            let level = state.level;
            return Err(format!(
                "host {} stopped because the cluster was at level {claimed}, but it is at {level}",
                by.0
            ));
        }
        if own >= announced && state.level != announced {
            return Err(format!(
                "all members announce level {announced}, but the cluster is at {}",
                state.level
            ));
        }
        for (node, host) in state.hosts.iter().filter(|_| own >= Level::RAISED) {
            let recorded = host.spec.level();
            if let Some(speaks) = speak.get(node).filter(|speaks| **speaks != recorded) {
                return Err(format!(
                    "host {} supports level {speaks}, but the cluster has recorded {recorded}",
                    node.0
                ));
            }
        }
        Ok(())
    }
}

/// Hosts of a restored cluster have no incarnation, and are not members until they join again.
fn members_without_keys(state: &State) -> impl Iterator<Item = NodeId> {
    let members = state.hosts.iter().filter(|(_, host)| host.incarnation != Incarnation(0));
    members.filter(|(_, host)| !host.spec.labels.contains_key(Key::LABEL)).map(|(node, _)| *node)
}

#[cfg(test)]
mod tests {
    use blixard_node::command::{Action, HostSpec};
    use blixard_node::spec::Resources;

    use super::super::replay::tests::Cluster;
    use super::*;

    const OLD: Level = Level::FIRST;
    const NEW: Level = Level(2);

    /// A cluster whose first host is at the second level, joined by another host.
    fn joined_by(level: Level) -> Cluster {
        let mut cluster = Cluster::new();
        announce(&mut cluster, 1, NEW);
        announce(&mut cluster, 2, level);
        cluster
    }

    fn announce(cluster: &mut Cluster, node: u64, level: Level) {
        let capacity = Resources { vcpus: 4, memory_mib: 1_000 };
        let host = HostSpec { address: "here".into(), capacity, labels: [].into() }.announcing(level);
        cluster.run(Action::AddHost { node: NodeId(node), incarnation: Incarnation(1), host });
    }

    fn raised() -> Cluster {
        let mut cluster = joined_by(NEW);
        cluster.run(Action::RaiseLevel { to: NEW });
        assert_eq!(cluster.state.level, NEW, "all have announced it");
        cluster
    }

    fn finding(result: Result<(), Finding>) -> String {
        let finding = result.expect_err("a violation");
        assert_eq!(finding.property, PROPERTY);
        finding.message
    }

    #[test]
    fn level_may_rise_when_all_have_announced_it() {
        let mut checker = FeatureLevel::default();
        let mut cluster = joined_by(OLD);
        assert_eq!(checker.opened(&cluster), Ok(()));
        announce(&mut cluster, 2, NEW);
        cluster.run(Action::RaiseLevel { to: NEW });
        assert_eq!(checker.turned(&cluster, true), Ok(()));
        assert_eq!(checker.reached(), Some(NEW));
    }

    #[test]
    fn replica_that_lags_behind_passes() {
        let mut checker = FeatureLevel::default();
        assert_eq!(checker.turned(&raised(), true), Ok(()));
        let mut behind = joined_by(NEW);
        behind.id = NodeId(2);
        assert_eq!(checker.turned(&behind, true), Ok(()), "it has not applied the new level yet");
    }

    #[test]
    fn falling_level_is_reported() {
        let mut checker = FeatureLevel::default();
        let mut cluster = raised();
        assert_eq!(checker.turned(&cluster, true), Ok(()));
        cluster.id = NodeId(2);
        cluster.state.level = OLD;
        let wrong = finding(checker.turned(&cluster, true));
        assert_eq!(wrong, "the level is 1 on host 2 after entry 5, but was 2 on host 1 after entry 5");
    }

    #[test]
    fn level_above_a_members_own_is_reported() {
        let mut cluster = joined_by(OLD);
        cluster.run(Action::RaiseLevel { to: NEW });
        assert_eq!(FeatureLevel::default().turned(&cluster, true), Ok(()), "it was not raised");
        cluster.state.level = NEW;
        let wrong = finding(FeatureLevel::default().turned(&cluster, true));
        assert_eq!(wrong, "the cluster is at level 2 after entry 5, but host 2 has announced level 1");
    }

    #[test]
    fn upgrade_without_the_key_of_a_member_is_reported() {
        let (mut checker, mut cluster) = (FeatureLevel::default(), raised());
        assert_eq!(checker.turned(&cluster, true), Ok(()));
        (1..=2).for_each(|node| announce(&mut cluster, node, Level::KEYS));
        cluster.run(Action::RaiseLevel { to: Level::KEYS });
        let wrong = finding(checker.turned(&cluster, true));
        assert_eq!(wrong, "the cluster is at level 3 after entry 8, but has no key of host 1");
    }

    #[test]
    fn missing_key_may_hold_back_the_level_only_while_its_host_is_down() {
        let mut cluster = raised();
        (1..=2).for_each(|node| announce(&mut cluster, node, Level::KEYS));
        let mut running = BTreeMap::from([(NodeId(1), Level::KEYS)]);
        assert_eq!(FeatureLevel::default().settled(&cluster, &running), Ok(()));
        running.insert(NodeId(2), Level::KEYS);
        let wrong = "all members announce level 3, but the cluster is at 2";
        assert_eq!(FeatureLevel::default().settled(&cluster, &running), Err(wrong.into()));
    }

    #[test]
    fn process_below_the_level_must_stop() {
        let mut cluster = raised();
        cluster.level = OLD;
        let wrong = "host 1 supports level 1, but applied entry 5 of a cluster at level 2";
        assert_eq!(finding(FeatureLevel::default().opened(&cluster)), wrong);
        assert_eq!(finding(FeatureLevel::default().turned(&cluster, true)), wrong);
    }

    #[test]
    fn lease_below_the_level_is_reported_unless_the_process_is_older() {
        let mut checker = FeatureLevel::default();
        let mut worker = joined_by(NEW);
        (worker.id, worker.level, worker.lease) = (NodeId(3), OLD, true);
        assert_eq!(checker.opened(&worker), Ok(()));
        assert_eq!(checker.turned(&raised(), true), Ok(()));
        assert_eq!(checker.turned(&worker, false), Ok(()), "the process is older than the level");
        assert_eq!(checker.opened(&worker), Ok(()));
        let wrong = "host 3 supports level 1 and got a lease, although the cluster was at level 2 before";
        assert_eq!(finding(checker.turned(&worker, false)), wrong);
        worker.lease = false;
        assert_eq!(checker.turned(&worker, false), Ok(()));
    }

    #[test]
    fn process_that_stops_without_need_is_reported() {
        let mut checker = FeatureLevel::default();
        let wrong = "host 2 stopped as too old, but supports level 2, and the cluster is at 2";
        assert_eq!(finding(checker.stopped_as_too_old(NodeId(2), NEW, NEW)), wrong);
        assert_eq!(checker.stopped_as_too_old(NodeId(2), OLD, NEW), Ok(()), "it may be the first to know");
        assert_eq!(checker.settled(&raised(), &BTreeMap::new()), Ok(()));
        let wrong = "host 2 stopped because the cluster was at level 2, but it is at 1";
        assert_eq!(checker.settled(&joined_by(OLD), &BTreeMap::new()), Err(wrong.into()));
    }

    #[test]
    fn settled_level_is_what_all_support() {
        let settled = |leader: &Cluster, speak: &BTreeMap<NodeId, Level>| {
            FeatureLevel::default().settled(leader, speak)
        };
        let speak = |levels: [(u64, Level); 2]| levels.map(|(node, level)| (NodeId(node), level)).into();
        let both_new = speak([(1, NEW), (2, NEW)]);
        assert_eq!(settled(&raised(), &both_new), Ok(()));
        assert_eq!(settled(&joined_by(OLD), &speak([(1, NEW), (2, OLD)])), Ok(()));
        let wrong = "all members announce level 2, but the cluster is at 1";
        assert_eq!(settled(&joined_by(NEW), &both_new), Err(wrong.into()));
        let wrong = "host 2 supports level 2, but the cluster has recorded 1";
        assert_eq!(settled(&joined_by(OLD), &both_new), Err(wrong.into()));
        let mut old_leader = joined_by(NEW);
        old_leader.level = OLD;
        assert_eq!(settled(&old_leader, &both_new), Ok(()), "its version has no levels");
    }
}
