//! Volumes: a host removes a VM's volumes only after the VM was deleted, and then it does remove them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_node::ids::{NodeId, VmId};
use blixard_node::state::State;
use blixard_node::time::Time;

use super::Finding;
use super::replay::Replay;
use crate::backends::hypervisor::{Fact, Truth};

/// The fate of the volumes of a deleted VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deletion {
    /// They must be removed.
    Purges,
    /// They were to be removed, and may stay.
    Spares,
    /// They stay.
    Keeps,
}

#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// Each VM with each host that it has run on since the host last removed its volumes.
    there: BTreeSet<(NodeId, VmId)>,
    deleted: BTreeMap<VmId, Deletion>,
    /// The host that last ran each VM, and since when: its volumes are the newest.
    newest: BTreeMap<VmId, (NodeId, Time)>,
    /// Hosts that were ever marked lost. Their volumes do not count.
    lost: BTreeSet<NodeId>,
}

impl Volumes {
    pub(super) fn deleted(&mut self, vm: VmId, deletion: Deletion) {
        self.deleted.insert(vm, deletion);
    }

    /// An operator has chosen volumes, whatever was written to others.
    pub(super) fn chosen(&mut self, vm: VmId) {
        self.newest.remove(&vm);
    }

    pub(super) fn lost(&mut self, host: NodeId) {
        self.lost.insert(host);
    }

    /// A host is lost or removed before its first report, so the cluster cannot know its volumes. The model of
    /// placement says which VMs must still wait for it.
    pub(super) fn unreported(&mut self, host: NodeId) {
        self.newest.retain(|_, (newest, _)| *newest != host);
    }

    /// `blind` means that deletions may have been missed. `stay` means that the cluster's level is high
    /// enough for VMs to stay with their volumes.
    pub(super) fn take(&mut self, truth: &Truth, blind: bool, stay: bool) -> Result<(), Finding> {
        let host = truth.host;
        match truth.fact {
            Fact::UsesVolumes { run, written } if stay && !blind => {
                let newest = self.newest.insert(run.vm, (host, truth.at));
                if let Some((other, since)) = newest.filter(|(_, since)| *since != written) {
                    let message = format!(
                        "runs on host {} with old volumes: it has written to those on host {} since {since:?}",
                        host.0, other.0
                    );
                    return Err(Finding::new("volumes", message).nodes([host, other]).vm(run.vm));
                }
            }
            Fact::RunStarted { run, .. } => {
                self.there.insert((host, run.vm));
            }
            Fact::Purged { run } => {
                self.there.remove(&(host, run.vm));
                self.newest.remove(&run.vm);
                let may = matches!(self.deleted.get(&run.vm), Some(Deletion::Purges | Deletion::Spares));
                if !may && !blind {
                    let message = format!("lost its volumes on host {}, but it was not deleted", host.0);
                    return Err(Finding::new("volumes", message).nodes([host]).vm(run.vm));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the volumes of every deleted VM are gone, on all hosts that were never marked lost.
    ///
    /// # Errors
    /// The first volume that is left.
    pub(super) fn removed(&self, state: &State, replay: &Replay) -> Result<(), String> {
        let listed: BTreeSet<VmId> = state.vms.values().map(|vm| vm.id).collect();
        let left = self.there.iter().find(|(host, vm)| {
            let gone = !listed.contains(vm) && !self.lost.contains(host) && state.hosts.contains_key(host);
            gone && self.deleted.get(vm) == Some(&Deletion::Purges)
        });
        match left {
            Some((host, vm)) => {
                Err(format!("{} was deleted, but host {} still has its volumes", replay.name_of(*vm), host.0))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::command::Placement;
    use blixard_node::hypervisor::Run;
    use blixard_node::ids::Epoch;
    use blixard_node::request::Write;
    use blixard_node::spec::Resources;
    use blixard_node::time::Time;

    use super::super::replay::tests::{Cluster, named};
    use super::*;

    const HOST: NodeId = NodeId(1);
    const RUN: Run = Run { vm: VmId(3), epoch: Epoch(1) };

    fn truth(fact: Fact) -> Truth {
        Truth { at: Time(1), host: HOST, fact }
    }

    fn with_a_run() -> Volumes {
        let mut volumes = Volumes::default();
        let (resources, local, deadline) = (Resources::default(), Time(1), Time(2));
        volumes
            .take(&truth(Fact::RunStarted { run: RUN, resources, local, deadline }), false, true)
            .expect("a run may start");
        volumes
    }

    #[test]
    fn volumes_of_an_existing_vm_must_stay() {
        let purged = truth(Fact::Purged { run: RUN });
        assert!(with_a_run().take(&purged, false, true).is_err(), "it was not deleted");
        assert!(with_a_run().take(&purged, true, true).is_ok(), "its deletion may have been missed");
        for (deletion, may) in [(Deletion::Purges, true), (Deletion::Spares, true), (Deletion::Keeps, false)]
        {
            let mut volumes = with_a_run();
            volumes.deleted(RUN.vm, deletion);
            assert_eq!(volumes.take(&purged, false, true).is_ok(), may, "{deletion:?}");
        }
    }

    #[test]
    fn volumes_of_a_deleted_vm_must_go() {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        let mut volumes = with_a_run();
        volumes.deleted(RUN.vm, Deletion::Purges);
        assert_eq!(cluster.state.vms[&named("a")].id, RUN.vm);
        assert!(volumes.removed(&cluster.state, &Replay::default()).is_ok(), "it is still listed");
        let delete = Write::DeleteVm { name: named("a"), generation: None, keep_volumes: false };
        cluster.write(2, delete, Placement::Unneeded);
        assert!(volumes.removed(&cluster.state, &Replay::default()).is_err());
        let mut kept = with_a_run();
        kept.deleted(RUN.vm, Deletion::Keeps);
        assert!(kept.removed(&cluster.state, &Replay::default()).is_ok());
        volumes.lost(HOST);
        assert!(
            volumes.removed(&cluster.state, &Replay::default()).is_ok(),
            "volumes on a lost host do not count"
        );
    }

    #[test]
    fn messages_name_the_host_and_the_vm() {
        let finding = with_a_run().take(&truth(Fact::Purged { run: RUN }), false, true).unwrap_err();
        assert_eq!(finding.property, "volumes");
        assert_eq!(finding.message, "lost its volumes on host 1, but it was not deleted");
    }

    #[test]
    fn kept_volumes_are_not_reported() {
        let cluster = Cluster::new();
        let left = |deletion: Option<Deletion>| {
            let mut volumes = with_a_run();
            deletion.into_iter().for_each(|deletion| volumes.deleted(RUN.vm, deletion));
            volumes
        };
        let message = "VM with ID 3 was deleted, but host 1 still has its volumes";
        assert_eq!(
            left(Some(Deletion::Purges)).removed(&cluster.state, &Replay::default()),
            Err(message.into())
        );
        assert_eq!(
            left(Some(Deletion::Spares)).removed(&cluster.state, &Replay::default()),
            Ok(()),
            "they may stay"
        );
        assert_eq!(
            left(None).removed(&cluster.state, &Replay::default()),
            Ok(()),
            "the deletion was not seen"
        );
        let mut purged = left(Some(Deletion::Purges));
        purged.take(&truth(Fact::Purged { run: RUN }), false, true).expect("it was deleted");
        assert_eq!(purged.removed(&cluster.state, &Replay::default()), Ok(()));
        let stranger = Truth { host: NodeId(2), ..truth(Fact::Purged { run: RUN }) };
        let mut elsewhere = left(Some(Deletion::Purges));
        elsewhere.take(&stranger, false, true).expect("it was deleted");
        assert_eq!(
            elsewhere.removed(&cluster.state, &Replay::default()),
            Err(message.into()),
            "only those on another host are gone"
        );
    }
}
