//! Hosts that get another version of the program, by a fault or because theirs is below the
//! cluster's feature level.

use blixard_node::effects::Event as NodeEvent;
use blixard_node::level::Level;
use blixard_node::time::Duration;

use super::Cluster;
use crate::engine::fault_schedule::FaultRng;
use crate::engine::{Effect, Simulation};
use crate::scenario::Fault;

impl Simulation<'_, Cluster> {
    /// Installs another version on a host and asks its process to shut down. The next process is of
    /// that version.
    pub(super) fn upgrade(
        &mut self,
        fault: &mut Fault,
        lasts: Duration,
        rng: &mut FaultRng,
    ) -> Effect<Cluster> {
        let back = rng.effect.ratio(1, 4);
        let fits = |host: usize| (self.hosts[host].own.level == Level::NEWEST) == back;
        let host = self.target_that(fits, fault, &mut rng.target)?;
        let level = &mut self.hosts[host].own.level;
        *level = if back { before(*level) } else { Level(level.0 + 1) };
        if self.hosts[host].is_up() {
            self.shut_down(host, lasts);
        }
        Some((1 << host, None))
    }

    /// The process was below the cluster's feature level. The checkers verify that. The operator
    /// installs a newer version, unless the host got one while the process still ran.
    pub(super) fn replace_old_version(&mut self, number: usize, own: Level, cluster: Level) {
        // The cluster that was left behind may have a higher level than the restored one.
        if !self.is_left_behind(number) {
            self.system.checkers.on_stopped_as_too_old(
                self.true_time(),
                self.hosts[number].node,
                own,
                cluster,
            );
        }
        let host = &mut self.hosts[number];
        host.own.level = cluster.max(host.own.level);
        let after = self.scenario.process.restart.draw(&mut self.hosts[number].process_rng);
        self.start_after(number, after);
    }
}

/// The feature level before `level`. The first level has none before it.
fn before(level: Level) -> Level {
    Level(level.0 - 1).max(Level::FIRST)
}

/// The feature levels of the process and of its cluster, if the process stopped because they
/// differ.
pub(super) fn levels_if_below(event: &NodeEvent) -> Option<(Level, Level)> {
    match *event {
        NodeEvent::BelowLevel { cluster, own } => Some((own, cluster)),
        _ => None,
    }
}
