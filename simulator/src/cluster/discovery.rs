//! Hosts that have not joined find members by themselves, as the daemon's discovery does.

use blixard_node::ids::ClusterId;
use blixard_node::input::Input;
use blixard_node::member::Member;
use blixard_node::time::Duration;

use super::{Cluster, ClusterEvent};
use crate::engine::{Event, Simulation};

/// When a process first looks for members.
pub(super) const DISCOVER_FIRST: Duration = Duration::from_secs(3);
const DISCOVER_EVERY: Duration = Duration::from_secs(30);

impl Simulation<'_, Cluster> {
    pub(super) fn discover_after(&mut self, number: usize, after: Duration) {
        let host = &self.hosts[number];
        let waits =
            host.process.as_ref().is_some_and(|process| process.node().identity().cluster == ClusterId(0));
        if waits {
            let event = ClusterEvent::Discover { host: number as u16, life: host.life };
            self.push(after, Event::System(event));
        }
    }

    /// Tells a joining node the addresses of the running members that its host can reach.
    pub(super) fn on_discover(&mut self, number: usize, life: u32) {
        if self.hosts[number].life != life {
            return;
        }
        let is_member = |other: &usize| {
            let process = self.hosts[*other].process.as_ref();
            process.is_some_and(|process| process.node().identity().cluster == self.system.cluster_id)
        };
        let reached =
            |other: &usize| !self.links.is_cut(number, *other) && !self.links.is_cut(*other, number);
        let found = (0..self.hosts.len()).filter(|other| *other != number).filter(is_member).filter(reached);
        let members: Vec<_> = found
            .map(|other| Member::at(self.hosts[other].node, self.hosts[other].own.place.to_string()))
            .collect();
        if let Some(process) = &mut self.hosts[number].process {
            process.push(Input::Discovered { members });
            self.wake(number);
        }
        self.discover_after(number, DISCOVER_EVERY);
    }
}
