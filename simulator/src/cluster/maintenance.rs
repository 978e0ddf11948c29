//! Work on a host: an operator drains it, or starts it again with other settings.

use blixard_node::input::Input;
use blixard_node::request::Write;
use blixard_node::rng::Rng;
use blixard_node::time::Duration;

use super::Cluster;
use super::operator::Task;
use crate::backends::network::Place;
use crate::engine::Simulation;
use crate::scenario::CrashPoint;
use crate::workload::draw::ZONE;

/// The most VMs that one drain moves.
const MOVES_MAX: usize = 8;

impl Simulation<'_, Cluster> {
    /// Cordons a host, takes leadership from it and moves its VMs, as `blixard host drain` does.
    pub(super) fn drain(&mut self, host: usize, rng: &mut Rng) {
        let node = self.hosts[host].node;
        self.ask_operator(Task::Cordon { node, cordoned: true });
        if self.leader() == Some(host) {
            self.ask_operator(Task::TransferLeader { to: None });
        }
        let vms = self.vms_of_clients(|vm| vm.assigned.is_some_and(|(at, _)| at == node));
        // Drains do not pile up while the cluster does not answer.
        for name in vms.into_iter().take(MOVES_MAX.saturating_sub(self.system.clients.guests_busy())) {
            self.write_once(Write::MoveVm {
                name,
                generation: None,
                to: None,
                restart: false,
                live: rng.ratio(1, 2),
            });
        }
    }

    /// Restarts a daemon with another capacity, zone or address. Sometimes installs a hypervisor instead.
    pub(super) fn reconfigure(&mut self, number: usize, down_for: Duration, rng: &mut Rng) {
        let host = &mut self.hosts[number];
        if let Some(process) = host.process.as_mut().filter(|_| rng.ratio(1, 6)) {
            host.own.offers.labels.insert("hypervisor.late".into(), "true".into());
            process.push(Input::HypervisorFound { name: "late".into() });
            return self.wake(number);
        }
        // Two hosts with new addresses may need discovery to find each other.
        let has_moved = |other: usize| other != number && self.hosts[other].own.place != Place::of(other);
        // A directory of the oldest feature level has no incarnations, so a connection cannot correct it.
        let may_move = self.scenario.cluster.old_hosts == 0 && !(0..self.hosts.len()).any(has_moved);
        self.arm_crash(number, CrashPoint::Now, down_for);
        let (cluster, host) = (&self.scenario.cluster, &mut self.hosts[number]);
        let offers = &mut host.own.offers;
        match rng.below(5) {
            0 => offers.capacity.vcpus = rng.between(1, 2 * cluster.host_vcpus).min(65_536) as u32,
            1 => offers.capacity.memory_mib = rng.between(1, 2 * cluster.host_memory_mib),
            2 => drop(offers.labels.remove(ZONE)),
            3 if may_move => {
                host.own.place.port = host.own.place.port.saturating_add(1);
                offers.address = host.own.place.to_string();
            }
            _ => drop(offers.labels.insert(ZONE.into(), rng.below(3).to_string())),
        }
    }
}
