//! A state that begins a new cluster, and how that cluster gets back the hosts of the old one.
//!
//! The old cluster may have gone on after the state was saved, and its hosts may still run VMs. The
//! state cannot tell where. So the new cluster *awaits* every host that the state knows, and runs no
//! VM until each of them has joined again or was marked lost by an operator. A host ends all its runs
//! before it joins. `docs/understand/never-twice.md` has the proof.

use super::State;
use super::apply::{Apply, loss_reason};
use crate::command::{Action, Command, HostSpec};
use crate::error::RequestError;
use crate::ids::{ClusterId, Epoch, Generation, Incarnation, NodeId, Revision};
use crate::level::Level;
use crate::spec::{Phase, Wanted};
use crate::state::Host;
use crate::stored::NUMBER_MAX;
use crate::time::WallMs;

/// How much higher revisions, terms and epochs are in the new cluster. The old one would need 34 years
/// to get there with 1,000 changes per second.
pub(crate) const NUMBERS_AHEAD: u64 = 1 << 40;

/// Why a VM of a restored cluster does not run yet.
const AWAITING: &str = "waiting until all hosts of the cluster have joined again or are marked lost";

impl State {
    /// Whether the cluster was restored and waits for hosts of the old one. It runs no VM until then.
    #[must_use]
    pub fn awaits_hosts(&self) -> bool {
        !self.ranking.awaited.is_empty()
    }

    /// Why no host can take a VM now, if the cluster awaits hosts.
    pub(super) fn awaited_reason(&self) -> Option<String> {
        let awaited = self.ranking.awaited.iter().take(RequestError::HOSTS_MAX);
        let awaited: Vec<_> = awaited.map(ToString::to_string).collect();
        (!awaited.is_empty())
            .then(|| format!("waits for {} to join again or to be marked lost", awaited.join(", ")))
    }

    /// The first state of a new cluster that continues with the hosts and VMs of this one. `first` is
    /// the node that begins it.
    ///
    /// # Errors
    /// A number that no cluster reaches.
    pub(crate) fn into_new_cluster(mut self, cluster: ClusterId, first: NodeId) -> Result<Self, String> {
        let highest = self.vms.values().map(|vm| vm.epoch.0).fold(self.revision.0, u64::max);
        if highest > NUMBER_MAX - NUMBERS_AHEAD {
            return Err(format!("revision or epoch {highest} is above all that a cluster can reach"));
        }
        self.cluster = cluster;
        let revision = Revision(self.revision.0 + NUMBERS_AHEAD);
        let level = self.level.max(Level::RESTORED);
        if !self.hosts.contains_key(&first) {
            self.insert_host(first, Host::new(HostSpec::default(), Incarnation(0), revision));
        }
        let nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
        for node in &nodes {
            self.with_host(*node, |host| {
                if host.spec.level() < level {
                    // Older versions cannot join the new cluster.
                    host.spec = host.spec.clone().announcing(level);
                }
                host.leaving &= *node != first;
            });
        }
        let at = WallMs(self.vms.values().map(|vm| vm.since.0).max().unwrap_or(0));
        let losses = nodes.iter().map(|node| Action::MarkHostLost { node: *node });
        for action in [Action::RaiseLevel { to: level }].into_iter().chain(losses) {
            self.apply(revision, &Command { at, by: None, action });
        }
        for node in nodes {
            self.with_host(node, |host| (host.incarnation, host.awaited) = (Incarnation(0), true));
        }
        self.raise_epochs(revision, at);
        self.keep_volumes_of_deleted_vms();
        Ok(self)
    }

    /// Hosts remove volumes by name. The old cluster may have given that name to a new VM since.
    fn keep_volumes_of_deleted_vms(&mut self) {
        let names: Vec<_> = self.vms.values().filter(|vm| vm.deleting).map(|vm| vm.name.clone()).collect();
        for name in names {
            self.with_vm(&name, |vm| vm.purging.clear());
        }
    }

    /// Gives each VM an epoch that the old cluster has not used. So no host takes an old run for a new
    /// one. A VM that has filled the disk of its host stays paused, so that it does not fill another one.
    fn raise_epochs(&mut self, revision: Revision, at: WallMs) {
        let now = super::object::Stamp { revision, at, level: self.level };
        let names: Vec<_> = self.vms.keys().cloned().collect();
        for name in names {
            self.with_vm(&name, |vm| {
                vm.epoch = Epoch(vm.epoch.0 + NUMBERS_AHEAD);
                vm.assigned = vm.assigned.map(|(node, _)| (node, vm.epoch));
                if vm.wanted == Wanted::Running && !vm.has_ended() && vm.phase != Phase::Paused {
                    vm.set_phase(Phase::Lost, AWAITING, now);
                }
            });
        }
    }
}

impl Apply<'_> {
    /// A host of the old cluster has ended all its runs and joins.
    pub(super) fn join_again(&mut self, node: NodeId, incarnation: Incarnation, spec: &HostSpec) {
        self.state.with_host(node, |host| {
            host.incarnation = incarnation;
            host.update_spec(spec);
            host.awaited = false;
        });
        self.mark_available(node);
        self.start_if_complete();
    }

    /// An operator says that an awaited or lost host is off, so that it runs no VM.
    pub(super) fn end_wait(&mut self, node: NodeId) -> Result<Generation, RequestError> {
        let host = self.state.hosts.get(&node).ok_or(RequestError::HostNotFound { node })?;
        let (was_awaited, knows_pins) = (host.awaited, self.state.level >= Level::PINNED);
        if !was_awaited && !host.lost && knows_pins {
            return Err(RequestError::HostNotLost { node });
        }
        if !was_awaited && !knows_pins {
            return Ok(Generation(0));
        }
        let (names, now) = (host.vm_names(), self.now);
        self.state.with_host(node, |host| (host.awaited, host.off) = (false, knows_pins));
        for name in names {
            self.state.with_vm(&name, |vm| {
                let is_here = vm.assigned.is_some_and(|(host, _)| host == node);
                if vm.wanted == Wanted::Stopped && is_here && knows_pins {
                    vm.leave_host(now);
                } else if vm.has_ended() && is_here {
                    vm.assigned = None;
                } else if vm.wanted == Wanted::Running && vm.phase != Phase::Paused && was_awaited {
                    vm.set_phase(Phase::Lost, loss_reason(vm, node), now);
                }
            });
            if knows_pins {
                self.update_purge_phase(&name);
            }
        }
        if was_awaited {
            self.start_if_complete();
        }
        Ok(Generation(0))
    }

    /// Gives all hosts their assignments, if the cluster awaits no host any more.
    fn start_if_complete(&mut self) {
        if !self.state.awaits_hosts() {
            let nodes: Vec<NodeId> = self.state.hosts.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.mark_changed(node));
        }
    }
}
