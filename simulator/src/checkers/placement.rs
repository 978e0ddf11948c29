//! Placement: a VM is assigned only to a member that may run it, with a new epoch. The checker looks at the
//! assignment, not at the scheduler's reasons.

use std::sync::Arc;

use blixard_node::ids::{Epoch, NodeId, Revision, VmId};
use blixard_node::level::Level;
use blixard_node::spec::{Phase, VmName};
use blixard_node::state::{Host, State, Vm};

use super::model::limits;
use super::{Finding, model};

/// The assignment of a VM before a command.
#[derive(Clone, Debug)]
pub(super) struct Seat {
    id: VmId,
    name: VmName,
    assigned: Option<(NodeId, Epoch)>,
    /// The host that gets the VM while it runs.
    receiver: Option<(NodeId, Epoch)>,
    epoch: Epoch,
    /// The host with its volumes.
    home: Option<NodeId>,
    /// The VM has filled the disk of its host.
    is_paused: bool,
    /// The VM has no host, or its failover policy lets it leave a lost one.
    is_free: bool,
}

/// The assignments of the VMs that a command may change.
pub(super) fn seats(state: &State, names: &[VmName]) -> Vec<Seat> {
    let seat = |vm: &Vm| {
        let (home, is_free) = (model::home(vm), vm.assigned.is_none() || model::needs_host(state, vm));
        let is_paused = vm.phase == Phase::Paused;
        let (assigned, receiver) = (vm.assigned, vm.receiver);
        Seat {
            id: vm.id,
            name: vm.name.clone(),
            assigned,
            receiver,
            epoch: vm.epoch,
            home,
            is_paused,
            is_free,
        }
    };
    names.iter().filter_map(|name| state.vm(name)).map(seat).collect()
}

/// Checks the VMs that were assigned at `revision`. `state` is the one after it.
pub(super) fn check(state: &State, revision: Revision, seats: &[Seat]) -> Result<(), Finding> {
    for seat in seats {
        let Some(vm) = state.vms.get(&seat.name) else { continue };
        // The host of a live move was checked when the move began.
        let is_new = |new: &(NodeId, Epoch)| Some(*new) != seat.assigned && Some(*new) != seat.receiver;
        let Some((node, epoch)) = vm.assigned.filter(is_new).or(vm.receiver.filter(is_new)) else {
            continue;
        };
        let is_live = vm.receiver == Some((node, epoch));
        let wrong = if epoch <= seat.epoch {
            Some(format!("with epoch {}, which is not above {}", epoch.0, seat.epoch.0))
        } else if seat.is_paused && seat.assigned.is_some() {
            Some("whose disk it would fill, too".into())
        } else if !seat.is_free && !is_live {
            Some("although it has to stay on its host".into())
        } else {
            unfit(state, vm, node, seat.home.filter(|_| !is_live))
                .or_else(|| too_near(state, vm, node, seats))
        };
        if let Some(why) = wrong {
            let message = format!("was assigned to host {}, {why} (entry {})", node.0, revision.0);
            return Err(Finding::new("placement", message).nodes([node]).vm(vm.id).index(revision.0));
        }
    }
    Ok(())
}

/// The VMs that lost their host, each with that host and whether frozen runs may be left there: it is lost,
/// or the VM has moved while it ran. `state` is the one after the command.
pub(super) fn freed(state: &State, seats: &[Seat]) -> Vec<(VmId, NodeId, bool)> {
    let freed = |seat: &Seat| {
        let (node, _) = seat.assigned?;
        if state.hosts.get(&node).is_some_and(|host| host.awaited) {
            // It may still run the VM, and nobody else does before it has joined.
            return None;
        }
        let after = state.vms.get(&seat.name).filter(|vm| vm.id == seat.id);
        let stays = after.is_some_and(|vm| vm.assigned.is_some_and(|(now, _)| now == node));
        let is_lost = state.hosts.get(&node).is_none_or(|host| host.lost);
        let has_moved = seat.receiver.is_some() && after.is_some_and(|vm| vm.assigned == seat.receiver);
        (!stays).then_some((seat.id, node, is_lost || has_moved))
    };
    seats.iter().filter_map(freed).collect()
}

/// Why `node` must not run `vm`.
fn unfit(state: &State, vm: &Vm, node: NodeId, home: Option<NodeId>) -> Option<String> {
    let Some(host) = state.hosts.get(&node) else { return Some("which is not a member".into()) };
    let Host { lost, cordoned, leaving, spec, .. } = host;
    for (is, word) in [(lost, "lost"), (cordoned, "cordoned"), (leaving, "leaving")] {
        if *is {
            return Some(format!("which is {word}"));
        }
    }
    if let Some(home) = home.filter(|home| *home != node) {
        return Some(format!("but its volumes are on host {}", home.0));
    }
    let lacks = |(key, value): &(&String, &String)| spec.labels.get(*key) != Some(*value);
    if let Some((key, value)) = vm.spec.requires.iter().find(lacks) {
        return Some(format!("which has no label {key}={value}"));
    }
    let neighbours = state.vms.values().filter(|other| other.id != vm.id);
    let mut neighbours = neighbours.filter(|other| other.assigned.is_some_and(|(there, _)| there == node));
    if state.level >= Level::STATE_LIMITS {
        let (bytes, max) = (
            neighbours.clone().map(|vm| limits::bytes_on_host(vm)).sum::<u64>() + limits::bytes_on_host(vm),
            state.settings.host_bytes_max,
        );
        if bytes > max {
            return Some(format!("where the specs of all VMs then take {bytes} of {max} bytes"));
        }
    }
    let shared =
        |other: &&Arc<Vm>| other.spec.host_ports().any(|port| vm.spec.host_ports().any(|own| own == port));
    neighbours.find(shared).map(|other| format!("where VM {} uses the same port", other.name))
}

/// Why `node` is too near to another VM of the group of `vm`.
fn too_near(state: &State, vm: &Vm, node: NodeId, seats: &[Seat]) -> Option<String> {
    let wish = vm.spec.scheduling.anti_affinity.as_str();
    let zone = |node: NodeId| state.hosts.get(&node)?.spec.labels.get(wish);
    let is_same = |there: NodeId| match wish {
        "" => false,
        "host" => there == node,
        _ => zone(there) == zone(node),
    };
    // Another VM without this wish may come near later, even by the same command.
    let came_later = |other: &Vm| {
        let is_new = seats.iter().any(|seat| seat.id == other.id && seat.assigned != other.assigned);
        is_new && other.spec.scheduling.anti_affinity != wish
    };
    let is_near = |other: &&Arc<Vm>| {
        other.id != vm.id
            && other.spec.scheduling.labels == vm.spec.scheduling.labels
            && [other.assigned, other.receiver.filter(|_| state.level >= Level::MOVING_NEIGHBOURS)]
                .into_iter()
                .flatten()
                .any(|(there, _)| is_same(there))
            && !came_later(other)
    };
    let other = state.vms.values().find(is_near)?;
    Some(format!("which is too near to VM {}", other.name))
}

#[cfg(test)]
mod tests {
    use blixard_node::command::Placement;
    use blixard_node::request::Write;
    use blixard_node::spec::{Port, Protocol};

    use super::super::replay::tests::{Cluster, named};
    use super::*;

    const NODE: NodeId = NodeId(1);

    /// A VM `a` before and after it was started on `n1`, with `n1` and the VM changed in between.
    fn started(change: impl FnOnce(&mut Cluster, &mut Vec<Seat>)) -> Result<(), Finding> {
        let mut cluster = Cluster::new();
        cluster.create("b", 1);
        cluster.create("a", 2);
        let mut before = seats(&cluster.state, &[named("a")]);
        cluster.start("a", 3);
        change(&mut cluster, &mut before);
        check(&cluster.state, cluster.state.revision, &before)
    }

    fn finding(change: impl FnOnce(&mut Cluster, &mut Vec<Seat>)) -> String {
        let finding = started(change).expect_err("a violation");
        assert_eq!(finding.property, "placement");
        let reason = finding.message.strip_prefix("was assigned to host 1, ").expect("the host");
        reason.strip_suffix(" (entry 5)").expect("the entry").to_owned()
    }

    fn host(cluster: &mut Cluster) -> &mut Host {
        cluster.state.hosts.get_mut(&NODE).expect("a member")
    }

    #[test]
    fn fit_host_passes_even_if_it_is_cordoned_later() {
        assert_eq!(started(|_, _| ()), Ok(()));
        let cordoned_later = |cluster: &mut Cluster, seats: &mut Vec<Seat>| {
            *seats = super::seats(&cluster.state, &[named("a")]);
            host(cluster).cordoned = true;
        };
        assert_eq!(started(cordoned_later), Ok(()));
    }

    #[test]
    fn cordoned_host_is_reported() {
        assert_eq!(finding(|cluster, _| host(cluster).lost = true), "which is lost");
        assert_eq!(finding(|cluster, _| host(cluster).cordoned = true), "which is cordoned");
        assert_eq!(finding(|cluster, _| host(cluster).leaving = true), "which is leaving");
        assert_eq!(finding(|cluster, _| drop(cluster.state.hosts.remove(&NODE))), "which is not a member");
    }

    #[test]
    fn old_epoch_is_reported() {
        assert_eq!(finding(|_, seats| seats[0].epoch = Epoch(1)), "with epoch 1, which is not above 1");
    }

    #[test]
    fn host_without_the_volumes_is_reported() {
        let elsewhere = finding(|_, seats| seats[0].home = Some(NodeId(2)));
        assert_eq!(elsewhere, "but its volumes are on host 2");
    }

    #[test]
    fn vm_that_filled_a_disk_is_reported() {
        let filled = |seats: &mut Vec<Seat>, host| {
            (seats[0].is_paused, seats[0].assigned) = (true, Some((NodeId(host), Epoch(0))));
        };
        assert_eq!(finding(|_, seats| filled(seats, 2)), "whose disk it would fill, too");
        let stopped_before = started(|_, seats| seats[0].is_paused = true);
        assert_eq!(stopped_before, Ok(()), "a client started it again");
    }

    #[test]
    fn missing_label_is_reported() {
        let asks = |cluster: &mut Cluster, _: &mut Vec<Seat>| {
            let vm = Arc::make_mut(cluster.state.vms.get_mut(&named("a")).expect("it is there"));
            Arc::make_mut(&mut vm.spec).requires.insert("disk".into(), "fast".into());
        };
        assert_eq!(finding(asks), "which has no label disk=fast");
    }

    #[test]
    fn vm_near_another_of_its_group_is_reported() {
        let apart_by = |label: &'static str| {
            move |cluster: &mut Cluster, _: &mut Vec<Seat>| {
                for vm in cluster.state.vms.values_mut().map(Arc::make_mut) {
                    vm.assigned = Some((NODE, Epoch(1)));
                    Arc::make_mut(&mut vm.spec).scheduling.anti_affinity = label.into();
                }
            }
        };
        assert_eq!(finding(apart_by("host")), "which is too near to VM b");
        assert_eq!(finding(apart_by("zone")), "which is too near to VM b");
        assert_eq!(started(apart_by("")), Ok(()));
    }

    #[test]
    fn port_of_another_vm_is_reported() {
        let ports = |cluster: &mut Cluster, _: &mut Vec<Seat>| {
            for vm in cluster.state.vms.values_mut().map(Arc::make_mut) {
                vm.assigned = Some((NODE, Epoch(1)));
                let port = Port { host: 80, guest: 80, protocol: Protocol::Tcp };
                Arc::make_mut(&mut vm.spec).ports = vec![port];
            }
        };
        assert_eq!(finding(ports), "where VM b uses the same port");
    }

    #[test]
    fn host_with_too_many_bytes_of_specs_is_reported() {
        let small = |cluster: &mut Cluster, _: &mut Vec<Seat>| {
            cluster.state.level = Level::NEWEST;
            cluster.state.settings.host_bytes_max = 4_097;
        };
        assert_eq!(finding(small), "where the specs of all VMs then take 4099 of 4097 bytes");
    }

    #[test]
    fn vm_frees_its_host_when_it_has_stopped() {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        cluster.start("a", 2);
        let vm = cluster.state.vms[&named("a")].id;
        let before = seats(&cluster.state, &[named("a")]);
        cluster.write(3, Write::StopVm { name: named("a"), generation: None }, Placement::Unneeded);
        assert_eq!(freed(&cluster.state, &before), [], "it was only asked to stop");
        Arc::make_mut(cluster.state.vms.get_mut(&named("a")).expect("it is there")).assigned = None;
        assert_eq!(freed(&cluster.state, &before), [(vm, NODE, false)]);
        cluster.state.vms.remove(&named("a"));
        assert_eq!(freed(&cluster.state, &before), [(vm, NODE, false)]);
    }

    #[test]
    fn vm_that_stays_is_not_checked() {
        let mut cluster = Cluster::new();
        cluster.create("a", 1);
        cluster.start("a", 2);
        let before = seats(&cluster.state, &[named("a")]);
        host(&mut cluster).lost = true;
        cluster.write(3, Write::StopVm { name: named("a"), generation: None }, Placement::Unneeded);
        assert_eq!(check(&cluster.state, cluster.state.revision, &before), Ok(()));
    }
}
