use blixard_node::command::Placement;
use blixard_node::ids::{ClientId, Generation, RequestId};
use blixard_node::time::WallMs;

use super::super::replay::tests::{Cluster, named};
use super::*;

/// Stops the VM `a`, and lets `change` add what a faulty node would do. Returns the violation.
fn stopped(change: impl FnOnce(&mut State)) -> Option<String> {
    checked(Write::StopVm { name: named("a"), generation: None }, change)
}

fn checked(write: Write, change: impl FnOnce(&mut State)) -> Option<String> {
    let mut cluster = Cluster::new();
    cluster.create("a", 1);
    cluster.create("b", 2);
    cluster.start("a", 3);
    let mut state = cluster.state;
    let before = before(&state, &[named("a")]);
    let id = RequestId { client: ClientId(1), sequence: 4, born: Revision(0) };
    let action = Action::Client { id, write, placement: Placement::Unneeded };
    let command = Command { at: WallMs(9), by: None, action };
    let applied = state.apply(Revision(state.revision.0 + 1), &command);
    change(&mut state);
    let found = check(&before, &state, &command, applied.answer.as_ref()).err()?;
    assert_eq!(found.property, "transitions");
    Some(found.message.split_once(") ").expect("the command").1.into())
}

fn edit(state: &mut State, name: &str, change: impl FnOnce(&mut Vm)) {
    change(Arc::make_mut(state.vms.get_mut(&named(name)).expect("a VM")));
}

#[test]
fn only_the_changes_of_the_command_are_allowed() {
    assert_eq!(stopped(|_| ()), None);
    let found = [
        stopped(|state| edit(state, "b", |vm| vm.restarts = 1)),
        stopped(|state| edit(state, "a", |vm| vm.volumes_on = Some(NodeId(1)))),
        stopped(|state| edit(state, "a", |vm| vm.generation = Generation(9))),
        stopped(|state| drop(state.vms.remove(&named("b")))),
        stopped(|state| state.hosts.values_mut().for_each(|host| host.cordoned = true)),
        stopped(|state| state.hosts.values_mut().for_each(|host| host.assignments_revision = Revision(1))),
    ];
    let expected = [
        "changed VM b: it is not about this VM",
        "changed VM a: it uses other volumes",
        "changed VM a: its generation does not rise by one",
        "removed a VM",
        "changed host 1: its cordon",
        "changed host 1: its assignments get older",
    ];
    assert_eq!(found.map(Option::unwrap_or_default), expected);
}

#[test]
fn host_must_notice_that_its_assignments_have_changed() {
    let found = stopped(|state| {
        let host = state.hosts.get_mut(&NodeId(1)).expect("a member");
        host.assignments_revision = Revision(host.assignments_revision.0 - 1);
    });
    assert_eq!(found.as_deref(), Some("changed the assignments of host 1, which cannot notice it"));
}

#[test]
fn refused_write_must_change_nothing() {
    let update = |expected| Write::StopVm { name: named("a"), generation: Some(Generation(expected)) };
    assert_eq!(checked(update(7), |_| ()), None);
    let found = checked(update(7), |state| edit(state, "a", |vm| vm.restarts = 1));
    assert_eq!(found.as_deref(), Some("changed VM a: although it was refused"));
}
