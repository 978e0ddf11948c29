//! Updates of running VMs.

use blixard_node::spec::Health;
use blixard_node::state::RolloutStep::{self, Cancelled, Failed, Restarting, Verifying, Waiting};

use crate::kept_volumes::three_hosts;
use crate::prelude::*;
use crate::state_fixture::TestState;

const VMS: [&str; 3] = ["a", "b", "c"];

fn release(payload: &str) -> VmSpec {
    let mut spec = VmSpec { payload: payload.into(), ..spec() };
    spec.scheduling.labels.insert("group".into(), "web".into());
    spec
}

fn apply(vm: &str, spec: VmSpec) -> Write {
    Write::ApplyVm { name: name(vm), generation: None, spec: Arc::new(spec) }
}

fn steps(state: &TestState) -> [Option<RolloutStep>; 3] {
    VMS.map(|vm| Some(state.vm(vm).rollout.as_ref()?.step))
}

/// Three VMs of a group on n1. The first one has started with the new release.
fn rolling() -> TestState {
    let mut state = three_hosts();
    for vm in VMS {
        state.run(vm, release("old"), 1);
    }
    for vm in VMS {
        state.write(apply(vm, release("new"))).unwrap();
    }
    assert_eq!(steps(&state), [Restarting, Waiting, Waiting].map(Some));
    state.report_phase(1, "a", Phase::Stopped);
    state.assign(state.placement("a", 1));
    state.report_phase(1, "a", Phase::Running);
    assert_eq!(steps(&state), [Verifying, Waiting, Waiting].map(Some));
    state
}

fn report_health(state: &mut TestState, health: Health) {
    state.report(1, VmReport { health: Some(health), ..state.report_of("a", Phase::Running) });
}

#[test]
fn next_vm_restarts_when_the_first_is_healthy() {
    let mut state = rolling();
    report_health(&mut state, Health::Healthy);
    assert_eq!(steps(&state), [None, Some(Restarting), Some(Waiting)]);
    assert_eq!(VMS.map(|vm| &*state.vm(vm).spec.payload), ["new", "old", "old"]);
}

#[test]
fn failure_stops_the_rollout_until_that_vm_is_updated() {
    let mut state = rolling();
    report_health(&mut state, Health::Unhealthy);
    assert_eq!(steps(&state), [Failed, Cancelled, Cancelled].map(Some));
    assert_eq!(state.write(apply("b", release("new"))).unwrap_err().code(), "BLX-VM-014");
    for vm in VMS {
        state.write(apply(vm, release("old"))).unwrap();
    }
    assert_eq!(steps(&state), [Some(Restarting), None, None]);
}

#[test]
fn stop_of_the_updated_vm_does_not_release_the_others() {
    let mut state = rolling();
    state.stop("a");
    assert_eq!(steps(&state), [None, Some(Cancelled), Some(Cancelled)]);
}

#[test]
fn vm_becomes_pinned_at_once_but_movable_only_by_a_restart() {
    let mut state = three_hosts();
    state.run("web", spec(), 1);
    state.write(apply("web", VmSpec { failover: FailoverPolicy::Wait, ..spec() })).unwrap();
    assert!(state.vm("web").rollout.is_none() && state.assignments(NodeId(1))[0].pinned);
    state.write(apply("web", spec())).unwrap();
    state.mark_lost(1);
    assert!(!state.has_unplaced(), "it may still run on n1");
}

#[test]
fn vm_is_not_stopped_for_a_spec_that_no_host_can_start() {
    let mut state = three_hosts();
    state.run("db", with_volume(), 1);
    let larger = |vcpus| apply("db", VmSpec { local_volume: true, ..sized(vcpus, 512) });
    assert_eq!(state.write(larger(5)).unwrap_err().code(), "BLX-VM-014");
    state.write(cordon(1, "")).unwrap();
    assert_eq!(state.write(larger(4)).unwrap_err().code(), "BLX-VM-014");
    state.write(uncordon(1)).unwrap();
    state.write(larger(4)).unwrap();
}

#[test]
fn vm_is_not_stopped_for_an_anti_affinity_whose_label_no_host_has() {
    let mut state = three_hosts();
    for (vm, node) in [("a", 1), ("b", 1), ("c", 2), ("d", 3)] {
        state.run(vm, release("old"), node);
    }
    let apart = |label: &str| {
        let mut spec = release("new");
        spec.scheduling.anti_affinity = label.into();
        apply("a", spec)
    };
    assert_eq!(state.write(apart("zone")).unwrap_err().code(), "BLX-VM-014");
    // Its neighbours may get their update next.
    state.write(apart("host")).unwrap();
}

#[test]
fn vm_of_a_lost_host_gets_a_new_spec_that_fits_elsewhere() {
    let mut state = three_hosts();
    state.run("big", sized(4, 512), 1);
    state.run("b", spec(), 2);
    state.run("c", spec(), 3);
    state.mark_lost(1);
    let fits = |state: &TestState| state.place(state.vm("big"), &Default::default()).is_ok();
    assert!(!fits(&state));
    state.write(apply("big", sized(2, 512))).unwrap();
    assert!(fits(&state) && state.has_unplaced());
    assert_eq!(state.vm("big").rollout, None);
}

#[test]
fn update_does_not_bind_a_vm_to_its_lost_host() {
    let mut state = three_hosts();
    state.run("db", spec(), 1);
    state.write(apply("db", with_volume())).unwrap();
    state.mark_lost(1);
    assert_eq!(state.vm("db").home(), None);
}
