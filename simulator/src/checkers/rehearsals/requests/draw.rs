//! Requests of all kinds, by all kinds of callers, about few VMs and people.

use std::net::Ipv4Addr;

use blixard_node::access::{Caller, PersonName, UserRole};
use blixard_node::ids::{Generation, NodeId, Revision};
use blixard_node::key::Key;
use blixard_node::level::Level;
use blixard_node::request::{Consistency, Destination, Read, Request, VmPage, Write};
use blixard_node::rng::Rng;
use blixard_node::spec::{VmName, Wanted};
use blixard_node::state::State;

use super::clients::{Ask, Clients};
use super::leader::Leader;
use super::vault::newest_spec;
use super::{hosts, one_of, specs};

/// A point of the curve that is no public key.
pub(super) const NO_KEY: Key = Key([0; 32]);

/// Sorted. The first name is the beginning of the second one.
pub(super) fn vm_names() -> [VmName; 3] {
    ["a", "a-1", "b"].map(|name| VmName::new(name).expect("a name"))
}

pub(super) fn level(rng: &mut Rng) -> Level {
    if rng.ratio(1, 8) { Level(rng.between(3, 6) as u32) } else { Level::NEWEST }
}

pub(super) fn ask(leader: &Leader, clients: &mut Clients, rng: &mut Rng) -> Ask {
    let state = leader.state();
    let through = Some(hosts::other_than(leader.id(), rng))
        .filter(|node| hosts::member(state, *node).is_some() && rng.ratio(1, 3));
    let mut caller = Some(caller(state, rng));
    let request = match rng.below(48) {
        0 => Request::TransferLeader { to: rng.ratio(3, 4).then(|| one_of(rng, &hosts::ALL)) },
        1 if rng.ratio(1, 2) => Request::Backup { from: Revision(state.revision.0 + rng.below(3) - 1) },
        2..4 if let Some((id, (by, first, _))) = clients.answered_write(rng) => {
            caller = by.or(caller);
            Request::Write { id, write: if rng.ratio(1, 3) { vm_write(state, rng) } else { first.clone() } }
        }
        4..16 => {
            let consistency = one_of(rng, &[Consistency::Stale, Consistency::Linearizable]);
            Request::Read { read: read(state, rng), consistency }
        }
        16..19 => {
            caller = Some(person(state, rng)).filter(|_| rng.ratio(7, 8)).or(caller);
            Request::Write { id: clients.next_id(), write: Write::LogIn { key: person_key(rng) } }
        }
        19..25 => Request::Write { id: clients.next_id(), write: admin_write(leader, rng) },
        _ => Request::Write { id: clients.next_id(), write: vm_write(state, rng) },
    };
    // Older versions pass requests on without their callers.
    Ask { caller: caller.filter(|_| through.is_none() || rng.ratio(7, 8)), through, request }
}

fn caller(state: &State, rng: &mut Rng) -> Caller {
    let role = match rng.below(12) {
        0 => UserRole::Viewer,
        1 | 2 => UserRole::Operator,
        3..6 if state.people.iter().next().is_some() => return person(state, rng),
        _ => UserRole::Admin,
    };
    Caller::User { node: one_of(rng, &hosts::ALL), uid: one_of(rng, &[0, 1_000]), role }
}

fn person(state: &State, rng: &mut Rng) -> Caller {
    let keys: Vec<Key> = state.people.iter().map(|(_, person)| person.key).collect();
    Caller::Key(rng.pick(&keys).copied().filter(|_| rng.ratio(7, 8)).unwrap_or_else(|| person_key(rng)))
}

fn person_key(rng: &mut Rng) -> Key {
    Key([rng.between(1, 5) as u8; 32])
}

fn read(state: &State, rng: &mut Rng) -> Read {
    let name = one_of(rng, &vm_names());
    let vm = state.vms.get(&name);
    match rng.below(14) {
        0 | 1 => Read::GetVm { name },
        2 | 3 => Read::ListVms(VmPage {
            after: rng.ratio(1, 2).then_some(name),
            bytes_max: one_of(rng, &[None, Some(0), Some(1_000), Some(1_500), Some(u64::MAX)]),
            without_payloads: rng.ratio(1, 2),
        }),
        4 => Read::VmEvents { name },
        5 | 6 => Read::Volumes { vm: rng.ratio(2, 3).then_some(name) },
        7 => one_of(rng, &[Read::ClusterStatus, Read::People, Read::People]),
        8 => Read::Changes { max: one_of(rng, &[0, 1, 3, u32::MAX]) },
        9 => Read::Caller,
        10 if rng.ratio(1, 2) => Read::Route(Destination::Name(name)),
        10 => Read::Route(Destination::Address(vm.and_then(|vm| vm.address).unwrap_or(Ipv4Addr::LOCALHOST))),
        _ => {
            Read::ChangedSecrets { secrets: specs::secrets(vm.map(|vm| &newest_spec(vm).secrets), rng), name }
        }
    }
}

fn admin_write(leader: &Leader, rng: &mut Rng) -> Write {
    let name = PersonName::new(one_of(rng, &["ann", "bob"])).expect("a name");
    let node = one_of(rng, &hosts::ALL);
    match rng.below(16) {
        0 => Write::Revoke { name },
        1 | 2 => {
            let reason = "x".repeat(one_of(rng, &[0, 1, 256, 257]));
            Write::CordonHost { node, cordoned: rng.ratio(1, 2), reason }
        }
        // A leader that leaves would need another voter.
        3 => Write::RemoveHost { node: if node == leader.id() { NodeId(9) } else { node } },
        4 | 5 => Write::MarkHostLost { node },
        6 if rng.ratio(1, 4) => Write::SetRecoveryKey { key: NO_KEY },
        6 | 7 => Write::SetRecoveryKey { key: hosts::key(one_of(rng, &hosts::OPERATORS)) },
        _ => Write::Grant {
            name,
            role: one_of(rng, &UserRole::ALL),
            login: rng.ratio(2, 3).then(|| person_key(rng)),
        },
    }
}

/// A write that tends to get its VM running.
fn vm_write(state: &State, rng: &mut Rng) -> Write {
    let (name, node) = (one_of(rng, &vm_names()), one_of(rng, &hosts::ALL));
    let vm = state.vms.get(&name).map(AsRef::as_ref);
    let near = vm.map_or(1, |vm| vm.generation.0) + one_of(rng, &[0, 1, 1, 1, 2]) - 1;
    let generation = rng.ratio(1, 4).then_some(Generation(near));
    let kind = match vm {
        None if rng.ratio(7, 8) => 0,
        Some(vm) if vm.wanted == Wanted::Stopped && rng.ratio(1, 2) => 1,
        _ => rng.below(18),
    };
    match kind {
        0 => Write::CreateVm { name, spec: specs::spec(vm, rng) },
        1 => Write::StartVm { name, generation },
        2 | 3 => Write::StopVm { name, generation },
        4 => Write::DeleteVm { name, generation, keep_volumes: rng.ratio(1, 3) },
        5 | 6 => Write::UpdateVm { name, generation, spec: specs::spec(vm, rng) },
        7 => Write::PauseVm { name, generation, paused: rng.ratio(2, 3) },
        // Only scripted hosts may get volumes, because a deletion makes their host report.
        8 if hosts::VOTERS.contains(&node) => Write::ChooseVolumes { name, node: hosts::ALL[1], generation },
        8 => Write::ChooseVolumes { name, node, generation },
        9..12 => {
            let to = rng.ratio(1, 2).then_some(node);
            Write::MoveVm { name, generation, to, restart: rng.ratio(1, 4), live: rng.ratio(1, 2) }
        }
        _ => Write::ApplyVm { name, generation, spec: specs::spec(vm, rng) },
    }
}
